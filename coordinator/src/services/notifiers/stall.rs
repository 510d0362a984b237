//! Notices a leader whose log commits nothing. If its own disk hangs and the other voters are no quorum, it stays the leader, and
//! they still answer its heartbeats. No fault can be stored then.

use std::time::Duration;

use raft_store::{Revision, Role, Status};
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Stall {
    /// The last applied entry, and since when later ones have waited.
    waiting: Option<(Revision, Instant)>,
}

impl Stall {
    /// Whether this member leads, and no entry was applied although one has waited for long.
    pub fn is_shown_by(&mut self, status: &Status, now: Instant) -> bool {
        let stored = status.members.iter().filter_map(|known| known.matched);
        let waits = status.role == Role::Leader && stored.fold(status.last_log, u64::max) > status.applied;
        self.waiting = self.waiting.filter(|(applied, _)| waits && *applied == status.applied);
        waits && now - self.waiting.get_or_insert((status.applied, now)).1 >= TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_whose_entries_wait_for_long_is_stalled() {
        let began = Instant::now();
        let mut stall = Stall::default();
        let mut is_stalled = |role, applied, last_log, seconds| {
            let status = Status { role, applied, last_log, ..Status::default() };
            stall.is_shown_by(&status, began + Duration::from_secs(seconds))
        };
        assert!(!is_stalled(Role::Leader, 5, 5, 0) && !is_stalled(Role::Leader, 5, 5, 100), "it is idle");
        assert!(!is_stalled(Role::Leader, 5, 6, 200) && !is_stalled(Role::Leader, 6, 7, 300), "it is busy");
        assert!(!is_stalled(Role::Leader, 6, 8, 319));
        assert!(is_stalled(Role::Leader, 6, 8, 320));
        assert!(!is_stalled(Role::Follower, 6, 8, 400));
    }
}
