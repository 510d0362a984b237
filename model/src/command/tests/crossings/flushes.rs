//! Flushes and shutdowns that meet other operations.

use super::{add_disk, changed, flush, guest_keeps_disk, host_dies, running, take_snapshot, worker_reports};
use crate::command::Command::*;
use crate::command::tests::backups::{back_up, with_repository};
use crate::command::tests::saved_vms::{MIB, begin, settle};
use crate::command::{MigrationEvent, backed_up};
use crate::task::TaskState::{Cancelled, Failed, Running, Succeeded};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{DiskBus, MigrationMethod, ObservedPhase, Power, VmSpec};
use crate::volume::{Import, VolumePhase, VolumeSpec};
use crate::{Name, Object};

#[test]
fn a_shutdown_of_the_cluster_does_not_wait_for_a_slow_copy_or_start() {
    let move_disk = MoveVolume { name: name("root"), pool: name("fast"), expected_revision: 0 };
    for slow in [move_disk, take_snapshot(), RestartVm { name: name("a"), grace_seconds: 3600 }] {
        let mut c = running(false);
        let task = begin(&mut c, slow);
        let shutdown = begin(&mut c, ShutDownCluster { grace_seconds: 5 });
        let tasks: Vec<Name> = c.world.running_node_tasks().map(|task| task.meta.name.clone()).collect();
        for name in tasks {
            c.ok(AdvanceTask { name });
        }
        let vm = c.vm("a");
        assert!(!vm.should_run() && vm.desired == Power::On && vm.off_grace_seconds == 5, "{vm:?}");
        assert_eq!(settle(&mut c, &task).0, Cancelled);
        assert!(!c.world.tasks[&shutdown].is_over());
    }
}

#[test]
fn a_flush_waits_for_the_export_of_a_local_disk_and_then_migrates() {
    for stop_unmovable in [false, true] {
        let mut c = running(true);
        let export = begin(&mut c, ExportVm { name: name("a") });
        settle(&mut c, &export);
        let task = begin(&mut c, flush(stop_unmovable));
        let (state, message) = settle(&mut c, &task);
        assert!(state == Running && message.contains(export.as_str()), "{message}");
        assert!(c.vm("a").should_run());
        c.ok(FinishExport { task: export.clone() });
        assert_eq!(settle(&mut c, &export).0, Succeeded);
        c.ok(AdvanceTask { name: task });
        assert!(c.vm("a").migration.is_some());
    }
}

#[test]
fn a_flush_does_not_wait_for_what_may_never_end() {
    let snapshot_named_like_a_tasks = |c: &mut Cluster| {
        let snapshot = name("copy-before-update");
        c.ok(CreateVmSnapshot { vm: name("a"), snapshot, memory: false, description: String::new() });
        c.work_volumes();
    };
    let failing_deletion = |c: &mut Cluster| {
        c.ok(take_snapshot());
        c.work_volumes();
        c.ok(DeleteVmSnapshot { vm: name("a"), snapshot: name("s") });
        worker_reports(c, "root", |status| status.reason = "Permission denied".into());
    };
    let disk_that_the_guest_keeps = |c: &mut Cluster| {
        let task = add_disk(c, disk("data", MIB));
        settle(c, &task);
        c.ok(changed(c, |spec| spec.disks.truncate(1)));
        guest_keeps_disk(c);
    };
    let states: [fn(&mut Cluster); 3] =
        [snapshot_named_like_a_tasks, failing_deletion, disk_that_the_guest_keeps];
    for prepare in states {
        let mut c = running(true);
        prepare(&mut c);
        assert_eq!(c.rule(flush(false)), "drain-fits");
    }
}

#[test]
fn a_flush_knows_that_qemu_7_gets_no_scsi_disk_with_an_io_thread() {
    let mut c = running(true);
    c.set_level(crate::feature::SCSI_COPIES - 1);
    let mut vm = c.vm("a");
    vm.spec.io_thread = true;
    vm.spec.disks[0].bus = DiskBus::Scsi;
    c.put(Object::Vm(vm));
    let set_qemu = |c: &mut Cluster, node: &str, hypervisor: &str| {
        let facts = c.world.nodes[&name(node)].status.facts.clone();
        c.tells_facts(node, crate::node::NodeFacts { hypervisor: hypervisor.into(), ..facts });
    };
    set_qemu(&mut c, "hv2", "QEMU 7.2");
    set_qemu(&mut c, "hv3", "QEMU 7.2");
    let refusal = c.run(flush(false)).unwrap_err();
    assert!(refusal.rule == "drain-fits" && refusal.detail.contains("I/O thread"), "{refusal}");
    set_qemu(&mut c, "hv3", "QEMU 10.0");
    c.ok(flush(false));
    assert_eq!(c.vm("a").migration.unwrap().to, name("hv3"));
}

#[test]
fn a_migration_by_shutdown_whose_target_has_died_starts_the_vm_at_its_source() {
    let mut c = running(false);
    let method = Some(MigrationMethod::Shutdown);
    let task = begin(&mut c, MigrateVm { name: name("a"), node: Some(name("hv3")), method });
    c.unreachable("hv3");
    c.sees("a", ObservedPhase::Stopped);
    let message = "node hv3 is not reachable; it starts again where it was".to_owned();
    assert_eq!(settle(&mut c, &task), (Failed, message));
    assert!(c.vm("a").should_run() && c.vm("a").placed_on(&name("hv1")));
}

