//! `ImportVm`: turns a descriptor into the plan of an import.

use pvc_model::command::{ImportPlan, disk_file, name_of_copy, prepare_copy};
use pvc_model::task::TaskFile;
use pvc_model::volume::Import;
use pvc_model::written::clip;
use pvc_model::{Name, Rejection, World};
use pvc_proto::convert::{FieldPath, vm_spec};
use pvc_proto::v1;

use super::descriptor::Descriptor;
use super::{FIRMWARE_KINDS, ovf};
use crate::services::caller::Caller;
use crate::services::shared::Shared;
use crate::services::vm::{document, numbered};

const TEXT_BYTES_MAX: usize = 1 << 20;
const FILE_NAME_CHARS_MAX: usize = 255;
const FILES_MAX: usize = 1024;

/// A VM as its descriptor has it.
struct Saved {
    name: Name,
    descriptor: Descriptor,
    /// Each with the index of its disk. None: it has firmware state.
    files: Vec<(TaskFile, Option<(usize, Import)>)>,
}

pub(super) fn plan(
    shared: &Shared,
    world: &World,
    caller: &Caller,
    request: &v1::ImportVmRequest,
) -> Result<ImportPlan, Rejection> {
    let origin = clip(&request.descriptor_name, FILE_NAME_CHARS_MAX).into_owned();
    let at = FieldPath::new(&origin);
    at.field("descriptor_content").at_most(request.descriptor_content.len(), TEXT_BYTES_MAX, "bytes")?;
    at.field("manifest").at_most(request.manifest.len(), TEXT_BYTES_MAX, "bytes")?;
    at.field("files").at_most(request.files.len(), FILES_MAX, "files")?;
    let saved = match origin.rsplit_once('.').map(|(stem, ending)| (stem, ending.to_lowercase())) {
        Some((_, ending)) if ending == "ovf" => of_ovf(&origin, request)?,
        Some((stem, ending)) if ending == "yaml" => of_export(&origin, stem, request)?,
        _ => return Err(at.field("descriptor_name").refuse("descriptor-kind", "must end in .yaml or .ovf")),
    };
    let Saved { name: old_name, descriptor: Descriptor { mut spec, mut uid, machine_type, .. }, files } =
        saved;
    let name = at.field("name").optional_name(&request.name)?.unwrap_or_else(|| old_name.clone());
    let subject = format!("vm/{name}");
    let root = FieldPath::new(&subject);
    let at = root.field("spec");
    if name != old_name {
        uid = None;
        spec.cloud_init.iter_mut().for_each(|cloud_init| cloud_init.instance_id.clear());
        let copy = rename(&at, &mut spec, &old_name, &name, origin.ends_with("yaml"))?;
        if !spec.raw_xml.is_empty() {
            document::adapt_copy(shared, &at, &mut spec, &copy)?;
        }
    }
    if !request.nics.is_empty() {
        spec.nics.clone_from(&request.nics);
    }
    // Its guest is back at an earlier time.
    spec.generation_id.clear();
    spec.disks.iter_mut().for_each(|disk| disk.pool.clone_from(&request.pool));
    numbered(world, spec.nics.iter_mut().map(|nic| &mut nic.network));
    let volume = |index: usize| at.item("disks", index).name(&spec.disks[index].volume);
    let with_volume = |(file, disk): (TaskFile, Option<(usize, Import)>)| {
        Ok((file, disk.map(|(index, import)| Ok::<_, Rejection>((volume(index)?, import))).transpose()?))
    };
    let files = files.into_iter().map(with_volume).collect::<Result<_, Rejection>>()?;
    let own_uid = document::read(world, caller, &subject, None, &mut spec)?;
    Ok(ImportPlan { spec: vm_spec(&at, &spec)?, name, uid: uid.or(own_uid), machine_type, files })
}

/// Makes the spec that of a copy. `keeps_serials`: the guest has seen the serial numbers that its volumes' names give.
pub(in crate::services) fn rename(
    at: &FieldPath<'_>,
    spec: &mut v1::VmSpec,
    old: &Name,
    new: &Name,
    keeps_serials: bool,
) -> Result<v1::VmCopy, Rejection> {
    if keeps_serials {
        let mut parsed = vm_spec(at, spec)?;
        prepare_copy(&mut parsed);
        *spec = (&parsed).into();
    }
    let mut copy = v1::VmCopy::default();
    for (index, disk) in spec.disks.iter_mut().enumerate().filter(|(_, disk)| !disk.cdrom) {
        let renamed = name_of_copy(&at.item("disks", index).name(&disk.volume)?, old, new)?.to_string();
        copy.volumes.insert(std::mem::replace(&mut disk.volume, renamed.clone()), renamed);
    }
    for nic in &mut spec.nics {
        nic.mac.clear();
        nic.addresses.clear();
    }
    Ok(copy)
}

