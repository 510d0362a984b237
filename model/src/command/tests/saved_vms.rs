//! Exports, imports and builds: what they refuse, and how they end by themselves. `coordinator/tests/it/vm_tasks.rs` cancels them.

use crate::command::Command::*;
use crate::command::{GuestFacts, ImportPlan, ImportRun, VmReport, VolumeReport};
use crate::network::Attachment;
use crate::task::TaskState::{Failed, Running, Succeeded};
use crate::task::{TaskFile, TaskKind, TaskState};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{CloudInit, CloudInitResult, Disk, DiskBus, Firmware, Mac, Nic, ObservedPhase, VmSpec};
use crate::volume::{Import, Imported, VolumePhase};
use crate::{Command, Name, Uid};

pub(super) const MIB: u64 = 1 << 20;
const MINUTE: u64 = 60_000;

pub(super) fn begin(c: &mut Cluster, command: Command) -> Name {
    c.now += 1;
    c.ok(command);
    c.last_task().meta.name
}

/// The nodes do their work, and the leader looks at the task.
pub(super) fn settle(c: &mut Cluster, task: &Name) -> (TaskState, String) {
    for _ in 0..3 {
        c.ok(AdvanceTask { name: task.clone() });
        c.work_volumes();
    }
    (c.world.tasks[task].state, c.world.tasks[task].message.clone())
}

pub(super) fn with_vm() -> Cluster {
    let mut c = Cluster::newest(&["hv1"]);
    c.ok(CreateVm {
        name: name("a"),
        spec: VmSpec { disks: vec![disk("root", MIB), disk("data", MIB)], ..spec() },
    });
    c.work_volumes();
    c
}

#[test]
fn an_export_lives_while_it_is_renewed_and_then_deletes_its_snapshot() {
    let mut c = with_vm();
    c.running_as_made("a", "hv1");
    let task = begin(&mut c, ExportVm { name: name("a") });
    assert_eq!(c.rule(FinishExport { task: task.clone() }), "export-ready");
    for _ in 0..3 {
        assert_eq!(settle(&mut c, &task).0, Running);
        c.now += 14 * MINUTE;
        c.ok(RenewTransfer { task: task.clone() });
    }
    c.now += 16 * MINUTE;
    assert_eq!(settle(&mut c, &task), (Failed, "nothing was downloaded for 15 minutes".into()));
    assert!(c.world.volumes.values().all(|it| it.status.snapshots.is_empty() && it.status.task.is_none()));
}

#[test]
fn an_export_names_the_disks_that_are_no_volumes() {
    let mut c = with_vm();
    let export = |c: &mut Cluster| {
        let task = begin(c, ExportVm { name: name("a") });
        settle(c, &task);
        c.ok(FinishExport { task: task.clone() });
        settle(c, &task)
    };
    assert_eq!(export(&mut c), (Succeeded, String::new()));
    let mut vm = crate::vm::Vm::clone(&c.world.vms[&name("a")]);
    vm.spec.raw_xml = "<domain><devices>\
        <disk type='file'><target dev='vdc'/><source file='/nfs/a'/></disk>\
        </devices></domain>"
        .to_owned();
    c.world.put(crate::change::Object::Vm(vm));
    assert_eq!(export(&mut c), (Succeeded, "left out, because only volumes are exported: vdc".into()));
}

#[test]
fn an_export_of_a_vm_that_is_off_is_never_finished_after_a_change() {
    let changes = [
        StartVm { name: name("a"), node: None },
        RenameVolume { name: name("data"), new_name: name("other"), expected_revision: 0 },
        RollBackVolume { volume: name("data"), snapshot: name("s") },
        DeleteVm { name: name("a"), delete_volumes: false, expected_revision: 0 },
    ];
    for change in changes.map(Some).into_iter().chain([None]) {
        let mut c = with_vm();
        c.ok(CreateVolumeSnapshot { volume: name("data"), snapshot: name("s"), description: String::new() });
        c.work_volumes();
        let task = begin(&mut c, ExportVm { name: name("a") });
        c.now += 1;
        change.clone().map(|change| c.ok(change));
        c.work_volumes();
        assert_eq!(c.run(FinishExport { task: task.clone() }).is_ok(), change.is_none(), "{change:?}");
        assert_eq!(settle(&mut c, &task).0, if change.is_none() { Succeeded } else { Failed }, "{change:?}");
    }
}

