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
/// Ceph reports its free space late. The limits below keep this many concurrent copies from filling a pool meanwhile.
const UNSEEN_COPIES: u64 = 4;
/// The lowest rate limit of a copy, per second. The pool's reserve covers it.
const RATE_BYTES_MIN: u64 = 4 << 20;
/// The least that a copy may write between two readings of the free space. The pool's reserve covers it.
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

    /// How many bytes one copy may write before it must read the free space again.
    fn share(&self) -> u64 {
        match self.lag.is_zero() {
            true => self.usable(),
            false => (self.usable() / UNSEEN_COPIES).max(SHARE_BYTES_MIN).min(self.usable()),
        }
    }

    /// The rate limit of a copy by QEMU, in bytes per second. None: the pool reports its free space without lag, and needs no limit.
    pub fn rate_bytes_max(&self) -> Option<u64> {
        // The lag counts twice: until the writes are reported, and until the lower rate is.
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
