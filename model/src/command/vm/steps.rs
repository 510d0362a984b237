//! The next step of a task that works on a VM.

use super::{attach, clone, image_build, import, snapshots, unfinished};
use crate::command::draft::Draft;
use crate::command::migration::{abort_transfer, end_at_source};
use crate::command::placement::{place_on, remember_home, settle_home};
use crate::command::storage::disk_copies;
use crate::command::storage::volume::{note_firmware, to_be_deleted};
use crate::command::storage::worker::give_worker;
use crate::name::Name;
use crate::phase::{VmPhase, vm_phase};
use crate::task::{Task, TaskKind, TaskState};
use crate::vm::{MigrationMethod, MigrationPhase, ObservedPhase, Power, Vm, Waiting};
use crate::volume::VolumePhase;
use crate::{plan, storage};

/// A migration outlasts a restart of its target's daemon. After a longer silence, a fence is likely.
const SILENT_TARGET_MS: u64 = 5000;

/// How many seconds the target of a migration may take to prepare.
const PREPARE_SECONDS_MAX: u64 = 60;
/// How many seconds a paused guest may take to resume.
const RESUME_SECONDS_MAX: u64 = 15;

pub(in crate::command) fn step(draft: &mut Draft<'_>, task: &Task, vm: &Vm) {
    match &task.kind {
        TaskKind::VmStart => match why_paused(draft, vm) {
            Some(why) => resume(draft, task, why),
            None => start(draft, task, vm),
        },
        TaskKind::VmShutdown | TaskKind::VmStop | TaskKind::VmDisable => go_off(draft, task, vm),
        TaskKind::VmRestart => restart(draft, task, vm),
        TaskKind::VmMigrate { to, method } | TaskKind::VmUnmigrate { to, method } => {
            relocate(draft, task, vm, to, *method, false);
        }
        TaskKind::VmMove { to, method } => relocate(draft, task, vm, to, *method, true),
        TaskKind::VmRebalance { to, method } => relocate(draft, task, vm, to, *method, false),
        TaskKind::VmDelete => remove(draft, task, vm),
        TaskKind::VmAttach { volume } => attach::step(draft, task, vm, volume),
        TaskKind::VmClone { .. } if vm.desired == Power::On => start(draft, task, vm),
        TaskKind::VmClone { start, .. } => clone::step(draft, task, vm, *start),
        TaskKind::VmImport { .. } | TaskKind::VmAdopt => import::step(draft, task, vm),
        TaskKind::ImageBuild { image, keep, .. } => image_build::step(draft, task, vm, image, *keep),
        TaskKind::VmRollBackAndStart { .. } if task.stage == snapshots::START_STAGE => start(draft, task, vm),
        TaskKind::VmRollBackAndStart { snapshot } => snapshots::step(draft, task, vm, snapshot),
        TaskKind::VmRollBack { snapshot } => snapshots::step_without_start(draft, task, vm, snapshot),
        // `task_steps` takes the steps of these.
        TaskKind::VmSnapshotCreate { .. }
        | TaskKind::VmExport { .. }
        | TaskKind::Backup(_)
        | TaskKind::OsdReplace { .. }
        | TaskKind::VmSnapshotDelete { .. }
        | TaskKind::VolumeRollBack { .. }
        | TaskKind::VolumeCreate
        | TaskKind::VolumeResize
        | TaskKind::VolumeMove { .. }
        | TaskKind::VolumeDelete
        | TaskKind::VolumeAdopt
        | TaskKind::VolumeRelease
        | TaskKind::VolumeSnapshotCreate { .. }
        | TaskKind::VolumeSnapshotDelete { .. }
        | TaskKind::NodeFlush { .. }
        | TaskKind::NodeShutdown { .. }
        | TaskKind::NodeReady { .. }
        | TaskKind::NodePower(_)
        | TaskKind::ClusterBalance
        | TaskKind::ClusterShutdown { .. }
        | TaskKind::ClusterNetwork
        | TaskKind::ClusterTest
        | TaskKind::ClusterUpgrade => {
            draft.end_task(&task.meta.name, TaskState::Failed, "no VM's task on a VM: a defect");
        }
    }
}

/// The state of the guest's start at the present boot generation.
pub(in crate::command) enum Boot {
    Running,
    Failed(String),
    Waiting(String),
}

