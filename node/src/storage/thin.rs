//! A pool in an LVM thin pool of this host. A volume is the logical volume `pvc-<uid>`, and a snapshot `pvc-<uid>+<name>`.
//! Snapshots and clones take a moment. Content that is not complete is in `pvc-<uid>.part`. Other logical volumes are never changed.
//!
//! Files that must be converted and the firmware state of VMs are files in a directory of the host.

mod allocation;
mod target;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use pvc_model::{Name, Uid};

use super::directory::DirectoryStorage;
use super::lvm::{self, Row, value};
use super::stream::{Allocation, Device, Fail, Source, Target};
use super::{
    DiskSource, Origin, Proof, Space, Staging, StatePart, StorageDriver, StorageError, StoredSnapshot,
    StoredVolume, Work,
};

#[derive(Clone)]
pub struct ThinStorage {
    pool: Name,
    group: String,
    thin_pool: String,
    files: DirectoryStorage,
    changes: lvm::Changes,
}

/// Otherwise the initramfs would activate the volume, and assemble a guest's RAID. It lacks PVC's rule for udev.
const SKIP_AT_BOOT: &str = "--setactivationskip=y";
const IGNORE_SKIP: &str = "--ignoreactivationskip";
/// ENODATA, in LVM's error: the thin pool has no device with the number of the logical volume.
const NOT_IN_KERNEL: &str = "No data available";

fn name_of(volume: Uid, snapshot: Option<&Name>) -> String {
    snapshot.map_or_else(|| format!("pvc-{volume}"), |snapshot| format!("pvc-{volume}+{snapshot}"))
}

/// So many bytes of a logical volume or a thin pool hold data.
fn used(row: &Row, column: &str) -> u64 {
    (value::<f64>(row, "lv_size") * value::<f64>(row, column) / 100.0) as u64
}

fn space(pool: &Row) -> Space {
    let total_bytes: u64 = value(pool, "lv_size");
    if value::<String>(pool, "lv_health_status") == "metadata_read_only" {
        return Space { total_bytes, free_bytes: 0 };
    }
    // A thin pool is also full when its metadata is.
    let column =
        if value::<f64>(pool, "metadata_percent") > 50.0 { "metadata_percent" } else { "data_percent" };
    let used = used(pool, "data_percent").max(used(pool, column));
    // LVM shows 99.99 % until the last block is gone. In a large pool, that would hide more than the reserve.
    let rounding = if used > total_bytes / 2 { total_bytes / 10_000 } else { 0 };
    Space { total_bytes, free_bytes: total_bytes.saturating_sub(used + rounding) }
}

impl ThinStorage {
    /// `path`: "GROUP/THINPOOL".
    pub fn new(pool: Name, path: &str, directory: PathBuf) -> Self {
        let (group, thin_pool) = path.split_once('/').unwrap_or_default();
        // If this fails, the pool reports that the directory is missing.
        drop(std::fs::create_dir_all(&directory));
        let files = DirectoryStorage::local(pool.clone(), directory.clone(), directory.join("marked"));
        ThinStorage {
            pool,
            group: group.to_owned(),
            thin_pool: thin_pool.to_owned(),
            files,
            changes: lvm::Changes::default(),
        }
    }

    fn path(&self, name: &str) -> String {
        format!("/dev/{}/{name}", self.group)
    }

    fn unusable(&self, detail: String) -> StorageError {
        StorageError::PoolUnusable { pool: self.pool.clone(), detail }
    }

    fn failed(&self, action: &str, source: io::Error) -> StorageError {
        StorageError::Io { pool: self.pool.clone(), action: action.to_owned(), source }
    }

    fn fail(&self, action: &'static str) -> Fail {
        let pool = self.clone();
        Arc::new(move |error| pool.failed(action, error))
    }

    /// Opens an active logical volume for reading. With cache=writeback, a guest's last writes were still in memory.
    async fn flushed(&self, name: &str) -> Result<Device, StorageError> {
        let path = self.path(name);
        let mut device = Device::file(|| File::open(path), self.fail("read a volume")).await?;
        device.flush().await?;
        Ok(device)
    }

