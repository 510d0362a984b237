//! The replicated state, and how entries change it. This is pure code without clock, randomness or I/O.
//! Members that apply the same entries have exactly the same state, even with different versions of this
//! program.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};

use crate::audit::Audited;
use crate::codec::{
    AgeClockProto, BatchProto, CodecError, ObjectProto, Record, RequestProto, StateHeadProto,
};
use crate::key::Key;
use crate::member::MemberId;
use crate::raft::{Applied, LogEntry, LogId, StoredMembership};
use crate::transaction::{Entry, Expected, Outcome, Precondition, Revision, Transaction};
use crate::watch::{Changes, Event};

/// How long an outcome is remembered for its request id. See [`AgeClock`].
pub const REQUEST_MEMORY_MS: u64 = 10 * 60 * 1000;

/// How many outcomes are remembered. Older ones are dropped.
pub const REQUEST_MEMORY_COUNT: usize = 262_144;

/// The format version of snapshots, checkpoints and backups.
pub const STATE_VERSION: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Recorded {
    pub revision: Revision,
    pub at_ms: u64,
    pub reply: Box<[u8]>,
}

impl Recorded {
    pub fn reply(&self) -> Bytes {
        Bytes::copy_from_slice(&self.reply)
    }
}

/// The time that has passed in the cluster: the sum of the times that passed on each leader's monotonic clock
/// within its term. Clocks of different hosts are never compared. Otherwise a clock that is wrong by an hour
/// would make a new leader forget recent outcomes, and a repeated request would be carried out twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct AgeClock {
    age_ms: u64,
    term: u64,
    leader_ms: u64,
}

impl AgeClock {
    fn advance(&mut self, term: u64, leader_ms: u64) -> u64 {
        if term == self.term {
            let passed = leader_ms.saturating_sub(self.leader_ms);
            self.age_ms = self.age_ms.saturating_add(passed);
            self.leader_ms += passed;
        } else {
            (self.term, self.leader_ms) = (term, leader_ms);
        }
        self.age_ms
    }

    fn form(self) -> Option<AgeClockProto> {
        let AgeClock { age_ms, term, leader_ms } = self;
        (self != AgeClock::default()).then_some(AgeClockProto { age_ms, term, leader_ms })
    }
}

impl From<AgeClockProto> for AgeClock {
    fn from(AgeClockProto { age_ms, term, leader_ms }: AgeClockProto) -> Self {
        AgeClock { age_ms, term, leader_ms }
    }
}

/// All replicated data. Cloning copies only a few reference counts.
#[derive(Debug, Clone, Default)]
pub(crate) struct State {
    pub cluster_id: Arc<str>,
    pub entries: OrdMap<Key, Entry>,
    /// Ids are random, so the last checkpoint shares few nodes of this tree. It does share the records.
    pub requests: OrdMap<Arc<str>, Arc<Recorded>>,
    /// The recorded requests, ordered by age.
    pub ages: OrdSet<(u64, Arc<str>)>,
    pub clock: AgeClock,
    pub known_members: OrdSet<MemberId>,
    pub applied: Option<LogId>,
    pub membership: Arc<StoredMembership>,
}

/// The result of applying one entry.
#[derive(Debug)]
pub(crate) struct Step {
    /// The answer for the proposer.
    pub applied: Applied,
    /// The changes for watchers.
    pub changes: Option<Changes>,
    /// The transactions for the audit log.
    pub audited: Vec<Audited>,
}

impl Step {
    fn without_changes(applied: Applied) -> Step {
        Step { applied, changes: None, audited: Vec::new() }
    }
}

impl State {
    pub fn new(cluster_id: &str) -> State {
        State { cluster_id: cluster_id.into(), ..State::default() }
    }

    /// Index of the last applied entry; 0 before the first.
    pub fn revision(&self) -> Revision {
        self.applied.as_ref().map_or(0, LogId::index)
    }

    /// Applies one committed entry.
    pub fn apply(&mut self, entry: &LogEntry) -> Result<Step, CodecError> {
        self.applied = Some(entry.log_id);
        match &entry.payload {
            openraft::EntryPayload::Blank => Ok(Step::without_changes(Applied::Nothing)),
            openraft::EntryPayload::Membership(membership) => {
                self.known_members.extend(membership.nodes().map(|(id, _)| *id));
                self.membership = Arc::new(StoredMembership::new(Some(entry.log_id), membership.clone()));
                Ok(Step::without_changes(Applied::Nothing))
            }
            openraft::EntryPayload::Normal(command) => {
                let batch: BatchProto = crate::codec::decode("batch", command.0.clone())?;
                if batch.term != **entry.log_id.committed_leader_id() {
                    return Ok(Step::without_changes(Applied::StaleTerm));
                }
                self.apply_batch(batch)
            }
        }
    }

