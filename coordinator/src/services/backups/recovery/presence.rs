//! Whether a VM or volume of the saved state is in this cluster.

use std::sync::Arc;

use pvc_model::backup::{Work, short};
use pvc_model::task::TaskState;
use pvc_model::volume::VolumePhase;
use pvc_model::{Meta, Name, Task, Uid, World};

use super::contents::Item;
use crate::services::backups::catalog::time_of;
use crate::services::backups::choice::Here;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Presence {
    Absent,
    /// This task restores it.
    Arriving(Name),
    /// A failed restore of it is being deleted.
    Leaving,
    /// Under this name.
    Present(Name),
    /// Something else is in its place.
    Blocked(String),
}

/// The restores of this VM or volume that the cluster still remembers.
pub(super) fn restores(world: &World, object: Uid) -> impl Iterator<Item = (&Arc<Task>, &str)> {
    world.tasks.values().filter(move |task| task.subject.uid() == object).filter_map(|task| {
        match &task.kind.backup()?.work {
            Work::Restore { backup, .. } => Some((task, backup.as_str())),
            _ => None,
        }
    })
}

fn came_from_its_backup(world: &World, item: &Item, object: &Meta) -> bool {
    let is_its = |id: &str| item.backup.as_ref().is_some_and(|backup| backup.id == id);
    restores(world, object.uid)
        .any(|(task, id)| is_its(id) && matches!(task.state, TaskState::Running | TaskState::Succeeded))
}

/// Whether the cluster's restore that is still running has begun this restore of a VM or volume.
fn is_part_of_running(world: &World, part: &Task) -> bool {
    let repository = part.kind.backup().map(|job| &job.repository);
    world.backup_tasks().any(|(whole, job)| {
        matches!(&job.work, Work::RestoreCluster(restore) if restore.rehearsal.is_none())
            && Some(&job.repository) == repository
            && whole.started <= part.started
    })
}

/// An image gets another name if this cluster has its own one of that name, such as the installer's `debian-13`.
pub(super) fn name_here(world: &World, item: &Item) -> Name {
    let mut disks = item.backup.iter().flat_map(|backup| &backup.disks);
    let is_image = !item.is_vm && disks.any(|disk| disk.image && disk.volume == item.name.as_str());
    let is_taken = world.volumes.get(&item.name).is_some_and(|namesake| {
        namesake.spec.image
            && namesake.status.phase != VolumePhase::Deleting
            && ![item.uid, world.present_uid(item.uid)].contains(&namesake.meta.uid)
            && !came_from_its_backup(world, item, &namesake.meta)
    });
    if is_image && is_taken { item.name.restored() } else { item.name.clone() }
}

/// The item's notes, and one on [`name_here`].
pub(super) fn notes(world: &World, item: &Item) -> Vec<String> {
    let name = name_here(world, item);
    let renamed = (name != item.name).then(|| format!("another image has its name, so it is called {name}"));
    item.notes.iter().cloned().chain(renamed).collect()
}

pub(super) fn of(here: Here<'_>, item: &Item) -> Presence {
    let world = here.world;
    let same;
    let namesake;
    if item.is_vm {
        same = world.vm_by_uid(item.uid).map(|vm| &vm.meta);
        namesake = world.vms.get(&item.name).map(|vm| &vm.meta);
    } else {
        let by_name = world.volumes.get(&name_here(world, item));
        if by_name.is_some_and(|volume| volume.status.phase == VolumePhase::Deleting) {
            return Presence::Leaving;
        }
        namesake = by_name.map(|volume| &volume.meta);
        let mut known =
            world.volumes_with_uid(item.uid).chain(world.volumes_with_uid(world.present_uid(item.uid)));
        let kept = known.find(|volume| volume.status.phase != VolumePhase::Deleting);
        // It has a new uid if its pool still had the old one.
        same = kept
            .map(|volume| &volume.meta)
            .or(namesake.filter(|namesake| came_from_its_backup(world, item, namesake)));
    }
    let Some(same) = same else {
        let noun = if item.is_vm { "VM" } else { "volume" };
        return namesake
            .map_or(Presence::Absent, |_| Presence::Blocked(format!("another {noun} has its name")));
    };
    if let Some((task, _)) = restores(world, same.uid).find(|(task, _)| !task.is_over()) {
        return Presence::Arriving(task.meta.name.clone());
    }
    let earlier = restores(world, same.uid)
        .filter(|(task, _)| task.state == TaskState::Succeeded)
        .max_by_key(|(task, _)| task.started);
    // An image never changes.
    let is_image = !item.is_vm && world.volumes.get(&same.name).is_some_and(|volume| volume.spec.image);
    // A new leader chooses the backups again, and the other cluster may have made newer ones since.
    if is_image || earlier.is_some_and(|(task, _)| is_part_of_running(world, task)) {
        return Presence::Present(same.name.clone());
    }
    if let Some(((_, earlier), wanted)) =
        earlier.zip(item.backup.as_ref()).filter(|((_, earlier), wanted)| *earlier != wanted.id)
        && wanted.cluster_id != here.cluster_id
    {
        let detail = format!(
            "it was restored from backup {}, not {}; remove it here first",
            short(earlier),
            short(&wanted.id)
        );
        return Presence::Blocked(detail);
    }
    // After a failover, the first site has the VM as it was before.
    let predecessor = world.cluster.as_ref().and_then(|cluster| cluster.status.restored.as_ref());
    let fork = item.backup.as_ref().filter(|backup| {
        backup.cluster_id != here.cluster_id
            && predecessor.is_none_or(|restored| restored.cluster_id != backup.cluster_id)
            && time_of(backup) > same.created
    });
    match fork.filter(|_| !came_from_its_backup(world, item, same)) {
        Some(backup) => Presence::Blocked(format!(
            "it is here, but without what cluster {} has saved in backup {}; remove it here first",
            short(&backup.cluster_id),
            short(&backup.id)
        )),
        None => Presence::Present(same.name.clone()),
    }
}
