//! Finds what a migration needs if its target has another release of libvirt or QEMU.

use serde_json::json;
use virt::domain::Domain;
use virt::error::Error;

use super::connection::Connection;
use super::qmp;
use super::threads::CallError;
use crate::hypervisor::xml::{self, Edit};

const QEMU_THAT_REPORTS_HT: u64 = 10;
const LIBVIRT_THAT_KNOWS_ITCO: u32 = 9_001_000;
/// Older ones abort when the copy of a disk ends that is in an I/O thread. Only SCSI disks are there before the guest runs.
const QEMU_THAT_RECEIVES_IN_IO_THREADS: u64 = 10;

#[derive(Clone, Copy)]
pub(super) struct Versions {
    /// In libvirt's notation: 9_000_000 is 9.0.0.
    pub libvirt: u32,
    pub qemu_major: u64,
}

/// The target's libvirtd. It is asked at most once, and only if the guest has something that depends on its versions.
pub(super) struct Target<'a> {
    uri: &'a str,
    versions: Option<Versions>,
}

impl<'a> Target<'a> {
    pub fn at(uri: &'a str) -> Self {
        Target { uri, versions: None }
    }

    pub fn versions(&mut self) -> Result<Versions, Error> {
        if let Some(versions) = self.versions {
            return Ok(versions);
        }
        let connection = Connection::open(self.uri, None)?;
        let libvirt = connection.get_lib_version()?;
        let qemu_major = u64::from(connection.get_hyp_version()? / 1_000_000);
        Ok(*self.versions.insert(Versions { libvirt, qemu_major }))
    }

    pub fn receives_in_io_threads(&mut self) -> Result<bool, Error> {
        Ok(self.versions()?.qemu_major >= QEMU_THAT_RECEIVES_IN_IO_THREADS)
    }
}

/// What the relay must edit. Empty: the migration needs no relay. `there`: the XML for the target.
pub(super) fn edits(domain: &Domain, there: &str, target: &mut Target<'_>) -> Result<Vec<Edit>, CallError> {
    let mut edits = Vec::new();
    // The migratable XML has only the CPU that was asked for.
    if xml::has_checked_multicore_cpu(&domain.get_xml_desc(0)?) {
        // The guest's QEMU may be older than the installed one.
        let is_reported_here = qmp::major_version(domain)? >= QEMU_THAT_REPORTS_HT;
        let is_reported_there = target.versions()?.qemu_major >= QEMU_THAT_REPORTS_HT;
        if is_reported_here && !is_reported_there {
            edits.extend([Edit::DropHt, Edit::DropCmpLegacy]);
        } else if is_reported_there && !is_reported_here {
            edits.push(Edit::AddHt);
            if !sees_intel(domain)? {
                edits.push(Edit::AddCmpLegacy);
            }
        }
    }
    if xml::has_implicit_itco(there) && target.versions()?.libvirt < LIBVIRT_THAT_KNOWS_ITCO {
        edits.push(Edit::DropItco);
    }
    Ok(edits)
}

/// The XML does not tell: with KVM a guest sees its host's vendor, and otherwise that of its model.
fn sees_intel(domain: &Domain) -> Result<bool, CallError> {
    let vcpus = qmp::call(domain, "query-cpus-fast", json!({}))?;
    let path = &vcpus[0]["qom-path"];
    let vendor = qmp::call(domain, "qom-get", json!({"path": path, "property": "vendor"}))?;
    Ok(vendor.as_str() == Some("GenuineIntel"))
}
