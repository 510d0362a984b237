//! Lists the files of a directory, and of tar, zip and vzdump archives. Nothing is unpacked.

use std::fs::File;
use std::io::{self, BufReader, Read, Write as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use flate2::read::MultiGzDecoder;
use pvc_import::FILES_MAX;
use pvc_import::archive::vma;
use pvc_import::header::{Header, PZSTD_MAGIC, ZSTD_MAGIC};
use zip::CompressionMethod;

use super::{Entry, Files, Place};
use crate::upload::Window;

const GZIP: &[u8] = b"\x1f\x8b";
/// The largest window of `zstd --long`.
const ZSTD_WINDOW_LOG_MAX: u32 = 31;
const ONE_DISK: &str = "`pvc storage volume import` reads a single disk";
const TWICE: &str = "the archive has two files of this name; unpack it";
const SPARSE: &str = "it is a sparse member of the archive; unpack that with tar, and give the directory";
const OTHER_METHOD: &str = "it is compressed with another method than Deflate, such as Deflate64; unpack the archive, and give the directory";

/// Members of archives count by the last part of their path.
fn add(files: &mut Files, path: &str, size_bytes: u64, place: Place) -> io::Result<()> {
    let name = path.rsplit(['/', '\\']).next().unwrap_or_default();
    // macOS adds a file "._NAME" for each file.
    if !name.starts_with("._") {
        let place = if files.contains_key(name) { Place::Refused(TWICE) } else { place };
        files.insert(name.to_owned(), Entry { size_bytes, place });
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
        if let Some((size_bytes, name)) = size_of(&entry.path()).zip(entry.file_name().to_str()) {
            add(&mut files, name, size_bytes, Place::Directory(path.to_owned()))?;
        }
    }
    Ok(files)
}

/// None: it is of no interest. A device is listed so that its refusal names the way. VMware's locks may be directories.
fn size_of(path: &Path) -> Option<u64> {
    let found = path.metadata().ok()?;
    if found.file_type().is_block_device() {
        Some(File::open(path).and_then(Window::whole).ok()?.length())
    } else if found.is_file() {
        Some(found.len())
    } else {
        (path.extension()? == "lck").then_some(0)
    }
}

fn head(reader: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    reader.take(4).read_to_end(&mut head)?;
    Ok(head)
}

/// Detects the format by its magic number.
pub(super) fn archive(path: &Path) -> io::Result<Files> {
    if let Some(Header::Image(image)) = Header::of(&Window::whole(File::open(path)?)?.head()?) {
        return Err(io::Error::other(format!("it is a {} image, not a VM; {ONE_DISK}", image.format.name())));
    }
    match &head(File::open(path)?)?[..] {
        b"PK\x03\x04" => zip(path),
        b"\x89LZO" => Err(io::Error::other("it is compressed with lzop; decompress it first: lzop -d FILE")),
        _ if head(decompressed(path)?)? == vma::MAGIC => vzdump(path),
        first if first.starts_with(GZIP) || first == ZSTD_MAGIC || first == PZSTD_MAGIC => {
            Err(io::Error::other("it is compressed, and no vzdump archive of a VM; decompress it first"))
        }
        _ => tar(path),
    }
}

pub(super) fn decompressed(path: &Path) -> io::Result<Box<dyn Read>> {
    let (first, file) = (head(File::open(path)?)?, File::open(path)?);
    Ok(match &first[..] {
        ZSTD_MAGIC | PZSTD_MAGIC => {
            let mut decoder = zstd::Decoder::new(file)?;
            decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
            Box::new(decoder)
        }
        _ if first.starts_with(GZIP) => Box::new(MultiGzDecoder::new(file)),
        _ => Box::new(BufReader::new(file)),
    })
}

fn tar(path: &Path) -> io::Result<Files> {
    let broken = |_| {
        io::Error::other(format!("it is no tar, zip or vzdump archive, or it is not complete; {ONE_DISK}"))
    };
    let whole = Window::whole(File::open(path)?)?;
    let mut files = Files::new();
    let mut archive = tar::Archive::new(File::open(path)?);
    for (index, entry) in archive.entries_with_seek().map_err(broken)?.enumerate() {
        refuse_many(index)?;
        let mut entry = entry.map_err(broken)?;
        if let Some(SparseMember { path, size_bytes }) = sparse_member(&mut entry).map_err(broken)? {
            add(&mut files, &path, size_bytes, Place::Refused(SPARSE))?;
        } else if entry.header().entry_type().is_file() && entry.size() > 0 {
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

/// The archive has only its data, and a map of its holes.
struct SparseMember {
    path: String,
    size_bytes: u64,
}

/// GNU's own format has a type for it. In the pax format, it looks like a plain file, and only its keywords tell.
fn sparse_member(entry: &mut tar::Entry<'_, File>) -> io::Result<Option<SparseMember>> {
    let kind = entry.header().entry_type();
    let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
    let mut member = SparseMember { path, size_bytes: entry.size() };
    let mut is_sparse = kind.is_gnu_sparse();
    let keywords = if kind.is_file() { entry.pax_extensions()? } else { None };
    for keyword in keywords.into_iter().flatten().flatten() {
        let Some(key) = keyword.key_bytes().strip_prefix(b"GNU.sparse.") else { continue };
        let value = String::from_utf8_lossy(keyword.value_bytes());
        is_sparse = true;
        match key {
            b"name" => member.path = value.into_owned(),
            b"size" | b"realsize" => member.size_bytes = value.parse().map_err(io::Error::other)?,
            _ => {}
        }
    }
    Ok(is_sparse.then_some(member))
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
            let name = match std::str::from_utf8(member.name_raw()) {
                Ok(name) => name.into(),
                Err(_) => member.name().map_err(broken)?,
            };
            let is_readable =
                matches!(member.compression(), CompressionMethod::Stored | CompressionMethod::Deflated);
            let place = if is_readable { Place::Zip(index) } else { Place::Refused(OTHER_METHOD) };
            add(&mut files, &name, member.size(), place)?;
        }
    }
    Ok(files)
}

fn vzdump(path: &Path) -> io::Result<Files> {
    let (archive, mut files) = (vma::Archive::open(decompressed(path)?)?, Files::new());
    let mut configuration = tempfile::tempfile()?;
    configuration.write_all(&archive.configuration)?;
    let window = Window::whole(configuration)?;
    add(&mut files, vma::CONFIGURATION, window.length(), Place::Open(window))?;
    archive
        .devices
        .iter()
        .try_for_each(|device| add(&mut files, &device.name, device.size_bytes, Place::Vzdump))?;
    Ok(files)
}
