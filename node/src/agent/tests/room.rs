//! Copies that QEMU makes into a pool with little room.

use std::sync::Arc;
use std::time::Duration;

use pvc_model::command::Command::*;
use pvc_model::disk_move::DiskMovePhase;
use pvc_model::task::TaskState;

use super::{Lab, name};
use crate::hypervisor::GuestState;
use crate::storage::fake::FakeStorage;

const MIB: u64 = 1 << 20;

/// VM a runs, and its disk holds 600 MiB. Beside a blank copy, pool fast has 9 GiB free, of which 512 MiB must stay free.
async fn lab() -> (Lab, Arc<FakeStorage>) {
    let lab = super::storage::lab_with_second_pool().await;
    let fast = lab.fast_pool.clone().expect("it has one");
    lab.pool.faults(|faults| faults.data_bytes = 600 * MIB);
    (lab, fast)
}

fn stay_in(lab: &Lab, phase: Option<DiskMovePhase>) {
    lab.hosts.faults(&name("hv1"), |faults| faults.mirrors_stay_in = phase);
}

async fn move_until(lab: &Lab, phase: Option<DiskMovePhase>) {
    stay_in(lab, phase);
    lab.ok(MoveVolume { name: name("a-root"), pool: name("fast"), expected_revision: 0 });
    lab.pass(15.0).await;
    assert_eq!(lab.vm("a").disk_move.map(|disk_move| disk_move.phase), phase);
}

fn assert_given_up(lab: &Lab, fast: &FakeStorage, words: &str) {
    lab.assert_task(TaskState::Failed);
    let message = lab.task().message;
    assert!(message.starts_with("pool fast is too full for it") && message.contains(words), "{message}");
    assert!(fast.volumes().is_empty());
    assert_eq!((lab.hosts.guests_on(&name("hv1"))[0].state, lab.boots("a")), (GuestState::Running, 1));
}

#[tokio::test(start_paused = true)]
async fn a_guest_whose_copy_hangs_is_stalled_and_not_blocked() {
    let (lab, fast) = lab().await;
    move_until(&lab, Some(DiskMovePhase::Copying)).await;
    let storage = || lab.leader.world().nodes[&name("hv1")].status.facts.storage.clone();
    fast.faults(|faults| {
        faults.check_timeout = Some(Duration::from_secs(10));
        faults.unusable = Some("it has not answered for 10 s".to_owned());
    });
    lab.pass(60.0).await;
    assert!(storage().stalled[&lab.vm("a").uid()].contains("move of its disk"));
    assert!(storage().blocked.is_empty());
    // QEMU waits for the copy. To end it would make libvirt wait too.
    lab.hosts.faults(&name("hv1"), |faults| faults.frozen_guests.extend([lab.vm("a").uid()]));
    lab.pass(60.0).await;
    assert!(storage().blocked.is_empty());
    lab.ok(StopVm { name: name("a") });
    lab.pass(30.0).await;
    assert_eq!(lab.writer("a"), "hv1");

    fast.faults(|faults| {
        faults.check_timeout = None;
        faults.unusable = None;
    });
    lab.pass(30.0).await;
    assert!(storage().stalled.is_empty());
    assert_eq!(lab.writer("a"), "");
}

#[tokio::test(start_paused = true)]
async fn a_disk_whose_data_does_not_fit_is_not_moved() {
    let (lab, fast) = lab().await;
    fast.faults(|faults| faults.taken_bytes = 8192 * MIB);
    move_until(&lab, None).await;
    assert_given_up(&lab, &fast, "1024 MiB are free, and 512 MiB must stay free; the copy needs 600 MiB");

    // Its size does not count.
    lab.pool.faults(|faults| faults.data_bytes = 500 * MIB);
    move_until(&lab, None).await;
    lab.assert_task(TaskState::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_a_full_pool_has_paused_goes_on_while_its_disk_moves() {
    let (lab, _) = lab().await;
    move_until(&lab, Some(DiskMovePhase::Copying)).await;
    let state = || lab.hosts.guests_on(&name("hv1"))[0].state;
    lab.pool.faults(|faults| faults.full = true);
    lab.hosts.stand(lab.vm("a").uid(), GuestState::DiskError);
    lab.pass(20.0).await;
    assert!(
        state() == GuestState::DiskError && lab.reason("a").contains("it is paused"),
        "{}",
        lab.reason("a")
    );
    lab.pool.faults(|faults| faults.full = false);
    lab.pass(10.0).await;
    assert_eq!((state(), lab.reason("a").as_str()), (GuestState::Running, ""));
    lab.assert_task(TaskState::Running);
}

#[tokio::test(start_paused = true)]
async fn a_move_ends_before_others_have_filled_the_pool_with_it() {
    let (lab, fast) = lab().await;
    move_until(&lab, Some(DiskMovePhase::Copying)).await;
    // It stops above the reserve.
    for _ in 0..17 {
        fast.faults(|faults| faults.taken_bytes += 500 * MIB);
        lab.pass(1.0).await;
    }
    lab.pass(5.0).await;
    assert_given_up(&lab, &fast, "filling up");
}

#[tokio::test(start_paused = true)]
async fn a_new_daemon_counts_only_what_is_still_to_be_copied() {
    let (mut lab, fast) = lab().await;
    move_until(&lab, Some(DiskMovePhase::Copying)).await;
    lab.kill_agent(0);
    fast.faults(|faults| (faults.taken_bytes, faults.data_bytes) = (8192 * MIB, 400 * MIB));
    lab.boot_agent(0);
    lab.pass(15.0).await;
    lab.assert_task(TaskState::Running);
    fast.faults(|faults| faults.full = true);
    lab.pass(10.0).await;
    assert_given_up(&lab, &fast, "0 MiB are free");
}

#[tokio::test(start_paused = true)]
async fn a_pool_that_does_not_tell_its_space_fails_no_move() {
    let (lab, fast) = lab().await;
    fast.faults(|faults| faults.space_hangs = true);
    move_until(&lab, None).await;
    lab.assert_task(TaskState::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn a_move_waits_for_a_pool_that_does_not_answer() {
    let (lab, fast) = lab().await;
    move_until(&lab, Some(DiskMovePhase::Copying)).await;
    fast.faults(|faults| faults.unusable = Some("Ceph does not answer".to_owned()));
    lab.pass(30.0).await;
    lab.assert_task(TaskState::Running);
    fast.faults(|faults| faults.unusable = None);
    stay_in(&lab, None);
    lab.pass(10.0).await;
    lab.assert_task(TaskState::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn a_full_pool_does_not_hold_up_the_switch() {
    let (lab, fast) = lab().await;
    move_until(&lab, Some(DiskMovePhase::Switching)).await;
    fast.faults(|faults| faults.full = true);
    stay_in(&lab, None);
    lab.pass(5.0).await;
    lab.assert_task(TaskState::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn the_copy_for_a_snapshot_ends_when_its_pool_is_full() {
    let (lab, _) = lab().await;
    lab.pool.faults(|faults| faults.full = true);
    // So long does the copy take.
    lab.hosts.faults(&name("hv1"), |faults| faults.delay = Duration::from_millis(1500));
    lab.ok(CreateVolumeSnapshot { volume: name("a-root"), snapshot: name("s"), description: String::new() });
    lab.pass(60.0).await;
    lab.assert_task(TaskState::Failed);
    assert!(lab.task().message.contains("pool shared is too full"), "{}", lab.task().message);
}
