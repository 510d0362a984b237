//! Checks the content of a volume or a snapshot at the commit that calls it complete.

use std::collections::BTreeMap;

use pvc_model::backup::Work;
use pvc_model::task::TaskState;
use pvc_model::volume::{CloneSource, Overlay, RollBackPhase, VolumePhase};
use pvc_model::{Name, Task, Uid, Volume, World};
use tokio::time::Instant;

use super::history::History;
use super::{BackupKey, Book, ReadDisk, Snapshot, SnapshotKey};
use crate::simulated::cluster::operations::Operation;
use crate::simulated::storage::contents::Version;

/// Whether it is to take another volume's place, or has lost its own.
pub fn is_copy(volume: &Volume) -> bool {
    volume.meta.name.as_str().starts_with("moving-")
}

fn by_uid(world: &World, uid: Uid) -> Option<&Volume> {
    world.volumes_with_uid(uid).next().map(AsRef::as_ref)
}

fn snapshot_key(volume: &Volume, snapshot: &Name) -> Option<SnapshotKey> {
    Some(SnapshotKey { volume: volume.meta.uid, stored_as: volume.snapshot(snapshot)?.stored_name().clone() })
}

impl Book {
    pub(super) fn follow_commit(&mut self, before: &World, after: &World) {
        let changed = || after.volumes.values().filter(|volume| volume.meta.revision > before.revision);
        for volume in changed() {
            let uid = volume.meta.uid;
            match by_uid(before, uid) {
                None => self.request_volume(uid),
                Some(_) if volume.status.phase != VolumePhase::Ready => {}
                Some(old) if old.status.phase == VolumePhase::Creating => self.complete_volume(before, old),
                Some(old) => self.follow_roll_back(old, volume),
            }
        }
        for volume in changed() {
            self.follow_replacement(before, volume);
            self.follow_image(before, volume);
        }
        self.follow_snapshots(after);
        for task in after.tasks.values().filter(|task| task.meta.revision > before.revision) {
            self.follow_task(before, after, task);
        }
    }

    /// A restored volume may have the uid of a deleted one.
    fn request_volume(&mut self, uid: Uid) {
        self.requested.insert(uid, Instant::now());
        self.volumes.remove(&uid);
        self.successors.remove(&uid);
    }

    fn backup_disk(&self, backup: &str, disk: usize) -> Version {
        self.backups.get(backup).and_then(|disks| disks.get(disk)).copied().unwrap_or(Version::GARBAGE)
    }

    /// None: no restore fills the volume.
    fn restored_version(&self, world: &World, volume: Uid) -> Option<Version> {
        world.backup_tasks().find_map(|(_, job)| {
            let Work::Restore { backup, .. } = &job.work else { return None };
            let file =
                job.files.iter().find(|file| file.volume.as_ref().is_some_and(|(_, uid)| *uid == volume))?;
            Some(self.backup_disk(backup, file.name.strip_prefix("disk")?.parse().ok()?))
        })
    }

    fn cloned_version(&self, world: &World, copy: Uid, origin: &CloneSource) -> Option<Version> {
        let source = world.volumes.get(&origin.volume)?;
        match &origin.snapshot {
            Some(snapshot) => self.snapshots.get(&snapshot_key(source, snapshot)?)?.version,
            None => {
                let found = ReadDisk { volume: source.meta.uid, version: self.contents.read(copy, None) };
                let span = self.span_of(&found, *self.requested.get(&copy)?);
                Some(span.map_or(self.latest(source.meta.uid), |_| found.version))
            }
        }
    }

    /// `volume`: as it was while it was created.
    fn complete_volume(&mut self, before: &World, volume: &Volume) {
        let uid = volume.meta.uid;
        // What an overlay shows is compared when its guest reads it.
        if let Some(Overlay { backup, disk, .. }) = volume.status.overlay.as_deref() {
            self.volumes.insert(uid, History::new(self.backup_disk(backup, *disk as usize)));
            return;
        }
        let expected = match (&volume.spec.clone_of, &volume.spec.import) {
            (Some(origin), _) => self.cloned_version(before, uid, origin),
            (None, Some(_)) => self.restored_version(before, uid).or(self.files.get(&uid).copied()),
            (None, None) => match &volume.status.adopted {
                Some(adopted) => self.images.get(&adopted.image).copied(),
                None => Some(Version::BLANK),
            },
        };
        let expected = expected.unwrap_or(Version::GARBAGE);
        let found = self.contents.read(uid, None);
        if found != expected || found == Version::GARBAGE {
            self.differ(format!("the new {} is ready with {found}, not {expected}", volume.subject()));
        }
        self.volumes.insert(uid, History::new(expected));
    }

    /// An image must outlive an adoption that does not succeed, and has the last writes after a release.
    fn follow_image(&mut self, before: &World, volume: &Volume) {
        let uid = volume.meta.uid;
        let old = by_uid(before, uid).and_then(|old| old.status.adopted.as_deref());
        let changed =
            old.zip(volume.status.adopted.as_deref()).filter(|(old, new)| old.keeps_image != new.keeps_image);
        let Some((_, adopted)) = changed else { return };
        if adopted.keeps_image {
            let latest = self.latest(uid);
            self.images.insert(adopted.image.clone(), latest);
        } else {
            self.images.remove(&adopted.image);
        }
    }

