//! Stores the state in sled. sled loses data without the following steps. Its files are synced before and
//! after opening. Each checkpoint is one batch, one flush and then our own fdatasync of its file,
//! all from one thread (`checkpoints`). A state with large pages is always written as a new generation. A database that can't be opened or is inconsistent is set aside,
//! because all its content can be restored.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use imbl::ordmap::DiffItem;
use prost::Message;

use crate::codec::{ObjectProto, Record, RequestProto, StateHeadProto, decode};
use crate::key::Key;
use crate::panics::catch_panic_with_threads;
use crate::state::{State, object_form, request_form};

use super::durable::{create_dir, sync_dir, sync_tree};

const HEAD: &[u8] = b"m";
const OBJECT: u8 = b'o';
const REQUEST: u8 = b'r';
const CACHE_BYTES: u64 = 8 << 20;
/// How often opening a locked database is retried, with pauses of 10 ms.
const LOCK_TRIES: u32 = 1000;
/// A checkpoint with a larger difference is written completely, because sled keeps a whole batch in memory.
const BATCH_BYTES: usize = 16 << 20;
/// Counted for each record of a batch. sled copies the record's page, and keeps the old one until the batch has ended.
const PAGE_COPY_BYTES: usize = 1 << 10;
/// sled keeps a page of more than 128 KiB in a file of its own, a blob. It never syncs a blob, and it deletes the one
/// before, so a power cut could leave neither. Inside a batch a page has old and new records: each may fill half of it.
const PAGE_BYTES_MAX: usize = 60 << 10;
/// sled splits a page with 17 records, and merges one with 3 into its neighbour.
const PAGE_RECORDS_MAX: usize = 20;
/// An upper limit for the numbers and lengths in a record.
const RECORD_OVERHEAD: usize = 64;
/// Each step frees about five hundred pages. The largest batch replaces far fewer pages than this limit
/// allows.
const COLLECTOR_STEPS_MAX: u32 = 100_000;

fn object_key(key: &Key) -> Vec<u8> {
    let mut bytes = vec![OBJECT];
    bytes.extend_from_slice(key.collection.as_bytes());
    bytes.push(0);
    bytes.extend_from_slice(key.name.as_bytes());
    bytes
}

fn request_key(id: &str) -> Vec<u8> {
    let mut bytes = vec![REQUEST];
    bytes.extend_from_slice(id.as_bytes());
    bytes
}

/// The head of the state, preceded by the expected number of records.
fn head_value(state: &State) -> Vec<u8> {
    let mut bytes = ((state.entries.len() + state.requests.len()) as u64).to_be_bytes().to_vec();
    bytes.extend_from_slice(&state.head().encode_to_vec());
    bytes
}

/// An open database and its directory.
pub(super) struct Database {
    db: sled::Db,
    file: File,
    path: PathBuf,
    generation: u64,
}

impl Database {
    /// Replaces `old`, which is the database's current content, by `new`, and makes that durable. Returns
    /// false and does nothing if the difference or a page is too large.
    pub fn advance(&self, old: &State, new: &State) -> io::Result<bool> {
        if may_need_blobs(old) || may_need_blobs(new) || self.has_blobs()? {
            return Ok(false);
        }
        let mut batch = difference(old, new);
        if batch.bytes > BATCH_BYTES {
            return Ok(false);
        }
        batch.apply(&self.db)?;
        self.db.flush().map_err(io::Error::other)?;
        self.file.sync_data()?;
        free_replaced_pages();
        Ok(true)
    }

    /// Earlier releases have also left blobs of records that have shrunk since.
    fn has_blobs(&self) -> io::Result<bool> {
        let blobs = self.path.join("blobs");
        Ok(blobs.exists() && fs::read_dir(blobs)?.next().is_some())
    }
}

/// Whether any records that can share a page are too large together. A record has its key twice.
fn may_need_blobs(state: &State) -> bool {
    let objects = state
        .entries
        .iter()
        .map(|(key, entry)| 2 * (key.collection.len() + key.name.len()) + entry.value.len());
    let requests = state.requests.iter().map(|(id, recorded)| 2 * id.len() + recorded.reply.len());
    let sizes: Vec<usize> = std::iter::once(head_value(state).len()).chain(objects).chain(requests).collect();
    let is_large =
        |page: &[usize]| page.iter().map(|size| size + RECORD_OVERHEAD).sum::<usize>() > PAGE_BYTES_MAX;
    sizes.windows(PAGE_RECORDS_MAX.min(sizes.len())).any(is_large)
}