    fn apply_batch(&mut self, batch: BatchProto) -> Result<Step, CodecError> {
        let revision = self.revision();
        let now_ms = batch.now_ms;
        let age_ms = self.clock.advance(batch.term, batch.leader_ms);
        self.forget_requests(age_ms);
        let mut touched = BTreeMap::new();
        let mut outcomes = Vec::with_capacity(batch.transactions.len());
        let mut audited = Vec::new();
        for transaction in batch.transactions()? {
            let told = Audited::of(revision, now_ms, &transaction);
            let outcome = self.apply_transaction(transaction, revision, age_ms, &mut touched);
            if matches!(outcome, Outcome::Applied { duplicate: false, .. }) {
                audited.extend(told);
            }
            outcomes.push(outcome);
        }
        let events: Vec<Event> = touched.into_values().filter(|event| event.old != event.new).collect();
        let changes = (!events.is_empty()).then(|| Changes::new(revision, events));
        Ok(Step { applied: Applied::Outcomes(outcomes), changes, audited })
    }

    fn apply_transaction(
        &mut self,
        transaction: Transaction,
        revision: Revision,
        age_ms: u64,
        touched: &mut BTreeMap<Key, Event>,
    ) -> Outcome {
        let known = transaction.request_id.as_deref().and_then(|id| self.requests.get(id));
        if let Some(known) = known {
            return Outcome::Applied { revision: known.revision, reply: known.reply(), duplicate: true };
        }
        for precondition in &transaction.preconditions {
            if let Err((expected, actual)) = self.holds(precondition) {
                return Outcome::Conflict { key: precondition.key().clone(), expected, actual };
            }
        }
        let mut touch = |key: Key, old: Option<Entry>, new: Option<Entry>| {
            touched.entry(key.clone()).or_insert(Event { key, old, new: None }).new = new;
        };
        for (key, value) in transaction.puts {
            let create_revision = self.entries.get(&key).map_or(revision, |old| old.create_revision);
            // Copied, because the value would otherwise keep the memory of the whole log entry alive.
            let new = Entry { value: Bytes::copy_from_slice(&value), create_revision, revision };
            let old = self.entries.insert(key.clone(), new.clone());
            touch(key, old, Some(new));
        }
        for key in transaction.deletes {
            let old = self.entries.remove(&key);
            touch(key, old, None);
        }
        let reply = Bytes::copy_from_slice(&transaction.reply);
        if let Some(id) = transaction.request_id {
            self.remember(id.into(), Recorded { revision, at_ms: age_ms, reply: reply[..].into() });
        }
        Outcome::Applied { revision, reply, duplicate: false }
    }

    fn holds(&self, precondition: &Precondition) -> Result<(), (Expected, Revision)> {
        let actual = self.entries.get(precondition.key()).map_or(0, |entry| entry.revision);
        let (expected, holds) = match precondition {
            Precondition::RevisionIs { revision, .. } => (Expected::Revision(*revision), actual == *revision),
            Precondition::Exists(_) => (Expected::Exists, actual != 0),
            Precondition::Absent(_) => (Expected::Absent, actual == 0),
        };
        if holds { Ok(()) } else { Err((expected, actual)) }
    }

    fn remember(&mut self, id: Arc<str>, recorded: Recorded) {
        self.ages.insert((recorded.at_ms, id.clone()));
        self.requests.insert(id, Arc::new(recorded));
    }

    /// Drops outcomes that are too old. Also drops those that are too far in the future: records from before
    /// `AgeClock` existed contain wall time, and would never become old.
    fn forget_requests(&mut self, age_ms: u64) {
        let oldest_kept = age_ms.saturating_sub(REQUEST_MEMORY_MS);
        let newest_kept = age_ms.saturating_add(REQUEST_MEMORY_MS);
        while let Some((at_ms, id)) = self.ages.get_min().cloned() {
            if at_ms >= oldest_kept && self.ages.len() <= REQUEST_MEMORY_COUNT {
                break;
            }
            self.forget(at_ms, id);
        }
        while let Some((at_ms, id)) = self.ages.get_max().cloned() {
            if at_ms <= newest_kept {
                break;
            }
            self.forget(at_ms, id);
        }
    }

