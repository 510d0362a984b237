//! A pool in memory that any number of hosts share. Requests take tokio's time, and fail on demand.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_model::{Name, Uid};

use super::across::NewVolume;
use super::stream::Source;
use super::{
    DiskSource, Origin, Proof, Space, StatePart, StorageDriver, StorageError, StoredSnapshot, StoredVolume,
    Work,
};

/// The faults of a pool. By default there are none, and requests take no time.
#[derive(Clone, Debug, Default)]
pub struct PoolFaults {
    /// Every request takes this long.
    pub delay: Duration,
    /// A clone or snapshot takes this much longer.
    pub copy: Duration,
    /// Why the pool can't be used.
    pub unusable: Option<String>,
    /// The check of the pool takes this long, as if it hung.
    pub check_timeout: Option<Duration>,
    /// This many of the next requests fail with an I/O error. If `lie` is set, requests that change something take
    /// effect nevertheless.
    pub fail: u32,
    pub lie: bool,
    /// Its volumes can't be seen, as if another directory were mounted in its place.
    pub hidden: bool,
    /// All volumes are locked by another host.
    pub locked: bool,
    /// There is no free space, however small its volumes are.
    pub full: bool,
    pub read_only: bool,
    /// Others have written this much.
    pub taken_bytes: u64,
    /// Each volume says that it holds this much.
    pub data_bytes: u64,
    /// Questions about its space get no answer.
    pub space_hangs: bool,
    /// It takes snapshots itself while the guest is paused, as Ceph does.
    pub snapshots_at_once: bool,
}

struct Pool {
    name: Name,
    capacity_bytes: u64,
    volumes: BTreeMap<Uid, Stored>,
    /// The firmware states of VMs, by file name.
    states: BTreeMap<String, Vec<u8>>,
    faults: PoolFaults,
}

struct Stored {
    size_bytes: u64,
    snapshots: BTreeMap<Name, u64>,
}

/// A handle on the pool; clones share it.
#[derive(Clone)]
pub struct FakeStorage {
    pool: Arc<Mutex<Pool>>,
}

impl FakeStorage {
    pub fn new(name: Name, capacity_bytes: u64) -> Self {
        let (volumes, states) = (BTreeMap::new(), BTreeMap::new());
        let pool = Pool { name, capacity_bytes, volumes, states, faults: PoolFaults::default() };
        FakeStorage { pool: Arc::new(Mutex::new(pool)) }
    }

    pub fn faults(&self, change: impl FnOnce(&mut PoolFaults)) {
        change(&mut self.pool.lock().faults);
    }

    /// The volumes that really exist, regardless of the faults.
    pub fn volumes(&self) -> Vec<Uid> {
        self.pool.lock().volumes.keys().copied().collect()
    }

    /// The same for the snapshots of a volume.
    pub fn snapshots(&self, volume: Uid) -> Vec<Name> {
        let pool = self.pool.lock();
        pool.volumes.get(&volume).iter().flat_map(|stored| stored.snapshots.keys().cloned()).collect()
    }

    pub fn name(&self) -> Name {
        self.pool.lock().name.clone()
    }

    /// Where a guest finds a volume.
    pub fn source(pool: &Name, volume: Uid) -> DiskSource {
        DiskSource::RawFile { path: PathBuf::from(format!("/fake/{pool}/{volume}.raw")) }
    }

    async fn run<T>(
        &self,
        work: Option<&Work>,
        request: impl FnOnce(&mut Pool) -> Result<T, StorageError> + Send,
    ) -> Result<T, StorageError> {
        let (delay, copy) = {
            let pool = self.pool.lock();
            (pool.faults.delay, pool.faults.copy)
        };
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        if let Some(work) = work {
            tokio::select! {
                () = work.cancel.cancelled() => return Err(StorageError::Cancelled),
                () = tokio::time::sleep(copy) => (work.progress)(100, ""),
            }
        }
        let mut pool = self.pool.lock();
        if let Some(detail) = &pool.faults.unusable {
            return Err(StorageError::PoolUnusable { pool: pool.name.clone(), detail: detail.clone() });
        }
        if pool.faults.fail > 0 {
            pool.faults.fail -= 1;
            if pool.faults.lie {
                request(&mut pool)?;
            }
            let source = std::io::Error::other("input/output error");
            return Err(StorageError::Io {
                pool: pool.name.clone(),
                action: "use the disk".to_owned(),
                source,
            });
        }
        request(&mut pool)
    }
}

impl Pool {
    fn used(&self) -> u64 {
        self.volumes.values().map(|v| v.size_bytes + v.snapshots.values().sum::<u64>()).sum()
    }

    fn need(&self, need_bytes: u64) -> Result<(), StorageError> {
        let free_bytes = self.capacity_bytes.saturating_sub(self.used());
        if need_bytes > free_bytes {
            return Err(StorageError::Full { pool: self.name.clone(), need_bytes, free_bytes });
        }
        Ok(())
    }

