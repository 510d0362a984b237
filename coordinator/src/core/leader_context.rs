//! What the safety-critical controllers may read from the leader and ask it to do. `Coordinator` implements
//! this for production. The simulator has its own implementation without Raft, which drives the same
//! controllers through simulated years.
//!
//! There must be no decision about a node or a VM here.

use std::time::Duration;

use pvc_model::change::{Collection, Object};
use pvc_model::node::{NodeRole, Reachability};
use pvc_model::written::listed;
use pvc_model::{Changes, Command, Context, Name, Node, Rejection, Timestamp, World, decide};

use super::ceph::{CephControl, NoCeph};
use super::commit_pipeline::Committed;
use super::coordinator::Coordinator;
use super::environment::Environment;
use super::error::SubmitError;
use super::heartbeats::{Heartbeat, HeartbeatAck, Heartbeats};
use super::power::Power;
use super::probe::Probe;

/// A leader, as its controllers see it. All clones refer to the same leader.
pub trait LeaderContext: Clone + Send + Sync + 'static {
    /// The world as this coordinator has applied it.
    fn world(&self) -> World;

    /// The world for a decision to cut this node's power. Other voters that don't follow the log are unreachable in it: their
    /// heartbeats may still arrive, but they keep no quorum.
    fn world_for_power_cut(&self, _node: &Name) -> World {
        self.world()
    }

    /// Resolves when one of the collections has changed since this call.
    fn next_change(&self, collections: &'static [Collection]) -> impl Future<Output = ()> + Send;

    /// The leader's node, as far as this coordinator knows.
    fn leader(&self) -> Option<Name>;

    /// How long ago the leader sent the last Raft heartbeat that a quorum has answered. None: too long ago,
    /// so there may be another leader by now.
    fn confirmed_ago(&self) -> Option<Duration>;

    /// Whether a quorum has answered a Raft heartbeat that was sent so recently that there can't be another
    /// leader yet.
    fn quorum_acked(&self) -> bool {
        self.confirmed_ago().is_some()
    }

    /// Whether the world is still that of before a recovery, with work that may have been done since.
    fn is_recovering(&self) -> bool {
        false
    }

    fn heartbeats(&self) -> &Heartbeats;

    /// How long at most a former leader may still acknowledge heartbeats after another one has taken over.
    fn lease(&self) -> Duration;

    /// Time since the node's last heartbeat that this leader or an earlier one may have acknowledged.
    fn unacknowledged_for(&self, node: &Name) -> Duration {
        self.heartbeats().unacknowledged_for(node, self.lease())
    }

    /// G, the grace period: a node that was silent for longer is unreachable.
    fn grace(&self) -> Duration;

    /// Checks whether the hosts of silent nodes answer.
    fn probe(&self) -> &dyn Probe;

    /// Controls the nodes' BMCs.
    fn power(&self) -> &dyn Power;

    /// Controls Ceph.
    fn ceph(&self) -> &dyn CephControl {
        &NoCeph
    }

    fn environment(&self) -> &dyn Environment;

    /// Decides and commits a command.
    fn submit(
        &self,
        command: Command,
        actor: &str,
        request_id: Option<String>,
    ) -> impl Future<Output = Result<Committed, SubmitError>> + Send;

    /// Returns what `submit` would change now. Changes nothing.
    fn check(&self, world: &World, command: &Command, actor: &str) -> Result<Changes, Rejection> {
        let environment = self.environment();
        let mut context = Context::new(Timestamp(environment.wall_now_ms()), actor, environment.seed());
        decide(world, command, &mut context)
    }

    /// Handles a heartbeat of a node, received in `term`, in which this coordinator leads. The node's lease
    /// depends on the answer.
    fn handle_heartbeat(
        &self,
        term: u64,
        node: &Name,
        mut beat: Heartbeat,
    ) -> Result<HeartbeatAck, SubmitError> {
        let world = self.world();
        let object = world.node(node)?;
        let is_coordinator = object.spec.role == NodeRole::Coordinator;
        if !is_coordinator {
            // Only coordinators receive the heartbeats of other nodes. Such claims by other nodes are
            // ignored.
            beat.heard.clear();
        }
        // Recorded before the world is read again below. A controller that sees the committed denial of the
        // lease must also see that this heartbeat may have been acknowledged.
        let may_be = !object.is_denied_lease();
        if may_be {
            self.heartbeats().may_be_acknowledged(node);
        }
        let sequence = beat.sequence;
        let acknowledged = self.heartbeats().record(node, beat);
        // The world is read again after the heartbeat was recorded. It then includes decisions that were made
        // while the node got no acknowledgements.
        let world = self.world();
        if !may_be || world.node(node)?.is_denied_lease() {
            let detail = "it is fenced: it gets no lease until it is back and runs no VM";
            return Err(Rejection::precondition("node-not-fenced", format!("node/{node}"), detail).into());
        }
        let Some(confirmed_ago) = self.confirmed_ago().filter(|_| acknowledged) else {
            return Err(SubmitError::NotLeader { leader: None });
        };
        Ok(HeartbeatAck {
            sequence,
            term,
            revision: world.revision,
            incarnation: world.incarnation(),
            confirmed_ago,
            loads: if is_coordinator { self.heartbeats().loads() } else { Vec::new() },
            no_node_is_late: is_coordinator && !self.heartbeats().awaits_any(world.nodes.keys()),
        })
    }
}

