//! Where each blob is. A job's memory and time follow the blobs that it asks for, not the size of the repository.

mod cache;
mod rewrite;
mod segment;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
pub use rewrite::Writer;
use rustic_core::Id;
use rustic_core::repofile::BlobType;
use segment::Builder;
pub use segment::{Location, PackRow};
use serde::{Deserialize, Serialize};

use crate::cipher::Cipher;
use crate::error::{Damage, Denial};
use crate::packer::read_header;
use crate::repository::{Content, REQUESTS_AT_ONCE, Repository};
use crate::store::Listed;
use crate::store::{INDEXES, PACKS, path};
use crate::{Error, Result, window};
use segment::Segment;

/// restic wants small index files.
pub const INDEX_BLOBS_MAX: usize = 20_000;

#[derive(Serialize, Deserialize)]
pub struct IndexFile {
    pub packs: Vec<Pack>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pack {
    pub id: Id,
    pub blobs: Vec<Blob>,
}

impl Pack {
    /// Its header follows there.
    pub fn end(&self) -> u64 {
        self.blobs.iter().map(|blob| u64::from(blob.offset) + u64::from(blob.length)).max().unwrap_or(0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Blob {
    pub id: Id,
    #[serde(rename = "type")]
    pub kind: BlobType,
    pub offset: u32,
    pub length: u32,
    /// 0: it is not compressed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub uncompressed_length: u32,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl Blob {
    /// Its verified content. None: it is damaged in this pack.
    pub fn open(&self, cipher: &Cipher, pack: &[u8]) -> Option<Vec<u8>> {
        let sealed = pack.get(self.offset as usize..)?.get(..self.length as usize)?;
        cipher.open_blob(self.id, sealed, self.uncompressed_length)
    }

    /// The same, from a stored pack.
    pub fn read(&self, repository: &Repository, pack: Id) -> Result<Option<Vec<u8>>> {
        let sealed = repository.store.read_range(&path(PACKS, pack), self.offset.into(), self.length)?;
        Ok(sealed.and_then(|sealed| repository.cipher.open_blob(self.id, &sealed, self.uncompressed_length)))
    }
}

/// The sizes of the stored packs, as far as they were needed. 0: it is missing.
#[derive(Default)]
struct Sizes {
    known: HashMap<Id, u64>,
    is_complete: bool,
}

pub struct Index {
    pub repository: Repository,
    segments: Vec<Segment>,
    /// The chunks of one disk tend to be in the same segment.
    last_hit: AtomicUsize,
    files: HashSet<Id>,
    /// Index files that can't be read.
    pub damaged: HashSet<Id>,
    /// Those of them that [`Index::load_checked`] was denied.
    pub denials: Vec<Denial>,
    sizes: Mutex<Sizes>,
    /// Packs that count as gone.
    pub excluded: HashSet<Id>,
    /// Packs that are read only if nothing else helps, and that no new backup relies on.
    pub distrusted: HashSet<Id>,
    /// More packs are damaged than `distrusted` has, so a blob is read before anything relies on it.
    distrusts_others: bool,
    has_unindexed: bool,
    /// One without an index whose header was denied. It may have any blob.
    denied_pack: Option<Denial>,
}

impl Index {
    pub fn load(repository: &Repository) -> Result<Self> {
        Self::load_without(repository, &HashSet::new())
    }

    /// For maintenance: it reads all index files although the cache has them, and believes no earlier verification.
    pub fn load_checked(repository: &Repository) -> Result<Self> {
        let reader = repository.clone();
        let read = move |id| (id, reader.read_whole(INDEXES, id));
        let mut damaged = HashSet::new();
        let mut denials = Vec::new();
        for (id, content) in window::map(repository.store.ids(INDEXES)?, REQUESTS_AT_ONCE, read) {
            if let content @ (Content::Damaged | Content::Denied(_)) = content? {
                damaged.insert(id);
                denials.extend(content.into_denial());
            }
        }
        Ok(Index {
            denials,
            distrusted: HashSet::new(),
            distrusts_others: false,
            ..Self::load_without(repository, &damaged)?
        })
    }

    fn load_without(repository: &Repository, damaged: &HashSet<Id>) -> Result<Self> {
        let cache::Synced { mut segments, files, damaged } = cache::sync(repository, damaged)?;
        let mut numbers = 0;
        for segment in &mut segments {
            segment.first_number = numbers;
            numbers += segment.blob_count();
        }
        let known_damage = repository.damaged_files.iter().filter(|file| file.starts_with(PACKS));
        Ok(Index {
            repository: repository.clone(),
            segments,
            last_hit: AtomicUsize::new(0),
            files,
            damaged,
            denials: Vec::new(),
            sizes: Mutex::default(),
            excluded: HashSet::new(),
            distrusted: known_damage.filter_map(|file| file.rsplit('/').next()?.parse().ok()).collect(),
            has_unindexed: false,
            denied_pack: None,
            distrusts_others: repository.has_unlisted_damage(),
        })
    }

    /// Adds the packs that no intact index file lists, in memory. So a reader needs no repair, which needs write access.
    pub fn with_unindexed(mut self) -> Result<Self> {
        let mut builder = Builder::default();
        let mut added = Vec::new();
        for (id, header) in self.unindexed()? {
            if let Err(Error::Denied(denial)) = header {
                self.denied_pack = Some(denial);
                continue;
            }
            builder.add(id, Vec::from_iter(header?));
            if builder.blobs() >= cache::SEGMENT_BLOBS_MAX {
                added.push(std::mem::take(&mut builder).finish(None));
            }
        }
        added.extend((!builder.is_empty()).then(|| builder.finish(None)));
        for mut segment in added {
            segment.first_number = self.blob_count();
            self.segments.push(segment);
        }
        Ok(Index { has_unindexed: true, ..self })
    }

    /// The packs that it does not list, with what their headers say. None: the header is damaged.
    pub fn unindexed(&self) -> Result<impl Iterator<Item = (Id, Result<Option<Pack>>)> + use<>> {
        let indexed = self.packs()?;
        let stored = self.stored_packs()?.into_iter().map(|(id, size)| Listed { id, size });
        let unindexed = stored.filter(move |pack| !indexed.contains_key(&pack.id));
        let reader = self.repository.clone();
        Ok(window::map(unindexed, REQUESTS_AT_ONCE, move |pack| (pack.id, read_header(&reader, &pack))))
    }

    /// Each [`Location::number`] is below this.
    pub fn blob_count(&self) -> usize {
        self.segments.iter().map(Segment::blob_count).sum()
    }

    /// Lists the packs. They are written before their index files, so the list has all that this index needs.
    pub fn stored_packs(&self) -> Result<HashMap<Id, u64>> {
        let mut sizes = self.sizes.lock();
        self.complete(&mut sizes)?;
        Ok(sizes.known.clone())
    }

    fn complete(&self, sizes: &mut Sizes) -> Result<()> {
        if !sizes.is_complete {
            let known =
                self.repository.store.sizes(PACKS)?.into_iter().map(|pack| (pack.id, pack.size)).collect();
            *sizes = Sizes { known, is_complete: true };
        }
        Ok(())
    }

    /// Whether it exists, and is long enough.
    pub fn is_stored(&self, pack: &PackRow) -> Result<bool> {
        let store = &self.repository.store;
        let mut sizes = self.sizes.lock();
        if store.prefers_list(self.segments.iter().map(Segment::pack_count).sum(), sizes.known.len()) {
            self.complete(&mut sizes)?;
        }
        if !sizes.is_complete && !sizes.known.contains_key(&pack.id) {
            let size = match store.size(&path(PACKS, pack.id)) {
                Err(Error::Unreadable { .. } | Error::Denied(_)) => None,
                size => size?,
            };
            sizes.known.insert(pack.id, size.unwrap_or(0));
        }
        Ok(sizes.known.get(&pack.id).is_some_and(|size| *size > pack.end))
    }

    /// Offers the copies of a blob to `take`, until it returns something.
    pub fn search<T>(
        &self,
        kind: BlobType,
        id: Id,
        mut take: impl FnMut(Location) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let first = self.last_hit.load(Ordering::Relaxed);
        for position in (first..self.segments.len()).chain(0..first) {
            for copy in self.segments[position].locate(kind, id)? {
                if !self.excluded.contains(&copy.pack.id)
                    && let Some(taken) = take(copy)?
                {
                    self.last_hit.store(position, Ordering::Relaxed);
                    return Ok(Some(taken));
                }
            }
        }
        Ok(None)
    }

    /// A copy in a pack that exists, and is not known to be damaged.
    pub fn find(&self, kind: BlobType, id: Id) -> Result<Option<Location>> {
        self.search(kind, id, |copy| {
            let is_trusted = !self.distrusted.contains(&copy.pack.id)
                && self.is_stored(&copy.pack)?
                && (!self.distrusts_others || self.is_intact(&copy)?);
            Ok(is_trusted.then_some(copy))
        })
    }

    /// If no known pack has the blob: the denial of one that may have it.
    pub fn denial_of_unlisted(&self, kind: BlobType, id: Id) -> Result<Option<&Denial>> {
        let Some(denial) = &self.denied_pack else { return Ok(None) };
        let is_listed = self.search(kind, id, |_| Ok(Some(())))?.is_some();
        Ok((!is_listed).then_some(denial))
    }

    fn is_intact(&self, copy: &Location) -> Result<bool> {
        match copy.blob.read(&self.repository, copy.pack.id) {
            Err(Error::Unreadable { .. } | Error::Denied(_)) => Ok(false),
            read => Ok(read?.is_some()),
        }
    }

    /// The verified content of a blob, from any copy that is intact.
    pub fn read(&self, kind: BlobType, id: Id) -> Result<Vec<u8>> {
        let mut damage = Damage { cause: format!("blob {id} is missing"), pack: None };
        let mut denial = None;
        let plain = self.search(kind, id, |copy| {
            let problem = match copy.blob.read(&self.repository, copy.pack.id) {
                Ok(None) => "is missing or corrupt".to_owned(),
                Err(Error::Unreadable { cause, .. }) => format!("can't be read: {cause}"),
                Err(error @ Error::Denied(_)) => {
                    denial = Some(error);
                    return Ok(None);
                }
                read => return read,
            };
            let pack = path(PACKS, copy.pack.id);
            damage = Damage { cause: format!("{pack} {problem}"), pack: Some(pack) };
            Ok(None)
        })?;
        plain.ok_or(denial.unwrap_or(Error::Damaged(damage)))
    }

    pub fn packs_with(&self, blob: &Blob) -> Result<Vec<Id>> {
        let mut packs = Vec::new();
        self.search::<()>(blob.kind, blob.id, |copy| {
            packs.push(copy.pack.id);
            Ok(None)
        })?;
        Ok(packs)
    }

    /// The indexed packs.
    pub fn packs(&self) -> Result<HashMap<Id, PackRow>> {
        let mut packs = HashMap::new();
        for segment in &self.segments {
            packs.extend(segment.packs()?.into_iter().map(|pack| (pack.id, pack)));
        }
        Ok(packs)
    }

    /// These packs with their blobs, each once. Only those of one segment are in memory.
    pub fn contents(&self, mut wanted: HashSet<Id>) -> impl Iterator<Item = Result<Pack>> {
        self.segments.iter().flat_map(move |segment| match segment.contents(|pack| wanted.remove(&pack)) {
            Ok(sources) => sources.into_iter().flatten().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }
}

/// The index of a reader that holds no lock, so that neither it nor a prune waits for the other.
pub struct LiveIndex(Mutex<Arc<Index>>);

impl LiveIndex {
    pub fn load(repository: &Repository) -> Result<Self> {
        Ok(LiveIndex(Mutex::new(Arc::new(Index::load(repository)?))))
    }

    /// Repeats the read for as long as a prune may have moved what it misses. At last, it tries the packs without an index.
    pub fn with<T>(&self, read: impl Fn(&Index) -> Result<T>) -> Result<T> {
        loop {
            let tried = self.0.lock().clone();
            let damage = match read(&tried) {
                Err(damage @ Error::Damaged(_)) => damage,
                result => return result,
            };
            let mut current = self.0.lock();
            if Arc::ptr_eq(&current, &tried) {
                let repository = &tried.repository;
                let is_current = HashSet::from_iter(repository.store.ids(INDEXES)?) == tried.files;
                if is_current && tried.has_unindexed {
                    let Some(denial) = &tried.denied_pack else { return Err(damage) };
                    // This fails for as long as access is denied. Afterwards, its header can be read.
                    repository.store.read_range(&denial.file, 0, 1)?;
                }
                let index = Index::load(repository)?;
                *current = Arc::new(if is_current { index.with_unindexed()? } else { index });
            }
        }
    }
}
