//! The volume of an instant restore: a qcow2 image in any kind of pool, over a disk that `pvc-backup` serves.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pvc_model::Uid;
use pvc_model::volume::Overlay;
use pvc_process::Cmd;
use serde_json::json;
use tokio::net::UnixStream;

use super::across::NewVolume;
use super::stream::{Allocation, Device, Source};
use super::{Origin, StorageError};

/// The AppArmor profile of guests names it too.
pub const SOCKETS: &str = "/run/pvc-backup";
const CREATE_TIMEOUT: Duration = Duration::from_secs(60);
/// In qcow2's header: the last byte of the incompatible features, and its bit for a data file.
const DATA_FILE: (usize, u8) = (79, 4);

/// A disk of a backup, as this host serves it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backing {
    pub socket: PathBuf,
    pub export: String,
}

pub fn socket_of(backup: &str) -> PathBuf {
    let digits: String = backup.chars().filter(char::is_ascii_hexdigit).collect();
    Path::new(SOCKETS).join(digits).with_extension("sock")
}

impl Backing {
    pub fn of(overlay: &Overlay) -> Self {
        Backing { socket: socket_of(&overlay.backup), export: format!("disk{}", overlay.disk) }
    }

    pub async fn is_served(&self) -> bool {
        UnixStream::connect(&self.socket).await.is_ok()
    }
}

/// Room for qcow2's tables. It is a multiple of LVM's extents.
fn overhead(size_bytes: u64) -> u64 {
    (size_bytes / 256).next_multiple_of(1 << 30)
}

/// Returns the size of the disk, which the pool may have rounded up.
pub async fn create(new: NewVolume<'_>, size_bytes: u64) -> Result<u64, StorageError> {
    let failed =
        |source| StorageError::Io { pool: new.pool.clone(), action: "create an overlay".to_owned(), source };
    let capacity = size_bytes + overhead(size_bytes);
    let create = async {
        let mut target = new.target().await?;
        if target.published().await?.is_none() {
            let mut device = target.open(capacity, false).await?;
            let image =
                blank_image(device.size.max(capacity) - overhead(size_bytes)).await.map_err(failed)?;
            device.write(0, image.into()).await?;
            device.flush().await?;
            device.close().await;
            target.truncate(capacity).await?;
            target.publish().await?;
        }
        Ok(new.finish().await? - overhead(size_bytes))
    };
    new.attempt(Box::pin(create)).await
}

async fn blank_image(size_bytes: u64) -> io::Result<Vec<u8>> {
    let file = tempfile::NamedTempFile::new()?;
    let create = Cmd::new("qemu-img")
        .args(["create", "-q", "-f", "qcow2"])
        .arg(file.path())
        .arg(size_bytes.to_string());
    create.run(CREATE_TIMEOUT).await.map_err(io::Error::other)?;
    let mut image = tokio::fs::read(file.path()).await?;
    image.resize(image.len().next_multiple_of(4096), 0);
    Ok(image)
}

/// The disk as its guest sees it. The guest must be off.
pub async fn open(new: NewVolume<'_>, volume: Uid, backing: &Backing) -> Result<Source, StorageError> {
    let (pool, driver) = (new.pool.clone(), new.driver);
    let failed = move |source| StorageError::Io {
        pool: pool.clone(),
        action: "read the backup, or the new writes".to_owned(),
        source,
    };
    // A guest's QEMU has written the header, so no file that it names is opened.
    let mut raw = driver.open(&Origin { volume, snapshot: None }).await?;
    let header = raw.next().await?.filter(|(offset, _)| *offset == 0);
    raw.close().await;
    if header.and_then(|(_, data)| data.get(DATA_FILE.0).copied()).is_none_or(|byte| byte & DATA_FILE.1 != 0)
    {
        return Err(failed(io::ErrorKind::InvalidData.into()));
    }
    let below = json!({"driver": "nbd", "server": {"type": "unix", "path": backing.socket}, "export": backing.export});
    let image = format!(
        "json:{}",
        json!({"driver": "qcow2", "file": driver.qemu_options(volume).await?, "backing": below})
    );
    let server = |_: &Path| Cmd::new("qemu-nbd").args(["--read-only", &image]);
    let device = Device::served_by(server, Arc::new(failed.clone())).await?;
    let allocation =
        Allocation::mapped_by(Cmd::new("qemu-img").args(["map", "--output=json", &image]), device.size).await;
    Ok(Source::new(device, Some(allocation.map_err(|error| failed(io::Error::other(error)))?)))
}
