//! The guard stops this host's guests when the host has had no lease for too long, if its administrator wants that. It
//! is a separate process (`pvcd guard`), because it is needed most when the daemon is dead.
//!
//! ```text
//! daemon ──heartbeat acknowledged──▶ lease ──"until then"──▶ guard ──too late──▶ SIGKILL to each guest of this host
//! ```
//! [`Watch`] decides when to strike; it uses neither a clock nor a process. [`keeper`] is the daemon's side: it arms
//! the guard, and tells the leader that it may rely on it. [`petting`] renews the deadline of an armed guard from the
//! thread that sends heartbeats.
//!
//! What must never happen: ending a guest while the host has a valid lease, or while the guard is not armed; ending a
//! process that is not a guest of this host; disarming the guard while the cluster still relies on it.

pub mod emulators;
pub mod keeper;
mod memory;
pub mod petting;
pub mod process;
pub mod socket;
#[cfg(test)]
mod tests;
mod watch;
pub mod watchdog;

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::guard::{Guard, GuardKind};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use keeper::Keeper;
pub use watch::{GuardAction, Terms, Watch};

/// The shortest [`strike_after`], and that of earlier releases. A daemon that was killed is restarted long before.
pub const STRIKE_AFTER: Duration = Duration::from_secs(10);
/// A watchdog that was not petted for this long resets the host. The guard itself strikes earlier by the same time.
pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(4);

/// This long after the end of the lease, no guest runs any more. None is stopped before the fence delay has passed.
pub fn strike_after(fence_delay: Duration) -> Duration {
    STRIKE_AFTER.max(fence_delay + WATCHDOG_TIMEOUT)
}

/// What an armed guard has promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Armed {
    /// The end of the host's lease.
    pub until: SinceBoot,
    /// The leader relies on it, so it stays the same until the guard is disarmed.
    #[serde(default = "shortest_strike_after")]
    pub strike_after: Duration,
}

fn shortest_strike_after() -> Duration {
    STRIKE_AFTER
}

/// Time since the host was booted, including sleep. It is the only clock that the guard and the daemon share.
pub type SinceBoot = Duration;

/// A request of the daemon to the guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ask {
    /// Only return the guard's state.
    Look,
    /// Arm the guard. If it is armed already, this only renews the end of the lease.
    Arm(Armed),
    /// Renew the end of the lease, if the guard is armed. This never arms it.
    Pet { until: SinceBoot },
    /// Disarm the guard, because nobody relies on it any more.
    Disarm,
}

/// The guard's state after a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    pub armed: bool,
    /// It is ending each guest that it finds, because the lease has been over for too long.
    pub striking: bool,
    /// It was told to end, and ends when it is disarmed.
    pub stopping: bool,
    pub kind: Kind,
    /// The name that the watchdog reports. Empty: there is none.
    pub device: String,
    pub strike_after: Duration,
    /// False: it is of an earlier release, and ignores the `strike_after` of a request.
    #[serde(default)]
    pub adjustable: bool,
}

/// [`GuardKind`], in the messages between the two processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Device,
    Softdog,
    Process,
}

impl Answer {
    /// The guard as it is reported to the cluster.
    pub fn guard(&self) -> Guard {
        let kind = match self.kind {
            Kind::Device => GuardKind::Device,
            Kind::Softdog => GuardKind::Softdog,
            Kind::Process => GuardKind::Process,
        };
        Guard { kind, device: self.device.clone(), strike_after: self.strike_after }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the guard can't be used: {0}")]
pub struct GuardError(pub String);

/// The daemon's connection to the guard of its host.
#[async_trait]
pub trait GuardPort: Send + Sync + 'static {
    /// Returns when the request has taken effect. An armed guard will strike from then on, even if its process is
    /// restarted.
    async fn ask(&self, ask: Ask) -> Result<Answer, GuardError>;

    fn now(&self) -> SinceBoot;

    /// Converts a moment of the daemon's clock to the shared clock. A past moment becomes the present.
    fn by_its_clock(&self, moment: Instant) -> SinceBoot {
        self.now() + moment.saturating_duration_since(Instant::now())
    }
}

/// The time since the host was booted.
pub fn since_boot() -> SinceBoot {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec.unsigned_abs() as u32)
}
