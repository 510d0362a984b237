//! Layouts and new addresses, with hosts that do what they are told.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use proptest::prelude::*;

use crate::ceph::OsdHosts;
use crate::command::Command::{self, *};
use crate::command::NetworkChangeCommand::*;
use crate::feature::OURS;
use crate::layout::{BondMode, ChangeStep, Layout, Link, Segment, TrialState};
use crate::node::{NodeFacts, NodeRole, Reachability};
use crate::task::{Task, TaskKind, TaskState};
use crate::testing::{Cluster, name};
use crate::upgrade::Sight;

const NODES: [&str; 3] = ["hv1", "hv2", "hv3"];

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn network(name: &str, vlan: Option<u16>, subnet: &str) -> Segment {
    let (name, link, subnet) = (name.to_owned(), "bond0".to_owned(), subnet.parse().unwrap());
    Segment { name, link, vlan, subnet, gateway: None, mtu: None, bridge: false, addresses: BTreeMap::new() }
}

fn layout() -> Layout {
    let ports = vec!["eno1".to_owned(), "eno2".to_owned()];
    Layout {
        links: vec![Link { name: "bond0".to_owned(), ports, mode: Some(BondMode::Lacp), mtu: Some(9000) }],
        networks: vec![network("cluster", None, "10.0.0.0/24"), network("storage", Some(20), "10.0.20.0/24")],
        bridged_link: String::new(),
    }
}

fn apply(layout: Layout) -> Command {
    NetworkChange(ApplyLayout { layout, nodes: BTreeSet::new() })
}

struct Site {
    c: Cluster,
    /// The layout does not work on this node.
    broken: &'static str,
    turns: Vec<String>,
}

impl Site {
    fn new() -> Site {
        let mut site = Site { c: Cluster::of(&[]), broken: "", turns: Vec::new() };
        site.c.ok(FoundNode { name: name("hv1"), address: "10.0.0.1:7741".to_owned(), member_id: 1 });
        NODES.iter().for_each(|node| site.joins(node));
        site.c.ok(RaiseLevel { leader: OURS });
        site
    }

    fn joins(&mut self, node: &str) {
        let (own, other) = (format!("10.0.0.{}", &node[2..]), format!("10.5.0.{}", &node[2..]));
        if node != "hv1" {
            self.c.join(node, &format!("{own}:7741"), NodeRole::Hypervisor).unwrap();
        }
        let (addresses, listen_address) = (vec![ip(&own), ip(&other)], Some(ip(&own)));
        let facts = NodeFacts {
            cpus: 4,
            memory_mib: 4096,
            level: OURS.newest,
            addresses,
            listen_address,
            ..NodeFacts::default()
        };
        self.c.ok(Report { node: name(node), session: 1, vms: vec![], volumes: vec![], facts: Some(facts) });
        self.c.ok(SetReachability { node: name(node), reachability: Reachability::Reachable });
    }

    /// The host whose turn it is acts, and the leader takes a step.
    fn second(&mut self) {
        self.c.now += 1_000;
        let turn = self.c.world.network_change().and_then(|change| change.turn.clone());
        let host = turn.and_then(|turn| {
            let node = self.c.world.nodes[&turn.node].clone();
            let mut facts = node.status.facts.clone();
            let state = match turn.step {
                _ if !node.is_reachable() => return None,
                ChangeStep::Trying if turn.node == *self.broken => TrialState::Undone("no cable".to_owned()),
                ChangeStep::Keeping => {
                    facts.addresses =
                        turn.layout?.networks.iter().map(|it| it.addresses[&turn.node]).collect();
                    TrialState::Kept
                }
                _ => TrialState::Proven,
            };
            facts.listen_address = node.cluster_address();
            if matches!(turn.step, ChangeStep::Trying | ChangeStep::Switching) {
                assert!(node.spec.maintenance, "it could be fenced");
                self.turns.push(turn.node.to_string());
            }
            self.c.tells_facts(turn.node.as_str(), facts);
            Some((turn.node, turn.step, state))
        });
        let sight =
            Sight { now: crate::Timestamp(self.c.now), leader: Some(name("hv1")), ..Sight::default() };
        self.c.ok(NetworkChange(Advance { sight: Box::new(sight), host }));
        let running: Vec<_> = self.c.world.running_node_tasks().map(|task| task.meta.name.clone()).collect();
        running.into_iter().for_each(|name| drop(self.c.run(AdvanceTask { name })));
    }

