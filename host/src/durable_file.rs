//! Writes files that are either complete or absent: under a temporary name first, then synced and renamed.
//!
//! After an interruption, a file therefore has either its old or its new content, and never a part of it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use pvc_atomic_file::{AtomicFile, sync_directory_of};

/// An operation on a file or directory has failed.
#[derive(Debug, thiserror::Error)]
#[error("could not {what} {path}")]
pub struct FileError {
    what: &'static str,
    path: PathBuf,
    #[source]
    source: io::Error,
}

impl FileError {
    pub fn new(what: &'static str, path: &Path, source: io::Error) -> Self {
        Self { what, path: path.to_owned(), source }
    }

    /// Whether the file or directory does not exist.
    pub fn is_not_found(&self) -> bool {
        self.source.kind() == io::ErrorKind::NotFound
    }
}

/// Replaces `path` with a file that has this content and mode, durably. The directory must exist.
pub fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<(), FileError> {
    write_for_group(path, bytes, mode, None)
}

/// Like [`write`], but gives the file to the group with this number. At no time does another group have the
/// rights in `mode`.
pub fn write_for_group(path: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> Result<(), FileError> {
    let file = AtomicFile::durable(mode).owner(None, group);
    file.write(path, bytes).map_err(|source| FileError::new("write", path, source))
}

/// Removes a file, durably. Succeeds if the file does not exist.
pub fn remove(path: &Path) -> Result<(), FileError> {
    let fail = |source| FileError::new("remove", path, source);
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        removed => removed.map_err(fail)?,
    }
    sync_directory_of(path).map_err(fail)
}

/// Reads a complete text file.
pub fn read_text(path: &Path) -> Result<String, FileError> {
    fs::read_to_string(path).map_err(|source| FileError::new("read", path, source))
}

/// Reads a text file. `None`: it does not exist.
pub fn read_text_if_there(path: &Path) -> Result<Option<String>, FileError> {
    match read_text(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates a directory and its parents. New ones get this mode.
pub fn make_directory(path: &Path, mode: u32) -> Result<(), FileError> {
    use std::os::unix::fs::DirBuilderExt;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(path)
        .map_err(|source| FileError::new("make directory", path, source))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_file_is_replaced_whole_with_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        write(&path, b"long old content", 0o644).unwrap();
        write(&path, b"new", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing left beside it");
    }

    #[test]
    fn a_missing_file_is_none_and_a_missing_directory_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("no/such/file");
        assert_eq!(read_text_if_there(&path).unwrap(), None);
        let error = write(&path, b"x", 0o600).unwrap_err();
        assert!(error.to_string().starts_with("could not write"), "{error}");
    }
}
