//! Restores a backup into new volumes, which a host fills like those of an import.
//!
//! ```text
//! copy ─▶ replace: one decision exchanges the VM's disks and settings ─▶ firmware
//! ```
//! What must never happen here: old data is deleted, or a VM starts, before all new volumes are complete.

use std::sync::Arc;

use crate::backup::{BackupTask, Repository, RestoreMode, Work, short};
use crate::change::{Changes, Collection};
use crate::command::draft::Draft;
use crate::command::storage::volume_checks::{refuse_busy, refuse_pending_clone, refuse_taken};
use crate::command::storage::{replacement, volume, worker};
use crate::command::vm::import::{self, ImportPlan};
use crate::command::vm::{define, unfinished};
use crate::context::Context;
use crate::name::{Name, Uid};
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskFile, TaskState};
use crate::vm::{Vm, VmSpec};
use crate::volume::{Import, Volume, VolumePhase, VolumeSpec};
use crate::world::World;

#[derive(Clone, Debug)]
pub struct RestorePlan {
    pub repository: Name,
    pub backup: String,
    pub admin_only: bool,
    /// Of the VM, or of the new volume.
    pub name: Name,
    pub target: Target,
    pub disks: Vec<RestoredDisk>,
}

#[derive(Clone, Debug)]
pub enum Target {
    /// The VM gets the uid if that is free.
    NewVm(RestoredVm, Option<Uid>),
    NewVolume {
        image: bool,
    },
    InPlace(RestoredVm),
    Disk,
}

#[derive(Clone, Debug)]
pub struct RestoredVm {
    pub spec: VmSpec,
    pub machine_type: String,
}

#[derive(Clone, Debug)]
pub struct RestoredDisk {
    /// Its position in the backup.
    pub index: usize,
    /// Its name at the end.
    pub volume: Name,
    pub pool: Name,
    pub size_bytes: u64,
}

impl RestoredDisk {
    fn file(&self) -> TaskFile {
        TaskFile { name: format!("disk{}", self.index), size_bytes: self.size_bytes, ..TaskFile::default() }
    }
}

fn raw() -> Import {
    Import { raw: true, url: String::new(), sha256: String::new() }
}