fn import(crc32: &str) -> Command {
    let file = |name: &str| TaskFile {
        name: name.into(),
        size_bytes: MIB,
        crc32: crc32.into(),
        ..TaskFile::default()
    };
    let raw = Import { raw: true, ..Import::default() };
    ImportVm(Box::new(ImportPlan {
        name: name("b"),
        uid: Some(Uid::from_random(5)),
        spec: VmSpec { disks: vec![disk("b-root", 0), disk("blank", MIB)], ..spec() },
        machine_type: "pc-i440fx-7.2".into(),
        seed_nics: Vec::new(),
        files: vec![(file("b-root.raw"), Some((name("b-root"), raw))), (file("b.nvram"), None)],
        images: Vec::new(),
        run: ImportRun::Once,
    }))
}

fn upload(c: &mut Cluster, crc32: &str) {
    let volume = c.world.volumes[&name("b-root")].clone();
    let mut status = volume.status.clone();
    (status.phase, status.size_bytes) = (VolumePhase::Ready, MIB);
    status.imported = Some(Box::new(Imported {
        format: "raw".into(),
        file_bytes: MIB,
        sha256: String::new(),
        crc32: crc32.into(),
    }));
    let report = VolumeReport { name: name("b-root"), uid: volume.meta.uid, status, deleted: false };
    c.ok(Report { node: name("hv1"), session: 1, vms: vec![], volumes: vec![report], facts: None });
}

#[test]
fn an_import_is_the_same_machine_when_all_its_files_have_arrived() {
    let mut c = Cluster::newest(&["hv1"]);
    let task = begin(&mut c, import("0000abcd"));
    c.ok(import("0000abcd"));
    assert_eq!(c.world.tasks.len(), 1, "the same request continues it");
    assert_eq!(c.rule(import("ffffffff")), "name-taken");
    upload(&mut c, "0000abcd");
    assert_eq!(settle(&mut c, &task), (Running, "waits for b.nvram".into()));
    assert_eq!(c.rule(StartVm { name: name("b"), node: None }), "vm-busy");
    c.ok(FirmwareArrived { task: task.clone(), file: "b.nvram".into() });
    assert_eq!(settle(&mut c, &task).0, Succeeded);
    let vm = c.vm("b");
    assert_eq!((vm.uid(), vm.machine_type.as_str(), &vm.task), (Uid::from_random(5), "pc-i440fx-7.2", &None));
    assert!(c.world.volumes.values().all(|volume| volume.goes_with(&vm) && volume.status.task.is_none()));
}

#[test]
fn an_imported_guest_knows_its_nics_by_their_old_numbers() {
    let removed = Mac([0x52, 0x54, 0, 0, 0, 1]);
    let kept = Mac([0x52, 0x54, 0, 0, 0, 2]);
    let ImportVm(mut plan) = import("0000abcd") else { unreachable!() };
    plan.spec.nics = vec![Nic { mac: Some(kept), ..Nic::new(Attachment::Bridge("br0".into())) }];
    plan.spec.cloud_init = Some(CloudInit::default());
    plan.seed_nics = vec![removed, kept];
    let mut cluster = Cluster::newest(&["hv1"]);
    for _ in 0..2 {
        cluster.ok(ImportVm(plan.clone()));
        assert_eq!(cluster.vm("b").seed_nics, [removed, kept]);
    }
}

#[test]
fn a_run_that_cannot_continue_an_import_learns_what_differs() {
    let mut c = Cluster::newest(&["hv1"]);
    let task = begin(&mut c, import("0000abcd"));
    let refusal = c.decide(import("ffffffff")).expect_err("it has other files");
    assert_eq!(refusal.detail, "its unfinished import was begun with other files");
    assert!(refusal.help.contains(&format!("pvc task cancel {task}")), "{}", refusal.help);
}

#[test]
fn a_damaged_or_abandoned_import_leaves_nothing() {
    for (crc32, wait, cause) in
        [("0000dead", 0, "is damaged"), ("0000abcd", 25 * 60 * MINUTE, "for 24 hours")]
    {
        let mut c = Cluster::newest(&["hv1"]);
        let task = begin(&mut c, import("0000abcd"));
        c.now += 1;
        upload(&mut c, crc32);
        c.now += wait;
        c.ok(AdvanceTask { name: task.clone() });
        assert!(
            !c.world.volumes[&name("b-root")].status.firmware_of.is_empty(),
            "its variables are deleted too"
        );
        let (state, message) = settle(&mut c, &task);
        assert!(state == Failed && message.contains(cause), "{message}");
        assert!(c.world.vms.is_empty() && c.world.volumes.is_empty());
    }
}

