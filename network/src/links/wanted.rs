//! Computes which devices this host must have, from the plan and the host's own devices.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use pvc_model::network::host::HostPlan;
use pvc_model::network::{Attachment, HostNetwork, Network, NetworkKind, OVERLAY_BYTES, Vni};

use super::names::bridge_mac;
use crate::Site;
use crate::netlink::{Address, Device, Kind, Netlink, NetlinkError};

/// How much longer the outer header of the overlay is with IPv6 addresses.
const IPV6_HEADER_MORE: u32 = 20;
/// The smallest MTU with which IPv6 works (RFC 8200).
const IPV6_MTU_MIN: u32 = 1280;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) networks: Vec<WantedNetwork>,
    /// All networks of the plan, including those that can't be created now. Their devices are never removed.
    pub(super) kept: BTreeSet<Vni>,
    /// A bridge of the host itself, and the additional name by which guests' NICs find it.
    pub(super) other_names: Vec<(u32, String)>,
    /// The devices between which a coordinator forwards.
    pub(super) forwarding: Vec<u32>,
    /// Whether IPv6 must be forwarded.
    pub(super) forwards_v6: bool,
    /// What is not possible, one sentence for each problem.
    pub(super) problems: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WantedNetwork {
    pub(super) vni: Vni,
    pub(super) mac: [u8; 6],
    pub(super) mtu: u32,
    /// The host forwards this address family from the bridge, and may have addresses of it there.
    pub(super) serves_v4: bool,
    pub(super) serves_v6: bool,
    pub(super) carrier: Carrier,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Carrier {
    Tunnel { local: IpAddr, below: u32 },
    Vlan { id: u16, below: u32 },
}

pub(super) fn wanted(site: &Site, plan: &HostPlan, devices: &[Device]) -> Wanted {
    let find = |name: &str| {
        devices
            .iter()
            .find(|device| device.name == name || device.other_names.iter().any(|other| other == name))
    };
    let mut wanted =
        Wanted { kept: plan.networks.iter().map(|network| network.vni).collect(), ..Wanted::default() };
    let mut no_device: BTreeMap<String, Vec<Vni>> = BTreeMap::new();
    for network in &plan.networks {
        let carrying = match &network.spec.kind {
            NetworkKind::Managed(_) => Some(site.cluster_device.as_str()),
            NetworkKind::Bridged { device } => device.as_deref().or(site.bridge_device.as_deref()),
        };
        let Some(carrying) = carrying else {
            wanted.problems.push(format!(
                "bridged network {} does not work on this host: neither the host's bridge_device nor the \
                 network's device is set; set one of them",
                network.vni
            ));
            continue;
        };
        match find(carrying) {
            Some(below) => match for_network(site, plan, network, below) {
                Ok((made, warning)) => {
                    wanted.networks.push(made);
                    wanted.problems.extend(warning);
                }
                Err(problem) => wanted.problems.push(problem),
            },
            None => no_device.entry(carrying.to_owned()).or_default().push(network.vni),
        }
    }
    for (device, networks) in no_device {
        let more =
            if networks.len() > 1 { format!(" and {} more", networks.len() - 1) } else { String::new() };
        wanted
            .problems
            .push(format!("there is no device {device}, which network {}{more} needs", networks[0]));
    }
    if plan.gateway_role.is_coordinator() {
        wanted.forwarding = main_ways(site, devices);
        wanted.forwards_v6 = wanted.networks.iter().any(|network| network.serves_v6);
    }
    host_networks(site, plan, devices, find, &mut wanted);
    wanted
}

/// The devices by which a coordinator reaches the other hosts and the site.
fn main_ways(site: &Site, devices: &[Device]) -> Vec<u32> {
    let names = [Some(site.cluster_device.as_str()), site.upstream_device.as_deref()];
    names.into_iter().flatten().filter_map(|name| Some(Device::addressed(devices, name)?.index)).collect()
}

/// The other devices on which a coordinator gets packets for guests: those of routers and of the floating address.
pub(crate) async fn side_ways(
    site: &Site,
    plan: &HostPlan,
    devices: &[Device],
) -> Result<Vec<u32>, NetlinkError> {
    let sources = Vec::from_iter(plan.fabric.peers.iter().map(|peer| peer.address).chain(plan.floating));
    if sources.is_empty() || plan.networks.is_empty() || !plan.gateway_role.is_coordinator() {
        return Ok(Vec::new());
    }
    let has_source = |own: &&Address| {
        let network = IpNet::new(own.address, own.prefix);
        own.address.is_ipv4()
            && network.is_ok_and(|network| sources.iter().any(|source| network.contains(source)))
    };
    let addresses = Netlink::open()?.addresses().await?;
    let mut found: BTreeSet<u32> = addresses.iter().filter(has_source).map(|own| own.device).collect();
    let main = main_ways(site, devices);
    found.retain(|device| !main.contains(device));
    Ok(found.into_iter().collect())
}

fn for_network(
    site: &Site,
    plan: &HostPlan,
    network: &Network,
    below: &Device,
) -> Result<(WantedNetwork, Option<String>), String> {
    let vni = network.vni;
    let (carrier, most) = match &network.spec.kind {
        NetworkKind::Managed(_) => {
            let more = if site.address.is_ipv6() { IPV6_HEADER_MORE } else { 0 };
            let carrier = Carrier::Tunnel { local: site.address, below: below.index };
            (carrier, below.mtu.saturating_sub(OVERLAY_BYTES + more))
        }
        NetworkKind::Bridged { .. } => {
            let id = u16::try_from(vni.get()).map_err(|_| format!("{vni} is not a VLAN ID"))?;
            (Carrier::Vlan { id, below: below.index }, below.mtu)
        }
    };
    let asked = network.spec.mtu.unwrap_or(most);
    let warning = (asked > most).then(|| {
        format!(
            "network {vni} has MTU {most} instead of {asked}, because {} (MTU {}) allows no more; raise the \
             MTU of that device, or lower the network's (pvc network modify {vni} --mtu {most})",
            below.name, below.mtu
        )
    });
    let mtu = asked.min(most);
    let serves = |subnet: bool| subnet && plan.gateway_role.is_coordinator();
    let managed = network.managed();
    Ok((
        WantedNetwork {
            vni,
            mac: bridge_mac(&site.node, vni),
            mtu,
            serves_v4: serves(managed.is_some_and(|managed| managed.ipv4.is_some())),
            serves_v6: serves(managed.is_some_and(|managed| managed.ipv6.is_some()) && mtu >= IPV6_MTU_MIN),
            carrier,
        },
        warning,
    ))
}

/// Connects guests to the hosts' own networks. This is possible only if the host's device is a bridge or connected to
/// one. The bridge then gets the name that the guests' NICs use as an additional name, also before the first such
/// guest: the planner gives one only to a node that has the name. Other devices are left unchanged: creating a bridge
/// would mean moving the host's own addresses, and with them the cluster's connections, without the administrator's
/// knowledge.
fn host_networks<'a>(
    site: &Site,
    plan: &HostPlan,
    devices: &'a [Device],
    find: impl Fn(&str) -> Option<&'a Device>,
    wanted: &mut Wanted,
) {
    for network in HostNetwork::ALL {
        if find(network.bridge()).is_some() {
            continue;
        }
        let (setting, device) = match network {
            HostNetwork::Upstream => ("upstream_device", site.upstream_device.as_deref()),
            HostNetwork::Cluster => ("cluster_device", Some(site.cluster_device.as_str())),
            HostNetwork::Storage => ("storage_device", site.storage_device.as_deref()),
        };
        let addressed = device.and_then(|name| Device::addressed(devices, name));
        let bridge = addressed.filter(|device| matches!(device.kind, Kind::Bridge(_)));
        match (bridge, plan.ports.iter().find(|port| port.attachment == Attachment::Host(network))) {
            (Some(bridge), _) => wanted.other_names.push((bridge.index, network.bridge().to_owned())),
            (None, None) => {}
            (None, Some(port)) => wanted.problems.push(format!(
                "a NIC of {} needs the {} network, but on this host {} is neither a bridge nor in one: \
                 apply a layout with a bridge; or create one in the host's own network settings, and set {setting} to it",
                port.vm,
                network.as_str(),
                device.map_or_else(|| format!("{setting} (not set)"), str::to_owned),
            )),
        }
    }
}
