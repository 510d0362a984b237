//! The core's only inputs from outside: clocks and randomness. The simulator has its own implementation.

use std::time::Duration;

use pvc_model::{Changes, World};
use rustix::time::{ClockId, clock_gettime};

/// Wall clock and randomness. Monotonic time comes from tokio, which the simulator runs on virtual time.
pub trait Environment: Send + Sync + 'static {
    /// Milliseconds since 1970-01-01 UTC. Only for display: no safety decision depends on it.
    fn wall_now_ms(&self) -> u64;
    /// 128 new random bits, from which identities and jitter are derived.
    fn seed(&self) -> [u64; 2];
    /// The CPU time that this thread has used. In a simulation, computing takes no time.
    fn cpu_time(&self) -> Duration {
        Duration::ZERO
    }
    /// Is shown every decision before it is proposed. Tests and the simulator check it here.
    fn decided(&self, _before: &World, _after: &World, _changes: &Changes) {}
}

/// The environment of a real host.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemEnvironment;

impl Environment for SystemEnvironment {
    fn wall_now_ms(&self) -> u64 {
        // A clock before 1970 is no reason to stop, because times are only displayed.
        u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0)
    }

    fn seed(&self) -> [u64; 2] {
        rand::random()
    }

    fn cpu_time(&self) -> Duration {
        clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
    }
}
