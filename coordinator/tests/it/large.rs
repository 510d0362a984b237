//! Work on many objects of the largest size goes in steps, and work that stays blocked is a fault.

use std::time::Duration;

use pvc_coordinator::core::Coordinator;
use pvc_model::command::CountedGuest;
use pvc_model::feature::OURS;
use pvc_model::node::NodeFacts;
use pvc_model::vm::{CloudInit, ObservedPhase, VmSpec};
use pvc_model::{Command, Name, Vm, World};

use super::cluster::name;
use super::test_api::{TestApi, report_of};

struct Site {
    api: TestApi,
    leader: Coordinator,
    /// The node with all VMs. It is not the leader.
    host: Name,
}

impl Site {
    /// `count` VMs of the largest size are being started on one node. `pinned`: they may run nowhere else.
    async fn with(count: usize, pinned: bool) -> Site {
        let api = TestApi::open().await;
        let site = Site { leader: api.cluster.leader().await.1, host: api.following().await.node, api };
        for node in ["hv1", "hv2", "hv3"] {
            site.resize(&name(node), 1 << 20).await;
        }
        site.until("the newest level", |world| world.level() == OURS.newest).await;
        let create = |number: usize, bytes: usize| {
            let cloud_init = CloudInit {
                user_data: "#cloud-config\n".to_owned() + &"#".repeat(bytes),
                ..CloudInit::default()
            };
            let spec = VmSpec {
                cloud_init: Some(cloud_init),
                notes: (0..63).map(|key| (format!("note{key}"), "𝄞".repeat(1024))).collect(),
                priority: 200 + number as u32,
                node_limit: pinned.then(|| site.host.clone()).into_iter().collect(),
                ..VmSpec::new(1, 64)
            };
            Command::CreateVm { name: name(&format!("vm{number:03}")), spec }
        };
        let fits =
            |bytes: &usize| site.leader.check(&site.leader.world(), &create(0, *bytes), "test").is_ok();
        // The times in a VM vary by some bytes.
        let largest = Vec::from_iter(0..8 << 10).partition_point(fits) - 12;
        for number in 0..count {
            site.submit(create(number, largest)).await;
            site.submit(Command::StartVm {
                name: name(&format!("vm{number:03}")),
                node: Some(site.host.clone()),
            })
            .await;
        }
        site
    }

    async fn resize(&self, node: &Name, memory_mib: u64) {
        let facts = NodeFacts { cpus: 64, memory_mib, level: OURS.newest, ..NodeFacts::default() };
        self.leader.report(node, 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }

    async fn submit(&self, command: Command) {
        self.leader.submit(command, "admin/test", None).await.expect("accepted");
    }

    /// The node reports all its VMs at once.
    async fn report(&self, phase: ObservedPhase) {
        let vms = self.leader.world().vms_placed_on(&self.host).map(|vm| report_of(vm, phase, "")).collect();
        let id = Some(format!("{phase:?}"));
        let world = self.leader.report(&self.host, 1, vms, vec![], None, id).await.expect("stored").world;
        assert!(
            world.vms.values().all(|vm| vm.current_observation().is_some_and(|seen| seen.phase == phase))
        );
    }

    async fn until(&self, what: &str, holds: impl Fn(&World) -> bool) {
        let mut worlds = self.leader.worlds();
        assert!(
            tokio::time::timeout(Duration::from_secs(90), worlds.wait_for(holds)).await.is_ok(),
            "{what}"
        );
    }

    /// Waits until this holds for every VM, and all tasks have ended.
    async fn all(&self, what: &str, holds: impl Fn(&Vm) -> bool) {
        self.until(what, |world| {
            world.running_tasks().next().is_none() && world.vms.values().all(|vm| holds(vm))
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_host_with_500_of_the_largest_vms_is_fenced_and_the_highest_priorities_get_the_room() {
    let site = Site::with(500, false).await;
    site.report(ObservedPhase::Running).await;
    for node in site.leader.world().nodes.keys() {
        site.resize(node, 512 + 200 * 128).await;
    }
    site.api.silence(site.host.as_str()).await;
    site.submit(Command::FenceNode { name: site.host.clone(), confirmed_off: true, force: false }).await;
    site.all("the recovery", |vm| match &vm.waits {
        Some(waits) => vm.spec.priority < 300 && waits.reason.contains("MiB free"),
        None => !vm.placed_on(&site.host),
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn large_vms_that_fit_nowhere_else_are_shut_down_and_started_again() {
    let site = Site::with(12, true).await;
    site.report(ObservedPhase::Running).await;
    site.submit(Command::FlushNode { node: site.host.clone(), stop_unmovable: true }).await;
    site.until("the shutdowns", |world| world.released_vms().count() == 12).await;
    site.report(ObservedPhase::Stopped).await;
    site.all("the flush", Vm::is_proven_off).await;
    site.submit(Command::ReadyNode { node: site.host.clone(), no_return: true }).await;
    site.all("the starts", Vm::should_run).await;
}

#[tokio::test(start_paused = true)]
async fn large_vms_that_are_off_leave_and_return() {
    let site = Site::with(12, false).await;
    site.report(ObservedPhase::Running).await;
    for vm in site.leader.world().vms.keys() {
        site.submit(Command::StopVm { name: vm.clone() }).await;
    }
    site.report(ObservedPhase::Stopped).await;
    site.submit(Command::FlushNode { node: site.host.clone(), stop_unmovable: false }).await;
    site.all("the flush", |vm| !vm.placed_on(&site.host)).await;
    for vm in site.leader.world().vms.keys() {
        site.api.says(vm.as_str(), ObservedPhase::Stopped, "").await;
    }
    site.submit(Command::ReadyNode { node: site.host.clone(), no_return: false }).await;
    site.all("the return", |vm| vm.placed_on(&site.host)).await;
}

#[tokio::test(start_paused = true)]
async fn large_vms_are_found_after_a_lost_quorum() {
    let site = Site::with(12, false).await;
    let members = site.api.cluster.voters().await;
    for _ in 0..12 {
        site.submit(Command::BeginRecovery { recoveries: 1, members: members.clone() }).await;
    }
    let world = site.leader.world();
    for node in world.nodes.keys() {
        let guest = |vm: &Vm| CountedGuest {
            uid: vm.uid(),
            epoch: 1,
            boot_generation: 1,
            spec_generation: 1,
            disks: None,
        };
        let guests = world.vms_placed_on(node).take(6).map(|vm| guest(vm)).collect();
        site.leader.count_guests(node, 1, 1, guests).await.expect("counted");
    }
    site.all("half are found", |vm| vm.confirmed == 1 && vm.is_proven_off() == (vm.spec.priority >= 206))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_report_that_is_refused_again_and_again_is_a_fault() {
    let site = Site::with(2, false).await;
    let world = site.leader.world();
    let reasons = ["x".repeat(100 << 10), String::new()];
    let vms = world.vms.values().zip(&reasons).map(|(vm, why)| report_of(vm, ObservedPhase::Pending, why));
    let vms: Vec<_> = vms.collect();
    for _ in 0..16 {
        assert!(site.leader.report(&site.host, 1, vms.clone(), vec![], None, None).await.is_err());
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    let (world, fault) = (site.leader.world(), name("controller-blocked.reports"));
    assert!(world.faults[&fault].message.contains("vms/vm000"));
    assert!(world.vms[&name("vm001")].observed.is_some(), "the rest of the report is stored");
    site.until("the fault's end", |world| !world.faults.contains_key(&fault)).await;
}
