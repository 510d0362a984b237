//! Access to the packages of hosts, for upgrades. The trait's production implementation calls the hosts' daemons. The
//! core gets it through its options.

use std::collections::BTreeMap;
use std::fmt;

use async_trait::async_trait;
use pvc_model::upgrade::{HostPackages, PackageOrder, Sight};
use pvc_model::{Name, Timestamp, World};
use raft_store::MemberStatus;

use super::coordinator::Coordinator;
use super::leader::member_name;

/// A voter may be behind by this many entries.
const CLOSE_ENOUGH: u64 = 100;

/// Why a host did not answer, or refused an order.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PackagesError {
    #[error("{0}")]
    Silent(String),
    #[error("{0}")]
    Refused(String),
}

impl PackagesError {
    /// A host on which the cluster can't install packages, for this reason.
    pub(crate) fn of_host(&self) -> HostPackages {
        HostPackages { problem: self.to_string(), ..HostPackages::default() }
    }
}

/// What a host does before it answers a question about its packages.
#[derive(Clone, Debug, Default)]
pub struct Question {
    /// It looks for updates.
    pub refresh: bool,
    /// It withdraws its local copy of this version, which is being rolled back.
    pub rejected_version: Option<String>,
}

/// Each call returns within a limited time.
#[async_trait]
pub trait Packages: fmt::Debug + Send + Sync {
    /// Gets the state of the packages of the host `node`, whose pvcd has this address.
    async fn look(
        &self,
        node: &Name,
        address: &str,
        question: &Question,
    ) -> Result<HostPackages, PackagesError>;

    /// Gives an order to a host. Returns when the host has accepted it. Repeating it does no harm.
    async fn order(&self, node: &Name, address: &str, order: &PackageOrder) -> Result<(), PackagesError>;
}

/// For coordinators that can't reach the hosts' daemons.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPackages;

impl NoPackages {
    fn error() -> PackagesError {
        PackagesError::Refused("this cluster's hosts have no packages".to_owned())
    }
}

#[async_trait]
impl Packages for NoPackages {
    async fn look(&self, _: &Name, _: &str, _: &Question) -> Result<HostPackages, PackagesError> {
        Err(Self::error())
    }

    async fn order(&self, _: &Name, _: &str, _: &PackageOrder) -> Result<(), PackagesError> {
        Err(Self::error())
    }
}

impl Coordinator {
    /// What the leader sees of the voters and the heartbeats. `hosts` is empty.
    pub fn sight(&self, world: &World) -> Sight {
        let status = self.store().status().borrow().clone();
        let well = |member: &MemberStatus| {
            let behind = status.last_log.saturating_sub(member.matched.unwrap_or(0));
            member.member.id == status.id || member.answers() && behind <= CLOSE_ENOUGH
        };
        let voters = status.members.iter().filter(|member| member.voter);
        let named = voters.filter_map(|member| Some((member_name(world, member.member.id)?, well(member))));
        let with_guests = world.nodes.values().filter(|node| !self.heartbeats().runs_no_guest(node));
        Sight {
            now: Timestamp(self.environment().wall_now_ms()),
            leader: self.leader(),
            voters: named.collect(),
            changing: status.joint,
            with_guests: with_guests.map(|node| node.meta.name.clone()).collect(),
            hosts: BTreeMap::new(),
        }
    }

    /// Asks these nodes about their packages at the same time.
    pub(crate) async fn look_at_packages(
        &self,
        world: &World,
        nodes: Vec<Name>,
        question: &Question,
    ) -> BTreeMap<Name, Result<HostPackages, PackagesError>> {
        let look = |name: Name| async move {
            let address = world.nodes.get(&name)?.status.address.clone();
            let host = self.packages().look(&name, &address, question).await;
            Some((name, host))
        };
        futures::future::join_all(nodes.into_iter().map(look)).await.into_iter().flatten().collect()
    }
}
