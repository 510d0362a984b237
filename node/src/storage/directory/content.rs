//! Where the present content of a volume is.
//!
//! Going back to a snapshot copies it to a new file, and then a pointer leads from the old file to the new one:
//!
//! ```text
//! UID.raw ──UID.next──▶ UID.ID.raw ──UID.ID.next──▶ UID.ID2.raw
//! ```
//! Files and pointers are made once and never replaced. So a host that continues very late with such work can't change
//! the content that a guest has got in the meantime.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use pvc_model::{Name, Uid};

use super::DirectoryStorage;
use crate::storage::copy::copy;
use crate::storage::{Origin, StorageError, StoredSnapshot, StoredVolume, Work};

/// A file that has gone back to a snapshot has this time of change, until something writes to it.
pub(super) const UNWRITTEN: SystemTime = SystemTime::UNIX_EPOCH;

impl DirectoryStorage {
    /// All files that have had the content, oldest first. Only the last one is sure to exist.
    fn contents(&self, volume: Uid) -> Result<Vec<PathBuf>, StorageError> {
        let mut files = vec![self.volume_path(volume)];
        loop {
            let pointer = files[files.len() - 1].with_extension("next");
            match std::fs::read_to_string(&pointer) {
                Ok(next) => files.push(self.directory.join(next.trim())),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(files),
                // The older file must not be used instead.
                Err(error) => return Err(self.failed(format!("read {}", pointer.display()), 0)(error)),
            }
        }
    }

    /// The file with the present content.
    pub(super) fn content_path(&self, volume: Uid) -> Result<PathBuf, StorageError> {
        Ok(self.contents(volume)?.pop().unwrap_or_else(|| self.volume_path(volume)))
    }

    pub(super) fn go_back(
        &self,
        volume: Uid,
        snapshot: &Name,
        id: Uid,
        size_bytes: u64,
        work: &Work,
    ) -> Result<(), StorageError> {
        let name = format!("{volume}.{id}.raw");
        let new = self.directory.join(&name);
        let mut before = self.contents(volume)?;
        if !before.contains(&new) {
            if self.size_of(&new)?.is_none() {
                self.copy_snapshot(volume, snapshot, &new, size_bytes, work).map_err(|error| {
                    let is_final = error.is_lack_of_room() || matches!(error, StorageError::Io { .. });
                    if is_final { StorageError::NotBegun(error.into()) } else { error }
                })?;
            }
            let pointer = before[before.len() - 1].with_extension("next");
            self.make(&pointer, 0, |file| Ok(file.write_all(name.as_bytes())?))?;
            before = self.contents(volume)?;
        }
        let Some(at) = before.iter().position(|file| *file == new) else {
            // Another request was faster, so this one was given up long ago.
            self.remove(&new)?;
            return Err(StorageError::Cancelled);
        };
        before[..at].iter().try_for_each(|old| self.remove(old))
    }

    fn copy_snapshot(
        &self,
        volume: Uid,
        snapshot: &Name,
        new: &Path,
        size_bytes: u64,
        work: &Work,
    ) -> Result<(), StorageError> {
        let (source, length) = self.origin_path(&Origin { volume, snapshot: Some(snapshot.clone()) })?;
        let from = File::open(&source).map_err(self.failed(format!("open {}", source.display()), 0))?;
        let size = size_bytes.max(length);
        // Those of earlier requests have other IDs.
        self.remove_interrupted(&format!(".{volume}."), work);
        let made = self.make(new, size, |to| {
            copy(&from, to, size, || self.room(), work)?;
            Ok(to.set_modified(UNWRITTEN)?)
        });
        made.map(drop)
    }

    /// Deletes all files of the volume, and its snapshots.
    pub(super) fn delete_all(&self, volume: Uid) -> Result<(), StorageError> {
        // If another host is still working on it, it finds that its file is gone, and gives up.
        self.remove_parts(&format!(".{volume}"));
        let (of_it, snapshot_of_it) = (format!("{volume}."), format!("{volume}@"));
        let files = self.files(|name| {
            let ours = name.ends_with(".raw") || name.ends_with(".next");
            // With a snapshot there may be the state of a VM too.
            name.starts_with(&snapshot_of_it) || ours && name.starts_with(&of_it)
        })?;
        self.forget_memory_for(&files)?;
        files.iter().try_for_each(|file| self.remove(file))
    }

    pub(super) fn volumes(&self) -> Result<Vec<StoredVolume>, StorageError> {
        let read = |error| self.failed("list the volumes", 0)(error);
        let mut volumes: BTreeMap<Uid, StoredVolume> = BTreeMap::new();
        let mut snapshots = Vec::new();
        for entry in std::fs::read_dir(&*self.directory).map_err(read)? {
            let entry = entry.map_err(read)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some(stem) = name.strip_suffix(".raw") else { continue };
            let size_bytes = entry.metadata().map_err(read)?.len();
            match stem.split_once('@') {
                None => {
                    let (uid, went_back) = stem.split_once('.').map_or((stem, false), |(uid, _)| (uid, true));
                    let Ok(uid) = uid.parse() else { continue };
                    let size_bytes = match went_back {
                        true => self.size_of(&self.content_path(uid)?)?.unwrap_or(size_bytes),
                        false => size_bytes,
                    };
                    volumes.insert(uid, StoredVolume { uid, size_bytes, snapshots: Vec::new() });
                }
                Some((uid, snapshot)) => {
                    let (Ok(uid), Ok(name)) = (uid.parse::<Uid>(), snapshot.parse()) else { continue };
                    snapshots.push((uid, StoredSnapshot { name, size_bytes }));
                }
            }
        }
        for (uid, snapshot) in snapshots {
            if let Some(volume) = volumes.get_mut(&uid) {
                volume.snapshots.push(snapshot);
            }
        }
        let mut volumes: Vec<StoredVolume> = volumes.into_values().collect();
        volumes.iter_mut().for_each(|v| v.snapshots.sort_by(|a, b| a.name.cmp(&b.name)));
        Ok(volumes)
    }
}
