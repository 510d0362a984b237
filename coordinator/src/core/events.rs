//! Events are stored beside the objects. Each event is part of the log entry with the change that caused it,
//! and costs no entry of its own. If an entry would become too large with its events, the events are left
//! out, because the change is more important.

use std::collections::{BTreeSet, HashMap};
use std::sync::LazyLock;

use bytes::Bytes;
use prost::Message as _;
use pvc_model::event::{Event, KEPT, KEPT_OF_REMOVED, ObjectEvents, removed};
use pvc_model::{Timestamp, Uid};
use pvc_proto::convert::{decode_event, encode_event};
use pvc_proto::v1;
use raft_store::{Entry, Key, Revision, View};

pub(super) const COLLECTION: &str = "events";
/// Some times the default length of a list, so that deletions seldom leave too few.
const INDEXED_MAX: usize = 4096;

/// Whether this key belongs to an event. Otherwise it belongs to an object.
pub fn is_event(key: &Key) -> bool {
    &*key.collection == COLLECTION
}

/// An object's events, newest first.
pub fn events_of(view: &View, uid: Uid) -> Vec<v1::Event> {
    let mut found: Vec<v1::Event> = read(view, &prefix(uid)).map(|(_, event)| event).collect();
    found.reverse();
    found
}

/// The keys of the newest events, in the order in which they were written. Events of removed objects are left out: they were
/// written again, so their revisions say nothing.
#[derive(Debug, Default)]
pub(super) struct EventIndex {
    newest: BTreeSet<(Revision, Key)>,
    /// The events up to this one are not in the index.
    dropped: Option<(Revision, Key)>,
}

impl EventIndex {
    pub fn update(&mut self, key: &Key, old: Option<&Entry>, new: Option<&Entry>) {
        if let Some(old) = old {
            self.newest.remove(&(old.revision, key.clone()));
        }
        let new = new.and_then(|new| position((key, new)));
        if new > self.dropped {
            self.newest.extend(new);
        }
        if self.newest.len() > INDEXED_MAX {
            self.dropped = self.newest.pop_first();
        }
    }

    /// Newest first. `events`: all, which are read only if the index has too few.
    pub fn newest<'a>(&self, limit: usize, events: impl Iterator<Item = (&'a Key, &'a Entry)>) -> Vec<Key> {
        let is_enough = self.newest.len() >= limit || self.dropped.is_none();
        let all = if is_enough { &self.newest } else { &events.filter_map(position).collect() };
        all.iter().rev().take(limit).map(|(_, key)| key.clone()).collect()
    }
}

fn position((key, entry): (&Key, &Entry)) -> Option<(Revision, Key)> {
    static OF_REMOVED: LazyLock<String> = LazyLock::new(|| prefix(removed()));
    (!key.name.starts_with(&*OF_REMOVED)).then(|| (entry.revision, key.clone()))
}

/// The newest events of all objects, including removed ones, newest first. `newest`: from the view's [`EventIndex`]. Older
/// releases stored events without the name of their object: `subject_of` finds it from the uid.
pub(super) fn newest_events(
    view: &View,
    newest: &[Key],
    limit: usize,
    subject_of: impl Fn(&str) -> Option<String>,
) -> Vec<v1::Event> {
    let of_removed = prefix(removed());
    let mut all: Vec<v1::Event> = read(view, &of_removed)
        .chain(newest.iter().rev().filter_map(|key| decoded((key, view.get(key)?))))
        .map(|(key, mut event)| {
            if event.subject.is_empty() {
                let uid = key.name.split('.').next().unwrap_or_default();
                event.subject = subject_of(uid).unwrap_or_default();
            }
            event
        })
        .collect();
    // A stable sort: events of the same decision keep their order.
    all.sort_by_key(|event| event.time.as_ref().map(|time| (time.seconds, time.nanos)));
    all.reverse();
    all.truncate(limit);
    all
}

fn read<'a>(view: &'a View, prefix: &'a str) -> impl Iterator<Item = (&'a Key, v1::Event)> {
    view.list(COLLECTION, prefix).filter_map(decoded)
}

fn decoded<'a>((key, entry): (&'a Key, &Entry)) -> Option<(&'a Key, v1::Event)> {
    let event = decode_event(&entry.value);
    Some((
        key,
        event
            .inspect_err(|error| tracing::error!(%key, %error, "skipped an event that can't be read"))
            .ok()?,
    ))
}

/// The event numbers that one round of decisions has used.
#[derive(Debug, Default)]
pub(super) struct Numbers {
    /// The number of the newest event, for each object that got an event in this round.
    newest: HashMap<Uid, u64>,
}

