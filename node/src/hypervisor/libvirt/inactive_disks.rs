//! The disks of a guest that has arrived paused are inactive until it runs. QEMU before 10 aborts if it sends such a guest on, or
//! resizes such a disk.

use serde_json::{Value, json};
use virt::domain::Domain;
use virt::sys;

use super::qmp;
use super::threads::CallError;
use crate::hypervisor::HypervisorError;

const QEMU_THAT_SURVIVES: u64 = 10;

pub(super) fn refuse(domain: &Domain, request: &'static str) -> Result<(), CallError> {
    if !could_crash(domain)? {
        return Ok(());
    }
    let detail =
        "it has not run since its last migration, and this QEMU would crash; `pvc vm start` resumes it";
    Err(CallError::Said(HypervisorError::Refused { request, detail: detail.to_owned() }))
}

/// QEMU does not show that state, but any I/O since the arrival rules it out.
fn could_crash(domain: &Domain) -> Result<bool, CallError> {
    if domain.get_state()?.0 != sys::VIR_DOMAIN_PAUSED
        || qmp::major_version(domain)? >= QEMU_THAT_SURVIVES
        || qmp::call(domain, "query-migrate", json!({}))?["status"].is_null()
    {
        return Ok(false);
    }
    let disks = qmp::call(domain, "query-blockstats", json!({}))?;
    let disks = disks.as_array().map(Vec::as_slice).unwrap_or_default();
    let is_unused =
        |disk: &Value| ["rd_operations", "wr_operations"].iter().all(|count| disk["stats"][count] == 0);
    Ok(!disks.is_empty() && disks.iter().all(is_unused))
}
