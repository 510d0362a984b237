//! Clones a VM with its disks.
//!
//! ```text
//! a snapshot, if the source runs ─▶ the disks are copied ─▶ the snapshot is deleted ─▶ the clone starts, if requested
//! ```
//!
//! The first decision defines the clone and its volumes, so their names are reserved. Until the copies are complete, a failure
//! or a cancellation removes them, the clone and the snapshot.

use std::sync::Arc;

use super::draft::Draft;
use super::rule::forget_vm;
use super::volume::to_be_deleted;
use super::volume_checks::{clone_snapshot, require_quiet};
use super::worker::give_worker;
use super::{power, snapshots, vm};
use crate::change::{Changes, Collection};
use crate::context::Context;
use crate::feature;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::vm::{Power, Vm, VmSpec};
use crate::volume::{Volume, VolumePhase, VolumeSnapshot};
use crate::world::World;

const SNAPSHOT_STAGE: u32 = 0;
const COPY_STAGE: u32 = 1;
const START_STAGE: u32 = 2;

/// The spec for a clone with this name. Its disks name their sources as `image`. CDs and images are shared.
pub fn spec_of_clone(world: &World, source: &Vm, name: &Name) -> Result<VmSpec, Rejection> {
    let mut spec = source.spec.clone();
    for disk in spec.disks.iter_mut().filter(|disk| !disk.cdrom) {
        let volume = world.volume(&disk.volume)?;
        (disk.image, disk.image_snapshot, disk.create_bytes) = (None, None, 0);
        disk.pool = volume.spec.pool.clone();
        if !volume.spec.image {
            let copy = name_of_copy(&disk.volume, &source.meta.name, name)?;
            disk.image = Some(std::mem::replace(&mut disk.volume, copy));
        }
    }
    for nic in &mut spec.nics {
        nic.mac = None;
        nic.addresses.clear();
    }
    Ok(spec)
}

/// "web2-root" for "web1-root", and "web2-data" for "data".
fn name_of_copy(volume: &Name, source: &Name, clone: &Name) -> Result<Name, Rejection> {
    let text = match volume.as_str().strip_prefix(source.as_str()) {
        Some(rest) if rest.is_empty() || rest.starts_with('-') => format!("{clone}{rest}"),
        _ => format!("{clone}-{volume}"),
    };
    text.parse().map_err(|error| {
        let detail = format!("the copy of volume {volume} can't be named {text}: {error}");
        Rejection::invalid("volume-name", format!("vm/{clone}"), detail).help("choose a shorter name")
    })
}

