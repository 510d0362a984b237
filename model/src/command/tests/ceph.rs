//! The cluster's Ceph and its pools.

use crate::bmc::Sealed;
use crate::ceph::{Ceph, OsdHosts, holds_all_disks};
use crate::command::Command::*;
use crate::name::Uid;
use crate::pool::{PoolKind, PoolSpec};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::VmSpec;

fn own(founder: &str) -> Ceph {
    Ceph {
        fsid: Uid::from_random(7),
        monitors: Vec::new(),
        user: "pvc".to_owned(),
        keys: Sealed(vec![1]),
        founder: Some(name(founder)),
        pools: Default::default(),
        hosts: Default::default(),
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
    root.pool = name("vms");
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
        disk.pool = name(pool);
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
