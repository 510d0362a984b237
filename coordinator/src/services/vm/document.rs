//! Checks of a VM's spec before the cluster decides: parsing of the spec's XML document, the caller's
//! permission for its content, and whether a host would accept the VM at all.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pvc_model::vm::{Mac, VmSpec};
use pvc_model::{Command, Name, Node, Rejection, RejectionKind, Role, Uid, Vm, World};
use pvc_proto::convert::FieldPath;
use pvc_proto::domain_xml::tree::{self, Element};
use pvc_proto::domain_xml::{self, XmlContext};
use pvc_proto::internal::v1::HostDumpVmRequest;
use pvc_proto::v1;
use tokio::time::timeout;
use tonic::{Code, Status};
use tonic_types::StatusExt;

use super::host::dump_by;
use crate::services::caller::Caller;
use crate::services::shared::Shared;
use crate::status;

/// How many hosts are asked whether they would accept a VM, and how long each may take. A host that does not
/// answer does not refuse.
const HOSTS_MAX: usize = 8;
const HOST_PATIENCE: Duration = Duration::from_secs(5);
/// The rules with which a host refuses a VM. Any other error says nothing about the VM.
const REFUSALS: [&str; 2] = ["hypervisor-takes-it", "vm-describable"];
/// Every host accepts this many vCPUs.
const USUAL_VCPUS_MAX: u32 = 255;

/// Parses the spec's XML document into the spec, and refuses content that the caller may not request. `old`
/// is the VM's current spec, whose content is not checked again. Returns the guest's UUID if the document has
/// one.
pub(in crate::services) fn read(
    world: &World,
    caller: &Caller,
    subject: &str,
    old: Option<&VmSpec>,
    spec: &mut v1::VmSpec,
) -> Result<Option<Uid>, Rejection> {
    let volume = |uid: Uid| {
        let found = world.volumes_with_uid(uid).next();
        found.map(|volume| volume.meta.name.clone())
    };
    let known = |text: &str| text.parse::<Name>().ok();
    let pools = world.nodes.values().flat_map(|node| node.status.facts.pool_directories.values());
    let pools: BTreeSet<&String> = pools.collect();
    let context = XmlContext {
        volume: &volume,
        is_volume: &|name| known(name).is_some_and(|name| world.volumes.contains_key(&name)),
        is_node: &|name| known(name).is_some_and(|name| world.nodes.contains_key(&name)),
        pools: pools.into_iter().cloned().collect(),
    };
    let mut uid = None;
    let mut needs_admin = Vec::new();
    if !spec.raw_xml.is_empty() && old.is_none_or(|old| old.raw_xml != spec.raw_xml) {
        let root = FieldPath::new(subject);
        let taken = domain_xml::take(&root.field("spec"), spec, &context)?;
        (uid, needs_admin) = (taken.uid, taken.needs_admin);
    }
    if let Some(boot) = &spec.boot {
        let had = old.and_then(|old| old.boot.as_ref());
        if had.is_none_or(|had| (&had.kernel, &had.initrd) != (&boot.kernel, &boot.initrd)) {
            needs_admin.extend(domain_xml::boot_needs_admin(boot, &context));
        }
    }
    if needs_admin.is_empty() || caller.role == Some(Role::Admin) {
        return Ok(uid);
    }
    let role = caller.role.map_or("none", Role::as_str);
    let detail = format!(
        "it uses resources of the host, which needs the role admin; {} has {role}: {}",
        caller.identity,
        needs_admin.join("; ")
    );
    let help = "remove them, or let an admin define the VM; the guide \"VMs from libvirt XML\" lists what operators may use";
    Err(Rejection::new(RejectionKind::Denied, "role-needed", subject, detail).help(help))
}

/// Gives the document of another VM the volumes of the copy, and an identity of its own.
pub(in crate::services) fn adapt_copy(
    shared: &Shared,
    at: &FieldPath<'_>,
    spec: &mut v1::VmSpec,
    copy: &v1::VmCopy,
) -> Result<(), Rejection> {
    let world = shared.core.world();
    domain_xml::adapt_copy(at, spec, copy, || {
        loop {
            let mac = Mac::from_random(shared.core.environment().seed()[0]);
            if world.mac_user(mac).is_none() {
                break mac;
            }
        }
    })
}

/// None: the device is no interface, or has no MAC address.
fn mac_of(device: &Element) -> Option<Mac> {
    device.find("mac").filter(|_| device.name() == "interface")?.attribute("address")?.parse().ok()
}

/// None: the device is no disk, or not a volume.
fn volume_of(device: &Element) -> Option<&str> {
    let is_volume = device.name() == "disk" && device.attribute("type") == Some("volume");
    device.find("source").filter(|_| is_volume)?.attribute("volume")
}

