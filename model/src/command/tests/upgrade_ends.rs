//! What follows new packages: Ceph's restarts, and the renewal of images.

use super::saved_vms::MIB;
use super::upgrade_site::Site;
use crate::ceph_upgrade::CephPart::{self, Manager, Monitor, Osds};
use crate::ceph_upgrade::{common_release, next, reboot_obstacle};
use crate::command::Command::{
    AdvanceUpgrade, CreatePool, CreateVolume, LeaveNode, SetCephRestart, UpdateNode,
};
use crate::guard::Isolation;
use crate::pool::{PoolKind, PoolSpec};
use crate::task::TaskState;
use crate::testing::{Cluster, name};
use crate::upgrade::{Sight, UpgradeOptions, UpgradeStep};
use crate::volume::VolumeSpec;

fn has(c: &mut Cluster, node: &str, version: &str, outdated: &[CephPart]) {
    let mut facts = c.world.nodes[&name(node)].status.facts.clone();
    (facts.ceph.version, facts.ceph.outdated) = (version.to_owned(), outdated.iter().copied().collect());
    c.tells_facts(node, facts);
}

/// Carries out all restarts that may happen now.
fn restarts(c: &mut Cluster) -> String {
    let mut all = Vec::new();
    while let Some(Ok((node, part))) = next(&c.world) {
        let mut facts = c.world.nodes[&node].status.facts.clone();
        facts.ceph.outdated.remove(&part);
        c.tells_facts(node.as_str(), facts);
        all.push(format!("{node} {}", part.as_str()));
    }
    all.join(", ")
}

#[test]
fn no_osd_gets_a_new_release_before_all_monitors() {
    let mut c = Site::new().c;
    let mut cluster = crate::Cluster::clone(c.world.cluster.as_ref().unwrap());
    cluster.status.ceph = Some(super::ceph::own("hv1"));
    c.put(crate::Object::Cluster(cluster));
    has(&mut c, "hv1", "16.2.15", &[]);
    has(&mut c, "hv2", "18.2.7", &[Monitor, Manager, Osds]);
    has(&mut c, "hv4", "18.2.7", &[Osds]);
    assert_eq!((restarts(&mut c).as_str(), common_release(&c.world)), ("hv2 monitor", None));
    let obstacle = |c: &Cluster| reboot_obstacle(&c.world, &c.world.nodes[&name("hv4")]).unwrap_or_default();
    assert!(obstacle(&c).contains("hv1 has only Ceph 16.2.15"));

    has(&mut c, "hv1", "18.2.7", &[Monitor, Manager, Osds]);
    assert_eq!(restarts(&mut c), "hv1 monitor, hv1 manager, hv2 manager, hv1 OSDs, hv2 OSDs, hv4 OSDs");
    assert_eq!((obstacle(&c).as_str(), common_release(&c.world)), ("", Some(18)));
    c.ok(SetCephRestart(Some((name("hv1"), Osds))));
    assert!(obstacle(&c).contains("restarts its OSDs on hv1"));
}

#[test]
fn the_first_coordinator_that_can_renews_the_image_once() {
    for (builders, ending) in
        [(&["hv2", "hv3"][..], "have pvcd 2"), (&[], "no coordinator can build the image for new hosts")]
    {
        let mut site = Site::new();
        site.hosts.values_mut().for_each(|host| host.image = "trixie, pvcd 1");
        builders.iter().for_each(|node| site.hosts.get_mut(&name(node)).unwrap().builds = true);
        site.begin(UpgradeOptions::default()).unwrap();
        site.run();
        let task = site.task();
        assert!(task.state == TaskState::Succeeded && task.message.contains(ending), "{task:?}");
        let renewers =
            site.hosts.iter().filter(|(_, host)| host.begun.len() == 2).map(|(node, _)| node.as_str());
        assert_eq!(Vec::from_iter(renewers), builders[..builders.len().min(1)]);
    }
}

#[test]
fn no_reboot_takes_the_quorum_from_a_guard() {
    let mut c = Cluster::newest(&["hv1", "hv2", "hv3"]);
    let why = |c: &Cluster, voters: &[&str], reboot: bool| {
        let voters = voters.iter().map(|voter| (name(voter), true)).collect();
        let sight = Sight { voters, ..Sight::default() };
        crate::upgrade::obstacle(&c.world, &sight, &c.world.nodes[&name("hv1")], reboot)
            .map(|found| found.why)
    };
    assert_eq!(why(&c, &["hv1"], true), None);
    c.ok(UpdateNode {
        name: name("hv2"),
        schedulable: None,
        on_return: None,
        on_shutdown: None,
        isolation: Some(Isolation::Stop),
        expected_revision: 0,
    });
    for voters in [&["hv1"][..], &["hv1", "hv3"]] {
        assert!(why(&c, voters, true).is_some_and(|why| why.contains("the guard of node hv2")));
        assert_eq!(why(&c, voters, false), None);
    }
    assert_eq!(why(&c, &["hv1", "hv2", "hv3"], true), None);
}

