//! The cluster's own object: its settings and its own state. There is only one. It is created with the first
//! change; until then, the defaults apply.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::Meta;
use crate::authority::Roll;
use crate::ceph::Ceph;
use crate::cluster_test::ClusterTest;
use crate::enrollment::Enrollment;
use crate::fence::{Brake, Disarmed};
use crate::host_networks::HostNetworks;
use crate::layout::{Layout, NetworkChange};
use crate::name::Name;
use crate::network::fabric::Fabric;
use crate::primary::{Floating, Primary};
use crate::upgrade::Upgrade;

/// The name of the only object.
pub const NAME: &str = "cluster";

/// Default: seconds after which a dead voter is replaced.
pub const REPLACE_VOTER_AFTER_DEFAULT: u32 = 15;
/// The range that users can set.
pub const REPLACE_VOTER_AFTER_RANGE: std::ops::RangeInclusive<u32> = 5..=86_400;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    pub meta: Meta,
    pub spec: ClusterSpec,
    pub status: ClusterState,
}

/// Default: how many live migrations may leave a node, and how many may arrive there, at the same time.
pub const MIGRATIONS_PER_NODE_DEFAULT: u32 = 2;
pub const MIGRATIONS_PER_NODE_RANGE: std::ops::RangeInclusive<u32> = 1..=16;

/// What happens when starting a VM would leave too little room to survive the death of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Nothing.
    Off,
    /// The VM is started, and a fault reports the shortage.
    Warn,
    /// The VM is not started.
    Refuse,
}

/// Whether the cluster moves VMs to better nodes by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Balance {
    Manual,
    Automatic,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSpec {
    /// What people call the cluster. May be empty.
    pub name: String,
    /// Where the web interface is. May be empty.
    pub web_address: String,
    /// A voter that has not answered for this many seconds is replaced by a standby. None: never
    /// automatically.
    pub replace_voter_after_seconds: Option<u32>,
    /// 0: the default. See [`crate::fence::delay`].
    pub fence_delay_seconds: u32,
    /// None: the default. 0: never. See [`crate::World::hang_timeout`].
    pub hang_timeout_seconds: Option<u32>,
    pub admission: Admission,
    /// 1 to 16.
    pub migrations_per_node: u32,
    /// The limit for each migration, in MiB per second. 0: none.
    pub migration_bandwidth_mib: u32,
    pub host_networks: HostNetworks,
    /// The layout that new nodes get.
    pub layout: Option<Arc<Layout>>,
    pub balance: Balance,
    /// The address of the primary. None: it has no address of its own.
    pub floating: Option<Floating>,
    /// Settings that all client networks share.
    pub fabric: Fabric,
    /// Viewers get no console logs and no user-data, and operators attach no VM to the hosts' networks.
    pub strict_roles: bool,
    /// Each coordinator runs `pvc-api` with the web interface.
    pub web_on_coordinators: bool,
}

impl Default for ClusterSpec {
    fn default() -> Self {
        ClusterSpec {
            replace_voter_after_seconds: Some(REPLACE_VOTER_AFTER_DEFAULT),
            name: String::new(),
            web_address: String::new(),
            admission: Admission::Warn,
            migrations_per_node: MIGRATIONS_PER_NODE_DEFAULT,
            migration_bandwidth_mib: 0,
            fence_delay_seconds: 0,
            hang_timeout_seconds: None,
            host_networks: HostNetworks::default(),
            layout: None,
            balance: Balance::Manual,
            floating: None,
            fabric: Fabric::default(),
            strict_roles: false,
            web_on_coordinators: false,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// Increases with each restore of a backup and each recovery from a lost quorum. Messages from before
    /// refer to a state that this cluster may not know, and are refused.
    pub incarnation: u64,
    /// Number of recoveries from a lost quorum that are reflected in the stored objects.
    pub recoveries: u64,
    /// Counts the removals of nodes. Each one replaces the migration CA.
    pub removed_nodes: u64,
    /// The keys of the last hosts that were removed or replaced, oldest first. See [`World::is_former_key`].
    pub former_keys: Vec<String>,
    /// Nodes that have not yet reported their guests after a restore or a recovery. As long as there are any,
    /// a VM that was not found may be running on one of them.
    pub awaited: BTreeSet<Name>,
    pub restored: Option<Restored>,
    /// The cluster's feature level. 0: it was never raised. See [`World::level`].
    ///
    /// [`World::level`]: crate::World::level
    pub level: u32,
    /// The storm brake: so many nodes stopped answering together that a network failure is more likely.
    pub brake: Option<Brake>,
    /// Automatic fencing and recovery are switched off.
    pub disarmed: Option<Disarmed>,
    /// None: there was never a primary.
    pub primary: Option<Primary>,
    /// The last roll of the CA. None: there was never one.
    pub authority: Option<Roll>,
    /// The last upgrade of the nodes' packages. None: there was never one.
    pub upgrade: Option<Upgrade>,
    /// The last enrollment of new hosts. None: there was never one.
    pub enrollment: Option<Enrollment>,
    /// None: all disks are in directories.
    pub ceph: Option<Ceph>,
    /// The running change of the hosts' layouts or addresses.
    pub network_change: Option<Box<NetworkChange>>,
    /// The running test of the hardware.
    pub test: Option<Box<ClusterTest>>,
}

/// The backup that this cluster was restored from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// Checksum of the backup, in hexadecimal.
    pub backup: String,
    pub cluster_id: String,
    pub revision: u64,
    /// The whole backup has been restored.
    pub complete: bool,
}

impl Cluster {
    /// The restore that has begun but is not complete.
    pub fn restoring(&self) -> Option<&Restored> {
        self.status.restored.as_ref().filter(|restored| !restored.complete)
    }
}
