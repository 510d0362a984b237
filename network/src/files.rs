//! Writes small files that other programs may read at the same time.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use pvc_atomic_file::AtomicFile;

/// Writes a file atomically. Everybody can read it.
pub(crate) fn write_atomic(path: &Path, bytes: &[u8]) -> io::Result<()> {
    AtomicFile::unsynced(0o644).write(path, bytes)
}

/// The same, but only if the content differs. Returns whether it did.
pub(crate) fn write_if_changed(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    if fs::read(path).is_ok_and(|there| there == bytes) {
        return Ok(false);
    }
    write_atomic(path, bytes).map(|()| true)
}

/// Creates a directory that unprivileged programs can read.
pub(crate) fn open_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o755).create(path)
}

/// The user ID and group ID of a system account, if the host has it. Programs switch to it when they no longer need
/// privileges.
pub(crate) fn account(name: &str) -> Option<(u32, u32)> {
    let accounts = fs::read_to_string("/etc/passwd").ok()?;
    accounts.lines().find_map(|line| {
        let mut fields = line.split(':');
        let found = fields.next() == Some(name);
        let user = fields.nth(1)?.parse().ok()?;
        found.then_some((user, fields.next()?.parse().ok()?))
    })
}
