//! Sends the files of a saved VM to the task that imports them.
//!
//! What must never happen here: a continued import joins files of different times.

use futures::future;
use pvc_proto::v1::{Task, VmImportPlan};

use super::ahead;
use super::files::{Opened, SAME_FILE, finish, is_disk, open};
use crate::context::Context;
use crate::failure::Failure;
use crate::saved_vm::SavedVm;
use crate::show::words::name;
use crate::{download, follow, upload};

/// Cancels the task after a failure, unless it can be continued. Returns how many bytes of a copy ahead were sent.
pub async fn files(
    cx: &mut Context<'_>,
    task: &Task,
    plan: &VmImportPlan,
    saved: &mut SavedVm,
    is_ahead: bool,
) -> Result<Option<u64>, Failure> {
    let id = name(task.meta.as_ref());
    let sent = match open(task, plan, saved) {
        Ok(opened) if plan.by_blocks => ahead::run(cx, task, plan, &opened, is_ahead).await.map(Some),
        Ok(opened) => send(cx, task, opened).await.map(|()| None),
        Err(failure) => Err(failure),
    };
    match sent {
        Ok(bytes) => Ok(bytes),
        Err(failure) if failure.rule == SAME_FILE && plan.by_blocks => {
            Err(failure.help("the VM has run since an earlier final run; repeat it with --ahead, and then without"))
        }
        Err(failure) if failure.rule == SAME_FILE => Err(failure.help(format!(
            "only the first files continue the import. If the VM has run since, begin again after: pvc task cancel {id}"
        ))),
        Err(failure) if download::can_resume(&failure) => {
            Err(failure.help(format!("the same command continues the import; pvc task cancel {id} ends it")))
        }
        Err(failure) if plan.by_blocks => Err(failure),
        Err(failure) => Err(follow::cancelled(cx, id, failure).await),
    }
}

async fn send(cx: &mut Context<'_>, task: &Task, mut opened: Vec<Opened<'_>>) -> Result<(), Failure> {
    // For a disk that has arrived, an upload only compares the checksum. That must be done before the last disk ends the task.
    opened.sort_by_key(|one| !one.file.arrived);
    let mut uploads = Vec::new();
    for Opened { file, source } in opened.iter().filter(|one| is_disk(one.file)) {
        uploads.push(Box::pin(
            upload::send(cx, &file.volume, file.volume_uid.clone(), source).await?.stand_by(),
        ));
    }
    let stand_by = async {
        if uploads.is_empty() { future::pending().await } else { future::select_all(uploads).await.0 }
    };
    tokio::select! {
        ended = finish(cx, task, &opened) => ended,
        failure = stand_by => Err(failure),
    }
}
