//! The files of a repository in a directory. All calls block.
//!
//! What must never happen here: a mount that has gone looks like an empty repository, or gets a file written below its mount point.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::Id;

use crate::store::{LOCKS, Listed, id_at};

/// Follows the name of a file that is being written.
const UNFINISHED: char = '#';

pub struct Directory {
    path: PathBuf,
    pub anchor: Mutex<Option<Anchor>>,
}

/// The file by which the repository is recognized.
#[derive(Clone)]
pub struct Anchor {
    pub path: String,
    pub content: Bytes,
}

pub struct Space {
    pub free: u64,
    pub total: u64,
}

/// The directory, held open for one call. Its paths stay in the same file system, whatever is mounted or unmounted meanwhile.
struct Held(File);

impl Held {
    fn join(&self, file: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{file}", self.0.as_raw_fd()).into()
    }
}

/// [`ErrorKind::NotFound`] always means the repository. A file that is missing is `None`.
impl Directory {
    /// `create`: a missing directory is made, but not its parent.
    pub fn open(path: PathBuf, create: bool) -> io::Result<Self> {
        if create && !path.exists() {
            fs::create_dir(&path)?;
        }
        path.read_dir()?;
        Ok(Directory { path, anchor: Mutex::default() })
    }

    fn recognize(&self, held: &Held) -> io::Result<()> {
        let pinned = self.anchor.lock().clone();
        match pinned {
            Some(anchor) if fs::read(held.join(&anchor.path))? != anchor.content => {
                Err(ErrorKind::NotFound.into())
            }
            _ => Ok(()),
        }
    }

    fn hold(&self) -> io::Result<Held> {
        let held = Held(File::open(&self.path)?);
        self.recognize(&held)?;
        Ok(held)
    }

    /// What is found proves itself by its hash, so only a miss has to recognize the repository.
    fn find<T>(&self, file: &str, call: impl FnOnce(PathBuf) -> io::Result<T>) -> io::Result<Option<T>> {
        let held = Held(File::open(&self.path)?);
        let found = unless_missing(call(held.join(file)))?;
        if found.is_none() {
            self.recognize(&held)?;
        }
        Ok(found)
    }

    pub fn read(&self, file: &str) -> io::Result<Option<Bytes>> {
        self.find(file, |path| fs::read(path).map(Bytes::from))
    }

    /// Returns less if the file ends earlier.
    pub fn read_range(&self, file: &str, offset: u64, length: u32) -> io::Result<Option<Bytes>> {
        self.find(file, |path| {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(offset))?;
            let mut content = Vec::with_capacity(length as usize);
            file.take(length.into()).read_to_end(&mut content)?;
            Ok(content.into())
        })
    }

    pub fn size(&self, file: &str) -> io::Result<Option<u64>> {
        self.find(file, |path| Ok(path.metadata()?.len()))
    }

    pub fn ids(&self, folder: &str) -> io::Result<Vec<Id>> {
        let mut ids = Vec::new();
        visit(&self.hold()?.join(folder), "", &mut |_, entry| ids.extend(id_at(folder, &entry.path())))?;
        Ok(ids)
    }

    /// The files whose IDs begin with `digit`. One whose size can't be read counts as empty.
    pub fn sizes(&self, folder: &str, digit: &str) -> io::Result<Vec<Listed>> {
        let mut files = Vec::new();
        visit(&self.hold()?.join(folder), digit, &mut |_, entry| {
            let size = unless_missing(entry.path().metadata().map(|file| file.len())).unwrap_or(Some(0));
            files.extend(id_at(folder, &entry.path()).zip(size).map(|(id, size)| Listed { id, size }));
        })?;
        Ok(files)
    }

    pub fn top(&self) -> io::Result<Vec<String>> {
        self.path.read_dir()?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    /// The file is whole or absent, and durable afterwards.
    pub fn write(&self, file: &str, content: &[u8]) -> io::Result<()> {
        let held = self.hold()?;
        let folder = make_folders(&held, file)?;
        let unfinished = held.join(&format!("{file}{UNFINISHED}{}", Id::random().as_u32()));
        let write = || {
            let mut output = File::create_new(&unfinished)?;
            if file.starts_with(LOCKS) {
                // Another cluster may come as another user, and would wait for a lock that it can't read. It is encrypted.
                drop(output.set_permissions(fs::Permissions::from_mode(0o644)));
            }
            output.write_all(content)?;
            output.sync_all()?;
            fs::rename(&unfinished, held.join(file))
        };
        write().inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
        File::open(folder)?.sync_all()
    }

    pub fn remove(&self, file: &str) -> io::Result<()> {
        let held = self.hold()?;
        let path = held.join(file);
        match unless_missing(fs::remove_file(&path))?.and(path.parent()) {
            Some(folder) => File::open(folder)?.sync_all(),
            None => Ok(()),
        }
    }

    /// Removes what killed writers have left.
    pub fn remove_unfinished(&self, folder: &str) -> io::Result<()> {
        visit(&self.hold()?.join(folder), "", &mut |name, entry| {
            if name.split_once(UNFINISHED).is_some_and(|(id, _)| id.parse::<Id>().is_ok()) {
                // The next prune tries again.
                drop(fs::remove_file(entry.path()));
            }
        })
    }

    pub fn space(&self) -> io::Result<Space> {
        let counts = rustix::fs::fstatvfs(&self.hold()?.0)?;
        Ok(Space { free: counts.f_bavail * counts.f_frsize, total: counts.f_blocks * counts.f_frsize })
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the file's folder.
fn make_folders(held: &Held, file: &str) -> io::Result<PathBuf> {
    let mut parent = held.join("");
    for (end, _) in file.match_indices('/') {
        let folder = held.join(&file[..end]);
        match fs::create_dir(&folder) {
            Ok(()) => File::open(parent)?.sync_all()?,
            Err(_) if folder.is_dir() => {}
            Err(error) => return Err(error),
        }
        parent = folder;
    }
    Ok(parent)
}

/// Calls `each` for the files of a folder, and of its subfolders "00" to "ff". Only names that begin with `digit` count.
fn visit(folder: &Path, digit: &str, each: &mut dyn FnMut(&str, &fs::DirEntry)) -> io::Result<()> {
    for entry in unless_missing(folder.read_dir())?.into_iter().flatten() {
        let entry = entry?;
        match entry.file_name().to_str() {
            Some(name) if !name.starts_with(digit) => {}
            Some(name) if name.len() == 2 && entry.path().is_dir() => visit(&entry.path(), digit, each)?,
            Some(name) => each(name, &entry),
            None => {}
        }
    }
    Ok(())
}
