//! A VM with a TPM: its state is in its pool before the VM is said to be off, whatever happens to the daemon and the pool.

use pvc_model::Uid;
use pvc_model::command::Command::*;
use pvc_model::phase::VmPhase;
use pvc_model::task::TaskState;
use pvc_model::vm::{Disk, DiskBus, VmSpec};

use super::{Lab, name, spec};
use crate::hypervisor::EndReason;
use crate::storage::{StatePart, StorageDriver};

const STATE: &str = "tpm2/tpm2-00.permall";

fn with_tpm() -> VmSpec {
    let disk = Disk {
        volume: name("a-root"),
        bus: DiskBus::Virtio,
        read_only: false,
        create_bytes: 1 << 30,
        pool: Some(name("shared")),
        image: None,
        image_snapshot: None,
        cdrom: false,
        limits: Default::default(),
        cache: Default::default(),
        serial: Default::default(),
        pci_address: None,
        drive_address: None,
    };
    VmSpec { disks: vec![disk], tpm: true, ..spec() }
}

/// With VM "a", which runs on hv1.
async fn lab(nodes: &[&str]) -> Lab {
    let lab = Lab::of(nodes).await;
    lab.pass(1.0).await;
    lab.ok(RaiseLevel { leader: pvc_model::feature::OURS });
    lab.ok(CreateVm { name: name("a"), spec: with_tpm() });
    lab.pass(3.0).await;
    lab.ok(StartVm { name: name("a"), node: Some(name("hv1")) });
    lab.pass(2.0).await;
    assert_eq!(lab.phase("a"), VmPhase::Running);
    lab
}

/// What the TPM's emulator writes on a host.
fn writes(lab: &Lab, host: usize, state: &str) {
    let file = lab.tpm(host, lab.vm("a").uid()).join(STATE);
    std::fs::create_dir_all(file.parent().expect("a directory")).expect("made");
    std::fs::write(file, state).expect("written");
}

fn on_host(lab: &Lab, host: usize, vm: Uid) -> Option<String> {
    std::fs::read_to_string(lab.tpm(host, vm).join(STATE)).ok()
}

async fn in_pool(lab: &Lab, vm: Uid) -> Option<String> {
    let state = lab.pool.state(vm, StatePart::Tpm2).await.expect("read");
    state.map(|state| String::from_utf8(state).expect("text"))
}

