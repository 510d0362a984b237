//! What a guest recognises its machine by: serial numbers, PCI and drive addresses, SMBIOS values and the generation ID.
//!
//! What must never happen here: a request that does not mention one of them changes it.

use std::collections::BTreeMap;

use crate::boot::BootKind;
use crate::command::draft::Draft;
use crate::feature;
use crate::machine::Wanted;
use crate::nic::NicModel;
use crate::pci::{self, PciAddress};
use crate::rejection::Rejection;
use crate::vm::{Machine, SERIAL_CHARS_MAX, Vm, VmSpec};
use crate::world::World;

/// Gives a changed spec what the old one has and the request has left out.
pub(in crate::command) fn carry_over(old: &VmSpec, new: &mut VmSpec) {
    new.generation_id = new.generation_id.or(old.generation_id);
    if new.hardware_version == 0 {
        new.hardware_version = old.hardware_version;
    }
    if new.smbios.is_none() && new.raw_xml.is_empty() {
        new.smbios.clone_from(&old.smbios);
    }
    new.smbios.take_if(|smbios| smbios.values().next().is_none());
    let is_same_bus = Wanted::of(old).family() == Wanted::of(new).family() && old.raw_xml == new.raw_xml;
    // Forget the addresses that are unchanged, to see which ones the request gives.
    let mut kept = Vec::new();
    for (index, nic) in new.nics.iter_mut().enumerate() {
        let Some(was) = old.nics.iter().find(|was| was.mac.is_some() && was.mac == nic.mac) else { continue };
        nic.pci_address.take_if(|address| Some(*address) == was.pci_address);
        let fits = |address: &PciAddress| address.problem(old, nic.is_express()).is_none();
        kept.extend(was.pci_address.filter(fits).map(|address| (Device::Nic(index), address)));
    }
    for (index, disk) in new.disks.iter_mut().enumerate() {
        let Some(was) = old.disks.iter().find(|was| was.volume == disk.volume) else { continue };
        if disk.serial.is_empty() || disk.serial == was.serial_number() {
            disk.serial.clone_from(&was.serial);
        }
        disk.drive_address.take_if(|address| Some(*address) == was.drive_address);
        if disk.real_bus() == was.real_bus() && new.raw_xml.is_empty() {
            disk.drive_address = disk.drive_address.or(was.drive_address);
        }
        disk.pci_address.take_if(|address| Some(*address) == was.pci_address);
        let address = was.pci_address.filter(|_| disk.is_pci_device());
        kept.extend(address.map(|address| (Device::Disk(index), address)));
    }
    new.pci_addresses.retain(|key, address| old.pci_addresses.get(key) != Some(address));
    if !is_same_bus {
        return;
    }
    for (device, address) in kept {
        match device {
            Device::Nic(index) => new.nics[index].pci_address.get_or_insert(address),
            Device::Disk(index) => new.disks[index].pci_address.get_or_insert(address),
        };
    }
    // A device of the machine gives way to a NIC or a disk that is to have its address.
    for (key, address) in &old.pci_addresses {
        if !pci::of_nics_and_disks(new).any(|(_, taken)| taken == *address) {
            new.pci_addresses.entry(key.clone()).or_insert(*address);
        }
    }
}

/// A position in the spec.
enum Device {
    Nic(usize),
    Disk(usize),
}

/// Whether a running guest would see another machine.
pub(in crate::command) fn needs_restart(old: &VmSpec, new: &VmSpec) -> bool {
    let before: BTreeMap<_, _> = old.nics.iter().map(|nic| (nic.mac, nic.pci_address)).collect();
    old.generation_id != new.generation_id
        || old.smbios != new.smbios
        || old.pci_addresses != new.pci_addresses
        || new.nics.iter().any(|nic| before.get(&nic.mac).is_some_and(|was| *was != nic.pci_address))
}

/// Gives new disks a serial number, a new VM a generation ID, and new devices a slot behind a DMI bridge. `old`: the spec before the change.
pub(in crate::command) fn complete(draft: &mut Draft<'_>, old: Option<&VmSpec>, spec: &mut VmSpec) {
    if draft.world.level() < feature::VM_IDENTITY {
        return;
    }
    if old.is_none() && (spec.raw_xml.is_empty() || spec.raw_xml.contains("<genid")) {
        spec.generation_id.get_or_insert_with(|| draft.context.draw_uid());
    }
    spec.smbios.take_if(|smbios| smbios.values().next().is_none());
    let free = pci::free_behind_dmi(spec);
    let disks = spec.disks.iter_mut().filter(|disk| disk.is_pci_device()).map(|disk| &mut disk.pci_address);
    let addresses = spec.nics.iter_mut().map(|nic| &mut nic.pci_address).chain(disks);
    for (address, slot) in addresses.filter(|address| address.is_none()).zip(free) {
        *address = Some(slot);
    }
    let is_old = |volume: &_| old.is_some_and(|old| old.disks.iter().any(|disk| disk.volume == *volume));
    for index in 0..spec.disks.len() {
        let disk = &spec.disks[index];
        if disk.cdrom || !disk.serial.is_empty() || is_old(&disk.volume) || !spec.raw_xml.is_empty() {
            continue;
        }
        let is_free = |serial: &String| {
            let numbered =
                spec.disks.iter().filter(|other| !other.serial.is_empty() || is_old(&other.volume));
            numbered.filter(|other| !other.cdrom).all(|other| other.serial_number() != *serial)
        };
        let plain = disk.serial_number();
        let numbered = (2_u32..).map(|number| {
            let end = format!("-{number}");
            format!("{}{end}", &plain[..plain.len().min(SERIAL_CHARS_MAX - end.len())])
        });
        spec.disks[index].serial =
            [plain.clone()].into_iter().chain(numbered).find(is_free).unwrap_or_default();
    }
}

