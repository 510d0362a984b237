//! Saves the memory of a guest in a file, and lets the guest go on from there.

use std::path::Path;

use pvc_model::Uid;
use serde_json::json;
use virt::domain::Domain;
use virt::domain_snapshot::DomainSnapshot;
use virt::sys;

use super::connection::Connection;
use super::threads::CallError;
use super::{qmp, size};
use crate::hypervisor::{GuestSpec, HypervisorError, xml};

/// The guest must stand still, and does so afterwards.
pub(super) fn save(domain: &Domain, uid: Uid, file: &Path) -> Result<(), CallError> {
    let render = |source| CallError::Said(HypervisorError::Render { uid, source });
    let wanted = xml::memory_snapshot(&domain.get_xml_desc(0)?, file).map_err(render)?;
    super::ownership::reclaim_disks(domain)?;
    DomainSnapshot::create_xml(domain, &wanted, sys::VIR_DOMAIN_SNAPSHOT_CREATE_NO_METADATA)?;
    // The source of a migration may have finished only now.
    super::ownership::reclaim_disks(domain)?;
    // The disks are inactive until the guest resumes, and QEMU 10 refuses to copy such disks. Older ones lack this command, and
    // copy them. Any other failure shows when the copy begins.
    drop(qmp::call(domain, "blockdev-set-active", json!({"active": true})));
    Ok(())
}

/// The devices are those of then. The agent brings them up to date while the guest runs, like those of any guest.
pub(super) fn restore(connection: &Connection, spec: &GuestSpec, file: &Path) -> Result<(), CallError> {
    let path = file.to_string_lossy();
    let saved = Domain::save_image_get_xml_desc(connection, &path, sys::VIR_DOMAIN_SAVE_IMAGE_XML_SECURE)?;
    let render = |source| CallError::Said(HypervisorError::Render { uid: spec.uid, source });
    let document = xml::restored(&saved, spec).map_err(render)?;
    Domain::domain_restore_flags(connection, &path, Some(&document), sys::VIR_DOMAIN_SAVE_RUNNING)?;
    size::set_clock(&super::find(connection, spec.uid)?);
    Ok(())
}
