//! Imports that are copied ahead.

use super::saved_vms::{MIB, begin};
use crate::command::Command::*;
use crate::command::{ImportPlan, ImportRun, SpecPatch, VolumeReport};
use crate::task::{TaskFile, TaskState};
use crate::task::TaskState::{Cancelled, Failed, Running, Succeeded};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::VmSpec;
use crate::volume::{Import, Imported, VolumePhase};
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
        files: volumes.iter().map(file).collect(),
        images: Vec::new(),
        run,
    }
}

fn import(plan: ImportPlan) -> Command {
    ImportVm(Box::new(plan))
}

fn complete(c: &mut Cluster, volume: &str) {
    let volume = c.world.volumes[&name(volume)].clone();
    let mut status = volume.status.clone();
    status.phase = VolumePhase::Ready;
    status.size_bytes = MIB;
    let imported =
        Imported { format: "raw".into(), file_bytes: MIB, sha256: String::new(), crc32: String::new() };
    status.imported = Some(Box::new(imported));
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
    assert_eq!(c.rule(import(plan(ImportRun::Ahead, &["root", "new"]))), "copied-ahead");
    c.ok(import(last));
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
    let namesake = ImportPlan { uid: Some(Uid::from_random(6)), ..last() };
    for other in [moved, converted, namesake, plan(ImportRun::Once, &["root"])] {
        assert_eq!(c.rule(import(other)), "copied-ahead");
    }
    c.ok(CreateVolume { name: name("taken"), spec: crate::volume::VolumeSpec::new(name("shared"), MIB) });
    assert_eq!(c.rule(import(plan(ImportRun::Final, &["root", "taken"]))), "name-taken");
}

#[test]
fn without_a_final_run_nothing_stays() {
    for end in ["cancel", "month", "stale"] {
        let mut c = Cluster::newest(&["hv1"]);
        let task = begin(&mut c, import(plan(ImportRun::Ahead, &["root"])));
        settle(&mut c, &task);
        match end {
            "cancel" => drop(c.ok(CancelTask { name: task.clone() })),
            "month" => c.now += 31 * DAY,
            _ => complete(&mut c, "root"),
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
