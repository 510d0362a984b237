//! Cancelling, advancing and removing tasks.

use super::draft::Draft;
use super::vm::{export, image_build};
use super::{enrollment, network};
use crate::change::{Changes, Collection, Object};
use crate::context::Context;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind};
use crate::token::TokenKind;
use crate::world::World;

/// The largest number of ended tasks that are kept.
pub const ENDED_TASKS_MAX: usize = 5_000;
/// How many seconds an ended task is kept: 30 days.
pub const ENDED_TASK_SECONDS_MAX: u64 = 30 * 24 * 3600;
/// How many seconds a used or expired token is still listed: one day.
pub const DEAD_TOKEN_SECONDS_MAX: u64 = 24 * 3600;

pub(super) fn cancel(world: &World, name: &Name, context: &mut Context) -> Result<Changes, Rejection> {
    let old = world.task(name)?;
    let subject = format!("task/{name}");
    if old.is_over() {
        return Err(Rejection::precondition("task-must-run", subject, "it has already ended")
            .help(format!("pvc task info {name}")));
    }
    let needs_admin = matches!(old.subject, Subject::Repository { .. })
        || matches!(
            old.kind,
            TaskKind::OsdReplace { .. }
                | TaskKind::ClusterShutdown { .. }
                | TaskKind::NodeShutdown { .. }
                | TaskKind::ClusterUpgrade
                | TaskKind::ClusterNetwork
                | TaskKind::ClusterTest
                | TaskKind::NodePower(_)
        );
    if context.below_admin && needs_admin {
        return Err(Rejection::admin_only(subject));
    }
    let cancellable = match &old.kind {
        // Its outcome is decided.
        TaskKind::VmExport { .. } => old.stage < export::CLEANUP_STAGE || old.cancel_requested,
        TaskKind::ImageBuild { .. } => old.stage < image_build::CLEANUP_STAGE || old.cancel_requested,
        TaskKind::ClusterShutdown { .. } => old.stage < super::shutdown::POWER_STAGE,
        TaskKind::Backup(job) => super::backup::is_cancellable(old, job) || old.cancel_requested,
        TaskKind::VmStart
        | TaskKind::VmAttach { .. }
        | TaskKind::ClusterNetwork
        | TaskKind::ClusterTest
        | TaskKind::VmImport { .. }
        | TaskKind::VmAdopt
        | TaskKind::VolumeAdopt
        | TaskKind::VmRollBackAndStart { .. }
        | TaskKind::OsdReplace { .. }
        | TaskKind::VmShutdown
        | TaskKind::VmStop
        | TaskKind::VmDisable
        | TaskKind::VmMigrate { .. }
        | TaskKind::VmUnmigrate { .. }
        | TaskKind::VmMove { .. }
        | TaskKind::VmRebalance { .. }
        | TaskKind::VmClone { .. }
        | TaskKind::NodeFlush { .. }
        | TaskKind::NodeShutdown { .. }
        | TaskKind::NodeReady { .. }
        | TaskKind::NodePower(_)
        | TaskKind::ClusterBalance
        | TaskKind::ClusterUpgrade
        | TaskKind::VolumeCreate
        | TaskKind::VolumeMove { .. }
        | TaskKind::VolumeSnapshotCreate { .. }
        | TaskKind::VmSnapshotCreate { .. } => true,
        // They would keep a restore from replacing the volume.
        TaskKind::VolumeResize
        | TaskKind::VolumeSnapshotDelete { .. }
        | TaskKind::VolumeRollBack { .. }
        | TaskKind::VmSnapshotDelete { .. }
        | TaskKind::VmRollBack { .. } => {
            world.volumes_of_task(name).any(|volume| world.lost_holder(volume).is_some())
        }
        TaskKind::VmRestart | TaskKind::VmDelete | TaskKind::VolumeDelete | TaskKind::VolumeRelease => false,
    };
    if !cancellable {
        let detail = format!("{} can't be cancelled", old.title());
        return Err(Rejection::precondition("task-cancellable", subject, detail)
            .help(format!("pvc task watch {name}")));
    }
    refuse_attached(world, old)?;
    refuse_part_of_shutdown(world, old)?;
    let actor = context.actor.clone();
    let mut draft = Draft::new(world, format!("cancel {subject}"), context);
    draft.note_interruption(name, &actor);
    // Also a second cancellation is a change, so that its request ID is stored.
    draft.put_task(Task { cancel_requested: true, ..Task::clone(&draft.world.tasks[name]) });
    Ok(draft.finish_replying(Collection::Tasks, name))
}

