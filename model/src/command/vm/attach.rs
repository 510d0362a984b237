//! The hot-plug of a disk whose volume is still being created. The disk is in the spec at once, and the node gets it when the
//! volume is ready (`World::as_assigned`).
//!
//! What must never happen here: the VM keeps a disk that will never be ready. It could not start again.

use crate::command::draft::Draft;
use crate::command::storage::volume::to_be_deleted;
use crate::command::storage::volume_checks::require_ready;
use crate::command::storage::worker;
use crate::feature;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::vm::Vm;
use crate::volume::VolumePhase;

/// Starts a task for each new disk of a running VM that is not ready. `old`: the VM before the change.
pub(in crate::command) fn begin(draft: &mut Draft<'_>, old: &Vm) -> Result<(), Rejection> {
    let world = draft.world.clone();
    let vm = world.vm(&old.meta.name)?;
    let added = vm.spec.disks.iter().filter(|disk| !old.volume_names().any(|had| *had == disk.volume));
    for disk in added.filter(|_| old.runs_on().is_some()) {
        let volume = world.volume(&disk.volume)?;
        if volume.status.phase != VolumePhase::Creating {
            require_ready(volume)?;
        } else if world.level() >= feature::CLAIMS {
            let subject = Subject::Vm { uid: vm.uid(), name: vm.meta.name.clone() };
            draft.start_task(TaskKind::VmAttach { volume: disk.volume.clone() }, subject)?;
        }
    }
    Ok(())
}

/// A VM that has lost its host does not wait for a disk that its guest has never had.
pub(in crate::command) fn cancel_all(draft: &mut Draft<'_>, vm: &Vm) {
    let world = draft.world.clone();
    for task in world.running_tasks_of(vm.uid()).filter(|task| matches!(task.kind, TaskKind::VmAttach { .. }))
    {
        draft.cancel_task(&task.meta.name);
    }
}

pub(in crate::command) fn step(draft: &mut Draft<'_>, task: &Task, vm: &Vm, volume: &Name) {
    let name = &task.meta.name;
    let is_wanted = !vm.deleting && vm.spec.disks.iter().any(|disk| disk.volume == *volume);
    let Some(volume) = draft.world.volumes.get(volume).filter(|_| is_wanted).cloned() else {
        return draft.end_task(name, TaskState::Cancelled, "the disk was removed meanwhile");
    };
    let is_cd = vm.spec.disks.iter().any(|disk| disk.cdrom && disk.volume == volume.meta.name);
    let (state, message) = match volume.status.phase {
        VolumePhase::Ready if is_cd && vm.migration.is_some() => {
            return draft.set_stage(name, 0, "waits for the end of the VM's migration");
        }
        VolumePhase::Ready => {
            // Its node gets the disk with this change.
            draft.put_vm(Vm { intent: vm.intent + u64::from(vm.should_run()), ..vm.clone() });
            return draft.end_task(name, TaskState::Succeeded, "");
        }
        VolumePhase::Creating if !task.cancel_requested => return draft.set_stage(name, 0, &volume.delay()),
        VolumePhase::Creating | VolumePhase::Deleting => {
            (TaskState::Cancelled, "the disk was not added".to_owned())
        }
        VolumePhase::Failed => {
            let reason = &volume.status.reason;
            (TaskState::Failed, format!("volume {} could not be created: {reason}", volume.meta.name))
        }
    };
    let mut without = vm.clone();
    without.spec.disks.retain(|disk| disk.volume != volume.meta.name);
    draft.put_vm(without);
    if volume.status.made_with == Some(vm.uid()) {
        let deleted = to_be_deleted(&draft.world, &volume);
        worker::change(draft, &volume, |volume| *volume = deleted);
    }
    draft.end_task(name, state, message);
}
