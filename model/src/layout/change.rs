//! A change of the hosts' layouts or addresses, one node at a time. `command::network_change` decides about the next step.
//!
//! ```text
//! Emptying ─▶ Yielding ─┬─▶ Trying ─▶ Keeping ─┬─▶ Settling ─▶ Returning
//!                       └─▶ Switching ─────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::Layout;
use crate::name::Name;
use crate::node::Node;
use crate::time::Timestamp;
use crate::world::World;

/// A host rolls a layout back that was not confirmed within this time. Switch ports with spanning tree need up to 50 s.
pub const TRIAL_SECONDS: u64 = 90;
const WITNESSES_MAX: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkChange {
    pub task: Name,
    pub work: ChangeWork,
    /// The nodes whose turns have not begun.
    pub waiting: BTreeSet<Name>,
    pub turn: Option<NodeTurn>,
    /// When the present step began, or the wait for the next turn.
    pub since: Timestamp,
    /// Why no other node follows. Empty: nothing has failed.
    pub failure: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeWork {
    /// `for_all`: it becomes the cluster's layout.
    Layout { layout: Layout, for_all: bool },
    /// New cluster addresses, which the hosts have already.
    Addresses(BTreeMap<Name, IpAddr>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeTurn {
    pub node: Name,
    pub step: ChangeStep,
    /// The change has put the node into maintenance, and ends that.
    pub emptied: bool,
    /// With the node's addresses.
    pub layout: Option<Layout>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeStep {
    Emptying,
    /// It hands over the leadership and the primary's role.
    Yielding,
    /// The host has the layout until its trial ends.
    Trying,
    /// The host stores the layout.
    Keeping,
    /// The daemon restarts at its new address.
    Switching,
    Settling,
    /// Its VMs return.
    Returning,
}

/// How far a host is with a layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrialState {
    /// With what does not work yet.
    Testing(String),
    Proven,
    Kept,
    /// The host has its earlier network, for this reason.
    Undone(String),
}

/// Another node that a host must reach in a network of its new layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    pub node: Name,
    pub address: IpAddr,
    /// None: it has no layout there.
    pub mtu: Option<u32>,
}

impl World {
    pub fn network_change(&self) -> Option<&NetworkChange> {
        self.cluster.as_ref()?.status.network_change.as_deref()
    }

    /// For each network, some nodes that are there already. Those with the largest MTU prove the most.
    pub fn witnesses(&self, layout: &Layout, node: &Name) -> Vec<Witness> {
        let mut all = Vec::new();
        for network in &layout.networks {
            let witness = |other: &Node| {
                let address = other.address_in(Some(network.subnet))?;
                let mtu =
                    other.spec.layout.as_deref().and_then(|its| Some(its.mtu_of(its.network_with(address)?)));
                Some(Witness { node: other.meta.name.clone(), address, mtu })
            };
            let others = self.nodes.values().filter(|other| other.meta.name != *node && other.is_reachable());
            let found: Vec<Witness> = others.filter_map(|other| witness(other)).collect();
            let largest = found.iter().filter_map(|witness| witness.mtu).max();
            all.extend(found.into_iter().filter(|witness| witness.mtu == largest).take(WITNESSES_MAX));
        }
        all
    }

    /// The addresses that a layout must not take from the node.
    pub fn addresses_in_use(&self, node: &Node) -> BTreeSet<IpAddr> {
        let networks = self.host_networks().named().filter_map(|(_, subnet)| node.address_in(Some(subnet)));
        let ceph = self.ceph().and_then(|ceph| ceph.moving.get(&node.meta.name).copied());
        node.cluster_address().into_iter().chain(networks).chain(ceph).collect()
    }

    /// A node that has joined, and waits for its layout.
    pub fn node_due_for_layout(&self) -> Option<&Node> {
        let is_due = |node: &&Node| {
            node.status.layout_due && node.status.layout_problem.is_empty() && node.is_reachable()
        };
        self.nodes
            .values()
            .map(|node| &**node)
            .filter(is_due)
            .find(|node| !node.status.facts.addresses.is_empty())
    }
}
