//! The planner's table of the resources on each node. It is calculated once, and then updated with each VM
//! that the plan places.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use super::rules::Rules;
use super::{HOST_RESERVE_MIB, NoPlace, Obstacle, VCPUS_PER_CPU_MAX};
use crate::fence::OnReturn;
use crate::machine;
use crate::name::{Name, Uid};
use crate::node::Node;
use crate::storage::Pools;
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
    fn add(&mut self, vm: &Vm) {
        self.vms += 1;
        self.vcpus += vm.spec.vcpus;
        self.memory_mib += super::needed_mib(&vm.spec);
    }

    fn take(&mut self, vm: &Vm) {
        self.vms = self.vms.saturating_sub(1);
        self.vcpus = self.vcpus.saturating_sub(vm.spec.vcpus);
        self.memory_mib = self.memory_mib.saturating_sub(super::needed_mib(&vm.spec));
    }
}

/// A node in the table.
#[derive(Clone)]
struct Room<'w> {
    name: &'w Name,
    usable_mib: u64,
    vcpus_max: u32,
    usage: Usage,
    /// Why the node can take no VM at all.
    closed: Option<Obstacle>,
    /// The node is being emptied. The VMs that are still here will leave it.
    leaving: bool,
    /// The machine types that it supports. Empty: not reported.
    machines: &'w BTreeSet<String>,
    /// The node has just returned from a fence, and may fail again. It is used only if there is no other.
    resting: bool,
}

/// The free resources of all nodes. Created once for a plan, in one pass over the VMs.
#[derive(Clone)]
pub struct Table<'w> {
    /// Sorted by name.
    rooms: Vec<Room<'w>>,
    rules: Rules<'w>,
    pools: Pools<'w>,
    /// VMs that the plan has placed, with the index of their new node. They count there, and no longer on
    /// their old node.
    sent: HashMap<Uid, usize>,
}

impl<'w> Table<'w> {
    pub fn of(world: &'w World) -> Self {
        Table::without(world, &BTreeSet::new())
    }

    /// A table in which the nodes `leaving` can take no VMs.
    pub fn without(world: &'w World, leaving: &BTreeSet<Name>) -> Self {
        let room = |(name, node): (&'w Name, &'w std::sync::Arc<Node>)| {
            let emptied = leaving.contains(name);
            let closed = if emptied { Some(Obstacle::Leaving) } else { closed(node) };
            let leaving =
                emptied || node.spec.maintenance || node.status.leaving.is_some() || node.is_fenced();
            let vcpus_max = node.status.facts.cpus.saturating_mul(VCPUS_PER_CPU_MAX);
            let usage = Usage::default();
            let machines = &node.status.facts.machines;
            let resting = node.status.fence.is_some();
            Room { name, usable_mib: usable_mib(node), vcpus_max, usage, closed, leaving, machines, resting }
        };
        let rooms = world.nodes.iter().map(room).collect();
        let mut table =
            Table { rooms, rules: Rules::of(world), pools: Pools::of(world), sent: HashMap::new() };
        for vm in world.vms.values() {
            for room in table.seats(vm).into_iter().flatten() {
                table.seat(vm, room);
            }
        }
        table
    }

    /// The same table, except that the node `leaving` can take no VMs either.
    #[must_use]
    pub fn without_more(&self, leaving: &Name) -> Self {
        let mut table = self.clone();
        if let Some(room) = self.room(leaving) {
            table.rooms[room].closed = Some(Obstacle::Leaving);
            table.rooms[room].leaving = true;
        }
        table
    }

    /// Why `vm` can't run on `node`. If the VM already runs there, its own resources count as free.
    pub fn obstacle(&self, vm: &Vm, node: &Name) -> Option<Obstacle> {
        match self.room(node) {
            Some(room) => self.obstacle_in(vm, &self.rules.about(vm), room, Usage::default()),
            None => Some(Obstacle::Unknown),
        }
    }

