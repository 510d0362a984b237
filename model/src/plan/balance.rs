//! Finds better nodes for running VMs: first to satisfy affinity rules that are broken, then to even out the
//! memory use of the nodes.
//!
//! A plan contains all steps that are worthwhile. The next plan is therefore empty, and VMs do not move back
//! and forth.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::Table;
use super::drain::why_pinned;
use super::room::{Room, Usage};
use crate::claim;
use crate::name::Name;
use crate::time::Timestamp;
use crate::vm::{MigrationMethod, Vm};
use crate::world::World;

/// A VM moves only if its node is now fuller than the other node will be afterwards, by this much. In per
/// mille of the memory for VMs.
const BAND: u64 = 100;
/// Ends a plan in which rules send VMs around in a circle.
const STEPS_PER_VM_MAX: usize = 4;
/// A migration that fails may have slowed its guest down for minutes, and the next one would probably fail too.
const RETRY_SECONDS: u64 = 3600;

/// One step of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub vm: Name,
    pub from: Name,
    pub to: Name,
    pub gain: Gain,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gain {
    /// The number of rules that the VM breaks now and will not break afterwards.
    Rules { must: usize, should: usize },
    /// The memory use of the two nodes, now and afterwards, in per mille of the memory for VMs.
    Load { from: [u64; 2], to: [u64; 2] },
}

impl std::fmt::Display for Gain {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let percent = |per_mille: u64| format!("{}.{}", per_mille / 10, per_mille % 10);
        match self {
            Gain::Rules { must: 0, should } => write!(f, "satisfies more should rules (+{should})"),
            Gain::Rules { must, .. } => write!(f, "satisfies more must rules (+{must})"),
            Gain::Load { from: [a, b], to: [c, d] } => write!(
                f,
                "{} → {} % of memory where it is, {} → {} % where it goes",
                percent(*a),
                percent(*b),
                percent(*c),
                percent(*d)
            ),
        }
    }
}

/// Returns the worthwhile steps, in an order in which each is allowed. `tired`: VMs that must not be moved.
pub fn balance(world: &World, tired: &BTreeSet<Name>) -> Vec<Step> {
    let mut table = Table::of(world);
    // VMs that are moving count at their target.
    for task in world.running_moves() {
        if let Some((vm, to)) = world.vm_by_uid(task.subject.uid()).zip(task.kind.target()) {
            table.send(vm, to);
        }
    }
    let candidates = |room: &Room<'_>| {
        let rested = world.vms_placed_on(room.name).filter(|vm| !tired.contains(&vm.meta.name));
        rested.map(|vm| Candidate::new(vm, OnceCell::new())).collect()
    };
    let candidates = table.rooms.iter().map(candidates).collect();
    let mut plan = Balancing { world, table, candidates, steps: Vec::new() };
    loop {
        let before = plan.steps.len();
        if !world.rules.is_empty() {
            plan.repair_rules();
        }
        if plan.steps.len() == before {
            plan.level();
        }
        if plan.steps.len() == before || plan.steps.len() > STEPS_PER_VM_MAX * world.vms.len() {
            return plan.steps;
        }
    }
}

/// Whether automatic balancing has work. A VM whose move has failed a short while ago is no reason for it.
pub fn is_balance_due(world: &World, now: Timestamp) -> bool {
    let moves = world.failed_tasks().filter(|task| task.kind.target().is_some());
    let recent = moves.filter(|task| task.ended.is_some_and(|at| !at.is_older_than(RETRY_SECONDS, now)));
    let vms = recent.filter_map(|task| world.vm_by_uid(task.subject.uid()));
    let tired: BTreeSet<Name> = vms.map(|vm| vm.meta.name.clone()).collect();
    !balance(world, &tired).is_empty()
}

/// Whether balancing may move the VM.
pub fn may_move(world: &World, vm: &Vm) -> bool {
    // Copying disks costs more than a better balance is worth.
    is_settled(world, vm) && world.local_volumes(vm).next().is_none()
}

/// Whether the VM runs on a reachable node, and nothing else is being done with it.
pub(super) fn is_settled(world: &World, vm: &Vm) -> bool {
    let heard = vm.runs_on().and_then(|node| world.nodes.get(node)).is_some_and(|node| node.is_reachable());
    let runs = vm.current_observation().is_some_and(|o| o.phase == crate::vm::ObservedPhase::Running);
    let is_free = || claim::is_free(world, &claim::of_migration(world, vm, vm.spec.migration_method));
    heard && runs && vm.should_run() && why_pinned(world, vm).is_none() && is_free()
}

/// [`may_move`] is costly, so it is asked only for a VM whose move would be worthwhile, and once.
#[derive(Clone)]
struct Candidate<'w> {
    vm: &'w Vm,
    /// Each step reads this of all VMs of a node, so it is here and not behind `vm`.
    memory_mib: u64,
    may_move: OnceCell<bool>,
}

impl<'w> Candidate<'w> {
    fn new(vm: &'w Vm, may_move: OnceCell<bool>) -> Self {
        Candidate { vm, memory_mib: Usage::of(vm).memory_mib, may_move }
    }

    fn may_move(&self, world: &World) -> bool {
        *self.may_move.get_or_init(|| may_move(world, self.vm))
    }
}

/// Nodes are indexes into the table.
struct Balancing<'w> {
    world: &'w World,
    table: Table<'w>,
    /// By node.
    candidates: Vec<Vec<Candidate<'w>>>,
    steps: Vec<Step>,
}

