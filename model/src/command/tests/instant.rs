//! Instant restores lose no write, tests leave nothing, and the bases of backups don't outlive a rollback.

use super::backups::{back_up, end, with_repository};
use super::saved_vms::{MIB, begin, settle};
use crate::backup::{BackupPlan, Boot, TestCriteria, TestRun, Verdict, Work};
use crate::change::Object;
use crate::command::Command::*;
use crate::command::{
    BackupCommand, BackupOutcome, RestorePlan, RestoreTarget, RestoredDisk, RestoredVm, SpecPatch, VmReport,
};
use crate::disk_move::{DiskMovePhase, DiskMoveReport};
use crate::feature::OURS;
use crate::node::{NodeFacts, NodeRole, Reachability};
use crate::pool::{Pool, PoolKind, PoolSpec};
use crate::task::TaskState::{Cancelled, Failed, Succeeded};
use crate::testing::{Cluster, disk, name, spec, stored};
use crate::vm::{ObservedPhase, VmSpec};
use crate::volume::{Volume, VolumePhase};
use crate::{Command, Name};

fn restored(volumes: &[&str]) -> RestoredVm {
    let disks = volumes.iter().map(|volume| disk(volume, MIB)).collect();
    RestoredVm { spec: VmSpec { disks, ..spec() }, machine_type: String::new() }
}

/// Returns when the VM runs.
fn boot(c: &mut Cluster, vm: &str, volumes: &[&str], boot: Boot) -> Name {
    let task = restore_disks(c, vm, volumes, "shared", boot);
    c.ok(end(&task, BackupOutcome::Done(String::new())));
    c.sees(vm, ObservedPhase::Running);
    task
}

/// Returns before the firmware state is written.
fn restore_disks(c: &mut Cluster, vm: &str, volumes: &[&str], pool: &str, boot: Boot) -> Name {
    let replaces = c.world.vms.contains_key(&name(vm));
    let target = if replaces {
        RestoreTarget::InPlace(restored(volumes))
    } else {
        RestoreTarget::NewVm(restored(volumes), None)
    };
    let restored_disk = |(index, volume): (usize, &&str)| RestoredDisk {
        index,
        volume: name(volume),
        pool: name(pool),
        size_bytes: MIB,
        is_overlay: boot != Boot::No,
        protected: false,
    };
    let disks = volumes.iter().enumerate().map(restored_disk).collect();
    let plan = RestorePlan {
        repository: name("vault"),
        backup: "cd".into(),
        admin_only: false,
        name: name(vm),
        target,
        disks,
        matched: None,
        boot,
        course: Default::default(),
    };
    let task = begin(c, BackupCommand::Restore(Box::new(plan)).into());
    settle(c, &task);
    c.ok(BackupCommand::Replace { task: task.clone(), vm: Box::new(restored(volumes)) }.into());
    task
}

fn merge() -> Command {
    BackupCommand::Merge { volume: name("root") }.into()
}

fn report(c: &mut Cluster, task: &Name, phase: DiskMovePhase, error: &str) {
    let disk_move = Some(DiskMoveReport { task: task.clone(), phase, error: error.into() });
    let vms = vec![VmReport { disk_move, ..VmReport::new(c.vm("a").uid()) }];
    c.ok(Report { node: name("hv1"), session: 1, vms, volumes: vec![], facts: None });
}

