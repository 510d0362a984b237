//! Runs Ceph's offline tools, and handles the directories that they work on.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use pvc_process::Cmd;

/// RocksDB writes its whole log to stderr.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
const SYNC_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the tool's stdout.
pub(super) async fn run(tool: Cmd, timeout: Duration) -> Result<Vec<u8>, String> {
    let output = tool.output_bytes_max(OUTPUT_BYTES_MAX).run(timeout).await;
    output.map(|output| output.stdout).map_err(|error| error.to_string())
}

pub(super) fn failed_at(path: &Path) -> impl Fn(io::Error) -> String + Copy {
    move |error| format!("{}: {error}", path.display())
}

/// Only root can enter it.
pub(super) fn empty_directory(path: &Path) -> Result<(), String> {
    drop(fs::remove_dir_all(path));
    pvc_host::durable_file::make_directory(path, 0o700).map_err(|error| error.to_string())
}

/// Gives a directory its final name when the files in it are on the disk.
pub(super) async fn publish(new: &Path, path: &Path) -> Result<(), String> {
    let sync = Cmd::new("find").arg(new).args(["-type", "f,d", "-exec", "sync", "--", "{}", "+"]);
    run(sync, SYNC_TIMEOUT).await?;
    fs::rename(new, path).map_err(failed_at(path))?;
    run(Cmd::new("sync").args(path.parent()), SYNC_TIMEOUT).await.map(drop)
}
