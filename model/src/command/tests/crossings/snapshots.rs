//! Snapshots, rollbacks, clones and exports that meet other operations.

use super::{changed, host_dies, running, take_snapshot, worker_reports};
use crate::command::Command::*;
use crate::command::spec_of_clone;
use crate::command::tests::saved_vms::{MIB, begin, settle};
use crate::task::TaskState::{Cancelled, Failed, Succeeded};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{ObservedPhase, VmSpec};
use crate::volume::{RollBackPhase, VolumePhase};
use crate::{Name, Object};

/// Returns the task when the worker has the request.
fn begin_rollback(c: &mut Cluster) -> Name {
    c.ok(take_snapshot());
    c.work_volumes();
    let task = begin(c, RollBackAndStartVm { vm: name("a"), snapshot: name("s") });
    c.sees("a", ObservedPhase::Stopped);
    c.ok(AdvanceTask { name: task.clone() });
    task
}

#[test]
fn a_node_keeps_a_snapshot_whose_guest_has_left_until_it_has_reported() {
    let mut c = running(false);
    let task = begin(&mut c, take_snapshot());
    // As after a hang of its QEMU.
    c.put(Object::Vm(c.vm("a").given_up("it hangs".into(), crate::Timestamp(c.now))));
    c.ok(UpdateNode {
        name: name("hv1"),
        schedulable: Some(false),
        on_return: None,
        isolation: None,
        on_shutdown: None,
        expected_revision: 0,
    });
    c.sees("a", ObservedPhase::Stopped);
    c.ok(Recover);
    c.ok(AssignVolumeWorker { name: name("root") });
    assert!(!c.vm("a").placed_on(&name("hv1")));
    assert_eq!(c.world.volumes[&name("root")].status.worker, Some(name("hv1")));
    worker_reports(&mut c, "root", |status| {
        status.snapshots.clear();
        status.reason = "there is no guest".into();
    });
    assert_eq!(c.world.tasks[&task].state, Failed);
}

#[test]
fn the_failure_of_a_snapshot_stays_with_its_task_and_not_with_the_volume() {
    for command in [take_snapshot(), ExportVm { name: name("a") }] {
        let mut cluster = running(false);
        let task = begin(&mut cluster, command);
        worker_reports(&mut cluster, "root", |status| {
            status.snapshots.clear();
            status.reason = "the pool is full".into();
        });
        let (state, message) = settle(&mut cluster, &task);
        assert!(state == Failed && message.ends_with("the pool is full"), "{message}");
        assert_eq!(cluster.world.volumes[&name("root")].status.reason, "");
    }
}

#[test]
fn a_rollback_that_finds_no_snapshot_in_the_pool_leaves_the_vm_able_to_start() {
    for is_missing in [true, false] {
        let mut c = running(false);
        let task = begin_rollback(&mut c);
        worker_reports(&mut c, "root", |status| {
            status.roll_back.as_mut().unwrap().phase = RollBackPhase::Failed;
            status.snapshots.retain(|_| !is_missing);
            status.reason = "it has failed".into();
        });
        assert_eq!(c.world.tasks[&task].state, Failed);
        assert_eq!(c.world.volumes[&name("root")].status.roll_back.is_none(), is_missing);
        let started = c.run(StartVm { name: name("a"), node: None });
        assert_eq!(started.err().map(|refusal| refusal.rule), (!is_missing).then_some("roll-back-complete"));
    }
}

#[test]
fn a_missing_snapshot_does_not_release_a_disk_that_an_earlier_rollback_has_half_written() {
    let mut c = running(false);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    for snapshot in ["kept", "missing"].map(name) {
        c.ok(CreateVolumeSnapshot { volume: name("root"), snapshot, description: String::new() });
        c.work_volumes();
    }
    for snapshot in ["kept", "missing"] {
        c.ok(RollBackVolume { volume: name("root"), snapshot: name(snapshot) });
        worker_reports(&mut c, "root", |status| {
            status.roll_back.as_mut().unwrap().phase = RollBackPhase::Failed;
            status.snapshots.retain(|listed| snapshot == "kept" || listed.name != name("missing"));
            status.reason = "it has failed".into();
        });
        assert_eq!(c.rule(StartVm { name: name("a"), node: None }), "roll-back-complete");
    }
    c.ok(RollBackVolume { volume: name("root"), snapshot: name("kept") });
    c.work_volumes();
    c.ok(StartVm { name: name("a"), node: None });
}

