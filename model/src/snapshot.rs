//! Snapshots of whole VMs. The content is in a snapshot of each disk; a [`VmSnapshot`] ties these together, and has the settings.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::name::{Name, Uid};
use crate::vm::{ObservedPhase, Vm, VmSpec};
use crate::volume::{Volume, VolumePhase, VolumeSnapshot};
use crate::world::{Stored as _, World};
use crate::{Meta, feature};

/// The longest description, in characters.
pub const DESCRIPTION_CHARS_MAX: usize = 256;

/// Its `meta.name` is from [`VmSnapshot::key`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VmSnapshot {
    pub meta: Meta,
    /// The disks' snapshots have this name too, and `meta.created` as their time.
    pub name: Name,
    pub spec: VmSpec,
    pub machine_type: String,
    /// The volumes of all disks and CDs, by their names in `spec`. They may have been renamed since.
    pub volumes: BTreeMap<Name, Uid>,
    /// Those of them that have a part of the snapshot: not CDs and images.
    pub has_parts: Vec<Name>,
}

impl VmSnapshot {
    /// The snapshots of one VM are next to each other, and stay when the VM is renamed.
    pub fn key(vm: Uid, task: &Name) -> Name {
        format!("{vm}-{task}").parse().expect("a task's name is short")
    }

    pub fn vm(&self) -> Option<Uid> {
        self.meta.name.as_str().rsplit_once('-')?.0.parse().ok()
    }

    /// The volume that had this name then.
    pub fn volume<'w>(&self, world: &'w World, name: &Name) -> Option<&'w Arc<Volume>> {
        world
            .volumes_with_uid(*self.volumes.get(name)?)
            .find(|volume| volume.status.phase != VolumePhase::Deleting)
    }
}

/// A snapshot as users see it.
pub struct Snapshot<'w> {
    pub name: &'w Name,
    /// None: an older release took it, or each disk got it separately.
    pub record: Option<&'w VmSnapshot>,
    /// In the order of the disks.
    pub parts: Vec<(&'w Arc<Volume>, &'w VolumeSnapshot)>,
    /// Volumes that were deleted, or have lost their part.
    pub missing: Vec<&'w Name>,
}

impl World {
    pub fn snapshot_records(&self, vm: Uid) -> impl Iterator<Item = &Arc<VmSnapshot>> {
        let prefix = vm.to_string();
        VmSnapshot::after(self, prefix.parse().ok())
            .take_while(move |record| record.meta.name.as_str().starts_with(&prefix))
    }

    /// Oldest first.
    pub fn snapshots_of<'w>(&'w self, vm: &Vm) -> Vec<Snapshot<'w>> {
        let mut all: Vec<Snapshot<'w>> =
            self.snapshot_records(vm.uid()).map(|record| self.recorded(record)).collect();
        let disks: Vec<_> = self.writable_disks(vm).collect();
        for first in disks.first().into_iter().flat_map(|volume| &volume.status.snapshots) {
            let parts: Option<Vec<_>> =
                disks.iter().map(|volume| Some((*volume, volume.snapshot(&first.name)?))).collect();
            if let Some(parts) = parts.filter(|_| all.iter().all(|known| *known.name != first.name)) {
                all.push(Snapshot { name: &first.name, record: None, parts, missing: Vec::new() });
            }
        }
        all.sort_by_key(|snapshot| {
            let label = snapshot.parts.first().and_then(|(_, part)| part.label.as_ref());
            snapshot.record.map(|record| record.meta.created).or(label.map(|label| label.time))
        });
        all
    }

    /// None: the VM has no snapshot of this name with settings.
    pub fn recorded_snapshot(&self, vm: Uid, name: &Name) -> Option<Snapshot<'_>> {
        self.snapshot_records(vm).find(|record| record.name == *name).map(|record| self.recorded(record))
    }

    fn recorded<'w>(&'w self, record: &'w VmSnapshot) -> Snapshot<'w> {
        let mut snapshot =
            Snapshot { name: &record.name, record: Some(record), parts: Vec::new(), missing: Vec::new() };
        for name in &record.has_parts {
            let part =
                record.volume(self, name).and_then(|volume| Some((volume, volume.snapshot(&record.name)?)));
            // A later snapshot of the volume may have the same name.
            match part.filter(|(_, part)| {
                part.label.as_ref().is_some_and(|label| label.time == record.meta.created)
            }) {
                Some(part) => snapshot.parts.push(part),
                None => snapshot.missing.push(name),
            }
        }
        snapshot
    }

    /// The VM whose guest runs with this volume as a disk, if one host has that guest and can copy the disk.
    pub(crate) fn running_user(&self, volume: &Volume) -> Option<&Arc<Vm>> {
        let mut users = self.users_of_volume(&volume.meta.name).filter_map(|name| self.vms.get(name));
        let vm = users.next().filter(|_| users.next().is_none() && self.level() >= feature::IMAGES)?;
        let runs = vm.current_observation().is_some_and(|seen| seen.phase == ObservedPhase::Running);
        let has_disk = vm.spec.disks.iter().any(|disk| disk.volume == volume.meta.name);
        (runs && has_disk && vm.should_run() && vm.migration.is_none() && !volume.spec.image).then_some(vm)
    }

    /// The VM's disks without images and CDs.
    pub fn writable_disks<'w>(&'w self, vm: &Vm) -> impl Iterator<Item = &'w Arc<Volume>> {
        let disks = vm.spec.disks.iter().filter(|disk| !disk.cdrom);
        disks.filter_map(|disk| self.volumes.get(&disk.volume)).filter(|volume| !volume.spec.image)
    }
}

impl Volume {
    pub fn snapshot(&self, name: &Name) -> Option<&VolumeSnapshot> {
        self.status.snapshots.iter().find(|snapshot| snapshot.name == *name)
    }
}
