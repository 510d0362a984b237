//! Recognises the disk of an OSD by its first sector, whatever its name is.

use std::fs;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};
use std::path::{Path, PathBuf};

use pvc_host::disks::SIZE_MIN;
use pvc_model::Uid;

const BLUESTORE: &[u8] = b"bluestore block device\n";
const LUKS2: &[u8] = b"LUKS\xba\xbe\0\x02";
const LUKS2_LABEL_OFFSET: usize = 24;
const UUID_LENGTH: usize = 36;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OsdDisk {
    pub device: PathBuf,
    pub uuid: Uid,
    pub encrypted: bool,
}

impl OsdDisk {
    /// None: it holds no OSD, or can't be read.
    pub fn read(device: &Path) -> Option<Self> {
        fs::metadata(device).ok().filter(|found| found.is_file() || found.file_type().is_block_device())?;
        let mut sector = [0; 512];
        fs::File::open(device).ok()?.read_exact_at(&mut sector, 0).ok()?;
        let (uuid, encrypted) = parse(&sector)?;
        Some(OsdDisk { device: device.to_owned(), uuid, encrypted })
    }
}

fn parse(sector: &[u8]) -> Option<(Uid, bool)> {
    let encrypted = sector.starts_with(LUKS2);
    let label = if encrypted { sector.get(LUKS2_LABEL_OFFSET..) } else { sector.strip_prefix(BLUESTORE) }?;
    Some((std::str::from_utf8(label.get(..UUID_LENGTH)?).ok()?.parse().ok()?, encrypted))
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn only_a_whole_label_is_read(random: u128, encrypted: bool, noise: [u8; 16], cut in 0..59_usize) {
            let uuid = Uid::from_random(random);
            let head = if encrypted { [LUKS2, &noise].concat() } else { BLUESTORE.to_vec() };
            let sector = [&head, uuid.to_string().as_bytes(), &noise].concat();
            prop_assert_eq!(parse(&sector), Some((uuid, encrypted)));
            prop_assert_eq!(parse(&sector[..cut]), None);
            prop_assert_eq!(parse(&sector[1..]), None);
        }
    }
}
