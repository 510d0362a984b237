//! Falsifies messages between a correct store and its clients on purpose, to test that the checks detect each kind of
//! error.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_store::{Outcome, Store, Transaction};
use tokio::time::Instant;

use crate::history::record::{Contents, Group};
use crate::history::watches::Notification;
use crate::invariants::Invariant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// A read shows an old state.
    StaleRead,
    /// A write is acknowledged but not carried out.
    LostWrite,
    /// A request is carried out a second time after a while.
    AppliedTwice,
    /// Two changes arrive in the wrong order.
    ReorderedWatch,
    /// A change of several keys arrives without one of the keys.
    TornWatch,
    /// A change is missing.
    DroppedWatch,
}

impl Lie {
    pub const ALL: [Lie; 6] = [
        Lie::StaleRead,
        Lie::LostWrite,
        Lie::AppliedTwice,
        Lie::ReorderedWatch,
        Lie::TornWatch,
        Lie::DroppedWatch,
    ];

    /// The rule that this error breaks.
    pub fn breaks(self) -> Invariant {
        match self {
            Lie::StaleRead | Lie::LostWrite | Lie::AppliedTwice => Invariant::Linearizable,
            Lie::ReorderedWatch | Lie::TornWatch | Lie::DroppedWatch => Invariant::WatchesAreWhole,
        }
    }
}

const RESPONSE_TIME_MAX: Duration = Duration::from_millis(200);

/// Introduces an error once. Clones share the state. The default changes nothing.
#[derive(Clone, Default)]
pub struct Saboteur(Option<Arc<Mutex<State>>>);

struct State {
    lie: Option<Lie>,
    /// Number of opportunities to skip before the error.
    patience: u32,
    /// The content of each group at its first read.
    old: BTreeMap<Group, Contents>,
    /// When a read first found that content overwritten.
    overwritten: BTreeMap<Group, Instant>,
    /// A change that is delayed until after the next one.
    held_back: Option<Notification>,
}

impl Saboteur {
    pub fn new(lie: Lie) -> Saboteur {
        let state = State {
            lie: Some(lie),
            patience: 5,
            old: BTreeMap::new(),
            overwritten: BTreeMap::new(),
            held_back: None,
        };
        Saboteur(Some(Arc::new(Mutex::new(state))))
    }

    /// Whether the error was introduced. If not, the test proves nothing.
    pub fn has_lied(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.lock().lie.is_none())
    }

    fn lies(&self, what: Lie) -> Option<parking_lot::MutexGuard<'_, State>> {
        let mut state = self.0.as_ref()?.lock();
        if state.lie != Some(what) {
            return None;
        }
        if state.patience > 0 {
            state.patience -= 1;
            return None;
        }
        Some(state)
    }

    pub fn read(&self, group: Group, now: Contents) -> Contents {
        if let Some(state) = &self.0 {
            state.lock().old.entry(group).or_insert(now);
        }
        let Some(mut state) = self.lies(Lie::StaleRead) else { return now };
        let old = state.old.get(&group).copied().unwrap_or(now);
        // A value never returns, but a key may really become empty again.
        if old.iter().zip(&now).all(|(old, now)| old.is_none() || old == now) {
            state.old.insert(group, now);
            return now;
        }
        // Until a client has heard of the newer value, the old one is a correct answer.
        if state.overwritten.entry(group).or_insert_with(Instant::now).elapsed() < RESPONSE_TIME_MAX {
            return now;
        }
        state.lie = None;
        old
    }

    pub fn write(&self, store: &Store, transactions: &[Transaction]) -> Option<Vec<Outcome>> {
        let blind = |t: &Transaction| t.preconditions.is_empty() && !t.puts.is_empty();
        if !transactions.iter().all(blind) || store.leadership().borrow().is_none() {
            return None;
        }
        if let Some(mut state) = self.lies(Lie::LostWrite) {
            state.lie = None;
            let applied = Outcome::Applied {
                revision: store.view().revision + 1,
                reply: bytes::Bytes::new(),
                duplicate: false,
            };
            return Some(vec![applied; transactions.len()]);
        }
        if let Some(mut state) = self.lies(Lie::AppliedTwice) {
            state.lie = None;
            let mut again = transactions.to_vec();
            again.iter_mut().for_each(|t| t.request_id = None);
            let store = store.clone();
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(500)).await;
                let term = store.leadership().borrow().map_or(0, |leadership| leadership.term);
                store.propose(term, again, 0).await
            });
        }
        None
    }

    pub fn watch(&self, told: Notification) -> Vec<Notification> {
        let Notification::Changes { revision, events } = &told else { return vec![told] };
        if let Some(mut state) = self.lies(Lie::DroppedWatch) {
            state.lie = None;
            return Vec::new();
        }
        if let Some(mut state) = self.lies(Lie::TornWatch)
            && events.len() > 1
        {
            state.lie = None;
            return vec![Notification::Changes { revision: *revision, events: events[1..].to_vec() }];
        }
        if let Some(mut state) = self.lies(Lie::ReorderedWatch) {
            return match state.held_back.take() {
                None => {
                    state.held_back = Some(told);
                    Vec::new()
                }
                Some(before) => {
                    state.lie = None;
                    vec![told, before]
                }
            };
        }
        vec![told]
    }
}
