//! Collects blobs into packs, and uploads these while the next one is filled. Index files follow their packs.

use std::time::Duration;

use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::Result;
use crate::cipher::id_of;
use crate::index::{Blob, IndexFile, Pack};
use crate::repository::Repository;
use crate::store::{INDEXES, PACKS, path, uptime};
use crate::window::Window;

const PACK_BYTES: usize = 32 << 20;
const UPLOADS_AT_ONCE: usize = 2;
/// What is indexed need not be uploaded again after an interruption. restic wants small index files.
const INDEX_EVERY: Duration = Duration::from_secs(60);
const INDEX_BLOBS_MAX: usize = 20_000;

/// A blob that is compressed and encrypted.
pub struct Sealed {
    kind: BlobType,
    id: Id,
    plain_bytes: u32,
    data: Vec<u8>,
}

impl Sealed {
    pub fn new(repository: &Repository, kind: BlobType, id: Id, plain: &[u8]) -> Self {
        Sealed { kind, id, plain_bytes: plain.len() as u32, data: repository.cipher.seal_blob(plain) }
    }
}

#[derive(Default)]
struct OpenPack {
    data: Vec<u8>,
    blobs: Vec<Blob>,
}

pub struct Packer {
    repository: Repository,
    /// Data and trees never share a pack.
    open: [OpenPack; 2],
    uploads: Window<Result<Pack>>,
    unindexed: Vec<Pack>,
    indexed_at: Duration,
    may_use_reserve: bool,
    pub stored_bytes: u64,
}

impl Packer {
    pub fn new(repository: &Repository) -> Self {
        Packer {
            repository: repository.clone(),
            open: Default::default(),
            uploads: Window::new(UPLOADS_AT_ONCE),
            unindexed: Vec::new(),
            indexed_at: uptime(),
            may_use_reserve: false,
            stored_bytes: 0,
        }
    }

    /// It may use the room that backups leave free, because no prune makes room before the repair.
    pub fn for_repair(repository: &Repository) -> Self {
        Packer { may_use_reserve: true, ..Packer::new(repository) }
    }

    pub fn add(&mut self, Sealed { kind, id, plain_bytes, data }: Sealed) -> Result<()> {
        let slot = usize::from(kind == BlobType::Tree);
        let pack = &mut self.open[slot];
        let (offset, length) = (pack.data.len() as u32, data.len() as u32);
        pack.blobs.push(Blob { id, kind, offset, length, uncompressed_length: plain_bytes });
        pack.data.extend(data);
        if pack.data.len() >= PACK_BYTES || pack.blobs.len() >= INDEX_BLOBS_MAX {
            self.upload(slot)
        } else {
            Ok(())
        }
    }

    fn upload(&mut self, slot: usize) -> Result<()> {
        let (OpenPack { mut data, blobs }, repository) =
            (std::mem::take(&mut self.open[slot]), self.repository.clone());
        if blobs.is_empty() {
            return Ok(());
        }
        let header = repository.cipher.seal(&header(&blobs));
        data.extend(&header);
        data.extend((header.len() as u32).to_le_bytes());
        self.stored_bytes += data.len() as u64;
        let may_use_reserve = self.may_use_reserve;
        let uploaded = self.uploads.push(move || {
            let id = id_of(&data);
            if !may_use_reserve {
                repository.store.require_room((data.len() * UPLOADS_AT_ONCE) as u64)?;
            }
            repository.store.write(&path(PACKS, id), data.into())?;
            Ok(Pack { id, blobs })
        });
        self.unindexed.extend(uploaded.transpose()?);
        let blobs: usize = self.unindexed.iter().map(|pack| pack.blobs.len()).sum();
        if blobs >= INDEX_BLOBS_MAX || uptime() >= self.indexed_at + INDEX_EVERY {
            self.save_index()
        } else {
            Ok(())
        }
    }

    fn save_index(&mut self) -> Result<()> {
        if !self.unindexed.is_empty() {
            self.repository.save(INDEXES, &IndexFile { packs: std::mem::take(&mut self.unindexed) })?;
        }
        self.indexed_at = uptime();
        Ok(())
    }

    /// Afterwards, all blobs are durable and indexed.
    pub fn flush(&mut self) -> Result<()> {
        (0..self.open.len()).try_for_each(|slot| self.upload(slot))?;
        while let Some(uploaded) = self.uploads.pop() {
            self.unindexed.push(uploaded?);
        }
        self.save_index()
    }
}

/// Lists the blobs of a pack, so that a lost index can be rebuilt.
fn header(blobs: &[Blob]) -> Vec<u8> {
    const COMPRESSED_DATA: u8 = 2;
    const COMPRESSED_TREE: u8 = 3;
    let mut header = Vec::new();
    for blob in blobs {
        header.push(if blob.kind == BlobType::Tree { COMPRESSED_TREE } else { COMPRESSED_DATA });
        header.extend(blob.length.to_le_bytes());
        header.extend(blob.uncompressed_length.to_le_bytes());
        header.extend(hex::decode(blob.id.to_hex().as_str()).expect("hexadecimal digits"));
    }
    header
}
