//! The planner's table of the resources on each node. It is made from the world's sums, and then updated with each VM
//! that the plan places.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::room::{Order, Room, Usage};
use super::rules::{About, Rules};
use super::{NoPlace, Obstacle};
use crate::name::{Name, Uid};
use crate::node::NodeFacts;
use crate::pool::HoldBack;
use crate::storage::Pools;
use crate::vm::{MigrationMethod, Vm};
use crate::world::World;
use crate::{cpu, machine};

/// The free resources of all nodes. Creating it takes one pass over the nodes.
#[derive(Clone)]
pub struct Table<'w> {
    /// Sorted by name.
    pub(super) rooms: Vec<Room<'w>>,
    /// The nodes that take VMs.
    open: BTreeSet<Order>,
    rules: Rules<'w>,
    pools: Pools<'w>,
    /// VMs that the plan has placed, with the index of their new node. They count there, and no longer on
    /// their old node.
    sent: BTreeMap<Uid, usize>,
    /// What keeps a VM only for now is no obstacle.
    pub(super) is_patient: bool,
    /// For each VM, the targets of its moves that have failed while its node was being emptied.
    pub(super) failed_targets: BTreeMap<Uid, Vec<&'w Name>>,
    /// Running VMs get a cold start, not a live migration.
    is_recovery: bool,
}

/// A VM, with what is looked up once for all nodes.
pub(super) struct Guest<'v, 'w> {
    vm: &'v Vm,
    about: About<'w>,
    /// The nodes on which it counts.
    seats: [Option<usize>; 2],
    /// The resources of the VMs that would be placed together with it.
    more: Usage,
}

/// The node with the largest value is the best.
type Rank = (bool, Reverse<Drawbacks>, bool, u64, Reverse<u32>, Reverse<usize>);

/// What speaks against a node for one VM, the gravest first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    has_refused: bool,
    changes_cpu_vendor: bool,
    failed_moves: usize,
    may_lack_cpu: bool,
    broken_should_rules: usize,
}

impl<'w> Table<'w> {
    pub fn of(world: &'w World) -> Self {
        let rooms: Vec<Room<'w>> = world.nodes.values().map(|node| Room::of(world, node)).collect();
        let open = rooms.iter().enumerate().filter(|(_, room)| room.closed.is_none());
        let open = open.map(|(index, room)| room.order(index)).collect();
        Table {
            rooms,
            open,
            rules: Rules::of(world),
            pools: Pools::of(world),
            sent: BTreeMap::new(),
            is_patient: false,
            failed_targets: BTreeMap::new(),
            is_recovery: false,
        }
    }

