//! What guests can reach on hosts: a gateway's services, and nothing else.

use std::net::UdpSocket;
use std::sync::Arc;

use pvc_model::network::host::GatewayRole;

use crate::lab::{NEVER, Ns, SOON};
use crate::plans::{address, managed, network, plan, site, subnet};
use crate::routing::Lab;

/// The port of pvcd.
const API: u16 = 7741;

#[test]
fn a_gateway_serves_its_guests_and_nothing_else_does() {
    let Some(lab) = Lab::new() else { return };
    lab.host.listen(&format!("[::]:{API}"));
    lab.host.listen("0.0.0.0:53");
    for port in [53, 67, 123, 161] {
        lab.host.echo(&format!("[::]:{port}"));
    }
    let addresses = ["10.1.0.1", "10.2.0.1", "10.255.0.1", "192.0.2.1", "[2001:db8:1::1]", "[2001:db8:f::1]"];
    let is_open =
        |address: &str, patience| lab.first.connects(&format!("{address}:{API}"), patience).is_some();
    assert!(addresses.iter().all(|address| is_open(address, SOON)), "without the firewall all is open");
    let gateways = ["10.1.0.1", "[2001:db8:1::1]"].map(|address| format!("{address}:{API}"));
    assert!(gateways.iter().all(|gateway| lab.outside.connects(gateway, SOON).is_some()));

    let mut plan = Lab::plan(&[], &[]);
    lab.host.firewall(site()).reconcile(&plan);
    for address in addresses {
        assert!(!is_open(address, NEVER), "{address}");
    }
    assert!(lab.first.pings("10.1.0.1", SOON) && lab.first.pings("2001:db8:1::1", SOON));
    assert!(lab.first.asks("10.1.0.1:53", SOON) && lab.first.asks("[2001:db8:1::1]:53", SOON));
    assert!(lab.first.connects("10.1.0.1:53", SOON).is_some(), "DNS by TCP");
    assert!(lab.first.asks("10.1.0.1:67", SOON), "a lease is renewed");
    assert!(!lab.first.asks("10.1.0.1:161", NEVER) && !lab.first.asks("10.1.0.1:123", NEVER));
    // Guests can't use the gateway of another network.
    assert!(!lab.first.asks("10.2.0.1:53", NEVER) && !lab.first.pings("10.2.0.1", NEVER));
    assert!(!lab.first.pings("192.0.2.1", NEVER) && !lab.first.pings("10.255.0.1", NEVER));
    // Nor does a gateway address open the host to the outside.
    assert!(gateways.iter().all(|gateway| lab.outside.connects(gateway, NEVER).is_none()));
    assert!(lab.outside.pings("10.1.0.1", SOON));
    assert!(lab.outside.connects(&format!("192.0.2.1:{API}"), SOON).is_some());
    // Guests can answer requests of the host.
    lab.first.listen("0.0.0.0:22");
    assert!(lab.host.pings("10.1.0.7", SOON) && lab.host.connects("10.1.0.7:22", SOON).is_some());

    // The time service is available if the network names the gateway as NTP server.
    let mut network = (*plan.networks[0]).clone();
    managed(&mut network).ntp_servers.push(address("10.1.0.1"));
    plan.networks[0] = network.into();
    lab.host.firewall(site()).reconcile(&plan);
    assert!(lab.first.asks("10.1.0.1:123", SOON) && !lab.second.asks("10.2.0.1:123", NEVER));
}

#[test]
fn hosts_are_not_reached_through_the_fabric() {
    let Some(lab) = Lab::new() else { return };
    let management = format!("10.255.0.2:{API}");
    lab.other.listen(&management);
    lab.other.listen("10.255.0.2:22");
    assert!(lab.first.connects(&management, SOON).is_some());
    lab.host.firewall(site()).reconcile(&Lab::plan(&[], &[]));
    assert!(lab.first.connects(&management, NEVER).is_none());
    assert!(lab.outside.connects(&management, SOON).is_some(), "others are not clients");
    // A host in the cluster's network that is not in the plan.
    lab.other.ip(&["addr add 10.255.7.7/16 dev eth0"]);
    lab.other.listen("10.255.7.7:22");
    assert!(lab.first.connects("10.255.7.7:22", NEVER).is_none());
    // Guests can answer its requests.
    lab.first.listen("0.0.0.0:22");
    assert!(lab.other.connects("10.1.0.7:22", SOON).is_some());
}

