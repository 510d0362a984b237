//! What the agent remembers of a VM between two decisions. All of it may be lost when pvcd restarts: what must survive
//! is in the store, and the hypervisor knows what runs.

use std::time::Duration;

use pvc_model::disk_move::DiskMoveReport;
use pvc_model::vm::ObservedPhase;
use pvc_model::{Name, Timestamp, Vm};
use tokio::time::Instant;

use super::changes::ChangeMemory;
use super::decide::{Action, DecisionInput};
use super::facts::FactsMemory;
use super::firmware::FirmwareMemory;
use super::hangs::Flush;
use super::nics::NicMemory;
use super::room::RoomWatch;

/// A guest that has run for this long works, so its restarts no longer count.
pub const STEADY_AFTER: Duration = Duration::from_secs(600);
const BACKOFF_FIRST: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// A start that waits for its disks is tried again after this time.
const STALLED_AGAIN: Duration = Duration::from_secs(2);
/// A start that has waited for this long is shown to users.
const STALLED_TOLD: Duration = Duration::from_secs(10);
/// A guest whose processors have stood still for this long is shown to users. At the end of every migration they do so
/// for a moment.
const STANDING_TOLD: Duration = Duration::from_secs(3);
/// Longer than a migration may be without progress before it is cancelled.
const TRANSFER_HUNG_AFTER: Duration = Duration::from_secs(150);
const TRANSFER_HUNG: &str = "its live migration makes no progress, and QEMU does not end it";

/// The work on a guest that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doing {
    Start,
    Other,
}

/// A migration to another node that this daemon has begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sending {
    UnderWay,
    /// The cost of the migration, as text.
    Arrived(String),
    Failed(String),
    /// The connection to the hypervisor was lost during the migration.
    Unknown(String),
}

/// The result of the check whether this host can receive the guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Receiving {
    Ready,
    Refused(String),
}

/// When a guest began to shut down.
#[derive(Clone, Copy, Debug)]
pub struct GoingOff {
    pub intent: u64,
    pub since: Instant,
    pub pressed: Instant,
}

/// A start that waits for storage. It does not count as a failed attempt, because the guest is not the cause.
#[derive(Clone, Debug)]
pub struct Stalled {
    pub why: String,
    pub since: Instant,
    pub again_at: Instant,
}

/// A guest that is on, but whose processors stand still.
#[derive(Clone, Copy, Debug)]
pub struct Standing {
    pub why: &'static str,
    pub since: Instant,
    /// The VM's `intent` when the guest was last resumed, or first seen like this. Only a later request resumes it.
    pub intent: u64,
    pub again_at: Instant,
}

/// The last progress of a migration from this node.
#[derive(Clone, Debug)]
struct Transfer {
    task: Name,
    progress: String,
    since: Instant,
}

#[derive(Clone, Debug, Default)]
pub struct VmMemory {
    boot_generation: u64,
    created: Timestamp,
    confirmed: u64,
    pub doing: Option<Doing>,
    /// The last action that was begun, and when.
    pub begun: Option<(Action, Instant)>,
    /// Since when the result of a start is unknown: the guest may still appear.
    pub uncertain_since: Option<Instant>,
    pub restarts: u32,
    pub retry_at: Option<Instant>,
    pub last_failure: String,
    pub gave_up: bool,
    /// Another host should try the start.
    pub start_refused: bool,
    /// Since when the guest has been running at the present boot generation.
    pub running_since: Option<Instant>,
    /// That of the lease under which the guest was last seen running.
    pub lease_life: u64,
    pub going_off: Option<GoingOff>,
    /// The `intent` whose grace period the guest has used up.
    pub forced_off_intent: Option<u64>,
    pub sending: Option<(Name, Sending)>,
    transfer: Option<Transfer>,
    /// The guest was already `PausedByMigration` before its transfer, so that says nothing about this one.
    pub was_left_paused_before: bool,
    /// The VM had a migration at the last decision.
    pub was_migrating: bool,
    pub receiving: Option<(Name, Receiving)>,
    /// The migration's task, and when its guest was first seen running here.
    arrived: Option<(Name, Instant)>,
    /// The migration's task, and when its guest was first seen here without a source.
    orphaned: Option<(Name, Instant)>,
    /// The migration's task, and when its guest was first seen paused here after the failure.
    left_paused: Option<(Name, Instant)>,
    /// The result of the last phase of a disk's move.
    pub disk_moved: Option<DiskMoveReport>,
    pub(super) room: RoomWatch,
    pub(super) nics: NicMemory,
    pub(super) changes: ChangeMemory,
    pub(super) facts: FactsMemory,
    pub(super) flush: Flush,
    /// The VM can't be started because its disks are not available.
    pub stalled: Option<Stalled>,
    /// The guest's processors stand still.
    pub standing: Option<Standing>,
    pub(super) firmware: FirmwareMemory,
    /// A bridge that it needs to come here is missing since then.
    bridge_missing_since: Option<Instant>,
}

