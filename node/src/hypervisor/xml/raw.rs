//! Generates the domain XML from the user's own XML. Everything is kept except what PVC must control: name, UUID,
//! machine type, memory, vCPUs, what happens when the guest ends, PVC's metadata, the disks that refer to volumes
//! (`<disk type='volume'><source volume='NAME'/>`), the NICs of the spec, the storage of the firmware (see `firmware`),
//! and the first serial port with its console.

use pvc_model::vm::{DiskBus, DiskCache};

use super::nic::{has_mac, interface};
use super::tree::{self, Element};
use super::{RenderError, domain_type, drives, firmware, machine, pci, typed};
use crate::hypervisor::{GuestNic, GuestSpec, VirtType};

/// How the namespaces of the stamp and of all marks begin.
const OUR_NAMESPACES: &str = "urn:parallelvirtualcluster:";

pub(super) fn render(guest: &GuestSpec) -> Result<String, RenderError> {
    pvc_proto::domain_xml::check_raw_xml(&guest.spec.raw_xml)?;
    let mut domain = tree::parse(&guest.spec.raw_xml).map_err(|e| std::io::Error::other(e.to_string()))?;
    let spec = &guest.spec;
    let text = |name: &str, text: &str| Element::new(name).text(text);
    domain.replace(text("name", guest.name.as_str()));
    domain.replace(text("uuid", &guest.uid.to_string()));
    domain.replace(text("memory", &spec.memory_mib.to_string()).with("unit", "MiB"));
    domain.replace(text("currentMemory", &spec.memory_mib.to_string()).with("unit", "MiB"));
    domain.replace(text("vcpu", &spec.vcpus.to_string()));
    settle_cpus(&mut domain, spec.vcpus);
    settle_uuid(&mut domain, &guest.uid.to_string());
    settle_machine(&mut domain, guest);
    domain.replace(text("on_poweroff", "destroy"));
    domain.replace(text("on_reboot", "restart"));
    domain.replace(text("on_crash", "destroy"));
    settle_metadata(&mut domain, typed::stamp(guest.stamp));
    let devices = domain.find_or_add("devices");
    disks(guest, devices)?;
    let said: Vec<Element> = devices.elements().filter(|e| e.name() == "interface").cloned().collect();
    devices.drop_elements(|e| guest.nics.iter().any(|nic| has_mac(e, nic.port.mac)));
    for nic in &guest.nics {
        let said = said.iter().find(|e| has_mac(e, nic.port.mac));
        *devices = devices.clone().child(nic_as_said(nic, said));
    }
    // libvirt 9.0 chooses this driver only at a real start, so its check of the XML would refuse the device.
    let is_pci = |e: &&mut Element| {
        matches!((e.name(), e.attribute("type")), ("hostdev", Some("pci")) | ("interface", Some("hostdev")))
    };
    for driver in devices.elements_mut().filter(is_pci).map(|device| device.find_or_add("driver")) {
        if driver.attribute("name").is_none() {
            driver.set("name", "vfio");
        }
    }
    devices.drop_elements(|e| e.name() == "console");
    devices.replace(typed::serial(guest));
    *devices = devices.clone().child(typed::console());
    firmware::own(&mut domain, guest);
    pci::pin_others(&mut domain, &guest.spec);
    machine::set_generation_id(&mut domain, guest);
    Ok(tree::text_of(&domain)?)
}

/// Makes the stamp the only element in PVC's namespaces. libvirt keeps the first element of each namespace, whatever its
/// prefix is, and a guest without a stamp is neither reported nor fenced.
fn settle_metadata(domain: &mut Element, stamp: Element) {
    forget_our_prefixes(domain);
    let metadata = domain.find_or_add("metadata");
    forget_our_prefixes(metadata);
    // libvirt would overlook the whole element.
    metadata.drop_attribute("xmlns");
    metadata.drop_elements(|e| e.name() == stamp.name() || e.attributes().any(declares_ours));
    *metadata = metadata.clone().child(stamp);
}

/// libvirt leaves out the metadata that has such a prefix.
fn forget_our_prefixes(element: &mut Element) {
    let ours = element.attributes().filter(|attribute| declares_ours(*attribute));
    let keys: Vec<String> = ours.map(|(key, _)| key.to_owned()).collect();
    for key in keys {
        element.drop_attribute(&key);
    }
}

fn declares_ours((key, value): (&str, &str)) -> bool {
    key.starts_with("xmlns") && value.starts_with(OUR_NAMESPACES)
}

/// Generates a NIC of the spec. If the user's XML has the same NIC, its PCI address and boot order are kept, so that
/// the guest finds it at the same place.
fn nic_as_said(nic: &GuestNic, said: Option<&Element>) -> Element {
    let same_model = |said: &&Element| {
        said.find("model").is_some_and(|model| model.attribute("type") == Some(nic.model.as_str()))
    };
    let mut element = interface(nic);
    for kept in said.into_iter().flat_map(Element::elements) {
        let keeps = match kept.name() {
            "address" => nic.pci_address.is_none(),
            "boot" | "acpi" => true,
            "driver" => said.as_ref().is_some_and(same_model),
            _ => false,
        };
        if keeps {
            element = element.child(kept.clone());
        }
    }
    element
}

