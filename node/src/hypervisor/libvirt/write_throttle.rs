//! Lets a mirror end however fast the guest writes, by throttling the writes to its disk.
//!
//! QEMU's write-blocking mirror would do that by itself, but it uses freed memory if it fails or is cancelled during a write of the
//! guest (7.2 to 10.0: `active_write_settle` after the end of `mirror_run`). That crashes the guest.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::Uid;
use serde_json::json;
use tokio::time::Instant;
use virt::domain::Domain;
use virt::error::ErrorNumber;

use super::disks;
use super::mirror_jobs::{self, Job};
use super::qmp::{self, Block};
use super::threads::CallError;

/// The unit that a mirror copies.
const CHUNK_BYTES: u64 = 64 << 10;
/// QEMU's `iops_size`: a larger write counts as several requests. The extra byte marks the limit as ours, not one from a VM's own XML.
const WRITE_BYTES: u64 = CHUNK_BYTES + 1;
const LIMIT_MAX: u64 = 10_000_000;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(3);
/// A migration may pause the guest at any moment then, until the backlog is copied.
const READY_SAMPLE_INTERVAL: Duration = Duration::from_millis(750);
/// A write may touch two chunks. So the guest dirties at most half of what is copied.
const COPIES_PER_WRITE: u64 = 4;

#[derive(Clone)]
struct Sample {
    job: Job,
    time: Instant,
}

/// The last samples of each guest's mirrors. Clones share them.
#[derive(Clone, Default)]
pub(super) struct WriteThrottle {
    samples: Arc<Mutex<HashMap<Uid, Vec<Sample>>>>,
}

#[derive(Debug, PartialEq, Eq)]
enum Advice {
    /// Keep the earlier sample.
    Wait,
    NoChange,
    /// In writes per second.
    Limit(u64),
}

impl WriteThrottle {
    pub fn adjust(&self, domain: &Domain, uid: Uid) -> Result<(), CallError> {
        let earlier = self.samples.lock().remove(&uid).unwrap_or_default();
        let blocks = qmp::blocks(domain)?;
        let mut samples = Vec::new();
        for job in mirror_jobs::list(domain)? {
            // The first pass over the disk ends whatever the guest writes.
            let has_passed = |block: &&Block| job.ready || job.copied_bytes >= block.size;
            let Some(block) = blocks.iter().find(|block| job.copies(block)).filter(has_passed) else {
                continue;
            };
            let mut sample = Sample { job, time: Instant::now() };
            if let Some(then) = earlier.iter().find(|then| then.job.id == sample.job.id) {
                match advise(then, &sample, limit_of(block)) {
                    Advice::Wait => sample = then.clone(),
                    Advice::NoChange => {}
                    Advice::Limit(limit) => throttle(domain, block, limit)?,
                }
            }
            samples.push(sample);
        }
        self.samples.lock().insert(uid, samples);
        Ok(())
    }

    pub fn lift(&self, domain: &Domain, uid: Uid) -> Result<(), CallError> {
        self.samples.lock().remove(&uid);
        let blocks = match qmp::blocks(domain) {
            // libvirt's test driver has no QEMU.
            Err(CallError::Libvirt(error)) if error.code() == ErrorNumber::NoSupport => return Ok(()),
            blocks => blocks?,
        };
        if blocks.iter().any(|block| limit_of(block).is_some()) {
            disks::restore_limits(domain, uid)?;
        }
        Ok(())
    }
}

/// A mirror shows its speed only while it lags. Once it has caught up, the limit rises until it lags again.
fn advise(then: &Sample, now: &Sample, limit: Option<u64>) -> Advice {
    let Some(copied_bytes) = now.job.copied_bytes.checked_sub(then.job.copied_bytes) else {
        return Advice::NoChange;
    };
    if then.job.has_caught_up() != now.job.has_caught_up() {
        return Advice::NoChange;
    }
    let elapsed = now.time - then.time;
    if elapsed < if now.job.ready { READY_SAMPLE_INTERVAL } else { SAMPLE_INTERVAL } {
        return Advice::Wait;
    }
    if now.job.has_caught_up() {
        return limit.map_or(Advice::NoChange, |limit| Advice::Limit((limit + limit / 4 + 1).min(LIMIT_MAX)));
    }
    // A job with a rate limit copies in bursts. And one whose target hangs gains nothing from a slower guest.
    if copied_bytes == 0 {
        return Advice::Wait;
    }
    let dirtied_bytes = now.job.total_bytes.saturating_sub(then.job.total_bytes);
    if limit.is_none() && dirtied_bytes <= copied_bytes / 2 {
        return Advice::NoChange;
    }
    let writes = (copied_bytes / CHUNK_BYTES / COPIES_PER_WRITE) as f64;
    Advice::Limit((writes / elapsed.as_secs_f64()).max(1.0) as u64)
}

fn limit_of(block: &Block) -> Option<u64> {
    (block.limits.iops_size == WRITE_BYTES).then_some(block.limits.iops_wr)
}

/// libvirt refuses this during a migration, and would pass the limit on to the target. QEMU takes no limit for writes beside a total
/// one, so the disk's own limit applies to reads and to writes.
fn throttle(domain: &Domain, block: &Block, writes_per_second: u64) -> Result<(), CallError> {
    let own = &block.limits;
    let own_iops = own.iops.max(own.iops_rd);
    let limits = json!({
        "id": block.device,
        "bps": own.bps,
        "bps_rd": own.bps_rd,
        "bps_wr": own.bps_wr,
        "iops": 0,
        "iops_rd": own_iops,
        "iops_wr": if own_iops == 0 { writes_per_second } else { writes_per_second.min(own_iops) },
        "iops_size": WRITE_BYTES,
    });
    qmp::call(domain, "block_set_io_throttle", limits).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The mirror has been ready, and four seconds pass.
    fn advice(backlog_mib: u64, copied_mib: u64, dirtied_mib: u64, limit: Option<u64>) -> Advice {
        let job = Job { total_bytes: backlog_mib * MIB, ready: true, ..Job::default() };
        let then = Sample { job: job.clone(), time: Instant::now() };
        let total_bytes = job.total_bytes + dirtied_mib * MIB;
        let job = Job { copied_bytes: copied_mib * MIB, total_bytes, ..job };
        advise(&then, &Sample { job, time: then.time + Duration::from_secs(4) }, limit)
    }

    #[test]
    fn only_a_guest_that_outruns_its_mirror_is_throttled() {
        assert_eq!(advice(100, 40, 20, None), Advice::NoChange);
        assert_eq!(advice(100, 40, 21, None), Advice::Limit(40));
        assert_eq!(advice(0, 400, 400, None), Advice::NoChange);
    }

    #[test]
    fn the_limit_follows_the_mirror_and_rises_when_that_has_caught_up() {
        assert_eq!(advice(100, 80, 10, Some(40)), Advice::Limit(80));
        assert_eq!(advice(0, 10, 10, Some(40)), Advice::Limit(51));
    }

    #[test]
    fn a_mirror_that_was_idle_or_hangs_shows_no_speed() {
        assert_eq!(advice(0, 40, 100, None), Advice::NoChange);
        assert_eq!(advice(100, 0, 100, None), Advice::Wait);
    }
}
