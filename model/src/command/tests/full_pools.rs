//! Work in a pool of Ceph that is full.

use super::backups::with_repository;
use super::ceph::own;
use super::saved_vms::begin;
use crate::command::BackupCommand;
use crate::command::Command::*;
use crate::full_pool::{explained, require_readable, subject};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Disk, VmSpec};
use crate::volume::VolumeSpec;
use crate::why;

const FULL: &str = "pool vms is full";

/// VM a is off. Its disk "root" is in the pool "vms".
fn cluster() -> Cluster {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.ok(SetCeph(Box::new(own("hv1"))));
    c.ok(AddCephPool { name: name("vms") });
    c.ok(AddCephPool { name: name("other") });
    let root = Disk { pool: Some(name("vms")), ..disk("root", 1 << 30) };
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks: vec![root], ..spec() } });
    c.work_volumes();
    c
}

fn fill(c: &mut Cluster, pool: &str) {
    c.ok(RaiseFault {
        name: name("ceph.pool-full"),
        subject: "storage/ceph".into(),
        message: "full".into(),
        help: String::new(),
        affected: [subject(pool)].into(),
    });
}

fn names_the_pool(c: &Cluster) -> bool {
    explained(&c.world, &c.last_task()).contains(FULL)
}

#[test]
fn a_move_names_its_full_pool_until_there_is_room() {
    let mut c = cluster();
    fill(&mut c, "vms");
    c.ok(MoveVolume { name: name("root"), pool: name("other"), expected_revision: 0 });
    assert!(!names_the_pool(&c), "the volume is only read");
    fill(&mut c, "other");
    assert!(explained(&c.world, &c.last_task()).contains("pool other is full"));
    c.ok(ClearFault { name: name("ceph.pool-full") });
    assert_eq!(explained(&c.world, &c.last_task()), c.last_task().message);
}

#[test]
fn an_export_is_explained_only_by_its_own_pool() {
    let mut c = cluster();
    c.running_as_made("a", "hv1");
    c.ok(ExportVm { name: name("a") });
    for (pool, is_blocked) in [("other", false), ("vms", true)] {
        fill(&mut c, pool);
        let found = why::of_vm(&c.world, &c.vm("a"));
        assert_eq!(found.iter().any(|one| one.text.contains(FULL)), is_blocked, "{found:?}");
        assert_eq!(require_readable(&c.world, &c.world.volumes[&name("root")]).is_err(), is_blocked);
    }
}

#[test]
fn an_export_of_a_stopped_vm_needs_no_room() {
    let mut c = cluster();
    fill(&mut c, "vms");
    c.ok(ExportVm { name: name("a") });
    assert!(!names_the_pool(&c));
}

#[test]
fn a_stopped_vm_in_a_full_pool_is_backed_up_without_a_snapshot() {
    for is_full in [false, true] {
        let mut c = with_repository();
        c.ok(SetCeph(Box::new(own("hv1"))));
        c.ok(AddCephPool { name: name("vms") });
        let disks = vec![Disk { pool: Some(name("vms")), ..disk("system", 1 << 30) }];
        c.ok(CreateVm { name: name("b"), spec: VmSpec { disks, ..spec() } });
        c.work_volumes();
        if is_full {
            fill(&mut c, "vms");
        }
        let back_up = BackupCommand::BackUpVm { name: name("b"), repository: name("vault"), plan: None };
        begin(&mut c, back_up.into());
        assert_eq!(c.world.volumes[&name("system")].status.snapshots.is_empty(), is_full);
        assert!(!names_the_pool(&c));
    }
}

#[test]
fn deleting_a_snapshot_waits_only_while_its_vm_runs() {
    for runs in [false, true] {
        let mut c = cluster();
        c.ok(CreateVolumeSnapshot { volume: name("root"), snapshot: name("s"), description: String::new() });
        c.work_volumes();
        if runs {
            c.running_as_made("a", "hv1");
        }
        fill(&mut c, "vms");
        c.ok(DeleteVolumeSnapshot { volume: name("root"), snapshot: name("s") });
        assert_eq!(names_the_pool(&c), runs);
    }
}

#[test]
fn a_creation_waits_until_it_has_ended() {
    let mut c = cluster();
    fill(&mut c, "vms");
    c.ok(CreateVolume { name: name("data"), spec: VolumeSpec::new(name("vms"), 1 << 30) });
    assert!(names_the_pool(&c));
    c.work_volumes();
    assert!(!names_the_pool(&c));
}
