//! A private file that gets its name only when it is complete.

use std::fs::File;
use std::path::Path;

use tempfile::NamedTempFile;

use crate::failure::Failure;

pub struct OutputFile<'p> {
    path: &'p Path,
    temporary: NamedTempFile,
}

fn unwritable(path: &Path, why: impl ToString) -> Failure {
    Failure::usage(path.display().to_string(), why.to_string()).rule("file-must-be-writable")
}

impl<'p> OutputFile<'p> {
    pub fn create(path: &'p Path) -> Result<Self, Failure> {
        if path == Path::new("-") || path.symlink_metadata().is_ok_and(|it| !it.is_file()) {
            return Err(unwritable(path, "it must be an ordinary file"));
        }
        let folder = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
        Ok(OutputFile {
            path,
            temporary: NamedTempFile::new_in(folder).map_err(|error| unwritable(path, error.kind()))?,
        })
    }

    pub fn file(&self) -> &File {
        self.temporary.as_file()
    }

    pub fn finish(self) -> Result<(), Failure> {
        self.file().sync_all()?;
        self.temporary.persist(self.path).map(drop).map_err(|error| unwritable(self.path, error.error))
    }
}
