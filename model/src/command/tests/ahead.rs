//! Imports that are copied ahead.

use super::adoption::with_ceph;
use super::saved_vms::{MIB, begin};
use super::schedule::with_plan;
use crate::command::Command::*;
use crate::command::{Adoption, ImportPlan, ImportRun, SpecPatch, VolumeReport};
use crate::task::TaskState::{Cancelled, Failed, Running, Succeeded};
use crate::task::{TaskFile, TaskState};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Disk, VmSpec};
use crate::volume::{Import, Imported, VolumePhase, VolumeStatus};
use crate::{Command, Name, Uid};

const DAY: u64 = 24 * 3_600_000;

fn plan(run: ImportRun, volumes: &[&str]) -> ImportPlan {
    let file = |volume: &&str| {
        let file = TaskFile { name: format!("{volume}.raw"), size_bytes: MIB, ..TaskFile::default() };
        (file, Some((name(volume), Import { raw: true, ..Import::default() })))
    };
    ImportPlan {
        name: name("b"),
        uid: Some(Uid::from_random(5)),
        spec: VmSpec { disks: volumes.iter().map(|volume| disk(volume, 0)).collect(), ..spec() },
        machine_type: String::new(),
        seed_nics: Vec::new(),
        files: volumes.iter().map(file).collect(),
        images: Vec::new(),
        run,
    }
}

fn import(plan: ImportPlan) -> Command {
    ImportVm(Box::new(plan))
}

fn complete(c: &mut Cluster, volume: &str) {
    let imported =
        Imported { format: "raw".into(), file_bytes: MIB, sha256: String::new(), crc32: String::new() };
    report(c, volume, |status| {
        status.phase = VolumePhase::Ready;
        status.size_bytes = MIB;
        status.imported = Some(Box::new(imported));
    });
}

fn report(c: &mut Cluster, volume: &str, change: impl FnOnce(&mut VolumeStatus)) {
    let volume = c.world.volumes[&name(volume)].clone();
    let mut status = volume.status.clone();
    change(&mut status);
    let node = status.worker.clone().unwrap();
    let report =
        VolumeReport { name: volume.meta.name.clone(), uid: volume.meta.uid, status, deleted: false };
    c.ok(Report { node, session: 1, vms: vec![], volumes: vec![report], facts: None });
}

/// The nodes do their work, but complete no upload.
fn settle(c: &mut Cluster, task: &Name) -> TaskState {
    for _ in 0..3 {
        c.ok(AdvanceTask { name: task.clone() });
        if !c.world.volumes.values().any(|volume| volume.awaits_blocks()) {
            c.work_volumes();
        }
    }
    c.world.tasks[task].state
}

#[test]
fn the_final_run_keeps_the_copies_and_brings_the_settings() {
    let mut c = Cluster::newest(&["hv1"]);
    let task = begin(&mut c, import(plan(ImportRun::Ahead, &["root", "gone"])));
    let root = c.world.volumes[&name("root")].meta.uid;
    c.now += 29 * DAY;
    assert_eq!(settle(&mut c, &task), Running);
    assert_eq!(c.rule(StartVm { name: name("b"), node: None }), "vm-busy");
    let patch = Box::new(SpecPatch { add_tags: [name("lost")].into(), ..SpecPatch::default() });
    assert_eq!(c.rule(UpdateVm { name: name("b"), patch, expected_revision: 0 }), "vm-busy");

    let mut last = plan(ImportRun::Final, &["root", "new"]);
    last.spec.vcpus = 2;
    last.spec.disks.push(disk("blank", MIB));
    for _ in 0..2 {
        c.ok(import(last.clone()));
    }
    assert_eq!((c.world.tasks.len(), c.world.volumes[&name("root")].meta.uid), (1, root));
    complete(&mut c, "root");
    c.ok(import(last));
    assert_eq!(c.world.volumes[&name("root")].meta.uid, root);
    assert_eq!(settle(&mut c, &task), Running);
    complete(&mut c, "new");
    assert_eq!(settle(&mut c, &task), Succeeded);
    assert_eq!(Vec::from_iter(c.world.volumes.keys().map(|name| name.as_str())), ["blank", "new", "root"]);
    assert_eq!(c.vm("b").spec.vcpus, 2);
}

