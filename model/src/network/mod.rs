//! Client networks: the networks that the NICs of guests are attached to. A managed network is an overlay
//! that the cluster provides on all hosts (VXLAN with EVPN), with gateway, DHCP, DNS and firewall. A bridged
//! network is an existing VLAN of the site.
//!
//! What a host must have follows from these objects ([`host::HostPlan`]). The crate `network` configures the
//! host accordingly.

pub mod acl;
pub mod addresses;
pub mod check;
pub mod check_acl;
pub mod check_translation;
pub mod conflict;
pub mod connectivity;
pub mod dependency;
pub mod fabric;
pub mod foreign;
pub mod host;
pub mod lease;
pub mod names;
pub mod nftables;
pub mod probe;
pub mod relief;
pub mod translation;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::IpNet;

use crate::Meta;
use crate::mac::Mac;
use crate::name::Name;
use acl::Acl;
use translation::Translation;

/// The number of a network. For a managed network this is the VXLAN network identifier, 1 to 16777214 (24
/// bits, RFC 7348 section 5, without the lowest and the highest value). For a bridged network it is the VLAN,
/// 1 to 4094 (IEEE 802.1Q).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vni(u32);

/// The highest number of a managed network.
pub const VNI_MAX: u32 = 16_777_214;
/// The highest number of a bridged network.
pub const VLAN_MAX: u32 = 4094;
/// The default duration of a DHCP lease, in seconds.
pub const LEASE_SECONDS_DEFAULT: u32 = 172_800;
/// Number of bytes that the overlay adds to a packet over IPv4: IP 20, UDP 8, VXLAN 8, inner Ethernet 14. The
/// outer Ethernet header does not count.
pub const OVERLAY_BYTES: u32 = 50;
/// The router's link-local IPv6 address in every network, in addition to the network's gateway. Router
/// advertisements come from this address, and guests send their packets to it. Every host that has the
/// gateways uses the same one, so that it moves with them.
pub const ROUTER_LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not the number of a network: they are 1 to {VNI_MAX}")]
pub struct VniError(pub String);

impl Vni {
    pub fn new(number: u32) -> Result<Vni, VniError> {
        if (1..=VNI_MAX).contains(&number) { Ok(Vni(number)) } else { Err(VniError(number.to_string())) }
    }

    pub fn get(self) -> u32 {
        self.0
    }

    /// The name of the network's object in the store.
    pub fn name(self) -> Name {
        Name::of_numbers(format_args!("{self}"))
    }

    /// The bridge on each host to which the NICs of guests are connected.
    pub fn bridge(self) -> String {
        format!("vmbr{self}")
    }

    /// The network whose bridge has this name.
    pub fn of_bridge(bridge: &str) -> Option<Vni> {
        let vni: Vni = bridge.strip_prefix("vmbr")?.parse().ok()?;
        // "vmbr01" and "vmbr+1" are also parsed as 1, but are not names that PVC uses.
        (vni.bridge() == bridge).then_some(vni)
    }

    /// The VXLAN device of a managed network on each host.
    pub fn tunnel(self) -> String {
        format!("vxlan{self}")
    }

    /// The VLAN device of a bridged network on each host.
    pub fn vlan_device(self) -> String {
        format!("vlan{self}")
    }
}

impl fmt::Display for Vni {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Vni {
    type Err = VniError;

    fn from_str(text: &str) -> Result<Vni, VniError> {
        let number = text.parse().map_err(|_| VniError(text.chars().take(32).collect()))?;
        Vni::new(number)
    }
}

/// A client network. Its name is its number in decimal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Network {
    pub meta: Meta,
    pub vni: Vni,
    pub spec: NetworkSpec,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkSpec {
    /// The name that users give to the network: a unique DNS label.
    pub description: Name,
    /// The size of the largest packet in bytes: 576 to 65535, and at least 1280 with IPv6. None: as large as
    /// the underlying network allows.
    pub mtu: Option<u32>,
    pub kind: NetworkKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkKind {
    Managed(Managed),
    /// An existing VLAN of the site. `device`: the network device that carries it. None: each host's own
    /// `bridge_device`.
    Bridged {
        device: Option<String>,
    },
}

/// What the cluster provides in a managed network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Managed {
    /// The DNS domain of its guests, in lower case and without a final dot.
    pub domain: String,
    /// DNS servers that DHCP gives to guests. Empty: the gateway, which knows the names in all networks.
    pub name_servers: Vec<IpAddr>,
    /// Time servers that DHCP gives to guests. Empty: none.
    pub ntp_servers: Vec<IpAddr>,
    /// What VMs load that start from the network. None: DHCP does not say.
    pub boot: Option<NetworkBoot>,
    pub ipv4: Option<Subnet>,
    pub ipv6: Option<Subnet>,
    /// Addresses that are reserved for one NIC each.
    pub reservations: Vec<Reservation>,
    pub acl: Acl,
    pub translation: Translation,
    /// Only for admins and admin-only VMs. These reach the coordinators' API, and nothing else. This never changes.
    pub management: bool,
}

/// The files that VMs load when they start from the network (PXE), from a server that is not part of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkBoot {
    /// A TFTP server.
    pub server: Ipv4Addr,
    /// For VMs with a BIOS. Empty: none.
    pub file: String,
    /// For VMs with UEFI. Empty: none.
    pub uefi_file: String,
}

