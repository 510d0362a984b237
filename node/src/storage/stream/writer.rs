//! Fills a target in ascending order, or with patches. It saves checkpoints, keeps the pool from filling up, and verifies the result.

use std::time::Duration;

use bytes::Bytes;
use pvc_client::content::Checksum;
use pvc_proto::v1::Imported;
use tokio::time::{Instant, sleep};

use super::source::without_zeroes;
use super::{Checkpoint, Device, Digest, Source, Target};
use crate::storage::{StorageError, Work};

/// An interruption loses at most this much work.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(10);
const CHECKPOINT_BYTES: u64 = 512 << 20;
/// Content of unknown size starts with this capacity, which doubles when it is used up.
const FIRST_CAPACITY: u64 = 16 << 30;

pub struct Writer {
    target: Box<dyn Target>,
    device: Option<Device>,
    state: Checkpoint,
    /// How much more may be written.
    room: u64,
    /// The time and the `data_bytes` of the last checkpoint.
    saved: (Instant, u64),
}

impl Writer {
    /// Starts from the beginning. The target is untouched until the first write.
    pub fn new(target: Box<dyn Target>, content: &str) -> Self {
        let state = Checkpoint { content: content.to_owned(), ..Checkpoint::default() };
        Writer { target, device: None, state, room: 0, saved: (Instant::now(), 0) }
    }

    /// Starts at the last checkpoint, if there is one for this content.
    pub async fn resume(mut target: Box<dyn Target>, content: &str) -> Result<Self, StorageError> {
        let found = target.checkpoint().await?.filter(|found| found.content == content);
        let new = Writer::new(target, content);
        Ok(Writer { state: found.unwrap_or(new.state), ..new })
    }

    pub fn state(&self) -> &Checkpoint {
        &self.state
    }

    /// Announces the size before the first write, so that the target need not grow and shrink. 0: it is unknown.
    /// For a complete target, it only changes the `capacity` of the next checkpoint.
    pub fn expect(&mut self, size_bytes: u64) {
        self.state.capacity = size_bytes;
    }

    /// Records the size that an uploaded file must have.
    pub fn expect_file(&mut self, file_bytes: u64) {
        self.state.file_bytes = file_bytes;
    }

    /// What lies between the last piece and `offset` reads as zeroes.
    pub async fn write(&mut self, offset: u64, data: Bytes) -> Result<(), StorageError> {
        assert!(!self.state.complete && offset >= self.state.written.bytes, "pieces ascend");
        raft_store::reuse_large_buffers();
        let mut device = self.take_device(offset + data.len() as u64).await?;
        for (offset, data) in without_zeroes(offset, &data) {
            self.store(&mut device, offset, data).await?;
        }
        if offset == 0 {
            self.state.first.add(0, &data);
        }
        self.state.written.add(offset, &data);
        self.put_back(device).await
    }

    /// Creates the target, or keeps what earlier patches have written. It never shrinks before it is complete.
    pub async fn open_for_patches(&mut self, size_bytes: u64) -> Result<(), StorageError> {
        if size_bytes > self.state.capacity {
            self.pause().await?;
            self.state.capacity = size_bytes;
        }
        self.device = Some(self.take_device(size_bytes).await?);
        if !self.state.patched {
            self.state.patched = true;
            self.save().await?;
        }
        Ok(())
    }

    /// Writes the data anywhere, with its zeroes.
    pub async fn patch(&mut self, offset: u64, data: Bytes) -> Result<(), StorageError> {
        if data.is_empty() {
            return Ok(());
        }
        let mut device = self.take_device(offset + data.len() as u64).await?;
        self.store(&mut device, offset, data).await?;
        self.put_back(device).await
    }

    /// Ends the patches. [`Writer::verify`] shows whether the target has this content.
    pub async fn complete_as(&mut self, content: Checksum, size_bytes: u64) -> Result<(), StorageError> {
        self.state.written = content;
        self.complete(size_bytes).await
    }

    /// Allows patches again.
    pub async fn reopen(&mut self) -> Result<(), StorageError> {
        self.state = Checkpoint { complete: false, written: Checksum::default(), ..self.state.clone() };
        self.save().await
    }

    pub async fn flush(&mut self) -> Result<(), StorageError> {
        let Some(device) = &mut self.device else { return Ok(()) };
        device.flush().await
    }

