//! Recognises the disk of an OSD by its first sector, whatever its name is.

use std::fs;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};
use std::path::Path;

const BLUESTORE: &[u8] = b"bluestore block device\n";
const LUKS2: &[u8] = b"LUKS\xba\xbe\0\x02";
const LUKS2_LABEL_OFFSET: usize = 24;
const UUID_LENGTH: usize = 36;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    pub uuid: String,
    pub encrypted: bool,
}

/// None: it holds no OSD, or can't be read.
pub fn read(device: &Path) -> Option<Label> {
    fs::metadata(device).ok().filter(|found| found.is_file() || found.file_type().is_block_device())?;
    let mut sector = [0; 512];
    fs::File::open(device).ok()?.read_exact_at(&mut sector, 0).ok()?;
    parse(&sector)
}

fn parse(sector: &[u8]) -> Option<Label> {
    let encrypted = sector.starts_with(LUKS2);
    let label = if encrypted { sector.get(LUKS2_LABEL_OFFSET..) } else { sector.strip_prefix(BLUESTORE) }?;
    let uuid = std::str::from_utf8(label.get(..UUID_LENGTH)?).ok()?;
    uuid.bytes()
        .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
        .then(|| Label { uuid: uuid.to_owned(), encrypted })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn only_a_whole_label_is_read(uuid in "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", encrypted: bool, noise: [u8; 16], cut in 0..59_usize) {
            let head = if encrypted { [LUKS2, &noise].concat() } else { BLUESTORE.to_vec() };
            let sector = [&head, uuid.as_bytes(), &noise].concat();
            prop_assert_eq!(parse(&sector), Some(Label { uuid, encrypted }));
            prop_assert_eq!(parse(&sector[..cut]), None);
            prop_assert_eq!(parse(&sector[1..]), None);
        }
    }
}
