//! Fills new volumes with disk images and CD images that people bring.
//!
//! ```text
//! upload ──┐
//!          ├─▶ staged file ─▶ checksum ─▶ unpacked ─▶ raw image ─▶ volume
//! address ─┘     (`staged`)              (`unpack`)   (`convert`)
//! ```
//! The file lies in the volume's pool. So another node can go on with it, and deleting the volume deletes it.
//!
//! What must never happen here: a program that opens such a file outside the sandbox (`sandbox`), because the file may
//! name other files of this host; a volume that is filled with half of a file.

mod convert;
mod fetch;
mod format;
mod receive;
mod sandbox;
mod send;
mod staged;
mod unpack;

use std::fs::File;
use std::io::Read as _;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use pvc_model::volume::{Import, Imported, Volume, VolumePhase};
use pvc_model::{Name, Uid};
use ring::digest::{Context, SHA256};

use crate::storage::directory::space_of;
use crate::storage::{StorageDriver, StorageError, Work};
use convert::to_raw;
use format::{Content, Format};
use staged::Staged;

pub use receive::{Piece, TransferError, receive};
pub use send::send;

/// A pool is never filled up by images, because the guests in it would stop.
const KEEP_FREE_BYTES: u64 = 512 << 20;
const LOOK_AT_ROOM_EVERY: Duration = Duration::from_secs(1);
/// The largest volume: 64 TiB.
const DISK_BYTES_MAX: u64 = 64 << 40;
/// How often a file may be packed: a tar archive in a gzip file, with a disk in it.
const LAYERS_MAX: usize = 3;
const CHUNK: usize = 1 << 20;

/// The result of filling a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filled {
    pub size_bytes: u64,
    pub imported: Imported,
}

/// Whether this node takes the volume's file from a user.
pub fn awaits_upload(volume: &Volume, me: &Name) -> bool {
    let uploaded = volume.spec.import.as_ref().is_some_and(|import| import.url.is_empty());
    uploaded && volume.status.phase == VolumePhase::Creating && volume.status.worker.as_ref() == Some(me)
}

fn bad(detail: impl Into<String>) -> StorageError {
    StorageError::BadFile { detail: detail.into() }
}

/// Fills a new volume. None: its file has not arrived yet. `own_addresses`: where the cluster itself can be reached;
/// nothing is fetched from there.
pub async fn import(
    pool: &dyn StorageDriver,
    uid: Uid,
    import: &Import,
    own_addresses: &[IpAddr],
    work: &Work,
) -> Result<Option<Filled>, StorageError> {
    let staged = Staged::of(pool, uid).ok_or_else(|| bad("the pool takes no files"))?;
    let result = tokio::select! {
        result = fill(pool, &staged, import, own_addresses, work) => result,
        full = until_full(pool) => Err(full),
        () = work.cancel.cancelled() => Err(StorageError::Cancelled),
    };
    // What another attempt can use stays.
    if !matches!(&result, Ok(_) | Err(StorageError::Cancelled | StorageError::PoolUnusable { .. })) {
        staged.clear();
    }
    result
}

async fn fill(
    pool: &dyn StorageDriver,
    staged: &Staged,
    import: &Import,
    own_addresses: &[IpAddr],
    work: &Work,
) -> Result<Option<Filled>, StorageError> {
    if !staged.is_complete() {
        if import.url.is_empty() {
            return staged.await_upload().map(|()| None);
        }
        fetch::fetch(&import.url, staged, own_addresses, work).await?;
    }
    let (file_bytes, sha256) = checksum(&staged.file(), work).await?;
    if !import.sha256.is_empty() && import.sha256 != sha256 {
        return Err(bad(format!("its SHA-256 is {sha256}, not {}", import.sha256)));
    }
    let (image, format) =
        if import.raw { (staged.file(), Format::Raw) } else { unpacked(staged, work).await? };
    let image = if format.is_plain() { image } else { to_raw(format, &image, staged, work).await? };
    let length = std::fs::metadata(&image).map_err(|error| unreadable(&error))?.len();
    // Whole MiB, as all pools can store them.
    let size_bytes = pool.settle(staged.volume, &image, length.max(1).next_multiple_of(1 << 20)).await?;
    let imported = Imported { format: format.name().to_owned(), file_bytes, sha256, crc32: String::new() };
    Ok(Some(Filled { size_bytes, imported }))
}

/// Unpacks the file as often as necessary. Returns the disk image in it.
async fn unpacked(staged: &Staged, work: &Work) -> Result<(std::path::PathBuf, Format), StorageError> {
    let mut path = staged.file();
    for layer in 0..=LAYERS_MAX {
        let content = format::look_at(&path).map_err(bad)?;
        let next = staged.layer(layer);
        match content {
            Content::Disk(format) => return Ok((path, format)),
            Content::Packed(packing) => unpack::packed(packing, &path, &next, work).await?,
            Content::Archive => unpack::archive(&path, &next, work).await?,
        }
        if layer > 0 {
            // Errors are ignored: it is deleted with the volume's other files.
            drop(std::fs::remove_file(&path));
        }
        path = next;
    }
    Err(bad("it is packed too many times"))
}

/// The length and the SHA-256 of a file.
async fn checksum(path: &Path, work: &Work) -> Result<(u64, String), StorageError> {
    let (path, work) = (path.to_owned(), work.clone());
    let read = tokio::task::spawn_blocking(move || {
        let mut file = File::open(path)?;
        let total = file.metadata()?.len().max(1);
        let (mut sum, mut chunk, mut done) = (Context::new(&SHA256), vec![0; CHUNK], 0);
        loop {
            let length = file.read(&mut chunk)?;
            if length == 0 || work.cancel.is_cancelled() {
                break;
            }
            sum.update(&chunk[..length]);
            done += length as u64;
            (work.progress)((done * 100 / total).min(100) as u8, "checking the file");
        }
        let digits = sum.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        Ok((done, digits))
    });
    match read.await {
        Ok(read) => read.map_err(|error: std::io::Error| unreadable(&error)),
        Err(_) => Err(StorageError::Cancelled),
    }
}

fn unreadable(error: &std::io::Error) -> StorageError {
    bad(format!("it can't be read: {error}"))
}

/// Ends when the pool is nearly full.
async fn until_full(pool: &dyn StorageDriver) -> StorageError {
    loop {
        if let Err(full) = has_room(pool, 0).await {
            return full;
        }
        tokio::time::sleep(LOOK_AT_ROOM_EVERY).await;
    }
}

/// Refuses `bytes` more where guests would soon have no room.
async fn has_room(pool: &dyn StorageDriver, bytes: u64) -> Result<(), StorageError> {
    // For Ceph and LVM this is the host's own disk. Their drivers check the pool when the image is complete.
    let Some(staging) = pool.staging().map(Path::to_owned) else { return Ok(()) };
    match tokio::task::spawn_blocking(move || space_of(&staging)).await {
        Ok(Ok(space)) if space.free_bytes < bytes + KEEP_FREE_BYTES => {
            let detail = format!(
                "only {} MiB are left for it, and {} MiB must stay free for the VMs",
                space.free_bytes >> 20,
                KEEP_FREE_BYTES >> 20
            );
            Err(bad(detail))
        }
        // A pool that does not answer is reported by those who need it.
        _ => Ok(()),
    }
}
