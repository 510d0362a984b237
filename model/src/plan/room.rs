//! One node as the planner sees it: its resources, and whether it takes VMs.

use std::cmp::Reverse;

use super::{Obstacle, VCPUS_PER_CPU_MAX};
use crate::fence::OnReturn;
use crate::name::Name;
use crate::network::probe::cuts_guests_off;
use crate::node::{Node, NodeFacts};
use crate::vm::Vm;
use crate::world::World;

/// The resources on a node that VMs use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub vms: u32,
    pub vcpus: u32,
    pub memory_mib: u64,
}

impl Usage {
    pub(crate) fn of(vm: &Vm) -> Self {
        // A guest gives up memory only when it is restarted.
        let kept_mib = vm.running_memory_limit_mib().saturating_sub(vm.spec.memory_limit_mib());
        Usage { vms: 1, vcpus: vm.spec.vcpus, memory_mib: super::needed_mib(&vm.spec) + kept_mib }
    }

    pub(crate) fn plus(self, other: Usage) -> Self {
        Usage {
            vms: self.vms + other.vms,
            vcpus: self.vcpus + other.vcpus,
            memory_mib: self.memory_mib + other.memory_mib,
        }
    }

    pub(crate) fn minus(self, other: Usage) -> Self {
        Usage {
            vms: self.vms.saturating_sub(other.vms),
            vcpus: self.vcpus.saturating_sub(other.vcpus),
            memory_mib: self.memory_mib.saturating_sub(other.memory_mib),
        }
    }
}

#[derive(Clone)]
pub(super) struct Room<'w> {
    pub name: &'w Name,
    pub facts: &'w NodeFacts,
    pub usable_mib: u64,
    pub vcpus_max: u32,
    pub usage: Usage,
    /// Why the node can take no VM at all.
    pub closed: Option<Obstacle>,
    /// The node is being emptied. The VMs that are still here will leave it.
    pub leaving: bool,
    /// The node has just returned from a fence, may need one for its blocked VMs, or has a broken network. It is used only if there is no other.
    pub resting: bool,
}

/// Sorts the best node for a VM without rules and home first. The last part is the node's index.
pub(super) type Order = (bool, Reverse<u64>, u32, usize);

impl<'w> Room<'w> {
    pub fn of(world: &World, node: &'w Node) -> Self {
        Room {
            name: &node.meta.name,
            facts: &node.status.facts,
            usable_mib: usable_mib(node),
            vcpus_max: node.status.facts.cpus.saturating_mul(VCPUS_PER_CPU_MAX),
            usage: world.node_vms(&node.meta.name).map(|there| there.usage).unwrap_or_default(),
            closed: closed(world, node),
            leaving: node.spec.maintenance || node.status.leaving.is_some() || node.is_fenced(),
            resting: node.status.fence.is_some()
                || crate::hang::may_need_fence(world, node)
                || cuts_guests_off(world, node),
        }
    }

    pub fn free_mib(&self) -> u64 {
        self.usable_mib.saturating_sub(self.usage.memory_mib)
    }

    /// This much memory in per mille of the memory for VMs.
    pub fn load(&self, used_mib: u64) -> u64 {
        used_mib.saturating_mul(1000) / self.usable_mib.max(1)
    }

    pub fn order(&self, index: usize) -> Order {
        (self.resting, Reverse(self.free_mib()), self.usage.vms, index)
    }
}

/// Why the node can take no VM at all. `NotSchedulable` comes last, because it lets some VMs through.
fn closed(world: &World, node: &Node) -> Option<Obstacle> {
    let by_hand = node.spec.on_return == OnReturn::Manual;
    if let Some(fence) = node.status.fence.as_ref().filter(|fence| fence.denies_lease() || by_hand) {
        return Some(Obstacle::Fence(fence.phase));
    }
    if node.status.leaving.is_some() {
        return Some(Obstacle::ShutDown);
    }
    if !node.is_reachable() {
        return Some(Obstacle::Unreachable);
    }
    if node.spec.maintenance {
        return Some(Obstacle::Maintenance);
    }
    let problem = &node.status.facts.problem;
    if !problem.is_empty() {
        return Some(Obstacle::Problem(problem.clone()));
    }
    if is_losing_power(world, node) {
        return Some(Obstacle::ShutDown);
    }
    (!node.spec.schedulable).then_some(Obstacle::NotSchedulable)
}

fn is_losing_power(world: &World, node: &Node) -> bool {
    let mut tasks = world.running_node_tasks().filter(|task| task.subject.uid() == node.meta.uid);
    tasks.any(|task| task.kind.power().is_some_and(|change| change.cuts_power(task.stage)))
}

/// The memory of a node that VMs may use, in MiB.
pub fn usable_mib(node: &Node) -> u64 {
    let facts = &node.status.facts;
    facts.memory_mib.saturating_sub(super::reserve_mib(facts)).saturating_sub(facts.ceph.memory_mib)
}
