//! Tests users' rules with routed packets: two client networks, a coordinator between them, and a host outside.

use std::io::ErrorKind;

use pvc_model::network::acl::{AclRule, Direction};
use pvc_model::network::host::{GatewayRole, HostPlan};
use pvc_network::firewall;

use crate::lab::{NEVER, Ns, SOON, runtime};
use crate::plans::{mac, managed, network, plan, raw, rule, site, subnet, vni};

/// The addresses of the outside host.
const OUTSIDE: &str = "192.0.2.2";
const OUTSIDE_V6: &str = "2001:db8:f::2";

pub struct Lab {
    pub host: Ns,
    /// A guest in network 1001: 10.1.0.7, 2001:db8:1::7.
    pub first: Ns,
    /// A guest in network 1002: 10.2.0.7.
    pub second: Ns,
    pub outside: Ns,
    /// Another host of the cluster: 10.255.0.2.
    pub other: Ns,
}

impl Lab {
    pub fn new() -> Option<Lab> {
        let host = Ns::new()?;
        let (outside, other) = (Ns::new()?, Ns::new()?);
        host.bridge("vmbr1001");
        host.bridge("vmbr1002");
        host.cable("upstream0", &outside, "eth0");
        host.cable("cluster0", &other, "eth0");
        host.run(|| {
            crate::lab::set("net/ipv4/ip_forward", "1");
            crate::lab::set("net/ipv6/conf/all/forwarding", "1");
        });
        host.ip(&[
            "addr add 10.1.0.1/24 dev vmbr1001",
            "addr add 2001:db8:1::1/64 dev vmbr1001",
            "addr add 10.2.0.1/24 dev vmbr1002",
            "addr add 192.0.2.1/24 dev upstream0",
            "addr add 2001:db8:f::1/64 dev upstream0",
            "addr add 10.255.0.1/16 dev cluster0",
        ]);
        let first = host.guest("vmbr1001", mac(1));
        let second = host.guest("vmbr1002", mac(2));
        let at = |ns: &Ns, addresses: &[(&str, &str)]| {
            for (address, router) in addresses {
                ns.ip(&[&format!("addr add {address} dev eth0"), &format!("route add default via {router}")]);
            }
        };
        at(&first, &[("10.1.0.7/24", "10.1.0.1"), ("2001:db8:1::7/64", "2001:db8:1::1")]);
        at(&second, &[("10.2.0.7/24", "10.2.0.1")]);
        at(&outside, &[("192.0.2.2/24", "192.0.2.1"), ("2001:db8:f::2/64", "2001:db8:f::1")]);
        at(&other, &[("10.255.0.2/16", "10.255.0.1")]);
        Some(Lab { host, first, second, outside, other })
    }

    /// A coordinator's plan with these rules for the two networks.
    pub fn plan(first: &[AclRule], second: &[AclRule]) -> HostPlan {
        let mut networks = [
            network(1001, Some(subnet("10.1.0.0/24", true)), Some(subnet("2001:db8:1::/64", false))),
            network(1002, Some(subnet("10.2.0.0/24", true)), None),
        ];
        managed(&mut networks[0]).acl.rules = first.to_vec();
        managed(&mut networks[1]).acl.rules = second.to_vec();
        plan(GatewayRole::Primary, networks.into())
    }

    fn apply(&self, first: &[&str], second: &[&str]) {
        let rules = |texts: &[&str]| texts.iter().map(|text| rule(text)).collect::<Vec<_>>();
        self.host.firewall(site()).reconcile(&Lab::plan(&rules(first), &rules(second)));
    }
}

const CONNECTED: Option<Result<(), ErrorKind>> = Some(Ok(()));
const REFUSED: Option<Result<(), ErrorKind>> = Some(Err(ErrorKind::ConnectionRefused));
const SILENCE: Option<Result<(), ErrorKind>> = None;

