//! Copies from one repository into another.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use pvc_backup::Result;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{Approval, CopyPlanJob, JobResult};

use crate::vault::{CLUSTER, Disk, MIB, PLAN, Vault, flip_a_bit, retention};

fn copy(source: &Vault, target: &Vault) -> Result<String> {
    Ok(target.run(Work::Copy(source.access.clone()), [])?.0.summary)
}

pub fn plan_job(source: &Vault, keep: &str) -> Work {
    Work::CopyPlan(CopyPlanJob {
        source: Some(source.access.clone()),
        cluster_id: CLUSTER.into(),
        plan: PLAN.into(),
        retention: Some(retention(keep)),
        now: Some(pbjson_types::Timestamp { seconds: source.time, nanos: 0 }),
    })
}

pub fn copy_plan(source: &Vault, target: &Vault, keep: &str) -> Result<(JobResult, Vec<Output>)> {
    target.run(plan_job(source, keep), [Input::Approval(retention(keep))])
}

#[test]
fn a_copy_from_which_a_restore_has_begun_meanwhile_does_not_expire() {
    let mut source = Vault::new();
    let target = Vault::new();
    source.store(&Disk::new(1, MIB, &[(0, 4096)]), "");
    copy_plan(&source, &target, "1").unwrap();
    source.store(&Disk::new(2, MIB, &[(0, 4096)]), "");
    let approval = Approval { in_use: target.ids(), ..retention("1") };
    let outputs = target.run(plan_job(&source, "1"), [Input::Approval(approval)]).unwrap().1;
    assert_eq!(target.ids().len(), 2);
    assert_eq!(outputs.last(), Some(&Output::Backup(target.backups().remove(1))), "the newest copy");
}

#[test]
fn a_host_needs_no_file_for_the_time_zone_of_a_plan() {
    let zones = tempfile::tempdir().unwrap();
    std::fs::copy("/usr/share/zoneinfo/Etc/UTC", zones.path().join("UTC")).unwrap();
    let mut source = Vault::new();
    let target = Vault::new();
    source.store(&Disk::new(1, MIB, &[(0, 4096)]), "");
    let Work::CopyPlan(mut job) = plan_job(&source, "1") else { unreachable!() };
    job.retention = Some(Approval { time_zone: "US/Eastern".into(), ..retention("1") });
    let last = target.run_under(&["env", &format!("TZDIR={}", zones.path().display())], Work::CopyPlan(job));
    assert_eq!(target.ids().len(), 1, "{last:?}");
}

#[test]
fn a_second_import_with_the_same_uuid_expires_nothing_of_the_first() {
    let mut source = Vault::new();
    let target = Vault::new();
    let mut back_up = |subject: &'static str, created: Option<i64>| {
        source.subject = subject;
        source.created = created;
        source.store(&Disk::new(1, MIB, &[(0, 4096)]), "1");
        copy_plan(&source, &target, "1").unwrap();
        let subjects =
            |vault: &Vault| Vec::from_iter(vault.backups().into_iter().map(|backup| backup.subject));
        assert_eq!(subjects(&source), subjects(&target));
        subjects(&source)
    };
    back_up("vm/old", None);
    assert_eq!(back_up("vm/first", Some(1)), ["vm/first"], "its volume existed at the backup of 0.2.0");
    assert_eq!(back_up("vm/second", Some(2)), ["vm/first", "vm/second"]);
    assert_eq!(back_up("vm/renamed", Some(2)), ["vm/first", "vm/renamed"]);
    assert_eq!(back_up("vm/renamed", Some(3)), ["vm/first", "vm/renamed"], "it was restored");
}

#[test]
fn an_import_with_the_same_uuid_expires_no_backup_of_0_2_0() {
    let mut source = Vault::new();
    let target = Vault::new();
    let disk = Disk::new(1, MIB, &[(0, 4096)]);
    source.subject = "vm/removed";
    source.store(&disk, "1");
    copy_plan(&source, &target, "1").unwrap();
    source.subject = "vm/imported";
    source.created = Some(source.time + 1);
    for _ in 0..2 {
        source.store(&disk, "1");
        copy_plan(&source, &target, "1").unwrap();
    }
    for vault in [source, target] {
        let subjects = Vec::from_iter(vault.backups().into_iter().map(|backup| backup.subject));
        assert_eq!(subjects, ["vm/removed", "vm/imported"]);
    }
}

#[test]
fn copies_of_a_plan_have_their_own_retention() {
    let mut source = Vault::new();
    let long = Vault::new();
    let short = Vault::new();
    let disks = [1, 2, 3, 4].map(|seed| Disk::new(seed, MIB, &[(0, 4096)]));
    for disk in &disks {
        source.store(disk, "2");
        copy_plan(&source, &long, "3").unwrap();
    }
    assert_eq!(long.ids().len(), 3);
    long.ids().iter().zip(&disks[1..]).for_each(|(id, disk)| long.has(id, disk));

    for summary in ["1 backup copied", "0 backups copied"] {
        assert!(copy_plan(&source, &short, "1").unwrap().0.summary.starts_with(summary));
    }
    short.has(&short.ids()[0], &disks[3]);
}

