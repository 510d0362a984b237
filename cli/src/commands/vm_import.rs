//! `pvc vm import`: makes a VM of an exported folder or of an OVA file. If that fails, nothing of it stays.

use std::path::{Path, PathBuf};

use pvc_proto::v1::{Disk, DiskBus, Import, VmSpec, VolumeSpec};

use super::vm_copy::{create, exported_checksum, forget_addresses, image_file, new_names, renamed, volumes};
use super::{image, vm};
use crate::args::vm_copy;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::upload::Source;
use crate::{input, ova, spec};

/// A VM on this computer.
struct Saved {
    name: String,
    spec: VmSpec,
    disks: Vec<SavedDisk>,
}

struct SavedDisk {
    volume: String,
    file: Source,
    import: Import,
}

pub async fn run(cx: &mut Context<'_>, import: vm_copy::Import) -> Result<(), Failure> {
    let vm_copy::Import { source, nics, name, pool } = import;
    let mut saved = if source.is_file() { of_ova(&source)? } else { of_folder(&source)? };
    let copy = name.as_ref().map(|name| new_names(&saved.spec, &saved.name, name));
    if let Some(name) = name {
        saved.rename(name);
    }
    if !nics.is_empty() {
        saved.spec.nics = nics.iter().map(|nic| spec::nic::nic(nic)).collect::<Result<_, _>>()?;
    }
    saved.spec.disks.iter_mut().for_each(|disk| disk.pool.clone_from(&pool));
    let Saved { name, spec, disks } = saved;
    match vm::get(cx, &name).await {
        Ok(_) => {
            let taken = Failure::new(Exit::Conflict, format!("vm/{name}"), "a VM of that name exists");
            return Err(taken.rule("name-taken").help("--name NAME gives it another name"));
        }
        Err(missing) if missing.exit == Exit::NotFound => {}
        Err(failure) => return Err(failure),
    }
    // Neither a file nor a blank disk takes a volume that was there before. An upload continues only with its own file.
    for volume in volumes(&spec) {
        let has_file = disks.iter().any(|disk| disk.volume == volume);
        if has_file
            && image::get(cx, &volume).await.is_ok_and(|begun| image::awaits_file(&begun, spec.admin_only))
        {
            continue;
        }
        let help = "--name NAME gives the VM and its volumes other names; remove a volume that an interrupted import has left";
        image::require_free(cx, &volume, help).await?;
    }
    let without_nic = if spec.nics.is_empty() { "; it has no NIC yet: pvc vm network add" } else { "" };
    let mut sent = Vec::new();
    let made = async {
        for SavedDisk { volume, file, import } in disks {
            let admin_only = spec.admin_only;
            let spec =
                VolumeSpec { pool: pool.clone(), admin_only, import: Some(import), ..VolumeSpec::default() };
            let task = image::begin_upload(cx, &volume, spec).await?;
            let uid = task.subject_uid.clone();
            let added = image::fill(cx, &volume, task, &file, None).await;
            // The upload of another file is not this command's to delete.
            if !added.as_ref().is_err_and(|failure| failure.rule == "same-file") {
                sent.push((volume, uid));
            }
            added?;
        }
        create(cx, &name, spec, copy).await
    };
    let made = made.await;
    if made.is_err() {
        for (volume, uid) in sent {
            image::discard(cx, &volume, &uid).await;
        }
    }
    cx.done(&made?, &name, format!("vm/{name} made from {}{without_nic}", source.display()))
}

impl Saved {
    fn rename(&mut self, name: String) {
        forget_addresses(&mut self.spec);
        let in_spec = self.spec.disks.iter_mut().filter(|disk| !disk.cdrom).map(|disk| &mut disk.volume);
        for volume in in_spec.chain(self.disks.iter_mut().map(|disk| &mut disk.volume)) {
            *volume = renamed(volume, &self.name, &name);
        }
        self.name = name;
    }
}

fn of_folder(folder: &Path) -> Result<Saved, Failure> {
    let (name, file) = saved_in(folder)?;
    let yaml = input::file(&file)?;
    let spec = spec::read_yaml(&yaml, &file.display().to_string())?;
    let disk = |volume: String| {
        let mut file = Source::open(&folder.join(image_file(&volume)))?;
        if let Some((bytes, crc32)) = exported_checksum(&yaml, &image_file(&volume)) {
            file = file.exported_as(bytes, crc32)?;
        }
        Ok(SavedDisk { volume, file, import: Import { raw: true, ..Import::default() } })
    };
    let disks = volumes(&spec).into_iter().map(disk).collect::<Result<_, Failure>>()?;
    Ok(Saved { name, spec, disks })
}

fn of_ova(path: &Path) -> Result<Saved, Failure> {
    let refuse = |detail| Failure::usage(path.display().to_string(), detail).rule("file-must-be-ova");
    let archive = ova::Archive::open(path).map_err(refuse)?;
    let ova::Machine { name, spec, disks } = archive.machine().map_err(refuse)?;
    let mut saved = Saved { name, spec, disks: Vec::new() };
    for (index, content) in disks.into_iter().enumerate() {
        let volume = match index {
            0 => spec::guest::root_volume(&saved.name),
            _ => format!("{}-disk{}", saved.name, index + 1),
        };
        // A system from another hypervisor may have no drivers for virtio.
        let mut disk = Disk { volume: volume.clone(), bus: DiskBus::Sata.into(), ..Disk::default() };
        match content {
            ova::Content::Blank { bytes } => disk.create_bytes = bytes,
            ova::Content::File(name) => {
                let (begin, length) = archive.member(&name).map_err(refuse)?;
                let import = Import { sha256: archive.sha256(&name), ..Import::default() };
                saved.disks.push(SavedDisk {
                    volume,
                    file: Source::open(path)?.part(begin, length)?,
                    import,
                });
            }
        }
        saved.spec.disks.push(disk);
    }
    Ok(saved)
}

/// The name of the VM in an exported folder, and the file with its spec.
fn saved_in(folder: &Path) -> Result<(String, PathBuf), Failure> {
    let shown = folder.display().to_string();
    let refuse = |detail: String| Failure::usage(&shown, detail).rule("folder-must-hold-a-vm");
    let entries = std::fs::read_dir(folder).map_err(|error| refuse(error.to_string()))?;
    let files = entries.flatten().map(|entry| entry.path());
    let mut specs = files.filter(|path| path.extension().is_some_and(|kind| kind == "yaml"));
    match (specs.next(), specs.next()) {
        (Some(path), None) => Ok((path.file_stem().unwrap_or_default().to_string_lossy().into_owned(), path)),
        _ => Err(refuse("it must have one file NAME.yaml, as `pvc vm export` makes it".to_owned())),
    }
}
