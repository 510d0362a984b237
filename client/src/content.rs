//! What both ends of a volume's transfer compute: where a file has data, and a checksum that skips its holes.

use std::fs::File;
use std::io;
use std::ops::Range;

use crc32fast::Hasher;
use rustix::buffer::spare_capacity;
use rustix::fs::{SeekFrom, seek};
use rustix::io::{Errno, pread, retry_on_intr};
use serde::{Deserialize, Serialize};

/// The most data in one message.
pub const PIECE_BYTES: u64 = 1 << 20;
/// The rule with which a node answers that other transfers come first. That may last for days.
pub const AWAITS_TURN_RULE: &str = "awaits-turn";

/// The length and the CRC-32 of a file so far. Unlike a cryptographic hash, it passes a hole of any size at once, and
/// can be continued from its value. It detects accidents, not forgery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    pub bytes: u64,
    crc32: u32,
}

impl Checksum {
    /// `crc32`: as the API has it.
    pub fn of(bytes: u64, crc32: &str) -> Option<Self> {
        Some(Checksum { bytes, crc32: u32::from_str_radix(crc32, 16).ok()? })
    }

    /// Adds zeroes up to `offset`, and then the data.
    pub fn add(&mut self, offset: u64, data: &[u8]) {
        self.pad_to(offset);
        let mut hasher = Hasher::new_with_initial(self.crc32);
        hasher.update(data);
        *self = Checksum { bytes: self.bytes + data.len() as u64, crc32: hasher.finalize() };
    }

    /// Adds zeroes until it has this length.
    pub fn pad_to(&mut self, bytes: u64) {
        if bytes > self.bytes {
            // Zeroes only shift the register, which holds the inverted CRC.
            let mut register = Hasher::new_with_initial(!self.crc32);
            register.combine(&Hasher::new_with_initial_len(0, bytes - self.bytes));
            *self = Checksum { bytes, crc32: !register.finalize() };
        }
    }

    /// As the API has it.
    pub fn crc32(&self) -> String {
        format!("{:08x}", self.crc32)
    }
}

/// Whether all bytes are zero.
pub fn is_blank(data: &[u8]) -> bool {
    static ZEROES: [u8; 4096] = [0; 4096];
    data.chunks(ZEROES.len()).all(|chunk| *chunk == ZEROES[..chunk.len()])
}

/// Reads exactly `length` bytes, into a buffer that need not be cleared first.
pub fn read_at(file: &File, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut data = Vec::with_capacity(length);
    while data.len() < length {
        let at = offset + data.len() as u64;
        if retry_on_intr(|| pread(file, spare_capacity(&mut data), at))? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    data.truncate(length);
    Ok(data)
}

/// The first position from `from` on that is not in a hole. Devices and some file systems have no holes.
pub fn next_data(file: &File, from: u64) -> io::Result<Option<u64>> {
    match seek(file, SeekFrom::Data(from)) {
        Err(Errno::NXIO) => Ok(None),
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(Some(from)),
        found => Ok(Some(found?)),
    }
}

/// The first allocated extent within a range of the file.
pub fn next_extent(file: &File, within: Range<u64>) -> io::Result<Option<Range<u64>>> {
    let Some(start) = next_data(file, within.start)?.filter(|start| *start < within.end) else {
        return Ok(None);
    };
    match seek(file, SeekFrom::Hole(start)) {
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(Some(start..within.end)),
        end => Ok(Some(start..end?.min(within.end))),
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn holes_count_as_zeroes() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut file, mut sum) = (Vec::new(), Checksum::default());
        for _ in 0..100 {
            file.resize(file.len() + random.random_range(0..5000), 0);
            let data: Vec<u8> = (0..random.random_range(0..9)).map(|_| random.random()).collect();
            sum.add(file.len() as u64, &data);
            file.extend(data);
            assert_eq!((sum.bytes, sum.crc32), (file.len() as u64, crc32fast::hash(&file)));
        }
        let mut large = Checksum::default();
        large.pad_to(5 << 30);
        assert_eq!(large.crc32(), "193838c3", "as zlib computes it");
    }
}
