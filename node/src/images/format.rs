//! Tells what a file is, from its first bytes. Refuses images that name other files, before any program opens them.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use pvc_import::header::{self, Header, Prefixed};

use super::DISK_BYTES_MAX;

/// How much of the beginning is examined. The description in a vmdk file is within it.
const HEAD_BYTES: u64 = 1 << 20;
pub const VHD_FOOTER_BYTES: u64 = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Disk(Format),
    Packed(Packing),
    /// A tar archive, such as an OVA.
    Archive,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Raw,
    Iso,
    Qcow2,
    Vmdk,
    Vhdx,
    Vhd,
    Vdi,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packing {
    Gzip,
    Xz,
    Zstd,
    Bzip2,
}

impl Format {
    /// The name for users.
    pub fn name(self) -> &'static str {
        match self {
            Format::Raw => "raw",
            Format::Iso => "iso",
            Format::Qcow2 => "qcow2",
            Format::Vmdk => "vmdk",
            Format::Vhdx => "vhdx",
            Format::Vhd => "vhd",
            Format::Vdi => "vdi",
        }
    }

    /// QEMU's name, with its options. For a vhd of VirtualBox or Azure, QEMU would take the size from the geometry, which
    /// is rounded down.
    pub fn driver(self) -> &'static str {
        if self == Format::Vhd { "vpc,force_size_calc=current_size" } else { self.name() }
    }

    /// Whether the file is what the guest sees.
    pub fn is_plain(self) -> bool {
        matches!(self, Format::Raw | Format::Iso)
    }
}

/// The error says why the file is refused.
pub fn look_at(path: &Path) -> Result<Content, String> {
    let mut head = Vec::new();
    let opened = File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
    opened.map_err(|error| format!("it can't be read: {error}"))?;
    look(&head)
}

/// `head`: the first MiB of the file, or all of it.
pub fn look(head: &[u8]) -> Result<Content, String> {
    let at = |offset: usize, mark: &[u8]| head.get(offset..).is_some_and(|rest| rest.starts_with(mark));
    let packings = [
        (&b"\x1f\x8b"[..], Packing::Gzip),
        (b"\xfd7zXZ\0", Packing::Xz),
        (header::ZSTD_MAGIC, Packing::Zstd),
        (header::PZSTD_MAGIC, Packing::Zstd),
        (b"BZh", Packing::Bzip2),
    ];
    if head.is_empty() {
        return Err("it is empty".to_owned());
    }
    if let Some((_, packing)) = packings.iter().find(|(mark, _)| at(0, mark)) {
        return Ok(Content::Packed(*packing));
    }
    if at(257, b"ustar") {
        return Ok(Content::Archive);
    }
    if at(0, b"QFI\xfb") {
        return qcow2(head).map(|()| Content::Disk(Format::Qcow2));
    }
    if at(0, b"KDMV") {
        return vmdk(head).map(|()| Content::Disk(Format::Vmdk));
    }
    if at(0, b"# Disk DescriptorFile") {
        return Err("it only describes a disk, whose data are in other files: give its NAME-flat.vmdk, or make one image of it \
                    with `qemu-img convert`".to_owned());
    }
    if at(0, b"rbd image v2") || at(0, b"rbd diff v") {
        return Err("it is an export of Ceph, not a disk: read it with `rbd import --export-format 2` or `rbd import-diff`, \
                    then `pvc storage volume adopt`"
            .to_owned());
    }
    if at(0, b"conectix") {
        // A fixed one has no mark at its beginning. It is a raw image with a footer.
        return vhd(head).map(|()| Content::Disk(Format::Vhd));
    }
    let formats = [(0, &b"vhdxfile"[..], Format::Vhdx), (64, b"\x7f\x10\xda\xbe", Format::Vdi)];
    if let Some((_, _, format)) = formats.iter().find(|(offset, mark, _)| at(*offset, mark)) {
        return Ok(Content::Disk(*format));
    }
    // Many CD images can also be started as a disk.
    if at(32_769, b"CD001") {
        return Ok(Content::Disk(Format::Iso));
    }
    // A boot sector, or a file system without one: ext4, XFS, Btrfs.
    let raw = [(510, &b"\x55\xaa"[..]), (1080, b"\x53\xef"), (0, b"XFSB"), (65_600, b"_BHRfS_M")];
    // Data disks: LUKS, LVM, swap, or nothing yet.
    let data = [(0, &b"LUKS\xba\xbe"[..]), (512, b"LABELONE"), (4086, b"SWAPSPACE2")];
    let is_blank = head.len() as u64 >= HEAD_BYTES && head.iter().all(|byte| *byte == 0);
    if is_blank || raw.iter().chain(&data).any(|(offset, mark)| at(*offset, mark)) {
        return Ok(Content::Disk(Format::Raw));
    }
    let text = String::from_utf8_lossy(&head[..head.len().min(512)]).trim_start().to_lowercase();
    if text.starts_with("<!doctype") || text.starts_with("<html") {
        return Err("it is a web page, not an image: look for the address of the file itself".to_owned());
    }
    Err(match Header::of(head) {
        Some(Header::Stream(what)) => format!("it is {what}, not a disk"),
        // The deltas of ESXi are the only images that are left.
        Some(Header::Image(_)) => "it holds only the difference to another file".to_owned(),
        None if begins_with_size(head) => {
            "it begins like a file of `pvesm export`, which `volume import` reads if it is complete"
                .to_owned()
        }
        None => {
            "it is neither an image of a known format nor a disk that can be started; for a raw data disk: \
             volume import --raw, which does not decompress it, so pipe a compressed one into it"
                .to_owned()
        }
    })
}

