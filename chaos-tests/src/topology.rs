//! The kind of cluster to simulate.

use raft_store::{Checkpoint, Timing};

/// The size and options of a cluster.
#[derive(Clone, Debug)]
pub struct Topology {
    /// Number of hosts that vote: 1, 3 or 5.
    pub coordinators: u8,
    /// Number of spare hosts, which can become voters later.
    pub spares: u8,
    /// Number of hosts that only run guests.
    pub hypervisors: u8,
    pub checkpoint: Checkpoint,
    /// Maximum duration of a disk's sync, in milliseconds.
    pub sync_max_ms: u64,
    /// Maximum error of the wall clocks, in milliseconds.
    pub clock_skew_max_ms: u64,
    /// Whether the hosts' BMCs are registered in the cluster.
    pub bmcs: bool,
    /// Whether hosts stop their guests when they are cut off.
    pub guards: bool,
    /// Whether hosts report their boots. Only then do users change their power, packages and layouts.
    pub boot_ids: bool,
    /// Whether it also has a local pool, one in Ceph, and a backup repository with a plan.
    pub full_storage: bool,
    /// Whether PVC runs that Ceph, with an OSD on each host.
    pub own_ceph: bool,
    /// None: the product's default.
    pub fence_delay_seconds: Option<u32>,
    /// `store.patience` of the coordinators: the factor by which their elections are slower than usual.
    pub patience: u32,
}

impl Default for Topology {
    fn default() -> Self {
        Topology {
            coordinators: 3,
            spares: 0,
            hypervisors: 1,
            checkpoint: Checkpoint::default(),
            sync_max_ms: 4,
            clock_skew_max_ms: 2000,
            bmcs: false,
            guards: false,
            boot_ids: false,
            full_storage: false,
            own_ceph: false,
            fence_delay_seconds: None,
            patience: 1,
        }
    }
}

impl Topology {
    /// The same calculation as in `pvcd` for `store.patience`.
    pub fn timing(&self) -> Timing {
        let Timing { heartbeat, election_min, election_max, snapshot } = Timing::default();
        Timing {
            heartbeat: heartbeat * self.patience,
            election_min: election_min * self.patience,
            election_max: election_max * self.patience,
            snapshot,
        }
    }
}
