//! The commands that write the content of compressed files and archives to their output.

use std::path::Path;

use pvc_process::Cmd;

use super::format::Packing;
use super::{bad, sandbox};
use crate::storage::StorageError;
use crate::storage::stream::WHOLE_VOLUME;

/// How the names of disks in archives end. Hyper-V's checkpoints count, because the disk below one is outdated.
const DISKS: [&str; 11] =
    [".vmdk", ".qcow2", ".raw", ".img", ".vhd", ".vhdx", ".avhd", ".avhdx", ".vdi", ".iso", ".gz"];

pub(super) fn packed(packing: Packing, from: &Path) -> Cmd {
    let program = match packing {
        Packing::Gzip => "gzip",
        Packing::Xz => "xz",
        Packing::Zstd => "zstd",
        Packing::Bzip2 => "bzip2",
    };
    sandbox::reading(from, program).args(["-dc", sandbox::INPUT])
}

/// Takes the disk out of a tar archive.
pub(super) async fn archive(from: &Path) -> Result<Cmd, StorageError> {
    let list = sandbox::reading(from, "tar").args(["-tf", sandbox::INPUT]);
    let listed = list.run(WHOLE_VOLUME).await.map_err(|error| sandbox::failed("the archive", &error))?;
    let names = listed.stdout_text();
    let disks: Vec<&str> =
        names.lines().filter(|name| DISKS.iter().any(|end| name.to_lowercase().ends_with(end))).collect();
    let disk = match disks.as_slice() {
        [disk] => *disk,
        [] => return Err(bad("there is no disk in the archive")),
        several => {
            let detail = format!("the archive has {} disks; unpack it, and add each one", several.len());
            return Err(bad(detail));
        }
    };
    Ok(sandbox::reading(from, "tar").args(["-xOf", sandbox::INPUT, "--", disk]))
}
