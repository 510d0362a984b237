//! The state that all parts of one simulated cluster share: the network, boards and guests of its hosts, its objects,
//! and which daemons run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pvc_node::hypervisor::fake::{FakeWorld, Timing};
use raft_store::Pause;
use tokio::sync::watch;

use super::broadcast::Broadcast;
use super::fake_store::FakeStore;
use super::leader_term::LeaderTerm;
use super::sabotage::Sabotage;
use crate::dice::Dice;
use crate::invariants::Invariants;
use crate::simulated::host_power::HostPower;
use crate::simulated::leases::Leases;
use crate::simulated::net::{Net, Place};
use crate::trace::Trace;

/// After a leader's last sign of life, no member votes for another one during this time. The value comes from the real
/// store.
pub fn vote_silence() -> Duration {
    raft_store::Timing::default().election_max
}

/// Clones share the same state.
#[derive(Clone)]
pub struct LongrunContext {
    pub seed: u64,
    pub dice: Dice,
    pub trace: Trace,
    pub invariants: Invariants,
    pub net: Net<()>,
    pub guests: FakeWorld,
    pub host_power: HostPower,
    pub leases: Leases,
    pub store: FakeStore,
    pub voters: Vec<Place>,
    pub places: Vec<Place>,
    pub sabotage: Option<Sabotage>,
    hosts: Arc<[Host]>,
    /// The newest leader, and older ones that do not know yet that their term is over.
    leader_terms: Arc<Mutex<Vec<LeaderTerm>>>,
    /// A counter that changes whenever a daemon starts or stops, or a network connection changes.
    changes: Arc<Broadcast<u64>>,
}

#[derive(Default)]
struct Host {
    /// Whether its daemon runs. A frozen daemon counts as running.
    up: AtomicBool,
    pause: Pause,
}

impl LongrunContext {
    pub fn new(
        seed: u64,
        voters: u8,
        others: u8,
        sabotage: Option<Sabotage>,
        verbose: bool,
    ) -> LongrunContext {
        let trace = Trace::new(verbose);
        let invariants = Invariants::new(trace.clone());
        let (leases, guests) = (Leases::default(), FakeWorld::new(Timing::default()));
        let places: Vec<Place> = (1..=voters + others).map(Place).collect();
        let host_power = HostPower::new(guests.clone(), leases.clone(), invariants.clone());
        for place in &places {
            guests.add_host(&place.node(), &place.migration_address());
            host_power.add(*place);
        }
        LongrunContext {
            seed,
            dice: Dice::new(seed, "ground"),
            net: Net::new(seed, trace.clone()),
            store: FakeStore::new(seed, invariants.clone()),
            trace,
            invariants,
            guests,
            host_power,
            leases,
            voters: (1..=voters).map(Place).collect(),
            places,
            sabotage,
            hosts: (1..=voters + others).map(|_| Host::default()).collect(),
            leader_terms: Arc::default(),
            changes: Arc::new(Broadcast::new(0, Dice::new(seed, "who sees a change first"))),
        }
    }

    pub fn say(&self, line: impl Into<String>) {
        self.trace.say(line);
    }

    /// Time since the beginning.
    pub fn lived(&self) -> Duration {
        self.trace.lived()
    }

    /// Reports that a daemon or a network connection has changed.
    pub fn changed(&self) {
        self.changes.tell(self.changes.newest() + 1);
    }

    pub fn changes_so_far(&self) -> u64 {
        self.changes.newest()
    }

    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub fn set_up(&self, place: Place, up: bool) {
        self.host(place).up.store(up, Ordering::Relaxed);
        self.changed();
    }

    fn host(&self, place: Place) -> &Host {
        &self.hosts[usize::from(place.0) - 1]
    }

    pub fn pause(&self, place: Place) -> Pause {
        self.host(place).pause.clone()
    }

    /// Whether its daemon runs and is not frozen.
    pub fn is_awake(&self, place: Place) -> bool {
        self.is_up(place) && !self.host(place).pause.is_stopped()
    }

    pub fn is_up(&self, place: Place) -> bool {
        self.host(place).up.load(Ordering::Relaxed)
    }

    /// Whether a coordinator at this place can reach a quorum, including itself.
    pub fn has_quorum(&self, place: Place) -> bool {
        let reached = |other: &&Place| {
            **other == place && self.is_up(place) || self.is_awake(**other) && self.net.joined(place, **other)
        };
        2 * self.voters.iter().filter(reached).count() > self.voters.len()
    }

    pub fn install(&self, leader_term: LeaderTerm) {
        self.leader_terms.lock().push(leader_term);
        self.changed();
    }

    pub fn leader_terms(&self) -> Vec<LeaderTerm> {
        self.leader_terms.lock().clone()
    }

    pub fn forget_leader_term(&self, term: u64) {
        self.leader_terms.lock().retain(|leader_term| leader_term.term() != term);
        self.changed();
    }

    /// The leader of the newest term, if its process still exists.
    pub fn leader(&self) -> Option<LeaderTerm> {
        let term = self.store.term();
        self.leader_terms.lock().iter().find(|leader_term| leader_term.term() == term).cloned()
    }

    /// Transmits a message. It arrives immediately if the connection has no faults. Returns false if the message is
    /// lost.
    pub async fn carry(&self, from: Place, to: Place) -> bool {
        self.net.is_fair(from, to) || self.net.carry(from, to).await
    }
}
