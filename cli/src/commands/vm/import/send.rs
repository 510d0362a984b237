//! Sends the files of a saved VM to the task that imports them.
//!
//! What must never happen here: a continued import joins files of different times.

use futures::future;
use pvc_proto::v1::{Task, TaskFile, TaskState, UploadFirmwareFileRequest, VmImportPlan};

use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::saved_vm::SavedVm;
use crate::show::words::name;
use crate::upload::Source;
use crate::{download, follow, upload};

const FIRMWARE_BYTES_MAX: u64 = 2 << 20;
/// The rule that another file than the first one breaks.
const SAME_FILE: &str = "same-file";

struct Opened<'t> {
    file: &'t TaskFile,
    source: Source,
}

fn is_disk(file: &TaskFile) -> bool {
    !file.volume.is_empty()
}

/// Returns when the task has ended. Cancels it after a failure, unless it can be continued.
pub async fn files(
    cx: &mut Context<'_>,
    task: &Task,
    plan: &VmImportPlan,
    saved: &mut SavedVm,
) -> Result<(), Failure> {
    let id = name(task.meta.as_ref());
    match send(cx, task, plan, saved).await {
        Ok(()) => Ok(()),
        Err(failure) if failure.rule == SAME_FILE => Err(failure.help(format!(
            "only the first files continue the import. If the VM has run since, begin again after: pvc task cancel {id}"
        ))),
        Err(failure) if download::can_resume(&failure) => {
            Err(failure.help(format!("the same command continues the import; pvc task cancel {id} ends it")))
        }
        Err(failure) => Err(follow::cancelled(cx, id, failure).await),
    }
}

async fn send(
    cx: &mut Context<'_>,
    task: &Task,
    plan: &VmImportPlan,
    saved: &mut SavedVm,
) -> Result<(), Failure> {
    let mut opened = Vec::new();
    for file in &task.files {
        if file.arrived && !is_disk(file) && file.crc32.is_empty() {
            let detail = format!("{} has arrived earlier, and can't be compared", file.name);
            return Err(Failure::new(Exit::Refused, &task.subject, detail).rule(SAME_FILE));
        }
        let parts =
            plan.files.iter().find(|planned| planned.name == file.name).map(|planned| &planned.parts[..]);
        let source = saved.source(&file.name, parts.unwrap_or_default())?.exported_with(&file.crc32);
        opened.push(Opened { file, source });
    }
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

/// The firmware's state waits for the disks, because a continued import could not compare it.
async fn finish(cx: &mut Context<'_>, task: &Task, opened: &[Opened<'_>]) -> Result<(), Failure> {
    let id = name(task.meta.as_ref());
    let has_disks = |task: &Task| task.files.iter().all(|file| file.arrived || !is_disk(file));
    if follow::until(cx, id, has_disks).await?.state() == TaskState::Running {
        for Opened { file, source } in opened.iter().filter(|one| !is_disk(one.file)) {
            let data = source.read_all(FIRMWARE_BYTES_MAX)?;
            let file = file.name.clone();
            cx.call(UploadFirmwareFileRequest { task: id.to_owned(), file, data, request_id: request_id() })
                .await?;
        }
    }
    follow::succeeded(cx, task.clone()).await
}
