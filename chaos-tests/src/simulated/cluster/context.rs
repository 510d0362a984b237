//! What all parts of one simulation share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_node::hypervisor::fake::{FakeWorld, Timing};
use pvc_node::primary::fake::FakeSegment;
use pvc_node::storage::fake::FakeStorage;
use tokio::time::Instant;

use super::change_log::ChangeLog;
use super::checks::circumstances::Circumstances;
use super::checks::host_tasks::HostTaskWatch;
use super::checks::ledger::Ledger;
use super::checks::repository_copies::CopyWatch;
use super::checks::results::ResultWatch;
use super::osds::Osds;
use super::services::Services;
use super::systems::Systems;
use crate::invariants::Invariants;
use crate::simulated::host_power::HostPower;
use crate::simulated::leases::Leases;
use crate::simulated::net::{Net, Place};
use crate::simulated::replicas::Replicas;
use crate::simulated::storage::Storage;
use crate::simulated::transport::Directory;
use crate::trace::Trace;

/// The primary's floating address.
pub const FLOATING: &str = "10.0.0.9/24";
/// Time until a daemon closes a connection that does not answer: `KeepAlive::NODE`.
pub const CONNECTIONS_END: Duration = Duration::from_secs(4);

#[derive(Clone)]
pub struct SimContext {
    pub seed: u64,
    pub begun: Instant,
    pub trace: Trace,
    pub change_log: ChangeLog,
    pub invariants: Invariants,
    pub net: Net,
    pub directory: Directory,
    pub guests: FakeWorld,
    pub host_power: HostPower,
    pub storage: Storage,
    pub ledger: Ledger,
    pub host_tasks: HostTaskWatch,
    pub circumstances: Circumstances,
    pub copies: CopyWatch,
    pub results: ResultWatch,
    pub systems: Systems,
    pub services: Services,
    pub osds: Osds,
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
        let storage = Storage::default();
        let host_power = HostPower::new(guests.clone(), leases.clone(), invariants.clone());
        let ledger = Ledger::new(storage.contents.clone(), invariants.clone());
        SimContext {
            osds: Osds::new(host_power.clone(), ledger.clone(), invariants.clone(), trace.clone()),
            host_power,
            seed,
            change_log: ChangeLog::default(),
            begun: Instant::now(),
            net: Net::new(seed, trace.clone()).by_connections(CONNECTIONS_END),
            directory: Directory::default(),
            guests,
            ledger,
            storage,
            host_tasks: HostTaskWatch::default(),
            circumstances: Circumstances::default(),
            copies: CopyWatch::default(),
            systems: Systems::default(),
            services: Services::default(),
            results: ResultWatch::default(),
            frozen: Arc::default(),
            segment: FakeSegment::default(),
            replicas: Replicas::new(invariants.clone(), leases.clone()),
            leases,
            coordinators: (1..=coordinators).map(Place).collect(),
            trace,
            invariants,
        }
    }

    pub fn pools(&self) -> Vec<FakeStorage> {
        self.storage.pools().into_iter().map(|pool| pool.inner).collect()
    }
}
