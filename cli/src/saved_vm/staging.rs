//! Unpacks disks into sparse files, because an upload must be able to go back. The files have no names, so none is ever left.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use pvc_client::content::{PIECE_BYTES, is_blank};
use pvc_import::archive::vma;

use super::containers::decompressed;

/// /tmp may be in memory.
fn directory() -> PathBuf {
    std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from)
}

fn in_directory(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "it can't be unpacked into {}: {error}; TMPDIR names another directory",
        directory().display()
    ))
}

fn create(size_bytes: u64) -> io::Result<File> {
    let file = tempfile::tempfile_in(directory()).map_err(in_directory)?;
    file.set_len(size_bytes).map_err(in_directory)?;
    Ok(file)
}

/// The library verifies the member's CRC-32 at its end.
pub(super) fn of_zip(path: &Path, index: usize, size_bytes: u64) -> io::Result<File> {
    let mut archive = zip::ZipArchive::new(BufReader::new(File::open(path)?))?;
    let (mut member, file) = (archive.by_index(index)?, create(size_bytes)?);
    let (mut piece, mut offset) = (Vec::new(), 0);
    while offset <= size_bytes && member.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)? > 0 {
        if !is_blank(&piece) {
            file.write_all_at(&piece, offset).map_err(in_directory)?;
        }
        offset += piece.len() as u64;
        piece.clear();
    }
    if offset == size_bytes {
        Ok(file)
    } else {
        Err(io::Error::other("it is damaged: it has another size than its archive says"))
    }
}

/// All disks, by their names.
pub(super) fn of_vzdump(path: &Path) -> io::Result<Vec<(String, File)>> {
    let archive = vma::Archive::open(decompressed(path)?)?;
    let files = archive.devices.iter().map(|device| Ok((device.name.clone(), create(device.size_bytes)?)));
    let files: BTreeMap<String, File> = files.collect::<io::Result<_>>()?;
    archive.extract(|device, offset, data| {
        files[&device.name].write_all_at(data, offset).map_err(in_directory)
    })?;
    Ok(files.into_iter().collect())
}
