//! The text file that lists the extents of a VMware disk ("Virtual Disk Format 5.0").

use pvc_model::Rejection;
use pvc_proto::v1::FilePart;

use crate::header::SECTOR;
use crate::{FILES_MAX, has_parent, unreadable};

pub struct Descriptor {
    pub extents: Vec<Extent>,
    /// What the guest sees. Empty: it does not say.
    pub sector_bytes: String,
}

pub struct Extent {
    /// Without a file, it is zeroes.
    pub part: FilePart,
    /// Its file has nothing else, so a larger one belongs to another disk.
    pub fills_file: bool,
}

pub fn is_descriptor(bytes: &[u8]) -> bool {
    let letters: Vec<u8> = bytes.iter().filter(|byte| **byte != 0).map(u8::to_ascii_lowercase).collect();
    !bytes.starts_with(b"KDMV") && letters.windows(10).any(|word| word == b"createtype")
}

/// Whether VMware would give this name to the changes since a snapshot: "db-000001.vmdk".
pub fn is_vmdk_snapshot(name: &str) -> bool {
    let number = name.strip_suffix(".vmdk").and_then(|stem| stem.rsplit_once('-'));
    number.is_some_and(|(_, digits)| digits.len() == 6 && digits.bytes().all(|digit| digit.is_ascii_digit()))
}

/// Whether VMware would give these names to a disk, and to the changes since its snapshot.
pub fn is_named_below(disk: &str, snapshot: &str) -> bool {
    let stem = disk.strip_suffix("-flat.vmdk").or_else(|| disk.strip_suffix(".vmdk"));
    is_vmdk_snapshot(snapshot) && snapshot.rsplit_once('-').map(|(stem, _)| stem) == stem
}

/// Whether a disk still builds on this parent. A write to the parent changes its CID, so a forgotten snapshot does not count.
pub fn is_child(child: &[u8], parent: &[u8]) -> bool {
    let value = |descriptor: &[u8], wanted: &str| {
        let text = String::from_utf8_lossy(descriptor);
        let mut pairs = text.lines().filter_map(|line| line.split_once('='));
        let (_, value) = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(wanted))?;
        Some(value.trim_matches([' ', '\t', '"']).to_lowercase())
    };
    value(child, "parentCID").is_some_and(|id| Some(id) == value(parent, "CID"))
}

pub fn read(disk: &str, text: &str) -> Result<Descriptor, Rejection> {
    let mut sector_bytes = String::new();
    let mut extents = Vec::new();
    for line in text.split(['\n', '\0']).map(str::trim).filter(|line| !line.starts_with('#')) {
        let first = line.split_whitespace().next().unwrap_or_default().to_uppercase();
        if ["RW", "RDONLY", "NOACCESS"].contains(&first.as_str()) {
            extents.push(extent(disk, line)?);
        } else if let Some((key, value)) = line.split_once('=') {
            let value = value.trim_matches([' ', '\t', '"']).to_lowercase();
            match key.trim().to_lowercase().as_str() {
                "parentcid" if value != "ffffffff" => return Err(has_parent(disk)),
                "parentfilenamehint" if !value.is_empty() => return Err(has_parent(disk)),
                "encryption.keysafe" => return Err(unreadable(format!("the disk {disk:?} is encrypted"))),
                "ddb.logicalsectorsize" => sector_bytes = value,
                _ => {}
            }
        }
    }
    if extents.is_empty() || extents.len() > FILES_MAX {
        return Err(unreadable(format!("{disk} must list 1 to {FILES_MAX} extents, not {}", extents.len())));
    }
    Ok(Descriptor { extents, sector_bytes })
}

/// `RW 8192 FLAT "name" 0`
fn extent(disk: &str, line: &str) -> Result<Extent, Rejection> {
    let wrong = || unreadable(format!("{disk} has a line that is no extent: {line:?}"));
    let bytes =
        |sectors: &str| sectors.parse::<u64>().ok().and_then(|it| it.checked_mul(SECTOR)).ok_or_else(wrong);
    let (head, rest) = line.split_once('"').unwrap_or((line, "\""));
    let (file, offset) = rest.rsplit_once('"').ok_or_else(wrong)?;
    let [_, sectors, kind] = head.split_whitespace().collect::<Vec<_>>()[..] else { return Err(wrong()) };
    let offset = offset.split_whitespace().next().map_or(Ok(0), bytes)?;
    let part = FilePart { file: file.to_owned(), offset, size_bytes: bytes(sectors)?, sparse: false };
    let kind = kind.to_uppercase();
    let part = match kind.as_str() {
        "ZERO" => FilePart { file: String::new(), ..part },
        _ if file.is_empty() => return Err(wrong()),
        "FLAT" | "VMFS" => part,
        "SPARSE" => FilePart { sparse: true, offset: 0, ..part },
        "VMFSSPARSE" | "SESPARSE" => return Err(has_parent(disk)),
        _ => {
            return Err(unreadable(format!("the disk {disk:?} is on a device of the host ({kind})"))
                .help("give that device with --disk, or export the VM as an OVF"));
        }
    };
    Ok(Extent { part, fills_file: kind == "VMFS" })
}
