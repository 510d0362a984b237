//! Collects violations of the rules. The checks continue after a violation, because one defect is often visible in
//! several places, and all of them help to find the cause.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use pvc_model::{Changes, World};

use crate::trace::Trace;

/// Maximum number of stored violations.
const KEPT_MAX: usize = 20;

/// The rules that must always hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// A guest runs on at most one host, and a disk is written by at most one host.
    OneWriter,
    /// At most one host with a lease has the primary's address, and a host that loses its lease removes it.
    OneHolder,
    /// A daemon without a lease starts no guest.
    LeaseToStart,
    /// The leader does not declare a node unreachable that still has its lease.
    GraceOutlastsLease,
    /// No BMC cuts the power of a node that has a lease, except once for a user's request.
    NoFalseFence,
    /// No host is powered off for a pause below the fence delay.
    PausesAreSpared,
    /// If a VM that should run has not run, written or been reached for a minute, a critical fault says so.
    OutagesAreReported,
    /// No decision causes what `World::check` forbids.
    WorldIsConsistent,
    /// A guest finds its last write on each disk, unless a user has rolled the disk back or restored it.
    WritesSurvive,
    /// A snapshot or a backup has the content of one moment. A clone, an import, a rollback or a restore has that of its source.
    CopiesAreFaithful,
    /// VMs and tasks don't wait for a dead host, unless it has their disks.
    OutlivesAHost,
    /// No host gets an order of an upgrade or a change of layouts while a host carries one out.
    OneHostAtATime,
    /// An upgrade, a change of layouts or a power-off without force ends no guest.
    GuestsAreSpared,
    /// After a task has succeeded, the hosts, OSDs, images and VMs are as it says.
    SuccessIsTrue,
    /// Each term has at most one leader.
    OneLeader,
    /// All coordinators show the same objects at the same revision, and revisions only increase.
    SameHistory,
    /// Acknowledged changes are permanent, and reads show them.
    NothingLost,
    /// A request takes effect only once.
    NothingTwice,
    /// A request that was answered with "nothing was changed" has changed nothing.
    RefusedIsUndone,
    /// A change of the leader affects no guest.
    ElectionsAreQuiet,
    /// Soon after all faults were removed, the cluster is in the desired state.
    Heals,
    /// An idle cluster commits nothing.
    IdleIsQuiet,
    /// Each operation on the store takes effect at one moment between its call and its answer.
    Linearizable,
    /// A watch shows all changes, in order and complete.
    WatchesAreWhole,
    /// There is no election while the leader is healthy.
    NoFalseElection,
    /// The expectations of a scenario are met.
    AsTold,
    /// No task panics, and no daemon gives up.
    NobodyGivesUp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: Invariant,
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.invariant, self.detail)
    }
}

/// Clones share the same list.
#[derive(Clone)]
pub struct Invariants {
    trace: Trace,
    violations: Arc<Mutex<Vec<Violation>>>,
}

impl Invariants {
    pub fn new(trace: Trace) -> Invariants {
        Invariants { trace, violations: Arc::default() }
    }

    pub fn violated(&self, invariant: Invariant, detail: impl Into<String>) {
        let violation = Violation { invariant, detail: detail.into() };
        let mut all = self.violations.lock();
        // Record a violation only once, even if every check finds it again.
        if all.len() < KEPT_MAX && !all.contains(&violation) {
            self.trace.say(format!("!! {violation}"));
            all.push(violation);
        }
    }

    pub fn check_decision(&self, before: &World, after: &World, changes: &Changes) {
        for violation in after.check_decision(before, changes) {
            self.violated(Invariant::WorldIsConsistent, format!("{violation}, after `{}`", changes.summary));
        }
    }

    /// Adds information that helps to understand a failure.
    pub fn tell(&self, line: impl Into<String>) {
        self.trace.say(line);
    }

    pub fn violations(&self) -> Vec<Violation> {
        self.violations.lock().clone()
    }

    pub fn is_content(&self) -> bool {
        self.violations.lock().is_empty()
    }
}
