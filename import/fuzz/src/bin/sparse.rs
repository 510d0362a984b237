//! No sparse extent makes the reader panic, or has data in what it calls a hole.
#![no_main]

use std::io;

use pvc_import_fuzz::archive::sparse::{Extent, ReadAt};

const PIECE_BYTES: u64 = 8192;

struct File<'b>(&'b [u8]);

impl ReadAt for File<'_> {
    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let bytes = self.0.get(offset as usize..).and_then(|rest| rest.get(..length));
        bytes.map(<[u8]>::to_vec).ok_or(io::ErrorKind::UnexpectedEof.into())
    }
}

fn read(bytes: &[u8]) -> io::Result<()> {
    // The last bytes stand for the size in the disk's descriptor.
    let size = bytes.last_chunk().map_or(0, |size| u64::from_le_bytes(*size));
    let (extent, mut at) = (Extent::open(File(bytes), size)?, 0);
    for _ in 0..8 {
        let data = extent.next_data(at)?.unwrap_or(size);
        assert!((at..=size).contains(&data));
        assert!(extent.read(at, (data - at).min(PIECE_BYTES) as usize)?.iter().all(|byte| *byte == 0));
        at = data + extent.read(data, (size - data).min(PIECE_BYTES) as usize)?.len() as u64;
    }
    Ok(())
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| drop(read(bytes)));