#[test]
fn rules_decide_about_what_comes_in() {
    let Some(lab) = Lab::new() else { return };
    for port in [22, 23, 80, 443] {
        lab.first.listen(&format!("0.0.0.0:{port}"));
    }
    let to = |port: u16, patience| lab.outside.connects(&format!("10.1.0.7:{port}"), patience);
    lab.apply(&[], &[]);
    assert_eq!(to(22, SOON), CONNECTED, "what no rule speaks of is let through");

    lab.apply(&["in 1 tcp 22,80 accept", "in 2 tcp 443 reject", "in 9 any from 192.0.2.0/24 drop"], &[]);
    assert_eq!((to(22, SOON), to(80, SOON), to(443, SOON)), (CONNECTED, CONNECTED, REFUSED));
    assert_eq!(to(23, NEVER), SILENCE);
    assert!(!lab.outside.pings("10.1.0.7", NEVER), "not by any protocol");
    // The rules apply only to the first network, and answers to its guests are allowed.
    lab.second.listen("0.0.0.0:23");
    lab.outside.listen("0.0.0.0:23");
    assert_eq!(lab.outside.connects("10.2.0.7:23", SOON), CONNECTED);
    assert_eq!(lab.first.connects("192.0.2.2:23", SOON), CONNECTED);
    assert!(lab.first.pings(OUTSIDE, SOON));
}

#[test]
fn an_order_is_kept() {
    let Some(lab) = Lab::new() else { return };
    lab.first.listen("0.0.0.0:22");
    lab.apply(&["in 2 tcp 22 drop", "in 1 tcp 22 accept"], &[]);
    assert_eq!(lab.outside.connects("10.1.0.7:22", SOON), CONNECTED);
    lab.apply(&["in 1 tcp 22 drop", "in 2 tcp 22 accept"], &[]);
    assert_eq!(lab.outside.connects("10.1.0.7:22", NEVER), SILENCE);
}

#[test]
fn one_networks_yes_is_not_anothers() {
    let Some(lab) = Lab::new() else { return };
    lab.second.listen("0.0.0.0:22");
    let connects = |patience| lab.first.connects("10.2.0.7:22", patience);
    lab.apply(&["out 1 tcp 22 accept"], &["in 1 tcp 22 drop"]);
    assert_eq!(connects(NEVER), SILENCE);
    lab.apply(&["out 1 tcp 22 drop"], &["in 1 tcp 22 accept"]);
    assert_eq!(connects(NEVER), SILENCE);
    // A raw rule can't accept packets for another network either.
    let raw = [raw(Direction::Out, 1, "accept")];
    lab.host.firewall(site()).reconcile(&Lab::plan(&raw, &[rule("in 1 tcp 22 drop")]));
    assert_eq!(connects(NEVER), SILENCE);
    lab.apply(&["out 1 tcp 22 accept"], &["in 1 tcp 22 accept"]);
    assert_eq!(connects(SOON), CONNECTED);
}

#[test]
fn ipv6_has_rules_too() {
    let Some(lab) = Lab::new() else { return };
    lab.first.listen("[::]:22");
    lab.first.listen("[::]:443");
    let to = |port: u16, patience| lab.outside.connects(&format!("[2001:db8:1::7]:{port}"), patience);
    lab.apply(&[], &[]);
    assert_eq!(to(22, SOON), CONNECTED);
    lab.apply(&["in 1 tcp 22 from 2001:db8:f::/64 drop", "in 2 tcp 443 to 2001:db8:1::7/128 reject"], &[]);
    assert_eq!((to(22, NEVER), to(443, SOON)), (SILENCE, REFUSED));
    lab.apply(&["out 1 icmpv6 drop"], &[]);
    assert!(!lab.first.pings(OUTSIDE_V6, NEVER) && lab.first.pings(OUTSIDE, SOON));
    assert_eq!(to(22, SOON), CONNECTED);
}

