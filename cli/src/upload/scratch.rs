//! Sparse files for what can be read only once, or only in order. They have no names, so none is ever left.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use pvc_client::content::{PIECE_BYTES, is_blank};

pub struct Scratch(File);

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

impl Scratch {
    pub fn new(size_bytes: u64) -> io::Result<Self> {
        let file = tempfile::tempfile_in(directory()).map_err(in_directory)?;
        file.set_len(size_bytes).map_err(in_directory)?;
        Ok(Scratch(file))
    }

    /// Stops after `bytes_max`.
    pub fn of_stream(stream: impl Read, bytes_max: u64) -> io::Result<File> {
        let scratch = Scratch::new(0)?;
        let mut stream = stream.take(bytes_max);
        let mut piece = Vec::new();
        let mut offset = 0;
        while stream.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)? > 0 {
            if !is_blank(&piece) {
                scratch.write(offset, &piece)?;
            }
            offset += piece.len() as u64;
            piece.clear();
        }
        scratch.0.set_len(offset).map_err(in_directory)?;
        Ok(scratch.0)
    }

    pub fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_all_at(data, offset).map_err(in_directory)
    }

    pub fn into_file(self) -> File {
        self.0
    }
}
