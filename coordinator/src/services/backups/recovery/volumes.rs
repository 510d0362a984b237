//! Finds a backup for each volume of a saved state: that of its VM, its own, or that of a VM that had it earlier.
//!
//! What must never happen here: a volume gets the data of another one that had its name; two backups restore the same volume.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use pvc_model::vm::Disk;
use pvc_model::volume::VolumePhase;
use pvc_model::{Name, Timestamp, Uid, Volume, World};
use pvc_proto::v1::Backup;
use tonic::Status;

use super::contents::{Contents, Index, Item, Planner, VmItem, VolumeItem};
use crate::services::backups::catalog::{is_state, time_of};
use crate::services::backups::history::{disk_created, is_other_volume, is_same_volume};

/// The disks that are restored with their VMs.
#[derive(Default)]
struct Claims {
    /// The VM for each name in its backup.
    names: BTreeMap<Name, Uid>,
    /// The volumes of the state that they are.
    covered: BTreeSet<Uid>,
    /// The volumes of the state whose names another VM's disks have got since.
    displaced: BTreeSet<Uid>,
    /// For each VM, the disks of its backup whose names other volumes have got since.
    namesakes: BTreeMap<Uid, BTreeSet<Name>>,
}

fn disk_names(backup: &Backup) -> impl Iterator<Item = Name> {
    backup.disks.iter().filter(|disk| !disk.image).filter_map(|disk| disk.volume.parse().ok())
}

/// A disk in a backup.
#[derive(Clone)]
struct SavedDisk<'a> {
    backup: &'a Backup,
    name: Name,
}

/// The disks of all usable backups.
#[derive(Default)]
struct SavedDisks<'a> {
    by_name: BTreeMap<Name, Vec<SavedDisk<'a>>>,
    by_creation: BTreeMap<Timestamp, Vec<SavedDisk<'a>>>,
}

impl<'a> SavedDisks<'a> {
    fn of(planner: &Planner<'a>) -> Self {
        let mut all = SavedDisks::default();
        for backup in planner.usable().filter(|backup| !is_state(backup)) {
            for name in backup.disks.iter().filter_map(|disk| disk.volume.parse::<Name>().ok()) {
                if let Some(created) = disk_created(backup, &name) {
                    all.by_creation
                        .entry(created)
                        .or_default()
                        .push(SavedDisk { backup, name: name.clone() });
                }
                all.by_name.entry(name.clone()).or_default().push(SavedDisk { backup, name });
            }
        }
        all
    }

    /// Those that may be this volume, also from before a rename. Newest first.
    fn like(&self, volume: &Volume) -> Vec<&SavedDisk<'a>> {
        let meta = &volume.meta;
        let renamed =
            self.by_creation.get(&meta.created).into_iter().flatten().filter(|disk| disk.name != meta.name);
        let mut found: Vec<_> = self.by_name.get(&meta.name).into_iter().flatten().chain(renamed).collect();
        found.sort_by_key(|disk| Reverse(time_of(disk.backup)));
        found
    }
}

