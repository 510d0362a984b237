//! The volumes behind a VM's disks: which ones it may have, and where new ones are created.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::claim::{self, Mode, VolumePart};
use crate::command::draft::Draft;
use crate::command::storage::volume;
use crate::command::storage::volume_checks::{check_cache, refuse_overlay, require_rolled_back};
use crate::command::unconfirmed::refuse_held;
use crate::name::Name;
use crate::plan;
use crate::rejection::{Rejection, RejectionKind};
use crate::task::TaskKind;
use crate::vm::{Disk, Power, Vm, VmSpec};
use crate::volume::{CloneSource, Volume, VolumePhase, VolumeSpec};
use crate::world::World;
use crate::written::show_bytes;

pub(in crate::command) fn check(world: &World, vm: &Vm, disk: &Disk) -> Result<(), Rejection> {
    let subject = vm.subject();
    let Some(volume) = world.volumes.get(&disk.volume) else {
        if let Some(image) = &disk.image {
            let detail = format!("image {image} does not exist");
            let missing = Rejection::precondition("must-exist", subject, detail).help("see `pvc image list`");
            return if world.volumes.contains_key(image) { Ok(()) } else { Err(missing) };
        }
        if disk.create_bytes > 0 && !disk.cdrom {
            return Ok(());
        }
        let detail = format!("volume {} does not exist", disk.volume);
        let help = if disk.cdrom {
            format!("pvc image add {} FILE, or leave this CD drive out of the spec", disk.volume)
        } else {
            format!("pvc storage volume add {} SIZE, or give the disk a size", disk.volume)
        };
        return Err(Rejection::precondition("volume-must-exist", subject, detail).help(help));
    };
    if volume.status.phase == VolumePhase::Deleting {
        let detail = format!("volume {} is being deleted", disk.volume);
        return Err(Rejection::precondition("volume-must-exist", subject, detail));
    }
    if volume.spec.image {
        if disk.cdrom || disk.read_only {
            return Ok(());
        }
        let detail = format!("volume {} is an image, to which VMs do not write", disk.volume);
        return Err(Rejection::precondition("image-unchanged", subject, detail)
            .help(format!("--image {} gives the VM a copy of it", disk.volume)));
    }
    let has_it = |old: &Arc<Vm>| old.volume_names().any(|had| *had == disk.volume);
    let is_its_own =
        volume.status.made_with == Some(vm.uid()) || world.vm_by_uid(vm.uid()).is_some_and(has_it);
    if !is_its_own || disk.cdrom {
        refuse_overlay(volume)?;
    }
    if !world.vm_by_uid(vm.uid()).is_some_and(has_it) {
        refuse_held(world, volume, Some(vm))?;
    }
    if vm.leaving_disks.iter().any(|leaving| leaving.volume == disk.volume) {
        let detail = format!("volume {} is still being removed from its running guest", disk.volume);
        return Err(Rejection::precondition("disk-removed-first", subject, detail)
            .help(format!("pvc vm info {} shows why it takes so long", vm.meta.name)));
    }
    let other = |user: &&Name| world.vms.get(*user).is_some_and(|user| user.uid() != vm.uid());
    match world.users_of_volume(&disk.volume).find(other) {
        Some(user) => {
            let detail = format!("volume {} is a disk of vm/{user}", disk.volume);
            let help = if disk.create_bytes > 0 || disk.image.is_some() {
                "give the new disk another name, or that volume: pvc storage volume rename"
            } else {
                "clone it: pvc storage volume clone"
            };
            Err(Rejection::precondition("volume-one-user", subject, detail).help(help))
        }
        None => Ok(()),
    }
}

/// An older version may have allowed two VMs to have the same volume. They must never run at the same time.
pub(in crate::command) fn refuse_shared_volumes(world: &World, vm: &Vm) -> Result<(), Rejection> {
    for volume in world.volumes_of(vm).filter(|volume| !volume.spec.image) {
        let users = world.users_of_volume(&volume.meta.name).filter_map(|name| world.vms.get(name));
        let mut others = users.filter(|user| user.uid() != vm.uid());
        if let Some(other) = others.find(|user| user.desired == Power::On || !user.is_proven_off()) {
            let (volume, other) = (&volume.meta.name, &other.meta.name);
            let detail = format!("vm/{other} runs, and may write to volume {volume} too");
            return Err(Rejection::precondition("volume-one-user", vm.subject(), detail)
                .help(format!("pvc vm shutdown {other}")));
        }
    }
    Ok(())
}

