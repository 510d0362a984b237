//! PCI addresses in libvirt's XML: reads those of a running guest, and writes the stored ones.

use std::collections::BTreeSet;

use pvc_model::drive::Drive;
use pvc_model::machine::Wanted;
use pvc_model::pci::{self, PciAddress, PciAddresses};
use pvc_model::vm::{Machine, VmSpec};
use pvc_model::{Uid, document};

use super::drives::drive_of;
use super::tree::Element;
use super::{RenderError, live, nic};

const BRIDGES: [&str; 2] = ["pci-bridge", "pcie-to-pci-bridge"];

/// The addresses of a running guest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LivePci {
    pub family: Option<Machine>,
    /// Of all but the disks.
    pub devices: PciAddresses,
    /// By the UUIDs in the location of the disk. One of them is its volume's.
    pub disks: Vec<(BTreeSet<Uid>, PciAddress)>,
    /// The same for SCSI and SATA disks.
    pub drives: Vec<(BTreeSet<Uid>, Drive)>,
}

/// Reads a domain's live document.
pub fn pci_addresses(text: &str) -> Result<LivePci, RenderError> {
    let root = live::parse(text)?;
    let family = document::machine(text).and_then(|machine| Wanted::Exactly(machine).family());
    let mut found = LivePci { family, ..LivePci::default() };
    for device in root.find("devices").into_iter().flat_map(Element::elements) {
        found.drives.extend(drive_of(device).map(|drive| (uuids_of(device), drive)));
        let Some(address) = address_of(device) else { continue };
        let key = match device.name() {
            "disk" => {
                found.disks.push((uuids_of(device), address));
                None
            }
            "interface" => nic::mac_of(device).map(pci::nic_key),
            _ => key_of(device),
        };
        if let Some(key) = key {
            found.devices.entry(key).or_insert(address);
        }
    }
    Ok(found)
}

fn uuids_of(disk: &Element) -> BTreeSet<Uid> {
    let source = disk.find("source").into_iter().flat_map(Element::attributes);
    source.flat_map(|(_, value)| document::uuids(value)).collect()
}

/// None: the device is not on PCI, or shares its slot with others.
fn address_of(device: &Element) -> Option<PciAddress> {
    let address = device.find("address").filter(|address| address.attribute("type") == Some("pci"))?;
    let number = |key| u8::from_str_radix(address.attribute(key)?.strip_prefix("0x")?, 16).ok();
    let is_alone = number("function") == Some(0) && address.attribute("multifunction").is_none();
    is_alone.then_some(PciAddress { bus: number("bus")?, slot: number("slot")? })
}

/// The device's key in `VmSpec::pci_addresses`. Root ports have none: their places follow from their order.
fn key_of(device: &Element) -> Option<String> {
    let (kind, model) = (device.attribute("type"), device.attribute("model").unwrap_or_default());
    let index = device.attribute("index").map_or(Some(0_u8), |index| index.parse().ok());
    match (device.name(), kind) {
        ("controller", Some("pci")) if BRIDGES.contains(&model) => Some(format!("bridge{}", index?)),
        ("controller", Some(kind @ ("scsi" | "sata" | "virtio-serial"))) => Some(format!("{kind}{}", index?)),
        ("controller", Some("usb")) if model.contains("xhci") => Some(format!("usb{}", index?)),
        ("memballoon", _) if model != "none" => Some("balloon".to_owned()),
        ("video", _) if device.find("model")?.attribute("type") != Some("none") => Some("video".to_owned()),
        ("rng", _) => Some("rng".to_owned()),
        _ => None,
    }
}

pub(super) fn pin(device: &mut Element, address: Option<PciAddress>) {
    if let Some(address) = address {
        device.replace(address_element(address, 0));
    }
}

fn address_element(PciAddress { bus, slot }: PciAddress, function: u8) -> Element {
    let address = Element::new("address").with("type", "pci").with("domain", "0x0000");
    let address = address.with("bus", format!("{bus:#04x}")).with("slot", format!("{slot:#04x}"));
    address.with("function", format!("{function:#x}"))
}

pub(super) fn controller(model: &str) -> Element {
    Element::new("controller").with("type", "pci").with("model", model)
}

/// The buses of a VM with [`pci::DMI_BRIDGE`]. Ports and chassis are numbered as in Proxmox, because guests name slots after them.
pub(super) fn dmi_layout() -> Vec<Element> {
    let bus = |model, index: u8| controller(model).with("index", index.to_string());
    let mut buses = Vec::new();
    for index in 1..pci::DMI_BUS {
        let mut address = address_element(PciAddress { bus: 0, slot: pci::ROOT_PORT_SLOT }, index - 1);
        if index == 1 {
            address.set("multifunction", "on");
        }
        let target =
            Element::new("target").with("chassis", index.to_string()).with("port", index.to_string());
        buses.push(bus("pcie-root-port", index).child(target).child(address));
    }
    buses.push(bus("dmi-to-pci-bridge", pci::DMI_BUS).child(address_element(pci::DMI_BRIDGE_ADDRESS, 0)));
    for index in pci::BUSES_BEHIND_DMI {
        let slot = index - pci::DMI_BUS;
        let target = Element::new("target").with("chassisNr", slot.to_string());
        let address = address_element(PciAddress { bus: pci::DMI_BUS, slot }, 0);
        buses.push(bus("pci-bridge", index).child(target).child(address));
    }
    buses
}

/// Gives the devices other than disks and NICs their stored addresses.
pub(super) fn pin_others(domain: &mut Element, spec: &VmSpec) {
    let devices = domain.find_or_add("devices");
    let mut addresses = spec.pci_addresses.clone();
    for controller in controllers(spec) {
        if !devices.elements().any(|device| key_of(device) == key_of(&controller)) {
            *devices = std::mem::replace(devices, Element::new("devices")).child(controller);
        }
    }
    let mut free = pci::free_behind_dmi(spec);
    // The user's own XML may have an address.
    for device in devices.elements_mut().filter(|device| device.find("address").is_none()) {
        let Some(key) = key_of(device) else { continue };
        // The screen must be on the root bus.
        let address = addresses.remove(&key).or_else(|| free.next().filter(|_| key != "video"));
        pin(device, address);
    }
}

/// The controllers that libvirt would add by itself. A bridge stays when its last device has gone, because the guest would
/// renumber the later buses.
fn controllers(spec: &VmSpec) -> Vec<Element> {
    let controller = |kind: &str, index: u8| {
        Element::new("controller").with("type", kind).with("index", index.to_string())
    };
    let indexes = |prefix: &'static str| {
        spec.pci_addresses.keys().filter_map(move |key| key.strip_prefix(prefix)?.parse().ok())
    };
    let mut buses: BTreeSet<u8> = indexes("bridge").collect();
    if spec.raw_xml.is_empty() {
        let addresses = pci::of_nics_and_disks(spec).map(|(_, address)| address);
        buses.extend(addresses.filter(|address| address.is_behind_bridge()).map(|address| address.bus));
    }
    let model = BRIDGES[usize::from(Wanted::of(spec).family() == Some(Machine::Q35))];
    let bridges = buses.into_iter().map(|bus| controller("pci", bus).with("model", model));
    bridges.chain(indexes("virtio-serial").map(|index| controller("virtio-serial", index))).collect()
}
