//! The text file that lists the extents of a VMware disk ("Virtual Disk Format 5.0").

use pvc_model::Rejection;
use pvc_proto::v1::FilePart;

use crate::{FILES_MAX, has_parent, unreadable};

const SECTOR: u64 = 512;

pub fn is_descriptor(bytes: &[u8]) -> bool {
    let letters: Vec<u8> = bytes.iter().filter(|byte| **byte != 0).map(u8::to_ascii_lowercase).collect();
    !bytes.starts_with(b"KDMV") && letters.windows(10).any(|word| word == b"createtype")
}

/// A part without a file is zeroes.
pub fn extents(disk: &str, text: &str) -> Result<Vec<FilePart>, Rejection> {
    let mut parts = Vec::new();
    for line in text.split(['\n', '\0']).map(str::trim).filter(|line| !line.starts_with('#')) {
        let first = line.split_whitespace().next().unwrap_or_default().to_uppercase();
        if ["RW", "RDONLY", "NOACCESS"].contains(&first.as_str()) {
            parts.push(extent(disk, line)?);
        } else if let Some((key, value)) = line.split_once('=') {
            let value = value.trim_matches([' ', '\t', '"']).to_lowercase();
            match key.trim().to_lowercase().as_str() {
                "parentcid" if value != "ffffffff" => return Err(has_parent(disk)),
                "parentfilenamehint" if !value.is_empty() => return Err(has_parent(disk)),
                "encryption.keysafe" => return Err(unreadable(format!("the disk {disk:?} is encrypted"))),
                _ => {}
            }
        }
    }
    if parts.is_empty() || parts.len() > FILES_MAX {
        return Err(unreadable(format!("{disk} must list 1 to {FILES_MAX} extents, not {}", parts.len())));
    }
    Ok(parts)
}

/// `RW 8192 FLAT "name" 0`
fn extent(disk: &str, line: &str) -> Result<FilePart, Rejection> {
    let wrong = || unreadable(format!("{disk} has a line that is no extent: {line:?}"));
    let bytes =
        |sectors: &str| sectors.parse::<u64>().ok().and_then(|it| it.checked_mul(SECTOR)).ok_or_else(wrong);
    let (head, rest) = line.split_once('"').unwrap_or((line, "\""));
    let (file, offset) = rest.rsplit_once('"').ok_or_else(wrong)?;
    let [_, sectors, kind] = head.split_whitespace().collect::<Vec<_>>()[..] else { return Err(wrong()) };
    let offset = offset.split_whitespace().next().map_or(Ok(0), bytes)?;
    let part = FilePart { file: file.to_owned(), offset, size_bytes: bytes(sectors)?, sparse: false };
    match kind.to_uppercase().as_str() {
        "ZERO" => Ok(FilePart { file: String::new(), ..part }),
        _ if file.is_empty() => Err(wrong()),
        "FLAT" | "VMFS" => Ok(part),
        "SPARSE" => Ok(FilePart { sparse: true, offset: 0, ..part }),
        "VMFSSPARSE" | "SESPARSE" => Err(has_parent(disk)),
        _ => Err(unreadable(format!(
            "the disk {disk:?} is on a device of the host ({kind}); export the VM as an OVF"
        ))),
    }
}