#[test]
fn only_a_complete_import_takes_over_the_firmware_of_an_undefined_vm() {
    let uid = Uid::from_random(5);
    for (crc32, end) in [("0000dead", Failed), ("0000abcd", Succeeded)] {
        let mut c = Cluster::newest(&["hv1"]);
        let old = VmSpec { firmware: Firmware::Uefi, disks: vec![disk("old", MIB)], ..spec() };
        c.ok(RedefineVm { name: name("a"), spec: old, uid });
        c.work_volumes();
        c.ok(DeleteVm { name: name("a"), delete_volumes: false, expected_revision: 0 });
        let task = begin(&mut c, import("0000abcd"));
        assert_eq!(c.vm("b").uid(), uid);
        c.ok(FirmwareArrived { task: task.clone(), file: "b.nvram".into() });
        upload(&mut c, crc32);
        c.ok(AdvanceTask { name: task.clone() });
        assert!(c.world.volumes[&name("b-root")].status.firmware_of.is_empty(), "it would delete the state");
        assert_eq!(settle(&mut c, &task).0, end);
        assert_eq!(c.world.volumes[&name("old")].status.firmware_of.contains(&uid), end == Failed);
    }
}

#[test]
fn an_import_never_takes_an_existing_volume() {
    let mut c = Cluster::newest(&["hv1"]);
    c.ok(CreateVolume { name: name("blank"), spec: crate::volume::VolumeSpec::new(name("shared"), MIB) });
    assert_eq!(c.rule(import("")), "name-taken");
}

#[test]
fn an_import_gets_no_unused_volume_as_a_cd_until_all_nodes_have_reported() {
    let mut c = Cluster::newest(&["hv1"]);
    c.ok(CreateVolume { name: name("spare"), spec: crate::volume::VolumeSpec::new(name("shared"), MIB) });
    c.work_volumes();
    let ImportVm(mut plan) = import("") else { unreachable!() };
    plan.spec.disks.push(Disk { cdrom: true, bus: DiskBus::Sata, ..disk("spare", 0) });
    c.ok(BeginRecovery { recoveries: 1, members: [1].into() });
    assert_eq!(c.rule(ImportVm(plan)), "volume-confirmed");
    c.ok(import(""));
}

#[test]
fn a_build_reserves_its_name_and_makes_an_image_only_of_a_script_that_has_succeeded() {
    let failed = || CloudInitResult::Failed("no such package".into());
    for (result, keep, left) in [
        (CloudInitResult::Succeeded, false, "new image"),
        (failed(), false, ""),
        (failed(), true, "vm/build-new build-new-root"),
    ] {
        let mut c = Cluster::newest(&["hv1"]);
        let spec = VmSpec { disks: vec![disk("new", MIB)], ..spec() };
        let build = BuildImage { name: name("new"), spec, keep };
        let task = begin(&mut c, build.clone());
        assert_eq!(c.rule(build), "name-taken");
        c.work_volumes();
        c.sees("build-new", ObservedPhase::Running);
        assert_eq!(settle(&mut c, &task).0, Running);
        let facts = Some(GuestFacts { cloud_init: Some(result.clone()), ..GuestFacts::default() });
        let vms = vec![VmReport { facts, ..VmReport::new(c.vm("build-new").uid()) }];
        c.ok(Report { node: name("hv1"), session: 1, vms, volumes: vec![], facts: None });
        if settle(&mut c, &task).0 == Running {
            assert!(!c.world.volumes[&name("new")].spec.image, "its guest may still write");
            c.sees("build-new", ObservedPhase::Stopped);
        }
        let (state, message) = settle(&mut c, &task);
        assert!(
            if result == failed() {
                let kind =
                    TaskKind::ImageBuild { image: name("new"), keep, output: "no such package".into() };
                state == Failed && !message.contains("no such") && c.world.tasks[&task].kind == kind
            } else {
                state == Succeeded
            },
            "{message}"
        );
        let volumes = c
            .world
            .volumes
            .values()
            .map(|it| format!("{}{}", it.meta.name, if it.spec.image { " image" } else { "" }));
        assert_eq!(
            c.world.vms.values().map(|vm| vm.subject()).chain(volumes).collect::<Vec<_>>().join(" "),
            left
        );
    }
}
