//! A pool as seen by one host. The fake pool keeps the names and sizes, and this keeps the contents in step with it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::{Name, Uid};
use pvc_node::storage::across::NewVolume;
use pvc_node::storage::fake::FakeStorage;
use pvc_node::storage::overlay::Backing;
use pvc_node::storage::stream::{Source, Target};
use pvc_node::storage::{
    DiskSource, ForeignImage, Origin, Proof, Space, StatePart, StorageDriver, StorageError, StoredSnapshot,
    StoredVolume, Work,
};

use super::contents::Version;
use super::target::{PartTarget, source};
use super::{Cut, PoolKind, SimPool, Storage};
use crate::simulated::net::Place;

/// That of a directory pool.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct HostPool {
    pub pool: SimPool,
    pub here: Place,
    pub storage: Storage,
}

impl HostPool {
    pub fn name(&self) -> Name {
        self.pool.inner.name()
    }

    fn cut(&self) -> Option<Cut> {
        self.storage.state.lock().cuts.get(&self.here).copied()
    }

    pub fn reached(&self) -> Result<&FakeStorage, StorageError> {
        if self.cut().is_some() {
            let detail = "its network does not answer".to_owned();
            return Err(StorageError::PoolUnusable { pool: self.name(), detail });
        }
        Ok(&self.pool.inner)
    }

    /// After a request that may have created or deleted the volume. One that has failed may have taken effect too.
    fn follow_volume(&self, volume: Uid, if_new: Version) {
        match self.pool.inner.volumes().contains(&volume) {
            true => self.storage.contents.create(volume, if_new),
            // It may have been restored into another pool.
            false if self.storage.pools().iter().any(|pool| pool.inner.volumes().contains(&volume)) => {}
            false => self.storage.contents.delete(volume),
        }
    }

    fn follow_snapshot(&self, volume: Uid, snapshot: &Name, if_new: Version) {
        match self.pool.inner.snapshots(volume).contains(snapshot) {
            true => self.storage.contents.create_snapshot(volume, snapshot, if_new),
            false => self.storage.contents.delete_snapshot(volume, snapshot),
        }
    }

    pub async fn create_with(
        &self,
        volume: Uid,
        size_bytes: u64,
        version: Version,
    ) -> Result<u64, StorageError> {
        let created = self.reached()?.create(volume, size_bytes).await;
        self.follow_volume(volume, version);
        created
    }

    /// What a copy of the origin contains, which had `first` at its beginning.
    fn copy_of(&self, origin: &Origin, first: Version) -> Version {
        let last = self.storage.contents.read(origin.volume, origin.snapshot.as_ref());
        if last == first { last } else { Version::GARBAGE }
    }

    async fn size_of(&self, origin: &Origin) -> Result<u64, StorageError> {
        let uid = origin.volume;
        let found = self.list().await?.into_iter().find(|volume| volume.uid == uid);
        let found = found.ok_or_else(|| StorageError::NoSuchVolume { pool: self.name(), uid })?;
        let Some(snapshot) = &origin.snapshot else { return Ok(found.size_bytes) };
        let size_bytes =
            found.snapshots.iter().find(|stored| stored.name == *snapshot).map(|stored| stored.size_bytes);
        size_bytes.ok_or_else(|| StorageError::NoSuchSnapshot {
            pool: self.name(),
            uid,
            snapshot: snapshot.clone(),
        })
    }
}

#[async_trait]
impl StorageDriver for HostPool {
    async fn identify(&self, proof: &Proof) -> Result<String, StorageError> {
        if self.cut() == Some(Cut::Hanging) {
            tokio::time::sleep(CHECK_TIMEOUT).await;
        }
        self.reached()?.identify(proof).await
    }

    async fn is_locked(&self, volume: Uid) -> Result<bool, StorageError> {
        self.reached()?.is_locked(volume).await
    }

    async fn state(&self, vm: Uid, part: StatePart) -> Result<Option<Vec<u8>>, StorageError> {
        self.reached()?.state(vm, part).await
    }

    async fn snapshot_state(
        &self,
        volume: Uid,
        snapshot: &Name,
        part: StatePart,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        self.reached()?.snapshot_state(volume, snapshot, part).await
    }

    async fn keep_state(&self, vm: Uid, part: StatePart, content: Vec<u8>) -> Result<(), StorageError> {
        self.reached()?.keep_state(vm, part, content).await
    }

    async fn delete_state(&self, vm: Uid) -> Result<(), StorageError> {
        self.reached()?.delete_state(vm).await
    }

    async fn keep_snapshot_state(
        &self,
        volume: Uid,
        snapshot: &Name,
        part: StatePart,
        content: Vec<u8>,
    ) -> Result<(), StorageError> {
        self.reached()?.keep_snapshot_state(volume, snapshot, part, content).await
    }

    async fn restore_state(
        &self,
        vm: Uid,
        volume: Uid,
        snapshot: &Name,
        id: Uid,
    ) -> Result<(), StorageError> {
        self.reached()?.restore_state(vm, volume, snapshot, id).await
    }

    fn memory_file(&self, volume: Uid, snapshot: &Name) -> Result<PathBuf, StorageError> {
        match self.pool.kind {
            PoolKind::Ceph => Err(StorageError::NotCopied { detail: "Ceph has no files".to_owned() }),
            PoolKind::Directory | PoolKind::Local(_) => self.reached()?.memory_file(volume, snapshot),
        }
    }

    async fn take_memory(&self, vm: Uid, disks: &[DiskSource]) -> Result<Option<PathBuf>, StorageError> {
        self.reached()?.take_memory(vm, disks).await
    }

