//! `ImportVm`: turns a descriptor into the plan of an import. `foreign` has those of other hypervisors.

use std::collections::BTreeMap;

use pvc_import::{FILES_MAX, Images, Report};
use pvc_model::command::{ImportPlan, ImportRun, disk_file, name_of_copy, prepare_copy};
use pvc_model::network::Vni;
use pvc_model::task::TaskFile;
use pvc_model::vm::{Mac, VmSpec};
use pvc_model::volume::Import;
use pvc_model::written::{self, clip};
use pvc_model::{Command, Name, Rejection, World};
use pvc_proto::convert::{FieldPath, vm_spec};
use pvc_proto::{domain_xml, v1};

use super::descriptor::{Descriptor, SavedNetwork};
use super::{FIRMWARE_KINDS, foreign};
use crate::services::caller::Caller;
use crate::services::shared::Shared;
use crate::services::vm::{document, numbered};

const TEXT_BYTES_MAX: usize = 1 << 20;
const FILE_NAME_CHARS_MAX: usize = 255;

/// A VM as its descriptor has it.
struct Saved {
    name: Name,
    descriptor: Descriptor,
    /// Each with the index of its disk. None: it has firmware state.
    files: Vec<(TaskFile, Option<(usize, Import)>)>,
}

/// An import, and what users learn about it beforehand.
pub(super) struct Planned {
    pub import: ImportPlan,
    pub files: Vec<v1::ImportFile>,
    pub report: Report,
}

impl Planned {
    pub fn command(&self) -> Result<Command, Rejection> {
        match self.report.obstacles.first() {
            Some(obstacle) => Err(obstacle.clone()),
            None => Ok(Command::ImportVm(Box::new(self.import.clone()))),
        }
    }

    /// Without `files`, a plan checks a foreign descriptor alone. That is not enough for an import.
    pub fn require_listed(&self, request: &v1::ImportVmRequest) -> Result<(), Rejection> {
        match self.files.first().filter(|_| request.files.is_empty() && !is_export(request)) {
            Some(file) => Err(FieldPath::new("request")
                .field("files")
                .refuse("file-beside-descriptor", format!("{} is missing", file.name))),
            None => Ok(()),
        }
    }

    pub fn into_view(self, world: &World) -> v1::VmImportPlan {
        let obstacles = self.report.obstacle_sentences();
        let Report { settings, advice, .. } = self.report;
        v1::VmImportPlan {
            name: self.import.name.to_string(),
            settings,
            obstacles,
            advice,
            files: self.files,
            by_blocks: self.import.run == ImportRun::Ahead || world.copied_ahead(&self.import.name).is_some(),
            spec: Some((&self.import.spec).into()),
        }
    }
}

fn is_export(request: &v1::ImportVmRequest) -> bool {
    pvc_import::ending(&request.descriptor_name) == "yaml"
}

pub(super) fn plan(
    shared: &Shared,
    world: &World,
    caller: &Caller,
    request: &v1::ImportVmRequest,
    images: &Images,
) -> Result<Planned, Rejection> {
    if !is_export(request) {
        return foreign::plan(world, request, images);
    }
    let mut report = Report::default();
    report.kept("settings", "as they were exported");
    let import = plan_of_export(shared, world, caller, request, &mut report)?;
    let whole = |(file, _): &(TaskFile, _)| {
        let part =
            v1::FilePart { file: file.name.clone(), size_bytes: file.size_bytes, ..v1::FilePart::default() };
        v1::ImportFile { name: file.name.clone(), parts: vec![part] }
    };
    if request.descriptor_name.rsplit_once('.').is_some_and(|(stem, _)| stem != import.name.as_str()) {
        report.changed("identity", "a copy has new volume names, MAC addresses and UUID");
    }
    if let Some(other) = import.uid.and_then(|uid| world.vm_by_uid(uid))
        && other.meta.name != import.name
    {
        report.changed("UUID", format_args!("a new one, because {} has {}", other.subject(), other.uid()));
    }
    if !request.nics.is_empty() {
        report.changed("NICs", "those of the request");
    }
    Ok(Planned { files: import.files.iter().map(whole).collect(), import, report })
}

