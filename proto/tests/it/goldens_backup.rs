//! Stored examples of repositories, backup plans, backup records and their tasks.

use pvc_model::backup::{
    BackupFilter, BackupPlan, BackupRecord, Boot, ClusterRestore, Damage, Fallback, GoodBackup, Inventory,
    LastCopy, Maintenance, MissingBackup, PlanCopy, PlanSpec, Rehearsal, Repository, RepositorySpec,
    RepositoryStatus, RestoreCourse, RestoreMode, RestoreTest, Runs, Series, TestCriteria, TestRun, Verdict,
    Work,
};
use pvc_model::bmc::Sealed;
use pvc_model::task::{Subject, Task, TaskFile, TaskState};
use pvc_model::volume::{BackupBase, Overlay, Volume};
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
        ..RepositorySpec::default()
    };
    let status = RepositoryStatus {
        id: "ab".repeat(32),
        key_saved: true,
        problem: "hv1: it does not answer".into(),
        stored_bytes: 1 << 40,
        verified: Some(TIME),
        pruned: Some(TIME.plus_seconds(1)),
        cluster_saved: Some(TIME.plus_seconds(2)),
        locked: None,
        lock_days: 0,
        verified_parts: 31,
        damage: Damage {
            files: vec!["data/ab/abcd".into()],
            denied_files: Vec::new(),
            backups: vec![("cd".repeat(32), "vm/web1".into())],
        },
        ..RepositoryStatus::default()
    };
    let secrets = Sealed(vec![1, 2, 3]);
    let mut repository = Repository { meta: meta("vault"), spec, secrets, status };
    check("repositories.bin", Object::Repository(repository.clone()));
    (repository.status.locked, repository.status.lock_days) = (Some(TIME), 30);
    check("repositories-locked.bin", Object::Repository(repository.clone()));

    repository.spec.verify_days = 90;
    repository.spec.verify_at_seconds = Some(18_000);
    repository.status.unused_bytes = 1 << 30;
    repository.status.inventory = Inventory {
        missing: vec![MissingBackup { id: "ef".repeat(32), subject: "vm/db".into(), has_receipt: true }],
        future: vec![("01".repeat(32), "cluster".into())],
    };
    let runs = Runs {
        began: TIME.plus_seconds(2),
        succeeded: Some(TIME),
        unfinished_since: Some(TIME.plus_seconds(1)),
        failure: "it is full".into(),
        task: name("4711"),
        last_copy: None,
    };
    let kinds = Maintenance::OWN.into_iter().chain([Maintenance::Copy { plan: name("hourly") }]);
    repository.status.maintenance = kinds.map(|kind| (kind, runs.clone())).collect();
    check("repositories-maintained.bin", Object::Repository(repository.clone()));

    let good = GoodBackup { id: "23".repeat(32), time: TIME };
    let last_copy = Some(LastCopy { uid: repository.meta.uid, subject: "vm/db".into(), good });
    repository
        .status
        .maintenance
        .insert(Maintenance::Copy { plan: name("hourly") }, Runs { last_copy, ..runs });
    check("repositories-copied.bin", Object::Repository(repository.clone()));

    repository.status.damage.denied_files.push("index/4567".into());
    check("repositories-denied.bin", Object::Repository(repository));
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
        test_days: 0,
        test_criteria: TestCriteria::default(),
        copy: None,
    };
    let mut plan = BackupPlan {
        meta: meta("hourly"),
        spec,
        requested: Some(TIME),
        restored: false,
        former_copies: Default::default(),
    };
    check("backup_plan.bin", Object::BackupPlan(plan.clone()));
    (plan.spec.test_days, plan.spec.test_criteria) = (7, criteria());
    check("backup_plan-tested.bin", Object::BackupPlan(plan.clone()));
    plan.spec.copy = Some(PlanCopy { repository: name("offsite"), keep: "4w".parse().ok() });
    check("backup_plan-copied.bin", Object::BackupPlan(plan.clone()));
    check("backup_plan-restored.bin", Object::BackupPlan(BackupPlan { restored: true, ..plan.clone() }));
    plan.former_copies.insert("ab".repeat(32), "7y".parse().unwrap());
    check("backup_plan-former-copies.bin", Object::BackupPlan(plan));
}

fn criteria() -> TestCriteria {
    let command = ["test", "", "a b"].map(str::to_owned).into();
    TestCriteria { text: "login:".into(), command, timeout_seconds: 60 }
}

