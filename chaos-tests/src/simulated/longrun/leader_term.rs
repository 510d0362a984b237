//! One leader during its term. It implements the interface that the real controllers need. It starts without any record
//! of heartbeats. It ends with its process, or when it learns of a later term; until then it believes to be the leader.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_coordinator::core::controllers::watch_over_nodes;
use pvc_coordinator::core::power::Power;
use pvc_coordinator::core::{Committed, Environment, Heartbeats, LeaderContext, Probe, SubmitError};
use pvc_model::change::Collection;
use pvc_model::fence::ProofKind;
use pvc_model::node::Reachability;
use pvc_model::{Command, Context, Name, Timestamp, World};
use raft_store::Pause;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::broadcast::Broadcast;
use super::context::{LongrunContext, vote_silence};
use super::sabotage::Sabotage;
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::simulated::host_power::{FakeBmcNetwork, FakeProbe};
use crate::simulated::net::Place;
use crate::trace::Trace;

const GRACE: Duration = Duration::from_secs(3);
/// If there is no quorum for this time, the caller is told that the outcome is unknown.
const PROPOSAL_PATIENCE: Duration = Duration::from_secs(5);

/// Clones share the same leader.
#[derive(Clone)]
pub struct LeaderTerm(Arc<Inner>);

struct Inner {
    context: LongrunContext,
    place: Place,
    node: Name,
    term: u64,
    pause: Pause,
    heartbeats: Arc<Heartbeats>,
    /// Commands are decided in the order of their arrival.
    pipeline: tokio::sync::Mutex<()>,
    /// The objects as this leader knows them. It never sees changes of later terms.
    world: Broadcast<World>,
    /// When a quorum last answered this leader.
    acked: Mutex<Instant>,
    probe: FakeProbe<()>,
    power: FakeBmcNetwork,
    clock: Wall,
    over: CancellationToken,
}

/// A wall clock with a small error, and random numbers from the seed.
struct Wall {
    trace: Trace,
    skew_ms: u64,
    dice: Dice,
}

impl Environment for Wall {
    fn wall_now_ms(&self) -> u64 {
        1_700_000_000_000 + self.skew_ms + self.trace.millis()
    }

    fn seed(&self) -> [u64; 2] {
        [self.dice.bits(), self.dice.bits()]
    }
}

impl LeaderTerm {
    /// Starts a new term with this leader. `heartbeats` contains the heartbeats that this coordinator has received; it
    /// lives as long as the coordinator's process.
    pub fn begin(context: &LongrunContext, place: Place, heartbeats: Arc<Heartbeats>) -> LeaderTerm {
        let term = context.store.begin_term();
        context.say(format!("{place} leads in term {term}"));
        let pause = context.pause(place);
        let inner = Inner {
            place,
            node: place.node(),
            term,
            heartbeats,
            pipeline: tokio::sync::Mutex::default(),
            world: Broadcast::new(context.store.world(), context.dice.clone()),
            acked: Mutex::new(Instant::now()),
            probe: FakeProbe {
                here: place,
                net: context.net.clone(),
                host_power: context.host_power.clone(),
            },
            power: FakeBmcNetwork {
                here: place,
                host_power: context.host_power.clone(),
                pause: pause.clone(),
            },
            clock: Wall {
                trace: context.trace.clone(),
                skew_ms: context.dice.roll(120_000),
                dice: context.dice.clone(),
            },
            over: CancellationToken::new(),
            pause,
            context: context.clone(),
        };
        if context.sabotage != Some(Sabotage::NotArmed) {
            inner.heartbeats.arm();
        }
        let leader_term = LeaderTerm(Arc::new(inner));
        for drive in watch_over_nodes(&leader_term) {
            tokio::spawn(
                leader_term.0.over.clone().run_until_cancelled_owned(leader_term.0.pause.hold(drive)),
            );
        }
        leader_term
    }

    pub fn term(&self) -> u64 {
        self.0.term
    }

    pub fn place(&self) -> Place {
        self.0.place
    }

    /// Ends this leader, because its process has ended or it has learned of a later term.
    pub fn end(&self) {
        self.0.over.cancel();
        self.0.context.forget_leader_term(self.0.term);
    }

    pub fn is_over(&self) -> bool {
        self.0.over.is_cancelled()
    }

