//! Tests which address translation a network can have, and with what it conflicts.

use std::net::Ipv4Addr;

use super::leases::{lease, lent, mac, report};
use super::networks::{cluster as without_level, create, managed, network, vni};
use crate::command::Command::{self, RaiseLevel, Report, UpdateCluster};
use crate::command::NetworkCommand::*;
use crate::command::{ClusterPatch, Ending, FloatingPatch};
use crate::feature::OURS;
use crate::network::fabric::Peer;
use crate::network::lease::AddressLease;
use crate::network::translation::{Forward, OutsideAddress, Translation, Transport};
use crate::network::{Attachment, NetworkKind, NetworkSpec, Reservation};
use crate::nic::Nic;
use crate::node::NodeFacts;
use crate::testing::{Cluster, name, spec};
use crate::time::Timestamp;
use crate::vm::VmSpec;

const HOUR: u64 = 3600;

/// A cluster whose nodes all know address translation, with network 1001 (lan) and 1002 (dmz).
fn cluster() -> Cluster {
    let mut c = without_level();
    c.ok(create(1002, managed("dmz", "10.2.0.0/24 via 10.2.0.1", "")));
    raise(&mut c);
    c.ok(floating("198.51.100.9/24"));
    c
}

fn raise(c: &mut Cluster) {
    for node in ["hv1", "hv2"] {
        let facts = Some(NodeFacts { level: OURS.newest, ..NodeFacts::default() });
        c.ok(Report { node: name(node), session: 1, vms: vec![], volumes: vec![], facts });
    }
    c.ok(RaiseLevel { leader: OURS });
}

fn floating(address: &str) -> Command {
    let address = Some((address != "none").then(|| address.parse().expect("an address")));
    let floating = FloatingPatch { address, device: Some("br0".parse().expect("a device")) };
    UpdateCluster { patch: ClusterPatch { floating, ..ClusterPatch::default() }, expected_revision: 0 }
}

fn v4(text: &str) -> Ipv4Addr {
    text.parse().expect("an address")
}

/// Adds a port forward such as "tcp 443 to 10.1.0.10 8443" or "udp 53 of 198.51.100.60 to 10.1.0.10 53".
fn forward(to: &str, called: &str, text: &str) -> Command {
    let words: Vec<&str> = text.split(' ').collect();
    let after =
        |word: &str, more: usize| words.iter().position(|one| *one == word).map(|at| words[at + more]);
    let port = |text: &str| text.parse().expect("a port");
    let forward = Forward {
        name: name(called),
        protocol: if words[0] == "udp" { Transport::Udp } else { Transport::Tcp },
        address: after("of", 1).map(v4),
        port: port(words[1]),
        to: v4(after("to", 1).expect("a target")),
        to_port: port(after("to", 2).expect("a port")),
    };
    network(AddForward { network: name(to), forward, expected_revision: 0 })
}

fn address(of: &str, address: &str, to: &str) -> Command {
    let mapping = OutsideAddress { address: v4(address), to: v4(to) };
    network(AddOutsideAddress { network: name(of), mapping, expected_revision: 0 })
}

fn of(c: &Cluster, vni: &str) -> Translation {
    c.world.networks[&name(vni)].managed().expect("managed").translation.clone()
}

fn with_nat(mut spec: NetworkSpec) -> NetworkSpec {
    if let NetworkKind::Managed(managed) = &mut spec.kind {
        managed.translation.nat = true;
    }
    spec
}

fn update(called: &str, spec: NetworkSpec) -> Command {
    network(UpdateNetwork { name: name(called), spec: Box::new(spec), expected_revision: 0 })
}