/// Refuses to let a guest open its disks while one of them is copied, moved or rolled back, or after a rollback has failed.
/// `own`: the task that asks.
pub(in crate::command) fn require_writable(
    world: &World,
    vm: &Vm,
    own: Option<&Name>,
) -> Result<(), Rejection> {
    world.volumes_of(vm).try_for_each(|volume| {
        if volume.spec.image {
            return claim::require(
                world,
                &[Mode::Shared.volume(&volume.meta.name, VolumePart::Location)],
                own,
            );
        }
        claim::require(world, &[Mode::Exclusive.volume(&volume.meta.name, VolumePart::Content)], own)?;
        refuse_held(world, volume, Some(vm))?;
        require_rolled_back(world, volume)
    })
}

/// Creates the volumes that the VM's disks lack, and gives new disks their true pools. `old`: the VM before the change.
pub(in crate::command) fn provide(
    draft: &mut Draft<'_>,
    old: Option<&Vm>,
    vm: &mut Vm,
) -> Result<(), Rejection> {
    for disk in &mut vm.spec.disks {
        if disk.pool.is_none() || old.is_none_or(|old| old.volume_names().all(|had| *had != disk.volume)) {
            disk.pool = Some(draft.world.pool_of(disk));
        }
    }
    let vm = &*vm;
    // A running guest gets new disks at once, so they must pass the checks of a start.
    if let Some(old) = old.filter(|old| old.desired == Power::On || !old.is_proven_off()) {
        let mut added = vm.clone();
        added.spec.disks.retain(|disk| !old.volume_names().any(|had| *had == disk.volume));
        require_writable(&draft.world, &added, draft.task.as_ref())?;
    }
    for disk in &vm.spec.disks {
        let pool = draft.world.pool_of(disk);
        check_cache(&draft.world, disk, &pool)?;
        if let Some(next) = next_pool(&draft.world, &disk.volume) {
            check_cache(&draft.world, disk, next)?;
        }
        refuse_leftover(&draft.world, old, vm, disk)?;
        refuse_smaller(&draft.world, old, vm, disk)?;
        if !draft.world.volumes.contains_key(&disk.volume) {
            let node = draft.world.is_local_pool(&pool).then(|| node_for(&draft.world, vm)).transpose()?;
            let clone_of = disk
                .image
                .clone()
                .map(|volume| CloneSource { volume, snapshot: disk.image_snapshot.clone() });
            let admin_only = vm.spec.admin_only;
            let spec = VolumeSpec { node, clone_of, admin_only, ..VolumeSpec::new(pool, disk.create_bytes) };
            volume::make(draft, &disk.volume, &spec, Some(vm.uid()))?;
        }
    }
    if old.is_some_and(|old| old.spec.disks == vm.spec.disks) {
        return Ok(());
    }
    check_local(&draft.world, vm)?;
    let volumes =
        |vm: &Vm| -> BTreeSet<Name> { vm.spec.disks.iter().map(|disk| disk.volume.clone()).collect() };
    let had = old.map(volumes).unwrap_or_default();
    let attach = |volume| Mode::Exclusive.volume(volume, VolumePart::Attachment);
    draft.require(&had.symmetric_difference(&volumes(vm)).map(attach).collect::<Vec<_>>())
}

/// The pool to which the volume is being moved.
fn next_pool<'w>(world: &'w World, volume: &Name) -> Option<&'w Name> {
    let task = world.volumes.get(volume)?.status.task.as_ref()?;
    match &world.tasks.get(task)?.kind {
        TaskKind::VolumeMove { pool } => Some(pool),
        _ => None,
    }
}