/// Adapts the CPU topology and the list of vCPUs. libvirt refuses them if they don't match the number of vCPUs, which
/// may have changed.
fn settle_cpus(domain: &mut Element, vcpus: u32) {
    domain.drop_elements(|e| e.name() == "vcpus" && e.elements().count() != vcpus as usize);
    let Some(cpu) = domain.elements_mut().find(|e| e.name() == "cpu") else { return };
    let Some(topology) = cpu.elements_mut().find(|e| e.name() == "topology") else { return };
    let count = |part: &str| topology.attribute(part).and_then(|text| text.parse::<u32>().ok()).unwrap_or(1);
    let parts = ["dies", "clusters", "cores", "threads"];
    let of_socket = parts.iter().fold(1_u32, |product, part| product.saturating_mul(count(part))).max(1);
    if vcpus.is_multiple_of(of_socket) {
        topology.set("sockets", (vcpus / of_socket).to_string());
    } else {
        cpu.drop_elements(|e| e.name() == "topology");
    }
}

/// Sets the UUID in the SMBIOS data to the domain's. libvirt refuses the domain if they differ.
fn settle_uuid(domain: &mut Element, uuid: &str) {
    for sysinfo in domain.elements_mut().filter(|e| e.name() == "sysinfo") {
        let system = sysinfo.elements_mut().filter(|e| e.name() == "system");
        let entries = system.flat_map(Element::elements_mut);
        for entry in entries.filter(|e| e.name() == "entry" && e.attribute("name") == Some("uuid")) {
            entry.children.clear();
            *entry = entry.clone().text(uuid);
        }
    }
}

/// Sets the VM's machine type. Removes KVM if the hosts' administrator has chosen emulation.
fn settle_machine(domain: &mut Element, guest: &GuestSpec) {
    if guest.virt_type == VirtType::Qemu && domain.attribute("type") == Some("kvm") {
        domain.set("type", domain_type(guest.virt_type));
        let copies_host = |cpu: &Element| cpu.attribute("mode").is_some_and(|mode| mode.starts_with("host-"));
        if domain.find("cpu").is_some_and(copies_host) {
            domain.replace(machine::cpu(guest));
        }
    }
    if guest.machine_type.is_empty() {
        return;
    }
    let os = domain.elements_mut().find(|e| e.name() == "os");
    if let Some(kind) = os.and_then(|os| os.elements_mut().find(|e| e.name() == "type")) {
        kind.set("machine", guest.machine_type.as_str());
    }
}

fn disks(guest: &GuestSpec, devices: &mut Element) -> Result<(), RenderError> {
    let mut named = Vec::new();
    for disk in devices.elements_mut().filter(|e| e.name() == "disk" && e.attribute("type") == Some("volume"))
    {
        let volume = disk.find("source").and_then(|s| s.attribute("volume")).unwrap_or("").to_owned();
        let resolved = guest.disks.iter().find(|d| d.volume == *volume.as_str());
        let resolved = resolved.ok_or(RenderError::UnknownVolume { volume })?;
        if resolved.cache == Some(DiskCache::Direct) && !resolved.read_only && !resolved.cdrom {
            let driver = disk.find_or_add("driver");
            if !matches!(driver.attribute("cache"), Some("none" | "directsync" | "writethrough")) {
                driver.drop_attribute("cache");
            }
        }
        typed::locate_resolved(disk, resolved);
        // The cluster shares a volume between VMs because their specs say this.
        if resolved.read_only || resolved.cdrom {
            disk.find_or_add("readonly");
        }
        if disk.find("target").is_some_and(|target| target.attribute("bus") == Some("virtio")) {
            pci::pin(disk, resolved.pci_address);
        }
        named.push(resolved.volume.clone());
    }
    let target = |e: &Element| Some(e.find("target")?.attribute("dev")?.to_owned());
    let taken: Vec<String> = devices.elements().filter_map(target).collect();
    let is_controller = |e: &Element| e.name() == "controller" && e.attribute("type") == Some("scsi");
    let is_on_scsi =
        |e: &Element| e.find("target").is_some_and(|target| target.attribute("bus") == Some("scsi"));
    // libvirt would add an LSI controller, for which few guests have a driver. The XML's own disks may depend on that one.
    let adds_first = !devices.elements().any(is_on_scsi)
        && guest.disks.iter().any(|disk| disk.bus == DiskBus::Scsi && !named.contains(&disk.volume));
    if (adds_first || guest.seed.is_some()) && !devices.elements().any(is_controller) {
        *devices = devices.clone().child(drives::scsi_controller(0, false));
    }
    let mut names = typed::TargetNames::default();
    for resolved in guest.disks.iter().filter(|d| !named.contains(&d.volume)) {
        let target = names.next(resolved.bus, |name| taken.iter().any(|t| t == name));
        *devices = devices.clone().child(typed::disk(resolved, &target, false));
    }
    if let Some(seed) = &guest.seed {
        let target = names.next(DiskBus::Scsi, |name| taken.iter().any(|t| t == name));
        *devices = devices.clone().child(typed::seed(seed, DiskBus::Scsi, &target));
    }
    Ok(())
}
