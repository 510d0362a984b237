//! Keeps the typed world up to date with the store. Only the differences between two views are decoded.
//! Readers take an O(1) clone. Only this file changes the world.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::change::Collection;
use pvc_model::{Name, Object, ObjectKey, World};
use raft_store::{Entry, Key, Store, View};
use tokio::sync::watch;

use super::error::WatchStop;
use super::events::{self, EventIndex, is_event};
use super::routing::Routes;

/// A follower without a leader, or with a watch that was interrupted, looks at the store again at this
/// interval.
const LOOK_AGAIN: Duration = Duration::from_millis(250);

/// An object in the store that this version can't read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("{key} is in a collection that this version does not know")]
    Collection { key: String },
    #[error("{key} has an invalid name")]
    Name { key: String },
    #[error("{key} could not be read: {detail}")]
    Object { key: String, detail: String },
}

/// Converts the store's key to the key in `model`.
pub fn object_key(key: &Key) -> Result<ObjectKey, DecodeError> {
    let collection = Collection::from_str_opt(&key.collection)
        .ok_or_else(|| DecodeError::Collection { key: key.to_string() })?;
    let name: Name = key.name.parse().map_err(|_| DecodeError::Name { key: key.to_string() })?;
    Ok(ObjectKey { collection, name })
}

/// The key under which the store keeps an object.
pub fn store_key(key: &ObjectKey) -> Key {
    Key { collection: key.collection.as_str().into(), name: key.name.as_str().into() }
}

/// Decodes an object and sets its revision.
pub fn decode(key: &Key, entry: &Entry) -> Result<Object, DecodeError> {
    let object_key = object_key(key)?;
    pvc_proto::convert::decode_object(object_key.collection, &entry.value, entry.revision)
        .map_err(|error| DecodeError::Object { key: key.to_string(), detail: error.to_string() })
}

/// Publishes the world at each revision that this coordinator has applied.
#[derive(Debug)]
pub struct WorldFeed {
    /// The view from which the published world was made, and its events.
    shown: Mutex<(Option<View>, EventIndex)>,
    sender: watch::Sender<World>,
    pub(super) routes: Routes,
}

impl WorldFeed {
    pub fn new(view: &View) -> Arc<Self> {
        let feed = Arc::new(WorldFeed {
            shown: Mutex::default(),
            sender: watch::Sender::new(World::default()),
            routes: Routes::new(),
        });
        feed.advance(view);
        feed
    }

    /// Advances the world to `view` and returns it. A view that is older than the current one changes
    /// nothing.
    pub fn advance(&self, view: &View) -> World {
        // Readers do not wait for the decoding of a commit that they don't need.
        let current = self.current();
        if current.revision >= view.revision && view.revision > 0 {
            return current;
        }
        let (shown, events) = &mut *self.shown.lock();
        let mut world = self.current();
        if shown.as_ref().is_some_and(|older| older.revision >= view.revision) {
            return world;
        }
        let mut update = |key: &Key, old: Option<&Entry>, new: Option<&Entry>| {
            if is_event(key) {
                events.update(key, old, new);
                return None;
            }
            take(&mut world, key, new)
        };
        let mut changed = Vec::new();
        match &*shown {
            Some(older) => changed.extend(
                view.diff(older).filter_map(|(key, old, new)| update(&key, old.as_ref(), new.as_ref())),
            ),
            None => view.iter().for_each(|(key, entry)| drop(update(key, None, Some(entry)))),
        }
        world.revision = view.revision;
        *shown = Some(view.clone());
        let older = self.sender.send_replace(world.clone());
        self.routes.wake(&older, &world, &changed);
        world
    }

    /// Keeps the world up to date with the entries that are applied here, on the leader and on followers.
    pub(super) async fn follow(self: Arc<Self>, store: Store) {
        loop {
            let (stop, was_watching) = match store.watch(self.current().revision) {
                Ok(mut watcher) => loop {
                    match watcher.next().await {
                        Ok(_) => drop(self.advance(&store.view())),
                        Err(end) => break (WatchStop::from(end), true),
                    }
                },
                Err(error) => (WatchStop::from(error), false),
            };
            // If changes were skipped, the difference between the views has all of them.
            self.advance(&store.view());
            if matches!(stop, WatchStop::LostLeader | WatchStop::Stopped) {
                self.routes.interrupted.send_replace(stop);
            }
            if !was_watching {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        }
    }

    /// The view of the current world, and the keys of its newest events.
    pub(super) fn newest_events(&self, limit: usize) -> (View, Vec<Key>) {
        let (view, index) = &*self.shown.lock();
        let view = view.as_ref().expect("a feed begins with a view");
        (view.clone(), index.newest(limit, view.list(events::COLLECTION, "")))
    }

    pub fn current(&self) -> World {
        self.sender.borrow().clone()
    }

    pub fn subscribe(&self) -> watch::Receiver<World> {
        self.sender.subscribe()
    }
}

/// Returns the key of the object that has changed.
fn take(world: &mut World, key: &Key, entry: Option<&Entry>) -> Option<ObjectKey> {
    let change = match entry {
        Some(entry) => decode(key, entry).map(|object| {
            let key = object.key();
            world.put(object);
            key
        }),
        None => object_key(key).inspect(|key| world.delete(key)),
    };
    // Objects that a newer version wrote are skipped. The objects that can be read are still used.
    change.inspect_err(|error| tracing::error!(%error, "skipped an object that can't be read")).ok()
}
