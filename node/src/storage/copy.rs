//! Copies images within a directory. If the file system can share blocks between files, the copy is made at once that way. Otherwise
//! only written data is copied, and holes stay holes. Such a copy ends before it fills the pool, which would pause its guests.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use pvc_client::content::{is_blank, next_extent};
use rustix::fs::ioctl_ficlone;

use super::stream::Room;
use super::{StorageError, Work};
use crate::sparse;

/// Bytes copied at once.
const CHUNK: usize = 1 << 20;
/// Others write to the pool too, so its room is read again after this many bytes.
const MEASURE_EVERY_BYTES: u64 = 16 << 20;

/// Why filling a file ended early.
pub(super) enum Stop {
    Cancelled,
    Io(io::Error),
    NoRoom(StorageError),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Stop::Io(error)
    }
}

/// Copies a file into an empty file. If the new one is larger, the rest reads as zeroes.
pub(super) fn copy(
    from: &File,
    to: &File,
    size_bytes: u64,
    room: impl Fn() -> io::Result<Room>,
    work: &Work,
) -> Result<(), Stop> {
    if work.cancel.is_cancelled() {
        return Err(Stop::Cancelled);
    }
    let length = sparse::length(from)?;
    // If the file system does not support this, the call fails and changes nothing.
    let shared = length > 0 && ioctl_ficlone(to, from).is_ok();
    to.set_len(size_bytes.max(length))?;
    if !shared {
        copy_data(from, to, length, room, work)?;
    }
    (work.progress)(100, "");
    Ok(())
}

fn copy_data(
    from: &File,
    to: &File,
    length: u64,
    room: impl Fn() -> io::Result<Room>,
    work: &Work,
) -> Result<(), Stop> {
    let mut chunk = vec![0; CHUNK];
    let mut allowed_bytes = 0;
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
                if allowed_bytes < count as u64 {
                    let usable_bytes = room()?.require(count as u64).map_err(Stop::NoRoom)?;
                    allowed_bytes = usable_bytes.min(MEASURE_EVERY_BYTES);
                }
                to.write_all_at(&chunk[..count], at)?;
                allowed_bytes -= count as u64;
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
    use crate::storage::Space;

    const MIB: u64 = 1 << 20;

    /// 5 MiB of it must stay free.
    fn room(free_bytes: u64) -> Room {
        Room::in_pool(&"small".parse().expect("a name"), Space { total_bytes: 100 * MIB, free_bytes })
    }

    #[test]
    fn a_copy_leaves_the_reserve_of_its_pool() {
        let from = tempfile::tempfile().expect("a file");
        from.write_all_at(&vec![1; 20 << 20], 0).expect("written");
        for (free_mib, copied_mib) in [(25, 20), (24, 19), (5, 0)] {
            let to = tempfile::tempfile().expect("a file");
            let written = || to.metadata().expect("there").len();
            let left = || Ok(room(free_mib * MIB - written()));
            let copied = copy_data(&from, &to, 20 * MIB, left, &Work::unattended());
            assert_eq!(matches!(copied, Err(Stop::NoRoom(_))), copied_mib < 20);
            assert_eq!(written(), copied_mib * MIB);
        }
    }

    /// Reading 64 GiB of holes would take much longer than this test.
    #[test]
    fn holes_are_not_read() {
        const GIB: u64 = 1 << 30;
        let (from, to) = (tempfile::tempfile().expect("a file"), tempfile::tempfile().expect("a file"));
        from.set_len(64 * GIB).expect("sparse");
        from.write_all_at(b"here", 40 * GIB).expect("written");
        let began = tokio::time::Instant::now();
        assert!(copy_data(&from, &to, 64 * GIB, || Ok(room(50 * MIB)), &Work::unattended()).is_ok());
        assert!(began.elapsed().as_secs() < 5, "{:?}", began.elapsed());
        let mut found = [0; 4];
        to.read_exact_at(&mut found, 40 * GIB).expect("read");
        assert_eq!(&found, b"here");
        let blocks = to.metadata().expect("there").blocks();
        assert!(blocks * 512 <= 2 << 20, "{blocks} blocks");
    }
}
