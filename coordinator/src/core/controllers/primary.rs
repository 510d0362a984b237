//! Elects the primary, and completes hand-overs of its role. The meaning of each step is in `model`
//! (`command::primary`).
//!
//! The primary is replaced when its lease has certainly expired. This is the case when the leader has heard
//! nothing from it for L plus a margin, on the leader's own monotonic clock and within its own term. From
//! then on the leader acknowledges no heartbeat of it until the election is applied. No fence is needed. The
//! role never returns to the old holder automatically.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::command::Ending;
use pvc_model::network::relief::Relief;
use pvc_model::primary::{
    Candidate, LEASE, Primary as Role, PrimaryPhase, choose, is_behind, successor, votes,
};
use pvc_model::{Command, Name, World};
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::super::error::SubmitError;
use super::{ACTOR, Controller, Outcome, outcome_of};

/// Tolerance for clocks that run at slightly different speeds.
const MARGIN: Duration = Duration::from_millis(50);
/// The longest time between two checks. They come sooner if something is due.
const TICK: Duration = Duration::from_millis(500);
/// If a tick is late by more than this, this process was frozen, and the other nodes are not to blame.
const STALL: Duration = Duration::from_secs(1);
/// If a holder should hand over the role but could not, it is asked again after this time.
const RELIEVE_AGAIN: Duration = Duration::from_secs(60);
/// The target of a hand-over must be ready within this.
const READY_WITHIN: Duration = Duration::from_secs(10);

pub(super) struct Primary {
    coordinator: Coordinator,
    last: Instant,
    /// The epoch and phase that this leader has seen last, and since when.
    seen: Option<((u64, PrimaryPhase), Instant)>,
    due: Option<Instant>,
    /// The epoch whose holder should hand over, and when it was last asked to.
    relieved: Option<(u64, Instant)>,
    /// The epoch for which an election was proposed with an unknown outcome. The only safe step is to propose
    /// it again.
    uncertain: Option<u64>,
    relief: Relief,
    started: Instant,
}

impl Primary {
    pub fn new(coordinator: Coordinator) -> Self {
        Primary {
            coordinator,
            last: Instant::now(),
            seen: None,
            due: None,
            relieved: None,
            uncertain: None,
            relief: Relief::default(),
            started: Instant::now(),
        }
    }

    /// Since when this leader has seen the role in this epoch and phase.
    fn since(&mut self, role: &Role) -> Instant {
        let now = (role.epoch, role.phase.clone());
        match &self.seen {
            Some((seen, since)) if *seen == now => *since,
            _ => {
                self.seen = Some((now, Instant::now()));
                Instant::now()
            }
        }
    }

    fn candidates(&self, world: &World, without: Option<&Name>) -> Vec<Candidate> {
        let heartbeats = self.coordinator.heartbeats();
        let leader = self.coordinator.leader();
        let named =
            world.nodes.keys().filter(|name| Some(*name) != without && !heartbeats.lacks_assignments(name));
        let candidate = |name: &Name| {
            let (node, leads) = (name.clone(), leader.as_ref() == Some(name));
            Some(Candidate {
                node,
                silent_for: heartbeats.heard(name)?,
                unbroken: heartbeats.unbroken(name),
                leads,
            })
        };
        named.filter_map(candidate).collect()
    }

    /// The command that makes `node` the successor of `role`'s holder.
    fn elect(node: Name, role: Option<&Role>, ending: Ending, reason: String) -> Command {
        Command::ElectPrimary { node, epoch: role.map_or(0, |role| role.epoch), ending, reason }
    }

    /// Asks a holder that is in maintenance, whose host is shutting down, or that can't serve, to hand the role
    /// over in an orderly way.
    fn relieve(&mut self, world: &World, role: &Role) -> Option<Command> {
        let holder = world.nodes.get(&role.node)?;
        let goes = holder.spec.maintenance
            || holder.status.leaving.is_some()
            || is_behind(world, &role.node)
            || self.coordinator.heartbeats().lacks_assignments(&role.node);
        let asked =
            self.relieved.is_some_and(|(epoch, at)| epoch == role.epoch && at.elapsed() < RELIEVE_AGAIN);
        let candidates = self.candidates(world, Some(&role.node));
        let better = self.relief.successor(world, &candidates, self.started.elapsed());
        if asked || role.phase != PrimaryPhase::Holding {
            return None;
        }
        // If there is no successor, the holder keeps the role.
        let to = if goes { choose(world, &candidates) } else { better }.filter(|to| !is_behind(world, to))?;
        self.relieved = Some((role.epoch, Instant::now()));
        Some(Command::HandOverPrimary { from: Some(role.node.clone()), to: Some(to) })
    }

