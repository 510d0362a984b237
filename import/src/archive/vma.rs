//! The archives of Proxmox's vzdump. A header has the VM's configuration; extents follow, with the clusters of all disks in any order.
//!
//! Numbers are big-endian, except the lengths of blobs. Only headers have checksums, and no mark ends the file.

use std::io::{self, Read};
use std::ops::Range;

use super::{damaged, field};

pub const MAGIC: &[u8] = b"VMA\0";
/// The name of the VM's configuration in the header.
pub const CONFIGURATION: &str = "qemu-server.conf";

const FIXED_HEADER_BYTES: usize = 12_288;
const HEADER_BYTES_MAX: usize = 4 << 20;
const CONFIG_NAMES: usize = 2044;
const CONFIG_DATA: usize = 3068;
const DEVICES: usize = 4096;
const EXTENT_BYTES: usize = 512;
const BLOCK: usize = 4096;
const CLUSTER: u64 = 65_536;
/// For all disks together. Each cluster takes a bit of memory.
const DISK_BYTES_MAX: u64 = 64 << 40;

#[derive(Debug, PartialEq, Eq)]
pub struct Device {
    /// "drive-scsi0".
    pub name: String,
    pub size_bytes: u64,
    id: u8,
}

pub struct Archive<R> {
    reader: R,
    uuid: [u8; 16],
    pub configuration: Vec<u8>,
    pub devices: Vec<Device>,
}

fn number(bytes: &[u8], at: usize) -> usize {
    u32::from_be_bytes(field(bytes, at)) as usize
}

fn read_all(reader: &mut impl Read, buffer: &mut [u8]) -> io::Result<()> {
    reader.read_exact(buffer).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged("it is not complete"),
        _ => error,
    })
}

/// The checksum is that of the header without it.
fn verify(header: &mut [u8], sum: Range<usize>) -> io::Result<()> {
    let given: [u8; 16] = field(header, sum.start);
    header[sum].fill(0);
    if md5::compute(header).0 == given {
        Ok(())
    } else {
        Err(damaged("it is damaged: a header has a wrong checksum"))
    }
}

impl<R: Read> Archive<R> {
    /// Reads only the header.
    pub fn open(mut reader: R) -> io::Result<Self> {
        let mut header = vec![0; FIXED_HEADER_BYTES];
        read_all(&mut reader, &mut header[..8])?;
        if !header.starts_with(MAGIC) || number(&header, 4) != 1 {
            return Err(damaged("it is no vzdump archive of a VM"));
        }
        read_all(&mut reader, &mut header[8..])?;
        let (blobs, length) = (number(&header, 48), number(&header, 56));
        if !(FIXED_HEADER_BYTES..=HEADER_BYTES_MAX).contains(&length) {
            return Err(damaged(format!("it is damaged: its header has {length} bytes")));
        }
        header.resize(length, 0);
        read_all(&mut reader, &mut header[FIXED_HEADER_BYTES..])?;
        verify(&mut header, 32..48)?;
        let blob = |pointer: usize| {
            let at = blobs + Some(number(&header, pointer)).filter(|offset| *offset > 0)?;
            let length = usize::from(u16::from_le_bytes(field(header.get(at..at + 2)?, 0)));
            header.get(at + 2..at + 2 + length)
        };
        let name = |pointer| Some(String::from_utf8_lossy(blob(pointer)?).trim_end_matches('\0').to_owned());
        let index = (0..256).find(|index| name(CONFIG_NAMES + 4 * index).as_deref() == Some(CONFIGURATION));
        let configuration = index.and_then(|index| blob(CONFIG_DATA + 4 * index));
        let configuration = configuration.ok_or_else(|| damaged("it has no configuration of a VM"))?.to_vec();
        let device = |id: u8| {
            let at = DEVICES + 32 * usize::from(id);
            Some(Device { name: name(at)?, size_bytes: u64::from_be_bytes(field(&header, at + 8)), id })
        };
        let devices: Vec<Device> = (1..=u8::MAX).filter_map(device).collect();
        if devices.iter().fold(0_u64, |sum, device| sum.saturating_add(device.size_bytes)) > DISK_BYTES_MAX {
            return Err(damaged("its disks have more than 64 TiB"));
        }
        Ok(Archive { reader, uuid: field(&header, 8), configuration, devices })
    }

    /// Gives `write` all data that is not zero, with its device and its offset. Fails unless each cluster comes once.
    pub fn extract(mut self, mut write: impl FnMut(&Device, u64, &[u8]) -> io::Result<()>) -> io::Result<()> {
        let clusters = |device: &Device| device.size_bytes.div_ceil(CLUSTER);
        let mut seen: Vec<Vec<u8>> =
            self.devices.iter().map(|it| vec![0; clusters(it).div_ceil(8) as usize]).collect();
        let mut missing: u64 = self.devices.iter().map(clusters).sum();
        let (mut extent, mut data) = ([0; EXTENT_BYTES], vec![0; CLUSTER as usize]);
        while missing > 0 {
            read_all(&mut self.reader, &mut extent)?;
            if !extent.starts_with(b"VMAE") || extent[8..24] != self.uuid {
                return Err(damaged("it is damaged: an extent has no header"));
            }
            verify(&mut extent, 24..40)?;
            for entry in extent[40..].as_chunks::<8>().0.iter().filter(|entry| entry[3] != 0) {
                let cluster = number(entry, 4);
                let index =
                    self.devices.iter().position(|it| it.id == entry[3] && (cluster as u64) < clusters(it));
                let index = index.ok_or_else(|| damaged("it is damaged: it has data outside its disks"))?;
                let (byte, bit) = (&mut seen[index][cluster / 8], 1 << (cluster % 8));
                if *byte & bit != 0 {
                    return Err(damaged("it is damaged: it has a cluster twice"));
                }
                (*byte, missing) = (*byte | bit, missing - 1);
                let device = &self.devices[index];
                for blocks in runs(u16::from_be_bytes(field(entry, 0))) {
                    let (data, offset) = (
                        &mut data[..blocks.len() * BLOCK],
                        cluster as u64 * CLUSTER + (blocks.start * BLOCK) as u64,
                    );
                    read_all(&mut self.reader, data)?;
                    write(
                        device,
                        offset,
                        &data[..device.size_bytes.saturating_sub(offset).min(data.len() as u64) as usize],
                    )?;
                }
            }
        }
        // A decompressor verifies its own checksum at the end.
        io::copy(&mut self.reader.take(CLUSTER), &mut io::sink()).map(drop)
    }
}

/// The runs of set bits.
fn runs(mut mask: u16) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let start = mask.lowest_one()?;
        let end = start + (mask >> start).trailing_ones();
        mask &= u16::MAX.checked_shl(end).unwrap_or(0);
        Some(start as usize..end as usize)
    })
}
