//! How a prune or a repair gets a repository's exclusive lock. The lock has no queue, so backups that overlap would never leave it free.
//!
//! What must never happen here: one backup that takes days keeps all others of its repository from beginning.

use super::{BackupTask, Work};
use crate::{Name, Task, Timestamp, World};

const WAIT_SECONDS_MAX: u64 = 6 * 3600;

fn needs_lock(task: &Task, job: &BackupTask) -> bool {
    job.work == Work::Prune || job.work.may_repair() && task.stage == Work::REPAIR_STAGE
}

/// Whether a task has the exclusive lock or waits for it. Plans then begin nothing that writes into the repository.
pub(super) fn is_reserved(world: &World, repository: &Name) -> bool {
    world.backup_tasks().any(|(task, job)| job.repository == *repository && needs_lock(task, job))
}

/// A task whose end the prune or repair `task` awaits before it asks for the lock. None: it asks now.
pub fn awaited_writer<'w>(world: &'w World, task: &Name, now: Timestamp) -> Option<&'w Name> {
    let (own, own_job) = world.backup_tasks().find(|(running, _)| running.meta.name == *task)?;
    let writers = world.backup_tasks().filter(|(other, job)| {
        let writes = match job.work {
            Work::Create { .. } => other.stage <= Work::TRANSFER_STAGE,
            Work::Copy { .. } => true,
            _ => false,
        };
        writes && !other.cancel_requested && job.repository == own_job.repository
    });
    let (oldest, _) = writers.min_by_key(|(other, _)| other.started)?;
    let is_in_vain = oldest.started.min(own.stage_since).is_older_than(WAIT_SECONDS_MAX, now);
    (!is_in_vain).then_some(&oldest.meta.name)
}
