//! Limits for tasks that move many VMs: how many moves may run at the same time, and how soon a failed one is
//! repeated.

use std::collections::{BTreeMap, BTreeSet};

use crate::name::Name;
use crate::task::Task;
use crate::time::Timestamp;
use crate::vm::Vm;
use crate::world::World;
use crate::written::counted;

/// Seconds to wait before a VM that could not be moved is tried again. The time doubles after each failure.
const RETRY_SECONDS_FIRST: u64 = 10;
const RETRY_SECONDS_MAX: u64 = 300;

/// Failed moves of a VM since a task began.
pub(super) struct Tries {
    failed: usize,
    last: u64,
    why: String,
}

impl Tries {
    pub fn of(world: &World, vm: &Vm, since: &Task) -> Self {
        let mut tries = Tries { failed: 0, last: 0, why: String::new() };
        for task in world.failed_tasks_of(vm.uid()).filter(|task| is_move_since(task, since)) {
            tries.failed += 1;
            let ended = task.ended.map_or(0, |at| at.0);
            if ended >= tries.last {
                tries.last = ended;
                tries.why.clone_from(&task.message);
            }
        }
        tries
    }

    pub fn failed(&self) -> usize {
        self.failed
    }

    /// Why the last move failed.
    pub fn why(&self) -> &str {
        &self.why
    }

    /// Why the VM is not tried again yet. None: it may be tried now.
    pub fn rest(&self, now_ms: u64) -> Option<String> {
        if self.failed == 0 {
            return None;
        }
        let doubled = RETRY_SECONDS_FIRST.saturating_mul(1 << (self.failed - 1).min(10));
        let is_by_another_clock = self.last > now_ms;
        let has_rested = is_by_another_clock
            || Timestamp(self.last).is_older_than(doubled.min(RETRY_SECONDS_MAX), Timestamp(now_ms));
        (!has_rested).then(|| format!("{} to move it failed: {}", counted(self.failed, "attempt"), self.why))
    }
}

fn is_move_since(task: &Task, since: &Task) -> bool {
    task.kind.target().is_some() && task.started >= since.started
}

/// VMs with a failed move since a task began.
pub(super) fn failed_since(world: &World, since: &Task) -> BTreeSet<Name> {
    let failed = world.failed_tasks().filter(|task| is_move_since(task, since));
    failed.filter_map(|task| world.vm_by_uid(task.subject.uid())).map(|vm| vm.meta.name.clone()).collect()
}

/// Counts the moves in progress at each node, and limits how many may leave and how many may arrive there.
pub(super) struct Slots {
    most: u32,
    leaving: BTreeMap<Name, u32>,
    coming: BTreeMap<Name, u32>,
}

impl Slots {
    pub fn of(world: &World) -> Self {
        let most = world.settings().migrations_per_node;
        let mut slots = Slots { most, leaving: BTreeMap::new(), coming: BTreeMap::new() };
        for task in world.running_moves() {
            let from = world.vm_by_uid(task.subject.uid()).and_then(|vm| vm.placement.as_ref());
            if let Some((from, to)) = from.zip(task.kind.target()) {
                slots.take(&from.node, to);
            }
        }
        slots
    }

    pub fn from(&self, node: &Name) -> u32 {
        self.leaving.get(node).copied().unwrap_or(0)
    }

    pub fn free(&self, from: &Name, to: &Name) -> bool {
        self.from(from) < self.most && self.coming.get(to).copied().unwrap_or(0) < self.most
    }

    pub fn take(&mut self, from: &Name, to: &Name) {
        *self.leaving.entry(from.clone()).or_default() += 1;
        *self.coming.entry(to.clone()).or_default() += 1;
    }
}
