//! Layouts: the bonds, VLANs, bridges and addresses that PVC gives to hosts. A host without a layout is left alone.

mod change;
mod check;

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::name::Name;
use crate::node::Node;
use crate::primary::Floating;
use crate::world::World;

pub use change::{ChangeStep, ChangeWork, NetworkChange, NodeTurn, TRIAL_SECONDS, TrialState, Witness};
pub use check::{check, for_node, refuse_mistyped};

pub const STORAGE: &str = "storage";
pub const MIGRATION: &str = "migration";
pub const UPSTREAM: &str = "upstream";
pub const MTU_DEFAULT: u32 = 1500;
const DEVICE_LEN_MAX: usize = 15;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    pub links: Vec<Link>,
    pub networks: Vec<Segment>,
    /// The link for the VLANs of bridged client networks. Empty: as in the host's configuration.
    pub bridged_link: String,
}

/// A bond, or without ports the NIC of this name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub name: String,
    pub ports: Vec<String>,
    /// Only of a bond.
    pub mode: Option<BondMode>,
    pub mtu: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BondMode {
    ActiveBackup,
    Lacp,
}

/// A network of the hosts. Those on the same link and VLAN share a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    pub name: String,
    pub link: String,
    pub vlan: Option<u16>,
    pub subnet: IpNet,
    pub gateway: Option<IpAddr>,
    /// None: that of the link.
    pub mtu: Option<u32>,
    /// The host's address is on a bridge, to which VMs can be attached.
    pub bridge: bool,
    pub addresses: BTreeMap<Name, IpAddr>,
}

/// A device that a layout needs on a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostDevice {
    pub name: String,
    pub kind: DeviceKind,
    pub mtu: u32,
    /// The bond or bridge of which it is a port.
    pub master: Option<String>,
    pub addresses: Vec<IpNet>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeviceKind {
    Nic,
    Bond(BondMode),
    Vlan { link: String, id: u16 },
    Bridge,
}

impl Segment {
    /// The device that sends its frames. The names of NICs differ at their ends, so a long one loses its beginning.
    fn carrier(&self) -> String {
        let Some(id) = self.vlan else { return self.link.clone() };
        let whole = format!("{}.{id}", self.link);
        whole.chars().skip(whole.len().saturating_sub(DEVICE_LEN_MAX)).collect()
    }
}

impl Layout {
    pub fn network(&self, name: &str) -> Option<&Segment> {
        self.networks.iter().find(|network| network.name == name)
    }

    pub fn network_with(&self, address: IpAddr) -> Option<&Segment> {
        self.networks.iter().find(|network| network.subnet.contains(&address))
    }

    pub fn mtu_of(&self, network: &Segment) -> u32 {
        let link = self.links.iter().find(|link| link.name == network.link);
        network.mtu.or(link.and_then(|link| link.mtu)).unwrap_or(MTU_DEFAULT)
    }

    /// The device that has the host's address in this network.
    pub fn device_of(&self, network: &Segment) -> String {
        let carrier = network.carrier();
        let bridged = self.networks.iter().find(|other| other.bridge && other.carrier() == carrier);
        bridged.map_or(carrier, |bridged| format!("br-{}", bridged.name))
    }

    /// Each device comes after those that it is built on.
    pub fn devices(&self, node: &Name) -> Vec<HostDevice> {
        let device = |name: &str, kind, mtu| HostDevice {
            name: name.to_owned(),
            kind,
            mtu,
            master: None,
            addresses: vec![],
        };
        let mut devices = Vec::new();
        for link in &self.links {
            let (mtu, master) = (link.mtu.unwrap_or(MTU_DEFAULT), Some(link.name.clone()));
            let port =
                |port: &String| HostDevice { master: master.clone(), ..device(port, DeviceKind::Nic, mtu) };
            devices.extend(link.ports.iter().map(port));
            devices.push(device(&link.name, link.mode.map_or(DeviceKind::Nic, DeviceKind::Bond), mtu));
        }
        for network in &self.networks {
            let (carrier, top, mtu) = (network.carrier(), self.device_of(network), self.mtu_of(network));
            let vlan = network
                .vlan
                .map(|id| device(&carrier, DeviceKind::Vlan { link: network.link.clone(), id }, mtu));
            let bridge = (top != carrier).then(|| device(&top, DeviceKind::Bridge, mtu));
            for new in vlan.into_iter().chain(bridge) {
                if devices.iter().all(|known| known.name != new.name) {
                    devices.push(new);
                }
            }
            let address = network
                .addresses
                .get(node)
                .and_then(|own| IpNet::new(*own, network.subnet.prefix_len()).ok());
            for device in &mut devices {
                if device.name == top {
                    device.addresses.extend(address.filter(|address| !device.addresses.contains(address)));
                } else if device.name == carrier {
                    device.master = Some(top.clone());
                }
            }
        }
        devices
    }
}

impl std::fmt::Display for HostDevice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.kind {
            DeviceKind::Nic => write!(f, "{}", self.name),
            DeviceKind::Bond(BondMode::ActiveBackup) => write!(f, "{}, active-backup bond", self.name),
            DeviceKind::Bond(BondMode::Lacp) => write!(f, "{}, LACP bond", self.name),
            DeviceKind::Vlan { link, id } => write!(f, "{}, VLAN {id} on {link}", self.name),
            DeviceKind::Bridge => write!(f, "{}, bridge", self.name),
        }?;
        self.master.iter().try_for_each(|master| write!(f, ", in {master}"))?;
        self.addresses.iter().try_for_each(|address| write!(f, ", {address}"))?;
        write!(f, ", MTU {}", self.mtu)
    }
}

impl World {
    /// The floating address on this node. Its layout knows the device better than the cluster's setting.
    pub fn floating_on(&self, node: Option<&Node>) -> Option<Floating> {
        let floating = self.cluster.as_ref()?.spec.floating.clone()?;
        let layout = node.and_then(|node| node.spec.layout.as_deref());
        let device = layout
            .and_then(|layout| layout.device_of(layout.network_with(floating.address.address)?).parse().ok());
        Some(Floating { device: device.unwrap_or(floating.device), ..floating })
    }
}