/// `old`: the spec before the change.
pub(in crate::command) fn check(world: &World, old: Option<&VmSpec>, vm: &Vm) -> Result<(), Rejection> {
    let spec = &vm.spec;
    let refuse = |rule, detail: String| Err(Rejection::invalid(rule, vm.subject(), detail));
    let mut addresses = BTreeMap::new();
    for (device, address) in pci::of_nics_and_disks(spec).chain(spec.pci_addresses.clone()) {
        if let Some(other) = addresses.insert(address, device.clone()) {
            return refuse(
                "pci-address-once",
                format!("{other} and {device} have the PCI address {address}"),
            );
        }
    }
    let is_used = !addresses.is_empty()
        || spec.generation_id.is_some()
        || spec.cloud_init.as_ref().is_some_and(|cloud_init| !cloud_init.instance_id.is_empty())
        || spec.disks.iter().any(|disk| !disk.serial.is_empty())
        || spec.nics.iter().any(|nic| matches!(nic.model, NicModel::E1000 | NicModel::Vmxnet3));
    if is_used {
        let what = "a PCI address, a serial number, a generation or instance ID, or a NIC of the model e1000 or vmxnet3";
        feature::refuse_below(world, feature::VM_IDENTITY, &vm.subject(), what)?;
    }
    for (address, device) in &addresses {
        let express = spec.nics.iter().all(|nic| nic.pci_address != Some(*address) || nic.is_express());
        let shares_port =
            address.is_behind_bridge() && addresses.contains_key(&PciAddress { slot: 0, ..*address });
        let problem = shares_port.then_some("is on the bus of a PCIe port, which has only slot 00");
        if let Some(problem) = address.problem(spec, express).or(problem) {
            return refuse("pci-address", format!("the PCI address {address} of {device} {problem}"));
        }
    }
    for disk in &spec.disks {
        let name = &disk.volume;
        if disk.pci_address.is_some() && !disk.is_pci_device() {
            return refuse("pci-address", format!("{name} is not a virtio disk, so it has no PCI address"));
        }
        // Older releases gave equal numbers to disks with long names.
        let is_new = old
            .is_none_or(|old| !old.disks.iter().any(|was| was.volume == *name && was.serial == disk.serial));
        let mut others = spec.disks.iter().filter(|other| other.volume != *name && !other.cdrom);
        if let Some(other) =
            others.find(|other| is_new && !disk.serial.is_empty() && other.serial_number() == disk.serial)
        {
            let detail = format!("{name} and {} have the serial number {}", other.volume, disk.serial);
            return refuse("serial-once", detail);
        }
    }
    check_layout(world, old, vm)
}

fn check_layout(world: &World, old: Option<&VmSpec>, vm: &Vm) -> Result<(), Rejection> {
    let spec = &vm.spec;
    let refuse = |rule, detail: String| Err(Rejection::invalid(rule, vm.subject(), detail));
    let has_details = spec.smbios.is_some()
        || pci::has_dmi_bridge(spec)
        || spec.disks.iter().any(|disk| disk.drive_address.is_some());
    if has_details || spec.boots_by_device() {
        let what = "a drive address, a boot order by device, an SMBIOS value or a DMI bridge";
        feature::refuse_below(world, feature::GUEST_LAYOUT, &vm.subject(), what)?;
    }
    if has_details && !spec.raw_xml.is_empty() {
        let detail = "with spec.raw_xml, set these in the XML: smbios, drive addresses, dmi-bridge";
        return refuse("document-says-it", detail.to_owned());
    }
    if let Some(address) = spec.pci_addresses.get(pci::DMI_BRIDGE)
        && (*address != pci::DMI_BRIDGE_ADDRESS || spec.machine != Machine::Q35)
    {
        return refuse("pci-address", format!("a dmi-bridge is at {} of q35", pci::DMI_BRIDGE_ADDRESS));
    }
    for (index, disk) in spec.disks.iter().enumerate() {
        let Some(drive) = disk.drive() else { continue };
        let name = &disk.volume;
        if let Some(problem) = drive.address.problem(drive.bus) {
            return refuse(
                "drive-address",
                format!("the drive address {} of {name} {problem}", drive.address),
            );
        }
        if let Some(other) = spec.disks[..index].iter().find(|other| other.drive() == Some(drive)) {
            let detail = format!("{} and {name} have the drive address {}", other.volume, drive.address);
            return refuse("drive-address-once", detail);
        }
    }
    let disks = spec.disks_without_cds().count();
    let is_new =
        old.is_none_or(|old| old.boot_order != spec.boot_order || old.disks_without_cds().count() > disks);
    let mut booted = spec.boot_order.iter().filter(|_| is_new);
    match booted.find(|device| device.kind == BootKind::Disk && device.index >= disks.max(1)) {
        Some(device) => refuse("boot-device-exists", format!("spec.boot_order: it has no {device}")),
        None => Ok(()),
    }
}

/// Call this before the volumes of a copy get their names: its guest must find its disks as the original does.
pub fn prepare_copy(spec: &mut VmSpec) {
    let mut serials = std::collections::BTreeSet::new();
    for disk in spec.disks.iter_mut().filter(|disk| !disk.cdrom) {
        disk.serial =
            Some(disk.serial_number()).filter(|serial| serials.insert(serial.clone())).unwrap_or_default();
    }
    spec.generation_id = None;
    spec.cloud_init.iter_mut().for_each(|cloud_init| cloud_init.instance_id.clear());
}
