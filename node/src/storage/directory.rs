//! A pool in a directory. A volume is the sparse raw file `<uid>.raw`; a snapshot of it is
//! `<uid>@<name>.raw`.
//!
//! A volume or snapshot gets its final name only when it is complete and on disk, so a host may die at any moment. It
//! never replaces an existing file. So a late host can't replace a file that is in use, if another host has done its
//! work in the meantime. Unfinished files are named `.<uid>….part`, with a new name for each attempt. They are deleted
//! when the same work is done or the volume is deleted. Nothing else in the directory is ever changed.
//!
//! Before each use the driver checks the pool's marker file. Without it, the directory is treated as an empty mount
//! point. A directory gets a marker only if it holds a volume of the cluster, or if it is to become a new pool.

mod content;
mod presence;
mod reflink;
mod state;

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_host::mounts;
use pvc_model::{Name, Uid};
use tokio::sync::Semaphore;

use super::copy::{Stop, copy};
use super::stream::{Fail, FileTarget, Room, Source, Target};
use super::{
    DirectoryId, DiskSource, Origin, Proof, Space, Staging, StatePart, StorageDriver, StorageError,
    StoredSnapshot, StoredVolume, Work, lock,
};
use crate::sparse;
use presence::QUESTIONS_MAX;

/// A handle for the directory. Cheap to clone.
#[derive(Clone, Debug)]
pub struct DirectoryStorage {
    pool: Name,
    directory: Arc<PathBuf>,
    /// The pool's identity when the marker was first read.
    identity: Arc<Mutex<Option<String>>>,
    /// The cluster has already used a volume here. So if the marker is missing, this is not a new pool.
    expected: Arc<AtomicBool>,
    questions: Arc<Semaphore>,
    /// Only of a local pool: an empty directory elsewhere, which records that this host has written the marker.
    marked: Option<PathBuf>,
}

impl DirectoryStorage {
    /// The directory must exist. If it does not, the pool is not mounted.
    pub fn new(pool: Name, directory: PathBuf) -> Self {
        DirectoryStorage {
            pool,
            directory: Arc::new(directory),
            identity: Arc::default(),
            expected: Arc::default(),
            questions: Arc::new(Semaphore::new(QUESTIONS_MAX)),
            marked: None,
        }
    }

    /// A directory of this host alone. It gets its marker when it is first seen, and never again.
    pub fn local(pool: Name, directory: PathBuf, marked: PathBuf) -> Self {
        DirectoryStorage { marked: Some(marked), ..DirectoryStorage::new(pool, directory) }
    }

    /// The first file of a volume. `content` says which one has the present content.
    fn volume_path(&self, volume: Uid) -> PathBuf {
        self.directory.join(format!("{volume}.raw"))
    }

    fn snapshot_path(&self, volume: Uid, snapshot: &Name) -> PathBuf {
        self.directory.join(format!("{volume}@{snapshot}.raw"))
    }

    /// The file of an origin, and its size.
    fn origin_path(&self, origin: &Origin) -> Result<(PathBuf, u64), StorageError> {
        let (pool, uid) = (self.pool.clone(), origin.volume);
        let (path, missing) = match &origin.snapshot {
            None => (self.content_path(uid)?, StorageError::NoSuchVolume { pool, uid }),
            Some(snapshot) => {
                let missing = StorageError::NoSuchSnapshot { pool, uid, snapshot: snapshot.clone() };
                (self.snapshot_path(uid, snapshot), missing)
            }
        };
        let length = self.size_of(&path)?.ok_or(missing)?;
        Ok((path, length))
    }

    /// A new name for an unfinished file. It is unique, so that two hosts that do the same work never write to one
    /// file.
    fn part_path(&self, finished: &Path) -> PathBuf {
        self.directory.join(format!("{}{}.part", part_prefix(finished), uuid::Uuid::new_v4().simple()))
    }

    fn remove_parts(&self, prefix: &str) {
        super::remove_parts(&self.directory, prefix);
    }

    /// A pool may have no room for an interrupted copy and its repeat. A host whose work is cancelled would remove the copy of its
    /// successor.
    fn remove_interrupted(&self, prefix: &str, work: &Work) {
        if !work.cancel.is_cancelled() {
            self.remove_parts(prefix);
        }
    }

    fn unusable(&self, detail: String) -> StorageError {
        StorageError::PoolUnusable { pool: self.pool.clone(), detail }
    }