impl Coordinator {
    /// For a refusal that holds only in [`LeaderContext::world_for_power_cut`].
    pub(crate) fn naming_laggards(&self, mut refusal: Rejection) -> Rejection {
        let voters = self.sight(&Coordinator::world(self)).voters;
        let lagging = voters.iter().filter(|(_, follows)| !**follows).map(|(name, _)| name);
        refusal.detail = format!("{}; out of step with the leader: {}", refusal.detail, listed(lagging));
        refusal
    }
}

impl LeaderContext for Coordinator {
    fn is_recovering(&self) -> bool {
        !self.knows_recovery(&Coordinator::world(self))
    }

    fn world(&self) -> World {
        Coordinator::world(self)
    }

    fn world_for_power_cut(&self, node: &Name) -> World {
        let mut world = Coordinator::world(self);
        for (name, follows) in self.sight(&world).voters {
            if let Some(voter) = world.nodes.get(&name).filter(|_| !follows && name != *node) {
                let mut voter = Node::clone(voter);
                voter.status.reachability = Reachability::Unreachable;
                world.put(Object::Node(voter));
            }
        }
        world
    }

    fn next_change(&self, collections: &'static [Collection]) -> impl Future<Output = ()> + Send {
        self.shared.feed.routes.next_change(collections)
    }

    fn leader(&self) -> Option<Name> {
        Coordinator::leader(self)
    }

    fn confirmed_ago(&self) -> Option<Duration> {
        self.shared.store.quorum_acked_ago().filter(|ago| *ago < self.shared.options.lease)
    }

    fn heartbeats(&self) -> &Heartbeats {
        Coordinator::heartbeats(self)
    }

    fn lease(&self) -> Duration {
        self.shared.options.lease
    }

    fn grace(&self) -> Duration {
        Coordinator::grace(self)
    }

    fn probe(&self) -> &dyn Probe {
        Coordinator::probe(self)
    }

    fn power(&self) -> &dyn Power {
        Coordinator::power(self)
    }

    fn ceph(&self) -> &dyn CephControl {
        Coordinator::ceph(self)
    }

    fn environment(&self) -> &dyn Environment {
        Coordinator::environment(self)
    }

    fn submit(
        &self,
        command: Command,
        actor: &str,
        request_id: Option<String>,
    ) -> impl Future<Output = Result<Committed, SubmitError>> + Send {
        Coordinator::submit(self, command, actor, request_id)
    }

    fn check(&self, world: &World, command: &Command, actor: &str) -> Result<Changes, Rejection> {
        Coordinator::check(self, world, command, actor)
    }
}