#[test]
fn another_vm_pool_or_format_does_not_take_the_copy() {
    let mut c = Cluster::newest(&["hv1"]);
    begin(&mut c, import(plan(ImportRun::Ahead, &["root"])));
    let last = || plan(ImportRun::Final, &["root"]);
    let mut moved = last();
    moved.spec.disks[0].pool = Some(name("other"));
    let mut converted = last();
    converted.files[0].1 = Some((name("root"), Import::default()));
    let help = c.decide(import(converted.clone())).expect_err("it is an image").help;
    assert!(help.contains("--disk"), "{help}");
    let namesake = ImportPlan { uid: Some(Uid::from_random(6)), ..last() };
    for other in [moved, converted, namesake, plan(ImportRun::Once, &["root"])] {
        assert_eq!(c.rule(import(other)), "copied-ahead");
    }
    c.ok(CreateVolume { name: name("taken"), spec: crate::volume::VolumeSpec::new(name("shared"), MIB) });
    assert_eq!(c.rule(import(plan(ImportRun::Final, &["root", "taken"]))), "name-taken");
}

#[test]
fn a_disk_in_another_format_moves_up_when_one_is_removed() {
    let mut c = Cluster::newest(&["hv1"]);
    let with_image_last = |run, volumes: &[&str]| {
        let mut plan = plan(run, volumes);
        let (file, content) = plan.files.last_mut().unwrap();
        file.name = "data.qcow2".into();
        content.as_mut().unwrap().1.raw = false;
        import(plan)
    };
    let uids = |c: &Cluster| ["root", "disk2"].map(|volume| c.world.volumes[&name(volume)].meta.uid);
    begin(&mut c, with_image_last(ImportRun::Ahead, &["root", "disk2", "disk3"]));
    let [root, second] = uids(&c);
    c.ok(with_image_last(ImportRun::Final, &["root", "disk2"]));
    assert!(uids(&c)[0] == root && uids(&c)[1] != second);
}

#[test]
fn without_a_final_run_nothing_stays() {
    for end in ["cancel", "month"] {
        let mut c = Cluster::newest(&["hv1"]);
        let task = begin(&mut c, import(plan(ImportRun::Ahead, &["root"])));
        settle(&mut c, &task);
        match end {
            "cancel" => drop(c.ok(CancelTask { name: task.clone() })),
            _ => c.now += 31 * DAY,
        }
        assert_eq!(settle(&mut c, &task), if end == "cancel" { Cancelled } else { Failed }, "{end}");
        assert!(c.world.vms.is_empty() && c.world.volumes.is_empty(), "{end}");
    }
}

#[test]
fn a_copy_waits_for_its_node_until_the_next_run() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    begin(&mut c, import(plan(ImportRun::Ahead, &["root"])));
    let worker = |c: &Cluster| c.world.volumes[&name("root")].status.worker.clone().unwrap();
    let first = worker(&c);
    c.unreachable(first.as_str());
    c.ok(AssignVolumeWorker { name: name("root") });
    assert_eq!(worker(&c), first);
    c.ok(import(plan(ImportRun::Ahead, &["root"])));
    assert_ne!(worker(&c), first);
}

#[test]
fn a_copy_gets_the_serial_numbers_of_a_plain_import() {
    let volumes = ["customer-database-server-root", "customer-database-server-disk2"];
    let serials = |runs: &[ImportRun]| {
        let mut c = Cluster::newest(&["hv1"]);
        for run in runs {
            c.ok(import(plan(*run, &volumes)));
        }
        Vec::from_iter(c.vm("b").spec.disks.iter().map(|disk| disk.serial_number()))
    };
    let plain = serials(&[ImportRun::Final]);
    assert_ne!(plain[0], plain[1]);
    assert_eq!(serials(&[ImportRun::Ahead, ImportRun::Final]), plain);
}

