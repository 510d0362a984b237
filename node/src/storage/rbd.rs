//! A pool in Ceph. A volume is the image `<uid>`. Snapshots and clones take a moment, because data is only copied when it changes.
//!
//! Ceph's own `rbd` does the work: it can be ended, and fail, without this daemon. A guest that starts takes its images from
//! everybody else first, so a late host can't go on with older work.

mod programs;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::{Name, Uid};
use pvc_process::Exit;
use serde::Deserialize;

use super::{
    DiskSource, Origin, Proof, RbdImage, Space, StatePart, StorageDriver, StorageError, StoredSnapshot,
    StoredVolume, Work, remove_parts, require_room,
};
use crate::ceph::{CephAccess, Places};

/// For a question to the monitors or about one image.
const ASK: Duration = Duration::from_secs(15);
/// For work that may copy data.
const LONG: Duration = Duration::from_secs(24 * 3600);

const NO_ENTRY: i32 = 2;
const EXISTS: i32 = 17;

#[derive(Clone, Debug)]
pub struct RbdStorage {
    pool: Name,
    access: CephAccess,
    places: Places,
    /// For files from which volumes are made.
    staging: PathBuf,
}

#[derive(Deserialize)]
struct Child {
    pool: String,
    image: String,
    #[serde(default)]
    trash: bool,
}

#[derive(Deserialize)]
struct Lock {
    id: String,
    locker: String,
}

impl RbdStorage {
    pub fn new(pool: Name, access: CephAccess, places: &Places) -> Self {
        let staging = places.dir.join("staging");
        // If this fails, uploads report it.
        drop(std::fs::create_dir_all(&staging));
        RbdStorage { pool, access, places: places.clone(), staging }
    }
}