pub fn check_volume(mut volume: Volume) {
    let (repository, status) = (name("vault"), &mut volume.status);
    (status.snapshots[0].backup_to, status.snapshots[0].copied) = (Some(repository.clone()), true);
    status.backup_bases =
        vec![BackupBase { repository: repository.clone(), snapshot: name("copy-1"), created: TIME }];
    status.overlay = Some(Box::new(Overlay {
        repository,
        backup: "cd".repeat(32),
        disk: 1,
        replaced: Some(uid(7)),
        also_replaced: Default::default(),
    }));
    check("volume-backups.bin", Object::Volume(volume));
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
        missed_changes: false,
        expiry_error: String::new(),
        read_failures: 0,
    };
    let series = vec![Series { plan: None, good: None, ..planned.clone() }, planned];
    let mut record = BackupRecord { meta: meta(&uid(7).to_string()), series, test: None };
    check("backup_record.bin", Object::BackupRecord(record.clone()));
    let (repository, backup, message) = (name("vault"), "cd".repeat(32), "no agent".into());
    record.test = Some(RestoreTest {
        repository,
        backup,
        time: TIME,
        verdict: Verdict::Started,
        message,
        screenshot_node: None,
    });
    record.series[1].missed_changes = true;
    check("backup_record-tested.bin", Object::BackupRecord(record.clone()));
    record.test.iter_mut().for_each(|test| test.screenshot_node = Some(name("hv2")));
    check("backup_record-screenshot.bin", Object::BackupRecord(record));
}

#[test]
fn tasks_of_restores() {
    let stored = |kind| {
        Object::Task(Task {
            meta: meta("4712"),
            kind,
            subject: Subject::Repository { uid: uid(9), name: name("vault") },
            actor: "admin/root".into(),
            below_admin: false,
            state: TaskState::Running,
            stage: 0,
            stage_since: TIME,
            message: String::new(),
            started: TIME,
            ended: None,
            cancel_requested: false,
        })
    };
    for (file, kind) in [
        ("task-restore-fallback.bin", "backup.restore"),
        ("task-remove-matching.bin", "backup.remove-matching"),
        ("task-cluster-restore.bin", "cluster.restore"),
        ("task-cluster-rehearse.bin", "cluster.rehearse"),
    ] {
        // The last one has the most arguments.
        check(file, stored(kinds().into_iter().rfind(|example| example.as_str() == kind).unwrap()));
    }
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
    let test = |verdict| Boot::Test(Box::new(TestRun { of: uid(8), criteria: criteria(), verdict }));
    let boots = [Boot::No, Boot::Instant, test(None), test(Some(Verdict::Failed))];
    let fallback =
        Fallback { is_copy: true, pool: Some(name("fast")), disk: Some(name("data")), discards: true };
    let course = |mode| match mode {
        RestoreMode::NewVm => RestoreCourse::default(),
        _ => RestoreCourse {
            summary: "from backup cdcdcdcd".into(),
            has_notes: mode == RestoreMode::InPlace,
            fallback: Some(fallback.clone()),
            rehearsal: Some(name("4711")),
            salvage: None,
        },
    };
    let restore = |(mode, boot)| Work::Restore {
        backup: backup.clone(),
        mode,
        replaces: vec![name("root")],
        boot,
        course: Box::new(course(mode)),
    };
    let cluster =
        ClusterRestore { pools: [(name("old"), name("new"))].into(), start: true, ..Default::default() };
    let chosen = ClusterRestore {
        state: "ef".repeat(32),
        until: Some(TIME),
        tags: [name("db"), name("prod")].into(),
        instant: true,
        ..cluster.clone()
    };
    let rehearsal =
        Rehearsal { criteria: criteria(), hold_seconds: 600, owns_repository: true, passed: Some(false) };
    let rehearsed = ClusterRestore { rehearsal: Some(rehearsal), ..chosen.clone() };
    let filter = BackupFilter {
        object: Some(uid(7)),
        states: true,
        plan: Some(name("hourly")),
        cluster: "ab".repeat(8),
        before: TIME,
    };
    let restores: Vec<Work> = modes.into_iter().zip(boots).map(restore).collect();
    let create = Work::Create { plan: Some(name("hourly")), off_at: Some(0), summary: "1 MiB stored".into() };
    let of_repository = [
        Work::Remove { backup },
        Work::Open,
        Work::Verify { daily: true, repair: false },
        Work::Verify { daily: false, repair: true },
        Work::Prune,
        Work::ExtendLocks,
        Work::Undelete,
        Work::SaveCluster,
        Work::RestoreCluster(Box::new(cluster)),
        Work::RestoreCluster(Box::new(chosen)),
        Work::RestoreCluster(Box::new(rehearsed)),
        Work::RemoveMatching(Box::new(filter)),
        Work::Copy { from: name("offsite"), plan: None },
    ];
    let with_files = restores.into_iter().chain([create]).map(|work| work.kind(&vault, vec![file.clone()]));
    with_files.chain(of_repository.map(|work| work.kind(&vault, Vec::new()))).collect()
}
