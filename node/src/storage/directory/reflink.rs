//! Snapshots that share their blocks with the volume, on file systems such as XFS, Btrfs and NFS 4.2.

use std::fs::File;
use std::os::fd::AsRawFd as _;

use pvc_model::{Name, Uid};
use rustix::fs::ioctl_ficlone;

use super::DirectoryStorage;
use crate::storage::{Origin, StorageError, StoredSnapshot};

/// The size of the smallest volume, and a multiple of each file system's blocks.
const PROBE_BYTES: u64 = 1 << 20;

impl DirectoryStorage {
    /// Tries it with the volume's own file, because Btrfs refuses it between files with different attributes.
    pub(super) fn can_reflink(&self, volume: Uid) -> Result<bool, StorageError> {
        let (source, _) = self.origin_path(&Origin { volume, snapshot: None })?;
        let part = self.part_path(&self.volume_path(volume));
        let probe = File::open(source).and_then(|from| {
            let to = File::create_new(&part)?;
            let src_fd = from.as_raw_fd().into();
            let range =
                libc::file_clone_range { src_fd, src_offset: 0, src_length: PROBE_BYTES, dest_offset: 0 };
            // SAFETY: both files are open, and the kernel only reads `range`.
            Ok(unsafe { libc::ioctl(to.as_raw_fd(), libc::FICLONERANGE, &range) } == 0)
        });
        self.remove(&part)?;
        Ok(probe.unwrap_or(false))
    }

    pub(super) fn reflink(&self, volume: Uid, name: Name) -> Result<StoredSnapshot, StorageError> {
        let (source, size_bytes) = self.origin_path(&Origin { volume, snapshot: None })?;
        let from = File::open(&source).map_err(self.failed(format!("open {}", source.display()), 0))?;
        let share = |to: &mut File| Ok(ioctl_ficlone(&*to, &from).map_err(std::io::Error::from)?);
        let size_bytes = self.make(&self.snapshot_path(volume, &name), size_bytes, share)?;
        Ok(StoredSnapshot { name, size_bytes })
    }
}
