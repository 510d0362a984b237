//! The encodings in which data are stored on disk and sent between members. They are the crate's own prost
//! messages, so that the encodings of openraft and other crates are never stored.
//!
//! Field numbers are permanent: fields may be added, but never changed. `testdata/` has a golden file for
//! each message.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;

use crate::key::Key;
use crate::member::MemberNode;
use crate::raft::{Command, CommittedLeader, LogEntry, LogId, Membership, StoredMembership, Vote};
use crate::transaction::{Precondition, Transaction};

/// Stored or received data that can't be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("{form} does not decode: {detail}")]
    Decode { form: &'static str, detail: String },
    #[error("{form} lacks {field}")]
    Missing { form: &'static str, field: &'static str },
    #[error("{form} has format version {version}; this program reads up to {newest}: upgrade it")]
    Version { form: &'static str, version: u32, newest: u32 },
}

impl From<CodecError> for std::io::Error {
    fn from(error: CodecError) -> Self {
        std::io::Error::new(std::io::ErrorKind::InvalidData, error)
    }
}

pub(crate) fn decode<M: Message + Default>(
    form: &'static str,
    bytes: impl bytes::Buf,
) -> Result<M, CodecError> {
    M::decode(bytes).map_err(|e| CodecError::Decode { form, detail: e.to_string() })
}

fn need<T>(value: Option<T>, form: &'static str, field: &'static str) -> Result<T, CodecError> {
    value.ok_or(CodecError::Missing { form, field })
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyProto {
    #[prost(string, tag = "1")]
    pub collection: String,
    #[prost(string, tag = "2")]
    pub name: String,
}

impl From<&Key> for KeyProto {
    fn from(key: &Key) -> Self {
        KeyProto { collection: key.collection.to_string(), name: key.name.to_string() }
    }
}

impl From<KeyProto> for Key {
    fn from(form: KeyProto) -> Self {
        Key { collection: form.collection.as_str().into(), name: form.name.into() }
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct PreconditionProto {
    #[prost(message, optional, tag = "1")]
    pub key: Option<KeyProto>,
    #[prost(oneof = "Condition", tags = "2, 3, 4")]
    pub condition: Option<Condition>,
}

#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum Condition {
    #[prost(uint64, tag = "2")]
    RevisionIs(u64),
    #[prost(bool, tag = "3")]
    Exists(bool),
    #[prost(bool, tag = "4")]
    Absent(bool),
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct PutProto {
    #[prost(message, optional, tag = "1")]
    pub key: Option<KeyProto>,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct TransactionProto {
    #[prost(message, repeated, tag = "1")]
    pub preconditions: Vec<PreconditionProto>,
    #[prost(message, repeated, tag = "2")]
    pub puts: Vec<PutProto>,
    #[prost(message, repeated, tag = "3")]
    pub deletes: Vec<KeyProto>,
    #[prost(string, optional, tag = "4")]
    pub request_id: Option<String>,
    #[prost(bytes = "bytes", tag = "5")]
    pub reply: Bytes,
    #[prost(string, tag = "6")]
    pub actor: String,
    #[prost(string, tag = "7")]
    pub summary: String,
    #[prost(bytes = "bytes", tag = "8")]
    pub detail: Bytes,
}

/// The content of one log entry with transactions.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BatchProto {
    /// The batch may only be applied in this term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The proposing leader's wall clock, in milliseconds since 1970. Only for display.
    #[prost(uint64, tag = "2")]
    pub now_ms: u64,
    #[prost(message, repeated, tag = "3")]
    pub transactions: Vec<TransactionProto>,
    /// The proposing leader's monotonic clock, in milliseconds. It is used only for the age of request ids.
    /// Only the difference between two batches of the same term has a meaning.
    #[prost(uint64, tag = "4")]
    pub leader_ms: u64,
}

impl BatchProto {
    pub(crate) fn new(term: u64, now_ms: u64, leader_ms: u64, transactions: &[Transaction]) -> BatchProto {
        let transactions = transactions.iter().map(TransactionProto::from).collect();
        BatchProto { term, now_ms, leader_ms, transactions }
    }

    pub(crate) fn transactions(self) -> Result<Vec<Transaction>, CodecError> {
        self.transactions.into_iter().map(Transaction::try_from).collect()
    }
}

impl From<&Transaction> for TransactionProto {
    fn from(t: &Transaction) -> Self {
        let precondition = |p: &Precondition| PreconditionProto {
            key: Some(p.key().into()),
            condition: Some(match p {
                Precondition::RevisionIs { revision, .. } => Condition::RevisionIs(*revision),
                Precondition::Exists(_) => Condition::Exists(true),
                Precondition::Absent(_) => Condition::Absent(true),
            }),
        };
        TransactionProto {
            preconditions: t.preconditions.iter().map(precondition).collect(),
            puts: t.puts.iter().map(|(k, v)| PutProto { key: Some(k.into()), value: v.clone() }).collect(),
            deletes: t.deletes.iter().map(KeyProto::from).collect(),
            request_id: t.request_id.clone(),
            reply: t.reply.clone(),
            actor: t.actor.clone(),
            summary: t.summary.clone(),
            detail: t.detail.clone(),
        }
    }
}

impl TryFrom<TransactionProto> for Transaction {
    type Error = CodecError;

    fn try_from(form: TransactionProto) -> Result<Self, CodecError> {
        let preconditions = form.preconditions.into_iter().map(|p| {
            let key = Key::from(need(p.key, "precondition", "key")?);
            Ok(match need(p.condition, "precondition", "condition")? {
                Condition::RevisionIs(revision) => Precondition::RevisionIs { key, revision },
                Condition::Exists(_) => Precondition::Exists(key),
                Condition::Absent(_) => Precondition::Absent(key),
            })
        });
        let puts = form.puts.into_iter().map(|p| Ok((need(p.key, "put", "key")?.into(), p.value)));
        Ok(Transaction {
            preconditions: preconditions.collect::<Result<_, CodecError>>()?,
            puts: puts.collect::<Result<_, CodecError>>()?,
            deletes: form.deletes.into_iter().map(Key::from).collect(),
            request_id: form.request_id,
            reply: form.reply,
            actor: form.actor,
            summary: form.summary,
            detail: form.detail,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LogIdProto {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

impl From<&LogId> for LogIdProto {
    fn from(id: &LogId) -> Self {
        LogIdProto { term: **id.committed_leader_id(), index: id.index() }
    }
}

impl From<LogIdProto> for LogId {
    fn from(form: LogIdProto) -> Self {
        LogId::new(CommittedLeader::new(form.term), form.index)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct VoteProto {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub voted_for: u64,
    #[prost(bool, tag = "3")]
    pub committed: bool,
}

impl From<&Vote> for VoteProto {
    fn from(vote: &Vote) -> Self {
        let leader = vote.leader_id();
        VoteProto { term: leader.term, voted_for: leader.voted_for, committed: vote.is_committed() }
    }
}

impl From<VoteProto> for Vote {
    fn from(form: VoteProto) -> Self {
        if form.committed {
            Vote::new_committed(form.term, form.voted_for)
        } else {
            Vote::new(form.term, form.voted_for)
        }
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeProto {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(uint64, tag = "3")]
    pub incarnation: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct VotersProto {
    #[prost(uint64, repeated, tag = "1")]
    pub ids: Vec<u64>,
}

/// A membership: one set of voters, or two during a change, and the addresses of all members.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MembershipProto {
    #[prost(message, repeated, tag = "1")]
    pub configs: Vec<VotersProto>,
    #[prost(message, repeated, tag = "2")]
    pub nodes: Vec<NodeProto>,
    /// The id of the entry with this membership. Absent inside that entry itself.
    #[prost(message, optional, tag = "3")]
    pub log_id: Option<LogIdProto>,
}

impl MembershipProto {
    pub(crate) fn new(membership: &Membership, log_id: Option<&LogId>) -> MembershipProto {
        let voters = |ids: &BTreeSet<u64>| VotersProto { ids: ids.iter().copied().collect() };
        let node = |(id, node): (&u64, &MemberNode)| NodeProto {
            id: *id,
            address: node.address.clone(),
            incarnation: node.incarnation,
        };
        MembershipProto {
            configs: membership.get_joint_config().iter().map(voters).collect(),
            nodes: membership.nodes().map(node).collect(),
            log_id: log_id.map(LogIdProto::from),
        }
    }

    pub(crate) fn membership(&self) -> Result<Membership, CodecError> {
        let configs = self.configs.iter().map(|c| c.ids.iter().copied().collect()).collect();
        let node =
            |n: &NodeProto| (n.id, MemberNode { address: n.address.clone(), incarnation: n.incarnation });
        let nodes: BTreeMap<u64, MemberNode> = self.nodes.iter().map(node).collect();
        if self.configs.is_empty() {
            return Ok(Membership::default());
        }
        Membership::new(configs, nodes)
            .map_err(|e| CodecError::Decode { form: "membership", detail: e.to_string() })
    }

    pub(crate) fn stored(&self) -> Result<StoredMembership, CodecError> {
        Ok(StoredMembership::new(self.log_id.map(LogId::from), self.membership()?))
    }
}

impl From<&StoredMembership> for MembershipProto {
    fn from(stored: &StoredMembership) -> Self {
        MembershipProto::new(stored.membership(), stored.log_id().as_ref())
    }
}

/// One entry of the log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogEntryProto {
    #[prost(message, optional, tag = "1")]
    pub id: Option<LogIdProto>,
    #[prost(oneof = "Payload", tags = "2, 3")]
    pub payload: Option<Payload>,
}

/// An entry without a payload is a blank entry.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum Payload {
    #[prost(bytes = "bytes", tag = "2")]
    Batch(Bytes),
    #[prost(message, tag = "3")]
    Membership(MembershipProto),
}

impl From<&LogEntry> for LogEntryProto {
    fn from(entry: &LogEntry) -> Self {
        let payload = match &entry.payload {
            openraft::EntryPayload::Blank => None,
            openraft::EntryPayload::Normal(command) => Some(Payload::Batch(command.0.clone())),
            openraft::EntryPayload::Membership(m) => Some(Payload::Membership(MembershipProto::new(m, None))),
        };
        LogEntryProto { id: Some((&entry.log_id).into()), payload }
    }
}

impl LogEntryProto {
    pub(crate) fn entry(self) -> Result<LogEntry, CodecError> {
        let log_id = need(self.id, "log entry", "id")?.into();
        let payload = match self.payload {
            None => openraft::EntryPayload::Blank,
            Some(Payload::Batch(bytes)) => openraft::EntryPayload::Normal(Command(bytes)),
            Some(Payload::Membership(m)) => openraft::EntryPayload::Membership(m.membership()?),
        };
        Ok(LogEntry { log_id, payload })
    }
}

/// The state of the whole log. It is written with every change.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogHeadProto {
    #[prost(message, optional, tag = "1")]
    pub vote: Option<VoteProto>,
    /// All entries up to this one have been purged.
    #[prost(message, optional, tag = "2")]
    pub purged: Option<LogIdProto>,
    /// The last entry. Entries after it in the engine were truncated.
    #[prost(message, optional, tag = "3")]
    pub last: Option<LogIdProto>,
    /// The last entry that was known to be committed when this was written. After a restart, entries up to it
    /// can be applied without asking other members.
    #[prost(message, optional, tag = "4")]
    pub committed: Option<LogIdProto>,
}

/// The owner of the data. It is stored in the data directory, and a second time in the log for comparison.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct IdentityProto {
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(string, tag = "2")]
    pub cluster_id: String,
    #[prost(uint64, tag = "3")]
    pub member: u64,
    #[prost(uint64, tag = "4")]
    pub incarnation: u64,
}

/// The head of a snapshot, a checkpoint or a backup.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StateHeadProto {
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(string, tag = "2")]
    pub cluster_id: String,
    #[prost(message, optional, tag = "3")]
    pub applied: Option<LogIdProto>,
    #[prost(message, optional, tag = "4")]
    pub membership: Option<MembershipProto>,
    /// All ids that members have ever had, in order. None of them is used again.
    #[prost(uint64, repeated, tag = "5")]
    pub known_members: Vec<u64>,
    /// Absent: no request id has aged yet.
    #[prost(message, optional, tag = "6")]
    pub clock: Option<AgeClockProto>,
}

/// The clock with which the age of request ids is measured.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct AgeClockProto {
    #[prost(uint64, tag = "1")]
    pub age_ms: u64,
    /// Term and leader's clock of the last batch.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub leader_ms: u64,
}

/// One stored object or one recorded request. Records are in the order of their keys.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RecordProto {
    #[prost(oneof = "Record", tags = "1, 2")]
    pub record: Option<Record>,
}

#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum Record {
    #[prost(message, tag = "1")]
    Object(ObjectProto),
    #[prost(message, tag = "2")]
    Request(RequestProto),
}

/// One change in the stream of checkpoints.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeProto {
    #[prost(oneof = "Change", tags = "1, 2, 3, 4, 5")]
    pub change: Option<Change>,
}

#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum Change {
    #[prost(message, tag = "1")]
    Object(ObjectProto),
    #[prost(message, tag = "2")]
    Request(RequestProto),
    #[prost(message, tag = "3")]
    RemovedObject(KeyProto),
    #[prost(string, tag = "4")]
    RemovedRequest(String),
    /// Ends a checkpoint.
    #[prost(message, tag = "5")]
    Head(StateHeadProto),
}

/// The end of the stream of checkpoints.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct TailProto {
    #[prost(uint64, tag = "1")]
    pub blocks: u64,
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// About how many of the bytes a new generation would not have.
    #[prost(uint64, tag = "3")]
    pub obsolete_bytes: u64,
    /// CRC-32C of all bytes.
    #[prost(fixed32, tag = "4")]
    pub crc: u32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct ObjectProto {
    #[prost(message, optional, tag = "1")]
    pub key: Option<KeyProto>,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    #[prost(uint64, tag = "3")]
    pub create_revision: u64,
    #[prost(uint64, tag = "4")]
    pub revision: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct RequestProto {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(uint64, tag = "3")]
    pub at_ms: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub reply: Bytes,
}
