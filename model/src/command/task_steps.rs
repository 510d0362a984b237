//! Tasks go on here: after each command, those that it may have moved forward take their next step, in the same
//! decision. So no command has to think of them.

use std::collections::BTreeSet;

use super::commands::Command;
use super::draft::Draft;
use super::volume::to_be_deleted;
use super::worker::give_worker;
use super::{balance, drain, leave, ready, snapshots, upgrade_steps, vm_steps, volume_move};
use crate::change::{Changes, Object};
use crate::context::Context;
use crate::name::Name;
use crate::node::Node;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::volume::{Volume, VolumePhase};
use crate::world::World;

/// Adds the next steps of tasks to the changes of `command`.
pub(super) fn go_on(world: &World, command: &Command, changes: Changes, context: &mut Context) -> Changes {
    let due = due(world, command, &changes);
    if due.is_empty() {
        return changes;
    }
    let mut draft = Draft::after(world, changes, context);
    for task in &due {
        // The leader sends `AdvanceTask` for the rest.
        if draft.is_full() {
            break;
        }
        step(&mut draft, task);
    }
    draft.finish()
}

/// The tasks that the command may have moved forward. All others are left alone, because thousands may run, and
/// a step may plan for all VMs. A task that waits for time to pass gets `AdvanceTask` from the leader.
fn due(world: &World, command: &Command, changes: &Changes) -> BTreeSet<Name> {
    let task_of = |object: &Object| match object {
        Object::Task(task) => (!task.is_over()).then(|| task.meta.name.clone()),
        Object::Vm(vm) => vm.task.clone(),
        Object::Volume(volume) => volume.status.task.clone(),
        _ => None,
    };
    let mut due: BTreeSet<Name> = changes.puts().iter().filter_map(task_of).collect();
    let others: fn(&Task) -> bool = match command {
        Command::AdvanceTask { name } => return BTreeSet::from([name.clone()]),
        _ if changes.is_empty() => return due,
        // Each VM's task tells whether the VM's node is reachable.
        Command::SetReachability { .. } => |_| true,
        // Hosts have done something, or VMs have got new places.
        Command::Report { .. }
        | Command::AssignVolumeWorker { .. }
        | Command::FenceNode { .. }
        | Command::AcceptProof { .. }
        | Command::FenceReturned { .. }
        | Command::EndFence { .. }
        | Command::ReadyNode { .. }
        | Command::NoteOsdHosts(_)
        | Command::Arm
        | Command::Recover => waits_for_many,
        _ => return due,
    };
    due.extend(world.running_tasks().filter(|task| others(task)).map(|task| task.meta.name.clone()));
    due
}

/// Whether the task waits for more objects than the VM or the volume that names it.
fn waits_for_many(task: &Task) -> bool {
    match task.subject {
        Subject::Node { .. } | Subject::Cluster { .. } => true,
        Subject::Vm { .. } => task.kind == TaskKind::VmDelete,
        // The volume is gone when its task ends.
        Subject::Volume { .. } => task.kind == TaskKind::VolumeDelete,
    }
}

/// The next step follows from the present objects, so it may be taken at any time, by any leader, any number of
/// times.
fn step(draft: &mut Draft<'_>, name: &Name) {
    let Some(task) = draft.world.tasks.get(name).filter(|t| !t.is_over()).cloned() else {
        return;
    };
    if snapshots::step(draft, &task) {
        return;
    }
    match &task.subject {
        Subject::Vm { uid, .. } => match draft.world.vm_by_uid(*uid).cloned() {
            Some(vm) => vm_steps::step(draft, &task, &vm),
            None => draft.end_task(name, TaskState::Failed, "the VM is gone"),
        },
        Subject::Volume { uid, name: volume } => {
            let found = draft.world.volumes.get(volume).filter(|v| v.meta.uid == *uid).cloned();
            volume_task(draft, &task, found.as_deref());
        }
        Subject::Node { uid, name: node } => {
            match draft.world.nodes.get(node).filter(|n| n.meta.uid == *uid).cloned() {
                Some(node) => node_task(draft, &task, &node),
                None => draft.end_task(name, TaskState::Failed, "the node is gone"),
            }
        }
        // The leader takes the steps of an upgrade, because they depend on what it sees of the hosts.
        Subject::Cluster { .. } if task.kind == TaskKind::ClusterUpgrade => {
            upgrade_steps::settle(draft, &task)
        }
        Subject::Cluster { .. } => balance::step(draft, &task),
    }
}

fn node_task(draft: &mut Draft<'_>, task: &Task, node: &Node) {
    match task.kind {
        TaskKind::NodeFlush { vms, stop_unmovable } => {
            drain::step(draft, task, node, vms, stop_unmovable);
        }
        TaskKind::NodeShutdown { vms } => leave::step(draft, task, node, vms),
        TaskKind::NodeReady { vms } => ready::step(draft, task, node, vms),
        _ => draft.end_task(&task.meta.name, TaskState::Failed, "no node's task on a node: a defect"),
    }
}

fn volume_task(draft: &mut Draft<'_>, task: &Task, volume: Option<&Volume>) {
    let name = &task.meta.name;
    let Some(volume) = volume else {
        if matches!(task.kind, TaskKind::VolumeMove { .. }) {
            return volume_move::give_up(draft, task);
        }
        let (state, why) = match task.kind {
            TaskKind::VolumeDelete => (TaskState::Succeeded, ""),
            _ => (TaskState::Failed, "the volume is gone"),
        };
        return draft.end_task(name, state, why);
    };
    if let TaskKind::VolumeMove { pool } = &task.kind {
        return volume_move::step(draft, task, volume, pool);
    }
    let status = &volume.status;
    if status.phase == VolumePhase::Failed {
        return draft.end_task(name, TaskState::Failed, status.reason.clone());
    }
    let done = match &task.kind {
        TaskKind::VolumeCreate => status.phase == VolumePhase::Ready,
        TaskKind::VolumeResize => status.size_bytes >= volume.spec.size_bytes,
        _ => false,
    };
    if done {
        return draft.end_task(name, TaskState::Succeeded, "");
    }
    if task.cancel_requested && status.phase == VolumePhase::Creating {
        let mut volume = to_be_deleted(&draft.world, volume);
        give_worker(&draft.world, &mut volume);
        draft.put_volume(volume);
        return draft.end_task(name, TaskState::Cancelled, "the volume is deleted");
    }
    let why = match &status.worker {
        Some(_) => status.reason.clone(),
        None => "waits for a node that can do it".to_string(),
    };
    draft.set_stage(name, 0, &why);
}
