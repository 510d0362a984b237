//! Moves a volume to another pool while its VM runs. The phases are in [`crate::disk_move`].

use std::sync::Arc;

use super::replacement::{copy_name, delete, exchange, set_pool_of_disks};
use super::volume_checks::require_idle;
use super::worker::change;
use crate::command::draft::Draft;
use crate::command::unconfirmed::refuse_unfound;
use crate::disk_move::{DiskMove, DiskMovePhase, DiskMoveReport, Location};
use crate::name::{Name, Uid};
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskState};
use crate::vm::{DiskCache, ObservedPhase, Vm};
use crate::volume::{Volume, VolumePhase};
use crate::world::World;
use crate::{claim, feature, storage};

/// The VM whose running guest writes to the volume. None: the move needs its VMs to be off.
pub(super) fn running_user<'w>(world: &'w World, volume: &Volume) -> Option<&'w Arc<Vm>> {
    let vm = world.running_user(volume).filter(|_| world.level() >= feature::LIVE_DISKS)?;
    let disk = vm.spec.disks.iter().find(|disk| disk.volume == volume.meta.name)?;
    (disk.is_written() && world.is_confirmed(vm)).then_some(vm)
}

pub(super) fn check(world: &World, vm: &Vm, volume: &Volume, pool: &Name) -> Result<(), Rejection> {
    refuse_unfound(vm)?;
    claim::require(world, &claim::idle(vm), None)?;
    world.volumes_of(vm).try_for_each(|volume| require_idle(world, volume, None))?;
    let must_be_off = |detail: &str| {
        let name = &vm.meta.name;
        Err(Rejection::precondition(
            "vm-must-be-off",
            volume.subject(),
            format!("vm/{name} must be off: {detail}"),
        )
        .help(format!("pvc vm shutdown {name}")))
    };
    let disk = vm.spec.disks.iter().find(|disk| disk.volume == volume.meta.name);
    if storage::remembers(vm) && disk == vm.spec.firmware_disk() {
        return must_be_off("its UEFI variables and TPM state move with its first disk");
    }
    if may_be_cached(world, vm, volume) && !world.allows_writeback(pool) {
        return must_be_off("its disk may have a writeback cache, which is not safe in a shared directory");
    }
    let node = vm.placement.as_ref().and_then(|placement| world.nodes.get(&placement.node));
    match node.and_then(|node| storage::Pools::of(world).lack_for_writing(node, pool)) {
        Some(why) => Err(Rejection::precondition("pool-on-node", vm.subject(), format!("its node: {why}"))),
        None => Ok(()),
    }
}

/// A mirror keeps the cache mode of the running disk, so one that has left Ceph has Ceph's until the guest ends.
fn may_be_cached(world: &World, vm: &Vm, volume: &Volume) -> bool {
    let disk = vm.spec.disks.iter().find(|disk| disk.volume == volume.meta.name);
    if disk.and_then(|disk| disk.cache) == Some(DiskCache::Direct) {
        return false;
    }
    let by_xml = || vm.spec.volumes_cached_by_xml().iter().any(|cached| cached == volume.meta.name.as_str());
    world.is_ceph_pool(&volume.spec.pool)
        || world.is_local_pool(&volume.spec.pool) && (vm.cached_boot == Some(vm.boot_generation) || by_xml())
}

pub(super) fn begin(draft: &mut Draft<'_>, task: &Name, vm: &Vm, volume: &Volume) {
    let location = |volume: &Volume| Location { pool: volume.spec.pool.clone(), uid: volume.meta.uid };
    let disk_move = DiskMove {
        task: task.clone(),
        volume: volume.meta.name.clone(),
        epoch: vm.placement.as_ref().map_or(0, |placement| placement.epoch),
        from: location(volume),
        to: location(&draft.world.volumes[&copy_name(task)]),
        phase: DiskMovePhase::Preparing,
        error: String::new(),
    };
    put(draft, vm, Some(disk_move));
}

/// Takes the task's next step. False: it does not move the disk of a running VM.
pub(in crate::command) fn step(draft: &mut Draft<'_>, task: &Task) -> bool {
    let (Subject::Volume { name, uid }, Some(spare)) =
        (&task.subject, draft.world.volumes.get(&copy_name(&task.meta.name)).cloned())
    else {
        return false;
    };
    if spare.spec.clone_of.is_some() {
        return false;
    }
    let user = draft.world.volume_user(name).and_then(|user| draft.world.vms.get(user)).cloned();
    let Some((vm, now)) =
        user.as_ref().and_then(|vm| Some((vm, vm.disk_move.as_ref().filter(|it| has_guest(vm, it))?)))
    else {
        end(draft, task, name, *uid, "its guest has stopped");
        return true;
    };
    let next = |phase| Some(DiskMove { phase, ..DiskMove::clone(now) });
    match (now.phase, spare.status.phase) {
        (DiskMovePhase::Preparing, _) if task.cancel_requested => end(draft, task, name, *uid, ""),
        (DiskMovePhase::Preparing, VolumePhase::Creating) => draft.set_stage(&now.task, 0, &spare.delay()),
        (DiskMovePhase::Preparing, VolumePhase::Ready)
            if vm.delays_copy(&draft.world, task, draft.context.now) =>
        {
            draft.set_stage(&now.task, 0, "waits until the guest has its new devices")
        }
        (DiskMovePhase::Preparing, VolumePhase::Ready) => {
            draft.set_stage(&now.task, 0, "");
            put(draft, vm, next(DiskMovePhase::Copying));
        }
        (DiskMovePhase::Preparing, _) => end(draft, task, name, *uid, &spare.status.reason),
        (DiskMovePhase::Copying, _) if task.cancel_requested => put(draft, vm, next(DiskMovePhase::Aborting)),
        _ => {}
    }
    true
}

