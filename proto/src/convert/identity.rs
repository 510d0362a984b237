//! Serial numbers and PCI addresses of a VM's devices, and what nodes report of running guests.

use std::collections::BTreeMap;

use pvc_model::Rejection;
use pvc_model::command::GuestFacts;
use pvc_model::pci::{OTHER_DEVICES_MAX, PciAddress, PciAddresses};
use pvc_model::vm::{CloudInitResult, SERIAL_CHARS_MAX};
use pvc_model::written::clip;

use super::refuse::FieldPath;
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

impl From<&CloudInitResult> for v1::CloudInitStatus {
    fn from(result: &CloudInitResult) -> Self {
        match result {
            CloudInitResult::Succeeded => Self { finished: true, ..Self::default() },
            CloudInitResult::Failed(output) => Self { finished: true, failed: true, output: output.clone() },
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
        Self {
            spec_generation: facts.spec_generation,
            pci_addresses: wire_addresses(&facts.pci_addresses),
            cloud_init: facts.cloud_init.as_ref().map(Into::into),
        }
    }
}

pub(super) fn guest_facts(at: &FieldPath<'_>, wire: &internal::GuestFacts) -> Result<GuestFacts, Rejection> {
    let at = at.field("pci_addresses");
    // These are stored, and must be readable again.
    let others = wire.pci_addresses.iter().filter(|(key, _)| !key.contains('/'));
    other_addresses(&at, &others.map(|(key, text)| (key.clone(), text.clone())).collect())?;
    Ok(GuestFacts {
        spec_generation: wire.spec_generation,
        pci_addresses: addresses(&at, &wire.pci_addresses)?,
        cloud_init: cloud_init_result(wire.cloud_init.as_ref()),
    })
}