    async fn list(&self) -> Result<Vec<StoredVolume>, StorageError> {
        self.reached()?.list().await
    }

    async fn space(&self) -> Result<Space, StorageError> {
        self.reached()?.space().await
    }

    async fn create(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        self.create_with(volume, size_bytes, Version::BLANK).await
    }

    async fn clone_volume(
        &self,
        volume: Uid,
        origin: &Origin,
        size_bytes: u64,
        work: &Work,
    ) -> Result<u64, StorageError> {
        let first = self.storage.contents.read(origin.volume, origin.snapshot.as_ref());
        let cloned = self.reached()?.clone_volume(volume, origin, size_bytes, work).await;
        self.follow_volume(volume, self.copy_of(origin, first));
        cloned
    }

    async fn create_overlay(&self, new: NewVolume<'_>, size_bytes: u64) -> Result<u64, StorageError> {
        self.create_with(new.uid, size_bytes, Version::TRANSPARENT).await
    }

    async fn open_overlay(
        &self,
        _: NewVolume<'_>,
        volume: Uid,
        backing: &Backing,
    ) -> Result<Source, StorageError> {
        let size_bytes = self.size_of(&Origin { volume, snapshot: None }).await?;
        Ok(source(self.name(), self.storage.contents.read_through(volume, Some(backing)), size_bytes))
    }

    async fn is_served(&self, backing: &Backing) -> bool {
        self.storage
            .state
            .lock()
            .served
            .get(&self.here)
            .is_some_and(|sockets| sockets.contains(&backing.socket))
    }

    async fn inspect(&self, image: &str) -> Result<ForeignImage, StorageError> {
        self.inspect_image(image).await
    }

    async fn adopt(&self, volume: Uid, image: &ForeignImage) -> Result<(), StorageError> {
        self.adopt_image(volume, image).await
    }

    async fn release(&self, volume: Uid, image: &ForeignImage) -> Result<(), StorageError> {
        self.release_image(volume, image).await
    }

    async fn target(&self, volume: Uid, worker: &Name) -> Result<Box<dyn Target>, StorageError> {
        self.reached()?;
        Ok(Box::new(PartTarget { pool: self.clone(), volume, worker: worker.clone() }))
    }

    async fn resize(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        self.reached()?.resize(volume, size_bytes).await
    }

    async fn snapshot(
        &self,
        volume: Uid,
        snapshot: &Name,
        work: &Work,
    ) -> Result<StoredSnapshot, StorageError> {
        let first = self.storage.contents.read(volume, None);
        let taken = self.reached()?.snapshot(volume, snapshot, work).await;
        self.follow_snapshot(volume, snapshot, self.copy_of(&Origin { volume, snapshot: None }, first));
        taken
    }

    async fn snapshots_at_once(&self, _: Uid) -> bool {
        self.pool.kind == PoolKind::Ceph
    }

    async fn begin_copy(&self, volume: Uid, snapshot: &Name) -> Result<PathBuf, StorageError> {
        if self.pool.kind == PoolKind::Ceph {
            return Err(StorageError::NotCopied { detail: "their pool is not a directory".to_owned() });
        }
        self.reached()?.begin_copy(volume, snapshot).await
    }

    async fn end_copy(
        &self,
        volume: Uid,
        snapshot: &Name,
        copy: &Path,
    ) -> Result<StoredSnapshot, StorageError> {
        let version = self.storage.take_file(copy);
        let taken = self.reached()?.end_copy(volume, snapshot, copy).await;
        self.follow_snapshot(volume, snapshot, version);
        taken
    }

    async fn roll_back(
        &self,
        volume: Uid,
        snapshot: &Name,
        id: Uid,
        size_bytes: u64,
        work: &Work,
    ) -> Result<(), StorageError> {
        let contents = &self.storage.contents;
        let rolled_back = self.reached()?.roll_back(volume, snapshot, id, size_bytes, work).await;
        match &rolled_back {
            Ok(()) => contents.write(volume, contents.read(volume, Some(snapshot))),
            Err(StorageError::Io { .. }) => contents.write(volume, Version::GARBAGE),
            Err(_) => {}
        }
        rolled_back
    }

    async fn delete_snapshot(&self, volume: Uid, snapshot: &Name) -> Result<(), StorageError> {
        let deleted = self.reached()?.delete_snapshot(volume, snapshot).await;
        self.follow_snapshot(volume, snapshot, Version::GARBAGE);
        deleted
    }

    async fn delete(&self, volume: Uid) -> Result<(), StorageError> {
        let deleted = self.reached()?.delete(volume).await;
        self.follow_volume(volume, Version::GARBAGE);
        deleted
    }

    async fn attach(&self, volume: Uid) -> Result<DiskSource, StorageError> {
        self.reached()?.attach(volume).await.map(|_| self.pool.source(volume))
    }

    fn source_of_new(&self, volume: Uid) -> Option<DiskSource> {
        matches!(self.pool.kind, PoolKind::Local(_)).then(|| self.pool.source(volume))
    }

    async fn used_bytes(&self, volume: Uid) -> Result<u64, StorageError> {
        self.reached()?.used_bytes(volume).await
    }

    async fn open(&self, origin: &Origin) -> Result<Source, StorageError> {
        let size_bytes = self.size_of(origin).await?;
        Ok(source(
            self.name(),
            self.storage.contents.read(origin.volume, origin.snapshot.as_ref()),
            size_bytes,
        ))
    }
}
