//! Reads OVA files: tar archives with a description of a VM (OVF) and its disks. Nothing is unpacked on this computer, and
//! the description can name only members of the archive.

mod ovf;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

pub use ovf::{Content, Machine};

const MEMBERS_MAX: usize = 256;
const TEXT_BYTES_MAX: u64 = 1 << 20;

#[derive(Default)]
pub struct Archive {
    /// Where each member begins, and its length.
    members: BTreeMap<String, (u64, u64)>,
    description: String,
    /// The checksums of the members. It may be empty.
    manifest: String,
}

impl Archive {
    pub fn open(path: &Path) -> Result<Self, String> {
        let broken = |_| "it is no tar archive, or it is not complete".to_owned();
        let mut tar = tar::Archive::new(File::open(path).map_err(|error| error.to_string())?);
        let mut archive = Archive::default();
        for (index, entry) in tar.entries_with_seek().map_err(broken)?.enumerate() {
            if index == MEMBERS_MAX {
                return Err(format!("it has more than {MEMBERS_MAX} files"));
            }
            let entry = entry.map_err(broken)?;
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let name = path.rsplit('/').next().unwrap_or_default();
            // macOS adds a file "._NAME" for each file.
            if !entry.header().entry_type().is_file() || name.starts_with("._") {
                continue;
            }
            archive.members.insert(name.to_owned(), (entry.raw_file_position(), entry.size()));
            match name.to_lowercase().rsplit('.').next() {
                Some("ovf") => archive.description = text(entry)?,
                Some("mf") => archive.manifest = text(entry)?,
                _ => {}
            }
        }
        Ok(archive)
    }

    pub fn machine(&self) -> Result<Machine, String> {
        if self.description.is_empty() {
            return Err("it has no description of a VM (a file NAME.ovf)".to_owned());
        }
        ovf::read(&self.description)
    }

    /// Where a member begins, and its length.
    pub fn member(&self, name: &str) -> Result<(u64, u64), String> {
        let found = self.members.get(name).or_else(|| self.members.get(&name.replace("%20", " ")));
        found.copied().ok_or_else(|| format!("the disk {name:?} is not in the archive"))
    }

    /// The member's SHA-256 from the manifest. Empty: it has none.
    pub fn sha256(&self, name: &str) -> String {
        let sum = |line: &str| {
            let (member, sum) = line.strip_prefix("SHA256")?.rsplit_once('=')?;
            (member.trim() == format!("({name})")).then(|| sum.trim().to_lowercase())
        };
        self.manifest.lines().find_map(sum).unwrap_or_default()
    }
}

fn text(member: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    member.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        return Err(format!("its description has more than {} MiB", TEXT_BYTES_MAX >> 20));
    }
    pvc_model::written::text(&bytes).map_err(|error| format!("its description: {error}"))
}
