//! Exports a VM. The client downloads the files; the task owns the snapshot that they are read from.
//!
//! ```text
//! a snapshot, if the VM runs ─▶ the client downloads, and finishes the export ─▶ the snapshot is deleted
//! ```
//! What must never happen here: an export is finished although its files are of different moments.

use std::sync::Arc;

use super::define;
use crate::backup::Work;
use crate::change::{Changes, Collection, Object};
use crate::command::draft::Draft;
use crate::command::storage::temporary;
use crate::command::storage::volume_checks::{require_idle, require_ready, require_rolled_back};
use crate::context::Context;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskFile, TaskKind, TaskState};
use crate::vm::{Firmware, Vm};
use crate::volume::{Volume, VolumePhase};
use crate::world::World;
use crate::written::listed;
use crate::{feature, storage};

const SNAPSHOT_STAGE: u32 = 0;
const DOWNLOAD_STAGE: u32 = 1;
pub(in crate::command) const CLEANUP_STAGE: u32 = Task::SNAPSHOT_CLEANUP_STAGE;
/// A client retries a download for ten minutes.
const IDLE_MINUTES_MAX: u64 = 15;
/// A task that transfers data is stored again after this many seconds, so that it does not count as abandoned.
pub const RENEWAL_SECONDS: u64 = 60;

pub fn disk_file(volume: &Name) -> String {
    format!("{volume}.raw")
}

/// The kinds of firmware state that the VM may have. They are the endings of its files.
fn firmware_kinds(vm: &Vm) -> Vec<&'static str> {
    let (xml, has_state) = (&vm.spec.raw_xml, storage::remembers(vm) && vm.spec.firmware_disk().is_some());
    let kinds = [
        ("nvram", vm.spec.firmware != Firmware::Bios || !xml.is_empty()),
        ("tpm12", xml.contains("<tpm")),
        ("tpm2", storage::has_tpm(vm)),
    ];
    kinds.into_iter().filter_map(|(kind, has)| (has && has_state).then_some(kind)).collect()
}

fn disks<'w>(world: &'w World, vm: &Vm) -> impl Iterator<Item = &'w Arc<Volume>> {
    vm.spec.disks.iter().filter(|disk| !disk.cdrom).filter_map(|disk| world.volumes.get(&disk.volume))
}

pub(in crate::command) fn request(
    world: &World,
    name: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let vm = world.vm(name)?;
    feature::refuse_below(world, feature::SERVER_TASKS, &vm.subject(), "an export of a VM")?;
    let mut draft = Draft::new(world, format!("export {}", vm.subject()), context);
    let task = begin(&mut draft, vm, |files, off_at| TaskKind::VmExport { files, off_at })?;
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// Starts a task that reads the VM's files, with a snapshot if the VM runs. `kind` gets the files and `off_at`.
pub(in crate::command) fn begin(
    draft: &mut Draft<'_>,
    vm: &Vm,
    kind: impl Fn(Vec<TaskFile>, Option<u64>) -> TaskKind,
) -> Result<Name, Rejection> {
    let (world, name) = (&draft.world.clone(), &vm.meta.name);
    define::refuse_deleting(vm)?;
    storage::require_tpm_in_reach(world, vm)?;
    let mut files = Vec::new();
    for disk in vm.spec.disks.iter().filter(|disk| !disk.cdrom) {
        let volume = world.volume(&disk.volume)?;
        require_ready(volume)?;
        require_idle(world, volume, None)?;
        require_rolled_back(world, volume)?;
        let (name, size_bytes) = (&volume.meta.name, volume.status.size_bytes);
        let volume = Some((name.clone(), volume.meta.uid));
        files.push(TaskFile { name: disk_file(name), volume, size_bytes, ..TaskFile::default() });
    }
    let firmware = |kind| TaskFile { name: format!("{name}.{kind}"), ..TaskFile::default() };
    files.extend(firmware_kinds(vm).into_iter().map(firmware));

    let subject = Subject::Vm { uid: vm.uid(), name: name.clone() };
    let task = draft.start_task(kind(files.clone(), None), subject)?;
    let writable: Vec<_> = world.writable_disks(vm).collect();
    if temporary::take(draft, &task, vm, &writable)?.is_none() {
        writable.iter().for_each(|volume| forget_future(draft, &volume.meta.name));
        let kind = kind(files, Some(vm.boot_generation));
        draft.put_task(Task { kind, ..Task::clone(&draft.world.tasks[&task]) });
    }
    Ok(task)
}

/// The VM of an export whose files can be read now.
pub fn exported_vm<'w>(world: &'w World, task: &Task) -> Result<&'w Vm, Rejection> {
    let refuse =
        |rule, detail: &str| Rejection::precondition(rule, format!("task/{}", task.meta.name), detail);
    let TaskKind::VmExport { off_at, .. } = &task.kind else {
        return Err(refuse("export-running", "it is not an export"));
    };
    if task.is_over() || task.cancel_requested || task.stage == CLEANUP_STAGE {
        let detail = match task.message.as_str() {
            _ if task.cancel_requested => "it was cancelled",
            "" => "it has ended",
            message => message,
        };
        return Err(refuse("export-running", detail));
    }
    if task.stage == SNAPSHOT_STAGE {
        return Err(
            refuse("export-ready", "its snapshot is being taken").help("wait for the stage \"download\"")
        );
    }
    unchanged(world, task, *off_at).map_err(|failure| refuse("export-running", &failure))
}

