//! Computes the actions that lead from the present devices to the wanted ones. Pure. After the actions the result is
//! checked again, until nothing is left to do.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use pvc_model::network::Vni;

use super::names::{Role, is_foreign_bridge, is_ours, mark, role};
use super::wanted::{Carrier, Wanted, WantedNetwork};
use crate::netlink::{Device, Kind, no_address_generation};

/// The port that IANA has assigned to VXLAN (RFC 7348).
pub(crate) const VXLAN_PORT: u16 = 4789;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    AddBridge {
        vni: Vni,
        mac: [u8; 6],
        mtu: u32,
    },
    AddTunnel {
        vni: Vni,
        local: IpAddr,
        below: u32,
        bridge: u32,
        mtu: u32,
    },
    AddVlan {
        vni: Vni,
        id: u16,
        below: u32,
        bridge: u32,
        mtu: u32,
    },
    /// A setting of a device has been changed, or was not made yet.
    Adjust {
        index: u32,
        name: String,
        change: Change,
    },
    /// Remove a device whose difference can't be changed while it exists. The next pass creates it again.
    Remake {
        index: u32,
        name: String,
    },
    Setting(Setting),
    OtherName {
        index: u32,
        name: String,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) alias: Option<String>,
    pub(super) mac: Option<[u8; 6]>,
    pub(super) mtu: Option<u32>,
    pub(super) master: Option<u32>,
    pub(super) up: bool,
    /// Spanning tree, forward delay and multicast snooping have PVC's values.
    pub(super) bridge: bool,
    /// The port of a tunnel: learning and neighbour suppression are off.
    pub(super) port: bool,
}

/// A file below /proc/sys/net.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) path: String,
    pub(super) value: i32,
}

pub(super) fn diff(wanted: &Wanted, devices: &[Device]) -> (Vec<Action>, Vec<String>) {
    let by_name: HashMap<&str, &Device> =
        devices.iter().map(|device| (device.name.as_str(), device)).collect();
    let mut actions = Vec::new();
    let mut problems = Vec::new();
    for network in &wanted.networks {
        let Some(bridge) = by_name.get(network.vni.bridge().as_str()) else {
            actions.push(Action::AddBridge { vni: network.vni, mac: network.mac, mtu: network.mtu });
            continue;
        };
        if is_foreign_bridge(bridge, network.mac) {
            problems.push(name_is_taken(&bridge.name, network.vni));
            continue;
        }
        settings(bridge, network, &mut actions);
        adjust(bridge, bridge_change(bridge, network), &mut actions);
        match network.carrier {
            Carrier::Tunnel { local, below } => {
                problems.extend(tunnel(network, local, below, bridge, &by_name, &mut actions));
            }
            Carrier::Vlan { id, below } => {
                problems.extend(vlan(network, id, below, bridge, &by_name, &mut actions));
            }
        }
    }
    for (index, name) in &wanted.other_names {
        actions.push(Action::OtherName { index: *index, name: name.clone() });
    }
    for device in devices.iter().filter(|device| wanted.forwarding.contains(&device.index)) {
        let Some(v4) = &device.v4 else { continue };
        put(v4.forwarding, 1, "ipv4", &device.name, "forwarding", &mut actions);
        loose(v4.rp_filter, &device.name, &mut actions);
    }
    (actions, problems)
}

fn name_is_taken(device: &str, vni: Vni) -> String {
    format!(
        "the device {device} exists, but does not belong to client networks, so network {vni} does not work here; \
         rename that device, or use another number"
    )
}

fn bridge_change(bridge: &Device, network: &WantedNetwork) -> Change {
    let as_ours = match &bridge.kind {
        Kind::Bridge(flags) => !flags.spanning_tree && flags.forward_delay == 0 && !flags.snooping,
        _ => true,
    };
    Change { bridge: !as_ours, ..change(bridge, network, Some(network.mac), None) }
}

/// The changes that apply to all devices of a network.
fn change(device: &Device, network: &WantedNetwork, mac: Option<[u8; 6]>, master: Option<u32>) -> Change {
    Change {
        alias: Some(mark(network.vni)).filter(|mark| device.alias != *mark),
        mac: mac.filter(|mac| device.mac != mac),
        mtu: Some(network.mtu).filter(|mtu| device.mtu != *mtu),
        master: master.filter(|_| device.master != master),
        up: !device.up,
        ..Change::default()
    }
}

fn adjust(device: &Device, change: Change, actions: &mut Vec<Action>) {
    if change != Change::default() {
        actions.push(Action::Adjust { index: device.index, name: device.name.clone(), change });
    }
}

/// Like [`vlan`], for the tunnel.
fn tunnel(
    network: &WantedNetwork,
    local: IpAddr,
    below: u32,
    bridge: &Device,
    by_name: &HashMap<&str, &Device>,
    actions: &mut Vec<Action>,
) -> Option<String> {
    let vni = network.vni;
    let Some(tunnel) = by_name.get(vni.tunnel().as_str()) else {
        actions.push(Action::AddTunnel { vni, local, below, bridge: bridge.index, mtu: network.mtu });
        return None;
    };
    if !is_ours(tunnel) && tunnel.master != Some(bridge.index) {
        return Some(name_is_taken(&tunnel.name, vni));
    }
    let as_ours = match &tunnel.kind {
        Kind::Tunnel(found) => {
            found.vni == vni.get()
                && found.local == Some(local)
                && found.below == Some(below)
                && found.port == VXLAN_PORT
                && !found.learning
        }
        _ => false,
    };
    if !as_ours {
        actions.push(Action::Remake { index: tunnel.index, name: tunnel.name.clone() });
        return None;
    }
    no_addresses(tunnel, actions);
    let enslaved = tunnel.master == Some(bridge.index);
    // No learning: FRRouting tells where each guest is. No neighbour suppression: with it, the kernel would not forward
    // gratuitous ARP to the other hosts, neither that of guests that take over an address from each other, nor that of
    // the gateways. (A device that is not a port yet has no port flags. They are checked when it is one.)
    let port =
        enslaved && tunnel.port.as_ref().is_none_or(|port| port.learning || port.neighbour_suppression);
    adjust(tunnel, Change { port, ..change(tunnel, network, None, Some(bridge.index)) }, actions);
    None
}

