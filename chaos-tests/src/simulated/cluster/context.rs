//! What all parts of one simulation share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_node::hypervisor::fake::{FakeWorld, Timing};
use pvc_node::primary::fake::FakeSegment;
use pvc_node::storage::fake::FakeStorage;
use tokio::time::Instant;

use super::storage::StorageCuts;
use crate::invariants::Invariants;
use crate::simulated::host_power::HostPower;
use crate::simulated::leases::Leases;
use crate::simulated::net::{Net, Place};
use crate::simulated::replicas::Replicas;
use crate::simulated::transport::Directory;
use crate::simulated::{POOL, SECOND_POOL};
use crate::trace::Trace;

/// The primary's floating address.
pub const FLOATING: &str = "10.0.0.9/24";
/// Time until a daemon closes a connection that does not answer: `KeepAlive::NODE`.
const CONNECTIONS_END: Duration = Duration::from_secs(4);
const POOL_BYTES: u64 = 1 << 40;

#[derive(Clone)]
pub struct SimContext {
    pub seed: u64,
    pub begun: Instant,
    pub trace: Trace,
    pub invariants: Invariants,
    pub net: Net,
    pub directory: Directory,
    pub guests: FakeWorld,
    pub host_power: HostPower,
    pub pool: FakeStorage,
    pub second_pool: FakeStorage,
    pub storage_cuts: StorageCuts,
    /// The network segment with the floating address.
    pub segment: FakeSegment,
    pub leases: Leases,
    /// Hosts with a frozen daemon.
    pub frozen: Arc<Mutex<BTreeSet<Place>>>,
    pub replicas: Replicas,
    /// Places of all coordinators, including those that join later.
    pub coordinators: Vec<Place>,
}

impl SimContext {
    pub fn new(seed: u64, coordinators: u8, verbose: bool) -> SimContext {
        let trace = Trace::new(verbose);
        let invariants = Invariants::new(trace.clone());
        let leases = Leases::default();
        let guests = FakeWorld::new(Timing::default());
        SimContext {
            host_power: HostPower::new(guests.clone(), leases.clone(), invariants.clone()),
            seed,
            begun: Instant::now(),
            net: Net::new(seed, trace.clone()).by_connections(CONNECTIONS_END),
            directory: Directory::default(),
            guests,
            storage_cuts: StorageCuts::default(),
            frozen: Arc::default(),
            pool: FakeStorage::new(POOL.parse().expect("a name"), POOL_BYTES),
            second_pool: FakeStorage::new(SECOND_POOL.parse().expect("a name"), POOL_BYTES),
            segment: FakeSegment::default(),
            replicas: Replicas::new(invariants.clone(), leases.clone()),
            leases,
            coordinators: (1..=coordinators).map(Place).collect(),
            trace,
            invariants,
        }
    }

    pub fn pools(&self) -> Vec<FakeStorage> {
        vec![self.pool.clone(), self.second_pool.clone()]
    }
}
