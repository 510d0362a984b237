//! A pool in Ceph. A volume is the image `<uid>`. Snapshots and clones take a moment, because data is only copied when it changes.
//!
//! Ceph's own `rbd` does the work: it can be ended, and fail, without this daemon. A guest that starts takes its images from
//! everybody else first, so a late host can't go on with older work.

mod adoption;
mod parts;
mod programs;
mod removal;
mod rollback;
mod stream;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::{Name, Uid};
use pvc_process::Exit;

use super::stream::{Allocation, Source, Target};
use super::{
    DiskSource, ForeignImage, Origin, Proof, RbdImage, Space, Staging, StatePart, StorageDriver,
    StorageError, StoredSnapshot, StoredVolume, Work, remove_parts,
};
use crate::ceph::{CephAccess, Places};

/// For a question to the monitors or about one image.
const ASK: Duration = Duration::from_secs(15);
/// For changes of an image that copy no data. They rewrite its object map, which grows with its size.
const CHANGE: Duration = Duration::from_secs(600);
/// OSDs report their usage to the manager, which reports to the monitors.
const USAGE_LAG: Duration = Duration::from_secs(15);

const NO_ENTRY: i32 = 2;
const EXISTS: i32 = 17;

#[derive(Clone, Debug)]
pub struct RbdStorage {
    pool: Name,
    access: Arc<CephAccess>,
    places: Places,
    /// For files that must be unpacked or converted.
    staging: PathBuf,
    /// The pool has its trash, or it is being created.
    has_trash: Arc<AtomicBool>,
}

impl RbdStorage {
    pub fn new(pool: Name, access: Arc<CephAccess>, places: &Places) -> Self {
        let staging = places.dir.join("staging");
        // If this fails, uploads report it.
        drop(std::fs::create_dir_all(&staging));
        RbdStorage { pool, access, places: places.clone(), staging, has_trash: Arc::default() }
    }

    fn clone_snapshot(&self, volume: Uid, origin: Uid) -> String {
        self.snapshot_of(origin, &format!("clone-{volume}"))
    }
}

#[async_trait]
impl StorageDriver for RbdStorage {
    async fn identify(&self, _: &Proof) -> Result<String, StorageError> {
        self.rbd(["--format", "json", "ls", self.pool.as_str()], ASK)
            .await
            .map_err(|error| self.unusable(error.tail().lines().last().unwrap_or("Ceph does not answer")))?;
        self.provide_trash();
        Ok(self.access.fsid.to_string())
    }

    async fn list(&self) -> Result<Vec<StoredVolume>, StorageError> {
        let images: Vec<String> = self.ask(["ls", self.pool.as_str()]).await?;
        let mut volumes = Vec::new();
        for uid in images.iter().filter_map(|image| image.parse().ok()) {
            let snapshots = self.snapshots(uid).await?;
            volumes.push(StoredVolume { uid, size_bytes: self.known_size(uid).await?, snapshots });
        }
        Ok(volumes)
    }

    async fn space(&self) -> Result<Space, StorageError> {
        let pools = self.access.client().pools().await.map_err(|error| self.unusable(&error.to_string()))?;
        let pool = pools.get(self.pool.as_str()).ok_or_else(|| self.unusable("Ceph has no such pool"))?;
        Ok(Space { total_bytes: pool.used_bytes + pool.free_bytes, free_bytes: pool.free_bytes })
    }

    fn usage_lag(&self) -> Duration {
        USAGE_LAG
    }

    async fn used_bytes(&self, volume: Uid) -> Result<u64, StorageError> {
        Ok(self.allocation(&self.image(volume), self.known_size(volume).await?).await?.bytes())
    }

    async fn create(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        if !self.is_published(volume).await? {
            let part = self.new_part(volume).await?;
            self.change("create", ["create", "--size", &format!("{size_bytes}B"), &part]).await?;
            self.publish(&part, volume).await?;
        }
        self.known_size(volume).await
    }

    async fn clone_volume(
        &self,
        volume: Uid,
        origin: &Origin,
        size_bytes: u64,
        work: &Work,
    ) -> Result<u64, StorageError> {
        // Only a snapshot can be cloned. One that nobody needs any more goes with the last clone.
        let from = match &origin.snapshot {
            Some(snapshot) => self.snapshot_of(origin.volume, snapshot.as_str()),
            None => self.clone_snapshot(volume, origin.volume),
        };
        if !self.is_published(volume).await? {
            if origin.snapshot.is_none() {
                self.change_unless(EXISTS, "copy", ["snap", "create", "--no-progress", &from]).await?;
            }
            let part = self.new_part(volume).await?;
            self.change("copy", ["clone", &from, &part]).await?;
            self.publish(&part, volume).await?;
        }
        if origin.snapshot.is_none() {
            self.remove_snapshot(&from).await?;
        }
        (work.progress)(100, "");
        self.resize(volume, size_bytes).await
    }

