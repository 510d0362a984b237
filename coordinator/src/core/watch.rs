//! Watches the changes of typed objects: whole transactions in order. A watch can be resumed from a revision.
//!
//! While there are watches, one task reads the store's changes, decodes them, and wakes the watches that they concern.
//! A watch that begins in the past reads the store itself until it has caught up with that task.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::{Object, ObjectKey, World};
use raft_store::{Event, Store, WatchEnd, WatchError, WatchEvent, Watcher};
use tokio::sync::{mpsc, oneshot, watch};

use super::error::WatchStop;
use super::events::is_event;
use super::world::{decode, object_key};

/// A watch that nothing concerns learns the revision after this time.
const BOOKMARK_EVERY: Duration = Duration::from_secs(5);

/// The change of one object in one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: ObjectKey,
    pub old: Option<Object>,
    pub new: Option<Object>,
}

#[derive(Clone, Debug)]
pub enum Changed {
    /// All changes of one log entry, and a world that includes them. The world may be newer.
    Objects { revision: u64, changes: Arc<[Change]>, world: World },
    /// All changes up to this revision have been delivered.
    Bookmark { revision: u64 },
}

type Commit = (u64, Arc<[Change]>);
type Concerns = dyn Fn(&World, &[Change]) -> bool + Send;

struct Subscriber {
    concerns: Box<Concerns>,
    queue: mpsc::Sender<Commit>,
    end: oneshot::Sender<WatchStop>,
}

#[derive(Default)]
struct Subscribers {
    all: Vec<Subscriber>,
    /// Up to where the task has delivered. None: it does not run.
    revision: Option<u64>,
}

/// All watches of one coordinator.
#[derive(Clone)]
pub(super) struct Watches {
    store: Store,
    worlds: watch::Receiver<World>,
    subscribers: Arc<Mutex<Subscribers>>,
}

impl Watches {
    pub fn new(store: Store, worlds: watch::Receiver<World>) -> Self {
        Watches { store, worlds, subscribers: Arc::default() }
    }

    pub fn open(&self, from: u64, concerns: Box<Concerns>) -> Result<ObjectWatch, WatchStop> {
        let own = self.store.watch(from)?;
        let limits = &self.store.options().limits;
        let mut subscribers = self.subscribers.lock();
        if subscribers.all.len() >= limits.watchers {
            subscribers.all.retain(|subscriber| !subscriber.queue.is_closed());
        }
        if subscribers.all.len() >= limits.watchers {
            return Err(WatchStop::TooMany(limits.watchers));
        }
        let shared_from = *subscribers.revision.get_or_insert_with(|| {
            let revision = self.worlds.borrow().revision;
            tokio::spawn(self.clone().deliver(revision));
            revision
        });
        let ((sender, queue), (end, ended)) =
            (mpsc::channel(limits.watcher_queue.max(1)), oneshot::channel());
        subscribers.all.push(Subscriber { concerns, queue: sender, end });
        Ok(ObjectWatch { watches: self.clone(), seen: from, own: Some(own), shared_from, queue, ended })
    }

    async fn deliver(mut self, mut revision: u64) {
        let stop = loop {
            match self.deliver_from(&mut revision).await {
                Ok(()) => return,
                // The store still has the changes that did not fit into the queue.
                Err(WatchStop::TooSlow) => {}
                Err(stop) => break stop,
            }
        };
        for subscriber in std::mem::take(&mut *self.subscribers.lock()).all {
            let _ = subscriber.end.send(stop);
        }
    }

    /// Returns when no watch is left.
    async fn deliver_from(&mut self, delivered: &mut u64) -> Result<(), WatchStop> {
        let mut watcher = self.store.watch(*delivered)?;
        loop {
            let event = watcher.next().await?;
            let changed = self.decoded(event).await?;
            let mut subscribers = self.subscribers.lock();
            if let Changed::Objects { revision, changes, world } = &changed {
                let is_behind = |it: &mut Subscriber| {
                    (it.concerns)(world, changes) && it.queue.try_send((*revision, changes.clone())).is_err()
                };
                for behind in subscribers.all.extract_if(.., is_behind) {
                    let _ = behind.end.send(WatchStop::TooSlow);
                }
            }
            subscribers.all.retain(|subscriber| !subscriber.queue.is_closed());
            *delivered = changed.revision();
            subscribers.revision = (!subscribers.all.is_empty()).then_some(*delivered);
            if subscribers.all.is_empty() {
                return Ok(());
            }
        }
    }

