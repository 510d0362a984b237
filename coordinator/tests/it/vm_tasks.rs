//! Clones, exports, imports, builds and rollbacks are one request each, and their tasks survive each change of the leader.

use std::time::Duration;

use pvc_coordinator::services::{Images, SavedVms};
use pvc_model::command::{GuestFacts, VmReport, VolumeReport};
use pvc_model::feature::OURS;
use pvc_model::node::NodeFacts;
use pvc_model::task::TaskState;
use pvc_model::vm::{CloudInitResult, ObservedPhase, Power};
use pvc_model::volume::{RollBackPhase, VolumePhase};
use pvc_model::{Command, Name, Role};
use pvc_proto::v1;
use pvc_proto::v1::image_service_server::ImageService as _;
use pvc_proto::v1::saved_vm_service_server::SavedVmService as _;
use pvc_proto::v1::vm_service_server::VmService;
use tokio::time::sleep;
use tonic::Code;

use super::cluster::name;
use super::test_api::{TestApi, admin, from, refused, spec};

/// A snapshot, a copy and the snapshot's deletion, for each of two disks.
const PIECES_OF_WORK: usize = 6;

/// The VM "a" runs.
async fn site(admin_only: bool) -> TestApi {
    let api = TestApi::open().await;
    let (_, leader) = api.cluster.leader().await;
    for node in ["hv1", "hv2", "hv3"] {
        let facts = NodeFacts { cpus: 4, memory_mib: 4096, level: OURS.newest, ..NodeFacts::default() };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    leader.worlds().wait_for(|world| world.level() == OURS.newest).await.expect("raised");
    let disk = |volume: &str| v1::Disk { volume: volume.into(), create_bytes: 1 << 20, ..Default::default() };
    let spec = Some(v1::VmSpec { disks: vec![disk("a-root"), disk("a-data")], admin_only, ..spec() });
    let request = v1::CreateVmRequest { name: "a".into(), spec, ..Default::default() };
    api.vms().await.create_vm(admin(request)).await.expect("defined");
    while work(&api).await {}
    api.run("a", "hv1").await;
    api
}

fn request() -> v1::CloneVmRequest {
    let (name, new_name, request_id) = ("a".into(), "b".into(), "once".into());
    v1::CloneVmRequest { name, new_name, start: true, request_id, ..Default::default() }
}

async fn clone(api: &TestApi) -> Name {
    let task = api.vms().await.clone_vm(admin(request())).await.expect("accepted").into_inner();
    name(&task.meta.expect("a task").name)
}

/// A node finishes the work on one volume. False: there was none.
async fn work(api: &TestApi) -> bool {
    sleep(Duration::from_secs(1)).await;
    let (_, leader) = api.cluster.leader().await;
    let world = leader.world();
    let Some(volume) = world.busy_volumes().find(|volume| volume.status.worker.is_some()) else {
        return false;
    };
    let mut status = volume.status.clone();
    let (node, deleted) = (status.worker.clone().expect("a worker"), status.phase == VolumePhase::Deleting);
    (status.phase, status.size_bytes) = (VolumePhase::Ready, volume.spec.size_bytes);
    status.size_bytes = status.size_bytes.max(1 << 20);
    status.roll_back.iter_mut().for_each(|request| request.phase = RollBackPhase::Done);
    status.snapshots.retain(|snapshot| !snapshot.deleting);
    status.snapshots.iter_mut().for_each(|snapshot| snapshot.ready = true);
    let report = VolumeReport { name: volume.meta.name.clone(), uid: volume.meta.uid, status, deleted };
    leader.report(&node, 1, vec![], vec![report], None, None).await.expect("reported");
    true
}

async fn lose_the_leader(api: &TestApi) {
    let (old, _) = api.cluster.leader().await;
    let store = api.cluster.cut(old);
    assert_ne!(api.cluster.leader().await.0, old);
    api.cluster.join(old, store);
    sleep(Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
async fn it_ends_or_is_cancelled_although_the_leader_is_lost_after_each_step() {
    for cancel_after in (0..PIECES_OF_WORK).map(Some).chain([None]) {
        let api = site(false).await;
        let task = clone(&api).await;
        for step in 0.. {
            if cancel_after == Some(step) {
                api.cluster.insist(Command::CancelTask { name: task.clone() }, "cancel").await;
            }
            lose_the_leader(&api).await;
            assert_eq!(clone(&api).await, task, "a repeated request gets the same task");
            if !work(&api).await {
                break;
            }
        }
        if cancel_after.is_none() {
            api.says("b", ObservedPhase::Running, "").await;
        }
        let world = api.cluster.leader().await.1.world();
        let left = (world.tasks[&task].state, world.vms.len(), world.volumes.len());
        let expected =
            if cancel_after.is_some() { (TaskState::Cancelled, 1, 2) } else { (TaskState::Succeeded, 2, 4) };
        assert_eq!(left, expected, "cancelled after {cancel_after:?}");
        assert!(world.volumes.values().all(|it| it.status.snapshots.is_empty() && it.status.task.is_none()));
        assert!(world.vms.values().all(|vm| vm.task.is_none() && vm.desired == Power::On));
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_cannot_clone_an_admin_only_vm() {
    let api = site(true).await;
    let answer = api.vms().await.clone_vm(from("token/op", Some(Role::Operator), request())).await;
    assert_eq!(refused(answer).0, Code::PermissionDenied);
    clone(&api).await;
    let world = api.cluster.leader().await.1.world();
    assert!(world.volumes.len() == 4 && world.volumes.values().all(|volume| volume.spec.admin_only));
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_is_decided_with_the_callers_role() {
    let api = site(true).await;
    let vms = api.vms().await;
    let add_tags = vec!["web".to_owned()];
    let update =
        v1::UpdateVmRequest { name: "a".into(), add_tags, validate_only: true, ..Default::default() };
    let answer = vms.update_vm(from("token/op", Some(Role::Operator), update.clone())).await;
    assert_eq!(refused(answer).1, "admin-only");
    vms.update_vm(admin(update)).await.expect("an admin may");

    let spec = Some(v1::VmSpec { admin_only: true, ..spec() });
    let create = v1::CreateVmRequest { name: "b".into(), spec, validate_only: true, ..Default::default() };
    let answer = vms.create_vm(from("token/op", Some(Role::Operator), create)).await;
    assert_eq!(refused(answer).1, "admin-only");
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Export,
    Import,
    Build,
    Rollback,
}

async fn begin(api: &TestApi, kind: Kind) -> Name {
    let vms = api.vms().await;
    let (saved, vm) = (SavedVms(vms.0.clone()), "a".to_owned());
    let task = match kind {
        Kind::Export => saved.export_vm(admin(v1::ExportVmRequest { name: vm, ..Default::default() })).await,
        Kind::Import => {
            let descriptor_content =
                "vcpus: 1\nmemory: 128M\ndisks: [{volume: b-root}, {volume: b-data}]".into();
            let request = v1::ImportVmRequest {
                descriptor_name: "b.yaml".into(),
                descriptor_content,
                ..Default::default()
            };
            saved.import_vm(admin(request)).await
        }
        Kind::Build => {
            let spec = pvc_model::volume::VolumeSpec {
                image: true,
                ..pvc_model::volume::VolumeSpec::new(name("shared"), 1 << 20)
            };
            api.cluster.insist(Command::CreateVolume { name: name("base"), spec }, "base").await;
            while work(api).await {}
            let (name, base_image, script) = ("new".into(), "base".into(), "#!/bin/sh".into());
            let request =
                v1::BuildImageRequest { name, base_image, script, memory_mib: 128, ..Default::default() };
            Images(vms.0.clone()).build_image(admin(request)).await
        }
        Kind::Rollback => {
            let request =
                v1::CreateVmSnapshotRequest { vm: vm.clone(), snapshot: "s".into(), ..Default::default() };
            vms.create_vm_snapshot(admin(request)).await.expect("accepted");
            while work(api).await {}
            vms.roll_back_vm(admin(v1::RollBackVmRequest {
                vm,
                snapshot: "s".into(),
                start: true,
                ..Default::default()
            }))
            .await
        }
    };
    name(&task.expect("accepted").into_inner().meta.expect("a task").name)
}

/// A node, a guest or the client does the next thing that the task waits for.
async fn next(api: &TestApi, task: &Name) {
    if work(api).await {
        return;
    }
    let (_, leader) = api.cluster.leader().await;
    let world = leader.world();
    let task = &world.tasks[task];
    let Some(vm) = world.vm_by_uid(task.subject.uid()) else { return };
    let runs = vm.current_observation().is_some_and(|seen| seen.phase == ObservedPhase::Running);
    if task.stage_name() == "download" {
        let request = v1::FinishExportRequest { task: task.meta.name.to_string(), ..Default::default() };
        let descriptor =
            SavedVms(api.vms().await.0).finish_export(admin(request)).await.expect("finished").into_inner();
        assert!(
            descriptor.name == "a.yaml" && descriptor.content.contains(&vm.uid().to_string()),
            "{descriptor:?}"
        );
        let size =
            format!("# a-root.raw: {} bytes, CRC-32 ", world.volumes[&name("a-root")].status.size_bytes);
        assert!(descriptor.content.contains(&size), "{descriptor:?}");
    } else if vm.desired == Power::On && runs {
        let facts =
            Some(GuestFacts { cloud_init: Some(CloudInitResult::Succeeded), ..GuestFacts::default() });
        let report = VmReport { facts, ..VmReport::new(vm.uid()) };
        leader
            .report(&vm.placement.as_ref().expect("placed").node, 1, vec![report], vec![], None, None)
            .await
            .expect("reported");
    } else if vm.placement.is_some() {
        let phase = if vm.desired == Power::On { ObservedPhase::Running } else { ObservedPhase::Stopped };
        api.says(vm.meta.name.as_str(), phase, "").await;
    }
}

/// Cancels the task after each number of steps, until it is too late for that.
async fn loses_its_leader_and_is_cancelled_at_every_step(
    kind: Kind,
    done: (usize, usize),
    undone: (usize, usize),
) {
    for cancel_after in 0.. {
        let api = site(false).await;
        let task = begin(&api, kind).await;
        let world = async || api.cluster.leader().await.1.world();
        let mut cancelled = false;
        for step in 0..20 {
            if step == cancel_after {
                let (_, leader) = api.cluster.leader().await;
                cancelled = leader
                    .submit(Command::CancelTask { name: task.clone() }, "admin/root", None)
                    .await
                    .is_ok();
            }
            lose_the_leader(&api).await;
            if world().await.tasks[&task].is_over() {
                break;
            }
            next(&api, &task).await;
        }
        let world = world().await;
        let expected = if cancelled { (TaskState::Cancelled, undone) } else { (TaskState::Succeeded, done) };
        assert_eq!(
            (world.tasks[&task].state, (world.vms.len(), world.volumes.len())),
            expected,
            "after {cancel_after} steps"
        );
        let snapshots = usize::from(kind == Kind::Rollback);
        assert!(
            world
                .volumes
                .values()
                .all(|it| it.status.snapshots.len() == snapshots && it.status.task.is_none())
        );
        assert!(world.vms.values().all(|vm| vm.task.is_none()));
        if !cancelled {
            return assert!(cancel_after >= 2, "it had only {cancel_after} steps");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_export_leaves_no_snapshot() {
    loses_its_leader_and_is_cancelled_at_every_step(Kind::Export, (1, 2), (1, 2)).await;
}

#[tokio::test(start_paused = true)]
async fn an_import_is_whole_or_gone() {
    loses_its_leader_and_is_cancelled_at_every_step(Kind::Import, (2, 4), (1, 2)).await;
}

#[tokio::test(start_paused = true)]
async fn a_build_leaves_only_its_image() {
    loses_its_leader_and_is_cancelled_at_every_step(Kind::Build, (1, 4), (1, 3)).await;
}

#[tokio::test(start_paused = true)]
async fn a_rollback_releases_the_disks() {
    loses_its_leader_and_is_cancelled_at_every_step(Kind::Rollback, (1, 2), (1, 2)).await;
}

#[tokio::test(start_paused = true)]
async fn an_operator_cannot_export_an_admin_only_vm_or_read_an_admins_export() {
    let api = site(true).await;
    let saved = SavedVms(api.vms().await.0);
    let operator = Some(Role::Operator);
    let export = saved.export_vm(from(
        "token/op",
        operator,
        v1::ExportVmRequest { name: "a".into(), ..Default::default() },
    ));
    assert_eq!(refused(export.await).0, Code::PermissionDenied);
    let task = begin(&api, Kind::Export).await.to_string();
    while work(&api).await {}
    let request = v1::DownloadExportFileRequest { task: task.clone(), file: "a-root.raw".into(), offset: 0 };
    let download = saved.download_export_file(from("token/op", operator, request)).await;
    assert_eq!(download.err().map(|status| status.code()), Some(Code::PermissionDenied));
    let finish = saved.finish_export(from(
        "token/op",
        operator,
        v1::FinishExportRequest { task, ..Default::default() },
    ));
    assert_eq!(refused(finish.await).0, Code::PermissionDenied);
}
