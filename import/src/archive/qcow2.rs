//! Small qcow2 images, in which Proxmox and libvirt keep a firmware's state. Disks are converted by the nodes.
//!
//! Two levels of tables lead to the clusters. Numbers are big-endian (QEMU's docs/interop/qcow2.txt).

use std::io;

use super::sparse::ReadAt;
use super::{damaged, field};

const HEADER_BYTES: usize = 104;
const DISK_BYTES_MAX: u64 = 8 << 20;
const ENTRY_BYTES: u64 = 8;
const OFFSET_MASK: u64 = 0x00ff_ffff_ffff_fe00;
const COMPRESSED: u64 = 1 << 62;
const ZEROES: u64 = 1;
/// Of the incompatible features: dirty reference counts, and the type of compression.
const HARMLESS_FEATURES: u64 = 0b1001;

/// What the guest sees.
pub fn expand(file: &impl ReadAt) -> io::Result<Vec<u8>> {
    let header = file.read_at(0, HEADER_BYTES)?;
    let small = |offset| u32::from_be_bytes(field(&header, offset));
    let large = |offset| u64::from_be_bytes(field(&header, offset));
    let size_bytes = large(24);
    let has_parent = large(8) != 0;
    let is_encrypted = small(32) != 0;
    if !header.starts_with(b"QFI\xfb") || size_bytes > DISK_BYTES_MAX || has_parent || is_encrypted {
        return Err(damaged("it is no small and whole qcow2 image"));
    }
    if !(9..=21).contains(&small(20)) || small(4) >= 3 && large(72) & !HARMLESS_FEATURES != 0 {
        return Err(damaged("it is damaged, or has unusual features"));
    }
    let cluster_bytes = 1_u64 << small(20);
    let per_table = cluster_bytes / ENTRY_BYTES;
    if size_bytes.div_ceil(cluster_bytes * per_table) > small(36).into() {
        return Err(damaged("it is damaged: its tables do not cover the disk"));
    }
    let entry = |table: u64, index: u64| -> io::Result<u64> {
        let bytes = file.read_at((table & OFFSET_MASK) + index * ENTRY_BYTES, ENTRY_BYTES as usize)?;
        Ok(u64::from_be_bytes(field(&bytes, 0)))
    };
    let mut disk = vec![0; size_bytes as usize];
    for (index, data) in (0..).zip(disk.chunks_mut(cluster_bytes as usize)) {
        let table = entry(large(40), index / per_table)?;
        let cluster = if table & OFFSET_MASK == 0 { 0 } else { entry(table, index % per_table)? };
        if cluster & COMPRESSED != 0 {
            return Err(damaged("it is compressed"));
        }
        if cluster & ZEROES == 0 && cluster & OFFSET_MASK != 0 {
            data.copy_from_slice(&file.read_at(cluster & OFFSET_MASK, data.len())?);
        }
    }
    Ok(disk)
}
