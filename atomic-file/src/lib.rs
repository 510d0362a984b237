//! Replaces small files atomically: the content is written to a temporary file beside the target, which is then renamed.
//!
//! What must never happen here: a reader sees a part of the content, or sees it before the file has its owner and mode.

use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;

/// How a file is written.
#[derive(Clone, Copy, Debug)]
pub struct AtomicFile {
    mode: u32,
    user: Option<u32>,
    group: Option<u32>,
    sync: bool,
}

impl AtomicFile {
    /// After a power cut, the file has its old or its new content. The umask does not apply to `mode`.
    pub fn durable(mode: u32) -> Self {
        AtomicFile { mode, user: None, group: None, sync: true }
    }

    /// Does not wait for the disk. For files that are written again after each boot.
    pub fn unsynced(mode: u32) -> Self {
        AtomicFile { sync: false, ..Self::durable(mode) }
    }

    /// None: that of the process.
    #[must_use]
    pub fn owner(self, user: Option<u32>, group: Option<u32>) -> Self {
        AtomicFile { user, group, ..self }
    }

    /// Creates or replaces the file. Its directory must exist.
    pub fn write(self, path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
        let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
        // Programs that read whole directories ignore names that begin with a dot.
        let prefix = format!(".{}.", name.to_string_lossy());
        let mut temporary = tempfile::Builder::new().prefix(&prefix).tempfile_in(directory_of(path))?;
        let file = temporary.as_file_mut();
        if self.user.is_some() || self.group.is_some() {
            fchown(&*file, self.user, self.group)?;
        }
        file.set_permissions(Permissions::from_mode(self.mode))?;
        file.write_all(content.as_ref())?;
        if self.sync {
            file.sync_all()?;
        }
        // Closed first: programs that watch the directory would take a later close for a second change.
        temporary.into_temp_path().persist(path)?;
        if self.sync { sync_directory_of(path) } else { Ok(()) }
    }
}

/// Makes it durable that the file was created, renamed or removed.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    File::open(directory_of(path))?.sync_all()
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_reader_of_the_old_file_is_not_disturbed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        AtomicFile::durable(0o600).write(&path, "long old content").unwrap();
        let reader = File::open(&path).unwrap();
        AtomicFile::unsynced(0o666).write(&path, "new").unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "long old content");
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o666);
    }

    #[test]
    fn a_failure_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("occupied");
        fs::create_dir(&path).unwrap();
        assert!(AtomicFile::durable(0o600).write(&path, "secret").is_err());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
