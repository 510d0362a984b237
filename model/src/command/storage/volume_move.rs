//! Moves a volume to another pool.
//!
//! ```text
//! a copy is made there, under a name of its own ─▶ the copy takes the volume's place ─▶ the old data is deleted
//! ```

use std::sync::Arc;

use super::disk_move;
use super::replacement::{awaits_deletion, begin_copy, copy_name, delete, replace_data, set_pool_of_disks};
use super::volume_checks::{
    check_cache, check_pool, require_idle, require_ready, require_users_off, task_of_snapshot,
};
use crate::Revision;
use crate::change::{Changes, Collection};
use crate::command::draft::{Draft, check_revision};
use crate::command::vm::disks::check_local;
use crate::context::Context;
use crate::feature;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::vm::Vm;
use crate::volume::{CloneSource, Volume, VolumePhase, VolumeSpec};
use crate::world::World;

pub(in crate::command) fn request(
    world: &World,
    name: &Name,
    pool: &Name,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.volume(name)?;
    let subject = old.subject();
    check_revision(&subject, expected, old.meta.revision)?;
    feature::refuse_below(world, feature::CEPH, &subject, "a move to another pool")?;
    require_ready(old)?;
    require_idle(world, old, None)?;
    if old.spec.pool == *pool {
        let detail = format!("it is in pool {pool} already");
        return Err(Rejection::precondition("another-pool", subject, detail));
    }
    check_pool(world, &subject, pool)?;
    // First, because a shutdown would not help.
    if let Some(snapshot) =
        old.status.snapshots.iter().find(|one| task_of_snapshot(world, &one.name).is_none())
    {
        let detail = format!("it has snapshots, such as {}, which can't move", snapshot.name);
        return Err(Rejection::precondition("no-snapshots", subject, detail)
            .help(format!("pvc storage volume snapshot list {name}")));
    }
    let running = disk_move::running_user(world, old);
    match running {
        Some(vm) => disk_move::check(world, vm, old, pool)?,
        None => require_users_off(world, old)?,
    }
    let mut users = world.users_of_volume(name).filter_map(|user| world.vms.get(user));
    if let Some(user) = users.find(|user| !user.spec.raw_xml.is_empty()) {
        let detail = format!("vm/{} may name it in its own XML", user.meta.name);
        return Err(Rejection::precondition("volume-not-in-xml", subject, detail));
    }
    let mut draft = Draft::new(world, format!("move {subject} to pool {pool}"), context);
    let kind = TaskKind::VolumeMove { pool: pool.clone() };
    let task = draft.start_task(kind, Subject::Volume { uid: old.meta.uid, name: name.clone() })?;
    draft.task = Some(task.clone());
    let copy = copy_name(&task);
    // A running guest fills a blank volume itself.
    let clone_of = running.is_none().then(|| CloneSource { volume: name.clone(), snapshot: None });
    let user = world.volume_user(name).and_then(|user| world.vms.get(user));
    let mut disks = user.iter().flat_map(|user| &user.spec.disks).filter(|disk| disk.volume == *name);
    disks.try_for_each(|disk| check_cache(world, disk, pool))?;
    // An image can be a disk of several VMs.
    let tied: Vec<&Arc<Vm>> = world
        .users_of_volume(name)
        .filter_map(|user| world.vms.get(user))
        .filter(|_| world.is_local_pool(pool))
        .collect();
    let beside =
        tied.iter().flat_map(|user| world.volumes_of(user)).find_map(|disk| world.nodes_of_data(disk).next());
    let node = beside.or_else(|| Some(&tied.first()?.placement.as_ref()?.node)).cloned();
    // LVM rounds sizes up, and QEMU mirrors a disk only to one of the same size.
    let size_bytes = old.spec.size_bytes.max(old.status.size_bytes);
    let spec = VolumeSpec { clone_of, node, ..VolumeSpec::new(pool.clone(), size_bytes) };
    begin_copy(&mut draft, &task, old, &copy, &spec)?;
    tied.iter().try_for_each(|user| check_local(&draft.world, user))?;
    if awaits_deletion(&draft.world, &draft.world.volumes[&copy]) {
        return Err(Rejection::precondition(
            "volume-busy",
            subject,
            "its old data in that pool is still being deleted",
        ));
    }
    if let Some(vm) = running {
        disk_move::begin(&mut draft, &task, vm, old);
    }
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// The volume was deleted with its VM.
pub(in crate::command) fn give_up(draft: &mut Draft<'_>, task: &Task) {
    let copies: Vec<Volume> =
        draft.world.volumes_of_task(&task.meta.name).map(|copy| Volume::clone(copy)).collect();
    copies.into_iter().for_each(|copy| delete(draft, copy));
    draft.end_task(&task.meta.name, TaskState::Failed, "the volume is gone");
}

pub(in crate::command) fn step(draft: &mut Draft<'_>, task: &Task, volume: &Volume, pool: &Name) {
    let name = &task.meta.name;
    let of_it = |other: &&Arc<Volume>| other.meta.uid != volume.meta.uid;
    let Some(copy) = draft.world.volumes_of_task(name).find(of_it).map(|copy| Volume::clone(copy)) else {
        return draft.end_task(name, TaskState::Failed, "the copy is gone");
    };
    if volume.status.phase == VolumePhase::Deleting {
        delete(draft, copy);
        return draft.end_task(name, TaskState::Failed, "the volume is being deleted");
    }
    match copy.status.phase {
        VolumePhase::Ready => take_place(draft, task, volume, copy, pool),
        VolumePhase::Creating if !task.cancel_requested => {
            let why = match &copy.status.worker {
                Some(_) => copy.status.reason.as_str(),
                None => "waits for a node that has both pools",
            };
            draft.set_stage(name, 0, why);
        }
        phase => {
            let why = copy.status.reason.clone();
            delete(draft, copy);
            match phase {
                VolumePhase::Creating => {
                    draft.end_task(name, TaskState::Cancelled, "the volume has not moved")
                }
                _ => draft.end_task(name, TaskState::Failed, why),
            }
        }
    }
}

fn take_place(draft: &mut Draft<'_>, task: &Task, volume: &Volume, copy: Volume, pool: &Name) {
    replace_data(draft, volume, copy);
    set_pool_of_disks(draft, &volume.meta.name, pool);
    draft.end_task(&task.meta.name, TaskState::Succeeded, "");
}