pub(in crate::command) fn boot(draft: &Draft<'_>, vm: &Vm) -> Boot {
    // Its node would wait for that disk without end.
    if let Some(why) = draft.world.lost_disk(vm).filter(|_| !vm.has_guest()) {
        return Boot::Failed(why);
    }
    if let Some(waits) = &vm.waits {
        return Boot::Waiting(waits.reason.clone());
    }
    if let Some(seen) = vm.current_observation().filter(|o| o.boot_generation >= vm.boot_generation) {
        match seen.phase {
            ObservedPhase::Running => return Boot::Running,
            ObservedPhase::Failed => return Boot::Failed(seen.reason.clone()),
            ObservedPhase::Stopped
            | ObservedPhase::Pending
            | ObservedPhase::Starting
            | ObservedPhase::ShuttingDown
            | ObservedPhase::Backoff => {}
        }
    }
    let (phase, reason) = vm_phase(&draft.world, vm);
    let worth_telling = matches!(phase, VmPhase::Pending | VmPhase::Backoff | VmPhase::Unknown);
    Boot::Waiting(if worth_telling { reason } else { String::new() })
}

pub(in crate::command) fn start(draft: &mut Draft<'_>, task: &Task, vm: &Vm) {
    let name = &task.meta.name;
    if task.cancel_requested {
        let mut vm = vm.clone();
        vm.desired = Power::Off;
        vm.off_grace_seconds = 0;
        vm.intent += 1;
        draft.put_vm(vm);
        return draft.end_task(name, TaskState::Cancelled, "it is powered off");
    }
    match boot(draft, vm) {
        Boot::Running => {
            let message = match &task.kind {
                TaskKind::VmRollBackAndStart { snapshot } => snapshots::note(&draft.world, vm, snapshot),
                _ => String::new(),
            };
            draft.end_task(name, TaskState::Succeeded, message);
        }
        Boot::Failed(reason) => draft.end_task(name, TaskState::Failed, reason),
        Boot::Waiting(why) => draft.set_stage(name, task.kind.stages().len() as u32 - 1, &why),
    }
}

/// A paused guest is reported as running, with its stall as the reason. Other stalls, such as past I/O errors, pause nothing.
fn why_paused<'v>(draft: &Draft<'_>, vm: &'v Vm) -> Option<&'v str> {
    let seen = vm.current_observation()?;
    let reason = seen.reason.as_str();
    // A short pause, which is no stall yet, must not fail a boot.
    let is_to_resume = seen.paused && vm.resume_intent == vm.intent;
    let is_paused = is_to_resume || storage::stall(&draft.world, vm) == Some(reason);
    (is_paused && matches!(boot(draft, vm), Boot::Running)).then_some(reason)
}

/// Unlike a boot, its cancellation powers nothing off: the guest has its state only in memory.
fn resume(draft: &mut Draft<'_>, task: &Task, why: &str) {
    let name = &task.meta.name;
    if task.cancel_requested {
        draft.end_task(name, TaskState::Cancelled, "it stays on");
    } else if task.started.is_older_than(RESUME_SECONDS_MAX, draft.context.now) {
        draft.end_task(name, TaskState::Failed, format!("it has not resumed: {why}"));
    } else {
        draft.set_stage(name, task.stage, "waits for the guest to resume");
    }
}

fn restart(draft: &mut Draft<'_>, task: &Task, vm: &Vm) {
    let name = &task.meta.name;
    match boot(draft, vm) {
        Boot::Running => draft.end_task(name, TaskState::Succeeded, forced_power_off(task, vm)),
        Boot::Failed(reason) => draft.end_task(name, TaskState::Failed, reason),
        Boot::Waiting(why) => {
            let old_guest_on = vm.current_observation().is_some_and(|o| {
                o.boot_generation < vm.boot_generation
                    && matches!(o.phase, ObservedPhase::Running | ObservedPhase::ShuttingDown)
            });
            draft.set_stage(name, u32::from(!old_guest_on), &why);
        }
    }
}

/// Empty if the guest has shut down in time, or was off before the task.
fn forced_power_off(task: &Task, vm: &Vm) -> String {
    if !vm.current_observation().is_some_and(|seen| seen.forced_off && seen.since >= task.started) {
        return String::new();
    }
    format!("the guest did not shut down within {} s, so it was powered off", vm.off_grace_seconds)
}