#[test]
fn no_copy_expires_for_a_backup_that_could_not_be_copied() {
    let mut source = Vault::new();
    let target = Vault::new();
    let old = Disk::new(1, MIB, &[(0, 4096)]);
    source.store(&old, "1");
    copy_plan(&source, &target, "1").unwrap();
    source.store(&Disk::new(2, MIB, &[(0, MIB)]), "1");
    std::fs::remove_file(&source.files("data")[0]).unwrap();
    copy_plan(&source, &target, "1").unwrap_err();
    target.has(&target.ids()[0], &old);
}

#[test]
fn only_what_is_missing_is_copied() {
    let (mut source, target) = (Vault::new(), Vault::new());
    let disks =
        [Disk::new(1, 9 * MIB, &[(0, 3 * MIB)]), Disk::new(1, 9 * MIB, &[(0, 3 * MIB), (8 * MIB, 100)])];
    for disk in &disks {
        source.store(disk, "");
        assert!(copy(&source, &target).unwrap().starts_with("1 backup copied"));
    }
    assert!(copy(&source, &target).unwrap().starts_with("0 backups copied"));
    assert!(target.stored_bytes() < 4 * MIB);
    std::fs::remove_file(&target.files("data")[0]).unwrap();
    copy(&source, &target).unwrap();
    assert_eq!((target.verify(true).damaged_backups, target.ids().len()), (vec![], 2));
    target.ids().iter().zip(&disks).for_each(|(id, disk)| target.has(id, disk));
    target.restic("check --read-data");
}

#[test]
fn a_damaged_backup_is_named_and_not_listed_in_the_target() {
    let (mut source, target) = (Vault::new(), Vault::new());
    // The older backup has the newer one's last chunks.
    let whole = Disk::new(1, 6 * MIB, &[(4 * MIB, 2 * MIB)]);
    let hit = Disk::new(1, 6 * MIB, &[(4 * MIB, 2 * MIB), (0, 4 * MIB)]);
    source.store(&whole, "");
    let id = source.store(&hit, "");
    std::fs::remove_file(&source.files("data")[0]).unwrap();
    let error = copy(&source, &target).unwrap_err().to_string();
    assert!(error.contains(&format!("vm/web1@{}", &id[..8])), "{error}");
    let [copied] = &target.ids()[..] else { panic!("one backup is whole") };
    target.has(copied, &whole);
}

#[test]
fn a_denied_pack_holds_back_only_its_own_backup() {
    let mut source = Vault::new();
    let target = Vault::new();
    let oldest = Disk::new(1, MIB, &[(0, 4096)]);
    let newest = Disk::new(3, MIB, &[(0, 4096)]);
    for disk in [&oldest, &Disk::new(2, MIB, &[(0, MIB)]), &newest] {
        source.store(disk, "");
    }
    std::fs::set_permissions(&source.files("data")[0], Permissions::from_mode(0o000)).unwrap();
    target.run_unprivileged(Work::Copy(source.access.clone()));
    let [first, second] = &target.ids()[..] else { panic!("two backups can be read: {:?}", target.ids()) };
    target.has(first, &oldest);
    target.has(second, &newest);
}

#[test]
fn a_copy_fails_if_it_leaves_out_a_snapshot_file_that_it_cannot_read() {
    let mut source = Vault::new();
    let target = Vault::new();
    source.access.cache_dir.clear();
    let readable = Disk::new(1, MIB, &[(0, 4096)]);
    source.store(&readable, "");
    let other = Disk::new(2, MIB, &[(0, 4096)]);
    let id = source.store(&other, "");
    let file = source.path().join("snapshots").join(&id);
    let receipt = source.path().join("receipts").join(&id);
    let description = std::fs::read(&receipt).unwrap();
    std::fs::remove_file(&receipt).unwrap();
    std::fs::set_permissions(&file, Permissions::from_mode(0o000)).unwrap();
    for work in [Work::Copy(source.access.clone()), plan_job(&source, "3")] {
        let Some(Output::Failure(reason)) = target.run_unprivileged(work) else { panic!("no refusal") };
        assert!(reason.contains("owner and permissions"), "{reason}");
    }
    target.has(&target.ids()[0], &readable);

    std::fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    flip_a_bit(&file);
    for work in [Work::Copy(source.access.clone()), plan_job(&source, "3")] {
        let Some(Output::Failure(reason)) = target.run_unprivileged(work) else { panic!("no refusal") };
        assert!(reason.contains(&id[..8]), "{reason}");
    }

    std::fs::write(receipt, description).unwrap();
    copy(&source, &target).unwrap();
    target.has(&target.ids()[1], &other);
}