fn of_export(origin: &str, stem: &str, request: &v1::ImportVmRequest) -> Result<Saved, Rejection> {
    let descriptor = Descriptor::read(&request.descriptor_content)
        .map_err(|wrong| Rejection::invalid("spec-must-fit", origin, wrong.to_string()).help(wrong.help))?;
    let at = FieldPath::new(origin);
    let name = at.field("descriptor_name").name(stem)?;
    let described = |name: &str| descriptor.files.iter().find(|file| file.name == name).cloned();
    let mut files = Vec::new();
    for (index, disk) in descriptor.spec.disks.iter().enumerate().filter(|(_, disk)| !disk.cdrom) {
        let name = disk_file(&at.item("disks", index).field("volume").name(&disk.volume)?);
        let file = described(&name).unwrap_or(TaskFile { name, ..TaskFile::default() });
        let import = Import { raw: true, url: String::new(), sha256: String::new() };
        files.push((present(origin, request, file)?, Some((index, import))));
    }
    let has_disk = !files.is_empty();
    for kind in FIRMWARE_KINDS.iter().filter(|_| has_disk) {
        // The descriptor may have been renamed.
        let ending = format!(".{kind}");
        let listed = descriptor.files.iter().find(|file| file.name.ends_with(&ending)).cloned();
        let name = format!("{name}{ending}");
        let is_there = request.files.iter().any(|file| file.name == name && file.size_bytes > 0);
        if let Some(file) = listed.or(is_there.then(|| TaskFile { name, ..TaskFile::default() })) {
            files.push((present(origin, request, file)?, None));
        }
    }
    Ok(Saved { name, descriptor, files })
}

fn of_ovf(origin: &str, request: &v1::ImportVmRequest) -> Result<Saved, Rejection> {
    let text = request.descriptor_content.trim_start_matches('\u{feff}');
    let machine = ovf::read(text).map_err(|detail| Rejection::invalid("file-must-be-ova", origin, detail))?;
    let ovf::Machine { name, mut spec, disks } = machine;
    let mut files = Vec::new();
    for (index, content) in disks.into_iter().enumerate() {
        let volume = if index == 0 { format!("{name}-root") } else { format!("{name}-disk{}", index + 1) };
        // A system from another hypervisor may have no drivers for virtio.
        let mut disk = v1::Disk { volume, bus: v1::DiskBus::Sata.into(), ..v1::Disk::default() };
        match content {
            ovf::Content::Blank { bytes } => disk.create_bytes = bytes,
            ovf::Content::File(href) => {
                let is_literal = request.files.iter().any(|file| file.name == href);
                let name = if is_literal { href.clone() } else { href.replace("%20", " ") };
                let sums = [&name, &href].map(|name| ovf::sha256(&request.manifest, name));
                let sha256 = sums.into_iter().find(|sum| !sum.is_empty()).unwrap_or_default();
                if !sha256.is_empty()
                    && (sha256.len() != 64 || !sha256.bytes().all(|digit| digit.is_ascii_hexdigit()))
                {
                    return Err(Rejection::invalid(
                        "bad-checksum",
                        origin,
                        "a SHA-256 in its manifest is not 64 hexadecimal digits",
                    ));
                }
                let file = present(origin, request, TaskFile { name, ..TaskFile::default() })?;
                files.push((file, Some((index, Import { raw: false, url: String::new(), sha256 }))));
            }
        }
        spec.disks.push(disk);
    }
    let descriptor = Descriptor { spec, uid: None, machine_type: String::new(), files: Vec::new() };
    Ok(Saved { name: FieldPath::new(origin).name(&name)?, descriptor, files })
}

/// The file with its size. Refuses one that the client does not have, or not completely.
fn present(origin: &str, request: &v1::ImportVmRequest, file: TaskFile) -> Result<TaskFile, Rejection> {
    let shown = clip(&file.name, FILE_NAME_CHARS_MAX).into_owned();
    // A client opens the file of this name.
    if shown != file.name
        || file.name.contains(['/', '\\'])
        || file.name.contains(char::is_control)
        || file.crc32.len() > 8
    {
        return Err(Rejection::invalid(
            "file-beside-descriptor",
            origin,
            format!("{shown:?} is not a file beside it"),
        ));
    }
    if request.files.is_empty() {
        return Ok(file);
    }
    let Some(found) = request.files.iter().find(|found| found.name == file.name) else {
        return Err(Rejection::invalid(
            "file-beside-descriptor",
            origin,
            format!("its file {shown:?} is missing"),
        ));
    };
    match file.difference(found.size_bytes, "") {
        None => Ok(TaskFile { size_bytes: found.size_bytes, ..file }),
        Some(detail) => Err(Rejection::precondition("file-as-exported", origin, detail).help(
            "copy it again; if you changed it on purpose, delete its line at the top of the .yaml file",
        )),
    }
}
