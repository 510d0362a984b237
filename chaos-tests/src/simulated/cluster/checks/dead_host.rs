//! Checks that a cluster whose only trouble is a dead host does all its work without it.

use pvc_model::node::NodeRole;
use pvc_model::task::TaskKind;
use pvc_model::vm::Power;
use pvc_model::{Name, Task, Vm, Volume, World, ceph, plan};

use super::healed::lacks_a_volume;
use super::host_tasks::node_in_turn;
use crate::simulated::cluster::context::SimContext;

/// What still waits for the host, although it has no need of it.
pub fn ailments(sim: &SimContext, world: &World, dead: &Name) -> Vec<String> {
    let mut ailments = Vec::new();
    for vm in world.vms.values().filter(|vm| vm.desired == Power::On && !may_wait(world, vm, dead)) {
        if sim.guests.writers(vm.uid()).is_empty() {
            ailments.push(format!("{} does not run while {dead} is dead: {vm:?}", vm.subject()));
        }
    }
    for task in world.running_tasks().filter(|task| !needs(world, task, dead)) {
        let Task { meta, kind, subject, message, .. } = &**task;
        let kind = kind.as_str();
        ailments
            .push(format!("task {} ({kind} of {subject}) runs while {dead} is dead: {message}", meta.name));
    }
    ailments
}

/// Its data is there, or the data that it is copied from.
fn is_on(world: &World, volume: &Volume, dead: &Name) -> bool {
    let source = volume.pending_source().and_then(|source| world.volumes.get(&source.volume));
    volume.spec.node.as_ref() == Some(dead) || source.is_some_and(|source| is_on(world, source, dead))
}

fn may_wait(world: &World, vm: &Vm, dead: &Name) -> bool {
    // It was shut down with its host, and starts when that is back.
    plan::is_released(vm)
        || lacks_a_volume(world, vm)
        || world.volumes_of(vm).any(|volume| is_on(world, volume, dead))
}

/// An upgrade or a change of layouts waits if the dead host is a coordinator, or the node that it is changing. A change of layouts
/// also waits if that node comes later; an upgrade skips it.
fn holds_up_turns(world: &World, task: &Task, dead: &Name) -> bool {
    let votes = world.nodes.get(dead).is_some_and(|node| node.spec.role == NodeRole::Coordinator);
    let is_awaited = votes || node_in_turn(world) == Some(dead);
    match task.kind {
        TaskKind::ClusterUpgrade => is_awaited,
        TaskKind::ClusterNetwork => {
            is_awaited || world.network_change().is_some_and(|change| change.waiting.contains(dead))
        }
        _ => false,
    }
}

/// It began before the host died, and all other nodes are in maintenance. A flush shuts no VM down by itself.
fn is_flush_without_target(world: &World, task: &Task, dead: &Name) -> bool {
    matches!(task.kind, TaskKind::NodeFlush { stop_unmovable: false, .. })
        && world.nodes.values().all(|node| node.spec.maintenance || node.meta.name == *dead)
}

/// The dead host's OSD is missing, so no other host with one may go.
fn awaits_ceph(world: &World, task: &Task) -> bool {
    let is_turn = matches!(task.kind, TaskKind::ClusterUpgrade | TaskKind::ClusterNetwork);
    let flushed = task.subject.name().filter(|_| matches!(task.kind, TaskKind::NodeFlush { .. }));
    let is_needed = |node: &Name| ceph::needs_host(world, node).is_some();
    flushed.is_some_and(is_needed) || is_turn && world.nodes.keys().any(is_needed)
}

/// An empty node in maintenance is not fenced by the cluster, so it may still be working on its volumes.
fn awaits_volume_work(world: &World, task: &Task, dead: &Name) -> bool {
    matches!(task.kind, TaskKind::NodeFlush { .. })
        && task.subject.name() == Some(dead)
        && world.nodes.get(dead).is_some_and(|node| !node.is_fenced())
        && world.vms_placed_on(dead).all(|vm| !vm.has_guest())
        && world.volumes_of_worker(dead).any(|volume| is_on(world, volume, dead))
}

/// A VM returns to its node only after its own task.
fn awaits_busy_vm(world: &World, task: &Task, dead: &Name) -> bool {
    let returning = task.subject.name().filter(|_| matches!(task.kind, TaskKind::NodeReady { .. }));
    let mut away = returning.into_iter().flat_map(|node| world.vms_away_from(node));
    away.any(|vm| world.running_tasks_of(vm.uid()).any(|own| needs(world, own, dead)))
}

fn needs(world: &World, task: &Task, dead: &Name) -> bool {
    let uid = task.subject.uid();
    let files = task.kind.files().iter().filter_map(|file| file.volume.as_ref());
    let mut volumes = (world.volumes_of_task(&task.meta.name))
        .chain(world.volumes_with_uid(uid))
        .chain(files.flat_map(|(_, uid)| world.volumes_with_uid(*uid)));
    // These wait until the cluster is whole again.
    matches!(task.kind, TaskKind::ClusterTest | TaskKind::OsdReplace { .. })
        || holds_up_turns(world, task, dead)
        || is_flush_without_target(world, task, dead)
        || awaits_ceph(world, task)
        || awaits_volume_work(world, task, dead)
        || awaits_busy_vm(world, task, dead)
        || volumes.any(|volume| is_on(world, volume, dead))
        || world.vm_by_uid(uid).is_some_and(|vm| may_wait(world, vm, dead))
}
