//! What a layout must be, by itself and for one node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::{DEVICE_LEN_MAX, Layout, Link, MTU_DEFAULT, Segment};
use crate::network::NetworkKind;
use crate::node::{CLUSTER_NETWORK, Node};
use crate::rejection::Rejection;
use crate::world::World;
use crate::written::clip;

const SUBJECT: &str = "layout";
const ITEMS_MAX: usize = 16;
const ADDRESSES_MAX: usize = 1000;
const MTUS: RangeInclusive<u32> = 1280..=9216;
/// With "br-" in front, it is the name of a device.
const NETWORK_NAME_LEN_MAX: usize = 12;

/// `detail` is evaluated only for a refusal.
macro_rules! require {
    ($holds:expr, $($detail:tt)+) => {
        if !$holds {
            return Err(format!($($detail)+));
        }
    };
}

pub fn check(layout: &Layout) -> Result<(), Rejection> {
    check_whole(layout).map_err(|detail| Rejection::invalid("layout-valid", SUBJECT, detail))
}

fn check_whole(layout: &Layout) -> Result<(), String> {
    require!((1..=ITEMS_MAX).contains(&layout.networks.len()), "it must have 1 to {ITEMS_MAX} networks");
    require!(layout.links.len() <= ITEMS_MAX, "it may have {ITEMS_MAX} links at most");
    layout.links.iter().try_for_each(check_link)?;
    for (index, network) in layout.networks.iter().enumerate() {
        check_name("network", &network.name, NETWORK_NAME_LEN_MAX)?;
        let earlier = &layout.networks[..index];
        check_network(layout, network)
            .and_then(|()| earlier.iter().try_for_each(|other| check_pair(layout, network, other)))
            .map_err(|detail| format!("network {}: {detail}", network.name))?;
    }
    let bridged = &layout.bridged_link;
    require!(
        bridged.is_empty() || layout.links.iter().any(|link| link.name == *bridged),
        "bridged_link: there is no link {:?}",
        clip(bridged, 40)
    );
    let links = layout.links.iter().flat_map(|link| link.ports.iter().chain([&link.name]).cloned());
    let vlans: BTreeMap<_, _> =
        layout.networks.iter().filter_map(|it| Some(((&it.link, it.vlan?), it.carrier()))).collect();
    let bridges: BTreeSet<String> =
        layout.networks.iter().filter(|it| it.bridge).map(|it| layout.device_of(it)).collect();
    let mut names = BTreeSet::new();
    for name in links.chain(vlans.into_values()).chain(bridges) {
        require!(names.insert(name.clone()), "it has the device {name} twice");
    }
    Ok(())
}

/// Names get into the settings of systemd, where other characters have meanings.
fn check_name(what: &str, name: &str, len_max: usize) -> Result<(), String> {
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    require!(
        is_plain && name.len() <= len_max && name != "lo",
        "{:?} can't be the name of a {what}: use a letter, then letters, digits and - _ . up to {len_max} characters",
        clip(name, 40)
    );
    Ok(())
}

fn check_link(link: &Link) -> Result<(), String> {
    let name = &link.name;
    check_name("link", name, DEVICE_LEN_MAX)?;
    require!(link.ports.len() <= ITEMS_MAX, "link {name}: it may have {ITEMS_MAX} ports at most");
    link.ports.iter().try_for_each(|port| check_name("port", port, DEVICE_LEN_MAX))?;
    require!(
        link.ports.is_empty() == link.mode.is_none(),
        "link {name}: a bond needs ports and a mode, active-backup or lacp; a NIC has neither"
    );
    require!(
        link.mtu.is_none_or(|mtu| MTUS.contains(&mtu)),
        "link {name}: mtu must be {} to {}",
        MTUS.start(),
        MTUS.end()
    );
    Ok(())
}

fn check_network(layout: &Layout, network: &Segment) -> Result<(), String> {
    let Some(link) = layout.links.iter().find(|link| link.name == network.link) else {
        return Err(format!(
            "there is no link {:?}; list each NIC or bond under links",
            clip(&network.link, 40)
        ));
    };
    let (subnet, mtu, link_mtu) = (network.subnet, layout.mtu_of(network), link.mtu.unwrap_or(MTU_DEFAULT));
    require!(network.vlan.is_none_or(|id| (1..=4094).contains(&id)), "vlan must be 1 to 4094");
    require!(
        (*MTUS.start()..=link_mtu).contains(&mtu),
        "mtu must be {} to {link_mtu}, that of its link",
        MTUS.start()
    );
    require!(network.vlan.is_some() || mtu == link_mtu, "only a VLAN can have a smaller MTU than its link");
    require!(network.addresses.len() <= ADDRESSES_MAX, "it may have {ADDRESSES_MAX} addresses at most");
    let mut used = BTreeSet::new();
    for address in network.addresses.values().chain(&network.gateway) {
        require!(is_host_of(subnet, *address), "no host of {subnet} can have {address}");
        require!(used.insert(address), "it has {address} twice");
    }
    Ok(())
}