fn plan_of_export(
    shared: &Shared,
    world: &World,
    caller: &Caller,
    request: &v1::ImportVmRequest,
    report: &mut Report,
) -> Result<ImportPlan, Rejection> {
    let origin = clip(&request.descriptor_name, FILE_NAME_CHARS_MAX).into_owned();
    let at = FieldPath::new(&origin);
    at.field("files").at_most(request.files.len(), FILES_MAX, "files")?;
    if !(request.networks.is_empty()
        && request.pools.is_empty()
        && request.vm.is_empty()
        && request.size.is_empty())
    {
        let detail = "an export has no VMs or sizes to choose from, and no networks or pools to map";
        return Err(Rejection::invalid("choice-exists", &origin, detail)
            .help("--nic and --pool POOL replace its own"));
    }
    if request.ahead || !request.images.is_empty() || !request.buses.is_empty() || request.bus != 0 {
        let detail = "an export keeps its disks and their buses, and is not copied ahead";
        return Err(Rejection::invalid("choice-exists", &origin, detail));
    }
    let saved = of_export(&origin, request)?;
    let Saved {
        name: old_name,
        descriptor: Descriptor { mut spec, mut uid, machine_type, networks, seed_nics, .. },
        files,
    } = saved;
    let name = at.field("name").optional_name(&request.name)?.unwrap_or_else(|| old_name.clone());
    let subject = format!("vm/{name}");
    let root = FieldPath::new(&subject);
    let at = root.field("spec");
    if name != old_name {
        uid = None;
        spec.cloud_init.iter_mut().for_each(|cloud_init| cloud_init.instance_id.clear());
        let copy = rename(&at, &mut spec, &old_name, &name)?;
        if !spec.raw_xml.is_empty() {
            document::adapt_copy(shared, &at, &mut spec, &copy)?;
        }
    }
    if !request.nics.is_empty() {
        let saved_nics = spec.nics.clone();
        document::replace_nics(&mut spec, &request.nics);
        keep_adapters(world, &name, &mut spec.nics, saved_nics);
    }
    // Its guest is back at an earlier time.
    spec.generation_id.clear();
    root.field("pool").optional_name(&request.pool)?;
    spec.disks.iter_mut().for_each(|disk| disk.pool.clone_from(&request.pool));
    numbered(world, spec.nics.iter_mut().map(|nic| &mut nic.network))?;
    let volume = |index: usize| at.item("disks", index).name(&spec.disks[index].volume);
    let with_volume = |(file, disk): (TaskFile, Option<(usize, Import)>)| {
        Ok((file, disk.map(|(index, import)| Ok::<_, Rejection>((volume(index)?, import))).transpose()?))
    };
    let files = files.into_iter().map(with_volume).collect::<Result<_, Rejection>>()?;
    let own_uid = document::read(world, caller, &subject, None, &mut spec)?;
    let mut spec = vm_spec(&at, &spec)?;
    if request.nics.is_empty() {
        check_networks(world, &mut spec, &networks, report);
    }
    domain_xml::check_numa(&subject, None, &spec)
        .map_err(|refusal| refusal.help("make `memory` and the cells agree in the .yaml file"))?;
    Ok(ImportPlan {
        spec,
        name,
        uid: uid.or(own_uid),
        machine_type,
        seed_nics,
        files,
        images: Vec::new(),
        run: ImportRun::Once,
    })
}

/// A NIC's link is down if its number is another network here. Exports of earlier releases have only the numbers.
fn check_networks(
    world: &World,
    spec: &mut VmSpec,
    saved: &BTreeMap<Vni, SavedNetwork>,
    report: &mut Report,
) {
    for (index, nic) in spec.nics.iter_mut().enumerate() {
        let Some(here) = nic.attachment.network().and_then(|vni| world.networks.get(&vni.name())) else {
            continue;
        };
        let name = format!("NIC {}", index + 1);
        match saved.get(&here.vni).filter(|saved| !saved.is(here)) {
            None => report.kept(&name, format_args!("in {}", here.called())),
            Some(saved) => {
                let detail = format!(
                    "its link is down: it was in {}, but gets {}; --nic chooses another",
                    saved.summary,
                    here.called()
                );
                report.warn(&name, detail);
                nic.link_up = false;
                nic.addresses.clear();
            }
        }
    }
}

/// Gives the NICs without a MAC address what the guest recognises the saved ones by, in their order. Otherwise it would not
/// configure them: cloud-init finds a NIC by its MAC address, and Windows by its model and slot.
fn keep_adapters(world: &World, vm: &Name, nics: &mut [v1::Nic], saved: Vec<v1::Nic>) {
    let given: Vec<Mac> = nics.iter().filter_map(|nic| nic.mac.parse().ok()).collect();
    let mut left =
        saved.into_iter().filter(|old| !old.mac.parse::<Mac>().is_ok_and(|mac| given.contains(&mac)));
    for nic in nics.iter_mut().filter(|nic| nic.mac.is_empty()) {
        let Some(old) = left.next() else { return };
        // An interrupted import of this VM has the address already.
        if old.mac.parse::<Mac>().is_ok_and(|mac| world.mac_user(mac).is_none_or(|user| user == vm)) {
            nic.mac = old.mac;
        }
        if nic.model.is_empty() {
            nic.model.clone_from(&old.model);
        }
        if nic.pci_address.is_empty() && nic.model == old.model {
            nic.pci_address = old.pci_address;
        }
    }
}

/// Makes the spec that of a copy. Its disks keep the serial numbers that their volumes' names gave them.
pub(in crate::services) fn rename(
    at: &FieldPath<'_>,
    spec: &mut v1::VmSpec,
    old: &Name,
    new: &Name,
) -> Result<v1::VmCopy, Rejection> {
    let mut parsed = vm_spec(at, spec)?;
    prepare_copy(&mut parsed);
    *spec = (&parsed).into();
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

fn of_export(origin: &str, request: &v1::ImportVmRequest) -> Result<Saved, Rejection> {
    let (at, stem) = (FieldPath::new(origin), origin.rsplit_once('.').unwrap_or_default().0);
    let content = request.contents.iter().find(|file| file.name == request.descriptor_name);
    let bytes = content.map_or(request.descriptor_content.as_bytes(), |file| &file.data);
    at.field("descriptor_content").at_most(bytes.len(), TEXT_BYTES_MAX, "bytes")?;
    let text = written::text(bytes)
        .map_err(|error| Rejection::invalid("spec-must-fit", origin, error.to_string()))?;
    let descriptor = Descriptor::read(&text)
        .map_err(|wrong| Rejection::invalid("spec-must-fit", origin, wrong.to_string()).help(wrong.help))?;
    let name = at.field("descriptor_name").name(stem)?;
    let described = |name: &str| descriptor.files.iter().find(|file| file.name == name).cloned();
    let mut files = Vec::new();
    for (index, disk) in descriptor.spec.disks.iter().enumerate().filter(|(_, disk)| !disk.cdrom) {
        let name = disk_file(&at.item("disks", index).field("volume").name(&disk.volume)?);
        let file = described(&name).unwrap_or(TaskFile { name, ..TaskFile::default() });
        let import = Import { raw: true, ..Import::default() };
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
