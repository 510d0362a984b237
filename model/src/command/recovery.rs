//! Recovers the VMs of fenced nodes: each is given up there and placed where it fits. This is
//! level-triggered: it follows from the present objects, so it may run at any time, on any leader, any number
//! of times.
//!
//! A fenced node can't write. A VM that is placed there is therefore off, whatever was last reported about
//! it. The new epoch keeps it so: if a guest with the old epoch turns up later, its node stops it.

use std::collections::{BTreeMap, BTreeSet};

use super::draft::Draft;
use super::migration::end_at_source;
use super::placement::{place_on, remember_home, settle_home};
use super::storage::{snapshots, unusable_pools};
use super::vm::attach;
use crate::change::Changes;
use crate::context::Context;
use crate::name::Name;
use crate::node::Node;
use crate::plan;
use crate::task::TaskState;
use crate::vm::{MigrationPhase, Observed, ObservedPhase, Power, Vm, Waiting};
use crate::world::World;

const DISARMED: &str = "automatic recovery is disarmed (pvc cluster arm)";

/// Called regularly by the leader. The changes are empty if there is nothing to do.
pub(super) fn recover(world: &World, context: &mut Context) -> Changes {
    let mut draft = Draft::new(world, "", context);
    step(&mut draft);
    super::refused_start::reassign_delayed(&mut draft);
    // What did not fit into the decision that made their node ready.
    let in_service =
        |node: &Node| !node.spec.maintenance && node.status.leaving.is_none() && node.status.fence.is_none();
    start_released(&mut draft, in_service);
    draft.finish()
}

/// Starts the VMs of these nodes again that were shut down because they fit on no other node.
pub(super) fn start_released(draft: &mut Draft<'_>, on: impl Fn(&Node) -> bool) {
    let world = draft.world.clone();
    let node = |vm: &Vm| world.nodes.get(&vm.placement.as_ref()?.node);
    let due = |vm: &Vm| world.is_confirmed(vm) && node(vm).is_some_and(|node| on(node));
    for vm in world.released_vms().filter(|vm| due(vm)) {
        if draft.is_full() {
            break;
        }
        let mut vm = Vm::clone(vm);
        vm.release = false;
        vm.order_boot(&draft.world);
        vm.intent += 1;
        draft.put_vm(vm);
    }
}

/// Gives up the VMs on fenced nodes, then places the VMs that are waiting. None is placed before all are given up, so that
/// the highest priority gets the free memory.
pub(super) fn step(draft: &mut Draft<'_>) {
    let given_up = give_up(draft) + unusable_pools::release(draft);
    let placed = place_waiting(draft);
    if draft.changes.summary.is_empty() && given_up + placed > 0 {
        draft.changes.summary =
            format!("recover VMs of fenced nodes: {placed} placed, {given_up} given up there");
    }
}

fn is_fenced(world: &World, node: &Name) -> bool {
    world.nodes.get(node).is_some_and(|node| node.is_fenced())
}

/// Gives up VMs on fenced nodes, and returns how many.
fn give_up(draft: &mut Draft<'_>) -> usize {
    let world = draft.world.clone();
    let fenced = world.nodes.values().filter(|node| node.is_fenced());
    let vms = fenced.flat_map(|node| world.vms_concerning(&node.meta.name));
    let vms: BTreeMap<&Name, &Vm> = vms.map(|vm| (&vm.meta.name, &**vm)).collect();
    let mut count = 0;
    for vm in vms.into_values().filter(|vm| world.is_confirmed(vm)) {
        if draft.is_full() {
            break;
        }
        settle_migration(draft, vm);
        let Some(now) = draft.world.vm_by_uid(vm.uid()).cloned() else { continue };
        let there = now.placement.as_ref().is_some_and(|p| is_fenced(&world, &p.node));
        // A VM that was shut down until its node is ready again would wait for a dead node.
        let to_strand = !now.is_proven_off() || plan::is_released(&now);
        if there && now.migration.is_none() && to_strand {
            mark_orphaned(draft, &now);
            count += 1;
        }
    }
    count
}