    fn volume(&mut self, uid: Uid) -> Result<&mut Stored, StorageError> {
        let missing = StorageError::NoSuchVolume { pool: self.name.clone(), uid };
        self.volumes.get_mut(&uid).ok_or(missing)
    }

    fn make(&mut self, uid: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        if let Some(there) = self.volumes.get(&uid) {
            return Ok(there.size_bytes);
        }
        self.need(size_bytes)?;
        self.volumes.insert(uid, Stored { size_bytes, snapshots: BTreeMap::new() });
        Ok(size_bytes)
    }
}

#[async_trait]
impl StorageDriver for FakeStorage {
    async fn identify(&self, _: &Proof) -> Result<String, StorageError> {
        let timeout = self.pool.lock().faults.check_timeout;
        if let Some(timeout) = timeout {
            tokio::time::sleep(timeout).await;
        }
        let pool = self.pool.lock();
        match &pool.faults.unusable {
            Some(detail) => {
                Err(StorageError::PoolUnusable { pool: pool.name.clone(), detail: detail.clone() })
            }
            None => Ok(format!("fake-{}", pool.name)),
        }
    }

    async fn is_read_only(&self) -> bool {
        self.pool.lock().faults.read_only
    }

    async fn is_locked(&self, _: Uid) -> Result<bool, StorageError> {
        Ok(self.pool.lock().faults.locked)
    }

    async fn state(&self, vm: Uid, part: StatePart) -> Result<Option<Vec<u8>>, StorageError> {
        self.run(None, |pool| Ok(pool.states.get(&part.file_name(vm)).cloned())).await
    }

    async fn snapshot_state(
        &self,
        volume: Uid,
        snapshot: &Name,
        part: StatePart,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        self.run(None, |pool| Ok(pool.states.get(&part.snapshot_name(volume, snapshot)).cloned())).await
    }

    async fn keep_state(&self, vm: Uid, part: StatePart, content: Vec<u8>) -> Result<(), StorageError> {
        self.run(None, |pool| {
            pool.states.insert(part.file_name(vm), content);
            Ok(())
        })
        .await
    }

