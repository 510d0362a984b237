//! Mirrors a disk of a running guest to another volume, and switches to it. Each call reads from the domain how far this is, so
//! that a new daemon continues.

use std::ffi::{CString, c_int};
use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::time::Duration;

use pvc_model::Uid;
use pvc_model::disk_move::DiskMovePhase;
use serde_json::json;
use tokio::time::Instant;
use virt::domain::Domain;
use virt::error::{Error, ErrorNumber};
use virt::sys;

use super::mirror_jobs::{self, Job};
use super::qmp;
use super::threads::CallError;
use crate::hypervisor::xml::{self, MirrorJob};
use crate::hypervisor::{DiskMirror, HypervisorError, MirrorProgress};
use crate::storage::DiskSource;
use crate::storage::overlay::SOCKETS;

pub(super) const REQUEST: &str = "move the disk";
/// The mark has the task whose mirror was started, and whether it has paused the guest.
const MARK: &str = "urn:parallelvirtualcluster:mirror:1";
const ELEMENT: c_int = sys::VIR_DOMAIN_METADATA_ELEMENT as c_int;
const LIVE: u32 = sys::VIR_DOMAIN_AFFECT_LIVE;
/// libvirt learns of a failed job by an event.
const EVENT_DELAY: Duration = Duration::from_millis(100);
/// After this, the guest stays paused and the next call goes on.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// QEMU rounds the size of a file up to this.
const SECTOR_BYTES: u64 = 512;

pub(super) fn advance(domain: &Domain, uid: Uid, mirror: &DiskMirror) -> Result<MirrorProgress, CallError> {
    let read = || {
        let document = domain.get_xml_desc(0)?;
        xml::mirror_job(&document, &mirror.from)
            .map_err(|source| CallError::Said(HypervisorError::Render { uid, source }))
    };
    let mark = read_mark(domain)?;
    let is_own = mark.contains(&format!("\"{}\"", mirror.task));
    let disk = read()?;
    match (mirror.phase, disk) {
        (DiskMovePhase::Preparing, _) => return Ok(MirrorProgress::Percent(0)),
        (DiskMovePhase::Copying, None) => return Err(refused("the guest does not have it")),
        // A recovery or a restore of the cluster has forgotten the task of this job. Its copy is not this task's, which is still blank.
        (DiskMovePhase::Copying, Some((target, MirrorJob::Running | MirrorJob::Ready))) if !is_own => {
            mirror_jobs::cancel_move(domain, &target)?;
            release(domain, &mark)?;
            return Ok(MirrorProgress::Percent(0));
        }
        // A second start would overwrite a copy that the cluster may just have chosen.
        (DiskMovePhase::Copying, Some((_, MirrorJob::None))) if is_own => {
            let disk = xml::disk_as_it_is(&domain.get_xml_desc(0)?, &mirror.from).ok().flatten();
            return Err(refused(match disk.is_some_and(|disk| disk.contains(SOCKETS)) {
                true => "QEMU did not finish the copy; its backup can't be read, or the storage pool is full",
                false => "QEMU did not finish the copy; the storage pool may be full",
            }));
        }
        (DiskMovePhase::Copying, Some((target, MirrorJob::None))) => {
            let new_size = size_to_grow_to(domain.get_block_info(&target, 0)?.capacity, mirror)?;
            super::view::close(domain, None)?;
            if let Some(bytes) = new_size {
                super::inactive_disks::refuse(domain, REQUEST)?;
                domain.block_resize(&target, bytes, sys::VIR_DOMAIN_BLOCK_RESIZE_BYTES)?;
            }
            release(domain, &mark)?;
            set_mark(domain, mirror, "")?;
            start(domain, uid, &target, mirror)?;
            limit(domain, &target, mirror)?;
            return Ok(MirrorProgress::Percent(0));
        }
        (DiskMovePhase::Copying, Some((target, MirrorJob::Running))) => {
            limit(domain, &target, mirror)?;
            let job = mirror_jobs::of_move(domain, &target)?;
            return Ok(MirrorProgress::Percent(job.map_or(0, |job| job.percent())));
        }
        (DiskMovePhase::Copying, Some((target, MirrorJob::Ready))) => {
            let is_equal = drain(domain, &target, mirror)? && matches!(read()?, Some((_, MirrorJob::Ready)));
            return Ok(if is_equal { MirrorProgress::Done } else { MirrorProgress::Percent(99) });
        }
        // It must not write to the old data again. It restarts with the copy, which is complete.
        (DiskMovePhase::Switching, Some((_, MirrorJob::None))) => {
            domain.destroy()?;
            return Ok(MirrorProgress::Done);
        }
        (DiskMovePhase::Switching, Some((target, _))) => {
            pivot(domain, &target)?;
            if read()?.is_some() {
                return Err(refused("QEMU has not switched to the copy"));
            }
        }
        (DiskMovePhase::Aborting, Some((target, MirrorJob::Running | MirrorJob::Ready))) => {
            mirror_jobs::cancel_move(domain, &target)?
        }
        (DiskMovePhase::Switching | DiskMovePhase::Aborting, _) => {}
    }
    release(domain, &mark)?;
    Ok(MirrorProgress::Done)
}

