//! Archives that the tests write are read back byte for byte. Damaged ones are refused.

use std::io;

use proptest::prelude::*;
use pvc_import::archive::sparse::{Extent, ReadAt};
use pvc_import::archive::vma::Archive;

use crate::source::seeded;

const BLOCK: usize = 4096;
const CLUSTER: usize = 16 * BLOCK;

fn put(bytes: &mut [u8], at: usize, field: &[u8]) {
    bytes[at..at + field.len()].copy_from_slice(field);
}

fn seal(header: &mut [u8], at: usize) {
    let sum = md5::compute(&*header).0;
    put(header, at, &sum);
}

/// Whole blocks are zero. It may end within a block.
fn disk() -> impl Strategy<Value = Vec<u8>> {
    (prop::collection::vec(prop_oneof![Just(0_u8), any::<u8>()], 1..40), 0..8_usize).prop_map(
        |(blocks, short)| {
            let mut disk: Vec<u8> = blocks.iter().flat_map(|byte| [*byte; BLOCK]).collect();
            disk.truncate(disk.len() - 512 * short);
            disk
        },
    )
}

/// `order` scatters the clusters of all disks.
fn vma(disks: &[Vec<u8>], order: usize) -> Vec<u8> {
    let mut archive = vec![0; 12_289];
    let mut blob = |pointer: usize, content: &[u8]| {
        let offset = archive.len() as u32 - 12_288;
        put(&mut archive, pointer, &offset.to_be_bytes());
        archive.extend((content.len() as u16).to_le_bytes().iter().chain(content));
    };
    blob(2044, b"qemu-server.conf\0");
    blob(3068, b"memory: 64");
    (1..=disks.len()).for_each(|id| blob(4096 + 32 * id, format!("{id}\0").as_bytes()));
    for (index, disk) in disks.iter().enumerate() {
        put(&mut archive, 4096 + 32 * (index + 1) + 8, &(disk.len() as u64).to_be_bytes());
    }
    let length = archive.len() as u32;
    put(&mut archive, 0, b"VMA\0\0\0\0\x01sixteen bytes id");
    put(&mut archive, 48, &[12_288, length - 12_288, length].map(u32::to_be_bytes).concat());
    seal(&mut archive, 32);
    let of_disk = |(id, disk): (u8, &Vec<u8>)| {
        (0_u32..).zip(disk.chunks(CLUSTER)).map(|(at, data)| (id, at, data.to_vec())).collect::<Vec<_>>()
    };
    let mut clusters: Vec<_> = (1_u8..).zip(disks).flat_map(of_disk).collect();
    clusters.sort_by_key(|(id, at, _)| (usize::from(*id) * 5 + *at as usize) * order % 11);
    for clusters in clusters.chunks(2) {
        let (mut extent, mut data) = ([0; 512], Vec::<u8>::new());
        put(&mut extent, 0, b"VMAE\0\0\0\0sixteen bytes id");
        for (slot, (id, at, cluster)) in clusters.iter().enumerate() {
            let mut mask = 0_u16;
            for (bit, block) in cluster.chunks(BLOCK).enumerate().filter(|(_, block)| block[0] != 0) {
                mask |= 1 << bit;
                data.extend([block[0]; BLOCK]);
            }
            put(
                &mut extent,
                40 + 8 * slot,
                &[&mask.to_be_bytes()[..], &[0, *id], &at.to_be_bytes()].concat(),
            );
        }
        seal(&mut extent, 24);
        archive.extend(extent.iter().chain(&data));
    }
    archive
}

fn extract(bytes: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let archive = Archive::open(bytes)?;
    assert_eq!(archive.configuration, b"memory: 64");
    let mut disks: Vec<_> = archive.devices.iter().map(|it| vec![0; it.size_bytes as usize]).collect();
    archive.extract(|device, offset, data| {
        put(&mut disks[device.name.parse::<usize>().unwrap() - 1], offset as usize, data);
        Ok(())
    })?;
    Ok(disks)
}

pub struct Memory(pub Vec<u8>);

impl ReadAt for Memory {
    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let found = self.0.get(offset as usize..).and_then(|rest| rest.get(..length));
        Ok(found.ok_or(io::ErrorKind::UnexpectedEof)?.to_vec())
    }
}

/// Its grains are blocks, in reverse order. The disk begins with the extent's second table.
fn sparse(disk: &[u8]) -> Vec<u8> {
    let mut file = vec![0; 3072];
    put(&mut file, 0, b"KDMV");
    for (at, number) in [(12, 1_u32 << 20), (20, 8), (44, 512), (56, 1), (516, 2)] {
        put(&mut file, at, &number.to_le_bytes());
    }
    for (index, block) in disk.chunks(BLOCK).enumerate().rev().filter(|(_, block)| block[0] != 0) {
        let sector = file.len() as u32 / 512;
        put(&mut file, 1024 + 4 * index, &sector.to_le_bytes());
        file.extend([block[0]; BLOCK]);
    }
    file
}

const FIRST_TABLE: u64 = 512 * BLOCK as u64;

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..seeded() })]

    #[test]
    fn vzdump_gives_its_disks_or_a_refusal(
        disks in prop::collection::vec(disk(), 1..3), order in 1..11_usize, at: prop::sample::Index, flip in 1..=255_u8,
    ) {
        let archive = vma(&disks, order);
        prop_assert!(extract(&archive).unwrap() == disks);
        prop_assert_eq!(extract(&archive[..at.index(archive.len())]).unwrap_err().to_string(), "it is not complete");
        let first_extent = archive.windows(4).position(|word| word == b"VMAE").unwrap();
        for place in [at.index(first_extent), first_extent + at.index(512)] {
            let mut damaged = archive.clone();
            damaged[place] ^= flip;
            prop_assert!(extract(&damaged).is_err());
        }
    }

    #[test]
    fn a_sparse_extent_gives_its_disk_or_a_refusal(disk in disk(), from: prop::sample::Index, at in 0..1100_usize, byte: u8) {
        let (mut file, size, from) = (sparse(&disk), FIRST_TABLE + disk.len() as u64, from.index(disk.len()));
        let extent = Extent::open(Memory(file.clone()), size).unwrap();
        prop_assert!(extent.read(FIRST_TABLE + from as u64, disk.len() - from).unwrap() == disk[from..]);
        let first = disk.iter().position(|byte| *byte != 0).map(|first| FIRST_TABLE + first as u64);
        prop_assert_eq!(extent.next_data(7).unwrap(), first);
        let whole = |file: &[u8]| Extent::open(Memory(file.to_vec()), size)?.read(FIRST_TABLE, disk.len());
        prop_assert!(whole(&file[..file.len().saturating_sub(BLOCK)]).is_err());
        file[at] = byte;
        prop_assert!(whole(&file).is_ok_and(|read| read.len() == disk.len()) || file != sparse(&disk));
    }
}