    /// The best node for `vm`. The criteria are, in this order: it has not just returned from a fence; the VM
    /// breaks the fewest `Should` rules there; it is the VM's home; it has the most free memory; it has the
    /// fewest VMs; its name. `except`: a node that must not be chosen.
    pub fn choose(&self, vm: &Vm, except: Option<&Name>) -> Result<Name, NoPlace> {
        self.choose_for(&[vm], except)
    }

    /// The best node for several VMs that must run together. The first VM decides which node is best.
    pub fn choose_for(&self, vms: &[&Vm], except: Option<&Name>) -> Result<Name, NoPlace> {
        let abouts: Vec<BTreeSet<usize>> = vms.iter().map(|vm| self.rules.about(vm)).collect();
        let others: Vec<Usage> = vms
            .iter()
            .map(|vm| {
                let mut usage = Usage::default();
                vms.iter().filter(|other| other.meta.uid != vm.meta.uid).for_each(|other| usage.add(other));
                usage
            })
            .collect();
        let mut best = None;
        let mut none = NoPlace::default();
        for (index, room) in self.rooms.iter().enumerate().filter(|(_, room)| Some(room.name) != except) {
            let each = vms.iter().zip(&abouts).zip(&others);
            let mut obstacles =
                each.filter_map(|((vm, about), others)| self.obstacle_in(vm, about, index, *others));
            if let Some(obstacle) = obstacles.next() {
                // The reasons are needed only if no node can take the VMs.
                if best.is_none() {
                    none.reasons.push((room.name.clone(), obstacle));
                }
                continue;
            }
            let (Some(vm), Some(about)) = (vms.first(), abouts.first()) else { continue };
            let rank = self.rank(vm, about, index);
            if best.as_ref().is_none_or(|(best, _)| rank > *best) {
                best = Some((rank, room.name));
            }
        }
        best.map(|(_, name)| name.clone()).ok_or(none)
    }

    /// Counts `vm` on `node`, and no longer on its old node.
    pub fn send(&mut self, vm: &Vm, node: &Name) {
        let Some(to) = self.room(node) else { return };
        for from in self.seats(vm).into_iter().flatten() {
            self.rooms[from].usage.take(vm);
            self.rules.unseat(vm, from);
        }
        self.seat(vm, to);
        self.sent.insert(vm.meta.uid, to);
    }

    /// The resources that are in use on a node now.
    pub fn usage(&self, node: &Name) -> Usage {
        self.room(node).map_or_else(Usage::default, |room| self.rooms[room].usage)
    }

