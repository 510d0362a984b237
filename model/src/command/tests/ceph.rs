//! The cluster's Ceph and its pools.

use crate::bmc::Sealed;
use crate::ceph::{Ceph, CephFacts, OsdHosts, holds_all_disks, old_key_holders, surplus_monitor};
use crate::command::Command::*;
use crate::name::Uid;
use crate::node::{NodeRole, Reachability};
use crate::pool::{PoolKind, PoolSpec};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::VmSpec;

pub(super) fn own(founder: &str) -> Ceph {
    Ceph {
        fsid: Uid::from_random(7),
        monitors: Vec::new(),
        user: "pvc".to_owned(),
        keys: Sealed(vec![1]),
        founder: Some(name(founder)),
        pools: Default::default(),
        hosts: Default::default(),
        moving: Default::default(),
        restart: None,
    }
}

#[test]
fn one_ceph_is_founded_and_keeps_its_pools() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    assert_eq!(c.rule(AddCephPool { name: name("vms") }), "must-exist");
    c.ok(SetCeph(Box::new(own("hv1"))));
    c.ok(SetCeph(Box::new(own("hv2"))));
    assert_eq!(c.world.ceph().unwrap().founder, Some(name("hv2")));
    c.ok(CephBegun { fsid: Uid::from_random(7) });
    assert_eq!(c.rule(SetCeph(Box::new(own("hv1")))), "one-ceph");
    assert_eq!(c.rule(ForgetCeph), "ceph-of-the-site");
    c.ok(AddCephPool { name: name("vms") });
    let mut root = disk("root", 1 << 30);
    root.pool = Some(name("vms"));
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks: vec![root], ..spec() } });
    assert_eq!(c.rule(RemoveCephPool { name: name("vms") }), "pool-empty");
}

#[test]
fn ceph_fences_only_where_it_has_all_disks() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    assert!(!holds_all_disks(&c.world, &name("hv1")));
    c.ok(SetCeph(Box::new(own("hv1"))));
    c.ok(AddCephPool { name: name("vms") });
    let directory = PoolSpec { kind: PoolKind::Directory, path: "/srv/vms".into(), nodes: [].into() };
    c.ok(CreatePool { name: name("shared"), spec: directory });
    let with = |pool: &str, volume: &str| {
        let mut disk = disk(volume, 1 << 30);
        disk.pool = Some(name(pool));
        VmSpec { disks: vec![disk], ..spec() }
    };
    c.ok(CreateVm { name: name("a"), spec: with("vms", "a") });
    c.work_volumes();
    c.running_as_made("a", "hv1");
    assert!(holds_all_disks(&c.world, &name("hv1")));
    c.ok(CreateVm { name: name("b"), spec: with("shared", "b") });
    c.work_volumes();
    c.running_as_made("b", "hv1");
    assert!(!holds_all_disks(&c.world, &name("hv1")), "a disk in a directory is still open");
    assert!(holds_all_disks(&c.world, &name("hv2")));
}

#[test]
fn a_vm_from_xml_keeps_the_proof_while_its_guest_has_only_volumes() {
    let mut c = Cluster::newest(&["hv1"]);
    c.ok(SetCeph(Box::new(own("hv1"))));
    let with = |devices: &str| VmSpec {
        raw_xml: format!("<domain><os/><devices>{devices}</devices></domain>"),
        ..spec()
    };
    c.ok(CreateVm { name: name("a"), spec: with("<rng/>") });
    c.running_as_made("a", "hv1");
    assert!(holds_all_disks(&c.world, &name("hv1")));
    // After the second and third change, the guest may still have that disk.
    for spec in [with("<disk type='file'><source file='/nfs/a'/></disk>"), with("<hub/>"), spec()] {
        let patch = crate::command::SpecPatch { spec: Some(spec), ..Default::default() };
        c.ok(UpdateVm { name: name("a"), patch: patch.into(), expected_revision: 0 });
        assert!(!holds_all_disks(&c.world, &name("hv1")));
    }
}

#[test]
fn no_host_reboots_while_copies_are_missing() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    let may = |c: &Cluster, reboot: bool| {
        let node = &c.world.nodes[&name("hv1")];
        crate::upgrade::obstacle(&c.world, &crate::upgrade::Sight::default(), node, reboot).is_none()
    };
    assert!(may(&c, true));
    c.ok(SetCeph(Box::new(own("hv1"))));
    c.ok(NoteOsdHosts(OsdHosts { all: [name("hv1")].into(), needed: [name("hv1")].into() }));
    assert_eq!((may(&c, true), may(&c, false)), (false, true));
}