    async fn source(&self, name: &str) -> Result<Source, StorageError> {
        let device = self.flushed(name).await?;
        let allocation = self.allocation(name, device.size).await;
        if let Err(error) = &allocation {
            tracing::warn!(%error, name, "the thin pool's metadata can't be read, so holes are read too");
        }
        Ok(Source::new(device, allocation.ok()))
    }

    async fn run(&self, args: &[&str]) -> Result<(), StorageError> {
        let done = self.changes.run(args).await;
        done.map_err(|words| self.failed(&format!("run {}", args[0]), io::Error::other(words)))
    }

    /// The thin pool, and the logical volumes in it.
    async fn look(&self) -> Result<(Row, Vec<Row>), StorageError> {
        let columns = "lv_name,lv_size,pool_lv,segtype,zero,data_percent,metadata_percent,thin_id,lv_dm_path,vg_extent_size,lv_health_status,lv_tags";
        let rows = lvm::report("lvs", columns, &format!("vg_name={}", self.group)).await;
        let mut rows = rows.map_err(|words| self.unusable(words))?;
        let has = |row: &Row, column, text: &str| value::<String>(row, column) == text;
        let path = format!("{}/{}", self.group, self.thin_pool);
        let pool =
            rows.iter().find(|row| has(row, "lv_name", &self.thin_pool) && has(row, "segtype", "thin-pool"));
        let pool = pool.cloned().ok_or_else(|| self.unusable(format!("there is no LVM thin pool {path}")))?;
        if has(&pool, "lv_health_status", "failed") {
            return Err(
                self.unusable(format!("the metadata of {path} is full or damaged: see `man lvmthin`"))
            );
        }
        if !has(&pool, "zero", "1") {
            return Err(self.unusable(format!(
                "VMs could read the deleted data of others: run `lvchange --zero y {path}`"
            )));
        }
        rows.retain(|row| has(row, "pool_lv", &self.thin_pool));
        Ok((pool, rows))
    }

    async fn find(&self, name: &str) -> Result<Option<Row>, StorageError> {
        Ok(self.look().await?.1.into_iter().find(|row| value::<String>(row, "lv_name") == name))
    }

    async fn require(&self, uid: Uid, snapshot: Option<&Name>) -> Result<Row, StorageError> {
        let pool = self.pool.clone();
        self.find(&name_of(uid, snapshot)).await?.ok_or_else(|| match snapshot {
            None => StorageError::NoSuchVolume { pool, uid },
            Some(snapshot) => StorageError::NoSuchSnapshot { pool, uid, snapshot: snapshot.clone() },
        })
    }

    /// The device of a volume or a snapshot. After a reboot it may not be active yet.
    async fn device(&self, volume: Uid, snapshot: Option<&Name>) -> Result<PathBuf, StorageError> {
        let path = self.path(&name_of(volume, snapshot));
        if !Path::new(&path).exists() {
            self.require(volume, snapshot).await?;
            self.run(&["lvchange", "--activate=y", IGNORE_SKIP, &path]).await?;
        }
        Ok(path.into())
    }

    async fn make_blank(&self, name: &str, size_bytes: u64) -> Result<(), StorageError> {
        let (size, pool) = (format!("{size_bytes}b"), self.path(&self.thin_pool));
        self.run(&[
            "lvcreate",
            SKIP_AT_BOOT,
            IGNORE_SKIP,
            "--name",
            name,
            "--virtualsize",
            &size,
            "--thinpool",
            &pool,
        ])
        .await
    }

    /// Whether an earlier attempt has created this logical volume. LVM lists one before the kernel has it: what a power cut has left
    /// in between has no data, and is removed.
    async fn was_created(&self, name: &str) -> Result<bool, StorageError> {
        if self.find(name).await?.is_none() {
            return Ok(false);
        }
        match self.run(&["lvchange", "--activate=y", IGNORE_SKIP, &self.path(name)]).await {
            Err(StorageError::Io { source, .. }) if source.to_string().contains(NOT_IN_KERNEL) => {
                self.remove(|found| found == name).await?;
                Ok(false)
            }
            activated => activated.map(|()| true),
        }
    }