    /// The same table, except that these nodes can take no VMs.
    #[must_use]
    pub fn without<'n>(mut self, leaving: impl IntoIterator<Item = &'n Name>) -> Self {
        for node in leaving {
            if let Some(index) = self.room(node) {
                let room = &mut self.rooms[index];
                self.open.remove(&room.order(index));
                (room.closed, room.leaving) = (Some(Obstacle::Leaving), true);
            }
        }
        self
    }

    /// The table on which the VMs of `node` would be recovered.
    pub(super) fn after_death_of(&self, node: &Name) -> Self {
        Table { is_recovery: true, ..self.clone() }.without([node])
    }

    /// Why `vm` can't run on `node`. If the VM already runs there, its own resources count as free.
    pub fn obstacle(&self, vm: &Vm, node: &Name) -> Option<Obstacle> {
        match self.room(node) {
            Some(room) => self.obstacle_in(&self.guest(vm), room),
            None => Some(Obstacle::Unknown),
        }
    }

    /// The best node for `vm`. The criteria are, in this order: it has not just returned from a fence; it has
    /// the least `Drawbacks`; it is the VM's home; it has the most free memory; it has the fewest VMs; its name.
    /// `except`: a node that must not be chosen.
    pub fn choose(&self, vm: &Vm, except: Option<&Name>) -> Result<Name, NoPlace> {
        self.choose_for(&[vm], except)
    }

    /// The best node for several VMs that must run together. The first VM decides which node is best.
    pub fn choose_for(&self, vms: &[&Vm], except: Option<&Name>) -> Result<Name, NoPlace> {
        let all = vms.iter().map(|vm| Usage::of(vm)).fold(Usage::default(), Usage::plus);
        let guests: Vec<Guest<'_, 'w>> =
            vms.iter().map(|vm| Guest { more: all.minus(Usage::of(vm)), ..self.guest(vm) }).collect();
        let Some(first) = guests.first() else { return Err(NoPlace::default()) };
        let except = except.and_then(|node| self.room(node));
        let obstacle = |room: usize| guests.iter().find_map(|guest| self.obstacle_in(guest, room));
        let ranked =
            |room: usize| (Some(room) != except && obstacle(room).is_none()).then(|| self.rank(first, room));
        // Only these nodes can be better for this VM than their place in the order says.
        let home = first.vm.spec.home.as_ref().and_then(|home| self.room(home));
        let mut best = first.seats.into_iter().chain([home]).flatten().filter_map(ranked).max();
        for rank in self.open.iter().filter_map(|(.., room)| ranked(*room)) {
            best = best.max(Some(rank));
            if rank.1 == Reverse(Drawbacks::default()) {
                break;
            }
        }
        if let Some((.., Reverse(room))) = best {
            return Ok(self.rooms[room].name.clone());
        }
        let others = self.rooms.iter().enumerate().filter(|(index, _)| Some(*index) != except);
        Err(NoPlace {
            reasons: others.filter_map(|(at, room)| Some((room.name.clone(), obstacle(at)?))).collect(),
        })
    }

    /// Counts `vm` on `node`, and no longer on its old node.
    pub fn send(&mut self, vm: &Vm, node: &Name) {
        let Some(to) = self.room(node) else { return };
        let from = self.seats(vm);
        self.vacate(vm);
        self.count(to, vm, Usage::plus);
        self.rules.reseat(vm, from.map(|room| Some(self.rooms[room?].name)), node);
        self.sent.insert(vm.meta.uid, to);
    }

    /// No longer counts the resources of `vm`.
    pub(super) fn vacate(&mut self, vm: &Vm) {
        for room in self.seats(vm).into_iter().flatten() {
            self.count(room, vm, Usage::minus);
        }
    }

    /// The resources that are in use on a node now.
    pub fn usage(&self, node: &Name) -> Usage {
        self.room(node).map_or_else(Usage::default, |room| self.rooms[room].usage)
    }

    /// The nodes that take VMs and have every pool, the best one first.
    pub(super) fn complete_rooms(&self) -> impl Iterator<Item = &Room<'w>> {
        self.open.iter().map(|(.., room)| &self.rooms[*room]).filter(|room| self.pools.has_all(room.name))
    }

    /// The names of the `Must` rules that keep `vm` together with others.
    pub(super) fn bonds(&self, vm: &Vm) -> Vec<&'w Name> {
        self.rules.bonds(vm)
    }

    /// Whether `vm` must run together with a VM on a node that is not being emptied.
    pub(super) fn must_follow(&self, vm: &Vm) -> bool {
        self.rules.about(vm).is_bound(|node| self.is_left(node))
    }

    pub(super) fn guest<'v>(&self, vm: &'v Vm) -> Guest<'v, 'w> {
        Guest { vm, about: self.rules.about(vm), seats: self.seats(vm), more: Usage::default() }
    }

    /// How many `Must` and how many `Should` rules the VM breaks, or would break, on a node.
    pub(super) fn broken(&self, guest: &Guest<'_, 'w>, room: usize) -> (usize, usize) {
        guest.about.broken(guest.vm, self.rooms[room].name, |node| self.is_left(node))
    }

    pub(super) fn obstacle_in(&self, guest: &Guest<'_, 'w>, room: usize) -> Option<Obstacle> {
        let (vm, there) = (guest.vm, &self.rooms[room]);
        if !vm.spec.node_limit.is_empty() && !vm.spec.node_limit.contains(there.name) {
            return Some(Obstacle::NotInLimit);
        }
        match &there.closed {
            Some(Obstacle::NotSchedulable) if self.pools.ties(vm, there.name) => {}
            Some(closed) => return Some(closed.clone()),
            None => {}
        }
        if machine::lacks(&there.facts.machines, &vm.machine_type) {
            return Some(Obstacle::Machine(vm.machine_type.clone()));
        }
        // A guest that is released ends first, such as a blocked one.
        if cpu::is_passthrough(&vm.spec)
            && !vm.release
            && self.live_source(vm).is_some_and(|source| cpu::is_lesser(there.facts, source))
        {
            return Some(Obstacle::Processor);
        }
        if let Some(network) =
            vm.spec.host_networks().find(|network| there.facts.missing_bridges.contains(network))
        {
            return Some(Obstacle::Bridge(network));
        }
        match self.pools.hold_back(vm, there.name) {
            Some(HoldBack::ForNow(_)) if self.is_patient => {}
            Some(HoldBack::ForNow(why) | HoldBack::ForGood(why)) => return Some(Obstacle::LocalVolume(why)),
            Some(HoldBack::IoThread(volume)) => return Some(Obstacle::IoThread(volume)),
            None => {}
        }
        if let Some((pool, why)) = self.pools.lack_of(vm, there.name) {
            return Some(Obstacle::Pool { pool, why });
        }
        if let Some(broken) = guest.about.obstacle(vm, there.name, |node| self.is_left(node)) {
            return Some(broken);
        }
        let (usage, needed) = (self.usage_without(guest, room), Usage::of(vm).plus(guest.more));
        if usage.memory_mib + needed.memory_mib > there.usable_mib {
            let free_mib = there.usable_mib.saturating_sub(usage.memory_mib);
            return Some(Obstacle::Memory { free_mib, needed_mib: needed.memory_mib });
        }
        if usage.vcpus + needed.vcpus > there.vcpus_max {
            return Some(Obstacle::Vcpus { placed: usage.vcpus, most: there.vcpus_max });
        }
        None
    }

    /// The memory and the vCPUs that a node lacks for `vm`.
    pub(super) fn missing(&self, vm: &Vm, node: usize) -> Usage {
        let there = &self.rooms[node];
        let needed = self.usage_without(&self.guest(vm), node).plus(Usage::of(vm));
        needed.minus(Usage { vms: needed.vms, vcpus: there.vcpus_max, memory_mib: there.usable_mib })
    }

    /// Whether the VM would migrate live between Intel and AMD. Such a migration succeeds, and the guest may crash later.
    pub(super) fn changes_cpu_vendor(&self, vm: &Vm, room: usize) -> bool {
        self.live_source(vm).is_some_and(|source| cpu::vendors_differ(source, self.rooms[room].facts))
    }

    pub(super) fn may_lack_cpu(&self, vm: &Vm, room: usize) -> bool {
        cpu::may_lack(vm, self.live_source(vm), self.rooms[room].facts)
    }

    /// The host that the VM would leave live. None: it would get a cold start.
    fn live_source(&self, vm: &Vm) -> Option<&'w NodeFacts> {
        let is_live =
            !self.is_recovery && vm.has_guest() && vm.spec.migration_method == MigrationMethod::Live;
        let source = self.room(vm.runs_on().filter(|_| is_live)?)?;
        Some(self.rooms[source].facts)
    }

    pub(super) fn room(&self, node: &Name) -> Option<usize> {
        self.rooms.binary_search_by(|room| room.name.cmp(node)).ok()
    }

    fn count(&mut self, index: usize, vm: &Vm, sum: fn(Usage, Usage) -> Usage) {
        let room = &mut self.rooms[index];
        let is_open = self.open.remove(&room.order(index));
        room.usage = sum(room.usage, Usage::of(vm));
        self.open.extend(is_open.then(|| room.order(index)));
    }

    fn rank(&self, guest: &Guest<'_, 'w>, room: usize) -> Rank {
        let there = &self.rooms[room];
        let usage = self.usage_without(guest, room);
        let vm = guest.vm;
        let failed_targets = self.failed_targets.get(&vm.uid()).into_iter().flatten();
        let drawbacks = Drawbacks {
            has_refused: vm.refused_by.contains(there.name),
            changes_cpu_vendor: self.changes_cpu_vendor(vm, room),
            failed_moves: failed_targets.filter(|target| **target == there.name).count(),
            may_lack_cpu: self.may_lack_cpu(vm, room),
            broken_should_rules: self.broken(guest, room).1,
        };
        let home = vm.spec.home.as_ref() == Some(there.name);
        let free = there.usable_mib.saturating_sub(usage.memory_mib);
        (!there.resting, Reverse(drawbacks), home, free, Reverse(usage.vms), Reverse(room))
    }

    fn is_left(&self, node: &Name) -> bool {
        self.room(node).is_none_or(|room| self.rooms[room].leaving)
    }

    fn usage_without(&self, guest: &Guest<'_, 'w>, room: usize) -> Usage {
        let usage = self.rooms[room].usage;
        if guest.seats.contains(&Some(room)) { usage.minus(Usage::of(guest.vm)) } else { usage }
    }

    /// The node where the plan has placed the VM, or else [`Vm::seats`].
    fn seats(&self, vm: &Vm) -> [Option<usize>; 2] {
        match self.sent.get(&vm.meta.uid) {
            Some(room) => [Some(*room), None],
            None => vm.seats().map(|node| self.room(node?)),
        }
    }

    /// What [`Table::choose`] must return, from a look at every node.
    #[cfg(test)]
    pub(super) fn best_of_all(&self, vm: &Vm) -> Option<Name> {
        let guest = self.guest(vm);
        let possible = (0..self.rooms.len()).filter(|room| self.obstacle_in(&guest, *room).is_none());
        possible.max_by_key(|room| self.rank(&guest, *room)).map(|room| self.rooms[room].name.clone())
    }
}
