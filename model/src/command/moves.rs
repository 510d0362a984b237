//! What the tasks have in common that move all VMs of a node.

use std::sync::Arc;

use super::draft::Draft;
use super::pacing::{Slots, Tries};
use super::placement::{place_on, remember_home, settle_home};
use super::relocate::begin;
use crate::backup::Work;
use crate::claim::{self, Mode, Rank, VmPart};
use crate::fence::may_run_on;
use crate::name::Name;
use crate::node::Node;
use crate::plan::{self, Drain, Obstacle, Table};
use crate::task::{Task, TaskKind};
use crate::time::Timestamp;
use crate::vm::{MigrationMethod, ObservedPhase, Power, Vm};
use crate::world::World;
use crate::written::{clip, counted, listed};

/// How many VMs a refusal or a message lists by name.
const NAMED_MAX: usize = 5;
/// After so many failures to move a VM, `--stop-unmovable` shuts it down.
pub(super) const FAILURES_MAX: usize = 3;
/// Only this ends other tasks.
const SHUTDOWN: &str = "the shutdown of its host";

pub(super) fn running_task<'w>(world: &'w World, node: &Node) -> Option<&'w Task> {
    world.running_tasks_of(node.meta.uid).map(AsRef::as_ref).find(|task| task.kind.power().is_none())
}

/// Formats VMs and reasons: "vm/a: no node can run it: …; vm/b: …".
pub(super) fn told(vms: &[(Name, String)]) -> String {
    let named: Vec<_> = vms.iter().take(NAMED_MAX).map(|(vm, why)| format!("vm/{vm}: {why}")).collect();
    let more = vms.len() - named.len();
    if more == 0 { named.join("; ") } else { format!("{}; and {more} more", named.join("; ")) }
}

/// Number of guests that run here or may run here, and of those that are moving here.
pub(super) fn guests_on(world: &World, node: &Name) -> u32 {
    u32::try_from(world.vms_concerning(node).filter(|vm| may_run_on(world, vm, node)).count())
        .unwrap_or(u32::MAX)
}

/// The message while the node works on volumes. An upload may pause for weeks, and continues after a reboot.
pub(super) fn volume_work(world: &World, node: &Name) -> Option<String> {
    let worked = world.volumes_of_worker(node).filter(|volume| !volume.awaits_upload());
    let names = listed(worked.map(|volume| volume.subject()));
    (!names.is_empty()).then(|| format!("it is still working on {names}"))
}

/// The message for an empty node. No guest of the cluster runs there, and none may start.
pub(super) fn empty(world: &World, node: &Name) -> String {
    let stopped = world.vms_placed_on(node).filter(|vm| plan::is_released(vm));
    let stopped: Vec<_> = stopped.map(|vm| format!("vm/{}", vm.meta.name)).collect();
    let failed = listed(world.vms_placed_on(node).filter(|vm| vm.is_failed()).map(|vm| vm.subject()));
    let is_lost = |vm: &Vm| world.lost_migration(vm).is_some();
    let lost = listed(world.vms_placed_on(node).filter(|vm| is_lost(vm)).map(|vm| vm.subject()));
    let stays = world
        .vms_placed_on(node)
        .filter(|vm| !plan::is_released(vm) && !vm.is_failed() && !is_lost(vm))
        .count();
    let mut message = "it is empty".to_string();
    if !stopped.is_empty() {
        message.push_str(&format!("; shut down until it is ready: {}", clip(&stopped.join(", "), 1000)));
    }
    if !failed.is_empty() {
        message.push_str(&format!("; failed, and not moved: {}", clip(&failed, 1000)));
    }
    if !lost.is_empty() {
        message.push_str(&format!(
            "; lost in a migration, and off: {} (see `pvc why vm NAME`)",
            clip(&lost, 1000)
        ));
    }
    if stays > 0 {
        message.push_str(&format!("; {} can't move to another node", counted(stays, "stopped VM")));
    }
    message
}

/// What [`start_moves`] has done. The VMs are listed with the reasons.
#[derive(Default)]
pub(super) struct Moves {
    pub begun: u32,
    /// Another task holds them for now.
    pub busy: Vec<(Name, String)>,
    /// Their moves have failed, or were refused.
    pub held: Vec<(Name, String)>,
}

impl Moves {
    /// Offers `stop` the VMs that can't move: those that fit nowhere, and those whose moves keep failing. The rest is held.
    pub fn stop_unmovable(
        &mut self,
        world: &World,
        task: &Task,
        stuck: Vec<(Name, String)>,
        now: Timestamp,
        mut stop: impl FnMut(&Name) -> bool,
    ) {
        if plan::may_regain_room(world, now) {
            return self.busy.extend(stuck);
        }
        let may_come_free = |(vm, _): &(Name, String)| plan::may_come_free(world, &world.vms[vm], now);
        let (passing, stuck): (Vec<_>, Vec<_>) = stuck.into_iter().partition(may_come_free);
        self.busy.extend(passing);
        self.held.retain(|(vm, _)| !(is_given_up(world, task, vm) && stop(vm)));
        self.held.extend(stuck.into_iter().filter(|(vm, _)| !stop(vm)));
    }

    /// The waiting VMs, with the reasons. None: no VM waits.
    pub fn waiting(self) -> Option<String> {
        let all = [self.held, self.busy].concat();
        (!all.is_empty()).then(|| told(&all))
    }
}

