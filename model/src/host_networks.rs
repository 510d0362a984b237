//! The networks that hosts use beside the cluster network: one for Ceph, and one for migrations. The cluster knows their subnets,
//! and each node reports its addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use crate::name::Name;
use crate::network::dependency::bmc_addresses;
use crate::node::{CLUSTER_NETWORK, Node, NodeRole};
use crate::world::World;

/// How many addresses a node reports.
pub const ADDRESSES_MAX: usize = 32;

/// None: the cluster network is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostNetworks {
    pub storage: Option<IpNet>,
    pub migration: Option<IpNet>,
}

impl HostNetworks {
    /// A subnet with both uses is named once.
    pub fn named(self) -> impl Iterator<Item = (&'static str, IpNet)> {
        let migration = self.migration.filter(|subnet| Some(*subnet) != self.storage);
        [("storage", self.storage), ("migration", migration)]
            .into_iter()
            .filter_map(|(name, it)| Some((name, it?)))
    }
}

/// What one node must know of the addresses of hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostAddresses {
    /// The node tests its networks against these.
    pub peers: Vec<HostPeer>,
    /// Guests must not reach them. Only for coordinators.
    pub closed: BTreeSet<IpAddr>,
    /// Guests with NAT must not reach them, because they have the address of a host. Only for coordinators.
    pub bmcs: BTreeSet<IpAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPeer {
    /// "storage" or "migration".
    pub network: String,
    pub node: Name,
    pub address: IpAddr,
}

impl Node {
    pub fn cluster_address(&self) -> Option<IpAddr> {
        crate::ceph::host_of(&self.status.address).parse().ok()
    }

    /// Whether its daemon listens at another address than the cluster has for it.
    pub fn listens_elsewhere(&self) -> bool {
        self.status.facts.listen_address.is_some_and(|address| Some(address) != self.cluster_address())
    }

    /// The cluster address first, then those of its configuration, then those that it has found.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let facts = &self.status.facts;
        self.cluster_address().into_iter().chain(facts.networks.values().chain(&facts.addresses).copied())
    }

    /// Its address in a subnet. Without a subnet: in the cluster network.
    pub fn address_in(&self, subnet: Option<IpNet>) -> Option<IpAddr> {
        let Some(subnet) = subnet else { return self.cluster_address() };
        self.addresses().find(|address| subnet.contains(address))
    }
}

impl World {
    pub fn host_networks(&self) -> HostNetworks {
        self.cluster.as_ref().map(|cluster| cluster.spec.host_networks).unwrap_or_default()
    }

    /// Where it can be checked whether the node's host is alive: the name of each network, and host:port there.
    pub fn doors(&self, node: &Node) -> Vec<(String, String)> {
        let mut doors = vec![(CLUSTER_NETWORK.to_owned(), node.status.address.clone())];
        // The address may have a host name.
        let port = node.status.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let Some(port) = port else { return doors };
        let configured = node.status.facts.networks.iter().map(|(name, address)| (name.as_str(), *address));
        let found = self.host_networks().named();
        let found = found.filter_map(|(name, subnet)| Some((name, node.address_in(Some(subnet))?)));
        for (network, address) in configured.chain(found) {
            let door = SocketAddr::new(address, port).to_string();
            if doors.iter().all(|(_, known)| *known != door) {
                doors.push((network.to_owned(), door));
            }
        }
        doors
    }

    /// Addresses outside the cluster network that guests must not reach: all of a coordinator, and those of a hypervisor in the
    /// storage and the migration network.
    pub fn closed_addresses<'n>(&self, node: &'n Node) -> impl Iterator<Item = IpAddr> + use<'n> {
        let (networks, own) = (self.host_networks(), node.cluster_address());
        node.addresses().filter(move |address| {
            let is_internal = networks.named().any(|(_, subnet)| subnet.contains(address));
            Some(*address) != own && (is_internal || node.spec.role == NodeRole::Coordinator)
        })
    }

    pub fn host_addresses(&self, of: &Node) -> HostAddresses {
        let is_coordinator = |node: &Node| node.spec.role == NodeRole::Coordinator;
        let mut told = HostAddresses::default();
        for (network, subnet) in self.host_networks().named() {
            for (name, node) in
                self.nodes.iter().filter(|(name, node)| **name != of.meta.name && is_coordinator(node))
            {
                let address = node.address_in(Some(subnet));
                told.peers.extend(address.map(|address| HostPeer {
                    network: network.to_owned(),
                    node: name.clone(),
                    address,
                }));
            }
        }
        if is_coordinator(of) {
            told.closed.extend(self.nodes.values().flat_map(|node| self.closed_addresses(node)));
            told.bmcs.extend(self.nodes.values().flat_map(|node| bmc_addresses(node)));
        }
        told
    }
}
