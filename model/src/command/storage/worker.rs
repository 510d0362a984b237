//! The worker of a volume: the node that creates, grows and deletes it, and its reports.

use crate::change::{Changes, Collection};
use crate::command::draft::Draft;
use crate::context::Context;
use crate::name::{Name, Uid};
use crate::node::Node;
use crate::rejection::Rejection;
use crate::storage::Pools;
use crate::task::{TaskKind, TaskState};
use crate::volume::{RollBackPhase, Volume, VolumePhase, VolumeStatus};
use crate::world::World;

#[derive(Clone, Debug, PartialEq)]
pub struct VolumeReport {
    pub name: Name,
    pub uid: Uid,
    /// The state of the volume on the disk. `worker` and `task` in it are ignored.
    pub status: VolumeStatus,
    /// The volume has been deleted from the storage.
    pub deleted: bool,
}

/// Chooses the node that does the volume's work. A reachable worker keeps the work, unless it is waiting for
/// a storage pool that another node can use.
pub(in crate::command) fn give_worker(world: &World, volume: &mut Volume) {
    // A node that has begun keeps the work as long as it is reachable, whatever other problems it has. Only a
    // node that is not reachable has certainly stopped.
    let heard = |name: &Name| world.nodes.get(name).is_some_and(|n| n.is_reachable());
    if !volume.has_work() || awaits_snapshot(world, volume) {
        (volume.status.worker, volume.status.witness) = (None, None);
        return;
    }
    if let Some(vm) = volume.copied_from().and_then(|vm| world.vm_by_uid(vm)) {
        // A node that has begun reports that the guest is gone. Before that, it may delete what another one has made.
        let placed = vm.placement.as_ref().map(|placement| placement.node.clone());
        volume.status.worker = volume.status.worker.take().filter(heard).or(placed);
        volume.status.witness = None;
        return;
    }
    if let Some(node) = &volume.spec.node {
        volume.status.worker = Some(node.clone());
        return;
    }
    let pools = Pools::of(world);
    let exists = |name: &Name| world.nodes.contains_key(name);
    if awaits_next_run(world, volume) && volume.status.worker.as_ref().is_some_and(exists) {
        volume.status.witness = witness(world, &pools, volume);
        return;
    }
    if let Some(node) = source(world, volume).and_then(|source| source.spec.node.clone()) {
        (volume.status.worker, volume.status.witness) = (Some(node), witness(world, &pools, volume));
        return;
    }
    let read = source_pool(world, volume).cloned();
    let lacks = |node: &Node| {
        pools.lack_for_writing(node, &volume.spec.pool).is_some()
            || read.as_ref().is_some_and(|pool| pools.lack(node, pool).is_some())
    };
    let able = |node: &&Node| {
        let in_service = !node.spec.maintenance && node.status.leaving.is_none() && !node.is_denied_lease();
        node.is_reachable() && in_service && node.status.facts.problem.is_empty()
    };
    // The worker has reported that it is waiting, so it is doing nothing now. Besides, creating and deleting
    // can safely be done twice.
    let waits = |name: &Name| {
        let twice = matches!(volume.status.phase, VolumePhase::Creating | VolumePhase::Deleting);
        twice && !volume.status.reason.is_empty() && world.nodes.get(name).is_some_and(|node| lacks(node))
    };
    let now = volume.status.worker.clone().filter(heard);
    let first = first_of_new_pool(world, &pools, volume);
    let beginner = first.and_then(|first| first.status.worker.clone()).filter(heard);
    if let Some(beginner) = &beginner {
        // Only one node may begin a new pool. Two nodes might do it in two different directories.
        volume.status.worker = Some(beginner.clone());
    } else if now.as_ref().is_none_or(waits) {
        let (with_pool, without): (Vec<&Node>, Vec<&Node>) =
            world.nodes.values().map(AsRef::as_ref).filter(able).partition(|node| !lacks(node));
        // If no node has the pool, one of them gets the work and reports what is wrong.
        let nodes = if with_pool.is_empty() && now.is_none() { without } else { with_pool };
        // The volume's uid decides, so that the work is spread over the nodes.
        let pick = (volume.meta.uid.as_u128() % nodes.len().max(1) as u128) as usize;
        let next = nodes.get(pick).map(|node| node.meta.name.clone());
        if next.is_some() || now.is_none() {
            volume.status.worker = next;
        }
    }
    volume.status.witness = witness(world, &pools, volume);
}

