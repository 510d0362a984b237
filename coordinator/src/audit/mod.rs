//! This coordinator's audit log: files of JSON lines, outside of Raft. Every coordinator has all changes, because they come from
//! the store's log. Accesses and refusals are only where they were served.
//!
//! What must never happen here: a secret is written; refusals push other entries out; a call waits for the disk.

pub(crate) mod calls;
mod files;
mod pending;
pub mod query;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use pvc_atomic_file::AtomicFile;
use pvc_model::Timestamp;
use pvc_proto::convert::wire_time;
use pvc_proto::internal::v1::{AuditGap, AuditPart};
use pvc_proto::v1::{AuditEntry, AuditKind};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::core::Coordinator;
use crate::services::Shared;
use files::Series;
use pending::Pending;
use query::Query;

/// The `tracing` target of the copies for the journal.
pub const TARGET: &str = "audit";
const WRITE_EVERY: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// The store's log keeps more revisions than this.
const SAVE_AFTER_REVISIONS: u64 = 500;
const GAPS_MAX: usize = 100;
const STATE_FILE: &str = "state.json";

/// Clones share it.
#[derive(Clone)]
pub struct AuditLog(Arc<Inner>);

struct Inner {
    folder: PathBuf,
    pending: Mutex<Pending>,
    arrived: Notify,
    /// Held while files are written. None: not read yet.
    state: Mutex<Option<State>>,
    /// Why the last write has failed.
    problem: Mutex<Option<String>>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct State {
    /// The changes up to this revision are written, or in a gap.
    seen: u64,
    recoveries: u64,
    gaps: Vec<(u64, u64)>,
}

impl AuditLog {
    pub fn new(folder: PathBuf) -> Self {
        let (pending, arrived, state, problem) = Default::default();
        AuditLog(Arc::new(Inner { folder, pending, arrived, state, problem }))
    }

    pub fn problem(&self) -> Option<String> {
        self.0.problem.lock().clone()
    }

    /// Adds an access or a refusal.
    pub(crate) fn record(&self, shared: &Shared, entry: AuditEntry) {
        let (revision, now) = (shared.core.world().revision + 1, shared.wall_now());
        let entry =
            AuditEntry { revision, time: Some(wire_time(now)), node: shared.node.to_string(), ..entry };
        if self.0.pending.lock().add(entry) {
            self.0.arrived.notify_one();
        }
    }

    /// Runs until the server shuts down.
    pub async fn keep_writing(self, shared: Shared) {
        let mut worlds = shared.core.worlds();
        loop {
            let is_last = shared.closing.is_cancelled();
            let (log, core) = (self.clone(), shared.core.clone());
            drop(tokio::task::spawn_blocking(move || log.write(&core)).await);
            if is_last {
                return;
            }
            let due = async {
                tokio::time::sleep(WRITE_EVERY).await;
                tokio::select! {
                    _ = worlds.changed() => {}
                    () = self.0.arrived.notified() => {}
                    () = tokio::time::sleep(LOOK_EVERY) => {}
                }
            };
            shared.closing.run_until_cancelled(due).await;
        }
    }

    /// Blocks. What could not be written is tried again.
    fn write(&self, core: &Coordinator) {
        let problem = self.try_write(core).err().map(|error| format!("{}: {error}", self.0.folder.display()));
        let mut last = self.0.problem.lock();
        if problem.is_some() && *last != problem {
            tracing::error!(problem, "the audit log can't be written");
        }
        *last = problem;
    }

    fn try_write(&self, core: &Coordinator) -> io::Result<()> {
        let (mut stored, path) = (self.0.state.lock(), self.0.folder.join(STATE_FILE));
        let old = stored.get_or_insert_with(|| {
            serde_json::from_slice(&std::fs::read(&path).unwrap_or_default()).unwrap_or_default()
        });
        let (mut new, applied) = (old.clone(), core.store().view().revision);
        // A recovered store may use the numbers of lost revisions again.
        if new.recoveries != core.recoveries() {
            (new.recoveries, new.seen) =
                (core.recoveries(), new.seen.min(core.store().audit_after(u64::MAX).0));
        }
        let (floor, audited) = core.store().audit_after(new.seen);
        if floor > new.seen {
            new.gaps.push((new.seen + 1, floor));
            new.gaps.drain(..new.gaps.len().saturating_sub(GAPS_MAX));
        }
        let changes: Vec<AuditEntry> = audited
            .chunk_by(|a, b| a.revision == b.revision)
            .flat_map(|same| same.iter().zip(0..))
            .map(change)
            .collect();
        new.seen = new.seen.max(floor).max(applied).max(changes.last().map_or(0, |last| last.revision));
        self.append(AuditKind::Change, &changes, core.leading().is_some())?;
        if !changes.is_empty()
            || new.seen >= old.seen + SAVE_AFTER_REVISIONS
            || (&new.gaps, new.recoveries) != (&old.gaps, old.recoveries)
        {
            files::create_folder(&self.0.folder)?;
            AtomicFile::durable(0o600).write(&path, serde_json::to_vec(&new)?)?;
            *old = new;
        }
        for kind in [AuditKind::Access, AuditKind::Refusal] {
            let entries = self.0.pending.lock().peek(kind);
            self.append(kind, &entries, true)?;
            self.0.pending.lock().remove(kind, entries.len());
        }
        Ok(())
    }

    fn append(&self, kind: AuditKind, entries: &[AuditEntry], to_journal: bool) -> io::Result<()> {
        let lines = Series::new(&self.0.folder, kind).append(entries)?;
        lines.iter().filter(|_| to_journal).for_each(|line| tracing::info!(target: TARGET, "audit {line}"));
        Ok(())
    }

    /// Blocks.
    pub(crate) fn read(&self, core: &Coordinator, query: &Query) -> io::Result<AuditPart> {
        self.write(core);
        let mut entries = Vec::new();
        for kind in [AuditKind::Change, AuditKind::Access, AuditKind::Refusal]
            .into_iter()
            .filter(|kind| query.wants(*kind))
        {
            entries.extend(Series::new(&self.0.folder, kind).newest(query)?);
        }
        let mut gaps = self.0.state.lock().as_ref().map(|state| state.gaps.clone()).unwrap_or_default();
        gaps.extend(
            Series::new(&self.0.folder, AuditKind::Change).rotated_before()?.map(|first| (1, first - 1)),
        );
        let (mut entries, rest) = query.page(entries);
        entries.extend(rest);
        Ok(AuditPart {
            entries,
            gaps: gaps.into_iter().map(|(first, last)| AuditGap { first, last }).collect(),
        })
    }
}

fn change((audited, sequence): (&raft_store::Audited, u32)) -> AuditEntry {
    AuditEntry {
        revision: audited.revision,
        time: Some(wire_time(Timestamp(audited.at_ms))),
        actor: audited.actor.to_string(),
        summary: audited.summary.to_string(),
        kind: AuditKind::Change.into(),
        sequence,
        ..AuditEntry::decode(&*audited.detail).unwrap_or_default()
    }
}
