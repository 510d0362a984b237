//! Reads and writes past the page cache. A volume's copy then takes no memory from the host, costs less CPU, and is
//! verified against the disk.
//!
//! The cache is still used for a range that is not whole blocks, and on a file system without direct I/O.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use pvc_client::content;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

/// The largest logical block of disks.
const BLOCK: usize = 4096;
/// The largest page. A buffer has its pages to itself, or a `fork` during its I/O could corrupt it.
const PAGE: usize = 64 << 10;

pub fn read_at(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    let read = directly(file, offset, length, || {
        let mut buffer = vec![0; length + 2 * PAGE];
        let start = padding(&buffer);
        file.read_exact_at(&mut buffer[start..][..length], offset)?;
        Ok(Bytes::from(buffer).slice(start..start + length))
    })?;
    read.map_or_else(|| content::read_at(file, offset, length).map(Bytes::from), Ok)
}

pub fn write_at(file: &File, offset: u64, data: &[u8]) -> io::Result<()> {
    let written = directly(file, offset, data.len(), || {
        let mut buffer = Vec::with_capacity(data.len() + 2 * PAGE);
        let start = padding(&buffer);
        buffer.resize(start, 0);
        buffer.extend_from_slice(data);
        file.write_all_at(&buffer[start..], offset)
    })?;
    written.map_or_else(|| file.write_all_at(data, offset), Ok)
}

/// The distance to the next page.
fn padding(buffer: &[u8]) -> usize {
    buffer.as_ptr().addr().wrapping_neg() % PAGE
}

/// Runs `transfer` with `O_DIRECT`. None: that is not possible for this range or file.
fn directly<T>(
    file: &File,
    offset: u64,
    length: usize,
    transfer: impl FnOnce() -> io::Result<T>,
) -> io::Result<Option<T>> {
    let flags = fcntl_getfl(file)?;
    let is_aligned = (offset | length as u64).is_multiple_of(BLOCK as u64);
    if !is_aligned || fcntl_setfl(file, flags | OFlags::DIRECT).is_err() {
        return Ok(None);
    }
    let result = transfer();
    fcntl_setfl(file, flags)?;
    match result {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;

    const SIZE: usize = 32 * BLOCK;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 20, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn direct_and_cached_ranges_see_each_other(
            directory in select(&["/var/tmp", "/dev/shm"][..]),
            steps in vec((select(&[1, 512, BLOCK][..]), 0..SIZE / 2, 0..SIZE / 2, any::<Option<u8>>()), 30),
        ) {
            let file = tempfile::tempfile_in(directory)?;
            let mut expected = vec![0; SIZE];
            file.set_len(SIZE as u64)?;
            for (unit, start, length, write) in steps {
                let (start, length) = (start / unit * unit, length / unit * unit);
                let range = &mut expected[start..][..length];
                if let Some(seed) = write {
                    range.iter_mut().enumerate().for_each(|(at, byte)| *byte = seed ^ (at % 251) as u8);
                    write_at(&file, start as u64, range)?;
                } else {
                    prop_assert!(read_at(&file, start as u64, length)? == *range);
                }
            }
            prop_assert!(content::read_at(&file, 0, SIZE)? == expected);
            let past_the_end = read_at(&file, SIZE as u64, BLOCK).map_err(|error| error.kind());
            prop_assert_eq!(past_the_end, Err(io::ErrorKind::UnexpectedEof));
        }
    }
}
