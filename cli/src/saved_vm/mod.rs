//! The files of a saved VM on this computer, in a directory or in an archive. The cluster reads the descriptor.
//!
//! What must never happen here: a file is sent that is not in that directory or archive.

mod containers;
mod staging;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pvc_import::archive::sparse::{Extent, ReadAt as _};
use pvc_import::{DESCRIPTORS, TEXT_BYTES_MAX, VMDK_DESCRIPTOR_BYTES_MAX, ending};
use pvc_proto::v1::{FilePart, ImportVmRequest, SmallFile, TaskFile};

use crate::failure::Failure;
use crate::upload::{Part, Source, Window};

/// Where the content of a file is.
#[derive(Clone)]
enum Place {
    Directory(PathBuf),
    Open(Window),
    /// With its index.
    Zip(usize),
    Vzdump,
    /// An archive has this name in several directories.
    Twice,
}

/// By name, each with its size.
type Files = BTreeMap<String, (u64, Place)>;

pub struct SavedVm {
    path: PathBuf,
    files: Files,
    descriptor: String,
}

fn is_descriptor(name: &str) -> bool {
    let ending = ending(name);
    // The cluster says what to do with the JSON files of the Python PVC.
    ending == "yaml" || ending == "json" || DESCRIPTORS.contains(&ending.as_str())
}

impl SavedVm {
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let is_archive = path.is_file() && !is_descriptor(&name);
        let opened = if is_archive {
            containers::archive(path).and_then(|files| Ok((find_descriptor(&files, &DESCRIPTORS)?, files)))
        } else if path.is_file() {
            let directory =
                path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
            containers::directory(directory).map(|files| (name, files))
        } else {
            let endings = [&["yaml"][..], &DESCRIPTORS].concat();
            containers::directory(path).and_then(|files| Ok((find_descriptor(&files, &endings)?, files)))
        };
        let rule = if is_archive { "file-must-be-ova" } else { "folder-must-hold-a-vm" };
        let (descriptor, files) = opened
            .map_err(|error| Failure::usage(path.display().to_string(), error.to_string()).rule(rule))?;
        Ok(SavedVm { path: path.to_owned(), files, descriptor })
    }

    fn unreadable(&self, name: &str, error: &io::Error) -> Failure {
        Failure::usage(self.path.display().to_string(), format!("{name}: {error}"))
            .rule("file-must-be-readable")
    }

    pub fn request(&mut self) -> Result<ImportVmRequest, Failure> {
        let kind = ending(&self.descriptor);
        let is_small = |name: &str, size: u64| match ending(name).as_str() {
            _ if name == self.descriptor => true,
            "mf" => kind == "ovf" && size > 0,
            "vmdk" => (1..=VMDK_DESCRIPTOR_BYTES_MAX).contains(&size),
            _ => false,
        };
        let files = self.files.iter().map(|(name, (size, _))| TaskFile {
            name: name.clone(),
            size_bytes: *size,
            ..TaskFile::default()
        });
        let files: Vec<TaskFile> = files.collect();
        let small: Vec<&TaskFile> =
            files.iter().filter(|file| is_small(&file.name, file.size_bytes)).collect();
        let (mut contents, mut total) = (Vec::new(), 0);
        for TaskFile { name, size_bytes, .. } in small {
            if size_bytes.saturating_add(total) > TEXT_BYTES_MAX as u64 {
                let error =
                    io::Error::other(format!("the descriptors have more than {} MiB", TEXT_BYTES_MAX >> 20));
                return Err(self.unreadable(name, &error));
            }
            let data = self.window(name).and_then(|window| window.read_at(0, *size_bytes as usize));
            let data = data.map_err(|error| self.unreadable(name, &error))?;
            // The empty extents of a split disk are small too.
            if !data.starts_with(b"KDMV") {
                total += size_bytes;
                contents.push(SmallFile { name: name.clone(), data });
            }
        }
        Ok(ImportVmRequest {
            descriptor_name: self.descriptor.clone(),
            contents,
            files,
            ..ImportVmRequest::default()
        })
    }

    /// One file of the import's task.
    pub fn source(&mut self, name: &str, parts: &[FilePart]) -> Result<Source, Failure> {
        let mut opened = Vec::new();
        for part in parts {
            opened.push(self.part(part).map_err(|error| self.unreadable(&part.file, &error))?);
        }
        let shown =
            if self.path.is_dir() { self.path.join(name).display().to_string() } else { name.to_owned() };
        Source::of_parts(&shown, opened).map_err(|error| self.unreadable(name, &error))
    }

    fn part(&mut self, part: &FilePart) -> io::Result<Part> {
        Ok(match part {
            FilePart { file, .. } if file.is_empty() => Part::Zeroes(part.size_bytes),
            FilePart { sparse: true, .. } => {
                Part::Sparse(Extent::open(self.window(&part.file)?, part.size_bytes)?)
            }
            _ => Part::Plain(self.window(&part.file)?.within(part.offset, part.size_bytes)?),
        })
    }

    /// What is compressed is unpacked first.
    fn window(&mut self, name: &str) -> io::Result<Window> {
        let (size, place) =
            self.files.get(name).cloned().ok_or_else(|| io::Error::other("there is no such file"))?;
        let unpacked = match place {
            Place::Open(window) => return Ok(window),
            Place::Twice => {
                return Err(io::Error::other("the archive has two files of this name; unpack it"));
            }
            Place::Directory(directory) => return self.in_directory(&directory, name),
            Place::Zip(index) => vec![(name.to_owned(), staging::of_zip(&self.path, index, size)?)],
            Place::Vzdump => staging::of_vzdump(&self.path)?,
        };
        for (name, file) in unpacked {
            let window = Window::whole(Arc::new(file))?;
            self.files.insert(name, (window.length(), Place::Open(window)));
        }
        match self.files.get(name) {
            Some((_, Place::Open(window))) => Ok(window.clone()),
            _ => Err(io::Error::other("the archive was changed meanwhile")),
        }
    }

    /// A stranger's archive may have left a link to any file of this computer.
    fn in_directory(&self, directory: &Path, name: &str) -> io::Result<Window> {
        let path = directory.join(name).canonicalize()?;
        let is_own = name == self.descriptor || ending(&self.descriptor) == "yaml";
        if !is_own && !path.starts_with(directory.canonicalize()?) {
            return Err(io::Error::other(
                "it is a link to a file outside the directory; put the descriptor beside that file",
            ));
        }
        Window::whole(Arc::new(File::open(path)?))
    }
}

/// An earlier ending goes before a later one.
fn find_descriptor(files: &Files, endings: &[&str]) -> io::Result<String> {
    let with = |wanted: &&str| {
        files.keys().map(String::as_str).filter(|name| ending(name) == *wanted).collect::<Vec<_>>()
    };
    let detail = match endings.iter().map(with).find(|names| !names.is_empty()).as_deref() {
        Some([name]) => return Ok((*name).to_owned()),
        Some([first, second, ..]) => {
            format!("it has several descriptors, such as {first} and {second}; give one of them as a file")
        }
        _ if let Some(name) =
            ["snapshot.json", "pvcbackup.json"].into_iter().find(|name| files.contains_key(*name)) =>
        {
            return Ok(name.to_owned());
        }
        _ if files.keys().any(|name| ending(name) == "ova") => {
            "it has no descriptor, but an OVA file; give that one".to_owned()
        }
        _ => format!("it has no descriptor of a VM: a file whose name ends in .{}", endings.join(", .")),
    };
    Err(io::Error::other(detail))
}