#[test]
fn forwards_and_addresses_come_and_go() {
    let mut c = cluster();
    let uid = c.world.networks[&name("1001")].meta.uid;
    c.events_of(uid);
    c.ok(forward("lan", "web", "tcp 443 to 10.1.0.10 8443"));
    assert_eq!(c.ok(forward("lan", "web", "tcp 443 to 10.1.0.10 8443")), 0, "asked for again");
    assert_eq!(
        c.ok(forward("lan", "web", "tcp 443 of 198.51.100.9 to 10.1.0.10 8443")),
        0,
        "the floating one"
    );
    c.ok(forward("lan", "dns", "udp 53 of 198.51.100.60 to 10.1.0.11 53"));
    c.ok(address("lan", "198.51.100.50", "10.1.0.10"));
    assert_eq!(c.ok(address("lan", "198.51.100.50", "10.1.0.10")), 0);
    assert_eq!(
        c.events_of(uid),
        [
            "addresses: port forward web was added: tcp port 443 of the floating address to 10.1.0.10:8443",
            "addresses: port forward dns was added: udp port 53 of 198.51.100.60 to 10.1.0.11:53",
            "addresses: outside IP 198.51.100.50 was added: for 10.1.0.10",
        ]
    );
    // A new spec keeps them, and sets only the source NAT.
    c.ok(update("lan", with_nat(managed("lan", "10.1.0.0/24 via 10.1.0.1", ""))));
    let now = of(&c, "1001");
    assert_eq!((now.nat, now.forwards.len(), now.addresses.len()), (true, 2, 1));
    let held: Vec<String> = now.held().map(|address| address.to_string()).collect();
    assert_eq!(held, ["198.51.100.50", "198.51.100.60"], "the floating address is not the network's");
    // They are not left without their guests.
    assert_eq!(c.rule(update("lan", managed("lan", "10.9.0.0/24 via 10.9.0.1", ""))), "translation-target");
    assert_eq!(c.rule(update("lan", managed("lan", "10.1.0.0/24", ""))), "translation-needs-gateway");
    assert_eq!(c.rule(update("lan", managed("lan", "", "2001:db8:1::/64"))), "translation-needs-gateway");

    let remove = |forward: &str| {
        network(RemoveForward { network: name("lan"), forward: name(forward), expected_revision: 0 })
    };
    c.ok(remove("web"));
    assert_eq!(c.rule(remove("web")), "must-exist");
    let take = || {
        let address = v4("198.51.100.50");
        network(RemoveOutsideAddress { network: name("lan"), address, expected_revision: 0 })
    };
    c.ok(take());
    assert_eq!(c.rule(take()), "must-exist");
    assert_eq!(of(&c, "1001").forwards.len(), 1);
}

#[test]
fn nothing_outside_has_two_owners() {
    let mut c = cluster();
    let peer = Peer { name: name("rtr1"), address: v4("198.51.100.1").into(), asn: 65001, bfd: true };
    c.ok(network(AddPeer { peer }));
    c.ok(forward("lan", "web", "tcp 443 to 10.1.0.10 8443"));
    c.ok(forward("lan", "mail", "tcp 25 of 198.51.100.60 to 10.1.0.10 25"));
    c.ok(address("lan", "198.51.100.50", "10.1.0.10"));
    for (rule, command, said) in [
        ("forward-once", forward("lan", "web", "tcp 444 to 10.1.0.10 8443"), "port forward web"),
        (
            "outside-address-taken",
            forward("dmz", "shop", "tcp 443 to 10.2.0.10 443"),
            "web of network 1001 (lan)",
        ),
        (
            "outside-address-taken",
            forward("lan", "shop", "tcp 443 to 10.1.0.11 443"),
            "web of network 1001 (lan)",
        ),
        ("outside-address-taken", forward("dmz", "x", "tcp 25 of 198.51.100.60 to 10.2.0.10 25"), "mail"),
        ("outside-address-taken", forward("dmz", "x", "tcp 1 of 198.51.100.50 to 10.2.0.10 1"), "10.1.0.10"),
        ("outside-address-taken", address("dmz", "198.51.100.50", "10.2.0.10"), "network 1001 (lan)"),
        ("outside-address-taken", address("lan", "198.51.100.50", "10.1.0.11"), "network 1001 (lan)"),
        ("outside-address-taken", address("dmz", "198.51.100.60", "10.2.0.10"), "mail"),
        ("guest-once", address("lan", "198.51.100.51", "10.1.0.10"), "198.51.100.50"),
        ("outside-address-free", address("dmz", "198.51.100.1", "10.2.0.10"), "rtr1"),
        ("outside-address-free", address("dmz", "198.51.100.9", "10.2.0.10"), "the primary's address"),
        ("outside-address-free", address("dmz", "192.0.2.1", "10.2.0.10"), "node hv2"),
        ("subnet-of-hosts", address("dmz", "10.2.0.50", "10.2.0.10"), "10.2.0.50"),
        ("outside-address-free", address("dmz", "10.1.0.50", "10.2.0.10"), "network 1001 (lan)"),
        ("outside-address", address("dmz", "127.0.0.5", "10.2.0.10"), "127.0.0.5"),
        ("outside-address", address("dmz", "169.254.169.254", "10.2.0.10"), "169.254.169.254"),
        ("translation-target", address("dmz", "198.51.100.51", "10.1.0.10"), "is not in 10.2.0.0/24"),
        ("translation-target", forward("dmz", "x", "tcp 80 to 10.2.0.1 80"), "is the gateway's"),
        ("forward-port", forward("dmz", "x", "tcp 0 to 10.2.0.10 80"), "1 to 65535"),
        ("port-of-hosts", forward("dmz", "x", "tcp 22 to 10.2.0.10 22"), "SSH"),
        ("port-of-hosts", forward("dmz", "x", "udp 53 to 10.2.0.10 53"), "DNS"),
        ("port-of-hosts", forward("dmz", "x", "tcp 7741 to 10.2.0.10 80"), "pvcd"),
    ] {
        let shown = format!("{command:?}");
        let refusal = c.run(command).expect_err(&shown);
        assert_eq!(refusal.rule, rule, "{refusal}");
        assert!(refusal.to_string().contains(said), "{refusal}");
    }
    // Another protocol, another port, or an address of its own is free.
    c.ok(forward("dmz", "quic", "udp 443 to 10.2.0.10 443"));
    c.ok(forward("dmz", "ssh", "tcp 2222 to 10.2.0.10 22"));
    c.ok(forward("dmz", "git", "tcp 22 of 198.51.100.60 to 10.2.0.10 22"));

    // Nobody else gets what a network uses.
    for taken in ["198.51.100.50/24", "198.51.100.60/24"] {
        assert_eq!(c.rule(floating(taken)), "floating-address-free");
    }
    let peer = Peer { name: name("rtr2"), address: v4("198.51.100.50").into(), asn: 65001, bfd: true };
    assert_eq!(c.rule(network(AddPeer { peer })), "peer-address");
    assert_eq!(c.rule(create(9, managed("site", "198.51.100.0/26", ""))), "subnet-of-hosts");
    c.ok(network(DeleteNetwork { name: name("lan"), expected_revision: 0 }));
    c.ok(address("dmz", "198.51.100.50", "10.2.0.10"));
}