#[test]
fn a_shutdown_of_the_cluster_during_a_flush_leaves_no_vm_off() {
    let mut c = running(false);
    let snapshot = begin(&mut c, take_snapshot());
    c.ok(flush(false));
    let shutdown = begin(&mut c, ShutDownCluster { grace_seconds: 5 });
    let tasks: Vec<Name> = c.world.running_node_tasks().map(|task| task.meta.name.clone()).collect();
    for name in tasks {
        c.ok(AdvanceTask { name });
    }
    settle(&mut c, &snapshot);
    c.ok(CancelTask { name: shutdown });
    c.sees("a", ObservedPhase::Stopped);
    c.ok(Recover);
    assert!(c.vm("a").should_run() && !c.vm("a").placed_on(&name("hv1")), "{:?}", c.vm("a"));
}

#[test]
fn a_vm_that_a_shutdown_meets_during_a_flush_starts_elsewhere_or_when_its_node_is_ready() {
    for (method, recover) in [
        (MigrationMethod::Shutdown, true),
        (MigrationMethod::Shutdown, false),
        (MigrationMethod::Live, false),
    ] {
        let mut c = running(false);
        c.ok(changed(&c, |spec| {
            spec.migration_method = method;
            spec.recover = recover;
        }));
        c.ok(flush(false));
        c.ok(ShutDownCluster { grace_seconds: 5 });
        let shutdown = c.world.cluster_shutdown().unwrap().0.meta.name.clone();
        let advance_all = |c: &mut Cluster| {
            let tasks = c.world.running_node_tasks().chain(c.world.running_moves());
            let tasks: Vec<Name> = tasks.map(|task| task.meta.name.clone()).collect();
            for name in tasks {
                c.ok(AdvanceTask { name });
            }
        };
        advance_all(&mut c);
        advance_all(&mut c);
        c.sees("a", ObservedPhase::Stopped);
        c.ok(CancelTask { name: shutdown });
        c.ok(Recover);
        assert_eq!(c.vm("a").should_run(), recover, "{method:?}");
        c.ok(ReadyNode { node: name("hv1"), no_return: true });
        assert!(c.vm("a").should_run(), "{method:?}");
    }
}

#[test]
fn a_flush_does_not_wait_for_an_upload_that_has_paused() {
    let download = Import { url: "https://example.com/disk.raw".into(), ..Import::default() };
    for (import, wanted) in [(None, Running), (Some(download), Running), (Some(Import::default()), Succeeded)]
    {
        let mut c = Cluster::newest(&["hv1", "hv2"]);
        let spec = VolumeSpec { import: import.map(Box::new), ..VolumeSpec::new(name("shared"), MIB) };
        c.ok(CreateVolume { name: name("late"), spec });
        worker_reports(&mut c, "late", |status| status.reason = "waits".into());
        let node = c.world.volumes[&name("late")].status.worker.clone().unwrap();
        let task = begin(&mut c, FlushNode { node, stop_unmovable: false });
        assert_eq!(c.world.tasks[&task].state, wanted);
    }
}

#[test]
fn a_flush_does_not_wait_for_the_local_volumes_of_a_dead_host() {
    let mut c = running(true);
    let spec = VolumeSpec { node: Some(name("hv2")), ..VolumeSpec::new(name("own"), MIB) };
    c.ok(CreateVolume { name: name("spare"), spec });
    c.work_volumes();
    c.ok(DeleteVolume { name: name("spare"), expected_revision: 0 });
    let task = begin(&mut c, FlushNode { node: name("hv2"), stop_unmovable: false });
    assert_eq!(c.world.tasks[&task].state, Running);
    host_dies(&mut c, "hv2");
    c.ok(AdvanceTask { name: task.clone() });
    assert_eq!(c.world.tasks[&task].state, Succeeded);
}

#[test]
fn a_start_that_waits_for_an_upload_leaves_a_node_that_is_flushed() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    let upload = VolumeSpec { import: Some(Box::default()), ..VolumeSpec::new(name("shared"), MIB) };
    c.ok(CreateVolume { name: name("late"), spec: upload });
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks: vec![disk("late", 0)], ..spec() } });
    let start = begin(&mut c, StartVm { name: name("a"), node: Some(name("hv1")) });
    c.sees("a", ObservedPhase::Pending);
    c.ok(FlushNode { node: name("hv1"), stop_unmovable: false });
    c.sees("a", ObservedPhase::Stopped);
    c.ok(Recover);
    assert_eq!(c.map(), "hv1: | hv2: a");
    assert_eq!(c.world.tasks[&start].state, Running);
}

