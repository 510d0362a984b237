//! Reads what guests have used. libvirt's bulk statistics of disks are not used: they ask the storage for sizes, so an emulator
//! would hang while its storage is away.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::mem::zeroed;
use std::ptr::null_mut;

use pvc_model::Uid;
use serde_json::{Value, json};
use virt::domain::Domain;
use virt::sys;

use super::connection::Connection;
use super::monitors::Monitor;
use super::qmp;
use super::threads::CallError;
use crate::hypervisor::{Counters, DiskIo, GuestIo, xml};
use crate::storage::DiskSource;

pub(super) fn read_all(connection: &Connection) -> Result<BTreeMap<Uid, Counters>, CallError> {
    let domains = connection.list_all_domains(sys::VIR_CONNECT_LIST_DOMAINS_RUNNING)?;
    let entry = |domain: &Domain| Some((domain.get_uuid_string().ok()?.parse().ok()?, read(domain)?));
    Ok(domains.iter().filter(|domain| Monitor::of(domain) == Monitor::Idle).filter_map(entry).collect())
}

/// Waits for the emulator.
pub(super) fn io(domain: &Domain) -> GuestIo {
    let mut completed = BTreeMap::new();
    let disks = domain.get_xml_desc(0).ok().and_then(|text| xml::disks(&text).ok()).unwrap_or_default();
    for disk in disks {
        let Some(count) = reads_and_flushes(domain, &disk.target) else { continue };
        completed.extend(disk.source.iter().flat_map(DiskSource::uuids).map(|volume| (volume, count)));
    }
    GuestIo { completed, disks: disk_io(domain) }
}

/// libvirt has no call for the failed requests.
fn disk_io(domain: &Domain) -> Option<BTreeMap<String, DiskIo>> {
    let answer = qmp::call(domain, "query-blockstats", json!({})).ok()?;
    let entry = |disk: &Value| {
        let count = |field: &str| disk["stats"][field].as_u64().unwrap_or(0);
        let io = DiskIo {
            writes: count("wr_operations"),
            failed_writes: count("failed_wr_operations") + count("failed_flush_operations"),
            failed_reads: count("failed_rd_operations"),
        };
        Some((disk["qdev"].as_str()?.to_owned(), io))
    };
    Some(answer.as_array()?.iter().filter_map(entry).collect())
}

fn reads_and_flushes(domain: &Domain, disk: &str) -> Option<u64> {
    const FIELDS_MAX: usize = 16;
    let disk = CString::new(disk).ok()?;
    let mut length = FIELDS_MAX as i32;
    let mut reads = 0;
    let mut flushes = 0;
    // SAFETY: libvirt gets the array's length, and fills it with numbers, which own no memory.
    unsafe {
        let mut fields: [sys::virTypedParameter; FIELDS_MAX] = zeroed();
        if sys::virDomainBlockStatsFlags(domain.as_ptr(), disk.as_ptr(), fields.as_mut_ptr(), &mut length, 0)
            < 0
        {
            return None;
        }
        sys::virTypedParamsGetLLong(fields.as_mut_ptr(), length, c"rd_operations".as_ptr(), &mut reads);
        sys::virTypedParamsGetLLong(fields.as_mut_ptr(), length, c"flush_operations".as_ptr(), &mut flushes);
    }
    (reads + flushes).try_into().ok()
}

fn read(domain: &Domain) -> Option<Counters> {
    let cpu_ns = domain.get_info().ok()?.cpu_time;
    // SAFETY: the structure has only numbers, and libvirt gets its size. An empty name means all disks.
    let disks = unsafe {
        let mut disks: sys::virDomainBlockStatsStruct = zeroed();
        let size = size_of_val(&disks);
        (sys::virDomainBlockStats(domain.as_ptr(), c"".as_ptr(), &mut disks, size) == 0).then_some(disks)?
    };
    let record = Record::of(domain)?;
    let nics = |field: &str| (0..).map_while(|nic| record.number(&format!("net.{nic}.{field}"))).sum();
    Some(Counters {
        cpu_ns,
        resident_bytes: record.number("balloon.rss").unwrap_or(0) << 10,
        read_bytes: disks.rd_bytes.try_into().unwrap_or(0),
        written_bytes: disks.wr_bytes.try_into().unwrap_or(0),
        received_bytes: nics("rx.bytes"),
        sent_bytes: nics("tx.bytes"),
    })
}

/// libvirt's list with the statistics of one guest.
struct Record(*mut sys::virDomainStatsRecordPtr);

impl Record {
    fn of(domain: &Domain) -> Option<Record> {
        let (mut domains, mut record) = ([domain.as_ptr(), null_mut()], Record(null_mut()));
        let groups = sys::VIR_DOMAIN_STATS_BALLOON | sys::VIR_DOMAIN_STATS_INTERFACE;
        let flags = sys::VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT;
        // SAFETY: the domain is alive, and its list ends with null.
        let count = unsafe { sys::virDomainListGetStats(domains.as_mut_ptr(), groups, &mut record.0, flags) };
        (count == 1).then_some(record)
    }

    fn number(&self, name: &str) -> Option<u64> {
        let (name, mut value) = (CString::new(name).ok()?, 0);
        // SAFETY: `of` has checked that the list has one record.
        let found = unsafe {
            sys::virTypedParamsGetULLong((**self.0).params, (**self.0).nparams, name.as_ptr(), &mut value)
        };
        (found == 1).then_some(value)
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        // SAFETY: the list is ours to free, or null.
        unsafe { sys::virDomainStatsRecordListFree(self.0) };
    }
}