/// `spec`: from [`spec_of_clone`].
pub(super) fn request(
    world: &World,
    (source, name): (&Name, &Name),
    spec: &VmSpec,
    start: bool,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let original = world.vm(source)?;
    feature::refuse_below(world, feature::VM_CLONE, &original.subject(), "a clone of a VM")?;
    vm::refuse_deleting(original)?;
    vm::refuse_taken(world, name)?;
    let mut draft = Draft::new(world, format!("clone {} to vm/{name}", original.subject()), context);
    let uid = draft.context.draw_uid();
    let kind = TaskKind::VmClone { source: source.clone(), start };
    let task = draft.start_task(kind, Subject::Vm { uid, name: name.clone() });

    let mut spec = spec.clone();
    let sources = spec.disks.iter().filter_map(|disk| disk.image.as_ref());
    let sources: Vec<&Arc<Volume>> = sources.map(|name| world.volume(name)).collect::<Result<_, _>>()?;
    if sources.iter().any(|volume| require_quiet(world, volume).is_err()) {
        let snapshot = clone_snapshot(&task);
        snapshots::take_for(&mut draft, &task, original, &sources, &snapshot)?;
        let copied = spec.disks.iter_mut().filter(|disk| disk.image.is_some());
        copied.for_each(|disk| disk.image_snapshot = Some(snapshot.clone()));
    }
    vm::define(&mut draft, name, &spec, Some(uid))?;

    let clone = Vm { task: Some(task.clone()), ..Vm::clone(&draft.world.vms[name]) };
    for copy in copies(&draft.world, &clone) {
        change(&mut draft, &copy, |copy| copy.status.task = Some(task.clone()));
    }
    draft.put_vm(clone);
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// A clone belongs to its task until its disks are complete.
pub(super) fn refuse_unfinished(world: &World, name: &Name) -> Result<(), Rejection> {
    let Some(clone) = world.vms.get(name).filter(|vm| vm.desired != Power::On) else { return Ok(()) };
    match clone.task.as_ref().and_then(|task| world.tasks.get(task)) {
        Some(task) if matches!(task.kind, TaskKind::VmClone { .. }) => vm::refuse_busy(clone),
        _ => Ok(()),
    }
}

/// The next step, until the clone is ordered to start.
pub(super) fn step(draft: &mut Draft<'_>, task: &Task, clone: &Vm, start: bool) {
    let (name, copies) = (&task.meta.name, copies(&draft.world, clone));
    let is_removed = copies.len() < clone.spec.disks.iter().filter(|disk| disk.image.is_some()).count()
        || copies.iter().any(|copy| copy.status.phase == VolumePhase::Deleting);
    if is_removed {
        return undo(draft, task, clone, &task.message);
    }
    if let Some(failure) = copies.iter().find_map(|copy| failure(&draft.world, copy)) {
        return undo(draft, task, clone, &failure);
    }
    if task.cancel_requested {
        return undo(draft, task, clone, "");
    }
    let is_taken = |source: &&Arc<Volume>| own_snapshot(source, name).is_some_and(|it| !it.ready);
    if let Some(source) = copies.iter().filter_map(|copy| source(&draft.world, copy)).find(is_taken) {
        let reason = waits_for(source);
        return draft.set_stage(name, SNAPSHOT_STAGE, &reason);
    }
    for copy in &copies {
        release_source(draft, name, copy, copy.status.phase == VolumePhase::Ready);
        // Now it gets a worker.
        change(draft, copy, |_| {});
    }
    if let Some(reason) = copies.iter().find_map(|copy| unfinished(&draft.world, name, &copy.meta.name)) {
        return draft.set_stage(name, COPY_STAGE, &reason);
    }
    for copy in &copies {
        change(draft, copy, |copy| copy.status.task = None);
    }
    if !start {
        return draft.end_task(name, TaskState::Succeeded, "");
    }
    match power::started(&draft.world, clone, None) {
        Ok(started) => {
            draft.put_vm(started);
            draft.set_stage(name, START_STAGE, "");
        }
        Err(refusal) => {
            let message = format!("the clone is complete, but it can't start: {}", refusal.detail);
            draft.end_task(name, TaskState::Failed, message);
        }
    }
}

/// Removes all that the task has made. Meanwhile, its message keeps the failure. It is empty after a cancellation.
fn undo(draft: &mut Draft<'_>, task: &Task, clone: &Vm, failure: &str) {
    let (name, copies) = (&task.meta.name, copies(&draft.world, clone));
    for copy in copies.iter().filter(|copy| copy.status.phase != VolumePhase::Deleting) {
        release_source(draft, name, copy, true);
        let deleted = to_be_deleted(&draft.world, copy);
        change(draft, copy, |copy| *copy = deleted);
    }
    let mut sources =
        clone.spec.disks.iter().filter_map(|disk| draft.world.volumes.get(disk.image.as_ref()?));
    let has_snapshot = sources.any(|source| deletes_snapshot(&draft.world, name, source));
    if !copies.is_empty() || has_snapshot || !forget_vm(draft, &clone.meta.name) {
        return draft.set_stage(name, task.stage, failure);
    }
    match failure {
        "" => draft.end_task(name, TaskState::Cancelled, "the clone is removed"),
        _ => draft.end_task(name, TaskState::Failed, failure),
    }
    draft.delete(Collection::Vms, &clone.meta.name);
}

/// Why this copy can never be complete.
fn failure(world: &World, copy: &Volume) -> Option<String> {
    let origin = copy.spec.clone_of.as_ref()?;
    let name = &origin.volume;
    match (copy.status.phase, source(world, copy)) {
        (VolumePhase::Failed, _) => {
            Some(format!("volume {name} could not be copied: {}", copy.status.reason))
        }
        (VolumePhase::Creating, Some(source)) => {
            let snapshot = origin.snapshot.as_ref()?;
            let exists = source.status.snapshots.iter().any(|it| it.name == *snapshot && !it.deleting);
            (!exists).then(|| format!("the snapshot of volume {name} has failed: {}", source.status.reason))
        }
        (VolumePhase::Creating, None) => Some(format!("volume {name} was deleted")),
        (VolumePhase::Ready | VolumePhase::Deleting, _) => None,
    }
}

/// What the task waits for. None: the copy is complete, and its snapshot is deleted, or can't be deleted now.
fn unfinished(world: &World, task: &Name, copy: &Name) -> Option<String> {
    let copy = &world.volumes[copy];
    if copy.status.phase != VolumePhase::Ready {
        return Some(waits_for(copy));
    }
    deletes_snapshot(world, task, source(world, copy)?).then(String::new)
}

/// Whether the task's snapshot still exists, and a node can delete it now.
fn deletes_snapshot(world: &World, task: &Name, source: &Volume) -> bool {
    let worker = source.status.worker.as_ref().and_then(|worker| world.nodes.get(worker));
    own_snapshot(source, task).is_some()
        && source.status.reason.is_empty()
        && worker.is_some_and(|worker| worker.is_reachable())
}

fn waits_for(volume: &Volume) -> String {
    match volume.status.worker {
        Some(_) => volume.status.reason.clone(),
        None => "waits for a node that can do it".to_owned(),
    }
}

/// The source is busy only while its snapshot is taken.
fn release_source(draft: &mut Draft<'_>, task: &Name, copy: &Volume, delete_snapshot: bool) {
    let Some(source) = source(&draft.world, copy).cloned() else { return };
    change(draft, &source, |source| {
        source.status.task.take_if(|holder| holder == task);
        let own = source.status.snapshots.iter_mut().filter(|it| it.name == clone_snapshot(task));
        own.for_each(|snapshot| snapshot.deleting |= delete_snapshot);
    });
}

/// Changes the present state of a volume, and gives it a worker if it needs one.
fn change(draft: &mut Draft<'_>, volume: &Volume, change: impl FnOnce(&mut Volume)) {
    let old = draft.world.volumes[&volume.meta.name].clone();
    let mut new = Volume::clone(&old);
    change(&mut new);
    give_worker(&draft.world, &mut new);
    if new != *old {
        draft.put_volume(new);
    }
}

fn copies(world: &World, clone: &Vm) -> Vec<Arc<Volume>> {
    world.volumes_of(clone).filter(|volume| volume.status.made_with == Some(clone.uid())).cloned().collect()
}

fn source<'w>(world: &'w World, copy: &Volume) -> Option<&'w Arc<Volume>> {
    let source = world.volumes.get(&copy.spec.clone_of.as_ref()?.volume)?;
    (source.status.phase == VolumePhase::Ready).then_some(source)
}

fn own_snapshot<'v>(source: &'v Volume, task: &Name) -> Option<&'v VolumeSnapshot> {
    source.status.snapshots.iter().find(|it| it.name == clone_snapshot(task))
}
