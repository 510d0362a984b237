//! One sparse extent of a split vmdk: a directory of tables, whose entries are the sectors of grains. Numbers are little-endian.

use std::io;

use super::{damaged, field};

const SECTOR: u64 = 512;
/// The format allows others, but nobody writes them.
const GRAINS_PER_TABLE: u64 = 512;
const GRAIN_SECTORS_MAX: u64 = 1 << 16;
/// Enough for 8 TiB with the usual grains.
const TABLES_MAX: u64 = 1 << 18;
const COMPRESSED: u32 = 1 << 16;
/// Smaller entries mean a grain that was never written, or that is zero.
const FIRST_SECTOR: u32 = 2;

/// Reads exactly this many bytes at an offset of a file.
pub trait ReadAt {
    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;
}

pub struct Extent<F> {
    file: F,
    size_bytes: u64,
    grain_bytes: u64,
    directory: Vec<u32>,
}

fn read(file: &impl ReadAt, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    file.read_at(offset, length as usize).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged("it is not complete"),
        _ => error,
    })
}

fn entries(file: &impl ReadAt, sector: u64, count: u64) -> io::Result<Vec<u32>> {
    let bytes = read(file, sector.saturating_mul(SECTOR), 4 * count)?;
    Ok(bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect())
}

impl<F: ReadAt> Extent<F> {
    /// `size_bytes`: what the disk's descriptor says.
    pub fn open(file: F, size_bytes: u64) -> io::Result<Self> {
        let header = read(&file, 0, SECTOR)?;
        let (small, large) =
            (|at| u32::from_le_bytes(field(&header, at)), |at| u64::from_le_bytes(field(&header, at)));
        if !header.starts_with(b"KDMV") || small(8) & COMPRESSED != 0 {
            return Err(damaged("it is no sparse extent of a split vmdk"));
        }
        let is_usual =
            (1..=GRAIN_SECTORS_MAX).contains(&large(20)) && u64::from(small(44)) == GRAINS_PER_TABLE;
        if !is_usual || large(12).saturating_mul(SECTOR) < size_bytes {
            return Err(damaged("it is damaged: its header does not fit the disk"));
        }
        let grain_bytes = large(20) * SECTOR;
        let tables = size_bytes.div_ceil(grain_bytes * GRAINS_PER_TABLE);
        if tables > TABLES_MAX {
            return Err(damaged(format!("it has more than {TABLES_MAX} grain tables")));
        }
        let directory = entries(&file, large(56), tables)?;
        Ok(Extent { file, size_bytes, grain_bytes, directory })
    }

    pub fn file(&self) -> &F {
        &self.file
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The first grain with data from `offset` on and before `end`: its offset in the disk, and in the file.
    fn next_grain(&self, offset: u64, end: u64) -> io::Result<Option<(u64, u64)>> {
        let (mut grain, last) =
            (offset / self.grain_bytes, end.min(self.size_bytes).div_ceil(self.grain_bytes));
        while grain < last {
            let (table, first) = (grain / GRAINS_PER_TABLE, grain % GRAINS_PER_TABLE);
            let sector = self.directory[table as usize];
            let all =
                if sector == 0 { Vec::new() } else { entries(&self.file, sector.into(), GRAINS_PER_TABLE)? };
            let mut wanted = (grain..last).zip(all.into_iter().skip(first as usize));
            if let Some((grain, sector)) = wanted.find(|(_, sector)| *sector >= FIRST_SECTOR) {
                return Ok(Some((grain * self.grain_bytes, u64::from(sector) * SECTOR)));
            }
            grain += GRAINS_PER_TABLE - first;
        }
        Ok(None)
    }

    /// The first offset from this one on that is not in a hole.
    pub fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        Ok(self.next_grain(offset, self.size_bytes)?.map(|(start, _)| start.max(offset)))
    }

    /// What the guest sees there.
    pub fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let (mut data, mut at, end) = (vec![0; length], offset, offset + length as u64);
        while at < end
            && let Some((grain, place)) = self.next_grain(at, end)?
        {
            let start = grain.max(at);
            at = (grain + self.grain_bytes).min(end);
            let piece = read(&self.file, place + (start - grain), at - start)?;
            data[(start - offset) as usize..(at - offset) as usize].copy_from_slice(&piece);
        }
        Ok(data)
    }
}
