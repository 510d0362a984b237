//! Reads and writes at any position of a file, a block device, or an image that `qemu-nbd` serves.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use pvc_client::content::next_extent;
use pvc_process::Cmd;
use tokio::task::{JoinHandle, spawn_blocking};

use super::direct;
use super::nbd::Nbd;
use crate::sparse;
use crate::storage::StorageError;

/// Says where an I/O error happened, and whether another attempt may succeed.
pub type Fail = Arc<dyn Fn(io::Error) -> StorageError + Send + Sync>;

/// Runs file operations on a thread that may block.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

struct OpenFile {
    file: Arc<File>,
    /// The disk writes one piece while the next one arrives.
    writing: Option<JoinHandle<io::Result<()>>>,
}

impl OpenFile {
    /// Waits for the last write.
    async fn idle(&mut self) -> io::Result<Arc<File>> {
        if let Some(writing) = self.writing.take() {
            writing.await.map_err(io::Error::other)??;
        }
        Ok(self.file.clone())
    }

    async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let file = self.idle().await?;
        blocking(move || work(&file)).await
    }

    async fn write(&mut self, offset: u64, data: Bytes) -> io::Result<()> {
        let file = self.idle().await?;
        self.writing = Some(spawn_blocking(move || direct::write_at(&file, offset, &data)));
        Ok(())
    }
}

enum Backend {
    File(OpenFile),
    Nbd(Nbd),
}

/// It must not be used again after a call has failed or was dropped.
pub struct Device {
    backend: Backend,
    /// When it was opened.
    pub size: u64,
    fail: Fail,
}

impl Device {
    pub async fn file(
        open: impl FnOnce() -> io::Result<File> + Send + 'static,
        fail: Fail,
    ) -> Result<Self, StorageError> {
        let opened = blocking(|| open().and_then(|file| Ok((sparse::length(&file)?, file))));
        let (size, file) = opened.await.map_err(&*fail)?;
        Ok(Device { backend: Backend::File(OpenFile { file: Arc::new(file), writing: None }), size, fail })
    }

    /// `server` makes a `qemu-nbd` command that can create its socket in the given directory.
    pub async fn served_by(server: impl FnOnce(&Path) -> Cmd, fail: Fail) -> Result<Self, StorageError> {
        let (nbd, size) = Nbd::start(server).await.map_err(&*fail)?;
        Ok(Device { backend: Backend::Nbd(nbd), size, fail })
    }

    pub(super) async fn next_extent(&mut self, from: u64) -> Result<Option<Range<u64>>, StorageError> {
        let rest = from..self.size;
        match &mut self.backend {
            _ if rest.is_empty() => Ok(None),
            Backend::File(file) => file.run(|file| next_extent(file, rest)).await.map_err(&*self.fail),
            Backend::Nbd(_) => Ok(Some(rest)),
        }
    }

    pub async fn read(&mut self, offset: u64, length: usize) -> Result<Bytes, StorageError> {
        let read = match &mut self.backend {
            Backend::File(file) => file.run(move |file| direct::read_at(file, offset, length)).await,
            Backend::Nbd(nbd) => nbd.read(offset, length).await.map(Bytes::from),
        };
        read.map_err(&*self.fail)
    }

    /// A failure may show only at the next flush.
    pub async fn write(&mut self, offset: u64, data: Bytes) -> Result<(), StorageError> {
        let written = match &mut self.backend {
            Backend::File(file) => file.write(offset, data).await,
            Backend::Nbd(nbd) => nbd.write(offset, &data).await,
        };
        written.map_err(&*self.fail)
    }

    pub async fn flush(&mut self) -> Result<(), StorageError> {
        let flushed = match &mut self.backend {
            Backend::File(file) => file.run(File::sync_all).await,
            Backend::Nbd(nbd) => nbd.flush().await,
        };
        flushed.map_err(&*self.fail)
    }

    /// Returns when nothing has the image open any more.
    pub async fn close(self) {
        match self.backend {
            // Only a flush reports errors.
            Backend::File(mut file) => drop(file.idle().await),
            Backend::Nbd(nbd) => nbd.close().await,
        }
    }
}
