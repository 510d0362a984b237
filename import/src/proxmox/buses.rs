//! Where Proxmox puts devices on its PCI buses pci.0 to pci.3. The places are those of qemu-server's PCI.pm and pve-q35-4.0.cfg.

use pvc_model::pci::{BUSES_BEHIND_DMI, DMI_BRIDGE, DMI_BRIDGE_ADDRESS, PciAddress};

use crate::machine::Machine;

/// So many NICs, and so many virtio disks, are on pci.0.
const ON_FIRST_BUS: u32 = 6;
const NICS_MAX: u32 = 32;
const VIRTIO_DISKS_MAX: u32 = 16;
/// Also the largest number of SCSI disks.
pub(super) const SCSI_CONTROLLERS_MAX: u8 = 31;

#[derive(Clone, Copy)]
pub(super) struct Buses {
    is_q35: bool,
}

impl Buses {
    pub fn of(machine: &Machine) -> Self {
        Buses { is_q35: machine.spec.machine == "q35" }
    }

    pub fn is_q35(self) -> bool {
        self.is_q35
    }

    /// On i440fx, pci.0 is the root bus.
    fn at(self, bus: u8, slot: u32) -> String {
        let first = if self.is_q35 { *BUSES_BEHIND_DMI.start() } else { 0 };
        PciAddress { bus: first + bus, slot: slot as u8 }.to_string()
    }

    /// Empty: Proxmox has no such NIC.
    pub fn nic(self, number: u32) -> String {
        match number {
            ..ON_FIRST_BUS => self.at(0, 0x12 + number),
            ON_FIRST_BUS..NICS_MAX => self.at(1, number - ON_FIRST_BUS + 1),
            _ => String::new(),
        }
    }

    pub fn virtio_disk(self, number: u32) -> String {
        match number {
            ..ON_FIRST_BUS => self.at(0, 0x0a + number),
            ON_FIRST_BUS..VIRTIO_DISKS_MAX => self.at(2, number - ON_FIRST_BUS + 1),
            _ => String::new(),
        }
    }

    /// Places the bridges, and the devices that every VM has.
    pub fn place_chipset(self, machine: &mut Machine) {
        let mut place = |device: &str, address| machine.spec.pci_addresses.insert(device.to_owned(), address);
        if self.is_q35 {
            place(DMI_BRIDGE, DMI_BRIDGE_ADDRESS.to_string());
            place("video", "00:01".to_owned());
            place("sata1", self.at(0, 0x07));
        } else {
            place("bridge1", self.at(0, 0x1e));
            place("bridge2", self.at(0, 0x1f));
            place("video", self.at(0, 0x02));
            place("sata0", self.at(0, 0x07));
        }
        place("balloon", self.at(0, 0x03));
        place("virtio-serial0", self.at(0, 0x08));
        place("usb0", self.at(1, 0x1b));
        place("rng", self.at(1, 0x1d));
    }

    /// `single`: the number of the last SCSI disk, if each has a controller of its own.
    pub fn place_scsi_controllers(self, machine: &mut Machine, single: Option<u8>) {
        let addresses = &mut machine.spec.pci_addresses;
        let Some(last) = single else {
            addresses.insert("scsi0".to_owned(), self.at(0, 0x05));
            return;
        };
        if !self.is_q35 {
            addresses.insert("bridge3".to_owned(), self.at(0, 0x05));
        }
        addresses.extend((0..=last).map(|index| (format!("scsi{index}"), self.at(3, u32::from(index) + 1))));
    }
}
