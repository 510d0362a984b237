//! What one host must have for the client networks. This is always the complete state; the crate `network`
//! compares it with what exists.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::addresses::FixedAddress;
use super::fabric::Fabric;
use super::lease::AddressLease;
use super::{Attachment, Network};
use crate::host_networks::HostAddresses;
use crate::mac::Mac;
use crate::name::Name;

/// The role of a host for the services that only one host provides: gateways, DHCP, and DNS for guests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum GatewayRole {
    /// A hypervisor. It never provides them.
    #[default]
    Hypervisor,
    /// A coordinator that does not provide them. It announces the networks with a worse preference, and
    /// routes packets.
    Standby,
    /// The target of a hand-over. Its DHCP and DNS servers and its rules must be ready, but it has no
    /// gateway's address yet.
    Ready,
    /// The primary: it provides the services.
    Primary,
    /// It has just handed the services over. It only keeps the gateways' addresses until the new primary is
    /// certain to have them.
    Leaving,
    /// It was the primary when its lease expired, and does not know of a newer epoch. It keeps the gateways'
    /// addresses for the hosts that it still reaches, leases no addresses, and announces the networks with
    /// the worst preference.
    CutOff,
}

impl GatewayRole {
    pub fn is_coordinator(self) -> bool {
        self != GatewayRole::Hypervisor
    }

    /// Whether the gateways' addresses are on this host.
    pub fn has_gateways(self) -> bool {
        matches!(self, GatewayRole::Primary | GatewayRole::Leaving | GatewayRole::CutOff)
    }
}

/// The complete input of a host's reconcilers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostPlan {
    pub gateway_role: GatewayRole,
    /// The epoch of the primary. Reports of the services contain it.
    pub epoch: u64,
    /// The cluster's floating address.
    pub floating: Option<IpAddr>,
    /// This host is the only one that may have the outside addresses now. Unlike the gateways' addresses, these never
    /// overlap during a hand-over, and a host that is cut off does not keep them.
    pub holds_outside: bool,
    /// The revision of the store that this plan was made from. Objects that were removed before it are not
    /// included.
    pub revision: u64,
    /// The cluster's uid as a number. DHCPv6 servers use it in their identity, so that it is the same on
    /// every primary.
    pub cluster: u128,
    pub fabric: Fabric,
    /// All coordinators with their addresses in the cluster's network. Includes this host if it is a
    /// coordinator.
    pub coordinators: Vec<(Name, IpAddr)>,
    /// Where the coordinators serve the API.
    pub api: Vec<SocketAddr>,
    /// All hypervisors with their addresses. Empty on a hypervisor whose coordinator has an older release.
    pub hypervisors: Vec<(Name, IpAddr)>,
    pub host_addresses: HostAddresses,
    /// The networks that this host must carry, sorted by number. For a coordinator these are all networks,
    /// for a hypervisor those of its guests.
    pub networks: Vec<Arc<Network>>,
    /// DHCP leases in these networks.
    pub leases: Vec<Arc<AddressLease>>,
    /// Only sent to coordinators.
    pub fixed_addresses: Vec<FixedAddress>,
    /// NICs of the guests that run here or are migrating here.
    pub ports: Vec<Port>,
    /// NICs that may still be in a network which they should have left. Their frames are dropped, even if they are in
    /// `ports`.
    pub blocked_nics: Vec<Mac>,
}

/// A guest's NIC on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    pub vm: Name,
    pub mac: Mac,
    pub attachment: Attachment,
    /// Accept only frames from the NIC's own MAC, and packets from its own addresses.
    pub spoof_check: bool,
    /// Addresses that it may use in addition to those that DHCP leased to it or that are reserved for it.
    pub addresses: Vec<IpAddr>,
    /// The guest is being migrated live, from or to this host. Meanwhile, only the guest's own packets show
    /// where it is.
    pub moving: bool,
}

impl Port {
    /// The name of its device on the host. It has 15 characters, the most that Linux allows.
    pub fn device(&self) -> String {
        port_device(self.mac)
    }
}

pub const PORT_PREFIX: &str = "nic";

/// The name of the device on a host for the NIC with this MAC. It is unique, because the MAC is unique in the
/// cluster.
pub fn port_device(mac: Mac) -> String {
    let [a, b, c, d, e, f] = mac.0;
    format!("{PORT_PREFIX}{a:02x}{b:02x}{c:02x}{d:02x}{e:02x}{f:02x}")
}