pub(super) async fn add(
    planner: &Planner<'_>,
    index: &Index<'_>,
    contents: &mut Contents,
) -> Result<(), Status> {
    let old = &*planner.saved.world;
    let claims = claims(planner, index, &contents.vms).await?;
    let skipped = skipped(planner);
    let saved_disks = SavedDisks::of(planner);
    for volume in old.volumes.values().filter(|volume| !claims.covered.contains(&volume.meta.uid)) {
        let own = index.get(&volume.meta.uid).map_or(&[][..], Vec::as_slice);
        let was_unwanted = skipped.contains(&volume.meta.name) || volume.status.phase != VolumePhase::Ready;
        if was_unwanted && !has_outlived_state(planner, index, volume) {
            continue;
        }
        let mut found = item(planner, volume, own, &saved_disks.like(volume)).await?;
        if claims.displaced.contains(&volume.meta.uid) && claims.names.contains_key(&found.item.name) {
            give_way(&mut found.item, "a newer volume");
        }
        contents.volumes.push(found);
    }
    let unknown = index.iter().filter(|(uid, own)| {
        own[0].subject.starts_with("volume/") && old.volumes_with_uid(**uid).next().is_none()
    });
    for (uid, own) in unknown {
        let last = own.iter().copied().find(|backup| planner.is_after_state(backup));
        let Some((last, name)) = last.zip(planner.last_name(None, last)) else { continue };
        let mut item = Item::new(*uid, name, false, planner.pick(None, own));
        if let Some(vm) = claims.names.get(&item.name) {
            let of_vm =
                contents.vms.iter().find(|one| one.item.uid == *vm).and_then(|vm| vm.item.backup.as_ref());
            let theirs = of_vm.and_then(|backup| disk_created(backup, &item.name));
            let is_other =
                theirs.zip(disk_created(last, &item.name)).is_some_and(|(theirs, own)| theirs != own);
            if !is_other {
                continue;
            }
            give_way(&mut item, "a VM's disk");
        }
        contents.volumes.push(VolumeItem { item, disk: None });
    }
    let Contents { vms, volumes, left } = contents;
    planner.keep_last_namesakes(volumes, |volume| &volume.item, left);
    let mut by_name: BTreeMap<_, _> =
        volumes.iter().map(|volume| (&volume.item.name, &volume.item)).collect();
    for VolumeItem { item, .. } in volumes.iter().filter(|volume| claims.displaced.contains(&volume.item.uid))
    {
        by_name.extend(old.volumes_with_uid(item.uid).map(|saved| (&saved.meta.name, item)));
    }
    vms.iter_mut().for_each(|vm| connect(planner, vm, &claims, &by_name));
    for VolumeItem { item, disk } in &*volumes {
        let Some((backup, disk)) = item.backup.as_ref().zip(disk.as_ref()) else { continue };
        let has_it = |vm: &&mut VmItem| vm.item.backup.as_ref().is_some_and(|own| own.id == backup.id);
        if let Some(vm) = vms.iter_mut().find(has_it).filter(|vm| can_do_without(vm, disk, &claims))
            && vm.without.insert(disk.clone())
        {
            vm.item.notes.push(format!("its disk {disk} is volume/{} now", item.name));
        }
    }
    Ok(())
}

/// An XML names its disks.
fn can_do_without(vm: &VmItem, disk: &Name, claims: &Claims) -> bool {
    let is_own = claims.names.get(disk) == Some(&vm.item.uid) || vm.namesakes.contains(disk);
    !is_own && vm.spec.as_ref().is_some_and(|spec| spec.raw_xml.is_empty())
}

/// Whether it has a backup of its own from after the state. Then it is wanted, whatever the state says of it.
fn has_outlived_state(planner: &Planner<'_>, index: &Index<'_>, volume: &Volume) -> bool {
    index.get(&volume.meta.uid).is_some_and(|own| own.iter().any(|backup| planner.is_after_state(backup)))
}

fn give_way(item: &mut Item, to: &str) {
    item.notes.push(format!("{to} has its name, {}", item.name));
    item.name = item.name.restored();
}

/// The volumes of VMs that are not restored, and the remains of tasks.
fn skipped(planner: &Planner<'_>) -> BTreeSet<Name> {
    let old = &*planner.saved.world;
    let vms = || old.vms.values().filter(|vm| planner.is_skipped(vm));
    let disks = vms().flat_map(|vm| old.volumes_of(vm)).filter(|volume| !volume.spec.image);
    let images = vms().flat_map(|vm| &vm.spec.disks).filter_map(|disk| old.volumes.get(disk.image.as_ref()?));
    let replaced = old
        .overlays()
        .flat_map(|(_, overlay)| overlay.old_disks())
        .filter_map(|uid| old.volumes_with_uid(uid).next());
    // The copy that is to take a volume's place has that volume's task.
    let copies = old.volumes.values().filter(|volume| {
        volume.status.task.as_ref().is_some_and(|task| volume.meta.name.as_str().contains(task.as_str()))
    });
    let all = disks.chain(images.filter(|image| image.spec.admin_only)).chain(replaced).chain(copies);
    all.map(|volume| volume.meta.name.clone()).collect()
}