fn go_off(draft: &mut Draft<'_>, task: &Task, vm: &Vm) {
    let name = &task.meta.name;
    if vm.is_proven_off() {
        return draft.end_task(name, TaskState::Succeeded, forced_power_off(task, vm));
    }
    if task.cancel_requested {
        let mut vm = vm.clone();
        // During a transfer, the last observation stays as it was before.
        let has_left_source = vm.migration.as_ref().is_some_and(|migration| migration.source_absent);
        // Without a guest, this would be a start that nobody has requested or checked.
        let (desired, message) = match (vm.has_guest() && !has_left_source, &task.kind) {
            (true, _) if vm.off_grace_seconds == 0 => {
                (Power::On, "it stays on, unless its node has already powered it off")
            }
            (true, _) => (Power::On, "it stays on"),
            (false, TaskKind::VmDisable) => (Power::Off, "it stays off"),
            (false, _) => (vm.desired, "it stays off"),
        };
        vm.desired = desired;
        vm.intent += 1;
        draft.put_vm(vm);
        return draft.end_task(name, TaskState::Cancelled, message);
    }
    let (phase, reason) = vm_phase(&draft.world, vm);
    let why = if matches!(phase, VmPhase::Unknown | VmPhase::Blocked) { reason } else { String::new() };
    draft.set_stage(name, 0, &why);
}

fn relocate(
    draft: &mut Draft<'_>,
    task: &Task,
    vm: &Vm,
    to: &Name,
    method: MigrationMethod,
    permanent: bool,
) {
    match method {
        MigrationMethod::Live => live(draft, task, vm),
        MigrationMethod::Shutdown => by_shutdown(draft, task, vm, to, permanent),
    }
}

/// Reports of the two nodes drive a live migration. This function only handles timeouts, cancellation and an early end of the guest.
fn live(draft: &mut Draft<'_>, task: &Task, vm: &Vm) {
    let name = &task.meta.name;
    let Some(migration) = vm.migration.as_ref().filter(|m| m.task == *name) else {
        return draft.end_task(name, TaskState::Failed, "the migration is gone");
    };
    match migration.phase {
        MigrationPhase::Preparing if task.cancel_requested => {
            end_at_source(draft, vm, TaskState::Cancelled, "before anything was moved");
        }
        // In the transfer, a missing guest would count as lost, and one with local disks would stay off.
        MigrationPhase::Preparing if !vm.has_guest() => {
            end_at_source(draft, vm, TaskState::Failed, "its guest ended before anything was moved");
        }
        MigrationPhase::Preparing => {
            let waited_ms = draft.context.now.millis_since(task.stage_since);
            if let Some(why) = disk_copies::failure(&draft.world, migration) {
                end_at_source(draft, vm, TaskState::Failed, &why);
            } else if waited_ms > PREPARE_SECONDS_MAX * 1000 {
                let why = format!("node {} was not ready within {PREPARE_SECONDS_MAX} s", migration.to);
                end_at_source(draft, vm, TaskState::Failed, &why);
            }
        }
        MigrationPhase::Transferring if migration.cancel => {}
        MigrationPhase::Transferring if task.cancel_requested => abort_transfer(draft, vm),
        MigrationPhase::Transferring => {
            if let Some(why) = why_doomed(draft, &migration.to) {
                abort_transfer(draft, vm);
                draft.set_stage(name, 1, &format!("node {} {why}", migration.to));
            }
        }
    }
}

