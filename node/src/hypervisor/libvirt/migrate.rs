//! Migrates a guest to another host, on a thread and a connection of its own.
//!
//! The two libvirt daemons do the migration between themselves (peer to peer, over TLS), so it continues when this
//! daemon dies. The target gets a new description of the guest, which already has the stamp that is valid there.
//! Between two releases, they may talk through `relay`.

use std::ffi::CString;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pvc_coordinator::core::{Probe as _, TcpProbe};
use pvc_model::Uid;
use pvc_model::fence::HostLiveness;
use tokio::sync::oneshot;
use tokio::time::Instant;
use virt::domain::Domain;
use virt::error::{Error, ErrorNumber};
use virt::sys;

use super::connection::Connection;
use super::events::Notices;
use super::jobs::{self, Job};
use super::params::Params;
use super::relay;
use super::releases::{self, Target};
use super::threads::CallError;
use crate::daemon::system::own_program;
use crate::hypervisor::{MigrateError, MigrationOrder, MigrationReport, xml};
use crate::storage::DiskSource;

/// Flags for a description that another libvirt accepts.
const XML_MIGRATABLE: u32 = sys::VIR_DOMAIN_XML_MIGRATABLE | sys::VIR_DOMAIN_XML_SECURE;
/// How long to wait for the figures of a finished migration.
const COST_WAIT: Duration = Duration::from_millis(300);
pub(super) const LIBVIRT_PORT: u16 = 16514;
const PROBES: usize = 3;
/// Each encrypts on a thread of its own. They also keep the memory off the main connection, on which QEMU may crash when TLS
/// changes its keys after about 64 GB (its issue 1937).
const CONNECTIONS: i32 = 4;
/// Both sides must know that parameter.
const LIBVIRT_THAT_DETECTS_ZEROES: u32 = 10_009_000;