async fn claims(planner: &Planner<'_>, index: &Index<'_>, vms: &[VmItem]) -> Result<Claims, Status> {
    let old: &World = &planner.saved.world;
    let mut backups: Vec<(Uid, &Backup)> =
        vms.iter().filter_map(|vm| Some((vm.item.uid, vm.item.backup.as_ref()?))).collect();
    backups.sort_by_key(|(_, backup)| Reverse(time_of(backup)));
    let mut claims = Claims::default();
    for &(vm, backup) in &backups {
        let (taken, names): (BTreeSet<Name>, BTreeSet<Name>) =
            disk_names(backup).partition(|name| claims.names.contains_key(name));
        for name in taken {
            let newer = backups.iter().find(|(other, _)| *other == claims.names[&name]);
            let theirs = newer.and_then(|(_, newer)| disk_created(newer, &name));
            let Some(created) = disk_created(backup, &name) else { continue };
            let saved = old.volumes.get(&name).filter(|volume| volume.meta.created == created);
            let was_attached = saved.is_some()
                && old.vm_by_uid(vm).is_some_and(|vm| vm.volume_names().any(|own| *own == name));
            if theirs.is_some_and(|theirs| theirs != created)
                && (was_attached || planner.is_after_state(backup))
            {
                claims.covered.extend(saved.map(|volume| volume.meta.uid));
                claims.namesakes.entry(vm).or_default().insert(name);
            }
        }
        // It knows better than the state whose disks they are.
        if planner.is_after_state(backup) {
            for volume in names.iter().filter_map(|name| old.volumes.get(name)) {
                let meta = &volume.meta;
                let is_other = is_other_volume(backup, &meta.name, &planner.saved.backup.cluster_id, meta);
                if is_other && is_needed_beside(planner, index, volume, vm, vms) {
                    claims.displaced.insert(meta.uid);
                } else {
                    claims.covered.insert(meta.uid);
                }
            }
            claims.names.extend(names.iter().map(|name| (name.clone(), vm)));
        }
        let Some(saved) = old.vm_by_uid(vm) else { continue };
        let has_newer = |volume: &Volume| {
            index
                .get(&volume.meta.uid)
                .is_some_and(|own| time_of(own[0]) > time_of(backup) && !own[0].damaged)
        };
        for disk in saved.spec.disks.iter().filter(|disk| !disk.cdrom) {
            let Some(volume) = old.volumes.get(&disk.volume).filter(|volume| !volume.spec.image) else {
                continue;
            };
            if has_newer(volume) && saved.spec.raw_xml.is_empty() || claims.covered.contains(&volume.meta.uid)
            {
                continue;
            }
            let is_other = |name: &Name, volume: &Volume| {
                is_other_volume(backup, name, &planner.saved.backup.cluster_id, &volume.meta)
            };
            let name = match names.contains(&disk.volume) && !is_other(&disk.volume, volume) {
                true => Some(disk.volume.clone()),
                false => former_name(planner, backup, disk).await?,
            };
            let is_its_disk =
                |name: &Name| disk_names(backup).any(|had| had == *name) && !is_other(name, volume);
            let Some(name) = name.filter(is_its_disk) else { continue };
            let is_in_use = old.volumes.contains_key(&name) || !names.contains(&name);
            let is_given_away = is_in_use && saved.volume_names().all(|own| *own != name)
                || old.volumes.get(&name).is_some_and(|successor| {
                    is_other(&name, successor) || name != disk.volume && has_newer(successor)
                });
            if is_given_away && saved.spec.raw_xml.is_empty() && !planner.is_after_state(backup) {
                claims.namesakes.entry(vm).or_default().insert(name);
                claims.covered.insert(volume.meta.uid);
            } else if names.contains(&name) {
                claims.names.insert(name, vm);
                claims.covered.insert(volume.meta.uid);
            }
        }
    }
    Ok(claims)
}

/// False: the disk that `vm` has under its name has replaced it. An XML names its disks, so they can't be renamed.
fn is_needed_beside(
    planner: &Planner<'_>,
    index: &Index<'_>,
    volume: &Volume,
    vm: Uid,
    restored: &[VmItem],
) -> bool {
    let old = &planner.saved.world;
    let has_outlived = has_outlived_state(planner, index, volume);
    let user = old.volume_user(&volume.meta.name).and_then(|user| old.vms.get(user));
    user.is_none_or(|user| {
        if user.uid() == vm {
            return has_outlived;
        }
        user.spec.raw_xml.is_empty()
            && (has_outlived || restored.iter().any(|other| other.item.uid == user.uid()))
    })
}

/// A disk keeps its serial number when its volume is renamed.
async fn former_name(planner: &Planner<'_>, backup: &Backup, disk: &Disk) -> Result<Option<Name>, Status> {
    let disks = planner.spec(backup).await?.map(|spec| spec.disks).unwrap_or_default();
    Ok(disks
        .into_iter()
        .find(|was| !was.cdrom && was.serial_number() == disk.serial_number())
        .map(|was| was.volume))
}