/// libvirt goes on without the target's daemon, and the guest would then end with that host.
fn why_doomed(draft: &Draft<'_>, target: &Name) -> Option<&'static str> {
    let target = draft.world.nodes.get(target)?;
    let is_silent =
        !target.is_reachable() && draft.context.now.millis_since(target.status.since) > SILENT_TARGET_MS;
    if target.is_denied_lease() {
        Some("is being fenced")
    } else if target.status.leaving.is_some() {
        Some("is being shut down")
    } else {
        is_silent.then_some("does not answer")
    }
}

fn by_shutdown(draft: &mut Draft<'_>, task: &Task, vm: &Vm, to: &Name, permanent: bool) {
    let name = &task.meta.name;
    if vm.release {
        if task.cancel_requested {
            let mut vm = vm.clone();
            vm.release = false;
            vm.intent += 1;
            draft.put_vm(vm);
            return draft.end_task(name, TaskState::Cancelled, "it stays where it is");
        }
        if !vm.is_proven_off() {
            return draft.set_stage(name, 0, "");
        }
        // Minutes may have passed since the target was checked.
        if let Err(refusal) = plan::check_target(&draft.world, vm, to) {
            return stay(draft, task, vm, &refusal.detail);
        }
        let mut vm = vm.clone();
        let from = vm.placement.as_ref().map(|p| p.node.clone());
        vm.release = false;
        place_on(&mut vm, to);
        vm.order_boot(&draft.world);
        let for_a_while = !permanent && !matches!(task.kind, TaskKind::VmRebalance { .. });
        if let Some(from) = from.filter(|_| for_a_while && vm.migrated_from.as_ref() != Some(to)) {
            remember_home(&mut vm, &from);
        }
        settle_home(&mut vm, to, permanent);
        draft.put_vm(vm);
        return draft.set_stage(name, 1, "");
    }
    match boot(draft, vm) {
        Boot::Running => draft.end_task(name, TaskState::Succeeded, ""),
        Boot::Failed(reason) => draft.end_task(name, TaskState::Failed, reason),
        Boot::Waiting(_) if task.cancel_requested => {
            draft.end_task(
                name,
                TaskState::Cancelled,
                format!("it has moved already, and starts on node {to}"),
            );
        }
        Boot::Waiting(why) => draft.set_stage(name, 1, &why),
    }
}

/// Ends a migration by shutdown whose target can't take the VM any more. The VM is off.
fn stay(draft: &mut Draft<'_>, task: &Task, vm: &Vm, why: &str) {
    let source = vm.placement.as_ref().and_then(|placement| draft.world.nodes.get(&placement.node));
    // It starts no VM when its host is back.
    let is_flushed = source.is_some_and(|source| source.spec.maintenance);
    let mut vm = vm.clone();
    let outcome = if source.is_some_and(|source| source.status.leaving.is_none()) {
        vm.release = false;
        vm.order_boot(&draft.world);
        vm.intent += 1;
        "it starts again where it was"
    } else if vm.spec.recover && (is_flushed || plan::place(&draft.world, &vm, None).is_ok()) {
        vm.waits = Some(Waiting { reason: why.to_owned(), since: draft.context.now });
        "it starts on another node"
    } else {
        "it starts when its node accepts VMs again"
    };
    draft.put_vm(vm);
    draft.end_task(&task.meta.name, TaskState::Failed, format!("{why}; {outcome}"));
}

/// Deletes the volumes first and then the VM, so that the VM's name stays taken while one of its volumes is
/// left.
fn remove(draft: &mut Draft<'_>, task: &Task, vm: &Vm) {
    let name = &task.meta.name;
    let mut left = 0;
    if vm.delete_volumes {
        for disk in &vm.spec.disks {
            let Some(volume) = draft.world.volumes.get(&disk.volume).cloned() else {
                continue;
            };
            if volume.spec.image && !volume.goes_with(vm) {
                continue;
            }
            if draft.world.users_of_volume(&disk.volume).any(|user| *user != vm.meta.name) {
                // The XML of another VM also names the volume's file. The volume now belongs to that VM.
                continue;
            }
            left += 1;
            if volume.status.phase != VolumePhase::Deleting && !draft.is_full() {
                let mut volume = to_be_deleted(&draft.world, &volume);
                // No other node can delete the firmware's state beside a local disk, and this one may be down.
                let is_first = vm.spec.firmware_disk().is_some_and(|first| first.volume == disk.volume);
                if is_first && volume.spec.node.is_some() && storage::remembers(vm) {
                    volume.status.firmware_of.insert(vm.uid());
                }
                give_worker(&draft.world, &mut volume);
                draft.put_volume(volume);
            }
        }
    }
    if left > 0 {
        return draft.set_stage(name, 1, &format!("volumes left: {left} of {}", vm.spec.disks.len()));
    }
    let node = vm.placement.as_ref().and_then(|placement| draft.world.nodes.get(&placement.node));
    // If the node is not reachable, its files of the VM stay there. No other VM ever uses them, because they
    // are named by the VM's uid.
    let forgets = vm.delete_volumes && storage::remembers(vm);
    if forgets && !vm.is_proven_off() && node.is_some_and(|node| node.is_reachable()) {
        return draft.set_stage(name, 1, "its node is deleting its UEFI variables and its TPM state");
    }
    if !vm.delete_volumes && storage::remembers(vm) {
        let first = vm.spec.firmware_disk().map(|disk| &disk.volume);
        note_firmware(draft, vm.uid(), first);
    }
    if unfinished::delete_vm(draft, vm) {
        draft.end_task(name, TaskState::Succeeded, "");
    }
}
