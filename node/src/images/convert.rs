//! Reads the disk in an image of any format, with QEMU's tools in the sandbox.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::format::Format;
use super::{DISK_BYTES_MAX, bad, sandbox, truncation, unreadable};
use crate::storage::StorageError;
use crate::storage::stream::{Allocation, Device, Source, blocking};

/// Some formats have a table of all blocks, which is read first.
const INFO_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn open(format: Format, path: &Path) -> Result<Source, StorageError> {
    if format.is_plain() {
        return Source::file(path.to_owned(), Arc::new(unreadable)).await;
    }
    let what = format!("the {} image", format.name());
    let options = format!("driver={},file.filename={}", format.driver(), sandbox::INPUT);
    let input = ["--image-opts", options.as_str()];
    let qemu_img = |command| sandbox::reading(path, "qemu-img").args([command, "--output=json"]).args(input);
    let info = qemu_img("info").run(INFO_TIMEOUT).await.map_err(|error| sandbox::failed(&what, &error))?;
    let facts: serde_json::Value =
        serde_json::from_slice(&info.stdout).map_err(|error| bad(format!("{what}: {error}")))?;
    let Some(size) = facts["virtual-size"].as_u64().filter(|size| *size <= DISK_BYTES_MAX) else {
        return Err(bad(format!("{what} is larger than 64 TiB")));
    };
    if !facts["backing-filename"].is_null() {
        return Err(bad(format!("{what} has its data in another file")));
    }
    let file = path.to_owned();
    let checked = blocking(move || truncation::check(format, &File::open(file)?)).await;
    checked.map_err(|error| bad(format!("{what}: {error}")))?;

    let allocation = Allocation::mapped_by(qemu_img("map"), size).await;
    let allocation = allocation.map_err(|error| sandbox::failed(&what, &error))?;
    let server =
        |directory: &Path| sandbox::serving(path, directory, "qemu-nbd").arg("--read-only").args(input);
    let fail = move |error| bad(format!("{what} can't be read: {error}"));
    let device = Device::served_by(server, Arc::new(fail)).await?;
    if device.size != size {
        return Err(bad(format!("its disk has {} bytes, not {size}", device.size)));
    }
    Ok(Source::new(device, Some(allocation)))
}
