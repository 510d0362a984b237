//! How the agent reaches the coordinators. It is a trait, so that the simulator can replace gRPC.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use pvc_coordinator::core::Loads;
use pvc_model::command::{CountedGuest, PrimaryReport, VmReport, VolumeReport};
use pvc_model::guard::Guard;
use pvc_model::health::StoreHealth;
use pvc_model::host_networks::HostAddresses;
use pvc_model::network::Network;
use pvc_model::network::addresses::FixedAddress;
use pvc_model::network::fabric::Fabric;
use pvc_model::network::lease::{AddressLease, LeaseReport};
use pvc_model::node::{Node, NodeFacts};
use pvc_model::primary::{Floating, Primary};
use pvc_model::{Name, Pool, Rejection, Revision, Uid, Vm, Volume};

use crate::ceph::CephAccess;

/// A heartbeat. The leader keeps its content in memory only.
#[derive(Clone, Debug, PartialEq)]
pub struct Heartbeat {
    pub node: Name,
    pub session: u64,
    /// Rises by one with each heartbeat of a session.
    pub sequence: u64,
    /// 1-minute load average.
    pub load: f64,
    pub memory_used_mib: u64,
    pub vms_running: u32,
    pub progress: Vec<WorkProgress>,
    /// On a coordinator: its store's health.
    pub store: Option<StoreHealth>,
    /// On a coordinator: nodes whose heartbeats it has received recently, and how long ago.
    pub heard: Vec<(Name, Duration)>,
    /// The node has a lease, but its view has been too old for it for some seconds.
    pub lacks_assignments: bool,
}

/// The progress of a long operation.
#[derive(Clone, Debug, PartialEq)]
pub struct WorkProgress {
    /// The task.
    pub task: Name,
    /// 0 to 100.
    pub percent: u8,
    /// The figures as text: "83 of 128 MiB".
    pub text: String,
}

/// The leader has received a heartbeat while its own leadership was confirmed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HeartbeatAck {
    pub sequence: u64,
    pub term: u64,
    pub revision: Revision,
    pub incarnation: u64,
    /// How long ago the leader sent the last message that a quorum has answered.
    pub confirmed_ago: Duration,
    /// To a coordinator only: the load of each node.
    pub loads: Loads,
    /// Only to coordinators: the leader awaits no node after a loss of the quorum.
    pub no_node_is_late: bool,
}

/// Everything that concerns the node (`full`), or what has changed of it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assignments {
    pub revision: Revision,
    /// The message holds everything: discard what was known before.
    pub full: bool,
    pub vms: Vec<Vm>,
    pub vms_gone: Vec<Uid>,
    pub volumes: Vec<Volume>,
    /// UIDs, because another volume may have taken the name.
    pub volumes_gone: Vec<Uid>,
    pub node: Option<Node>,
    /// All coordinators, with the addresses of their daemons. None: unchanged.
    pub coordinators: Option<Vec<(Name, String)>>,
    /// All hypervisors, with the addresses of their daemons. None: unchanged.
    pub hypervisors: Option<Vec<(Name, String)>>,
    /// The reachable nodes, with the addresses of their daemons. None: unchanged.
    pub reachable: Option<BTreeMap<Name, String>>,
    /// None: unchanged.
    pub host_addresses: Option<HostAddresses>,
    /// The cluster's incarnation at this revision.
    pub incarnation: u64,
    /// The node is asked to report all its guests.
    pub count_guests: bool,
    /// The cluster's feature level.
    pub level: u32,
    /// 0: the default.
    pub fence_delay_seconds: u32,
    /// The primary and its address. None: unchanged, or no primary if `full` is set.
    pub primary: Option<PrimaryRole>,
    /// Client networks that concern the node, and their DHCP leases.
    pub networks: Vec<Network>,
    pub networks_gone: Vec<Name>,
    pub leases: Vec<AddressLease>,
    pub leases_gone: Vec<Name>,
    /// None: unchanged.
    pub fixed_addresses: Option<Vec<FixedAddress>>,
    /// None: unchanged.
    pub fabric: Option<Fabric>,
    /// How to reach Ceph, or that there is none. The outer None: unchanged.
    pub ceph: Option<Option<CephAccess>>,
    /// The node's added pools outside Ceph. None: unchanged.
    pub pools: Option<Vec<Pool>>,
}

/// The primary's role, as it is sent to nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrimaryRole {
    pub primary: Option<Primary>,
    pub floating: Option<Floating>,
}

/// All guests on the node. It is made only while none is migrating and none is being started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestCount {
    /// The cluster's incarnation in which the guests were counted.
    pub incarnation: u64,
    pub guests: Vec<CountedGuest>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    pub node: Name,
    pub session: u64,
    pub vms: Vec<VmReport>,
    pub volumes: Vec<VolumeReport>,
    /// Sent in the first report of a session, and whenever a fact has changed.
    pub facts: Option<NodeFacts>,
    /// Sent if the assignments ask for it.
    pub count: Option<GuestCount>,
    /// A retry carries the same id, so that the report is processed only once.
    pub request_id: String,
}

/// The DHCP leases that the primary has given out or ended; at most 1000 in total.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeasesReport {
    pub node: Name,
    pub session: u64,
    /// The epoch of the primary's role. A report with another epoch is refused by the rule "primary-epoch".
    pub epoch: u64,
    /// New or renewed leases.
    pub put: Vec<LeaseReport>,
    /// Names of leases.
    pub gone: Vec<Name>,
}

#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// No coordinator answered, or none is the leader. Whether a report was accepted is unknown.
    #[error("no coordinator answers: {0}")]
    Unavailable(String),
    #[error("the cluster refuses: {0}")]
    Rejected(#[from] Rejection),
}

/// A stream of assignments. The first message holds everything, as it was at the call or later (linearizable). The
/// others hold changes.
#[async_trait]
pub trait AssignmentStream: Send {
    /// Waits for the next message. An error ends the stream; then open another one. Cancel-safe: dropping a waiting
    /// call loses no message.
    async fn next(&mut self) -> Result<Assignments, LinkError>;
}

#[async_trait]
pub trait CoordinatorLink: Send + Sync + 'static {
    /// `deadline`: how long to wait. A later answer is useless.
    async fn heartbeat(&self, heartbeat: Heartbeat, deadline: Duration) -> Result<HeartbeatAck, LinkError>;

    /// `guests`: UIDs of the guests on this host. Their VMs are included wherever they are placed.
    async fn assignments(
        &self,
        node: &Name,
        guests: Vec<Uid>,
    ) -> Result<Box<dyn AssignmentStream>, LinkError>;

    /// Reports the state of the primary's role on this node, at an epoch.
    async fn report_primary(
        &self,
        node: &Name,
        session: u64,
        epoch: u64,
        report: PrimaryReport,
    ) -> Result<Revision, LinkError>;

    /// Reports that the node's guard is armed, or (None) that it must no longer be relied on. `after`: the number of
    /// such reports before this one.
    async fn report_guard(
        &self,
        node: &Name,
        session: u64,
        after: u64,
        guard: Option<Guard>,
    ) -> Result<Revision, LinkError>;

    /// Reports the DHCP leases of the primary, at an epoch of its role.
    async fn report_leases(&self, report: LeasesReport) -> Result<Revision, LinkError>;

    /// Reports that the host is shutting down, and for how many seconds the node can delay that.
    async fn leave_node(&self, node: &Name, session: u64, within_seconds: u32)
    -> Result<Revision, LinkError>;

    /// Returns the revision at which the report is stored.
    async fn report(&self, report: Report) -> Result<Revision, LinkError>;
}
