//! The order in which the firmware tries a VM's devices. A BIOS hides the disks that are not in it from the boot loader.
//!
//! A device is named by its position in the spec, so copies and renamed volumes keep the order.

use std::fmt;
use std::str::FromStr;

use crate::name::Name;
use crate::vm::{Disk, Mac, VmSpec};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootKind {
    Disk,
    Cdrom,
    Network,
}

impl BootKind {
    const ALL: [BootKind; 3] = [BootKind::Disk, BootKind::Cdrom, BootKind::Network];

    fn as_str(self) -> &'static str {
        match self {
            BootKind::Disk => "disk",
            BootKind::Cdrom => "cdrom",
            BootKind::Network => "network",
        }
    }

    pub fn first(self) -> BootDevice {
        BootDevice { kind: self, index: 0 }
    }
}

/// "disk" is the first disk, "disk2" the second one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BootDevice {
    pub kind: BootKind,
    /// Among the devices of its kind, from 0.
    pub index: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be \"disk\", \"cdrom\" or \"network\", or one with its position, such as \"disk2\"")]
pub struct BootDeviceError;

impl FromStr for BootDevice {
    type Err = BootDeviceError;

    fn from_str(text: &str) -> Result<Self, BootDeviceError> {
        let word = text.trim_end_matches(|c: char| c.is_ascii_digit());
        let kind = BootKind::ALL.into_iter().find(|kind| kind.as_str() == word).ok_or(BootDeviceError)?;
        let index = match &text[word.len()..] {
            "" => Some(0),
            digits => digits.parse::<u8>().ok().and_then(|position| position.checked_sub(1)),
        };
        Ok(BootDevice { kind, index: index.ok_or(BootDeviceError)?.into() })
    }
}

impl fmt::Display for BootDevice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.index {
            0 => f.write_str(self.kind.as_str()),
            index => write!(f, "{}{}", self.kind.as_str(), index + 1),
        }
    }
}

/// What stays the same of an entry when other devices come and go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Booted {
    Volume(Name),
    Nic(Option<Mac>),
    /// A drive, whichever CD is in it; or the first device of a kind, in an order without positions.
    Position(BootDevice),
}

impl VmSpec {
    /// Whether its boot order has more than the first device of each kind.
    pub fn boots_by_device(&self) -> bool {
        self.boot_order.iter().any(|device| device.index > 0)
    }

    pub(crate) fn disks_without_cds(&self) -> impl Iterator<Item = &Disk> {
        self.disks.iter().filter(|disk| !disk.cdrom)
    }

    /// Without the entries for disks and NICs that it lacks.
    pub(crate) fn booted(&self) -> Vec<Booted> {
        let booted = |device: &BootDevice| match device.kind {
            BootKind::Disk if self.boots_by_device() => {
                self.disks_without_cds().nth(device.index).map(|disk| Booted::Volume(disk.volume.clone()))
            }
            BootKind::Network if self.boots_by_device() => {
                self.nics.get(device.index).map(|nic| Booted::Nic(nic.mac))
            }
            _ => Some(Booted::Position(*device)),
        };
        self.boot_order.iter().filter_map(booted).collect()
    }

    /// The order in which this spec has the devices that `old` boots from.
    pub(crate) fn boot_order_of(&self, old: &VmSpec) -> Vec<BootDevice> {
        let device = |booted| match booted {
            Booted::Volume(volume) => {
                let index = self.disks_without_cds().position(|disk| disk.volume == volume)?;
                Some(BootDevice { kind: BootKind::Disk, index })
            }
            Booted::Nic(mac) => {
                let index = self.nics.iter().position(|nic| nic.mac == mac)?;
                Some(BootDevice { kind: BootKind::Network, index })
            }
            Booted::Position(device) => Some(device),
        };
        old.booted().into_iter().filter_map(device).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn positions_begin_at_one() {
        assert_eq!("disk1".parse(), Ok(BootKind::Disk.first()));
        assert_eq!("network3".parse(), Ok(BootDevice { kind: BootKind::Network, index: 2 }));
        for text in ["disk0", "disk256", "2", "", "floppy", "disk 2"] {
            assert_eq!(text.parse::<BootDevice>(), Err(BootDeviceError), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Default::default() })]

        #[test]
        fn what_is_read_is_written_and_read_again(text in "(disk|cdrom|é)[0-9é]{0,3}") {
            if let Ok(device) = text.parse::<BootDevice>() {
                prop_assert_eq!(device.to_string().parse(), Ok(device));
            }
        }
    }
}