    fn forget(&mut self, at_ms: u64, id: Arc<str>) {
        self.requests.remove(&id);
        self.ages.remove(&(at_ms, id));
    }

    pub fn remove_request(&mut self, id: &str) {
        if let Some((id, recorded)) = self.requests.remove_with_key(id) {
            self.ages.remove(&(recorded.at_ms, id));
        }
    }

    /// The head of a snapshot: everything except its records.
    pub fn head(&self) -> StateHeadProto {
        StateHeadProto {
            version: STATE_VERSION,
            cluster_id: self.cluster_id.to_string(),
            applied: self.applied.as_ref().map(Into::into),
            membership: Some((&*self.membership).into()),
            known_members: self.known_members.iter().copied().collect(),
            clock: self.clock.form(),
        }
    }

    /// An empty state with this head. The records are added with `insert`.
    pub fn from_head(head: StateHeadProto) -> Result<State, CodecError> {
        if head.version == 0 || head.version > STATE_VERSION {
            return Err(CodecError::Version { form: "state", version: head.version, newest: STATE_VERSION });
        }
        let membership = head.membership.as_ref().map(|m| m.stored()).transpose()?.unwrap_or_default();
        Ok(State {
            cluster_id: head.cluster_id.into(),
            clock: head.clock.map(AgeClock::from).unwrap_or_default(),
            known_members: head.known_members.into_iter().collect(),
            applied: head.applied.map(LogId::from),
            membership: Arc::new(membership),
            ..State::default()
        })
    }

    /// Adds one record of a snapshot or a checkpoint.
    pub fn insert(&mut self, record: Record) -> Result<(), CodecError> {
        match record {
            Record::Object(ObjectProto { key, value, create_revision, revision }) => {
                let key = key.ok_or(CodecError::Missing { form: "object", field: "key" })?;
                let value = Bytes::copy_from_slice(&value);
                self.entries.insert(key.into(), Entry { value, create_revision, revision });
            }
            Record::Request(RequestProto { id, revision, at_ms, reply }) => {
                self.remember(id.into(), Recorded { revision, at_ms, reply: reply[..].into() });
            }
        }
        Ok(())
    }
}

pub(crate) fn object_form(key: &Key, entry: &Entry) -> ObjectProto {
    ObjectProto {
        key: Some(key.into()),
        value: entry.value.clone(),
        create_revision: entry.create_revision,
        revision: entry.revision,
    }
}

