//! Some index files, sorted so that a blob is found with three small reads. The format is private to a host's cache.
//!
//! ```text
//! counts | index files | packs | where each bucket of blobs begins | blobs, by ID
//! ```
//! Each record ends with a checksum of its position and content. What must never happen here: a damaged record is believed.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::{Buf as _, BufMut as _};
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use super::{Blob, Pack};
use crate::cipher::bytes_of;
use crate::{Error, Result};

/// Part of each checksum, so a segment of another format counts as damaged.
const FORMAT: u32 = 0x7076_6301;
pub const EXTENSION: &str = "segment";
const CHECKSUM_BYTES: usize = 4;
const COUNTS: Table = Table { start: 0, width: 12, rows: 1 };
const BLOBS_PER_BUCKET: usize = 8;
const ROWS_AT_ONCE: usize = 16_384;

#[derive(Clone, Copy)]
struct Table {
    start: usize,
    /// Without the checksum.
    width: usize,
    rows: usize,
}

impl Table {
    fn offset(self, row: usize) -> usize {
        self.start + row * (self.width + CHECKSUM_BYTES)
    }

    fn next(self, width: usize, rows: usize) -> Table {
        Table { start: self.offset(self.rows), width, rows }
    }
}

#[derive(Clone, Copy)]
struct Layout {
    files: Table,
    packs: Table,
    /// It has one more row than there are buckets.
    buckets: Table,
    blobs: Table,
}

impl Layout {
    fn new(files: usize, packs: usize, blobs: usize) -> Self {
        let files = COUNTS.next(36, files);
        let packs = files.next(44, packs);
        let buckets = packs.next(4, blobs / BLOBS_PER_BUCKET + 2);
        Layout { files, packs, buckets, blobs: buckets.next(49, blobs) }
    }

    /// IDs are hashes, so their first bytes spread them evenly.
    fn bucket_of(&self, id: Id) -> usize {
        ((u64::from(id.as_u32().swap_bytes()) * (self.buckets.rows as u64 - 1)) >> 32) as usize
    }
}

fn checksum(offset: usize, content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = crc32fast::Hasher::new_with_initial(FORMAT ^ offset as u32);
    hasher.update(content);
    hasher.finalize().to_le_bytes()
}

fn get_id(row: &mut &[u8]) -> Id {
    let mut id = [0; 32];
    row.copy_to_slice(&mut id);
    Id::new(id)
}

/// An index file that a segment has.
#[derive(Clone, Copy)]
pub struct Source {
    pub id: Id,
    pub blobs: u32,
    /// The repository still has it, and no other segment stands for it.
    pub is_live: bool,
}

#[derive(Clone, Copy)]
pub struct PackRow {
    pub id: Id,
    /// Its position in [`Segment::sources`].
    pub source: u32,
    /// Where its last blob ends.
    pub end: u64,
}

struct BlobRow {
    blob: Blob,
    pack: u32,
}

/// One copy of a blob.
pub struct Location {
    pub blob: Blob,
    pub pack: PackRow,
    /// No other copy of any blob has this number. See [`Segment::first_number`].
    pub number: usize,
}

#[derive(Default)]
pub struct Builder {
    sources: Vec<Source>,
    packs: Vec<PackRow>,
    blobs: Vec<BlobRow>,
}

impl Builder {
    pub fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    pub fn blobs(&self) -> usize {
        self.blobs.len()
    }

    pub fn add(&mut self, file: Id, packs: Vec<Pack>) {
        let before = self.blobs.len();
        for pack in packs {
            let position = self.packs.len() as u32;
            self.packs.push(PackRow { id: pack.id, source: self.sources.len() as u32, end: pack.end() });
            self.blobs.extend(pack.blobs.into_iter().map(|blob| BlobRow { blob, pack: position }));
        }
        self.sources.push(Source { id: file, blobs: (self.blobs.len() - before) as u32, is_live: true });
    }

