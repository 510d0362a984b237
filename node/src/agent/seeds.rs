//! Writes the seed disks of VMs, from which cloud-init in the guest learns what to do.
//!
//! A seed disk may hold secrets, so it is only in memory, and only while the VM is on this node. It is made again at each
//! start and before a migration arrives. All nodes make the same bytes.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use pvc_model::{Uid, Vm};
use pvc_seed::Seed;

use super::view::NodeView;

const BLANK_BYTES: usize = 64 << 10;

pub(super) fn path(dir: &Path, vm: Uid) -> PathBuf {
    dir.join(format!("{vm}.iso"))
}

/// The content of the VM's seed disk. None: it has no seed disk.
pub(super) fn of(view: &NodeView, vm: &Vm) -> Result<Option<Seed>, String> {
    let network = |vni: pvc_model::network::Vni| view.networks.get(&vni.name()).map(|network| &**network);
    pvc_seed::of_vm(vm, network).map_err(|error| format!("the seed disk can't be made: {error}"))
}

/// Writes the disk, if there is one. A guest that is using the old file keeps it.
pub(super) fn write(path: Option<&Path>, seed: Result<Option<Seed>, String>) -> Result<(), String> {
    let (Some(path), Some(seed)) = (path, seed?) else { return Ok(()) };
    let failed = |error: &dyn std::fmt::Display| format!("the seed disk can't be written: {error}");
    let image = seed.image(pvc_seed::BYTES_MAX).map_err(|error| failed(&error))?;
    replace(path, &image).map_err(|error| failed(&error))
}

/// For a guest that arrives with a seed disk which its VM no longer has.
pub(super) fn write_blank(dir: &Path, vm: Uid) {
    // If the guest needs the file, the migration reports that it is missing.
    drop(replace(&path(dir, vm), &[0; BLANK_BYTES]));
}

fn replace(path: &Path, content: &[u8]) -> std::io::Result<()> {
    let new = path.with_extension("new");
    drop(fs::remove_file(&new));
    // libvirt gives it to QEMU's user.
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?.write_all(content)?;
    fs::rename(&new, path)
}

pub(super) fn remove(dir: &Path, vm: Uid) {
    // Most VMs have none.
    drop(fs::remove_file(path(dir, vm)));
}
