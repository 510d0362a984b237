//! VMs that can't start on their node because it can't use one of their storage pools, while another node
//! can. Their node gives them up, and recovery places them again.

use crate::command::draft::Draft;
use crate::plan::Table;
use crate::storage::Pools;
use crate::task::TaskKind;
use crate::vm::{ObservedPhase, Vm};
use crate::world::World;

/// Takes such VMs from their nodes, and returns how many.
pub(in crate::command) fn release(draft: &mut Draft<'_>) -> usize {
    let world = draft.world.clone();
    let pools = Pools::of(&world);
    if !world.is_armed() || !pools.is_uneven() {
        return 0;
    }
    let stuck = world.delayed_vms().filter(|vm| is_waiting_there(&world, vm)).filter_map(|vm| {
        let node = &vm.placement.as_ref()?.node;
        let (pool, why) = pools.lack_of(vm, node)?;
        Some((vm, node, format!("node {node} can't use pool {pool}: {why}")))
    });
    let mut table = None;
    let mut count = 0;
    for (vm, node, reason) in stuck {
        if draft.is_full() {
            break;
        }
        let table = table.get_or_insert_with(|| Table::of(&world));
        let Ok(next) = table.choose(vm, Some(node)) else { continue };
        table.send(vm, &next);
        draft.put_vm(vm.given_up(reason, draft.context.now));
        count += 1;
    }
    count
}

/// Whether the VM's node has reported that it should run the VM but can't yet.
pub(in crate::command) fn is_waiting_there(world: &World, vm: &Vm) -> bool {
    let seen = vm.current_observation().is_some_and(|seen| {
        matches!(seen.phase, ObservedPhase::Pending | ObservedPhase::Backoff) && seen.seen_intent >= vm.intent
    });
    seen && may_be_reassigned(world, vm)
}

pub(in crate::command) fn may_be_reassigned(world: &World, vm: &Vm) -> bool {
    // Tasks that move the VM have their own target for it.
    let free = vm
        .task
        .as_ref()
        .and_then(|task| world.tasks.get(task))
        .is_none_or(|task| matches!(task.kind, TaskKind::VmStart | TaskKind::VmRestart));
    free && vm.should_run() && vm.spec.recover && vm.migration.is_none() && world.is_confirmed(vm)
}
