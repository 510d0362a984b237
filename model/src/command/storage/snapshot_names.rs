//! Renames snapshots. Their files in the pool keep their names.

use std::sync::Arc;

use super::volume_checks::{refuse_temporary, require_idle, snapshot_exists, snapshot_not_found};
use crate::change::{Changes, Collection, Object, ObjectKey};
use crate::claim::{Mode, VolumePart};
use crate::command::draft::Draft;
use crate::context::Context;
use crate::name::Name;
use crate::rejection::{Rejection, RejectionKind};
use crate::snapshot::VmSnapshot;
use crate::volume::Volume;
use crate::world::World;

pub(in crate::command) fn of_volume(
    world: &World,
    name: &Name,
    snapshot: &Name,
    new_name: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let volume = world.volume(name)?;
    if !has(volume, snapshot) {
        return Err(snapshot_not_found(volume, snapshot));
    }
    let reply = ObjectKey { collection: Collection::Volumes, name: name.clone() };
    rename(world, &[volume], snapshot, new_name, reply, context)
}

/// Renames it on all disks that have it.
pub(in crate::command) fn of_vm(
    world: &World,
    name: &Name,
    snapshot: &Name,
    new_name: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let vm = world.vm(name)?;
    let recorded = world.recorded_snapshot(vm.uid(), snapshot);
    let volumes: Vec<_> = match &recorded {
        Some(recorded) => recorded.parts.iter().map(|(volume, _)| *volume).collect(),
        None => world.writable_disks(vm).filter(|volume| has(volume, snapshot)).collect(),
    };
    if volumes.is_empty() {
        let subject = format!("{}@{snapshot}", vm.subject());
        return Err(Rejection::new(
            RejectionKind::NotFound,
            "must-exist",
            subject,
            "there is no such snapshot",
        )
        .help(format!("pvc vm snapshot list {name}")));
    }
    let reply = ObjectKey { collection: Collection::Vms, name: name.clone() };
    if snapshot != new_name && world.recorded_snapshot(vm.uid(), new_name).is_some() {
        return Err(snapshot_exists(format!("{}@{new_name}", vm.subject())));
    }
    let mut changes = rename(world, &volumes, snapshot, new_name, reply, context)?;
    if let Some(record) = recorded.and_then(|recorded| recorded.record).filter(|_| snapshot != new_name) {
        changes.put(Object::VmSnapshot(VmSnapshot { name: new_name.clone(), ..record.clone() }));
    }
    Ok(changes)
}

fn has(volume: &Volume, snapshot: &Name) -> bool {
    volume.status.snapshots.iter().any(|one| one.name == *snapshot)
}

fn rename(
    world: &World,
    volumes: &[&Arc<Volume>],
    snapshot: &Name,
    new_name: &Name,
    reply: ObjectKey,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    if snapshot == new_name {
        return Ok(Changes::new("").replying(reply));
    }
    let summary =
        format!("rename snapshot {}/{}@{snapshot} to {new_name}", reply.collection.noun(), reply.name);
    let mut draft = Draft::new(world, summary, context);
    for old in volumes {
        require_idle(world, old, None)?;
        refuse_temporary(world, old, snapshot)?;
        draft.require(&[Mode::Exclusive.volume(&old.meta.name, VolumePart::Snapshot(snapshot.clone()))])?;
        if has(old, new_name) {
            return Err(snapshot_exists(format!("{}@{new_name}", old.subject())));
        }
        let mut volume = Volume::clone(old);
        for one in volume.status.snapshots.iter_mut().filter(|one| one.name == *snapshot) {
            one.stored_as = Some(one.stored_name().clone()).filter(|stored| stored != new_name);
            one.name.clone_from(new_name);
        }
        if let Some(failed) = volume.status.roll_back.as_mut().filter(|one| one.snapshot == *snapshot) {
            failed.snapshot.clone_from(new_name);
        }
        draft.put_volume(volume);
    }
    Ok(draft.finish_replying(reply.collection, &reply.name))
}