    async fn abandon_clone(&self, volume: Uid, origin: Uid) -> Result<(), StorageError> {
        let snapshot = self.clone_snapshot(volume, origin);
        if self.info(&snapshot).await?.is_none() {
            return Ok(());
        }
        self.remove_snapshot(&snapshot).await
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

    fn staging(&self) -> Option<Staging> {
        Some(Staging { directory: self.staging.clone(), on_system_disk: true })
    }

    async fn target(&self, volume: Uid, _: &Name) -> Result<Box<dyn Target>, StorageError> {
        Ok(Box::new(stream::RbdTarget::new(self, volume)))
    }

    async fn sweep(&self, keep: &BTreeSet<Uid>) {
        let (staging, keep) = (self.staging.clone(), keep.clone());
        drop(tokio::task::spawn_blocking(move || removal::sweep_staging(&staging, &keep)).await);
    }

    async fn resize(&self, volume: Uid, want_bytes: u64) -> Result<u64, StorageError> {
        let have_bytes = self.known_size(volume).await?;
        if have_bytes >= want_bytes {
            return Ok(have_bytes);
        }
        let size = format!("{want_bytes}B");
        self.change("grow", ["resize", "--no-progress", "--size", &size, &self.image(volume)]).await?;
        Ok(want_bytes)
    }

    async fn snapshots_at_once(&self, _: Uid) -> bool {
        true
    }

    async fn snapshot(&self, volume: Uid, snapshot: &Name, _: &Work) -> Result<StoredSnapshot, StorageError> {
        let name = self.snapshot_of(volume, snapshot.as_str());
        match self.rbd(["snap", "create", "--no-progress", &name], ASK).await {
            Err(error) if error.exit() != Some(Exit::Code(EXISTS)) => Err(self.failed("copy", &error)),
            _ => Ok(StoredSnapshot { name: snapshot.clone(), size_bytes: self.known_size(volume).await? }),
        }
    }

    async fn roll_back(
        &self,
        volume: Uid,
        snapshot: &Name,
        id: Uid,
        size_bytes: u64,
        work: &Work,
    ) -> Result<(), StorageError> {
        self.roll_back_image(volume, snapshot, id, work).await?;
        self.resize(volume, size_bytes).await.map(drop)
    }

    async fn delete_snapshot(&self, volume: Uid, snapshot: &Name) -> Result<(), StorageError> {
        let name = self.snapshot_of(volume, snapshot.as_str());
        // Nothing would lead to these objects once the snapshot is gone.
        for part in StatePart::ALL {
            self.remove(&part.snapshot_name(volume, snapshot)).await?;
        }
        self.remove_snapshot(&name).await
    }

    async fn delete(&self, volume: Uid) -> Result<(), StorageError> {
        remove_parts(&self.staging, &format!(".{volume}."));
        self.discard_parts(volume).await?;
        self.remove_volume(volume).await
    }

    async fn attach(&self, volume: Uid) -> Result<DiskSource, StorageError> {
        self.known_size(volume).await?;
        let CephAccess { fsid, monitors, user, .. } = CephAccess::clone(&self.access);
        Ok(DiskSource::Rbd(RbdImage { name: self.image(volume), monitors, user, secret: fsid }))
    }

    async fn open(&self, origin: &Origin) -> Result<Source, StorageError> {
        self.known_size(origin.volume).await?;
        match &origin.snapshot {
            Some(snapshot) => self.source(&self.snapshot_of(origin.volume, snapshot.as_str())).await,
            None => self.source(&self.image(origin.volume)).await,
        }
    }

    async fn changes(&self, origin: &Origin, since: &Name, size: u64) -> Result<Allocation, StorageError> {
        let snapshot =
            origin.snapshot.as_ref().map(|snapshot| self.snapshot_of(origin.volume, snapshot.as_str()));
        self.difference(
            &["--from-snap", since.as_str(), &snapshot.unwrap_or_else(|| self.image(origin.volume))],
            size,
        )
        .await
    }

    async fn qemu_options(&self, volume: Uid) -> Result<serde_json::Value, StorageError> {
        Ok(serde_json::json!({"driver": "rbd", "filename": self.qemu_name(&self.image(volume))}))
    }

    async fn take_over(&self, volume: Uid) -> Result<(), StorageError> {
        self.break_locks(&self.image(volume)).await
    }

    fn holds_variables(&self) -> bool {
        false
    }

    async fn state(&self, vm: Uid, part: StatePart) -> Result<Option<Vec<u8>>, StorageError> {
        self.read(&part.file_name(vm)).await
    }

    async fn snapshot_state(
        &self,
        volume: Uid,
        snapshot: &Name,
        part: StatePart,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        self.read(&part.snapshot_name(volume, snapshot)).await
    }

    async fn keep_state(&self, vm: Uid, part: StatePart, content: Vec<u8>) -> Result<(), StorageError> {
        self.write(&part.file_name(vm), content).await
    }

    async fn keep_snapshot_state(
        &self,
        volume: Uid,
        snapshot: &Name,
        part: StatePart,
        content: Vec<u8>,
    ) -> Result<(), StorageError> {
        self.write(&part.snapshot_name(volume, snapshot), content).await
    }

    async fn restore_state(&self, vm: Uid, volume: Uid, snapshot: &Name, _: Uid) -> Result<(), StorageError> {
        for part in StatePart::ALL {
            match self.read(&part.snapshot_name(volume, snapshot)).await? {
                Some(state) => self.keep_state(vm, part, state).await?,
                None => self.remove(&part.file_name(vm)).await?,
            }
        }
        Ok(())
    }

    async fn delete_state(&self, vm: Uid) -> Result<(), StorageError> {
        for part in StatePart::ALL {
            self.remove(&part.file_name(vm)).await?;
        }
        Ok(())
    }
}
