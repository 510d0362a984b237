//! When a backup may be listed, and that a restore keeps the old disks until the new ones are complete.

use super::saved_vms::{MIB, begin, settle, with_vm};
use crate::backup::{Boot, Damage, RepositorySpec, StoredBackup, Work};
use crate::bmc::Sealed;
use crate::command::Command::*;
use crate::command::{
    BackupCommand, BackupOutcome, RestorePlan, RestoreTarget, RestoredDisk, VolumeReport, backed_up,
};
use crate::task::TaskState::{Cancelled, Failed, Running, Succeeded};
use crate::testing::{Cluster, disk, name, spec, stored};
use crate::vm::{Disk, ObservedPhase, Vm, VmSpec};
use crate::volume::{VolumePhase, VolumeSpec};
use crate::{Command, Name};

pub(super) fn end(task: &Name, outcome: BackupOutcome) -> Command {
    BackupCommand::End { task: task.clone(), outcome }.into()
}

pub(super) fn with_repository() -> Cluster {
    let mut c = with_vm();
    add_repository(&mut c);
    c
}

pub(super) fn add_repository(c: &mut Cluster) {
    let secrets = Sealed::default;
    let spec = RepositorySpec { location: "/mnt/vault".into(), ..RepositorySpec::default() };
    let create = BackupCommand::CreateRepository {
        name: name("vault"),
        spec,
        secrets: secrets(),
        key_saved: true,
        then: Work::Open,
    };
    let task = begin(c, create.into());
    assert_eq!(c.rule(back_up()), "repository-open");
    c.ok(BackupCommand::Opened { task: task.clone(), id: "ab".into(), secrets: secrets() }.into());
    c.ok(end(&task, BackupOutcome::Done(String::new())));
}

pub(super) fn back_up() -> Command {
    BackupCommand::BackUpVm { name: name("a"), repository: name("vault"), plan: None }.into()
}

#[test]
fn a_backup_of_a_vm_that_is_off_is_not_approved_after_a_change() {
    let changes = [
        StartVm { name: name("a"), node: None },
        RollBackVolume { volume: name("data"), snapshot: name("s") },
        DeleteVm { name: name("a"), delete_volumes: false, expected_revision: 0 },
    ];
    for change in changes.map(Some).into_iter().chain([None]) {
        let mut c = with_repository();
        c.ok(CreateVolumeSnapshot { volume: name("data"), snapshot: name("s"), description: String::new() });
        c.work_volumes();
        let task = begin(&mut c, back_up());
        settle(&mut c, &task);
        c.now += 1;
        change.clone().map(|change| c.ok(change));
        c.work_volumes();
        assert_eq!(backed_up(&c.world, &c.world.tasks[&task]).is_ok(), change.is_none(), "{change:?}");
    }
}

#[test]
fn a_failed_vm_is_backed_up_until_it_starts() {
    let mut cluster = with_repository();
    cluster.running_as_made("a", "hv1");
    cluster.sees("a", ObservedPhase::Failed);
    let task = begin(&mut cluster, back_up());
    settle(&mut cluster, &task);
    assert_eq!(backed_up(&cluster.world, &cluster.world.tasks[&task]), Ok(()));
    cluster.ok(StartVm { name: name("a"), node: None });
    assert!(backed_up(&cluster.world, &cluster.world.tasks[&task]).is_err());
}

#[test]
fn a_vm_that_was_not_found_after_a_recovery_is_backed_up_only_after_a_stop() {
    let mut cluster = with_repository();
    cluster.running_as_made("a", "hv1");
    cluster.ok(BeginRecovery { recoveries: 1, members: [1].into() });
    let incarnation = cluster.world.incarnation();
    cluster.ok(CountGuests { node: name("hv1"), session: 1, incarnation, guests: Vec::new() });
    cluster.ok(SettleUnfound);
    assert!(cluster.vm("a").is_failed());
    assert_eq!(cluster.rule(back_up()), "vm-confirmed");
    cluster.ok(StopVm { name: name("a") });
    cluster.sees("a", ObservedPhase::Stopped);
    cluster.ok(back_up());
}