impl VmMemory {
    /// Resets the counters when the VM has a new boot generation, because then a user has asked for that boot. A daemon
    /// that has just started continues from what was reported before.
    pub fn follow(&mut self, vm: &Vm) {
        // After a recovery or a restore, another spec is no order to change the guest.
        if self.confirmed != vm.confirmed {
            self.confirmed = vm.confirmed;
            self.changes = ChangeMemory::default();
        }
        // A VM that was removed and defined again may have the same UUID. Its counters start at zero.
        let same_vm = self.created == vm.meta.created;
        if same_vm && self.boot_generation == vm.boot_generation {
            return;
        }
        if !same_vm {
            self.firmware = FirmwareMemory::default();
            self.facts = FactsMemory::default();
        }
        let first_look = !same_vm || self.boot_generation == 0;
        self.created = vm.meta.created;
        self.boot_generation = vm.boot_generation;
        self.restarts = 0;
        self.retry_at = None;
        self.gave_up = false;
        self.start_refused = false;
        self.last_failure.clear();
        self.running_since = None;
        self.stalled = None;
        self.forced_off_intent = vm
            .current_observation()
            .filter(|seen| first_look && seen.forced_off)
            .map(|seen| seen.seen_intent);
        let said = vm.current_observation().filter(|o| first_look && o.boot_generation == vm.boot_generation);
        if let Some(said) = said {
            self.restarts = said.restarts;
            self.start_refused = said.start_refused;
            self.gave_up = said.phase == ObservedPhase::Failed;
            if self.gave_up {
                self.last_failure = said.reason.clone();
            }
            // The guest ran when the daemon last reported. If it does not run now, it has ended.
            if said.phase == ObservedPhase::Running {
                self.running_since = Some(Instant::now());
            }
        }
    }

    /// A migration that this daemon has lost track of shows no progress, so it counts only once it is cancelled.
    pub fn follow_transfer(&mut self, vm: &Vm, input: &DecisionInput<'_>) {
        let known = self.transfer.take();
        let Some(migration) = vm.migration.as_ref().filter(|migration| migration.from == *input.me) else {
            return;
        };
        let is_watched = matches!(&self.sending, Some((task, Sending::UnderWay)) if *task == migration.task);
        if input.guest.is_some() && (is_watched || migration.cancel) {
            let new =
                Transfer { task: migration.task.clone(), progress: input.progress.clone(), since: input.now };
            let unchanged = known.filter(|known| known.task == new.task && known.progress == new.progress);
            self.transfer = Some(unchanged.unwrap_or(new));
        }
    }

    pub fn saw_running(&mut self, now: Instant) {
        let since = *self.running_since.get_or_insert(now);
        self.uncertain_since = None;
        self.start_refused = false;
        self.retry_at = None;
        self.stalled = None;
        if now.duration_since(since) > STEADY_AFTER {
            self.restarts = 0;
        }
    }

