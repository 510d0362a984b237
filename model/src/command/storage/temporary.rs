//! The snapshot that a task takes of a running VM to copy from it, and deletes afterwards.

use std::sync::Arc;

use super::snapshots::{Act, Request, request_all};
use super::volume_checks::{is_of_task, is_quiet_until_start, require_quiet, task_snapshot};
use super::worker;
use crate::command::draft::Draft;
use crate::full_pool;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::vm::Vm;
use crate::volume::{Volume, VolumeSnapshot};
use crate::world::World;

/// Returns its name. None: nothing writes to the volumes, so they need none.
pub(in crate::command) fn take(
    draft: &mut Draft<'_>,
    task: &Name,
    vm: &Vm,
    volumes: &[&Arc<Volume>],
) -> Result<Option<Name>, Rejection> {
    let world = &draft.world;
    let is_backup = world.tasks.get(task).is_some_and(|task| task.kind.backup().is_some());
    // Its start would not wait for a snapshot.
    if is_backup && is_quiet_until_start(world, vm) {
        return Ok(None);
    }
    // It becomes the base of the next backup. A full pool would hold it back, and the backup with it.
    let takes_base = |pool: &Name| world.keeps_bases(pool) && !full_pool::is_full(world, pool);
    let is_base =
        is_backup && !volumes.is_empty() && volumes.iter().all(|volume| takes_base(&volume.spec.pool));
    if !is_base && volumes.iter().all(|volume| require_quiet(world, volume).is_ok()) {
        return Ok(None);
    }
    request(draft, task, Some(vm), volumes)?;
    Ok(Some(task_snapshot(task)))
}

/// `vm`: the snapshot gets its firmware state.
pub(in crate::command) fn request(
    draft: &mut Draft<'_>,
    task: &Name,
    vm: Option<&Vm>,
    volumes: &[&Arc<Volume>],
) -> Result<(), Rejection> {
    request_all(draft, task, volumes, &Request::new(Act::Take, &task_snapshot(task), vm))
}

pub(in crate::command) fn find<'v>(volume: &'v Volume, task: &Name) -> Option<&'v VolumeSnapshot> {
    volume.snapshot(&task_snapshot(task))
}

/// The volume is busy only while the snapshot is taken.
pub(in crate::command) fn release(draft: &mut Draft<'_>, task: &Name, volume: &Volume, delete: bool) {
    worker::change(draft, volume, |volume| {
        if volume.status.task.take_if(|holder| holder == task).is_some() {
            volume.clear_past_failure();
        }
        let own = volume.status.snapshots.iter_mut().filter(|it| it.name == task_snapshot(task));
        own.for_each(|snapshot| snapshot.deleting |= delete);
    });
}

/// Whether the snapshot, or the base that it replaces, still exists, and a node can delete it now.
pub(in crate::command) fn is_being_deleted(world: &World, task: &Name, volume: &Volume) -> bool {
    let worker = volume.status.worker.as_ref().and_then(|worker| world.nodes.get(worker));
    (find(volume, task).is_some() || volume.status.snapshots.iter().any(|it| it.deleting && is_of_task(it)))
        && volume.status.reason.is_empty()
        && worker.is_some_and(|worker| worker.is_reachable())
}
