//! Work that waits because its pool in Ceph is full. Ceph holds back each write there without an error, so the host that waits
//! has nothing to report. Reading needs no room, unless a running guest has the volume.
//!
//! The fault outlasts the lack of room by some seconds. So it explains a wait, but is no reason to refuse new work.

use std::sync::Arc;

use crate::backup::Work;
use crate::fault::POOL_FULL;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind};
use crate::volume::Volume;
use crate::world::World;

/// Also for the help of the fault.
pub const REMEDY: &str =
    "raise the quota (pvc storage pool modify), add disks (pvc storage osd add), or remove volumes";

/// The entry of a pool in [`crate::fault::Fault::affected`].
pub fn subject(pool: &str) -> String {
    format!("pool/{pool}")
}

pub(crate) fn is_full(world: &World, pool: &Name) -> bool {
    let Some(ceph) = world.ceph() else { return false };
    let name: Name = POOL_FULL.parse().expect("a name");
    ceph.pools.contains(pool)
        && world.faults.get(&name).is_some_and(|fault| fault.affected.contains_key(&subject(pool.as_str())))
}

/// For a download that has waited in vain for its first byte: the pool has filled up just then, or the host has an older version.
pub fn require_readable(world: &World, volume: &Volume) -> Result<(), Rejection> {
    let pool = &volume.spec.pool;
    if !is_full(world, pool) {
        return Ok(());
    }
    let detail = format!("pool {pool} is full, so its volumes can't be opened");
    Err(Rejection::precondition("pool-has-room", volume.subject(), detail).help(REMEDY))
}

/// The task's message for users, with the full pool that holds it up.
pub fn explained(world: &World, task: &Task) -> String {
    let Some(pool) = blocking_pool(world, task) else { return task.message.clone() };
    let own = if task.message.is_empty() { String::new() } else { format!("{}; ", task.message) };
    format!("{own}pool {pool} is full, which blocks work on its volumes: {REMEDY}")
}

fn blocking_pool<'w>(world: &'w World, task: &Task) -> Option<&'w Name> {
    // Removals need no room.
    let is_removal = matches!(task.kind, TaskKind::VolumeDelete | TaskKind::VmDelete);
    if task.is_over() || is_removal || !world.ceph()?.pools.iter().any(|pool| is_full(world, pool)) {
        return None;
    }
    let mut volumes: Vec<&Arc<Volume>> = world.volumes_of_task(&task.meta.name).collect();
    volumes.extend(task.kind.files().iter().filter_map(|file| world.volumes.get(&file.volume.as_ref()?.0)));
    match &task.subject {
        Subject::Volume { name, .. } => volumes.extend(world.volumes.get(name)),
        // A new QEMU opens all disks.
        Subject::Vm { uid, .. } if task.is_starting() || task.kind.target().is_some() => {
            let vm = world.vm_by_uid(*uid)?;
            volumes.extend(world.volumes_of(vm));
        }
        _ => {}
    }
    volumes.retain(|volume| world.running_user(volume).is_some() || needs_room(task, volume));
    volumes.into_iter().map(|volume| &volume.spec.pool).find(|pool| is_full(world, pool))
}

/// For a volume without a running guest. With one, Ceph leaves the work to it, and the guest waits for its own writes.
fn needs_room(task: &Task, volume: &Volume) -> bool {
    let awaits_snapshot = volume.status.snapshots.iter().any(|one| !one.ready && !one.deleting);
    match &task.kind {
        TaskKind::VolumeSnapshotDelete { .. } | TaskKind::VmSnapshotDelete { .. } => false,
        TaskKind::VolumeMove { pool } => *pool == volume.spec.pool,
        TaskKind::VmExport { .. } => awaits_snapshot,
        TaskKind::Backup(job) if matches!(job.work, Work::Create { .. }) => awaits_snapshot,
        _ => true,
    }
}
