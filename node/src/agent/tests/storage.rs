//! Storage that is not available, locked or full, and guests that are paused because of it.

use pvc_model::command::Command::*;
use pvc_model::disk_move::DiskMovePhase;
use pvc_model::feature::OURS;
use pvc_model::hang::Remedy;
use pvc_model::phase::VmPhase;
use pvc_model::task::TaskState;
use pvc_model::vm::{Disk, DiskBus, VmSpec};

use super::{Lab, name, spec};
use crate::hypervisor::GuestState;
use crate::storage::fake::{FakeStorage, PoolFaults};

fn with_disk() -> VmSpec {
    let disk = Disk {
        volume: name("a-root"),
        bus: DiskBus::Virtio,
        read_only: false,
        create_bytes: 1 << 30,
        pool: Some(name("shared")),
        image: None,
        image_snapshot: None,
        cdrom: false,
        limits: Default::default(),
        cache: Default::default(),
        serial: Default::default(),
        pci_address: None,
        drive_address: None,
    };
    VmSpec { disks: vec![disk], ..spec() }
}

pub(super) async fn lab(nodes: &[&str]) -> Lab {
    let lab = Lab::of(nodes).await;
    lab.ok(CreateVm { name: name("a"), spec: with_disk() });
    lab.pass(3.0).await;
    lab
}

/// Longer than all attempts together, after which a failing start is given up.
const LONG: f64 = 120.0;

#[tokio::test(start_paused = true)]
async fn what_its_disks_lack_is_waited_for_and_no_failed_try() {
    let fault = |unusable: Option<&str>, hidden, locked| PoolFaults {
        unusable: unusable.map(str::to_owned),
        hidden,
        locked,
        ..PoolFaults::default()
    };
    let faults = [
        (fault(Some("it is not mounted"), false, false), "pool shared can't be used: it is not mounted"),
        (fault(None, true, false), "the node does not find volume a-root in pool shared"),
        (fault(None, false, true), "volume a-root is locked by another host"),
        (
            PoolFaults { read_only: true, ..PoolFaults::default() },
            "storage pool shared can't be used: its file system is read-only",
        ),
    ];
    for (fault, reason) in faults {
        let lab = lab(&["hv1"]).await;
        lab.ok(StartVm { name: name("a"), node: None });
        lab.pool.faults(|f| *f = fault);
        lab.pass(LONG).await;
        assert_eq!(lab.phase("a"), VmPhase::Pending, "{reason}");
        assert!(lab.reason("a").starts_with(reason), "{}", lab.reason("a"));
        lab.assert_task(TaskState::Running);
        let told = lab.leader.world().nodes[&name("hv1")].status.facts.storage.stalled.clone();
        assert!(told[&lab.vm("a").uid()].starts_with(reason), "a fault is made of it: {told:?}");
        lab.pool.faults(|f| *f = PoolFaults::default());
        lab.pass(5.0).await;
        assert_eq!((lab.phase("a"), lab.boots("a")), (VmPhase::Running, 1), "{reason}");
        assert_eq!(lab.vm("a").current_observation().map(|seen| seen.restarts), Some(0));
        assert!(lab.leader.world().nodes[&name("hv1")].status.facts.storage.stalled.is_empty());
    }
}

/// The lock of a dead host may appear between the agent's check and the start. Then only the hypervisor sees it.
#[tokio::test(start_paused = true)]
async fn a_start_refused_for_a_lock_is_no_failed_try() {
    let lab = lab(&["hv1"]).await;
    lab.hosts.faults(&name("hv1"), |f| {
        f.fail_starts = 1;
        f.delay = std::time::Duration::from_millis(500);
    });
    lab.ok(StartVm { name: name("a"), node: None });
    while lab.phase("a") != VmPhase::Starting {
        lab.pass(0.05).await;
    }
    // The disks have been checked, and the hypervisor is starting the guest.
    lab.pool.faults(|f| f.locked = true);
    lab.pass(LONG).await;
    assert_eq!(lab.phase("a"), VmPhase::Pending);
    lab.pool.faults(|f| f.locked = false);
    lab.pass(5.0).await;
    assert_eq!(lab.phase("a"), VmPhase::Running);
    assert_eq!(lab.vm("a").current_observation().map(|seen| seen.restarts), Some(0));
}

#[tokio::test(start_paused = true)]
async fn a_wait_costs_no_entries() {
    let lab = lab(&["hv1"]).await;
    lab.pool.faults(|f| f.hidden = true);
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(20.0).await;
    let before = lab.leader.world().revision;
    lab.pass(LONG).await;
    assert_eq!(lab.leader.world().revision, before);
}

