//! Keeps the segments in a host's cache equal to the repository's index files. A job reads only the files that are new to its host.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rustic_core::Id;

use super::IndexFile;
use super::segment::{Builder, EXTENSION, Segment};
use crate::Result;
use crate::repository::{Content, Repository};
use crate::store::INDEXES;

/// A segment is sorted in memory.
pub const SEGMENT_BLOBS_MAX: usize = 1 << 20;

pub struct Synced {
    pub segments: Vec<Segment>,
    /// The index files that the repository had, and those of them that are damaged.
    pub files: HashSet<Id>,
    pub damaged: HashSet<Id>,
}

struct Cache {
    folder: PathBuf,
    _lock: File,
}

impl Cache {
    /// None: the job works in memory.
    fn lock(repository: &Repository) -> Option<Self> {
        let top = repository.cache.as_ref()?;
        let folder = top.join(INDEXES);
        fs::create_dir_all(&folder).ok()?;
        let lock = File::open(top).ok()?;
        lock.lock().ok()?;
        Some(Cache { folder, _lock: lock })
    }

    /// Deletes all other files, such as what a killed job has half written.
    fn segments(&self) -> Vec<Segment> {
        let files = self.folder.read_dir().into_iter().flatten().flatten().map(|file| file.path());
        let (segments, others): (Vec<PathBuf>, Vec<PathBuf>) =
            files.partition(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
        others.into_iter().for_each(|path| drop(fs::remove_file(path)));
        segments.into_iter().filter_map(Segment::open).collect()
    }
}

/// `damaged`: index files to leave out, although the cache may have them.
pub fn sync(repository: &Repository, damaged: &HashSet<Id>) -> Result<Synced> {
    let cache = Cache::lock(repository);
    let mut segments = cache.as_ref().map(Cache::segments).unwrap_or_default();
    loop {
        let files: HashSet<Id> = repository.store.ids(INDEXES)?.into_iter().collect();
        let damaged = damaged & &files;
        let mut synced = Synced { segments, files, damaged };
        if synced.update(repository, cache.as_ref().map(|cache| cache.folder.as_path()))? {
            return Ok(synced);
        }
        segments = synced.segments;
    }
}

impl Synced {
    /// False: a prune has replaced files meanwhile, so the list is out of date.
    fn update(&mut self, repository: &Repository, folder: Option<&Path>) -> Result<bool> {
        let mut wanted = &self.files - &self.damaged;
        // If a merge was interrupted, its result counts, and its inputs don't.
        self.segments.sort_by_key(|segment| Reverse(segment.sources.len()));
        for source in self.segments.iter_mut().flat_map(|segment| &mut segment.sources) {
            source.is_live = wanted.remove(&source.id);
        }
        let is_dead = |segment: &mut Segment| segment.sources.iter().all(|source| !source.is_live);
        self.segments.extract_if(.., is_dead).for_each(|segment| segment.delete());

        let mut builder = Builder::default();
        let mut gone = HashSet::new();
        for file in repository.load_all::<IndexFile>(INDEXES, wanted.into_iter().collect()) {
            match file? {
                (id, Content::Intact(file)) => builder.add(id, file.packs),
                (id, Content::Damaged | Content::Denied(_)) => drop(self.damaged.insert(id)),
                (id, Content::Missing) => drop(gone.insert(id)),
            }
            if builder.blobs() >= SEGMENT_BLOBS_MAX {
                self.segments.push(std::mem::take(&mut builder).finish(folder));
            }
        }
        self.merge(builder, folder)?;
        // What can't be found and stays listed is damaged, such as a broken link.
        let is_current =
            gone.is_empty() || gone.is_subset(&repository.store.ids(INDEXES)?.into_iter().collect());
        self.damaged.extend(gone);
        Ok(is_current)
    }

    /// Takes in the segments that are mostly dead, or not much larger than what is new. So they stay few, and a blob is seldom
    /// sorted again.
    fn merge(&mut self, mut builder: Builder, folder: Option<&Path>) -> Result<()> {
        self.segments.sort_by_key(Segment::live_blobs);
        let mut merged = Vec::new();
        for segment in std::mem::take(&mut self.segments) {
            let live = segment.live_blobs();
            let is_small = !builder.is_empty() && live <= 2 * builder.blobs();
            if builder.blobs() + live > SEGMENT_BLOBS_MAX || !(is_small || live < segment.blob_count() / 2) {
                self.segments.push(segment);
                continue;
            }
            for (source, packs) in segment.sources.iter().zip(segment.contents(|_| true)?) {
                if source.is_live {
                    builder.add(source.id, packs);
                }
            }
            merged.push(segment);
        }
        if !builder.is_empty() {
            self.segments.push(builder.finish(folder));
        }
        merged.iter().for_each(Segment::delete);
        Ok(())
    }
}
