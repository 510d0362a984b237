//! The log and the vote in raft-engine: how they are opened, and the checks that a log must pass before it is
//! used.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use protobuf::well_known_types::BytesValue;
use raft_engine::{Config, LogBatch, MessageExt, ReadableSize, RecoveryMode};

use crate::codec::{IdentityProto, LogHeadProto, decode};
use crate::member::MemberId;
use crate::open::{Checkpoint, OpenError};
use crate::panics::{catch_panic, catch_panic_with_threads};

use super::log_files::LogFiles;
use super::seal::{self, Seal};

pub(super) type Engine = raft_engine::Engine<LogFiles>;

/// raft-engine can store many logs. This is the id of ours.
pub(super) const GROUP: u64 = 1;
pub(super) const HEAD: &[u8] = b"head";
const WITNESS: &[u8] = b"identity";
/// The key of the last change's number. Each batch contains it.
pub(super) const CHANGE: &[u8] = b"change";

/// An entry in the form that raft-engine needs: a message with its index. The first 8 bytes are the index.
pub(super) struct RawEntry;

impl MessageExt for RawEntry {
    type Entry = BytesValue;

    fn index(entry: &BytesValue) -> u64 {
        entry.value.first_chunk().map_or(0, |index| u64::from_be_bytes(*index))
    }
}

pub(super) fn raw(index: u64, entry: &Bytes) -> BytesValue {
    let mut value = Vec::with_capacity(8 + entry.len());
    value.extend_from_slice(&index.to_be_bytes());
    value.extend_from_slice(entry);
    BytesValue { value, ..BytesValue::default() }
}

