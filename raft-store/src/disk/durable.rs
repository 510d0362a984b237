//! Makes files and directories durable. When one of these functions returns, its result survives a power cut.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// Makes the file names in a directory durable.
pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Creates a directory, and makes it and its name in the parent directory durable.
pub(super) fn create_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    sync_dir(dir)?;
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
        _ => Ok(()),
    }
}

/// Writes a small file atomically: after a crash it is complete or unchanged.
pub(super) fn write_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    drop(file);
    fs::rename(&temporary, path)?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Makes all files and file names below a directory durable. Files may be deleted meanwhile: sled's threads do that even
/// after its database was closed.
pub(super) fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let synced = entry.file_type().and_then(|kind| match kind.is_dir() {
            true => sync_tree(&entry.path()),
            false => File::open(entry.path())?.sync_all(),
        });
        match synced {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            synced => synced?,
        }
    }
    sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_listed_but_gone_is_no_failure() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("deleted", dir.path().join("blob")).unwrap();
        sync_tree(dir.path()).unwrap();
        assert!(sync_tree(&dir.path().join("missing")).is_err());
    }
}