#[tokio::test(start_paused = true)]
async fn a_vm_that_is_started_elsewhere_leaves_no_tpm_behind() {
    let lab = lab(&["hv1", "hv2"]).await;
    let uid = lab.vm("a").uid();
    writes(&lab, 0, "sealed");
    lab.ok(StopVm { name: name("a") });
    lab.pass(3.0).await;
    assert_eq!(lab.phase("a"), VmPhase::Stopped);
    assert_eq!((in_pool(&lab, uid).await.as_deref(), lab.tpm(0, uid).exists()), (Some("sealed"), false));
    lab.ok(StartVm { name: name("a"), node: Some(name("hv2")) });
    lab.pass(3.0).await;
    assert_eq!((on_host(&lab, 1, uid).as_deref(), lab.tpm(0, uid).exists()), (Some("sealed"), false));
    lab.ok(StopVm { name: name("a") });
    lab.pass(3.0).await;
    lab.ok(DeleteVm { name: name("a"), delete_volumes: true, expected_revision: 0 });
    lab.pass(3.0).await;
    lab.assert_task(TaskState::Succeeded);
    assert_eq!((in_pool(&lab, uid).await, lab.tpm(1, uid).exists()), (None, false));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_has_the_tpm_that_is_not_in_the_pool_yet() {
    let lab = lab(&["hv1"]).await;
    writes(&lab, 0, "sealed");
    lab.ok(CreateVmSnapshot {
        vm: name("a"),
        snapshot: name("s"),
        memory: false,
        description: String::new(),
    });
    lab.pass(3.0).await;
    lab.assert_task(TaskState::Succeeded);
    let root = lab.leader.world().volumes[&name("a-root")].clone();
    let saved =
        lab.pool.snapshot_state(root.meta.uid, root.status.snapshots[0].stored_name(), StatePart::Tpm2).await;
    assert_eq!(saved.expect("read").as_deref(), Some(&b"sealed"[..]));
}

#[tokio::test(start_paused = true)]
async fn a_vm_that_migrates_back_finds_nothing_of_its_earlier_stay() {
    let lab = lab(&["hv1", "hv2"]).await;
    writes(&lab, 0, "earlier");
    lab.pass(10.0).await;
    for node in ["hv2", "hv1"] {
        lab.ok(MoveVm { name: name("a"), node: Some(name(node)), method: None });
        lab.pass(20.0).await;
        lab.assert_task(TaskState::Succeeded);
    }
    assert_eq!(on_host(&lab, 0, lab.vm("a").uid()), None);
}

#[tokio::test(start_paused = true)]
async fn a_vm_is_not_off_before_its_tpm_is_saved() {
    let lab = lab(&["hv1"]).await;
    let uid = lab.vm("a").uid();
    lab.pool.faults(|f| f.unusable = Some("it is not mounted".to_owned()));
    writes(&lab, 0, "sealed");
    lab.pass(10.0).await;
    let reason = "its TPM state could not be saved: pool shared can't be used: it is not mounted";
    assert_eq!((lab.phase("a"), lab.reason("a").as_str()), (VmPhase::Running, reason));
    let before = lab.leader.world().revision;
    lab.pass(60.0).await;
    assert_eq!(lab.leader.world().revision, before, "it is told once");
    lab.ok(StopVm { name: name("a") });
    lab.pass(8.0).await;
    let reason = "its TPM state is not saved in its pool yet: pool shared can't be used: it is not mounted";
    let seen = lab.vm("a").current_observation().cloned().expect("it was seen");
    assert_eq!((seen.reason.as_str(), lab.vm("a").is_proven_off()), (reason, false));
    lab.pool.faults(|f| f.unusable = None);
    lab.pass(8.0).await;
    assert_eq!((lab.phase("a"), in_pool(&lab, uid).await.as_deref()), (VmPhase::Stopped, Some("sealed")));
    assert!(!lab.tpm(0, uid).exists());
}

/// A pool that is full may have room again only when a VM is removed.
#[tokio::test(start_paused = true)]
async fn a_pool_that_stays_away_keeps_no_vm_from_being_off() {
    let lab = lab(&["hv1"]).await;
    let uid = lab.vm("a").uid();
    writes(&lab, 0, "sealed");
    lab.pool.faults(|f| f.unusable = Some("it is not mounted".to_owned()));
    lab.ok(StopVm { name: name("a") });
    lab.pass(40.0).await;
    assert_eq!((lab.phase("a"), lab.reason("a").as_str()), (VmPhase::Stopped, ""));
    assert_eq!(on_host(&lab, 0, uid).as_deref(), Some("sealed"));
    let before = lab.leader.world().revision;
    lab.pass(60.0).await;
    assert_eq!(lab.leader.world().revision, before);
    // It is tried again as long as the VM is here.
    lab.pool.faults(|f| f.unusable = None);
    lab.pass(15.0).await;
    assert_eq!((in_pool(&lab, uid).await.as_deref(), lab.tpm(0, uid).exists()), (Some("sealed"), false));
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_crashes_while_its_pool_is_away_comes_again_with_its_tpm() {
    let lab = lab(&["hv1"]).await;
    let uid = lab.vm("a").uid();
    writes(&lab, 0, "sealed");
    lab.pool.faults(|f| f.unusable = Some("it is not mounted".to_owned()));
    lab.hosts.end_guest(uid, EndReason::EmulatorDied);
    lab.pass(30.0).await;
    assert_eq!(lab.phase("a"), VmPhase::Pending);
    let before = lab.leader.world().revision;
    lab.pass(60.0).await;
    assert_eq!(lab.leader.world().revision, before, "it is told once");
    lab.pool.faults(|f| f.unusable = None);
    lab.pass(10.0).await;
    assert_eq!((lab.phase("a"), on_host(&lab, 0, uid).as_deref()), (VmPhase::Running, Some("sealed")));
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_ended_while_the_daemon_was_down_has_its_tpm_saved() {
    for runs_on in [true, false] {
        let mut lab = lab(&["hv1"]).await;
        let uid = lab.vm("a").uid();
        writes(&lab, 0, "sealed");
        lab.pass(10.0).await;
        lab.kill_agent(0);
        writes(&lab, 0, "sealed anew");
        lab.hosts.end_guest(uid, EndReason::ShutDown);
        if !runs_on {
            lab.ok(StopVm { name: name("a") });
        }
        lab.boot_agent(0);
        lab.pass(15.0).await;
        assert_eq!(lab.phase("a"), if runs_on { VmPhase::Running } else { VmPhase::Stopped });
        assert_eq!(in_pool(&lab, uid).await.as_deref(), Some("sealed anew"));
        assert_eq!(on_host(&lab, 0, uid).is_some(), runs_on);
    }
}

/// As after a migration that ends during a shutdown.
#[tokio::test(start_paused = true)]
async fn a_guest_that_is_first_seen_when_it_must_stop_has_its_tpm_saved() {
    let mut lab = lab(&["hv1"]).await;
    let uid = lab.vm("a").uid();
    lab.kill_agent(0);
    writes(&lab, 0, "sealed");
    lab.ok(StopVm { name: name("a") });
    lab.boot_agent(0);
    lab.pass(15.0).await;
    assert_eq!((lab.phase("a"), in_pool(&lab, uid).await.as_deref()), (VmPhase::Stopped, Some("sealed")));
}

#[tokio::test(start_paused = true)]
async fn a_host_that_is_cut_off_saves_nothing() {
    let lab = lab(&["hv1"]).await;
    let uid = lab.vm("a").uid();
    writes(&lab, 0, "old");
    lab.pass(10.0).await;
    lab.leader.cut("hv1");
    lab.pass(10.0).await;
    lab.hosts.end_guest(uid, EndReason::EmulatorDied);
    // The VM runs elsewhere by now, where its TPM has changed.
    lab.pool.keep_state(uid, StatePart::Tpm2, b"new".to_vec()).await.expect("kept");
    lab.pass(60.0).await;
    assert_eq!(in_pool(&lab, uid).await.as_deref(), Some("new"));
}

#[tokio::test(start_paused = true)]
async fn the_tpm_of_a_vm_that_was_undefined_goes_with_its_disk() {
    let lab = lab(&["hv1"]).await;
    let uid = lab.vm("a").uid();
    writes(&lab, 0, "sealed");
    lab.ok(StopVm { name: name("a") });
    lab.pass(3.0).await;
    lab.ok(DeleteVm { name: name("a"), delete_volumes: false, expected_revision: 0 });
    lab.pass(3.0).await;
    assert_eq!(in_pool(&lab, uid).await.as_deref(), Some("sealed"));
    lab.ok(DeleteVolume { name: name("a-root"), expected_revision: 0 });
    lab.pass(3.0).await;
    lab.assert_task(TaskState::Succeeded);
    assert_eq!(in_pool(&lab, uid).await, None);
}