    fn follow_roll_back(&mut self, old: &Volume, new: &Volume) {
        let asked = old.status.roll_back.as_ref().filter(|asked| asked.phase == RollBackPhase::Asked);
        // If the pool has lost the snapshot, the volume stays as it is.
        let done =
            asked.filter(|asked| new.status.roll_back.is_none() && new.snapshot(&asked.snapshot).is_some());
        let Some(key) = done.and_then(|done| snapshot_key(old, &done.snapshot)) else { return };
        let expected =
            self.snapshots.get(&key).and_then(|snapshot| snapshot.version).unwrap_or(Version::GARBAGE);
        let found = self.contents.read(key.volume, None);
        if found != expected {
            self.differ(format!("{} is rolled back to {found}, not {expected}", new.subject()));
        }
        self.volumes.entry(key.volume).and_modify(|history| history.push(expected));
    }

    fn follow_replacement(&mut self, before: &World, volume: &Volume) {
        let new = volume.meta.uid;
        if is_copy(volume) {
            // The migration was interrupted. The cluster reports that this copy may have the last writes.
            if volume.status.task.is_none() && volume.status.phase == VolumePhase::Ready {
                self.successors.retain(|_, copy| *copy != new);
                // Nothing is promised of what it has received, but its backups must have that.
                let found = self.contents.read(new, None);
                if by_uid(before, new).is_some_and(|old| old.status.task.is_some())
                    && found != self.latest(new)
                {
                    self.volumes.insert(new, History::new(found));
                }
            }
            return;
        }
        let old = before.volumes.get(&volume.meta.name).map(|old| old.meta.uid);
        let Some(old) = old.filter(|old| *old != new && by_uid(before, new).is_some_and(is_copy)) else {
            return;
        };
        // The first write of a migrated guest has compared them.
        if self.successors.insert(old, new) == Some(new) {
            return;
        }
        let expected = self.latest(old);
        let found = self.contents.read(new, None);
        if found != expected {
            self.lose(format!("{} has moved with {found}, not {expected}", volume.subject()));
        }
        self.volumes.insert(new, History::new(expected));
    }

    fn follow_snapshots(&mut self, world: &World) {
        let mut known = std::mem::take(&mut self.snapshots);
        let mut completed = BTreeMap::<Option<Name>, Instant>::new();
        for volume in world.volumes.values().filter(|volume| volume.status.phase == VolumePhase::Ready) {
            for listed in volume.status.snapshots.iter().filter(|listed| !listed.deleting) {
                let key = SnapshotKey { volume: volume.meta.uid, stored_as: listed.stored_name().clone() };
                let task = volume.status.task.clone();
                let same = known.remove(&key).filter(|known| listed.ready || known.version.is_none());
                let mut snapshot =
                    same.unwrap_or(Snapshot { requested: Instant::now(), task, version: None });
                if listed.ready && snapshot.version.is_none() {
                    snapshot.version = Some(self.contents.read(key.volume, Some(&key.stored_as)));
                    completed.insert(snapshot.task.clone(), snapshot.requested);
                }
                self.snapshots.insert(key, snapshot);
            }
        }
        for (task, requested) in completed {
            let own = self.snapshots.iter().filter(|(_, snapshot)| snapshot.task == task);
            let disks: Vec<ReadDisk> = own
                .filter_map(|(key, snapshot)| {
                    Some(ReadDisk { volume: key.volume, version: snapshot.version? })
                })
                .collect();
            let task = task.as_ref().map_or("", Name::as_str);
            self.check_moment(&format!("the ready snapshot of task {task}"), &disks, requested);
        }
    }

    fn follow_task(&mut self, before: &World, after: &World, task: &Task) {
        let work = task.kind.backup().map(|job| &job.work);
        if let Some(Work::Create { .. }) = work {
            let key = BackupKey { subject: after.backup_uid(task.subject.uid()), started: task.started };
            self.backups_begun.entry(key).or_insert_with(Instant::now);
        }
        let was_over = before.tasks.get(&task.meta.name).is_some_and(|old| old.is_over());
        if was_over || task.state != TaskState::Succeeded {
            return;
        }
        self.succeeded.count(&Operation::of_task(after, task).to_string());
        let Some(restore @ Work::Restore { replaces, .. }) = work else { return };
        for (name, file) in replaces.iter().zip(task.kind.files()).filter(|_| restore.test().is_none()) {
            let restored = file.volume.as_ref().map(|(_, uid)| *uid);
            if after.volumes.get(name).map(|volume| volume.meta.uid) != restored {
                self.differ(format!(
                    "task {} has succeeded, and {name} is not what it has restored",
                    task.meta.name
                ));
            }
        }
    }
}