    /// Does nothing if the copy exists.
    async fn make_copy(&self, name: &str, volume: Uid, snapshot: Option<&Name>) -> Result<(), StorageError> {
        if self.was_created(name).await? {
            return Ok(());
        }
        self.require(volume, snapshot).await?;
        let origin = self.path(&name_of(volume, snapshot));
        self.run(&["lvcreate", "--snapshot", SKIP_AT_BOOT, IGNORE_SKIP, "--name", name, &origin]).await
    }

    async fn remove(&self, is_meant: impl Fn(&str) -> bool) -> Result<(), StorageError> {
        for row in self.look().await?.1 {
            let name: String = value(&row, "lv_name");
            if is_meant(&name) {
                self.run(&["lvremove", "--yes", &self.path(&name)]).await?;
            }
        }
        Ok(())
    }

    /// Returns the new size. LVM rounds sizes up to whole extents, so the volume may be large enough already.
    async fn grow(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        let size = async || Ok(value(&self.require(volume, None).await?, "lv_size"));
        let before: u64 = size().await?;
        if before >= size_bytes {
            return Ok(before);
        }
        self.run(&["lvextend", "--size", &format!("{size_bytes}b"), &self.path(&name_of(volume, None))])
            .await?;
        size().await
    }

    /// A free name for content that is not complete.
    async fn part(&self, volume: Uid) -> Result<String, StorageError> {
        let part = format!("{}.part", name_of(volume, None));
        self.remove(|name| name == part).await?;
        Ok(part)
    }
}

#[async_trait]
impl StorageDriver for ThinStorage {
    async fn identify(&self, proof: &Proof) -> Result<String, StorageError> {
        self.look().await?;
        self.files.identify(proof).await
    }

    async fn list(&self) -> Result<Vec<StoredVolume>, StorageError> {
        let rows = self.look().await?.1;
        let after = |row: &Row, prefix: &str| Some(row.get("lv_name")?.strip_prefix(prefix)?.to_owned());
        let volume = |row: &Row| {
            let uid: Uid = after(row, "pvc-")?.parse().ok()?;
            let snapshot = |row: &Row| {
                let name = after(row, &format!("pvc-{uid}+"))?.parse().ok()?;
                Some(StoredSnapshot { name, size_bytes: value(row, "lv_size") })
            };
            Some(StoredVolume {
                uid,
                size_bytes: value(row, "lv_size"),
                snapshots: rows.iter().filter_map(snapshot).collect(),
            })
        };
        Ok(rows.iter().filter_map(volume).collect())
    }

    async fn space(&self) -> Result<Space, StorageError> {
        Ok(space(&self.look().await?.0))
    }

    async fn create(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        let name = name_of(volume, None);
        if !self.was_created(&name).await? {
            self.make_blank(&name, size_bytes).await?;
        }
        self.grow(volume, 0).await
    }

    async fn clone_volume(
        &self,
        volume: Uid,
        origin: &Origin,
        size_bytes: u64,
        _: &Work,
    ) -> Result<u64, StorageError> {
        self.make_copy(&name_of(volume, None), origin.volume, origin.snapshot.as_ref()).await?;
        self.grow(volume, size_bytes).await
    }

    fn staging(&self) -> Option<Staging> {
        Some(Staging { on_system_disk: true, ..self.files.staging()? })
    }

    async fn target(&self, volume: Uid, worker: &Name) -> Result<Box<dyn Target>, StorageError> {
        Ok(Box::new(target::ThinTarget::new(self, volume, worker)))
    }

