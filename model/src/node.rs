//! Nodes: hosts that run pvcd.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::Meta;
use crate::bmc::Bmc;
use crate::ceph::CephFacts;
use crate::cluster_test::{Step, StepResult};
use crate::fence::{Fence, FencePhase, OnReturn};
use crate::guard::{Guard, Isolation};
use crate::layout::Layout;
use crate::leaving::{Leaving, OnShutdown};
use crate::name::{Name, Uid};
use crate::network::HostNetwork;
use crate::storage::StorageHealth;
use crate::time::Timestamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeRole {
    /// Runs VMs, stores the cluster's state and answers API calls. Votes in Raft unless it is a standby.
    Coordinator,
    /// Runs VMs.
    Hypervisor,
}

/// Whether the leader receives the node's heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reachability {
    /// The node was added, but has never sent a heartbeat.
    NeverSeen,
    Reachable,
    /// There were no heartbeats for too long.
    Unreachable,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    pub role: NodeRole,
    /// False: no new VM is placed here. VMs that already run here keep running.
    pub schedulable: bool,
    /// A coordinator that does not vote. It has a copy of the state, and replaces a voter that dies.
    pub standby: bool,
    /// The node is in maintenance: it takes no VMs. Once it is empty, it is not fenced when it stops
    /// answering.
    pub maintenance: bool,
    pub on_return: OnReturn,
    pub isolation: Isolation,
    /// What happens to its VMs when its host is shut down in an orderly way.
    pub on_shutdown: OnShutdown,
    /// The management controller that can switch the node off when nothing else on it answers. None: it has
    /// none.
    pub bmc: Option<Bmc>,
    /// Its host's network devices and addresses. None: PVC leaves them alone.
    pub layout: Option<Arc<Layout>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// Set by the leader. A node's own report never changes it.
    pub reachability: Reachability,
    /// When `reachability` last changed.
    pub since: Timestamp,
    /// Its member id in Raft, which is never reused. 0: it is not a member.
    pub member_id: u64,
    /// Counts the starts of its pvcd. Reports from an older session are refused.
    pub session: u64,
    /// When that session was opened. None: unknown.
    pub session_began: Option<Timestamp>,
    /// host:port of its pvcd. Set when the node joins.
    pub address: String,
    /// The node's report about itself.
    pub facts: NodeFacts,
    /// None: the node is not fenced.
    pub fence: Option<Fence>,
    /// Number of fences of this node so far.
    pub fences: u64,
    /// When its present BMC last changed the power of its host. None: never.
    pub fence_proven: Option<Timestamp>,
    /// The guard that the cluster relies on: it stops the node's guests when the lease has expired. None: an
    /// expired lease proves nothing.
    pub guard: Option<Guard>,
    /// Number of accepted reports of this node about its guard.
    pub guard_words: u64,
    /// Set while its host is being shut down, and after that until its daemon has started again.
    pub leaving: Option<Leaving>,
    /// SHA-256 hashes, in hex, of the public keys that identify the node after its certificate has expired.
    /// See [`crate::World::is_key_of`].
    pub key_hashes: Vec<String>,
    /// Its host has joined, and does not have its layout yet.
    pub layout_due: bool,
    /// Why that layout could not be applied. Empty: it was not tried yet.
    pub layout_problem: String,
    /// The last result of each step of a test of the cluster.
    pub test_results: BTreeMap<Step, StepResult>,
    /// Volumes that guests here were found with after a recovery or a restore, and that their VMs do not list: the guest's uid, by
    /// the volume's. The node counts its guests again as long as there are any.
    pub held_volumes: BTreeMap<Uid, Uid>,
}

