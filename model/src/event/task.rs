//! Events of a VM for the tasks that copy or overwrite its disks. The VM itself shows nothing of them.

use super::{ObjectEvents, because, object_events, said};
use crate::backup::{Boot, Work, short};
use crate::task::{Task, TaskKind, TaskState};
use crate::world::World;

pub(super) fn events(before: &World, after: &World, task: &Task) -> Option<ObjectEvents> {
    let old = before.tasks.get(&task.meta.name);
    if old.is_some_and(|old| old.state == task.state) {
        return None;
    }
    let vm = after.vm_by_uid(task.subject.uid())?;
    let what = describe(&task.kind)?;
    let actor = &task.actor;
    let is_planned =
        task.kind.backup().is_some_and(|job| matches!(job.work, Work::Create { plan: Some(_), .. }));
    let text = match task.state {
        // A VM keeps only its last events, and plans run daily.
        TaskState::Running if is_planned => return None,
        TaskState::Running => format!("{what} began"),
        // Another actor ends the task, so the text names who has requested it.
        TaskState::Succeeded => format!("{what} by {actor} succeeded"),
        TaskState::Failed => format!("{what} by {actor} failed{}", because(&task.message)),
        TaskState::Cancelled => format!("{what} by {actor} was cancelled{}", because(&task.message)),
    };
    Some(object_events(vm.uid(), vm.subject(), vec![said("disks", text)]))
}

fn describe(kind: &TaskKind) -> Option<String> {
    Some(match kind {
        TaskKind::VmSnapshotCreate { snapshot } => format!("snapshot {snapshot}"),
        TaskKind::VmSnapshotDelete { snapshot } => format!("the removal of snapshot {snapshot}"),
        TaskKind::VmRollBack { snapshot } | TaskKind::VmRollBackAndStart { snapshot } => {
            format!("the rollback to snapshot {snapshot}")
        }
        TaskKind::VmAttach { volume } => format!("the hot-plug of disk {volume}"),
        TaskKind::VmClone { source, .. } => format!("the copy of vm/{source}"),
        TaskKind::VmExport { .. } => "the export".to_owned(),
        TaskKind::Backup(job) => match &job.work {
            Work::Create { .. } => format!("the backup to {}", job.repository),
            Work::Restore { backup, boot: Boot::No | Boot::Instant, .. } => {
                format!("the restore from backup {}", short(backup))
            }
            _ => return None,
        },
        _ => return None,
    })
}
