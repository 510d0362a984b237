//! VMs that belong to a task until their disks are complete: clones, imports and restores.

use std::sync::Arc;

use crate::change::Collection;
use crate::command::draft::Draft;
use crate::command::rule::forget_vm;
use crate::command::storage::volume::to_be_deleted;
use crate::command::storage::worker;
use crate::name::Name;
use crate::task::{Task, TaskState};
use crate::vm::Vm;
use crate::volume::{Volume, VolumePhase};
use crate::world::World;

/// Gives the new VM and its new volumes to the task. `before`: the world without them.
pub(in crate::command) fn claim(draft: &mut Draft<'_>, before: &World, task: &Name, name: &Name) {
    let vm = Vm { task: Some(task.clone()), ..Vm::clone(&draft.world.vms[name]) };
    let new: Vec<_> = draft
        .world
        .volumes_of(&vm)
        .filter(|it| !before.volumes.contains_key(&it.meta.name))
        .cloned()
        .collect();
    for volume in new {
        worker::change(draft, &volume, |volume| volume.status.task = Some(task.clone()));
    }
    draft.put_vm(vm);
}

/// The volumes that the task has made for the VM.
pub(in crate::command) fn volumes(world: &World, task: &Task, vm: &Vm) -> Vec<Arc<Volume>> {
    world
        .volumes_of(vm)
        .filter(|volume| volume.status.task.as_ref() == Some(&task.meta.name))
        .cloned()
        .collect()
}

/// Whether [`undo`] has begun.
pub(in crate::command) fn is_undone(world: &World, vm: &Vm) -> bool {
    let is_deleted =
        |name| world.volumes.get(name).is_none_or(|volume| volume.status.phase == VolumePhase::Deleting);
    vm.volume_names().any(is_deleted)
}

/// Deletes the volumes and then the VM. False: this needs another step. `waits`: something else of the task is still being deleted.
pub(in crate::command) fn remove(draft: &mut Draft<'_>, task: &Task, vm: &Vm, waits: bool) -> bool {
    let volumes = volumes(&draft.world, task, vm);
    for volume in volumes.iter().filter(|volume| volume.status.phase != VolumePhase::Deleting) {
        let mut deleted = to_be_deleted(&draft.world, volume);
        let has_firmware =
            task.kind.backup().is_some() || task.kind.files().iter().any(|file| file.volume.is_none());
        let is_first = vm.spec.firmware_disk().is_some_and(|disk| disk.volume == volume.meta.name);
        if has_firmware && is_first && !is_beside_kept_firmware(&draft.world, vm, volume) {
            deleted.status.firmware_of.insert(vm.uid());
        }
        worker::change(draft, volume, |volume| *volume = deleted);
    }
    volumes.is_empty() && !waits && delete_vm(draft, vm)
}

/// Whether an undefined VM with the same uid has left its UEFI variables and its TPM state where this volume is.
fn is_beside_kept_firmware(world: &World, vm: &Vm, volume: &Volume) -> bool {
    world.volumes_with_firmware_of(vm.uid()).any(|old| {
        old.status.phase != VolumePhase::Deleting
            && old.spec.pool == volume.spec.pool
            && old.spec.node == volume.spec.node
    })
}

/// Removes the VM, and ends the task. Meanwhile, its message keeps the cause. `failure` is empty after a cancellation.
pub(in crate::command) fn undo(draft: &mut Draft<'_>, task: &Task, vm: &Vm, failure: &str, waits: bool) {
    let name = &task.meta.name;
    if !remove(draft, task, vm, waits) {
        let cause = task.interruption().filter(|_| failure.is_empty()).unwrap_or(failure);
        return draft.set_stage(name, task.stage, cause);
    }
    match failure {
        "" => draft.end_task(name, TaskState::Cancelled, "the new VM is removed"),
        _ => draft.end_task(name, TaskState::Failed, failure),
    }
}

/// Deletes a VM with the settings of its snapshots, and takes it out of the affinity rules. False: this needs another step.
pub(in crate::command) fn delete_vm(draft: &mut Draft<'_>, vm: &Vm) -> bool {
    let records: Vec<Name> =
        draft.world.snapshot_records(vm.uid()).map(|record| record.meta.name.clone()).collect();
    draft.delete_some(Collection::VmSnapshots, records);
    let is_free = draft.world.snapshot_records(vm.uid()).next().is_none() && forget_vm(draft, &vm.meta.name);
    if is_free {
        draft.delete(Collection::Vms, &vm.meta.name);
    }
    is_free
}
