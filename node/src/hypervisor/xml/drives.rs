//! Drive addresses in libvirt's XML, and the SCSI and SATA controllers that they need.

use pvc_model::drive::{Drive, DriveAddress};
use pvc_model::vm::{DiskBus, Machine};

use super::tree::Element;

/// None: it is no SCSI or SATA disk, or has an address that a spec can't have.
pub(super) fn drive_of(disk: &Element) -> Option<Drive> {
    let bus = match disk.find("target")?.attribute("bus")? {
        "scsi" => DiskBus::Scsi,
        "sata" => DiskBus::Sata,
        _ => return None,
    };
    let address = disk.find("address").filter(|address| address.attribute("type") == Some("drive"))?;
    let is_plain =
        ["bus", "target"].iter().all(|key| address.attribute(key).is_none_or(|number| number == "0"));
    let text = format!("{}:{}", address.attribute("controller")?, address.attribute("unit")?);
    Some(Drive { bus, address: text.parse().ok().filter(|_| is_plain)? })
}

/// Hands out addresses to the disks that have none.
pub(super) struct Drives {
    taken: Vec<Drive>,
}

impl Drives {
    pub fn new(taken: impl Iterator<Item = Drive>) -> Self {
        Drives { taken: taken.collect() }
    }

    /// `index`: of the disk's name, 0 for `sda`.
    pub fn place(&mut self, disk: &mut Element, bus: DiskBus, stored: Option<DriveAddress>, index: usize) {
        if bus == DiskBus::Virtio {
            return;
        }
        let address = stored.unwrap_or_else(|| DriveAddress::choose(bus, index, &self.taken));
        self.taken.push(Drive { bus, address });
        let element =
            Element::new("address").with("type", "drive").with("controller", address.controller.to_string());
        disk.replace(element.with("bus", "0").with("target", "0").with("unit", address.unit.to_string()));
    }

    /// libvirt wants all controllers up to the last one in use. It would add the missing ones itself; for SCSI as LSI controllers, for
    /// which Windows has no driver.
    pub fn controllers(&self, bus: DiskBus) -> usize {
        let on_bus = self.taken.iter().filter(|drive| drive.bus == bus);
        on_bus.map(|drive| usize::from(drive.address.controller) + 1).max().unwrap_or(0)
    }

    /// The chipset of q35 has the first one.
    pub fn sata_controllers(&self, machine: Machine) -> impl Iterator<Item = Element> + use<> {
        let indexes = usize::from(machine == Machine::Q35)..self.controllers(DiskBus::Sata);
        indexes.map(|index| Element::new("controller").with("type", "sata").with("index", index.to_string()))
    }
}

pub(super) fn scsi_controller(index: usize, io_thread: bool) -> Element {
    let mut controller = Element::new("controller").with("type", "scsi").with("model", "virtio-scsi");
    if index > 0 {
        controller.set("index", index.to_string());
    }
    if !io_thread {
        return controller;
    }
    controller.child(Element::new("driver").with("iothread", "1"))
}
