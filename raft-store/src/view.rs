//! An immutable view of the applied state at one revision. Taking one is O(1). As long as it exists, it keeps
//! data in memory that have since been replaced.

use std::sync::Arc;

use bytes::Bytes;
use imbl::ordmap::DiffItem;

use crate::key::Key;
use crate::member::{Member, MemberId};
use crate::state::State;
use crate::transaction::{Entry, Revision};
use crate::watch::Event;

#[derive(Debug, Clone)]
pub struct View {
    pub(crate) state: Arc<State>,
    /// The index of the last entry in this view. A watch from this revision misses nothing and repeats
    /// nothing.
    pub revision: Revision,
    /// The revision before the last entry, and the changes of that entry.
    last: Option<(Revision, Arc<[Event]>)>,
}

/// One difference between two views: the key, its old value and its new value.
pub type Difference = (Key, Option<Entry>, Option<Entry>);

impl View {
    pub(crate) fn new(state: Arc<State>) -> View {
        View { revision: state.revision(), state, last: None }
    }

    /// The view after one more entry, which has made the changes `events`.
    pub(crate) fn next(&self, state: Arc<State>, events: Arc<[Event]>) -> View {
        View { last: Some((self.revision, events)), ..View::new(state) }
    }

    pub fn get(&self, key: &Key) -> Option<&Entry> {
        self.state.entries.get(key)
    }

    /// The objects of a collection whose names start with `prefix`, sorted by name. An empty prefix matches
    /// all.
    pub fn list<'a>(
        &'a self,
        collection: &'a str,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a Key, &'a Entry)> + 'a {
        self.range(collection, prefix).take_while(move |(key, _)| key.name.starts_with(prefix))
    }

    /// The objects of a collection from the name `start` on (inclusive), sorted by name. For paging.
    pub fn range<'a>(
        &'a self,
        collection: &'a str,
        start: &str,
    ) -> impl Iterator<Item = (&'a Key, &'a Entry)> + use<'a> {
        let (first, next) = (Key::first_of(collection, start), Key::first_of(&format!("{collection}\0"), ""));
        self.state.entries.range(first..next)
    }

    /// All objects, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        self.state.entries.iter()
    }

    /// Number of objects.
    pub fn len(&self) -> usize {
        self.state.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.state.entries.is_empty()
    }

    /// The recorded answer to this request id, if it is less than ten minutes old.
    pub fn outcome(&self, request_id: &str) -> Option<(Revision, Bytes)> {
        self.state.requests.get(request_id).map(|r| (r.revision, r.reply()))
    }

    /// The changes since `older`, sorted by key. The cost depends on the number of changes, not on the size
    /// of the state.
    pub fn diff<'a>(&'a self, older: &'a View) -> impl Iterator<Item = Difference> + 'a {
        let known = self.last.as_ref().filter(|(before, _)| *before == older.revision);
        // Comparing the trees costs about as much as applying the entry did.
        let compared = known.is_none().then(|| older.state.entries.diff(&self.state.entries));
        let compared = compared.into_iter().flatten().map(|item| match item {
            DiffItem::Add(key, new) => (key.clone(), None, Some(new.clone())),
            DiffItem::Update { old: (key, old), new: (_, new) } => {
                (key.clone(), Some(old.clone()), Some(new.clone()))
            }
            DiffItem::Remove(key, old) => (key.clone(), Some(old.clone()), None),
        });
        let known = known.into_iter().flat_map(|(_, events)| events.iter().cloned());
        known.map(|Event { key, old, new }| (key, old, new)).chain(compared)
    }

    /// The members according to the entries that are applied here.
    pub fn members(&self) -> Vec<Member> {
        self.state.membership.nodes().map(|(id, node)| node.member(*id)).collect()
    }

    /// Whether the id was ever used for a member. Such an id is never used again.
    pub fn is_known_member(&self, id: MemberId) -> bool {
        self.state.known_members.contains(&id)
    }

    pub fn cluster_id(&self) -> &str {
        &self.state.cluster_id
    }
}
