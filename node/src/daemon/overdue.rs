//! Finds a stream of assignments whose coordinator is frozen or cut off from the leader. The answers to heartbeats show the
//! leader's revision, and a working stream reaches it soon.

use std::time::Duration;

use pvc_model::Revision;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Three times the delay of a bookmark. The lease covers a view for 2.5 s after the leader has left it behind.
const BEHIND_MAX: Duration = Duration::from_millis(1500);

pub struct Overdue {
    acknowledged: watch::Receiver<Revision>,
    /// None before the first message, which may be very large.
    received: Option<Revision>,
    at: Option<Instant>,
}

impl Overdue {
    /// `acknowledged`: the revision in the last answer to a heartbeat.
    pub fn new(acknowledged: watch::Receiver<Revision>) -> Self {
        Overdue { acknowledged, received: None, at: None }
    }

    pub fn received(&mut self, revision: Revision) {
        (self.received, self.at) = (Some(revision), None);
    }

    /// Resolves when the stream has been behind the leader for too long without a message. Cancel-safe.
    pub async fn wait(&mut self) {
        let is_ahead = |leader: &Revision| self.received.is_some_and(|own| own < *leader);
        if self.acknowledged.wait_for(is_ahead).await.is_err() {
            return std::future::pending().await;
        }
        sleep_until(*self.at.get_or_insert_with(|| Instant::now() + BEHIND_MAX)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_stream_that_stays_behind_is_overdue() {
        let leader = watch::Sender::new(5);
        let mut overdue = Overdue::new(leader.subscribe());
        let is_within = async |overdue: &mut Overdue, ms| {
            tokio::time::timeout(Duration::from_millis(ms), overdue.wait()).await.is_ok()
        };
        assert!(!is_within(&mut overdue, 60_000).await, "before the first message");
        overdue.received(5);
        assert!(!is_within(&mut overdue, 60_000).await, "in an idle cluster");
        leader.send_replace(9);
        assert!(!is_within(&mut overdue, 1000).await);
        overdue.received(7);
        assert!(!is_within(&mut overdue, 1000).await, "it is behind, but it advances");
        assert!(is_within(&mut overdue, 600).await, "the time of a cancelled wait counts");
    }
}