#[async_trait]
impl StorageDriver for RbdStorage {
    async fn identify(&self, _: &Proof) -> Result<String, StorageError> {
        self.rbd(["--format", "json", "ls", self.pool.as_str()], ASK)
            .await
            .map_err(|error| self.unusable(error.tail().lines().last().unwrap_or("Ceph does not answer")))?;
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

    async fn used_bytes(&self, volume: Uid) -> Result<u64, StorageError> {
        #[derive(Deserialize)]
        struct Extent {
            length: u64,
            exists: String,
        }
        let extents: Vec<Extent> = self.ask(["diff", "--whole-object", &self.image(volume)]).await?;
        Ok(extents.iter().filter(|extent| extent.exists == "true").map(|extent| extent.length).sum())
    }

    async fn create(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        let size = format!("{size_bytes}B");
        match self.rbd(["create", "--size", &size, &self.image(volume)], ASK).await {
            Ok(_) => Ok(size_bytes),
            Err(error) if error.exit() == Some(Exit::Code(EXISTS)) => self.known_size(volume).await,
            Err(error) => Err(self.failed("create", &error)),
        }
    }

    async fn clone_volume(
        &self,
        volume: Uid,
        origin: &Origin,
        size_bytes: u64,
        work: &Work,
    ) -> Result<u64, StorageError> {
        // Only a snapshot can be cloned. One that nobody needs any more goes with the last clone.
        let temporary = format!("clone-{volume}");
        let from = match &origin.snapshot {
            Some(snapshot) => self.snapshot_of(origin.volume, snapshot.as_str()),
            None => self.snapshot_of(origin.volume, &temporary),
        };
        if self.size(volume).await?.is_none() {
            if origin.snapshot.is_none() {
                match self.rbd(["snap", "create", "--no-progress", &from], ASK).await {
                    Err(error) if error.exit() != Some(Exit::Code(EXISTS)) => {
                        return Err(self.failed("copy", &error));
                    }
                    _ => {}
                }
            }
            match self.rbd(["clone", &from, &self.image(volume)], ASK).await {
                Err(error) if error.exit() != Some(Exit::Code(EXISTS)) => {
                    return Err(self.failed("copy", &error));
                }
                _ => {}
            }
        }
        if origin.snapshot.is_none() {
            drop(self.rbd(["snap", "rm", "--no-progress", &from], ASK).await);
        }
        (work.progress)(100, "");
        let size = self.known_size(volume).await?;
        if size < size_bytes {
            self.resize(volume, size_bytes).await?;
        }
        Ok(size.max(size_bytes))
    }

    fn staging(&self) -> Option<&Path> {
        Some(&self.staging)
    }

    async fn settle(&self, volume: Uid, image: &Path, size_bytes: u64) -> Result<u64, StorageError> {
        let path = image.to_string_lossy().into_owned();
        let grown = File::options().write(true).open(image).and_then(|file| file.set_len(size_bytes));
        grown.map_err(|error| self.unusable(&format!("{path}: {error}")))?;
        if self.size(volume).await?.is_none() {
            require_room(self, &self.pool, image).await?;
            // An image gets its name only when it is complete.
            let part = format!("{}/{volume}.part", self.pool);
            drop(self.rbd(["rm", "--no-progress", &part], ASK).await);
            let imported = self.rbd(["import", "--no-progress", &path, &part], LONG).await;
            imported.map_err(|error| self.failed("import", &error))?;
            let named = self.rbd(["rename", &part, &self.image(volume)], ASK).await;
            named.map_err(|error| self.failed("name", &error))?;
        }
        remove_parts(&self.staging, &format!(".{volume}."));
        self.known_size(volume).await
    }

    async fn resize(&self, volume: Uid, want_bytes: u64) -> Result<(), StorageError> {
        let have_bytes = self.known_size(volume).await?;
        if have_bytes > want_bytes {
            let pool = self.pool.clone();
            return Err(StorageError::Shrink { pool, uid: volume, have_bytes, want_bytes });
        }
        // rbd refuses the present size.
        if have_bytes == want_bytes {
            return Ok(());
        }
        let size = format!("{want_bytes}B");
        let grown = self.rbd(["resize", "--no-progress", "--size", &size, &self.image(volume)], ASK).await;
        grown.map(drop).map_err(|error| self.failed("grow", &error))
    }

    fn snapshots_at_once(&self) -> bool {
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
        _: Uid,
        size_bytes: u64,
        work: &Work,
    ) -> Result<(), StorageError> {
        let name = self.snapshot_of(volume, snapshot.as_str());
        let back = self.work(["snap", "rollback", "--no-progress", &name], work).await;
        back.map_err(|error| self.failed("go back to a snapshot of", &error))?;
        if work.cancel.is_cancelled() {
            return Err(StorageError::Cancelled);
        }
        match self.known_size(volume).await? {
            size if size < size_bytes => self.resize(volume, size_bytes).await,
            _ => Ok(()),
        }
    }

    async fn delete_snapshot(&self, volume: Uid, snapshot: &Name) -> Result<(), StorageError> {
        let name = self.snapshot_of(volume, snapshot.as_str());
        match self.rbd(["snap", "rm", "--no-progress", &name], ASK).await {
            Err(error) if error.exit() != Some(Exit::Code(NO_ENTRY)) => {
                return Err(self.failed("remove a snapshot of", &error));
            }
            _ => {}
        }
        for part in StatePart::ALL {
            self.remove(&part.snapshot_name(volume, snapshot)).await?;
        }
        Ok(())
    }

    async fn delete(&self, volume: Uid) -> Result<(), StorageError> {
        let image = self.image(volume);
        remove_parts(&self.staging, &format!(".{volume}."));
        if self.size(volume).await?.is_none() {
            drop(self.rbd(["rm", "--no-progress", &format!("{image}.part")], LONG).await);
            return Ok(());
        }
        for snapshot in self.snapshots(volume).await? {
            self.delete_snapshot(volume, &snapshot.name).await?;
        }
        // Copies that still share its data get their own.
        let children: Vec<Child> = self.ask(["children", "--all", &image]).await?;
        for child in children.iter().filter(|child| !child.trash) {
            let child = format!("{}/{}", child.pool, child.image);
            let own = self.rbd(["flatten", "--no-progress", &child], LONG).await;
            own.map_err(|error| self.failed("complete a copy of", &error))?;
        }
        self.rbd(["snap", "purge", "--no-progress", &image], LONG)
            .await
            .map_err(|e| self.failed("empty", &e))?;
        match self.rbd(["rm", "--no-progress", &image], LONG).await {
            Err(error) if error.exit() != Some(Exit::Code(NO_ENTRY)) => Err(self.failed("remove", &error)),
            _ => Ok(()),
        }
    }

    async fn attach(&self, volume: Uid) -> Result<DiskSource, StorageError> {
        self.known_size(volume).await?;
        let CephAccess { fsid, monitors, user, .. } = self.access.clone();
        Ok(DiskSource::Rbd(RbdImage { name: self.image(volume), monitors, user, secret: fsid }))
    }

    async fn open(&self, origin: &Origin) -> Result<File, StorageError> {
        let from = match &origin.snapshot {
            Some(snapshot) => self.snapshot_of(origin.volume, snapshot.as_str()),
            None => self.image(origin.volume),
        };
        let file = self.staging.join(format!(".{}.{}.part", origin.volume, uuid::Uuid::new_v4().simple()));
        let exported = self.rbd(["export", "--no-progress", &from, &file.to_string_lossy()], LONG).await;
        let opened = File::open(&file);
        drop(std::fs::remove_file(&file));
        exported.map_err(|error| self.failed("read", &error))?;
        opened.map_err(|error| self.unusable(&format!("{}: {error}", file.display())))
    }

    async fn take_over(&self, volume: Uid) -> Result<(), StorageError> {
        let image = self.image(volume);
        let locks: Vec<Lock> = self.ask(["lock", "ls", &image]).await?;
        for Lock { id, locker } in locks {
            // Ceph refuses all that the former holder may still send.
            let broken = self.rbd(["lock", "rm", &image, &id, &locker], ASK).await;
            broken.map_err(|error| self.failed("take over", &error))?;
        }
        Ok(())
    }

    fn holds_variables(&self) -> bool {
        false
    }

    async fn state(&self, vm: Uid, part: StatePart) -> Result<Option<Vec<u8>>, StorageError> {
        self.read(&part.file_name(vm)).await
    }

    async fn keep_state(&self, vm: Uid, part: StatePart, content: Vec<u8>) -> Result<(), StorageError> {
        self.write(&part.file_name(vm), content).await
    }

    async fn save_state(&self, vm: Uid, volume: Uid, snapshot: &Name) -> Result<(), StorageError> {
        for part in StatePart::ALL {
            if let Some(state) = self.state(vm, part).await? {
                self.write(&part.snapshot_name(volume, snapshot), state).await?;
            }
        }
        Ok(())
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
