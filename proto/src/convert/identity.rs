//! Serial numbers and addresses of a VM's devices, its SMBIOS values, and what nodes report of running guests.

use std::collections::BTreeMap;

use pvc_model::command::GuestFacts;
use pvc_model::drive::{Drive, DriveAddress, Drives};
use pvc_model::pci::{OTHER_DEVICES_MAX, PciAddress, PciAddresses};
use pvc_model::vm::{CloudInitResult, DiskBus, SERIAL_CHARS_MAX, SMBIOS_CHARS_MAX, Smbios};
use pvc_model::written::clip;
use pvc_model::{Name, Rejection};

use super::refuse::{FieldPath, WireEnum as _};
use crate::internal::v1 as internal;
use crate::v1;

const DEVICE_CHARS_MAX: usize = 32;
const OUTPUT_CHARS_MAX: usize = 4096;

pub(super) fn serial(at: &FieldPath<'_>, text: &str) -> Result<String, Rejection> {
    if text.len() > SERIAL_CHARS_MAX || !text.chars().all(|c| c.is_ascii_alphanumeric() || "._+-".contains(c))
    {
        let detail = format!("must be at most {SERIAL_CHARS_MAX} letters, digits, '.', '_', '+' or '-'");
        return Err(at.refuse("bad-serial", detail));
    }
    Ok(text.to_owned())
}

fn address(at: &FieldPath<'_>, text: &str) -> Result<PciAddress, Rejection> {
    text.parse().map_err(|error| at.refuse("pci-address", error))
}

pub(super) fn optional_address(at: &FieldPath<'_>, text: &str) -> Result<Option<PciAddress>, Rejection> {
    (!text.is_empty()).then(|| address(at, text)).transpose()
}

pub(super) fn other_addresses(
    at: &FieldPath<'_>,
    wire: &BTreeMap<String, String>,
) -> Result<PciAddresses, Rejection> {
    at.at_most(wire.len(), OTHER_DEVICES_MAX, "devices")?;
    let is_device = |key: &String| {
        key.len() <= DEVICE_CHARS_MAX && key.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    if !wire.keys().all(is_device) {
        return Err(at.refuse("bad-name", "its keys are names of devices, such as \"scsi0\""));
    }
    addresses(at, wire)
}

fn addresses(at: &FieldPath<'_>, wire: &BTreeMap<String, String>) -> Result<PciAddresses, Rejection> {
    wire.iter().map(|(key, text)| Ok((key.clone(), address(&at.field(key), text)?))).collect()
}

pub(super) fn wire_address(address: Option<PciAddress>) -> String {
    address.map(|address| address.to_string()).unwrap_or_default()
}

pub(super) fn wire_addresses(addresses: &PciAddresses) -> BTreeMap<String, String> {
    addresses.iter().map(|(key, address)| (key.clone(), address.to_string())).collect()
}

pub(super) fn drive_address(at: &FieldPath<'_>, text: &str) -> Result<Option<DriveAddress>, Rejection> {
    (!text.is_empty()).then(|| text.parse().map_err(|error| at.refuse("drive-address", error))).transpose()
}

impl From<&Smbios> for v1::Smbios {
    fn from(smbios: &Smbios) -> Self {
        let Smbios { manufacturer, product, version, serial, sku, family } = smbios.clone();
        Self { manufacturer, product, version, serial, sku, family }
    }
}

impl From<&v1::Smbios> for Smbios {
    fn from(wire: &v1::Smbios) -> Self {
        let v1::Smbios { manufacturer, product, version, serial, sku, family } = wire.clone();
        Self { manufacturer, product, version, serial, sku, family }
    }
}

pub(super) fn smbios(at: &FieldPath<'_>, wire: &v1::Smbios) -> Result<Smbios, Rejection> {
    let smbios = Smbios::from(wire);
    if let Some((name, _)) = smbios.values().find(|(_, value)| !Smbios::is_valid(value)) {
        let detail = format!("must be at most {SMBIOS_CHARS_MAX} characters, and no control characters");
        return Err(at.field(name).refuse("bad-smbios", detail));
    }
    Ok(smbios)
}

impl From<&CloudInitResult> for v1::CloudInitStatus {
    fn from(result: &CloudInitResult) -> Self {
        match result {
            CloudInitResult::Succeeded => Self { finished: true, ..Self::default() },
            CloudInitResult::Failed(output) => {
                Self { finished: true, failed: true, output: output.clone(), ..Self::default() }
            }
        }
    }
}

pub(super) fn cloud_init_result(wire: Option<&v1::CloudInitStatus>) -> Option<CloudInitResult> {
    let wire = wire.filter(|wire| wire.finished)?;
    let failed = || CloudInitResult::Failed(clip(&wire.output, OUTPUT_CHARS_MAX).into_owned());
    Some(if wire.failed { failed() } else { CloudInitResult::Succeeded })
}

impl From<&GuestFacts> for internal::GuestFacts {
    fn from(facts: &GuestFacts) -> Self {
        let disk = |(volume, drive): (&Name, &Drive)| v1::Disk {
            volume: volume.to_string(),
            bus: v1::DiskBus::from(drive.bus).into(),
            drive_address: drive.address.to_string(),
            ..v1::Disk::default()
        };
        Self {
            spec_generation: facts.spec_generation,
            drives: facts.drives.iter().map(disk).collect(),
            pci_addresses: wire_addresses(&facts.pci_addresses),
            cloud_init: facts.cloud_init.as_ref().map(Into::into),
        }
    }
}

pub(super) fn guest_facts(at: &FieldPath<'_>, wire: &internal::GuestFacts) -> Result<GuestFacts, Rejection> {
    let drives = drives(&at.field("drives"), &wire.drives)?;
    let at = at.field("pci_addresses");
    // These are stored, and must be readable again.
    let others = wire.pci_addresses.iter().filter(|(key, _)| !key.contains('/'));
    other_addresses(&at, &others.map(|(key, text)| (key.clone(), text.clone())).collect())?;
    Ok(GuestFacts {
        spec_generation: wire.spec_generation,
        drives,
        pci_addresses: addresses(&at, &wire.pci_addresses)?,
        cloud_init: cloud_init_result(wire.cloud_init.as_ref()),
    })
}

fn drives(at: &FieldPath<'_>, wire: &[v1::Disk]) -> Result<Drives, Rejection> {
    let mut drives = Drives::new();
    for disk in wire {
        let Some(address) = drive_address(at, &disk.drive_address)? else { continue };
        drives.insert(at.name(&disk.volume)?, Drive { bus: DiskBus::from_wire(disk.bus, at)?, address });
    }
    Ok(drives)
}
