//! Reads the members of zip and vzdump archives. Disks are unpacked into scratch files, because an upload must be able to go back.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::Path;

use pvc_import::archive::vma;
use pvc_import::header::HEAD_BYTES;

use super::containers::decompressed;
use crate::upload::Scratch;

fn zip(path: &Path) -> io::Result<zip::ZipArchive<BufReader<File>>> {
    Ok(zip::ZipArchive::new(BufReader::new(File::open(path)?))?)
}

/// The library verifies the member's CRC-32 at its end.
pub(super) fn of_zip(path: &Path, index: usize, size_bytes: u64) -> io::Result<File> {
    let file = Scratch::of_stream(zip(path)?.by_index(index)?, size_bytes.saturating_add(1))?;
    if file.metadata()?.len() == size_bytes {
        Ok(file)
    } else {
        Err(io::Error::other("it is damaged: it has another size than its archive says"))
    }
}

pub(super) fn head_in_zip(path: &Path, index: usize) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    zip(path)?.by_index(index)?.take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    Ok(head)
}

/// All disks, by their names.
pub(super) fn of_vzdump(path: &Path) -> io::Result<Vec<(String, File)>> {
    let archive = vma::Archive::open(decompressed(path)?)?;
    let files =
        archive.devices.iter().map(|device| Ok((device.name.clone(), Scratch::new(device.size_bytes)?)));
    let files: BTreeMap<String, Scratch> = files.collect::<io::Result<_>>()?;
    archive.extract(|device, offset, data| files[&device.name].write(offset, data))?;
    Ok(files.into_iter().map(|(name, scratch)| (name, scratch.into_file())).collect())
}

/// Reads the whole archive, because its clusters are in any order.
pub(super) fn head_in_vzdump(path: &Path, name: &str) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    vma::Archive::open(decompressed(path)?)?.extract(|device, offset, data| {
        if offset == 0 && device.name == name {
            head = data[..data.len().min(HEAD_BYTES)].to_vec();
        }
        Ok(())
    })?;
    Ok(head)
}
