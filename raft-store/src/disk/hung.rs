//! Makes a leader whose disk hangs step down. Its followers would go on committing, so no election would end its term, and all
//! that it can't write would pile up in its memory.
//!
//! It is not elected again while the disk hangs, because a candidate must store its vote first.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::member::MemberId;
use crate::status::{Role, Status};
use crate::store::Inner;

/// A disk that stores no entry for this long, while those of a quorum do, counts as hung.
const TIMEOUT: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the store stops.
pub(crate) async fn step_down(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let (mut stored, mut since) = (None, Instant::now());
    while tokio::time::timeout(INTERVAL, closing.wait_for(|closing| *closing)).await.is_err() {
        let status = inner.status.borrow().clone();
        let own =
            status.members.iter().find(|known| known.member.id == status.id).and_then(|own| own.matched);
        let Some(next) = successor(&status, own).filter(|_| own == stored) else {
            (stored, since) = (own, Instant::now());
            continue;
        };
        if since.elapsed() < TIMEOUT {
            continue;
        }
        tracing::error!(to = next, "the log's disk hangs: handing the leadership over");
        if inner.raft.trigger().transfer_leader(next).await.is_err() {
            return;
        }
        inner.resigned.send_replace(Some(status.term));
    }
}

/// The voter with the longest log, if this member leads, and a quorum that still answers has stored more than `own`.
fn successor(status: &Status, own: Option<u64>) -> Option<MemberId> {
    let voters = status.members.iter().filter(|known| known.voter);
    let ahead = voters.clone().filter(|known| known.matched > own && known.answers());
    let is_quorum = ahead.count() * 2 > voters.count();
    status.successor(|_| true).filter(|_| status.role == Role::Leader && is_quorum)
}
