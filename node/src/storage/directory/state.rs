//! What belongs to a VM besides its disks: the state of its firmware, and with some snapshots its memory.
//!
//! ```text
//! VM.nvram, VM.tpm2                        the state of its firmware
//! VOLUME@SNAPSHOT.nvram, .tpm2, .memory    the same with a snapshot of its first disk
//! VM.ID.memory                             the memory for its next start
//! VM.memory                                the memory with which it is being started
//! ```
//! ID is the request by which its disks went back to the snapshot. It is in the names of their files too, and their times show
//! later writes. So memory that does not fit its disks any more is recognised.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use pvc_model::{Name, Uid};

use super::DirectoryStorage;
use super::content::UNWRITTEN;
use crate::storage::{DiskSource, Proof, StatePart, StorageError};

impl DirectoryStorage {
    pub(super) fn state_parts(&self, vm: Uid) -> Result<Vec<StatePart>, StorageError> {
        // All pools are searched, so this does not show that the cluster has used this one.
        self.look(&Proof::Holds(Vec::new()))?.ok_or_else(|| self.unmarked())?;
        let mut found = Vec::new();
        for part in StatePart::ALL {
            found.extend(self.size_of(&self.directory.join(part.file_name(vm)))?.map(|_| part));
        }
        Ok(found)
    }

    pub(super) fn read_state(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        self.require(&Proof::Holds(Vec::new()))?;
        let path = self.directory.join(name);
        match std::fs::read(&path) {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.failed(format!("read {}", path.display()), 0)(error)),
        }
    }

    pub(super) fn memory_path(&self, volume: Uid, snapshot: &Name) -> PathBuf {
        self.directory.join(format!("{volume}@{snapshot}.memory"))
    }

    pub(super) fn copy_state_from(
        &self,
        vm: Uid,
        volume: Uid,
        snapshot: &Name,
        id: Uid,
    ) -> Result<(), StorageError> {
        for part in StatePart::ALL {
            let present = self.directory.join(part.file_name(vm));
            match self.read_state(&part.snapshot_name(volume, snapshot))? {
                Some(state) => self.replace(&present, &state)?,
                None => self.remove(&present)?,
            }
        }
        self.forget_memory(vm)?;
        let next = self.directory.join(format!("{vm}.{id}.memory"));
        match std::fs::hard_link(self.memory_path(volume, snapshot), &next).and_then(|()| self.sync()) {
            // The snapshot is without memory.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            linked => linked.map_err(self.failed(format!("write {}", next.display()), 0)),
        }
    }

    /// libvirt marks the file as complete, and does not sync that.
    pub(super) fn sync_memory(&self, volume: Uid, snapshot: &Name) -> std::io::Result<()> {
        match std::fs::File::open(self.memory_path(volume, snapshot)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            opened => opened?.sync_all(),
        }
    }

    pub(super) fn memory_for(&self, vm: Uid, disks: &[DiskSource]) -> Result<Option<PathBuf>, StorageError> {
        self.require(&Proof::Holds(Vec::new()))?;
        let requests: Vec<Option<Uid>> = disks.iter().map(request_of).collect();
        let taken = self.directory.join(format!("{vm}.memory"));
        let mut fitting = None;
        for id in requests.iter().flatten() {
            let next = self.directory.join(format!("{vm}.{id}.memory"));
            // From now on no other start finds it, whatever becomes of this one.
            let renamed = std::fs::rename(&next, &taken).and_then(|()| self.sync());
            match renamed {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(self.failed(format!("rename {}", next.display()), 0)(error)),
                Ok(())
                    if requests.iter().all(|request| *request == Some(*id))
                        && disks.iter().all(is_unwritten) =>
                {
                    fitting = Some(taken.clone())
                }
                Ok(()) => self.remove(&taken)?,
            }
        }
        Ok(fitting)
    }

    /// Deletes the memory for the next start of a VM. That of its snapshots stays.
    pub(super) fn forget_memory(&self, vm: Uid) -> Result<(), StorageError> {
        self.memories_of(vm)?.iter().try_for_each(|path| self.remove(path))
    }

    /// Deletes the memory for a next start that needs one of these files of a disk.
    pub(super) fn forget_memory_for(&self, disk_files: &[PathBuf]) -> Result<(), StorageError> {
        for id in disk_files.iter().filter_map(|file| request_in(file)) {
            let ending = format!(".{id}.memory");
            self.files(|name| name.ends_with(&ending))?.iter().try_for_each(|path| self.remove(path))?;
        }
        Ok(())
    }

    fn memories_of(&self, vm: Uid) -> Result<Vec<PathBuf>, StorageError> {
        self.files(|name| name.starts_with(&format!("{vm}.")) && name.ends_with(".memory"))
    }

    /// Deletes what was saved with a snapshot besides the disk.
    pub(super) fn delete_state_of(&self, volume: Uid, snapshot: &Name) -> Result<(), StorageError> {
        let parts = StatePart::ALL.map(|part| self.directory.join(part.snapshot_name(volume, snapshot)));
        parts.iter().try_for_each(|path| self.remove(path))?;
        self.remove(&self.memory_path(volume, snapshot))
    }

    pub(super) fn files(&self, wanted: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>, StorageError> {
        let failed = |error| self.failed("list the files", 0)(error);
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&*self.directory).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            if path.file_name().and_then(|name| Path::new(name).to_str()).is_some_and(&wanted) {
                found.push(path);
            }
        }
        Ok(found)
    }
}

/// The request by which a disk has got its present content from a snapshot.
fn request_of(disk: &DiskSource) -> Option<Uid> {
    request_in(disk.file()?)
}

