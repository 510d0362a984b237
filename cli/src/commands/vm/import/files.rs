//! The files of an import's task, and the end that all its runs share.

use pvc_proto::v1::{Task, TaskFile, TaskState, UploadFirmwareFileRequest, VmImportPlan};

use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::follow;
use crate::saved_vm::SavedVm;
use crate::show::words::name;
use crate::upload::Source;

const FIRMWARE_BYTES_MAX: u64 = 2 << 20;
/// The rule that another file than the first one breaks.
pub(super) const SAME_FILE: &str = "same-file";

pub(super) struct Opened<'t> {
    pub file: &'t TaskFile,
    pub source: Source,
}

pub(super) fn is_disk(file: &TaskFile) -> bool {
    !file.volume.is_empty()
}

pub(super) fn has_disks(task: &Task) -> bool {
    task.files.iter().all(|file| file.arrived || !is_disk(file))
}

pub(super) fn open<'t>(
    task: &'t Task,
    plan: &VmImportPlan,
    saved: &mut SavedVm,
) -> Result<Vec<Opened<'t>>, Failure> {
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
    Ok(opened)
}

/// The firmware's state waits for the disks, because a continued import could not compare it.
pub(super) async fn finish(cx: &mut Context<'_>, task: &Task, opened: &[Opened<'_>]) -> Result<(), Failure> {
    let id = name(task.meta.as_ref());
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
