//! Plans the recovery of all VMs of dead nodes together.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Table;
use crate::name::Name;
use crate::vm::Vm;
use crate::world::World;

/// Which VMs go to which nodes, and which ones wait and why. The same world always gives the same plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// VMs and their new nodes, in the order in which they were placed.
    pub moves: Vec<(Name, Name)>,
    /// VMs that wait, with the reasons, in the same order.
    pub waiting: Vec<(Name, String)>,
}

/// Places VMs that have lost their node: first by priority, then by size (larger ones first), then by name.
/// VMs with `recover` switched off wait for a user.
pub fn recover<'w>(world: &'w World, lost: impl Iterator<Item = &'w Vm>) -> Plan {
    let mut table = Table::of(world);
    let mut plan = Plan::default();
    let (held, lost): (Vec<&Vm>, Vec<&Vm>) = lost.partition(|vm| held_back(world, vm).is_some());
    seat_all(&mut table, lost, &mut plan);
    for vm in held {
        plan.waiting.extend(held_back(world, vm).map(|reason| (vm.meta.name.clone(), reason)));
    }
    plan
}

/// Places VMs that must leave their nodes, in the order of [`order`].
pub(super) fn seat_all(table: &mut Table<'_>, mut vms: Vec<&Vm>, plan: &mut Plan) {
    vms.sort_by_cached_key(|vm| order(vm));
    for bundle in bundles(table, &vms) {
        // VMs that must run together go to the same node if it has room for all of them. Otherwise the first
        // one is placed, and the others can only follow to the same node.
        if bundle.len() > 1
            && let Ok(node) = table.choose_for(&bundle, None)
        {
            for vm in bundle {
                table.send(vm, &node);
                plan.moves.push((vm.meta.name.clone(), node.clone()));
            }
            continue;
        }
        for vm in bundle {
            match table.choose(vm, None) {
                Ok(node) => {
                    table.send(vm, &node);
                    plan.moves.push((vm.meta.name.clone(), node));
                }
                Err(none) => plan.waiting.push((vm.meta.name.clone(), none.to_string())),
            }
        }
    }
}

/// The sort key for placing VMs.
pub(super) fn order(vm: &Vm) -> (Reverse<u32>, Reverse<u64>, Name) {
    (Reverse(vm.spec.priority), Reverse(super::needed_mib(&vm.spec)), vm.meta.name.clone())
}

/// Groups VMs that must run together. Each group has the position of its first VM.
fn bundles<'v>(table: &Table<'_>, vms: &[&'v Vm]) -> Vec<Vec<&'v Vm>> {
    let mut bundles: Vec<Vec<&Vm>> = Vec::new();
    // Maps each rule to the group that it connects. If groups turn out to belong together, they are joined
    // into the first one.
    let mut tied: BTreeMap<&Name, usize> = BTreeMap::new();
    for vm in vms {
        let bonds = table.bonds(vm);
        let mut mine: Vec<usize> = bonds.iter().filter_map(|rule| tied.get(rule).copied()).collect();
        mine.sort_unstable();
        mine.dedup();
        let home = mine.first().copied().unwrap_or_else(|| {
            bundles.push(Vec::new());
            bundles.len() - 1
        });
        bundles[home].push(vm);
        for other in mine.into_iter().skip(1) {
            let moved = std::mem::take(&mut bundles[other]);
            bundles[home].extend(moved);
            tied.values_mut().filter(|bundle| **bundle == other).for_each(|bundle| *bundle = home);
        }
        tied.extend(bonds.into_iter().map(|rule| (rule, home)));
    }
    bundles.retain(|bundle| !bundle.is_empty());
    bundles
}

/// The reason for waiting if the VM's guest is still being looked for.
pub(super) const UNFOUND: &str = "it is not known yet where its guest is";

/// Why a VM that should run is not placed on another node.
fn held_back(world: &World, vm: &Vm) -> Option<String> {
    if !world.is_confirmed(vm) {
        return Some(UNFOUND.to_string());
    }
    let name = &vm.meta.name;
    let by_hand = format!("it is not recovered automatically; `pvc vm start {name}` starts it elsewhere");
    (!vm.spec.recover).then_some(by_hand)
}
