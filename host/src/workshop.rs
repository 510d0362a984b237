//! The folder in which an image is made or copied, and how the result replaces an older image.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use crate::durable_file::{self, FileError};
use crate::new_host_image::{BOOT_FOLDER, DISK_FILE, FACTS_FILE};

/// Beside the result, so that it can be moved there in one step.
const FOLDER: &str = ".in-work";

#[derive(Debug, thiserror::Error)]
pub enum WorkshopError {
    #[error("another `pvc-bootstrap image` is working in {0}, or pvcd copies an image there")]
    Busy(PathBuf),
    #[error(
        "{free} MiB are free for {out}, and an image needs {needed} MiB: free some space, or give `pvc-bootstrap image` another disk with --out"
    )]
    Full { out: PathBuf, free: u64, needed: u64 },
    #[error(transparent)]
    File(#[from] FileError),
}

/// Removed with all that it contains when it is dropped. After a power cut, the next call removes it.
pub struct Workshop {
    out: PathBuf,
    folder: PathBuf,
    lock: File,
}

impl Workshop {
    pub fn open(out: &Path, needed_mib: u64) -> Result<Self, WorkshopError> {
        durable_file::make_directory(out, 0o755)?;
        // Programs inside the new root need absolute paths.
        let out = out.canonicalize().map_err(|source| FileError::new("find", out, source))?;
        let at = out.join(".lock");
        let lock = File::create(&at).map_err(|source| FileError::new("create", &at, source))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(WorkshopError::Busy(out)),
            Err(TryLockError::Error(source)) => return Err(FileError::new("lock", &at, source).into()),
        }
        let folder = out.join(FOLDER);
        remove(&folder)?;
        let disk = nix::sys::statvfs::statvfs(&out)
            .map_err(|source| FileError::new("look at the disk of", &out, source.into()))?;
        let free = (disk.blocks_available() * disk.fragment_size()) >> 20;
        if free < needed_mib {
            return Err(WorkshopError::Full { out, free, needed: needed_mib });
        }
        durable_file::make_directory(&folder, 0o755)?;
        Ok(Workshop { out, folder, lock })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Replaces the older image. Without its facts, an image is not used. So a mixture of both is never used, also not after
    /// a power cut.
    pub fn publish(&self, facts: &str) -> Result<(), FileError> {
        durable_file::remove(&self.out.join(FACTS_FILE))?;
        for name in [BOOT_FOLDER, DISK_FILE] {
            let (made, place) = (self.path(name), self.out.join(name));
            remove(&place)?;
            fs::rename(&made, &place).map_err(|source| FileError::new("replace", &place, source))?;
        }
        // Otherwise a power cut could keep the facts and lose the disk.
        nix::unistd::syncfs(&self.lock).map_err(|source| FileError::new("sync", &self.out, source.into()))?;
        durable_file::write(&self.out.join(FACTS_FILE), facts.as_bytes(), 0o644)
    }
}

impl Drop for Workshop {
    fn drop(&mut self) {
        // The next call removes what is left.
        let _ = remove(&self.folder);
    }
}

/// Removes a file, or a folder with its content, if it exists.
fn remove(path: &Path) -> Result<(), FileError> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(FileError::new("remove", path, error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made(workshop: &Workshop, text: &str) {
        fs::create_dir(workshop.path("boot")).unwrap();
        fs::write(workshop.path("boot").join("vmlinuz"), text).unwrap();
        fs::write(workshop.path("disk.img"), text).unwrap();
    }

    #[test]
    fn a_new_image_replaces_an_older_one_only_when_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("new/hosts");
        let read = |name: &str| fs::read_to_string(out.join(name)).unwrap();
        let workshop = Workshop::open(&out, 1).unwrap();
        made(&workshop, "first");
        workshop.publish("facts = 1\n").unwrap();
        drop(workshop);

        let interrupted = Workshop::open(&out, 1).unwrap();
        made(&interrupted, "second");
        assert_eq!((read("boot/vmlinuz"), read("disk.img")), ("first".to_owned(), "first".to_owned()));
        let refused = Workshop::open(&out, 1).err().unwrap().to_string();
        assert!(refused.contains("another `pvc-bootstrap image`"), "{refused}");
        // As after a power cut: nothing is removed.
        let folder = interrupted.folder.clone();
        drop(interrupted);
        fs::create_dir_all(folder.join("root/etc")).unwrap();

        let again = Workshop::open(&out, 1).unwrap();
        assert!(!again.path("root").exists(), "the remains of an interrupted run are gone");
        made(&again, "third");
        again.publish("facts = 3\n").unwrap();
        drop(again);
        assert_eq!((read("boot/vmlinuz"), read(FACTS_FILE)), ("third".to_owned(), "facts = 3\n".to_owned()));
        assert!(!folder.exists());
    }
}