/// For a file that is stored as it is. The size that `pvesm export` writes before a disk would shift all of it.
pub fn refuse_prefixed(head: &[u8], file_bytes: u64) -> Result<(), String> {
    let advice = match header::prefixed(head, file_bytes).map_err(|error| error.to_string())? {
        None => return Ok(()),
        Some(Prefixed::Raw) => "send it without its first 8 bytes",
        Some(Prefixed::Image) => "send it without its first 8 bytes, and not as a raw disk",
    };
    Err(format!("it is a file of `pvesm export`, which begins with the disk's size: {advice}"))
}

fn begins_with_size(head: &[u8]) -> bool {
    let stated = number(head, 0).map_or(0, u64::from_le_bytes);
    (1..=DISK_BYTES_MAX).contains(&stated) && stated.is_multiple_of(1 << 20)
}

fn number(head: &[u8], at: usize) -> Option<[u8; 8]> {
    head.get(at..at + 8)?.try_into().ok()
}

/// Offsets are from QEMU's docs/interop/qcow2.txt.
fn qcow2(head: &[u8]) -> Result<(), String> {
    let big = |at| number(head, at).map(u64::from_be_bytes);
    let four = |at: usize| head.get(at..at + 4)?.try_into().ok().map(u32::from_be_bytes);
    let (Some(version), Some(backing), Some(encryption)) = (four(4), big(8), four(32)) else {
        return Err("it ends within its header".to_owned());
    };
    if version == 1 {
        return Err(
            "it is a qcow image of version 1: make a qcow2 image of it with `qemu-img convert`".to_owned()
        );
    }
    if backing != 0 {
        return Err("it has a backing file: make it whole with `qemu-img convert`".to_owned());
    }
    if encryption != 0 {
        return Err("it is encrypted".to_owned());
    }
    // Only from version 3 on there are such features. Bit 2: the data are in another file.
    if version >= 3 && big(72).is_none_or(|features| features & 4 != 0) {
        return Err("its data are in another file".to_owned());
    }
    // Bit 1. QEMU lets no VM write to such an image, but reads it without a word.
    if version >= 3 && big(72).is_some_and(|features| features & 2 != 0) {
        return Err("QEMU has marked it as corrupt: repair a copy with `qemu-img check -r all`".to_owned());
    }
    Ok(())
}

/// A sparse extent with the description of its disk in it (VMware's "Virtual Disk Format").
fn vmdk(head: &[u8]) -> Result<(), String> {
    let small = |at| number(head, at).map(u64::from_le_bytes).and_then(|number| usize::try_from(number).ok());
    let (capacity, at, length) = (small(12), small(28), small(36));
    let description = at.zip(length).and_then(|(at, length)| {
        let (begin, length) = (at.checked_mul(512)?, length.checked_mul(512)?);
        head.get(begin..begin.checked_add(length)?)
    });
    let text = String::from_utf8_lossy(description.unwrap_or_default()).to_lowercase();
    if capacity.is_none_or(|capacity| capacity == 0) || !text.contains("parentcid=ffffffff") {
        return Err("a part of its disk is in another file: give the .vmdk that describes the disk to `qemu-img convert`".to_owned());
    }
    Ok(())
}

