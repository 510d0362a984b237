//! Decides what this node does about one VM and what it reports. A pure function: its input is the VM as the cluster
//! stores it, the guest as the hypervisor shows it, the lease, and what the agent remembers.
//!
//! Two rules here keep two hosts from writing to the same disk:
//! - A guest is started only where it is placed, with a valid lease, and never during a migration's transfer.
//! - A guest that has run is ended only by order, when it is placed elsewhere with a newer epoch than its own, or when
//!   a failed migration has left it paused at the source.

mod migration;

use std::time::Duration;

use pvc_model::command::MigrationReport;
use pvc_model::disk_move::DiskMovePhase;
use pvc_model::network::Attachment;
use pvc_model::vm::{DISK_ERROR, MigrationPhase, Observed, ObservedPhase, Placement};
use pvc_model::{Name, Timestamp, Vm, feature};
use tokio::time::Instant;

use self::migration::{receive, send};
use super::changes::Wanted;
use super::memory::{Doing, GoingOff, Sending, Standing, VmMemory};
use super::nics;
use crate::hypervisor::{Guest, GuestState, MigrationOrder, Stamp};

/// The power button is pressed again at this interval, because a guest that was still booting ignores it.
const PRESS_AGAIN: Duration = Duration::from_secs(10);
/// A start with an unknown result counts as failed after this time. Until then the hypervisor is asked to end whatever
/// there may be.
const UNCERTAIN_FOR: Duration = Duration::from_secs(30);

/// A guest that stands still is let go on again after this long.
const GO_ON_AGAIN: Duration = Duration::from_secs(5);

/// How often the copy of a moving disk is polled.
const DISK_MOVE_POLL: Duration = Duration::from_secs(1);

/// How often a bridge that is being created is looked for. No event reports that it exists.
const BRIDGE_LOOK: Duration = Duration::from_millis(250);

/// What this node knows besides the VM.
pub struct DecisionInput<'a> {
    pub me: &'a Name,
    pub now: Instant,
    /// The cluster's feature level.
    pub level: u32,
    /// There is a lease, and it covers the view that this decision uses.
    pub lease_valid: bool,
    /// Changes whenever the lease has expired and become valid again.
    pub lease_life: u64,
    /// The node's guard stops guests while there is no lease.
    pub guarded: bool,
    pub guest: Option<&'a Guest>,
    /// The guest's emulator does not answer.
    pub is_hung: bool,
    /// This node is taking a snapshot of the guest.
    pub is_in_snapshot: bool,
    /// What its migration from this node has sent so far, in words.
    pub progress: String,
    /// Why the VM's volumes can't be used yet; empty when they can.
    pub volumes_wait: String,
    /// What the guest must have. None: not all volumes are ready.
    pub wanted: Option<Wanted>,
    /// The attachment of the first NIC whose bridge is missing on this host.
    pub missing_bridge: Option<Attachment>,
    /// Why no guest may be started now. Empty: guests may be started.
    pub starts_wait: &'static str,
    /// How the guest ended, if the hypervisor reported it.
    pub ending: Option<String>,
    /// The address to which a guest that migrates to this node is sent.
    pub migration_address: &'a str,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Nothing,
    Start,
    PowerButton,
    PowerOff,
    Stamp(Stamp),
    /// Resume a guest whose processors stand still. After a disk error, only if its pools have room.
    GoOn {
        after_disk_error: bool,
    },
    /// Save its TPM's state in its pool. `last`: the guest has ended.
    SaveTpm {
        last: bool,
    },
    /// Delete its TPM's state on this host, because the VM has left.
    DropTpm,
    /// Delete everything that its firmware has stored, because the VM is being removed.
    ForgetFirmware,
    /// Compare the guest's NICs with the wanted ones, and change them if they differ.
    Nics,
    /// Give the guest what the VM has got meanwhile, and take the disks that were removed.
    Change,
    /// Take the next step of this phase of its disk's move.
    MoveDisk(DiskMovePhase),
    /// Check whether this host could receive the guest.
    CheckReceiving {
        task: Name,
    },
    /// Check whether the pools still have room for the local disks that are arriving.
    CheckRoom {
        task: Name,
    },
    Migrate {
        task: Name,
        order: MigrationOrder,
    },
    /// Watch a migration that an earlier daemon has begun.
    WatchMigration {
        task: Name,
    },
    CancelMigration,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Verdict {
    pub action: Action,
    pub observed: Option<Observed>,
    pub word: Option<MigrationReport>,
    /// When to decide again, even if nothing happens.
    pub requeue_at: Option<Instant>,
}