/// Ends the mirror of a task that a recovery or a restore of the cluster has forgotten, because libvirt migrates no guest
/// beside it. Only for a task that excludes the moves of all its disks.
pub(super) fn end_forgotten(domain: &Domain) -> Result<(), CallError> {
    let mark = read_mark(domain)?;
    if mark.is_empty() {
        return Ok(());
    }
    let targets =
        xml::mirrored_targets(&domain.get_xml_desc(0)?).map_err(|error| refused(&error.to_string()))?;
    for target in targets {
        mirror_jobs::cancel_move(domain, &target)?;
    }
    release(domain, &mark)
}

/// Empty: there is none.
fn read_mark(domain: &Domain) -> Result<String, Error> {
    match domain.get_metadata(ELEMENT, Some(MARK), LIVE) {
        Err(error) if error.code() == ErrorNumber::NoDomainMetadata => Ok(String::new()),
        mark => mark,
    }
}

/// Resumes the guest if a mirror has paused it, and removes the mark.
fn release(domain: &Domain, mark: &str) -> Result<(), CallError> {
    if mark.contains("paused=") && domain.get_state()?.0 == sys::VIR_DOMAIN_PAUSED {
        domain.resume()?;
    }
    domain.set_metadata(ELEMENT, None, None, Some(MARK), LIVE)?;
    Ok(())
}

/// QEMU mirrors only disks of equal sizes, and LVM rounds a copy up to whole extents. So the disk grows, as in the move of a VM that
/// is off. QEMU can't grow a logical volume. None: the sizes are equal, or the copy is in Ceph.
fn size_to_grow_to(disk_bytes: u64, mirror: &DiskMirror) -> Result<Option<u64>, CallError> {
    let (DiskSource::RawFile { path } | DiskSource::Block { path }) = &mirror.to else { return Ok(None) };
    let measured = File::open(path).and_then(|mut file| file.seek(SeekFrom::End(0))).ok();
    let can_grow = !matches!(mirror.from, DiskSource::Block { .. });
    match measured.map(|bytes| bytes.next_multiple_of(SECTOR_BYTES)).filter(|bytes| *bytes != disk_bytes) {
        None => Ok(None),
        Some(copy_bytes) if can_grow && copy_bytes > disk_bytes => Ok(Some(copy_bytes)),
        Some(copy_bytes) => Err(refused(&format!(
            "LVM has rounded a size up, and QEMU mirrors only disks of equal sizes; resize the volume to {}M first",
            disk_bytes.max(copy_bytes).div_ceil(1 << 20)
        ))),
    }
}

fn start(domain: &Domain, uid: Uid, target: &str, mirror: &DiskMirror) -> Result<(), CallError> {
    let copy = xml::mirror_target(&mirror.to)
        .map_err(|source| CallError::Said(HypervisorError::Render { uid, source }))?;
    let (target, copy) = (CString::new(target).unwrap_or_default(), CString::new(copy).unwrap_or_default());
    // No synchronous writes: see `write_throttle`.
    let flags = sys::VIR_DOMAIN_BLOCK_COPY_REUSE_EXT | sys::VIR_DOMAIN_BLOCK_COPY_TRANSIENT_JOB;
    // SAFETY: the domain is alive, and both texts end in NUL. There are no parameters.
    check(unsafe {
        sys::virDomainBlockCopy(
            domain.as_ptr(),
            target.as_ptr(),
            copy.as_ptr(),
            std::ptr::null_mut(),
            0,
            flags,
        )
    })
}

