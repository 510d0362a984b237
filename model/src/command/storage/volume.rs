//! Volumes. Users request changes, and one node, the worker, carries them out and reports the result.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::volume_checks::{
    check_pool, check_size, clone_of_snapshot, holder, refuse_image, refuse_protected, refuse_taken,
    require_idle, require_quiet, require_ready, require_rolled_back, snapshot_not_found,
};
use super::worker::give_worker;
use crate::Revision;
use crate::change::{Changes, Collection, ObjectKey};
use crate::claim::{Mode, VmPart, VolumePart};
use crate::command::backup::view::take_view;
use crate::command::draft::{Draft, check_revision};
use crate::command::unconfirmed::refuse_held;
use crate::context::Context;
use crate::feature;
use crate::name::{Name, Uid};
use crate::rejection::Rejection;
use crate::task::{Subject, TaskKind};
use crate::vm::{Disk, Vm};
use crate::volume::{Volume, VolumePhase, VolumeSpec, VolumeStatus};
use crate::world::World;

/// The largest number of snapshots of a volume.
pub const SNAPSHOTS_MAX: usize = 64;

/// What happens to a VM's volumes when the VM is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::command) enum OnRemoval {
    Stay,
    /// Volumes that were created with the VM are deleted. Volumes that were attached later stay.
    GoWhereMadeWithIt,
    Go,
}

pub(in crate::command) fn create(
    world: &World,
    name: &Name,
    spec: &VolumeSpec,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let mut draft = Draft::new(world, format!("create volume/{name}"), context);
    make(&mut draft, name, spec, None)?;
    with_task(draft, name, TaskKind::VolumeCreate)
}

/// Stores a new volume, which its worker will create. `made_with`: the VM that needs it.
pub(in crate::command) fn make(
    draft: &mut Draft<'_>,
    name: &Name,
    spec: &VolumeSpec,
    made_with: Option<Uid>,
) -> Result<(), Rejection> {
    let subject = format!("volume/{name}");
    refuse_taken(&draft.world, name)?;
    let mut spec = VolumeSpec { pool: draft.world.meant_pool(&spec.pool), ..spec.clone() };
    if spec.image || spec.import.is_some() {
        feature::refuse_below(&draft.world, feature::IMAGES, &subject, "an image")?;
    }
    if spec.import.as_ref().is_some_and(|import| !import.checksums.is_empty()) {
        feature::refuse_below(
            &draft.world,
            feature::FILE_CHECKSUMS,
            &subject,
            "a checksum other than SHA-256",
        )?;
    }
    if spec.import.as_ref().is_some_and(|import| import.by_blocks) {
        feature::refuse_below(&draft.world, feature::COPY_AHEAD, &subject, "an import by blocks")?;
    }
    if spec.admin_only {
        feature::refuse_below(&draft.world, feature::WEB, &subject, "an admin-only volume")?;
    }
    if spec.protected {
        feature::refuse_below(&draft.world, feature::AUTOMATION, &subject, "a protected volume")?;
    }
    if spec.import.is_some() && spec.clone_of.is_some() {
        let detail = "it can be a copy of a volume, or be filled with a file, but not both";
        return Err(Rejection::invalid("one-source", subject, detail));
    }
    if let Some(source) = &spec.clone_of {
        let volume = draft.world.volume(&source.volume)?;
        spec.admin_only |= volume.spec.admin_only;
        require_ready(volume)?;
        draft.require(&[Mode::Shared.volume(&source.volume, VolumePart::Location)])?;
        if volume.spec.pool != spec.pool {
            feature::refuse_below(&draft.world, feature::CEPH, &subject, "a copy in another pool")?;
        }
        let source_bytes = match &source.snapshot {
            Some(wanted) => match clone_of_snapshot(&draft.world, wanted) {
                // The clone's task takes it.
                Some(clone) if Some(clone) == made_with => volume.status.size_bytes,
                owner => {
                    let found = volume
                        .snapshot(wanted)
                        .filter(|found| found.ready && !found.deleting && owner.is_none());
                    found.ok_or_else(|| snapshot_not_found(volume, wanted))?.size_bytes
                }
            },
            None => {
                require_quiet(&draft.world, volume)?;
                require_rolled_back(&draft.world, volume)?;
                volume.status.size_bytes
            }
        };
        spec.size_bytes = spec.size_bytes.max(source_bytes);
    }
    // The size of a file's content is not known yet.
    if spec.import.is_none() || spec.size_bytes > 0 {
        check_size(&subject, spec.size_bytes)?;
    }
    check_pool(&draft.world, &subject, &spec.pool)?;
    spec.node = holder(&draft.world, &subject, &spec)?;
    let mut volume = Volume {
        meta: draft.new_meta(name.clone()),
        spec,
        status: VolumeStatus {
            phase: VolumePhase::Creating,
            reason: String::new(),
            size_bytes: 0,
            snapshots: Vec::new(),
            worker: None,
            task: None,
            made_with,
            witness: None,
            firmware_of: BTreeSet::new(),
            imported: None,
            roll_back: None,
            backup_bases: Vec::new(),
            overlay: None,
            adopted: None,
            first_uid: None,
        },
    };
    draft.require_for_work(&volume, None)?;
    give_worker(&draft.world, &mut volume);
    draft.put_volume(volume);
    Ok(())
}

