//! Reads and writes at any position of a file, a block device, or an image that `qemu-nbd` serves.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use pvc_client::content::{PIECE_BYTES, next_extent, read_at};
use pvc_process::Cmd;

use super::nbd::Nbd;
use crate::sparse;
use crate::storage::StorageError;

/// This much stays in the processor's cache between its reading and its use.
const CACHED_BYTES: usize = 128 << 10;

/// Says where an I/O error happened, and whether another attempt may succeed.
pub type Fail = Arc<dyn Fn(io::Error) -> StorageError + Send + Sync>;

/// Runs file operations on a thread that may block.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

async fn on<T: Send + 'static>(
    file: &Arc<File>,
    work: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let file = file.clone();
    blocking(move || work(&file)).await
}

enum Backend {
    File(Arc<File>),
    Nbd(Nbd),
    Memory(Arc<Mutex<Vec<u8>>>),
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
        Ok(Device { backend: Backend::File(Arc::new(file)), size, fail })
    }

    /// `server` makes a command like `qemu-nbd`, which takes `--socket` and can create its socket in the given directory.
    pub async fn served_by(server: impl FnOnce(&Path) -> Cmd, fail: Fail) -> Result<Self, StorageError> {
        let (nbd, size) = Nbd::start(server).await.map_err(&*fail)?;
        Ok(Device { backend: Backend::Nbd(nbd), size, fail })
    }

    /// An export of a server that runs already.
    pub async fn exported(
        socket: &Path,
        export: &str,
        read_boundary: Option<u64>,
        fail: Fail,
    ) -> Result<Self, StorageError> {
        let (mut nbd, size) = Nbd::connect(socket, export).await.map_err(&*fail)?;
        nbd.read_boundary = read_boundary;
        Ok(Device { backend: Backend::Nbd(nbd), size, fail })
    }

    /// For simulated pools. What follows `head` reads as zeroes.
    pub fn in_memory(head: Arc<Mutex<Vec<u8>>>, size: u64, fail: Fail) -> Self {
        Device { backend: Backend::Memory(head), size, fail }
    }

    /// How much to read at once. Ceph reads the objects of one request in parallel.
    pub(super) fn read_bytes(&self) -> u64 {
        match self.backend {
            Backend::File(_) | Backend::Memory(_) => PIECE_BYTES,
            Backend::Nbd(_) => 8 * PIECE_BYTES,
        }
    }

    pub(super) async fn next_extent(&self, from: u64) -> Result<Option<Range<u64>>, StorageError> {
        let rest = from..self.size;
        match &self.backend {
            _ if rest.is_empty() => Ok(None),
            Backend::File(file) => on(file, |file| next_extent(file, rest)).await.map_err(&*self.fail),
            Backend::Nbd(_) => Ok(Some(rest)),
            Backend::Memory(head) => Ok(Some(from..head.lock().len() as u64).filter(|data| !data.is_empty())),
        }
    }

    pub async fn read(&mut self, offset: u64, length: usize) -> Result<Bytes, StorageError> {
        let read = match &mut self.backend {
            Backend::File(file) => on(file, move |file| read_at(file, offset, length)).await,
            Backend::Nbd(nbd) => nbd.read(offset, length).await,
            Backend::Memory(head) => {
                let mut data = vec![0; length];
                let head = head.lock();
                data.iter_mut().zip(head.iter().skip(offset as usize)).for_each(|(to, from)| *to = *from);
                Ok(data)
            }
        };
        read.map(Bytes::from).map_err(&*self.fail)
    }

    /// Passes the bytes of a range to `add`, in order.
    pub(super) async fn fold<T: Send + 'static>(
        &mut self,
        range: Range<u64>,
        mut state: T,
        add: fn(&mut T, &[u8]),
    ) -> Result<T, StorageError> {
        let Backend::File(file) = &self.backend else {
            add(&mut state, &self.read(range.start, (range.end - range.start) as usize).await?);
            return Ok(state);
        };
        let folded = on(file, move |file| {
            for at in range.clone().step_by(CACHED_BYTES) {
                add(&mut state, &read_at(file, at, CACHED_BYTES.min((range.end - at) as usize))?);
            }
            Ok(state)
        });
        folded.await.map_err(&*self.fail)
    }

    /// A failure may show only at the next flush.
    pub async fn write(&mut self, offset: u64, data: Bytes) -> Result<(), StorageError> {
        let written = match &mut self.backend {
            Backend::File(file) => on(file, move |file| file.write_all_at(&data, offset)).await,
            Backend::Nbd(nbd) => nbd.write(offset, &data).await,
            Backend::Memory(head) => {
                let mut head = head.lock();
                let mut cursor = io::Cursor::new(&mut *head);
                cursor.set_position(offset);
                io::Write::write_all(&mut cursor, &data)
            }
        };
        written.map_err(&*self.fail)
    }

    pub async fn flush(&mut self) -> Result<(), StorageError> {
        let flushed = match &mut self.backend {
            Backend::File(file) => on(file, File::sync_all).await,
            Backend::Nbd(nbd) => nbd.flush().await,
            Backend::Memory(_) => Ok(()),
        };
        flushed.map_err(&*self.fail)
    }

    /// Returns when nothing has the image open any more.
    pub async fn close(self) {
        if let Backend::Nbd(nbd) = self.backend {
            nbd.close().await;
        }
    }
}