fn limit(domain: &Domain, target: &str, mirror: &DiskMirror) -> Result<(), CallError> {
    let Some(rate_bytes) = mirror.rate_bytes_max else { return Ok(()) };
    let target = CString::new(target).unwrap_or_default();
    let flags = sys::VIR_DOMAIN_BLOCK_JOB_SPEED_BANDWIDTH_BYTES;
    // SAFETY: the domain is alive, and the text ends in NUL.
    check(unsafe { sys::virDomainBlockJobSetSpeed(domain.as_ptr(), target.as_ptr(), rate_bytes, flags) })
}

/// Returns when the job has ended.
fn pivot(domain: &Domain, target: &str) -> Result<(), CallError> {
    let flags = sys::VIR_DOMAIN_BLOCK_JOB_ABORT_PIVOT;
    let target = CString::new(target).unwrap_or_default();
    // SAFETY: the domain is alive, and the text ends in NUL.
    check(unsafe { sys::virDomainBlockJobAbort(domain.as_ptr(), target.as_ptr(), flags) })
}

/// Pauses the guest when little is left. Returns whether the copy is equal and flushed.
fn drain(domain: &Domain, target: &str, mirror: &DiskMirror) -> Result<bool, CallError> {
    if !mirror_jobs::of_move(domain, target)?.is_some_and(|job| job.has_caught_up()) {
        return Ok(false);
    }
    // QEMU ignores the errors of a pause's flush. Linux reports them to each descriptor that was open by then.
    let unflushed = |error| refused(&format!("the copy could not be flushed: {error}"));
    let copy = match &mirror.to {
        DiskSource::RawFile { path } | DiskSource::Block { path } => {
            Some(File::open(path).map_err(unflushed)?)
        }
        DiskSource::Rbd(_) => None,
    };
    // libvirt can't pause a guest that sleeps.
    super::lifecycle::wake(domain)?;
    if domain.get_state()?.0 == sys::VIR_DOMAIN_RUNNING {
        set_mark(domain, mirror, " paused=\"yes\"")?;
        domain.suspend()?;
    }
    let is_equal = flush_when_idle(domain, target)?;
    copy.map_or(Ok(()), |copy| copy.sync_data()).map_err(unflushed)?;
    Ok(is_equal)
}

/// False: the mirror is not idle yet, or the guest is not paused.
fn flush_when_idle(domain: &Domain, target: &str) -> Result<bool, CallError> {
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    while domain.get_state()?.0 == sys::VIR_DOMAIN_PAUSED && Instant::now() < deadline {
        let Some(before) = mirror_jobs::of_move(domain, target)?.filter(Job::is_idle) else {
            std::thread::sleep(mirror_jobs::POLL_INTERVAL);
            continue;
        };
        // The guest's flushes don't reach the copy. This flushes both, also if the guest is paused already, and wakes the job.
        qmp::call(domain, "stop", json!({}))?;
        std::thread::sleep(EVENT_DELAY);
        if mirror_jobs::of_move(domain, target)? == Some(before) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn set_mark(domain: &Domain, mirror: &DiskMirror, attributes: &str) -> Result<(), CallError> {
    let text = format!("<mirror task=\"{}\"{attributes}/>", mirror.task);
    domain.set_metadata(ELEMENT, Some(&text), Some("pvcmirror"), Some(MARK), LIVE)?;
    Ok(())
}

fn check(result: c_int) -> Result<(), CallError> {
    if result < 0 { Err(Error::last_error().into()) } else { Ok(()) }
}

fn refused(detail: &str) -> CallError {
    CallError::Said(HypervisorError::Refused { request: REQUEST, detail: detail.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_grows_to_a_copy_that_was_rounded_up_and_never_shrinks() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(12 << 20).unwrap();
        let mut mirror = DiskMirror {
            task: "0000aaaa".parse().unwrap(),
            phase: DiskMovePhase::Copying,
            from: DiskSource::RawFile { path: "/pool/a.raw".into() },
            to: DiskSource::Block { path: file.path().to_owned() },
            rate_bytes_max: None,
        };
        assert_eq!(size_to_grow_to(12 << 20, &mirror).ok(), Some(None));
        assert_eq!(size_to_grow_to(10 << 20, &mirror).ok(), Some(Some(12 << 20)));
        assert!(size_to_grow_to(16 << 20, &mirror).is_err());
        mirror.from = DiskSource::Block { path: "/dev/vg0/a".into() };
        let Err(CallError::Said(error)) = size_to_grow_to(10 << 20, &mirror) else {
            panic!("it is accepted")
        };
        assert!(error.to_string().contains("resize the volume to 12M"), "{error}");
    }
}
