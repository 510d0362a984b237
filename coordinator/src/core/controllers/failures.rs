//! Raises faults for VMs that have failed, do not start or were restarted, for failed volumes, and for hosts that can't run VMs.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::fence::LATE_HOSTS_GET;
use pvc_model::leaving::KEEP_FOR;
use pvc_model::phase::{VmPhase, vm_phase};
use pvc_model::volume::VolumePhase;
use pvc_model::written::{counted, listed};
use pvc_model::{Node, Timestamp, Uid, Vm, World, plan, storage};
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Finding, Outcome, fault_commands, fault_name, outcome_of};

/// Kinds of faults. The cluster's status leaves these three out, because it lists their objects itself.
pub const FAILED_VMS: &str = "vms-failed";
pub const FAILED_VOLUMES: &str = "volumes-failed";
pub const UNFIT_NODE: &str = "node-unfit";
const UNSTARTED_VMS: &str = "vms-not-started";
const RESTARTED_VMS: &str = "vms-restarted";
const HARDWARE: &str = "hardware";
const KINDS: [&str; 6] = [FAILED_VMS, FAILED_VOLUMES, UNFIT_NODE, UNSTARTED_VMS, RESTARTED_VMS, HARDWARE];

const START_TIMEOUT: Duration = Duration::from_secs(45);
/// A restart of libvirtd takes less.
const UNFIT_TIMEOUT: Duration = Duration::from_secs(20);
/// A host that powers off ends its daemon much sooner.
const POWER_OFF_TIMEOUT: Duration = Duration::from_secs(120);
/// How long an automatic restart stays a fault.
const RESTART_SHOWN_MS: u64 = 600_000;
/// Between two passes while a fault may begin or end with time.
const INTERVAL: Duration = Duration::from_secs(2);

/// What is timed. Each has its own timer, because one may follow the other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Unfit(Uid),
    StayedOn(Uid),
    NotBack(Uid),
    Unstarted(Uid),
}

pub(super) struct Failures {
    coordinator: Coordinator,
    since: BTreeMap<Condition, Instant>,
    has_restarts: bool,
}

impl Failures {
    pub fn new(coordinator: Coordinator) -> Self {
        Failures { coordinator, since: BTreeMap::new(), has_restarts: false }
    }

    /// Conditions that are normal for a moment. The fault of an earlier leader stays.
    fn lasting(&mut self, world: &World) -> Vec<Finding> {
        let before = std::mem::take(&mut self.since);
        let mut has_lasted = |condition: Condition, timeout: Duration| {
            let since = before.get(&condition).copied().unwrap_or_else(Instant::now);
            self.since.insert(condition, since);
            since.elapsed() >= timeout
        };
        let mut findings = Vec::new();
        for (name, node) in world.nodes.iter().filter(|(_, node)| !node.status.facts.problem.is_empty()) {
            let is_in_service = node.is_reachable() && node.status.leaving.is_none();
            if is_in_service && has_lasted(Condition::Unfit(node.meta.uid), UNFIT_TIMEOUT)
                || world.faults.contains_key(&fault_name(UNFIT_NODE, name))
            {
                let message = format!("node {name} can't run VMs: {}", node.status.facts.problem);
                let help = format!("it gets no VMs until that is repaired; see `pvc node log {name}`");
                findings.push(Finding::of_node(UNFIT_NODE, name, message, help));
            }
        }
        for (name, node) in world.nodes.iter().filter(|(_, node)| has_stayed_on(node)) {
            if has_lasted(Condition::StayedOn(node.meta.uid), POWER_OFF_TIMEOUT)
                || world.faults.contains_key(&fault_name(UNFIT_NODE, name))
            {
                let message = format!(
                    "node {name} can't run VMs: its host has not powered off in the shutdown of the cluster"
                );
                let help =
                    format!("power it off, or restart its pvcd to use it again; see `pvc node log {name}`");
                findings.push(Finding::of_node(UNFIT_NODE, name, message, help));
            }
        }
        let stored = world.faults.values().find(|fault| fault.meta.name.as_str() == UNSTARTED_VMS);
        let is_listed = |vm: &Vm| stored.is_some_and(|fault| fault.affected.contains_key(&vm.subject()));
        let ending = world.waiting_vms().filter(|vm| !vm.is_proven_off());
        let delayed =
            world.delayed_vms().chain(ending).map(AsRef::as_ref).filter(|vm| is_expected_to_start(world, vm));
        let mut late: Vec<&Vm> = delayed
            .filter(|vm| has_lasted(Condition::Unstarted(vm.uid()), START_TIMEOUT) || is_listed(vm))
            .collect();
        for (name, node) in &world.nodes {
            let Some(timeout) = time_to_return(world, node) else { continue };
            let placed = world.vms_placed_on(name).map(AsRef::as_ref);
            let released = Vec::from_iter(placed.filter(|vm: &&Vm| plan::is_released(vm)));
            let is_late = !released.is_empty() && has_lasted(Condition::NotBack(node.meta.uid), timeout);
            late.extend(released.into_iter().filter(|vm| is_late || is_listed(vm)));
        }
        late.extend(world.lost_vms().map(|vm| &**vm));
        let message = format!(
            "{} should have started: {}",
            counted(late.len(), "VM"),
            listed(late.iter().map(|vm| &vm.meta.name))
        );
        let finding = Finding::of_cluster(UNSTARTED_VMS, message, "see `pvc why vm NAME`");
        findings.extend(finding.if_affecting(late.iter().map(|vm| vm.subject())));
        findings
    }
}

