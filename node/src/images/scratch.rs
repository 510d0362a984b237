//! The qcow2 image into which QEMU copies a sparse disk of a running guest. In a raw file it would allocate all holes.
//!
//! The guest's QEMU writes it, so it is read in the sandbox like any stranger's image.

use std::fs::File;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pvc_process::Cmd;

use super::convert;
use super::format::Format;
use crate::storage::stream::blocking;
use crate::storage::{StorageError, Work};

const CREATE_TIMEOUT: Duration = Duration::from_secs(60);

fn failed(path: &Path, error: impl std::fmt::Display) -> StorageError {
    StorageError::NotCopied { detail: format!("{}: {error}", path.display()) }
}

pub async fn create(image: &Path, size_bytes: u64) -> Result<(), StorageError> {
    let path = image.to_owned();
    let created = blocking(move || File::options().write(true).create_new(true).mode(0o600).open(path)).await;
    created.map_err(|error| failed(image, error))?;
    let command =
        Cmd::new("qemu-img").args(["create", "-q", "-f", "qcow2"]).arg(image).arg(size_bytes.to_string());
    command.run(CREATE_TIMEOUT).await.map(drop).map_err(|error| failed(image, error))
}

/// Writes its data into a blank raw file of the same size, and deletes it.
pub async fn flatten(image: &Path, raw: &Path, work: &Work) -> Result<(), StorageError> {
    let mut source = convert::open(Format::Qcow2, image).await?;
    let path = raw.to_owned();
    let file = Arc::new(
        blocking(move || File::options().write(true).open(path)).await.map_err(|error| failed(raw, error))?,
    );
    while let Some((offset, data)) = source.next().await? {
        if work.cancel.is_cancelled() {
            return Err(StorageError::Cancelled);
        }
        let file = file.clone();
        blocking(move || file.write_all_at(&data, offset)).await.map_err(|error| failed(raw, error))?;
        work.report("convert", offset, source.size());
    }
    source.close().await;
    tokio::fs::remove_file(image).await.map_err(|error| failed(image, error))
}