/// Refuses a spec that its XML contradicts: by other memory, or by a device that was removed. `vm` is the VM after the change.
pub(super) fn refuse_mismatch(now: &World, vm: &Vm) -> Result<(), Rejection> {
    let old = now.vm_by_uid(vm.uid());
    domain_xml::check_numa(&vm.subject(), old.map(|old| &old.spec), &vm.spec)?;
    let Some(old) = old else { return Ok(()) };
    let Ok(domain) = tree::parse(&vm.spec.raw_xml) else { return Ok(()) };
    let Some(devices) = domain.find("devices") else { return Ok(()) };
    refuse_left_drive(old, vm, devices)?;
    refuse_left_interface(old, vm, devices)
}

/// No host could start the VM.
fn refuse_left_drive(old: &Vm, vm: &Vm, devices: &Element) -> Result<(), Rejection> {
    let has = |spec: &VmSpec, volume: &str| spec.disks.iter().any(|disk| disk.volume.as_str() == volume);
    let mut volumes = devices.elements().filter_map(volume_of);
    let Some(volume) = volumes.find(|volume| has(&old.spec, volume) && !has(&vm.spec, volume)) else {
        return Ok(());
    };
    let detail = format!("volume {volume} is also in its own XML, so it could not start without it");
    let help = format!("remove it from both disks and raw_xml: pvc vm edit {}", vm.meta.name);
    Err(Rejection::precondition("disks-in-xml", vm.subject(), detail).help(help))
}

/// The guest would have the NIC again at its next start, without a spoof check.
fn refuse_left_interface(old: &Vm, vm: &Vm, devices: &Element) -> Result<(), Rejection> {
    let has = |spec: &VmSpec, mac: Mac| spec.nics.iter().any(|nic| nic.mac == Some(mac));
    let mut macs = devices.elements().filter_map(mac_of);
    let Some(mac) = macs.find(|mac| has(&old.spec, *mac) && !has(&vm.spec, *mac)) else { return Ok(()) };
    let detail =
        format!("NIC {mac} is also in its own XML, so the guest would have it again at its next start");
    let help = format!("remove it from both nics and raw_xml: pvc vm edit {}", vm.meta.name);
    Err(Rejection::precondition("nics-in-xml", vm.subject(), detail).help(help))
}

/// Gives the spec other NICs. The interfaces of its earlier ones leave the XML, where [`read`] would find them again.
pub(super) fn replace_nics(spec: &mut v1::VmSpec, nics: &[v1::Nic]) {
    let macs =
        |nics: &[v1::Nic]| -> BTreeSet<Mac> { nics.iter().filter_map(|nic| nic.mac.parse().ok()).collect() };
    let gone = &macs(&spec.nics) - &macs(nics);
    spec.nics = nics.to_vec();
    // `read` refuses a document that is not well-formed.
    if domain_xml::check_raw_xml(&spec.raw_xml).is_ok()
        && let Ok(mut domain) = tree::parse(&spec.raw_xml)
    {
        domain
            .find_or_add("devices")
            .drop_elements(|device| mac_of(device).is_some_and(|mac| gone.contains(&mac)));
        if let Ok(text) = tree::text_of(&domain) {
            spec.raw_xml = text;
        }
    }
}

/// Gives the disks of the XML other volumes. None: a CD drive is empty then, and another disk is removed.
pub(in crate::services) fn replace_volumes(spec: &mut v1::VmSpec, volumes: &BTreeMap<Name, Option<Name>>) {
    // `read` refuses a document that is not well-formed.
    if volumes.is_empty() || domain_xml::check_raw_xml(&spec.raw_xml).is_err() {
        return;
    }
    let Ok(mut domain) = tree::parse(&spec.raw_xml) else { return };
    let devices = domain.find_or_add("devices");
    for disk in devices.elements_mut().filter(|device| device.name() == "disk") {
        let old = disk.find("source").and_then(|source| source.attribute("volume")?.parse::<Name>().ok());
        match old.and_then(|old| volumes.get(&old)) {
            Some(Some(new)) => disk.replace(Element::new("source").with("volume", new.as_str())),
            Some(None) if disk.attribute("device") == Some("cdrom") => {
                disk.set("type", "file");
                disk.drop_elements(|part| part.name() == "source");
            }
            // libvirt refuses a disk without a source.
            Some(None) => *disk = Element::new(""),
            None => {}
        }
    }
    devices.drop_elements(|device| device.name().is_empty());
    if let Ok(text) = tree::text_of(&domain) {
        spec.raw_xml = text;
    }
}

/// Whether only a host can tell if it would accept the VM. Everything else is known to be accepted.
fn is_unusual(spec: &VmSpec) -> bool {
    !spec.raw_xml.is_empty() || !spec.cpu_model.is_empty() || spec.vcpus > USUAL_VCPUS_MAX
}