/// The IPv4 or IPv6 addresses of a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subnet {
    /// Without bits after the prefix.
    pub subnet: IpNet,
    /// The address of the guests' router, in this subnet. None: the network is not routed.
    pub gateway: Option<IpAddr>,
    /// None: no DHCP. With IPv6 and a gateway, guests then generate their addresses from the prefix (SLAAC,
    /// RFC 4862).
    pub dhcp: Option<DhcpRange>,
}

/// The addresses that DHCP leases, first and last included.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DhcpRange {
    pub first: IpAddr,
    pub last: IpAddr,
    /// 120 to 31536000.
    pub lease_seconds: u32,
}

/// Reserves addresses and a hostname for one NIC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reservation {
    pub mac: Mac,
    /// Addresses in the network's subnets. At least one of `ipv4` and `ipv6` is set.
    pub ipv4: Option<std::net::Ipv4Addr>,
    pub ipv6: Option<std::net::Ipv6Addr>,
    /// One DNS label. Unique in the network.
    pub hostname: Name,
}

impl Network {
    pub fn is_management(&self) -> bool {
        self.managed().is_some_and(|managed| managed.management)
    }

    /// "network/1001".
    pub fn subject(&self) -> String {
        format!("network/{}", self.vni)
    }

    /// For texts: "network 1001 (lan)".
    pub fn called(&self) -> String {
        format!("network {} ({})", self.vni, self.spec.description)
    }

    pub fn managed(&self) -> Option<&Managed> {
        match &self.spec.kind {
            NetworkKind::Managed(managed) => Some(managed),
            NetworkKind::Bridged { .. } => None,
        }
    }
}

impl Reservation {
    /// The reserved addresses, IPv4 first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.ipv4.map(IpAddr::V4).into_iter().chain(self.ipv6.map(IpAddr::V6))
    }
}

impl fmt::Display for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}", self.hostname, self.mac)?;
        self.addresses().try_for_each(|address| write!(f, ", {address}"))?;
        f.write_str(")")
    }
}

impl Managed {
    /// The subnets, IPv4 first.
    pub fn subnets(&self) -> impl Iterator<Item = &Subnet> {
        self.ipv4.iter().chain(&self.ipv6)
    }

    /// The addresses of the gateways, with the length of the prefix.
    pub fn gateways(&self) -> impl Iterator<Item = IpNet> {
        self.subnets().filter_map(|subnet| {
            let gateway = subnet.gateway?;
            IpNet::new(gateway, subnet.subnet.prefix_len()).ok()
        })
    }
}

/// The network or bridge that a NIC is attached to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Attachment {
    /// A client network.
    Network(Vni),
    /// One of the hosts' own networks.
    Host(HostNetwork),
    /// A bridge that the hosts' administrator has created.
    Bridge(String),
}

/// The hosts' own networks that guests may be attached to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HostNetwork {
    Upstream,
    Cluster,
    Storage,
}

impl HostNetwork {
    pub const ALL: [HostNetwork; 3] = [HostNetwork::Upstream, HostNetwork::Cluster, HostNetwork::Storage];

    /// The name in requests and outputs.
    pub fn as_str(self) -> &'static str {
        match self {
            HostNetwork::Upstream => "upstream",
            HostNetwork::Cluster => "cluster",
            HostNetwork::Storage => "storage",
        }
    }

    /// The name of its bridge on each host.
    pub fn bridge(self) -> &'static str {
        match self {
            HostNetwork::Upstream => "brupstream",
            HostNetwork::Cluster => "brcluster",
            HostNetwork::Storage => "brstorage",
        }
    }
}

impl FromStr for HostNetwork {
    type Err = NotHostNetwork;

    fn from_str(text: &str) -> Result<HostNetwork, NotHostNetwork> {
        HostNetwork::ALL.into_iter().find(|network| network.as_str() == text).ok_or(NotHostNetwork)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the hosts' own networks are upstream, cluster and storage")]
pub struct NotHostNetwork;

impl Attachment {
    /// The client network. None: the NIC is attached to something else.
    pub fn network(&self) -> Option<Vni> {
        match self {
            Attachment::Network(vni) => Some(*vni),
            Attachment::Host(_) | Attachment::Bridge(_) => None,
        }
    }

    /// The bridge on each host to which the NIC is connected.
    pub fn bridge(&self) -> String {
        match self {
            Attachment::Network(vni) => vni.bridge(),
            Attachment::Host(network) => network.bridge().to_owned(),
            Attachment::Bridge(bridge) => bridge.clone(),
        }
    }
}
