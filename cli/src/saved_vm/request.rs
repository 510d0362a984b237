//! Tells the cluster about the files of a saved VM: their sizes, the small ones' content, and the first bytes of disks.

use std::io;

use pvc_import::archive::qcow2;
use pvc_import::archive::sparse::ReadAt as _;
use pvc_import::{Role, Survey, TEXT_BYTES_MAX, VMDK_DESCRIPTOR_BYTES_MAX, ending, is_vmdk_snapshot};
use pvc_proto::v1::{ImportVmRequest, SmallFile, TaskFile};

use super::{Entry, Place, SavedVm, staging};
use crate::failure::Failure;
use crate::upload::{Scratch, Window};

/// How much of the saved VM a request is about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    Descriptor,
    /// No disk is unpacked.
    Headers,
    Everything,
}

impl SavedVm {
    /// Adds the files to the request. Returns what this computer has found in the descriptor.
    pub fn describe(&mut self, request: &mut ImportVmRequest, depth: Depth) -> Result<Survey, Failure> {
        request.descriptor_name.clone_from(&self.descriptor);
        request.contents = self.small_files(depth)?;
        request.files = self.listing(depth);
        let survey = Survey::of(request);
        for (name, role) in &survey.heads {
            if request.contents.iter().all(|file| file.name != *name)
                && let Some(data) =
                    self.head(name, *role, depth).map_err(|error| self.unreadable(name, &error))?
            {
                request.contents.push(SmallFile { name: name.clone(), data });
            }
        }
        // A firmware's state may have been expanded.
        request.files = self.listing(depth);
        Ok(survey)
    }

    fn listing(&self, depth: Depth) -> Vec<TaskFile> {
        let listed = |(name, entry): (&String, &Entry)| TaskFile {
            name: name.clone(),
            size_bytes: entry.size_bytes,
            volume: self.given.get(name).map(|given| given.disk.clone()).unwrap_or_default(),
            ..TaskFile::default()
        };
        if depth == Depth::Descriptor { Vec::new() } else { self.files.iter().map(listed).collect() }
    }

    fn small_files(&mut self, depth: Depth) -> Result<Vec<SmallFile>, Failure> {
        let is_beside_given = |file: &TaskFile| file.name.contains('/') && file.volume.is_empty();
        let is_small = |file: &TaskFile| match ending(&file.name).as_str() {
            _ if file.name == self.descriptor => true,
            // Beside a given disk are the descriptors of others.
            _ if depth == Depth::Descriptor || is_beside_given(file) && !is_vmdk_snapshot(&file.name) => {
                false
            }
            "mf" => ending(&self.descriptor) == "ovf" && file.size_bytes > 0,
            "vmdk" => (1..=VMDK_DESCRIPTOR_BYTES_MAX).contains(&file.size_bytes),
            _ => false,
        };
        let small: Vec<TaskFile> = self.listing(Depth::Everything).into_iter().filter(is_small).collect();
        let mut contents = Vec::new();
        let mut total = 0;
        for TaskFile { name, size_bytes, .. } in small {
            if size_bytes.saturating_add(total) > TEXT_BYTES_MAX as u64 {
                let error =
                    io::Error::other(format!("the descriptors have more than {} MiB", TEXT_BYTES_MAX >> 20));
                return Err(self.unreadable(&name, &error));
            }
            let data = self.window(&name).and_then(|window| window.read_at(0, size_bytes as usize));
            let data = data.map_err(|error| self.unreadable(&name, &error))?;
            // The empty extents of a split disk are small too.
            if !data.starts_with(b"KDMV") {
                total += size_bytes;
                contents.push(SmallFile { name, data });
            }
        }
        Ok(contents)
    }

    /// None: a vzdump archive has only raw disks, and `check` reports a member that can't be read.
    fn head(&mut self, name: &str, role: Role, depth: Depth) -> io::Result<Option<Vec<u8>>> {
        let head = match (self.entry(name)?.place, role) {
            (Place::Vzdump, Role::Disk | Role::Variables) | (Place::Refused(_), Role::Disk) => {
                return Ok(None);
            }
            (Place::Vzdump, Role::TpmState) if depth != Depth::Everything => {
                staging::head_in_vzdump(&self.path, name)?
            }
            (Place::Zip(index), Role::Disk) => staging::head_in_zip(&self.path, index)?,
            (_, Role::Disk) => self.window(name)?.head()?,
            (_, Role::Variables | Role::TpmState) => self.expanded(name)?.head()?,
        };
        Ok(Some(head))
    }

    /// The raw content of a small qcow2 image takes its place. The plan says what becomes of any other file.
    fn expanded(&mut self, name: &str) -> io::Result<Window> {
        let window = self.window(name)?;
        let Ok(raw) = qcow2::expand(&window) else { return Ok(window) };
        let window = Window::whole(Scratch::of_stream(&raw[..], u64::MAX)?)?;
        self.files.insert(name.to_owned(), Entry::open(window.clone()));
        Ok(window)
    }
}