/// Whether the VM may be unusual before or after the command.
pub(in crate::services) fn may_be_unusual(world: &World, command: &Command) -> bool {
    match command {
        Command::CreateVm { spec, .. }
        | Command::RedefineVm { spec, .. }
        | Command::CreateVmWithUid { spec, .. } => is_unusual(spec),
        Command::UpdateVm { name, patch, .. } => {
            patch.edit.is_some()
                || patch.spec.as_ref().is_some_and(is_unusual)
                || world.vms.get(name).is_some_and(|vm| is_unusual(&vm.spec))
        }
        _ => false,
    }
}

/// Fails if the hosts that may run the VM refuse it. `then` is the world that includes the VM.
pub(in crate::services) async fn ask_hosts(shared: &Shared, then: &World, vm: &Vm) -> Result<(), Status> {
    let old = shared.core.world().vm_by_uid(vm.uid()).cloned();
    let unusual = is_unusual(&vm.spec) || old.as_ref().is_some_and(|old| is_unusual(&old.spec));
    if !unusual || old.is_some_and(|old| old.spec_generation == vm.spec_generation) {
        return Ok(());
    }
    let volumes = vm.spec.disks.iter().filter_map(|disk| then.volumes.get(&disk.volume));
    let request = HostDumpVmRequest {
        uid: vm.uid().to_string(),
        vm: Some(vm.into()),
        volumes: volumes.map(|volume| (&**volume).into()).collect(),
        check: true,
    };
    let mut refusals = Vec::new();
    for node in hosts(then, vm) {
        match timeout(HOST_PATIENCE, dump_by(shared, then, node, request.clone())).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(answer)) => refusals.extend(refusal(&answer).map(|why| (node, why))),
            Err(_) => {}
        }
    }
    let Some((node, why)) = refusals.first() else { return Ok(()) };
    let others = match refusals.len() {
        1 => String::new(),
        2 => ", and another host refuses it too".to_owned(),
        count => format!(", and {} other hosts refuse it too", count - 1),
    };
    let detail = format!("node {node}: {why}{others}");
    let help = "change the spec; a VM that only some nodes can run needs a node limit";
    Err(status::of(Code::InvalidArgument, "hypervisor-takes-it", &vm.subject(), &detail, help, None))
}

/// The hosts to ask. One host of each hypervisor version comes first, because their answers may differ.
fn hosts<'w>(world: &'w World, vm: &Vm) -> Vec<&'w Name> {
    let able = |node: &&Node| {
        let allowed = vm.spec.node_limit.is_empty() || vm.spec.node_limit.contains(&node.meta.name);
        allowed && node.is_reachable() && node.status.facts.problem.is_empty()
    };
    let mut versions = BTreeSet::new();
    let nodes = world.nodes.values().map(|node| &**node).filter(able);
    let (first, rest): (Vec<&Node>, Vec<&Node>) =
        nodes.partition(|node| versions.insert(&node.status.facts.hypervisor));
    first.into_iter().chain(rest).take(HOSTS_MAX).map(|node| &node.meta.name).collect()
}

/// Why the host refuses the VM. None if its answer says nothing about that.
fn refusal(answer: &Status) -> Option<String> {
    let details = answer.get_error_details();
    let info = details.error_info()?;
    let refused = REFUSALS.contains(&info.reason.as_str());
    refused.then(|| info.metadata.get("detail").cloned().unwrap_or_else(|| answer.message().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_xml_is_read_with_its_replaced_volumes() {
        let disk = |device: &str, volume: &str| {
            format!("<disk type='volume' device='{device}'><source volume='{volume}'/><readonly/></disk>")
        };
        let devices =
            [disk("disk", "root"), disk("cdrom", "a"), disk("cdrom", "b"), disk("disk", "c")].concat();
        let raw_xml = format!("<domain type='kvm'><os/><devices>{devices}</devices></domain>");
        let disks = ["root", "b"].map(|volume| v1::Disk { volume: volume.into(), ..v1::Disk::default() });
        let mut spec = v1::VmSpec { raw_xml, disks: disks.to_vec(), ..v1::VmSpec::default() };
        let name = |text: &str| text.parse::<Name>().unwrap();
        let volumes = BTreeMap::from([(name("a"), Some(name("b"))), (name("b"), None), (name("c"), None)]);
        replace_volumes(&mut spec, &volumes);

        let caller = Caller::new("admin/root".to_owned(), Some(Role::Admin));
        read(&World::default(), &caller, "vm/web", None, &mut spec).unwrap();
        assert_eq!(spec.disks, disks);
        let domain = tree::parse(&spec.raw_xml).unwrap();
        let drives = domain.find("devices").unwrap().elements();
        let types: Vec<_> = drives.filter_map(|drive| drive.attribute("type")).collect();
        assert_eq!(types, ["volume", "volume", "file"]);
        assert_eq!(spec.raw_xml.matches("<source").count(), 2);
    }
}
