//! Moves a volume to another pool.
//!
//! ```text
//! a copy is made there, under a name of its own ─▶ the copy takes the volume's place ─▶ the old data is deleted
//! ```

use std::sync::Arc;

use super::draft::{Draft, check_revision};
use super::volume::{make, to_be_deleted};
use super::volume_checks::{
    check_cache, check_pool, refuse_busy, refuse_pending_clone, require_ready, require_users_off,
};
use super::worker::give_worker;
use crate::Revision;
use crate::change::{Changes, Collection};
use crate::context::Context;
use crate::feature;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::vm::Vm;
use crate::volume::{CloneSource, Volume, VolumePhase, VolumeSpec};
use crate::world::World;

pub(super) fn request(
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
    refuse_busy(old)?;
    if old.spec.pool == *pool {
        let detail = format!("it is in pool {pool} already");
        return Err(Rejection::precondition("another-pool", subject, detail));
    }
    check_pool(world, &subject, pool)?;
    require_users_off(world, old)?;
    if let Some(snapshot) = old.status.snapshots.first() {
        let detail = format!("it has snapshots, such as {}, which can't move", snapshot.name);
        return Err(Rejection::precondition("no-snapshots", subject, detail)
            .help(format!("pvc storage volume snapshot list {name}")));
    }
    refuse_pending_clone(world, old)?;
    let mut users = world.users_of_volume(name).filter_map(|user| world.vms.get(user));
    if let Some(user) = users.find(|user| !user.spec.raw_xml.is_empty()) {
        let detail = format!("vm/{} may name it in its own XML", user.meta.name);
        return Err(Rejection::precondition("volume-not-in-xml", subject, detail));
    }
    let mut draft = Draft::new(world, format!("move {subject} to pool {pool}"), context);
    let kind = TaskKind::VolumeMove { pool: pool.clone() };
    let task = draft.start_task(kind, Subject::Volume { uid: old.meta.uid, name: name.clone() });
    let copy: Name = format!("moving-{task}").parse().expect("a task's name is short");
    let source = CloneSource { volume: name.clone(), snapshot: None };
    let user = world.volume_user(name).and_then(|user| world.vms.get(user));
    let mut disks = user.iter().flat_map(|user| &user.spec.disks).filter(|disk| disk.volume == *name);
    disks.try_for_each(|disk| check_cache(world, disk, pool))?;
    let node = user.filter(|_| world.is_local_pool(pool)).and_then(|user| {
        let beside = world.local_volumes(user).find_map(|volume| volume.spec.node.clone());
        beside.or_else(|| Some(user.placement.as_ref()?.node.clone()))
    });
    let spec =
        VolumeSpec { clone_of: Some(source), node, ..VolumeSpec::new(pool.clone(), old.spec.size_bytes) };
    begin_copy(&mut draft, &task, old, &copy, &spec)?;
    if awaits_deletion(&draft.world, &draft.world.volumes[&copy]) {
        return Err(Rejection::precondition(
            "volume-busy",
            subject,
            "its old data in that pool is still being deleted",
        ));
    }
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// Stores the copy that is to take the volume's place. Both are busy until the task ends.
pub(super) fn begin_copy(
    draft: &mut Draft<'_>,
    task: &Name,
    volume: &Volume,
    name: &Name,
    spec: &VolumeSpec,
) -> Result<(), Rejection> {
    make(draft, name, &VolumeSpec { admin_only: volume.spec.admin_only, ..spec.clone() }, None)?;
    let (mut volume, mut copy) = (volume.clone(), Volume::clone(&draft.world.volumes[name]));
    // Other nodes can't fetch the firmware state from a local pool later, so it moves with the first disk.
    if volume.spec.node.is_some() {
        let user = draft.world.volume_user(&volume.meta.name).and_then(|user| draft.world.vms.get(user));
        let is_first =
            |vm: &&Arc<Vm>| vm.spec.firmware_disk().is_some_and(|disk| disk.volume == volume.meta.name);
        copy.status.firmware_of.extend(user.filter(is_first).map(|vm| vm.uid()));
    }
    (volume.status.task, copy.status.task) = (Some(task.clone()), Some(task.clone()));
    draft.put_volume(volume);
    draft.put_volume(copy);
    Ok(())
}

/// Whether the remains of an earlier move are still where the copy is. Deleting them would delete the new firmware state too.
pub(super) fn awaits_deletion(world: &World, copy: &Volume) -> bool {
    world.busy_volumes().any(|old| {
        old.status.phase == VolumePhase::Deleting
            && (&old.spec.pool, &old.spec.node) == (&copy.spec.pool, &copy.spec.node)
            && !old.status.firmware_of.is_disjoint(&copy.status.firmware_of)
    })
}

/// The volume was deleted with its VM.
pub(super) fn give_up(draft: &mut Draft<'_>, task: &Task) {
    let copies: Vec<Volume> =
        draft.world.volumes_of_task(&task.meta.name).map(|copy| Volume::clone(copy)).collect();
    copies.into_iter().for_each(|copy| delete(draft, copy));
    draft.end_task(&task.meta.name, TaskState::Failed, "the volume is gone");
}

pub(super) fn step(draft: &mut Draft<'_>, task: &Task, volume: &Volume, pool: &Name) {
    let name = &task.meta.name;
    let of_it = |other: &&Arc<Volume>| other.meta.uid != volume.meta.uid;
    let Some(copy) = draft.world.volumes_of_task(name).find(of_it).map(|copy| Volume::clone(copy)) else {
        return draft.end_task(name, TaskState::Failed, "the copy is gone");
    };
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

/// Both volumes exchange their data, in one decision.
pub(super) fn exchange(draft: &mut Draft<'_>, volume: &Volume, copy: Volume) {
    let mut moved = volume.clone();
    moved.meta.uid = copy.meta.uid;
    moved.spec.pool.clone_from(&copy.spec.pool);
    moved.spec.node.clone_from(&copy.spec.node);
    moved.status.size_bytes = copy.status.size_bytes;
    moved.status.task = None;
    let mut left = copy;
    left.meta.uid = volume.meta.uid;
    left.spec = VolumeSpec { clone_of: None, ..volume.spec.clone() };
    left.status.size_bytes = volume.status.size_bytes;
    draft.put_volume(moved);
    delete(draft, left);
}

fn take_place(draft: &mut Draft<'_>, task: &Task, volume: &Volume, copy: Volume, pool: &Name) {
    exchange(draft, volume, copy);
    let users: Vec<Arc<Vm>> = draft
        .world
        .users_of_volume(&volume.meta.name)
        .filter_map(|user| draft.world.vms.get(user))
        .cloned()
        .collect();
    for user in users {
        let mut vm = Vm::clone(&user);
        let disks = vm.spec.disks.iter_mut().filter(|disk| disk.volume == volume.meta.name);
        disks.for_each(|disk| disk.pool.clone_from(pool));
        draft.put_vm(vm);
    }
    draft.end_task(&task.meta.name, TaskState::Succeeded, "");
}

/// Deletes a copy or old data, with the firmware state beside it.
pub(super) fn delete(draft: &mut Draft<'_>, old: Volume) {
    let mut volume = to_be_deleted(&draft.world, &old);
    volume.status.firmware_of = old.status.firmware_of;
    volume.status.task = None;
    give_worker(&draft.world, &mut volume);
    draft.put_volume(volume);
}
