//! The data path of uploads, downloads, conversions and copies between pools.
//!
//! ```text
//! Source ──pieces──▶ Writer ──▶ Target: under a temporary name ──▶ read back and compared ──▶ published
//! ```
//! Only allocated extents are read, zeroes are not written, and a few pieces are in memory at a time. Any future here may
//! be dropped: the next attempt resumes at the last checkpoint.
//!
//! What must never happen here: a target is published that an earlier attempt can still write to.

mod allocation;
mod device;
mod file;
mod nbd;
pub mod nbd_status;
mod source;
#[cfg(test)]
mod tests;
mod writer;

use std::time::Duration;

use async_trait::async_trait;
use pvc_client::content::Checksum;
use serde::{Deserialize, Serialize};

pub use allocation::Allocation;
pub use device::{Device, Fail, blocking};
pub use file::FileTarget;
pub use source::{Digest, Source};
pub use writer::Writer;

use super::{Space, StorageDriver, StorageError};

/// The timeout of programs that work through a whole volume: 64 TiB at 10 MB/s.
pub const WHOLE_VOLUME: Duration = Duration::from_secs(82 * 24 * 3600);
/// So many copies at a time can't fill a pool whose figures do not show their writes yet.
const UNSEEN_COPIES: u64 = 4;
/// What they write at this rate fits into the reserve.
const RATE_BYTES_MIN: u64 = 4 << 20;
/// So does this much of each.
const SHARE_BYTES_MIN: u64 = 128 << 20;

/// How far a target is durably filled. It is stored beside the target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// Names the content. Other content starts from the beginning.
    pub content: String,
    pub written: Checksum,
    /// Of the first piece alone.
    pub first: Checksum,
    /// What was written, without zeroes.
    pub data_bytes: u64,
    pub capacity: u64,
    /// The size of an uploaded file, as its first piece has announced it. 0: unknown.
    pub file_bytes: u64,
    /// It is written in any order, so `written` is known only when it is complete.
    #[serde(default)]
    pub patched: bool,
    /// Nothing will be written any more.
    pub complete: bool,
    /// Set when an imported file has passed all checks.
    pub imported: Option<pvc_proto::v1::Imported>,
}

/// Where a new volume, or a file for it, is filled.
#[async_trait]
pub trait Target: Send + Sync {
    /// Its size, if it has its final name.
    async fn published(&self) -> Result<Option<u64>, StorageError>;

    /// None: there is nothing that this host can resume safely.
    async fn checkpoint(&mut self) -> Result<Option<Checkpoint>, StorageError>;

    /// Opens it for writing at least `capacity` bytes, and shuts out earlier attempts. Unless `resume` is set, it is
    /// new and empty.
    async fn open(&mut self, capacity: u64, resume: bool) -> Result<Device, StorageError>;

    async fn save(&self, checkpoint: &Checkpoint) -> Result<(), StorageError>;

    /// Gives it its final size. Its device must be closed.
    async fn truncate(&self, size_bytes: u64) -> Result<(), StorageError>;

    async fn read(&self) -> Result<Source, StorageError>;

    /// Gives it its final name, and never replaces what has that name.
    async fn publish(&self) -> Result<(), StorageError>;

    /// Deletes what any attempt has left, except what is published.
    async fn discard(&self) -> Result<(), StorageError>;

    async fn room(&self) -> Result<Room, StorageError>;
}

/// How much may be written to a target.
#[derive(Clone)]
pub struct Room {
    /// For messages: "pool vms".
    pub place: String,
    pub free_bytes: u64,
    /// This much stays free, so that guests and daemons can go on.
    pub reserved_bytes: u64,
    /// How long it takes until `free_bytes` shows a write.
    pub lag: Duration,
}

impl Room {
    pub fn in_pool(pool: &pvc_model::Name, space: Space) -> Self {
        Room {
            place: format!("pool {pool}"),
            free_bytes: space.free_bytes,
            reserved_bytes: (space.total_bytes / 20).min(512 << 20),
            lag: Duration::ZERO,
        }
    }

    pub async fn of(pool: &pvc_model::Name, driver: &dyn StorageDriver) -> Result<Self, StorageError> {
        let space = driver.space().await?;
        Ok(Room { lag: driver.usage_lag(), ..Room::in_pool(pool, space) })
    }

    fn usable(&self) -> u64 {
        self.free_bytes.saturating_sub(self.reserved_bytes)
    }

    /// What one copy may write until the figures are up to date again.
    fn share(&self) -> u64 {
        match self.lag.is_zero() {
            true => self.usable(),
            false => (self.usable() / UNSEEN_COPIES).max(SHARE_BYTES_MIN).min(self.usable()),
        }
    }

    /// The bytes per second for a copy that can't be told to wait for the figures. None: they are up to date.
    pub fn rate_bytes_max(&self) -> Option<u64> {
        // It slows down only when the figures show its writes, and that shows late again.
        let seconds = 2 * self.lag.as_secs();
        Some(self.free_bytes.checked_div(UNSEEN_COPIES * seconds)?.max(RATE_BYTES_MIN))
    }

    /// Returns how much may be written before the next reading.
    pub fn require(self, need_bytes: u64) -> Result<u64, StorageError> {
        if need_bytes <= self.usable() {
            return Ok(self.share().max(need_bytes));
        }
        let Room { place, free_bytes, reserved_bytes, .. } = self;
        Err(StorageError::NoRoom { place, free_bytes, reserved_bytes })
    }
}