    async fn store(&mut self, device: &mut Device, offset: u64, data: Bytes) -> Result<(), StorageError> {
        let bytes = data.len() as u64;
        if self.room < bytes {
            device.flush().await?;
            self.require_room(bytes).await?;
        }
        device.write(offset, data).await?;
        self.room -= bytes;
        self.state.data_bytes += bytes;
        Ok(())
    }

    /// Saves a checkpoint if one is due.
    async fn put_back(&mut self, mut device: Device) -> Result<(), StorageError> {
        let (at, data_bytes) = self.saved;
        if at.elapsed() >= CHECKPOINT_EVERY || self.state.data_bytes - data_bytes >= CHECKPOINT_BYTES {
            device.flush().await?;
            self.save().await?;
            // Others write to the pool too.
            self.room = self.room.min(self.target.room().await?.share());
        }
        self.device = Some(device);
        Ok(())
    }

    /// The device, large enough to be written up to `end`.
    async fn take_device(&mut self, end: u64) -> Result<Device, StorageError> {
        if end > self.state.capacity || self.state.capacity == 0 {
            self.pause().await?;
            self.state.capacity = end.next_power_of_two().max(FIRST_CAPACITY);
        }
        if let Some(device) = self.device.take() {
            return Ok(device);
        }
        let resume = self.state.written.bytes > 0 || self.state.patched;
        // In a full pool, Ceph would make even the creation of the image wait.
        if !resume && self.target.room().await?.usable() == 0 {
            self.require_room(1).await?;
        }
        let device = self.target.open(self.state.capacity, resume).await?;
        self.save().await?;
        self.room = self.target.room().await?.share();
        Ok(device)
    }

    /// Waits until the pool's figures are up to date.
    async fn require_room(&mut self, bytes: u64) -> Result<(), StorageError> {
        sleep(self.target.room().await?.lag).await;
        self.room = self.target.room().await?.require(bytes)?;
        Ok(())
    }

    async fn save(&mut self) -> Result<(), StorageError> {
        self.target.save(&self.state).await?;
        self.saved = (Instant::now(), self.state.data_bytes);
        Ok(())
    }

    /// Saves a checkpoint, and closes the device until the next write.
    pub async fn pause(&mut self) -> Result<(), StorageError> {
        let Some(mut device) = self.device.take() else { return Ok(()) };
        device.flush().await?;
        device.close().await;
        self.save().await
    }

    /// Ends the writing, and gives the target this size.
    pub async fn complete(&mut self, size_bytes: u64) -> Result<(), StorageError> {
        if self.state.complete {
            return Ok(());
        }
        // Even if nothing was left to write, earlier attempts must be shut out.
        let mut device = self.take_device(size_bytes).await?;
        device.flush().await?;
        device.close().await;
        self.target.truncate(size_bytes).await?;
        (self.state.capacity, self.state.complete) = (size_bytes, true);
        self.save().await
    }

    /// Writes what is still missing of the source, and completes the target with this size.
    pub async fn copy(
        &mut self,
        mut source: Source,
        size_bytes: u64,
        work: &Work,
    ) -> Result<(), StorageError> {
        let length = source.size();
        if !self.state.complete {
            self.expect(size_bytes);
            source.seek(self.state.written.bytes);
            while let Some((offset, data)) = source.next().await? {
                self.write(offset, data).await?;
                work.report("copying", self.state.written.bytes, length);
            }
            self.write(length, Bytes::new()).await?;
        }
        source.close().await;
        self.complete(size_bytes).await
    }

    /// Reads the complete target back, and compares it with what was written.
    pub async fn verify(&self, sha256: bool, work: &Work) -> Result<Digest, StorageError> {
        let written = self.state.written;
        let digest = self.target.read().await?.digest(written.bytes, sha256, work).await?;
        if digest.checksum != written {
            return Err(StorageError::Corrupt { written: written.crc32(), read: digest.checksum.crc32() });
        }
        Ok(digest)
    }

    pub async fn read(&self) -> Result<Source, StorageError> {
        self.target.read().await
    }

    /// Records that the content is an imported file that has passed all checks.
    pub async fn approve(&mut self, imported: Imported) -> Result<(), StorageError> {
        self.state.imported = Some(imported);
        self.save().await
    }

    pub async fn publish(self) -> Result<(), StorageError> {
        self.target.publish().await
    }
}
