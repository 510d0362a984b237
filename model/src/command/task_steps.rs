//! Tasks go on here: after each command, those that it may have moved forward take their next step, in the same
//! decision. So no command has to think of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::commands::Command;
use super::draft::Draft;
use super::storage::volume::to_be_deleted;
use super::storage::worker::{change, give_worker};
use super::storage::{adoption, disk_move, snapshots, volume_move};
use super::vm::steps;
use super::{balance, drain, leave, power, ready, upgrade_steps};
use crate::change::{Changes, Collection, Object};
use crate::context::Context;
use crate::name::Name;
use crate::node::Node;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::volume::{Volume, VolumePhase};
use crate::world::{Stored as _, World};

/// Limits for one decision: of all steps, and of those that plan for a whole node. The leader sends `AdvanceTask` for the rest.
const STEPS_MAX: usize = 256;
const NODE_STEPS_MAX: usize = 2;

/// Adds the next steps of tasks to the changes of `command`.
pub(super) fn go_on(world: &World, command: &Command, changes: Changes, context: &mut Context) -> Changes {
    let due = due(world, command, &changes);
    if due.is_empty() {
        return changes;
    }
    let mut draft = Draft::after(world, changes, context);
    let mut node_steps = 0;
    for name in due.iter().take(STEPS_MAX) {
        if draft.is_full() {
            break;
        }
        let of_node =
            draft.world.tasks.get(name).is_some_and(|task| matches!(task.subject, Subject::Node { .. }));
        node_steps += usize::from(of_node);
        if !of_node || node_steps <= NODE_STEPS_MAX {
            step(&mut draft, name);
        }
    }
    draft.finish()
}

/// The tasks that the command has probably moved forward. All others are left alone, because thousands may run. The leader looks
/// at them a moment later.
fn due(world: &World, command: &Command, changes: &Changes) -> BTreeSet<Name> {
    let task_of = |object: &Object| match object {
        Object::Task(task) => (!task.is_over()).then(|| task.meta.name.clone()),
        Object::Vm(vm) => vm.task.clone().or_else(|| Some(vm.disk_move.as_ref()?.task.clone())),
        Object::Volume(volume) => volume.status.task.clone(),
        _ => None,
    };
    let mut due: BTreeSet<Name> = changes.puts().iter().filter_map(task_of).collect();
    for volume in changes.puts().iter().filter_map(Volume::of) {
        let user = world.volume_user(&volume.meta.name).and_then(|user| world.vms.get(user));
        let tasks = user.into_iter().flat_map(|user| world.running_tasks_of(user.uid()));
        due.extend(
            tasks.filter(|task| task.kind.attaches(&volume.meta.name)).map(|task| task.meta.name.clone()),
        );
    }
    for key in changes.deletes().iter().filter(|key| key.collection == Collection::Volumes) {
        due.extend(world.volumes.get(&key.name).and_then(|volume| volume.status.task.clone()));
        due.extend(world.users_of_volume(&key.name).filter_map(|vm| world.vms.get(vm)?.task.clone()));
    }
    let name = |task: &Arc<Task>| task.meta.name.clone();
    match command {
        Command::AdvanceTask { name } => return BTreeSet::from([name.clone()]),
        _ if changes.is_empty() => {}
        Command::Report { node, .. } => {
            let mut nodes = BTreeSet::from([node]);
            for object in changes.puts() {
                let Object::Vm(vm) = object else { continue };
                let old = world.vm_by_uid(vm.uid()).map(AsRef::as_ref);
                nodes.extend(old.into_iter().chain([vm]).flat_map(|vm| vm.nodes().chain(&vm.migrated_from)));
            }
            let is_concerned = |task: &&Arc<Task>| matches!(&task.subject, Subject::Node { name, .. } if nodes.contains(name));
            due.extend(world.running_node_tasks().filter(is_concerned).map(name));
        }
        // Each VM's task tells whether the VM's node is reachable.
        Command::SetReachability { node, .. } => {
            due.extend(world.vms_concerning(node).filter_map(|vm| vm.task.clone()));
            due.extend(world.running_node_tasks().map(name));
        }
        // VMs have got new places, or nodes can take them.
        Command::AssignVolumeWorker { .. }
        | Command::FenceNode { .. }
        | Command::AcceptProof { .. }
        | Command::FenceReturned { .. }
        | Command::EndFence { .. }
        | Command::ReadyNode { .. }
        | Command::NoteOsdHosts(_)
        | Command::Arm
        | Command::Recover => due.extend(world.running_node_tasks().map(name)),
        _ => {}
    }
    due
}

