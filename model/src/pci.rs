//! Where a VM's devices are on its PCI bus. Guests name NICs and disks after these addresses, so a device keeps its address.
//!
//! libvirt chooses an address when the guest first has the device. The node reports it, and the spec stores it from then on. So
//! a VM of an older release keeps what its running guest sees.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use crate::mac::Mac;
use crate::machine::Wanted;
use crate::name::Name;
use crate::nic::{Nic, NicModel};
use crate::vm::{Disk, DiskBus, Machine, VmSpec};

/// The largest number of entries in `VmSpec::pci_addresses`.
pub const OTHER_DEVICES_MAX: usize = 64;
const SLOT_MAX: u8 = 31;

/// With this key in `VmSpec::pci_addresses`, q35 has the buses of Proxmox: the PCIe ports 01 to 04, this bridge as bus 05, and
/// behind it four PCI bridges. A guest numbers buses in their order, so a further PCIe port would rename its NICs.
pub const DMI_BRIDGE: &str = "dmi-bridge";
pub const DMI_BRIDGE_ADDRESS: PciAddress = PciAddress { bus: 0, slot: 0x1e };
/// Each PCIe port is a function of this slot.
pub const ROOT_PORT_SLOT: u8 = 0x1c;
pub const DMI_BUS: u8 = 5;
pub const BUSES_BEHIND_DMI: RangeInclusive<u8> = 6..=9;

/// Function 0 of a slot. `bus` is the index of libvirt's controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PciAddress {
    pub bus: u8,
    pub slot: u8,
}

/// Addresses by device: [`nic_key`], [`disk_key`], or a key of `VmSpec::pci_addresses`.
pub type PciAddresses = BTreeMap<String, PciAddress>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be a bus and a slot up to 1f, in hexadecimal digits, such as \"00:12\"")]
pub struct PciAddressError;

/// Also reads what `lspci` prints: "00:12.0" and "0000:00:12.0".
impl FromStr for PciAddress {
    type Err = PciAddressError;

    fn from_str(text: &str) -> Result<Self, PciAddressError> {
        let text = text.trim();
        let text = text.strip_prefix("0000:").unwrap_or(text);
        let (bus, slot) = text.strip_suffix(".0").unwrap_or(text).split_once(':').ok_or(PciAddressError)?;
        let number = |digits: &str| {
            let is_plain = digits.len() <= 2 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
            u8::from_str_radix(digits, 16).ok().filter(|_| is_plain).ok_or(PciAddressError)
        };
        let address = PciAddress { bus: number(bus)?, slot: number(slot)? };
        if address.slot > SLOT_MAX { Err(PciAddressError) } else { Ok(address) }
    }
}

impl fmt::Display for PciAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02x}:{:02x}", self.bus, self.slot)
    }
}

impl PciAddress {
    /// Whether it is on a conventional PCI bridge. A PCIe port has only slot 0.
    pub fn is_behind_bridge(self) -> bool {
        self.bus > 0 && self.slot > 0
    }

    /// Why this machine can't have a device here. `express`: the device fits a PCIe port.
    pub fn problem(self, spec: &VmSpec, express: bool) -> Option<&'static str> {
        let is_q35 = Wanted::of(spec).family() == Some(Machine::Q35);
        match (self.bus, self.slot) {
            (0, 0) => Some("belongs to the host bridge"),
            (0, 1) if !is_q35 => Some("belongs to the chipset"),
            (0, SLOT_MAX) if is_q35 => Some("belongs to the chipset"),
            (1.., 0) if !is_q35 => Some("is a PCIe port, and only the machine \"q35\" has these"),
            (1.., 0) if !express => Some("is a PCIe port, which this model does not fit"),
            _ if has_dmi_bridge(spec) && !self.is_in_dmi_layout() => {
                Some("is not on the buses of a VM with a dmi-bridge")
            }
            _ => None,
        }
    }

    fn is_in_dmi_layout(self) -> bool {
        match self.bus {
            0 => self.slot != ROOT_PORT_SLOT,
            1..DMI_BUS => self.slot == 0,
            bus => BUSES_BEHIND_DMI.contains(&bus) && self.slot > 0,
        }
    }
}

pub fn has_dmi_bridge(spec: &VmSpec) -> bool {
    spec.pci_addresses.contains_key(DMI_BRIDGE)
}