    fn failed(
        &self,
        action: impl Into<String>,
        need_bytes: u64,
    ) -> impl FnOnce(io::Error) -> StorageError + '_ {
        let action = action.into();
        move |source| match source.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                let free_bytes = space_of(&self.directory).map_or(0, |s| s.free_bytes);
                StorageError::Full { pool: self.pool.clone(), need_bytes, free_bytes }
            }
            // The storage server is not reachable, and may come back.
            ErrorKind::StaleNetworkFileHandle
            | ErrorKind::TimedOut
            | ErrorKind::NotConnected
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            | ErrorKind::NetworkDown => self.unusable(format!("{action}: {source}")),
            _ => StorageError::Io { pool: self.pool.clone(), action, source },
        }
    }

    fn fail(&self, action: &'static str) -> Fail {
        let pool = self.clone();
        Arc::new(move |error| pool.failed(action, 0)(error))
    }

    pub(super) fn file_target(&self, volume: Uid, worker: &Name) -> FileTarget {
        FileTarget {
            path: self.volume_path(volume),
            prefix: format!(".{volume}.volume."),
            worker: worker.clone(),
            pool: Some(self.pool.clone()),
            fail: self.fail("fill a volume"),
        }
    }

    fn room(&self) -> io::Result<Room> {
        Ok(Room::in_pool(&self.pool, space_of(&self.directory)?))
    }

    fn size_of(&self, path: &Path) -> Result<Option<u64>, StorageError> {
        match std::fs::metadata(path) {
            Ok(found) => Ok(Some(found.len())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.failed(format!("read {}", path.display()), 0)(error)),
        }
    }

    /// Creates a complete file under a temporary name, then links it to its final name, unless that already exists.
    /// Returns the size of the file with the final name.
    fn make(
        &self,
        path: &Path,
        need_bytes: u64,
        fill: impl FnOnce(&mut File) -> Result<(), Stop>,
    ) -> Result<u64, StorageError> {
        let part = self.part_path(path);
        let made = (|| {
            let mut file = OpenOptions::new().read(true).write(true).create_new(true).open(&part)?;
            fill(&mut file)?;
            Ok(self.link(&file, &part, path)?)
        })();
        // Errors are ignored here and below: what is left is deleted later.
        drop(std::fs::remove_file(&part));
        if made.is_ok() {
            self.remove_parts(&part_prefix(path));
        }
        made.map_err(|stop: Stop| match stop {
            Stop::Cancelled => StorageError::Cancelled,
            Stop::NoRoom(error) => error,
            Stop::Io(error) => self.failed(format!("write {}", path.display()), need_bytes)(error),
        })
    }

    /// Gives a complete file its final name, unless that already exists. Returns the size of the file with that name.
    fn link(&self, file: &File, part: &Path, path: &Path) -> io::Result<u64> {
        file.sync_all()?;
        match std::fs::hard_link(part, path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            // Another host was faster, and has thrown away what was begun here: all mark a pool at once.
            Err(error) if error.kind() == ErrorKind::NotFound && path.exists() => {}
            linked => linked?,
        }
        self.sync()?;
        Ok(std::fs::metadata(path)?.len())
    }

    /// Atomically replaces a small file. Only its owner can read it.
    fn replace(&self, path: &Path, content: &[u8]) -> Result<(), StorageError> {
        let part = self.part_path(path);
        let written = (|| {
            let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part)?;
            file.write_all(content)?;
            file.sync_all()?;
            std::fs::rename(&part, path)?;
            self.sync()
        })();
        if written.is_err() {
            drop(std::fs::remove_file(&part));
        }
        written.map_err(self.failed(format!("write {}", path.display()), content.len() as u64))
    }

    /// The file does not return after a power cut. It would pass for the next one of its name.
    fn remove(&self, path: &Path) -> Result<(), StorageError> {
        let removed = match std::fs::remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            // If it is gone already, a daemon may have ended before it synced.
            _ => self.sync(),
        };
        removed.map_err(self.failed(format!("remove {}", path.display()), 0))
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&*self.directory)?.sync_all()
    }
}

fn part_prefix(finished: &Path) -> String {
    format!(".{}.", finished.file_name().unwrap_or_default().to_string_lossy())
}

