//! Pauses between logins that a BMC has refused. BMCs lock a user after a few wrong passwords, but some also refuse the right one now
//! and then.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const FIRST_PAUSE: Duration = Duration::from_secs(2);
const GROWTH: u32 = 4;
pub(super) const CHECK_PAUSE_MAX: Duration = Duration::from_secs(15 * 60);
/// VMs may be waiting for the answer.
pub(super) const POWER_PAUSE_MAX: Duration = Duration::from_secs(30);

struct Refusal {
    at: Instant,
    pause: Duration,
}

/// By the ciphertext of the password. `pvc node bmc set` creates a new ciphertext, so its login never waits.
#[derive(Default)]
pub(super) struct Refusals(Mutex<BTreeMap<Vec<u8>, Refusal>>);

impl Refusals {
    pub fn must_wait(&self, sealed: &[u8], pause_max: Duration) -> bool {
        self.0.lock().get(sealed).is_some_and(|last| last.at.elapsed() < last.pause.min(pause_max))
    }

    pub fn record(&self, sealed: &[u8]) {
        let mut all = self.0.lock();
        all.retain(|_, last| last.at.elapsed() < CHECK_PAUSE_MAX * 2);
        let pause = all.get(sealed).map_or(FIRST_PAUSE, |last| CHECK_PAUSE_MAX.min(last.pause * GROWTH));
        all.insert(sealed.to_vec(), Refusal { at: Instant::now(), pause });
    }

    pub fn forget(&self, sealed: &[u8]) {
        self.0.lock().remove(sealed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds until each next login, if all are refused.
    async fn pauses(refusals: &Refusals, pause_max: Duration) -> Vec<u64> {
        let mut pauses = Vec::new();
        for _ in 0..7 {
            refusals.record(b"sealed");
            let began = Instant::now();
            while refusals.must_wait(b"sealed", pause_max) {
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            pauses.push(began.elapsed().as_secs());
        }
        pauses
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_until_a_login_works_and_stay_short_for_a_fence() {
        let refusals = Refusals::default();
        assert_eq!(pauses(&refusals, CHECK_PAUSE_MAX).await, [2, 8, 32, 128, 512, 900, 900]);
        assert_eq!(pauses(&refusals, POWER_PAUSE_MAX).await, [30; 7]);
        refusals.forget(b"sealed");
        assert_eq!(pauses(&refusals, POWER_PAUSE_MAX).await, [2, 8, 30, 30, 30, 30, 30]);
    }
}