#[test]
fn a_reboot_waits_for_copies_that_were_lost_during_the_installation() {
    let mut site = super::upgrade_site::Site::new();
    let hosts = |needed: &[&str]| {
        let needed = needed.iter().copied().map(name).collect();
        NoteOsdHosts(OsdHosts { all: ["hv3", "hv4", "hv5"].map(name).into(), needed })
    };
    let orders = |site: &super::upgrade_site::Site| site.hosts[&name("hv4")].begun.len();
    site.c.ok(SetCeph(Box::new(own("hv1"))));
    site.c.ok(hosts(&[]));
    site.begin(crate::upgrade::UpgradeOptions { reboot: true, all_packages: false }).expect("begins");
    for _ in 0..60 {
        if orders(&site) == 0 {
            site.tick();
        }
    }
    site.c.ok(hosts(&["hv3", "hv4"]));
    (0..60).for_each(|_| site.tick());
    assert_eq!(orders(&site), 1, "{}", site.task().message);
    assert!(site.task().message.contains("Ceph needs this host"), "{}", site.task().message);
    site.c.ok(hosts(&[]));
    (0..5).for_each(|_| site.tick());
    assert_eq!(orders(&site), 2, "{}", site.task().message);
}

/// hv1, hv2 and hv3 get OSDs, and the VM "a" runs on hv2 with a disk in Ceph.
pub(super) fn run_a_vm_in_ceph(cluster: &mut Cluster) {
    cluster.ok(SetCeph(Box::new(own("hv1"))));
    cluster.ok(AddCephPool { name: name("vms") });
    cluster.ok(NoteOsdHosts(OsdHosts { all: ["hv1", "hv2", "hv3"].map(name).into(), needed: [].into() }));
    let mut root = disk("root", 1 << 30);
    root.pool = Some(name("vms"));
    cluster.ok(CreateVm { name: name("a"), spec: VmSpec { disks: vec![root], ..spec() } });
    cluster.work_volumes();
    cluster.running_as_made("a", "hv2");
}

#[test]
fn the_only_monitor_does_not_reboot_under_running_vms() {
    let why = |cluster: &Cluster, node: &str, reboot: bool| {
        let node = &cluster.world.nodes[&name(node)];
        let obstacle =
            crate::upgrade::obstacle(&cluster.world, &crate::upgrade::Sight::default(), node, reboot);
        obstacle.map(|obstacle| obstacle.why)
    };
    let mut cluster = Cluster::newest(&["hv1", "hv2", "hv3"]);
    run_a_vm_in_ceph(&mut cluster);
    assert!(why(&cluster, "hv1", true).is_some_and(|why| why.contains("vm/a")));
    assert_eq!(why(&cluster, "hv1", false), None);
    assert_eq!(why(&cluster, "hv3", true), None);
    cluster.ok(StopVm { name: name("a") });
    cluster.sees("a", crate::vm::ObservedPhase::Stopped);
    assert_eq!(why(&cluster, "hv1", true), None);
}

#[test]
fn no_host_with_osds_reboots_while_the_monitors_do_not_answer() {
    let may_reboot = |cluster: &Cluster| {
        let node = &cluster.world.nodes[&name("hv3")];
        crate::upgrade::obstacle(&cluster.world, &crate::upgrade::Sight::default(), node, true).is_none()
    };
    let mut cluster = Cluster::newest(&["hv1", "hv2", "hv3"]);
    run_a_vm_in_ceph(&mut cluster);
    assert!(may_reboot(&cluster));
    super::incidents::raise(&mut cluster, "ceph.unreachable", "storage/ceph");
    assert!(!may_reboot(&cluster));
}

#[test]
fn a_flush_waits_for_monitors_that_vms_would_need() {
    for (fault, affected) in [("ceph.unreachable", None), ("ceph.mon-down", Some("node/hv1/monitor"))] {
        let mut c = super::upgrade_site::Site::new().c;
        run_a_vm_in_ceph(&mut c);
        c.ok(RaiseFault {
            name: name(fault),
            subject: "storage/ceph".to_owned(),
            message: String::new(),
            help: String::new(),
            affected: affected.map(str::to_owned).into_iter().collect(),
        });
        let waits =
            |c: &Cluster| c.world.running_tasks().map(|task| task.message.clone()).collect::<String>();
        c.ok(FlushNode { node: name("hv3"), stop_unmovable: false });
        assert!(waits(&c).contains("vm/a would block"), "{fault}: {}", waits(&c));
        c.ok(ClearFault { name: name(fault) });
        let tasks = Vec::from_iter(c.world.running_tasks().map(|task| task.meta.name.clone()));
        tasks.into_iter().for_each(|task| _ = c.ok(AdvanceTask { name: task }));
        assert_eq!(waits(&c), "");
    }
}

