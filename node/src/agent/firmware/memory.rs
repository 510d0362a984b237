//! What the agent remembers of a VM's firmware between two looks: what is still to be saved, or to be deleted, before the VM may be
//! said to be off.

use std::time::Duration;

use pvc_model::{Vm, storage};
use tokio::time::Instant;

use crate::agent::decide::Action;

/// A running guest's TPM is saved this often where it has changed.
const SAVE_EVERY: Duration = Duration::from_secs(5);
/// What failed is tried again after this long.
const AGAIN: Duration = Duration::from_secs(5);
/// A VM is said to be off after this long even so: its pool may be full, and free again only when the VM is removed.
const PATIENCE: Duration = Duration::from_secs(30);
/// Nothing is begun without a lease, which may come back at any moment.
const LEASE_LOOK: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default)]
pub struct FirmwareMemory {
    /// The newest state of its TPM is on this host, and not saved for the last time yet.
    used: bool,
    /// That was looked up since the daemon, or the guest, was started.
    looked: bool,
    saved: Option<Instant>,
    /// Why the running guest's TPM is not saved; empty when it is.
    problem: String,
    /// All that its firmware remembered is deleted.
    forgotten: bool,
    owed: Option<Owed>,
}

#[derive(Clone, Debug)]
struct Owed {
    action: Action,
    since: Instant,
    again_at: Instant,
    why: String,
}

/// What is to be done now that the guest has ended.
#[derive(Debug, PartialEq)]
pub struct Owing {
    pub action: Action,
    /// Nothing else is done and said of the VM before.
    pub holds: bool,
    /// Why a guest that has ended is not off yet; empty when that takes no longer than it should.
    pub why: String,
    pub requeue_at: Instant,
}

impl FirmwareMemory {
    pub fn has_looked(&self) -> bool {
        self.looked
    }

    /// `newest_here`: this host has the newest state, which an earlier daemon, or a start that failed, has left to be saved.
    pub fn found(&mut self, newest_here: bool) {
        self.looked = true;
        self.used |= newest_here;
    }

    /// A start was tried, which may have brought the state here.
    pub fn start_tried(&mut self) {
        self.looked = false;
    }

    pub fn is_used(&self) -> bool {
        self.used
    }

    pub fn problem(&self) -> &str {
        &self.problem
    }

    /// The guest runs here.
    pub fn runs(&mut self, vm: &Vm) {
        self.used |= storage::remembers(vm);
        self.owed = None;
    }

    /// Whether the running guest's TPM is to be saved now, which is begun then.
    pub fn is_due(&mut self, vm: &Vm, now: Instant) -> bool {
        let due = storage::remembers(vm) && self.saved.is_none_or(|at| now.duration_since(at) >= SAVE_EVERY);
        if due {
            self.saved = Some(now);
        }
        due
    }

    /// The guest is not here. What must be done before the VM is said to be off: then it may be started elsewhere, and removed.
    /// Without a lease nothing is: the VM may run elsewhere already, and what is in the pool be newer.
    pub fn owing(&mut self, vm: &Vm, lease_valid: bool, now: Instant) -> Option<Owing> {
        let removed = vm.deleting && vm.delete_volumes && storage::remembers(vm) && !self.forgotten;
        let action = match (removed, self.used) {
            (true, _) => Action::ForgetFirmware,
            (false, true) => Action::SaveTpm { last: true },
            (false, false) => return None,
        };
        let known = self.owed.take().filter(|owed| owed.action == action);
        let owed = known.unwrap_or_else(|| Owed { action, since: now, again_at: now, why: String::new() });
        let due = lease_valid && now >= owed.again_at;
        let until = owed.since + PATIENCE;
        let again_at = match (due, lease_valid) {
            // The end of the work wakes the agent.
            (true, _) => now + AGAIN,
            (false, true) => owed.again_at,
            (false, false) => now + LEASE_LOOK,
        };
        let owing = Owing {
            action: if due { owed.action.clone() } else { Action::Nothing },
            // One that is started here again finds everything where it is.
            holds: if vm.should_run() { due } else { now < until },
            why: match owed.why.as_str() {
                why if removed || vm.should_run() || why.is_empty() => String::new(),
                why => format!("its TPM state is not saved in its pool yet: {why}"),
            },
            requeue_at: if now < until { again_at.min(until) } else { again_at },
        };
        self.owed = Some(owed);
        Some(owing)
    }

    /// What came of an action on the firmware's memory. Returns an error that is new.
    pub fn done(&mut self, action: &Action, outcome: Result<(), String>, now: Instant) -> Option<String> {
        let why = outcome.err();
        match (action, &why) {
            (Action::SaveTpm { last: false }, why) => {
                let told = |why: &String| format!("its TPM state could not be saved: {why}");
                let before = std::mem::replace(&mut self.problem, why.as_ref().map(told).unwrap_or_default());
                if before == self.problem {
                    return None;
                }
            }
            (Action::SaveTpm { .. } | Action::ForgetFirmware, Some(why)) => {
                let owed = self.owed.as_mut().filter(|owed| owed.action == *action)?;
                owed.again_at = now + AGAIN;
                if std::mem::replace(&mut owed.why, why.clone()) == *why {
                    return None;
                }
            }
            // What could not be dropped is found among what is left over.
            _ => {
                (self.used, self.owed) = (false, None);
                self.problem.clear();
                self.forgotten |= *action == Action::ForgetFirmware;
            }
        }
        why
    }
}
