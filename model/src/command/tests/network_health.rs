//! Tests what follows from the nodes' probes, and that client networks hide nothing that the cluster needs.

use std::time::Duration;

use super::networks::{create, managed, network};
use crate::bmc::{Bmc, Sealed};
use crate::change::{Changes, Object};
use crate::command::{Command, Ending, NetworkCommand};
use crate::network::dependency::{ROUTER_PURPOSE, hidden_hardware, refuse_hidden};
use crate::network::fabric::Peer;
use crate::network::probe::{NFT_FAILED, Probe, all_sessions_are_down, defects, primary_outage};
use crate::network::relief::Relief;
use crate::network::{Attachment, NetworkKind, Reservation, Vni};
use crate::node::{NetworkHealth, Node, NodeFacts, NodeRole, Reachability};
use crate::primary::{Candidate, PrimaryPhase, STEADY, choose};
use crate::testing::{Cluster, name, spec};
use crate::vm::{Nic, VmSpec};

const NODES: [&str; 3] = ["hv1", "hv2", "hv3"];

fn cluster() -> Cluster {
    let mut cluster = Cluster::of_coordinators(&NODES);
    elect(&mut cluster, "hv1");
    cluster
}

fn elect(cluster: &mut Cluster, node: &str) {
    let epoch = cluster.world.primary().map_or(0, |primary| primary.epoch);
    cluster.ok(Command::ElectPrimary {
        node: name(node),
        epoch,
        ending: Ending::Lapsed,
        reason: "test".into(),
    });
}

fn report(cluster: &mut Cluster, node: &str, network_health: NetworkHealth) {
    cluster.tells_facts(node, NodeFacts { network_health, ..NodeFacts::default() });
}

fn fail(cluster: &mut Cluster, node: &str, probes: &[Probe]) {
    let problems = probes.iter().map(|probe| (probe.as_str().to_owned(), "broken".to_owned())).collect();
    report(cluster, node, NetworkHealth { problems, ..NetworkHealth::default() });
}

fn candidates() -> [Candidate; 3] {
    NODES.map(|node| Candidate {
        node: name(node),
        silent_for: Duration::ZERO,
        unbroken: STEADY,
        leads: false,
    })
}

/// The moves of the role in twenty minutes. `fails` gets the second, a node, and whether that is the primary.
fn moves(probe: Probe, fails: impl Fn(u64, &str, bool) -> bool) -> Vec<String> {
    let mut cluster = cluster();
    let mut relief = Relief::default();
    let mut moves = Vec::new();
    for second in (0..1200).step_by(5) {
        for node in NODES {
            let is_primary = cluster.world.primary().unwrap().node == name(node);
            fail(&mut cluster, node, fails(second, node, is_primary).then_some(probe).as_slice());
        }
        if let Some(next) = relief.successor(&cluster.world, &candidates(), Duration::from_secs(second)) {
            elect(&mut cluster, next.as_str());
            moves.push(format!("{next} at {second}"));
        }
    }
    moves
}

#[test]
fn a_primary_gives_way_only_to_a_better_node() {
    assert_eq!(moves(Probe::Floating, |_, node, _| node != "hv3"), ["hv3 at 15"]);
    assert_eq!(moves(Probe::Uplink, |second, node, _| node != "hv2" || second < 100), ["hv2 at 115"]);
    assert!(moves(Probe::Nic, |_, node, _| node == "hv1").is_empty());
    let staggered =
        |second, node: &str, _| if node == "hv1" { second < 110 } else { (10..100).contains(&second) };
    assert!(moves(Probe::Uplink, staggered).is_empty());
}

#[test]
fn a_defect_of_every_primary_lets_each_node_try_once() {
    assert_eq!(moves(Probe::Services, |_, _, is_primary| is_primary), ["hv2 at 15", "hv3 at 35"]);
    assert_eq!(moves(Probe::Tunnel, |_, _, is_primary| !is_primary), ["hv2 at 15", "hv3 at 35"]);
    assert!(moves(Probe::Tunnel, |_, node, _| node == "hv2").is_empty(), "hv3 reaches the primary");
}

