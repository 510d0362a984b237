//! A file for an upload that consists of several on this computer.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::sync::Arc;
use std::time::SystemTime;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use pvc_client::content::{next_data, read_at};
use pvc_import::archive::sparse::{Extent, ReadAt};
use pvc_import::header::HEAD_BYTES;

use super::local::refuse_locked;

/// A range of an open file.
#[derive(Clone)]
pub struct Window {
    file: Arc<File>,
    begin: u64,
    length: u64,
}

/// Equal for all paths of one file or device.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Identity {
    File { device: u64, inode: u64, offset: u64 },
    Device(u64),
}

impl Window {
    pub fn whole(mut file: File) -> io::Result<Self> {
        let found = file.metadata()?;
        let length =
            if found.file_type().is_block_device() { file.seek(SeekFrom::End(0))? } else { found.len() };
        Ok(Window { file: Arc::new(file), begin: 0, length })
    }

    pub fn identity(&self) -> io::Result<Identity> {
        let found = self.file.metadata()?;
        Ok(match found.file_type().is_block_device() {
            true => Identity::Device(found.rdev()),
            false => Identity::File { device: found.dev(), inode: found.ino(), offset: self.begin },
        })
    }

    pub fn refuse_locked(&self) -> io::Result<()> {
        refuse_locked(&self.file)
    }

    /// Enough to tell its format.
    pub fn head(&self) -> io::Result<Vec<u8>> {
        read_at(&self.file, self.begin, self.length.min(HEAD_BYTES as u64) as usize)
    }

    pub fn length(&self) -> u64 {
        self.length
    }

    /// A length of 0: up to the end.
    pub fn within(&self, offset: u64, length: u64) -> io::Result<Self> {
        let rest = self.length.checked_sub(offset).filter(|rest| *rest >= length);
        let rest = rest.ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "it is not complete"))?;
        Ok(Window {
            file: self.file.clone(),
            begin: self.begin + offset,
            length: if length == 0 { rest } else { length },
        })
    }
}

impl ReadAt for Window {
    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        read_at(&self.file, self.within(offset, length as u64)?.begin, length)
    }
}

pub enum Part {
    Plain(Window),
    Sparse(Extent<Window>),
    /// The length in bytes.
    Zeroes(u64),
}

impl Part {
    fn length(&self) -> u64 {
        match self {
            Part::Plain(window) => window.length,
            Part::Sparse(extent) => extent.size_bytes(),
            Part::Zeroes(length) => *length,
        }
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        match self {
            Part::Plain(window) => window.read_at(offset, length),
            Part::Sparse(extent) => extent.read(offset, length),
            Part::Zeroes(_) => Ok(vec![0; length]),
        }
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        match self {
            Part::Plain(Window { file, begin, length }) => {
                Ok(next_data(file, begin + offset)?.map(|next| next - begin).filter(|next| next < length))
            }
            Part::Sparse(extent) => extent.next_data(offset),
            Part::Zeroes(_) => Ok(None),
        }
    }
}

/// Each with its offset in the whole.
pub(super) struct Parts(Vec<(u64, Part)>);

impl Parts {
    pub fn new(parts: Vec<Part>) -> Self {
        let mut end = 0_u64;
        let placed = |part: Part| {
            let start = end;
            end = end.saturating_add(part.length());
            (start, part)
        };
        Parts(parts.into_iter().map(placed).collect())
    }

    pub fn length(&self) -> u64 {
        self.0.last().map_or(0, |(start, part)| start.saturating_add(part.length()))
    }

    /// The parts that end after this offset.
    fn after(&self, offset: u64) -> &[(u64, Part)] {
        &self.0[self.0.partition_point(|(start, part)| start.saturating_add(part.length()) <= offset)..]
    }

    pub fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut data = Vec::new();
        for (start, part) in
            self.after(offset).iter().take_while(|(start, _)| *start < offset + length as u64)
        {
            let within = offset.saturating_sub(*start);
            let mut piece =
                part.read(within, (part.length() - within).min((length - data.len()) as u64) as usize)?;
            if data.is_empty() { data = piece } else { data.append(&mut piece) }
        }
        Ok(data)
    }

    /// The first offset from this one on that is not in a hole.
    pub fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        for (start, part) in self.after(offset) {
            if let Some(next) = part.next_data(offset.saturating_sub(*start))? {
                return Ok(Some(start + next));
            }
        }
        Ok(None)
    }

    fn files(&self) -> impl Iterator<Item = &File> {
        self.0.iter().filter_map(|(_, part)| match part {
            Part::Plain(window) => Some(&*window.file),
            Part::Sparse(extent) => Some(&*extent.file().file),
            Part::Zeroes(_) => None,
        })
    }

    /// Of the file that was changed last.
    pub fn modified(&self) -> io::Result<SystemTime> {
        self.files().try_fold(SystemTime::UNIX_EPOCH, |last, file| Ok(last.max(file.metadata()?.modified()?)))
    }

    /// It is advice, which not every file system takes.
    pub fn forget_cached(&self) {
        for file in self.files() {
            let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        }
    }

    pub fn refuse_locked(&self) -> io::Result<()> {
        self.files().try_for_each(refuse_locked)
    }
}