    async fn delete_state(&self, vm: Uid) -> Result<(), StorageError> {
        self.run(None, |pool| {
            StatePart::ALL.iter().for_each(|part| drop(pool.states.remove(&part.file_name(vm))));
            Ok(())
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
        self.run(None, |pool| {
            pool.states.insert(part.snapshot_name(volume, snapshot), content);
            Ok(())
        })
        .await
    }

    async fn restore_state(&self, vm: Uid, volume: Uid, snapshot: &Name, _: Uid) -> Result<(), StorageError> {
        self.run(None, |pool| {
            for part in StatePart::ALL {
                match pool.states.get(&part.snapshot_name(volume, snapshot)).cloned() {
                    Some(state) => pool.states.insert(part.file_name(vm), state),
                    None => pool.states.remove(&part.file_name(vm)),
                };
            }
            Ok(())
        })
        .await
    }

    fn memory_file(&self, volume: Uid, snapshot: &Name) -> Result<PathBuf, StorageError> {
        Ok(PathBuf::from(format!("/fake/{volume}@{snapshot}.memory")))
    }

    /// Its guests have no memory.
    async fn take_memory(&self, _: Uid, _: &[DiskSource]) -> Result<Option<PathBuf>, StorageError> {
        Ok(None)
    }

    async fn list(&self) -> Result<Vec<StoredVolume>, StorageError> {
        let snapshot = |(name, size): (&Name, &u64)| StoredSnapshot { name: name.clone(), size_bytes: *size };
        let volume = |(uid, v): (&Uid, &Stored)| StoredVolume {
            uid: *uid,
            size_bytes: v.size_bytes,
            snapshots: v.snapshots.iter().map(snapshot).collect(),
        };
        self.run(None, |pool| Ok(pool.volumes.iter().map(volume).collect())).await
    }

    async fn space(&self) -> Result<Space, StorageError> {
        let hangs = self.pool.lock().faults.space_hangs;
        if hangs {
            std::future::pending::<()>().await;
        }
        let space = |pool: &mut Pool| {
            let free_bytes = pool.capacity_bytes.saturating_sub(pool.used() + pool.faults.taken_bytes);
            Space {
                total_bytes: pool.capacity_bytes,
                free_bytes: if pool.faults.full { 0 } else { free_bytes },
            }
        };
        self.run(None, |pool| Ok(space(pool))).await
    }

    async fn create(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        self.run(None, |pool| pool.make(volume, size_bytes)).await
    }

    async fn clone_volume(
        &self,
        volume: Uid,
        origin: &Origin,
        size_bytes: u64,
        work: &Work,
    ) -> Result<u64, StorageError> {
        self.run(Some(work), |pool| {
            let name = pool.name.clone();
            let from = pool.volume(origin.volume)?;
            let origin_bytes = match &origin.snapshot {
                None => from.size_bytes,
                Some(snapshot) => *from.snapshots.get(snapshot).ok_or(StorageError::NoSuchSnapshot {
                    pool: name,
                    uid: origin.volume,
                    snapshot: snapshot.clone(),
                })?,
            };
            pool.make(volume, size_bytes.max(origin_bytes))
        })
        .await
    }

    /// There are no bytes to stream.
    async fn clone_across(
        &self,
        from: &dyn StorageDriver,
        origin: &Origin,
        new: NewVolume<'_>,
        size_bytes: u64,
    ) -> Result<u64, StorageError> {
        let uid = origin.volume;
        let found = from.list().await?.into_iter().find(|volume| volume.uid == uid);
        let found = found.ok_or(StorageError::NoSuchVolume { pool: self.name(), uid })?;
        self.run(Some(new.work), |pool| pool.make(new.uid, size_bytes.max(found.size_bytes))).await
    }

    async fn resize(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        self.run(None, |pool| {
            let have_bytes = pool.volume(volume)?.size_bytes;
            if have_bytes > size_bytes {
                return Ok(have_bytes);
            }
            pool.need(size_bytes - have_bytes)?;
            pool.volume(volume)?.size_bytes = size_bytes;
            Ok(size_bytes)
        })
        .await
    }

    async fn snapshots_at_once(&self, _: Uid) -> bool {
        self.pool.lock().faults.snapshots_at_once
    }

    async fn snapshot(
        &self,
        volume: Uid,
        snapshot: &Name,
        work: &Work,
    ) -> Result<StoredSnapshot, StorageError> {
        self.run(Some(work), |pool| {
            let size_bytes = pool.volume(volume)?.size_bytes;
            let there = pool.volume(volume)?.snapshots.get(snapshot).copied();
            if there.is_none() {
                pool.need(size_bytes)?;
                pool.volume(volume)?.snapshots.insert(snapshot.clone(), size_bytes);
            }
            Ok(StoredSnapshot { name: snapshot.clone(), size_bytes: there.unwrap_or(size_bytes) })
        })
        .await
    }

    async fn begin_copy(&self, volume: Uid, _: &Name) -> Result<PathBuf, StorageError> {
        self.run(None, |pool| {
            let size_bytes = pool.volume(volume)?.size_bytes;
            pool.need(size_bytes)?;
            Ok(PathBuf::from(format!("/fake/{}/.{volume}.part", pool.name)))
        })
        .await
    }

    async fn end_copy(&self, volume: Uid, snapshot: &Name, _: &Path) -> Result<StoredSnapshot, StorageError> {
        self.snapshot(volume, snapshot, &Work::unattended()).await
    }

    async fn roll_back(
        &self,
        volume: Uid,
        snapshot: &Name,
        _: Uid,
        size_bytes: u64,
        work: &Work,
    ) -> Result<(), StorageError> {
        self.run(Some(work), |pool| {
            let name = pool.name.clone();
            let stored = pool.volume(volume)?;
            let missing =
                StorageError::NoSuchSnapshot { pool: name, uid: volume, snapshot: snapshot.clone() };
            stored.size_bytes = size_bytes.max(*stored.snapshots.get(snapshot).ok_or(missing)?);
            Ok(())
        })
        .await
    }

    async fn delete_snapshot(&self, volume: Uid, snapshot: &Name) -> Result<(), StorageError> {
        self.run(None, |pool| {
            if let Some(volume) = pool.volumes.get_mut(&volume) {
                volume.snapshots.remove(snapshot);
            }
            Ok(())
        })
        .await
    }

    async fn delete(&self, volume: Uid) -> Result<(), StorageError> {
        self.run(None, |pool| {
            pool.volumes.remove(&volume);
            Ok(())
        })
        .await
    }

    async fn open(&self, origin: &Origin) -> Result<Source, StorageError> {
        let uid = origin.volume;
        Err(StorageError::NoSuchVolume { pool: self.pool.lock().name.clone(), uid })
    }

    async fn used_bytes(&self, volume: Uid) -> Result<u64, StorageError> {
        self.attach(volume).await.map(|_| self.pool.lock().faults.data_bytes)
    }

    async fn attach(&self, volume: Uid) -> Result<DiskSource, StorageError> {
        self.run(None, |pool| {
            if pool.faults.hidden {
                return Err(StorageError::NoSuchVolume { pool: pool.name.clone(), uid: volume });
            }
            pool.volume(volume)?;
            Ok(Self::source(&pool.name, volume))
        })
        .await
    }
}
