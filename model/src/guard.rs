//! The guard of a node: it stops the node's guests when the node's lease has expired. This module has the
//! node's setting for it, the state of the guard, and the time that the leader must wait before it may rely
//! on the guard.
//!
//! ```text
//! heartbeat sent ──LEASE──▶ lease expired ──strike_after──▶ guests stopped ──drift, margin──▶ the leader relies on it
//! ```
//! What must never happen: a node's guard is stored here as active, while nothing on the node would stop its
//! guests (docs/decisions/0019).

use std::fmt;
use std::time::Duration;

use crate::node::Node;
use crate::primary::LEASE;
use crate::world::World;

/// What happens to a node's guests when its lease has expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isolation {
    /// They keep running. The expired lease alone does not prove that they are off.
    #[default]
    Keep,
    /// The node's guard stops them.
    Stop,
}

impl Isolation {
    pub fn as_str(self) -> &'static str {
        match self {
            Isolation::Keep => "keep",
            Isolation::Stop => "stop",
        }
    }
}

impl World {
    /// The isolation that the node must have now. While recovery is disarmed, no other node would start the guests that a
    /// guard has stopped.
    pub fn isolation_of(&self, node: &Node) -> Isolation {
        if self.is_armed() { node.spec.isolation } else { Isolation::Keep }
    }
}

/// What enforces the stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GuardKind {
    /// The guard's process, and a hardware watchdog that resets the host if that process or the kernel
    /// freezes.
    Device,
    /// The guard's process, and the kernel's software watchdog. A kernel that has stopped completely is not
    /// covered.
    Softdog,
    /// Only the guard's process. A frozen host, or a guest that can't be killed, is not covered.
    Process,
}

impl GuardKind {
    pub fn as_str(self) -> &'static str {
        match self {
            GuardKind::Device => "device",
            GuardKind::Softdog => "softdog",
            GuardKind::Process => "process",
        }
    }
}

/// The guard that is active on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guard {
    pub kind: GuardKind,
    /// The name that the watchdog reports, such as "iTCO_wdt". Empty: there is no watchdog.
    pub device: String,
    /// Time after the end of the lease by which no guest runs any more.
    pub strike_after: Duration,
}

impl Guard {
    /// The longest `strike_after` that the leader accepts, because it has to wait for this time.
    pub const STRIKE_AFTER_MAX: Duration = Duration::from_secs(*crate::fence::DELAY_RANGE.end() as u64 + 10);

    /// Time after the last heartbeat that may have been acknowledged, by which certainly no guest runs on the
    /// node.
    pub fn certain_after(&self) -> Duration {
        let second_timeout = if self.device == ITCO { ITCO_TIMEOUT } else { Duration::ZERO };
        let by_its_clock = LEASE + self.strike_after + second_timeout;
        by_its_clock + by_its_clock.mul_f64(DRIFT) + MARGIN
    }
}

/// The watchdog of Intel's chipsets may reset its host only when the guard's timeout has expired twice.
const ITCO: &str = "iTCO_wdt";
const ITCO_TIMEOUT: Duration = Duration::from_secs(4);
/// The largest difference between the speeds of two hosts' clocks: 1 %.
const DRIFT: f64 = 0.01;
/// Time for killed processes to end, and for their last writes to complete.
const MARGIN: Duration = Duration::from_secs(2);

impl fmt::Display for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.strike_after.as_secs_f64();
        match self.kind {
            GuardKind::Device => {
                write!(f, "device {}, strikes {seconds} s after the lease's end", self.device)
            }
            GuardKind::Softdog => write!(
                f,
                "softdog, strikes {seconds} s after the lease's end; a kernel that has stopped is not covered"
            ),
            GuardKind::Process => write!(
                f,
                "process, strikes {seconds} s after the lease's end; no watchdog: a frozen host is not covered"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_waits_for_longer_than_the_guard() {
        let guard = |seconds| Guard {
            kind: GuardKind::Process,
            device: String::new(),
            strike_after: Duration::from_secs(seconds),
        };
        assert_eq!(guard(10).certain_after(), Duration::from_millis(14_625));
        for seconds in [0, 1, 10, 60] {
            let by_a_slow_clock = (LEASE + Duration::from_secs(seconds)).mul_f64(1.01);
            assert!(guard(seconds).certain_after() >= by_a_slow_clock + Duration::from_secs(2));
        }
    }

    #[test]
    fn the_leader_waits_for_the_second_timeout_of_intels_watchdog() {
        let guard = |device: &str| Guard {
            kind: GuardKind::Device,
            device: device.to_owned(),
            strike_after: Duration::from_secs(10),
        };
        assert!(guard("iTCO_wdt").certain_after() >= guard("IPMI").certain_after() + Duration::from_secs(4));
    }

    #[test]
    fn its_limits_are_said() {
        let guard =
            Guard { kind: GuardKind::Process, device: String::new(), strike_after: Duration::from_secs(10) };
        assert!(guard.to_string().contains("a frozen host is not covered"), "{guard}");
    }
}