    fn is_newest(&self) -> bool {
        self.0.term == self.0.context.store.term()
    }

    /// Checks decisions that a real leader must never make, at the moment when they take effect.
    fn judge(&self, command: &Command) {
        let context = &self.0.context;
        let lease = |node: &Name| {
            let place = Place::of_node(node)?;
            let lease = context.leases.lock().get(&place).cloned();
            lease.filter(|lease| lease.is_valid()).map(|lease| format!("{place} has its lease: {lease:?}"))
        };
        let (rule, has_lease) = match command {
            Command::SetReachability { node, reachability: Reachability::Unreachable } => {
                (Invariant::GraceOutlastsLease, lease(node))
            }
            Command::BeginFence { node, .. } | Command::AcceptProof { node, .. } => {
                (Invariant::NoFalseFence, lease(node))
            }
            _ => return,
        };
        if let Some(has_lease) = has_lease {
            context.invariants.violated(rule, format!("{command:?}: {has_lease}"));
        }
    }

    fn commit(&self, command: &Command, actor: &str) -> Result<Committed, SubmitError> {
        let inner = &self.0;
        let mut context = Context::new(Timestamp(inner.clock.wall_now_ms()), actor, inner.clock.seed());
        let before = inner.context.store.world().revision;
        let committed = inner.context.store.commit(self.0.term, command, &mut context)?;
        if committed.revision > before {
            inner.context.say(format!("{}: {command:?}", inner.place));
            self.judge(command);
            inner.world.tell(committed.world.clone());
        }
        Ok(committed)
    }
}

impl LeaderContext for LeaderTerm {
    fn world(&self) -> World {
        self.0.world.newest()
    }

    fn next_change(&self, collections: &'static [Collection]) -> impl Future<Output = ()> + Send {
        let (mut worlds, older) = (self.0.world.subscribe(), self.world());
        let has_changed = move |world: &World| collections.iter().any(|it| world.has_changed(&older, *it));
        async move { drop(worlds.wait_for(has_changed).await) }
    }

    fn leader(&self) -> Option<Name> {
        Some(self.0.node.clone())
    }

    fn confirmed_ago(&self) -> Option<Duration> {
        let now = Instant::now();
        let mut acked = self.0.acked.lock();
        if self.is_newest() && self.0.context.has_quorum(self.0.place) {
            *acked = now;
        }
        if self.0.context.sabotage == Some(Sabotage::NoQuorumAsked) {
            return Some(Duration::ZERO);
        }
        Some(now - *acked).filter(|ago| *ago < vote_silence())
    }

    fn heartbeats(&self) -> &Heartbeats {
        &self.0.heartbeats
    }

    fn lease(&self) -> Duration {
        vote_silence()
    }

    fn grace(&self) -> Duration {
        match self.0.context.sabotage {
            Some(Sabotage::ShortGrace) => GRACE - Duration::from_millis(1200),
            _ => GRACE,
        }
    }

    fn probe(&self) -> &dyn Probe {
        &self.0.probe
    }

    fn power(&self) -> &dyn Power {
        &self.0.power
    }

    fn environment(&self) -> &dyn Environment {
        &self.0.clock
    }

    async fn submit(
        &self,
        command: Command,
        actor: &str,
        _: Option<String>,
    ) -> Result<Committed, SubmitError> {
        let context = &self.0.context;
        let turn = self.0.pipeline.lock().await;
        // The duration of a commit: an fsync on this host and on a quorum.
        tokio::time::sleep(context.dice.millis(1, 4)).await;
        if self.is_over() || !self.is_newest() || !context.has_quorum(self.0.place) {
            drop(turn);
            tokio::time::sleep(PROPOSAL_PATIENCE).await;
            return Err(SubmitError::Unknown("no quorum has confirmed it in time".to_owned()));
        }
        let committed = self.commit(&command, actor)?;
        if let (Some(Sabotage::NoProof), Command::BeginFence { node, .. }) = (context.sabotage, &command)
            && let Some(fence) = &committed.world.nodes[node].status.fence
        {
            let proof =
                Command::AcceptProof { node: node.clone(), epoch: fence.epoch, kind: ProofKind::Power };
            self.commit(&proof, actor)?;
        }
        Ok(committed)
    }
}
