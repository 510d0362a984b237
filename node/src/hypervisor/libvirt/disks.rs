//! Adds disks to a running guest, removes them, and changes its CDs. Only the running domain is changed, as for NICs.

use std::ffi::{CStr, CString};

use pvc_model::Uid;
use virt::domain::Domain;
use virt::sys;

use super::params::Params;
use super::threads::CallError;
use crate::hypervisor::{HypervisorError, LiveDisk, ResolvedDisk, xml};
use crate::storage::DiskSource;

const LIVE: u32 = sys::VIR_DOMAIN_AFFECT_LIVE;

pub(super) fn list(domain: &Domain, uid: Uid) -> Result<Vec<LiveDisk>, CallError> {
    described(uid, xml::disks(&domain.get_xml_desc(0)?))
}

pub(super) fn is_encrypted(domain: &Domain, uid: Uid, source: &DiskSource) -> Result<bool, CallError> {
    Ok(described(uid, xml::encrypted_target(&domain.get_xml_desc(0)?, source))?.is_some())
}

pub(super) fn attach(domain: &Domain, uid: Uid, disk: &ResolvedDisk) -> Result<(), CallError> {
    for device in described(uid, xml::new_disk(&domain.get_xml_desc(0)?, disk))? {
        domain.attach_device_flags(&device, LIVE)?;
    }
    Ok(())
}

pub(super) fn detach(domain: &Domain, uid: Uid, disk: &DiskSource) -> Result<(), CallError> {
    if let Some(device) = described(uid, xml::disk_as_it_is(&domain.get_xml_desc(0)?, disk))? {
        domain.detach_device_flags(&device, LIVE)?;
    }
    Ok(())
}

pub(super) fn limit(domain: &Domain, uid: Uid, disk: &ResolvedDisk) -> Result<(), CallError> {
    let found = described(uid, xml::disk_limits(&domain.get_xml_desc(0)?, &disk.source))?;
    let Some((target, _)) = found.filter(|(_, limits)| *limits != disk.limits) else { return Ok(()) };
    let limits = [
        (c"total_bytes_sec", disk.limits.bytes_per_second),
        (c"total_iops_sec", disk.limits.operations_per_second.into()),
    ];
    set_limits(domain, &target, &limits)
}

/// Undoes limits that were set in QEMU alone. With any one limit, libvirt sends all that its definition has.
pub(super) fn restore_limits(domain: &Domain, uid: Uid) -> Result<(), CallError> {
    for disk in list(domain, uid)?.iter().filter(|disk| !disk.cdrom) {
        set_limits(domain, &disk.target, &[(c"size_iops_sec", 0)])?;
    }
    Ok(())
}

fn set_limits(domain: &Domain, target: &str, limits: &[(&CStr, u64)]) -> Result<(), CallError> {
    let target = CString::new(target).unwrap_or_default();
    let mut params = Params::new();
    for (name, limit) in limits {
        params.number(name, *limit)?;
    }
    // SAFETY: the domain and the parameters are alive, and the text ends in NUL.
    let set = unsafe {
        sys::virDomainSetBlockIoTune(domain.as_ptr(), target.as_ptr(), params.list, params.count, LIVE)
    };
    if set < 0 { Err(virt::error::Error::last_error().into()) } else { Ok(()) }
}

pub(super) fn change_cd(
    domain: &Domain,
    uid: Uid,
    drive: &str,
    cd: Option<&DiskSource>,
) -> Result<(), CallError> {
    let Some(wanted) = described(uid, xml::drive_with_cd(&domain.get_xml_desc(0)?, drive, cd))? else {
        let detail = format!("it has no drive {drive}");
        return Err(CallError::Said(HypervisorError::Refused { request: "change a CD", detail }));
    };
    // Without force, the guest gets time to close the drive again, and the CD stays in it.
    let Err(refusal) = domain.update_device_flags(&wanted, LIVE | sys::VIR_DOMAIN_DEVICE_MODIFY_FORCE) else {
        return Ok(());
    };
    // libvirt does not open a drive that was added while the guest ran. So the drive goes with its CD.
    if let Err(error) = domain.detach_device_flags(&wanted, LIVE) {
        // Most drives can't be removed at all, which does not explain the failure.
        tracing::info!(%uid, drive, %error, "could not remove a drive to change its CD");
        return Err(refusal.into());
    }
    if cd.is_some() {
        domain.attach_device_flags(&wanted, LIVE)?;
    }
    Ok(())
}

fn described<T>(uid: Uid, described: Result<T, xml::RenderError>) -> Result<T, CallError> {
    described.map_err(|source| CallError::Said(HypervisorError::Render { uid, source }))
}