#[test]
fn a_monitor_that_is_down_counts_for_failures_and_for_hosts_without_osds() {
    let mut c = super::upgrade_site::Site::new().c;
    run_a_vm_in_ceph(&mut c);
    let waiting = |c: &Cluster| {
        let failures = crate::plan::failures(&c.world).into_iter();
        failures.flat_map(|failure| failure.waiting).map(|(_, why)| why).collect::<String>()
    };
    assert_eq!(waiting(&c), "");
    c.ok(NoteOsdHosts(OsdHosts { all: ["hv1", "hv2"].map(name).into(), needed: [name("hv2")].into() }));
    assert!(waiting(&c).contains("Ceph needs this host"), "{}", waiting(&c));
    c.ok(RaiseFault {
        name: name("ceph.mon-down"),
        subject: "storage/ceph".to_owned(),
        message: String::new(),
        help: String::new(),
        affected: ["node/hv1/monitor".to_owned()].into(),
    });
    assert!(waiting(&c).contains("monitors have no quorum"), "{}", waiting(&c));
    assert!(crate::ceph::vm_blocked_without(&c.world, &name("hv3")).is_some());
}

/// hv1 to hv3 vote, and hv4 is an unreachable standby.
fn with_lost_standby() -> Cluster {
    let mut cluster = Cluster::newest(&["hv1", "hv2", "hv3", "hv4"]);
    run_a_vm_in_ceph(&mut cluster);
    for (number, node) in cluster.world.nodes.clone().values().enumerate() {
        let mut node = crate::Node::clone(node);
        node.spec.role = NodeRole::Coordinator;
        node.spec.standby = node.meta.name.as_str() == "hv4";
        node.status.member_id = number as u64 + 1;
        cluster.put(crate::Object::Node(node));
    }
    cluster.ok(SetReachability { node: name("hv4"), reachability: Reachability::Unreachable });
    cluster
}

#[test]
fn only_the_monitor_of_a_lost_standby_is_dropped_and_three_stay() {
    let mut cluster = with_lost_standby();
    let surplus = |cluster: &Cluster, monitors: &str, quorum: &str| {
        let list = |names: &str| Vec::from_iter(names.split(' ').map(str::to_owned));
        surplus_monitor(&cluster.world, &list(monitors), &list(quorum)).cloned().unwrap_or_default()
    };
    assert_eq!(surplus(&cluster, "hv1 hv2 hv3 hv4", "hv1 hv2 hv3"), "hv4");
    assert_eq!(surplus(&cluster, "hv1 hv2 hv3 hv4", "hv1 hv2 hv4"), "", "only its daemon is away");
    assert_eq!(surplus(&cluster, "hv1 hv2 hv4", "hv1 hv2"), "");
    assert_eq!(surplus(&cluster, "hv1 hv2 hv3 hv4 hv5", "hv1 hv2 hv3 hv5"), "", "four need three too");
    cluster.ok(SetReachability { node: name("hv4"), reachability: Reachability::Reachable });
    assert_eq!(surplus(&cluster, "hv1 hv2 hv3 hv4", "hv1 hv2 hv3"), "", "its monitor is starting");
    cluster.ok(SetReachability { node: name("hv3"), reachability: Reachability::Unreachable });
    assert_eq!(surplus(&cluster, "hv1 hv2 hv3 hv4", "hv1 hv2 hv4"), "", "it votes");
}

#[test]
fn a_monitor_counts_for_the_majority_until_it_is_known_to_be_dropped() {
    let mut cluster = with_lost_standby();
    assert!(crate::ceph::vm_blocked_without(&cluster.world, &name("hv3")).is_some());
    cluster.ok(RaiseFault {
        name: name("ceph.mon-missing"),
        subject: "storage/ceph".to_owned(),
        message: String::new(),
        help: String::new(),
        affected: ["node/hv4/monitor".to_owned()].into(),
    });
    assert!(crate::ceph::vm_blocked_without(&cluster.world, &name("hv3")).is_none());
}

#[test]
fn an_upgrade_reboots_no_monitor_while_another_one_is_down() {
    let mut site = super::upgrade_site::Site::new();
    run_a_vm_in_ceph(&mut site.c);
    site.c.ok(RaiseFault {
        name: name("ceph.mon-down"),
        subject: "cluster".to_owned(),
        message: "a monitor is down".to_owned(),
        help: String::new(),
        affected: ["node/hv2/monitor".to_owned()].into(),
    });
    let options = crate::upgrade::UpgradeOptions { reboot: true, all_packages: false };
    let sight = Box::new(site.sight(true));
    let begin = BeginUpgrade { options, nodes: [name("hv3")].into(), sight };
    let refusal = site.c.run(begin.clone()).expect_err("hv1 would be alone");
    assert!(refusal.detail.contains("monitors"), "{}", refusal.detail);
    site.c.ok(ClearFault { name: name("ceph.mon-down") });
    site.c.ok(begin);
}