#[test]
fn a_reboot_waits_for_a_guard_also_when_its_turn_has_begun() {
    let mut site = Site::new();
    site.begin(UpgradeOptions { reboot: true, all_packages: false }).expect("begins");
    for _ in 0..500 {
        if !site.c.world.last_upgrade().expect("there is one").nodes[&name("hv2")].installed {
            site.tick();
        }
    }
    site.c.ok(UpdateNode {
        name: name("hv4"),
        schedulable: None,
        on_return: None,
        on_shutdown: None,
        isolation: Some(Isolation::Stop),
        expected_revision: 0,
    });
    let mut sight = site.sight(false);
    sight.voters.remove(&name("hv3"));
    site.c.ok(AdvanceUpgrade { sight: Box::new(sight) });
    assert!(site.task().message.contains("the guard of node hv4"), "{}", site.task().message);
}

fn step_of_hv4(site: &Site) -> UpgradeStep {
    site.c.world.last_upgrade().expect("there is one").nodes[&name("hv4")].step
}

#[test]
fn a_reboot_waits_for_a_host_that_has_begun_to_shut_down_during_the_turn() {
    let mut site = Site::with_unsent_reboot();
    let session = site.c.world.nodes[&name("hv5")].status.session;
    site.c.ok(LeaveNode { node: name("hv5"), session, within_seconds: 900 });
    site.tick();
    site.tick();
    assert_eq!(step_of_hv4(&site), UpgradeStep::Yielding);
    assert!(site.task().message.contains("node hv5 is going down"), "{}", site.task().message);
    site.kill(&name("hv5"));
    site.tick();
    assert_eq!(step_of_hv4(&site), UpgradeStep::Rebooting);
}

/// A fence ends a flush in the same state: in maintenance and without VMs, but with work on a local volume.
#[test]
fn a_reboot_waits_for_work_on_volumes_that_no_flush_has_waited_for() {
    let mut site = Site::new();
    let spec = PoolSpec { kind: PoolKind::LocalDirectory, path: "/srv/own".into(), nodes: [].into() };
    site.c.ok(CreatePool { name: name("own"), spec });
    let spec = VolumeSpec { node: Some(name("hv4")), ..VolumeSpec::new(name("own"), MIB) };
    site.c.ok(CreateVolume { name: name("spare"), spec });
    site.set_maintenance("hv4", true);
    site.begin(UpgradeOptions { reboot: true, all_packages: false }).expect("begins");
    for _ in 0..60 {
        site.tick();
    }
    assert!(site.task().message.contains("still working on volume/spare"), "{}", site.task().message);
    site.c.work_volumes();
    site.run();
    assert_eq!(step_of_hv4(&site), UpgradeStep::Done);
}

#[test]
fn an_upgrade_stops_at_a_host_whose_network_it_has_broken() {
    let report = |site: &mut Site, part: &str| {
        let mut node = crate::Node::clone(&site.c.world.nodes[&name("hv4")]);
        node.status.facts.network_health.problems.insert(part.to_owned(), format!("{part} is broken"));
        site.c.put(crate::Object::Node(node));
    };
    let mut site = Site::new();
    report(&mut site, "carrier");
    site.begin(UpgradeOptions::default()).expect("begins");
    while step_of_hv4(&site) != UpgradeStep::Settling {
        site.tick();
    }
    // As long as the probes need.
    for _ in 0..24 {
        site.tick();
    }
    report(&mut site, "tunnel");
    site.run();
    let message = site.task().message;
    assert!(message.contains("its network has a new problem: tunnel is broken"), "{message}");
    assert_eq!(site.hosts[&name("hv5")].begun, [0; 0]);

    let mut site = Site::new();
    site.begin(UpgradeOptions { reboot: true, all_packages: false }).expect("begins");
    while step_of_hv4(&site) != UpgradeStep::Returning {
        site.tick();
    }
    report(&mut site, "tunnel");
    site.run();
    assert!(site.task().message.contains("tunnel is broken"), "{}", site.task().message);
}

#[test]
fn a_host_that_reboots_without_the_pool_of_its_vms_stops_the_upgrade() {
    use crate::storage::PoolState;
    use crate::vm::{Disk, Vm};
    let mut site = Site::new();
    site.c.running("a", "hv1");
    site.begin(UpgradeOptions { reboot: true, all_packages: false }).expect("begins");
    while step_of_hv4(&site) != UpgradeStep::Settling
        || !site.hosts[&name("hv4")].up
        || site.hosts[&name("hv4")].boot == 1
    {
        site.tick();
    }
    let mut away = Vm { migrated_from: Some(name("hv4")), ..site.c.vm("a") };
    away.spec.disks.push(Disk::new(name("root"), name("shared")));
    site.c.put(crate::Object::Vm(away));
    let mut node = crate::Node::clone(&site.c.world.nodes[&name("hv4")]);
    let unmounted = PoolState { identity: String::new(), problem: "it is not mounted".to_owned() };
    node.status.facts.storage.pools.insert(name("shared"), unmounted);
    site.c.put(crate::Object::Node(node));
    site.run();
    let message = site.task().message;
    assert!(message.contains("it can't use pool shared: it is not mounted"), "{message}");
    assert_eq!(site.hosts[&name("hv5")].begun, [0; 0]);
}

#[test]
fn old_package_lists_stop_only_an_upgrade_of_all_packages() {
    for (all_packages, state) in [(false, TaskState::Succeeded), (true, TaskState::Failed)] {
        let mut site = Site::new();
        site.hosts.get_mut(&name("hv5")).expect("a host").stale = "its package lists may be old".to_owned();
        site.begin(UpgradeOptions { reboot: false, all_packages }).expect("begins");
        site.run();
        assert_eq!(site.task().state, state, "{}", site.task().message);
    }
}