fn check_pair(layout: &Layout, one: &Segment, other: &Segment) -> Result<(), String> {
    let (name, shares_device) = (&other.name, (&one.link, one.vlan) == (&other.link, other.vlan));
    require!(one.name != *name, "it is there twice");
    require!(
        !shares_device || layout.mtu_of(one) == layout.mtu_of(other),
        "it shares a device with {name}, but not the MTU"
    );
    let overlaps = one.subnet.contains(&other.subnet) || other.subnet.contains(&one.subnet);
    let is_same = shares_device && (one.subnet, &one.addresses) == (other.subnet, &other.addresses);
    require!(!overlaps || is_same, "it overlaps {name}, but has another subnet, link, VLAN or addresses");
    let gateways = one.gateway.zip(other.gateway);
    require!(
        gateways.is_none_or(|(one, other)| one.is_ipv4() != other.is_ipv4()),
        "{name} has a gateway already"
    );
    Ok(())
}

fn is_host_of(subnet: IpNet, address: IpAddr) -> bool {
    subnet.contains(&address) && address != subnet.network() && address != subnet.broadcast()
}

/// The layout with this node's addresses and no others. The node gets the address that is given, or else the one that it has in the
/// subnet, or else the end of its cluster address.
pub fn for_node(world: &World, layout: &Layout, node: &Node) -> Result<Layout, Rejection> {
    let name = &node.meta.name;
    let refuse = |detail: String, help: &str| {
        Rejection::precondition("layout-fits", format!("node/{name}"), detail).help(help)
    };
    if let Some(cluster) = layout.network(CLUSTER_NETWORK)
        && node.cluster_address().is_none_or(|own| !cluster.subnet.contains(&own))
    {
        let detail = format!("its address is not in {}, the layout's cluster network", cluster.subnet);
        return Err(refuse(
            detail,
            "give that network another name first; then change the addresses with `pvc node network address`",
        ));
    }
    let mut own = layout.clone();
    for network in &mut own.networks {
        let address = address_of(network, node).filter(|address| is_host_of(network.subnet, *address));
        let help = format!("give it one under the network's addresses: {{{name}: ADDRESS}}");
        let address =
            address.ok_or_else(|| refuse(format!("it gets no address in {}", network.subnet), &help))?;
        let has_it = |other: &&std::sync::Arc<Node>| {
            other.meta.name != *name && address_of(network, other) == Some(address)
        };
        let user = world.nodes.values().find(has_it).map(|other| format!("node {}", other.meta.name));
        let floating = world.floating_on(None).filter(|floating| floating.address.address == address);
        let user = user.or(floating.map(|_| "the primary".to_owned()));
        if let Some(user) = user.or((network.gateway == Some(address)).then(|| "the gateway".to_owned())) {
            return Err(refuse(format!("it would get {address}, like {user}"), &help));
        }
        network.addresses = BTreeMap::from([(name.clone(), address)]);
    }
    check_users(world, layout).map_err(|detail| refuse(detail, "change that first, or the layout"))?;
    Ok(own)
}

/// `addresses` may name hosts that join later. But if a node is missing there and needs a new address, a name is probably mistyped.
pub fn refuse_mistyped(world: &World, layout: &Layout, node: &Node) -> Result<(), Rejection> {
    let name = &node.meta.name;
    for network in &layout.networks {
        if !network.addresses.contains_key(name)
            && node.address_in(Some(network.subnet)).is_none()
            && let Some(unknown) = network.addresses.keys().find(|other| !world.nodes.contains_key(*other))
        {
            let detail = format!(
                "the addresses of {} do not name it, but name {unknown}, which is no node",
                network.name
            );
            return Err(Rejection::precondition("layout-fits", format!("node/{name}"), detail)
                .help(format!("correct the name; if {unknown} joins later, list {name} too")));
        }
    }
    Ok(())
}

fn address_of(network: &Segment, node: &Node) -> Option<IpAddr> {
    let given = network.addresses.get(&node.meta.name).copied();
    given.or_else(|| node.address_in(Some(network.subnet))).or_else(|| {
        let end = match node.cluster_address()? {
            IpAddr::V4(own) => u128::from(own.to_bits()),
            IpAddr::V6(own) => own.to_bits(),
        };
        Some(match network.subnet {
            IpNet::V4(subnet) => {
                (subnet.network() | Ipv4Addr::from_bits(end as u32) & subnet.hostmask()).into()
            }
            IpNet::V6(subnet) => (subnet.network() | Ipv6Addr::from_bits(end) & subnet.hostmask()).into(),
        })
    })
}

/// Settings of the cluster that name devices or VLANs.
fn check_users(world: &World, layout: &Layout) -> Result<(), String> {
    let is_port = |device: &str| layout.links.iter().any(|link| link.ports.iter().any(|port| port == device));
    if let Some(floating) = world.floating_on(None) {
        let is_lost =
            is_port(floating.device.as_str()) && layout.network_with(floating.address.address).is_none();
        require!(!is_lost, "the floating address is on {}, which becomes a port of a bond", floating.device);
    }
    for client in world.networks.values() {
        let NetworkKind::Bridged { device } = &client.spec.kind else { continue };
        let (vni, link) = (client.vni, device.as_deref().unwrap_or(&layout.bridged_link));
        require!(!is_port(link), "the bridged network {vni} is on {link}, which becomes a port of a bond");
        let is_taken =
            layout.networks.iter().any(|it| it.link == link && it.vlan.map(u32::from) == Some(vni.get()));
        require!(!is_taken, "the bridged network {vni} has this VLAN on {link}");
    }
    Ok(())
}