/// Starts as many moves as are allowed at the same time.
pub(super) fn start_moves(
    draft: &mut Draft<'_>,
    task: &Task,
    drain: &Drain,
    mut slots: Slots,
    rank: Rank,
) -> Moves {
    let mut moves = Moves::default();
    for (vm_name, to) in &drain.moves {
        if draft.is_full() {
            break;
        }
        let Some(vm) = draft.world.vms.get(vm_name).cloned() else { continue };
        let Some(from) = vm.placement.as_ref().map(|p| p.node.clone()) else { continue };
        let Some(method) = method_now(&vm).filter(|_| slots.free(&from, to) && !vm.release) else { continue };
        // A VM that still reads from its backup can't move, so the copy of its data goes on.
        let is_restored = draft.world.volumes_of(&vm).any(|volume| volume.status.overlay.is_some());
        let rank = if is_restored { Rank::Background } else { rank };
        if let Err(refused) = draft.take(rank, &claim::of_migration(&draft.world, &vm, method), SHUTDOWN) {
            moves.busy.push((vm_name.clone(), refused.detail));
            continue;
        }
        let tries = Tries::of(&draft.world, &vm, task);
        if let Some(why) = tries.rest(draft.context.now.0) {
            moves.held.push((vm_name.clone(), why));
            continue;
        }
        let kind = TaskKind::VmMigrate { to: to.clone(), method };
        match begin(draft, &vm, to, method, false, kind) {
            Ok(_) => {
                slots.take(&from, to);
                moves.begun += 1;
            }
            Err(refused) => {
                if rank == Rank::Evacuation && lacks_room(&draft.world, &vm, to) {
                    cancel_restore_tests(draft, to);
                }
                moves.held.push((vm_name.clone(), refused.detail));
            }
        }
    }
    moves
}

fn lacks_room(world: &World, vm: &Vm, node: &Name) -> bool {
    matches!(Table::of(world).obstacle(vm, node), Some(Obstacle::Memory { .. } | Obstacle::Vcpus { .. }))
}

/// Their VMs have room that the plan counts on.
fn cancel_restore_tests(draft: &mut Draft<'_>, node: &Name) {
    let world = draft.world.clone();
    for (task, _) in world.backup_tasks().filter(|(_, job)| job.work.test().is_some()) {
        let is_there = world.vm_by_uid(task.subject.uid()).is_some_and(|vm| vm.runs_on() == Some(node));
        if is_there && task.stage < Work::CLEANUP_STAGE {
            draft.interrupt(&task.meta.name, SHUTDOWN);
        }
    }
}

/// How the VM can be moved in its present state. None: it can't be moved now, but perhaps soon.
pub(super) fn method_now(vm: &Vm) -> Option<MigrationMethod> {
    match vm.current_observation()?.phase {
        ObservedPhase::Running if vm.desired == Power::On => Some(vm.spec.migration_method),
        ObservedPhase::Pending | ObservedPhase::Backoff | ObservedPhase::Failed
            if vm.desired == Power::On =>
        {
            Some(MigrationMethod::Shutdown)
        }
        ObservedPhase::Running
        | ObservedPhase::Pending
        | ObservedPhase::Backoff
        | ObservedPhase::Stopped
        | ObservedPhase::Starting
        | ObservedPhase::ShuttingDown
        | ObservedPhase::Failed => None,
    }
}

/// Whether so many moves of the VM have failed that it counts as unmovable.
fn is_given_up(world: &World, task: &Task, vm: &Name) -> bool {
    world.vms.get(vm).is_some_and(|vm| Tries::of(world, vm, task).failed() >= FAILURES_MAX)
}

/// Shuts a VM down until its node is ready. Returns whether it did.
pub(super) fn release(draft: &mut Draft<'_>, vm: &Name, rank: Rank) -> bool {
    let is_due = |vm: &&Arc<Vm>| vm.should_run() && !vm.is_failed() && draft.world.is_confirmed(vm);
    let Some(uid) = draft.world.vms.get(vm).filter(is_due).map(|vm| vm.uid()) else { return false };
    if draft.is_full() || draft.take(rank, &[Mode::Exclusive.vm(uid, VmPart::Power)], SHUTDOWN).is_err() {
        return false;
    }
    let mut vm = Vm::clone(&draft.world.vms[vm]);
    vm.release = true;
    let most = draft.world.cluster_shutdown().map_or(u32::MAX, |(_, grace_seconds)| grace_seconds);
    vm.off_grace_seconds = vm.spec.shutdown_grace_seconds.min(most);
    vm.intent += 1;
    draft.put_vm(vm);
    true
}

/// Places a VM that is off on another node temporarily, or back on its own node. In a full draft it waits for the next step.
pub(super) fn keep(draft: &mut Draft<'_>, vm: &Name, from: &Name, to: &Name) {
    if draft.is_full() {
        return;
    }
    let Some(vm) = draft.world.vms.get(vm).cloned() else { return };
    let mut vm = Vm::clone(&vm);
    place_on(&mut vm, to);
    if vm.migrated_from.as_ref() != Some(to) {
        remember_home(&mut vm, from);
    }
    settle_home(&mut vm, to, false);
    draft.put_vm(vm);
}

/// Adds an estimate of the remaining time to a message, based on the time so far. If the message otherwise
/// stays the same, the old estimate stays too, so that time alone causes no write.
pub(super) fn with_time_left(
    draft: &Draft<'_>,
    task: &Task,
    message: String,
    total: u32,
    left: u32,
) -> String {
    let now = draft.world.tasks.get(&task.meta.name);
    let old = now.map_or("", |task| task.message.as_str());
    if old == message || old.strip_prefix(message.as_str()).is_some_and(|rest| rest.starts_with("; about ")) {
        return old.to_string();
    }
    let done = total.saturating_sub(left);
    if done == 0 || left == 0 {
        return message;
    }
    let seconds = draft.context.now.millis_since(task.started) / 1000 * u64::from(left) / u64::from(done);
    match seconds {
        0..60 => format!("{message}; about {} s left", seconds.max(1)),
        _ => format!("{message}; about {} min left", seconds.div_ceil(60)),
    }
}
