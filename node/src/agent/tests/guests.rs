use std::time::Duration;

use pvc_model::command::Command::*;
use pvc_model::guard::Isolation;
use pvc_model::phase::VmPhase;
use pvc_model::task::TaskState;
use pvc_model::vm::Placement;
use pvc_model::{Object, Timestamp};

use super::{Lab, name, spec};
use crate::hypervisor::{EndReason, GuestSpec, Hypervisor, Stamp, VirtType};

#[tokio::test(start_paused = true)]
async fn started_shut_down_restarted_stopped() {
    let lab = Lab::of(&["hv1"]).await;
    lab.running("a", "hv1").await;
    lab.assert_task(TaskState::Succeeded);
    lab.ok(RestartVm { name: name("a"), grace_seconds: 0 });
    lab.pass(5.0).await;
    lab.assert_task(TaskState::Succeeded);
    assert_eq!((lab.boots("a"), lab.phase("a")), (2, VmPhase::Running));
    lab.ok(ShutdownVm { name: name("a"), grace_seconds: 0 });
    lab.pass(1.0).await;
    assert_eq!(lab.phase("a"), VmPhase::ShuttingDown);
    lab.pass(4.0).await;
    lab.assert_task(TaskState::Succeeded);
    assert_eq!((lab.writer("a").as_str(), lab.phase("a")), ("", VmPhase::Stopped));
}