    async fn resize(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError> {
        self.grow(volume, size_bytes).await
    }

    async fn snapshots_at_once(&self, _: Uid) -> bool {
        true
    }

    async fn snapshot(&self, volume: Uid, snapshot: &Name, _: &Work) -> Result<StoredSnapshot, StorageError> {
        self.device(volume, None).await?;
        self.flushed(&name_of(volume, None)).await?;
        self.make_copy(&name_of(volume, Some(snapshot)), volume, None).await?;
        let size_bytes = value(&self.require(volume, Some(snapshot)).await?, "lv_size");
        Ok(StoredSnapshot { name: snapshot.clone(), size_bytes })
    }

    async fn roll_back(
        &self,
        volume: Uid,
        snapshot: &Name,
        id: Uid,
        size_bytes: u64,
        _: &Work,
    ) -> Result<(), StorageError> {
        let name = name_of(volume, None);
        let tag = format!("pvc-rollback-{id}");
        let present = self.find(&name).await?;
        if !present.as_ref().is_some_and(|row| value::<String>(row, "lv_tags").contains(&tag)) {
            let part = self.part(volume).await?;
            // LVM refuses the copy in a pool that is too full.
            self.make_copy(&part, volume, Some(snapshot)).await.map_err(|error| match error {
                StorageError::Io { .. } if present.is_some() => StorageError::NotBegun(error.into()),
                other => other,
            })?;
            self.run(&["lvchange", "--addtag", &tag, &self.path(&part)]).await?;
            // If the host dies between these two steps, the request is repeated, and needs only the snapshot.
            self.remove(|found| found == name).await?;
            self.run(&["lvrename", &self.group, &part, &name]).await?;
        }
        self.grow(volume, size_bytes).await.map(drop)
    }

    async fn delete_snapshot(&self, volume: Uid, snapshot: &Name) -> Result<(), StorageError> {
        self.remove(|name| name == name_of(volume, Some(snapshot))).await?;
        self.files.delete_snapshot(volume, snapshot).await
    }

    async fn delete(&self, volume: Uid) -> Result<(), StorageError> {
        self.remove(|name| name.starts_with(&name_of(volume, None))).await?;
        self.files.delete(volume).await
    }

    async fn attach(&self, volume: Uid) -> Result<DiskSource, StorageError> {
        Ok(DiskSource::Block { path: self.device(volume, None).await? })
    }

    fn source_of_new(&self, volume: Uid) -> Option<DiskSource> {
        Some(DiskSource::Block { path: self.path(&name_of(volume, None)).into() })
    }

    async fn used_bytes(&self, volume: Uid) -> Result<u64, StorageError> {
        // LVM knows it only of an active volume.
        self.device(volume, None).await?;
        Ok(used(&self.require(volume, None).await?, "data_percent"))
    }

    async fn open(&self, origin: &Origin) -> Result<Source, StorageError> {
        self.device(origin.volume, origin.snapshot.as_ref()).await?;
        self.source(&name_of(origin.volume, origin.snapshot.as_ref())).await
    }

    async fn changes(&self, origin: &Origin, since: &Name, size: u64) -> Result<Allocation, StorageError> {
        let (old, new) =
            (name_of(origin.volume, Some(since)), name_of(origin.volume, origin.snapshot.as_ref()));
        self.device(origin.volume, origin.snapshot.as_ref()).await?;
        self.flushed(&new).await?;
        self.difference(&old, &new, size)
            .await
            .map_err(|error| self.failed("list the changes of a volume", error))
    }

    fn holds_variables(&self) -> bool {
        false
    }

    async fn state(&self, vm: Uid, part: StatePart) -> Result<Option<Vec<u8>>, StorageError> {
        self.files.state(vm, part).await
    }

    async fn snapshot_state(
        &self,
        volume: Uid,
        snapshot: &Name,
        part: StatePart,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        self.files.snapshot_state(volume, snapshot, part).await
    }

    async fn keep_state(&self, vm: Uid, part: StatePart, content: Vec<u8>) -> Result<(), StorageError> {
        self.files.keep_state(vm, part, content).await
    }

    async fn keep_snapshot_state(
        &self,
        volume: Uid,
        snapshot: &Name,
        part: StatePart,
        content: Vec<u8>,
    ) -> Result<(), StorageError> {
        self.files.keep_snapshot_state(volume, snapshot, part, content).await
    }

    async fn restore_state(
        &self,
        vm: Uid,
        volume: Uid,
        snapshot: &Name,
        id: Uid,
    ) -> Result<(), StorageError> {
        self.files.restore_state(vm, volume, snapshot, id).await
    }

    async fn delete_state(&self, vm: Uid) -> Result<(), StorageError> {
        self.files.delete_state(vm).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rounding_of_a_large_pool_does_not_count_as_room() {
        let free = |percent: &str| {
            let columns = [("lv_size", (14_u64 << 40).to_string()), ("data_percent", percent.to_owned())];
            space(&columns.map(|(name, value)| (name.to_owned(), value)).into()).free_bytes
        };
        assert!(free("99.99") < 1 << 20);
        assert_eq!(free("0.00"), 14 << 40);
    }
}
