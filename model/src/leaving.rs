//! Hosts that are shut down in an orderly way. The node announces it first, so the cluster knows that the
//! host goes down on purpose.
//!
//! ```text
//! shutdown announced ──▶ leaving ──its guests are gone──▶ empty ──▶ stops answering, and is not fenced
//!                           │                               │
//!                           └──stops answering: fenced      └──a new session──▶ takes VMs again
//! ```
//! What must never happen: a node that became unreachable while it had guests counts as shut down.

use std::time::Duration;

use crate::time::Timestamp;

/// If a node keeps its VMs during a shutdown (`Keep`), it must be back within this time. Otherwise it is
/// fenced like any other.
pub const KEEP_FOR: Duration = Duration::from_secs(900);

/// What happens to a node's VMs when its host is shut down in an orderly way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum OnShutdown {
    /// They move to other nodes, and return when the node is back. A VM that fits on no other node, or can't
    /// be moved in time, is shut down until then.
    #[default]
    Move,
    /// They are shut down, and started again when the node is back.
    Stop,
    /// Nothing is done for them: they end with their host, and start again when it is back.
    Keep,
}

impl OnShutdown {
    pub fn as_str(self) -> &'static str {
        match self {
            OnShutdown::Move => "move",
            OnShutdown::Stop => "stop",
            OnShutdown::Keep => "keep",
        }
    }
}

/// A node whose host is being shut down, or was shut down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaving {
    /// When the node announced it, by the leader's clock.
    pub since: Timestamp,
    /// The node's setting `on_shutdown` at that time.
    pub policy: OnShutdown,
    /// The session of the daemon that announced it. A newer session means that the host is up again.
    pub session: u64,
    /// For how many seconds the daemon can delay the shutdown of the host.
    pub within_seconds: u32,
    /// No guest runs there, and none may start before the node is back.
    pub empty: bool,
    /// The node has not announced it: the whole cluster is being shut down.
    pub with_cluster: bool,
    /// The daemon of `session` must power its host off.
    pub power_off: bool,
}

impl Leaving {
    /// Whether the announced shutdown explains why the node does not answer. `silent_for`: the time without
    /// an answer, as far as this leader knows.
    pub fn excuses(&self, silent_for: Duration) -> bool {
        self.empty || self.policy == OnShutdown::Keep && silent_for < KEEP_FOR
    }

    /// Whether the time for moving VMs is over. The remaining ones are then shut down while there is still
    /// time.
    pub fn is_late(&self, now: Timestamp) -> bool {
        now.millis_since(self.since) >= u64::from(self.within_seconds) * 1000 * 2 / 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_announced_silence_is_excused() {
        let leaving = |policy, empty| Leaving {
            since: Timestamp(1_000),
            policy,
            session: 1,
            within_seconds: 900,
            empty,
            with_cluster: false,
            power_off: false,
        };
        let s = Duration::from_secs;
        for policy in [OnShutdown::Move, OnShutdown::Stop] {
            assert!(!leaving(policy, false).excuses(s(3)), "guests may run there");
            assert!(leaving(policy, true).excuses(s(1_000_000)));
        }
        assert!(leaving(OnShutdown::Keep, false).excuses(s(899)));
        assert!(!leaving(OnShutdown::Keep, false).excuses(s(900)), "it does not come back");
        assert!(!leaving(OnShutdown::Move, false).is_late(Timestamp(600_999)));
        assert!(leaving(OnShutdown::Move, false).is_late(Timestamp(601_000)));
    }
}