/// Migrates a guest and waits for the end, however long that takes. `patience` limits only the preparation.
pub(super) async fn send(
    uri: &str,
    notices: &Arc<Notices>,
    uid: Uid,
    order: &MigrationOrder,
    patience: Duration,
) -> Result<MigrationReport, MigrateError> {
    let order = MigrationOrder { data_address: reachable(order.data_address).await, ..order.clone() };
    if !notices.begin_leaving(uid) {
        return Err(MigrateError::UnderWay { uid });
    }
    let (begun, beginning) = oneshot::channel();
    let (ended, end) = oneshot::channel();
    let abandoned = Arc::new(AtomicBool::new(false));
    let (uri, leaving) = (uri.to_owned(), Leaving { uid, notices: notices.clone() });
    let given_up = abandoned.clone();
    let carry = move || {
        let sent = prepare(&uri, uid, &order, &given_up).and_then(|ready| {
            // The caller may have gone. The migration continues.
            let _ = begun.send(());
            ready.go()
        });
        let _ = ended.send((sent, leaving));
    };
    let failed = |detail: String| MigrateError::Failed { detail };
    super::threads::named("libvirt-migrate")
        .spawn(carry)
        .map_err(|e| failed(format!("could not start a thread: {e}")))?;
    if tokio::time::timeout(patience, beginning).await.is_err() {
        // The thread checks this flag just before it begins the migration. If it was faster, the migration continues.
        if !abandoned.swap(true, Ordering::AcqRel) {
            return Err(failed(format!("libvirt was not ready for it within {} s", patience.as_secs())));
        }
    }
    let lost = |_| MigrateError::Unknown { detail: "the thread that ran it has failed".to_owned() };
    let (sent, leaving) = end.await.map_err(lost)?;
    let took = sent?;
    // The figures come as a libvirt event, so they may arrive after the call has returned.
    let until = Instant::now() + COST_WAIT;
    let cost = loop {
        match notices.cost(uid) {
            Some(cost) => break cost,
            None if Instant::now() >= until => break MigrationReport::default(),
            None => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    drop(leaving);
    Ok(MigrationReport { total_ms: took.as_millis() as u64, ..cost })
}

async fn reachable(address: Option<IpAddr>) -> Option<IpAddr> {
    let door = SocketAddr::new(address?, LIBVIRT_PORT).to_string();
    for _ in 0..PROBES {
        if TcpProbe.probe(&door).await == HostLiveness::Answers {
            return address;
        }
    }
    tracing::warn!(door, "the target does not answer in the migration network; using the cluster network");
    None
}

/// Marks the guest as being sent, until this is dropped.
struct Leaving {
    uid: Uid,
    notices: Arc<Notices>,
}

impl Drop for Leaving {
    fn drop(&mut self) {
        self.notices.end_leaving(self.uid);
    }
}

/// A prepared migration. Everything that can be refused in advance has been checked.
struct Ready {
    domain: Domain,
    connection: Connection,
    destination: CString,
    params: Params,
    flags: u32,
}

fn prepare(
    uri: &str,
    uid: Uid,
    order: &MigrationOrder,
    abandoned: &AtomicBool,
) -> Result<Ready, MigrateError> {
    let failed = |e: Error| MigrateError::Failed { detail: e.message().to_owned() };
    let connection = Connection::open(uri, None).map_err(failed)?;
    let found = Domain::lookup_by_uuid_string(&connection, &uid.to_string());
    let domain = found.map_err(|e| match e.code() {
        ErrorNumber::NoDomain => MigrateError::NoSuchGuest { uid },
        _ => failed(e),
    })?;
    let job = jobs::query(&domain).map_err(|error| match jobs::why_stuck(&error) {
        Some(detail) => MigrateError::Failed { detail },
        None => failed(error),
    })?;
    match job {
        Job::None => {}
        Job::Outgoing(_) => return Err(MigrateError::UnderWay { uid }),
        Job::Incoming => {
            return Err(MigrateError::Failed { detail: "it is still being received here".to_owned() });
        }
    }
    let call_failed = |error| match error {
        CallError::Libvirt(error) => failed(error),
        CallError::Said(error) => MigrateError::Failed { detail: error.to_string() },
    };
    super::mirror::end_forgotten(&domain).map_err(call_failed)?;
    // With QEMU 7.2, libvirt would never end the migration of a guest that sleeps.
    super::lifecycle::wake(&domain).map_err(failed)?;
    super::ownership::reclaim_disks(&domain).map_err(failed)?;
    let here = domain.get_xml_desc(XML_MIGRATABLE).map_err(failed)?;
    let is_paused = domain.get_state().map_err(failed)?.0 == sys::VIR_DOMAIN_PAUSED;
    // The target's QEMU writes them only when the guest runs. Until then, its blank file would count as the VM's.
    if is_paused && xml::has_unshared_variables(&here, &order.disks) {
        let detail = "it is paused, and would lose its UEFI variables; `pvc vm start` resumes it".to_owned();
        return Err(MigrateError::Failed { detail });
    }
    super::inactive_disks::refuse(&domain, "send the guest").map_err(call_failed)?;
    let there = xml::with_stamp(&here, order.stamp)
        .and_then(|there| xml::without_dynamic_labels(&there))
        .map_err(|e| {
            let detail = format!("could not update the metadata in its XML: {e}");
            MigrateError::Failed { detail }
        })?;
    let (there, copied) = xml::with_ceph(&there, order.ceph.as_ref())
        .and_then(|there| xml::with_copies(&there, &order.disks))
        .map_err(|error| MigrateError::Failed { detail: error.to_string() })?;
    let host = url_host(&order.target_address);
    let address = format!("qemu+tls://{host}/system");
    let mut target = Target::at(&address);
    let unthreaded = xml::without_scsi_io_threads(&there, &copied)
        .map_err(|error| MigrateError::Failed { detail: error.to_string() })?;
    let there = match unthreaded {
        Some(unthreaded) if !target.receives_in_io_threads().map_err(failed)? => unthreaded,
        _ => there,
    };
    let mut params = Params::new();
    params.text(sys::VIR_MIGRATE_PARAM_DEST_XML, &there).map_err(failed)?;
    // Without the URI the source would ask the target for its host name, and would have to resolve it.
    let data = order.data_address.map_or_else(|| order.target_address.clone(), |address| address.to_string());
    params.text(sys::VIR_MIGRATE_PARAM_URI, &format!("tcp://{}", url_host(&data))).map_err(failed)?;
    // The address in the target's qemu.conf may be one that the node no longer uses.
    params.text(sys::VIR_MIGRATE_PARAM_LISTEN_ADDRESS, &data).map_err(failed)?;
    // The target's certificate has only its cluster address. Without this, libvirt 9.0 copies disks with an empty name.
    params.text(sys::VIR_MIGRATE_PARAM_TLS_DESTINATION, &order.target_address).map_err(failed)?;
    params.integer(sys::VIR_MIGRATE_PARAM_PARALLEL_CONNECTIONS, CONNECTIONS).map_err(failed)?;
    if order.bandwidth_mib > 0 {
        params.number(sys::VIR_MIGRATE_PARAM_BANDWIDTH, order.bandwidth_mib).map_err(failed)?;
    }
    let mut flags =
        sys::VIR_MIGRATE_LIVE | sys::VIR_MIGRATE_PEER2PEER | sys::VIR_MIGRATE_TLS | sys::VIR_MIGRATE_PARALLEL;
    if xml::has_file_disk(&here) {
        // libvirt does not believe that a directory is shared. The pool guarantees that it is.
        flags |= sys::VIR_MIGRATE_UNSAFE;
    }
    // QEMU 10 would allocate the holes of a file. In LVM, the zeroing that this adds shows no progress for too long.
    let has_only_files = order.disks.iter().all(|(_, there)| matches!(there, DiskSource::RawFile { .. }));
    let keeps_holes = !copied.is_empty()
        && has_only_files
        && connection.get_lib_version().map_err(failed)? >= LIBVIRT_THAT_DETECTS_ZEROES
        && target.versions().map_err(failed)?.libvirt >= LIBVIRT_THAT_DETECTS_ZEROES;
    for disk in &copied {
        if keeps_holes {
            params.text(sys::VIR_MIGRATE_PARAM_MIGRATE_DISKS_DETECT_ZEROES, disk).map_err(failed)?;
        }
        // No synchronous writes: see `write_throttle`.
        flags |= sys::VIR_MIGRATE_NON_SHARED_DISK;
        params.text(sys::VIR_MIGRATE_PARAM_MIGRATE_DISKS, disk).map_err(failed)?;
    }
    if order.auto_converge {
        flags |= sys::VIR_MIGRATE_AUTO_CONVERGE;
    }
    if let Err(error) = domain.migrate_set_max_downtime(u64::from(order.max_downtime_ms), 0) {
        tracing::warn!(
            %uid, %error,
            "could not set the longest pause of the migration; libvirt's default applies"
        );
    }
    let edits = releases::edits(&domain, &there, &mut target).map_err(call_failed)?;
    let destination = if edits.is_empty() { address } else { relay::uri(&host, &edits, &own_program()) };
    let destination =
        CString::new(destination).map_err(|e| MigrateError::Failed { detail: e.to_string() })?;
    if abandoned.swap(true, Ordering::AcqRel) {
        return Err(MigrateError::Failed { detail: "it was cancelled before it began".to_owned() });
    }
    Ok(Ready { domain, connection, destination, params, flags })
}

impl Ready {
    fn go(self) -> Result<Duration, MigrateError> {
        let began = Instant::now();
        // SAFETY: domain, URI and parameters live until the call returns.
        let sent = unsafe {
            sys::virDomainMigrateToURI3(
                self.domain.as_ptr(),
                self.destination.as_ptr(),
                self.params.list,
                self.params.count as u32,
                self.flags,
            )
        };
        if sent == 0 {
            return Ok(began.elapsed());
        }
        let error = Error::last_error();
        let detail = error.message().to_owned();
        if !self.connection.is_usable() {
            return Err(MigrateError::Unknown { detail });
        }
        match self.domain.get_state() {
            // The guest has been paused for the last step, and it is unknown whether it already runs at the target.
            Ok((sys::VIR_DOMAIN_PAUSED, reason)) if reason as u32 == sys::VIR_DOMAIN_PAUSED_MIGRATION => {
                Err(MigrateError::Unknown { detail })
            }
            Ok(_) if error.code() == ErrorNumber::OperationAborted => Err(MigrateError::Cancelled),
            Ok(_) => Err(MigrateError::Failed { detail }),
            // The guest is gone from this host, but no success was reported.
            Err(_) => Err(MigrateError::Unknown { detail }),
        }
    }
}

/// Formats an IP address for a URI.
fn url_host(address: &str) -> String {
    match address.parse::<IpAddr>() {
        Ok(IpAddr::V6(v6)) => format!("[{v6}]"),
        Ok(IpAddr::V4(_)) | Err(_) => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::url_host;

    #[test]
    fn addresses_stand_in_uris() {
        assert_eq!(url_host("10.0.0.2"), "10.0.0.2");
        assert_eq!(url_host("fd00::2"), "[fd00::2]");
    }
}