/// Changes the current state of a volume, and gives it a worker if it needs one.
pub(in crate::command) fn change(draft: &mut Draft<'_>, volume: &Volume, change: impl FnOnce(&mut Volume)) {
    let old = draft.world.volumes[&volume.meta.name].clone();
    let mut new = Volume::clone(&old);
    change(&mut new);
    give_worker(&draft.world, &mut new);
    if new != *old {
        draft.put_volume(new);
    }
}

/// Whether the volume was copied ahead. Its worker may be the only node that can go on with the copy.
fn awaits_next_run(world: &World, volume: &Volume) -> bool {
    let task = volume.status.task.as_ref().and_then(|task| world.tasks.get(task));
    volume.status.phase == VolumePhase::Creating && task.is_some_and(|task| task.kind.is_ahead())
}

/// The volume that a new one is copied from.
fn source<'w>(world: &'w World, volume: &Volume) -> Option<&'w Volume> {
    world.volumes.get(&volume.pending_source()?.volume).map(AsRef::as_ref)
}

/// Whether the snapshot from which a new volume is copied is still being taken.
fn awaits_snapshot(world: &World, volume: &Volume) -> bool {
    let snapshot = volume.spec.clone_of.as_ref().and_then(|origin| origin.snapshot.as_ref());
    source(world, volume).zip(snapshot).is_some_and(|(source, snapshot)| {
        !source.status.snapshots.iter().any(|one| one.name == *snapshot && one.ready)
    })
}

/// The pool that a new volume is copied from, if it is another one.
fn source_pool<'w>(world: &'w World, volume: &Volume) -> Option<&'w Name> {
    let pool = &source(world, volume)?.spec.pool;
    (*pool != volume.spec.pool).then_some(pool)
}

/// The other volumes in the same pool.
fn others<'w>(world: &'w World, volume: &Volume) -> impl Iterator<Item = &'w Volume> {
    let (uid, pool) = (volume.meta.uid, volume.spec.pool.clone());
    world.volumes.values().map(AsRef::as_ref).filter(move |o| o.meta.uid != uid && o.spec.pool == pool)
}

/// If the pool has neither a marker nor a finished volume: another volume whose creation began earlier than
/// that of this one.
fn first_of_new_pool<'w>(world: &'w World, pools: &Pools<'_>, volume: &Volume) -> Option<&'w Volume> {
    if volume.status.phase != VolumePhase::Creating || pools.is_marked(&volume.spec.pool) {
        return None;
    }
    let order = |volume: &Volume| (volume.meta.created, volume.meta.uid);
    let mut first = None;
    for other in others(world, volume) {
        match other.status.phase {
            VolumePhase::Ready => return None,
            VolumePhase::Creating if order(other) < order(first.unwrap_or(volume)) => first = Some(other),
            _ => {}
        }
    }
    first
}

/// A volume that must exist in a pool that has no marker yet. Without this check, the directory would be
/// mistaken for the pool while the pool is not mounted.
fn witness(world: &World, pools: &Pools<'_>, volume: &Volume) -> Option<Uid> {
    let is_first = volume.spec.clone_of.is_none() || source_pool(world, volume).is_some();
    if volume.status.phase != VolumePhase::Creating || !is_first || pools.is_marked(&volume.spec.pool) {
        return None;
    }
    let there = others(world, volume).find(|other| other.status.phase == VolumePhase::Ready);
    Some(there.unwrap_or(volume).meta.uid)
}