/// A disk that is to be a copy never gets an older volume that only has its name.
fn refuse_leftover(world: &World, old: Option<&Vm>, vm: &Vm, disk: &Disk) -> Result<(), Rejection> {
    let (Some(source), Some(volume)) = (&disk.image, world.volumes.get(&disk.volume)) else { return Ok(()) };
    let name = &disk.volume;
    let is_its_own = match old {
        Some(old) => old.volume_names().any(|had| had == name),
        // The same VM is defined again from its XML.
        None => volume.status.made_with == Some(vm.uid()),
    };
    if is_its_own {
        return Ok(());
    }
    let detail = format!("volume {name} exists already, so it can't become a copy of {source}");
    Err(Rejection::new(RejectionKind::AlreadyExists, "name-taken", vm.subject(), detail).help(format!(
        "choose another name, or rename or remove the volume; to use its data, give the disk without an image: --disk {name}"
    )))
}

/// A new disk that asks for a size never gets a smaller volume that only has its name.
fn refuse_smaller(world: &World, old: Option<&Vm>, vm: &Vm, disk: &Disk) -> Result<(), Rejection> {
    let is_new = old.is_none_or(|old| old.volume_names().all(|had| *had != disk.volume));
    match world.volumes.get(&disk.volume) {
        Some(volume) if is_new && volume.status.made_with != Some(vm.uid()) => require_size(volume, disk),
        _ => Ok(()),
    }
}

fn require_size(volume: &Volume, disk: &Disk) -> Result<(), Rejection> {
    if volume.status.phase == VolumePhase::Ready && size(volume) < disk.create_bytes {
        return Err(size_is_fixed(volume, disk));
    }
    Ok(())
}

fn size(volume: &Volume) -> u64 {
    volume.spec.size_bytes.max(volume.status.size_bytes)
}

fn size_is_fixed(volume: &Volume, disk: &Disk) -> Rejection {
    let refuse = |detail: String| Rejection::precondition("disk-size-fixed", volume.subject(), detail);
    if disk.create_bytes < size(volume) {
        return refuse(format!("it has {}, and can't shrink", show_bytes(size(volume))))
            .help("give its size, or none");
    }
    refuse("a larger size in the spec does not enlarge a volume that exists".to_owned()).help(format!(
        "pvc storage volume resize {} {}M",
        disk.volume,
        disk.create_bytes.div_ceil(1 << 20)
    ))
}

/// A new disk never gets a volume in another pool than it names. Release 0.2.0 wrote the default's name for none.
pub(in crate::command) fn refuse_other_pool(world: &World, disk: &Disk) -> Result<(), Rejection> {
    let named = disk.pool.as_ref().filter(|pool| pool.as_str() != crate::pool::DEFAULT);
    match world.volumes.get(&disk.volume).zip(named) {
        Some((volume, pool)) if *pool != volume.spec.pool => Err(pool_is_fixed(volume, pool)),
        _ => Ok(()),
    }
}

fn pool_is_fixed(volume: &Volume, pool: &Name) -> Rejection {
    let detail = format!("it is in pool {}, and a spec does not move it", volume.spec.pool);
    Rejection::precondition("disk-pool-fixed", volume.subject(), detail)
        .help(format!("pvc storage volume move {} {pool}", volume.meta.name))
}