impl Verdict {
    fn nothing() -> Self {
        Verdict { action: Action::Nothing, observed: None, word: None, requeue_at: None }
    }
}

pub fn decide(vm: &Vm, input: &DecisionInput<'_>, memory: &mut VmMemory) -> Verdict {
    memory.follow(vm);
    memory.follow_transfer(vm, input);
    let Some(placement) = &vm.placement else { return Verdict::nothing() };
    let migration = vm.migration.as_ref();
    // Below this level any new intent resumes a guest. Each step of a migration raises it, also its end.
    let was_migrating = std::mem::replace(&mut memory.was_migrating, migration.is_some());
    if input.level < feature::RESUME_REQUESTS
        && (was_migrating || migration.is_some())
        && input.guest.is_some_and(|guest| matches!(guest.state, GuestState::Paused | GuestState::Asleep))
        && let Some(standing) = &mut memory.standing
    {
        standing.intent = vm.intent;
    }
    if placement.node == *input.me {
        return match migration {
            Some(m) if m.phase == MigrationPhase::Transferring => send(vm, placement, m, input, memory),
            Some(_) | None => {
                memory.was_left_paused_before =
                    input.guest.is_some_and(|guest| guest.state == GuestState::PausedByMigration);
                keep(vm, placement, input, memory)
            }
        };
    }
    // Its devices may change on other nodes before it returns.
    memory.changes.started(None);
    match migration.filter(|m| m.to == *input.me) {
        Some(m) => receive(placement, m, input, memory),
        None => not_ours(placement, input, memory),
    }
}

/// The VM is placed here, and no transfer is under way.
fn keep(vm: &Vm, placement: &Placement, input: &DecisionInput<'_>, memory: &mut VmMemory) -> Verdict {
    let say = |phase, reason: &str, memory: &VmMemory| {
        Some(observation(vm, placement, input, memory, phase, reason))
    };
    let mut verdict = Verdict::nothing();
    if memory.doing == Some(Doing::Start) {
        verdict.observed = Some(starting(vm, placement, input, memory));
        return verdict;
    }
    let Some(guest) = input.guest else { return absent(vm, placement, input, memory) };
    // A guest whose start an earlier daemon has begun looks the same, until that has ended.
    if guest.incoming && guest.state != GuestState::Starting {
        // Left over from a failed migration to this host. It has never run, and it blocks the VM's start.
        verdict.action = Action::PowerOff;
        return verdict;
    }
    memory.firmware.runs(vm);
    let move_step = disk_move_step(vm, input, memory);
    if !vm.should_run() || guest.stamp.boot_generation < vm.boot_generation {
        let verdict = go_off(vm, placement, input, memory);
        // The spoof check knows only the wanted NICs, and a guest can use up its grace time.
        let nics_due = memory.nics.is_due(vm, guest, input.now) && !memory.nics.is_applied(vm);
        if verdict.action == Action::Nothing && nics_due {
            return Verdict { action: Action::Nics, ..verdict };
        }
        // A guest that the move has paused would not see its power button.
        return match move_step.filter(|_| verdict.action == Action::Nothing) {
            Some(action) => Verdict { action, requeue_at: Some(input.now + DISK_MOVE_POLL), ..verdict },
            None => verdict,
        };
    }
    memory.going_off = None;
    if guest.state == GuestState::Starting {
        let reason = "QEMU is still setting it up, and may wait for one of its disks";
        memory.stall(input.now, reason.to_owned());
        verdict.observed = say(ObservedPhase::Starting, reason, memory);
        verdict.requeue_at = Some(input.now + GO_ON_AGAIN);
        return verdict;
    }
    memory.saw_running(input.now);
    if input.lease_valid {
        memory.lease_life = input.lease_life;
    }
    if guest.stamp.epoch < placement.epoch {
        verdict.action = Action::Stamp(Stamp { epoch: placement.epoch, ..guest.stamp });
    }
    if verdict.action == Action::Nothing && memory.nics.is_due(vm, guest, input.now) {
        verdict.action = Action::Nics;
    }
    if let Some(disk_move) = vm.disk_move.as_ref().filter(|now| now.phase != DiskMovePhase::Preparing) {
        // Nothing else may change its disks, or end the pause that completes the copy.
        let is_stalled = guest.state == GuestState::DiskError;
        let standing = stands_still(vm, guest, input, memory).filter(|_| is_stalled);
        let is_copying = disk_move.phase == DiskMovePhase::Copying
            && memory.disk_moved.as_ref().is_none_or(|moved| moved.task != disk_move.task);
        let may_go_on = is_copying && verdict.action == Action::Nothing && memory.doing.is_none();
        if let Some(standing) = standing.filter(|standing| may_go_on && input.now >= standing.again_at) {
            verdict.action = Action::GoOn { after_disk_error: true };
            memory.standing = Some(Standing { again_at: input.now + GO_ON_AGAIN, ..standing });
        }
        if verdict.action == Action::Nothing {
            let tpm = memory.firmware.is_due(vm, input.now).then_some(Action::SaveTpm { last: false });
            verdict.action = tpm.or(move_step).unwrap_or(Action::Nothing);
        }
        verdict.requeue_at = Some(input.now + DISK_MOVE_POLL);
        verdict.observed = say(ObservedPhase::Running, standing.map_or("", |standing| standing.why), memory);
        return verdict;
    }
    // Only the holder of the lease may open a disk.
    let change_due = input.lease_valid && memory.changes.is_due(input.wanted.as_ref(), guest, input.now);
    if verdict.action == Action::Nothing && change_due {
        verdict.action = Action::Change;
    }
    // If the time has come and nothing is done, the guest is not ready for it. It is looked at again when it changes.
    let again = memory.nics.again_at().into_iter().chain(memory.changes.again_at());
    verdict.requeue_at = again.filter(|at| *at > input.now).min();
    let standing = stands_still(vm, guest, input, memory);
    let idle = verdict.action == Action::Nothing;
    if let Some(standing) = standing.filter(|standing| idle && input.now >= standing.again_at) {
        verdict.action = Action::GoOn { after_disk_error: standing.why == DISK_ERROR };
        memory.standing = Some(Standing { intent: vm.intent, again_at: input.now + GO_ON_AGAIN, ..standing });
    }
    if standing.is_some() {
        verdict.requeue_at = Some(input.now + GO_ON_AGAIN);
    }
    if verdict.action == Action::Nothing && memory.firmware.is_due(vm, input.now) {
        verdict.action = Action::SaveTpm { last: false };
    }
    let problems = [
        standing.map_or("", |standing| standing.why),
        memory.nics.problem(vm),
        memory.changes.problem(),
        memory.firmware.problem(),
        memory.changes.deferred(),
    ];
    let reason = problems.into_iter().find(|problem| !problem.is_empty()).unwrap_or_default().to_owned();
    // An older leader would drop it, and get the same report for ever.
    let paused = standing.is_some() && input.level >= feature::RESUME_REQUESTS;
    verdict.observed = say(ObservedPhase::Running, &reason, memory).map(|seen| Observed { paused, ..seen });
    verdict
}

