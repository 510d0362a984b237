//! Fills a new volume in the logical volume `pvc-<uid>.part`. Its checkpoint is a file of the host.

use std::fs::File;

use async_trait::async_trait;
use pvc_model::{Name, Uid};

use super::{IGNORE_SKIP, ThinStorage, name_of};
use crate::storage::lvm::{Row, value};
use crate::storage::stream::{Checkpoint, Device, FileTarget, Room, Source, Target};
use crate::storage::{StorageDriver as _, StorageError};

pub(super) struct ThinTarget {
    pool: ThinStorage,
    name: String,
    part: String,
    checkpoints: FileTarget,
}

impl ThinTarget {
    pub fn new(pool: &ThinStorage, volume: Uid, worker: &Name) -> Self {
        let (name, checkpoints) = (name_of(volume, None), pool.files.file_target(volume, worker));
        ThinTarget { pool: pool.clone(), part: format!("{name}.part"), name, checkpoints }
    }

    fn path(&self) -> String {
        self.pool.path(&self.part)
    }

    async fn row(&self) -> Result<Row, StorageError> {
        let row = self.pool.find(&self.part).await?;
        row.ok_or_else(|| self.pool.unusable(format!("{} has disappeared", self.path())))
    }

    /// After a reboot it may not be active.
    async fn activate(&self) -> Result<(), StorageError> {
        self.pool.run(&["lvchange", "--activate=y", IGNORE_SKIP, &self.path()]).await
    }
}

#[async_trait]
impl Target for ThinTarget {
    async fn published(&self) -> Result<Option<u64>, StorageError> {
        Ok(self.pool.find(&self.name).await?.map(|row| value(&row, "lv_size")))
    }

    async fn checkpoint(&mut self) -> Result<Option<Checkpoint>, StorageError> {
        let Some(saved) = self.checkpoints.saved().await? else { return Ok(None) };
        Ok(self.pool.find(&self.part).await?.map(|_| saved))
    }

    async fn open(&mut self, capacity: u64, resume: bool) -> Result<Device, StorageError> {
        let path = self.path();
        if resume {
            self.activate().await?;
            if value::<u64>(&self.row().await?, "lv_size") < capacity {
                self.pool.run(&["lvextend", "--size", &format!("{capacity}b"), &path]).await?;
            }
        } else {
            self.discard().await?;
            self.pool.make_blank(&self.part, capacity).await?;
        }
        let open = || {
            let device = File::options().write(true).open(path)?;
            // A thread of an earlier attempt may still hang in a write.
            device.lock().map(|()| device)
        };
        Device::file(open, self.pool.fail("fill a volume")).await
    }

    async fn save(&self, checkpoint: &Checkpoint) -> Result<(), StorageError> {
        self.checkpoints.save(checkpoint).await
    }

    async fn truncate(&self, size_bytes: u64) -> Result<(), StorageError> {
        let row = self.row().await?;
        let size_bytes = size_bytes.next_multiple_of(value::<u64>(&row, "vg_extent_size").max(1));
        if value::<u64>(&row, "lv_size") <= size_bytes {
            return Ok(());
        }
        let (size, path) = (format!("{size_bytes}b"), self.path());
        // Debian 13's LVM would examine the guest's file system. Debian 12's does not, and lacks the option.
        match self.pool.run(&["lvreduce", "--force", "--fs=ignore", "--size", &size, &path]).await {
            Ok(()) => Ok(()),
            Err(_) => self.pool.run(&["lvreduce", "--force", "--size", &size, &path]).await,
        }
    }

    async fn read(&self) -> Result<Source, StorageError> {
        self.activate().await?;
        self.pool.source(&self.part).await
    }

    async fn publish(&self) -> Result<(), StorageError> {
        self.pool.run(&["lvrename", &self.pool.group, &self.part, &self.name]).await
    }

    async fn discard(&self) -> Result<(), StorageError> {
        self.checkpoints.discard().await?;
        self.pool.remove(|name| name == self.part).await
    }

    async fn room(&self) -> Result<Room, StorageError> {
        Ok(Room::in_pool(&self.pool.pool, self.pool.space().await?))
    }
}
