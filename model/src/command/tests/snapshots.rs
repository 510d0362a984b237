//! Snapshots of whole VMs.

use crate::change::Object;
use crate::command::Command::*;
use crate::command::VolumeReport;
use crate::pool::{Pool, PoolKind, PoolSpec};
use crate::task::TaskState::{Cancelled, Failed, Running, Succeeded};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Disk, VmSpec};
use crate::volume::{RollBackPhase, Volume};
use crate::{Command, Meta};

const GIB: u64 = 1 << 30;

fn cluster() -> Cluster {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    let disks = vec![disk("a-root", GIB), disk("a-data", GIB)];
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks, ..spec() } });
    c.work_volumes();
    c
}

fn take(snapshot: &str) -> Command {
    CreateVmSnapshot { vm: name("a"), snapshot: name(snapshot), memory: false, description: String::new() }
}

fn back(snapshot: &str) -> Command {
    RollBackVm { vm: name("a"), snapshot: name(snapshot) }
}

fn start() -> Command {
    StartVm { name: name("a"), node: None }
}

#[test]
fn all_disks_of_a_vm_go_back_together() {
    let mut c = cluster();
    assert_eq!(c.rule(back("s")), "must-exist");
    c.ok(take("s"));
    assert_eq!(c.last_task().state, Running);
    assert_eq!(c.rule(start()), "disk-not-copied", "the snapshot would be half old and half new");
    assert_eq!(c.rule(take("t")), "volume-busy");
    c.work_volumes();
    assert_eq!(c.last_task().state, Succeeded);
    assert_eq!(c.rule(take("s")), "name-taken");

    c.ok(back("s"));
    assert_eq!(c.rule(start()), "disk-not-copied");
    c.work_volumes();
    assert_eq!(c.last_task().state, Succeeded);
    assert!(c.world.volumes.values().all(|v| v.status.roll_back.is_none() && v.status.task.is_none()));
    c.running_as_made("a", "hv1");
    assert_eq!(c.rule(back("s")), "vm-must-be-off");
    c.ok(DeleteVmSnapshot { vm: name("a"), snapshot: name("s") });
    c.work_volumes();
    assert!(c.world.volumes.values().all(|volume| volume.status.snapshots.is_empty()));
}

#[test]
fn half_a_snapshot_is_none() {
    let mut c = cluster();
    c.ok(take("s"));
    let volume = c.world.volumes[&name("a-root")].clone();
    let mut status = volume.status.clone();
    status.snapshots.clear();
    status.reason = "the pool is full".into();
    let report = VolumeReport { name: name("a-root"), uid: volume.meta.uid, status, deleted: false };
    let node = volume.status.worker.clone().expect("it has a worker");
    c.ok(Report { node, session: 1, vms: vec![], volumes: vec![report], facts: None });
    c.work_volumes();
    let task = c.last_task();
    assert_eq!((task.state, task.message.as_str()), (Failed, "the pool is full"));
    c.work_volumes();
    assert!(c.world.volumes.values().all(|volume| volume.status.snapshots.is_empty()));
}

#[test]
fn an_old_report_ends_no_new_request() {
    let mut c = cluster();
    c.ok(take("s"));
    c.work_volumes();
    c.ok(back("s"));
    let volume = c.world.volumes[&name("a-root")].clone();
    let node = volume.status.worker.clone().expect("it has a worker");
    let mut status = volume.status.clone();
    let mut report = |change: &dyn Fn(&mut crate::volume::VolumeStatus)| {
        change(&mut status);
        let report = VolumeReport {
            name: name("a-root"),
            uid: volume.meta.uid,
            status: status.clone(),
            deleted: false,
        };
        c.ok(Report { node: node.clone(), session: 1, vms: vec![], volumes: vec![report], facts: None });
        c.world.volumes[&name("a-root")].status.roll_back.clone()
    };
    assert!(report(&|status| status.roll_back = None).is_some(), "as before the request");
    let id = crate::Uid::from_random(99);
    let old = crate::volume::RollBack {
        snapshot: name("s"),
        id,
        state_of: None,
        phase: RollBackPhase::Done,
        was_intact: true,
    };
    assert!(report(&|status| status.roll_back = Some(Box::new(old.clone()))).is_some());
}

#[test]
fn a_vm_does_not_start_while_it_is_cloned() {
    let mut c = cluster();
    let copy = Disk { image: Some(name("a-root")), ..disk("b-root", 0) };
    c.ok(CreateVm { name: name("b"), spec: VmSpec { disks: vec![copy], ..spec() } });
    assert_eq!(c.rule(start()), "disk-not-copied");
    c.work_volumes();
    c.ok(start());
}

#[test]
fn a_renamed_snapshot_keeps_its_files() {
    let mut c = cluster();
    let rename =
        |from: &str, to: &str| RenameVmSnapshot { vm: name("a"), snapshot: name(from), new_name: name(to) };
    assert_eq!(c.rule(rename("s", "t")), "must-exist");
    for snapshot in ["s", "u"] {
        c.ok(take(snapshot));
        c.work_volumes();
    }
    assert_eq!(c.rule(rename("s", "u")), "name-taken");
    c.ok(rename("s", "t"));
    c.ok(take("s"));
    c.work_volumes();
    let stored = |c: &Cluster, snapshot: &str| {
        let snapshots = &c.world.volumes[&name("a-root")].status.snapshots;
        snapshots.iter().find(|one| one.name == name(snapshot)).unwrap().stored_name().clone()
    };
    assert_eq!(stored(&c, "t"), name("s"));
    assert!(![name("s"), name("t")].contains(&stored(&c, "s")), "the old name is still in use in the pool");
    c.ok(rename("t", "x"));
    assert_eq!(stored(&c, "x"), name("s"));
    let volume = RenameVolumeSnapshot { volume: name("a-data"), snapshot: name("x"), new_name: name("y") };
    c.ok(volume);
    assert_eq!(stored(&c, "x"), name("s"), "only that volume's");
}