/// The slots for new devices of a VM with a DMI bridge, for which libvirt would add PCIe ports. NICs of Proxmox begin at the first.
pub fn free_behind_dmi(spec: &VmSpec) -> impl Iterator<Item = PciAddress> + use<> {
    let first = PciAddress { bus: *BUSES_BEHIND_DMI.start(), slot: 0x12 };
    let used =
        of_nics_and_disks(spec).map(|(_, address)| address).chain(spec.pci_addresses.values().copied());
    let used: Vec<PciAddress> = used.collect();
    let all = BUSES_BEHIND_DMI.flat_map(|bus| (1..=SLOT_MAX).map(move |slot| PciAddress { bus, slot }));
    let has_bridge = has_dmi_bridge(spec);
    all.filter(move |address| has_bridge && *address >= first && !used.contains(address))
}

pub fn nic_key(mac: Mac) -> String {
    format!("nic/{mac}")
}

pub fn disk_key(volume: &Name) -> String {
    format!("disk/{volume}")
}

impl Nic {
    /// Whether it fits a PCIe port.
    pub fn is_express(&self) -> bool {
        matches!(self.model, NicModel::Virtio | NicModel::E1000e)
    }
}

impl Disk {
    /// Other disks are behind a controller.
    pub fn is_pci_device(&self) -> bool {
        self.real_bus() == DiskBus::Virtio
    }
}

/// The addresses of the NICs and disks, with their keys.
pub fn of_nics_and_disks(spec: &VmSpec) -> impl Iterator<Item = (String, PciAddress)> {
    let nics = spec
        .nics
        .iter()
        .filter_map(|nic| Some((nic.mac.map_or_else(|| "a new NIC".to_owned(), nic_key), nic.pci_address?)));
    nics.chain(spec.disks.iter().filter_map(|disk| Some((disk_key(&disk.volume), disk.pci_address?))))
}

/// Whether a NIC or a disk has no address yet.
pub fn is_incomplete(spec: &VmSpec) -> bool {
    spec.nics.iter().any(|nic| nic.pci_address.is_none())
        || spec.disks.iter().any(|disk| disk.is_pci_device() && disk.pci_address.is_none())
}

/// The spec with the running guest's addresses for the devices that have none.
pub fn recorded(spec: &VmSpec, live: &PciAddresses) -> VmSpec {
    let mut new = spec.clone();
    for (key, address) in live {
        // A user may have given this address to another device, for the next start.
        if of_nics_and_disks(&new).any(|(_, taken)| taken == *address) {
            continue;
        }
        let fits = |express| address.problem(spec, express).is_none();
        let is_new = if key.contains('/') {
            let nics = new.nics.iter_mut().filter(|nic| nic.mac.is_some_and(|mac| nic_key(mac) == *key));
            let nics = nics.filter(|nic| fits(nic.is_express())).map(|nic| &mut nic.pci_address);
            let disks = new.disks.iter_mut().filter(|disk| disk_key(&disk.volume) == *key);
            let disks = disks.filter(|disk| disk.is_pci_device() && fits(true));
            let empty = nics.chain(disks.map(|disk| &mut disk.pci_address)).find(|field| field.is_none());
            empty.map(|field| *field = Some(*address)).is_some()
        } else {
            let is_new = !new.pci_addresses.contains_key(key) && new.pci_addresses.len() < OTHER_DEVICES_MAX;
            is_new && fits(true) && new.pci_addresses.insert(key.clone(), *address).is_none()
        };
        if is_new {
            // The address was that of a device which the guest no longer has.
            new.pci_addresses.retain(|other, taken| other == key || taken != address);
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn addresses_as_people_write_them() {
        for text in ["00:12", "0:12", " 00:12.0", "0000:00:12.0"] {
            assert_eq!(text.parse(), Ok(PciAddress { bus: 0, slot: 18 }), "{text}");
        }
        for text in ["18", "00:20", "00:12.1", "+1:02", "100:01", ":", ""] {
            assert_eq!(text.parse::<PciAddress>(), Err(PciAddressError), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Default::default() })]

        #[test]
        fn what_is_read_is_written_and_read_again(text in "[0-9a-fA-F:.é ]{0,8}", bus: u8, slot in 0..=SLOT_MAX) {
            for address in text.parse().into_iter().chain([PciAddress { bus, slot }]) {
                prop_assert_eq!(address.to_string().parse(), Ok(address));
            }
        }
    }
}