fn request_in(file: &Path) -> Option<Uid> {
    file.file_stem()?.to_str()?.split_once('.')?.1.parse().ok()
}

fn is_unwritten(disk: &DiskSource) -> bool {
    // Opening it makes NFS ask the server.
    let modified =
        disk.file().and_then(|file| std::fs::File::open(file).ok()?.metadata().ok()?.modified().ok());
    modified == Some(UNWRITTEN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::directory::tests::{pool, uid};
    use crate::storage::{StorageDriver, Work};

    const VM: u128 = 9;

    /// A pool with two volumes of a VM that have the snapshot "s", the first one with firmware state and memory.
    async fn with_snapshot() -> (tempfile::TempDir, DirectoryStorage, Name) {
        let (directory, pool) = pool();
        let name: Name = "s".parse().unwrap();
        pool.keep_state(uid(VM), StatePart::Variables, b"then".to_vec()).await.unwrap();
        for volume in [uid(1), uid(2)] {
            pool.create(volume, 1 << 20).await.unwrap();
            pool.snapshot(volume, &name, &Work::unattended()).await.unwrap();
        }
        pool.save_state(uid(VM), uid(1), &name).await.unwrap();
        std::fs::write(pool.memory_file(uid(1), &name).unwrap(), "memory").unwrap();
        (directory, pool, name)
    }

    async fn back(pool: &DirectoryStorage, volume: u128, name: &Name, id: u128) {
        pool.roll_back(uid(volume), name, uid(id), 0, &Work::unattended()).await.unwrap();
        if volume == 1 {
            pool.restore_state(uid(VM), uid(1), name, uid(id)).await.unwrap();
        }
    }

    async fn disks(pool: &DirectoryStorage) -> [DiskSource; 2] {
        [pool.attach(uid(1)).await.unwrap(), pool.attach(uid(2)).await.unwrap()]
    }

    #[tokio::test]
    async fn a_vm_goes_back_with_firmware_and_memory_once() {
        let (directory, pool, name) = with_snapshot().await;
        pool.keep_state(uid(VM), StatePart::Variables, b"now".to_vec()).await.unwrap();
        pool.keep_state(uid(VM), StatePart::Tpm2, b"newer than the snapshot".to_vec()).await.unwrap();
        assert_eq!(pool.take_memory(uid(VM), &disks(&pool).await).await.unwrap(), None);
        back(&pool, 1, &name, 70).await;
        back(&pool, 2, &name, 70).await;
        assert_eq!(pool.state(uid(VM), StatePart::Variables).await.unwrap().unwrap(), b"then");
        assert_eq!(pool.state(uid(VM), StatePart::Tpm2).await.unwrap(), None);
        let memory = pool.take_memory(uid(VM), &disks(&pool).await).await.unwrap().unwrap();
        assert_eq!(std::fs::read(memory).unwrap(), b"memory");
        assert_eq!(pool.take_memory(uid(VM), &disks(&pool).await).await.unwrap(), None, "only once");

        pool.delete_state(uid(VM)).await.unwrap();
        pool.delete_snapshot(uid(1), &name).await.unwrap();
        pool.delete(uid(1)).await.unwrap();
        pool.delete(uid(2)).await.unwrap();
        let left: Vec<_> =
            std::fs::read_dir(directory.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        assert_eq!(left, [".pvc-pool-shared"]);
    }

    #[tokio::test]
    async fn memory_that_no_start_has_taken_goes_with_its_disk() {
        let (directory, pool, name) = with_snapshot().await;
        back(&pool, 1, &name, 70).await;
        pool.roll_back(uid(1), &name, uid(71), 0, &Work::unattended()).await.unwrap();
        let memory = directory.path().join(format!("{}.{}.memory", uid(VM), uid(70)));
        pool.delete(uid(2)).await.unwrap();
        assert!(memory.exists());
        pool.delete(uid(1)).await.unwrap();
        assert!(!memory.exists());
    }

    #[tokio::test]
    async fn memory_is_of_no_use_after_another_guest_has_written_to_a_disk() {
        use std::os::unix::fs::FileExt as _;
        let (_directory, pool, name) = with_snapshot().await;
        back(&pool, 1, &name, 70).await;
        back(&pool, 2, &name, 70).await;
        let disks = disks(&pool).await;
        let file = std::fs::OpenOptions::new().write(true).open(disks[1].file().unwrap()).unwrap();
        file.write_all_at(b"repaired", 512).unwrap();
        assert_eq!(pool.take_memory(uid(VM), &disks).await.unwrap(), None);
    }

    #[tokio::test]
    async fn a_new_pool_stays_usable_when_it_is_searched_for_firmware_state() {
        let directory = tempfile::tempdir().unwrap();
        let pool = DirectoryStorage::new("new".parse().unwrap(), directory.path().to_owned());
        pool.states(uid(VM)).await.expect_err("it may also be a pool that is not mounted");
        assert_eq!(pool.identify(&Proof::Holds(Vec::new())).await.unwrap(), "");
    }

    #[tokio::test]
    async fn memory_is_of_no_use_with_other_disks() {
        let (_directory, pool, name) = with_snapshot().await;
        back(&pool, 1, &name, 70).await;
        assert_eq!(pool.take_memory(uid(VM), &disks(&pool).await).await.unwrap(), None, "one disk is of now");
        back(&pool, 2, &name, 70).await;
        assert_eq!(
            pool.take_memory(uid(VM), &disks(&pool).await).await.unwrap(),
            None,
            "the guest was booted between"
        );
        back(&pool, 1, &name, 71).await;
        back(&pool, 2, &name, 72).await;
        assert_eq!(pool.take_memory(uid(VM), &disks(&pool).await).await.unwrap(), None, "another request");
    }
}