    fn run(&mut self, command: Command) -> Task {
        self.turns.clear();
        self.c.ok(command);
        self.finish()
    }

    fn finish(&mut self) -> Task {
        for _ in 0..2_000 {
            self.second();
            if self.c.world.network_change().is_none() {
                return self.task();
            }
        }
        panic!("it never ends: {}", self.task().message);
    }

    fn task(&self) -> Task {
        let tasks = self.c.world.tasks.values().filter(|task| task.kind == TaskKind::ClusterNetwork);
        Task::clone(tasks.max_by_key(|task| task.started).unwrap())
    }

    fn step(&self) -> Option<ChangeStep> {
        self.c.world.network_change()?.turn.as_ref().map(|turn| turn.step)
    }

    fn run_until(&mut self, step: ChangeStep) {
        while self.step() != Some(step) {
            self.second();
        }
    }

    fn in_maintenance(&self) -> usize {
        self.c.world.nodes.values().filter(|node| node.spec.maintenance).count()
    }
}

#[test]
fn a_named_node_with_a_new_nic_gets_its_layout_again() {
    let mut site = Site::new();
    site.run(apply(layout()));
    let to_hv2 = || NetworkChange(ApplyLayout { layout: layout(), nodes: [name("hv2")].into() });
    site.run(to_hv2());
    assert!(site.turns.is_empty());

    let mut facts = site.c.world.nodes[&name("hv2")].status.facts.clone();
    facts.network_health.problems.insert("nic".to_owned(), "bond0 has only 1 of its 2 ports".to_owned());
    site.c.tells_facts("hv2", facts);
    site.run(apply(layout()));
    assert!(site.turns.is_empty());
    assert_eq!(site.run(to_hv2()).state, TaskState::Succeeded);
    assert_eq!(site.turns.first().map(String::as_str), Some("hv2"));
}

#[test]
fn no_layout_takes_the_quorum_from_a_guard() {
    let mut site = Site::new();
    site.c.ok(UpdateNode {
        name: name("hv2"),
        schedulable: None,
        on_return: None,
        on_shutdown: None,
        isolation: Some(crate::guard::Isolation::Stop),
        expected_revision: 0,
    });
    site.c.ok(NetworkChange(ApplyLayout { layout: layout(), nodes: [name("hv1")].into() }));
    let sight = Sight { voters: [(name("hv1"), true)].into(), ..Sight::default() };
    site.c.ok(NetworkChange(Advance { sight: Box::new(sight), host: None }));
    assert!(site.task().message.contains("the guard of node hv2"), "{}", site.task().message);
}

#[test]
fn the_only_monitor_gets_no_layout_under_running_vms() {
    let mut site = Site::new();
    super::ceph::run_a_vm_in_ceph(&mut site.c);
    site.c.ok(NetworkChange(ApplyLayout { layout: layout(), nodes: [name("hv1")].into() }));
    site.second();
    assert!(site.task().message.contains("Ceph's monitors"), "{}", site.task().message);
    super::incidents::raise(&mut site.c, "ceph.unreachable", "storage/ceph");
    site.second();
    assert!(!site.task().message.contains("Ceph's monitors"), "the layout may be their repair");
}

#[test]
fn a_trial_waits_for_a_monitor_that_vms_need_since_its_turn_began() {
    let mut site = Site::new();
    site.c.ok(NetworkChange(ApplyLayout { layout: layout(), nodes: [name("hv1")].into() }));
    site.run_until(ChangeStep::Yielding);
    super::ceph::run_a_vm_in_ceph(&mut site.c);
    site.second();
    assert_eq!(site.step(), Some(ChangeStep::Yielding));
    assert!(site.task().message.contains("Ceph's monitors"), "{}", site.task().message);
}

