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

/// The unit that a mirror copies. The throttle counts a larger write as several.
const CHUNK_BYTES: u64 = 64 << 10;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(3);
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

impl WriteThrottle {
    pub fn adjust(&self, domain: &Domain, uid: Uid) -> Result<(), CallError> {
        let earlier = self.samples.lock().remove(&uid).unwrap_or_default();
        let jobs = match mirror_jobs::list(domain) {
            // libvirt's test driver has no QEMU.
            Err(CallError::Libvirt(error)) if error.code() == ErrorNumber::NoSupport => return Ok(()),
            jobs => jobs?,
        };
        let blocks = qmp::blocks(domain)?;
        if jobs.is_empty() && blocks.iter().any(is_throttled) {
            return disks::restore_limits(domain, uid);
        }
        let mut samples = Vec::new();
        for job in jobs {
            // The first pass over the disk ends whatever the guest writes.
            let has_passed = |block: &&Block| job.ready || job.copied_bytes >= block.size;
            let Some(block) = blocks.iter().find(|block| job.copies(block)).filter(has_passed) else {
                continue;
            };
            let now = Sample { job, time: Instant::now() };
            if let Some(then) = earlier.iter().find(|then| then.precedes(&now)) {
                if !then.can_be_compared_with(&now) {
                    samples.push(then.clone());
                    continue;
                }
                if let Some(limit) = writes_per_second(then, &now, is_throttled(block)) {
                    throttle(domain, block, limit)?;
                }
            }
            samples.push(now);
        }
        if !samples.is_empty() {
            self.samples.lock().insert(uid, samples);
        }
        Ok(())
    }
}

impl Sample {
    fn precedes(&self, later: &Sample) -> bool {
        self.job.id == later.job.id && self.job.copied_bytes <= later.job.copied_bytes
    }

    /// A job with a rate limit copies in bursts. And one whose target hangs gains nothing from a slower guest.
    fn can_be_compared_with(&self, later: &Sample) -> bool {
        later.time - self.time >= SAMPLE_INTERVAL && later.job.copied_bytes > self.job.copied_bytes
    }
}

/// The new limit. None: no change.
fn writes_per_second(then: &Sample, now: &Sample, is_throttled: bool) -> Option<u64> {
    let copied_bytes = now.job.copied_bytes - then.job.copied_bytes;
    let dirtied_bytes = now.job.total_bytes.saturating_sub(then.job.total_bytes);
    let is_needed = !now.job.has_caught_up() && (is_throttled || dirtied_bytes > copied_bytes / 2);
    let writes = (copied_bytes / CHUNK_BYTES / COPIES_PER_WRITE) as f64;
    is_needed.then(|| (writes / (now.time - then.time).as_secs_f64()).max(1.0) as u64)
}

fn is_throttled(block: &Block) -> bool {
    block.limits.iops_size == CHUNK_BYTES && block.limits.iops_wr > 0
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
        "iops_size": CHUNK_BYTES,
    });
    qmp::call(domain, "block_set_io_throttle", limits).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// In four seconds, with 100 MiB left before.
    fn limit(copied_mib: u64, dirtied_mib: u64, ready: bool, is_throttled: bool) -> Option<u64> {
        let job = Job { copied_bytes: MIB, total_bytes: 101 * MIB, ready, ..Job::default() };
        let then = Sample { job: job.clone(), time: Instant::now() };
        let copied_bytes = job.copied_bytes + copied_mib * MIB;
        let total_bytes = job.total_bytes + dirtied_mib * MIB;
        let now = Sample {
            job: Job { copied_bytes, total_bytes, ..job },
            time: then.time + Duration::from_secs(4),
        };
        writes_per_second(&then, &now, is_throttled)
    }

    #[test]
    fn only_a_guest_that_outruns_its_mirror_is_throttled() {
        assert_eq!(limit(40, 20, false, false), None);
        assert_eq!(limit(40, 21, false, false), Some(40));
        assert_eq!(limit(40, 40, true, false), Some(40));
    }

    #[test]
    fn the_limit_follows_the_mirror_until_that_has_caught_up() {
        assert_eq!(limit(80, 10, false, true), Some(80));
        assert_eq!(limit(100, 10, true, true), None);
    }
}