/// A volume that a wrong clock has dated in the future would count as changed after the task's start.
pub(in crate::command) fn forget_future(draft: &mut Draft<'_>, volume: &Name) {
    let now = draft.context.now;
    if let Some(volume) = draft.world.volumes.get(volume).filter(|volume| volume.meta.updated > now) {
        let mut volume = Volume::clone(volume);
        volume.meta.updated = now;
        draft.put(Object::Volume(volume));
    }
}

/// The VM, if its disks are those of the export.
pub(in crate::command) fn unchanged<'w>(
    world: &'w World,
    task: &Task,
    off_at: Option<u64>,
) -> Result<&'w Vm, String> {
    let vm = world.vm_by_uid(task.subject.uid()).filter(|vm| !vm.deleting).ok_or("the VM was removed")?;
    let during = if task.kind.backup().is_some() { "during the backup" } else { "during the export" };
    let exported = task.kind.files().iter().filter_map(|file| file.volume.clone());
    if !disks(world, vm).map(|volume| (volume.meta.name.clone(), volume.meta.uid)).eq(exported) {
        return Err(format!("its disks were changed {during}"));
    }
    for volume in world.writable_disks(vm) {
        let name = &volume.meta.name;
        match off_at {
            Some(generation) if generation != vm.boot_generation || vm.should_run() && !vm.is_failed() => {
                return Err(format!("the VM was started {during}"));
            }
            Some(_) if volume.meta.updated > task.started || volume.status.roll_back.is_some() => {
                return Err(format!("volume {name} was changed {during}"));
            }
            None if temporary::find(volume, &task.meta.name).is_none_or(|snapshot| snapshot.deleting) => {
                let reason =
                    if volume.status.reason.is_empty() { "it was deleted" } else { &volume.status.reason };
                return Err(format!("the snapshot of volume {name} has failed: {reason}"));
            }
            Some(_) | None => {}
        }
    }
    Ok(vm)
}

pub(in crate::command) fn finish(
    world: &World,
    name: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let vm = exported_vm(world, world.task(name)?)?;
    let mut draft = Draft::new(world, format!("finish the export of {}", vm.subject()), context);
    draft.set_stage(name, CLEANUP_STAGE, "");
    Ok(draft.finish_replying(Collection::Tasks, name))
}