pub(crate) fn request_form(id: &str, recorded: &Recorded) -> RequestProto {
    RequestProto {
        id: id.to_owned(),
        revision: recorded.revision,
        at_ms: recorded.at_ms,
        reply: recorded.reply(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Command, CommittedLeader};
    use prost::Message;

    fn key(name: &str) -> Key {
        Key::new("vm", name).unwrap()
    }

    fn put(name: &str, value: &str) -> Transaction {
        Transaction { puts: vec![(key(name), Bytes::from(value.to_owned()))], ..Default::default() }
    }

    fn apply(state: &mut State, leader_ms: u64, batch: &[Transaction]) -> (Vec<Outcome>, Option<Changes>) {
        apply_in(state, 1, leader_ms, batch)
    }

    fn apply_in(
        state: &mut State,
        term: u64,
        leader_ms: u64,
        batch: &[Transaction],
    ) -> (Vec<Outcome>, Option<Changes>) {
        let index = state.revision() + 1;
        let bytes = BatchProto::new(term, 0, leader_ms, batch).encode_to_vec().into();
        let payload = openraft::EntryPayload::Normal(Command(bytes));
        let entry = LogEntry { log_id: LogId::new(CommittedLeader::new(term), index), payload };
        match state.apply(&entry).unwrap() {
            Step { applied: Applied::Outcomes(outcomes), changes, .. } => (outcomes, changes),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_key_changed_twice_in_an_entry_gives_one_event() {
        let mut state = State::new("c");
        let (_, changes) = apply(&mut state, 0, &[put("a", "1"), put("a", "2"), put("b", "1")]);
        let changes = changes.unwrap();
        assert_eq!(changes.events.len(), 2);
        assert_eq!(changes.events[0].new.as_ref().unwrap().value, "2");
        let gone = Transaction { deletes: vec![key("c")], ..Default::default() };
        let (outcomes, changes) = apply(&mut state, 0, &[put("c", "1"), gone]);
        assert!(outcomes.iter().all(|o| matches!(o, Outcome::Applied { .. })));
        assert!(changes.is_none(), "born and gone within one entry");
    }

    #[test]
    fn a_conflict_leaves_no_trace_and_names_what_it_met() {
        let mut state = State::new("c");
        apply(&mut state, 0, &[put("a", "1")]);
        let mut guarded = put("b", "1");
        guarded.preconditions =
            vec![Precondition::Exists(key("a")), Precondition::RevisionIs { key: key("a"), revision: 9 }];
        let (outcomes, changes) = apply(&mut state, 0, &[guarded]);
        let conflict = Outcome::Conflict { key: key("a"), expected: Expected::Revision(9), actual: 1 };
        assert_eq!(outcomes, [conflict]);
        assert!(changes.is_none() && !state.entries.contains_key(&key("b")));
    }

    #[test]
    fn a_request_id_is_remembered_for_ten_minutes() {
        let mut state = State::new("c");
        let mut first = put("a", "1");
        first.request_id = Some("r".into());
        first.reply = Bytes::from_static(b"made");
        let (outcomes, _) = apply(&mut state, 1000, &[first.clone(), first.clone()]);
        let applied = |revision, duplicate| Outcome::Applied { revision, reply: "made".into(), duplicate };
        assert_eq!(outcomes, [applied(1, false), applied(1, true)]);
        let (outcomes, changes) = apply(&mut state, 1000 + REQUEST_MEMORY_MS, &[first.clone()]);
        assert_eq!((outcomes, changes.is_none()), (vec![applied(1, true)], true));
        let (outcomes, _) = apply(&mut state, 1001 + REQUEST_MEMORY_MS, &[first]);
        assert_eq!(outcomes, [applied(3, false)]);
        assert_eq!(state.requests.len(), state.ages.len());
    }

    /// A new leader's clock may show any value. Outcomes must not be forgotten sooner because of it.
    #[test]
    fn a_request_id_ages_within_terms_only() {
        let mut state = State::new("c");
        let mut first = put("a", "1");
        first.request_id = Some("r".into());
        let half = REQUEST_MEMORY_MS / 2;
        apply_in(&mut state, 1, 5_000, &[first.clone()]);
        apply_in(&mut state, 1, 5_000 + half, &[put("b", "1")]);
        for (term, leader_ms) in [(2, u64::MAX / 2), (3, 0), (3, half)] {
            let (outcomes, _) = apply_in(&mut state, term, leader_ms, &[first.clone()]);
            assert!(matches!(outcomes[0], Outcome::Applied { duplicate: true, .. }), "in term {term}");
        }
        let back = State::from_head(state.head()).unwrap();
        assert_eq!(back.clock, state.clock, "it goes on where it was");
        let (outcomes, _) = apply_in(&mut state, 3, half + 1, &[first]);
        assert!(matches!(outcomes[0], Outcome::Applied { duplicate: false, .. }));
    }

    #[test]
    fn records_of_wall_time_do_not_fill_the_memory() {
        let mut state = State::new("c");
        let (revision, at_ms, reply) = (1, 1_700_000_000_000, Bytes::new());
        state.insert(Record::Request(RequestProto { id: "old".into(), revision, at_ms, reply })).unwrap();
        apply(&mut state, 1000, &[put("b", "1")]);
        assert!(state.requests.is_empty());
    }

    #[test]
    fn create_revision_survives_puts_and_not_deletes() {
        let mut state = State::new("c");
        apply(&mut state, 0, &[put("a", "1")]);
        apply(&mut state, 0, &[put("a", "2")]);
        let entry = state.entries.get(&key("a")).unwrap();
        assert_eq!((entry.create_revision, entry.revision), (1, 2));
        apply(&mut state, 0, &[Transaction { deletes: vec![key("a")], ..Default::default() }]);
        apply(&mut state, 0, &[put("a", "3")]);
        assert_eq!(state.entries.get(&key("a")).unwrap().create_revision, 4);
    }

    #[test]
    fn an_entry_of_another_term_is_not_applied() {
        let mut state = State::new("c");
        let bytes = BatchProto::new(1, 0, 0, &[put("a", "1")]).encode_to_vec().into();
        let payload = openraft::EntryPayload::Normal(Command(bytes));
        let entry = LogEntry { log_id: LogId::new(CommittedLeader::new(2), 5), payload };
        assert_eq!(state.apply(&entry).unwrap().applied, Applied::StaleTerm);
        assert_eq!((state.entries.len(), state.revision()), (0, 5));
    }
}