/// Handles a migration from or to a fenced node.
fn settle_migration(draft: &mut Draft<'_>, vm: &Vm) {
    let Some(migration) = &vm.migration else { return };
    let from_gone = is_fenced(&draft.world, &migration.from);
    let to_gone = is_fenced(&draft.world, &migration.to);
    if !from_gone && !to_gone {
        return;
    }
    let gone = if from_gone { &migration.from } else { &migration.to };
    let why = format!("node {gone} was fenced meanwhile");
    match migration.phase {
        MigrationPhase::Preparing => end_at_source(draft, vm, TaskState::Failed, &why),
        // Neither node can have the guest. It is started again.
        MigrationPhase::Transferring if to_gone && (from_gone || migration.source_absent) => {
            end_at_source(draft, vm, TaskState::Failed, &why);
        }
        // The guest may have reached the target just before the source died. The target is asked.
        MigrationPhase::Transferring if from_gone && !migration.source_absent => {
            let mut vm = vm.clone();
            if let Some(migration) = vm.migration.as_mut() {
                migration.source_absent = true;
            }
            draft.put_vm(vm);
        }
        // The node that is alive will report what happened to the guest.
        MigrationPhase::Transferring => {}
    }
}

/// Marks the VM as off on its fenced node. The fence proves this, and the new epoch keeps it so.
fn mark_orphaned(draft: &mut Draft<'_>, vm: &Vm) {
    let now = draft.context.now;
    let mut vm = vm.clone();
    let before = vm.current_observation().map_or(0, |seen| seen.boot_generation);
    let Some(placement) = vm.placement.as_mut() else { return };
    placement.epoch += 1;
    let (node, epoch) = (placement.node.clone(), placement.epoch);
    vm.intent += 1;
    vm.off_grace_seconds = 0;
    vm.release = vm.desired == Power::On && !vm.deleting;
    let reason = format!("its node {node} was fenced");
    vm.observe(Observed {
        node,
        epoch,
        phase: ObservedPhase::Stopped,
        reason: reason.clone(),
        seen_intent: vm.intent,
        boot_generation: before,
        spec_generation: 0,
        restarts: 0,
        since: now,
        removed_disks: BTreeSet::new(),
        applied_devices: 0,
        defers_devices: false,
        paused: false,
        forced_off: false,
        start_refused: false,
    });
    snapshots::give_up_live(draft, &vm, &reason);
    vm.waits = vm.release.then_some(Waiting { reason, since: now });
    let is_move = |task: &Name| draft.world.tasks.get(task).is_some_and(|task| task.kind.target().is_some());
    let moving = vm.task.clone().filter(is_move);
    attach::cancel_all(draft, &vm);
    draft.put_vm(vm);
    if let Some(task) = moving {
        draft.end_task(&task, TaskState::Failed, "its node was fenced meanwhile; it is recovered elsewhere");
    }
}

/// Returns the number of VMs that were placed.
fn place_waiting(draft: &mut Draft<'_>) -> usize {
    let world = draft.world.clone();
    let mut waiting = Vec::new();
    for vm in world.waiting_vms() {
        if draft.is_full() {
            return 0;
        }
        if vm.desired == Power::On && vm.release && !vm.deleting && vm.is_proven_off() {
            waiting.push(&**vm);
        } else if !vm.release || vm.desired != Power::On || vm.deleting {
            // A user has changed the VM in the meantime.
            draft.put_vm(Vm { waits: None, ..Vm::clone(vm) });
        }
    }
    if waiting.is_empty() {
        return 0;
    }
    if !world.is_armed() {
        waiting.into_iter().for_each(|vm| wait(draft, vm, DISARMED));
        return 0;
    }
    let plan = plan::recover(&world, waiting.into_iter());
    let mut placed = 0;
    for (vm, node) in &plan.moves {
        if draft.is_full() {
            break;
        }
        if let Some(vm) = draft.world.vms.get(vm).cloned() {
            place(draft, &vm, node);
            placed += 1;
        }
    }
    for (vm, reason) in &plan.waiting {
        if let Some(vm) = draft.world.vms.get(vm).cloned() {
            wait(draft, &vm, reason);
        }
    }
    placed
}

fn place(draft: &mut Draft<'_>, vm: &Vm, node: &Name) {
    let mut vm = vm.clone();
    let from = vm.placement.as_ref().map(|placement| placement.node.clone());
    vm.release = false;
    vm.waits = None;
    vm.order_boot(&draft.world);
    vm.intent += 1;
    if let Some(from) = from.filter(|from| from != node) {
        place_on(&mut vm, node);
        if vm.migrated_from.as_ref() != Some(node) {
            remember_home(&mut vm, &from);
        }
        settle_home(&mut vm, node, false);
    }
    draft.put_vm(vm);
}

/// Updates the reason for waiting.
fn wait(draft: &mut Draft<'_>, vm: &Vm, reason: &str) {
    let Some(waits) = vm.waits.as_ref().filter(|waits| waits.reason != reason && !draft.is_full()) else {
        return;
    };
    let waits = Waiting { reason: reason.to_owned(), since: waits.since };
    draft.put_vm(Vm { waits: Some(waits), ..vm.clone() });
}
