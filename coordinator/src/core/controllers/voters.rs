//! Replaces a dead voter by a standby. `pvc_model::voting` decides and the decision is committed. Then the
//! current leader changes the Raft membership to match. This controller also raises a fault if a change of
//! voters does not complete.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::command::replaced_fault;
use pvc_model::node::{NodeRole, Reachability};
use pvc_model::voting::{SILENT, Verdict, VotingMember, replacement};
use pvc_model::{Command, Name, Node, World};
use raft_store::{MemberStatus, Status};
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::super::leader::any_next_leader;
use super::{ACTOR, Controller, Outcome, cluster_fault, outcome_of};

const TICK: Duration = Duration::from_secs(1);
/// A standby may be behind by this many entries. The store accepts about the same lag before it lets a
/// learner vote.
const CLOSE_ENOUGH: u64 = 100;
/// Only nodes that fell silent at most this long before the dead voter count as a sign of a broken network.
const TOGETHER: Duration = Duration::from_secs(60);

/// A change of voters takes a few syncs of the log. If it lasts longer than this, it will not complete
/// without help.
const CHANGE_PATIENCE: Duration = Duration::from_secs(15);
const CHANGE_FAULT: &str = "voters-half-changed";

pub(super) struct Voters {
    coordinator: Coordinator,
    /// Since when the Raft configuration has been joint: the old and the new voters decide together.
    changing_since: Option<Instant>,
    leads_since: Instant,
    /// Nodes that were already silent when this term began, and have not been heard since. They don't count
    /// as newly silent.
    long_silent: BTreeSet<Name>,
    held: String,
}

impl Voters {
    pub fn new(coordinator: Coordinator) -> Self {
        let world = coordinator.world();
        let silent = |node: &&std::sync::Arc<Node>| node.status.reachability != Reachability::Reachable;
        let long_silent = world.nodes.values().filter(silent).map(|node| node.meta.name.clone()).collect();
        let (leads_since, changing_since) = (Instant::now(), None);
        Voters { coordinator, changing_since, leads_since, long_silent, held: String::new() }
    }

    /// The fault about a change of voters that does not complete.
    fn half_changed(&mut self, world: &World, status: &Status) -> Option<Command> {
        self.changing_since = status.joint.then(|| self.changing_since.unwrap_or_else(Instant::now));
        let lasts = self.changing_since.is_some_and(|since| since.elapsed() > CHANGE_PATIENCE);
        let message = "a change of voters is not finished: the old and the new ones must each have a majority, and the death \
                       of one may stop the cluster";
        let help = "bring back the coordinators that do not answer: pvc status --verbose";
        cluster_fault(world, CHANGE_FAULT, lasts.then(|| (message.to_owned(), help)))
    }

    /// Changes the Raft membership to match the objects. None if it already does.
    async fn follow(&self, world: &World, status: &Status) -> Option<Outcome> {
        let node_of = |member: &MemberStatus| {
            let id = member.member.id;
            world.nodes.values().find(|node| id != 0 && node.status.member_id == id)
        };
        let to_go =
            |member: &&MemberStatus| member.voter && node_of(member).is_some_and(|node| node.spec.standby);
        let going = status.members.iter().find(to_go)?.member.id;
        let store = self.coordinator.store();
        let to_come = status.members.iter().find(|member| {
            let wanted =
                |node: &std::sync::Arc<Node>| node.spec.role == NodeRole::Coordinator && !node.spec.standby;
            !member.voter && node_of(member).is_some_and(wanted)
        });
        let changed = match to_come {
            _ if going == status.id => match any_next_leader(store, world) {
                Some(other) => store.transfer_leadership(other).await,
                None => return Some(Outcome::Settled),
            },
            Some(coming) => store.replace(going, coming.member.id).await,
            None => store.demote(going).await,
        };
        Some(match changed {
            Ok(()) => {
                tracing::info!(
                    member = going, by = ?to_come.map(|m| m.member.id),
                    "a voter has become a standby"
                );
                Outcome::Progressed
            }
            Err(error) => Outcome::Blocked(error.to_string()),
        })
    }