/// None: the node waits for the leader.
fn disk_move_step(vm: &Vm, input: &DecisionInput<'_>, memory: &VmMemory) -> Option<Action> {
    let now = vm.disk_move.as_ref()?;
    let result = memory.disk_moved.as_ref().filter(|it| it.task == now.task && it.phase == now.phase);
    let is_due = match now.phase {
        DiskMovePhase::Preparing => false,
        DiskMovePhase::Copying => result.is_none() && input.lease_valid,
        DiskMovePhase::Switching | DiskMovePhase::Aborting => result.is_none_or(|it| !it.error.is_empty()),
    };
    is_due.then_some(Action::MoveDisk(now.phase))
}

/// Why the guest's processors stand still, and when to resume them (`again_at`). None: they run.
fn stands_still(
    vm: &Vm,
    guest: &Guest,
    input: &DecisionInput<'_>,
    memory: &mut VmMemory,
) -> Option<Standing> {
    let why = match guest.state {
        GuestState::Starting | GuestState::Running | GuestState::ShuttingDown => {
            memory.standing = None;
            return None;
        }
        GuestState::Paused | GuestState::PausedByMigration if input.is_in_snapshot => {
            "its CPUs are paused while a snapshot is taken; `pvc task list` shows its progress"
        }
        // A migration brings the pause along, but not its cause.
        GuestState::Paused if vm.current_observation().is_some_and(Observed::awaits_disk) => DISK_ERROR,
        GuestState::Paused | GuestState::PausedByMigration => {
            "its CPUs are paused; `pvc vm start` resumes it"
        }
        GuestState::Asleep => "it has suspended itself; `pvc vm start` wakes it",
        GuestState::DiskError => DISK_ERROR,
    };
    let never = input.now + Duration::from_secs(24 * 3600);
    let again_at = if why == DISK_ERROR { input.now } else { never };
    let first = Standing { why, since: input.now, intent: vm.intent, again_at };
    let known = memory.standing.filter(|standing| standing.why == why).unwrap_or(first);
    // An older leader asks only with a new intent.
    let request = if input.level >= feature::RESUME_REQUESTS { vm.resume_intent } else { vm.intent };
    let is_requested = request > known.intent;
    let standing = Standing { again_at: if is_requested { input.now } else { known.again_at }, ..known };
    memory.standing = Some(standing);
    Some(standing)
}

