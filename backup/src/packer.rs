//! Collects blobs into packs, and uploads these while the next one is filled. Index files follow their packs.

use std::time::Duration;

use bytes::Buf as _;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::cipher::{bytes_of, id_of};
use crate::index::{Blob, INDEX_BLOBS_MAX, IndexFile, Pack};
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use crate::store::{INDEXES, Listed, PACKS, path, uptime};
use crate::window::{self, Window};
use crate::{Error, Result};

const PACK_BYTES: usize = 32 << 20;
const UPLOADS_AT_ONCE: usize = 2;
/// What is indexed need not be uploaded again after an interruption.
const INDEX_EVERY: Duration = Duration::from_secs(60);
/// The bits of a blob's type in a pack's header.
const TREE: u8 = 1;
const COMPRESSED: u8 = 2;
/// A pack ends with the length of its header.
const LENGTH_BYTES: u32 = 4;
const HEADER_BYTES_MAX: u32 = 16 << 20;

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

struct Uploaded {
    pack: Pack,
    size: u64,
}

pub struct Packer {
    repository: Repository,
    /// Data and trees never share a pack.
    open: [OpenPack; 2],
    uploads: Window<Result<Uploaded>>,
    unindexed: Vec<Pack>,
    indexed_at: Duration,
    /// The files that [`Packer::confirm`] has not seen yet.
    new_packs: Vec<Listed>,
    new_indexes: Vec<Id>,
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
            new_packs: Vec::new(),
            new_indexes: Vec::new(),
            may_use_reserve: false,
            stored_bytes: 0,
        }
    }

    /// It may use the room that backups leave free.
    pub fn for_maintenance(repository: &Repository) -> Self {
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
        let size = data.len() as u64;
        self.stored_bytes += size;
        let may_use_reserve = self.may_use_reserve;
        let uploaded = self.uploads.push(move || {
            let id = id_of(&data);
            if !may_use_reserve {
                repository.store.require_room((data.len() * UPLOADS_AT_ONCE) as u64)?;
            }
            repository.store.write(&path(PACKS, id), data.into())?;
            Ok(Uploaded { pack: Pack { id, blobs }, size })
        });
        uploaded.transpose()?.into_iter().for_each(|uploaded| self.note(uploaded));
        let blobs: usize = self.unindexed.iter().map(|pack| pack.blobs.len()).sum();
        if blobs >= INDEX_BLOBS_MAX || uptime() >= self.indexed_at + INDEX_EVERY {
            self.save_index()
        } else {
            Ok(())
        }
    }

    fn note(&mut self, Uploaded { pack, size }: Uploaded) {
        self.new_packs.push(Listed { id: pack.id, size });
        self.unindexed.push(pack);
    }

    fn save_index(&mut self) -> Result<()> {
        if !self.unindexed.is_empty() {
            let file = IndexFile { packs: std::mem::take(&mut self.unindexed) };
            self.new_indexes.push(self.repository.save(INDEXES, &file)?);
        }
        self.indexed_at = uptime();
        Ok(())
    }

    /// Afterwards, all blobs are durable and indexed.
    pub fn flush(&mut self) -> Result<()> {
        (0..self.open.len()).try_for_each(|slot| self.upload(slot))?;
        while let Some(uploaded) = self.uploads.pop() {
            self.note(uploaded?);
        }
        self.save_index()
    }

    /// Fails unless the storage still has the files that were written.
    pub fn confirm(&mut self) -> Result<()> {
        let packs = self.new_packs.drain(..).map(|pack| (path(PACKS, pack.id), Some(pack.size)));
        let indexes = self.new_indexes.drain(..).map(|id| (path(INDEXES, id), None));
        let store = self.repository.store.clone();
        let check = move |(file, written): (String, Option<u64>)| match store.size(&file)? {
            Some(size) if written.is_none_or(|written| written == size) => Ok(()),
            _ => Err(Error::Vanished(format!("{}/{file}", store.location))),
        };
        window::map(packs.chain(indexes), REQUESTS_AT_ONCE, check).collect()
    }
}

/// Lists the blobs of a pack, so that a lost index can be rebuilt.
fn header(blobs: &[Blob]) -> Vec<u8> {
    let mut header = Vec::new();
    for blob in blobs {
        header.push(if blob.kind == BlobType::Tree { COMPRESSED | TREE } else { COMPRESSED });
        header.extend(blob.length.to_le_bytes());
        header.extend(blob.uncompressed_length.to_le_bytes());
        header.extend(bytes_of(blob.id));
    }
    header
}

/// What the header of a stored pack says. None: it is damaged.
pub fn read_header(repository: &Repository, pack: &Listed) -> Result<Option<Pack>> {
    let read_before = |end: u64, length: u32| {
        let Some(offset) = end.checked_sub(length.into()) else { return Ok(None) };
        match repository.store.read_range(&path(PACKS, pack.id), offset, length) {
            Err(Error::Unreadable { .. }) => Ok(None),
            read => read,
        }
    };
    let length = read_before(pack.size, LENGTH_BYTES)?.and_then(|mut length| length.try_get_u32_le().ok());
    let Some(length) = length.filter(|length| *length <= HEADER_BYTES_MAX) else { return Ok(None) };
    let sealed = read_before(pack.size - u64::from(LENGTH_BYTES), length)?;
    let header = sealed.and_then(|sealed| repository.cipher.open(&sealed));
    Ok(header.and_then(|header| parse_header(&header)).map(|blobs| Pack { id: pack.id, blobs }))
}

fn parse_header(mut header: &[u8]) -> Option<Vec<Blob>> {
    let mut blobs = Vec::new();
    let mut offset = 0;
    while let Ok(bits) = header.try_get_u8() {
        let kind = if bits & TREE == 0 { BlobType::Data } else { BlobType::Tree };
        let length = header.try_get_u32_le().ok()?;
        let uncompressed_length = if bits & COMPRESSED == 0 { 0 } else { header.try_get_u32_le().ok()? };
        let mut id = [0; 32];
        header.try_copy_to_slice(&mut id).ok()?;
        blobs.push(Blob { id: Id::new(id), kind, offset, length, uncompressed_length });
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_header_gives_its_blobs_back_and_a_cut_one_gives_none() {
        let mut random = StdRng::seed_from_u64(1);
        for count in 1..200 {
            let mut offset = 0;
            let blob = |_| {
                let length = random.random_range(1..1 << 20);
                offset += length;
                let kind = if random.random() { BlobType::Tree } else { BlobType::Data };
                let id = Id::new(random.random());
                Blob { id, kind, offset: offset - length, length, uncompressed_length: random.random() }
            };
            let blobs: Vec<Blob> = (0..count).map(blob).collect();
            let written = header(&blobs);
            assert_eq!(parse_header(&written), Some(blobs));
            assert_eq!(parse_header(&written[..written.len() - random.random_range(1..41)]), None);
        }
    }
}