pub(super) fn exists(dir: &Path) -> io::Result<bool> {
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(e) => return Err(e),
    };
    for entry in entries {
        if entry?.path().extension().is_some_and(|extension| extension == "raftlog") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// An open log, before its writer starts.
pub(super) struct Log {
    pub engine: Arc<Engine>,
    dir: PathBuf,
    member: MemberId,
}

/// The largest size of one log file, and of all log files before old ones are dropped.
const FILE_BYTES: u64 = 8 << 20;
const ALL_BYTES: u64 = 64 << 20;

/// How often a log that seems to be in use is looked at again: for two seconds. A process that is being forked has its
/// lock file open until it runs another program.
const LOOKS: u32 = 100;
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Opens the log of a member.
pub(super) fn open(dir: &Path, member: MemberId, checkpoint: &Checkpoint) -> Result<Log, OpenError> {
    for _ in 0..LOOKS {
        match open_now(dir, member, checkpoint) {
            Err(OpenError::InUse { .. }) => std::thread::sleep(LOOK_AGAIN),
            result => return result,
        }
    }
    open_now(dir, member, checkpoint)
}

fn open_now(dir: &Path, member: MemberId, checkpoint: &Checkpoint) -> Result<Log, OpenError> {
    // With frequent checkpoints, the log is purged earlier. That needs smaller files.
    let all = checkpoint.bytes.clamp(ALL_BYTES / 128, ALL_BYTES);
    let file = (all / 8).min(FILE_BYTES);
    let config = Config {
        dir: dir.to_string_lossy().into_owned(),
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        recovery_threads: 1,
        // Files are filled with zeros in advance and reused, because syncing a growing file is much slower.
        enable_log_recycle: true,
        prefill_for_recycle: true,
        target_file_size: ReadableSize(file),
        purge_threshold: ReadableSize(all),
        prefill_limit: Some(ReadableSize(file * 2)),
        // Entries are small. Compressing them costs more than it saves.
        batch_compression_threshold: ReadableSize(0),
        ..Config::default()
    };
    let damaged = |detail: String| OpenError::LogDamaged { path: dir.to_owned(), member, detail };
    let io = |source| OpenError::Io { path: dir.to_owned(), source };
    if let Ok(lock) = File::open(dir.join("LOCK")) {
        // If another process is writing to the log, its last record would look torn.
        if lock.try_lock().is_err() {
            return Err(OpenError::InUse { path: dir.to_owned() });
        }
        if let Some(detail) = super::scan::newest(dir).map_err(io)? {
            return Err(damaged(detail));
        }
        super::scan::settle(dir).map_err(io)?;
        // Unlocked explicitly, because a process that is being forked right now also has this file open for a
        // moment.
        lock.unlock().map_err(io)?;
    }
    // raft-engine panics on some damage.
    match catch_panic_with_threads(|| Engine::open_with_file_system(config, Arc::new(LogFiles))) {
        Some(Ok(engine)) => Ok(Log { engine: Arc::new(engine), dir: dir.to_owned(), member }),
        Some(Err(raft_engine::Error::Io(source))) => match super::scan::older(dir) {
            Ok(Some(detail)) => Err(damaged(detail)),
            _ => Err(io(io::Error::new(source.kind(), plain(&source)))),
        },
        Some(Err(error)) if error.to_string().contains("lock") => {
            Err(OpenError::InUse { path: dir.to_owned() })
        }
        Some(Err(error)) => Err(damaged(error.to_string())),
        None => Err(damaged("raft-engine gave up on it".into())),
    }
}

impl Log {
    fn damaged(&self, detail: String) -> OpenError {
        OpenError::LogDamaged { path: self.dir.clone(), member: self.member, detail }
    }

    /// The owner of this log, if one was ever written.
    pub fn identity(&self) -> Result<Option<IdentityProto>, OpenError> {
        let bytes = self.engine.get(GROUP, WITNESS);
        bytes.map(|b| decode("identity", &b[..])).transpose().map_err(|e| self.damaged(e.to_string()))
    }

    /// Writes the owner into the log.
    pub fn witness(&mut self, identity: &IdentityProto, head: &LogHeadProto) -> io::Result<()> {
        let mut batch = LogBatch::default();
        batch.put(GROUP, WITNESS.to_vec(), identity.encode_to_vec()).map_err(io::Error::other)?;
        batch.put(GROUP, HEAD.to_vec(), head.encode_to_vec()).map_err(io::Error::other)?;
        self.engine.write(&mut batch, true).map_err(io::Error::other)?;
        super::durable::sync_tree(&self.dir)
    }

    /// Whether the log was never written.
    pub fn is_new(&self) -> bool {
        self.engine.get(GROUP, HEAD).is_none()
    }

    /// The number of the last change. 0 if no change was numbered.
    pub fn change(&self) -> u64 {
        let bytes = self.engine.get(GROUP, CHANGE).unwrap_or_default();
        bytes.first_chunk().map_or(0, |number| u64::from_be_bytes(*number))
    }

    /// Compares the log with the record of what was durable, and continues that record.
    pub fn unseal(&mut self, dir: &Path, incarnation: u64) -> Result<Seal, OpenError> {
        let io = |source| OpenError::Io { path: dir.join(seal::NAME), source };
        let change = self.change();
        match seal::read(dir).map_err(io)? {
            Some(sealed) if sealed.incarnation != incarnation => {
                return Err(self.damaged("it was replaced by another log".into()));
            }
            Some(sealed) if sealed.change > change => {
                let lost = sealed.change - change;
                return Err(self.damaged(format!(
                    "its last {lost} changes are missing, and this member had acknowledged these entries or \
                     votes"
                )));
            }
            None if change > 0 => tracing::warn!(
                "{} could not be read and was created again; the log was not checked for missing entries at \
                 its end",
                dir.join(seal::NAME).display()
            ),
            _ => {}
        }
        Seal::open(dir, change, incarnation).map_err(io)
    }

    /// Reads the log and checks that it has no gaps.
    pub fn load(&self) -> Result<(LogHeadProto, Vec<(u64, Bytes)>), OpenError> {
        let head =
            self.engine.get(GROUP, HEAD).ok_or_else(|| self.damaged("its header is missing".into()))?;
        let head: LogHeadProto = decode("log head", &head[..]).map_err(|e| self.damaged(e.to_string()))?;
        let first = head.purged.map_or(0, |purged| purged.index + 1);
        let end = head.last.map_or(0, |last| last.index + 1);
        if first >= end {
            return Ok((head, Vec::new()));
        }
        let entries = read(&self.engine, first, end)
            .map_err(|error| self.damaged(format!("entries {first} to {}: {error}", end - 1)))?;
        Ok((head, (first..end).zip(entries).collect()))
    }
}

/// Reads in a new thread. raft-engine caches each thread's last block by its position alone, so a thread that has read
/// another log could get that log's entries.
pub(super) fn read(engine: &Engine, from: u64, to: u64) -> io::Result<Vec<Bytes>> {
    let mut entries = Vec::new();
    let fetch = || catch_panic(|| engine.fetch_entries_to::<RawEntry>(GROUP, from, to, None, &mut entries));
    let fetched = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("raft-log-read".into()).spawn_scoped(scope, fetch)?;
        io::Result::Ok(thread.join().unwrap_or(None))
    });
    match fetched? {
        Some(Ok(count)) if count as u64 == to - from => {}
        Some(Ok(count)) => return Err(io::Error::other(format!("only {count} of {} are there", to - from))),
        Some(Err(error)) => return Err(io::Error::other(error)),
        None => return Err(io::Error::other("raft-engine gave up on them")),
    }
    // The record's head has no checksum, and it determines how the entries are packed.
    let right = |(index, entry): (u64, BytesValue)| match entry.value.first_chunk() {
        Some(own) if u64::from_be_bytes(*own) == index => Ok(Bytes::from(entry.value).slice(8..)),
        _ => Err(io::Error::other(format!("entry {index} holds other data"))),
    };
    (from..to).zip(entries).map(right).collect()
}

/// A clear text for an error of the log.
pub(super) fn plain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            format!("no space left on the disk ({error})")
        }
        io::ErrorKind::ReadOnlyFilesystem => format!("the file system is read-only ({error})"),
        _ if error.to_string() == "nospace" => "no space left on the disk".into(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_reads_two_logs_gets_the_entries_of_each() {
        let dir = tempfile::tempdir().unwrap();
        // Entries of the same length lie at the same place in their files.
        for name in ["one", "two"] {
            let log = open(&dir.path().join(name), 1, &Checkpoint::default()).unwrap();
            let mut batch = LogBatch::default();
            batch.add_entries::<RawEntry>(GROUP, &[raw(1, &Bytes::from(name))]).unwrap();
            log.engine.write(&mut batch, true).unwrap();
            assert_eq!(read(&log.engine, 1, 2).unwrap(), [name]);
        }
    }
}
