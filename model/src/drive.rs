//! Where SCSI and SATA disks are on their controllers. Guests order disks by these addresses, so a disk keeps its address.
//!
//! As with PCI addresses, the node chooses one when the guest first has the disk, and the spec stores it from then on.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::name::Name;
use crate::vm::{Disk, DiskBus, VmSpec};

const CONTROLLERS_MAX: u8 = 40;
const SATA_PORTS: u8 = 6;
/// How many disks libvirt puts on one SCSI controller. virtio-scsi takes more.
const SCSI_UNITS: u8 = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DriveAddress {
    pub controller: u8,
    /// The LUN, or the SATA port.
    pub unit: u8,
}

/// A bus with a place on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drive {
    pub bus: DiskBus,
    pub address: DriveAddress,
}

/// By volume.
pub type Drives = BTreeMap<Name, Drive>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be a controller below {CONTROLLERS_MAX} and a unit up to 255, such as \"0:1\"")]
pub struct DriveAddressError;

impl FromStr for DriveAddress {
    type Err = DriveAddressError;

    fn from_str(text: &str) -> Result<Self, DriveAddressError> {
        let (controller, unit) = text.trim().split_once(':').ok_or(DriveAddressError)?;
        let number = |digits: &str| digits.parse().map_err(|_| DriveAddressError);
        let address = DriveAddress { controller: number(controller)?, unit: number(unit)? };
        if address.controller < CONTROLLERS_MAX { Ok(address) } else { Err(DriveAddressError) }
    }
}

impl fmt::Display for DriveAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.controller, self.unit)
    }
}

impl DriveAddress {
    /// Where libvirt puts the disk with the name `sda` (0), `sdb` (1) and so on.
    pub fn of_index(bus: DiskBus, index: usize) -> Self {
        let units = usize::from(if bus == DiskBus::Sata { SATA_PORTS } else { SCSI_UNITS });
        let controller = u8::try_from(index / units).unwrap_or(u8::MAX);
        DriveAddress { controller, unit: (index % units) as u8 }
    }

    /// For a disk without a stored address: where earlier releases had it, or else the first free one.
    pub fn choose(bus: DiskBus, index: usize, taken: &[Drive]) -> Self {
        let candidates = [index].into_iter().chain(0..taken.len() + 1);
        let mut addresses = candidates.map(|index| DriveAddress::of_index(bus, index));
        let free = addresses.find(|address| !taken.contains(&Drive { bus, address: *address }));
        free.unwrap_or(DriveAddress::of_index(bus, index))
    }

    /// Why a disk on this bus can't have it.
    pub fn problem(self, bus: DiskBus) -> Option<&'static str> {
        match bus {
            DiskBus::Virtio => Some("is for SCSI and SATA disks"),
            DiskBus::Sata if self.unit >= SATA_PORTS => Some("is beyond the SATA ports 0 to 5"),
            DiskBus::Sata | DiskBus::Scsi => None,
        }
    }
}

impl Disk {
    /// None: it has no stored address.
    pub fn drive(&self) -> Option<Drive> {
        Some(Drive { bus: self.real_bus(), address: self.drive_address? })
    }
}

/// Whether a disk still needs its address. The user's own XML says where its disks are.
pub fn is_incomplete(spec: &VmSpec) -> bool {
    spec.raw_xml.is_empty()
        && spec.disks.iter().any(|disk| !disk.is_pci_device() && disk.drive_address.is_none())
}

/// Gives the disks without an address that of the running guest.
pub fn record(spec: &mut VmSpec, live: &Drives) {
    for (volume, drive) in live.iter().filter(|_| spec.raw_xml.is_empty()) {
        // A user may have given this address to another disk.
        let is_free = spec.disks.iter().all(|disk| disk.drive() != Some(*drive));
        let fits = |disk: &&mut Disk| {
            disk.volume == *volume && disk.real_bus() == drive.bus && disk.drive_address.is_none()
        };
        if let Some(disk) = spec.disks.iter_mut().find(fits)
            && is_free
            && drive.address.problem(drive.bus).is_none()
        {
            disk.drive_address = Some(drive.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Default::default() })]

        #[test]
        fn what_is_read_is_written_and_read_again(text in "[0-9:é +]{0,6}", controller in 0..CONTROLLERS_MAX, unit: u8) {
            for address in text.parse().into_iter().chain([DriveAddress { controller, unit }]) {
                prop_assert_eq!(address.to_string().parse(), Ok(address));
            }
        }

        #[test]
        fn a_chosen_address_is_free(index in 0..20_usize, others in prop::collection::vec(0..20_usize, 0..20)) {
            for bus in [DiskBus::Scsi, DiskBus::Sata] {
                let drive = |index: &usize| Drive { bus, address: DriveAddress::of_index(bus, *index) };
                let taken: Vec<Drive> = others.iter().map(drive).collect();
                let address = DriveAddress::choose(bus, index, &taken);
                let chosen = Drive { bus, address };
                prop_assert!(!taken.contains(&chosen) && address.problem(bus).is_none());
                prop_assert_eq!(chosen == drive(&index), !others.contains(&index));
            }
        }
    }
}