/// The events that one decision adds to the store, and those that it deletes.
#[derive(Debug, Default)]
pub(super) struct Recorded {
    pub puts: Vec<(Key, Bytes)>,
    pub deletes: Vec<Key>,
    newest: Vec<(Uid, u64)>,
}

impl Recorded {
    pub fn bytes(&self) -> usize {
        self.puts.iter().map(|(_, value)| value.len()).sum()
    }

    pub fn operations(&self) -> usize {
        self.puts.len() + self.deletes.len()
    }
}

impl Numbers {
    pub fn record(&self, view: &View, told: &[ObjectEvents], at: Timestamp, actor: &str) -> Recorded {
        let mut recorded = Recorded::default();
        for told in told {
            let events = told.said.iter().map(|said| Event {
                at,
                subject: told.subject.clone(),
                topic: said.topic.to_owned(),
                text: said.text.clone(),
                actor: actor.to_owned(),
            });
            let events = events.map(|event| Bytes::from(encode_event(&event)));
            if told.gone {
                let prefix = prefix(told.uid);
                let before = read(view, &prefix).map(|(key, event)| {
                    recorded.deletes.push(key.clone());
                    Bytes::from(v1::Event { subject: told.subject.clone(), ..event }.encode_to_vec())
                });
                let all: Vec<Bytes> = before.chain(events).collect();
                self.append(&mut recorded, view, removed(), KEPT_OF_REMOVED, all);
            } else {
                self.append(&mut recorded, view, told.uid, KEPT, events);
            }
        }
        recorded
    }

    /// Adds events after the existing ones of `uid`, and deletes all but the newest `kept`.
    fn append(
        &self,
        recorded: &mut Recorded,
        view: &View,
        uid: Uid,
        kept: usize,
        events: impl IntoIterator<Item = Bytes>,
    ) {
        let last = recorded.newest.iter().rev().find(|(of, _)| *of == uid).map(|(_, number)| *number);
        let newest = last.unwrap_or_else(|| self.newest(view, uid));
        let mut number = newest;
        for event in events {
            number += 1;
            recorded.puts.push((key(uid, number), event));
        }
        let kept = kept as u64;
        let oldest = (newest + 1).saturating_sub(kept).max(1);
        let too_old = oldest..=number.saturating_sub(kept).min(newest);
        recorded.deletes.extend(too_old.map(|number| key(uid, number)));
        recorded.newest.push((uid, number));
    }

    /// Records that these events are part of the round's entry.
    pub fn accept(&mut self, recorded: &Recorded) {
        self.newest.extend(recorded.newest.iter().copied());
    }

    fn newest(&self, view: &View, uid: Uid) -> u64 {
        if let Some(newest) = self.newest.get(&uid) {
            return *newest;
        }
        let prefix = prefix(uid);
        let last = view.list(COLLECTION, &prefix).last();
        let number = last.and_then(|(key, _)| u64::from_str_radix(key.name.rsplit_once('.')?.1, 16).ok());
        number.unwrap_or(0)
    }
}

fn prefix(uid: Uid) -> String {
    format!("{uid}.")
}

/// Keys sort by number. The 12 hexadecimal digits last longer than any cluster.
fn key(uid: Uid, number: u64) -> Key {
    Key { collection: COLLECTION.into(), name: format!("{}{number:012x}", prefix(uid)).into() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_bounded_index_agrees_with_a_full_pass() {
        let (mut index, mut all) = (EventIndex::default(), BTreeMap::new());
        let key =
            |revision: u64| Key { collection: COLLECTION.into(), name: format!("{revision:06}").into() };
        let count = 3 * INDEXED_MAX as u64;
        // A start reads events in the order of their keys, not of their revisions.
        for revision in (0..count).map(|number| number * 7919 % count) {
            let entry = Entry { value: Bytes::new(), create_revision: revision, revision };
            index.update(&key(revision), None, Some(&entry));
            all.insert(key(revision), entry);
        }
        assert_eq!(index.newest.len(), INDEXED_MAX);
        for deleted in [0, 3500, 2000] {
            for _ in 0..deleted {
                let (key, entry) = all.pop_last().expect("an event");
                index.update(&key, Some(&entry), None);
            }
            for limit in [1, 1000, INDEXED_MAX + 1, usize::MAX] {
                let expected: Vec<Key> = all.keys().rev().take(limit).cloned().collect();
                assert_eq!(index.newest(limit, all.iter()), expected, "{limit} after {deleted}");
            }
        }
    }
}
