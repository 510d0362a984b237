//! What the first bytes of a disk's file say about it. A guest can write any header to a raw disk, so this is only one witness.

use crate::machine::MIB;

/// How much of a file is examined.
pub const HEAD_BYTES: usize = 4096;
/// `pvesm export` writes the disk's size before it, in little-endian order.
pub const PREFIX_BYTES: u64 = 8;
pub const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";
/// pzstd begins with a skippable frame.
pub const PZSTD_MAGIC: &[u8] = b"\x50\x2a\x4d\x18";
pub(crate) const SECTOR: u64 = 512;
const DISK_BYTES_MAX: u64 = 64 << 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Raw,
    Qcow2,
    Vmdk,
    Vhdx,
    Vhd,
    Vdi,
}

impl Format {
    const ALL: [Format; 6] =
        [Format::Raw, Format::Qcow2, Format::Vmdk, Format::Vhdx, Format::Vhd, Format::Vdi];

    pub fn name(self) -> &'static str {
        match self {
            Format::Raw => "raw",
            Format::Qcow2 => "qcow2",
            Format::Vmdk => "vmdk",
            Format::Vhdx => "vhdx",
            Format::Vhd => "vhd",
            Format::Vdi => "vdi",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Format> {
        // QEMU's name.
        let name = if name == "vpc" { "vhd" } else { name };
        Format::ALL.into_iter().find(|format| format.name().eq_ignore_ascii_case(name))
    }

    /// What a file's name suggests.
    pub(crate) fn of_file(name: &str) -> Option<Format> {
        if name.to_lowercase().ends_with("-flat.vmdk") {
            return Some(Format::Raw);
        }
        Format::named(&crate::ending(name))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Header {
    Image(Image),
    /// It must be unpacked or received. With what it is: "a gzip file".
    Stream(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Image {
    pub format: Format,
    /// What the guest sees. None: that is not in the head.
    pub size_bytes: Option<u64>,
    pub defect: Option<Defect>,
}

/// Why an image does not give a whole disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    Parent,
    Encrypted,
    ExternalData,
    /// The predecessor of qcow2 has the same magic number.
    Version1,
}

struct Magic {
    offset: usize,
    bytes: &'static [u8],
    stream: &'static str,
}

const STREAMS: [Magic; 15] = [
    Magic { offset: 0, bytes: b"\x1f\x8b\x08", stream: "a gzip file" },
    Magic { offset: 0, bytes: b"\xfd7zXZ\0", stream: "an xz file" },
    Magic { offset: 0, bytes: ZSTD_MAGIC, stream: "a zstd file" },
    Magic { offset: 0, bytes: PZSTD_MAGIC, stream: "a zstd file" },
    Magic { offset: 0, bytes: b"BZh", stream: "a bzip2 file" },
    Magic { offset: 0, bytes: b"\x89LZO", stream: "an lzop file" },
    Magic { offset: 0, bytes: b"\x04\x22\x4d\x18", stream: "an lz4 file" },
    Magic { offset: 0, bytes: b"7z\xbc\xaf\x27\x1c", stream: "a 7z archive" },
    Magic { offset: 0, bytes: b"QED\0", stream: "a QED image" },
    Magic { offset: 0, bytes: b"PK\x03\x04", stream: "a zip archive" },
    Magic { offset: 0, bytes: b"VMA\0", stream: "a vzdump archive" },
    Magic { offset: 257, bytes: b"ustar", stream: "a tar archive" },
    Magic { offset: 0, bytes: b"rbd image v2", stream: "an export of Ceph in format 2" },
    Magic { offset: 0, bytes: b"rbd diff v", stream: "a diff of Ceph" },
    Magic { offset: 8, bytes: b"\xac\xcb\xba\xf5\x02\0\0\0", stream: "a stream of `zfs send`" },
];

pub(crate) fn has(head: &[u8], offset: usize, magic: &[u8]) -> bool {
    head.get(offset..).is_some_and(|rest| rest.starts_with(magic))
}

pub(crate) fn field<const N: usize>(head: &[u8], offset: usize) -> Option<[u8; N]> {
    head.get(offset..)?.first_chunk().copied()
}

impl Header {
    /// None: it has no magic number, as a raw disk.
    pub fn of(head: &[u8]) -> Option<Header> {
        let stream = || STREAMS.iter().find(|magic| has(head, magic.offset, magic.bytes));
        image(head).map(Header::Image).or_else(|| Some(Header::Stream(stream()?.stream)))
    }
}

fn image(head: &[u8]) -> Option<Image> {
    /// The type of a differencing disk, in both vhd and vdi.
    const DIFFERENCING: u32 = 4;
    let parent_if = |kind: Option<u32>| (kind == Some(DIFFERENCING)).then_some(Defect::Parent);
    if has(head, 0, b"QFI\xfb") {
        Some(qcow2(head))
    } else if has(head, 0, b"KDMV") {
        Some(sparse_vmdk(head))
    } else if has(head, 0, b"COWD") || has(head, 0, b"\xbe\xba\xfe\xca\0\0\0\0") {
        // The deltas of ESXi: vmfsSparse and seSparse.
        Some(Image { format: Format::Vmdk, size_bytes: None, defect: Some(Defect::Parent) })
    } else if has(head, 0, b"vhdxfile") {
        Some(Image { format: Format::Vhdx, size_bytes: None, defect: None })
    } else if has(head, 0, b"conectix") {
        let defect = parent_if(field(head, 60).map(u32::from_be_bytes));
        Some(Image { format: Format::Vhd, size_bytes: field(head, 48).map(u64::from_be_bytes), defect })
    } else if has(head, 64, b"\x7f\x10\xda\xbe") {
        let defect = parent_if(field(head, 76).map(u32::from_le_bytes));
        Some(Image { format: Format::Vdi, size_bytes: field(head, 368).map(u64::from_le_bytes), defect })
    } else {
        None
    }
}

/// Offsets are from QEMU's docs/interop/qcow2.txt.
fn qcow2(head: &[u8]) -> Image {
    const EXTERNAL_DATA: u64 = 1 << 2;
    let small = |offset| field(head, offset).map_or(0, u32::from_be_bytes);
    let large = |offset| field(head, offset).map_or(0, u64::from_be_bytes);
    let defect = if small(4) == 1 {
        Some(Defect::Version1)
    } else if large(8) != 0 {
        Some(Defect::Parent)
    } else if small(32) != 0 {
        Some(Defect::Encrypted)
    } else {
        (small(4) >= 3 && large(72) & EXTERNAL_DATA != 0).then_some(Defect::ExternalData)
    };
    Image { format: Format::Qcow2, size_bytes: Some(large(24)), defect }
}

/// A whole disk has its descriptor after the header. An extent of a split disk has none there.
fn sparse_vmdk(head: &[u8]) -> Image {
    let bytes = |offset| field(head, offset).map_or(0, u64::from_le_bytes).saturating_mul(SECTOR);
    let descriptor = usize::try_from(bytes(28)).ok().and_then(|start| head.get(start..)).unwrap_or_default();
    let text = String::from_utf8_lossy(descriptor).to_lowercase();
    let defect = match text.split_once("parentcid=") {
        _ if bytes(28) == 0 || descriptor.first() == Some(&0) => Some(Defect::ExternalData),
        Some((_, parent)) if !parent.starts_with("ffffffff") => Some(Defect::Parent),
        _ => None,
    };
    Image { format: Format::Vmdk, size_bytes: Some(bytes(12)), defect }
}

/// What follows the size in a file of `pvesm export`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prefixed {
    /// `raw+size`
    Raw,
    /// `qcow2+size` and `vmdk+size`
    Image,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "it is a disk of {stated} bytes from `pvesm export`, but {found} bytes follow its size; \
     if it is a whole raw disk that only begins so, convert it to qcow2"
)]
pub struct PrefixError {
    stated: u64,
    found: u64,
}

/// None: the file begins with the disk. A raw disk has whole sectors, so its guest can't make it lose its first bytes.
pub fn prefixed(head: &[u8], file_bytes: u64) -> Result<Option<Prefixed>, PrefixError> {
    let stated = field(head, 0).map_or(0, u64::from_le_bytes);
    if stated == 0 || !stated.is_multiple_of(SECTOR) {
        return Ok(None);
    }
    let found = file_bytes.saturating_sub(PREFIX_BYTES);
    if file_bytes.is_multiple_of(SECTOR) {
        // A full file system cuts a file at a whole block.
        let is_cut = found < stated && stated <= DISK_BYTES_MAX;
        return if is_cut { Err(PrefixError { stated, found }) } else { Ok(None) };
    }
    if found == stated {
        Ok(Some(Prefixed::Raw))
    } else if image(&head[PREFIX_BYTES as usize..]).is_some_and(|image| image.size_bytes == Some(stated)) {
        Ok(Some(Prefixed::Image))
    } else if found.is_multiple_of(SECTOR) || stated.is_multiple_of(MIB) && stated <= DISK_BYTES_MAX {
        Err(PrefixError { stated, found })
    } else {
        Ok(None)
    }
}