#[test]
fn a_coordinator_knows_clients_that_come_another_way() {
    let Some(lab) = Lab::new() else { return };
    // The other host is a coordinator with the firewall too. The first host forwards packets to it that it should
    // block.
    lab.other.listen(&format!("10.255.0.2:{API}"));
    let to = format!("10.255.0.2:{API}");
    assert!(lab.first.connects(&to, SOON).is_some());
    lab.other.firewall(site()).reconcile(&Lab::plan(&[], &[]));
    assert!(lab.first.connects(&to, NEVER).is_none());
    assert!(lab.host.connects(&to, SOON).is_some(), "hosts speak to each other");
}

#[test]
fn a_management_network_reaches_the_api_and_nothing_else() {
    let Some(lab) = Lab::new() else { return };
    let api = ["10.255.0.1:7741", "10.255.0.2:7741"];
    let others = ["10.255.0.1:16514", "10.255.0.2:16514", "192.0.2.2:7741", "10.2.0.7:7741"];
    for machine in [&lab.host, &lab.other, &lab.outside, &lab.first, &lab.second] {
        machine.listen("0.0.0.0:7741");
        machine.listen("0.0.0.0:16514");
    }
    assert!(others.iter().all(|to| lab.first.connects(to, SOON).is_some()), "without the firewall");
    let mut plan = Lab::plan(&[], &[]);
    managed(Arc::make_mut(&mut plan.networks[0])).management = true;
    plan.api = api.map(|address| address.parse().unwrap()).to_vec();
    lab.host.firewall(site()).reconcile(&plan);
    lab.other.firewall(site()).reconcile(&plan);
    for to in api {
        assert!(lab.first.connects(to, SOON).is_some() && lab.second.connects(to, NEVER).is_none(), "{to}");
    }
    for to in others {
        assert!(lab.first.connects(to, NEVER).is_none(), "{to}");
    }
    assert!(lab.outside.connects("10.1.0.7:7741", SOON).is_some(), "its VMs can be called");
    managed(Arc::make_mut(&mut plan.networks[0])).acl.rules = vec![crate::plans::rule("out 1 any drop")];
    lab.host.firewall(site()).reconcile(&plan);
    assert!(lab.first.connects(api[1], NEVER).is_none(), "the network's rules count too");
}

#[test]
fn bridges_that_nobody_knows_lead_nowhere() {
    let Some(lab) = Lab::new() else { return };
    let one = network(1002, Some(subnet("10.2.0.0/24", true)), None);
    lab.host.firewall(site()).reconcile(&plan(GatewayRole::Primary, vec![one.clone()]));
    assert!(!lab.first.pings("192.0.2.2", NEVER) && !lab.first.pings("10.1.0.1", NEVER));
    assert!(!lab.outside.pings("10.1.0.7", NEVER) && lab.outside.pings("10.2.0.7", SOON));
    // Packets are blocked in both directions, even those that need no answer.
    let (guest, outside) = ("10.1.0.7:4000", "192.0.2.2:4000");
    assert!(!lab.first.tells(&lab.outside, outside, NEVER) && !lab.outside.tells(&lab.first, guest, NEVER));
    assert!(
        lab.second.tells(&lab.outside, outside, SOON)
            && lab.outside.tells(&lab.second, "10.2.0.7:4000", SOON)
    );
    // A hypervisor routes nothing and offers guests no services. It does not block packets between guests, even if the
    // kernel passes bridged frames to the routing hooks.
    lab.host.run(|| crate::lab::set("net/bridge/bridge-nf-call-iptables", "1"));
    let neighbour = lab.host.guest("vmbr1002", crate::plans::mac(3));
    neighbour.ip(&["addr add 10.2.0.8/24 dev eth0"]);
    lab.host.firewall(site()).reconcile(&plan(GatewayRole::Hypervisor, vec![one]));
    assert!(!lab.second.pings("192.0.2.2", NEVER) && !lab.second.pings("10.2.0.1", NEVER));
    assert!(!lab.outside.pings("10.2.0.7", NEVER) && neighbour.pings("10.2.0.7", SOON));
}

