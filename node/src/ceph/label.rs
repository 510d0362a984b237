//! Finds the disks of OSDs by their labels.

use std::fs;
use std::path::{Path, PathBuf};

use pvc_host::disks::SIZE_MIN;
use pvc_host::osd_label::{self, Label};
use pvc_model::Uid;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OsdDisk {
    pub device: PathBuf,
    pub uuid: Uid,
    pub encrypted: bool,
}

impl OsdDisk {
    /// None: it holds no OSD, or can't be read.
    pub fn read(device: &Path) -> Option<Self> {
        let Label { uuid, encrypted } = osd_label::read(device)?;
        Some(OsdDisk { device: device.to_owned(), uuid: uuid.parse().ok()?, encrypted })
    }
}

/// The OSDs on whole disks, and in the files of `directories`. Logical volumes are skipped, because guests write to them.
pub(super) async fn scan(directories: Vec<PathBuf>) -> Vec<OsdDisk> {
    let read = move || {
        let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
        let disks = entries(Path::new("/sys/block"))
            .filter(|disk| disk.path().join("device").exists())
            .map(|disk| Path::new("/dev").join(disk.file_name()));
        let files = directories
            .iter()
            .flat_map(|directory| entries(directory))
            .filter(|file| file.metadata().is_ok_and(|file| file.is_file() && file.len() >= SIZE_MIN));
        let mut devices: Vec<PathBuf> = disks.chain(files.map(|file| file.path())).collect();
        devices.sort();
        devices.dedup();
        devices.iter().filter_map(|device| OsdDisk::read(device)).collect()
    };
    tokio::task::spawn_blocking(read).await.unwrap_or_default()
}