    async fn decoded(&mut self, event: WatchEvent) -> Result<Changed, WatchStop> {
        let WatchEvent::Changes { revision, events } = event else {
            return Ok(Changed::Bookmark { revision: event.revision() });
        };
        let world = self.worlds.wait_for(|world| world.revision >= revision).await;
        let world = world.map_err(|_| WatchStop::Stopped)?.clone();
        Ok(Changed::Objects { revision, changes: changes(&events), world })
    }
}

impl Changed {
    fn revision(&self) -> u64 {
        let (Changed::Objects { revision, .. } | Changed::Bookmark { revision }) = self;
        *revision
    }
}

/// A running watch. Dropping it ends it.
pub struct ObjectWatch {
    watches: Watches,
    seen: u64,
    /// For the changes up to `shared_from`. The queue has the later ones.
    own: Option<Watcher>,
    shared_from: u64,
    queue: mpsc::Receiver<Commit>,
    ended: oneshot::Receiver<WatchStop>,
}

impl ObjectWatch {
    /// Waits for the next changes that may concern the watch. Not cancel-safe.
    pub async fn next(&mut self) -> Result<Changed, WatchStop> {
        self.own.take_if(|_| self.seen >= self.shared_from);
        let changed = match &mut self.own {
            Some(own) => {
                let event = own.next().await?;
                self.watches.decoded(event).await?
            }
            None => self.next_shared().await?,
        };
        self.seen = changed.revision();
        Ok(changed)
    }

    async fn next_shared(&mut self) -> Result<Changed, WatchStop> {
        loop {
            match tokio::time::timeout(BOOKMARK_EVERY, self.queue.recv()).await {
                Ok(Some((revision, changes))) if revision > self.seen => {
                    return Ok(Changed::Objects {
                        revision,
                        changes,
                        world: self.watches.worlds.borrow().clone(),
                    });
                }
                Ok(Some(_)) => {}
                Ok(None) => return Err(self.end().await),
                Err(_) => {
                    // Nothing is delivered while the lock is held, so the revision and the queue match.
                    let subscribers = self.watches.subscribers.lock();
                    if let Some(revision) = subscribers.revision
                        && self.queue.is_empty()
                        && !self.queue.is_closed()
                    {
                        return Ok(Changed::Bookmark { revision: revision.max(self.seen) });
                    }
                }
            }
        }
    }

    async fn end(&mut self) -> WatchStop {
        if self.ended.is_terminated() {
            WatchStop::Stopped
        } else {
            (&mut self.ended).await.unwrap_or(WatchStop::Stopped)
        }
    }
}

fn changes(events: &[Event]) -> Arc<[Change]> {
    let change = |event: &Event| {
        let read = |entry: &Option<raft_store::Entry>| {
            entry.as_ref().map(|entry| decode(&event.key, entry)).transpose()
        };
        let change = object_key(&event.key)
            .and_then(|key| Ok(Change { key, old: read(&event.old)?, new: read(&event.new)? }));
        change.inspect_err(|error| tracing::error!(%error, "skipped a change that can't be read")).ok()
    };
    events.iter().filter(|event| !is_event(&event.key)).filter_map(change).collect()
}

impl From<WatchEnd> for WatchStop {
    fn from(end: WatchEnd) -> Self {
        match end {
            WatchEnd::TooSlow => WatchStop::TooSlow,
            WatchEnd::LostLeader => WatchStop::LostLeader,
            WatchEnd::Compacted => WatchStop::Compacted,
            WatchEnd::Stopped => WatchStop::Stopped,
        }
    }
}

impl From<WatchError> for WatchStop {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::Compacted { .. } => WatchStop::Compacted,
            WatchError::NoLeader => WatchStop::LostLeader,
            WatchError::TooMany { limit } => WatchStop::TooMany(limit),
            WatchError::Stopped => WatchStop::Stopped,
        }
    }
}
