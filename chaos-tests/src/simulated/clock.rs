//! The wall clocks of simulated hosts.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use pvc_model::Timestamp;
use tokio::time::Instant;

/// The start time of every simulation, in milliseconds since 1970.
pub(super) const EPOCH_MS: i64 = 1_700_000_000_000;

/// A host's wall clock. It follows virtual time with an individual error, which may jump.
#[derive(Clone)]
pub struct Clock {
    begun: Instant,
    skew: Arc<AtomicI64>,
}

impl Clock {
    pub fn new(begun: Instant, skew: Arc<AtomicI64>) -> Clock {
        Clock { begun, skew }
    }

    pub fn now_ms(&self) -> u64 {
        (EPOCH_MS + self.skew_ms() + self.begun.elapsed().as_millis() as i64) as u64
    }

    fn skew_ms(&self) -> i64 {
        self.skew.load(Ordering::Relaxed)
    }

    /// The instant at which this clock showed the given time. Wrong if the clock has jumped since.
    pub fn instant(&self, shown: Timestamp) -> Instant {
        let since_begun = shown.0 as i64 - EPOCH_MS - self.skew_ms();
        self.begun + Duration::from_millis(since_begun.max(0) as u64)
    }
}
