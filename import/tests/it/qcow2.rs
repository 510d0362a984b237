use proptest::prelude::*;
use pvc_import::archive::qcow2::expand;

use crate::archives::Memory;
use crate::source::seeded;

const CLUSTER: usize = 512;
const PER_TABLE: usize = CLUSTER / 8;

struct Image(Vec<u8>);

impl Image {
    /// Each cluster is filled with its byte. None: it is not allocated. 0: it is marked as zeroes, over old data.
    fn of(clusters: &[Option<u8>]) -> Self {
        let mut image = Image(vec![0; 2 * CLUSTER]);
        image.0[..8].copy_from_slice(b"QFI\xfb\0\0\0\x03");
        image.0[23] = 9;
        image.0[39] = PER_TABLE as u8;
        image.set(24, clusters.len() * CLUSTER);
        image.set(40, CLUSTER);
        for (number, group) in clusters.chunks(PER_TABLE).enumerate() {
            if group.iter().all(Option::is_none) {
                continue;
            }
            let table = image.append(0);
            image.set(CLUSTER + 8 * number, 1 << 63 | table);
            for (index, byte) in group.iter().enumerate().rev() {
                let Some(byte) = *byte else { continue };
                let cluster = image.append(byte.max(1));
                image.set(table + 8 * index, 1 << 63 | cluster | usize::from(byte == 0));
            }
        }
        image
    }

    fn expand(&self) -> std::io::Result<Vec<u8>> {
        expand(&Memory(self.0.clone()))
    }

    fn append(&mut self, byte: u8) -> usize {
        self.0.extend([byte; CLUSTER]);
        self.0.len() - CLUSTER
    }

    fn set(&mut self, offset: usize, number: usize) {
        self.0[offset..offset + 8].copy_from_slice(&number.to_be_bytes());
    }
}

#[test]
fn what_would_give_other_data_is_refused() {
    for (offset, byte) in [(15, 1), (35, 1), (79, 0x10), (39, 0), (27, 1), (2 * CLUSTER, 0x40)] {
        let mut image = Image::of(&[Some(7)]);
        image.0[offset] = byte;
        assert!(image.expand().is_err(), "{offset}");
    }
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn an_image_gives_its_disk_and_damage_never_panics(
        clusters in prop::collection::vec(prop::option::weighted(0.05, 0..4_u8), 1..200),
        offset in 0..3 * CLUSTER, byte: u8,
    ) {
        let mut image = Image::of(&clusters);
        let disk: Vec<u8> = clusters.iter().flat_map(|byte| [byte.unwrap_or(0); CLUSTER]).collect();
        prop_assert_eq!(image.expand().unwrap(), disk);
        let length = image.0.len();
        image.0[offset % length] = byte;
        prop_assert!(image.expand().map_or(0, |disk| disk.len()) <= 8 << 20);
    }
}