    /// How long nothing has been heard of a node in this term, through its heartbeats or through Raft.
    fn silence(&self, node: &Node, status: &Status) -> Duration {
        let id = node.status.member_id;
        if id != 0 && id == status.id {
            return Duration::ZERO;
        }
        let agent = self.coordinator.heartbeats().silence_of(&node.meta.name);
        let led_for = self.leads_since.elapsed();
        match status.members.iter().find(|member| id != 0 && member.member.id == id) {
            // Silence before the start of this term is not counted.
            Some(member) => agent.min(member.silent_for.unwrap_or(led_for)).min(led_for),
            None => agent,
        }
    }

    fn members(&self, world: &World, status: &Status) -> Vec<VotingMember> {
        let coordinators = world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator);
        let member = |node: &std::sync::Arc<Node>| {
            let member = status.members.iter().find(|m| m.member.id == node.status.member_id)?;
            let behind = status.last_log.saturating_sub(member.matched.unwrap_or(0));
            Some(VotingMember {
                node: node.meta.name.clone(),
                votes: member.voter,
                standby: node.spec.standby,
                silent_for: self.silence(node, status),
                caught_up: member.matched.is_some() && behind <= CLOSE_ENOUGH,
            })
        };
        coordinators.filter_map(member).collect()
    }

    fn verdict(&mut self, world: &World, status: &Status) -> Verdict {
        let after = world.settings().replace_voter_after_seconds;
        let after = after.map(|seconds| Duration::from_secs(seconds.into()));
        let silences: Vec<(&Name, Duration)> =
            world.nodes.values().map(|node| (&node.meta.name, self.silence(node, status))).collect();
        self.long_silent.retain(|name| silences.iter().any(|(n, s)| *n == name && *s >= SILENT));
        let horizon = after.unwrap_or_default() + TOGETHER;
        let news = |(name, silent): &&(&Name, Duration)| {
            *silent >= SILENT && *silent <= horizon && !self.long_silent.contains(*name)
        };
        let silent = silences.iter().filter(news).count();
        replacement(&self.members(world, status), after, silent, world.nodes.len())
    }

    /// Clears the faults of replaced voters that are heard again.
    fn back(&self, world: &World, status: &Status) -> Vec<Command> {
        let stands_by = |node: &&std::sync::Arc<Node>| {
            world.faults.contains_key(&replaced_fault(&node.meta.name)) && self.silence(node, status) < SILENT
        };
        let back = world.nodes.values().filter(stands_by);
        back.map(|node| Command::ClearFault { name: replaced_fault(&node.meta.name) }).collect()
    }
}

#[async_trait]
impl Controller for Voters {
    const NAME: &'static str = "voters";
    const READS: &'static [Collection] = &[Collection::Nodes, Collection::Cluster, Collection::Faults];

    async fn reconcile(&mut self) -> Outcome {
        let world = self.coordinator.world();
        let status = self.coordinator.store().status().borrow().clone();
        if let Some(fault) = self.half_changed(&world, &status) {
            return outcome_of([self.coordinator.submit(fault, ACTOR, None).await]);
        }
        if let Some(outcome) = self.follow(&world, &status).await {
            return outcome;
        }
        let mut commands = self.back(&world, &status);
        match self.verdict(&world, &status) {
            Verdict::Keep => self.held.clear(),
            Verdict::Held(why) if self.held != why => {
                tracing::warn!(why, "an unreachable voter is not replaced");
                self.held = why;
            }
            Verdict::Held(_) => {}
            Verdict::Replace { dead, by } => {
                tracing::warn!(%dead, %by, "an unreachable voter is replaced by a standby");
                commands.push(Command::ReplaceVoter { dead, by });
            }
        }
        let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    fn timer(&self) -> Option<Duration> {
        Some(TICK)
    }
}
