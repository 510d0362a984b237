//! Checks that the pool is there before each use, and limits how long a short request may take.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::sync::atomic::Ordering;
use std::time::Duration;

use pvc_model::Uid;

use super::DirectoryStorage;
use crate::storage::{Proof, StorageError, marker};

/// If a short request takes longer, the storage server does not answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// The maximum number of short requests at once. Those that hang keep their threads.
pub(super) const QUESTIONS_MAX: usize = 8;

impl DirectoryStorage {
    /// Checks that the pool is there, then runs blocking work on a thread that may block. `volumes`: if one of them
    /// exists, the directory is the pool.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        volumes: Vec<Uid>,
        work: impl FnOnce(&Self) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let this = self.clone();
        let done = tokio::task::spawn_blocking(move || {
            this.require(&Proof::Holds(volumes))?;
            work(&this)
        });
        done.await.map_err(|error| self.unusable(error.to_string()))?
    }

    /// Runs a short request, and gives up after a time limit, because a server that is not reachable may never answer.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Self) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let this = self.clone();
        let questions = self.questions.clone();
        let asked = async move {
            let place = questions.acquire_owned().await;
            let answer = tokio::task::spawn_blocking(move || {
                let _place = place;
                question(&this)
            });
            answer.await
        };
        match tokio::time::timeout(PATIENCE, asked).await {
            Ok(answered) => answered.map_err(|error| self.unusable(error.to_string()))?,
            Err(_) => {
                let directory = self.directory.display();
                Err(self.unusable(format!("{directory} has not answered for {} s", PATIENCE.as_secs())))
            }
        }
    }

    /// The pool's identity. Fails if the directory is not the pool.
    pub(super) fn require(&self, proof: &Proof) -> Result<String, StorageError> {
        self.expected.store(true, Ordering::Relaxed);
        self.look(proof)?.ok_or_else(|| self.unmarked())
    }

    /// Writes nothing if it can. The flags of a mount show neither a failed ext4 nor the state of an NFS server.
    pub(super) fn refuses_writes(&self) -> bool {
        let marker = marker::path(&self.directory, &self.pool);
        let opened = File::options().write(true).open(marker).or_else(|error| match error.kind() {
            // NFS 3 says no more than this.
            ErrorKind::PermissionDenied => tempfile::tempfile_in(&*self.directory),
            _ => Err(error),
        });
        opened.is_err_and(|error| error.kind() == ErrorKind::ReadOnlyFilesystem)
    }

    pub(super) fn unmarked(&self) -> StorageError {
        let marker = marker::path(&self.directory, &self.pool);
        let detail = format!(
            "{} is missing, so the {} is not mounted there",
            marker.display(),
            if self.marked.is_some() { "pool's disk" } else { "shared directory" }
        );
        StorageError::Unmarked { pool: self.pool.clone(), detail }
    }

    /// The pool's identity. None: there is no marker, and nothing shows whether this is the pool.
    pub(super) fn look(&self, proof: &Proof) -> Result<Option<String>, StorageError> {
        // Opening it makes NFS ask the server. Its cache may deny a file that another host has just created.
        match File::open(&*self.directory).and_then(|directory| directory.metadata()) {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Err(self.unusable(format!("{} is not a directory", self.directory.display()))),
            Err(error) => return Err(self.unusable(format!("{}: {error}", self.directory.display()))),
        }
        let path = marker::path(&self.directory, &self.pool);
        let read = || marker::read(&path).map_err(|error| self.unusable(error.to_string()));
        let before = self.identity.lock().clone();
        let mut found = read()?;
        let first_use = self.marked.as_ref().filter(|marked| !marked.exists());
        if found.is_none() {
            let holds = |volume: &Uid| self.content_path(*volume).is_ok_and(|path| path.exists());
            let proven = match proof {
                Proof::Holds(volumes) => volumes.iter().any(holds),
                Proof::New => before.is_none(),
            };
            if proven || first_use.is_some() {
                let identity = before.clone().unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
                let text = marker::text(&identity);
                self.make(&path, 0, |file| Ok(file.write_all(text.as_bytes())?))?;
                tracing::info!(pool = %self.pool, marker = %path.display(), "created the pool's marker file");
                // Another host may have written the marker first.
                found = read()?;
            } else if before.is_none()
                && self.marked.is_none()
                && *proof == Proof::Holds(Vec::new())
                && !self.expected.load(Ordering::Relaxed)
            {
                return Ok(None);
            }
        }
        let identity = found.ok_or_else(|| self.unmarked())?;
        if let Some(marked) = first_use {
            std::fs::create_dir_all(marked).map_err(self.failed(format!("write {}", marked.display()), 0))?;
        }
        match before {
            None => *self.identity.lock() = Some(identity.clone()),
            Some(before) if before != identity => {
                let directory = self.directory.display();
                return Err(self.unusable(format!(
                    "another pool than before is mounted on {directory}; restart pvcd if that is intended"
                )));
            }
            Some(_) => {}
        }
        Ok(Some(identity))
    }
}
