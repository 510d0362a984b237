//! How the guests of a network reach the outside, and are reached from there.

use std::net::IpAddr;

use pvc_proto::v1::{FabricInfo, Forward, ManagedNetwork, Network, OutsideAddress, Subnet};

use super::words::choice;
use crate::output::table::{self, Columns, figures, text};

const FORWARDS: &Columns<Forward> = &[
    (text("NAME"), |one| one.name.as_str().into()),
    (text("PROTOCOL"), |one| protocol(one).into()),
    (
        text("ADDRESS"),
        |one| if one.address.is_empty() { "floating".into() } else { one.address.as_str().into() },
    ),
    (figures("PORT"), |one| one.port.to_string().into()),
    (text("TO"), |one| target(one).into()),
];
const ADDRESSES: &Columns<OutsideAddress> =
    &[(text("ADDRESS"), |one| one.address.as_str().into()), (text("TO"), |one| one.to.as_str().into())];

fn protocol(forward: &Forward) -> String {
    match choice(forward.protocol().as_str_name(), "FORWARD_PROTOCOL_").as_str() {
        "unknown" => "tcp".to_owned(),
        protocol => protocol.to_owned(),
    }
}

fn target(forward: &Forward) -> String {
    format!("{}:{}", forward.to, if forward.to_port == 0 { forward.port } else { forward.to_port })
}

pub fn forwards(network: &Network, colour: bool) -> String {
    table::table(FORWARDS, &network.forwards, colour)
}

pub fn addresses(network: &Network, colour: bool) -> String {
    table::table(ADDRESSES, &network.outside_addresses, colour)
}

/// "tcp port 443 of the floating address to 10.1.0.10:8443".
pub fn forward_line(forward: &Forward) -> String {
    let address = if forward.address.is_empty() { "the floating address" } else { &forward.address };
    format!("{} port {} of {address} to {}", protocol(forward), forward.port, target(forward))
}

/// How packets from outside find back to the guests, for each address family. If nothing is set up for that, the command
/// that a router needs. `called`: the network, for commands.
pub fn ways_out(called: &str, managed: &ManagedNetwork, fabric: &FabricInfo) -> Vec<String> {
    let families = [("IPv4", &managed.ipv4), ("IPv6", &managed.ipv6)];
    let routed = families.into_iter().filter_map(|(family, subnet)| Some((family, subnet.as_ref()?)));
    let routed = routed.filter(|(_, subnet)| !subnet.gateway.is_empty());
    routed.flat_map(|(family, subnet)| way_out(called, family, subnet, managed, fabric)).collect()
}

fn way_out(
    called: &str,
    family: &str,
    subnet: &Subnet,
    managed: &ManagedNetwork,
    info: &FabricInfo,
) -> Vec<String> {
    let v4 = family == "IPv4";
    let is_of_family = |text: &str| text.parse::<IpAddr>().is_ok_and(|address| address.is_ipv4() == v4);
    if managed.management {
        return vec![format!("{family}: none; a management network reaches only the coordinators' API")];
    }
    if v4 && managed.nat {
        return vec!["IPv4: by source NAT on the primary".to_owned()];
    }
    let peers = info.fabric.iter().flat_map(|fabric| &fabric.peers);
    let peers: Vec<&str> =
        peers.filter(|peer| is_of_family(&peer.address)).map(|peer| peer.name.as_str()).collect();
    if !peers.is_empty() {
        return vec![format!("{family}: announced to {}", peers.join(", "))];
    }
    let mut lines = vec![format!(
        "{family}: guests can't reach the outside, unless a router there has a route to {} by the floating address:",
        subnet.subnet
    )];
    let ip = if v4 { "ip" } else { "ip -6" };
    if is_of_family(&info.floating_address) {
        lines.push(format!("  {ip} route add {} via {}", subnet.subnet, info.floating_address));
    } else {
        lines.push(format!(
            "  {ip} route add {} via FLOATING, after `pvc cluster set --floating-address FLOATING/PREFIX`",
            subnet.subnet
        ));
    }
    if v4 {
        lines.push(format!("  or without a route: pvc network modify {called} --nat on"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use pvc_proto::v1::{Fabric, Peer};

    use super::*;

    #[test]
    fn the_route_that_is_missing_is_told() {
        let subnet = |subnet: &str, gateway: &str| {
            Some(Subnet { subnet: subnet.into(), gateway: gateway.into(), dhcp: None })
        };
        let mut managed = ManagedNetwork {
            ipv4: subnet("10.1.0.0/24", "10.1.0.1"),
            ipv6: subnet("2001:db8:1::/64", "2001:db8:1::1"),
            ..ManagedNetwork::default()
        };
        let mut info = FabricInfo { floating_address: "10.0.0.9".into(), ..FabricInfo::default() };
        let expected = [
            "IPv4: guests can't reach the outside, unless a router there has a route to 10.1.0.0/24 by the floating address:",
            "  ip route add 10.1.0.0/24 via 10.0.0.9",
            "  or without a route: pvc network modify lan --nat on",
            "IPv6: guests can't reach the outside, unless a router there has a route to 2001:db8:1::/64 by the floating address:",
            "  ip -6 route add 2001:db8:1::/64 via FLOATING, after `pvc cluster set --floating-address FLOATING/PREFIX`",
        ];
        assert_eq!(ways_out("lan", &managed, &info), expected);
        let peer = Peer { name: "rtr1".into(), address: "2001:db8::1".into(), ..Peer::default() };
        info.fabric = Some(Fabric { peers: vec![peer], ..Fabric::default() });
        managed.nat = true;
        let expected = ["IPv4: by source NAT on the primary", "IPv6: announced to rtr1"];
        assert_eq!(ways_out("lan", &managed, &info), expected);
        managed.ipv4 = subnet("10.1.0.0/24", "");
        assert_eq!(ways_out("lan", &managed, &info), expected[1..], "it is not routed");
    }
}