#[test]
fn rules_count_what_they_match() {
    let Some(lab) = Lab::new() else { return };
    lab.first.listen("0.0.0.0:22");
    let counted = |lab: &Lab| -> Vec<(Direction, String, u64)> {
        let counts = lab.host.run(|| runtime().block_on(firewall::counts(vni(1001))));
        let counts = counts.expect("nft tells").into_iter();
        counts.map(|count| (count.direction, count.rule.to_string(), count.packets)).collect()
    };
    let rules =
        [rule("in 1 tcp 22 accept"), rule("out 1 udp 53 drop"), raw(Direction::In, 2, "tcp dport 23 drop")];
    let mut host = lab.host.firewall(site());
    host.reconcile(&Lab::plan(&rules, &[]));
    assert_eq!(lab.outside.connects("10.1.0.7:22", SOON), CONNECTED);
    assert_eq!(lab.outside.connects("10.1.0.7:22", SOON), CONNECTED);
    let of = |direction, name: &str, packets| (direction, name.to_owned(), packets);
    let in_1 = of(Direction::In, "r1", 2);
    let expected = [in_1.clone(), of(Direction::In, "raw2", 0), of(Direction::Out, "r1", 0)];
    assert_eq!(counted(&lab), expected, "the first packet of each connection");
    // The counters keep their values when their chain changes, and when a new daemon starts.
    host.reconcile(&Lab::plan(&rules[..1], &[]));
    assert_eq!(counted(&lab), std::slice::from_ref(&in_1));
    lab.host.firewall(site()).reconcile(&Lab::plan(&rules[..1], &[]));
    assert_eq!(counted(&lab), [in_1]);
}

#[test]
fn a_flood_of_dhcp_or_dns_requests_is_dropped_for_its_sender_alone() {
    let Some(lab) = Lab::new() else { return };
    lab.host.firewall(site()).reconcile(&Lab::plan(&[], &[]));
    for (chain, port) in [("dhcp-rate", 67), ("dns-rate", 53)] {
        let has_dropped = |guest: &Ns, gateway: &'static str, requests: u32| {
            assert!(guest.pings(gateway, SOON));
            let before = lab.host.nft(&format!("list chain inet pvc {chain}"));
            guest.run(move || {
                let socket = std::net::UdpSocket::bind("0.0.0.0:68").unwrap();
                for _ in 0..requests {
                    socket.send_to(b"request", (gateway, port)).unwrap();
                }
            });
            before != lab.host.nft(&format!("list chain inet pvc {chain}"))
        };
        assert!(has_dropped(&lab.first, "10.1.0.1", 5000), "{chain}");
        assert!(!has_dropped(&lab.second, "10.2.0.1", 100), "{chain}");
    }
}

#[test]
fn a_guest_that_ignores_the_mtu_sends_segments_that_fit() {
    let Some(lab) = Lab::new() else { return };
    lab.host.ip(&["link set vmbr1001 mtu 1450"]);
    lab.outside.listen("0.0.0.0:80");
    lab.apply(&[], &[]);
    let _stream = lab.first.run(|| std::net::TcpStream::connect("192.0.2.2:80")).expect("a connection");
    let sockets = lab.first.program("ss", "-Htin").expect("a list");
    // Less the headers of IP and TCP, and the time stamps.
    assert!(sockets.contains(" mss:1398 "), "{sockets}");
}

#[test]
fn long_lists_decide_in_their_order_and_keep_their_counts_through_changes() {
    let Some(lab) = Lab::new() else { return };
    for port in [1100, 1150, 1199, 1300] {
        lab.first.listen(&format!("0.0.0.0:{port}"));
    }
    let of_port =
        |port: u16| rule(&format!("in {port} tcp {port} {}", if port == 1150 { "reject" } else { "accept" }));
    let mut host = lab.host.firewall(site());
    // The rules move between the chains of the tree, which grows and shrinks.
    for (round, first) in [1000, 800, 1099].into_iter().enumerate() {
        let mut rules = Vec::from_iter((first..1200).map(of_port));
        rules.push(rule("in 2000 any drop"));
        host.reconcile(&Lab::plan(&rules, &[]));
        assert_eq!(lab.outside.connects("10.1.0.7:1100", SOON), CONNECTED);
        assert_eq!(lab.outside.connects("10.1.0.7:1150", SOON), REFUSED);
        assert_eq!(lab.outside.connects("10.1.0.7:1199", SOON), CONNECTED);
        assert_eq!(lab.outside.connects("10.1.0.7:1300", NEVER), SILENCE);
        let counter = lab.host.program("nft", "list counter inet pvc in-1001-r1199").unwrap();
        assert!(counter.contains(&format!("packets {} ", round + 1)), "{counter}");
    }
    assert!(lab.host.program("nft", "list chain inet pvc in-1001").unwrap().contains("jump in-1001-part-"));
}

