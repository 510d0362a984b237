//! Requests to the store and their results: transactions, preconditions and outcomes. No business rule may be
//! added here: preconditions only compare revisions.

use bytes::Bytes;

use crate::key::Key;

/// The number of a change, which is the index of its Raft log entry. 0 is before all changes, and means
/// "absent".
pub type Revision = u64;

/// One stored object.
#[derive(Debug, Clone, Eq)]
pub struct Entry {
    pub value: Bytes,
    /// The revision at which the key was created. Later puts keep it. After a delete, the next put sets a new
    /// one.
    pub create_revision: Revision,
    /// Revision of the last put.
    pub revision: Revision,
}

/// The difference of two states compares many entries that share their value.
impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        (self.revision, self.create_revision) == (other.revision, other.create_revision)
            && (std::ptr::eq(&*self.value, &*other.value) || self.value == other.value)
    }
}

/// A condition that must hold when the transaction is applied. It is checked on the state at that moment,
/// which includes earlier transactions of the same proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Precondition {
    /// The key's last change must have exactly this revision. 0 means that the key must be absent.
    RevisionIs {
        key: Key,
        revision: Revision,
    },
    Exists(Key),
    Absent(Key),
}

impl Precondition {
    pub fn key(&self) -> &Key {
        match self {
            Precondition::RevisionIs { key, .. } | Precondition::Exists(key) | Precondition::Absent(key) => {
                key
            }
        }
    }
}

/// A change that is applied completely or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Transaction {
    pub preconditions: Vec<Precondition>,
    /// Applied in order. If a key occurs twice, the last put counts.
    pub puts: Vec<(Key, Bytes)>,
    /// Deleting an absent key is no error and causes no event.
    pub deletes: Vec<Key>,
    /// If a transaction with the same id was applied within the last ten minutes, this one is not applied.
    /// The recorded outcome is returned.
    pub request_id: Option<String>,
    /// Recorded with the request id, and returned when the request is repeated. At most 4 KiB.
    pub reply: Bytes,
    /// Who made the request, for the audit log. Kept only in the log entry.
    pub actor: String,
    /// What was requested, in one line. Kept only in the log entry.
    pub summary: String,
    /// More for the audit log, which the store does not read. Kept only in the log entry. At most 4 KiB.
    pub detail: Bytes,
}

/// What a precondition expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    Revision(Revision),
    Exists,
    Absent,
}

impl std::fmt::Display for Expected {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Expected::Revision(0) | Expected::Absent => write!(f, "absent"),
            Expected::Revision(revision) => write!(f, "at revision {revision}"),
            Expected::Exists => write!(f, "present"),
        }
    }
}

/// The result of one transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Applied {
        /// Revision of the change. For a duplicate, the revision of the first one.
        revision: Revision,
        /// The transaction's `reply`. For a duplicate, the recorded one.
        reply: Bytes,
        /// The request id had been applied before, and nothing was changed now.
        duplicate: bool,
    },
    /// The first precondition that did not hold. Nothing of the transaction was applied.
    Conflict {
        key: Key,
        expected: Expected,
        /// The key's revision at that moment. 0 means absent.
        actual: Revision,
    },
}