#[test]
fn with_two_coordinators_the_hypervisors_show_which_end_of_a_tunnel_is_broken() {
    let mut cluster = cluster();
    cluster.ok(create(9, managed("lan", "10.1.0.0/24 via 10.1.0.1", "")));
    cluster.join("hv4", "192.0.2.44:7741", NodeRole::Hypervisor).unwrap();
    cluster.ok(Command::SetReachability { node: name("hv4"), reachability: Reachability::Reachable });
    cluster.tells_facts("hv4", NodeFacts { cpus: 4, memory_mib: 4096, ..NodeFacts::default() });
    cluster.unreachable("hv3");
    fail(&mut cluster, "hv2", &[Probe::Tunnel]);
    let blamed = |cluster: &Cluster| {
        ["hv1", "hv2"].map(|node| !defects(&cluster.world, &cluster.world.nodes[&name(node)]).is_empty())
    };
    assert_eq!(blamed(&cluster), [true, true], "hv4 has no tunnel");
    let nics = vec![Nic::new(Attachment::Network(Vni::new(9).unwrap()))];
    cluster.ok(Command::CreateVm { name: name("a"), spec: VmSpec { nics, ..spec() } });
    cluster.running_as_made("a", "hv4");
    assert_eq!(blamed(&cluster), [false, true]);
    fail(&mut cluster, "hv4", &[Probe::Tunnel]);
    assert_eq!(blamed(&cluster), [true, false]);
}

#[test]
fn a_node_with_a_defect_is_the_last_choice() {
    let mut cluster = cluster();
    fail(&mut cluster, "hv2", &[Probe::Floating]);
    assert_eq!(choose(&cluster.world, &candidates()[1..]), Some(name("hv3")));
    assert_eq!(choose(&cluster.world, &candidates()[1..2]), Some(name("hv2")), "gateways still work");
    let hand_over = || Command::HandOverPrimary { from: None, to: Some(name("hv2")) };
    assert_eq!(cluster.rule(hand_over()), "primary-can-serve");
    assert_eq!(primary_outage(&cluster.world), None);
    fail(&mut cluster, "hv1", &[Probe::Floating]);
    assert_eq!(primary_outage(&cluster.world).unwrap(), "the primary hv1 can't serve: broken");
    cluster.ok(hand_over());
}

#[test]
fn the_session_of_an_unreachable_coordinator_does_not_count() {
    let mut cluster = cluster();
    let peer = Peer { name: name("edge"), address: "198.51.100.1".parse().unwrap(), asn: 64_999, bfd: true };
    cluster.ok(network(NetworkCommand::AddPeer { peer }));
    for node in NODES {
        let bgp_sessions = [(name("edge"), node == "hv3")].into();
        report(&mut cluster, node, NetworkHealth { bgp_sessions, ..NetworkHealth::default() });
        assert!(!all_sessions_are_down(&cluster.world));
    }
    cluster.unreachable("hv3");
    assert!(all_sessions_are_down(&cluster.world));
}

fn with_bmc(cluster: &Cluster, address: &str) -> Object {
    let mut node = Node::clone(&cluster.world.nodes[&name("hv2")]);
    node.spec.bmc = Some(Bmc {
        address: address.to_owned(),
        user: "admin".to_owned(),
        password: Sealed(Vec::new()),
        adapter: Default::default(),
        identity: String::new(),
        trusted: false,
        tls_key: String::new(),
        system: String::new(),
        answer_timeout_seconds: 0,
        power_timeout_seconds: 0,
    });
    Object::Node(node)
}

fn forward_to(address: &str) -> Command {
    network(NetworkCommand::UpdateFabric {
        asn: None,
        zone_secondaries: None,
        forwarders: Some(vec![address.parse().unwrap()]),
        host_resolvers: None,
        expected_revision: 0,
    })
}

#[test]
fn a_new_subnet_hides_nothing() {
    let mut cluster = cluster();
    cluster.put(with_bmc(&cluster, "https://10.1.0.5:443"));
    cluster.ok(forward_to("10.2.0.53"));
    let dependencies = [("10.3.0.5".parse().unwrap(), "a file server".to_owned())].into();
    report(&mut cluster, "hv3", NetworkHealth { dependencies, ..NetworkHealth::default() });
    for (subnet, words) in [
        ("10.1.0.0/24", "BMC of node hv2"),
        ("10.2.0.0/24", "name server"),
        ("10.3.0.0/24", "file server of node hv3"),
    ] {
        let refusal = cluster.run(create(9, managed("lan", subnet, ""))).unwrap_err();
        assert!(refusal.detail.contains(words), "{refusal}");
    }
}

