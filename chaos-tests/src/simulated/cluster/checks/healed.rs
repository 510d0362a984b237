//! Checks whether a cluster without faults is in the desired state, and lists the differences.

use pvc_model::node::Reachability;
use pvc_model::phase::{VmPhase, vm_phase};
use pvc_model::primary::PrimaryPhase;
use pvc_model::task::{TaskKind, TaskState};
use pvc_model::vm::Power;
use pvc_model::volume::{RollBackPhase, Volume, VolumePhase};
use pvc_model::{Vm, World};
use pvc_node::hypervisor::GuestState;

use super::roles::address;
use super::{disks, host_tasks};
use crate::simulated::cluster::Cluster;

/// Everything that is not in the desired state. Empty if all is well.
pub fn ailments(cluster: &Cluster) -> Vec<String> {
    let mut ailments = Vec::new();
    let Some((at, leader)) = cluster.leader() else {
        return vec!["nobody leads".to_owned()];
    };
    let world = leader.world();
    for place in cluster.voters() {
        match cluster.core(place) {
            None => ailments.push(format!("the coordinator at {place} does not run")),
            Some((_, core)) if core.world().revision != world.revision => {
                ailments.push(format!("{place} is behind {at}, which leads"));
            }
            Some((_, core)) if core.leader() != Some(at.node()) => {
                ailments.push(format!("{place} takes {:?} for the leader, which is {at}", core.leader()));
            }
            Some(_) => {}
        }
    }
    for place in cluster.places() {
        let lease = cluster.sim.leases.lock().get(&place).cloned();
        if !lease.is_some_and(|lease| lease.is_valid()) {
            ailments.push(format!("{place} has no lease"));
        }
    }
    of_primary(cluster, &world, &mut ailments);
    of_world(&world, &mut ailments);
    of_guests(cluster, &world, &mut ailments);
    ailments.extend(disks::ailments(&cluster.sim, &world));
    ailments.extend(host_tasks::ailments(&cluster.sim, &world));
    let mut replacements =
        world.tasks.values().filter(|task| matches!(task.kind, TaskKind::OsdReplace { .. }));
    ailments.extend(cluster.sim.osds.ailments(replacements.all(|task| task.state == TaskState::Succeeded)));
    ailments
}

/// Only the primary may have the floating address.
fn of_primary(cluster: &Cluster, world: &World, ailments: &mut Vec<String>) {
    let holders = cluster.sim.segment.holders(address());
    let role = world.primary();
    let well = role.is_some_and(|role| role.phase == PrimaryPhase::Holding && holders == [role.node.clone()]);
    if !well {
        ailments.push(format!("the floating address is on {holders:?}, the primary is {role:?}"));
    }
}

fn of_world(world: &World, ailments: &mut Vec<String>) {
    for (name, node) in &world.nodes {
        if node.status.reachability != Reachability::Reachable || !node.status.facts.problem.is_empty() {
            let (reachability, problem) = (node.status.reachability, &node.status.facts.problem);
            ailments.push(format!("node {name} is {reachability:?} {problem}"));
        }
        if let Some(leaving) = &node.status.leaving {
            ailments.push(format!("node {name} is still leaving: {leaving:?}"));
        }
    }
    let fenced = world.nodes.values().filter_map(|n| Some((&n.meta.name, n.status.fence.as_ref()?)));
    ailments.extend(fenced.map(|(name, fence)| format!("node {name} is {:?}", fence.phase)));
    // Ignore some faults: "store-rebuilt" stays until the daemon restarts, and missing capacity for a node's death is
    // not a defect. "vms-restarted" stays for ten minutes. VMs and volumes are checked separately.
    // A plan repeats a failed backup only after ten minutes, and a failed restore test counts until the next one.
    let known = |name: &str| {
        ["store-rebuilt.", "backup-failed.", "backup-overdue.", "restore-test."]
            .iter()
            .any(|kind| name.starts_with(kind))
            || ["capacity-short", "vms-failed", "vms-restarted", "vms-not-started", "volumes-failed"]
                .contains(&name)
    };
    let faults = world.faults.values().filter(|fault| !known(fault.meta.name.as_str()));
    ailments.extend(faults.map(|fault| format!("fault {}: {}", fault.meta.name, fault.message)));
    for task in world.running_tasks().filter(|task| !waits_in_vain(world, task)) {
        let (name, kind) = (&task.meta.name, task.kind.as_str());
        ailments.push(format!("task {name} ({kind} of {}) still runs: {}", task.subject, task.message));
    }
    for (name, volume) in &world.volumes {
        if volume.has_work() {
            ailments.push(format!("volume {name} still has work: {:?}", volume.status));
        }
    }
}

/// Whether one of the VM's volumes could not be created or rolled back. The VM cannot start then and reports this. Only an
/// administrator can repair it.
pub fn lacks_a_volume(world: &World, vm: &Vm) -> bool {
    let has_failed = |volume: &Volume| {
        volume.status.phase == VolumePhase::Failed
            || volume.status.roll_back.as_ref().is_some_and(|asked| asked.phase == RollBackPhase::Failed)
    };
    vm.spec.disks.iter().any(|disk| world.volumes.get(&disk.volume).is_none_or(|volume| has_failed(volume)))
}

fn waits_in_vain(world: &World, task: &pvc_model::Task) -> bool {
    world.vm_by_uid(task.subject.uid()).is_some_and(|vm| lacks_a_volume(world, vm))
}

fn of_guests(cluster: &Cluster, world: &World, ailments: &mut Vec<String>) {
    let guests = &cluster.sim.guests;
    for vm in world.vms.values() {
        let (phase, reason) = vm_phase(world, vm);
        let hosts = guests.writers(vm.uid());
        let placed = vm.placement.as_ref().map(|placement| &placement.node);
        let well = match vm.desired {
            Power::On if lacks_a_volume(world, vm) => hosts.is_empty() || hosts.iter().eq(placed),
            Power::On => phase == VmPhase::Running && hosts.iter().eq(placed),
            Power::Off | Power::Disabled => phase == VmPhase::Stopped && hosts.is_empty(),
        };
        if !well {
            let name = &vm.meta.name;
            ailments.push(format!("vm {name} is {phase:?} ({reason}) on {hosts:?}: {vm:?}"));
        }
    }
    for place in cluster.places() {
        for guest in guests.guests_on(&place.node()) {
            if world.vm_by_uid(guest.uid).is_none() {
                ailments.push(format!("guest {} on {place} is nobody's", guest.uid));
            } else if guest.incoming {
                ailments.push(format!("guest {} is half-received on {place}", guest.uid));
            } else if guest.state == GuestState::Paused {
                ailments.push(format!("guest {} is paused on {place}", guest.uid));
            }
        }
    }
}