#[test]
fn one_disk_that_fails_or_is_outdated_does_not_cost_the_others() {
    let mut c = Cluster::newest(&["hv1"]);
    let run = |run| import(plan(run, &["small", "large"]));
    let uids = |c: &Cluster| ["small", "large"].map(|volume| c.world.volumes[&name(volume)].meta.uid);
    let task = begin(&mut c, run(ImportRun::Ahead));
    let [small, large] = uids(&c);
    c.ok(run(ImportRun::Final));
    complete(&mut c, "small");
    c.ok(run(ImportRun::Ahead));
    assert!(uids(&c)[0] != small && uids(&c)[1] == large);

    c.ok(run(ImportRun::Final));
    complete(&mut c, "large");
    report(&mut c, "small", |status| {
        status.phase = VolumePhase::Failed;
        status.reason = "no room".into();
    });
    assert_eq!(settle(&mut c, &task), Running);
    assert_eq!(c.world.tasks[&task].message, "volume small: no room");
    let mut repaired = plan(ImportRun::Final, &["small", "large"]);
    repaired.files[0].0.name = "repaired.raw".into();
    c.ok(import(repaired));
    assert!(c.world.volumes[&name("small")].awaits_blocks());
    complete(&mut c, "small");
    assert_eq!((settle(&mut c, &task), uids(&c)[1], c.world.volumes.len()), (Succeeded, large, 2));
}

#[test]
fn a_continued_import_takes_new_settings_but_no_other_image() {
    let mut c = with_ceph();
    let with_image = |image: &str| {
        let mut plan = plan(ImportRun::Once, &["root"]);
        plan.spec.disks.push(Disk { pool: Some(name("vms")), ..disk("data", 0) });
        plan.images.push(Adoption { volume: name("data"), pool: name("vms"), image: image.into() });
        plan
    };
    c.ok(import(with_image("wrong")));
    assert_eq!(c.rule(import(with_image("right"))), "name-taken");
    let namesake = ImportPlan { uid: Some(Uid::from_random(6)), ..with_image("wrong") };
    assert_eq!(c.rule(import(namesake)), "name-taken");
    let mut larger = with_image("wrong");
    larger.spec.vcpus = 2;
    c.ok(import(larger));
    assert_eq!((c.vm("b").spec.vcpus, c.world.tasks.len()), (2, 1));
}

#[test]
fn a_copy_leaves_no_tpm_state_behind_when_an_image_becomes_its_first_disk() {
    let mut c = with_ceph();
    let with_tpm = |run| {
        let mut plan = plan(run, &["data"]);
        plan.spec.tpm = true;
        plan
    };
    c.ok(import(with_tpm(ImportRun::Ahead)));
    let mut last = with_tpm(ImportRun::Final);
    last.spec.disks.insert(0, Disk { pool: Some(name("vms")), ..disk("root", 0) });
    last.images.push(Adoption { volume: name("root"), pool: name("vms"), image: "old".into() });
    c.ok(import(last));
    assert!(c.vm("b").former_tpm_places.is_empty());
}

#[test]
fn backups_are_due_from_the_final_run_on() {
    let mut c = with_plan();
    let run = |run| import(ImportPlan { name: name("mail"), ..plan(run, &["system"]) });
    let is_covered = |c: &Cluster| c.world.backup_plans[&name("nightly")].covers(&c.world, &c.vm("mail"));
    let task = begin(&mut c, run(ImportRun::Ahead));
    assert!(!is_covered(&c));
    c.now += DAY;
    c.ok(run(ImportRun::Final));
    complete(&mut c, "system");
    assert_eq!(settle(&mut c, &task), Succeeded);
    assert!(is_covered(&c) && c.vm("mail").meta.created.0 == c.now);
}