#[test]
fn long_lists_with_different_fields_and_families_decide_too() {
    let Some(lab) = Lab::new() else { return };
    for port in [22, 80] {
        lab.first.listen(&format!("[::]:{port}"));
    }
    let other_rule = |order: usize| {
        let matches = match order % 5 {
            0 => format!("any from 198.51.{order}.0/25"),
            1 => format!("any from 2001:db8:a:{order}::/64"),
            2 => format!("any to 10.1.0.{order}/32"),
            3 => format!("tcp to 2001:db8:1::{order}/128"),
            _ => format!("tcp {}", 1000 + order),
        };
        rule(&format!("in {order} {matches} drop"))
    };
    let targets = ["10.1.0.7:22", "10.1.0.7:80", "[2001:db8:1::7]:22", "[2001:db8:1::7]:80"];
    let mut host = lab.host.firewall(site());
    for (matches, expected) in [
        ("tcp 23", [CONNECTED, CONNECTED, CONNECTED, CONNECTED]),
        ("tcp 22", [REFUSED, CONNECTED, REFUSED, CONNECTED]),
        ("tcp from 192.0.2.0/24", [REFUSED, REFUSED, CONNECTED, CONNECTED]),
        ("tcp from 0.0.0.0/0", [REFUSED, REFUSED, CONNECTED, CONNECTED]),
        ("tcp 80 from 0.0.0.0/0 to 10.1.0.7/32", [CONNECTED, REFUSED, CONNECTED, CONNECTED]),
        ("tcp from 2001:db8:f::/64", [CONNECTED, CONNECTED, REFUSED, REFUSED]),
        ("tcp 22 to 2001:db8:1::7/128", [CONNECTED, CONNECTED, REFUSED, CONNECTED]),
    ] {
        let mut rules = Vec::from_iter((100..250).map(other_rule));
        rules[77] = rule(&format!("in 177 {matches} reject"));
        host.reconcile(&Lab::plan(&rules, &[]));
        assert_eq!(targets.map(|target| lab.outside.connects(target, SOON)), expected, "{matches}");
    }
    assert!(lab.host.program("nft", "list chain inet pvc in-1001").unwrap().contains("jump in-1001-part-"));
}

#[test]
fn the_cluster_network_is_closed_if_its_device_is_a_port_of_a_bridge() {
    let Some(lab) = Lab::new() else { return };
    lab.host.ip(&[
        "link add name br0 up type bridge",
        "addr flush dev cluster0",
        "link set cluster0 master br0",
        "addr add 10.255.0.1/16 dev br0",
    ]);
    lab.other.ip(&["addr add 10.255.9.9/16 dev eth0"]);
    let _listener = lab.other.run(|| std::net::TcpListener::bind("0.0.0.0:80")).expect("a listener");
    assert!(lab.first.connects("10.255.9.9:80", SOON).is_some());
    lab.host.firewall(site()).reconcile(&Lab::plan(&[], &[]));
    assert!(lab.first.connects("10.255.9.9:80", NEVER).is_none());
}

#[test]
fn the_link_of_the_floating_address_leads_to_guests_but_not_into_the_cluster_network() {
    let Some(lab) = Lab::new() else { return };
    let Some(side) = Ns::new() else { return };
    lab.host.cable("side0", &side, "eth0");
    lab.host.ip(&["addr add 203.0.113.1/24 dev side0"]);
    side.ip(&["addr add 203.0.113.2/24 dev eth0", "route add default via 203.0.113.1"]);
    let listen = |ns: &Ns| ns.run(|| std::net::TcpListener::bind("0.0.0.0:80")).expect("a listener");
    let _listeners = [listen(&lab.other), listen(&lab.first)];
    assert!(side.connects("10.255.0.2:80", SOON).is_some());
    let floating = "203.0.113.9".parse().ok();
    lab.host.firewall(site()).reconcile(&HostPlan { floating, ..Lab::plan(&[], &[]) });
    assert!(side.connects("10.255.0.2:80", NEVER).is_none());
    assert!(side.connects("10.1.0.7:80", SOON).is_some());
}