#[test]
fn a_trial_waits_for_replicas_that_were_lost_during_its_turn() {
    let mut site = Site::new();
    site.c.ok(SetCeph(Box::new(super::ceph::own("hv1"))));
    site.c.ok(NetworkChange(ApplyLayout { layout: layout(), nodes: [name("hv2")].into() }));
    site.run_until(ChangeStep::Yielding);
    site.c.ok(NoteOsdHosts(OsdHosts { all: NODES.map(name).into(), needed: [name("hv2")].into() }));
    site.second();
    assert_eq!(site.step(), Some(ChangeStep::Yielding));
    assert!(site.task().message.contains("Ceph needs this host"), "{}", site.task().message);
    site.c.ok(NoteOsdHosts(OsdHosts { all: NODES.map(name).into(), needed: [].into() }));
    assert_eq!(site.finish().state, TaskState::Succeeded);
}

#[test]
fn a_replaced_host_gets_its_layout_while_another_host_with_osds_is_away() {
    let mut site = Site::new();
    site.c.ok(SetCeph(Box::new(super::ceph::own("hv1"))));
    site.c.ok(NoteOsdHosts(OsdHosts { all: NODES.map(name).into(), needed: [].into() }));
    let mut replaced = crate::Node::clone(&site.c.world.nodes[&name("hv2")]);
    replaced.status.layout_due = true;
    let mut away = crate::Node::clone(&site.c.world.nodes[&name("hv3")]);
    away.spec.maintenance = true;
    site.c.put(crate::Object::Node(replaced));
    site.c.put(crate::Object::Node(away));
    let task = site.run(NetworkChange(ApplyLayout { layout: layout(), nodes: [name("hv2")].into() }));
    assert_eq!(task.state, TaskState::Succeeded, "{}", task.message);
}

#[test]
fn a_host_gets_no_layout_under_a_guest_that_the_cluster_does_not_know() {
    let mut site = Site::new();
    let report = |site: &mut Site, guests: &[&str]| {
        let mut node = crate::Node::clone(&site.c.world.nodes[&name("hv2")]);
        node.status.facts.unknown_guests = guests.iter().map(|guest| name(guest)).collect();
        site.c.put(crate::Object::Node(node));
    };
    report(&mut site, &["newer"]);
    site.c.ok(NetworkChange(ApplyLayout { layout: layout(), nodes: [name("hv2")].into() }));
    site.second();
    assert_eq!(site.step(), None);
    assert!(site.task().message.contains("the guest newer"), "{}", site.task().message);
    report(&mut site, &[]);
    assert_eq!(site.finish().state, TaskState::Succeeded);
}

#[test]
fn a_failed_host_stops_the_change_and_the_same_request_continues() {
    let mut site = Site { broken: "hv3", ..Site::new() };
    let task = site.run(apply(layout()));
    assert!(
        task.state == TaskState::Failed
            && task.message.contains("hv3: it keeps its earlier network: no cable")
            && task.message.contains("The new layout stays on hv2. "),
        "{task:?}"
    );
    assert_eq!((site.turns.join(" "), site.in_maintenance()), ("hv2 hv3".to_owned(), 0));
    assert_eq!((site.c.world.settings().layout, site.c.world.host_networks().storage), (None, None));

    site.broken = "";
    assert_eq!(site.run(apply(layout())).state, TaskState::Succeeded);
    assert_eq!(site.turns, ["hv3", "hv1"]);
    let world = &site.c.world;
    assert_eq!(world.nodes[&name("hv2")].address_in(world.host_networks().storage), Some(ip("10.0.20.2")));
    let own = world.nodes[&name("hv1")].spec.layout.as_deref().unwrap();
    assert_eq!(
        world.witnesses(own, &name("hv1")).iter().filter(|witness| witness.mtu == Some(9000)).count(),
        4
    );
}

#[test]
fn a_node_that_joins_gets_the_layout_and_a_failure_is_not_repeated() {
    let mut site = Site::new();
    site.run(apply(layout()));
    site.joins("hv4");
    assert_eq!(site.run(NetworkChange(ApplyDueLayout)).state, TaskState::Succeeded);
    assert_eq!(site.turns, ["hv4"]);
    site.joins("hv5");
    site.broken = "hv5";
    assert_eq!(site.run(NetworkChange(ApplyDueLayout)).state, TaskState::Failed);
    assert!(site.c.world.nodes[&name("hv5")].status.layout_problem.contains("no cable"));
    assert_eq!(site.c.ok(NetworkChange(ApplyDueLayout)), 0);
}

