//! What a guest gets and gives up while it runs, and snapshots of its disks.

use std::time::Duration;

use pvc_model::command::Command::*;
use pvc_model::command::{BUILD_END, SpecPatch};
use pvc_model::feature::OURS;
use pvc_model::network::Attachment;
use pvc_model::phase::VmPhase;
use pvc_model::task::TaskState;
use pvc_model::vm::{CloudInit, CloudInitResult, Disk, DiskBus, Nic, Rate, VmSpec};
use pvc_model::volume::VolumeSpec;

use super::{Lab, name, spec};
use crate::hypervisor::{GuestState, Hypervisor};

fn disk(volume: &str) -> Disk {
    Disk { create_bytes: 1 << 30, ..Disk::new(name(volume), name("shared")) }
}

async fn lab() -> Lab {
    let lab = Lab::of(&["hv1", "hv2"]).await;
    lab.ok(RaiseLevel { leader: OURS });
    let disks = vec![disk("root"), disk("data")];
    let spec = VmSpec { disks, max_vcpus: 4, max_memory_mib: 4096, ..spec() };
    lab.ok(CreateVm { name: name("a"), spec });
    lab.pass(3.0).await;
    lab.ok(StartVm { name: name("a"), node: Some(name("hv1")) });
    lab.pass(3.0).await;
    assert_eq!(lab.phase("a"), VmPhase::Running);
    lab
}

