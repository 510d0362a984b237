//! Backs up a VM or a volume. A VM's backup is an export whose files a host writes into the repository.
//!
//! What must never happen here: a backup is approved although its disks may have changed while they were read.

use std::sync::Arc;

use super::record;
use super::view::count_read_failure;
use crate::backup::schedule::may_be_view;
use crate::backup::{BackupTask, Repository, StoredBackup, Work};
use crate::change::{Changes, Collection};
use crate::command::draft::Draft;
use crate::command::storage::volume_checks::{
    is_quiet_until_start, refuse_overlay, require_idle, require_quiet, require_ready, require_rolled_back,
    task_snapshot,
};
use crate::command::storage::{bases, worker};
use crate::command::unconfirmed::{refuse_held, refuse_missing, refuse_unconfirmed, refuse_unfound};
use crate::command::vm::export;
use crate::context::Context;
use crate::name::{Name, Uid};
use crate::phase::vm_phase;
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskFile};
use crate::volume::Volume;
use crate::world::World;

/// A view fails if its guest writes too much meanwhile. After so many failures, the backup gets a copy.
const VIEW_FAILURES_MAX: u32 = 2;

fn check(world: &World, subject: &str, uid: Uid, repository: &Name) -> Result<(), Rejection> {
    world.get::<Repository>(repository)?.require_writable()?;
    if world.cluster_shutdown().is_some() {
        return Err(Rejection::precondition("cluster-stays-on", subject, "the cluster is being shut down"));
    }
    let Some(running) = world.backup_series(uid).iter().find(|it| world.is_backup_running(it)) else {
        return Ok(());
    };
    Err(Rejection::precondition("one-backup", subject, format!("task {} is backing it up", running.task))
        .help(format!("pvc task watch {}", running.task)))
}