/// A disk's pool, image and size count only when its volume is created. Later they pass if they are left out, unchanged, or true
/// of the volume, and the disk keeps those that it has.
pub(in crate::command) fn carry_over(world: &World, old: &Vm, new: &mut VmSpec) -> Result<(), Rejection> {
    refuse_impostor(world, old, new)?;
    for disk in &mut new.disks {
        let was = old.spec.disks.iter().find(|was| was.volume == disk.volume);
        let Some((was, volume)) = was.zip(world.volumes.get(&disk.volume)) else {
            refuse_other_pool(world, disk)?;
            // `provide` accepts the VM's own volumes in any size, because it also gets recorded specs, as in a rollback.
            if let Some(volume) = world.volumes.get(&disk.volume)
                && volume.status.made_with == Some(old.uid())
            {
                require_size(volume, disk)?;
            }
            continue;
        };
        if let Some(pool) =
            world.named_pool(disk).filter(|pool| disk.pool != was.pool && **pool != volume.spec.pool)
        {
            return Err(pool_is_fixed(volume, pool));
        }
        // A backup or an export does not record the image that its disk began as.
        let is_origin_lost = was.image.is_none() && volume.spec.import.is_some();
        if !is_origin_lost {
            refuse_other_image(volume, was, disk)?;
        }
        if ![0, was.create_bytes, size(volume)].contains(&disk.create_bytes) {
            return Err(size_is_fixed(volume, disk));
        }
        disk.pool.clone_from(&was.pool);
        disk.image.clone_from(&was.image);
        disk.image_snapshot.clone_from(&was.image_snapshot);
        disk.create_bytes = was.create_bytes;
    }
    Ok(())
}

fn refuse_other_image(volume: &Volume, was: &Disk, disk: &Disk) -> Result<(), Rejection> {
    let refuse = |detail: String| Rejection::precondition("disk-image-fixed", volume.subject(), detail);
    if let Some(image) = disk
        .image
        .as_ref()
        .filter(|image| was.image.as_ref() != Some(image) || disk.image_snapshot != was.image_snapshot)
    {
        return Err(refuse(format!("it exists, so it can't become a copy of {image}"))
            .help("give the disk another volume name, or leave the image out"));
    }
    if disk.image_snapshot.is_some() && disk.image_snapshot != was.image_snapshot {
        return Err(refuse("it exists, so it can't become a copy of a snapshot".to_owned())
            .help("give the disk another volume name"));
    }
    Ok(())
}

/// After a volume was renamed, the old spec would give the guest a blank disk that it takes for the same one.
fn refuse_impostor(world: &World, old: &Vm, new: &VmSpec) -> Result<(), Rejection> {
    let is_dropped = |was: &&Disk| !was.cdrom && new.disks.iter().all(|disk| disk.volume != was.volume);
    for disk in new.disks.iter().filter(|disk| !disk.cdrom && !world.volumes.contains_key(&disk.volume)) {
        let serial = disk.serial_number();
        if let Some(was) = old.spec.disks.iter().filter(is_dropped).find(|was| was.serial_number() == serial)
        {
            let detail = format!(
                "a new volume {} would replace {}, with the same serial number {serial}",
                disk.volume, was.volume
            );
            let help =
                format!("name the volume {} in the spec, or give the new disk another `serial`", was.volume);
            return Err(Rejection::invalid("serial-once", old.subject(), detail).help(help));
        }
    }
    Ok(())
}

/// The node for a new local volume: where the VM's other local data is, or where it runs or would start.
fn node_for(world: &World, vm: &Vm) -> Result<Name, Rejection> {
    let data =
        |disk: &Disk| world.volumes.get(&disk.volume).or_else(|| world.volumes.get(disk.image.as_ref()?));
    let beside = vm.spec.disks.iter().find_map(|disk| world.nodes_of_data(data(disk)?).next());
    if let Some(node) = beside.or(vm.runs_on()) {
        return Ok(node.clone());
    }
    plan::place(world, vm, None)
}

/// All local volumes of a VM are on one node, and it runs there.
pub(in crate::command) fn check_local(world: &World, vm: &Vm) -> Result<(), Rejection> {
    let refuse = |detail: String| Err(Rejection::precondition("volume-on-node", vm.subject(), detail));
    let mut place = vm.runs_on();
    for volume in world.volumes_of(vm) {
        let name = &volume.meta.name;
        for node in world.nodes_of_data(volume) {
            if vm.migration.is_some() || vm.release && vm.task.is_some() {
                return refuse(format!(
                    "volume {name} is local, so the disks can't change while the VM moves"
                ));
            }
            let place = *place.get_or_insert(node);
            if place != node {
                let is = if volume.spec.node.as_ref() == Some(node) { "is on" } else { "is moving to" };
                return refuse(format!("volume {name} {is} node {node}, and the VM is on node {place}"));
            }
        }
    }
    Ok(())
}