pub(super) fn request(
    world: &World,
    plan: &RestorePlan,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let repository = world.get::<Repository>(&plan.repository)?.require_open()?;
    let removal = Work::Remove { backup: plan.backup.clone() };
    if world.backup_tasks().any(|(_, job)| job.work == removal) {
        let detail = format!("backup {} is being removed", short(&plan.backup));
        return Err(Rejection::precondition("repository-busy", repository.subject(), detail));
    }
    let summary = format!("restore {} from backup {}", plan.name, short(&plan.backup));
    let mut draft = Draft::new(world, summary, context);
    let task = match &plan.target {
        Target::NewVm(vm, uid) => new_vm(&mut draft, plan, vm, *uid)?,
        Target::NewVolume { image } => new_volume(&mut draft, plan, *image)?,
        Target::InPlace(vm) => over_vm(&mut draft, plan, Some(vm))?,
        Target::Disk => over_vm(&mut draft, plan, None)?,
    };
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

fn work(plan: &RestorePlan, mode: RestoreMode) -> Work {
    let replaces = plan.disks.iter().map(|disk| disk.volume.clone()).collect();
    Work::Restore { backup: plan.backup.clone(), mode, replaces }
}

fn new_vm(
    draft: &mut Draft<'_>,
    plan: &RestorePlan,
    vm: &RestoredVm,
    uid: Option<Uid>,
) -> Result<Name, Rejection> {
    let help = |refusal: Rejection| refusal.help("--replace restores over the VM; --as NAME restores a copy");
    define::refuse_taken(&draft.world, &plan.name).map_err(help)?;
    for disk in &plan.disks {
        refuse_taken(&draft.world, &disk.volume).map_err(|refusal| {
            refusal.help("rename or remove that volume, or restore a copy with --as NAME")
        })?;
    }
    let files = plan.disks.iter().map(|disk| (disk.file(), Some((disk.volume.clone(), raw())))).collect();
    let RestoredVm { spec, machine_type } = vm.clone();
    let import = ImportPlan { name: plan.name.clone(), uid, spec, machine_type, files };
    import::begin(draft, &import, |files| work(plan, RestoreMode::NewVm).kind(&plan.repository, files))
}

/// Stores a volume that waits for the disk's data.
fn make(
    draft: &mut Draft<'_>,
    name: &Name,
    disk: &RestoredDisk,
    spec: VolumeSpec,
    vm: Option<Uid>,
) -> Result<TaskFile, Rejection> {
    volume::make(draft, name, &VolumeSpec { import: Some(Box::new(raw())), ..spec }, vm)?;
    Ok(TaskFile { volume: Some((name.clone(), draft.world.volumes[name].meta.uid)), ..disk.file() })
}

fn claim(draft: &mut Draft<'_>, task: &Name, volume: &Name) {
    if let Some(volume) = draft.world.volumes.get(volume).cloned() {
        worker::change(draft, &volume, |volume| volume.status.task = Some(task.clone()));
    }
}

fn new_volume(draft: &mut Draft<'_>, plan: &RestorePlan, image: bool) -> Result<Name, Rejection> {
    let disk = plan.disks.first().ok_or_else(|| Rejection::not_found(format!("volume/{}", plan.name)))?;
    refuse_taken(&draft.world, &plan.name)
        .map_err(|refusal| refusal.help("--as NAME gives it another name"))?;
    let spec = VolumeSpec { image, admin_only: plan.admin_only, ..VolumeSpec::new(disk.pool.clone(), 0) };
    let file = make(draft, &plan.name, disk, spec, None)?;
    let subject = Subject::Volume { uid: draft.world.volumes[&plan.name].meta.uid, name: plan.name.clone() };
    let task =
        draft.start_task(work(plan, RestoreMode::NewVolume).kind(&plan.repository, vec![file]), subject);
    claim(draft, &task, &plan.name);
    Ok(task)
}

/// `settings`: None if only one disk is restored.
fn over_vm(
    draft: &mut Draft<'_>,
    plan: &RestorePlan,
    settings: Option<&RestoredVm>,
) -> Result<Name, Rejection> {
    let world = draft.world.clone();
    let vm = world.vm(&plan.name)?;
    define::refuse_deleting(vm)?;
    define::refuse_busy(vm)?;
    define::require_off(vm, "restored")?;
    if plan.admin_only != vm.spec.admin_only {
        let detail = "only one of the VM and the backup is admin-only";
        return Err(Rejection::precondition("admin-only-apart", vm.subject(), detail));
    }
    for disk in &plan.disks {
        let is_its_own = vm.spec.disks.iter().any(|has| has.volume == disk.volume);
        match world.volumes.get(&disk.volume) {
            Some(old) if is_its_own && !old.spec.image => {
                refuse_busy(old).and(refuse_pending_clone(&world, old))?
            }
            None if settings.is_some() => {}
            _ => {
                let detail = format!("volume {} is not its disk now", disk.volume);
                return Err(Rejection::precondition("disk-of-vm", vm.subject(), detail)
                    .help("restore with --as NAME, or rename that volume"));
            }
        }
    }
    let mode = if settings.is_some() { RestoreMode::InPlace } else { RestoreMode::Disk };
    let subject = Subject::Vm { uid: vm.uid(), name: plan.name.clone() };
    let task = draft.start_task(work(plan, mode).kind(&plan.repository, Vec::new()), subject);
    let beside = world.local_volumes(vm).find_map(|volume| volume.spec.node.clone());
    let mut files = Vec::new();
    for disk in &plan.disks {
        let name: Name = format!("restoring-{task}-{}", disk.index).parse().expect("a task's name is short");
        let node = beside.clone().filter(|_| world.is_local_pool(&world.meant_pool(&disk.pool)));
        let spec = VolumeSpec { node, admin_only: plan.admin_only, ..VolumeSpec::new(disk.pool.clone(), 0) };
        files.push(make(draft, &name, disk, spec, Some(vm.uid()))?);
        claim(draft, &task, &name);
        claim(draft, &task, &disk.volume);
    }
    let stored = Task {
        kind: work(plan, mode).kind(&plan.repository, files),
        ..Task::clone(&draft.world.tasks[&task])
    };
    draft.put_task(stored.clone());
    draft.put_vm(Vm { task: Some(task.clone()), ..Vm::clone(vm) });
    // Nothing is copied for a restore that would be refused at its end.
    exchange(&mut Draft::new(&draft.world, "", draft.context), &stored, settings)?;
    Ok(task)
}

/// The new volumes that still exist.
fn new_volumes(world: &World, task: &Task) -> Vec<Arc<Volume>> {
    let uids = task.kind.files().iter().filter_map(|file| Some(file.volume.as_ref()?.1));
    uids.flat_map(|uid| world.volumes_with_uid(uid)).cloned().collect()
}

/// The new volumes take the names of the old ones, which are deleted.
fn exchange(draft: &mut Draft<'_>, task: &Task, settings: Option<&RestoredVm>) -> Result<(), Rejection> {
    let world = draft.world.clone();
    let old =
        world.vm_by_uid(task.subject.uid()).ok_or_else(|| Rejection::not_found(task.subject.to_string()))?;
    define::require_off(old, "restored")?;
    let Some(Work::Restore { replaces, .. }) = task.kind.backup().map(|job| &job.work) else { return Ok(()) };
    let mut vm = Vm::clone(old);
    if let Some(RestoredVm { spec, machine_type }) = settings {
        let (home, node_limit) = (old.spec.home.clone(), old.spec.node_limit.clone());
        vm.spec = VmSpec { home, node_limit, generation_id: old.spec.generation_id, ..spec.clone() };
        vm.machine_type = import::known_machine(&world, &vm.spec, machine_type);
        let records: Vec<Name> = world.snapshot_records(old.uid()).map(|it| it.meta.name.clone()).collect();
        records.iter().for_each(|record| draft.delete(Collection::VmSnapshots, record));
    }
    for (new, name) in new_volumes(&world, task).iter().zip(replaces) {
        let mut restored = Volume::clone(new);
        (restored.meta.name, restored.status.task) = (name.clone(), None);
        draft.delete(Collection::Volumes, &new.meta.name);
        if let Some(replaced) = world.volumes.get(name) {
            if replaced.status.task.as_ref() != Some(&task.meta.name) {
                refuse_taken(&world, name)?;
            }
            refuse_pending_clone(&world, replaced)?;
            restored.status.made_with = replaced.status.made_with;
            let mut left = Volume::clone(replaced);
            left.meta.name = new.meta.name.clone();
            let is_first = old.spec.firmware_disk().is_some_and(|disk| disk.volume == *name);
            let moves = (&left.spec.pool, &left.spec.node) != (&new.spec.pool, &new.spec.node);
            if is_first && moves && settings.is_none() && crate::storage::remembers(old) {
                let detail = "its firmware state is beside this disk, so the disk must stay in its pool";
                return Err(Rejection::precondition("firmware-beside-disk", old.subject(), detail));
            }
            left.status.firmware_of = (is_first && moves).then(|| old.uid()).into_iter().collect();
            replacement::delete(draft, left);
        }
        let disks = vm.spec.disks.iter_mut().filter(|disk| disk.volume == *name);
        disks.for_each(|disk| disk.pool.clone_from(&new.spec.pool));
        draft.put_volume(restored);
    }
    if let Some(id) = &mut vm.spec.generation_id {
        *id = draft.context.draw_uid();
    }
    define::replace(draft, old, vm)
}

pub(super) fn replace(draft: &mut Draft<'_>, task: &Task, job: &BackupTask, settings: &RestoredVm) {
    let is_due = task.stage == Work::REPLACE_STAGE && !task.cancel_requested;
    if is_due && matches!(job.work, Work::Restore { mode: RestoreMode::InPlace, .. }) {
        match draft.attempt(|draft| exchange(draft, task, Some(settings))) {
            Ok(()) => draft.set_stage(&task.meta.name, Work::FIRMWARE_STAGE, ""),
            Err(refusal) => fail(draft, task, RestoreMode::InPlace, &refusal.detail),
        }
    }
}

pub(super) fn step(draft: &mut Draft<'_>, task: &Task, job: &BackupTask, mode: RestoreMode) {
    let (name, volumes) = (&task.meta.name, new_volumes(&draft.world, task));
    let vm = draft.world.vm_by_uid(task.subject.uid()).cloned();
    if mode == RestoreMode::NewVm && vm.is_some_and(|vm| unfinished::is_undone(&draft.world, &vm)) {
        return fail(draft, task, mode, &task.message);
    }
    if task.cancel_requested {
        return fail(draft, task, mode, "");
    }
    if let Some(failed) = volumes.iter().find(|volume| volume.status.phase == VolumePhase::Failed) {
        return fail(draft, task, mode, &failed.status.reason);
    }
    if volumes.len() < job.files.len() {
        return fail(draft, task, mode, "a new volume was removed");
    }
    if task.stage != Work::COPY_STAGE
        || volumes.iter().any(|volume| volume.status.phase != VolumePhase::Ready)
    {
        return;
    }
    match mode {
        RestoreMode::NewVm => draft.set_stage(name, Work::FIRMWARE_STAGE, ""),
        RestoreMode::NewVolume => finish(draft, task, ""),
        RestoreMode::InPlace => draft.set_stage(name, Work::REPLACE_STAGE, ""),
        RestoreMode::Disk => match draft.attempt(|draft| exchange(draft, task, None)) {
            Ok(()) => finish(draft, task, ""),
            Err(refusal) => fail(draft, task, mode, &refusal.detail),
        },
    }
}

fn release(draft: &mut Draft<'_>, task: &Task) {
    for volume in draft.world.volumes_of_task(&task.meta.name).cloned().collect::<Vec<_>>() {
        worker::change(draft, &volume, |volume| volume.status.task = None);
    }
}

pub(super) fn firmware_written(draft: &mut Draft<'_>, task: &Task, message: &str) {
    let is_whole =
        draft.world.vm_by_uid(task.subject.uid()).is_some_and(|vm| !unfinished::is_undone(&draft.world, vm));
    if task.stage == Work::FIRMWARE_STAGE && is_whole {
        finish(draft, task, message);
    }
}

fn finish(draft: &mut Draft<'_>, task: &Task, message: &str) {
    release(draft, task);
    draft.end_task(&task.meta.name, TaskState::Succeeded, message);
}

/// Deletes what is new. `why` is empty after a cancellation.
pub(super) fn fail(draft: &mut Draft<'_>, task: &Task, mode: RestoreMode, why: &str) {
    let name = &task.meta.name;
    if let Some(vm) =
        draft.world.vm_by_uid(task.subject.uid()).cloned().filter(|_| mode == RestoreMode::NewVm)
    {
        // The first cause stays.
        let is_undone = unfinished::is_undone(&draft.world, &vm);
        return unfinished::undo(draft, task, &vm, if is_undone { &task.message } else { why }, false);
    }
    if task.stage == Work::FIRMWARE_STAGE {
        let message = format!("the disks are restored, but not the UEFI variables and the TPM state: {why}");
        return draft.end_task(name, TaskState::Failed, message);
    }
    for volume in new_volumes(&draft.world, task) {
        replacement::delete(draft, Volume::clone(&volume));
    }
    release(draft, task);
    match why {
        "" => draft.end_task(name, TaskState::Cancelled, "nothing was changed"),
        _ => draft.end_task(name, TaskState::Failed, format!("nothing was changed: {why}")),
    }
}
