//! Which parts of a volume may hold data, or have changed: a bitmap of at most 2 MiB, however large and fragmented the volume is.

use std::io;
use std::ops::Range;

use pvc_process::{Cmd, CmdError};

use super::WHOLE_VOLUME;

const BITS_MAX: u64 = 16 << 20;
const BLOCK_BYTES_MIN: u64 = 64 << 10;
const RECORD_BYTES_MAX: usize = 64 << 10;

pub struct Allocation {
    size: u64,
    block: u64,
    words: Vec<u64>,
}

impl Allocation {
    pub fn empty(size: u64) -> Self {
        let block = size.div_ceil(BITS_MAX).next_power_of_two().max(BLOCK_BYTES_MIN);
        Allocation { size, block, words: vec![0; size.div_ceil(block * 64) as usize] }
    }

    /// Reads a program's list of extents. Each record ends with the byte `end`. `parse` returns its offset and length,
    /// or None if it describes no data.
    pub async fn listed_by(
        cmd: Cmd,
        size: u64,
        end: u8,
        mut parse: impl FnMut(&[u8]) -> io::Result<Option<(u64, u64)>> + Send,
    ) -> Result<Self, CmdError> {
        let (mut allocation, mut record) = (Allocation::empty(size), Vec::new());
        let mut sink = |output: &[u8]| {
            for part in output.split_inclusive(|byte| *byte == end) {
                record.extend_from_slice(part);
                if record.len() > RECORD_BYTES_MAX {
                    return Err(io::ErrorKind::InvalidData.into());
                }
                if record.last() == Some(&end) {
                    if let Some((offset, length)) = parse(&record)? {
                        allocation.mark(offset, length);
                    }
                    record.clear();
                }
            }
            Ok(())
        };
        cmd.run_into(WHOLE_VOLUME, &mut sink).await?;
        Ok(allocation)
    }

    /// The same for a JSON array of flat objects.
    pub async fn listed_in_json<T: serde::de::DeserializeOwned>(
        cmd: Cmd,
        size: u64,
        extent: fn(T) -> Option<(u64, u64)>,
    ) -> Result<Self, CmdError> {
        let parse = |record: &[u8]| {
            let start = record.iter().position(|byte| *byte == b'{').unwrap_or(0);
            Ok(extent(serde_json::from_slice(&record[start..])?))
        };
        Allocation::listed_by(cmd, size, b'}', parse).await
    }

    /// The same for `qemu-img map --output=json`.
    pub async fn mapped_by(cmd: Cmd, size: u64) -> Result<Self, CmdError> {
        #[derive(serde::Deserialize)]
        struct Extent {
            start: u64,
            length: u64,
            zero: bool,
        }
        Allocation::listed_in_json(cmd, size, |it: Extent| (!it.zero).then_some((it.start, it.length))).await
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    pub fn mark(&mut self, offset: u64, length: u64) {
        let end = offset.saturating_add(length).min(self.size);
        for bit in offset / self.block..end.div_ceil(self.block) {
            self.words[(bit / 64) as usize] |= 1 << (bit % 64);
        }
    }

    /// None: their sizes differ.
    pub fn union(mut self, other: &Allocation) -> Option<Self> {
        self.words.iter_mut().zip(&other.words).for_each(|(own, other)| *own |= other);
        (self.size == other.size).then_some(self)
    }

    pub fn bytes(&self) -> u64 {
        let blocks: u64 = self.words.iter().map(|word| u64::from(word.count_ones())).sum();
        (blocks * self.block).min(self.size)
    }

    /// The first allocated extent from this position on.
    pub fn next_extent(&self, from: u64) -> Option<Range<u64>> {
        let first = self.find(from / self.block, true)?;
        let end = self.find(first, false).map_or(self.size, |bit| self.size.min(bit * self.block));
        Some(from.max(first * self.block)..end).filter(|extent| !extent.is_empty())
    }

    fn find(&self, mut bit: u64, set: bool) -> Option<u64> {
        loop {
            let word = *self.words.get((bit / 64) as usize)?;
            match (if set { word } else { !word }) >> (bit % 64) {
                0 => bit = (bit / 64 + 1) * 64,
                rest => return Some(bit + u64::from(rest.trailing_zeros())),
            }
        }
    }
}
