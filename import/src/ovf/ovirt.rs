//! The dialect of oVirt and Red Hat Virtualization, which `virt-v2v` writes too. Their numbers are those of virt-v2v's create_ovf.ml.

use pvc_model::Rejection;
use pvc_proto::v1::{DiskBus, Firmware};

use super::items::Item;
use crate::machine::{Machine, Topology};
use crate::unreadable;
use crate::xml::{Element, attribute, value};

/// Returns false if the VM has no `BiosType`.
pub fn read_firmware(machine: &mut Machine, system: &Element) -> Result<bool, Rejection> {
    match value(system, "BiosType").as_str() {
        "" => return Ok(false),
        "0" => machine.set_machine("pc", Firmware::Bios),
        "1" => machine.set_machine("q35", Firmware::Bios),
        "2" => machine.set_machine("q35", Firmware::Uefi),
        "3" => machine.set_machine("q35", Firmware::SecureBoot),
        other => {
            return Err(unreadable(format!("oVirt's BiosType {other:?} is not known")).help(
                "write 0 for i440fx with BIOS, 1 for q35 with BIOS, 2 for UEFI, or 3 for Secure Boot",
            ));
        }
    }
    Ok(true)
}

pub fn topology(processor: &Item) -> Option<Topology> {
    let cores = processor.value("cpu_per_socket").parse().ok()?;
    Some(Topology { cores, threads: processor.value("threads_per_cpu").parse().unwrap_or(1) })
}

/// The subtype of other dialects is a name, and stays.
pub fn nic_model(subtype: &str) -> &str {
    match subtype {
        "1" => "rtl8139",
        "2" => "e1000",
        "3" => "virtio",
        name => name,
    }
}

/// None: it is of another dialect, or on a bus that PVC does not offer.
pub fn bus(disk: &Element) -> Option<DiskBus> {
    match attribute(disk, "disk-interface").to_lowercase().as_str() {
        "virtio" => Some(DiskBus::Virtio),
        "virtio_scsi" => Some(DiskBus::Scsi),
        "sata" => Some(DiskBus::Sata),
        _ => None,
    }
}