fn change(lab: &Lab, edit: impl FnOnce(&mut VmSpec)) {
    let mut spec = lab.vm("a").spec;
    edit(&mut spec);
    let patch = Box::new(SpecPatch { spec: Some(spec), ..SpecPatch::default() });
    lab.ok(UpdateVm { name: name("a"), patch, expected_revision: 0 });
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_its_guest_has_ejected_comes_back() {
    let lab = lab().await;
    let hypervisor = lab.hosts.hypervisor(&name("hv1"));
    let uid = lab.vm("a").uid();
    let data =
        hypervisor.disks(uid).await.expect("listed").pop().and_then(|disk| disk.source).expect("a disk");
    hypervisor.detach_disk(uid, &data).await.expect("ejected");
    lab.pass(3.0).await;
    assert_eq!(hypervisor.disks(uid).await.expect("listed").len(), 1);
    lab.pass(70.0).await;
    assert_eq!(hypervisor.disks(uid).await.expect("listed").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn nobody_gets_a_disk_that_a_guest_does_not_release() {
    let mut lab = lab().await;
    lab.hosts.faults(&name("hv1"), |faults| faults.clinging_guests = true);
    change(&lab, |spec| spec.disks.truncate(1));
    let other = || CreateVm { name: name("b"), spec: VmSpec { disks: vec![disk("data")], ..spec() } };
    for restart in [false, true] {
        lab.pass(20.0).await;
        assert!(lab.reason("a").contains("has not released the disk data"), "{}", lab.reason("a"));
        assert_eq!(lab.ask(other()).expect_err("it is in use").rule, "volume-one-user");
        if restart {
            lab.kill_agent(0);
            lab.boot_agent(0);
        }
    }
    lab.hosts.faults(&name("hv1"), |faults| faults.clinging_guests = false);
    lab.pass(20.0).await;
    assert_eq!((lab.vm("a").leaving_disks, lab.boots("a")), (vec![], 1));
    lab.ok(other());
    lab.ok(StartVm { name: name("b"), node: Some(name("hv2")) });
    lab.pass(5.0).await;
    assert_eq!(lab.phase("b"), VmPhase::Running);
    assert_eq!(lab.hosts.written_disks().len(), 2, "each disk has one writer");
}

#[tokio::test(start_paused = true)]
async fn a_recovery_does_not_attach_a_disk_that_was_removed_since() {
    let mut lab = lab().await;
    let past = lab.leader.world();
    change(&lab, |spec| spec.disks.truncate(1));
    lab.pass(20.0).await;
    let hypervisor = lab.hosts.hypervisor(&name("hv1"));
    let uid = lab.vm("a").uid();
    lab.leader.rewind(past);
    lab.ok(BeginRecovery { recoveries: 1, members: [1].into() });
    for restart in [true, false] {
        lab.pass(30.0).await;
        assert_eq!(hypervisor.disks(uid).await.expect("it runs").len(), 1);
        assert!(lab.reason("a").contains("does not get the disk data"), "{}", lab.reason("a"));
        if restart {
            lab.kill_agent(0);
            lab.boot_agent(0);
        }
    }
    change(&lab, |spec| spec.disks.truncate(1));
    lab.pass(20.0).await;
    assert_eq!(lab.reason("a"), "");
    change(&lab, |spec| spec.disks.push(disk("data")));
    lab.pass(20.0).await;
    assert_eq!(hypervisor.disks(uid).await.expect("it runs").len(), 2);
    assert_eq!(lab.boots("a"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_a_newer_guest_has_got_is_not_opened_twice_after_a_recovery() {
    let lab = lab().await;
    let past = lab.leader.world();
    change(&lab, |spec| spec.disks.truncate(1));
    lab.pass(20.0).await;
    lab.ok(CreateVm { name: name("b"), spec: VmSpec { disks: vec![disk("data")], ..spec() } });
    lab.ok(StartVm { name: name("b"), node: Some(name("hv2")) });
    lab.pass(5.0).await;
    let newer = lab.vm("b").uid();
    lab.leader.rewind(past);
    lab.ok(BeginRecovery { recoveries: 1, members: [1].into() });
    lab.pass(30.0).await;

    lab.hosts.hypervisor(&name("hv1")).power_off(lab.vm("a").uid()).await.expect("it ends");
    lab.pass(60.0).await;
    assert_eq!((lab.phase("a"), lab.boots("a")), (VmPhase::Pending, 1));
    assert!(lab.reason("a").contains("does not get the disk data"), "{}", lab.reason("a"));
    change(&lab, |spec| spec.disks.truncate(1));
    lab.pass(20.0).await;
    assert_eq!((lab.phase("a"), lab.boots("a")), (VmPhase::Running, 2));

    let delete = || DeleteVolume { name: name("data"), expected_revision: 0 };
    assert_eq!(lab.ask(delete()).expect_err("it is in use").rule, "volume-one-user");
    lab.hosts.hypervisor(&name("hv2")).power_off(newer).await.expect("it ends");
    lab.pass(20.0).await;
    lab.ok(delete());
}

#[tokio::test(start_paused = true)]
async fn a_hot_plug_is_pending_until_the_guest_has_the_device() {
    let lab = lab().await;
    let is_pending = || lab.vm("a").is_hot_plug_pending(&lab.leader.world());
    let intent = lab.vm("a").intent;
    lab.pass(3.0).await;
    assert!(!is_pending());

    lab.hosts.faults(&name("hv1"), |faults| faults.missing_bridges = ["br0".into()].into());
    change(&lab, |spec| spec.nics.push(Nic::new(Attachment::Bridge("br0".into()))));
    assert!(is_pending(), "the node has not seen it");
    lab.pass(5.0).await;
    assert!(is_pending(), "it has failed");
    lab.hosts.faults(&name("hv1"), |faults| faults.missing_bridges.clear());
    lab.pass(20.0).await;
    assert!(!is_pending());
    assert_eq!(lab.vm("a").intent, intent);

    change(&lab, |spec| spec.disks.push(disk("logs")));
    assert!(is_pending());
    lab.pass(20.0).await;
    assert!(!is_pending());
}

#[tokio::test(start_paused = true)]
async fn a_new_limit_is_pending_until_the_guest_has_it() {
    let lab = lab().await;
    let is_pending = || lab.vm("a").is_hot_plug_pending(&lab.leader.world());
    change(&lab, |spec| spec.nics.push(Nic::new(Attachment::Bridge("br0".into()))));
    lab.pass(20.0).await;
    assert!(!is_pending());

    let rate = Rate { average_kbit: 5000, peak_kbit: None, burst_kib: None };
    change(&lab, |spec| spec.nics[0].rate_in = Some(rate));
    assert!(is_pending());
    lab.pass(20.0).await;
    assert!(!is_pending());

    change(&lab, |spec| spec.disks[1].limits.operations_per_second = 100);
    assert!(is_pending());
    lab.pass(20.0).await;
    assert!(!is_pending());
}

async fn new_cd(lab: &Lab, bus: DiskBus) -> Disk {
    lab.ok(CreateVolume { name: name("tools"), spec: VolumeSpec::new(name("shared"), 1 << 20) });
    lab.pass(3.0).await;
    Disk { bus, cdrom: true, read_only: true, ..Disk::new(name("tools"), name("shared")) }
}

#[tokio::test(start_paused = true)]
async fn a_cd_that_waits_for_the_next_start_is_no_pending_hot_plug() {
    let lab = lab().await;
    let cd = new_cd(&lab, DiskBus::Sata).await;
    change(&lab, |spec| spec.disks.push(cd));
    lab.pass(20.0).await;
    assert!(lab.reason("a").contains("gets tools at its next start"), "{}", lab.reason("a"));
    assert!(!lab.vm("a").is_hot_plug_pending(&lab.leader.world()));
    assert!(lab.vm("a").has_deferred_devices());
    change(&lab, |spec| spec.disks.truncate(2));
    assert!(!lab.vm("a").has_deferred_devices());
    lab.pass(5.0).await;
    assert!(!lab.vm("a").has_deferred_devices());
    assert_eq!(lab.reason("a"), "");
}

#[tokio::test(start_paused = true)]
async fn a_guest_gets_a_cd_that_was_inserted_while_the_daemon_was_down() {
    let mut lab = lab().await;
    let cd = new_cd(&lab, DiskBus::Scsi).await;
    lab.kill_agent(0);
    change(&lab, |spec| spec.disks.push(cd));
    lab.boot_agent(0);
    lab.pass(20.0).await;
    let disks = lab.hosts.hypervisor(&name("hv1")).disks(lab.vm("a").uid()).await.expect("it runs");
    assert!(disks.iter().any(|disk| disk.cdrom));
}

#[tokio::test(start_paused = true)]
async fn no_hot_plug_is_pending_while_nodes_may_be_too_old_to_report_it() {
    let lab = Lab::of(&["hv1"]).await;
    lab.running("a", "hv1").await;
    change(&lab, |spec| spec.nics.push(Nic::new(Attachment::Bridge("br0".into()))));
    assert!(!lab.vm("a").is_hot_plug_pending(&lab.leader.world()));
    lab.pass(5.0).await;
    assert_eq!(lab.vm("a").observed.map(|seen| seen.applied_devices), Some(0));
}

#[tokio::test(start_paused = true)]
async fn a_running_guest_grows_to_its_limits() {
    let lab = lab().await;
    change(&lab, |spec| (spec.vcpus, spec.memory_mib) = (4, 2048));
    lab.pass(3.0).await;
    let uid = lab.vm("a").uid();
    let xml = lab.hosts.hypervisor(&name("hv1")).xml(uid).await.expect("it runs");
    assert!(xml.contains("<vcpu>4</vcpu>") && xml.contains("<currentMemory unit=\"MiB\">2048<"), "{xml}");
    assert_eq!(lab.boots("a"), 1);
}

#[tokio::test(start_paused = true)]
async fn snapshots_of_a_running_guest_are_whole_or_none() {
    let mut lab = lab().await;
    let take = |snapshot: &str| CreateVmSnapshot {
        vm: name("a"),
        snapshot: name(snapshot),
        memory: false,
        description: String::new(),
    };
    let ready = |lab: &Lab| {
        let world = lab.leader.world();
        let snapshots = world.volumes.values().flat_map(|volume| volume.status.snapshots.clone());
        snapshots.filter(|one| one.ready).count()
    };
    lab.pool.faults(|faults| faults.copy = Duration::from_secs(4));
    lab.ok(take("s"));
    lab.pass(5.0).await;
    lab.kill_agent(0);
    lab.boot_agent(0);
    lab.pass(30.0).await;
    assert_eq!(ready(&lab), 2);
    lab.assert_task(TaskState::Succeeded);

    lab.pool.faults(|faults| faults.fail = 100);
    lab.ok(take("t"));
    lab.pass(5.0).await;
    lab.pool.faults(|faults| faults.fail = 0);
    lab.pass(10.0).await;
    assert_eq!(ready(&lab), 2);
    lab.assert_task(TaskState::Failed);
}

async fn lab_with_failed_hot_plug() -> Lab {
    let lab = lab().await;
    lab.hosts.faults(&name("hv1"), |faults| faults.refuse_disks = true);
    change(&lab, |spec| spec.disks.push(disk("logs")));
    lab.pass(20.0).await;
    assert!(lab.reason("a").contains("no free PCI slot"), "{}", lab.reason("a"));
    lab
}

fn take_snapshot(lab: &Lab) {
    lab.ok(CreateVmSnapshot {
        vm: name("a"),
        snapshot: name("s"),
        memory: false,
        description: String::new(),
    });
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_has_a_disk_whose_hot_plug_has_failed() {
    let lab = lab_with_failed_hot_plug().await;
    take_snapshot(&lab);
    lab.pass(10.0).await;
    lab.assert_task(TaskState::Succeeded);
    let world = lab.leader.world();
    for volume in ["root", "data", "logs"] {
        assert_eq!(lab.pool.snapshots(world.volumes[&name(volume)].meta.uid).len(), 1, "{volume}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_begins_again_if_a_hot_plug_succeeds_meanwhile() {
    let lab = lab_with_failed_hot_plug().await;
    // An attempt takes 60 s for the three disks.
    lab.pool.faults(|faults| faults.copy = Duration::from_secs(20));
    take_snapshot(&lab);
    lab.pass(3.0).await;
    lab.hosts.faults(&name("hv1"), |faults| faults.refuse_disks = false);
    lab.pass(87.0).await;
    lab.assert_task(TaskState::Running);
    lab.pass(60.0).await;
    lab.assert_task(TaskState::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn a_failed_snapshot_is_deleted_when_its_pool_is_back() {
    let lab = lab().await;
    let stored = || {
        let world = lab.leader.world();
        world.volumes.values().map(|volume| lab.pool.snapshots(volume.meta.uid).len()).sum::<usize>()
    };
    lab.pool.faults(|faults| faults.snapshots_at_once = true);
    lab.pool.faults(|faults| faults.copy = Duration::from_secs(4));
    lab.ok(CreateVmSnapshot {
        vm: name("a"),
        snapshot: name("s"),
        memory: false,
        description: String::new(),
    });
    lab.pass(7.0).await;
    lab.pool.faults(|faults| faults.unusable = Some("Ceph does not answer".to_owned()));
    lab.pass(10.0).await;
    lab.assert_task(TaskState::Failed);
    assert_eq!(stored(), 1);
    lab.pool.faults(|faults| faults.unusable = None);
    lab.pass(20.0).await;
    assert_eq!(stored(), 0);
    assert!(lab.leader.world().volumes.values().all(|volume| volume.status.snapshots.is_empty()));
}

#[tokio::test(start_paused = true)]
async fn a_guest_continues_when_the_lease_lapses_during_its_snapshot() {
    let lab = lab().await;
    let state = || lab.hosts.guests_on(&name("hv1"))[0].state;
    lab.pool.faults(|faults| faults.snapshots_at_once = true);
    lab.pool.faults(|faults| faults.copy = Duration::from_secs(120));
    lab.ok(CreateVmSnapshot {
        vm: name("a"),
        snapshot: name("s"),
        memory: false,
        description: String::new(),
    });
    lab.pass(2.0).await;
    assert_eq!(state(), GuestState::Paused);
    lab.leader.cut("hv1");
    lab.pass(30.0).await;
    assert_eq!(state(), GuestState::Running);
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_snapshot_does_not_release_the_guest_from_another() {
    let lab = lab().await;
    let state = || lab.hosts.guests_on(&name("hv1"))[0].state;
    lab.pool.faults(|faults| faults.snapshots_at_once = true);
    lab.pool.faults(|faults| faults.copy = Duration::from_secs(4));
    for volume in ["root", "data"] {
        lab.ok(CreateVolumeSnapshot {
            volume: name(volume),
            snapshot: name("s"),
            description: String::new(),
        });
        lab.pass(2.5).await;
    }
    assert_eq!(state(), GuestState::Paused, "the second is still being taken");
    lab.pass(10.0).await;
    assert_eq!(state(), GuestState::Running);
    assert!(lab.leader.world().volumes.values().all(|volume| volume.status.snapshots[0].ready));
}

#[tokio::test(start_paused = true)]
async fn a_guest_continues_when_libvirt_restarts_during_its_snapshot() {
    let lab = lab().await;
    let state = || lab.hosts.guests_on(&name("hv1"))[0].state;
    lab.pool.faults(|faults| faults.snapshots_at_once = true);
    lab.pool.faults(|faults| faults.copy = Duration::from_secs(2));
    lab.ok(CreateVmSnapshot {
        vm: name("a"),
        snapshot: name("s"),
        memory: false,
        description: String::new(),
    });
    lab.pass(2.0).await;
    assert_eq!(state(), GuestState::Paused);
    lab.hosts.faults(&name("hv1"), |faults| faults.unreachable = true);
    lab.pass(5.0).await;
    lab.hosts.faults(&name("hv1"), |faults| faults.unreachable = false);
    lab.pass(5.0).await;
    assert_eq!(state(), GuestState::Running);
}

#[tokio::test(start_paused = true)]
async fn a_failed_snapshot_leaves_its_namesake_on_another_disk() {
    let lab = lab().await;
    let disks = lab.vm("a").spec.disks;
    lab.pool.faults(|faults| faults.copy = Duration::from_secs(4));
    for disk in &disks {
        lab.ok(CreateVolumeSnapshot {
            volume: disk.volume.clone(),
            snapshot: name("s"),
            description: String::new(),
        });
        lab.pass(2.5).await;
    }
    lab.pass(1.2).await;
    lab.pool.faults(|faults| faults.fail = 1);
    lab.pass(20.0).await;
    let world = lab.leader.world();
    let first = &world.volumes[&disks[0].volume];
    assert!(world.volumes[&disks[1].volume].status.snapshots.is_empty(), "the second has failed");
    assert_eq!(lab.pool.snapshots(first.meta.uid), [first.status.snapshots[0].stored_name().clone()]);
}

#[tokio::test(start_paused = true)]
async fn a_new_instance_gets_the_result_of_its_own_run_of_cloud_init() {
    const END: &str = "Cloud-init v. 25 finished at noon\n";
    let lab = Lab::of(&["hv1"]).await;
    lab.ok(RaiseLevel { leader: OURS });
    lab.ok(CreateVm { name: name("a"), spec: VmSpec { cloud_init: Some(CloudInit::default()), ..spec() } });
    let log = lab.firmware[0].path().join(format!("{}.log", lab.vm("a").uid()));
    let mut console = String::new();
    let mut print = |text: &str| {
        console.push_str(text);
        std::fs::write(&log, &console).expect("it is written");
    };
    lab.ok(StartVm { name: name("a"), node: Some(name("hv1")) });
    lab.pass(5.0).await;
    print("[WARNING]: Running module scripts-user failed\n");
    print(END);
    lab.pass(30.0).await;
    assert!(matches!(lab.vm("a").cloud_init_result, Some(CloudInitResult::Failed(_))));

    change(&lab, |spec| spec.cloud_init = Some(CloudInit { generation: 1, ..CloudInit::default() }));
    lab.pass(5.0).await;
    print(END);
    lab.pass(30.0).await;
    assert_eq!(lab.vm("a").cloud_init_result, None, "the guest has the old seed disk");
    lab.ok(StopVm { name: name("a") });
    lab.pass(5.0).await;
    lab.ok(StartVm { name: name("a"), node: Some(name("hv1")) });
    lab.pass(30.0).await;
    assert_eq!(lab.vm("a").cloud_init_result, None, "the log has only earlier runs");
    print(END);
    lab.pass(30.0).await;
    assert_eq!(lab.vm("a").cloud_init_result, Some(CloudInitResult::Succeeded));
}

#[tokio::test(start_paused = true)]
async fn a_new_first_disk_gets_the_result_of_its_own_run_of_cloud_init() {
    const END: &str = "Cloud-init v. 25 finished at noon\n";
    let lab = Lab::of(&["hv1"]).await;
    lab.ok(RaiseLevel { leader: OURS });
    let cloud_init = Some(CloudInit::default());
    lab.ok(CreateVm { name: name("a"), spec: VmSpec { cloud_init, disks: vec![disk("old")], ..spec() } });
    lab.pass(3.0).await;
    let log = lab.firmware[0].path().join(format!("{}.log", lab.vm("a").uid()));
    lab.ok(StartVm { name: name("a"), node: Some(name("hv1")) });
    lab.pass(5.0).await;
    std::fs::write(&log, END).expect("it is written");
    lab.pass(30.0).await;
    lab.ok(StopVm { name: name("a") });
    lab.pass(5.0).await;

    change(&lab, |spec| spec.disks.push(disk("data")));
    lab.pass(3.0).await;
    assert_eq!(lab.vm("a").cloud_init_result, Some(CloudInitResult::Succeeded));
    change(&lab, |spec| spec.disks[0] = disk("new"));
    lab.pass(3.0).await;
    lab.ok(StartVm { name: name("a"), node: Some(name("hv1")) });
    lab.pass(30.0).await;
    assert_eq!(lab.vm("a").cloud_init_result, None, "the log has only the run on the old disk");
    std::fs::write(&log, format!("{END}[WARNING]: Running module scripts-user failed\n{END}"))
        .expect("it is written");
    lab.pass(30.0).await;
    assert!(matches!(lab.vm("a").cloud_init_result, Some(CloudInitResult::Failed(_))));
}

#[tokio::test(start_paused = true)]
async fn a_failure_of_cloud_init_is_stored_before_its_end_except_in_a_build() {
    for (user_data, is_stored) in [(String::new(), true), (format!("#!/bin/sh\necho {BUILD_END}0"), false)] {
        let lab = Lab::of(&["hv1"]).await;
        lab.ok(RaiseLevel { leader: OURS });
        let cloud_init = Some(CloudInit { user_data, ..CloudInit::default() });
        lab.ok(CreateVm { name: name("a"), spec: VmSpec { cloud_init, ..spec() } });
        lab.ok(StartVm { name: name("a"), node: Some(name("hv1")) });
        lab.pass(5.0).await;
        let log = lab.firmware[0].path().join(format!("{}.log", lab.vm("a").uid()));
        std::fs::write(&log, "[WARNING]: Running module write-files failed\n").expect("it is written");
        lab.pass(30.0).await;
        assert_eq!(matches!(lab.vm("a").cloud_init_result, Some(CloudInitResult::Failed(_))), is_stored);
    }
}
