//! Receives the node's assignments, and publishes its view.
//!
//! What must never happen here: waiting for the hypervisor, because the primary's addresses need a current view; applying
//! assignments of an earlier incarnation.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::Uid;
use tokio::sync::{Notify, watch};

use super::heartbeat::HeartbeatPayload;
use super::link::{AssignmentStream, Assignments, LinkError};
use super::view::NodeView;
use super::{AgentError, Deps, SharedView};
use crate::ceph;

pub(super) const RECONNECT_AFTER: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamState {
    Open,
    Broken,
}

pub(super) struct Feed {
    deps: Arc<Deps>,
    payload: Arc<Mutex<HeartbeatPayload>>,
    view: watch::Sender<Arc<NodeView>>,
    news: watch::Sender<StreamState>,
    /// The guests at the last listing. A new stream has their VMs, also if they are placed elsewhere.
    guests: Mutex<Vec<Uid>>,
    reopening: Notify,
}

impl Feed {
    pub fn new(deps: Arc<Deps>, payload: Arc<Mutex<HeartbeatPayload>>) -> Self {
        Feed {
            deps,
            payload,
            view: watch::Sender::default(),
            news: watch::Sender::new(StreamState::Broken),
            guests: Mutex::default(),
            reopening: Notify::new(),
        }
    }

    pub fn views(&self) -> SharedView {
        self.view.subscribe()
    }

    /// It changes with each message but a bookmark. A busy cluster sends each node two of these a second.
    pub fn news(&self) -> watch::Receiver<StreamState> {
        self.news.subscribe()
    }

    pub fn set_session(&self, session: u64) {
        self.view.send_modify(|view| Arc::make_mut(view).session = session);
    }

    pub fn set_guests(&self, guests: Vec<Uid>) {
        *self.guests.lock() = guests;
    }

    /// Asks for a new stream. The present one stays if that fails.
    pub fn reopen(&self) {
        self.reopening.notify_one();
    }

    /// Returns only when the cluster refuses the node.
    pub async fn follow(&self, mut stream: Box<dyn AssignmentStream>) -> AgentError {
        loop {
            let received = tokio::select! {
                biased;
                () = self.reopening.notified() => None,
                received = stream.next() => Some(received),
            };
            let Some(received) = received else {
                stream = self.try_open().await.unwrap_or(stream);
                continue;
            };
            if let Err(error) = received.and_then(|assignments| self.take(assignments)) {
                tracing::info!(%error, "the stream of assignments has ended; opening it again");
                self.news.send_replace(StreamState::Broken);
                stream = loop {
                    match self.open_or_pause().await {
                        Ok(Some(opened)) => break opened,
                        Ok(None) => {}
                        Err(refusal) => return refusal,
                    }
                };
            }
        }
    }

    /// None: it is time to try again.
    pub async fn open_or_pause(&self) -> Result<Option<Box<dyn AssignmentStream>>, AgentError> {
        match self.try_open().await {
            Ok(stream) => Ok(Some(stream)),
            Err(LinkError::Rejected(refusal)) => {
                Err(AgentError::Refused { node: self.deps.me.clone(), detail: refusal.to_string() })
            }
            Err(error) => {
                tracing::debug!(%error, "no assignments yet");
                tokio::time::sleep(RECONNECT_AFTER).await;
                Ok(None)
            }
        }
    }

    /// Also takes the first message, which holds everything.
    async fn try_open(&self) -> Result<Box<dyn AssignmentStream>, LinkError> {
        let guests = self.guests.lock().clone();
        let mut stream = self.deps.link.assignments(&self.deps.me, guests).await?;
        self.take(stream.next().await?)?;
        Ok(stream)
    }

    fn take(&self, assignments: Assignments) -> Result<(), LinkError> {
        if !self.deps.incarnation.admits(assignments.incarnation) {
            return Err(LinkError::Unavailable(format!(
                "the coordinator is in incarnation {} of the cluster, and a later one has begun",
                assignments.incarnation
            )));
        }
        let mut view = NodeView::clone(&self.view.borrow());
        let is_news = !is_bookmark(&assignments, &view);
        let has_pools = assignments.ceph.is_some() || assignments.pools.is_some();
        view.take(assignments);
        if has_pools {
            // The pools need a new key at once. If this fails, the task for Ceph's programs repeats and reports it.
            if let Some((access, places)) = view.ceph.as_ref().zip(self.deps.settings.ceph.as_ref()) {
                drop(ceph::write_files(access, places));
            }
            self.deps.pools.follow(view.ceph.as_ref(), &view.pools);
        }
        self.payload.lock().view_revision = view.revision;
        self.view.send_replace(Arc::new(view));
        if is_news {
            self.news.send_replace(StreamState::Open);
        }
        Ok(())
    }
}

/// Whether it only brings a new revision. Each message repeats the incarnation, the feature level and the fence delay.
fn is_bookmark(assignments: &Assignments, view: &NodeView) -> bool {
    let bookmark = Assignments {
        revision: assignments.revision,
        incarnation: view.incarnation,
        level: view.level,
        fence_delay_seconds: view.fence_delay_seconds,
        ..Assignments::default()
    };
    *assignments == bookmark
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::lease::Lease;
    use crate::agent::tests::leader::Leader;
    use crate::agent::tests::{deps, name};
    use crate::hypervisor::fake::{FakeWorld, Timing};

    #[tokio::test]
    async fn a_bookmark_advances_the_view_and_is_no_news() {
        let hosts = FakeWorld::new(Timing::default());
        let deps = deps(&Leader::new(), &hosts, &name("hv1"), Lease::default());
        let feed = Feed::new(Arc::new(deps), Arc::default());
        let bookmark =
            |revision| Assignments { revision, level: 2, fence_delay_seconds: 30, ..Assignments::default() };
        for (message, is_news) in [
            (bookmark(2), false),
            (Assignments { count_guests: true, ..bookmark(3) }, true),
            (Assignments { level: 3, ..bookmark(4) }, true),
            (Assignments { fence_delay_seconds: 60, ..bookmark(5) }, true),
            (Assignments { incarnation: 1, ..bookmark(6) }, true),
        ] {
            feed.take(bookmark(message.revision - 1)).expect("its incarnation");
            let news = feed.news();
            let revision = message.revision;
            feed.take(message).expect("its incarnation");
            assert_eq!(feed.views().borrow().revision, revision);
            assert_eq!(news.has_changed().expect("it is open"), is_news, "{revision}");
        }
    }
}
