//! The audit log: who changed what, as far back as this member remembers. It is a list of limited length in
//! memory, to which each applied transaction is added. It is not part of the replicated state, and no
//! decision may depend on it. After a start, a member remembers only what its log still contains. After a
//! snapshot, there is a gap where the skipped entries were.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::codec::{BatchProto, CodecError, LogEntryProto, decode};
use crate::raft::LogEntry;
use crate::transaction::{Revision, Transaction};

/// How many transactions are remembered. Older ones are dropped.
pub const AUDIT_MEMORY_COUNT: usize = 10_000;

/// One applied transaction: its author, its summary, and its time on the proposing leader's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Audited {
    pub revision: Revision,
    pub at_ms: u64,
    pub actor: Box<str>,
    pub summary: Box<str>,
    /// A copy: the transaction's would keep its whole log entry in memory.
    pub detail: Box<[u8]>,
}

impl Audited {
    /// None if the transaction has no summary. Such transactions are not recorded.
    pub(crate) fn of(revision: Revision, at_ms: u64, transaction: &Transaction) -> Option<Audited> {
        let (actor, summary) = (transaction.actor.as_str().into(), transaction.summary.as_str().into());
        (!transaction.summary.is_empty()).then_some(Audited {
            revision,
            at_ms,
            actor,
            summary,
            detail: transaction.detail[..].into(),
        })
    }
}

/// The latest transactions, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    kept: VecDeque<Audited>,
    /// It has all transactions after this revision.
    floor: Revision,
}

impl Audit {
    /// The transactions up to this revision were not applied here.
    pub fn skip_to(&mut self, revision: Revision) {
        self.floor = self.floor.max(revision);
    }

    /// The floor, and the transactions after `revision`, oldest first.
    pub fn after(&self, revision: Revision) -> (Revision, Vec<Audited>) {
        let first = self.kept.partition_point(|audited| audited.revision <= revision);
        (self.floor, self.kept.range(first..).cloned().collect())
    }

    /// Rebuilds the audit log from log entries up to `applied`, all of which are committed. The log does not
    /// say which transactions were refused by a precondition. Therefore transactions with preconditions are
    /// left out.
    pub fn recall(entries: &[(Revision, Bytes)], applied: Revision) -> Result<Audit, CodecError> {
        let mut audit = Audit::default();
        audit.skip_to(entries.first().map_or(applied, |(first, _)| applied.min(first.saturating_sub(1))));
        for (_, encoded) in entries.iter().rev().skip_while(|(index, _)| *index > applied) {
            let entry: LogEntry = decode::<LogEntryProto>("log entry", encoded.clone())?.entry()?;
            let openraft::EntryPayload::Normal(command) = &entry.payload else { continue };
            let batch: BatchProto = decode("batch", command.0.clone())?;
            if batch.term != **entry.log_id.committed_leader_id() {
                continue;
            }
            let at_ms = batch.now_ms;
            for transaction in batch.transactions()?.iter().rev().filter(|t| t.preconditions.is_empty()) {
                if audit.kept.len() == AUDIT_MEMORY_COUNT {
                    audit.forget_up_to(entry.log_id.index());
                    return Ok(audit);
                }
                if let Some(audited) = Audited::of(entry.log_id.index(), at_ms, transaction) {
                    audit.kept.push_front(audited);
                }
            }
        }
        Ok(audit)
    }

    pub fn add(&mut self, audited: impl IntoIterator<Item = Audited>) {
        self.kept.extend(audited);
        if let Some(newest_surplus) = self.kept.iter().nth_back(AUDIT_MEMORY_COUNT) {
            self.forget_up_to(newest_surplus.revision);
        }
    }

    /// Keeps no part of a revision: readers identify a transaction by its position in it.
    fn forget_up_to(&mut self, revision: Revision) {
        let count = self.kept.partition_point(|audited| audited.revision <= revision);
        self.kept.drain(..count);
        self.skip_to(revision);
    }

    /// At least `most` transactions before the revision `before` (0: the newest), newest first. Transactions
    /// of one revision are never split between pages, so the next page begins before the revision of the last
    /// one.
    pub fn before(&self, before: Revision, most: usize) -> Vec<Audited> {
        let end = match before {
            0 => self.kept.len(),
            _ => self.kept.partition_point(|audited| audited.revision < before),
        };
        let mut page: Vec<Audited> = Vec::new();
        for audited in self.kept.range(..end).rev() {
            if page.len() >= most && page.last().is_some_and(|last| last.revision != audited.revision) {
                break;
            }
            page.push(audited.clone());
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn audited(revision: Revision) -> Audited {
        Audited {
            revision,
            at_ms: 0,
            actor: "a".into(),
            summary: revision.to_string().into(),
            detail: [].into(),
        }
    }

    #[test]
    fn pages_part_no_revision() {
        let mut audit = Audit::default();
        audit.add([1, 2, 2, 2, 3].map(audited));
        let page = |before, most| audit.before(before, most).iter().map(|a| a.revision).collect::<Vec<_>>();
        assert_eq!(page(0, 1), [3]);
        assert_eq!(page(0, 2), [3, 2, 2, 2]);
        assert_eq!(page(2, 9), [1]);
        assert_eq!(page(1, 9), []);
        assert_eq!(page(99, 9).len(), 5);
    }

    #[test]
    fn the_memory_is_bounded() {
        let mut audit = Audit::default();
        audit.add((1..=AUDIT_MEMORY_COUNT as u64 + 5).map(audited));
        assert_eq!(audit.kept.len(), AUDIT_MEMORY_COUNT);
        assert_eq!(audit.before(0, usize::MAX).last().map(|a| a.revision), Some(6));
        assert_eq!(audit.after(0).0, 5);
    }

    #[test]
    fn a_revision_is_forgotten_as_a_whole() {
        let mut audit = Audit::default();
        audit.add([1, 1, 1].map(audited));
        audit.add((2..AUDIT_MEMORY_COUNT as u64).map(audited));
        let (floor, kept) = audit.after(0);
        assert_eq!((floor, kept[0].revision), (1, 2));
    }
}