#[test]
fn a_forward_follows_the_floating_address() {
    let mut c = cluster();
    c.ok(floating("none"));
    assert_eq!(c.rule(forward("lan", "web", "tcp 443 to 10.1.0.10 443")), "forward-address");
    c.ok(floating("198.51.100.9/24"));
    c.ok(forward("lan", "web", "tcp 443 to 10.1.0.10 443"));
    c.ok(floating("198.51.100.10/24"));
    assert_eq!(of(&c, "1001").forwards[0].address, None);
    assert_eq!(
        c.rule(forward("dmz", "web", "tcp 443 of 198.51.100.10 to 10.2.0.10 443")),
        "outside-address-taken"
    );
}

#[test]
fn a_cluster_with_older_nodes_translates_nothing() {
    let mut c = without_level();
    let refusal = c.run(address("lan", "198.51.100.50", "10.1.0.10")).expect_err("a level is missing");
    assert_eq!(refusal.rule, "feature-level");
    assert_eq!(c.rule(create(9, with_nat(managed("new", "10.9.0.0/24 via 10.9.0.1", "")))), "feature-level");
    c.ok(create(9, managed("new", "10.9.0.0/24 via 10.9.0.1", "")));
    raise(&mut c);
    c.ok(address("lan", "198.51.100.50", "10.1.0.10"));
}

#[test]
fn names_outside_are_resolved_by_the_hosts_servers_until_somebody_says_otherwise() {
    let mut c = cluster();
    let set = |forwarders: Option<&[&str]>, host_resolvers| {
        let forwarders = forwarders.map(|texts| texts.iter().map(|text| v4(text).into()).collect());
        network(UpdateFabric {
            asn: None,
            zone_secondaries: None,
            forwarders,
            host_resolvers,
            expected_revision: 0,
        })
    };
    let now = |c: &Cluster| {
        let fabric = c.world.settings().fabric;
        (fabric.forwarders.len(), fabric.host_resolvers)
    };
    assert_eq!(now(&c), (0, true));
    c.ok(set(Some(&["9.9.9.9"]), None));
    assert_eq!(now(&c), (1, true));
    c.ok(set(Some(&[]), None));
    assert_eq!(now(&c), (0, false), "a client of the first version asks for none");
    c.ok(set(Some(&[]), Some(true)));
    assert_eq!(now(&c), (0, true));
    c.ok(set(None, Some(false)));
    assert_eq!(now(&c), (0, false));
}