/// Frees the pages that sled has replaced. sled passes them to a garbage collector that the whole process
/// shares, and which frees a few pages with each later operation. Checkpoints are few and large, so without
/// this the collector would never catch up.
fn free_replaced_pages() {
    let freed = Arc::new(AtomicBool::new(false));
    let last = freed.clone();
    let guard = crossbeam_epoch::pin();
    // The collector works in order. When this is called, all earlier pages are free.
    guard.defer(move || last.store(true, Ordering::Release));
    guard.flush();
    drop(guard);
    for _ in 0..COLLECTOR_STEPS_MAX {
        if freed.load(Ordering::Acquire) {
            return;
        }
        crossbeam_epoch::pin().flush();
    }
    tracing::debug!("old pages are still in use; they are freed after the next checkpoint");
}

fn path_of(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("state-{generation}"))
}

/// The existing generations of the database, by number.
fn generations(dir: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let number = path.file_name().and_then(|name| name.to_str()?.strip_prefix("state-")?.parse().ok());
        if let Some(number) = number {
            found.insert(number, path);
        }
    }
    Ok(found)
}

pub(super) fn exists(dir: &Path) -> io::Result<bool> {
    Ok(!generations(dir)?.is_empty())
}

fn open_db(path: &Path) -> io::Result<(sled::Db, File)> {
    remove_unfinished_snapshots(path)?;
    // After a kill, the files have data that are not on the disk yet. sled's new summary refers to them,
    // and sled does not sync them if its last segment is full.
    sync_tree(path)?;
    let config = sled::Config::new().path(path).cache_capacity(CACHE_BYTES).flush_every_ms(None);
    let mut tries = 0;
    let db = loop {
        match catch_panic_with_threads(|| config.open()) {
            Some(Ok(db)) => break db,
            // After a database was closed, the lock remains until the last of sled's own threads has ended.
            Some(Err(error)) if tries < LOCK_TRIES && error.to_string().contains("acquire lock") => {
                tries += 1;
                std::thread::sleep(Duration::from_millis(10));
            }
            Some(Err(error)) => return Err(io::Error::other(error)),
            None => return Err(io::Error::other("sled gave up on it")),
        }
    };
    // sled writes these files but never syncs them.
    File::open(path.join("conf"))?.sync_all()?;
    let blobs = path.join("blobs");
    if blobs.exists() {
        sync_dir(&blobs)?;
    }
    let file = File::open(path.join("db"))?;
    file.sync_all()?;
    sync_dir(path)?;
    path.parent().map_or(Ok(()), sync_dir)?;
    Ok((db, file))
}

