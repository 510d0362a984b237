//! Detects which nodes are reachable. What follows from a silence is decided elsewhere.
//!
//! A node's silence is measured on this process's monotonic clock. It starts at the node's last heartbeat or
//! at the start of this leader's term, whichever is later. Therefore an election makes no node unreachable.
//! Only the former leader's silence starts a little earlier, because Raft has shown it.
//! If this process itself was frozen, every node gets the full grace period again.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::fence::may_be_off;
use pvc_model::node::Reachability;
use pvc_model::{Command, Name, Node, World};
use tokio::time::Instant;

use super::super::leader_context::LeaderContext;
use super::findings::has_fault;
use super::{ACTOR, Controller, Outcome, fault_name, outcome_of};

const UNREACHABLE: &str = "node-unreachable";
/// How often at least the silence of nodes is checked.
const TICK: Duration = Duration::from_millis(250);
/// If a tick is late by more than this, this process was frozen or starved, and the nodes are not to blame.
const STALL: Duration = Duration::from_secs(1);

pub(super) struct Liveness<S> {
    coordinator: S,
    last: Instant,
}

impl<S: LeaderContext> Liveness<S> {
    pub fn new(coordinator: S) -> Self {
        Liveness { coordinator, last: Instant::now() }
    }

    /// The new reachability of `node`. None if it has not changed.
    fn judge(&self, node: &Node) -> Option<Reachability> {
        let heartbeats = self.coordinator.heartbeats();
        let grace = self.coordinator.grace();
        let name = &node.meta.name;
        match node.status.reachability {
            Reachability::Reachable if heartbeats.silence_of(name) > grace => Some(Reachability::Unreachable),
            Reachability::Reachable => None,
            Reachability::NeverSeen | Reachability::Unreachable => {
                heartbeats.heard(name).is_some_and(|age| age < grace).then_some(Reachability::Reachable)
            }
        }
    }

    /// All changes of the nodes, and the faults to raise and to clear now.
    fn commands(&self, world: &World) -> Vec<Command> {
        self.coordinator.heartbeats().retain(|name| world.nodes.contains_key(name));
        let mut commands = Vec::new();
        let is_any_raised = has_fault(world, UNREACHABLE);
        for node in world.nodes.values() {
            let change = self.judge(node);
            if let Some(reachability) = change {
                commands.push(Command::SetReachability { node: node.meta.name.clone(), reachability });
            }
            let said = change.unwrap_or(node.status.reachability);
            if said == Reachability::Reachable
                && node.status.facts.problem.is_empty()
                && self.coordinator.heartbeats().lacks_assignments(&node.meta.name)
            {
                commands.push(Command::RecordLackOfAssignments { node: node.meta.name.clone() });
            }
            // The usual case: there is no fault to raise or to clear.
            if said != Reachability::Unreachable && !is_any_raised {
                continue;
            }
            commands.extend(self.fault(world, node, said));
        }
        // Faults of removed nodes are cleared.
        for fault in world.faults.values() {
            let gone = fault.subject.strip_prefix("node/").and_then(|node| node.parse::<Name>().ok());
            if gone.is_some_and(|node| !world.nodes.contains_key(&node)) {
                commands.push(Command::ClearFault { name: fault.meta.name.clone() });
            }
        }
        commands
    }

    /// The command that raises, updates or clears the node's fault to match its reachability. None if the
    /// fault is correct.
    fn fault(&self, world: &World, node: &Node, said: Reachability) -> Option<Command> {
        let fault = fault_name(UNREACHABLE, &node.meta.name);
        let stands = world.faults.get(&fault);
        let raised = stands.is_some();
        let excused = node.is_excused(self.coordinator.heartbeats().silence_of(&node.meta.name))
            || may_be_off(world, node);
        match said {
            Reachability::Unreachable if excused => raised.then_some(Command::ClearFault { name: fault }),
            Reachability::Unreachable => {
                let (message, help) = self.words(&node.meta.name);
                let subject = format!("node/{}", node.meta.name);
                let is_news = stands.is_none_or(|stands| stands.message != message);
                is_news.then_some(Command::RaiseFault {
                    name: fault,
                    subject,
                    message,
                    help,
                    affected: [].into(),
                })
            }
            Reachability::Reachable | Reachability::NeverSeen if raised => {
                Some(Command::ClearFault { name: fault })
            }
            Reachability::Reachable | Reachability::NeverSeen => None,
        }
    }

    /// The message and help of the fault. They contain only what stays true while the fault exists, because
    /// the node's VMs may be started elsewhere at any moment.
    fn words(&self, node: &Name) -> (String, String) {
        match self.coordinator.heartbeats().heard_elsewhere(node) {
            Some(_) => (
                format!(
                    "another coordinator hears node {node}, but the leader does not: the node gets no orders"
                ),
                format!("repair the network between {node} and the coordinators"),
            ),
            None => (
                format!("node {node} is unreachable"),
                format!(
                    "check its power and network, then its daemon; `pvc why node {node}` shows what happens \
                     to its VMs"
                ),
            ),
        }
    }
}

#[async_trait]
impl<S: LeaderContext> Controller for Liveness<S> {
    const NAME: &'static str = "liveness";
    const READS: &'static [Collection] = &[Collection::Nodes, Collection::Faults];

    async fn reconcile(&mut self) -> Outcome {
        let now = Instant::now();
        let heartbeats = self.coordinator.heartbeats();
        if now - self.last > TICK + STALL {
            tracing::warn!(
                stood_still = ?(now - self.last),
                "this process was paused; no node counts as unreachable for that time"
            );
            heartbeats.rearm();
        }
        self.last = now;
        let outcome = loop {
            let commands = self.commands(&self.coordinator.world());
            let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
            tokio::select! {
                biased;
                // The pipeline may have been busy for a long time, and a silent node may have been heard again in
                // the meantime. Then the commands that the pipeline has not taken yet are withdrawn, and the
                // nodes are judged again.
                () = heartbeats.noticed.notified() => {}
                results = futures::future::join_all(submits) => break outcome_of(results),
            }
        };
        // The time that the commit took does not count as a freeze of this process.
        self.last = Instant::now();
        outcome
    }

    fn timer(&self) -> Option<Duration> {
        let world = self.coordinator.world();
        let reachable =
            world.nodes.values().filter(|node| node.status.reachability == Reachability::Reachable);
        let longest = reachable.map(|node| self.coordinator.heartbeats().silence_of(&node.meta.name)).max();
        let left = self.coordinator.grace().saturating_sub(longest.unwrap_or_default());
        Some(TICK.min(left + Duration::from_millis(1)))
    }

    async fn woken(&self) {
        self.coordinator.heartbeats().noticed.notified().await;
    }
}