/// Creates or changes the VLAN device. Returns a problem if a device of that name exists that may be the
/// administrator's own.
fn vlan(
    network: &WantedNetwork,
    id: u16,
    below: u32,
    bridge: &Device,
    by_name: &HashMap<&str, &Device>,
    actions: &mut Vec<Action>,
) -> Option<String> {
    let name = network.vni.vlan_device();
    let Some(device) = by_name.get(name.as_str()) else {
        actions.push(Action::AddVlan { vni: network.vni, id, below, bridge: bridge.index, mtu: network.mtu });
        return None;
    };
    if !is_ours(device) && device.master != Some(bridge.index) {
        return Some(name_is_taken(&name, network.vni));
    }
    if device.kind != Kind::Vlan(id) || device.below != Some(below) {
        actions.push(Action::Remake { index: device.index, name });
        return None;
    }
    no_addresses(device, actions);
    adjust(device, change(device, network, None, Some(bridge.index)), actions);
    None
}

/// The settings of a bridge. If the host does not serve the network, it has no address there, answers nobody, and
/// forwards nothing that guests send to it.
fn settings(bridge: &Device, network: &WantedNetwork, actions: &mut Vec<Action>) {
    let name = &bridge.name;
    if let Some(v4) = &bridge.v4 {
        put(v4.forwarding, i32::from(network.serves_v4), "ipv4", name, "forwarding", actions);
        // Otherwise the host would answer ARP requests for all its addresses on every bridge, with that bridge's MAC
        // address.
        put(v4.arp_ignore, 1, "ipv4", name, "arp_ignore", actions);
        put(v4.arp_announce, 2, "ipv4", name, "arp_announce", actions);
        put(v4.accept_redirects, 0, "ipv4", name, "accept_redirects", actions);
        if network.serves_v4 {
            loose(v4.rp_filter, name, actions);
        }
    }
    if let Some(v6) = &bridge.v6 {
        put(v6.addr_gen_mode, no_address_generation(), "ipv6", name, "addr_gen_mode", actions);
        // The host must not use a guest as its router.
        put(v6.accept_ra, 0, "ipv6", name, "accept_ra", actions);
        put(v6.accept_redirects, 0, "ipv6", name, "accept_redirects", actions);
        put(v6.disable_ipv6, i32::from(!network.serves_v6), "ipv6", name, "disable_ipv6", actions);
    }
}

/// Switches IPv6 addresses off on a bridge port.
fn no_addresses(device: &Device, actions: &mut Vec<Action>) {
    if let Some(v6) = &device.v6 {
        put(v6.disable_ipv6, 1, "ipv6", &device.name, "disable_ipv6", actions);
    }
}

fn put(is: i32, value: i32, family: &str, device: &str, setting: &str, actions: &mut Vec<Action>) {
    if is != value {
        let path = format!("{family}/conf/{device}/{setting}");
        actions.push(Action::Setting(Setting { path, value }));
    }
}

/// Sets the reverse path filter to loose (2): packets may come in through one coordinator and their answers leave
/// through another. The kernel uses the higher value of the device's and the `all` setting, so this wins over a strict
/// 1.
fn loose(is: i32, device: &str, actions: &mut Vec<Action>) {
    put(is, 2, "ipv4", device, "rp_filter", actions);
}

/// PVC's devices that are no longer wanted, in the order of removal. Also the bridges that must stay because a device
/// that is not PVC's is still connected to them.
pub(super) fn unwanted(wanted: &Wanted, devices: &[Device]) -> (Vec<(u32, String)>, Vec<String>) {
    let mut ports: BTreeMap<u32, Vec<&Device>> = BTreeMap::new();
    for device in devices {
        if let Some(master) = device.master {
            ports.entry(master).or_default().push(device);
        }
    }
    let carriers: HashMap<Vni, &Carrier> =
        wanted.networks.iter().map(|network| (network.vni, &network.carrier)).collect();
    let mut leaving = Vec::new();
    let mut kept = Vec::new();
    for device in devices.iter().filter(|device| is_ours(device)) {
        let Some((role, vni)) = role(device) else { continue };
        // If a network was changed from managed to bridged, or back, it has a device of the old kind that must be
        // removed.
        let other_kind = carriers.get(&vni).is_some_and(|carrier| match carrier {
            Carrier::Tunnel { .. } => role == Role::Vlan,
            Carrier::Vlan { .. } => role == Role::Tunnel,
        });
        if wanted.kept.contains(&vni) && !other_kind {
            continue;
        }
        let bridge = if role == Role::Bridge { Some(device.index) } else { device.master };
        let guests = bridge.and_then(|bridge| ports.get(&bridge));
        let guest = guests.and_then(|ports| ports.iter().find(|port| !is_ours(port)));
        match guest {
            // The device that connects such a bridge to the other hosts stays too.
            Some(_) if role != Role::Bridge && !other_kind => {}
            Some(guest) if role == Role::Bridge => {
                kept.push(format!(
                    "{} is not needed any more, but {} is still in it",
                    device.name, guest.name
                ));
            }
            _ => leaving.push((role, device.index, device.name.clone())),
        }
    }
    leaving.sort();
    (leaving.into_iter().map(|(_, index, name)| (index, name)).collect(), kept)
}
