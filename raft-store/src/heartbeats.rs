//! Sends the leader's heartbeats. openraft would send them from its ticks, which wake the thread five times for each heartbeat.
//! A leader needs the ticks for nothing else, so they are off while this member leads.
//!
//! What must never happen here: the ticks stay off on a member that does not lead. It would never start an election.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::rt::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::store::Inner;

/// Runs until the store stops.
pub(crate) async fn send(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let mut metrics = inner.raft.server_metrics();
    loop {
        let leads = metrics.borrow_watched().state == ServerState::Leader;
        inner.raft.runtime_config().tick(!leads);
        let send = async {
            if !leads {
                return std::future::pending().await;
            }
            while inner.raft.trigger().heartbeat().await.is_ok() {
                inner.next_period(inner.options.timing.heartbeat).await;
            }
        };
        // Heartbeats and metrics both end when Raft has stopped.
        tokio::select! {
            changed = metrics.wait_until(|now| (now.state == ServerState::Leader) != leads) => if changed.is_err() { return },
            () = send => return,
            _ = closing.wait_for(|closing| *closing), if !leads => return,
        }
    }
}

impl Inner {
    /// Sleeps until the next multiple of `period` since the store was opened. Periodic tasks thus share their wake-ups.
    pub async fn next_period(&self, period: Duration) {
        let now = Instant::now();
        let past = (now - self.opened).as_nanos() % period.as_nanos();
        sleep_until(now + period - Duration::from_nanos(past as u64)).await;
    }
}