#[test]
fn ten_clones_of_a_running_vm_take_turns() {
    let mut c = running(false);
    let mut request = |number: usize| {
        let clone = name(&format!("clone{number}"));
        let spec = spec_of_clone(&c.world, &c.vm("a"), &clone).unwrap();
        begin(&mut c, CloneVm { source: name("a"), name: clone, spec, start: false })
    };
    let tasks: Vec<Name> = (0..10).map(&mut request).collect();
    c.ok(CancelTask { name: tasks[9].clone() });
    while crate::command::tests::pairs::hosts::act(&mut c) {}
    let states: Vec<_> = tasks.iter().map(|task| c.world.tasks[task].state).collect();
    assert_eq!(states, [[Succeeded; 9].as_slice(), &[Cancelled]].concat());
    assert_eq!((c.world.vms.len(), c.world.volumes[&name("root")].status.snapshots.len()), (10, 0));
}

#[test]
fn a_rollback_that_has_no_room_to_begin_leaves_the_vm_able_to_start() {
    let mut c = running(false);
    let task = begin_rollback(&mut c);
    worker_reports(&mut c, "root", |status| {
        status.roll_back.as_mut().unwrap().phase = RollBackPhase::NotBegun;
        status.reason = "pool shared is full".into();
    });
    assert_eq!(settle(&mut c, &task), (Failed, "pool shared is full".to_owned()));
    assert_eq!(c.world.volumes[&name("root")].status.snapshots.len(), 1);
    let events = c.events_of(c.world.volumes[&name("root")].meta.uid);
    assert_eq!(events.last().unwrap(), "snapshots: the rollback to snapshot s failed: pool shared is full");
    c.ok(StartVm { name: name("a"), node: None });
}

/// The VM is off. Since its snapshot it has got another vCPU, and the disk "new" instead of "root".
fn changed_since_snapshot() -> Cluster {
    let mut c = running(false);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    c.ok(take_snapshot());
    c.work_volumes();
    c.ok(changed(&c, |spec| {
        spec.vcpus += 1;
        spec.disks = vec![disk("new", MIB)];
    }));
    c.work_volumes();
    c
}

#[test]
fn a_failed_rollback_changes_the_settings_only_if_it_has_written() {
    let plain = RollBackVm { vm: name("a"), snapshot: name("s") };
    let with_start = RollBackAndStartVm { vm: name("a"), snapshot: name("s") };
    for command in [plain, with_start] {
        for phase in [RollBackPhase::NotBegun, RollBackPhase::Failed] {
            let mut c = changed_since_snapshot();
            let before = c.vm("a").spec;
            let task = begin(&mut c, command.clone());
            worker_reports(&mut c, "root", |status| {
                status.roll_back.as_mut().unwrap().phase = phase;
                status.reason = "pool shared is full".into();
            });
            let (state, message) = settle(&mut c, &task);
            let has_written = phase == RollBackPhase::Failed;
            assert_eq!(state, Failed);
            assert_eq!(c.vm("a").spec != before, has_written);
            assert_eq!(message.contains("has the snapshot's settings"), has_written, "{message}");
        }
    }
}

#[test]
fn a_rollback_holds_the_disks_that_its_vm_gets_back() {
    let mut c = changed_since_snapshot();
    let task = begin(&mut c, RollBackVm { vm: name("a"), snapshot: name("s") });
    let other = VmSpec { disks: vec![disk("root", 0)], ..spec() };
    assert_eq!(c.rule(CreateVm { name: name("b"), spec: other }), "volume-busy");
    assert_eq!(c.rule(StartVm { name: name("a"), node: None }), "vm-busy");
    // Its new node does not answer before the end.
    c.ok(MoveVm { name: name("a"), node: Some(name("hv2")), method: None });
    assert_eq!(settle(&mut c, &task).0, Succeeded);
    assert_eq!(c.vm("a").spec.disks[0].volume, "root");
}