/// Whether the node answers despite its order to power off, and has no other reason to be unfit.
pub fn has_stayed_on(node: &Node) -> bool {
    let is_ordered = node.status.leaving.as_ref().is_some_and(|leaving| leaving.power_off);
    is_ordered && node.is_reachable() && node.status.facts.problem.is_empty()
}

/// How long VMs wait for a host that was shut down, before that is a fault. None: it is not expected back.
fn time_to_return(world: &World, node: &Node) -> Option<Duration> {
    let leaving = node.status.leaving.as_ref()?;
    let is_expected = !node.spec.maintenance && world.cluster_shutdown().is_none();
    is_expected.then_some(if leaving.with_cluster { LATE_HOSTS_GET } else { KEEP_FOR })
}

/// False: a disk of it is still being made, or another fault has the cause.
fn is_expected_to_start(world: &World, vm: &Vm) -> bool {
    !matches!(vm_phase(world, vm).0, VmPhase::Unknown | VmPhase::Blocked)
        && storage::stall(world, vm).is_none()
        && world.volumes_of(vm).all(|volume| volume.status.phase != VolumePhase::Creating)
}

fn failed_vms(world: &World) -> Option<Finding> {
    let vms: Vec<_> = world.failed_vms().filter(|vm| vm_phase(world, vm).0 == VmPhase::Failed).collect();
    let causes = vms.iter().map(|vm| format!("{} ({})", vm.meta.name, vm_phase(world, vm).1));
    let message = format!("{} failed: {}", counted(vms.len(), "VM"), listed(causes));
    let help = "see `pvc why vm NAME`; when the cause is repaired: pvc vm start NAME";
    Finding::of_cluster(FAILED_VMS, message, help).if_affecting(vms.iter().map(|vm| vm.subject()))
}

fn failed_volumes(world: &World) -> Option<Finding> {
    let causes =
        world.failed_volumes().map(|volume| format!("{} ({})", volume.meta.name, volume.status.reason));
    let message = format!("{} failed: {}", counted(world.failed_volumes().count(), "volume"), listed(causes));
    let help = "see `pvc storage volume info NAME`; a volume that can't be repaired can be removed";
    Finding::of_cluster(FAILED_VOLUMES, message, help)
        .if_affecting(world.failed_volumes().map(|volume| volume.subject()))
}

fn restarted_vms(world: &World, now: Timestamp) -> Option<Finding> {
    let mut causes = Vec::new();
    let mut restarts = Vec::new();
    for vm in world.restarted_vms() {
        let Some(restart) = &vm.last_restart else { continue };
        if now.0.abs_diff(restart.time.0) < RESTART_SHOWN_MS {
            let reason = if restart.reason.is_empty() { "the guest ended" } else { &restart.reason };
            causes.push(format!("{} ({reason})", vm.meta.name));
            restarts.push(vm.subject());
        }
    }
    let message = format!("restarted automatically: {}", listed(causes));
    let help = "see `pvc vm history NAME` and `pvc vm log NAME`; this fault ends after ten minutes";
    Finding::of_cluster(RESTARTED_VMS, message, help).if_affecting(restarts)
}

fn hardware(world: &World) -> impl Iterator<Item = Finding> {
    world.nodes.iter().filter(|(_, node)| !node.status.facts.hardware_problems.is_empty()).map(
        |(name, node)| {
            let problems = &node.status.facts.hardware_problems;
            let help = format!(
                "see `smartctl -a DISK` or the kernel's log on {name}; before a repair: pvc node flush {name}"
            );
            Finding::of_node(HARDWARE, name, format!("on node {name}, {}", listed(problems)), help)
                .affecting(problems)
        },
    )
}

#[async_trait]
impl Controller for Failures {
    const NAME: &'static str = "failures";
    const READS: &'static [Collection] =
        &[Collection::Vms, Collection::Volumes, Collection::Nodes, Collection::Cluster, Collection::Faults];
    const COOLDOWN: Duration = Duration::from_millis(250);

    async fn reconcile(&mut self) -> Outcome {
        let world = self.coordinator.world();
        let restarted = restarted_vms(&world, Timestamp(self.coordinator.environment().wall_now_ms()));
        self.has_restarts = restarted.is_some();
        let mut findings = self.lasting(&world);
        findings.extend([failed_vms(&world), failed_volumes(&world), restarted].into_iter().flatten());
        findings.extend(hardware(&world));
        let commands = fault_commands(&world, &KINDS, findings);
        let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    fn timer(&self) -> Option<Duration> {
        (self.has_restarts || !self.since.is_empty()).then_some(INTERVAL)
    }
}