#[test]
fn the_overlay_and_the_old_disk_stay_until_the_merge_is_complete() {
    let mut c = with_repository();
    let uid = |c: &Cluster| c.world.volumes[&name("root")].meta.uid;
    let old = uid(&c);
    let task = boot(&mut c, "a", &["root"], Boot::Instant);
    assert_eq!(settle(&mut c, &task).0, Succeeded);
    let overlay = uid(&c);
    let has = |c: &Cluster| [old, overlay].map(|uid| c.world.volumes_with_uid(uid).next().is_some());
    let refused = [
        back_up(),
        CreateVolumeSnapshot { volume: name("root"), snapshot: name("s"), description: String::new() },
        BackupCommand::Begin { repository: name("vault"), work: Work::Remove { backup: "cd".into() } }.into(),
        BackupCommand::DeleteRepository { name: name("vault"), expected_revision: 0 }.into(),
    ];
    refused.into_iter().for_each(|command| assert_eq!(c.rule(command), "volume-restored"));

    let failing = begin(&mut c, merge());
    c.work_volumes();
    report(&mut c, &failing, DiskMovePhase::Copying, "the backup is gone");
    report(&mut c, &failing, DiskMovePhase::Aborting, "");
    assert_eq!((settle(&mut c, &failing).0, has(&c), uid(&c)), (Failed, [true; 2], overlay));

    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let outdated = begin(&mut c, merge());
    c.ok(StartVm { name: name("a"), node: None });
    c.sees("a", ObservedPhase::Running);
    assert_eq!((settle(&mut c, &outdated).0, has(&c), uid(&c)), (Cancelled, [true; 2], overlay));

    let last = begin(&mut c, merge());
    c.work_volumes();
    report(&mut c, &last, DiskMovePhase::Copying, "");
    c.work_volumes();
    assert_eq!(has(&c), [true; 2]);
    report(&mut c, &last, DiskMovePhase::Switching, "");
    assert_eq!((settle(&mut c, &last).0, has(&c), c.world.overlays().count()), (Succeeded, [false; 2], 0));
}

#[test]
fn an_instant_restore_ends_although_its_vm_can_not_start() {
    let mut c = with_repository();
    let task = restore_disks(&mut c, "a", &["root"], "shared", Boot::Instant);
    c.ok(end(&task, BackupOutcome::Done(String::new())));
    c.sees("a", ObservedPhase::Pending);
    c.now += 301_000;
    let (state, message) = settle(&mut c, &task);
    assert!(state == Failed && message.starts_with("it is restored, but has not started yet"), "{message}");
    assert!(c.vm("a").should_run());
}

#[test]
fn all_old_disks_stay_until_the_last_merge_is_complete() {
    let mut c = with_repository();
    let first = boot(&mut c, "a", &["root", "logs"], Boot::Instant);
    settle(&mut c, &first);
    let finish_merge = |c: &mut Cluster, volume: &str| {
        let task = begin(c, BackupCommand::Merge { volume: name(volume) }.into());
        c.work_volumes();
        report(c, &task, DiskMovePhase::Copying, "");
        report(c, &task, DiskMovePhase::Switching, "");
        assert_eq!(settle(c, &task).0, Succeeded);
        c.work_volumes();
    };
    let kept =
        |c: &Cluster| c.world.volumes.keys().filter(|name| name.as_str().starts_with("replaced-")).count();
    // The backup has a disk that the VM had lost.
    finish_merge(&mut c, "root");
    assert_eq!(kept(&c), 1);
    finish_merge(&mut c, "logs");
    assert_eq!(kept(&c), 0);

    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let second = boot(&mut c, "a", &["root", "logs"], Boot::Instant);
    settle(&mut c, &second);
    finish_merge(&mut c, "root");
    assert_eq!(kept(&c), 2);
    finish_merge(&mut c, "logs");
    assert_eq!(kept(&c), 0);
}

#[test]
fn no_plan_backs_up_an_old_disk_that_is_about_to_be_deleted() {
    let mut c = super::schedule::with_plan();
    let mut plan = BackupPlan::clone(&c.world.backup_plans[&name("nightly")]);
    plan.spec.volumes = true;
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let old = c.world.volumes[&name("root")].meta.uid;
    let task = boot(&mut c, "a", &["root"], Boot::Instant);
    assert_eq!(settle(&mut c, &task).0, Succeeded);
    let mut old_disk = Volume::clone(c.world.volumes_with_uid(old).next().expect("it stays"));
    assert!(!plan.covers_volume(&c.world, &old_disk));
    old_disk.meta.name = name("renamed");
    assert!(plan.covers_volume(&c.world, &old_disk));
}

