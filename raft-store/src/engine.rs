//! The interface between the store and its storage engines. There are two engines: files on a disk, and
//! memory for simulations. The code outside the engines does not depend on which one is used.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::codec::{IdentityProto, LogHeadProto};
use crate::member::Member;
use crate::raft::TypeConfig;
use crate::state::State;

/// One change of the log. Changes are written in the order in which they are submitted.
pub(crate) struct LogWrite {
    /// Entries to append, as (index, encoded `LogEntryProto`). Existing entries from the first index on are
    /// replaced.
    pub entries: Vec<(u64, Bytes)>,
    /// The log's head after this change.
    pub head: LogHeadProto,
    /// The engine may drop entries up to this index.
    pub purge: Option<u64>,
    pub done: LogDone,
}

/// Who is notified when a change and all earlier ones are durable.
pub(crate) enum LogDone {
    Nobody,
    /// Dropping `pending` wakes those who wait for this append too.
    Raft {
        flushed: IOFlushed<TypeConfig>,
        pending: watch::Sender<()>,
    },
    Caller(oneshot::Sender<io::Result<()>>),
}

impl LogDone {
    pub fn complete(self, result: io::Result<()>) {
        match self {
            LogDone::Nobody => {}
            LogDone::Raft { flushed, pending } => {
                flushed.io_completed(result);
                drop(pending);
            }
            // The caller may be gone. The change is complete anyway.
            LogDone::Caller(caller) => drop(caller.send(result)),
        }
    }
}

/// Stores the log and the vote.
pub(crate) trait LogEngine: Send + Sync + 'static {
    /// Takes over the change and returns at once. Errors are reported through `done`. After one error all
    /// later changes fail, because entries after a gap must never be reported as durable.
    fn submit(&self, write: LogWrite);

    /// Reads the entries `from..to`. All of them must belong to changes that are `written`.
    fn read(&self, from: u64, to: u64) -> io::Result<Vec<Bytes>>;

    /// How many changes have been written, so that `read` finds their entries. `None`: the engine can't read
    /// entries back, so they must stay in memory until they are purged.
    fn written(&self) -> Option<u64>;

    /// Waits until all submitted changes are durable or have failed. No change is accepted afterwards.
    fn close(&self) -> oneshot::Receiver<()>;
}

/// Stores checkpoints of the state.
pub(crate) trait StateEngine: Send + Sync + 'static {
    /// Makes `state` the durable checkpoint, in place of any earlier one. With `replace`, it is written
    /// completely and not as a difference to the earlier checkpoint. That is needed for a snapshot from
    /// another member.
    fn checkpoint(&self, state: Arc<State>, replace: bool) -> oneshot::Receiver<io::Result<()>>;

    /// See [`crate::Store::upgrade_format`].
    fn upgrade_format(&self) {}

    fn close(&self) -> oneshot::Receiver<()>;
}

/// What an engine found when it was opened.
pub(crate) struct Opened {
    pub identity: IdentityProto,
    pub head: LogHeadProto,
    /// The entries after `head.purged` up to `head.last`.
    pub entries: Vec<(u64, Bytes)>,
    /// The last durable checkpoint. `None`: there is none, or it was unusable and set aside.
    pub checkpoint: Option<State>,
    /// Why the checkpoint was set aside. Reported as an alarm.
    pub set_aside: Option<String>,
    /// The members at the last checkpoint, even if that is lost. Empty: unknown.
    pub members: Vec<Member>,
    pub log: Arc<dyn LogEngine>,
    pub state: Arc<dyn StateEngine>,
    pub figures: Arc<IoFigures>,
}

/// How many syncs are remembered for the percentile of their durations.
const LATEST_SYNCS: usize = 1000;

/// The engine's counters, for `Status` and for tests.
#[derive(Debug, Default)]
pub(crate) struct IoFigures {
    log_syncs: AtomicU64,
    log_changes: AtomicU64,
    log_bytes: AtomicU64,
    last_sync_us: AtomicU64,
    slowest_sync_us: AtomicU64,
    latest_syncs: Mutex<VecDeque<(Instant, u64)>>,
    checkpoints: AtomicU64,
    last_checkpoint_us: AtomicU64,
    last_checkpoint_at: Mutex<Option<Instant>>,
    failure: Mutex<Option<String>>,
}