#[test]
fn a_bridge_of_the_administrator_stays_open_whatever_its_name() {
    let Some(lab) = Lab::new() else { return };
    lab.host.ip(&[
        "link add vmbr1 type bridge stp_state 0 forward_delay 0",
        "addr add 198.51.100.1/24 dev vmbr1",
        "link set vmbr1 up",
    ]);
    let server = lab.host.guest("vmbr1", crate::plans::mac(3));
    server.ip(&["addr add 198.51.100.2/24 dev eth0"]);
    for gateway_role in [GatewayRole::Primary, GatewayRole::Hypervisor] {
        let mut plan = Lab::plan(&[], &[]);
        plan.gateway_role = gateway_role;
        lab.host.firewall(site()).reconcile(&plan);
        assert!(server.pings("198.51.100.1", SOON), "{gateway_role:?}");
        plan.networks.insert(0, network(1, Some(subnet("10.9.0.0/24", true)), None).into());
        lab.host.firewall(site()).reconcile(&plan);
        assert!(server.pings("198.51.100.1", SOON), "with a network 1: {gateway_role:?}");
    }
}

#[test]
fn tunnels_take_no_packets_from_guests_nor_at_other_addresses() {
    let Some(lab) = Lab::new() else { return };
    let mut plan = Lab::plan(&[], &[]);
    plan.hypervisors = vec![(crate::plans::name("hv4"), address("192.0.2.2"))];
    lab.host.firewall(site()).reconcile(&plan);
    assert!(lab.first.tells(&lab.outside, "192.0.2.2:4000", SOON));
    assert!(!lab.first.tells(&lab.outside, "192.0.2.2:4789", NEVER));

    let ear = lab.host.run(|| UdpSocket::bind("0.0.0.0:4789")).expect("a socket");
    let arrives = |from: &Ns, to: &'static str, vni: u32, patience| {
        let header = [[8, 0, 0, 0], (vni << 8).to_be_bytes()].concat();
        from.run(move || UdpSocket::bind("0.0.0.0:0")?.send_to(&header, (to, 4789))).expect("it is sent");
        ear.set_read_timeout(Some(patience)).expect("a time");
        ear.recv(&mut [0; 8]).is_ok()
    };
    for gateway_role in [GatewayRole::Primary, GatewayRole::Hypervisor] {
        plan.gateway_role = gateway_role;
        lab.host.firewall(site()).reconcile(&plan);
        assert!(arrives(&lab.other, "10.255.0.1", 1001, SOON), "{gateway_role:?}");
        assert!(arrives(&lab.outside, "192.0.2.1", 5, SOON), "a tunnel of the administrator");
        assert!(!arrives(&lab.outside, "192.0.2.1", 1001, NEVER), "{gateway_role:?}");
    }
}

#[test]
fn tunnels_take_packets_only_from_the_hosts() {
    let Some(lab) = Lab::new() else { return };
    let listen = |ns: &Ns| ns.run(|| UdpSocket::bind("0.0.0.0:4789")).expect("a socket");
    let here = listen(&lab.host);
    let there = listen(&lab.other);
    let arrives = |from: &Ns, to: &'static str, ear: &UdpSocket, patience| {
        let header = [[8, 0, 0, 0], (1001u32 << 8).to_be_bytes()].concat();
        from.run(move || UdpSocket::bind("0.0.0.0:0")?.send_to(&header, (to, 4789))).expect("it is sent");
        ear.set_read_timeout(Some(patience)).expect("a time");
        ear.recv(&mut [0; 8]).is_ok()
    };
    assert!(arrives(&lab.outside, "10.255.0.2", &there, SOON), "without the firewall");
    let mut plan = Lab::plan(&[], &[]);
    let mut host = lab.host.firewall(site());
    host.reconcile(&plan);
    assert!(!arrives(&lab.outside, "10.255.0.2", &there, NEVER), "through a coordinator");

    for gateway_role in [GatewayRole::Primary, GatewayRole::Hypervisor] {
        plan.gateway_role = gateway_role;
        plan.hypervisors = vec![(crate::plans::name("hv4"), address("10.255.0.4"))];
        host.reconcile(&plan);
        assert!(arrives(&lab.other, "10.255.0.1", &here, SOON), "{gateway_role:?}");
        assert!(!arrives(&lab.outside, "10.255.0.1", &here, NEVER), "{gateway_role:?}");
        plan.hypervisors.push((crate::plans::name("hv5"), address("192.0.2.2")));
        host.reconcile(&plan);
        assert!(arrives(&lab.outside, "10.255.0.1", &here, SOON), "it has joined: {gateway_role:?}");
    }
    plan.hypervisors.clear();
    host.reconcile(&plan);
    assert!(arrives(&lab.outside, "10.255.0.1", &here, SOON), "an older coordinator names no hypervisors");
}