#[test]
fn an_old_disk_that_was_protected_outlives_the_merge() {
    let mut c = with_repository();
    let old = c.world.volumes[&name("root")].meta.uid;
    let task = boot(&mut c, "a", &["root"], Boot::Instant);
    assert_eq!(settle(&mut c, &task).0, Succeeded);
    let kept = c.world.volumes_with_uid(old).next().unwrap().meta.name.clone();
    c.ok(UpdateVolume { name: kept.clone(), protected: Some(true), expected_revision: 0 });
    let last = begin(&mut c, merge());
    c.work_volumes();
    report(&mut c, &last, DiskMovePhase::Copying, "");
    report(&mut c, &last, DiskMovePhase::Switching, "");
    assert_eq!(settle(&mut c, &last).0, Succeeded);
    assert_eq!(c.world.volumes[&kept].status.phase, VolumePhase::Ready);
}

#[test]
fn a_second_instant_restore_leaves_nothing_of_the_first() {
    let mut c = with_repository();
    let volumes = c.world.volumes.len();
    let first = boot(&mut c, "a", &["root"], Boot::Instant);
    settle(&mut c, &first);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let second = boot(&mut c, "a", &["root"], Boot::Instant);
    settle(&mut c, &second);
    let mut overlays = c.world.overlays().map(|(volume, _)| volume.meta.name.clone());
    let replaced = overlays.find(|volume| *volume != name("root")).expect("the first overlay is kept");
    drop(overlays);
    assert_eq!(c.rule(BackupCommand::Merge { volume: replaced }.into()), "volume-restored");

    let last = begin(&mut c, merge());
    c.work_volumes();
    report(&mut c, &last, DiskMovePhase::Copying, "");
    report(&mut c, &last, DiskMovePhase::Switching, "");
    assert_eq!((settle(&mut c, &last).0, c.world.volumes.len()), (Succeeded, volumes));
}

#[test]
fn the_old_disk_does_not_take_the_firmware_state_that_has_returned_to_its_pool() {
    let mut c = with_repository();
    let old = c.world.volumes[&name("root")].meta.uid;
    let task = restore_disks(&mut c, "a", &["root"], "fast", Boot::Instant);
    c.ok(end(&task, BackupOutcome::Done(String::new())));
    c.sees("a", ObservedPhase::Running);
    assert_eq!(settle(&mut c, &task).0, Succeeded);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);

    restore_disks(&mut c, "a", &["root"], "shared", Boot::No);
    assert_eq!(c.world.volumes_with_uid(old).next().unwrap().status.phase, VolumePhase::Deleting);
    let deleting = c.world.volumes_with_firmware_of(c.vm("a").uid());
    assert_eq!(Vec::from_iter(deleting.map(|volume| volume.spec.pool.as_str())), ["fast"]);
}

#[test]
fn no_running_guest_gets_an_overlay_that_is_being_merged_without_it() {
    let mut c = with_repository();
    let task = boot(&mut c, "a", &["root"], Boot::Instant);
    settle(&mut c, &task);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    c.ok(merge());
    let with_disks = |disks| {
        let patch = Box::new(SpecPatch { spec: Some(VmSpec { disks, ..spec() }), ..SpecPatch::default() });
        UpdateVm { name: name("a"), patch, expected_revision: 0 }
    };
    c.ok(with_disks(vec![disk("other", MIB)]));
    c.ok(StartVm { name: name("a"), node: None });
    c.sees("a", ObservedPhase::Running);
    let mut spec = c.vm("a").spec;
    spec.disks.push(disk("root", 0));
    let patch = Box::new(SpecPatch { spec: Some(spec), ..SpecPatch::default() });
    assert_eq!(c.rule(UpdateVm { name: name("a"), patch, expected_revision: 0 }), "disk-not-copied");
}

