//! Stored examples of repositories, backup plans, backup records and their tasks.

use pvc_model::backup::{
    BackupPlan, BackupRecord, Damage, GoodBackup, PlanSpec, Repository, RepositorySpec, RepositoryStatus,
    RestoreMode, Series, Work,
};
use pvc_model::bmc::Sealed;
use pvc_model::task::TaskFile;
use pvc_model::{Object, Timestamp};

use crate::goldens::{check, meta, name, uid};

const TIME: Timestamp = Timestamp(1_795_000_005_000);

#[test]
fn repository() {
    let spec = RepositorySpec {
        location: "https://s3.example.org/bucket/pvc".into(),
        region: "eu-1".into(),
        ca_pem: String::new(),
        read_only: true,
    };
    let status = RepositoryStatus {
        id: "ab".repeat(32),
        key_saved: true,
        problem: "hv1: it does not answer".into(),
        stored_bytes: 1 << 40,
        verified: Some(TIME),
        pruned: Some(TIME.plus_seconds(1)),
        cluster_saved: Some(TIME.plus_seconds(2)),
        verified_parts: 31,
        damage: Damage {
            files: vec!["data/ab/abcd".into()],
            backups: vec![("cd".repeat(32), "vm/web1".into())],
        },
    };
    let secrets = Sealed(vec![1, 2, 3]);
    check("repositories.bin", Object::Repository(Repository { meta: meta("vault"), spec, secrets, status }));
}

#[test]
fn plan() {
    let spec = PlanSpec {
        repository: name("vault"),
        tags: [name("db")].into(),
        volumes: true,
        at_seconds: 9000,
        every_seconds: 3600,
        days: [0, 6].into(),
        time_zone: "Europe/Berlin".into(),
        keep: "3,24h,7d,4w,12m,2y".parse().unwrap(),
        rate_bytes: 200 << 20,
        paused: true,
    };
    check(
        "backup_plan.bin",
        Object::BackupPlan(BackupPlan { meta: meta("hourly"), spec, requested: Some(TIME) }),
    );
}

#[test]
fn record() {
    let planned = Series {
        repository: name("vault"),
        plan: Some(name("hourly")),
        good: Some(GoodBackup { id: "cd".repeat(32), time: TIME }),
        attempted: TIME.plus_seconds(3600),
        attempts: 2,
        task: name("4711"),
    };
    let series = vec![Series { plan: None, good: None, ..planned.clone() }, planned];
    check(
        "backup_record.bin",
        Object::BackupRecord(BackupRecord { meta: meta(&uid(7).to_string()), series }),
    );
}

/// Each kind of work, for the round trips.
pub fn kinds() -> Vec<pvc_model::task::TaskKind> {
    let (backup, vault) = ("cd".repeat(32), name("vault"));
    let file = TaskFile {
        name: "disk0".into(),
        size_bytes: 512,
        volume: Some((name("root"), uid(7))),
        ..Default::default()
    };
    let modes = [RestoreMode::NewVm, RestoreMode::NewVolume, RestoreMode::InPlace, RestoreMode::Disk];
    let restores =
        modes.map(|mode| Work::Restore { backup: backup.clone(), mode, replaces: vec![name("root")] });
    let create = Work::Create { plan: Some(name("hourly")), off_at: Some(0), summary: "1 MiB stored".into() };
    let of_repository = [
        Work::Remove { backup },
        Work::Open,
        Work::Verify { daily: true, repair: false },
        Work::Verify { daily: false, repair: true },
        Work::Prune,
        Work::SaveCluster,
        Work::RestoreCluster { pools: [(name("old"), name("new"))].into(), start: true },
    ];
    let with_files = restores.into_iter().chain([create]).map(|work| work.kind(&vault, vec![file.clone()]));
    with_files.chain(of_repository.map(|work| work.kind(&vault, Vec::new()))).collect()
}