pub(super) fn of_vm(
    world: &World,
    name: &Name,
    repository: &Name,
    plan: Option<&Name>,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let vm = world.vm(name)?;
    check(world, &vm.subject(), vm.uid(), repository)?;
    refuse_unfound(vm)?;
    refuse_missing(vm)?;
    let is_steady =
        |volume: &Arc<Volume>| world.running_user(volume).is_some() || require_quiet(world, volume).is_ok();
    if !world.writable_disks(vm).all(is_steady) && !is_quiet_until_start(world, vm) {
        world.writable_disks(vm).try_for_each(|volume| require_idle(world, volume, None))?;
        let refusal = |detail: String| Rejection::precondition("vm-steady", vm.subject(), detail);
        if vm.is_proven_off() && vm.task.is_none() {
            refuse_unconfirmed(world, name)?;
            for volume in world.writable_disks(vm) {
                refuse_overlay(volume)?;
                refuse_held(world, volume, None)?;
            }
            let refusal = refusal("another VM may write to one of its disks".to_owned());
            return Err(refusal.help(format!("shut down both; pvc vm info {name} shows its disks")));
        }
        let (_, reason) = vm_phase(world, vm);
        let detail = match reason.as_str() {
            "" => "it is starting, stopping or migrating".to_owned(),
            reason => format!("it is neither running steadily nor proven off: {reason}"),
        };
        return Err(refusal(detail).help(format!("try again; pvc vm info {name} shows its state")));
    }
    // A change that has failed, which is reported as 0, may never succeed, and a paused guest gets none. That must not stop the
    // VM's backups.
    if vm.is_hot_plug_pending(world)
        && vm.current_observation().is_some_and(|seen| seen.applied_devices != 0 && !seen.paused)
    {
        let detail = "its node is still changing the guest's devices";
        return Err(Rejection::precondition("vm-steady", vm.subject(), detail)
            .help(format!("try again; pvc vm info {name} shows its state")));
    }
    let mut draft = Draft::new(world, format!("back up {}", vm.subject()), context);
    let work = |off_at| Work::Create { plan: plan.cloned(), off_at, summary: String::new() };
    let task = export::begin(&mut draft, vm, |files, off_at| work(off_at).kind(repository, files))?;
    let series = world.backup_series(vm.uid()).iter().find(|series| series.is(repository, plan));
    let copied = series.is_some_and(|series| series.read_failures >= VIEW_FAILURES_MAX);
    for volume in draft.world.volumes_of_task(&task).cloned().collect::<Vec<_>>() {
        worker::change(&mut draft, &volume, |volume| {
            let own = volume.status.snapshots.iter_mut().filter(|it| it.name == task_snapshot(&task));
            own.for_each(|it| (it.backup_to, it.copied) = (Some(repository.clone()), copied));
        });
    }
    record::attempt(&mut draft, vm.uid(), repository, plan, &task);
    if copied {
        // The pool may have no room for the copy. Then the next attempt has a view again.
        record::set_read_failures(&mut draft, vm.uid(), &task, |_| VIEW_FAILURES_MAX - 1);
    }
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

pub(super) fn of_volume(
    world: &World,
    name: &Name,
    repository: &Name,
    plan: Option<&Name>,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let volume = world.volume(name)?;
    let uid = volume.meta.uid;
    check(world, &volume.subject(), uid, repository)?;
    require_ready(volume)?;
    require_idle(world, volume, None)?;
    require_rolled_back(world, volume)?;
    if let Some(user) = world.backed_up_with(volume) {
        return Err(Rejection::precondition(
            "volume-unused",
            volume.subject(),
            format!("it is a disk of vm/{user}"),
        )
        .help(format!("pvc backup create {user}")));
    }
    refuse_held(world, volume, None)?;
    let (name, size_bytes) = (name.clone(), volume.status.size_bytes);
    let file = TaskFile {
        name: export::disk_file(&name),
        volume: Some((name.clone(), uid)),
        size_bytes,
        ..TaskFile::default()
    };
    let mut draft = Draft::new(world, format!("back up {}", volume.subject()), context);
    export::forget_future(&mut draft, &name);
    let work = Work::Create { plan: plan.cloned(), off_at: Some(0), summary: String::new() };
    let task = draft.start_task(work.kind(repository, vec![file]), Subject::Volume { uid, name })?;
    record::attempt(&mut draft, uid, repository, plan, &task);
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// Whether the task still wants its backup, and the disks are as they were at its beginning.
pub fn backed_up(world: &World, task: &Task) -> Result<(), String> {
    match task.kind.backup().map(|job| &job.work) {
        Some(Work::Create { off_at, .. })
            if task.stage == Work::TRANSFER_STAGE && !task.is_over() && !task.cancel_requested =>
        {
            unchanged(world, task, *off_at)
        }
        _ => Err("the backup was given up".to_owned()),
    }
}

fn unchanged(world: &World, task: &Task, off_at: Option<u64>) -> Result<(), String> {
    let Subject::Volume { uid, name } = &task.subject else {
        let vm = export::unchanged(world, task, off_at)?;
        let has_view = world.volumes_of(vm).any(|volume| may_be_view(world, task, volume));
        let host = vm.placement.as_ref().and_then(|placement| world.nodes.get(&placement.node));
        return match host.filter(|host| has_view && host.is_fenced()) {
            Some(host) => Err(format!("node {} was fenced during the backup", host.meta.name)),
            None => Ok(()),
        };
    };
    let volume = world
        .volumes
        .get(name)
        .filter(|volume| volume.meta.uid == *uid && volume.meta.updated <= task.started);
    match volume.map(|volume| world.backed_up_with(volume)) {
        None => Err("the volume was changed during the backup".to_owned()),
        Some(Some(user)) => Err(format!("the volume was attached to vm/{user} during the backup")),
        Some(None) => Ok(()),
    }
}

pub(super) fn step(draft: &mut Draft<'_>, task: &Task, off_at: Option<u64>) {
    let state = unchanged(&draft.world, task, off_at);
    export::prepare(draft, task, state);
}

pub(super) fn fail(draft: &mut Draft<'_>, task: &Task, why: &str) {
    if task.stage == Work::TRANSFER_STAGE {
        export::clean_up(draft, task, why);
    }
}

pub(super) fn fail_to_read(draft: &mut Draft<'_>, task: &Task, why: &str) {
    if task.stage == Work::TRANSFER_STAGE {
        count_read_failure(draft, task);
    }
    fail(draft, task, why);
}

/// The backup is listed in the repository, so a cancellation comes too late.
pub(super) fn finish(draft: &mut Draft<'_>, task: &Task, job: &BackupTask, stored: &StoredBackup) {
    let Work::Create { plan, off_at, .. } = job.work.clone() else { return };
    let mut summary = stored.summary.clone();
    if let Some(left_out) = export::left_out(&draft.world, task, "backed up") {
        summary += &format!("; {left_out}");
    }
    let kind = Work::Create { plan, off_at, summary }.kind(&job.repository, job.files.clone());
    let task = Task { kind, cancel_requested: false, ..task.clone() };
    draft.put_task(task.clone());
    record::success(draft, &task, &job.repository, stored);
    for volume in export::volumes(&draft.world, &task) {
        bases::keep(draft, &task.meta.name, &volume);
    }
    export::clean_up(draft, &task, "");
}
