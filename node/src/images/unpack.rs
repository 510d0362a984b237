//! The commands that write the content of compressed files and archives to their output.

use std::path::Path;

use pvc_import::{checksums, ending};
use pvc_model::written;
use pvc_process::Cmd;

use super::format::Packing;
use super::{bad, sandbox};
use crate::storage::StorageError;
use crate::storage::stream::WHOLE_VOLUME;

/// How the names of disks in archives end. Hyper-V's checkpoints count, because the disk below one is outdated.
const DISKS: [&str; 11] =
    [".vmdk", ".qcow2", ".raw", ".img", ".vhd", ".vhdx", ".avhd", ".avhdx", ".vdi", ".iso", ".gz"];
const NO_DISKS_OF_OVA: [&str; 5] = ["ovf", "mf", "cert", "nvram", "iso"];
/// An OVA has one. Each costs a run of tar.
const MANIFESTS_MAX: usize = 4;

pub(super) struct Unpack {
    pub cmd: Cmd,
    /// The checksum of its output, if a manifest has one.
    pub digits: Option<String>,
}

pub(super) fn packed(packing: Packing, from: &Path) -> Unpack {
    let program = |name: &str| sandbox::reading(from, name);
    let cmd = match packing {
        Packing::Gzip => program("gzip"),
        Packing::Xz => program("xz"),
        // Otherwise it refuses a window of more than 128 MiB. The sandbox limits its memory.
        Packing::Zstd => program("zstd").arg("--long=31"),
        Packing::Bzip2 => program("bzip2"),
    };
    Unpack { cmd: cmd.args(["-dc", sandbox::INPUT]), digits: None }
}

/// Takes the disk out of a tar archive.
pub(super) async fn archive(from: &Path) -> Result<Unpack, StorageError> {
    // In the locale C, tar would list names with escapes, which a manifest does not have.
    let tar = || sandbox::reading(from, "env").args(["LC_ALL=C.UTF-8", "tar"]);
    let member = |name: &str| tar().args(["-xOf", sandbox::INPUT, "--", name]);
    let list = tar().args(["-tf", sandbox::INPUT]);
    let listed = list.run(WHOLE_VOLUME).await.map_err(|error| sandbox::failed("the archive", &error))?;
    let names = listed.stdout_text();
    // macOS adds a file "._NAME" for each file.
    let files = names.lines().filter(|name| !name.starts_with("._") && !name.contains("/._"));
    let disks: Vec<&str> =
        files.clone().filter(|name| DISKS.iter().any(|end| name.to_lowercase().ends_with(end))).collect();
    // The disks of an OVA may have any names.
    let may_have_other_disks = files.clone().any(|name| ending(name) == "ovf")
        && files.clone().any(|name| !name.ends_with('/') && !NO_DISKS_OF_OVA.contains(&&*ending(name)));
    let disk = match disks.as_slice() {
        [cd] if ending(cd) == "iso" && may_have_other_disks => {
            return Err(bad("the archive has a VM with a CD; use `pvc vm import`, or unpack it"));
        }
        [disk] => *disk,
        [] => return Err(bad("there is no disk in the archive")),
        several => {
            let detail = format!("the archive has {} disks; unpack it, and add each one", several.len());
            return Err(bad(detail));
        }
    };
    let mut sums = Vec::new();
    let manifests: Vec<&str> =
        names.lines().filter(|name| ending(name) == "mf").take(MANIFESTS_MAX).collect();
    for name in manifests {
        let read = member(name).run(WHOLE_VOLUME).await;
        let manifest = read.map_err(|error| sandbox::failed("the archive's manifest", &error))?;
        // Other kinds of files have this ending too.
        let text = written::text(&manifest.stdout).unwrap_or_default();
        sums.extend(checksums::read(&text).unwrap_or_default());
    }
    let digits = checksums::find(&sums, disk).map(str::to_owned);
    Ok(Unpack { cmd: member(disk), digits })
}