/// Data of an export or an import is being transferred.
pub(in crate::command) fn renew(
    world: &World,
    name: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let task = world.task(name)?;
    let is_due = context.now.millis_since(task.meta.updated) >= RENEWAL_SECONDS * 500;
    let mut draft = Draft::new(world, "", context);
    if is_due && !task.is_over() {
        draft.put_task(Task::clone(task));
    }
    Ok(draft.finish())
}

pub(in crate::command) fn step(draft: &mut Draft<'_>, task: &Task, off_at: Option<u64>) {
    let idle_ms = draft.context.now.millis_since(task.meta.updated);
    let state = match unchanged(&draft.world, task, off_at) {
        Ok(_) if task.stage == DOWNLOAD_STAGE && idle_ms > IDLE_MINUTES_MAX * 60_000 => {
            Err(format!("nothing was downloaded for {IDLE_MINUTES_MAX} minutes"))
        }
        state => state.map(drop),
    };
    prepare(draft, task, state);
}

/// Takes the task to the stage at which its files are read, or to its end. `state`: why they can't be read any more.
pub(in crate::command) fn prepare(draft: &mut Draft<'_>, task: &Task, state: Result<(), String>) {
    let name = &task.meta.name;
    if task.stage == CLEANUP_STAGE {
        return clean_up(draft, task, &task.message);
    }
    if task.cancel_requested {
        return clean_up(draft, task, "");
    }
    if let Err(failure) = state {
        return clean_up(draft, task, &failure);
    }
    let volumes = volumes(&draft.world, task);
    if let Some(volume) =
        volumes.iter().find(|volume| temporary::find(volume, name).is_some_and(|it| !it.ready))
    {
        return draft.set_stage(name, SNAPSHOT_STAGE, &volume.delay());
    }
    if task.stage == SNAPSHOT_STAGE {
        volumes.iter().for_each(|volume| temporary::release(draft, name, volume, false));
        draft.set_stage(name, DOWNLOAD_STAGE, "");
    }
}

/// Deletes the snapshot and ends the task. Meanwhile, its message keeps the failure, or the cause of the cancellation.
pub(in crate::command) fn clean_up(draft: &mut Draft<'_>, task: &Task, failure: &str) {
    let name = &task.meta.name;
    for volume in volumes(&draft.world, task) {
        temporary::release(draft, name, &volume, true);
    }
    if volumes(&draft.world, task)
        .iter()
        .any(|volume| temporary::is_being_deleted(&draft.world, name, volume))
    {
        return draft.set_stage(name, CLEANUP_STAGE, failure);
    }
    // Those that are being deleted with their VM.
    for volume in draft.world.clone().volumes_of_task(name) {
        temporary::release(draft, name, volume, false);
    }
    let state = match failure {
        _ if task.cancel_requested => TaskState::Cancelled,
        "" => TaskState::Succeeded,
        _ => TaskState::Failed,
    };
    match task.kind.backup().map(|job| &job.work) {
        Some(Work::Create { summary, .. }) if failure.is_empty() => draft.end_task(name, state, summary),
        None if state == TaskState::Succeeded => {
            let message = left_out(&draft.world, task, "exported").unwrap_or_default();
            draft.end_task(name, state, &message);
        }
        _ => draft.end_task(name, state, failure),
    }
}

/// Names the VM's disks that are no volumes. `how`: what the task does with the others.
pub(in crate::command) fn left_out(world: &World, task: &Task, how: &str) -> Option<String> {
    let disks = world.vm_by_uid(task.subject.uid())?.spec.foreign_disks();
    (!disks.is_empty()).then(|| format!("left out, because only volumes are {how}: {}", listed(&disks)))
}

/// The exported volumes that still exist, whatever their names are now.
pub(in crate::command) fn volumes(world: &World, task: &Task) -> Vec<Arc<Volume>> {
    let uids = task.kind.files().iter().filter_map(|file| Some(file.volume.as_ref()?.1));
    uids.flat_map(|uid| world.volumes_with_uid(uid))
        .filter(|volume| volume.status.phase == VolumePhase::Ready)
        .cloned()
        .collect()
}