#[test]
fn a_report_from_before_a_rename_completes_no_new_snapshot_of_that_name() {
    let mut c = cluster();
    c.ok(take("daily"));
    c.work_volumes();
    let before = c.world.volumes[&name("a-root")].clone();
    c.ok(RenameVmSnapshot { vm: name("a"), snapshot: name("daily"), new_name: name("before") });
    c.ok(take("daily"));
    let node = c.world.volumes[&name("a-root")].status.worker.clone().expect("it has a worker");
    let status = before.status.clone();
    let report = VolumeReport { name: name("a-root"), uid: before.meta.uid, status, deleted: false };
    c.ok(Report { node, session: 1, vms: vec![], volumes: vec![report], facts: None });
    let snapshots = &c.world.volumes[&name("a-root")].status.snapshots;
    let ready = Vec::from_iter(snapshots.iter().map(|one| (one.name.as_str(), one.ready)));
    assert_eq!(ready, [("before", true), ("daily", false)]);
}

#[test]
fn a_cancelled_snapshot_leaves_nothing() {
    let mut c = cluster();
    c.ok(take("s"));
    let task = c.last_task().meta.name.clone();
    c.ok(CancelTask { name: task });
    assert_eq!(c.last_task().state, Cancelled);
    c.work_volumes();
    assert!(c.world.volumes.values().all(|v| v.status.snapshots.is_empty() && v.status.task.is_none()));
    c.ok(start());
}

#[test]
fn memory_is_saved_only_of_a_running_vm_and_in_a_directory() {
    let mut c = cluster();
    let with_memory =
        CreateVmSnapshot { vm: name("a"), snapshot: name("s"), memory: true, description: String::new() };
    assert_eq!(c.rule(with_memory.clone()), "vm-must-run");
    c.running_as_made("a", "hv1");
    let meta = Meta { name: name("shared"), ..c.vm("a").meta };
    let spec = PoolSpec { kind: PoolKind::LvmThin, path: "a/b".into(), nodes: [].into() };
    c.put(Object::Pool(Pool { meta, spec }));
    assert_eq!(c.rule(with_memory), "memory-needs-directory");
}

#[test]
fn memory_is_not_saved_beside_an_image() {
    let mut c = cluster();
    c.running_as_made("a", "hv1");
    let mut first = Volume::clone(&c.world.volumes[&name("a-root")]);
    first.spec.image = true;
    c.put(Object::Volume(first));
    let with_memory =
        CreateVmSnapshot { vm: name("a"), snapshot: name("s"), memory: true, description: String::new() };
    assert_eq!(c.rule(with_memory), "memory-needs-directory");
    c.ok(take("s"));
}

#[test]
fn memory_needs_all_disks_in_directories() {
    let mut c = cluster();
    c.running_as_made("a", "hv1");
    let meta = Meta { name: name("thin"), ..c.vm("a").meta };
    let spec = PoolSpec { kind: PoolKind::LvmThin, path: "a/b".into(), nodes: [].into() };
    c.put(Object::Pool(Pool { meta, spec }));
    let mut second = Volume::clone(&c.world.volumes[&name("a-data")]);
    second.spec.pool = name("thin");
    c.put(Object::Volume(second));
    let with_memory =
        CreateVmSnapshot { vm: name("a"), snapshot: name("s"), memory: true, description: String::new() };
    assert_eq!(c.rule(with_memory), "memory-needs-directory");
    c.ok(take("s"));
}

#[test]
fn a_vm_does_not_start_until_a_failed_rollback_is_repeated() {
    let mut c = cluster();
    let mut with_variables = c.vm("a");
    with_variables.spec.firmware = crate::vm::Firmware::Uefi;
    c.put(crate::Object::Vm(with_variables));
    c.ok(take("s"));
    c.work_volumes();
    c.ok(back("s"));
    let volume = c.world.volumes[&name("a-root")].clone();
    let mut status = volume.status.clone();
    let node = status.worker.clone().expect("it has a worker");
    status.roll_back.as_mut().expect("requested").phase = RollBackPhase::Failed;
    let report = VolumeReport { name: name("a-root"), uid: volume.meta.uid, status, deleted: false };
    c.ok(Report { node, session: 1, vms: vec![], volumes: vec![report], facts: None });
    c.work_volumes();
    assert_eq!(c.last_task().state, Failed);

    c.ok(RenameVmSnapshot { vm: name("a"), snapshot: name("s"), new_name: name("t") });
    let copy = Disk { image: Some(name("a-root")), ..disk("b-root", 0) };
    let clone = CreateVm { name: name("b"), spec: VmSpec { disks: vec![copy], ..spec() } };
    for command in [start(), take("u"), clone, DeleteVmSnapshot { vm: name("a"), snapshot: name("t") }] {
        let refusal = c.run(command).expect_err("it is refused");
        assert_eq!(refusal.rule, "roll-back-complete");
        assert_eq!(refusal.help, "repeat it: pvc vm snapshot rollback a t");
    }
    c.ok(back("t"));
    c.work_volumes();
    c.ok(start());
}