#[tokio::test(start_paused = true)]
async fn a_deaf_guest_is_switched_off_after_its_grace() {
    let lab = Lab::of(&["hv1"]).await;
    lab.running("a", "hv1").await;
    lab.hosts.faults(&name("hv1"), |f| f.deaf_guests = true);
    lab.ok(ShutdownVm { name: name("a"), grace_seconds: 20 });
    lab.pass(19.0).await;
    assert_eq!((lab.writer("a").as_str(), lab.phase("a")), ("hv1", VmPhase::ShuttingDown));
    lab.pass(3.0).await;
    assert_eq!((lab.writer("a").as_str(), lab.phase("a")), ("", VmPhase::Stopped));
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_ends_by_a_power_cut_has_not_ended_on_its_own() {
    let mut lab = Lab::of(&["hv1"]).await;
    lab.running("a", "hv1").await;
    lab.kill_agent(0);
    lab.hosts.power_off(&name("hv1"));
    lab.hosts.power_on(&name("hv1"));
    lab.boot_id = "second".to_owned();
    lab.boot_agent(0);
    lab.pass(30.0).await;
    assert_eq!((lab.boots("a"), lab.phase("a")), (2, VmPhase::Running));
    assert_eq!(lab.vm("a").current_observation().expect("reported").restarts, 0);
}

#[tokio::test(start_paused = true)]
async fn a_crashing_guest_backs_off_and_ends_failed_with_the_reason() {
    let mut lab = Lab::of(&["hv1"]).await;
    lab.running("a", "hv1").await;
    let uid = lab.vm("a").uid();
    for _ in 0..3 {
        lab.hosts.end_guest(uid, EndReason::Crashed);
        lab.pass(0.3).await;
        assert!(matches!(lab.phase("a"), VmPhase::Backoff | VmPhase::Failed), "{:?}", lab.phase("a"));
        lab.pass(6.0).await;
    }
    assert_eq!(lab.phase("a"), VmPhase::Failed);
    assert_eq!(lab.reason("a"), "the guest crashed; given up after 2 restarts");
    assert_eq!(lab.boots("a"), 3);

    // A new daemon does not retry what the old one has given up.
    lab.kill_agent(0);
    lab.boot_agent(0);
    lab.pass(30.0).await;
    assert_eq!((lab.boots("a"), lab.phase("a")), (3, VmPhase::Failed));
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(3.0).await;
    assert_eq!((lab.boots("a"), lab.phase("a")), (4, VmPhase::Running));
}

#[tokio::test(start_paused = true)]
async fn what_the_nodes_guard_has_ended_is_no_crash() {
    let lab = Lab::of(&["hv1"]).await;
    lab.running("a", "hv1").await;
    lab.ok(UpdateNode {
        name: name("hv1"),
        schedulable: None,
        on_return: None,
        on_shutdown: None,
        isolation: Some(Isolation::Stop),
        expected_revision: 0,
    });
    lab.pass(1.0).await;
    for cut in 1..5 {
        lab.leader.cut("hv1");
        lab.pass(12.6).await;
        lab.hosts.kill_guests(&name("hv1"));
        lab.pass(1.0).await;
        assert_eq!(lab.writer("a"), "", "nothing is started without a lease");
        lab.leader.heal("hv1");
        lab.pass(4.0).await;
        assert_eq!((lab.writer("a").as_str(), lab.phase("a")), ("hv1", VmPhase::Running), "cut {cut}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_can_not_start_says_why() {
    let lab = Lab::of(&["hv1"]).await;
    lab.hosts.faults(&name("hv1"), |f| f.fail_starts = 100);
    lab.create("a");
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(20.0).await;
    assert_eq!(lab.phase("a"), VmPhase::Failed);
    assert!(lab.reason("a").contains("given up after 2 restarts"), "{}", lab.reason("a"));
    lab.assert_task(TaskState::Failed);
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_can_never_start_is_given_up_at_once() {
    let lab = Lab::of(&["hv1"]).await;
    let spec = pvc_model::vm::VmSpec { raw_xml: "<domain/>".to_owned(), ..pvc_model::vm::VmSpec::new(1, 64) };
    lab.ok(CreateVm { name: name("a"), spec });
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(1.0).await;
    assert_eq!(lab.phase("a"), VmPhase::Failed);
    assert!(lab.reason("a").contains("lacks its attribute type"), "{}", lab.reason("a"));
    lab.assert_task(TaskState::Failed);
}

#[tokio::test(start_paused = true)]
async fn a_node_without_its_lease_starts_nothing_and_stops_nothing() {
    let lab = Lab::of(&["hv1"]).await;
    lab.running("a", "hv1").await;
    let uid = lab.vm("a").uid();
    lab.leader.cut("hv1");
    lab.pass(5.0).await;
    lab.hosts.end_guest(uid, EndReason::Crashed);
    lab.pass(60.0).await;
    assert_eq!((lab.writer("a").as_str(), lab.boots("a")), ("", 1));
    lab.leader.heal("hv1");
    lab.pass(10.0).await;
    assert_eq!((lab.writer("a").as_str(), lab.boots("a")), ("hv1", 2));
}

#[tokio::test(start_paused = true)]
async fn guests_run_on_for_a_day_without_coordinators() {
    let lab = Lab::of(&["hv1", "hv2"]).await;
    lab.running("a", "hv1").await;
    lab.leader.cut("hv1");
    lab.leader.cut("hv2");
    tokio::time::sleep(Duration::from_secs(24 * 3600)).await;
    assert_eq!((lab.writer("a").as_str(), lab.boots("a")), ("hv1", 1));
}

#[tokio::test(start_paused = true)]
async fn killing_the_daemon_touches_no_guest() {
    let mut lab = Lab::of(&["hv1", "hv2"]).await;
    lab.running("a", "hv1").await;
    for _ in 0..3 {
        lab.kill_agent(0);
        lab.pass(30.0).await;
        lab.boot_agent(0);
        lab.pass(5.0).await;
    }
    assert_eq!((lab.writer("a").as_str(), lab.boots("a"), lab.phase("a")), ("hv1", 1, VmPhase::Running));
}

#[tokio::test(start_paused = true)]
async fn a_new_daemon_with_a_slow_hypervisor_never_reports_its_host_as_empty() {
    let mut lab = Lab::of(&["hv1"]).await;
    lab.running("a", "hv1").await;
    lab.kill_agent(0);
    lab.hosts.faults(&name("hv1"), |f| f.delay = Duration::from_secs(4));
    let before = lab.leader.empty_heartbeats();
    lab.boot_agent(0);
    lab.pass(30.0).await;
    assert_eq!(lab.leader.world().nodes[&name("hv1")].status.session, 2);
    assert_eq!(lab.leader.empty_heartbeats(), before);
}

#[tokio::test(start_paused = true)]
async fn a_start_that_nobody_answered_is_not_done_twice() {
    let lab = Lab::of(&["hv1"]).await;
    lab.hosts.faults(&name("hv1"), |f| f.lose_starts = 1);
    lab.create("a");
    lab.ok(StartVm { name: name("a"), node: None });
    lab.pass(60.0).await;
    assert_eq!((lab.writer("a").as_str(), lab.boots("a"), lab.phase("a")), ("hv1", 1, VmPhase::Running));
}

#[tokio::test(start_paused = true)]
async fn a_silent_hypervisor_makes_nobody_believe_that_the_guest_is_gone() {
    let lab = Lab::of(&["hv1", "hv2"]).await;
    lab.running("a", "hv1").await;
    lab.hosts.faults(&name("hv1"), |f| f.unreachable = true);
    lab.ok(StopVm { name: name("a") });
    lab.pass(30.0).await;
    lab.assert_task(TaskState::Running);
    assert!(!lab.vm("a").is_proven_off());
    assert!(lab.leader.world().nodes[&name("hv1")].status.facts.problem.contains("does not answer"));
    lab.hosts.faults(&name("hv1"), |f| f.unreachable = false);
    lab.pass(10.0).await;
    lab.assert_task(TaskState::Succeeded);
    assert_eq!(lab.leader.world().nodes[&name("hv1")].status.facts.problem, "");
}

#[tokio::test(start_paused = true)]
async fn a_host_with_a_slow_hypervisor_keeps_up_with_a_busy_cluster() {
    let mut lab = Lab::of(&["hv1"]).await;
    lab.leader.queue_assignments();
    lab.kill_agent(0);
    lab.boot_agent(0);
    lab.create("a");
    lab.pass(2.0).await;
    lab.hosts.faults(&name("hv1"), |faults| faults.delay = Duration::from_secs(1));
    for index in 0..65 {
        lab.create(&format!("vm{index}"));
        if index == 25 {
            lab.ok(StartVm { name: name("a"), node: Some(name("hv1")) });
        }
        lab.pass(0.4).await;
    }
    assert_eq!(lab.phase("a"), VmPhase::Running);
}

/// Boots a guest without the agents' knowledge.
async fn boot_by_hand(lab: &Lab, node: &str, vm: &pvc_model::Vm, epoch: u64) {
    let guest = GuestSpec {
        uid: vm.uid(),
        name: vm.meta.name.clone(),
        stamp: Stamp { epoch, boot_generation: 1, spec_generation: 1 },
        spec: vm.spec.clone(),
        disks: vec![],
        nics: vec![],
        seed: None,
        console_log: "/console/x.log".into(),
        virt_type: VirtType::Qemu,
        machine_type: String::new(),
        cpu_flags: Vec::new(),
    };
    lab.hosts.hypervisor(&name(node)).start(&guest).await.expect("boots");
}

#[tokio::test(start_paused = true)]
async fn a_guest_of_an_older_placement_is_ended_when_its_node_returns() {
    let mut lab = Lab::of(&["hv1", "hv2"]).await;
    lab.create("a");
    // The guest runs on hv2 from epoch 1, although the VM was placed on hv1 since, for example because a fence has
    // failed to end it. What matters here: hv2 must end its old guest.
    lab.kill_agent(1);
    let vm = lab.vm("a");
    boot_by_hand(&lab, "hv2", &vm, 1).await;
    let mut placed = vm.clone();
    placed.placement = Some(Placement { node: name("hv1"), epoch: 2 });
    lab.leader.put(Object::Vm(placed));
    lab.boot_agent(1);
    lab.pass(10.0).await;
    assert_eq!(lab.writer("a"), "");
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_the_cluster_does_not_know_is_left_alone() {
    let mut lab = Lab::of(&["hv1"]).await;
    lab.create("a");
    let mut stranger = lab.vm("a");
    stranger.meta.uid = pvc_model::Uid::from_random(99);
    stranger.meta.created = Timestamp(0);
    boot_by_hand(&lab, "hv1", &stranger, 7).await;
    lab.pass(60.0).await;
    lab.kill_agent(0);
    lab.boot_agent(0);
    lab.pass(60.0).await;
    assert_eq!(lab.hosts.writers(stranger.uid()), [name("hv1")]);

    lab.ok(RaiseLevel { leader: pvc_model::feature::OURS });
    lab.pass(15.0).await;
    assert_eq!(lab.leader.world().nodes[&name("hv1")].status.facts.unknown_guests, [name("a")].into());
}

#[tokio::test(start_paused = true)]
async fn many_start_and_none_twice_though_answers_are_lost() {
    let lab = Lab::of(&["hv1", "hv2", "hv3"]).await;
    for index in 0..30 {
        let vm = format!("vm{index}");
        let mut spec = spec();
        spec.memory_mib = 16;
        lab.ok(CreateVm { name: name(&vm), spec });
        lab.ok(StartVm { name: name(&vm), node: None });
    }
    lab.leader.lose_answers(20);
    lab.pass(30.0).await;
    for index in 0..30 {
        let vm = format!("vm{index}");
        assert_eq!((lab.phase(&vm), lab.boots(&vm)), (VmPhase::Running, 1), "{vm}");
    }
}

#[tokio::test(start_paused = true)]
async fn old_console_logs_of_vms_that_are_not_here_are_deleted() {
    let mut lab = Lab::of(&["hv1"]).await;
    lab.running("a", "hv1").await;
    let gone = pvc_model::Uid::from_random(u128::MAX);
    let log = |uid, extension: &str, days: u64| {
        let path = lab.tpm(0, uid).with_extension(extension);
        let written = std::time::SystemTime::now() - Duration::from_secs(days * 24 * 3600);
        std::fs::File::create(&path).and_then(|file| file.set_modified(written)).expect("written");
        path
    };
    let kept = [log(lab.vm("a").uid(), "log", 8), log(gone, "log", 6), log(gone, "txt", 8)];
    let deleted = [log(gone, "log.0", 8), log(pvc_model::Uid::from_random(u128::MAX - 1), "log", 8)];
    lab.kill_agent(0);
    lab.boot_agent(0);
    lab.pass(20.0).await;
    assert!(kept.iter().all(|path| path.exists()));
    assert!(!deleted.iter().any(|path| path.exists()));
}
