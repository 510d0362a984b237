//! Stores a file as it arrives. Its first piece decides where: a raw image goes straight into the pool, and anything else
//! into a staged file.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use pvc_client::content::PIECE_BYTES;
use pvc_process::{Cmd, CmdError, Output};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{spawn_blocking, unconstrained};

use super::format::{self, Content};
use super::{DISK_BYTES_MAX, bad, volume_size};
use crate::storage::StorageError;
use crate::storage::across::NewVolume;
use crate::storage::stream::{Checkpoint, FileTarget, Target as _, WHOLE_VOLUME, Writer};

/// Layer 0 is the user's file, layer 1 what is packed in it, and so on.
fn layer_name(layer: usize) -> String {
    if layer == 0 { "file".to_owned() } else { format!("unpacked-{layer}") }
}

pub(super) fn staged(new: NewVolume<'_>, layer: usize) -> Result<FileTarget, StorageError> {
    let staging = new.driver.staging().ok_or_else(|| bad("the pool takes no files"))?;
    let (uid, name, pool) = (new.uid, layer_name(layer), new.pool.clone());
    Ok(FileTarget {
        path: staging.directory.join(format!(".{uid}.{name}.part")),
        prefix: format!(".{uid}.new-{name}."),
        worker: new.worker.clone(),
        pool: (!staging.on_system_disk).then(|| pool.clone()),
        fail: Arc::new(move |source| StorageError::Io {
            pool: pool.clone(),
            action: "stage a file".to_owned(),
            source,
        }),
    })
}

/// Where a complete file is.
pub(super) enum Arrived {
    /// Not verified yet.
    InPool(Writer),
    Staged(PathBuf),
}

pub(super) struct Intake<'a> {
    new: NewVolume<'a>,
    layer: usize,
    /// The file is a raw image, whatever it looks like.
    raw: bool,
    /// None: nothing has arrived yet.
    writer: Option<Writer>,
    in_pool: bool,
}

impl<'a> Intake<'a> {
    pub fn new(new: NewVolume<'a>, layer: usize, raw: bool) -> Self {
        Intake { new, layer, raw, writer: None, in_pool: false }
    }

    pub fn of_complete(new: NewVolume<'a>, writer: Writer, raw: bool) -> Self {
        Intake { writer: Some(writer), in_pool: raw, ..Intake::new(new, 0, raw) }
    }

    /// For the user's file, with what has arrived of it.
    pub async fn resume(new: NewVolume<'a>, raw: bool) -> Result<Self, StorageError> {
        let empty = Intake::new(new, 0, raw);
        let stages = new.driver.staging().is_some();
        for in_pool in [true, false].into_iter().filter(|in_pool| *in_pool || stages) {
            let target = if in_pool { new.target().await? } else { Box::new(staged(new, 0)?) };
            let writer = Writer::resume(target, &layer_name(0)).await?;
            if writer.state().written.bytes > 0 {
                return Ok(Intake { writer: Some(writer), in_pool, ..empty });
            }
        }
        Ok(empty)
    }

    pub fn state(&self) -> Checkpoint {
        self.writer.as_ref().map(|writer| writer.state().clone()).unwrap_or_default()
    }

    /// Appends data, and then zeroes. `file_bytes`: the size of the whole file, or 0.
    pub async fn append(
        &mut self,
        data: Bytes,
        zero_bytes: u64,
        file_bytes: u64,
    ) -> Result<(), StorageError> {
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.begin(&data, file_bytes).await?,
        };
        let writer = self.writer.insert(writer);
        let offset = writer.state().written.bytes;
        let end = offset + data.len() as u64 + zero_bytes;
        if end > DISK_BYTES_MAX {
            return Err(bad("it is larger than 64 TiB"));
        }
        writer.write(offset, data).await?;
        writer.write(end, Bytes::new()).await
    }

    async fn begin(&mut self, head: &[u8], file_bytes: u64) -> Result<Writer, StorageError> {
        self.in_pool = self.raw
            || match format::look(head) {
                Ok(content) => matches!(content, Content::Disk(format) if format.is_plain()),
                Err(why) if head.len() as u64 >= PIECE_BYTES => return Err(bad(why)),
                Err(_) => false,
            };
        let target =
            if self.in_pool { self.new.target().await? } else { Box::new(staged(self.new, self.layer)?) };
        let mut writer = Writer::new(target, &layer_name(self.layer));
        writer.expect(volume_size(file_bytes));
        writer.expect_file(file_bytes);
        Ok(writer)
    }

    /// Appends the output of a program, also if it fails.
    pub async fn pipe(&mut self, cmd: Cmd, action: &str) -> Result<Result<Output, CmdError>, StorageError> {
        let (sender, mut pieces) = mpsc::channel(2);
        let program = spawn_blocking(move || Handle::current().block_on(produce(cmd, sender)));
        while let Some(piece) = pieces.recv().await {
            self.append(piece.into(), 0, 0).await?;
            self.new.work.report(action, self.state().written.bytes, 0);
        }
        program.await.ok().flatten().ok_or(StorageError::Cancelled)
    }

    pub async fn pause(&mut self) -> Result<(), StorageError> {
        let Some(writer) = &mut self.writer else { return Ok(()) };
        writer.pause().await
    }

    /// Records durably that the file ends here.
    pub async fn complete(&mut self) -> Result<(), StorageError> {
        let writer = self.writer.as_mut().ok_or_else(|| bad("it is empty"))?;
        let length = writer.state().written.bytes;
        writer.complete(if self.in_pool { volume_size(length) } else { length }).await
    }

    pub async fn finish(mut self) -> Result<Arrived, StorageError> {
        self.complete().await?;
        let writer = self.writer.expect("it is complete");
        if self.in_pool {
            return Ok(Arrived::InPool(writer));
        }
        writer.verify(false, self.new.work).await?;
        writer.publish().await?;
        let file = staged(self.new, self.layer)?;
        file.discard().await?;
        Ok(Arrived::Staged(file.path))
    }
}

/// Sends a program's output in whole pieces. It blocks its thread while the receiver is busy. None: the receiver is gone.
async fn produce(cmd: Cmd, sender: mpsc::Sender<Vec<u8>>) -> Option<Result<Output, CmdError>> {
    let mut piece = Vec::new();
    let mut sink = |output: &[u8]| {
        piece.extend_from_slice(output);
        if piece.len() as u64 >= PIECE_BYTES {
            let rest = piece.split_off(PIECE_BYTES as usize);
            let send = unconstrained(sender.send(std::mem::replace(&mut piece, rest)));
            futures::executor::block_on(send).map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        Ok(())
    };
    let ended = tokio::select! {
        ended = cmd.run_into(WHOLE_VOLUME, &mut sink) => ended,
        () = sender.closed() => return None,
    };
    if !piece.is_empty() {
        sender.send(piece).await.ok()?;
    }
    Some(ended)
}