#[test]
fn a_fence_fails_what_was_to_be_copied_from_the_running_guest() {
    let c = running(false);
    let clone = CloneVm {
        source: name("a"),
        name: name("b"),
        spec: spec_of_clone(&c.world, &c.vm("a"), &name("b")).unwrap(),
        start: false,
    };
    for copy in [take_snapshot(), ExportVm { name: name("a") }, clone] {
        let mut c = c.clone();
        let task = begin(&mut c, copy);
        host_dies(&mut c, "hv1");
        c.ok(AssignVolumeWorker { name: name("root") });
        c.ok(AdvanceTask { name: task.clone() });
        let (state, message) = settle(&mut c, &task);
        assert!(state == Failed && message.contains("hv1 was fenced"), "{message}");
    }
}

#[test]
fn a_temporary_snapshot_can_be_neither_kept_nor_rolled_back_to() {
    let mut c = running(false);
    let export = begin(&mut c, ExportVm { name: name("a") });
    settle(&mut c, &export);
    let snapshot = c.world.volumes[&name("root")].status.snapshots[0].name.clone();
    let rename = RenameVmSnapshot { vm: name("a"), snapshot: snapshot.clone(), new_name: name("keep") };
    assert_eq!(c.rule(rename), "volume-busy");
    assert_eq!(c.rule(RollBackAndStartVm { vm: name("a"), snapshot }), "volume-busy");
}

#[test]
fn a_cancelled_snapshot_holds_the_guest_until_its_node_has_stopped() {
    let mut c = running(false);
    let task = begin(&mut c, take_snapshot());
    c.ok(CancelTask { name: task });
    let migrate = || MigrateVm { name: name("a"), node: None, method: None };
    assert_eq!(c.rule(migrate()), "vm-busy");
    c.work_volumes();
    c.ok(migrate());
}

#[test]
fn an_export_releases_a_volume_that_is_being_deleted() {
    let mut c = running(false);
    let task = begin(&mut c, ExportVm { name: name("a") });
    let mut root = crate::Volume::clone(&c.world.volumes[&name("root")]);
    root.status.phase = VolumePhase::Deleting;
    c.put(Object::Volume(root));
    c.put(Object::Vm(crate::Vm { deleting: true, ..c.vm("a") }));
    c.ok(CancelTask { name: task.clone() });
    assert!(c.world.tasks[&task].is_over());
    assert_eq!(c.world.volumes[&name("root")].status.task, None);
}

#[test]
fn a_cancelled_clone_or_snapshot_says_who_has_cancelled_it() {
    let c = running(false);
    let spec = spec_of_clone(&c.world, &c.vm("a"), &name("b")).unwrap();
    let clone = CloneVm { source: name("a"), name: name("b"), spec, start: false };
    for copy in [clone, take_snapshot()] {
        let mut c = c.clone();
        let task = begin(&mut c, copy);
        let cancel = CancelTask { name: task.clone() };
        for (command, cause) in [(cancel, "admin/other"), (StopVm { name: name("a") }, "the stop of VM a")] {
            let mut c = c.clone();
            c.ok_by("admin/other", command);
            let (state, message) = settle(&mut c, &task);
            assert!(state == Cancelled && message.matches(cause).count() == 1, "{state:?}: {message}");
        }
    }
}

#[test]
fn no_snapshot_begins_while_the_node_still_gives_up_one_of_the_stopped_guest() {
    let mut c = running(false);
    let export = begin(&mut c, ExportVm { name: name("a") });
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    assert_eq!(c.rule(take_snapshot()), "volume-busy");
    settle(&mut c, &export);
    c.ok(take_snapshot());
}
