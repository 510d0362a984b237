//! A copy that takes a volume's place, in a move to another pool or a migration with local disks.

use std::sync::Arc;

use super::volume::{make, to_be_deleted};
use super::worker::give_worker;
use crate::backup::REPLACED;
use crate::claim::{self, Mode, VolumePart};
use crate::command::draft::Draft;
use crate::feature;
use crate::name::{Name, Uid};
use crate::rejection::Rejection;
use crate::vm::Vm;
use crate::volume::{Volume, VolumePhase, VolumeSpec};
use crate::world::World;

pub(super) fn copy_name(task: &Name) -> Name {
    format!("moving-{task}").parse().expect("a task's name is short")
}

/// Stores the copy that is to take the volume's place. Both are busy until the task ends.
pub(in crate::command) fn begin_copy(
    draft: &mut Draft<'_>,
    task: &Name,
    volume: &Volume,
    name: &Name,
    spec: &VolumeSpec,
) -> Result<(), Rejection> {
    make(
        draft,
        name,
        &VolumeSpec { admin_only: volume.spec.admin_only, protected: false, ..spec.clone() },
        None,
    )?;
    let (mut volume, mut copy) = (volume.clone(), Volume::clone(&draft.world.volumes[name]));
    // The firmware state moves with the first disk. Snapshots need it there, and other nodes can't fetch it from a local pool.
    let users = draft.world.users_of_volume(&volume.meta.name).filter_map(|user| draft.world.vms.get(user));
    let has_state = |vm: &&Arc<Vm>| {
        vm.spec.firmware_disk().is_some_and(|disk| disk.volume == volume.meta.name)
            && (volume.spec.node.is_some() || crate::storage::remembers(vm))
    };
    copy.status.firmware_of.extend(users.filter(has_state).map(|vm| vm.uid()));
    if spec.clone_of.is_some() {
        let mut inherited = volume.status.firmware_of.clone();
        inherited.retain(|vm| !needs_state_beside(&draft.world, *vm, &copy));
        copy.status.firmware_of.extend(inherited);
    }
    (volume.status.task, copy.status.task) = (Some(task.clone()), Some(task.clone()));
    draft.put_volume(volume);
    draft.put_volume(copy);
    Ok(())
}

/// Whether the remains of an earlier move are still where the copy is. Deleting them would delete the new firmware state too.
pub(in crate::command) fn awaits_deletion(world: &World, copy: &Volume) -> bool {
    world.busy_volumes().any(|old| {
        old.status.phase == VolumePhase::Deleting
            && (&old.spec.pool, &old.spec.node) == (&copy.spec.pool, &copy.spec.node)
            && !old.status.firmware_of.is_disjoint(&copy.status.firmware_of)
    })
}

/// The copy's data becomes the volume's, and the old data is deleted.
pub(in crate::command) fn replace_data(draft: &mut Draft<'_>, volume: &Volume, copy: Volume) {
    let (moved, mut left) = exchange(&draft.world, volume, copy);
    // The record of its last backups stays with the old data until that is gone.
    left.status.first_uid = volume.status.first_uid;
    draft.put_volume(moved);
    delete(draft, left);
}

/// Both volumes with each other's data.
pub(super) fn exchange(world: &World, volume: &Volume, copy: Volume) -> (Volume, Volume) {
    let mut moved = volume.clone();
    moved.meta.uid = copy.meta.uid;
    moved.status.first_uid = (world.level() >= feature::FIRST_UIDS).then(|| volume.backup_uid());
    moved.spec.pool.clone_from(&copy.spec.pool);
    moved.spec.node.clone_from(&copy.spec.node);
    moved.status.size_bytes = copy.status.size_bytes;
    moved.status.task = None;
    moved.status.reason.clear();
    moved.status.backup_bases.clear();
    let mut left = copy;
    left.status.overlay = moved.status.overlay.take();
    std::mem::swap(&mut left.status.adopted, &mut moved.status.adopted);
    left.meta.uid = volume.meta.uid;
    left.spec = VolumeSpec { clone_of: None, protected: false, ..volume.spec.clone() };
    left.status.size_bytes = volume.status.size_bytes;
    (moved, left)
}

pub(super) fn set_pool_of_disks(draft: &mut Draft<'_>, volume: &Name, pool: &Name) {
    let users: Vec<Arc<Vm>> =
        draft.world.users_of_volume(volume).filter_map(|user| draft.world.vms.get(user)).cloned().collect();
    for user in users {
        let mut vm = Vm::clone(&user);
        let disks = vm.spec.disks.iter_mut().filter(|disk| disk.volume == *volume);
        disks.for_each(|disk| disk.pool = Some(pool.clone()));
        draft.put_vm(vm);
    }
}

/// A pool has one firmware state for each VM, so what lies beside a leftover may be the VM's only one.
fn needs_state_beside(world: &World, vm: Uid, leftover: &Volume) -> bool {
    let Some(vm) = world.vm_by_uid(vm) else { return false };
    let is_beside =
        |pool: &Name, node: Option<&Name>| *pool == leftover.spec.pool && node == leftover.spec.node.as_ref();
    let first = vm.spec.firmware_disk().and_then(|disk| world.volumes.get(&disk.volume));
    first.is_some_and(|first| is_beside(&first.spec.pool, first.spec.node.as_ref()))
        || vm.former_tpm_places.iter().any(|place| is_beside(&place.pool, place.node.as_ref()))
}

/// Whether an old disk of an instant restore goes with the overlay `going`. A user may have taken it over.
fn goes_with(world: &World, old_disk: &Volume, going: Uid) -> bool {
    let name = &old_disk.meta.name;
    let stays = |volume: &Volume| volume.meta.uid != going && volume.status.phase != VolumePhase::Deleting;
    let claims = [VolumePart::Work, VolumePart::Existence].map(|part| Mode::Exclusive.volume(name, part));
    name.as_str().starts_with(REPLACED)
        && !old_disk.spec.protected
        && world.volume_user(name).is_none()
        && claim::is_free(world, &claims)
        && !world.overlays().any(|(volume, overlay)| stays(volume) && overlay.keeps(old_disk.meta.uid))
}

/// Deletes a copy or old data, with the firmware state beside it. Its successor must be stored before.
pub(in crate::command) fn delete(draft: &mut Draft<'_>, old: Volume) {
    for uid in old.status.overlay.iter().flat_map(|overlay| overlay.old_disks()) {
        let old_disk = draft.world.volumes_with_uid(uid).next().cloned();
        if let Some(old_disk) = old_disk.filter(|disk| goes_with(&draft.world, disk, old.meta.uid)) {
            delete(draft, Volume::clone(&old_disk));
        }
    }
    let mut volume = to_be_deleted(&draft.world, &old);
    volume.status.firmware_of.clone_from(&old.status.firmware_of);
    volume.status.firmware_of.retain(|vm| !needs_state_beside(&draft.world, *vm, &old));
    volume.status.task = None;
    give_worker(&draft.world, &mut volume);
    draft.put_volume(volume);
}