/// Removes unfinished snapshots of sled. When sled opens a database, it writes a summary of its file. If it
/// is killed during that, it takes the unfinished summary for the newest one the next time, and fails.
/// Nothing else has been changed at that point, so sled can start over when the unfinished summary is
/// removed.
///
/// Only for a database that is not being opened elsewhere. The lock of the log beside it ensures that.
fn remove_unfinished_snapshots(database: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(database) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or("");
        if name.starts_with("snap.") && name.ends_with(".generating") {
            tracing::info!(path = %path.display(), "removed the files of an interrupted start");
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

fn load(db: &sled::Db) -> io::Result<State> {
    let wrong = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
    let head = db.get(HEAD).map_err(io::Error::other)?.ok_or_else(|| wrong("its header is missing"))?;
    let (count, head) = head.split_first_chunk().ok_or_else(|| wrong("its header is incomplete"))?;
    let mut state = State::from_head(decode::<StateHeadProto>("state head", head)?)?;
    let mut records = 0;
    for item in db.iter() {
        let (key, value) = item.map_err(io::Error::other)?;
        let record = match key.first() {
            Some(&OBJECT) => Record::Object(decode::<ObjectProto>("object", &value[..])?),
            Some(&REQUEST) => Record::Request(decode::<RequestProto>("request", &value[..])?),
            _ => continue,
        };
        state.insert(record)?;
        records += 1;
    }
    if records != u64::from_be_bytes(*count) {
        return Err(wrong("records are missing from it"));
    }
    Ok(state)
}

/// Opens the newest generation. If it is unusable, it is set aside, and the reason is returned.
pub(super) fn open(
    dir: &Path,
    cluster_id: &str,
) -> io::Result<(Option<Database>, Option<State>, Option<String>)> {
    remove_leftovers(dir)?;
    let mut found = generations(dir)?;
    let Some((generation, path)) = found.pop_last() else { return Ok((None, None, None)) };
    for older in found.values() {
        fs::remove_dir_all(older)?;
    }
    let opened = open_db(&path).and_then(|(db, file)| {
        let state = catch_panic_with_threads(|| load(&db))
            .unwrap_or_else(|| Err(io::Error::other("sled gave up on it")))?;
        if *state.cluster_id != *cluster_id {
            return Err(io::Error::other(format!("it belongs to cluster {}", state.cluster_id)));
        }
        Ok((db, file, state))
    });
    match opened {
        Ok((db, file, state)) => Ok((Some(Database { db, file, path, generation }), Some(state), None)),
        Err(error) => {
            let aside = dir.join("state.broken");
            if aside.exists() {
                fs::remove_dir_all(&aside)?;
            }
            fs::rename(&path, &aside)?;
            sync_dir(dir)?;
            let reason = format!("{}: {error}; it was moved to {}", path.display(), aside.display());
            Ok((None, None, Some(reason)))
        }
    }
}

fn remove_leftovers(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or("");
        if name.starts_with("state-") && name.ends_with(".tmp") {
            fs::remove_dir_all(&path)?;
        }
    }
    Ok(())
}

/// Writes `state` as a new generation and removes the old one. A crash at any point leaves one of them
/// complete.
pub(super) fn replace(dir: &Path, old: Option<Database>, state: &State) -> io::Result<Database> {
    let generation = match &old {
        Some(old) => old.generation + 1,
        None => generations(dir)?.last_key_value().map_or(1, |(newest, _)| newest + 1),
    };
    let path = path_of(dir, generation);
    let temporary = dir.join(format!("state-{generation}.tmp"));
    if temporary.exists() {
        fs::remove_dir_all(&temporary)?;
    }
    create_dir(&temporary)?;
    let (db, file) = open_db(&temporary)?;
    let mut batch = SizedBatch::default();
    for (key, entry) in &state.entries {
        batch.insert(object_key(key), object_form(key, entry).encode_to_vec());
        batch.apply_if_full(&db)?;
    }
    for (id, recorded) in &state.requests {
        batch.insert(request_key(id), request_form(id, recorded).encode_to_vec());
        batch.apply_if_full(&db)?;
    }
    batch.insert(HEAD.to_vec(), head_value(state));
    batch.apply(&db)?;
    db.flush().map_err(io::Error::other)?;
    drop((db, file));
    free_replaced_pages();
    // sled is closed now. Its files are made durable before the directory gets its final name.
    sync_tree(&temporary)?;
    fs::rename(&temporary, &path)?;
    sync_dir(dir)?;
    if let Some(old) = old {
        let old_path = path_of(dir, old.generation);
        drop(old);
        fs::remove_dir_all(old_path)?;
    }
    let (db, file) = open_db(&path)?;
    Ok(Database { db, file, path, generation })
}

/// A batch that counts its bytes.
#[derive(Default)]
struct SizedBatch {
    batch: sled::Batch,
    bytes: usize,
}

impl SizedBatch {
    fn insert(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.bytes += key.len() + value.len() + PAGE_COPY_BYTES;
        self.batch.insert(key, value);
    }

    fn remove(&mut self, key: Vec<u8>) {
        self.bytes += key.len() + PAGE_COPY_BYTES;
        self.batch.remove(key);
    }

    fn apply_if_full(&mut self, db: &sled::Db) -> io::Result<()> {
        if self.bytes >= 1 << 20 {
            self.apply(db)?;
            // They are many times as large as the batch.
            free_replaced_pages();
        }
        Ok(())
    }

    fn apply(&mut self, db: &sled::Db) -> io::Result<()> {
        self.bytes = 0;
        db.apply_batch(std::mem::take(&mut self.batch)).map_err(io::Error::other)
    }
}

/// The changes from one checkpoint to the next.
fn difference(old: &State, new: &State) -> SizedBatch {
    let mut batch = SizedBatch::default();
    for item in old.entries.diff(&new.entries) {
        match item {
            DiffItem::Add(key, entry) | DiffItem::Update { new: (key, entry), .. } => {
                batch.insert(object_key(key), object_form(key, entry).encode_to_vec());
            }
            DiffItem::Remove(key, _) => batch.remove(object_key(key)),
        }
    }
    for item in old.requests.diff(&new.requests) {
        match item {
            DiffItem::Add(id, recorded) | DiffItem::Update { new: (id, recorded), .. } => {
                batch.insert(request_key(id), request_form(id, recorded).encode_to_vec());
            }
            DiffItem::Remove(id, _) => batch.remove(request_key(id)),
        }
    }
    batch.insert(HEAD.to_vec(), head_value(new));
    batch
}
