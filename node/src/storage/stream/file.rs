//! A target in a directory.
//!
//! Each node writes a file of its own, and resumes only that. Nothing can shut out a silent host that has a shared file
//! open, and its late write would hit a volume that a guest uses by then.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use pvc_model::Name;

use super::{Checkpoint, Device, Fail, Room, Source, Target, blocking};
use crate::storage::directory::space_of;
use crate::storage::{StorageError, remove_parts};

#[derive(Clone)]
pub struct FileTarget {
    /// The final name.
    pub path: PathBuf,
    /// The names of all attempts' files begin so: ".UID.volume.".
    pub prefix: String,
    pub worker: Name,
    /// None: the directory is on the host's system disk.
    pub pool: Option<Name>,
    pub fail: Fail,
}

impl FileTarget {
    fn directory(&self) -> &Path {
        self.path.parent().expect("it is in a directory")
    }

    fn part(&self, what: &str) -> PathBuf {
        self.directory().join(format!("{}{}.{what}.part", self.prefix, self.worker))
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StorageError> {
        let this = self.clone();
        blocking(|| work(this)).await.map_err(&*self.fail)
    }

    /// The last checkpoint, whether or not its data is still there.
    pub async fn saved(&self) -> Result<Option<Checkpoint>, StorageError> {
        let text = self.run(|this| if_found(fs::read(this.part("checkpoint")))).await?;
        Ok(text.and_then(|text| serde_json::from_slice(&text).ok()))
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[async_trait]
impl Target for FileTarget {
    async fn published(&self) -> Result<Option<u64>, StorageError> {
        self.run(|this| if_found(fs::metadata(this.path).map(|file| file.len()))).await
    }

    async fn checkpoint(&mut self) -> Result<Option<Checkpoint>, StorageError> {
        let has_data = self.run(|this| this.part("data").try_exists()).await?;
        Ok(self.saved().await?.filter(|_| has_data))
    }

    async fn open(&mut self, _: u64, resume: bool) -> Result<Device, StorageError> {
        if !resume {
            self.discard().await?;
        }
        let path = self.part("data");
        let open = move || {
            let file = File::options().write(true).create_new(!resume).open(path)?;
            // A thread of an earlier attempt may still hang in a write.
            file.lock().map(|()| file)
        };
        Device::file(open, self.fail.clone()).await
    }

    async fn save(&self, checkpoint: &Checkpoint) -> Result<(), StorageError> {
        let text = serde_json::to_vec(checkpoint);
        // If a power failure loses it, work is repeated.
        self.run(|this| {
            fs::write(this.part("next"), text?)?;
            fs::rename(this.part("next"), this.part("checkpoint"))
        })
        .await
    }

    async fn truncate(&self, size_bytes: u64) -> Result<(), StorageError> {
        self.run(move |this| {
            let file = File::options().write(true).open(this.part("data"))?;
            file.set_len(size_bytes)?;
            file.sync_all()
        })
        .await
    }

    async fn read(&self) -> Result<Source, StorageError> {
        Source::file(self.part("data"), self.fail.clone()).await
    }

    async fn publish(&self) -> Result<(), StorageError> {
        self.run(|this| match fs::hard_link(this.part("data"), &this.path) {
            Err(error) if !this.path.exists() => Err(error),
            _ => File::open(this.directory())?.sync_all(),
        })
        .await
    }

    async fn discard(&self) -> Result<(), StorageError> {
        self.run(|this| {
            remove_parts(this.directory(), &this.prefix);
            Ok(())
        })
        .await
    }

    async fn room(&self) -> Result<Room, StorageError> {
        let space = self.run(|this| space_of(this.directory())).await?;
        Ok(match &self.pool {
            Some(pool) => Room::in_pool(pool, space),
            // The Raft log and Ceph's monitor are on this disk. The monitor stops when 3 % are left.
            None => Room {
                place: format!("the system disk of node {}", self.worker),
                free_bytes: space.free_bytes,
                reserved_bytes: (space.total_bytes / 20).max(1 << 30),
                lag: std::time::Duration::ZERO,
            },
        })
    }
}