#[test]
fn a_node_that_joins_while_all_get_a_layout_gets_it_too() {
    let without_storage = Layout { networks: vec![network("cluster", None, "10.0.0.0/24")], ..layout() };
    for wanted in [without_storage, layout()] {
        let mut site = Site::new();
        site.c.ok(apply(wanted));
        site.run_until(ChangeStep::Trying);
        site.joins("hv4");
        assert_eq!(site.finish().message, "all nodes have the layout, and new ones get it");
        assert_eq!(site.turns, ["hv2", "hv3", "hv1", "hv4"]);
    }
}

#[test]
fn a_second_layout_does_not_wait_for_a_node_that_has_only_enrolled() {
    let mut site = Site::new();
    let mut wanted = Layout { networks: vec![network("cluster", None, "10.0.0.0/24")], ..layout() };
    site.run(apply(wanted.clone()));
    wanted.networks.push(network("extra", Some(7), "10.7.0.0/24"));
    site.c.ok(apply(wanted));
    site.run_until(ChangeStep::Trying);
    site.c.join("hv4", "10.0.0.4:7741", NodeRole::Hypervisor).unwrap();
    assert_eq!(site.finish().state, TaskState::Succeeded);
    assert!(site.c.world.nodes[&name("hv4")].status.layout_due);
}

#[test]
fn a_node_that_was_made_ready_does_not_try_its_layout() {
    let mut site = Site::new();
    site.c.ok(apply(layout()));
    site.run_until(ChangeStep::Yielding);
    site.c.ok(ReadyNode { node: name("hv2"), no_return: true });
    let task = site.finish();
    assert!(task.message.contains("hv2: its maintenance was ended") && site.turns.is_empty(), "{task:?}");
}

#[test]
fn a_node_is_not_made_ready_while_it_tries_its_layout() {
    let mut site = Site::new();
    site.c.ok(apply(layout()));
    site.run_until(ChangeStep::Trying);
    assert_eq!(site.c.rule(ReadyNode { node: name("hv2"), no_return: true }), "one-host-at-a-time");
}

#[test]
fn no_layout_is_applied_during_a_shutdown() {
    let mut site = Site::new();
    site.c.ok(ShutDownCluster { grace_seconds: 60 });
    assert_eq!(site.c.rule(apply(layout())), "cluster-stays-on");
}

#[test]
fn wrong_layouts_are_refused_with_their_cause() {
    type Change = fn(&mut Layout);
    let cases: [(Change, &str); 10] = [
        (|it| it.links[0].ports[1] = "eno1".to_owned(), "the device eno1 twice"),
        (|it| it.links[0].ports[1] = "eno2\nName=*".to_owned(), "can't be the name of a port"),
        (|it| it.links[0].mode = None, "needs ports and a mode"),
        (|it| it.networks[1].link = "bond1".to_owned(), "there is no link"),
        (|it| it.networks[0].mtu = Some(1500), "only a VLAN"),
        (|it| it.networks[1].subnet = "10.0.0.0/16".parse().unwrap(), "it overlaps cluster"),
        (|it| it.networks[1].gateway = Some(ip("10.0.20.1")), "like the gateway"),
        (|it| it.networks[1].addresses = [(name("hv1"), ip("10.0.20.2"))].into(), "like node hv2"),
        (|it| it.networks[1].addresses = [(name("vh1"), ip("10.0.20.9"))].into(), "vh1, which is no node"),
        (|it| it.networks[0].subnet = "10.5.0.0/24".parse().unwrap(), "its address is not in 10.5.0.0/24"),
    ];
    for (change, cause) in cases {
        let mut layout = layout();
        change(&mut layout);
        let refusal = Site::new().c.run(apply(layout)).unwrap_err();
        assert!(refusal.detail.contains(cause), "{refusal}");
    }
}

