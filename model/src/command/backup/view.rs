//! The view of a running VM's disks that a backup reads. After two failures of it, the next attempt copies the disks.

use super::record;
use crate::claim::{self, Mode, Rank, VmPart};
use crate::command::draft::Draft;
use crate::name::Uid;
use crate::rejection::Rejection;
use crate::task::Task;

pub(super) fn count_read_failure(draft: &mut Draft<'_>, task: &Task) {
    record::set_read_failures(draft, task.subject.uid(), &task.meta.name, |count| count.saturating_add(1));
}

/// Lets QEMU copy a disk of the VM. A backup that is cancelled for it counts as a failure of its view. Otherwise, frequent snapshots
/// would cancel every attempt of a long backup.
pub(in crate::command) fn take_view(draft: &mut Draft<'_>, vm: Uid, by: &str) -> Result<(), Rejection> {
    let world = draft.world.clone();
    let wanted = [Mode::Exclusive.vm(vm, VmPart::View)];
    let holder = claim::conflicts(&world, &wanted, None).into_iter().find_map(|conflict| conflict.task);
    draft.take(Rank::User, &wanted, by)?;
    if let Some(backup) = holder.filter(|backup| !backup.cancel_requested) {
        count_read_failure(draft, backup);
    }
    Ok(())
}
