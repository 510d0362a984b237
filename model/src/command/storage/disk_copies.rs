//! The local disks of a VM during its live migration. QEMU copies each into a blank volume on the target. When the guest has
//! arrived, the copies take the places of the volumes. A copy has a uid of its own, so deleting old data never hits new data.
//!
//! What must never happen here: data is deleted while it is unknown which side has the guest's last writes.

use std::collections::BTreeMap;

use super::replacement::{awaits_deletion, begin_copy, delete, replace_data};
use crate::command::draft::Draft;
use crate::name::Name;
use crate::pool::copy_name;
use crate::rejection::Rejection;
use crate::vm::{Migration, Vm};
use crate::volume::{Volume, VolumePhase, VolumeSpec};
use crate::world::World;

/// Where the guest wrote last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::command) enum Newest {
    Source,
    Target,
    Unknown,
}

/// Stores the copies, and returns their names by those of the volumes.
pub(in crate::command) fn begin(
    draft: &mut Draft<'_>,
    vm: &Vm,
    to: &Name,
    task: &Name,
) -> Result<BTreeMap<Name, Name>, Rejection> {
    let world = draft.world.clone();
    let mut copies = BTreeMap::new();
    for (index, volume) in world.local_volumes(vm).enumerate() {
        let copy = copy_name(task, index);
        let blank = VolumeSpec::new(volume.spec.pool.clone(), volume.status.size_bytes);
        begin_copy(draft, task, volume, &copy, &VolumeSpec { node: Some(to.clone()), ..blank })?;
        copies.insert(volume.meta.name.clone(), copy);
    }
    Ok(copies)
}

/// Whether QEMU can begin to fill the copies.
pub(in crate::command) fn are_ready(draft: &Draft<'_>, vm: &Vm, migration: &Migration) -> bool {
    let world = &draft.world;
    let is_delayed =
        world.tasks.get(&migration.task).is_some_and(|task| vm.delays_copy(world, task, draft.context.now));
    let is_ready = |copy: &Volume| copy.status.phase == VolumePhase::Ready && !awaits_deletion(world, copy);
    migration
        .copies
        .values()
        .all(|copy| !is_delayed && world.volumes.get(copy).is_some_and(|copy| is_ready(copy)))
}

/// Why the target could not create a copy.
pub(in crate::command) fn failure(world: &World, migration: &Migration) -> Option<String> {
    let mut copies = migration.copies.values().filter_map(|copy| world.volumes.get(copy));
    copies.find(|copy| copy.status.phase == VolumePhase::Failed).map(|copy| copy.status.reason.clone())
}

pub(in crate::command) fn end(draft: &mut Draft<'_>, migration: &Migration, newest: Newest) {
    for (volume, copy) in &migration.copies {
        let idle = |name| {
            let mut volume = Volume::clone(draft.world.volumes.get(name)?);
            volume.status.task = None;
            Some(volume)
        };
        let (Some(volume), Some(mut copy)) = (idle(volume), idle(copy)) else { continue };
        match newest {
            Newest::Target => replace_data(draft, &volume, copy),
            Newest::Source => {
                draft.put_volume(volume);
                delete(draft, copy);
            }
            Newest::Unknown => {
                copy.status.reason = format!("copy of {} from an interrupted migration", volume.meta.name);
                draft.put_volume(volume);
                draft.put_volume(copy);
            }
        }
    }
}
