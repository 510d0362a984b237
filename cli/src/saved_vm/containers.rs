//! Lists the files of a directory, and of tar, zip and vzdump archives. Nothing is unpacked.

use std::fs::File;
use std::io::{self, BufReader, Read, Write as _};
use std::path::Path;
use std::sync::Arc;

use flate2::read::MultiGzDecoder;
use pvc_import::FILES_MAX;
use pvc_import::archive::vma;

use super::{Files, Place};
use crate::upload::Window;

const GZIP: &[u8] = b"\x1f\x8b";
const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";

/// Members of archives count by the last part of their path.
fn add(files: &mut Files, path: &str, size: u64, place: Place) -> io::Result<()> {
    let name = path.rsplit(['/', '\\']).next().unwrap_or_default();
    // macOS adds a file "._NAME" for each file.
    if !name.starts_with("._") {
        let place = if files.contains_key(name) { Place::Twice } else { place };
        files.insert(name.to_owned(), (size, place));
    }
    refuse_many(files.len())
}

fn refuse_many(count: usize) -> io::Result<()> {
    if count > FILES_MAX {
        Err(io::Error::other(format!("it has more than {FILES_MAX} files")))
    } else {
        Ok(())
    }
}

pub(super) fn directory(path: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    for entry in std::fs::read_dir(path)?.flatten() {
        let found = entry.path().metadata().ok().filter(|found| found.is_file());
        if let Some((found, name)) = found.zip(entry.file_name().to_str()) {
            add(&mut files, name, found.len(), Place::Directory(path.to_owned()))?;
        }
    }
    Ok(files)
}

fn head(reader: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    reader.take(4).read_to_end(&mut head)?;
    Ok(head)
}

/// Detects the format by its magic number.
pub(super) fn archive(path: &Path) -> io::Result<Files> {
    match &head(File::open(path)?)?[..] {
        b"PK\x03\x04" => zip(path),
        b"\x89LZO" => Err(io::Error::other("it is compressed with lzop; decompress it first: lzop -d FILE")),
        _ if head(decompressed(path)?)? == vma::MAGIC => vzdump(path),
        first if first.starts_with(GZIP) || first == ZSTD => {
            Err(io::Error::other("it is compressed, and no vzdump archive of a VM; decompress it first"))
        }
        _ => tar(path),
    }
}

pub(super) fn decompressed(path: &Path) -> io::Result<Box<dyn Read>> {
    let (first, file) = (head(File::open(path)?)?, File::open(path)?);
    Ok(match &first[..] {
        ZSTD => Box::new(zstd::Decoder::new(file)?),
        _ if first.starts_with(GZIP) => Box::new(MultiGzDecoder::new(file)),
        _ => Box::new(BufReader::new(file)),
    })
}

fn tar(path: &Path) -> io::Result<Files> {
    let broken = |_| io::Error::other("it is no tar, zip or vzdump archive, or it is not complete");
    let (whole, mut files) = (Window::whole(Arc::new(File::open(path)?))?, Files::new());
    let mut archive = tar::Archive::new(File::open(path)?);
    for (index, entry) in archive.entries_with_seek().map_err(broken)?.enumerate() {
        refuse_many(index)?;
        let entry = entry.map_err(broken)?;
        if entry.header().entry_type().is_file() && entry.size() > 0 {
            let window = whole.within(entry.raw_file_position(), entry.size())?;
            add(
                &mut files,
                &String::from_utf8_lossy(&entry.path_bytes()),
                entry.size(),
                Place::Open(window),
            )?;
        }
    }
    Ok(files)
}

fn zip(path: &Path) -> io::Result<Files> {
    let broken =
        |error| io::Error::other(format!("the zip archive is damaged, or it is not complete: {error}"));
    let (mut archive, mut files) =
        (zip::ZipArchive::new(BufReader::new(File::open(path)?)).map_err(broken)?, Files::new());
    refuse_many(archive.len())?;
    for index in 0..archive.len() {
        let member = archive.by_index_raw(index).map_err(broken)?;
        if member.is_file() {
            // Many programs write UTF-8 without marking it.
            let name = std::str::from_utf8(member.name_raw()).unwrap_or(member.name());
            add(&mut files, name, member.size(), Place::Zip(index))?;
        }
    }
    Ok(files)
}

fn vzdump(path: &Path) -> io::Result<Files> {
    let (archive, mut files) = (vma::Archive::open(decompressed(path)?)?, Files::new());
    let mut configuration = tempfile::tempfile()?;
    configuration.write_all(&archive.configuration)?;
    let window = Window::whole(Arc::new(configuration))?;
    add(&mut files, vma::CONFIGURATION, window.length(), Place::Open(window))?;
    archive
        .devices
        .iter()
        .try_for_each(|device| add(&mut files, &device.name, device.size_bytes, Place::Vzdump))?;
    Ok(files)
}