#[test]
fn only_one_host_with_osds_is_free_for_maintenance() {
    let mut c = Cluster::newest(&["hv1", "hv2", "hv3"]);
    c.ok(SetCeph(Box::new(own("hv1"))));
    let hosts = |needed: &[&str]| {
        let needed = needed.iter().copied().map(name).collect();
        NoteOsdHosts(OsdHosts { all: ["hv1", "hv2", "hv3"].map(name).into(), needed })
    };
    let waits = |c: &Cluster| c.world.running_tasks().map(|task| task.message.clone()).collect::<String>();
    c.ok(hosts(&[]));
    c.ok(FlushNode { node: name("hv1"), stop_unmovable: false });
    assert_eq!(waits(&c), "");
    c.ok(FlushNode { node: name("hv2"), stop_unmovable: false });
    assert!(waits(&c).contains("until node hv1 is ready"), "{}", waits(&c));
    c.ok(hosts(&["hv2", "hv3"]));
    c.ok(ReadyNode { node: name("hv1"), no_return: true });
    assert!(waits(&c).contains("until all data has its copies"), "{}", waits(&c));
    c.ok(hosts(&[]));
    assert_eq!(waits(&c), "");
}

fn report(c: &mut Cluster, node: &str, change: impl FnOnce(&mut CephFacts)) {
    let mut facts = c.world.nodes[&name(node)].status.facts.clone();
    change(&mut facts.ceph);
    c.tells_facts(node, facts);
}

#[test]
fn a_sites_ceph_fences_only_nodes_with_known_addresses_of_their_own() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.ok(SetCeph(Box::new(Ceph { monitors: vec!["10.9.0.100".into()], founder: None, ..own("hv1") })));
    let can_fence = |c: &Cluster| holds_all_disks(&c.world, &name("hv1"));
    let address = "10.9.0.1".parse().unwrap();
    assert!(!can_fence(&c), "no address is known");
    report(&mut c, "hv1", |facts| facts.addresses = [address].into());
    assert!(can_fence(&c));
    report(&mut c, "hv1", |facts| facts.behind_nat = true);
    assert!(!can_fence(&c));
    report(&mut c, "hv1", |facts| facts.behind_nat = false);
    report(&mut c, "hv2", |facts| facts.addresses = [address].into());
    assert!(!can_fence(&c), "hv2 would be blocked too");
}

#[test]
fn an_old_key_is_held_until_all_nodes_and_guests_have_the_new_one() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.ok(SetCeph(Box::new(own("hv1"))));
    c.ok(CreateVm { name: name("a"), spec: spec() });
    let uid = c.world.vms[&name("a")].uid();
    let rotate = || SetCephLogin {
        old_keys: Sealed(vec![1]),
        monitors: vec![],
        user: "new".into(),
        keys: Sealed(vec![2]),
    };
    c.ok(rotate());
    assert_eq!(c.rule(rotate()), "keys-unchanged");
    report(&mut c, "hv1", |facts| (facts.user, facts.old_key_vms) = ("new".into(), [uid].into()));
    assert_eq!(Vec::from_iter(old_key_holders(&c.world)), ["node/hv2", "vm/a"]);
    report(&mut c, "hv1", |facts| facts.old_key_vms.clear());
    report(&mut c, "hv2", |facts| facts.user = "new".into());
    assert!(old_key_holders(&c.world).is_empty());
}

#[test]
fn vms_get_no_memory_of_ceph_or_of_the_hosts_reserve() {
    let mut c = Cluster::newest(&["hv1"]);
    let mut facts = c.world.nodes[&name("hv1")].status.facts.clone();
    (facts.memory_mib, facts.reserved_memory_mib, facts.ceph.memory_mib) = (65_536, Some(2048), 40_000);
    c.tells_facts("hv1", facts);
    assert_eq!(crate::plan::usable_mib(&c.world.nodes[&name("hv1")]), 23_488);
}

#[test]
fn a_host_that_ceph_needs_is_powered_off_only_by_force() {
    let mut c = Cluster::newest(&["hv1", "hv2", "hv3"]);
    let off = |node: &str, force| OrderPower { node: name(node), order: crate::bmc::PowerOrder::Off, force };
    c.running("web1", "hv1");
    c.ok(SetCeph(Box::new(own("hv1"))));
    c.ok(NoteOsdHosts(OsdHosts { all: ["hv2", "hv3"].map(name).into(), needed: [name("hv2")].into() }));
    assert_eq!(c.rule(off("hv2", false)), "ceph-spares-host");
    c.ok(off("hv3", false));
    c.ok(NoteOsdHosts(OsdHosts { all: ["hv2", "hv3"].map(name).into(), needed: [].into() }));
    assert_eq!(c.rule(off("hv2", false)), "ceph-spares-host", "Ceph does not miss hv3 yet");
    c.ok(off("hv2", true));
}
