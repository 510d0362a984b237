//! The files of a saved VM on this computer: an exported directory, or an OVA archive. Nothing is unpacked. The cluster reads the
//! descriptor, and can ask only for the files that are listed here.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use pvc_proto::v1::{ImportVmRequest, TaskFile};

use crate::failure::Failure;
use crate::input;
use crate::upload::Source;

const MEMBERS_MAX: usize = 256;
const TEXT_BYTES_MAX: u64 = 1 << 20;

#[derive(Default)]
pub struct SavedVm {
    path: PathBuf,
    /// The size of each file, and where it begins in the archive. None: it is in the directory.
    files: BTreeMap<String, (u64, Option<u64>)>,
    descriptor_name: String,
    descriptor: String,
    manifest: String,
}

impl SavedVm {
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let refuse = |rule, detail: String| Failure::usage(path.display().to_string(), detail).rule(rule);
        let mut saved = SavedVm { path: path.to_owned(), ..SavedVm::default() };
        if path.is_file() {
            saved.read_archive().map_err(|detail| refuse("file-must-be-ova", detail))?;
        } else {
            saved.read_directory().map_err(|detail| refuse("folder-must-hold-a-vm", detail))?;
            saved.descriptor = input::file(&path.join(&saved.descriptor_name))?;
        }
        Ok(saved)
    }

    pub fn request(&self) -> ImportVmRequest {
        let file = |(name, (size_bytes, _)): (&String, &(u64, _))| TaskFile {
            name: name.clone(),
            size_bytes: *size_bytes,
            ..TaskFile::default()
        };
        ImportVmRequest {
            descriptor_name: self.descriptor_name.clone(),
            descriptor_content: self.descriptor.clone(),
            manifest: self.manifest.clone(),
            files: self.files.iter().map(file).collect(),
            ..ImportVmRequest::default()
        }
    }

    pub fn source(&self, file: &TaskFile) -> Result<Source, Failure> {
        let source = match self.files.get(&file.name) {
            Some((length, Some(begin))) => Source::open(&self.path)?.part(*begin, *length)?,
            Some((_, None)) => Source::open(&self.path.join(&file.name))?,
            None => {
                return Err(Failure::usage(
                    self.path.display().to_string(),
                    format!("it has no file {:?}", file.name),
                ));
            }
        };
        Ok(source.exported_with(&file.crc32))
    }

    fn read_directory(&mut self) -> Result<(), String> {
        let entries = std::fs::read_dir(&self.path).map_err(|error| error.to_string())?;
        let file = |entry: std::fs::DirEntry| {
            let found = entry.path().metadata().ok().filter(|found| found.is_file())?;
            Some((
                entry.file_name().into_string().ok().filter(|name| !is_of_macos(name))?,
                (found.len(), None),
            ))
        };
        self.files = entries.flatten().filter_map(file).collect();
        let specs: Vec<&String> = self.files.keys().filter(|name| name.ends_with(".yaml")).collect();
        let [name] = specs[..] else {
            return Err("it must have one file NAME.yaml, as `pvc vm export` makes it".to_owned());
        };
        self.descriptor_name = name.clone();
        Ok(())
    }

    fn read_archive(&mut self) -> Result<(), String> {
        let broken = |_| "it is not a tar archive, or it is not complete".to_owned();
        let archive = File::open(&self.path).map_err(|error| error.to_string())?;
        let length = archive.metadata().map_err(|error| error.to_string())?.len();
        let mut tar = tar::Archive::new(archive);
        for (index, entry) in tar.entries_with_seek().map_err(broken)?.enumerate() {
            if index == MEMBERS_MAX {
                return Err(format!("it has more than {MEMBERS_MAX} files"));
            }
            let entry = entry.map_err(broken)?;
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let name = path.rsplit('/').next().unwrap_or_default();
            if !entry.header().entry_type().is_file() || is_of_macos(name) {
                continue;
            }
            if entry.raw_file_position().saturating_add(entry.size()) > length {
                return Err("it is not complete".to_owned());
            }
            self.files.insert(name.to_owned(), (entry.size(), Some(entry.raw_file_position())));
            match name.to_lowercase().rsplit('.').next() {
                Some("ovf") => (self.descriptor_name, self.descriptor) = (name.to_owned(), text(entry)?),
                Some("mf") => self.manifest = text(entry)?,
                _ => {}
            }
        }
        if self.descriptor.is_empty() {
            Err("it has no description of a VM (a file NAME.ovf)".to_owned())
        } else {
            Ok(())
        }
    }
}

/// macOS adds a file "._NAME" for each file.
fn is_of_macos(name: &str) -> bool {
    name.starts_with("._")
}

fn text(member: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    member.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        return Err(format!("its description has more than {} MiB", TEXT_BYTES_MAX >> 20));
    }
    pvc_model::written::text(&bytes).map_err(|error| format!("its description: {error}"))
}
