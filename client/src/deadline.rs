//! When a call is given up. A slow method may take minutes, but only while a coordinator shows that it is at work.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) struct Deadline {
    pub budget: Duration,
    /// No extension goes beyond it.
    pub limit: Instant,
    at: Mutex<Instant>,
}

impl Deadline {
    pub fn new(budget: Duration, limit: Duration) -> Self {
        let now = Instant::now();
        Deadline { budget, limit: now + limit.max(budget), at: Mutex::new(now + budget) }
    }

    pub fn at(&self) -> Instant {
        *self.at.lock()
    }

    /// Whether another attempt can follow this pause. It needs time too: one that is cut off would hide the reasons of the earlier ones.
    pub fn has_time_after(&self, pause: Duration) -> bool {
        Instant::now() + pause * 2 < self.at()
    }

    /// A coordinator is working on the call.
    pub fn extend(&self) {
        *self.at.lock() = self.limit.min(Instant::now() + self.budget);
    }
}