pub(crate) fn space_of(directory: &Path) -> io::Result<Space> {
    use std::os::unix::ffi::OsStrExt;
    let path = std::ffi::CString::new(directory.as_os_str().as_bytes())?;
    // SAFETY: `statvfs` is plain numbers, for which all zeroes are valid.
    let mut found: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: the path ends in NUL and the result is written to memory of its own type.
    if unsafe { libc::statvfs(path.as_ptr(), &mut found) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // As df counts: without the blocks that are reserved for root.
    let blocks = found.f_blocks.saturating_sub(found.f_bfree) + found.f_bavail;
    Ok(Space { total_bytes: blocks * found.f_frsize, free_bytes: found.f_bavail * found.f_frsize })
}

#[async_trait]
impl StorageDriver for DirectoryStorage {
    async fn identify(&self, proof: &Proof) -> Result<String, StorageError> {
        let proof = proof.clone();
        self.ask(move |pool| {
            // NFS may answer the rest from its cache.
            drop(space_of(&pool.directory));
            Ok(pool.look(&proof)?.unwrap_or_default())
        })
        .await
    }

    async fn is_read_only(&self) -> bool {
        self.ask(|pool| Ok(pool.refuses_writes())).await.unwrap_or(false)
    }

    async fn directory_id(&self) -> Result<Option<DirectoryId>, StorageError> {
        self.ask(|pool| {
            let found = pool.directory.metadata().map_err(pool.failed("read the directory", 0))?;
            Ok(Some(DirectoryId { device: found.dev(), inode: found.ino() }))
        })
        .await
    }

    async fn list(&self) -> Result<Vec<StoredVolume>, StorageError> {
        self.run(Vec::new(), DirectoryStorage::volumes).await
    }

    async fn space(&self) -> Result<Space, StorageError> {
        self.ask(|pool| space_of(&pool.directory).map_err(pool.failed("read the free space", 0))).await
    }

    async fn create(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        self.run(vec![volume], move |pool| {
            if let Some(size) = pool.size_of(&pool.content_path(volume)?)? {
                return Ok(size);
            }
            let path = pool.volume_path(volume);
            pool.make(&path, size_bytes, |file| Ok(file.set_len(size_bytes)?))
        })
        .await
    }

    async fn clone_volume(
        &self,
        volume: Uid,
        origin: &Origin,
        size_bytes: u64,
        work: &Work,
    ) -> Result<u64, StorageError> {
        let (origin, work) = (origin.clone(), work.clone());
        self.run(vec![volume, origin.volume], move |pool| {
            if let Some(size) = pool.size_of(&pool.content_path(volume)?)? {
                return Ok(size);
            }
            let path = pool.volume_path(volume);
            let (source, length) = pool.origin_path(&origin)?;
            let from = File::open(&source).map_err(pool.failed(format!("open {}", source.display()), 0))?;
            let size = size_bytes.max(length);
            pool.remove_interrupted(&part_prefix(&path), &work);
            pool.make(&path, size, |to| copy(&from, to, size, || pool.room(), &work))
        })
        .await
    }

    fn staging(&self) -> Option<Staging> {
        Some(Staging { directory: self.directory.to_path_buf(), on_system_disk: false })
    }

    async fn target(&self, volume: Uid, worker: &Name) -> Result<Box<dyn Target>, StorageError> {
        self.ask(move |pool| pool.require(&Proof::Holds(vec![volume]))).await?;
        Ok(Box::new(self.file_target(volume, worker)))
    }

    async fn resize(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        self.run(vec![volume], move |pool| {
            let path = pool.content_path(volume)?;
            let Some(have_bytes) = pool.size_of(&path)? else {
                return Err(StorageError::NoSuchVolume { pool: pool.pool.clone(), uid: volume });
            };
            if have_bytes > size_bytes {
                return Ok(have_bytes);
            }
            let grown = OpenOptions::new().write(true).open(&path).and_then(|file| {
                file.set_len(size_bytes)?;
                file.sync_all()
            });
            grown.map_err(pool.failed(format!("grow {}", path.display()), size_bytes - have_bytes))?;
            Ok(size_bytes)
        })
        .await
    }

    async fn snapshot(
        &self,
        volume: Uid,
        snapshot: &Name,
        work: &Work,
    ) -> Result<StoredSnapshot, StorageError> {
        let (name, work) = (snapshot.clone(), work.clone());
        self.run(vec![volume], move |pool| {
            let path = pool.snapshot_path(volume, &name);
            if let Some(size_bytes) = pool.size_of(&path)? {
                return Ok(StoredSnapshot { name, size_bytes });
            }
            let source = pool.content_path(volume)?;
            let Some(size_bytes) = pool.size_of(&source)? else {
                return Err(StorageError::NoSuchVolume { pool: pool.pool.clone(), uid: volume });
            };
            let from = File::open(&source).map_err(pool.failed(format!("open {}", source.display()), 0))?;
            pool.remove_interrupted(&part_prefix(&path), &work);
            let size_bytes =
                pool.make(&path, size_bytes, |to| copy(&from, to, size_bytes, || pool.room(), &work))?;
            Ok(StoredSnapshot { name, size_bytes })
        })
        .await
    }

    async fn stamp(&self, volume: Uid) -> Option<String> {
        // Opening it makes NFS ask the server.
        let facts = self.ask(move |pool| {
            let (path, _) = pool.origin_path(&Origin { volume, snapshot: None })?;
            Ok(File::open(path).and_then(|file| file.metadata()).ok())
        });
        let facts = facts.await.ok()??;
        // Another write in the same tick of the clock would not show.
        let is_settled = facts.modified().ok()?.elapsed().ok()?.as_secs() >= 2;
        is_settled
            .then(|| format!("{}-{}-{}.{}", facts.ino(), facts.len(), facts.ctime(), facts.ctime_nsec()))
    }

    async fn snapshots_at_once(&self, volume: Uid) -> bool {
        self.run(vec![volume], move |pool| pool.can_reflink(volume)).await.unwrap_or(false)
    }

    async fn snapshot_at_once(&self, volume: Uid, snapshot: &Name) -> Result<StoredSnapshot, StorageError> {
        let name = snapshot.clone();
        self.run(vec![volume], move |pool| pool.reflink(volume, name)).await
    }

    async fn begin_copy(&self, volume: Uid, snapshot: &Name) -> Result<PathBuf, StorageError> {
        let name = snapshot.clone();
        self.run(vec![volume], move |pool| {
            let path = pool.snapshot_path(volume, &name);
            let (_, size_bytes) = pool.origin_path(&Origin { volume, snapshot: None })?;
            let part = pool.part_path(&path);
            let made = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part);
            let made = made.and_then(|file| file.set_len(size_bytes));
            made.map_err(pool.failed(format!("write {}", part.display()), size_bytes))?;
            Ok(part)
        })
        .await
    }

    async fn end_copy(
        &self,
        volume: Uid,
        snapshot: &Name,
        copy: &Path,
    ) -> Result<StoredSnapshot, StorageError> {
        let (name, copy) = (snapshot.clone(), copy.to_owned());
        self.run(vec![volume], move |pool| {
            let path = pool.snapshot_path(volume, &name);
            let linked = (|| {
                let file = OpenOptions::new().read(true).write(true).open(&copy)?;
                sparse::free_holes(&file)?;
                pool.sync_memory(volume, &name)?;
                pool.link(&file, &copy, &path)
            })();
            let size_bytes = linked.map_err(pool.failed(format!("write {}", path.display()), 0))?;
            drop(std::fs::remove_file(&copy));
            Ok(StoredSnapshot { name, size_bytes })
        })
        .await
    }

    async fn roll_back(
        &self,
        volume: Uid,
        snapshot: &Name,
        id: Uid,
        size_bytes: u64,
        work: &Work,
    ) -> Result<(), StorageError> {
        let (snapshot, work) = (snapshot.clone(), work.clone());
        self.run(vec![volume], move |pool| pool.go_back(volume, &snapshot, id, size_bytes, &work)).await
    }

    async fn delete_snapshot(&self, volume: Uid, snapshot: &Name) -> Result<(), StorageError> {
        let name = snapshot.clone();
        self.run(vec![volume], move |pool| {
            let path = pool.snapshot_path(volume, &name);
            pool.remove_parts(&part_prefix(&path));
            pool.remove(&path)?;
            pool.delete_state_of(volume, &name)
        })
        .await
    }

    async fn delete(&self, volume: Uid) -> Result<(), StorageError> {
        self.run(vec![volume], move |pool| pool.delete_all(volume)).await
    }

    async fn attach(&self, volume: Uid) -> Result<DiskSource, StorageError> {
        self.ask(move |pool| {
            pool.require(&Proof::Holds(vec![volume]))?;
            let path = pool.content_path(volume)?;
            match pool.size_of(&path)? {
                Some(_) => Ok(DiskSource::RawFile { path }),
                None => Err(StorageError::NoSuchVolume { pool: pool.pool.clone(), uid: volume }),
            }
        })
        .await
    }

    fn source_of_new(&self, volume: Uid) -> Option<DiskSource> {
        Some(DiskSource::RawFile { path: self.volume_path(volume) })
    }

    async fn used_bytes(&self, volume: Uid) -> Result<u64, StorageError> {
        self.ask(move |pool| {
            // A restore asks for volumes that may not exist, so a new pool must stay a new one.
            pool.look(&Proof::Holds(vec![volume]))?;
            let (path, _) = pool.origin_path(&Origin { volume, snapshot: None })?;
            Ok(path.metadata().map_err(pool.failed("measure a volume", 0))?.blocks() * 512)
        })
        .await
    }

    async fn open(&self, origin: &Origin) -> Result<Source, StorageError> {
        let origin = origin.clone();
        let found = self.ask(move |pool| {
            pool.require(&Proof::Holds(vec![origin.volume]))?;
            pool.origin_path(&origin)
        });
        Source::file(found.await?.0, self.fail("read a volume")).await
    }

    async fn is_locked(&self, volume: Uid) -> Result<bool, StorageError> {
        self.ask(move |pool| {
            // If the image can't be opened or checked here, QEMU will check it itself.
            let image = File::open(pool.content_path(volume)?);
            Ok(image.and_then(|image| lock::is_locked(&image)).unwrap_or(false))
        })
        .await
    }

    async fn keeps_dead_locks(&self) -> Result<bool, StorageError> {
        self.ask(|pool| {
            let directory = pool.directory.canonicalize().map_err(pool.failed("read the directory", 0))?;
            let mounts = mounts::read().map_err(pool.failed("list the mounts", 0))?;
            let mount = mounts::containing(&mounts, &directory);
            Ok(pool.marked.is_none() && mount.is_some_and(|mount| mount.keeps_dead_locks))
        })
        .await
    }

    async fn states(&self, vm: Uid) -> Result<Vec<StatePart>, StorageError> {
        self.ask(move |pool| pool.state_parts(vm)).await
    }

    async fn state(&self, vm: Uid, part: StatePart) -> Result<Option<Vec<u8>>, StorageError> {
        self.ask(move |pool| pool.read_state(&part.file_name(vm))).await
    }

    async fn snapshot_state(
        &self,
        volume: Uid,
        snapshot: &Name,
        part: StatePart,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let name = part.snapshot_name(volume, snapshot);
        self.ask(move |pool| pool.read_state(&name)).await
    }

    async fn keep_state(&self, vm: Uid, part: StatePart, content: Vec<u8>) -> Result<(), StorageError> {
        self.ask(move |pool| {
            pool.require(&Proof::Holds(Vec::new()))?;
            pool.replace(&pool.directory.join(part.file_name(vm)), &content)
        })
        .await
    }

    async fn keep_snapshot_state(
        &self,
        volume: Uid,
        snapshot: &Name,
        part: StatePart,
        content: Vec<u8>,
    ) -> Result<(), StorageError> {
        let name = part.snapshot_name(volume, snapshot);
        self.run(vec![volume], move |pool| pool.replace(&pool.directory.join(name), &content)).await
    }

    async fn restore_state(
        &self,
        vm: Uid,
        volume: Uid,
        snapshot: &Name,
        id: Uid,
    ) -> Result<(), StorageError> {
        let snapshot = snapshot.clone();
        self.run(vec![volume], move |pool| pool.copy_state_from(vm, volume, &snapshot, id)).await
    }

    fn memory_file(&self, volume: Uid, snapshot: &Name) -> Result<PathBuf, StorageError> {
        Ok(self.memory_path(volume, snapshot))
    }

    async fn take_memory(&self, vm: Uid, disks: &[DiskSource]) -> Result<Option<PathBuf>, StorageError> {
        let disks = disks.to_vec();
        self.ask(move |pool| pool.memory_for(vm, &disks)).await
    }

    async fn delete_state(&self, vm: Uid) -> Result<(), StorageError> {
        self.ask(move |pool| {
            pool.require(&Proof::Holds(Vec::new()))?;
            let mut parts = StatePart::ALL.into_iter();
            parts.try_for_each(|part| pool.remove(&pool.directory.join(part.file_name(vm))))?;
            pool.forget_memory(vm)
        })
        .await
    }
}

#[cfg(test)]
#[path = "directory_tests.rs"]
mod tests;
