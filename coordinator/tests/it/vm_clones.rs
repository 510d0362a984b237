//! A clone is one request, and its task survives each change of the leader.

use std::time::Duration;

use pvc_model::command::VolumeReport;
use pvc_model::feature::OURS;
use pvc_model::node::NodeFacts;
use pvc_model::task::TaskState;
use pvc_model::vm::{ObservedPhase, Power};
use pvc_model::volume::VolumePhase;
use pvc_model::{Command, Name, Role};
use pvc_proto::v1;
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