#[test]
fn nodes_move_to_addresses_that_their_hosts_have_and_ceph_follows_each() {
    let to = |named: &[(&str, &str)], subnet: &str| {
        let addresses = named.iter().map(|(node, address)| (name(node), ip(address))).collect();
        NetworkChange(ChangeAddresses { addresses, subnet: subnet.parse().ok() })
    };
    let mut site = Site::new();
    assert_eq!(site.c.rule(to(&[("hv2", "10.5.0.3")], "")), "address-of-host");
    let mut cluster = crate::Cluster::clone(site.c.world.cluster.as_ref().unwrap());
    cluster.status.ceph = Some(crate::ceph::Ceph { founder: None, ..super::ceph::own("hv1") });
    site.c.put(crate::Object::Cluster(cluster));

    site.c.ok(to(&[], "10.5.0.0/24"));
    assert_eq!(site.c.rule(apply(layout())), "one-host-at-a-time");
    for node in ["hv2", "hv3", "hv1"] {
        (0..60).for_each(|_| site.second());
        let (world, number) = (&site.c.world, &node[2..]);
        assert_eq!(world.nodes[&name(node)].status.address, format!("10.5.0.{number}:7741"));
        assert_eq!(world.ceph().unwrap().moving, [(name(node), ip(&format!("10.0.0.{number}")))].into());
        site.c.ok(MoveCephHosts { nodes: vec![name(node)], to: None });
    }
    assert_eq!((site.finish().state, site.in_maintenance()), (TaskState::Succeeded, 0));
}

#[test]
fn a_coordinator_that_listens_elsewhere_changes_its_address_first() {
    let mut site = Site::new();
    let facts = site.c.world.nodes[&name("hv3")].status.facts.clone();
    site.c.tells_facts("hv3", NodeFacts { listen_address: Some(ip("10.5.0.3")), ..facts });
    let subnet = "10.5.0.0/24".parse().ok();
    site.c.ok(NetworkChange(ChangeAddresses { addresses: BTreeMap::new(), subnet }));

    // The leader does not reach it, so no other voter may have its turn.
    let voters = NODES.map(|node| (name(node), node != "hv3")).into();
    let sight = Sight { leader: Some(name("hv1")), voters, ..Sight::default() };
    site.c.ok(NetworkChange(Advance { sight: Box::new(sight), host: None }));
    assert_eq!(site.task().message, "hv3 is next");
}

#[test]
fn a_cancelled_change_of_addresses_is_no_success_while_ceph_uses_an_old_one() {
    let mut site = Site::new();
    let mut cluster = crate::Cluster::clone(site.c.world.cluster.as_ref().unwrap());
    cluster.status.ceph = Some(crate::ceph::Ceph { founder: None, ..super::ceph::own("hv1") });
    site.c.put(crate::Object::Cluster(cluster));
    let addresses = [(name("hv2"), ip("10.5.0.2"))].into();
    site.c.ok(NetworkChange(ChangeAddresses { addresses, subnet: None }));
    (0..60).for_each(|_| site.second());
    let task = site.task().meta.name;
    site.c.ok(CancelTask { name: task });
    let task = site.finish();
    assert!(task.state == TaskState::Cancelled && task.message.contains("Ceph still uses"), "{task:?}");
}

proptest! {
    #[test]
    fn whatever_interrupts_it_one_node_has_its_turn_and_it_ends(events in prop::collection::vec((0..8u8, 0..3usize), 0..60)) {
        let mut site = Site::new();
        site.c.ok(apply(layout()));
        for (event, node) in events {
            let reach = |reachability| SetReachability { node: name(NODES[node]), reachability };
            match event {
                0 => drop(site.c.run(reach(Reachability::Unreachable))),
                1 | 2 => drop(site.c.run(reach(Reachability::Reachable))),
                3 if node == 0 => drop(site.c.run(CancelTask { name: site.task().meta.name })),
                _ => site.second(),
            }
            prop_assert!(site.in_maintenance() <= 1);
        }
        for node in NODES {
            site.c.ok(SetReachability { node: name(node), reachability: Reachability::Reachable });
        }
        let task = site.finish();
        let has_all = site.c.world.nodes.values().all(|node| node.spec.layout.is_some());
        prop_assert_eq!((task.state == TaskState::Succeeded, site.in_maintenance()), (has_all, 0), "{}", task.message);
    }
}