impl<'w> Balancing<'w> {
    fn add(&mut self, vm: &'w Vm, from: usize, to: usize, gain: Gain) {
        self.candidates[from].retain(|other| !std::ptr::eq(other.vm, vm));
        self.candidates[to].push(Candidate::new(vm, OnceCell::from(true)));
        let (from, to) = (self.table.rooms[from].name.clone(), self.table.rooms[to].name.clone());
        self.table.send(vm, &to);
        self.steps.push(Step { vm: vm.meta.name.clone(), from, to, gain });
    }

    /// The nodes to which running VMs may be moved. Nodes that have just returned from a fence are left out.
    fn targets(&self) -> impl Iterator<Item = usize> {
        let rooms = self.table.rooms.iter().enumerate();
        rooms.filter(|(_, room)| room.closed.is_none() && !room.resting).map(|(index, _)| index)
    }

    /// Whether the VM's processor speaks against the node. A doubt counts once a move there has failed.
    fn is_unsuitable(&self, vm: &Vm, to: usize) -> bool {
        let target = Some(self.table.rooms[to].name);
        let has_failed = || self.world.failed_tasks_of(vm.uid()).any(|task| task.kind.target() == target);
        self.table.changes_cpu_vendor(vm, to) || self.table.may_lack_cpu(vm, to) && has_failed()
    }

    /// Moves each VM that breaks rules to a node where it breaks fewer.
    fn repair_rules(&mut self) {
        let by_node = self.candidates.iter().enumerate();
        let mut all: Vec<_> =
            by_node.flat_map(|(from, there)| there.iter().map(move |one| (one.clone(), from))).collect();
        all.sort_by_key(|(candidate, _)| &candidate.vm.meta.name);
        for (candidate, from) in all {
            let vm = candidate.vm;
            let (table, guest) = (&self.table, self.table.guest(vm));
            let now = table.broken(&guest, from);
            if now == (0, 0) || !candidate.may_move(self.world) {
                continue;
            }
            // Must rules that the VM breaks now may stay broken for a while, but it may not break others.
            let suitable = self.targets().filter(|to| *to != from && !self.is_unsuitable(vm, *to));
            let possible = suitable.filter(|to| table.obstacle_in(&guest, *to).is_none());
            let best =
                possible.map(|to| (table.broken(&guest, to), Reverse(table.rooms[to].free_mib()), to)).min();
            if let Some((then, _, to)) = best.filter(|(then, ..)| *then < now) {
                self.add(
                    vm,
                    from,
                    to,
                    Gain::Rules { must: now.0 - then.0, should: now.1.saturating_sub(then.1) },
                );
            }
        }
    }

    /// Moves VMs from the fullest node to the emptiest that can take one. A node without such a move is not looked at again.
    fn level(&mut self) {
        let rooms = &self.table.rooms;
        let mut sources: Vec<usize> = (0..rooms.len()).filter(|at| rooms[*at].closed.is_none()).collect();
        let mut targets: Vec<usize> = self.targets().collect();
        let mut loads: Vec<u64> = rooms.iter().map(|room| room.load(room.usage.memory_mib)).collect();
        while let Some(from) = sources.iter().copied().max_by_key(|at| (loads[*at], Reverse(*at))) {
            targets.sort_by_key(|at| (loads[*at], *at));
            let mut emptier = targets.iter().copied().take_while(|to| loads[*to] + BAND <= loads[from]);
            let Some((to, (vm, gain))) = emptier.find_map(|to| Some((to, self.best_move(from, to)?))) else {
                sources.retain(|other| *other != from);
                continue;
            };
            self.add(vm, from, to, gain);
            for at in [from, to] {
                loads[at] = self.table.rooms[at].load(self.table.rooms[at].usage.memory_mib);
            }
        }
    }

    /// The VM that evens out the two nodes most, and breaks no more rules than before. VMs on their home node, and VMs that are
    /// away from it temporarily, are not moved, because users have placed them there.
    fn best_move(&self, from: usize, to: usize) -> Option<(&'w Vm, Gain)> {
        let table = &self.table;
        let mut best: Option<(u64, &Vm, Gain)> = None;
        for candidate in &self.candidates[from] {
            let worth = worth(candidate.memory_mib, &table.rooms[from], &table.rooms[to]);
            let Some((lowered, gain)) =
                worth.filter(|(lowered, _)| best.as_ref().is_none_or(|best| *lowered > best.0))
            else {
                continue;
            };
            let vm = candidate.vm;
            if vm.spec.home.as_ref() == Some(table.rooms[from].name) || vm.migrated_from.is_some() {
                continue;
            }
            // An even load is not worth the restart of a guest.
            if vm.spec.migration_method == MigrationMethod::Shutdown {
                continue;
            }
            if !candidate.may_move(self.world) {
                continue;
            }
            let guest = table.guest(vm);
            if !self.is_unsuitable(vm, to)
                && table.obstacle_in(&guest, to).is_none()
                && table.broken(&guest, to) <= table.broken(&guest, from)
            {
                best = Some((lowered, vm, gain));
            }
        }
        best.map(|(_, vm, gain)| (vm, gain))
    }
}

/// How much lower the memory use of the fuller of the two nodes will be. None: the step is not worthwhile. Each step makes the
/// fuller node less full, and the other one less full than the first was before. Therefore the steps come to an end.
fn worth(takes: u64, from: &Room<'_>, to: &Room<'_>) -> Option<(u64, Gain)> {
    let from_used = from.usage.memory_mib;
    let to_used = to.usage.memory_mib;
    let from = [from.load(from_used), from.load(from_used.saturating_sub(takes))];
    let to = [to.load(to_used), to.load(to_used + takes)];
    let lowered = from[0].checked_sub(from[1].max(to[1]))?;
    (lowered > 0 && to[1] + BAND <= from[0]).then_some((lowered, Gain::Load { from, to }))
}
