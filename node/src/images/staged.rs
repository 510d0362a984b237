//! The files in a pool from which a volume is made. Their names tell how far they are, so that any node can go on.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use pvc_model::Uid;

use super::receive::Piece;
use super::{DISK_BYTES_MAX, bad, unreadable};
use crate::storage::{StorageDriver, StorageError, remove_parts};

/// An upload that has not gone on for this long is given up.
const UPLOAD_PATIENCE: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug)]
pub(super) struct Staged {
    directory: PathBuf,
    pub volume: Uid,
}

impl Staged {
    /// None: the pool takes no files.
    pub fn of(pool: &dyn StorageDriver, volume: Uid) -> Option<Self> {
        Some(Staged { directory: pool.staging()?.to_owned(), volume })
    }

    fn path(&self, step: &str) -> PathBuf {
        self.directory.join(format!(".{}.{step}.part", self.volume))
    }

    /// The file as far as it has arrived.
    pub fn arriving(&self) -> PathBuf {
        self.path("arriving")
    }

    /// The complete file.
    pub fn file(&self) -> PathBuf {
        self.path("file")
    }

    /// What was in the file, and in that.
    pub fn layer(&self, number: usize) -> PathBuf {
        self.path(&format!("layer-{number}"))
    }

    /// The raw image that becomes the volume.
    pub fn image(&self) -> PathBuf {
        self.path("image")
    }

    pub fn is_complete(&self) -> bool {
        self.file().exists()
    }

    /// Prepares for an upload, and gives up one that has stopped.
    pub fn await_upload(&self) -> Result<(), StorageError> {
        let arriving = self.arriving();
        let opened = OpenOptions::new().create(true).append(true).open(&arriving);
        let age = opened.and_then(|file| file.metadata()?.modified()).map_err(|error| unreadable(&error))?;
        // A clock that was set back does not end an upload.
        if age.elapsed().is_ok_and(|age| age > UPLOAD_PATIENCE) {
            return Err(bad("its upload was not continued for an hour"));
        }
        Ok(())
    }

    /// Adds a piece. Returns how much of the file is there now. None: the node has not prepared
    /// for the upload yet.
    pub fn add(&self, piece: &Piece) -> io::Result<Option<u64>> {
        if let Ok(complete) = fs::metadata(self.file()) {
            return Ok(Some(complete.len()));
        }
        let arriving = self.arriving();
        let mut file = match OpenOptions::new().append(true).open(&arriving) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        // A repeated request may come while the first one is still being written.
        file.lock()?;
        let mut have = file.metadata()?.len();
        let end = piece.offset.saturating_add(piece.data.len() as u64).saturating_add(piece.zero_bytes);
        if end > DISK_BYTES_MAX {
            return Err(ErrorKind::FileTooLarge.into());
        }
        if piece.offset == have && end > have {
            if let Err(error) = file.write_all(&piece.data).and_then(|()| file.set_len(end)) {
                file.set_len(have)?;
                return Err(error);
            }
            have = end;
        }
        if piece.last && end == have {
            file.sync_all()?;
            self.complete()?;
        }
        Ok(Some(have))
    }

    /// The file has arrived completely.
    pub fn complete(&self) -> io::Result<()> {
        fs::rename(self.arriving(), self.file())
    }

    /// Deletes all files of the volume's creation. Errors are ignored, because they are also deleted with the volume.
    pub fn clear(&self) {
        remove_parts(&self.directory, &format!(".{}.", self.volume));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_goes_on_where_it_stopped() {
        let directory = tempfile::tempdir().expect("a directory");
        let staged = Staged { directory: directory.path().to_owned(), volume: Uid::from_random(7) };
        let add = |offset, data: &[u8], zero_bytes, last| {
            staged.add(&Piece { offset, data: data.to_vec(), zero_bytes, last })
        };
        assert_eq!(add(0, b"ab", 0, false).expect("asked"), None, "nobody waits for it yet");
        staged.await_upload().expect("prepared");
        assert_eq!(add(0, b"ab", 0, false).expect("written"), Some(2));
        assert_eq!(add(0, b"ab", 0, false).expect("repeated"), Some(2));
        assert_eq!(add(5, b"f", 0, true).expect("too far"), Some(2), "the sender goes back");
        assert!(!staged.is_complete());
        assert_eq!(add(2, b"", 2, false).expect("zero bytes"), Some(4));
        assert!(add(4, b"", u64::MAX, false).is_err());
        assert_eq!(add(4, b"c", 0, true).expect("written"), Some(5));
        assert_eq!(add(4, b"c", 0, true).expect("its answer was lost"), Some(5));
        assert_eq!(fs::read(staged.file()).expect("complete"), b"ab\0\0c");
        fs::write(directory.path().join("other"), b"").expect("a file of someone else");
        staged.clear();
        assert_eq!(fs::read_dir(directory.path()).expect("listed").count(), 1);
    }
}