#[test]
fn every_end_of_a_test_removes_its_vm() {
    for (verdict, wanted) in
        [(Some(Verdict::Passed), Succeeded), (Some(Verdict::Failed), Failed), (None, Cancelled)]
    {
        let mut c = with_repository();
        let of = c.vm("a").uid();
        let run = TestRun { of, criteria: TestCriteria::default(), verdict: None };
        let task = boot(&mut c, "t", &["t-root"], Boot::Test(Box::new(run)));
        assert_eq!(c.rule(StopVm { name: name("t") }), "vm-busy");
        c.ok(verdict.map_or(CancelTask { name: task.clone() }, |it| {
            end(&task, BackupOutcome::Tested(it, "why".into(), None))
        }));
        settle(&mut c, &task);
        assert_eq!(c.world.volumes.len(), 3, "its guest may still write");
        c.sees("t", ObservedPhase::Stopped);
        assert_eq!((settle(&mut c, &task).0, c.world.vms.len(), c.world.volumes.len()), (wanted, 1, 2));
        assert_eq!(c.world.restore_test(of).map(|test| test.verdict), verdict);
    }
}

#[test]
fn a_test_whose_host_is_fenced_ends_without_a_verdict() {
    let mut c = with_repository();
    let of = c.vm("a").uid();
    let run = TestRun { of, criteria: TestCriteria::default(), verdict: None };
    let task = boot(&mut c, "t", &["t-root"], Boot::Test(Box::new(run)));
    // It can delete volumes, but has no memory for the VM.
    c.join("hv2", "192.0.2.2:7371", NodeRole::Hypervisor).expect("it joins");
    c.ok(SetReachability { node: name("hv2"), reachability: Reachability::Reachable });
    let facts = Some(NodeFacts { level: OURS.newest, ..NodeFacts::default() });
    c.ok(Report { node: name("hv2"), session: 1, vms: vec![], volumes: vec![], facts });
    c.unreachable("hv1");
    c.ok(FenceNode { name: name("hv1"), confirmed_off: true, force: false });
    c.ok(Recover);
    assert_eq!(settle(&mut c, &task).0, Cancelled);
    assert!(!c.world.vms.contains_key(&name("t")) && c.world.restore_test(of).is_none());
}

#[test]
fn no_base_is_older_than_a_rollback() {
    let mut c = with_repository();
    c.ok(CreateVolumeSnapshot { volume: name("data"), snapshot: name("s"), description: String::new() });
    c.work_volumes();
    let meta = crate::Meta { name: name("shared"), ..c.vm("a").meta };
    c.put(Object::Pool(Pool {
        meta,
        spec: PoolSpec { kind: PoolKind::LvmThin, path: "a/b".into(), nodes: [].into() },
    }));
    let mut bases = |rolls_back: bool| {
        let task = begin(&mut c, back_up());
        settle(&mut c, &task);
        rolls_back.then(|| c.ok(RollBackVolume { volume: name("data"), snapshot: name("s") }));
        c.work_volumes();
        c.work_volumes();
        c.ok(end(&task, BackupOutcome::Stored(stored("cd"))));
        assert_eq!(settle(&mut c, &task).0, Succeeded);
        ["root", "data"].map(|volume| {
            let status = &c.world.volumes[&name(volume)].status;
            (status.backup_bases.len(), status.snapshots.len())
        })
    };
    assert_eq!([bases(false), bases(false)], [[(1, 0), (1, 1)]; 2]);
    assert_eq!(bases(true), [(1, 0), (0, 1)]);
    c.now += 9 * 86_400_000;
    c.ok(BackupCommand::Sweep.into());
    assert!(c.world.volumes[&name("root")].status.snapshots[0].deleting);
}

#[test]
fn a_backup_of_a_stopped_vm_does_not_end_its_export() {
    let mut c = with_repository();
    let meta = crate::Meta { name: name("shared"), ..c.vm("a").meta };
    c.put(Object::Pool(Pool {
        meta,
        spec: PoolSpec { kind: PoolKind::LvmThin, path: "a/b".into(), nodes: [].into() },
    }));
    let export = begin(&mut c, ExportVm { name: name("a") });
    settle(&mut c, &export);
    c.now += 1;
    let task = begin(&mut c, back_up());
    settle(&mut c, &task);
    c.ok(end(&task, BackupOutcome::Stored(stored("cd"))));
    assert_eq!(settle(&mut c, &task).0, Succeeded);
    assert_eq!(c.world.volumes[&name("root")].status.backup_bases.len(), 1);
    crate::command::exported_vm(&c.world, &c.world.tasks[&export]).unwrap();
}