    /// The nodes to which running VMs may be moved, sorted by name. Nodes that have just returned from a
    /// fence are left out.
    pub(super) fn steady_nodes(&self) -> impl Iterator<Item = &'w Name> + use<'_, 'w> {
        self.rooms.iter().filter(|room| !room.resting).map(|room| room.name)
    }

    /// The memory on a node that is in use, and the memory that VMs may use in total, in MiB.
    pub(super) fn memory_of(&self, node: &Name) -> (u64, u64) {
        self.room(node)
            .map_or((0, 0), |room| (self.rooms[room].usage.memory_mib, self.rooms[room].usable_mib))
    }

    /// The free memory of a node in MiB.
    pub(super) fn free_mib(&self, node: &Name) -> u64 {
        let (used, usable) = self.memory_of(node);
        usable.saturating_sub(used)
    }

    /// Whether the node can take VMs at all.
    pub(super) fn is_open(&self, node: &Name) -> bool {
        self.room(node).is_some_and(|room| self.rooms[room].closed.is_none())
    }

    /// How many `Must` and how many `Should` rules `vm` breaks, or would break, on `node`.
    pub(super) fn broken(&self, vm: &Vm, node: &Name) -> (usize, usize) {
        let Some(room) = self.room(node) else { return (0, 0) };
        let left = |room: usize| self.rooms[room].leaving;
        self.rules.broken(&self.rules.about(vm), vm, (room, node), left)
    }

    /// The `Must` rules that keep `vm` together with others, as indexes into the world's rules.
    pub(super) fn bonds(&self, vm: &Vm) -> BTreeSet<usize> {
        self.rules.bonds(vm).collect()
    }

    fn seat(&mut self, vm: &Vm, room: usize) {
        self.rooms[room].usage.add(vm);
        self.rules.seat(vm, room);
    }

    /// Rates a node for a VM. The node with the largest value is the best.
    fn rank(
        &self,
        vm: &Vm,
        about: &BTreeSet<usize>,
        room: usize,
    ) -> (bool, Reverse<usize>, bool, u64, Reverse<u32>, Reverse<usize>) {
        let there = &self.rooms[room];
        let usage = self.usage_without(vm, room);
        let left = |room: usize| self.rooms[room].leaving;
        let (_, broken) = self.rules.broken(about, vm, (room, there.name), left);
        let home = vm.spec.home.as_ref() == Some(there.name);
        let free = there.usable_mib.saturating_sub(usage.memory_mib);
        (!there.resting, Reverse(broken), home, free, Reverse(usage.vms), Reverse(room))
    }

    /// `more`: the resources of the VMs that would be placed there together with `vm`.
    fn obstacle_in(&self, vm: &Vm, about: &BTreeSet<usize>, room: usize, more: Usage) -> Option<Obstacle> {
        let there = &self.rooms[room];
        if !vm.spec.node_limit.is_empty() && !vm.spec.node_limit.contains(there.name) {
            return Some(Obstacle::NotInLimit);
        }
        if let Some(closed) = &there.closed {
            return Some(closed.clone());
        }
        if machine::lacks(there.machines, &vm.machine_type) {
            return Some(Obstacle::Machine(vm.machine_type.clone()));
        }
        if let Some(why) = self.pools.hold_back(vm, there.name) {
            return Some(Obstacle::LocalVolume(why));
        }
        if let Some((pool, why)) = self.pools.lack_of(vm, there.name) {
            return Some(Obstacle::Pool { pool, why });
        }
        let left = |room: usize| self.rooms[room].leaving;
        if let Some(broken) = self.rules.obstacle(about, vm, (room, there.name), left) {
            return Some(broken);
        }
        let usage = self.usage_without(vm, room);
        let needed_mib = super::needed_mib(&vm.spec) + more.memory_mib;
        if usage.memory_mib + needed_mib > there.usable_mib {
            let free_mib = there.usable_mib.saturating_sub(usage.memory_mib);
            return Some(Obstacle::Memory { free_mib, needed_mib });
        }
        if usage.vcpus + vm.spec.vcpus + more.vcpus > there.vcpus_max {
            return Some(Obstacle::Vcpus { placed: usage.vcpus, most: there.vcpus_max });
        }
        None
    }

    fn usage_without(&self, vm: &Vm, room: usize) -> Usage {
        let mut usage = self.rooms[room].usage;
        if self.seats(vm).contains(&Some(room)) {
            usage.take(vm);
        }
        usage
    }

    /// The nodes on which the VM counts: the one where the plan has placed it, or else the one where it runs
    /// or may run, and the target of its migration.
    fn seats(&self, vm: &Vm) -> [Option<usize>; 2] {
        if let Some(room) = self.sent.get(&vm.meta.uid) {
            return [Some(*room), None];
        }
        let here = vm.runs_on().and_then(|node| self.room(node));
        let coming = vm.migration.as_ref().and_then(|migration| self.room(&migration.to));
        [here, coming.filter(|_| coming != here)]
    }

    fn room(&self, node: &Name) -> Option<usize> {
        self.rooms.binary_search_by(|room| room.name.cmp(node)).ok()
    }
}

/// Why the node can take no VM at all.
fn closed(node: &Node) -> Option<Obstacle> {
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
    if !node.spec.schedulable {
        return Some(Obstacle::NotSchedulable);
    }
    let problem = &node.status.facts.problem;
    if problem.is_empty() { None } else { Some(Obstacle::Problem(problem.clone())) }
}

/// The memory of a node that VMs may use, in MiB.
pub fn usable_mib(node: &Node) -> u64 {
    let facts = &node.status.facts;
    let reserved = facts.reserved_memory_mib.unwrap_or(HOST_RESERVE_MIB);
    facts.memory_mib.saturating_sub(reserved).saturating_sub(facts.ceph.memory_mib)
}