#[test]
fn a_vm_that_waits_for_its_start_is_backed_up_until_then() {
    let mut cluster = with_repository();
    cluster.running_as_made("a", "hv1");
    cluster.sees("a", ObservedPhase::Stopped);
    let stopped = cluster.vm("a");
    cluster.world.put(crate::Object::Vm(Vm { release: true, ..stopped.clone() }));
    let task = begin(&mut cluster, back_up());
    settle(&mut cluster, &task);
    assert!(cluster.world.volumes.values().all(|volume| volume.status.snapshots.is_empty()));
    assert_eq!(backed_up(&cluster.world, &cluster.world.tasks[&task]), Ok(()));
    cluster.world.put(crate::Object::Vm(stopped));
    assert!(backed_up(&cluster.world, &cluster.world.tasks[&task]).is_err());
}

#[test]
fn no_backup_begins_while_a_hot_plug_is_pending() {
    let mut cluster = with_repository();
    cluster.running_as_made("a", "hv1");
    let applied = |cluster: &mut Cluster, disks: usize| {
        let mut vm = cluster.vm("a");
        let plugged = VmSpec { disks: vm.spec.disks[..disks].to_vec(), ..vm.spec.clone() };
        vm.observed.as_mut().unwrap().applied_devices = plugged.devices_checksum();
        cluster.world.put(crate::Object::Vm(vm));
    };
    applied(&mut cluster, 1);
    assert_eq!(cluster.rule(back_up()), "vm-steady");
    applied(&mut cluster, 2);
    cluster.ok(back_up());
}

#[test]
fn a_paused_guest_is_backed_up_with_a_disk_that_it_does_not_have_yet() {
    let mut cluster = with_repository();
    cluster.running_as_made("a", "hv1");
    let mut vm = cluster.vm("a");
    let plugged = VmSpec { disks: vm.spec.disks[..1].to_vec(), ..vm.spec.clone() };
    let seen = vm.observed.as_mut().unwrap();
    seen.applied_devices = plugged.devices_checksum();
    seen.paused = true;
    cluster.world.put(crate::Object::Vm(vm));
    let task = begin(&mut cluster, back_up());
    assert_eq!(cluster.world.volumes_of_task(&task).count(), 2);
}

#[test]
fn a_disk_that_a_wrong_clock_has_dated_can_be_backed_up() {
    let mut c = with_repository();
    c.now += 86_400_000;
    c.ok(CreateVolumeSnapshot { volume: name("data"), snapshot: name("s"), description: String::new() });
    c.work_volumes();
    c.now -= 86_400_000;
    let task = begin(&mut c, back_up());
    settle(&mut c, &task);
    assert_eq!(backed_up(&c.world, &c.world.tasks[&task]), Ok(()));
}

#[test]
fn every_end_of_a_backup_deletes_its_snapshot() {
    for wanted in [Succeeded, Failed, Cancelled] {
        let mut c = with_repository();
        c.running_as_made("a", "hv1");
        let task = begin(&mut c, back_up());
        assert_eq!(settle(&mut c, &task).0, Running);
        assert_eq!(c.rule(back_up()), "one-backup");
        assert!(c.world.volumes.values().all(|it| it.status.snapshots.len() == 1));
        c.ok(match wanted {
            Succeeded => end(&task, BackupOutcome::Stored(stored("cd"))),
            Failed => end(&task, BackupOutcome::Failed("full".into())),
            _ => CancelTask { name: task.clone() },
        });
        assert_eq!(settle(&mut c, &task).0, wanted);
        assert!(
            c.world.volumes.values().all(|it| it.status.snapshots.is_empty() && it.status.task.is_none())
        );
        assert_eq!(c.world.backup_series(c.vm("a").uid())[0].good.is_some(), wanted == Succeeded);
    }
}

