//! Merges the overlay of an instant restore with its backup. That is a move within its pool: the copy gets the data of both.
//!
//! What must never happen here: an overlay is deleted before its copy has all its writes.

use super::replacement::{begin_copy, copy_name, delete};
use super::volume_checks::{require_ready, require_users_off};
use super::{disk_move, worker};
use crate::change::{Changes, Collection};
use crate::claim;
use crate::command::draft::Draft;
use crate::context::Context;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, TaskKind, TaskState};
use crate::vm::Vm;
use crate::volume::{CloneSource, Volume, VolumePhase, VolumeSpec};
use crate::world::World;

pub(in crate::command) fn merge(
    world: &World,
    name: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.volume(name)?;
    if old.status.overlay.is_none() {
        return Err(Rejection::precondition("volume-restored", old.subject(), "it has all its data"));
    }
    require_ready(old)?;
    // It is deleted with its successor, which knows it by its uid. A merge would change that.
    if let Some((successor, _)) = world.overlays().find(|(_, other)| other.keeps(old.meta.uid)) {
        let detail = format!("it is only kept until {} has its data", successor.subject());
        return Err(Rejection::precondition("volume-restored", old.subject(), detail));
    }
    // The restore itself, for example, is about to start the VM.
    if let Some(vm) = world.volume_user(name).and_then(|vm| world.vms.get(vm)) {
        claim::require(world, &claim::idle(vm), None)?;
    }
    let running = disk_move::running_user(world, old);
    if running.is_none() {
        require_users_off(world, old)?;
    }
    let mut draft = Draft::new(world, format!("copy the backup's data into {}", old.subject()), context);
    let kind = TaskKind::VolumeMove { pool: old.spec.pool.clone() };
    let task = draft.start_task(kind, Subject::Volume { uid: old.meta.uid, name: name.clone() })?;
    let blank = VolumeSpec::new(old.spec.pool.clone(), old.status.size_bytes);
    begin_copy(
        &mut draft,
        &task,
        old,
        &copy_name(&task),
        &VolumeSpec { node: old.spec.node.clone(), ..blank },
    )?;
    let copy = draft.world.volumes[&copy_name(&task)].clone();
    worker::change(&mut draft, &copy, |copy| {
        // The firmware state stays where it is. It would be deleted with the overlay.
        copy.status.firmware_of.clear();
        copy.spec.clone_of = running.is_none().then(|| CloneSource { volume: name.clone(), snapshot: None });
    });
    if let Some(vm) = running {
        disk_move::begin(&mut draft, &task, vm, old);
    }
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// A start does not wait for a merge. That begins again when the guest runs.
pub(in crate::command) fn yield_to_start(draft: &mut Draft<'_>, vm: &Vm) {
    let world = draft.world.clone();
    for task in
        world.volumes_of(vm).filter(|it| it.status.overlay.is_some()).filter_map(|it| it.status.task.as_ref())
    {
        let copy = world.volumes.get(&copy_name(task));
        if let Some(copy) =
            copy.filter(|it| it.spec.clone_of.is_some() && it.status.phase == VolumePhase::Creating)
        {
            delete(draft, Volume::clone(copy));
            draft.end_task(task, TaskState::Cancelled, "the VM was started");
        }
    }
}