pub(in crate::command) fn assign_worker(
    world: &World,
    name: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.volume(name)?;
    let mut draft = Draft::new(world, format!("give volume/{name} a worker"), context);
    let mut volume = Volume::clone(old);
    give_worker(world, &mut volume);
    let is_lost = volume.spec.node.as_ref().is_some_and(|node| !world.nodes.contains_key(node));
    if is_lost && volume.status.phase == VolumePhase::Deleting {
        // Its data has left the cluster with its node.
        draft.delete(Collection::Volumes, name);
    } else if volume != **old {
        draft.put_volume(volume);
    }
    Ok(draft.finish())
}

/// Applies the report of a worker. Changes that were requested in the meantime are kept.
pub(in crate::command) fn report(draft: &mut Draft<'_>, node: &Name, report: &VolumeReport) {
    let Some(old) = draft.world.volumes.get(&report.name).cloned() else {
        return;
    };
    if old.meta.uid != report.uid || old.status.worker.as_ref() != Some(node) {
        return;
    }
    if report.deleted {
        if old.status.phase == VolumePhase::Deleting {
            draft.delete(Collection::Volumes, &report.name);
        }
        return;
    }
    let task = old.status.task.as_ref().and_then(|task| draft.world.tasks.get(task)).cloned();
    let failed = task.filter(|_| report.status.phase == VolumePhase::Failed);
    if let Some(task) = failed.as_ref().filter(|task| task.kind == TaskKind::VolumeResize) {
        change(draft, &old, |volume| {
            volume.spec.size_bytes = volume.status.size_bytes;
            volume.status.reason.clear();
        });
        return draft.end_task(&task.meta.name, TaskState::Failed, &report.status.reason);
    }
    let mut volume = Volume::clone(&old);
    let status = &mut volume.status;
    // The image can't get its old name. The worker has deleted the bases of backups before.
    if failed.is_some_and(|task| task.kind == TaskKind::VolumeRelease) {
        status.phase = VolumePhase::Ready;
        status.backup_bases.clear();
    }
    status.reason = report.status.reason.clone();
    // The first report of an adoption says what the image is.
    if status.adopted.is_some() && status.phase == VolumePhase::Creating && volume.spec.size_bytes == 0 {
        status.snapshots.clone_from(&report.status.snapshots);
        volume.spec.size_bytes = report.status.size_bytes;
    }
    status.size_bytes = report.status.size_bytes;
    let is_lost = report.status.phase == VolumePhase::Creating && report.status.imported.is_none();
    if status.phase == VolumePhase::Creating && (is_lost || report.status.imported.is_some()) {
        status.imported.clone_from(&report.status.imported);
    }
    if volume.spec.import.is_some() && status.phase == VolumePhase::Creating {
        volume.spec.size_bytes = volume.spec.size_bytes.max(status.size_bytes);
    }
    if status.phase == VolumePhase::Creating {
        status.phase = report.status.phase;
    }
    // The report may be from before a rename, and a new snapshot may have the old name.
    let done = |stored: &Name| report.status.snapshots.iter().find(|seen| seen.stored_name() == stored);
    if let (Some(asked), Some(seen)) = (&mut status.roll_back, &report.status.roll_back)
        && asked.id == seen.id
    {
        match seen.phase {
            RollBackPhase::Done => status.roll_back = None,
            phase => {
                asked.phase = phase;
                // The pool does not have the snapshot, so nothing was written. Without it, the volume can be used again.
                if asked.was_intact {
                    status
                        .snapshots
                        .retain(|one| one.name != asked.snapshot || done(one.stored_name()).is_some());
                }
            }
        }
    }
    status.snapshots.retain_mut(|snapshot| match done(snapshot.stored_name()) {
        Some(seen) => {
            // It has failed, and the pool may still have it.
            snapshot.deleting |= seen.deleting && snapshot.of_running.is_some();
            snapshot.ready |= seen.ready;
            snapshot.of_running = snapshot.of_running.filter(|_| !snapshot.ready);
            snapshot.size_bytes = seen.size_bytes;
            true
        }
        // The snapshot is not on the disk. It was deleted as requested, or could not be taken.
        None => !snapshot.deleting && (snapshot.ready || report.status.reason.is_empty()),
    });
    give_worker(&draft.world, &mut volume);
    if volume != *old {
        draft.put_volume(volume);
    }
}