#[test]
fn a_failed_expiry_is_remembered_until_the_next_good_backup() {
    let mut cluster = with_repository();
    cluster.running_as_made("a", "hv1");
    let remembered =
        |cluster: &Cluster| cluster.world.backup_series(cluster.vm("a").uid())[0].expiry_error.clone();
    let mut before = "";
    for error in ["denied", ""] {
        let task = begin(&mut cluster, back_up());
        settle(&mut cluster, &task);
        assert_eq!(remembered(&cluster), before);
        cluster.ok(end(
            &task,
            BackupOutcome::Stored(StoredBackup { expiry_error: error.into(), ..stored("cd") }),
        ));
        assert_eq!(settle(&mut cluster, &task).0, Succeeded);
        assert_eq!(remembered(&cluster), error);
        before = error;
    }
}

#[test]
fn missed_changes_are_remembered_until_their_fault_is_acknowledged() {
    let remembers = |c: &mut Cluster, missed_changes: bool| {
        let task = begin(c, back_up());
        settle(c, &task);
        c.ok(end(&task, BackupOutcome::Stored(StoredBackup { missed_changes, ..stored("cd") })));
        assert_eq!(settle(c, &task).0, Succeeded);
        c.world.backup_series(c.vm("a").uid())[0].missed_changes
    };
    let raise = |vm: &str| RaiseFault {
        name: name("backup-tracking.vault"),
        subject: "repository/vault".into(),
        message: format!("changes of {vm} were missed"),
        help: String::new(),
        affected: [vm.to_owned()].into(),
    };
    let acknowledge = || AckFault { name: name("backup-tracking.vault") };
    let mut c = with_repository();
    c.running_as_made("a", "hv1");
    assert!(remembers(&mut c, true));
    c.ok(raise("b"));
    c.ok(acknowledge());
    assert!(remembers(&mut c, false), "that was about another VM");
    c.ok(raise("a"));
    assert!(remembers(&mut c, false));
    c.ok(acknowledge());
    assert!(!remembers(&mut c, false));
}

#[test]
fn a_disk_is_replaced_only_by_a_complete_one() {
    for wanted in [Succeeded, Failed, Cancelled] {
        let mut c = with_repository();
        let old = c.world.volumes[&name("data")].clone();
        let plan = RestorePlan {
            repository: name("vault"),
            backup: "cd".into(),
            admin_only: false,
            name: name("a"),
            target: RestoreTarget::Disk,
            disks: vec![RestoredDisk {
                index: 1,
                volume: name("data"),
                pool: old.spec.pool.clone(),
                size_bytes: MIB,
                is_overlay: false,
                protected: false,
            }],
            matched: None,
            boot: Boot::No,
            course: Default::default(),
        };
        let task = begin(&mut c, BackupCommand::Restore(Box::new(plan)).into());
        assert!(c.run(StartVm { name: name("a"), node: None }).is_err());
        let new = c.world.volumes[&name(&format!("restoring-{task}-1"))].clone();
        let mut status = new.status.clone();
        (status.phase, status.size_bytes) = (VolumePhase::Ready, MIB);
        let filled = VolumeReport { name: new.meta.name.clone(), uid: new.meta.uid, status, deleted: false };
        c.ok(match wanted {
            Succeeded => {
                Report { node: name("hv1"), session: 1, vms: vec![], volumes: vec![filled], facts: None }
            }
            Failed => end(&task, BackupOutcome::Failed("damaged".into())),
            _ => CancelTask { name: task.clone() },
        });
        assert_eq!(settle(&mut c, &task).0, wanted);
        let kept = if wanted == Succeeded { &new } else { &old };
        assert_eq!(c.world.volumes[&name("data")].meta.uid, kept.meta.uid);
        assert_eq!(c.world.volumes.len(), 2);
        c.ok(StartVm { name: name("a"), node: None });
    }
}

