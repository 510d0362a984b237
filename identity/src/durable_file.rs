//! Writes small files atomically: after a power cut the file has either its old or its new content.

use std::path::Path;
use std::{fs, io};

use pvc_atomic_file::{AtomicFile, sync_directory_of};

/// For files that every user may read, such as certificates.
pub(crate) const PUBLIC_MODE: u32 = 0o644;
/// For files that only their owner may read, such as private keys.
pub(crate) const SECRET_MODE: u32 = 0o600;

pub(crate) fn write(path: &Path, content: &str, mode: u32) -> io::Result<()> {
    AtomicFile::durable(mode).write(path, content)
}

/// Renames a file and makes the new name durable.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory_of(to)
}