/// `own` and `alike` are newest first.
async fn item(
    planner: &Planner<'_>,
    volume: &Volume,
    own: &[&Backup],
    alike: &[&SavedDisk<'_>],
) -> Result<VolumeItem, Status> {
    let meta = &volume.meta;
    let is_intact = |backup: &Backup| {
        !backup.damaged
            && !planner.saved.damaged.contains(&backup.id)
            && !planner.unreadable.contains(&backup.id)
    };
    let intact = own.iter().copied().find(|backup| is_intact(backup));
    // An image never changes, so a newer backup of it is no better.
    let is_better =
        |backup: &Backup| intact.is_none_or(|intact| !volume.spec.image && time_of(backup) > time_of(intact));
    let mut candidates = own.to_vec();
    let mut names_in_backups: BTreeMap<&str, &Name> = BTreeMap::new();
    for SavedDisk { backup, name } in
        alike.iter().filter(|disk| disk.backup.subject_uid != volume.backup_uid().to_string())
    {
        let could_have_it =
            backup.cluster_id == planner.saved.backup.cluster_id && time_of(backup) >= meta.created;
        if !could_have_it || is_other_volume(backup, name, &backup.cluster_id, meta) || !is_better(backup) {
            continue;
        }
        let is_unchanged =
            *name == meta.name && meta.updated <= time_of(backup) && !planner.is_after_state(backup);
        if is_unchanged
            || planner.history.volume(backup, name).await?.is_some_and(|then| is_same_volume(&then, meta))
        {
            candidates.push(backup);
            names_in_backups.insert(&backup.id, name);
            if is_intact(backup) {
                break;
            }
        }
    }
    candidates.sort_by_key(|backup| Reverse(time_of(backup)));
    let name = planner.last_name(Some(meta), own.first().copied()).unwrap_or_else(|| meta.name.clone());
    let mut item = Item::new(meta.uid, name, false, planner.pick(Some(meta), &candidates));
    let of_vm = item
        .backup
        .as_ref()
        .map(|backup| backup.subject.clone())
        .filter(|subject| subject.starts_with("vm/"));
    item.notes.extend(of_vm.as_ref().map(|vm| format!("it was a disk of {vm} then")));
    let saved_name =
        item.backup.as_ref().and_then(|backup| names_in_backups.get(backup.id.as_str()).copied());
    let disk = of_vm.and(saved_name).cloned();
    Ok(VolumeItem { item, disk })
}

/// Says which volumes the VM needs, and which disks of its backup it leaves to others.
fn connect(planner: &Planner<'_>, vm: &mut VmItem, claims: &Claims, volumes: &BTreeMap<&Name, &Item>) {
    let (Some(spec), Some(backup)) = (&vm.spec, &vm.item.backup) else { return };
    vm.namesakes = claims.namesakes.get(&vm.item.uid).cloned().unwrap_or_default();
    let images =
        backup.disks.iter().filter(|disk| disk.image).filter_map(|disk| disk.volume.parse::<Name>().ok());
    vm.needs.extend(images.filter_map(|image| Some(volumes.get(&image)?.uid)));
    for disk in &spec.disks {
        let Some(volume) = volumes.get(&disk.volume) else { continue };
        if claims.displaced.contains(&volume.uid) && claims.names.get(&disk.volume) == Some(&vm.item.uid) {
            continue;
        }
        vm.needs.insert(volume.uid);
        let is_shared = disk.cdrom
            || backup.disks.iter().any(|saved| saved.image && saved.volume == disk.volume.as_str());
        if is_shared || planner.is_after_state(backup) {
            continue;
        }
        let mut disk = disk.clone();
        if claims.displaced.contains(&volume.uid) {
            disk.pin_serial();
        }
        // Another device may have had its address at the time of the backup.
        vm.attach.insert(
            volume.uid,
            Disk {
                pci_address: None,
                drive_address: None,
                image: None,
                image_snapshot: None,
                create_bytes: 0,
                ..disk
            },
        );
    }
    let saved = spec.disks.iter().filter_map(|disk| planner.saved.world.volumes.get(&disk.volume));
    let younger = saved
        .filter(|volume| volume.meta.created > time_of(backup) && claims.covered.contains(&volume.meta.uid));
    vm.item.notes.extend(younger.map(|volume| {
        format!("{} is younger than the backup, and gets the data of the disk before it", volume.meta.name)
    }));
    for name in Vec::from_iter(disk_names(backup).filter(|name| can_do_without(vm, name, claims))) {
        if claims.names.contains_key(&name)
            || volumes.get(&name).is_some_and(|volume| volume.backup.is_some())
        {
            if !spec.disks.iter().any(|disk| disk.volume == name) {
                vm.item.notes.push(format!("{name} was not its disk in the state"));
            } else if !volumes.contains_key(&name) {
                vm.item.notes.push(format!("another VM has its disk {name} in a newer backup"));
            }
            vm.without.insert(name);
        }
    }
}
