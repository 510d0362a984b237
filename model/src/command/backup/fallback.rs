//! A restore of a new VM or volume whose backup is damaged goes on with an older one, in the same task.
//!
//! What must never happen here: a volume gets parts of two backups; something that existed before the task is deleted.

use super::restore::new_volumes;
use super::restore_request::{self, RestorePlan};
use crate::backup::{RestoreMode, Work};
use crate::change::{Changes, Collection, Object};
use crate::command::draft::Draft;
use crate::command::storage::replacement;
use crate::command::vm::requester::on_behalf_of;
use crate::command::vm::unfinished;
use crate::context::Context;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Task, TaskState};
use crate::volume::{Volume, VolumePhase};
use crate::world::World;

pub(super) fn discard(world: &World, name: &Name, context: &mut Context) -> Changes {
    let mut draft = Draft::new(world, format!("discard the damaged backup of task/{name}"), context);
    let mut copying = world.backup_tasks().filter(|(task, _)| task.stage == Work::COPY_STAGE);
    if let Some((task, job)) = copying.find(|(task, _)| task.meta.name == *name) {
        let mut work = job.work.clone();
        if let Work::Restore { mode: RestoreMode::NewVm | RestoreMode::NewVolume, course, .. } = &mut work
            && let Some(fallback) = &mut course.fallback
        {
            fallback.discards = true;
            draft.put_task(Task { kind: work.kind(&job.repository, job.files.clone()), ..Task::clone(task) });
        }
    }
    draft.finish()
}

/// Whether nothing is left of the damaged backup.
pub fn is_discarded(world: &World, task: &Task) -> bool {
    world.vm_by_uid(task.subject.uid()).is_none() && new_volumes(world, task).is_empty()
}

pub(super) fn step(draft: &mut Draft<'_>, task: &Task) {
    if let Some(vm) = draft.world.vm_by_uid(task.subject.uid()).cloned() {
        // Somebody else may have restored the VM since it was removed.
        if vm.task.as_ref() != Some(&task.meta.name) {
            return draft.end_task(&task.meta.name, TaskState::Failed, "another task has restored it");
        }
        unfinished::remove(draft, task, &vm, false);
        return;
    }
    for volume in new_volumes(&draft.world, task) {
        if volume.status.phase != VolumePhase::Deleting {
            replacement::delete(draft, Volume::clone(&volume));
        }
    }
    if task.cancel_requested {
        draft.end_task(&task.meta.name, TaskState::Cancelled, "nothing was changed");
    }
}

pub(super) fn resume(
    world: &World,
    name: &Name,
    plan: &RestorePlan,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let task = world.task(name)?;
    let mut draft = Draft::new(world, format!("go on with an older backup of {}", task.subject), context);
    let discards =
        task.kind.backup().and_then(|job| job.work.course()).is_some_and(|course| course.discards());
    if !discards || task.is_over() || task.cancel_requested || !is_discarded(world, task) {
        return Ok(draft.finish());
    }
    on_behalf_of(&mut draft, name, |draft| {
        // Its claims would be in the way of the new task, whose place it then takes.
        draft.delete(Collection::Tasks, name);
        let new = restore_request::begin(draft, plan)?;
        take_over(draft, task, &new);
        Ok(())
    })?;
    Ok(draft.finish())
}

fn take_over(draft: &mut Draft<'_>, task: &Task, new: &Name) {
    let world = draft.world.clone();
    let begun = &world.tasks[new];
    draft.delete(Collection::Tasks, new);
    draft.put_task(Task { kind: begun.kind.clone(), subject: begun.subject.clone(), ..task.clone() });
    for volume in world.volumes_of_task(new) {
        let mut volume = Volume::clone(volume);
        volume.status.task = Some(task.meta.name.clone());
        draft.put(Object::Volume(volume));
    }
    if let Some(vm) = world.vm_by_uid(begun.subject.uid()) {
        draft.put_vm(crate::Vm { task: Some(task.meta.name.clone()), ..crate::Vm::clone(vm) });
    }
}