    /// The VM's disks are missing or in use. The start is repeated soon, as often as necessary.
    pub fn stall(&mut self, now: Instant, why: String) {
        let since = self.stalled.as_ref().map_or(now, |stalled| stalled.since);
        self.stalled = Some(Stalled { why, since, again_at: now + STALLED_AGAIN });
    }

    /// A problem to show to users: the guest has been waiting for its disks, or it or its migration has stood still, for a while.
    pub fn trouble(&self, now: Instant) -> Option<&str> {
        if self.transfer.as_ref().is_some_and(|transfer| now >= transfer.since + TRANSFER_HUNG_AFTER) {
            return Some(TRANSFER_HUNG);
        }
        let stalled =
            self.stalled.as_ref().map(|stalled| (stalled.why.as_str(), stalled.since, STALLED_TOLD));
        let standing = self.standing.as_ref().map(|standing| (standing.why, standing.since, STANDING_TOLD));
        let (why, since, after) = stalled.or(standing)?;
        (now.duration_since(since) >= after).then_some(why)
    }

    /// The guest ended by itself, or could not be started: waits longer before each new attempt, and gives up in the
    /// end.
    pub fn failed(&mut self, now: Instant, why: &str, restarts_max: u32) {
        self.running_since = None;
        self.stalled = None;
        self.restarts += 1;
        if self.restarts > restarts_max {
            self.gave_up = true;
            self.last_failure = match restarts_max {
                0 => format!("{why}; it is not restarted, because its limit of restarts is 0"),
                _ => format!("{why}; given up after {restarts_max} restarts"),
            };
        } else {
            let doubled = BACKOFF_FIRST.saturating_mul(1 << (self.restarts - 1).min(10));
            self.retry_at = Some(now + doubled.min(BACKOFF_MAX));
            self.last_failure = why.to_string();
        }
    }

    /// The hypervisor has refused the start. Once may be chance.
    pub fn refused(&mut self, now: Instant, why: &str, restarts_max: u32) {
        self.failed(now, why, restarts_max);
        self.start_refused = self.restarts > 1 || self.gave_up;
    }

    pub fn sending_of(&self, task: &Name) -> Option<&Sending> {
        self.sending.as_ref().filter(|(of, _)| of == task).map(|(_, state)| state)
    }

    /// The VM can't be started as it is defined, so more attempts are useless.
    pub fn give_up(&mut self, why: &str) {
        self.running_since = None;
        self.gave_up = true;
        self.start_refused = true;
        self.last_failure = why.to_owned();
    }

    /// When the guest of this migration was first seen running here. If that is new, it is `now`.
    pub fn arrived_at(&mut self, task: &Name, now: Instant) -> Instant {
        first_seen(&mut self.arrived, task, now)
    }

    /// When the guest of this migration was first seen still incoming, with its source gone.
    pub fn orphaned_at(&mut self, task: &Name, now: Instant) -> Instant {
        first_seen(&mut self.orphaned, task, now)
    }

    /// When the guest of this failed migration was first seen paused here.
    pub fn left_paused_at(&mut self, task: &Name, now: Instant) -> Instant {
        first_seen(&mut self.left_paused, task, now)
    }

    /// How long a needed bridge has been missing. None: no bridge is missing.
    pub fn bridge_missing_for(&mut self, missing: bool, now: Instant) -> Option<Duration> {
        if !missing {
            self.bridge_missing_since = None;
            return None;
        }
        Some(now.duration_since(*self.bridge_missing_since.get_or_insert(now)))
    }

    pub fn receiving_of(&self, task: &Name) -> Option<&Receiving> {
        self.receiving.as_ref().filter(|(of, _)| of == task).map(|(_, state)| state)
    }
}

fn first_seen(seen: &mut Option<(Name, Instant)>, task: &Name, now: Instant) -> Instant {
    if seen.as_ref().is_none_or(|(of, _)| of != task) {
        *seen = Some((task.clone(), now));
    }
    seen.as_ref().map_or(now, |(_, at)| *at)
}
