//! No VM is shut down as unmovable for a cause that passes.

use super::{add_disk, changed, flush, guest_keeps_disk, running, take_snapshot, worker_reports};
use crate::Name;
use crate::backup::{Boot, TestCriteria, TestRun};
use crate::command::Command::{self, *};
use crate::command::tests::backups::add_repository;
use crate::command::tests::pairs::hosts;
use crate::command::tests::saved_vms::{MIB, begin, settle};
use crate::command::{BackupCommand, RestorePlan, RestoreTarget, RestoredVm};
use crate::task::TaskState::{Cancelled, Running};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{ObservedPhase, VmSpec};
use crate::volume::VolumeSpec;

/// A node has room for one such VM.
const LARGE_MIB: u64 = 2048;

fn host_shuts_down() -> Command {
    LeaveNode { node: name("hv1"), session: 1, within_seconds: 900 }
}

fn empty_node(c: &mut Cluster, command: Command) -> Name {
    c.ok(command);
    c.world.running_node_tasks().next().expect("it waits").meta.name.clone()
}

fn assert_migrates_live(c: &mut Cluster, vm: &str) {
    let boot = c.vm(vm).boot_generation;
    while hosts::act(c) {
        assert!(c.vm(vm).should_run());
    }
    assert!(!c.vm(vm).placed_on(&name("hv1")) && c.vm(vm).boot_generation == boot, "{:?}", c.vm(vm));
}

fn without_data_disk() -> Cluster {
    let mut c = running(true);
    let task = add_disk(&mut c, disk("data", MIB));
    settle(&mut c, &task);
    c.ok(changed(&c, |spec| spec.disks.truncate(1)));
    c
}

#[test]
fn a_vm_migrates_when_its_guest_has_released_a_local_disk() {
    for command in [flush(false), flush(true), host_shuts_down()] {
        let mut c = without_data_disk();
        c.ok(command);
        assert_migrates_live(&mut c, "a");
    }
}

#[test]
fn a_guest_that_keeps_a_disk_and_work_that_fails_get_a_minute() {
    let mut keeps = without_data_disk();
    guest_keeps_disk(&mut keeps);
    let mut fails = running(true);
    fails.ok(ResizeVolume { name: name("root"), size_bytes: 2 * MIB, expected_revision: 0 });
    worker_reports(&mut fails, "root", |status| status.reason = "the pool is not mounted".into());
    for mut c in [keeps, fails] {
        let task = empty_node(&mut c, flush(true));
        for (passed, runs) in [(50_000, true), (20_000, false)] {
            c.now += passed;
            c.ok(AdvanceTask { name: task.clone() });
            assert_eq!(c.vm("a").should_run(), runs);
        }
    }
}

#[test]
fn a_hosts_shutdown_cancels_the_snapshot_of_a_local_disk_and_migrates() {
    let of_volume =
        CreateVolumeSnapshot { volume: name("root"), snapshot: name("s"), description: String::new() };
    for snapshot in [take_snapshot(), of_volume] {
        let mut c = running(true);
        let task = begin(&mut c, snapshot);
        c.ok(host_shuts_down());
        assert_migrates_live(&mut c, "a");
        assert_eq!(c.world.tasks[&task].state, Cancelled);
    }
}

#[test]
fn a_flush_waits_for_a_hot_plug_whose_upload_has_paused_and_a_hosts_shutdown_cancels_it() {
    let mut c = running(true);
    let upload = VolumeSpec {
        import: Some(Box::default()),
        node: Some(name("hv1")),
        ..VolumeSpec::new(name("own"), MIB)
    };
    c.ok(CreateVolume { name: name("late"), spec: upload });
    let plug = add_disk(&mut c, disk("late", 0));
    worker_reports(&mut c, "late", |status| status.reason = "it waits for its upload".into());
    let task = empty_node(&mut c, flush(true));
    c.now += 600_000;
    c.ok(AdvanceTask { name: task.clone() });
    assert!(c.vm("a").should_run() && c.world.tasks[&task].state == Running);
    c.ok(host_shuts_down());
    assert_migrates_live(&mut c, "a");
    assert_eq!(c.world.tasks[&plug].state, Cancelled);
}

/// "large" runs on hv1, and only hv2 may take it.
fn with_large_vm() -> Cluster {
    let mut c = running(false);
    add_repository(&mut c);
    let node_limit = [name("hv1"), name("hv2")].into();
    c.ok(CreateVm { name: name("large"), spec: VmSpec { memory_mib: LARGE_MIB, node_limit, ..spec() } });
    c.running_as_made("large", "hv1");
    c
}

fn large_on_hv2() -> VmSpec {
    VmSpec { memory_mib: LARGE_MIB, node_limit: [name("hv2")].into(), ..spec() }
}

fn begin_restore_test(c: &mut Cluster) -> Name {
    let run = TestRun { of: c.vm("large").uid(), criteria: TestCriteria::default(), verdict: None };
    let vm = RestoredVm { spec: large_on_hv2(), machine_type: String::new() };
    let plan = RestorePlan {
        repository: name("vault"),
        backup: "cd".into(),
        admin_only: false,
        name: name("test"),
        target: RestoreTarget::NewVm(vm, None),
        disks: Vec::new(),
        matched: None,
        boot: Boot::Test(Box::new(run)),
        course: Default::default(),
    };
    let task = begin(c, BackupCommand::Restore(Box::new(plan)).into());
    while !c.vm("test").has_guest() {
        assert!(hosts::act(c));
    }
    task
}

#[test]
fn a_flush_waits_for_the_memory_of_a_restore_test() {
    for stop_unmovable in [false, true] {
        let mut c = with_large_vm();
        let test = begin_restore_test(&mut c);
        c.ok(flush(stop_unmovable));
        assert!(!c.world.tasks[&test].cancel_requested);
        assert_migrates_live(&mut c, "large");
    }
}

#[test]
fn a_hosts_shutdown_cancels_a_restore_test_that_has_the_only_room() {
    let mut c = with_large_vm();
    let test = begin_restore_test(&mut c);
    c.ok(host_shuts_down());
    assert!(c.world.tasks[&test].cancel_requested);
    assert_migrates_live(&mut c, "large");
}

#[test]
fn a_flush_waits_for_the_memory_of_a_vm_that_shuts_down() {
    let mut c = with_large_vm();
    c.ok(CreateVm { name: name("other"), spec: large_on_hv2() });
    c.running_as_made("other", "hv2");
    assert_eq!(c.rule(flush(false)), "drain-fits");
    c.ok(ShutdownVm { name: name("other"), grace_seconds: 0 });
    c.sees("other", ObservedPhase::ShuttingDown);
    c.ok(flush(true));
    assert_migrates_live(&mut c, "large");
}