/// What the engine has done since it was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FsyncFigures {
    /// How often the log was synced.
    pub log_syncs: u64,
    /// How many appends, votes and purges these syncs made durable. Under load, one sync serves several
    /// changes.
    pub log_changes: u64,
    /// Bytes of entries appended.
    pub log_bytes: u64,
    pub last_sync_us: u64,
    pub slowest_sync_us: u64,
    pub checkpoints: u64,
    pub last_checkpoint_us: u64,
}

impl IoFigures {
    pub fn synced(&self, changes: u64, bytes: u64, us: u64) {
        self.log_syncs.fetch_add(1, Ordering::Relaxed);
        self.log_changes.fetch_add(changes, Ordering::Relaxed);
        self.log_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.last_sync_us.store(us, Ordering::Relaxed);
        self.slowest_sync_us.fetch_max(us, Ordering::Relaxed);
        let mut latest = self.latest_syncs.lock();
        if latest.len() == LATEST_SYNCS {
            latest.pop_front();
        }
        latest.push_back((Instant::now(), us));
    }

    pub fn sync_p99(&self) -> Option<Duration> {
        p99(self.latest_syncs.lock().iter().map(|(_, us)| *us).collect())
    }

    /// How many of the latest syncs ended within `window`, and the 99th percentile of their durations.
    pub fn syncs_within(&self, window: Duration) -> (usize, Duration) {
        let latest = self.latest_syncs.lock();
        let recent = latest.iter().rev().take_while(|(at, _)| at.elapsed() <= window);
        let recent: Vec<u64> = recent.map(|(_, us)| *us).collect();
        (recent.len(), p99(recent).unwrap_or_default())
    }

    /// Time since the last checkpoint became durable. None: there was none since the store was opened.
    pub fn checkpoint_age(&self) -> Option<Duration> {
        self.last_checkpoint_at.lock().map(|at| at.elapsed())
    }

    pub fn checkpointed(&self, us: u64) {
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        self.last_checkpoint_us.store(us, Ordering::Relaxed);
        *self.last_checkpoint_at.lock() = Some(Instant::now());
    }

    /// Records the first failure. Later ones are only its consequences.
    pub fn failed(&self, what: String) {
        tracing::error!("{what}");
        self.failure.lock().get_or_insert(what);
    }

    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    pub fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    pub fn read(&self) -> FsyncFigures {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        FsyncFigures {
            log_syncs: get(&self.log_syncs),
            log_changes: get(&self.log_changes),
            log_bytes: get(&self.log_bytes),
            last_sync_us: get(&self.last_sync_us),
            slowest_sync_us: get(&self.slowest_sync_us),
            checkpoints: get(&self.checkpoints),
            last_checkpoint_us: get(&self.last_checkpoint_us),
        }
    }
}

fn p99(mut us: Vec<u64>) -> Option<Duration> {
    let last = us.len().checked_sub(1)?;
    let (_, p99, _) = us.select_nth_unstable(last * 99 / 100);
    Some(Duration::from_micros(*p99))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_slow_sync_is_no_slow_disk_and_old_ones_are_forgotten() {
        let figures = IoFigures::default();
        let window = Duration::from_secs(30);
        assert_eq!(figures.syncs_within(window), (0, Duration::ZERO));
        for us in [1000, 900_000, 2000] {
            figures.synced(1, 100, us);
        }
        assert_eq!(figures.syncs_within(window), (3, Duration::from_millis(2)));
        figures.synced(1, 100, 800_000);
        assert_eq!(figures.syncs_within(window), (4, Duration::from_millis(800)));
        tokio::time::advance(Duration::from_secs(31)).await;
        figures.synced(1, 100, 500);
        assert_eq!(figures.syncs_within(window), (1, Duration::from_micros(500)));
        assert_eq!(figures.sync_p99(), Some(Duration::from_millis(800)));
    }
}
