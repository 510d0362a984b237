//! Reads large files without the parts that hold no data.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use pvc_client::content::next_extent;
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use tokio::sync::mpsc;

/// Largest piece that is read at once.
const PIECE_BYTES: u64 = 1 << 20;
/// How many pieces are read before the first one is sent.
const WAITING_MAX: usize = 4;

/// Parts of a file that hold data: offset and length.
pub type Extents = Vec<(u64, u64)>;

/// The length of a file or of a block device.
pub fn length(file: &File) -> io::Result<u64> {
    Ok(seek(file, SeekFrom::End(0))?)
}

/// The parts within the first `size` bytes.
pub fn extents(file: &File, size: u64) -> io::Result<Extents> {
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(extent) = next_extent(file, at..size)? {
        found.push((extent.start, extent.end - extent.start));
        at = extent.end;
    }
    Ok(found)
}

/// Gives back the room of the parts without data. The file system may have reserved it when zeroes were written.
pub fn free_holes(file: &File) -> io::Result<()> {
    let size = file.metadata()?.len();
    let mut hole = 0;
    for (begin, length) in extents(file, size)?.into_iter().chain([(size, 0)]) {
        if hole < begin {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            match fallocate(file, flags, hole, begin - hole) {
                // Some network file systems can't do that.
                Err(rustix::io::Errno::OPNOTSUPP) => return Ok(()),
                freed => freed?,
            }
        }
        hole = begin + length;
    }
    Ok(())
}

/// Reads the parts on a thread of its own, and makes a message of each piece: its offset and its data. Ends early if nobody
/// receives the messages any more.
pub fn pieces<T: Send + 'static>(
    file: File,
    extents: Extents,
    message: impl Fn(u64, Vec<u8>) -> T + Send + 'static,
) -> mpsc::Receiver<io::Result<T>> {
    let (sender, pieces) = mpsc::channel(WAITING_MAX);
    tokio::task::spawn_blocking(move || {
        for (begin, length) in extents {
            let mut done = 0;
            while done < length {
                let mut data = vec![0; usize::try_from(PIECE_BYTES.min(length - done)).unwrap_or_default()];
                let offset = begin + done;
                done += data.len() as u64;
                let read = file.read_exact_at(&mut data, offset);
                let failed = read.is_err();
                if sender.blocking_send(read.map(|()| message(offset, data))).is_err() || failed {
                    return;
                }
            }
        }
    });
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_parts_with_data_are_read_and_in_their_places() {
        let file = tempfile::tempfile().unwrap();
        let size = 64 << 20;
        file.set_len(size).unwrap();
        file.write_all_at(&[1; 3 << 20], 0).unwrap();
        file.write_all_at(&[2; 5000], 40 << 20).unwrap();
        let extents = extents(&file, size).unwrap();
        let total: u64 = extents.iter().map(|(_, length)| length).sum();
        assert!((3 << 20..8 << 20).contains(&total), "{extents:?}");
        let mut disk = vec![0; usize::try_from(size).unwrap()];
        let mut pieces = pieces(file, extents, |offset, data| (offset, data));
        while let Some(piece) = pieces.recv().await {
            let (offset, data) = piece.unwrap();
            assert!(data.len() as u64 <= PIECE_BYTES);
            let at = usize::try_from(offset).unwrap();
            disk[at..at + data.len()].copy_from_slice(&data);
        }
        assert!(disk[..3 << 20].iter().all(|byte| *byte == 1) && disk[40 << 20] == 2 && disk[20 << 20] == 0);
        assert_eq!(disk.iter().filter(|byte| **byte == 2).count(), 5000);
    }
}