#[tokio::test(start_paused = true)]
async fn a_guest_stopped_by_a_full_pool_goes_on_when_there_is_room() {
    let lab = lab(&["hv1"]).await;
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(3.0).await;
    let uid = lab.vm("a").uid();
    let state = |lab: &Lab| lab.hosts.guests_on(&name("hv1"))[0].state;
    lab.pool.faults(|f| f.full = true);
    lab.hosts.stand(uid, GuestState::DiskError);
    lab.pass(LONG).await;
    assert_eq!((lab.phase("a"), state(&lab)), (VmPhase::Running, GuestState::DiskError));
    assert!(lab.reason("a").contains("one of its disks can't be read or written"), "{}", lab.reason("a"));
    assert!(lab.leader.world().nodes[&name("hv1")].status.facts.storage.stalled.contains_key(&uid));
    lab.pool.faults(|f| f.full = false);
    lab.pass(10.0).await;
    assert_eq!((lab.reason("a").as_str(), state(&lab), lab.boots("a")), ("", GuestState::Running, 1));
}

#[tokio::test(start_paused = true)]
async fn a_guest_stopped_by_a_full_pool_also_goes_on_after_a_migration() {
    let lab = lab(&["hv1", "hv2"]).await;
    lab.ok(RaiseLevel { leader: OURS });
    lab.ok(StartVm { name: name("a"), node: Some(name("hv1")) });
    lab.pass(3.0).await;
    lab.pool.faults(|faults| faults.full = true);
    lab.hosts.stand(lab.vm("a").uid(), GuestState::DiskError);
    lab.pass(3.0).await;
    lab.ok(MigrateVm { name: name("a"), node: Some(name("hv2")), method: None });
    lab.pass(LONG).await;
    let state = || lab.hosts.guests_on(&name("hv2"))[0].state;
    assert_eq!(state(), GuestState::Paused);
    assert!(lab.reason("a").contains("resumes automatically"), "{}", lab.reason("a"));
    lab.pool.faults(|faults| faults.full = false);
    lab.pass(10.0).await;
    assert_eq!((lab.reason("a").as_str(), state(), lab.boots("a")), ("", GuestState::Running, 1));
}