/// No new guest starts while the VM has a move, so that one never takes the place of the guest that was copied.
fn has_guest(vm: &Vm, disk_move: &DiskMove) -> bool {
    vm.current_observation().is_some_and(|seen| {
        seen.epoch == disk_move.epoch
            && matches!(seen.phase, ObservedPhase::Running | ObservedPhase::ShuttingDown)
    })
}

pub(in crate::command) fn report(draft: &mut Draft<'_>, vm: &Vm, node: &Name, report: &DiskMoveReport) {
    let is_current =
        |now: &&DiskMove| now.task == report.task && now.phase == report.phase && has_guest(vm, now);
    let Some(now) = vm.disk_move.as_deref().filter(is_current).filter(|_| vm.placed_on(node)) else { return };
    let world = draft.world.clone();
    let (Some(task), Some(volume), Some(copy)) = (
        world.tasks.get(&now.task),
        world.volumes.get(&now.volume),
        world.volumes.get(&copy_name(&now.task)),
    ) else {
        return;
    };
    match (now.phase, report.error.is_empty()) {
        (DiskMovePhase::Copying, true) => {
            // Both stay busy, and the old data stays, until the guest has released it.
            let (mut moved, mut left) = exchange(&world, volume, Volume::clone(copy));
            (moved.status.task, left.status.task) = (Some(now.task.clone()), Some(now.task.clone()));
            draft.put_volume(moved);
            draft.put_volume(left);
            let mut vm = vm.clone();
            if may_be_cached(&world, &vm, volume) && world.is_local_pool(&now.to.pool) {
                vm.cached_boot = Some(vm.boot_generation);
            }
            put(draft, &vm, Some(DiskMove { phase: DiskMovePhase::Switching, ..now.clone() }));
            set_pool_of_disks(draft, &now.volume, &now.to.pool);
        }
        (DiskMovePhase::Copying, false) => {
            let error = report.error.clone();
            put(draft, vm, Some(DiskMove { phase: DiskMovePhase::Aborting, error, ..now.clone() }));
        }
        (DiskMovePhase::Switching | DiskMovePhase::Aborting, true) => {
            end(draft, task, &now.volume, now.from.uid, &now.error);
        }
        (_, _) => draft.set_stage(&now.task, 0, &report.error),
    }
}

/// Deletes the data that the volume does not use. `old`: its uid before the move.
fn end(draft: &mut Draft<'_>, task: &Task, volume: &Name, old: Uid, error: &str) {
    let name = &task.meta.name;
    let world = draft.world.clone();
    let users = world.users_of_volume(volume).filter_map(|user| world.vms.get(user));
    for vm in users.filter(|vm| vm.disk_move.as_ref().is_some_and(|now| now.task == *name)) {
        put(draft, vm, None);
    }
    let spare = Volume::clone(&world.volumes[&copy_name(name)]);
    let has_moved = spare.meta.uid == old;
    if let Some(volume) = world.volumes.get(volume).filter(|held| held.status.task.as_ref() == Some(name)) {
        // QEMU grows a disk to a copy that LVM has rounded up, unless it is in LVM too. The guest may have written there since, and a
        // backup reads only the recorded size.
        let may_have_grown = !has_moved
            && spare.status.size_bytes > volume.spec.size_bytes.max(volume.status.size_bytes)
            && !world.is_lvm_pool(&volume.spec.pool)
            && volume.status.overlay.is_none();
        change(draft, volume, |volume| {
            volume.status.task = None;
            if may_have_grown {
                volume.spec.size_bytes = spare.status.size_bytes;
            }
        });
    }
    delete(draft, spare);
    match (has_moved, task.cancel_requested) {
        (true, _) => draft.end_task(name, TaskState::Succeeded, ""),
        (false, true) => draft.end_task(name, TaskState::Cancelled, "the volume has not moved"),
        (false, false) => {
            draft.end_task(name, TaskState::Failed, format!("{error}; the volume has not moved"))
        }
    }
}

fn put(draft: &mut Draft<'_>, vm: &Vm, disk_move: Option<DiskMove>) {
    draft.put_vm(Vm { disk_move: disk_move.map(Box::new), ..vm.clone() });
}
