//! Backups that meet what would take their guest, or its view of the disks, away.

use super::{host_dies, take_snapshot};
use crate::command::Command::*;
use crate::command::tests::backups::back_up;
use crate::command::tests::saved_vms::{begin, settle};
use crate::command::tests::schedule::with_plan;
use crate::command::{BackupCommand, spec_of_clone};
use crate::task::TaskState::{Cancelled, Running};
use crate::testing::{Cluster, name};
use crate::{Command, Name};

fn live_copies(c: &Cluster) -> [Command; 3] {
    let spec = spec_of_clone(&c.world, &c.vm("a"), &name("twin")).unwrap();
    let clone = CloneVm { source: name("a"), name: name("twin"), spec, start: false };
    [clone, ExportVm { name: name("a") }, take_snapshot()]
}

fn planned_backup() -> Command {
    BackupCommand::BackUpVm { name: name("a"), repository: name("vault"), plan: Some(name("nightly")) }.into()
}

fn reading(c: &mut Cluster, backup: Command) -> Name {
    let task = begin(c, backup);
    assert_eq!(settle(c, &task).0, Running);
    task
}

fn assert_interrupted(c: &mut Cluster, backup: &Name, cause: &str) {
    let (state, message) = settle(c, backup);
    assert!(state == Cancelled && message.contains(cause), "{state:?}: {message}");
    let events = c.events_of(c.vm("a").uid());
    assert!(events.iter().any(|event| event.contains(&format!("was cancelled: {message}"))), "{events:?}");
}

#[test]
fn a_copy_of_a_running_vm_is_refused_during_a_users_backup() {
    let mut c = with_plan();
    let backup = reading(&mut c, back_up());
    for copy in live_copies(&c) {
        let refusal = c.run(copy).unwrap_err();
        assert!(refusal.rule == "vm-busy" && refusal.detail.contains(backup.as_str()), "{refusal}");
    }
}

#[test]
fn a_copy_of_a_running_vm_cancels_a_plans_backup_and_is_named() {
    let titles = ["the cloning to VM twin", "the export of VM a", "the snapshot of VM a"];
    for (copy, title) in live_copies(&with_plan()).into_iter().zip(titles) {
        let mut c = with_plan();
        let backup = reading(&mut c, planned_backup());
        c.ok(copy);
        assert_interrupted(&mut c, &backup, title);
    }
}

#[test]
fn frequent_snapshots_do_not_cancel_every_attempt_of_a_plan() {
    let mut c = with_plan();
    for (snapshot, expected) in [("first", Cancelled), ("second", Cancelled), ("third", Running)] {
        let backup = reading(&mut c, planned_backup());
        let snapshot = name(snapshot);
        let take = CreateVmSnapshot { vm: name("a"), snapshot, memory: false, description: String::new() };
        let task = begin(&mut c, take);
        settle(&mut c, &task);
        assert_eq!(settle(&mut c, &backup).0, expected);
    }
}

#[test]
fn a_stop_cancels_a_backup_and_is_named() {
    let mut c = with_plan();
    let backup = reading(&mut c, back_up());
    c.ok(StopVm { name: name("a") });
    assert_interrupted(&mut c, &backup, "the stop of VM a");
}

#[test]
fn a_shutdown_of_the_cluster_cancels_a_backup_and_is_named() {
    let mut c = with_plan();
    let backup = reading(&mut c, back_up());
    c.ok(ShutDownCluster { grace_seconds: 5 });
    let shutdown = c.world.running_cluster_tasks().next().expect("it runs").meta.name.clone();
    assert!(c.world.tasks[&backup].cancel_requested);
    // Its snapshot is deleted when a node is in service again.
    c.ok(CancelTask { name: shutdown });
    assert_interrupted(&mut c, &backup, "the shutdown of the cluster");
}

#[test]
fn a_backup_does_not_wait_for_a_view_that_has_died_with_its_host() {
    let mut c = with_plan();
    let backup = reading(&mut c, back_up());
    host_dies(&mut c, "hv1");
    c.ok(AdvanceTask { name: backup.clone() });
    assert_eq!(c.world.tasks[&backup].message, "node hv1 was fenced during the backup");
}

#[test]
fn a_rename_or_a_resize_of_a_disk_is_refused_during_a_users_backup() {
    let mut c = with_plan();
    let backup = reading(&mut c, back_up());
    let volume = c.vm("a").spec.disks[0].volume.clone();
    let rename = RenameVolume { name: volume.clone(), new_name: name("other"), expected_revision: 0 };
    for change in [rename, ResizeVolume { name: volume, size_bytes: 1 << 30, expected_revision: 0 }] {
        let refusal = c.run(change).unwrap_err();
        assert!(refusal.rule == "vm-busy" && refusal.detail.contains(backup.as_str()), "{refusal}");
    }
}

#[test]
fn a_resize_cancels_a_plans_backup_and_is_named() {
    let mut c = with_plan();
    let backup = reading(&mut c, planned_backup());
    let volume = c.vm("a").spec.disks[0].volume.clone();
    c.ok(ResizeVolume { name: volume, size_bytes: 1 << 30, expected_revision: 0 });
    assert_interrupted(&mut c, &backup, "the resize of volume");
}
