//! What the faults say about hosts that were shut down, and about VMs that wait.

use pvc_model::command::{MigrationEvent, MigrationReport, VmReport, VolumeReport};
use pvc_model::pool::{PoolKind, PoolSpec};
use pvc_model::vm::{Disk, ObservedPhase};
use pvc_model::volume::{VolumePhase, VolumeSpec, VolumeStatus};

use super::*;
use crate::test_api::report_of;

async fn submit(house: &House, command: Command) {
    house.cluster.leader().await.1.submit(command, "admin/test", None).await.expect("done");
}

/// Its message and help. Empty: it does not stand.
async fn fault(house: &House, fault: &str) -> String {
    let world = house.cluster.leader().await.1.world();
    world
        .faults
        .get(&name(fault))
        .map(|fault| format!("{}: {}", fault.message, fault.help))
        .unwrap_or_default()
}

async fn hv4_sees(house: &House, phase: ObservedPhase) {
    let (_, leader) = house.cluster.leader().await;
    let report = report_of(&leader.world().vms[&name("web1")], phase, "");
    leader.report(&name("hv4"), 1, vec![report], vec![], None, None).await.expect("reported");
}

async fn with_vm_on_hv4(spec: VmSpec) -> House {
    let house = House::new().await;
    submit(&house, Command::CreateVm { name: name("web1"), spec }).await;
    submit(&house, Command::StartVm { name: name("web1"), node: Some(name("hv4")) }).await;
    hv4_sees(&house, ObservedPhase::Running).await;
    house
}

#[tokio::test(start_paused = true)]
async fn hosts_that_stay_on_or_off_after_a_shutdown_of_the_cluster_are_reported() {
    let house = with_vm_on_hv4(VmSpec::new(1, 128)).await;
    submit(&house, Command::ShutDownCluster { grace_seconds: 60 }).await;
    sleep(Duration::from_secs(2)).await;
    hv4_sees(&house, ObservedPhase::Stopped).await;
    house.silence(&["hv4"]);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(fault(&house, "node-unfit.hv5").await, "");
    assert_eq!(fault(&house, "vms-not-started").await, "");
    sleep(Duration::from_secs(300)).await;
    assert!(fault(&house, "node-unfit.hv5").await.contains("has not powered off"));
    assert_eq!(fault(&house, "node-unfit.hv4").await, "");
    assert!(fault(&house, "vms-not-started").await.contains("web1"));
}

#[tokio::test(start_paused = true)]
async fn a_vm_whose_host_does_not_return_from_a_reboot_is_reported() {
    let house = with_vm_on_hv4(VmSpec { node_limit: [name("hv4")].into(), ..VmSpec::new(1, 128) }).await;
    submit(&house, Command::LeaveNode { node: name("hv4"), session: 1, within_seconds: 900 }).await;
    sleep(Duration::from_secs(2)).await;
    hv4_sees(&house, ObservedPhase::Stopped).await;
    sleep(Duration::from_secs(2)).await;
    house.silence(&["hv4"]);
    sleep(Duration::from_secs(840)).await;
    assert_eq!(fault(&house, "vms-not-started").await, "");
    sleep(Duration::from_secs(70)).await;
    assert_eq!(fault(&house, "node-unreachable.hv4").await, "");
    assert!(fault(&house, "vms-not-started").await.contains("web1"));
}

#[tokio::test(start_paused = true)]
async fn a_vm_that_is_not_recovered_asks_for_a_start() {
    let house = with_vm_on_hv4(VmSpec { recover: false, ..VmSpec::new(1, 128) }).await;
    house.silence(&["hv4"]);
    house.until("a fault", async || !fault(&house, "vms-wait-for-a-node").await.is_empty()).await;
    assert!(fault(&house, "vms-wait-for-a-node").await.contains("pvc vm start"));
}

async fn create_volumes(house: &House) {
    let (_, leader) = house.cluster.leader().await;
    let world = leader.world();
    for volume in world.busy_volumes() {
        let status = VolumeStatus {
            phase: VolumePhase::Ready,
            size_bytes: volume.spec.size_bytes,
            ..volume.status.clone()
        };
        let report =
            VolumeReport { name: volume.meta.name.clone(), uid: volume.meta.uid, status, deleted: false };
        let worker = volume.status.worker.as_ref().expect("a worker");
        leader.report(worker, 1, vec![], vec![report], None, None).await.expect("reported");
    }
}

async fn report_migration(house: &House, node: &str, event: MigrationEvent) {
    let (_, leader) = house.cluster.leader().await;
    let vm = leader.world().vms[&name("web1")].clone();
    let task = vm.migration.as_ref().expect("it migrates").task.clone();
    let migration = MigrationReport {
        task,
        event,
        address: "192.0.2.9".into(),
        error: String::new(),
        cost: String::new(),
    };
    let report = VmReport { migration: Some(migration), ..VmReport::new(vm.uid()) };
    leader.report(&name(node), 1, vec![report], vec![], None, None).await.expect("reported");
}

#[tokio::test(start_paused = true)]
async fn a_vm_that_was_lost_while_its_local_disk_was_copied_is_reported() {
    let house = House::new().await;
    let nodes = [name("hv4"), name("hv5")].into();
    let spec = PoolSpec { kind: PoolKind::LocalDirectory, path: "/srv/own".into(), nodes };
    submit(&house, Command::CreatePool { name: name("own"), spec }).await;
    let spec = VolumeSpec { node: Some(name("hv4")), ..VolumeSpec::new(name("own"), 1 << 20) };
    submit(&house, Command::CreateVolume { name: name("root"), spec }).await;
    create_volumes(&house).await;
    let spec = VmSpec { disks: vec![Disk::new(name("root"), name("own"))], ..VmSpec::new(1, 128) };
    submit(&house, Command::CreateVm { name: name("web1"), spec }).await;
    submit(&house, Command::StartVm { name: name("web1"), node: Some(name("hv4")) }).await;
    hv4_sees(&house, ObservedPhase::Running).await;
    submit(&house, Command::MoveVm { name: name("web1"), node: Some(name("hv5")), method: None }).await;
    create_volumes(&house).await;
    report_migration(&house, "hv5", MigrationEvent::Ready).await;
    report_migration(&house, "hv4", MigrationEvent::Absent).await;
    report_migration(&house, "hv5", MigrationEvent::Absent).await;
    house.until("a fault", async || fault(&house, "vms-not-started").await.contains("web1")).await;
}