    /// Stays in memory if it can't be written to the folder.
    pub fn finish(mut self, folder: Option<&Path>) -> Segment {
        self.blobs.sort_unstable_by_key(|row| (row.blob.id, row.pack));
        let layout = Layout::new(self.sources.len(), self.packs.len(), self.blobs.len());
        let content = self.encode(&layout);
        let storage =
            folder.and_then(|folder| write(folder, &content).ok()).unwrap_or(Storage::Memory(content));
        Segment { storage, layout, sources: self.sources, first_number: 0 }
    }

    fn encode(&self, layout: &Layout) -> Vec<u8> {
        let mut content = Vec::with_capacity(layout.blobs.offset(layout.blobs.rows));
        let mut record = |fill: &dyn Fn(&mut Vec<u8>)| {
            let offset = content.len();
            fill(&mut content);
            content.extend(checksum(offset, &content[offset..]));
        };
        let counts = [self.sources.len(), self.packs.len(), self.blobs.len()];
        record(&|row| counts.iter().for_each(|count| row.put_u32(*count as u32)));
        for source in &self.sources {
            record(&|row| {
                row.put_slice(&bytes_of(source.id));
                row.put_u32(source.blobs);
            });
        }
        for pack in &self.packs {
            record(&|row| {
                row.put_slice(&bytes_of(pack.id));
                row.put_u32(pack.source);
                row.put_u64(pack.end);
            });
        }
        for bucket in 0..layout.buckets.rows {
            let start = self.blobs.partition_point(|row| layout.bucket_of(row.blob.id) < bucket);
            record(&|row| row.put_u32(start as u32));
        }
        for BlobRow { blob, pack } in &self.blobs {
            record(&|row| {
                row.put_slice(&bytes_of(blob.id));
                row.put_u8((blob.kind == BlobType::Tree).into());
                [blob.offset, blob.length, blob.uncompressed_length, *pack]
                    .into_iter()
                    .for_each(|number| row.put_u32(number));
            });
        }
        content
    }
}