/// The cancellation of a new volume deletes it.
fn refuse_attached(world: &World, task: &Task) -> Result<(), Rejection> {
    let volume = task.subject.name().filter(|_| task.kind == TaskKind::VolumeCreate);
    let Some((volume, user)) = volume.and_then(|volume| Some((volume, world.volume_user(volume)?))) else {
        return Ok(());
    };
    let detail = format!("a cancellation would delete it, and it is a disk of vm/{user}");
    Err(Rejection::precondition("volume-unused", task.subject.to_string(), detail)
        .help(format!("remove it there first: pvc vm disk remove {user} {volume}")))
}

/// The shutdown of the cluster would wait in vain for this node, and then power it off under its guests.
fn refuse_part_of_shutdown(world: &World, task: &Task) -> Result<(), Rejection> {
    let is_part = matches!(task.kind, TaskKind::NodeShutdown { .. });
    let Some((whole, _)) = world.cluster_shutdown().filter(|_| is_part) else { return Ok(()) };
    let detail = "it is a part of the shutdown of the cluster";
    Err(Rejection::precondition("task-cancellable", format!("task/{}", task.meta.name), detail)
        .help(format!("pvc task cancel {}", whole.meta.name)))
}

/// The leader's request to look at a task again. `decide` lets the task go on.
pub(super) fn advance(world: &World, name: &Name) -> Result<Changes, Rejection> {
    Ok(Changes::new(format!("go on with {}", world.task(name)?.title())))
}

/// Removes ended tasks, tokens and leases that nobody needs any more, as many as fit into one step.
pub(super) fn prune(world: &World, context: &mut Context) -> Changes {
    let now = context.now;
    let mut draft = Draft::new(world, "forget old tasks, tokens and leases", context);
    let mut ended: Vec<_> = world.tasks.iter().filter_map(|(name, task)| Some((task.ended?, name))).collect();
    // A stable sort, so that tasks of the same time stay in the order of their names.
    ended.sort_by_key(|(at, _)| *at);
    let too_many = ended.len().saturating_sub(ENDED_TASKS_MAX);
    let old = ended.partition_point(|(at, _)| now.millis_since(*at) > ENDED_TASK_SECONDS_MAX * 1000);
    draft.delete_some(
        Collection::Tasks,
        ended.into_iter().take(too_many.max(old)).map(|(_, name)| name.clone()),
    );
    for token in world.tokens.values() {
        if let TokenKind::Join { spent: Some(spent), .. } = &token.kind
            && world.is_key_of(&spent.node, &spent.key_hash)
            && world.nodes.get(&spent.node).is_some_and(|node| node.status.key_hashes.is_empty())
        {
            // This is the only record of the key that identifies the node.
            continue;
        }
        let spent = matches!(token.kind, TokenKind::Join { spent: Some(_), .. });
        let dead_since = if spent { token.meta.updated.min(token.expires) } else { token.expires };
        if now.millis_since(dead_since) > DEAD_TOKEN_SECONDS_MAX * 1000 && !draft.is_full() {
            super::token::delete(&mut draft, &token.meta.name);
        }
    }
    network::prune_leases(&mut draft);
    enrollment::forget_unaccepted(&mut draft);
    debug_assert!(
        draft.changes.puts().iter().all(|o| !matches!(o, Object::Vm(_))),
        "pruning never changes a VM"
    );
    draft.finish()
}
