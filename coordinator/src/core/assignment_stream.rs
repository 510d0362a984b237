//! When a node gets its assignments: at once if a commit concerns it, and otherwise a bookmark a little later.

use std::collections::BTreeSet;
use std::time::Duration;

use pvc_model::{Name, Uid, World};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::assignments::{Assignments, SentState};
use super::error::WatchStop;
use super::world::WorldFeed;

/// When only objects of other nodes change, the node gets the new revision after this delay.
const BOOKMARK_DELAY: Duration = Duration::from_millis(500);

/// The stream of messages to one node. Dropping it ends it.
pub struct AssignmentStream {
    node: Name,
    worlds: watch::Receiver<World>,
    concerned: watch::Receiver<()>,
    interrupted: watch::Receiver<WatchStop>,
    sent: SentState,
    /// The revision of the last message.
    revision: u64,
    bookmark_at: Option<Instant>,
    first: Option<Assignments>,
}

impl AssignmentStream {
    /// `guests` run on the host now. Their VMs are sent wherever they are placed.
    pub(super) fn new(node: Name, guests: BTreeSet<Uid>, feed: &WorldFeed) -> Self {
        let (concerned, interrupted) = (feed.routes.of_node(&node), feed.routes.interrupted.subscribe());
        let (sent, first) = SentState::begin(&node, guests, &feed.current());
        let (worlds, revision, first) = (feed.subscribe(), first.revision, Some(first));
        AssignmentStream { node, worlds, concerned, interrupted, sent, revision, bookmark_at: None, first }
    }

    /// Waits for the next message. An error ends the stream: the node then opens a new one, at this
    /// coordinator or another. Cancel-safe.
    pub async fn next(&mut self) -> Result<Assignments, WatchStop> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        loop {
            let bookmark = async {
                if self.bookmark_at.is_none() {
                    let sent = self.revision;
                    self.worlds.wait_for(|world| world.revision > sent).await.map(drop)?;
                }
                sleep_until(*self.bookmark_at.get_or_insert_with(|| Instant::now() + BOOKMARK_DELAY)).await;
                Ok(true)
            };
            let is_due = tokio::select! {
                biased;
                _ = self.interrupted.changed() => return Err(*self.interrupted.borrow()),
                due = bookmark => due,
                changed = self.concerned.changed() => changed.map(|()| false),
            };
            let is_due = is_due.map_err(|_| WatchStop::Stopped)?;
            let world = self.worlds.borrow().clone();
            let message = self.sent.step(&self.node, &world);
            if is_due || !message.is_empty() {
                (self.revision, self.bookmark_at) = (message.revision, None);
                return Ok(message);
            }
        }
    }
}
