//! Checks whether the cluster could survive the death of any one node.

use std::collections::BTreeSet;

use super::recover::{Plan, seat_all};
use super::{Obstacle, Table};
use crate::fence::{Blocker, blocker};
use crate::name::Name;
use crate::node::Node;
use crate::vm::{Power, Vm};
use crate::world::World;

/// How many VMs a sentence lists by name.
const NAMED_MAX: usize = 3;

/// A node whose VMs would not all fit on the other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub node: Name,
    /// The VMs that would have to wait, sorted by name.
    pub vms: Vec<Name>,
    /// Their total memory in MiB.
    pub memory_mib: u64,
}

impl std::fmt::Display for Shortage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let named: Vec<_> = self.vms.iter().take(NAMED_MAX).map(|vm| format!("vm/{vm}")).collect();
        let more = match self.vms.len() - named.len() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let named = named.join(", ");
        write!(
            f,
            "if node {} died, {named}{more} would find no room on the others: {} MiB are short",
            self.node, self.memory_mib
        )
    }
}

fn to_recover<'w>(world: &'w World, node: &Name) -> impl Iterator<Item = &'w Vm> {
    let vms = world.vms.values().map(AsRef::as_ref);
    vms.filter(move |vm| vm.placed_on(node) && is_recovered(vm))
}

fn is_recovered(vm: &Vm) -> bool {
    vm.desired == Power::On && vm.spec.recover && !vm.deleting
}

/// What would happen if a node died now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub node: Name,
    /// With a blocker, all its VMs wait.
    pub blocker: Option<Blocker>,
    pub plan: Plan,
}

/// The failure of each reachable node.
pub fn failures(world: &World) -> Vec<Failure> {
    let whole = Table::of(world);
    let failure = |node: &Node| {
        let (name, blocker) = (&node.meta.name, blocker(world, node));
        let mut plan = Plan::default();
        seat_all(&mut whole.without_more(name), to_recover(world, name).collect(), &mut plan);
        if let Some(blocker) = blocker {
            plan.waiting.extend(plan.moves.drain(..).map(|(vm, _)| (vm, format!("node {name}: {blocker}"))));
        }
        Failure { node: name.clone(), blocker, plan }
    };
    world.nodes.values().filter(|node| node.is_reachable()).map(|node| failure(node)).collect()
}

/// The reachable nodes whose VMs would wait because the node has no BMC and no other proof.
pub fn unfenceable(world: &World) -> impl Iterator<Item = &Name> {
    let vms = world.vms.values().filter(|vm| is_recovered(vm) && world.local_volumes(vm).next().is_none());
    let busy: BTreeSet<&Name> = vms.filter_map(|vm| vm.runs_on()).collect();
    let lacks_bmc = |node: &Node| node.is_reachable() && blocker(world, node) == Some(Blocker::NoBmc);
    busy.into_iter().filter(move |name| world.nodes.get(*name).is_some_and(|node| lacks_bmc(node)))
}

/// The node whose death would cause the largest shortage. None: the VMs of every single node would fit on the
/// others. VMs that can't run elsewhere because of their node limit or a rule do not count, because more room
/// would not help them.
pub fn shortage(world: &World) -> Option<Shortage> {
    let mut worst: Option<Shortage> = None;
    let whole = Table::of(world);
    for (name, _) in world.nodes.iter().filter(|(_, node)| node.is_reachable()) {
        let lost: Vec<&Vm> =
            to_recover(world, name).filter(|vm| world.local_volumes(vm).next().is_none()).collect();
        if lost.is_empty() {
            continue;
        }
        let mut table = whole.without_more(name);
        let mut plan = Plan::default();
        seat_all(&mut table, lost, &mut plan);
        let short = |vm: &Vm| {
            let reasons = table.choose(vm, None).err().map(|none| none.reasons).unwrap_or_default();
            let of_room = |why: &Obstacle| matches!(why, Obstacle::Memory { .. } | Obstacle::Vcpus { .. });
            reasons.iter().any(|(_, why)| of_room(why))
        };
        let waiting = plan.waiting.iter().filter_map(|(vm, _)| world.vms.get(vm)).filter(|vm| short(vm));
        let mut vms: Vec<Name> = Vec::new();
        let mut memory_mib = 0;
        for vm in waiting {
            vms.push(vm.meta.name.clone());
            memory_mib += super::needed_mib(&vm.spec);
        }
        vms.sort();
        if !vms.is_empty() && worst.as_ref().is_none_or(|worst| memory_mib > worst.memory_mib) {
            worst = Some(Shortage { node: name.clone(), vms, memory_mib });
        }
    }
    worst
}