/// Prepares the removal of a VM with its volumes: detaches the volumes that were not created with it.
pub(in crate::command) fn detach_others(world: &World, vm: &mut Vm) {
    let old = vm.clone();
    vm.spec.disks.retain(|disk| world.volumes.get(&disk.volume).is_some_and(|volume| volume.goes_with(&old)));
}

pub(in crate::command) fn resize(
    world: &World,
    name: &Name,
    size_bytes: u64,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.volume(name)?;
    let subject = old.subject();
    check_revision(&subject, expected, old.meta.revision)?;
    require_ready(old)?;
    require_idle(world, old, None)?;
    refuse_image(old)?;
    check_size(&subject, size_bytes)?;
    if size_bytes <= old.spec.size_bytes {
        let detail = format!("it has {} bytes; a volume only grows", old.spec.size_bytes);
        return Err(Rejection::invalid("volume-grows", subject, detail));
    }
    // Nodes of the first level do not tell a running guest that its disk has grown.
    if world.level() < feature::IMAGES {
        require_quiet(world, old)?;
    }
    let mut volume = Volume::clone(old);
    volume.spec.size_bytes = size_bytes;
    // That of an earlier failure would count as a failure of this resize.
    volume.status.reason.clear();
    let mut draft = Draft::new(world, format!("resize {subject}"), context);
    // QEMU closes the views of all disks to resize one.
    for user in world.users_of_volume(name).filter_map(|user| world.vms.get(user)) {
        take_view(&mut draft, user.uid(), &format!("the resize of volume {name}"))?;
    }
    with_work(draft, volume, TaskKind::VolumeResize)
}

pub(in crate::command) fn update(
    world: &World,
    name: &Name,
    protected: Option<bool>,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.volume(name)?;
    let subject = old.subject();
    check_revision(&subject, expected, old.meta.revision)?;
    let mut draft = Draft::new(world, format!("modify {subject}"), context);
    if let Some(protected) = protected.filter(|protected| *protected != old.spec.protected) {
        feature::refuse_below(world, feature::AUTOMATION, &subject, "a protected volume")?;
        require_ready(old)?;
        // The removal of its VM has been accepted, and would delete it all the same.
        if let Some(user) = world.volume_user(name).filter(|user| world.vms[*user].deleting) {
            let detail = format!("it is a disk of vm/{user}, which is being removed");
            return Err(Rejection::precondition("vm-being-removed", subject, detail));
        }
        let mut volume = Volume::clone(old);
        volume.spec.protected = protected;
        draft.put_volume(volume);
    }
    Ok(draft.finish_replying(Collection::Volumes, name))
}

/// Pools know volumes by their UUID, so nothing changes there.
pub(in crate::command) fn rename(
    world: &World,
    name: &Name,
    new_name: &Name,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.volume(name)?;
    let subject = old.subject();
    check_revision(&subject, expected, old.meta.revision)?;
    if name == new_name {
        return Ok(
            Changes::new("").replying(ObjectKey { collection: Collection::Volumes, name: name.clone() })
        );
    }
    refuse_taken(world, new_name)?;
    require_ready(old)?;
    require_idle(world, old, None)?;
    let mut draft = Draft::new(world, format!("rename {subject} to volume/{new_name}"), context);
    draft.require(&[Mode::Exclusive.volume(name, VolumePart::Existence)])?;
    let users: Vec<Arc<Vm>> =
        world.users_of_volume(name).filter_map(|user| world.vms.get(user)).cloned().collect();
    if let Some(user) = users.iter().find(|user| !user.spec.raw_xml.is_empty()) {
        let detail = format!("vm/{} may name it in its own XML", user.meta.name);
        return Err(Rejection::precondition("volume-not-in-xml", subject, detail));
    }
    // Backups and exports know a VM's disks by their names. Those without a snapshot give way.
    if old.status.snapshots.iter().any(|snapshot| snapshot.owner().is_some()) {
        draft.require(&Vec::from_iter(users.iter().map(|vm| Mode::Exclusive.vm(vm.uid(), VmPart::Disks))))?;
    }
    let mut volume = Volume::clone(old);
    volume.meta.name = new_name.clone();
    draft.delete(Collection::Volumes, name);
    draft.put_volume(volume);
    for user in users {
        let mut vm = Vm::clone(&user);
        if world.level() >= feature::VM_IDENTITY {
            vm.spec.disks.iter_mut().filter(|disk| disk.volume == *name).for_each(Disk::pin_serial);
        }
        let disks = vm.spec.disks.iter_mut().map(|disk| &mut disk.volume);
        let names = disks.chain(vm.leaving_disks.iter_mut().map(|disk| &mut disk.volume));
        names.filter(|volume| *volume == name).for_each(|volume| volume.clone_from(new_name));
        if vm.unfound_disks.remove(name) {
            vm.unfound_disks.insert(new_name.clone());
        }
        draft.put_vm(vm);
    }
    Ok(draft.finish_replying(Collection::Volumes, new_name))
}