/// A node's report about itself. It rarely changes. The node's load is not part of it: heartbeats contain it,
/// and it is never stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// Version of its pvcd.
    pub version: String,
    /// Number of logical CPUs.
    pub cpus: u32,
    /// The host's memory in MiB.
    pub memory_mib: u64,
    /// Version of the hypervisor, as reported by libvirt.
    pub hypervisor: String,
    pub kernel: String,
    /// Why the node can't run VMs now. Empty: it can.
    pub problem: String,
    /// The highest feature level that its pvcd supports. 0: not reported.
    pub level: u32,
    /// The UUID in the host's firmware (SMBIOS). Empty: it has none.
    pub system_uuid: String,
    /// Its addresses on networks other than the cluster's own.
    pub networks: BTreeMap<Name, IpAddr>,
    /// The addresses on its devices, in the kernel's order. Without those that move with the primary. Empty: not reported.
    pub addresses: Vec<IpAddr>,
    /// The address in its daemon's configuration. None: not reported.
    pub listen_address: Option<IpAddr>,
    pub network_health: NetworkHealth,
    /// The hosts' own networks to which it can't attach a VM.
    pub missing_bridges: BTreeSet<HostNetwork>,
    /// The versioned machine types that its QEMU supports, such as "pc-q35-7.2". Empty: not reported.
    pub machines: BTreeSet<String>,
    /// The directories of its storage pools, by pool. Empty: not reported.
    pub pool_directories: BTreeMap<Name, String>,
    pub storage: StorageHealth,
    /// What SMART and ECC report, as in "/dev/sda has failed its SMART check".
    pub hardware_problems: BTreeSet<String>,
    /// Tells its processor from others: a name, and a number for its features. Empty: not reported.
    pub cpu: String,
    /// The processor models that its guests can have.
    pub cpu_models: BTreeSet<String>,
    /// Those of `cpu::MITIGATION_FLAGS` that its guests can have.
    pub cpu_flags: BTreeSet<String>,
    /// The image for new hosts that it has, such as "Debian 13, pvcd 0.1.0". Empty: none.
    pub new_host_image: String,
    pub ceph: CephFacts,
    /// Memory that its configuration reserves for the host itself. None: the default.
    pub reserved_memory_mib: Option<u64>,
    /// Changes whenever its host boots. Empty: not reported.
    pub boot_id: String,
    /// Guests on its host that are no VMs of the cluster, such as those that are newer than a restored state.
    pub unknown_guests: BTreeSet<Name>,
}

/// The health of a node's part of the client networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkHealth {
    /// Problems that have lasted for a while, by component: "frr", "links", "dhcp".
    pub problems: BTreeMap<String, String>,
    /// How often the daemon has repaired something that another program or a person had changed, since the
    /// daemon started.
    pub repairs: u64,
    /// The most recent repair, in words.
    pub last_repair: String,
    /// Whether its BGP session with each of the site's routers is established.
    pub bgp_sessions: BTreeMap<Name, bool>,
    /// Addresses of the site that the host needs, with their purpose: "a name server".
    pub dependencies: BTreeMap<IpAddr, String>,
}

/// The name of the network on which the daemons listen.
pub const CLUSTER_NETWORK: &str = "cluster";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub meta: Meta,
    pub spec: NodeSpec,
    pub status: NodeStatus,
}

impl Node {
    /// Whether guests must fit this host.
    pub(crate) fn limits_guest_hardware(&self) -> bool {
        self.status.reachability != Reachability::NeverSeen && self.can_have_guests()
    }

    /// A coordinator of another architecture has no machine types, and takes no VMs.
    pub(crate) fn can_have_guests(&self) -> bool {
        self.spec.schedulable || !self.status.facts.machines.is_empty()
    }

    pub fn is_reachable(&self) -> bool {
        self.status.reachability == Reachability::Reachable
    }

    /// A proof was accepted that the node can't write any more, and it is not back yet.
    pub fn is_fenced(&self) -> bool {
        self.status.fence.as_ref().is_some_and(|fence| fence.phase == FencePhase::Fenced)
    }

    /// The guard that certainly stops the node's guests some time after its last lease. None: there is no
    /// guard to rely on.
    pub fn relied_guard(&self) -> Option<&Guard> {
        self.status.guard.as_ref().filter(|_| self.spec.isolation == Isolation::Stop)
    }

    /// Whether the announced shutdown of its host explains why the node does not answer. `silent_for`: the
    /// time without an answer, as far as this leader knows.
    pub fn is_excused(&self, silent_for: Duration) -> bool {
        self.status.leaving.as_ref().is_some_and(|leaving| leaving.excuses(silent_for))
    }

    /// True if the node may not act. Its heartbeats are then not acknowledged.
    pub fn is_denied_lease(&self) -> bool {
        self.status.fence.as_ref().is_some_and(Fence::denies_lease)
    }
}
