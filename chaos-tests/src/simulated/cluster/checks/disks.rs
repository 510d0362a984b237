//! Compares the volumes of a calm cluster with what its pools hold and its guests write to.

use pvc_model::task::TaskKind;
use pvc_model::volume::{Volume, VolumePhase};
use pvc_model::{Name, Task, World};

use crate::simulated::cluster::context::SimContext;
use crate::simulated::storage::{PoolKind, SimPool, volume_of};

pub fn ailments(sim: &SimContext, world: &World) -> Vec<String> {
    let mut ailments = Vec::new();
    for pool in sim.storage.pools() {
        of_pool(&pool, world, &mut ailments);
    }
    for volume in world.volumes.values() {
        of_leftovers(world, volume, &mut ailments);
    }
    for (disk, guest, host) in sim.guests.written_disks() {
        let Some(vm) = world.vm_by_uid(guest) else { continue };
        let is_disk = |volume: &Volume| volume_of(&disk) == Some(volume.meta.uid);
        if !world.volumes_of(vm).any(|volume| is_disk(volume)) {
            ailments.push(format!("vm {} on {host} writes to {disk:?}, which is not its disk", vm.meta.name));
        }
    }
    ailments
}

fn of_pool(pool: &SimPool, world: &World, ailments: &mut Vec<String>) {
    let holder = if let PoolKind::Local(host) = pool.kind { Some(host.node()) } else { None };
    let pool = &pool.inner;
    let stored = pool.volumes();
    let is_here = |volume: &Volume| volume.spec.pool == pool.name() && volume.spec.node == holder;
    let volumes: Vec<_> = world.volumes.values().filter(|volume| is_here(volume)).collect();
    for uid in &stored {
        if !volumes.iter().any(|volume| volume.meta.uid == *uid) {
            ailments.push(format!("the pool still keeps volume {uid}, which is nobody's"));
        }
    }
    for volume in volumes.iter().filter(|volume| volume.status.phase == VolumePhase::Ready) {
        let name = &volume.meta.name;
        if !stored.contains(&volume.meta.uid) {
            ailments.push(format!("volume {name} is ready and not in the pool"));
        }
        let kept = pool.snapshots(volume.meta.uid);
        for snapshot in &volume.status.snapshots {
            if snapshot.ready && !kept.contains(snapshot.stored_name()) {
                ailments.push(format!("snapshot {name}@{} is ready and not in the pool", snapshot.name));
            }
        }
    }
}

/// The old disk of an instant restore stays if a user works on it, for example moves it to another pool, or removes its VM.
fn is_taken_over(world: &World, volume: &Name) -> bool {
    let Some(suffix) = volume.as_str().strip_prefix("replaced-") else { return false };
    let restore = world.tasks.values().find(|task| suffix.starts_with(task.meta.name.as_str()));
    let removes_vm = |task: &Task| {
        task.kind == TaskKind::VmDelete
            && restore.is_some_and(|restore| {
                task.subject.uid() == restore.subject.uid() && task.started >= restore.started
            })
    };
    let mut tasks = world.tasks.values().filter(|task| task.actor.starts_with("admin/"));
    tasks.any(|task| task.subject.name() == Some(volume) || removes_vm(task))
}

fn of_leftovers(world: &World, volume: &Volume, ailments: &mut Vec<String>) {
    let name = &volume.meta.name;
    if let Some(task) = &volume.status.task {
        ailments.push(format!("volume {name} is still held by task {task}"));
    }
    if volume.status.overlay.is_some() {
        ailments.push(format!("volume {name} still reads from its backup"));
    }
    let is_temporary = |name: &&Name| {
        ["moving-", "copy-", "restoring-", "replaced-"].iter().any(|prefix| name.as_str().starts_with(prefix))
    };
    let own = (!is_taken_over(world, name)).then_some(name);
    let names = volume.status.snapshots.iter().map(|snapshot| &snapshot.name).chain(own);
    ailments
        .extend(names.filter(is_temporary).map(|left| format!("{left} is left of a task on volume {name}")));
}
