//! Where each blob is. In memory, that takes 52 bytes for each MiB of distinct data.

use std::collections::{BTreeSet, HashMap, HashSet};

use rustic_core::Id;
use rustic_core::repofile::BlobType;
use serde::{Deserialize, Serialize};

use crate::cipher::Cipher;
use crate::repository::Repository;
use crate::store::{INDEXES, PACKS, path};
use crate::{Error, Result};

#[derive(Serialize, Deserialize)]
pub struct IndexFile {
    pub packs: Vec<Pack>,
}

#[derive(Serialize, Deserialize)]
pub struct Pack {
    pub id: Id,
    pub blobs: Vec<Blob>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Blob {
    pub id: Id,
    #[serde(rename = "type")]
    pub kind: BlobType,
    pub offset: u32,
    pub length: u32,
    /// 0: it is not compressed.
    #[serde(default)]
    pub uncompressed_length: u32,
}

impl Blob {
    /// Its verified content. None: it is damaged in this pack.
    pub fn open(&self, cipher: &Cipher, pack: &[u8]) -> Option<Vec<u8>> {
        let sealed = pack.get(self.offset as usize..)?.get(..self.length as usize)?;
        cipher.open_blob(self.id, sealed, self.uncompressed_length)
    }
}

#[derive(Default)]
pub struct Index {
    /// Sorted by ID, each with its position in `packs`.
    blobs: Vec<(Blob, u32)>,
    /// Each with whether it can be relied on.
    packs: Vec<(Id, bool)>,
    /// The packs that exist, with their sizes.
    pub stored: HashMap<Id, u64>,
    /// Index files that can't be read, and packs that are missing or too short.
    pub damaged_files: Vec<String>,
}

impl Index {
    pub fn load(repository: &Repository) -> Result<Self> {
        Self::load_without(repository, &BTreeSet::new())
    }

    /// The index as it will be when these packs and index files are deleted.
    pub fn load_without(repository: &Repository, deleted: &BTreeSet<String>) -> Result<Self> {
        let stays = |pack: &Pack| !deleted.contains(&path(PACKS, pack.id));
        let files = repository.load_all::<IndexFile>(INDEXES)?;
        // Packs are written before their index, so they are listed after it.
        let mut index =
            Index { stored: repository.store.list(PACKS)?.into_iter().collect(), ..Index::default() };
        for file in files {
            let (id, file) = file?;
            match file {
                _ if deleted.contains(&path(INDEXES, id)) => {}
                Some(file) => {
                    file.packs.into_iter().filter(stays).for_each(|pack| index.add(repository, pack))
                }
                None => index.damaged_files.push(path(INDEXES, id)),
            }
        }
        index.blobs.sort_unstable_by_key(|(blob, _)| blob.id);
        Ok(index)
    }

    fn add(&mut self, repository: &Repository, pack: Pack) {
        let end = pack.blobs.iter().map(|blob| u64::from(blob.offset) + u64::from(blob.length)).max();
        let (path, is_whole) = (path(PACKS, pack.id), self.stored.get(&pack.id).copied() > end);
        let position = self.packs.len() as u32;
        self.packs.push((pack.id, is_whole && !repository.damaged_files.contains(&path)));
        self.blobs.extend(pack.blobs.into_iter().map(|blob| (blob, position)));
        self.damaged_files.extend((!is_whole).then_some(path));
    }

    /// Relies on all packs but these.
    pub fn distrust(&mut self, damaged_files: &BTreeSet<String>) {
        self.packs
            .iter_mut()
            .for_each(|(id, is_sound)| *is_sound = !damaged_files.contains(&path(PACKS, *id)));
    }

    fn copies(&self, kind: BlobType, id: Id) -> impl Iterator<Item = (&Blob, (Id, bool))> {
        let from = &self.blobs[self.blobs.partition_point(|(blob, _)| blob.id < id)..];
        let copies =
            from.iter().take_while(move |(blob, _)| blob.id == id).filter(move |(blob, _)| blob.kind == kind);
        copies.map(|(blob, pack)| (blob, self.packs[*pack as usize]))
    }

    /// Whether the blob is in a pack that is not known to be damaged.
    pub fn has(&self, kind: BlobType, id: Id) -> bool {
        self.copies(kind, id).any(|(_, (_, is_sound))| is_sound)
    }

    pub fn packs_with(&self, blob: &Blob) -> impl Iterator<Item = Id> {
        self.copies(blob.kind, blob.id).map(|(_, (pack, _))| pack)
    }

    pub fn indexed_packs(&self) -> HashSet<Id> {
        self.packs.iter().map(|(id, _)| *id).collect()
    }

    pub fn blobs_by_pack(&self, is_wanted: impl Fn(Id) -> bool) -> HashMap<Id, Vec<Blob>> {
        // After an interrupted prune, two index files list the same pack.
        let mut seen = HashSet::new();
        let wanted: Vec<Option<Id>> =
            self.packs.iter().map(|(id, _)| (is_wanted(*id) && seen.insert(*id)).then_some(*id)).collect();
        let mut by_pack: HashMap<Id, Vec<Blob>> = HashMap::new();
        for (blob, position) in &self.blobs {
            if let Some(pack) = wanted[*position as usize] {
                by_pack.entry(pack).or_default().push(*blob);
            }
        }
        by_pack
    }

    /// The verified content of a blob.
    pub fn read(&self, repository: &Repository, kind: BlobType, id: Id) -> Result<Vec<u8>> {
        let mut cause = format!("blob {} is missing", &id.to_hex()[..8]);
        for (blob, (pack, _)) in self.copies(kind, id) {
            let (path, end) = (path(PACKS, pack), u64::from(blob.offset) + u64::from(blob.length));
            let is_there = self.stored.get(&pack).is_some_and(|size| *size >= end);
            let sealed =
                if is_there { repository.store.read_range(&path, blob.offset, blob.length)? } else { None };
            match sealed.and_then(|sealed| repository.cipher.open_blob(id, &sealed, blob.uncompressed_length))
            {
                Some(plain) => return Ok(plain),
                None => cause = format!("{path} is missing or corrupt"),
            }
        }
        Err(Error::Damaged(cause))
    }
}
