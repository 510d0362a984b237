//! Changes the index files, under the exclusive lock.
//!
//! What must never happen here: an index file is deleted before its replacement was read back.

use std::collections::{HashMap, HashSet};

use rustic_core::Id;

use super::{INDEX_BLOBS_MAX, Index, IndexFile, Pack};
use crate::repository::{Content, Repository};
use crate::store::{INDEXES, PACKS};
use crate::{Error, Result};

/// Each backup adds a small index file. They are joined when there are more than this.
const SMALL_FILES_MAX: usize = 16;
const SMALL_BLOBS: usize = INDEX_BLOBS_MAX / 4;

/// Collects packs into index files of the right size.
pub struct Writer<'a> {
    repository: &'a Repository,
    packs: Vec<Pack>,
    blobs: usize,
    /// Index files that go as soon as `packs` are saved.
    replaced: Vec<Id>,
}

impl<'a> Writer<'a> {
    pub fn new(repository: &'a Repository) -> Self {
        Writer { repository, packs: Vec::new(), blobs: 0, replaced: Vec::new() }
    }

    pub fn add(&mut self, pack: Pack) -> Result<()> {
        self.blobs += pack.blobs.len();
        self.packs.push(pack);
        if self.blobs >= INDEX_BLOBS_MAX { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<()> {
        if !self.packs.is_empty() {
            let id = self.repository.save(INDEXES, &IndexFile { packs: std::mem::take(&mut self.packs) })?;
            if !matches!(self.repository.read_whole(INDEXES, id)?, Content::Intact(_)) {
                return Err(Error::ReadBack(self.repository.store.location.clone()));
            }
        }
        self.blobs = 0;
        self.repository.remove_all(INDEXES, self.replaced.drain(..))
    }
}

impl Index {
    /// Deletes these packs. Their index entries go first, so that an interruption leaves none without its pack.
    pub fn delete_packs(&self, gone: &HashSet<Id>) -> Result<()> {
        let sources =
            self.segments.iter().flat_map(|segment| &segment.sources).filter(|source| source.is_live);
        let small = sources.filter(|source| (source.blobs as usize) < SMALL_BLOBS);
        let mut affected: HashSet<Id> = small.map(|source| source.id).collect();
        if affected.len() <= SMALL_FILES_MAX {
            affected.clear();
        }
        // After an interruption, two files list the same pack. The first one keeps it.
        let mut owners = HashMap::new();
        for segment in &self.segments {
            for pack in segment.packs()? {
                let file = segment.sources[pack.source as usize].id;
                if *owners.entry(pack.id).or_insert(file) != file || gone.contains(&pack.id) {
                    affected.insert(file);
                }
            }
        }
        let mut writer = Writer::new(&self.repository);
        for loaded in self.repository.load_all::<IndexFile>(INDEXES, affected.into_iter().collect()) {
            let (id, Content::Intact(file)) = loaded? else { return Err(Error::NeedsRepair) };
            let stays = |pack: &Pack| {
                !gone.contains(&pack.id) && owners.get(&pack.id).is_none_or(|owner| *owner == id)
            };
            file.packs.into_iter().filter(stays).try_for_each(|pack| writer.add(pack))?;
            writer.replaced.push(id);
        }
        writer.flush()?;
        self.repository.remove_all(PACKS, gone.iter().copied())
    }
}
