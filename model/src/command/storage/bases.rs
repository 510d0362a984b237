//! The snapshot that stays after a backup, so that the next one reads only the changes. It is not among the volume's snapshots,
//! so it blocks nothing.
//!
//! What must never happen here: a base outlives a rollback. Ceph does not list what a rollback has changed.

use super::volume_checks::task_snapshot;
use super::worker;
use crate::claim::{self, Mode, VolumePart};
use crate::command::draft::Draft;
use crate::name::Name;
use crate::volume::{BackupBase, Volume, VolumeSnapshot};

/// A base keeps old data, so it goes if no plan has used it. Plans run at least weekly.
const UNUSED_SECONDS_MAX: u64 = 8 * 86_400;

/// Makes the task's snapshot the base for its repository.
pub(in crate::command) fn keep(draft: &mut Draft<'_>, task: &Name, volume: &Volume) {
    let own = volume.snapshot(&task_snapshot(task));
    let Some((own, repository)) = own.and_then(|own| Some((own, own.backup_to.clone()?))) else { return };
    // A report that is under way would hide the old base's deletion.
    if volume.has_work() || !draft.world.keeps_bases(&volume.spec.pool) {
        return;
    }
    let created = draft.context.now;
    worker::change(draft, volume, |volume| {
        volume.status.snapshots.retain(|other| other.name != own.name);
        delete(volume, |old| old.repository == repository);
        let snapshot = own.stored_name().clone();
        volume.status.backup_bases.push(BackupBase { repository, snapshot, created });
    });
}

fn delete(volume: &mut Volume, is_meant: impl Fn(&BackupBase) -> bool) {
    let status = &mut volume.status;
    for base in status.backup_bases.extract_if(.., |base| is_meant(base)) {
        status.snapshots.push(VolumeSnapshot {
            ready: true,
            deleting: true,
            ..VolumeSnapshot::new(base.snapshot, 0)
        });
    }
}

/// For a rollback. The snapshots of running backups don't become bases either.
pub(super) fn void(volume: &mut Volume) {
    volume.status.snapshots.iter_mut().for_each(|snapshot| snapshot.backup_to = None);
    delete(volume, |_| true);
}

pub(in crate::command) fn sweep(draft: &mut Draft<'_>) {
    let (world, now) = (draft.world.clone(), draft.context.now);
    let is_unused = |base: &BackupBase| {
        !world.repositories.contains_key(&base.repository)
            || base.created.plus_seconds(UNUSED_SECONDS_MAX) < now
    };
    for volume in world.volumes.values().filter(|it| it.status.backup_bases.iter().any(is_unused)) {
        if draft.is_full() {
            return;
        }
        if !volume.has_work()
            && claim::is_free(&world, &[Mode::Exclusive.volume(&volume.meta.name, VolumePart::Work)])
        {
            worker::change(draft, volume, |volume| delete(volume, is_unused));
        }
    }
}
