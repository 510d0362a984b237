//! Reads the data of a volume or a file in ascending order, without holes and zeroes.

use std::collections::VecDeque;
use std::fs::File;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use pvc_client::content::{Checksum, PIECE_BYTES, is_blank};
use ring::digest::{Algorithm, Context, SHA256};

use super::{Allocation, Device, Fail};
use crate::storage::{StorageError, Work};

/// Only whole blocks of zeroes become holes.
const BLOCK: usize = 64 << 10;
const DIGEST_STEP_BYTES: u64 = 8 * PIECE_BYTES;

/// Splits data into pieces without blocks of zeroes.
pub(super) fn without_zeroes(offset: u64, data: &Bytes) -> VecDeque<(u64, Bytes)> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for (index, block) in data.chunks(BLOCK).enumerate().filter(|(_, block)| !is_blank(block)) {
        let start = index * BLOCK;
        match runs.last_mut() {
            Some(run) if run.end == start && (run.len() as u64) < PIECE_BYTES => run.end += block.len(),
            _ => runs.push(start..start + block.len()),
        }
    }
    runs.into_iter().map(|run| (offset + run.start as u64, data.slice(run))).collect()
}

pub struct Source {
    device: Device,
    allocation: Option<Allocation>,
    /// The unread rest of the current extent.
    extent: Range<u64>,
    /// Nothing is read from here on.
    end: u64,
    ready: VecDeque<(u64, Bytes)>,
}

/// What a pass over a source has found.
pub struct Digest {
    pub checksum: Checksum,
    /// Empty: it was not requested.
    pub sha256: String,
    /// The first MiB.
    pub head: Bytes,
}

struct Sums {
    checksum: Checksum,
    hash: Option<Context>,
}

impl Sums {
    fn add(&mut self, data: &[u8]) {
        self.checksum.add(self.checksum.bytes, data);
        if let Some(hash) = &mut self.hash {
            hash.update(data);
        }
    }
}

fn digits(hash: Context) -> String {
    hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Source {
    /// Without an allocation, a file is asked for its holes, and anything else is read in full.
    pub fn new(device: Device, allocation: Option<Allocation>) -> Self {
        Source { device, allocation, extent: 0..0, end: u64::MAX, ready: VecDeque::new() }
    }

    pub async fn file(path: PathBuf, fail: Fail) -> Result<Self, StorageError> {
        Ok(Source::new(Device::file(|| File::open(path), fail).await?, None))
    }

    pub fn size(&self) -> u64 {
        self.device.size
    }

    pub fn seek(&mut self, offset: u64) {
        self.extent = offset..offset;
        self.ready.clear();
    }

    pub fn select(&mut self, range: Range<u64>) {
        self.seek(range.start);
        self.end = range.end;
    }

    /// The next offset with its data, at most [`PIECE_BYTES`]. Where zeroes were read, a piece without data shows the
    /// progress.
    pub async fn next(&mut self) -> Result<Option<(u64, Bytes)>, StorageError> {
        if let Some(piece) = self.ready.pop_front() {
            return Ok(Some(piece));
        }
        if !self.find_data().await? {
            return Ok(None);
        }
        raft_store::reuse_large_buffers();
        let offset = self.extent.start;
        let length = self.device.read_bytes().min(self.extent.end - offset);
        self.ready = without_zeroes(offset, &self.device.read(offset, length as usize).await?);
        self.extent.start += length;
        Ok(self.ready.pop_front().or(Some((offset + length, Bytes::new()))))
    }

    /// The first position from `offset` on that is not in a hole.
    pub async fn next_data(&mut self, offset: u64) -> Result<Option<u64>, StorageError> {
        self.seek(offset);
        Ok(self.find_data().await?.then_some(self.extent.start.max(offset)))
    }

    /// What is beyond the end reads as zeroes.
    pub async fn read_padded(&mut self, offset: u64, length: usize) -> Result<Vec<u8>, StorageError> {
        raft_store::reuse_large_buffers();
        let present = self.size().saturating_sub(offset).min(length as u64);
        let mut data = Vec::from(self.device.read(offset, present as usize).await?);
        data.resize(length, 0);
        Ok(data)
    }

    /// Moves on to the next extent when the current one is read. False: there is none.
    async fn find_data(&mut self) -> Result<bool, StorageError> {
        if self.extent.is_empty() {
            let next = match &self.allocation {
                Some(allocation) => allocation.next_extent(self.extent.end),
                None => self.device.next_extent(self.extent.end).await?,
            };
            let Some(next) = next.filter(|next| next.start < self.end) else { return Ok(false) };
            self.extent = next.start..next.end.min(self.end);
        }
        Ok(true)
    }

    /// Reads the first `length` bytes. Only the SHA-256 takes time for holes.
    pub async fn digest(mut self, length: u64, sha256: bool, work: &Work) -> Result<Digest, StorageError> {
        static ZEROES: [u8; 4 * BLOCK] = [0; 4 * BLOCK];
        let head = self.device.read(0, length.min(PIECE_BYTES) as usize).await?;
        let mut sums = Sums { checksum: Checksum::default(), hash: sha256.then(|| Context::new(&SHA256)) };
        while sums.checksum.bytes < length {
            let start = if self.find_data().await? { self.extent.start.min(length) } else { length };
            while sha256 && sums.checksum.bytes < start {
                sums.add(&ZEROES[..(start - sums.checksum.bytes).min(ZEROES.len() as u64) as usize]);
                work.report("verifying", sums.checksum.bytes, length);
                tokio::task::yield_now().await;
            }
            sums.checksum.pad_to(start);
            if start < length {
                raft_store::reuse_large_buffers();
                self.extent.start = self.extent.end.min(start + DIGEST_STEP_BYTES).min(length);
                sums = self.device.fold(start..self.extent.start, sums, Sums::add).await?;
            }
            work.report("verifying", sums.checksum.bytes, length);
        }
        self.close().await;
        Ok(Digest { checksum: sums.checksum, sha256: sums.hash.map(digits).unwrap_or_default(), head })
    }

    /// In hexadecimal digits.
    pub async fn hash(
        &mut self,
        range: Range<u64>,
        algorithm: &'static Algorithm,
        work: &Work,
    ) -> Result<String, StorageError> {
        let mut hash = Context::new(algorithm);
        for start in range.clone().step_by(DIGEST_STEP_BYTES as usize) {
            raft_store::reuse_large_buffers();
            hash = self
                .device
                .fold(start..range.end.min(start + DIGEST_STEP_BYTES), hash, Context::update)
                .await?;
            work.report("verifying", start, self.size());
        }
        Ok(digits(hash))
    }

    pub async fn close(self) {
        self.device.close().await;
    }
}
