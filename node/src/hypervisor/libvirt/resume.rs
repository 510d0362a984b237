//! Resumes a guest whose disks may be being copied.
//!
//! When a guest resumes, QEMU moves its virtio disks back to their I/O thread. QEMU 7.2 aborts if a backup job ends during that
//! move. A paused job can't end, so the jobs pause until the guest runs. If this daemon dies meanwhile, the next one
//! cancels them, as it does with running ones.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;
use virt::domain::Domain;

use super::threads::CallError;
use super::{backup, qmp};

/// A job pauses when its requests have ended. If storage hangs for longer, the guest resumes all the same.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Deserialize)]
struct Job {
    id: String,
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

pub(super) fn guest(domain: &Domain) -> Result<(), CallError> {
    if !backup::is_running(domain)? || !qmp::has_fragile_io_thread(domain)? {
        domain.resume()?;
        return Ok(());
    }
    let resumed = pause_copies(domain).and_then(|()| Ok(domain.resume()?));
    resumed.and(tell_copies(domain, "job-resume"))
}

fn tell_copies(domain: &Domain, command: &str) -> Result<(), CallError> {
    for job in backup_jobs(domain)? {
        // QEMU's refusal is harmless: the job has ended, or already is in that state.
        if let Err(failure @ CallError::Libvirt(_)) = qmp::call(domain, command, json!({"id": job.id})) {
            return Err(failure);
        }
    }
    Ok(())
}

fn pause_copies(domain: &Domain) -> Result<(), CallError> {
    tell_copies(domain, "job-pause")?;
    let deadline = Instant::now() + PAUSE_TIMEOUT;
    while backup_jobs(domain)?.iter().any(|job| job.status == "running") && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn backup_jobs(domain: &Domain) -> Result<Vec<Job>, CallError> {
    let jobs = Vec::<Job>::deserialize(qmp::call(domain, "query-jobs", json!({}))?).map_err(qmp::refused)?;
    Ok(jobs.into_iter().filter(|job| job.kind == "backup").collect())
}
