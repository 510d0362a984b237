//! Founds a cluster on its first coordinator, and gives a host its identity and configuration.
//!
//! All of this is done by [`crate::step`]s on a [`HostSetup`], which describes the host and the paths of its files. The
//! caller chooses the paths, so that the same steps set up real hosts and the hosts of local clusters.

mod admin;
mod authority;
mod brief_admin;
mod configuration;
mod daemon;
pub mod devices;
mod join;
mod joined;
mod mark;
mod member;
mod node_certificate;
mod plan;
mod pools;
mod rejoin;
mod service_certificate;
pub(crate) mod services;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use pvc_identity::{Ca, CaError};

use crate::daemon_config::{self, Coordinator, Network, Role, Storage, VirtType};
use crate::libvirt_pki::PKI_DIR;
use crate::step::Step;

pub use brief_admin::brief_admin;
pub use daemon::{DaemonRuns, answers_as};
pub use join::{JoinError, JoinRequest};
pub use joined::{GivenToken, TokenSource};
pub use member::{MemberError, RaftRole, wait_until_member};
pub use plan::ClusterPlan;
pub use rejoin::{Prepared, Rejoin};
pub use service_certificate::{Issued, ServiceCertificate};
pub use services::{frr_state, missing_service, service_steps};

/// The founder's Raft member ID. The cluster assigns all other IDs.
pub const FOUNDER: u64 = 1;
/// The default data folder of `pvcd`.
const DATA_DIR: &str = "/var/lib/pvc";

/// The paths of a host's files, as this process sees them.
#[derive(Debug, Clone)]
pub struct Places {
    /// The host's `/etc/pvc`.
    pub etc: PathBuf,
    /// The host's `/etc/pki`.
    pub pki: PathBuf,
    /// The host's `/var/lib/pvc`.
    pub data: PathBuf,
}

impl Default for Places {
    /// The paths of the host on which this process runs.
    fn default() -> Self {
        Self { etc: PathBuf::from("/etc/pvc"), pki: PathBuf::from(PKI_DIR), data: PathBuf::from(DATA_DIR) }
    }
}

impl Places {
    /// Folder of the CA. It exists only on coordinators.
    pub fn authority(&self) -> PathBuf {
        self.etc.join("ca")
    }

    /// Folder of the first administrator's credentials.
    pub fn admin(&self) -> PathBuf {
        self.etc.join("admin")
    }

    /// The connections file for all users of `pvc` on this host.
    pub fn connections(&self) -> PathBuf {
        self.etc.join("connections.toml")
    }

    /// The mark that permits `pvcd` to found the cluster once.
    pub fn found_once(&self) -> PathBuf {
        self.etc.join(daemon_config::FOUND_MARK)
    }

    /// The cluster's answer when this host joined.
    pub(crate) fn joined(&self) -> PathBuf {
        self.etc.join("joined.toml")
    }

    pub(crate) fn configuration(&self) -> PathBuf {
        self.etc.join("pvcd.toml")
    }
}

/// The desired setup of a host.
#[derive(Debug, Clone)]
pub struct HostSetup {
    pub places: Places,
    /// Display name of the cluster.
    pub cluster: String,
    pub node: String,
    /// The address on which `pvcd` and libvirtd listen. It is also in the certificate.
    pub address: IpAddr,
    pub role: Role,
    /// Raft member ID. 0 on a hypervisor.
    pub member_id: u64,
    /// Whether the coordinator is a standby, which does not vote. Only used when joining; afterwards the cluster stores
    /// it.
    pub standby: bool,
    /// How often the cluster was recovered after losing its quorum.
    pub recoveries: u64,
    pub virt_type: VirtType,
    /// The coordinators that the node knows at first.
    pub coordinators: Vec<Coordinator>,
    pub storage: Vec<Storage>,
    /// The devices that carry the client networks.
    pub network: Network,
    /// The UUID that the host reports as its board's, if it does not use the real one.
    pub system_uuid: Option<String>,
    /// The folder with the CA, which can sign certificates without a coordinator. On the founder, this is its own CA
    /// below `places`.
    pub authority: PathBuf,
    /// The cluster's ID. The first step reads or creates it.
    pub cluster_id: Option<String>,
}

impl HostSetup {
    fn cluster_id(&self) -> anyhow::Result<&str> {
        self.cluster_id.as_deref().ok_or_else(|| anyhow::anyhow!("the cluster's id is not known yet"))
    }

    /// The role in Raft that the node should get.
    pub fn raft_role(&self) -> RaftRole {
        match (self.role, self.standby) {
            (Role::Hypervisor, _) => RaftRole::None,
            (Role::Coordinator, false) => RaftRole::Voter,
            (Role::Coordinator, true) => RaftRole::Standby,
        }
    }

    /// Address and port of the node's `pvcd`.
    pub fn listen(&self) -> std::net::SocketAddr {
        (self.address, daemon_config::PORT).into()
    }
}

/// The steps that found a cluster on this host, except for starting its daemon.
pub fn founding_steps() -> Vec<Box<dyn Step<HostSetup>>> {
    vec![
        Box::new(plan::Plan),
        Box::new(mark::FoundOnce),
        Box::new(authority::Authority),
        Box::new(node_certificate::NodeCertificate),
        Box::new(admin::AdminCredentials),
        Box::new(admin::AdminConnection),
        Box::new(configuration::Configuration),
        Box::new(configuration::LibvirtCertificates),
    ]
}

/// The steps that make this host a node of an existing cluster, except for starting its daemon.
pub fn joining_steps(tokens: Box<dyn TokenSource>) -> Vec<Box<dyn Step<HostSetup>>> {
    joining_steps_with(tokens, None)
}

/// Like [`joining_steps`], but a setup without storage pools gets those of the other hosts.
pub fn joining_steps_with_pools(tokens: Box<dyn TokenSource>) -> Vec<Box<dyn Step<HostSetup>>> {
    joining_steps_with(tokens, Some(Box::new(pools::PoolsOfCluster::default())))
}

/// `choice` completes the setup before it is written down.
fn joining_steps_with(
    tokens: Box<dyn TokenSource>,
    choice: Option<Box<dyn Step<HostSetup>>>,
) -> Vec<Box<dyn Step<HostSetup>>> {
    let mut steps: Vec<Box<dyn Step<HostSetup>>> =
        vec![Box::new(joined::Joined::new(tokens)), Box::new(plan::Plan)];
    steps.extend(choice);
    steps.push(Box::new(configuration::Configuration));
    steps.push(Box::new(configuration::LibvirtCertificates));
    steps
}

/// The steps for a host without `pvcd`, which tests use: only libvirt, with certificates from a local CA. `first`
/// selects the host that creates the CA.
pub fn libvirt_only_steps(first: bool) -> Vec<Box<dyn Step<HostSetup>>> {
    let mut steps: Vec<Box<dyn Step<HostSetup>>> = vec![Box::new(plan::Plan)];
    if first {
        steps.push(Box::new(authority::Authority));
    }
    steps.push(Box::new(node_certificate::NodeCertificate));
    steps.push(Box::new(configuration::LibvirtCertificates));
    steps
}

/// Loads the CA from `folder`.
pub fn load_authority(folder: &Path) -> Result<Ca, CaError> {
    Ca::load(&folder.join("root.pem"), &folder.join("root.key"))
}

#[cfg(test)]
pub(crate) mod tests;