/// Offset 60: the type of the disk. 4 is the difference to another one.
fn vhd(head: &[u8]) -> Result<(), String> {
    match head.get(60..64) {
        Some([0, 0, 0, 4]) | None => Err("it holds only the difference to another file".to_owned()),
        Some(_) => Ok(()),
    }
}

/// Whether it ends a fixed vhd with a disk of this size. Offset 48: the size. Offset 60: the type.
pub fn is_vhd_footer(footer: &[u8], disk_bytes: u64) -> bool {
    footer.starts_with(b"conectix")
        && number(footer, 48) == Some(disk_bytes.to_be_bytes())
        && matches!(footer.get(60..64), Some([0, 0, 0, 2]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    fn with(marks: &[(usize, &[u8])]) -> Vec<u8> {
        let mut head = vec![0; 70_000];
        for (at, mark) in marks {
            head[*at..at + mark.len()].copy_from_slice(mark);
        }
        head
    }

    #[test]
    fn what_a_file_is() {
        let disk = |format| Ok(Content::Disk(format));
        let vmdk =
            |parent: &'static [u8]| with(&[(0, b"KDMV"), (12, &[8]), (28, &[1]), (36, &[20]), (512, parent)]);
        for (head, expected) in [
            (with(&[(510, b"\x55\xaa")]), disk(Format::Raw)),
            (with(&[(510, b"\x55\xaa"), (32_769, b"CD001")]), disk(Format::Iso)),
            (with(&[(0, b"QFI\xfb\0\0\0\x03")]), disk(Format::Qcow2)),
            (with(&[(0, b"QFI\xfb\0\0\0\x03"), (15, b"\x68")]), Err("backing file")),
            (with(&[(0, b"QFI\xfb\0\0\0\x03"), (79, b"\x04")]), Err("another file")),
            (with(&[(0, b"QFI\xfb\0\0\0\x03"), (79, b"\x02")]), Err("corrupt")),
            (with(&[(0, b"QFI\xfb\0\0\0\x02"), (79, b"\x04")]), disk(Format::Qcow2)),
            (with(&[(0, b"QFI\xfb\0\0\0\x01"), (32, b"\x0c\x09")]), Err("version 1")),
            (vmdk(b"parentCID=ffffffff"), disk(Format::Vmdk)),
            (vmdk(b"parentCID=12345678"), Err("another file")),
            (with(&[(0, b"# Disk DescriptorFile")]), Err("only describes")),
            (with(&[(0, b"vhdxfile")]), disk(Format::Vhdx)),
            (with(&[(0, b"conectix"), (63, b"\x03")]), disk(Format::Vhd)),
            (with(&[(0, b"conectix"), (63, b"\x04")]), Err("difference")),
            (with(&[(0, b"\x1f\x8b")]), Ok(Content::Packed(Packing::Gzip))),
            (with(&[(257, b"ustar")]), Ok(Content::Archive)),
            (b"  <!DOCTYPE html>".to_vec(), Err("web page")),
            (b"hello".to_vec(), Err("neither")),
            (with(&[(0, b"VMA\0")]), Err("a vzdump archive, not a disk")),
            (with(&[(0, b"PK\x03\x04")]), Err("a zip archive, not a disk")),
            (with(&[(0, b"COWD")]), Err("difference")),
            (with(&[(2, b"\x40"), (518, b"\x55\xaa")]), Err("pvesm export")),
            (Vec::new(), Err("empty")),
        ] {
            match (look(&head), expected) {
                (Err(why), Err(part)) => assert!(why.contains(part), "{why}"),
                (found, expected) => assert_eq!(found, expected.map_err(str::to_owned)),
            }
        }
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::default() })]

        /// Whatever follows the marks, a file that names another one is refused, and nothing panics.
        #[test]
        fn headers_of_all_kinds(mark in 0..5_usize, rest in proptest::collection::vec(any::<u8>(), 0..2000)) {
            let marks = [&b"QFI\xfb"[..], b"KDMV", b"conectix", b"vhdxfile", b""];
            let head = [marks[mark], &rest].concat();
            let found = look(&head);
            if mark == 0 && head.get(8..16).is_some_and(|backing| backing != [0; 8]) {
                prop_assert!(found.is_err());
            }
        }
    }
}
