//! Streams data out of images and into new ones.
//!
//! Any node can resume a new image. It breaks the image's lock, which blocklists the former writer, and renames the image.
//! That would miss a writer that has the image open but no lock yet. So a writer takes the lock before it saves a
//! checkpoint with its name for the image, and an image without such a checkpoint is never resumed.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use pvc_model::Uid;
use pvc_process::Cmd;
use serde::Deserialize;

use super::RbdStorage;
use super::parts::checkpoint_name;
use super::programs::Info;
use crate::ceph::CLIENT;
use crate::storage::stream::{Allocation, Checkpoint, Device, Room, Source, Target};
use crate::storage::{StorageError, Work};

/// Debian's, for which `ceph-common` installs Ceph's modules.
const PYTHON: &str = "/usr/bin/python3";

impl RbdStorage {
    /// Includes what a clone shares with its parent.
    pub(super) async fn allocation(&self, image: &str, size: u64) -> Result<Allocation, StorageError> {
        self.difference(&[image], size).await
    }

    /// Discarded extents are listed too.
    pub(super) async fn difference(&self, arguments: &[&str], size: u64) -> Result<Allocation, StorageError> {
        #[derive(Deserialize)]
        struct Extent {
            offset: u64,
            length: u64,
        }
        let cmd = self.program("rbd").args(["--format", "json", "diff", "--whole-object"]).args(arguments);
        let listed =
            Allocation::listed_in_json(cmd, size, |found: Extent| Some((found.offset, found.length)));
        listed.await.map_err(|error| self.failed("list the extents of", &error))
    }

    pub(super) async fn source(&self, image: &str) -> Result<Source, StorageError> {
        let pools = self.access.client().pools().await.unwrap_or_default();
        let server = match pools.get(self.pool.as_str()) {
            Some(pool) if pool.is_full => self.full_pool_server(image),
            _ => self.qemu_server(image, &["--read-only"]),
        };
        let device = self.device(server).await?;
        let allocation = self.allocation(image, device.size).await?;
        Ok(Source::new(device, Some(allocation)))
    }

    pub(super) fn qemu_name(&self, image: &str) -> String {
        let (config, keyring) = (self.places.config(), self.places.keyring(CLIENT));
        let [user, config, keyring] =
            [self.access.user.as_str().into(), config.to_string_lossy(), keyring.to_string_lossy()]
                .map(|text| text.replace(':', "\\:"));
        format!("rbd:{image}:id={user}:conf={config}:keyring={keyring}")
    }

    fn qemu_server(&self, image: &str, options: &[&str]) -> Cmd {
        Cmd::new("qemu-nbd").args(["--format=raw", "--cache=none"]).args(options).arg(self.qemu_name(image))
    }

    /// QEMU can't open an image in a full pool, not even to read it.
    fn full_pool_server(&self, image: &str) -> Cmd {
        Cmd::new(PYTHON)
            .args(["-I", "-", image, "--id", self.access.user.as_str()])
            .arg("--conf")
            .arg(self.places.config())
            .arg("--keyring")
            .arg(self.places.keyring(CLIENT))
            .stdin(include_str!("read_image.py"))
    }

    async fn device(&self, server: Cmd) -> Result<Device, StorageError> {
        let pool = self.clone();
        let fail = move |source: io::Error| match source.raw_os_error() {
            Some(libc::EIO | libc::EINVAL | libc::ENOSPC | libc::EPERM) => {
                StorageError::Io { pool: pool.pool.clone(), action: "transfer an image".to_owned(), source }
            }
            // The server did not start, was killed, or was blocklisted.
            _ => pool.unusable(&source.to_string()),
        };
        Device::served_by(|_| server, Arc::new(fail)).await
    }
}

pub(super) struct RbdTarget {
    pool: RbdStorage,
    volume: Uid,
    part: String,
}

impl RbdTarget {
    pub fn new(pool: &RbdStorage, volume: Uid) -> Self {
        RbdTarget { pool: pool.clone(), volume, part: pool.part_name(volume) }
    }

    async fn info(&self) -> Result<Info, StorageError> {
        let info = self.pool.info(&self.part).await?;
        info.ok_or_else(|| self.pool.unusable(&format!("{} has disappeared", self.part)))
    }
}

#[async_trait]
impl Target for RbdTarget {
    async fn published(&self) -> Result<Option<u64>, StorageError> {
        match self.pool.is_published(self.volume).await? {
            true => self.pool.known_size(self.volume).await.map(Some),
            false => Ok(None),
        }
    }

    async fn checkpoint(&mut self) -> Result<Option<Checkpoint>, StorageError> {
        let text = self.pool.read(&checkpoint_name(self.volume)).await?.unwrap_or_default();
        let Ok((part, checkpoint)) = serde_json::from_slice::<(String, Checkpoint)>(&text) else {
            return Ok(None);
        };
        if !self.pool.images().await?.contains(&part) {
            return Ok(None);
        }
        self.part = part;
        // A site's Ceph may create images without locks.
        Ok((checkpoint.complete || self.info().await?.has("exclusive-lock")).then_some(checkpoint))
    }

    async fn open(&mut self, capacity: u64, resume: bool) -> Result<Device, StorageError> {
        if resume {
            let part = self.pool.part_name(self.volume);
            self.pool.break_locks(&self.part).await?;
            self.truncate(capacity).await?;
            self.pool.change("rename", ["rename", &self.part, &part]).await?;
            self.part = part;
        } else {
            self.part = self.pool.new_part(self.volume).await?;
            self.pool.change("create", ["create", "--size", &format!("{capacity}B"), &self.part]).await?;
        }
        let mut device = self.pool.device(self.pool.qemu_server(&self.part, &[])).await?;
        // The first write takes the lock.
        let sector = device.read(0, 512).await?;
        device.write(0, sector).await?;
        device.flush().await?;
        Ok(device)
    }

    async fn save(&self, checkpoint: &Checkpoint) -> Result<(), StorageError> {
        let text = serde_json::to_vec(&(&self.part, checkpoint)).expect("texts and numbers");
        self.pool.write(&checkpoint_name(self.volume), text).await
    }

    async fn truncate(&self, size_bytes: u64) -> Result<(), StorageError> {
        if self.info().await?.size == size_bytes {
            return Ok(());
        }
        let size = format!("{size_bytes}B");
        let resize = ["resize", "--no-progress", "--allow-shrink", "--size", &size, &self.part];
        self.pool.work("resize", resize, &Work::unattended()).await
    }

    async fn read(&self) -> Result<Source, StorageError> {
        self.pool.source(&self.part).await
    }

    async fn publish(&self) -> Result<(), StorageError> {
        self.pool.publish(&self.part, self.volume).await
    }

    async fn discard(&self) -> Result<(), StorageError> {
        self.pool.discard_parts(self.volume).await
    }

    async fn room(&self) -> Result<Room, StorageError> {
        Room::of(&self.pool.pool, &self.pool).await
    }
}
