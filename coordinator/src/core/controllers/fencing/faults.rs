//! Faults about fencing: a fence that finds no proof, the storm brake, and automatic recovery that is
//! switched off.

use pvc_model::fence::{
    BMC_CONTRADICTED, Blocker, Distrust, FencePhase, LATE_HOSTS_GET, distrust, is_forced, proving_guard,
};
use pvc_model::written::listed;
use pvc_model::{Command, Name, Node, World, ceph};

use super::super::super::leader_context::LeaderContext;
use super::super::findings::has_fault;
use super::super::{Finding, cluster_fault, fault_commands, fault_name};
use super::Fencing;

const STORM_BRAKE: &str = "storm-brake";
const STUCK: &str = "fence-stuck";

/// The faults to raise and to clear now.
pub(super) fn faults<S: LeaderContext>(controller: &Fencing<S>, world: &World) -> Vec<Command> {
    let mut commands = stuck(controller, world);
    let brake = world.brake().map(|brake| {
        let message = format!("{} became unreachable together: this is probably a network failure, so none of them is powered off", listed(&brake.nodes));
        let help = "repair the network; or, if they are dead: pvc cluster release-brake";
        Finding::of_cluster(STORM_BRAKE, message, help).affecting(&brake.nodes)
    });
    commands.extend(fault_commands(world, &[STORM_BRAKE], brake));
    let disarmed = world.cluster.as_ref().and_then(|cluster| cluster.status.disarmed.clone());
    commands.extend(cluster_fault(
        world,
        "recovery-disarmed",
        disarmed.map(|disarmed| {
            let why =
                if disarmed.reason.is_empty() { String::new() } else { format!(" ({})", disarmed.reason) };
            (
                format!(
                    "{} has disarmed automatic recovery{why}: no VM is started elsewhere when a node dies",
                    disarmed.by
                ),
                "pvc cluster arm",
            )
        }),
    ));
    commands
}

/// A fence that can't find a proof needs a person. A fence that relies on the node's guard gets its proof
/// with time.
fn stuck<S: LeaderContext>(controller: &Fencing<S>, world: &World) -> Vec<Command> {
    let Fencing { coordinator: leader, bmcs, .. } = controller;
    let mut commands = Vec::new();
    // The usual case: there is no fault to raise or to clear.
    let is_any_raised = has_fault(world, STUCK);
    for node in world.nodes.values().filter(|node| is_any_raised || node.is_denied_lease()) {
        let name = &node.meta.name;
        let fault = fault_name(STUCK, name);
        let fencing = node.status.fence.as_ref().filter(|fence| fence.phase == FencePhase::Fencing);
        let told = match (&fencing, &node.spec.bmc) {
            (None, _) => None,
            (Some(_), _) if proving_guard(world, node).is_some() => None,
            (Some(_), _) if is_forced(world, node) && super::quorum_needs(leader, node) => {
                Some(Blocker::Quorum.to_string())
            }
            (Some(_), _) if ceph_will_block(controller, world, node) => None,
            (Some(fence), _) if !fence.by_person && is_spared_as_late(leader, world, node) => Some(format!(
                "the cluster was without a quorum, so its host gets {} minutes to return; `pvc node fence {name} --force` does not wait",
                LATE_HOSTS_GET.as_secs() / 60
            )),
            (Some(_), None) => Some(format!("it has no BMC that could power it off{}", of_ceph(world, node))),
            (Some(_), Some(_)) => {
                let why = distrust(world, node).map(|why| why.to_string()).or_else(|| bmcs.failure(name));
                why.map(|why| why + &of_ceph(world, node))
            }
        };
        let stands = world.faults.get(&fault);
        match told {
            Some(why) => {
                let message = format!("node {name} can't be fenced: {why}. Its VMs stay where they are");
                let help = if node.is_reachable() && fencing.is_some_and(|fence| fence.by_person) {
                    format!("it is reachable; to take the fence back: pvc node ready {name}")
                } else {
                    format!("when it is certainly off: pvc node fence {name} --confirm-off")
                };
                commands.extend(Finding::new(fault, format!("node/{name}"), message, help).raise(world));
            }
            None if stands.is_some() && fencing.is_none() => {
                commands.push(Command::ClearFault { name: fault });
            }
            _ => {}
        }
    }
    commands
}

pub(in super::super) fn contradicted(node: &Name) -> Command {
    Command::RaiseFault {
        name: fault_name(BMC_CONTRADICTED, node),
        subject: format!("node/{node}"),
        message: Distrust::Contradicted.to_string(),
        help: format!("check whether it has powered off another server; then: pvc node bmc set {node}"),
        affected: [].into(),
    }
}

/// Whether the host would have been cut off by now, but for a time without quorum.
fn is_spared_as_late(leader: &impl LeaderContext, world: &World, node: &Node) -> bool {
    let name = &node.meta.name;
    let absence = leader.heartbeats().absence_of(name);
    let has_means = node.spec.bmc.is_some() || ceph::holds_all_disks(world, name);
    has_means
        && absence.is_late
        && absence.silent_for > world.fence_delay() + leader.grace()
        && !super::braked(world, name)
}

/// Whether the storage fence only waits for the delay, or has only just been requested.
fn ceph_will_block<S: LeaderContext>(controller: &Fencing<S>, world: &World, node: &Node) -> bool {
    let leader = &controller.coordinator;
    let name = &node.meta.name;
    // The node of a forced fence may never fall silent.
    let waited = if is_forced(world, node) {
        leader.unacknowledged_for(name)
    } else {
        leader.heartbeats().absence_of(name).silent_for
    };
    let is_delayed_again = world.is_armed() && controller.expected.contains_key(name);
    ceph::holds_all_disks(world, name) && (is_delayed_again || waited <= world.fence_delay() + leader.grace())
}

/// Why the storage fence has given no proof either. Empty without Ceph.
fn of_ceph(world: &World, node: &Node) -> String {
    let name = &node.meta.name;
    if world.ceph().is_none() {
        String::new()
    } else if let Some(why) = ceph::why_not_blockable(world, node) {
        format!("; Ceph can't block it: {why}")
    } else if super::braked(world, name) {
        "; the storm brake keeps Ceph from blocking it".to_owned()
    } else if !world.is_armed() {
        "; automatic recovery is disarmed".to_owned()
    } else if !ceph::holds_all_disks(world, name) {
        "; its VMs may have disks outside Ceph".to_owned()
    } else {
        "; Ceph has not blocked it yet".to_owned()
    }
}