/// What to report while a start is under way. If the start had to wait for its disks, it reports that reason until the
/// guest runs.
fn starting(vm: &Vm, placement: &Placement, input: &DecisionInput<'_>, memory: &VmMemory) -> Observed {
    let (phase, reason) = match &memory.stalled {
        Some(stalled) => (ObservedPhase::Pending, stalled.why.as_str()),
        None => (ObservedPhase::Starting, ""),
    };
    observation(vm, placement, input, memory, phase, reason)
}

/// The VM is placed here, but there is no guest.
fn absent(vm: &Vm, placement: &Placement, input: &DecisionInput<'_>, memory: &mut VmMemory) -> Verdict {
    let mut verdict = Verdict::nothing();
    let say = |phase, reason: &str, memory: &VmMemory| {
        Some(observation(vm, placement, input, memory, phase, reason))
    };
    if let Some(since) = memory.uncertain_since {
        if input.now.duration_since(since) < UNCERTAIN_FOR {
            verdict.action = Action::PowerOff;
            verdict.observed = say(ObservedPhase::Starting, "the hypervisor has not answered", memory);
            verdict.requeue_at = Some(input.now + Duration::from_secs(5));
            return verdict;
        }
        memory.uncertain_since = None;
    }
    memory.going_off = None;
    memory.standing = None;
    memory.nics.forget();
    memory.facts.pci = None;
    memory.changes.started(None);
    let firmware = memory.firmware.owing(vm, input.lease_valid, input.now);
    if let Some(owing) = firmware.as_ref().filter(|owing| owing.holds) {
        verdict.action = owing.action.clone();
        verdict.requeue_at = Some(owing.requeue_at);
        if !owing.why.is_empty() {
            verdict.observed = say(ObservedPhase::ShuttingDown, &owing.why, memory);
        }
        return verdict;
    }
    if !vm.should_run() {
        if let Some(owing) = firmware {
            (verdict.action, verdict.requeue_at) = (owing.action, Some(owing.requeue_at));
        }
        memory.running_since = None;
        memory.stalled = None;
        verdict.observed = say(ObservedPhase::Stopped, "", memory);
        return verdict;
    }
    if input.guarded && (!input.lease_valid || input.lease_life != memory.lease_life) {
        // The guard has probably ended the guest, so this does not count as a crash.
        memory.running_since = None;
    }
    if memory.running_since.is_some() {
        let why = input.ending.clone().unwrap_or_else(|| "the guest ended on its own".to_string());
        memory.failed(input.now, &why, vm.spec.max_restarts);
    }
    if memory.gave_up {
        verdict.observed = say(ObservedPhase::Failed, &memory.last_failure, memory);
        return verdict;
    }
    if let Some(retry_at) = memory.retry_at.filter(|at| *at > input.now) {
        verdict.observed = say(ObservedPhase::Backoff, &memory.last_failure, memory);
        verdict.requeue_at = Some(retry_at);
        return verdict;
    }
    let bridge_wait = bridge_wait(input, memory);
    if vm.disk_move.is_some() {
        verdict.observed = say(ObservedPhase::Pending, "waits for the end of its disk's move", memory);
    } else if !input.volumes_wait.is_empty() {
        verdict.observed = say(ObservedPhase::Pending, &input.volumes_wait, memory);
    } else if let Some(wait) = bridge_wait {
        memory.start_refused |= wait.is_overdue;
        verdict.observed = say(ObservedPhase::Pending, &wait.why, memory);
        verdict.requeue_at = wait.being_made.then_some(input.now + BRIDGE_LOOK);
    } else if !input.lease_valid {
        verdict.observed = say(ObservedPhase::Pending, "its node has lost its lease", memory);
        verdict.requeue_at = Some(input.now + Duration::from_millis(500));
    } else if let Some(stalled) = memory.stalled.as_ref().filter(|stalled| input.now < stalled.again_at) {
        verdict.observed = say(ObservedPhase::Pending, &stalled.why, memory);
        verdict.requeue_at = Some(stalled.again_at);
    } else if !input.starts_wait.is_empty() {
        verdict.observed = say(ObservedPhase::Pending, input.starts_wait, memory);
    } else {
        verdict.action = Action::Start;
        verdict.observed = Some(starting(vm, placement, input, memory));
    }
    verdict
}