/// The next step follows from the present objects, so it may be taken at any time, by any leader, any number of
/// times.
fn step(draft: &mut Draft<'_>, name: &Name) {
    let Some(task) = draft.world.tasks.get(name).filter(|t| !t.is_over()).cloned() else {
        return;
    };
    draft.as_requester(name, |draft| step_by_kind(draft, task));
}

fn step_by_kind(draft: &mut Draft<'_>, task: Arc<Task>) {
    let name = &task.meta.name;
    if snapshots::step(draft, &task) {
        return;
    }
    match &task.kind {
        // It deletes its snapshot even if the VM is gone.
        TaskKind::VmExport { off_at, .. } => return super::vm::export::step(draft, &task, *off_at),
        TaskKind::Backup(job) => return super::backup::step(draft, &task, job),
        TaskKind::OsdReplace { .. } | TaskKind::ClusterNetwork | TaskKind::ClusterTest => return,
        TaskKind::ClusterShutdown { grace_seconds } => {
            return super::shutdown::step(draft, &task, *grace_seconds);
        }
        TaskKind::VolumeMove { .. } if disk_move::step(draft, &task) => return,
        _ => {}
    }
    match &task.subject {
        Subject::Vm { uid, .. } => match draft.world.vm_by_uid(*uid).cloned() {
            Some(vm) => steps::step(draft, &task, &vm),
            None => {
                let held: Vec<_> = draft.world.volumes_of_task(name).cloned().collect();
                held.iter().for_each(|volume| change(draft, volume, |volume| volume.status.task = None));
                draft.end_task(name, TaskState::Failed, "the VM is gone");
            }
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
        Subject::Repository { .. } => {}
    }
}

fn node_task(draft: &mut Draft<'_>, task: &Task, node: &Node) {
    match task.kind {
        TaskKind::NodeFlush { vms, stop_unmovable } => {
            drain::step(draft, task, node, vms, stop_unmovable);
        }
        TaskKind::NodeShutdown { vms } => leave::step(draft, task, node, vms),
        TaskKind::NodeReady { vms } => ready::step(draft, task, node, vms),
        TaskKind::NodePower(ref change) => power::step(draft, task, node, change),
        _ => draft.end_task(&task.meta.name, TaskState::Failed, "no node's task on a node: a defect"),
    }
}

fn volume_task(draft: &mut Draft<'_>, task: &Task, volume: Option<&Volume>) {
    let name = &task.meta.name;
    match task.kind {
        TaskKind::VolumeAdopt => return adoption::step(draft, task, volume),
        TaskKind::VolumeRelease => return adoption::release_step(draft, task, volume),
        _ => {}
    }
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
    if task.cancel_requested && task.kind == TaskKind::VolumeResize {
        return draft.end_task(name, TaskState::Cancelled, "it still grows if its node comes back");
    }
    let is_unused = draft.world.volume_user(&volume.meta.name).is_none();
    if task.cancel_requested && status.phase == VolumePhase::Creating && is_unused {
        let mut volume = to_be_deleted(&draft.world, volume);
        give_worker(&draft.world, &mut volume);
        draft.put_volume(volume);
        return draft.end_task(name, TaskState::Cancelled, "the volume is deleted");
    }
    draft.set_stage(name, 0, &draft.world.delay_of(volume));
}
