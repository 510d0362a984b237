//! Operations that meet, where more matters than `pairs` checks: a slow or failing host, a third command, or the rights.

use super::backups::{back_up, end, with_repository};
use super::saved_vms::{MIB, begin, settle};
use crate::backup::{BackupTask, Boot, Work};
use crate::command::Command::*;
use crate::command::{
    BackupCommand, BackupOutcome, ClusterPatch, RestorePlan, RestoreTarget, RestoredDisk, RestoredVm,
    SpecPatch, VolumeReport, spec_of_clone,
};
use crate::network::Attachment;
use crate::pool::{PoolKind, PoolSpec};
use crate::task::TaskState::{Cancelled, Failed, Running, Succeeded};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Disk, DiskBus, MigrationMethod, Nic, ObservedPhase, Power, VmSpec};
use crate::volume::{RollBackPhase, VolumePhase, VolumeSpec, VolumeStatus};
use crate::world::Violation;
use crate::{Command, Name, Object};

/// The VM "a" runs on hv1, with the disk "root".
fn running(is_local: bool) -> Cluster {
    let mut c = Cluster::newest(&["hv1", "hv2", "hv3"]);
    if is_local {
        let spec = PoolSpec { kind: PoolKind::LocalDirectory, path: "/srv/own".into(), nodes: [].into() };
        c.ok(CreatePool { name: name("own"), spec });
    }
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks: vec![disk("root", MIB)], ..spec() } });
    c.work_volumes();
    c.running_as_made("a", "hv1");
    c
}

fn changed(c: &Cluster, change: impl FnOnce(&mut VmSpec)) -> Command {
    let mut spec = c.vm("a").spec;
    change(&mut spec);
    let patch = Box::new(SpecPatch { spec: Some(spec), ..SpecPatch::default() });
    UpdateVm { name: name("a"), patch, expected_revision: 0 }
}

fn add_disk(c: &mut Cluster, disk: Disk) -> Name {
    let command = changed(c, |spec| spec.disks.push(disk));
    begin(c, command)
}

fn worker_reports(c: &mut Cluster, volume: &str, change: impl FnOnce(&mut VolumeStatus)) {
    let old = c.world.volumes[&name(volume)].clone();
    let mut status = old.status.clone();
    change(&mut status);
    let volumes = vec![VolumeReport { name: name(volume), uid: old.meta.uid, status, deleted: false }];
    let node = old.status.worker.clone().unwrap();
    c.ok(Report { node, session: 1, vms: vec![], volumes, facts: None });
}

fn take_snapshot() -> Command {
    CreateVmSnapshot { vm: name("a"), snapshot: name("s"), memory: false, description: String::new() }
}

/// Returns the task when the worker has the request.
fn begin_rollback(c: &mut Cluster) -> Name {
    c.ok(take_snapshot());
    c.work_volumes();
    let task = begin(c, RollBackAndStartVm { vm: name("a"), snapshot: name("s") });
    c.sees("a", ObservedPhase::Stopped);
    c.ok(AdvanceTask { name: task.clone() });
    task
}

fn flush(stop_unmovable: bool) -> Command {
    FlushNode { node: name("hv1"), stop_unmovable }
}

