//! The order of the steps, with the real decisions and a Ceph that is only its maps.

use pvc_model::bmc::Sealed;
use pvc_model::command::ClusterPatch;
use pvc_model::feature::OURS;
use pvc_model::{Context, Meta, Object, Timestamp, Uid, decide};
use pvc_proto::convert::wire_time;
use pvc_proto::v1;

use super::*;
use crate::core::ceph::OsdFacts;

const HOSTS: [&str; 3] = ["hv1", "hv2", "hv3"];

struct Site {
    world: World,
    report: Report,
    listeners: Listeners,
}

fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

fn new_address(host: usize) -> IpAddr {
    [10, 9, 0, host as u8 + 1].into()
}

impl Site {
    /// A healthy Ceph in the cluster network, which shall move.
    fn moving() -> Site {
        let mut site =
            Site { world: World::default(), report: Report::default(), listeners: Listeners::default() };
        for (index, host) in HOSTS.into_iter().enumerate() {
            let (id, old) = (index as u32, IpAddr::from([10, 0, 0, index as u8 + 1]));
            let status = v1::NodeStatus {
                reachability: v1::Reachability::Reachable.into(),
                since: Some(wire_time(Timestamp(0))),
                address: format!("{old}:7741"),
                addresses: vec![new_address(index).to_string()],
                level: OURS.newest,
                ..Default::default()
            };
            let meta = Meta {
                name: name(host),
                uid: Uid::from_random(id.into()),
                revision: 1,
                created: Timestamp(0),
                updated: Timestamp(0),
            };
            let spec = v1::NodeSpec { role: v1::NodeRole::Coordinator.into(), ..Default::default() };
            let node = v1::Node {
                meta: Some((&meta).into()),
                spec: Some(spec),
                status: Some(status),
                ..Default::default()
            };
            site.world.put(Object::Node((&node).try_into().expect("it is complete")));
            site.report.monitors.push(host.to_owned());
            site.report.osds.push(OsdFacts {
                id,
                host: host.to_owned(),
                up: true,
                is_in: true,
                ..OsdFacts::default()
            });
            site.listeners.monitors.insert(host.to_owned(), old);
            site.listeners.osds.insert(id, old);
        }
        site.run(&Command::RaiseLevel { leader: OURS });
        let (monitors, user, founder, pools, hosts, moving) = Default::default();
        let (fsid, keys) = (Uid::from_random(7), Sealed(Vec::new()));
        site.run(&Command::SetCeph(Box::new(StoredCeph {
            fsid,
            monitors,
            user,
            keys,
            founder,
            pools,
            hosts,
            moving,
            restart: None,
        })));
        site.set("10.9.0.0/24");
        site
    }

    fn run(&mut self, command: &Command) {
        let changes = decide(&self.world, command, &mut Context::new(Timestamp(0), "pvc", [1, 2]))
            .expect("it is accepted");
        self.world.apply(&changes, self.world.revision + 1);
    }

    fn set(&mut self, subnet: &str) {
        let patch = ClusterPatch { storage_network: Some(subnet.parse().ok()), ..Default::default() };
        self.run(&Command::UpdateCluster { patch, expected_revision: 0 });
    }

    fn next(&self) -> Step {
        let world = &self.world;
        next(world, world.ceph().expect("it is set"), &self.report, &self.listeners)
    }

    fn assert_waits(&self, words: &str) {
        assert!(matches!(self.next(), Step::Wait(why) if why.contains(words)), "{:?}", self.next());
    }
}

#[test]
fn each_host_waits_until_the_one_before_has_recovered() {
    let mut site = Site::moving();
    for (index, host) in HOSTS.into_iter().enumerate() {
        let to = new_address(index);
        assert_eq!(site.next(), Step::Monitor(name(host), to));
        site.listeners.monitors.insert(host.to_owned(), to);
        site.report.monitors.retain(|monitor| monitor != host);
        site.assert_waits("does not answer");
        site.report.monitors.push(host.to_owned());
        assert_eq!(site.next(), Step::Osds(name(host), to));
        site.run(&Command::MoveCephHosts { nodes: vec![name(host)], to: "10.9.0.0/24".parse().ok() });
        site.assert_waits(&format!("OSD {index}"));
        site.listeners.osds.insert(index as u32, to);
        if host != "hv3" {
            site.report.osds[index].up = false;
            site.assert_waits("is down");
            site.report.osds[index].up = true;
            site.report.lacks_copies = true;
            site.assert_waits("replicas");
            site.report.lacks_copies = false;
        }
    }
    assert_eq!(site.next(), Step::Done);
}

#[test]
fn the_only_monitor_listens_at_both_addresses_before_it_leaves_the_earlier_one() {
    let mut site = Site::moving();
    site.report.monitors.truncate(1);
    site.listeners.monitors.retain(|monitor, _| monitor == "hv1");
    let to = new_address(0);
    assert_eq!(site.next(), Step::Announce { node: name("hv1"), to, from: site.listeners.monitors["hv1"] });
    site.listeners.monitors.insert("hv1".to_owned(), to);
    site.listeners.lingering.insert("hv1".to_owned());
    assert_eq!(site.next(), Step::Leave { node: name("hv1"), to });
    site.listeners.lingering.clear();
    assert_eq!(site.next(), Step::Osds(name("hv1"), to));
}

#[test]
fn no_monitor_moves_while_another_is_away() {
    let mut site = Site::moving();
    site.report.monitors.pop();
    site.assert_waits("hv3 does not answer");
}

#[test]
fn no_monitor_moves_while_that_of_a_lost_standby_is_dropped() {
    let mut site = Site::moving();
    site.report.monitors.pop();
    site.listeners.monitors.remove("hv3");
    let mut standby = pvc_model::Node::clone(&site.world.nodes[&name("hv3")]);
    standby.spec.standby = true;
    standby.status.reachability = pvc_model::node::Reachability::Unreachable;
    site.world.put(Object::Node(standby));
    site.report.osds.pop();
    site.run(&Command::MoveCephHosts { nodes: vec![name("hv3")], to: "10.9.0.0/24".parse().ok() });
    site.assert_waits("hv3 does not answer");
}

#[test]
fn a_monitor_returns_when_the_move_is_called_off() {
    let mut site = Site::moving();
    let old = site.listeners.monitors.insert("hv1".to_owned(), new_address(0)).expect("it was there");
    site.report.monitors.remove(0);
    site.set("");
    assert_eq!(site.next(), Step::Monitor(name("hv1"), old));
}
