//! Copies images within a directory. If the file system can share blocks between files, the copy is made at once that way. Otherwise
//! only written data is copied, and holes stay holes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use pvc_client::content::{is_blank, next_extent};
use rustix::fs::ioctl_ficlone;

use super::Work;
use crate::sparse;

/// Bytes copied at once.
const CHUNK: usize = 1 << 20;

/// Why filling a file ended early.
pub(super) enum Stop {
    Cancelled,
    Io(io::Error),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Stop::Io(error)
    }
}

/// Copies a file into an empty file. If the new one is larger, the rest reads as zeroes.
pub(super) fn copy(from: &File, to: &File, size_bytes: u64, work: &Work) -> Result<(), Stop> {
    if work.cancel.is_cancelled() {
        return Err(Stop::Cancelled);
    }
    let length = sparse::length(from)?;
    // If the file system does not support this, the call fails and changes nothing.
    let shared = length > 0 && ioctl_ficlone(to, from).is_ok();
    to.set_len(size_bytes.max(length))?;
    if !shared {
        copy_data(from, to, length, work)?;
    }
    (work.progress)(100, "");
    Ok(())
}

fn copy_data(from: &File, to: &File, length: u64, work: &Work) -> Result<(), Stop> {
    let mut chunk = vec![0; CHUNK];
    let mut at = 0;
    while let Some(Range { start, end }) = next_extent(from, at..length)? {
        at = start;
        while at < end {
            if work.cancel.is_cancelled() {
                return Err(Stop::Cancelled);
            }
            let want = usize::try_from(end - at).unwrap_or(CHUNK).min(CHUNK);
            let count = from.read_at(&mut chunk[..want], at)?;
            if count == 0 {
                return Err(Stop::Io(io::ErrorKind::UnexpectedEof.into()));
            }
            if !is_blank(&chunk[..count]) {
                to.write_all_at(&chunk[..count], at)?;
            }
            at += count as u64;
            (work.progress)((at.saturating_mul(100) / length).min(100) as u8, "");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    /// Reading 64 GiB of holes would take much longer than this test.
    #[test]
    fn holes_are_not_read() {
        const GIB: u64 = 1 << 30;
        let (from, to) = (tempfile::tempfile().expect("a file"), tempfile::tempfile().expect("a file"));
        from.set_len(64 * GIB).expect("sparse");
        from.write_all_at(b"here", 40 * GIB).expect("written");
        let began = tokio::time::Instant::now();
        assert!(copy_data(&from, &to, 64 * GIB, &Work::unattended()).is_ok());
        assert!(began.elapsed().as_secs() < 5, "{:?}", began.elapsed());
        let mut found = [0; 4];
        to.read_exact_at(&mut found, 40 * GIB).expect("read");
        assert_eq!(&found, b"here");
        let blocks = to.metadata().expect("there").blocks();
        assert!(blocks * 512 <= 2 << 20, "{blocks} blocks");
    }
}
