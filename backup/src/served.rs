//! Reads the disks of a backup at any position, for a guest that runs from them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::cipher::id_of;
use crate::index::LiveIndex;
use crate::repository::Repository;
use crate::tree::{CHUNK_BYTES, PART_BYTES, Parts, Tree, unfit};
use crate::{Result, catalog};

const CHUNKS_CACHED: usize = 64;
const PARTS_CACHED: usize = 256;

/// The values that were used last.
struct Cache<T>(Mutex<VecDeque<(Id, Arc<T>)>>, usize);

impl<T> Cache<T> {
    fn get(&self, id: Id, load: impl FnOnce() -> Result<T>) -> Result<Arc<T>> {
        let found = self.0.lock().iter().find(|(key, _)| *key == id).map(|(_, value)| value.clone());
        let value = found.map_or_else(|| load().map(Arc::new), Ok)?;
        let mut entries = self.0.lock();
        entries.retain(|(key, _)| *key != id);
        entries.push_front((id, value.clone()));
        entries.truncate(self.1);
        Ok(value)
    }
}

pub struct ServedBackup {
    index: LiveIndex,
    disks: Vec<Parts>,
    zeroes: Id,
    parts: Cache<Vec<Id>>,
    chunks: Cache<Vec<u8>>,
}

impl ServedBackup {
    pub(crate) fn open(repository: &Repository, backup: &str) -> Result<Self> {
        let entry = catalog::one_or_removed(repository, backup)?;
        let index = LiveIndex::load(repository)?;
        let root = index.with(|index| Tree::read(index, entry.snapshot.tree))?;
        let disks = entry.backup.disks.iter().enumerate();
        let disks = disks.map(|(number, disk)| {
            index.with(|index| Parts::read(index, root.disk(number)?, disk.size_bytes))
        });
        Ok(ServedBackup {
            disks: disks.collect::<Result<_>>()?,
            index,
            zeroes: id_of(&vec![0; CHUNK_BYTES as usize]),
            parts: Cache(Mutex::default(), PARTS_CACHED),
            chunks: Cache(Mutex::default(), CHUNKS_CACHED),
        })
    }

    pub fn sizes(&self) -> Vec<u64> {
        self.disks.iter().map(|disk| disk.size).collect()
    }

    /// The chunks from the one with this offset to the end of its part.
    fn ids(&self, disk: usize, offset: u64) -> Result<impl Iterator<Item = Id> + use<>> {
        let (parts, number) = (&self.disks[disk], offset / PART_BYTES);
        let load = || self.index.with(|index| parts.chunks(index, number));
        let ids = self.parts.get(parts.trees[number as usize], load)?;
        Ok(((offset % PART_BYTES / CHUNK_BYTES) as usize..ids.len()).map(move |position| ids[position]))
    }

    /// The range must lie within the disk.
    pub fn read(&self, disk: usize, mut range: Range<u64>) -> Result<Vec<u8>> {
        let mut data = Vec::with_capacity((range.end - range.start) as usize);
        while !range.is_empty() {
            let within = (range.start % CHUNK_BYTES) as usize;
            let length = (CHUNK_BYTES as usize - within).min((range.end - range.start) as usize);
            match self.ids(disk, range.start)?.next().ok_or_else(unfit)? {
                id if id == self.zeroes => data.resize(data.len() + length, 0),
                id => {
                    let load = || self.index.with(|index| index.read(BlobType::Data, id));
                    data.extend_from_slice(
                        self.chunks.get(id, load)?.get(within..within + length).ok_or_else(unfit)?,
                    );
                }
            }
            range.start += length as u64;
        }
        Ok(data)
    }

    /// The length of the extent with which the range begins, and whether it is a hole.
    pub fn extent(&self, disk: usize, range: Range<u64>) -> Result<(u64, bool)> {
        let mut holes = self.ids(disk, range.start)?.map(|id| id == self.zeroes);
        let is_hole = holes.next().ok_or_else(unfit)?;
        let chunks = 1 + holes.take_while(|next| *next == is_hole).count() as u64;
        Ok((((range.start / CHUNK_BYTES + chunks) * CHUNK_BYTES).min(range.end) - range.start, is_hole))
    }
}