    /// Replaces a holder that answers but has none of the addresses, if no hand-over would.
    fn depose(&self, world: &World, role: &Role) -> Option<Command> {
        let is_denied_lease = world.nodes.get(&role.node)?.is_denied_lease();
        if !is_denied_lease && !self.coordinator.heartbeats().lacks_assignments(&role.node) {
            return None;
        }
        let candidates = self.candidates(world, Some(&role.node));
        let reason = if is_denied_lease {
            format!("{} is being fenced", role.node)
        } else if choose(world, &candidates).is_none() {
            format!("{} receives no assignments", role.node)
        } else {
            return None;
        };
        Some(Self::elect(successor(world, &candidates)?, Some(role), Ending::Alive, reason))
    }

    /// The command to submit now, if any. Also sets the time of the next check.
    fn command(&mut self, world: &World) -> Option<Command> {
        self.due = None;
        let Some(role) = world.primary() else {
            let node = successor(world, &self.candidates(world, None))?;
            return Some(Self::elect(node, None, Ending::Lapsed, "the first primary".to_owned()));
        };
        let since = self.since(role);
        let lapsed_after = LEASE + MARGIN;
        if !world.nodes.get(&role.node).is_some_and(|node| votes(node)) {
            let node = successor(world, &self.candidates(world, Some(&role.node)))?;
            let reason = format!("{} is no longer a voting coordinator", role.node);
            return Some(Self::elect(node, Some(role), Ending::Alive, reason));
        }
        let silent = self.coordinator.heartbeats().silence_in_term(&role.node);
        if silent >= lapsed_after || self.uncertain == Some(role.epoch) {
            // If there is no successor, the holder keeps the role, and its heartbeats are acknowledged again.
            let node = successor(world, &self.candidates(world, Some(&role.node)))?;
            if self.coordinator.heartbeats().withhold(&role.node, lapsed_after) {
                // A repeated election finds the holder heard again.
                let silent = silent.max(lapsed_after);
                let reason = format!("{} was unreachable for {:.1} s", role.node, silent.as_secs_f64());
                tracing::warn!(%node, was = %role.node, reason, "replacing the primary");
                return Some(Self::elect(node, Some(role), Ending::Lapsed, reason));
            }
        }
        // For a silent holder, the lapse of its lease is the quicker way.
        if silent < LEASE / 2
            && let Some(command) = self.depose(world, role)
        {
            return Some(command);
        }
        if let Some(command) = self.relieve(world, role) {
            return Some(command);
        }
        let look = |after: Duration, from: Instant| (from + after).saturating_duration_since(Instant::now());
        let own = lapsed_after.saturating_sub(silent);
        let wait = match &role.phase {
            PrimaryPhase::Holding => own,
            PrimaryPhase::HandingOver { to } => {
                let silent = self.coordinator.heartbeats().silence_in_term(to) >= lapsed_after;
                let left = look(READY_WITHIN, since);
                if silent || left.is_zero() {
                    let why = if silent { "fell silent" } else { "was not ready in time" };
                    let reason = format!("{to} {why}; see `pvc node log {to}`");
                    return Some(Command::CallOffHandOver { epoch: role.epoch, reason });
                }
                own.min(left)
            }
            // A lease from an older epoch was granted before this leader saw the newer epoch.
            PrimaryPhase::TakingOver { .. } => {
                let left = look(lapsed_after, since);
                if left.is_zero() {
                    return Some(Command::ReleasePrimary { epoch: role.epoch });
                }
                own.min(left)
            }
        };
        self.due = Some(Instant::now() + wait);
        None
    }
}

#[async_trait]
impl Controller for Primary {
    const NAME: &'static str = "primary";
    const READS: &'static [Collection] = &[Collection::Nodes, Collection::Cluster];

    async fn reconcile(&mut self) -> Outcome {
        let now = Instant::now();
        if now - self.last > TICK + STALL {
            tracing::warn!(
                stood_still = ?(now - self.last),
                "this process was paused; the primary does not count as unreachable for that time"
            );
            self.coordinator.heartbeats().rearm();
        }
        let command = self.command(&self.coordinator.world());
        let outcome = match command {
            None => Outcome::Settled,
            Some(command) => {
                let elects = matches!(command, Command::ElectPrimary { .. });
                let done = self.coordinator.submit(command, ACTOR, None).await;
                if elects && matches!(done, Err(SubmitError::Unknown(_))) {
                    self.uncertain = self.coordinator.world().primary().map(|role| role.epoch);
                }
                outcome_of([done])
            }
        };
        let epoch = self.coordinator.world().primary().map(|role| role.epoch);
        if self.uncertain.is_none() || self.uncertain != epoch {
            self.uncertain = None;
            self.coordinator.heartbeats().acknowledge_all();
        }
        self.last = Instant::now();
        outcome
    }

    fn timer(&self) -> Option<Duration> {
        let due = self.due.map(|due| due.saturating_duration_since(Instant::now()));
        Some(due.map_or(TICK, |due| due.clamp(Duration::from_millis(1), TICK)))
    }
}