#[test]
fn an_external_ip_is_no_address_of_the_primary() {
    let mut cluster = super::leases::with_primary();
    raise(&mut cluster);
    let mut facts = cluster.world.nodes[&name("hv1")].status.facts.clone();
    facts.addresses = [v4("198.51.100.2").into()].into();
    cluster.tells_facts("hv1", facts);
    let refusal = cluster.run(address("lan", "198.51.100.2", "10.1.0.10")).unwrap_err();
    assert!(refusal.detail.ends_with("an address of node hv1"), "{refusal}");
}

#[test]
fn an_external_ip_is_no_address_that_a_node_has_reported() {
    let mut cluster = cluster();
    let mut facts = cluster.world.nodes[&name("hv2")].status.facts.clone();
    facts.addresses = [v4("198.51.100.2").into()].into();
    facts.network_health.dependencies = [(v4("198.51.100.254").into(), "a router".to_owned())].into();
    cluster.tells_facts("hv2", facts.clone());
    for (taken, whose) in
        [("198.51.100.2", "an address of node hv2"), ("198.51.100.254", "a router of node hv2")]
    {
        let refusal = cluster.run(address("lan", taken, "10.1.0.10")).unwrap_err();
        assert!(refusal.detail.ends_with(whose), "{refusal}");
    }
    // A host that carries an external IP reports it too.
    cluster.ok(forward("lan", "web", "tcp 80 of 198.51.100.60 to 10.1.0.10 80"));
    facts.addresses = [v4("198.51.100.60").into()].into();
    cluster.tells_facts("hv2", facts);
    cluster.ok(forward("lan", "mail", "tcp 25 of 198.51.100.60 to 10.1.0.10 25"));
}

/// The VM "old" is off, and has leased 10.1.0.101.
fn with_lease() -> Cluster {
    let mut c = cluster();
    let reason = "a test".into();
    c.ok(Command::ElectPrimary { node: name("hv1"), epoch: 0, ending: Ending::Lapsed, reason });
    let nic = Nic { mac: Some(mac(1)), ..Nic::new(Attachment::Network(vni(1001))) };
    c.ok(Command::CreateVm { name: name("old"), spec: VmSpec { nics: vec![nic], ..spec() } });
    lease_to_first_nic(&mut c, "10.1.0.101");
    c
}

fn lease_to_first_nic(c: &mut Cluster, address: &str) {
    let put = vec![lease(c, address, 1, HOUR)];
    c.ok(report(1, put, vec![]));
}

fn end_of_lease() -> Command {
    report(1, vec![], vec![AddressLease::name(vni(1001), v4("10.1.0.101").into())])
}

fn remove_old() -> Command {
    Command::DeleteVm { name: name("old"), delete_volumes: false, expected_revision: 0 }
}

#[test]
fn a_vm_that_is_off_keeps_the_lease_that_a_forward_leads_to() {
    let mut c = with_lease();
    c.ok(forward("lan", "ssh", "tcp 2222 to 10.1.0.101 22"));
    c.ok(end_of_lease());
    assert_eq!(lent(&c), ["10.1.0.101"], "released at a shutdown");
    c.now += 8 * HOUR * 1000;
    c.ok(Command::Prune);
    c.ok(end_of_lease());
    let kept = c.world.leases_of(vni(1001)).next().expect("the lease");
    assert!(kept.expires > Timestamp(c.now), "{kept:?}");

    c.ok(network(RemoveForward { network: name("lan"), forward: name("ssh"), expected_revision: 0 }));
    c.ok(end_of_lease());
    assert!(lent(&c).is_empty());
}

#[test]
fn a_reservation_gives_an_external_ip_to_a_successor() {
    let mut c = with_lease();
    c.ok(address("lan", "198.51.100.50", "10.1.0.101"));
    let reserve = || {
        let reservation =
            Reservation { mac: mac(2), ipv4: Some(v4("10.1.0.101")), ipv6: None, hostname: name("new") };
        network(AddReservation { network: name("lan"), reservation, expected_revision: 0 })
    };
    assert_eq!(c.rule(reserve()), "address-taken");
    c.ok(remove_old());
    assert!(lent(&c).is_empty());
    c.ok(reserve());
}

#[test]
fn a_forwarded_lease_yields_to_a_newer_one_of_its_nic() {
    let mut c = with_lease();
    c.ok(forward("lan", "ssh", "tcp 2222 to 10.1.0.101 22"));
    c.ok(end_of_lease());
    lease_to_first_nic(&mut c, "10.1.0.102");
    assert_eq!(lent(&c), ["10.1.0.102"]);
}