pub(in crate::command) fn delete(
    world: &World,
    name: &Name,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.volume(name)?;
    let subject = old.subject();
    check_revision(&subject, expected, old.meta.revision)?;
    if old.status.phase == VolumePhase::Deleting {
        return Err(Rejection::precondition("volume-not-deleting", subject, "it is already being deleted"));
    }
    // One that could not be created has no data.
    if old.status.phase != VolumePhase::Failed {
        refuse_protected(old)?;
    }
    if let Some(user) = world.volume_user(name) {
        if old.spec.image {
            let detail = format!("it is in a CD-ROM drive of vm/{user}");
            return Err(Rejection::precondition("volume-unused", subject, detail)
                .help(format!("pvc vm info {user} shows the drive")));
        }
        if world.vms[user].leaving_disks.iter().any(|disk| disk.volume == *name) {
            let detail = format!("the guest of vm/{user} has not released it yet");
            return Err(
                Rejection::precondition("volume-unused", subject, detail).help(format!("pvc vm info {user}"))
            );
        }
        let detail = format!("it is a disk of vm/{user}");
        return Err(Rejection::precondition("volume-unused", subject, detail)
            .help(format!("pvc vm remove {user} removes the VM with its volumes")));
    }
    refuse_held(world, old, None)?;
    let volume = to_be_deleted(world, old);
    with_work(Draft::new(world, format!("delete {subject}"), context), volume, TaskKind::VolumeDelete)
}

/// With it goes what the firmware of VMs remembered that are no more, or are removed with it.
pub(in crate::command) fn to_be_deleted(world: &World, old: &Volume) -> Volume {
    let mut volume = old.clone();
    volume.status.phase = VolumePhase::Deleting;
    volume.status.reason.clear();
    let goes = |vm: &Vm| vm.deleting && vm.delete_volumes;
    volume.status.firmware_of.retain(|vm| world.vm_by_uid(*vm).is_none_or(|vm| goes(vm)));
    volume
}

/// Notes beside which disk the firmware's memory of a VM is that is undefined, or has such firmware no more. None: the VM is
/// defined again, and knows itself.
pub(in crate::command) fn note_firmware(draft: &mut Draft<'_>, vm: Uid, first_disk: Option<&Name>) {
    let is_there = |volume: &Volume| Some(&volume.meta.name) == first_disk;
    let noted = draft.world.volumes_with_firmware_of(vm).filter(|volume| !is_there(volume));
    let first = first_disk.and_then(|name| draft.world.volumes.get(name));
    let volumes: Vec<_> =
        noted.chain(first.filter(|it| !it.status.firmware_of.contains(&vm))).cloned().collect();
    for volume in volumes {
        let mut volume = Volume::clone(&volume);
        if is_there(&volume) {
            volume.status.firmware_of.insert(vm);
        } else {
            volume.status.firmware_of.remove(&vm);
        }
        draft.put_volume(volume);
    }
}

pub(super) fn with_work(mut draft: Draft<'_>, volume: Volume, kind: TaskKind) -> Result<Changes, Rejection> {
    draft.require_for_work(&volume, None)?;
    let name = volume.meta.name.clone();
    draft.put_volume(volume);
    with_task(draft, &name, kind)
}

pub(super) fn with_task(mut draft: Draft<'_>, name: &Name, kind: TaskKind) -> Result<Changes, Rejection> {
    let volume = draft.world.volumes.get(name).cloned().expect("the caller has just put it");
    let task = draft.start_task(kind, Subject::Volume { uid: volume.meta.uid, name: name.clone() })?;
    let mut volume = Volume::clone(&volume);
    volume.status.task = Some(task.clone());
    give_worker(&draft.world, &mut volume);
    draft.put_volume(volume);
    Ok(draft.finish_replying(Collection::Tasks, &task))
}