fn host_dies(c: &mut Cluster, node: &str) {
    c.unreachable(node);
    c.ok(FenceNode { name: name(node), confirmed_off: true, force: false });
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
fn a_volume_that_a_vm_has_is_not_deleted_by_a_cancellation() {
    let mut c = running(false);
    let task =
        begin(&mut c, CreateVolume { name: name("extra"), spec: VolumeSpec::new(name("shared"), MIB) });
    let plug = add_disk(&mut c, disk("extra", 0));
    assert_eq!(c.rule(CancelTask { name: task.clone() }), "volume-unused");
    c.ok(CancelTask { name: plug });
    assert_eq!(c.vm("a").spec.disks.len(), 1);
    assert_eq!(c.world.tasks[&task].state, Running, "the volume is not the hot-plug's");
    c.ok(CancelTask { name: task.clone() });
    assert_eq!(settle(&mut c, &task).0, Cancelled);
}

#[test]
fn a_vm_with_a_disk_that_an_earlier_release_has_deleted_is_found_and_not_backed_up() {
    let mut c = with_repository();
    c.world.delete(&Object::Volume(crate::Volume::clone(&c.world.volumes[&name("data")])).key());
    assert_eq!(c.world.check(), [Violation::DiskMissing { vm: name("a"), volume: name("data") }]);
    assert_eq!(c.rule(back_up()), "must-exist");
    c.ok(changed(&c, |spec| drop(spec.disks.pop())));
    assert_eq!(c.world.check(), []);
}

#[test]
fn a_node_gets_a_hot_plugged_disk_only_when_its_volume_is_ready() {
    let mut c = running(false);
    let assigned = |c: &Cluster| c.world.as_assigned(&c.world.vms[&name("a")]);
    add_disk(&mut c, disk("extra", MIB));
    let pending = c.vm("a");
    assert_eq!((pending.spec.disks.len(), assigned(&c).spec.disks.len()), (2, 1));
    c.work_volumes();
    assert_eq!(assigned(&c).spec.disks.len(), 2);
    assert!(c.vm("a").intent > pending.intent, "only a changed VM is sent again");
}

#[test]
fn a_hot_plug_that_does_not_end_well_leaves_the_vm_as_it_was() {
    for is_fenced in [false, true] {
        let mut c = running(false);
        let before = c.vm("a").spec;
        let task = add_disk(&mut c, disk("extra", MIB));
        if is_fenced {
            host_dies(&mut c, "hv1");
            c.ok(AssignVolumeWorker { name: name("extra") });
        } else {
            worker_reports(&mut c, "extra", |status| {
                status.phase = VolumePhase::Failed;
                status.reason = "File too large".into();
            });
            assert!(c.world.tasks[&task].message.ends_with("could not be created: File too large"));
        }
        assert_eq!(settle(&mut c, &task).0, if is_fenced { Cancelled } else { Failed });
        assert_eq!((c.vm("a").spec, c.world.volumes.len()), (before, 1));
    }
}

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
fn a_resize_that_keeps_failing_does_not_hold_its_vm_on_the_host() {
    let mut c = running(false);
    c.ok(ResizeVolume { name: name("root"), size_bytes: 2 * MIB, expected_revision: 0 });
    let migrate = || MigrateVm { name: name("a"), node: None, method: None };
    assert_eq!(c.rule(migrate()), "vm-busy");
    worker_reports(&mut c, "root", |status| status.reason = "File too large".into());
    c.ok(migrate());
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
fn a_cancellation_starts_no_vm_that_was_off() {
    let mut c = running(false);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    c.unreachable("hv1");
    let disable = DisableVm { name: name("a"), grace_seconds: 0, force: false };
    let task = begin(&mut c, disable.clone());
    assert_eq!(c.world.tasks[&task].state, Succeeded, "its node has nothing to do");

    let mut c = running(false);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let start = begin(&mut c, StartVm { name: name("a"), node: None });
    c.ok(CancelTask { name: start });
    let task = begin(&mut c, disable);
    c.ok(CancelTask { name: task });
    assert_eq!(c.vm("a").desired, Power::Off);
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
    while super::pairs::hosts::act(&mut c) {}
    let states: Vec<_> = tasks.iter().map(|task| c.world.tasks[task].state).collect();
    assert_eq!(states, [[Succeeded; 9].as_slice(), &[Cancelled]].concat());
    assert_eq!((c.world.vms.len(), c.world.volumes[&name("root")].status.snapshots.len()), (10, 0));
}

fn restore(vm: &RestoredVm, boot: Boot) -> Command {
    let is_overlay = boot != Boot::No;
    let restored = |(index, disk): (usize, &Disk)| RestoredDisk {
        index,
        volume: disk.volume.clone(),
        pool: name("shared"),
        size_bytes: MIB,
        is_overlay,
    };
    let plan = RestorePlan {
        repository: name("vault"),
        backup: "cd".into(),
        admin_only: false,
        name: name("a"),
        target: RestoreTarget::InPlace(vm.clone()),
        disks: vm.spec.disks.iter().enumerate().map(restored).collect(),
        boot,
        course: Default::default(),
    };
    BackupCommand::Restore(Box::new(plan)).into()
}

#[test]
fn an_attached_volume_is_still_only_attached_after_a_restore() {
    for boot in [Boot::No, Boot::Instant] {
        let mut c = with_repository();
        c.ok(CreateVolume { name: name("records"), spec: VolumeSpec::new(name("shared"), MIB) });
        c.work_volumes();
        c.ok(changed(&c, |spec| spec.disks.push(disk("records", 0))));
        let saved = RestoredVm { spec: c.vm("a").spec, machine_type: String::new() };
        let task = begin(&mut c, restore(&saved, boot));
        settle(&mut c, &task);
        c.ok(BackupCommand::Replace { task: task.clone(), vm: Box::new(saved) }.into());
        let restored = c.world.tasks[&task].clone();
        assert!(matches!(restored.kind.backup(), Some(BackupTask { work: Work::Restore { .. }, .. })));
        assert_eq!(restored.stage, Work::FIRMWARE_STAGE, "{}", restored.message);
        let goes = ["root", "records"].map(|volume| c.world.volumes[&name(volume)].goes_with(&c.vm("a")));
        assert_eq!(goes, [true, false]);
    }
}

fn host_nic() -> Nic {
    Nic { mac: "52:54:00:0d:00:01".parse().ok(), ..Nic::new(Attachment::Bridge("vmbr0".into())) }
}

pub(super) fn strict_roles() -> Command {
    UpdateCluster {
        patch: ClusterPatch { strict_roles: Some(true), ..ClusterPatch::default() },
        expected_revision: 0,
    }
}

#[test]
fn an_operators_restore_brings_back_no_nic_on_a_bridge_of_the_hosts() {
    let mut c = with_repository();
    let saved =
        RestoredVm { spec: VmSpec { nics: vec![host_nic()], ..c.vm("a").spec }, machine_type: String::new() };
    let mut later = c.clone();
    c.ok(strict_roles());
    assert_eq!(c.decide_by("operator/otto", restore(&saved, Boot::No)).unwrap_err().rule, "strict-roles");

    later.now += 1;
    later.ok_by("operator/otto", restore(&saved, Boot::No));
    let task = later.last_task().meta.name;
    settle(&mut later, &task);
    later.ok(strict_roles());
    later.ok_by("pvc", BackupCommand::Replace { task: task.clone(), vm: Box::new(saved) }.into());
    assert_eq!((settle(&mut later, &task).0, later.vm("a").spec.nics), (Failed, Vec::new()));
}

#[test]
fn an_operators_rollback_brings_back_no_nic_that_an_admin_removes_meanwhile() {
    let mut c = running(false);
    c.ok(strict_roles());
    c.ok(changed(&c, |spec| spec.nics.push(host_nic())));
    c.ok(take_snapshot());
    c.work_volumes();
    let roll_back = RollBackAndStartVm { vm: name("a"), snapshot: name("s") };
    c.now += 1;
    c.ok_by("operator/otto", roll_back.clone());
    let task = c.last_task().meta.name;
    c.ok(changed(&c, |spec| spec.nics.clear()));
    c.sees("a", ObservedPhase::Stopped);
    assert_eq!((settle(&mut c, &task).0, c.vm("a").spec.nics), (Failed, Vec::new()));
    assert_eq!(c.decide_by("operator/otto", roll_back).unwrap_err().rule, "strict-roles");
}

#[test]
fn an_operators_flush_shuts_no_admin_only_vm_down() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.ok(CreateVm { name: name("a"), spec: VmSpec { admin_only: true, ..spec() } });
    c.running_as_made("a", "hv1");
    let pin = changed(&c, |spec| spec.node_limit = [name("hv1")].into());
    let mut later = c.clone();
    c.ok(pin.clone());
    assert_eq!(c.decide_by("operator/otto", flush(true)).unwrap_err().rule, "admin-only");

    later.ok_by("operator/otto", flush(true));
    let migration = later.task_of("a");
    assert_eq!(migration.actor, "operator/otto");
    later.ok(pin);
    later.ok(CancelTask { name: migration.meta.name });
    let task = later.world.running_node_tasks().next().unwrap().meta.name.clone();
    assert_eq!(settle(&mut later, &task).0, Running);
    assert!(later.vm("a").should_run());
}

#[test]
fn the_events_of_a_vm_name_who_has_copied_or_overwritten_its_disks() {
    let mut c = with_repository();
    let uid = c.vm("a").uid();
    c.events_of(uid);
    let saved = RestoredVm { spec: c.vm("a").spec, machine_type: String::new() };
    c.now += 1;
    c.ok_by("operator/otto", restore(&saved, Boot::No));
    let task = c.last_task().meta.name;
    settle(&mut c, &task);
    c.ok_by("pvc", BackupCommand::Replace { task: task.clone(), vm: Box::new(saved) }.into());
    c.ok_by("pvc", end(&task, BackupOutcome::Done(String::new())));
    let mut events = c.events_of(uid);
    events.retain(|event| event.starts_with("disks"));
    let expected = [
        "disks: the restore from backup cd began",
        "disks: the restore from backup cd by operator/otto succeeded",
    ];
    assert_eq!(events, expected);
}

#[test]
fn no_guest_opens_an_image_that_is_being_moved() {
    let mut c = running(false);
    let image = VolumeSpec { image: true, ..VolumeSpec::new(name("shared"), MIB) };
    c.ok(CreateVolume { name: name("iso"), spec: image });
    c.work_volumes();
    let cd = Disk { cdrom: true, read_only: true, ..disk("iso", 0) };
    c.ok(CreateVm { name: name("b"), spec: VmSpec { disks: vec![cd.clone()], ..spec() } });
    c.ok(MoveVolume { name: name("iso"), pool: name("fast"), expected_revision: 0 });
    assert_eq!(c.rule(StartVm { name: name("b"), node: None }), "volume-busy");
    let hot_plug = changed(&c, |spec| spec.disks.push(Disk { cdrom: false, ..cd }));
    assert_eq!(c.rule(hot_plug), "volume-busy");
    c.work_volumes();
    c.ok(StartVm { name: name("b"), node: None });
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
fn a_rollback_that_has_no_room_to_begin_leaves_the_vm_able_to_start() {
    let mut c = running(false);
    let task = begin_rollback(&mut c);
    worker_reports(&mut c, "root", |status| {
        status.roll_back.as_mut().unwrap().phase = RollBackPhase::NotBegun;
        status.reason = "pool shared is full".into();
    });
    assert_eq!(settle(&mut c, &task), (Failed, "pool shared is full".to_owned()));
    assert_eq!(c.world.volumes[&name("root")].status.snapshots.len(), 1);
    c.ok(StartVm { name: name("a"), node: None });
}

#[test]
fn a_resize_after_a_failed_snapshot_does_not_pass_a_migration() {
    let mut c = running(false);
    c.ok(take_snapshot());
    worker_reports(&mut c, "root", |status| {
        status.snapshots.clear();
        status.reason = "the pool is full".into();
    });
    c.ok(MigrateVm { name: name("a"), node: None, method: None });
    let resize = ResizeVolume { name: name("root"), size_bytes: 2 * MIB, expected_revision: 0 };
    assert_eq!(c.rule(resize), "vm-busy");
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
fn a_flush_does_not_wait_for_an_upload_that_has_paused() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.ok(CreateVolume { name: name("late"), spec: VolumeSpec::new(name("shared"), MIB) });
    let node = c.world.volumes[&name("late")].status.worker.clone().unwrap();
    let task = begin(&mut c, FlushNode { node, stop_unmovable: false });
    assert_eq!(c.world.tasks[&task].message, "it is still working on volume/late");
    worker_reports(&mut c, "late", |status| status.reason = crate::volume::AWAITS_UPLOAD.into());
    c.ok(AdvanceTask { name: task.clone() });
    assert_eq!(c.world.tasks[&task].state, Succeeded);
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
fn no_vm_starts_between_the_copy_of_its_disk_and_the_exchange() {
    let mut c = running(false);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let task = begin(&mut c, MoveVolume { name: name("root"), pool: name("fast"), expected_revision: 0 });
    // As after a report that was too large to take the task's next step too.
    let mut copy =
        c.world.volumes_of_task(&task).find(|copy| copy.meta.name != name("root")).unwrap().as_ref().clone();
    copy.status.phase = VolumePhase::Ready;
    c.put(Object::Volume(copy));
    assert_eq!(c.rule(StartVm { name: name("a"), node: None }), "disk-not-copied");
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
