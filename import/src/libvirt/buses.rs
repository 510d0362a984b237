//! The PCI buses of a libvirt domain. An address names the index of a controller, but a guest on q35 numbers the buses depth first, and
//! names its NICs after that. In the spec, index and number are the same.

use std::collections::{BTreeMap, BTreeSet};

use pvc_model::pci::{OTHER_DEVICES_MAX, PciAddress};
use pvc_proto::v1::DiskBus;

use crate::machine::Machine;
use crate::xml::{Element, attribute, child, children};

/// The disks of one SATA controller.
const SATA_PORTS: usize = 6;

pub(super) struct Buses {
    is_pc: bool,
    /// The guest's numbers by index. Empty: they are the same.
    numbers: BTreeMap<u8, u8>,
    /// The numbers of the bridges for conventional PCI that are in a PCIe port.
    bridges: BTreeSet<u8>,
}

/// A device's address, as libvirt has it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    bus: u8,
    slot: u8,
    function: u8,
}

struct Controller {
    index: u8,
    is_bridge: bool,
}

impl Place {
    fn of(device: &Element) -> Option<Self> {
        let address = child(device, "address").filter(|address| attribute(address, "type") == "pci")?;
        let of = |key| match attribute(address, key) {
            "" => Some(0),
            text => text
                .strip_prefix("0x")
                .map_or_else(|| text.parse().ok(), |digits| u8::from_str_radix(digits, 16).ok()),
        };
        Some(Place { bus: of("bus")?, slot: of("slot")?, function: of("function")? })
    }
}

impl Buses {
    pub fn of(machine: &Machine, devices: &Element) -> Self {
        let is_pc = machine.spec.machine == "pc";
        let mut buses = Buses { is_pc, numbers: BTreeMap::new(), bridges: BTreeSet::new() };
        let placed = |element: &Element| {
            let index = attribute(element, "index").parse().ok().filter(|index| *index > 0)?;
            let is_bridge = attribute(element, "model") == "pcie-to-pci-bridge";
            Some((Place::of(element)?, Controller { index, is_bridge }))
        };
        if !is_pc {
            let controllers =
                children(devices, "controller").filter(|element| attribute(element, "type") == "pci");
            buses.number_below(0, &controllers.filter_map(placed).collect());
        }
        buses
    }

    fn number_below(&mut self, parent: u8, controllers: &BTreeMap<Place, Controller>) {
        for (_, controller) in controllers.iter().filter(|(place, _)| place.bus == parent) {
            if self.numbers.contains_key(&controller.index) {
                continue;
            }
            let number = self.numbers.len() as u8 + 1;
            self.numbers.insert(controller.index, number);
            if controller.is_bridge && parent > 0 {
                self.bridges.insert(number);
            }
            self.number_below(controller.index, controllers);
        }
    }

    /// None: it has none, or one that a spec can't have.
    pub fn address(&self, device: &Element, is_express: bool) -> Option<String> {
        let Place { bus, slot, function } = Place::of(device)?;
        let bus = if bus == 0 || self.numbers.is_empty() { bus } else { *self.numbers.get(&bus)? };
        let is_free = match bus {
            0 if self.is_pc => (2..32).contains(&slot),
            0 => (3..31).contains(&slot),
            _ if self.is_pc || self.bridges.contains(&bus) => (1..32).contains(&slot),
            _ => slot == 0 && is_express,
        };
        (is_free && function == 0).then(|| PciAddress { bus, slot }.to_string())
    }

    /// Keeps the bridges, as far as the numbers of buses depend on them.
    pub fn place_bridges(&self, machine: &mut Machine, devices: &Element) {
        if !self.is_pc {
            return self.place_in_ports(machine);
        }
        let bridges =
            children(devices, "controller").filter(|element| attribute(element, "model") == "pci-bridge");
        for bridge in bridges.take(OTHER_DEVICES_MAX / 4) {
            if let (Ok(index), Some(address)) =
                (attribute(bridge, "index").parse::<u8>(), self.address(bridge, false))
            {
                machine.spec.pci_addresses.insert(format!("bridge{index}"), address);
            }
        }
    }

    /// libvirt would put a new bridge into the first free port, and so renumber the later buses.
    fn place_in_ports(&self, machine: &mut Machine) {
        let nics = machine.nics.iter().map(|nic| &nic.settings.pci_address);
        let disks = machine.disks.iter().map(|disk| &disk.settings.pci_address);
        let addresses = nics.chain(disks).chain(machine.spec.pci_addresses.values());
        let used: BTreeSet<u8> =
            addresses.filter_map(|text| text.parse().ok()).map(|address: PciAddress| address.bus).collect();
        let mut bridges: Vec<u8> = self.bridges.intersection(&used).copied().collect();
        if bridges.is_empty() && needs_bridge(machine) {
            bridges.extend(used.last().filter(|last| **last > 0).and_then(|last| last.checked_add(2)));
        }
        for bridge in bridges {
            let port = PciAddress { bus: bridge - 1, slot: 0 };
            machine.spec.pci_addresses.insert(format!("bridge{bridge}"), port.to_string());
        }
    }
}

/// Whether a device without an address fits no PCIe port.
fn needs_bridge(machine: &Machine) -> bool {
    let mut unplaced = machine.nics.iter().map(|nic| &nic.settings).filter(|nic| nic.pci_address.is_empty());
    let sata = machine.disks.iter().filter(|disk| disk.settings.bus() == DiskBus::Sata);
    unplaced.any(|nic| !matches!(nic.model.as_str(), "virtio" | "e1000e")) || sata.count() > SATA_PORTS
}