#[test]
fn a_flush_stops_no_vm_for_a_target_that_was_away_for_a_moment() {
    let mut c = running(false);
    c.ok(changed(&c, |spec| spec.node_limit = [name("hv1"), name("hv2")].into()));
    c.unreachable("hv2");
    let task = begin(&mut c, flush(true));
    c.now += 50_000;
    c.ok(AdvanceTask { name: task.clone() });
    assert!(c.vm("a").should_run());
    c.now += 20_000;
    c.ok(AdvanceTask { name: task });
    assert!(!c.vm("a").should_run());
    let events = c.events_of(c.vm("a").uid());
    assert!(events.iter().any(|event| event.contains("its node is being emptied")), "{events:?}");
}

#[test]
fn a_second_flush_can_allow_to_stop_vms() {
    let mut c = running(false);
    c.ok(flush(false));
    c.ok(flush(true));
    let task = c.world.running_node_tasks().next().unwrap();
    assert!(matches!(task.kind, crate::task::TaskKind::NodeFlush { stop_unmovable: true, .. }));
}

#[test]
fn the_backup_of_a_vm_that_is_off_for_a_flush_fails_if_it_starts() {
    let mut c = with_repository();
    c.running_as_made("a", "hv1");
    c.put(Object::Vm(crate::Vm { release: true, ..c.vm("a") }));
    c.sees("a", ObservedPhase::Stopped);
    let task = begin(&mut c, back_up());
    settle(&mut c, &task);
    assert_eq!(backed_up(&c.world, &c.world.tasks[&task]), Ok(()));
    c.ok(StartVm { name: name("a"), node: None });
    assert!(backed_up(&c.world, &c.world.tasks[&task]).is_err());
}

#[test]
fn a_flush_does_not_end_while_a_migration_by_shutdown_may_start_its_vm_there_again() {
    let mut c = running(false);
    c.ok(changed(&c, |spec| spec.migration_method = MigrationMethod::Shutdown));
    c.ok(flush(false));
    let task = c.world.running_node_tasks().next().unwrap().meta.name.clone();
    // As after a report whose decision takes the step of the flush first.
    let mut vm = c.vm("a");
    let seen = vm.observed.as_mut().unwrap();
    seen.phase = ObservedPhase::Stopped;
    seen.seen_intent = vm.intent;
    c.put(Object::Vm(vm));
    assert_eq!(settle(&mut c, &task).0, Running);
    c.ok(AdvanceTask { name: c.vm("a").task.unwrap() });
    assert_eq!(settle(&mut c, &task).0, Succeeded);
}

#[test]
fn no_restart_holds_a_vm_that_waits_to_be_started_by_hand() {
    let mut c = running(false);
    c.ok(changed(&c, |spec| spec.recover = false));
    host_dies(&mut c, "hv1");
    assert_eq!(c.rule(RestartVm { name: name("a"), grace_seconds: 0 }), "vm-must-run");
    c.ok(StartVm { name: name("a"), node: None });
}

/// The VM "b" waits on hv1 for its volume "late". Returns the task of its start.
fn start_before_volume(c: &mut Cluster) -> Name {
    c.ok(CreateVm { name: name("b"), spec: VmSpec { disks: vec![disk("late", MIB)], ..spec() } });
    let start = begin(c, StartVm { name: name("b"), node: Some(name("hv1")) });
    c.sees("b", ObservedPhase::Pending);
    start
}

fn fail_volume(c: &mut Cluster) {
    worker_reports(c, "late", |status| {
        status.phase = VolumePhase::Failed;
        status.reason = "the pool is full".into();
    });
}

#[test]
fn a_start_fails_with_its_volume_and_holds_up_no_flush() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    let start = start_before_volume(&mut c);
    let task = begin(&mut c, flush(false));
    fail_volume(&mut c);
    let why = "volume late could not be created: the pool is full".to_owned();
    assert_eq!(settle(&mut c, &start), (Failed, why.clone()));
    c.ok(AdvanceTask { name: task.clone() });
    let migration = c.vm("b").task.unwrap();
    c.sees("b", ObservedPhase::Stopped);
    assert_eq!(settle(&mut c, &migration), (Failed, why));
    assert_eq!(settle(&mut c, &task).0, Succeeded);
}

#[test]
fn a_start_is_refused_after_its_volume_has_failed() {
    let mut c = Cluster::newest(&["hv1"]);
    c.ok(CreateVm { name: name("b"), spec: VmSpec { disks: vec![disk("late", MIB)], ..spec() } });
    fail_volume(&mut c);
    assert_eq!(c.rule(StartVm { name: name("b"), node: None }), "volume-ready");
}

#[test]
fn a_flush_that_waits_for_another_task_estimates_no_time() {
    let mut c = running(false);
    let start = start_before_volume(&mut c);
    c.ok(flush(false));
    let task = c.world.running_node_tasks().next().unwrap().meta.name.clone();
    let target = c.vm("a").migration.unwrap().to;
    c.tells(target.as_str(), "a", MigrationEvent::Ready);
    c.tells(target.as_str(), "a", MigrationEvent::Arrived);
    c.ok(AdvanceTask { name: task.clone() });
    let message = &c.world.tasks[&task].message;
    assert!(message.starts_with("VMs still here: 1 of 2"), "{message}");
    assert!(message.contains(start.as_str()) && !message.contains("; about"), "{message}");
}