fn write(folder: &Path, content: &[u8]) -> io::Result<Storage> {
    let path = folder.join(Id::random().to_hex().as_str()).with_extension(EXTENSION);
    let unfinished = path.with_extension("unfinished");
    let write = || {
        let mut file = File::create(&unfinished)?;
        file.write_all(content)?;
        file.sync_data()?;
        fs::rename(&unfinished, &path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
    Ok(Storage::File { file: File::open(&path)?, path })
}

enum Storage {
    /// It can still be read when another job has deleted it.
    File {
        file: File,
        path: PathBuf,
    },
    Memory(Vec<u8>),
}

pub struct Segment {
    storage: Storage,
    layout: Layout,
    pub sources: Vec<Source>,
    /// The [`Location::number`] of its first blob.
    pub first_number: usize,
}

impl Segment {
    /// None: it is damaged, and deleted. No source is live yet.
    pub fn open(path: PathBuf) -> Option<Self> {
        let storage = Storage::File { file: File::open(&path).ok()?, path };
        let mut segment =
            Segment { storage, layout: Layout::new(0, 0, 0), sources: Vec::new(), first_number: 0 };
        let counts = |mut row: &[u8]| {
            Layout::new(row.get_u32() as usize, row.get_u32() as usize, row.get_u32() as usize)
        };
        segment.layout = segment.read(COUNTS, 0..1, counts).ok()?.pop()?;
        let source = |mut row: &[u8]| Source { id: get_id(&mut row), blobs: row.get_u32(), is_live: false };
        segment.sources = segment.read(segment.layout.files, 0..segment.layout.files.rows, source).ok()?;
        Some(segment)
    }

    /// Other jobs rebuild it if they need it.
    pub fn delete(&self) {
        if let Storage::File { path, .. } = &self.storage {
            drop(fs::remove_file(path));
        }
    }

    pub fn blob_count(&self) -> usize {
        self.layout.blobs.rows
    }

    pub fn pack_count(&self) -> usize {
        self.layout.packs.rows
    }

    pub fn live_blobs(&self) -> usize {
        self.sources.iter().filter(|source| source.is_live).map(|source| source.blobs as usize).sum()
    }

    fn read<T>(&self, table: Table, rows: Range<usize>, decode: impl Fn(&[u8]) -> T) -> Result<Vec<T>> {
        let damaged = |cause: String| {
            self.delete();
            Error::Cache(cause)
        };
        let start = table.offset(rows.start);
        let mut content = vec![0; table.offset(rows.end) - start];
        match &self.storage {
            Storage::File { file, .. } => {
                file.read_exact_at(&mut content, start as u64).map_err(|error| damaged(error.to_string()))?;
            }
            Storage::Memory(all) => {
                let length = content.len();
                content.copy_from_slice(&all[start..][..length]);
            }
        }
        let check = |(row, record): (usize, &[u8])| {
            let (fields, sum) = record.split_at(table.width);
            let is_intact = checksum(table.offset(row), fields) == sum;
            is_intact.then(|| decode(fields)).ok_or_else(|| damaged("a checksum is wrong".to_owned()))
        };
        rows.zip(content.chunks(table.width + CHECKSUM_BYTES)).map(check).collect()
    }

    fn pack_rows(&self, rows: Range<usize>) -> Result<Vec<PackRow>> {
        let decode =
            |mut row: &[u8]| PackRow { id: get_id(&mut row), source: row.get_u32(), end: row.get_u64() };
        self.read(self.layout.packs, rows, decode)
    }

    fn blob_rows(&self, rows: Range<usize>) -> Result<Vec<BlobRow>> {
        self.read(self.layout.blobs, rows, |mut row| {
            let blob = Blob {
                id: get_id(&mut row),
                kind: if row.get_u8() == 0 { BlobType::Data } else { BlobType::Tree },
                offset: row.get_u32(),
                length: row.get_u32(),
                uncompressed_length: row.get_u32(),
            };
            BlobRow { blob, pack: row.get_u32() }
        })
    }

    fn is_live(&self, pack: &PackRow) -> bool {
        self.sources[pack.source as usize].is_live
    }

    /// The copies that live sources list.
    pub fn locate(&self, kind: BlobType, id: Id) -> Result<Vec<Location>> {
        let bucket = self.layout.bucket_of(id);
        let bounds = self.read(self.layout.buckets, bucket..bucket + 2, |mut row| row.get_u32() as usize)?;
        let mut found = Vec::new();
        for (row, BlobRow { blob, pack }) in (bounds[0]..).zip(self.blob_rows(bounds[0]..bounds[1])?) {
            if blob.id == id && blob.kind == kind {
                let pack = self.pack_rows(pack as usize..pack as usize + 1)?[0];
                found.extend(self.is_live(&pack).then_some(Location {
                    blob,
                    pack,
                    number: self.first_number + row,
                }));
            }
        }
        Ok(found)
    }

    /// The packs of its live sources.
    pub fn packs(&self) -> Result<Vec<PackRow>> {
        Ok(self.pack_rows(0..self.pack_count())?.into_iter().filter(|pack| self.is_live(pack)).collect())
    }

    /// For each source, the wanted packs with their blobs. Sources that are not live have none.
    pub fn contents(&self, mut is_wanted: impl FnMut(Id) -> bool) -> Result<Vec<Vec<Pack>>> {
        let rows = self.pack_rows(0..self.pack_count())?;
        let empty = |row: &PackRow| {
            (self.is_live(row) && is_wanted(row.id)).then(|| Pack { id: row.id, blobs: Vec::new() })
        };
        let mut packs: Vec<Option<Pack>> = rows.iter().map(empty).collect();
        let blobs = if packs.iter().any(Option::is_some) { self.blob_count() } else { 0 };
        for start in (0..blobs).step_by(ROWS_AT_ONCE) {
            for BlobRow { blob, pack } in self.blob_rows(start..blobs.min(start + ROWS_AT_ONCE))? {
                if let Some(pack) = &mut packs[pack as usize] {
                    pack.blobs.push(blob);
                }
            }
        }
        let mut by_source: Vec<Vec<Pack>> = self.sources.iter().map(|_| Vec::new()).collect();
        for (row, mut pack) in rows.iter().zip(packs).filter_map(|(row, pack)| Some((row, pack?))) {
            pack.blobs.sort_unstable_by_key(|blob| blob.offset);
            by_source[row.source as usize].push(pack);
        }
        Ok(by_source)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn random_packs(random: &mut StdRng, count: usize) -> Vec<Pack> {
        let mut pack = |_| {
            let blobs = (0..random.random_range(0..30)).map(|offset| {
                // Some IDs lie at the ends of the first and the last bucket.
                let mut id: [u8; 32] = random.random();
                if random.random_ratio(1, 10) {
                    id[..8].fill(if random.random() { 0 } else { 255 });
                }
                let kind = if random.random() { BlobType::Tree } else { BlobType::Data };
                Blob { id: Id::new(id), kind, offset, length: 1, uncompressed_length: random.random() }
            });
            Pack { blobs: blobs.collect(), id: Id::new(random.random()) }
        };
        (0..count).map(&mut pack).collect()
    }

    fn stored(folder: &Path, packs: &[Pack]) -> PathBuf {
        let mut builder = Builder::default();
        builder.add(Id::default(), packs.to_vec());
        builder.finish(Some(folder));
        folder.read_dir().unwrap().next().unwrap().unwrap().path()
    }

    fn opened(path: PathBuf) -> Option<Segment> {
        let mut segment = Segment::open(path)?;
        segment.sources[0].is_live = true;
        Some(segment)
    }

    /// Returns the first error. Every answer must be right.
    fn look_up_all(segment: &Segment, packs: &[Pack]) -> Result<()> {
        for pack in packs {
            for blob in &pack.blobs {
                let found = segment.locate(blob.kind, blob.id)?;
                assert_eq!(
                    Vec::from_iter(found.iter().map(|copy| (copy.pack.id, copy.blob))),
                    [(pack.id, *blob)]
                );
                let other = if blob.kind == BlobType::Tree { BlobType::Data } else { BlobType::Tree };
                assert!(segment.locate(other, blob.id)?.is_empty());
            }
        }
        assert_eq!(segment.contents(|_| true)?, [packs]);
        Ok(())
    }

    #[test]
    fn every_blob_is_found_where_its_index_file_has_it() {
        for seed in 0..40 {
            let folder = tempfile::tempdir().unwrap();
            let packs = random_packs(&mut StdRng::seed_from_u64(seed), seed as usize);
            look_up_all(&opened(stored(folder.path(), &packs)).unwrap(), &packs).unwrap();
        }
    }

    #[test]
    fn a_damaged_segment_gives_no_wrong_answer_and_is_deleted() {
        let mut noticed = 0;
        for seed in 0..120 {
            let folder = tempfile::tempdir().unwrap();
            let mut random = StdRng::seed_from_u64(seed);
            let packs = random_packs(&mut random, 4);
            let path = stored(folder.path(), &packs);
            let mut content = fs::read(&path).unwrap();
            let position = random.random_range(0..content.len());
            match seed % 3 {
                0 => content[position] ^= 1 << random.random_range(0..8),
                1 => content[position..].fill(0),
                _ => content.truncate(position),
            }
            fs::write(&path, content).unwrap();
            if opened(path.clone()).is_none_or(|segment| look_up_all(&segment, &packs).is_err()) {
                assert!(!path.exists(), "seed {seed}");
                noticed += 1;
            }
        }
        assert!(noticed > 110, "{noticed}");
    }
}