#[test]
fn no_prune_begins_while_damage_is_known() {
    let start = |work| Command::from(BackupCommand::Begin { repository: name("vault"), work });
    let found = |damage| BackupOutcome::Verified { stored_bytes: 0, damage, summary: String::new() };
    for damage in [
        Damage { files: vec!["data/ab/abcd".into()], ..Damage::default() },
        Damage { denied_files: vec!["snapshots/cd".into()], ..Damage::default() },
        Damage { backups: vec![("cd".into(), "vm/a".into())], ..Damage::default() },
    ] {
        let mut c = with_repository();
        let prune = begin(&mut c, start(Work::Prune));
        c.ok(end(&prune, found(damage)));
        assert_eq!(settle(&mut c, &prune).0, Failed);
        assert_eq!(c.rule(start(Work::Prune)), "repository-intact");

        let repair = begin(&mut c, start(Work::Verify { daily: false, repair: true }));
        c.ok(end(&repair, found(Damage::default())));
        c.ok(start(Work::Prune));
    }
}

#[test]
fn a_volume_in_a_cd_drive_has_backups_of_its_own() {
    let mut c = with_repository();
    c.ok(CreateVolume { name: name("cd"), spec: VolumeSpec::new(name("shared"), MIB) });
    c.work_volumes();
    let drive = Disk { cdrom: true, ..disk("cd", 0) };
    c.ok(CreateVm { name: name("b"), spec: VmSpec { disks: vec![drive], ..spec() } });
    let back_up_volume = |volume: &str| {
        Command::from(BackupCommand::BackUpVolume {
            name: name(volume),
            repository: name("vault"),
            plan: None,
        })
    };
    assert_eq!(c.rule(back_up_volume("data")), "volume-unused");
    let task = begin(&mut c, back_up_volume("cd"));
    settle(&mut c, &task);
    assert_eq!(backed_up(&c.world, &c.world.tasks[&task]), Ok(()));
}

#[test]
fn a_replaced_volume_continues_its_own_backups() {
    for is_overlay in [false, true] {
        let mut cluster = with_repository();
        cluster.ok(CreateVolume { name: name("x"), spec: VolumeSpec::new(name("shared"), MIB) });
        cluster.work_volumes();
        let first = cluster.world.volumes[&name("x")].meta.uid;
        let backup = BackupCommand::BackUpVolume { name: name("x"), repository: name("vault"), plan: None };
        let task = begin(&mut cluster, backup.into());
        settle(&mut cluster, &task);
        let outcome = BackupOutcome::Stored(stored("cd"));
        cluster.ok(end(&task, outcome));
        assert_eq!(settle(&mut cluster, &task).0, Succeeded);

        cluster.ok(CreateVm { name: name("b"), spec: VmSpec { disks: vec![disk("x", 0)], ..spec() } });
        let plan = RestorePlan {
            repository: name("vault"),
            backup: "cd".into(),
            admin_only: false,
            name: name("b"),
            target: RestoreTarget::Disk,
            disks: vec![RestoredDisk {
                index: 0,
                volume: name("x"),
                pool: name("shared"),
                size_bytes: MIB,
                is_overlay,
                protected: false,
            }],
            matched: None,
            boot: Boot::No,
            course: Default::default(),
        };
        let task = begin(&mut cluster, BackupCommand::Restore(Box::new(plan)).into());
        assert_eq!(settle(&mut cluster, &task).0, Succeeded);

        let world = &cluster.world;
        let restored = world.volumes[&name("x")].meta.uid;
        assert_ne!(restored, first);
        assert_eq!((world.backup_uid(restored), world.present_uid(first)), (first, restored));
        assert_eq!(world.volumes.values().filter(|volume| volume.backup_uid() == first).count(), 1);
        assert_eq!((world.backup_series(restored).len(), world.backup_series(first).len()), (1, 0));
    }
}