#[test]
fn only_a_service_on_a_known_guest_may_be_inside_a_subnet() {
    let mut cluster = cluster();
    let mut spec = managed("lan", "10.1.0.0/24", "");
    let NetworkKind::Managed(settings) = &mut spec.kind else { unreachable!() };
    let mac = "52:54:00:00:00:01".parse().unwrap();
    settings.reservations.push(Reservation {
        mac,
        ipv4: "10.1.0.5".parse().ok(),
        ipv6: None,
        hostname: name("ns"),
    });
    cluster.ok(create(9, spec.clone()));
    assert_eq!(cluster.rule(forward_to("10.1.0.53")), "subnet-of-hosts");
    cluster.ok(forward_to("10.1.0.5"));
    assert_eq!(
        cluster.join("hv4", "10.1.0.4:7741", NodeRole::Hypervisor).unwrap_err().rule,
        "subnet-of-hosts"
    );
    let mut changes = Changes::default();
    changes.put(with_bmc(&cluster, "10.1.0.5:623"));
    assert!(refuse_hidden(&cluster.world, &changes).is_err());
    assert!(hidden_hardware(&cluster.world).is_empty());

    for (router, is_hidden) in [("10.1.0.254", true), ("10.1.0.5", false)] {
        let dependencies = [(router.parse().unwrap(), ROUTER_PURPOSE.to_owned())].into();
        report(&mut cluster, "hv3", NetworkHealth { dependencies, ..NetworkHealth::default() });
        assert_eq!(hidden_hardware(&cluster.world).len(), usize::from(is_hidden), "{router}");
    }

    // What an older release has accepted is named, and blocks neither reports nor other changes.
    cluster.put(with_bmc(&cluster, "10.1.0.5:623"));
    assert_eq!(
        hidden_hardware(&cluster.world),
        ["network 9 (lan) holds 10.1.0.5, the address of the BMC of node hv2"]
    );
    fail(&mut cluster, "hv2", &[Probe::Nic]);
    spec.mtu = Some(1400);
    cluster.ok(network(NetworkCommand::UpdateNetwork {
        name: name("lan"),
        spec: Box::new(spec),
        expected_revision: 0,
    }));
}

#[test]
fn an_earlier_defect_keeps_no_node_from_relieving_another_one() {
    let mut cluster = cluster();
    let mut relief = Relief::default();
    let mut successor = |cluster: &Cluster, second| {
        relief.successor(&cluster.world, &candidates(), Duration::from_secs(second))
    };
    for (node, next) in [("hv1", "hv2"), ("hv2", "hv3")] {
        fail(&mut cluster, node, &[Probe::Services]);
        successor(&cluster, 0);
        elect(&mut cluster, next);
        fail(&mut cluster, node, &[]);
    }
    fail(&mut cluster, "hv3", &[Probe::Uplink]);
    assert_eq!(successor(&cluster, 100), None);
    assert!(successor(&cluster, 115).is_some());
}

#[test]
fn a_coordinator_without_rules_or_a_system_disk_is_the_last_to_become_primary() {
    let with = |part: &str, problem: &str| NodeFacts {
        network_health: NetworkHealth {
            problems: [(part.to_owned(), problem.to_owned())].into(),
            ..NetworkHealth::default()
        },
        ..NodeFacts::default()
    };
    for (facts, chosen) in [
        (with("firewall", "nftables: no such module"), "hv3"),
        (with("firewall", "network 7: rule web has no effect"), "hv2"),
        (with("frr", "zebra does not run"), "hv3"),
        (NodeFacts { problem: "its system disk is read-only".to_owned(), ..NodeFacts::default() }, "hv3"),
    ] {
        let mut cluster = cluster();
        cluster.tells_facts("hv2", facts);
        assert_eq!(choose(&cluster.world, &candidates()[1..]), Some(name(chosen)));
        cluster.ok(Command::HandOverPrimary { from: Some(name("hv1")), to: None });
        assert_eq!(cluster.world.primary().unwrap().phase, PrimaryPhase::HandingOver { to: name(chosen) });
    }
}

#[test]
fn a_node_whose_guests_could_not_be_reached_is_the_last_choice() {
    for probe in [Probe::Carrier, Probe::Tunnel, Probe::Frr, Probe::Firewall] {
        let mut cluster = Cluster::newest(&NODES);
        cluster.ok(create(1001, managed("lan", "10.1.0.0/24", "")));
        cluster.running("a", "hv1");
        cluster.running("b", "hv2");
        let mut facts = cluster.world.nodes[&name("hv3")].status.facts.clone();
        facts.network_health.problems.insert(probe.as_str().to_owned(), format!("{NFT_FAILED}broken"));
        cluster.tells_facts("hv3", facts);
        for (dead, refuge) in [("hv2", "hv1"), ("hv1", "hv3")] {
            cluster.unreachable(dead);
            cluster.ok(Command::FenceNode { name: name(dead), confirmed_off: true, force: false });
            assert!(cluster.vm("b").placed_on(&name(refuge)), "{probe:?}");
        }
    }
}