struct BridgeWait {
    why: String,
    /// It belongs to a client network, so PVC is creating it now.
    being_made: bool,
    is_overdue: bool,
}

/// Returns None if no bridge is missing.
fn bridge_wait(input: &DecisionInput<'_>, memory: &mut VmMemory) -> Option<BridgeWait> {
    let missing_for = memory.bridge_missing_for(input.missing_bridge.is_some(), input.now)?;
    let attachment = input.missing_bridge.as_ref()?;
    let why = nics::missing_bridge(attachment, input.me, missing_for);
    let is_overdue = missing_for >= nics::BRIDGE_PATIENCE;
    Some(BridgeWait { why, being_made: attachment.network().is_some() && !is_overdue, is_overdue })
}

/// Ends the guest: at once, or with its power button and a grace period.
fn go_off(vm: &Vm, placement: &Placement, input: &DecisionInput<'_>, memory: &mut VmMemory) -> Verdict {
    let grace = Duration::from_secs(u64::from(vm.off_grace_seconds));
    let begun = memory.going_off.filter(|g| g.intent == vm.intent);
    let (action, since) = match begun {
        None if grace.is_zero() => (Action::PowerOff, input.now),
        None => {
            memory.going_off = Some(GoingOff { intent: vm.intent, since: input.now, pressed: input.now });
            (Action::PowerButton, input.now)
        }
        Some(going) if input.now.duration_since(going.since) >= grace => {
            memory.forced_off_intent = Some(vm.intent);
            (Action::PowerOff, going.since)
        }
        Some(going) if input.now.duration_since(going.pressed) >= PRESS_AGAIN => {
            memory.going_off = Some(GoingOff { pressed: input.now, ..going });
            (Action::PowerButton, going.since)
        }
        Some(going) => (Action::Nothing, going.since),
    };
    // An ordered stop does not count as a crash.
    memory.running_since = None;
    let observed = observation(vm, placement, input, memory, ObservedPhase::ShuttingDown, "");
    let requeue_at =
        Some((since + grace).min(input.now + PRESS_AGAIN).max(input.now + Duration::from_millis(100)));
    Verdict { action, observed: Some(observed), word: None, requeue_at }
}

/// The VM is placed elsewhere, and is not migrating to this node.
fn not_ours(placement: &Placement, input: &DecisionInput<'_>, memory: &VmMemory) -> Verdict {
    let mut verdict = Verdict::nothing();
    let sending = matches!(memory.sending, Some((_, Sending::UnderWay)));
    let idle = input.guest.filter(|g| !g.outgoing && !sending);
    if idle.is_some_and(|guest| guest.stamp.epoch < placement.epoch || guest.incoming) {
        verdict.action = Action::PowerOff;
    }
    if input.guest.is_none() && memory.firmware.is_used() {
        verdict.action = Action::DropTpm;
    }
    verdict
}

fn observation(
    vm: &Vm,
    placement: &Placement,
    input: &DecisionInput<'_>,
    memory: &VmMemory,
    phase: ObservedPhase,
    reason: &str,
) -> Observed {
    let told_before = vm.current_observation().map_or(0, |o| o.boot_generation);
    let boot_generation = match (input.guest, phase) {
        (Some(guest), _) => guest.stamp.boot_generation,
        (None, ObservedPhase::Failed) => vm.boot_generation,
        (None, _) => told_before,
    };
    Observed {
        node: placement.node.clone(),
        epoch: placement.epoch,
        phase,
        reason: reason.chars().take(1024).collect(),
        seen_intent: vm.intent,
        boot_generation,
        spec_generation: input.guest.map_or(0, |g| g.stamp.spec_generation),
        restarts: memory.restarts,
        start_refused: memory.start_refused
            && matches!(phase, ObservedPhase::Pending | ObservedPhase::Backoff | ObservedPhase::Failed),
        since: Timestamp(0),
        removed_disks: memory.changes.removed(vm),
        applied_devices: 0,
        defers_devices: false,
        paused: false,
        // An older leader would drop it, and get the same report for ever.
        forced_off: memory.forced_off_intent == Some(vm.intent) && input.level >= feature::FORCED_OFF,
    }
}
