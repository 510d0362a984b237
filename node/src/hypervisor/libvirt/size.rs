//! Changes the size of a running guest, and sets its clock.

use std::time::{SystemTime, UNIX_EPOCH};

use virt::domain::Domain;
use virt::error::ErrorNumber;
use virt::sys;

use super::threads::CallError;
use crate::hypervisor::HypervisorError;

const LIVE: u32 = sys::VIR_DOMAIN_AFFECT_LIVE;

pub(super) fn set(domain: &Domain, vcpus: u32, memory_mib: u64) -> Result<(), CallError> {
    let memory_kib = (memory_mib * 1024).min(domain.get_max_memory()?);
    let memory = domain.set_memory_flags(memory_kib, LIVE);
    let processors = set_vcpus(domain, vcpus);
    memory?;
    processors
}

fn set_vcpus(domain: &Domain, vcpus: u32) -> Result<(), CallError> {
    let vcpus = vcpus.min(domain.get_vcpus_flags(LIVE | sys::VIR_DOMAIN_VCPU_MAXIMUM)?);
    if vcpus != domain.get_vcpus_flags(LIVE)? {
        domain.set_vcpus_flags(vcpus, LIVE).map_err(|error| match error.code() {
            ErrorNumber::ConfigUnsupported if error.message().contains("hotpluggable") => {
                CallError::Said(HypervisorError::KeepsVcpus)
            }
            _ => error.into(),
        })?;
        // Debian does not use new processors by itself. The guest agent switches them on, if there is one.
        if let Err(error) = domain.set_vcpus_flags(vcpus, LIVE | sys::VIR_DOMAIN_VCPU_GUEST) {
            tracing::info!(%error, "the guest's operating system must bring its new processors online");
        }
    }
    Ok(())
}

/// A guest's clock has stood still while the guest did. Without a guest agent, it stays late.
pub(super) fn set_clock(domain: &Domain) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    if let Err(error) = domain.set_time(now.as_secs() as i64, now.subsec_nanos() as i32, 0) {
        tracing::debug!(%error, "the clock of a resumed guest was not set");
    }
}