/// QEMU counts the request that paused the guest as failed, if the disk is SCSI.
#[tokio::test(start_paused = true)]
async fn a_full_pool_blocks_no_guest_with_a_scsi_disk() {
    let lab = lab(&["hv1"]).await;
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(3.0).await;
    let uid = lab.vm("a").uid();
    let storage = || lab.leader.world().nodes[&name("hv1")].status.facts.storage.clone();
    lab.pool.faults(|faults| faults.full = true);
    lab.hosts.stand(uid, GuestState::DiskError);
    lab.hosts.faults(&name("hv1"), |faults| faults.failing_writes.extend([uid]));
    lab.pass(LONG).await;
    assert!(storage().blocked.is_empty());
    lab.hosts.faults(&name("hv1"), |faults| faults.failing_writes.clear());
    lab.pool.faults(|faults| faults.full = false);
    lab.pass(LONG).await;
    assert_eq!((lab.phase("a"), lab.boots("a")), (VmPhase::Running, 1));
    assert!(storage().stalled.is_empty(), "{:?}", storage().stalled);
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_sleeps_is_woken_by_a_start_and_by_nothing_else() {
    let lab = lab(&["hv1"]).await;
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(3.0).await;
    let uid = lab.vm("a").uid();
    for asleep in [GuestState::Asleep, GuestState::Paused] {
        lab.hosts.stand(uid, asleep);
        lab.pass(LONG).await;
        assert_eq!(lab.hosts.guests_on(&name("hv1"))[0].state, asleep);
        assert!(lab.reason("a").contains("`pvc vm start`"), "{}", lab.reason("a"));
        lab.ok(StartVm { name: name("a"), node: None });
        lab.pass(2.0).await;
        lab.assert_task(TaskState::Succeeded);
        assert_eq!(lab.hosts.guests_on(&name("hv1"))[0].state, GuestState::Running);
        assert_eq!((lab.reason("a").as_str(), lab.boots("a")), ("", 1));
        lab.pass(10.0).await;
    }
}

/// A lab at the newest feature level, whose guest somebody has paused a second ago.
async fn just_paused() -> Lab {
    let lab = lab(&["hv1"]).await;
    lab.ok(RaiseLevel { leader: OURS });
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(3.0).await;
    lab.hosts.stand(lab.vm("a").uid(), GuestState::Paused);
    lab.pass(1.0).await;
    lab
}

#[tokio::test(start_paused = true)]
async fn a_start_resumes_a_guest_as_soon_as_its_pause_is_shown() {
    let lab = just_paused().await;
    lab.ok(StartVm { name: name("a"), node: None });
    lab.assert_task(TaskState::Running);
    lab.pass(2.0).await;
    lab.assert_task(TaskState::Succeeded);
    assert_eq!(lab.hosts.guests_on(&name("hv1"))[0].state, GuestState::Running);

    lab.hosts.stand(lab.vm("a").uid(), GuestState::Paused);
    lab.pass(10.0).await;
    assert_eq!(
        lab.hosts.guests_on(&name("hv1"))[0].state,
        GuestState::Paused,
        "that start was not for this pause"
    );
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_shutdown_does_not_resume_a_paused_guest() {
    let lab = just_paused().await;
    lab.hosts.faults(&name("hv1"), |faults| faults.deaf_guests = true);
    lab.ok(ShutdownVm { name: name("a"), grace_seconds: 60 });
    lab.pass(1.0).await;
    lab.ok(CancelTask { name: lab.task().meta.name });
    lab.pass(10.0).await;
    lab.assert_task(TaskState::Cancelled);
    assert_eq!(lab.hosts.guests_on(&name("hv1"))[0].state, GuestState::Paused);
}

/// VM a runs on hv1, which also has the empty pool fast, of 10 GiB.
pub(super) async fn lab_with_second_pool() -> Lab {
    let mut lab = lab(&["hv1"]).await;
    lab.fast_pool = Some(FakeStorage::new(name("fast"), 10 << 30).into());
    lab.kill_agent(0);
    lab.boot_agent(0);
    lab.pass(3.0).await;
    lab.ok(RaiseLevel { leader: OURS });
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(3.0).await;
    lab
}

#[tokio::test(start_paused = true)]
async fn a_qemu_that_freezes_while_its_disk_moves_is_restarted() {
    let lab = lab_with_second_pool().await;
    let uid = lab.vm("a").uid();
    lab.hosts.faults(&name("hv1"), |faults| faults.frozen_guests.extend([uid]));
    lab.ok(MoveVolume { name: name("a-root"), pool: name("fast"), expected_revision: 0 });
    lab.pass(20.0).await;
    assert_eq!(lab.phase("a"), VmPhase::Blocked);
    assert_eq!(lab.vm("a").disk_move.map(|disk_move| disk_move.phase), Some(DiskMovePhase::Copying));
    lab.ok(RecoverBlocked { node: name("hv1"), remedy: Remedy::Restart, vms: [uid].into() });
    lab.pass(5.0).await;
    lab.ok(Recover);
    lab.pass(5.0).await;
    assert_eq!((lab.phase("a"), lab.boots("a")), (VmPhase::Running, 2));
}

#[tokio::test(start_paused = true)]
async fn a_new_daemon_knows_of_failed_writes() {
    let mut lab = lab(&["hv1"]).await;
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(3.0).await;
    let uid = lab.vm("a").uid();
    for (failing, phase) in [(vec![uid], VmPhase::Blocked), (vec![], VmPhase::Running)] {
        lab.hosts.faults(&name("hv1"), |faults| faults.failing_writes = failing.into_iter().collect());
        lab.pass(25.0).await;
        lab.kill_agent(0);
        lab.hosts.faults(&name("hv1"), |faults| faults.delay = std::time::Duration::from_millis(200));
        lab.boot_agent(0);
        for _ in 0..500 {
            let stalled = lab.leader.world().nodes[&name("hv1")].status.facts.storage.stalled.clone();
            assert!(stalled[&uid].contains("I/O errors"));
            assert_eq!(lab.phase("a"), phase);
            lab.pass(0.05).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_daemon_tells_missed_errors_from_those_of_an_earlier_pause() {
    let mut lab = lab(&["hv1"]).await;
    lab.ok(RaiseLevel { leader: OURS });
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(3.0).await;
    let uid = lab.vm("a").uid();
    lab.pool.faults(|faults| faults.full = true);
    lab.hosts.stand(uid, GuestState::DiskError);
    lab.hosts.faults(&name("hv1"), |faults| faults.failing_writes.extend([uid]));
    lab.pass(LONG).await;
    lab.hosts.faults(&name("hv1"), |faults| faults.failing_writes.clear());
    lab.pool.faults(|faults| faults.full = false);
    lab.pass(LONG).await;
    for has_failed in [false, true] {
        lab.kill_agent(0);
        if has_failed {
            lab.hosts.fail_a_write(uid);
        }
        lab.boot_agent(0);
        lab.pass(25.0).await;
        let stalled = lab.leader.world().nodes[&name("hv1")].status.facts.storage.stalled.clone();
        assert_eq!(stalled.get(&uid).map(|why| why.contains("I/O errors")), has_failed.then_some(true));
        assert_eq!((lab.phase("a"), lab.boots("a")), (VmPhase::Running, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn failed_writes_block_no_guest_that_can_no_longer_be_checked() {
    let lab = lab(&["hv1"]).await;
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(3.0).await;
    let uid = lab.vm("a").uid();
    lab.hosts.faults(&name("hv1"), |faults| faults.failing_writes.extend([uid]));
    for (unreachable, phase) in
        [(false, VmPhase::Blocked), (true, VmPhase::Running), (false, VmPhase::Blocked)]
    {
        lab.hosts.faults(&name("hv1"), |faults| faults.unreachable = unreachable);
        lab.pass(25.0).await;
        assert_eq!(lab.phase("a"), phase);
    }
}
