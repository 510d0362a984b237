//! raft-engine's access to its files. Its own opens them without close-on-exec, so every program that this process
//! starts could write to the log.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};

pub(super) struct LogFiles;

pub(super) struct LogFile(File);

/// Has a position of its own, because readers and the writer share a file.
pub(super) struct Cursor {
    file: Arc<LogFile>,
    position: u64,
}

impl FileSystem for LogFiles {
    type Handle = LogFile;
    type Reader = Cursor;
    type Writer = Cursor;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o644)
            .open(path)
            .map(LogFile)
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<LogFile> {
        File::options().read(true).write(permission == Permission::ReadWrite).open(path).map(LogFile)
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn new_reader(&self, file: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { file, position: 0 })
    }

    fn new_writer(&self, file: Arc<LogFile>) -> io::Result<Cursor> {
        self.new_reader(file)
    }
}

impl Handle for LogFile {
    fn truncate(&self, length: usize) -> io::Result<()> {
        self.0.set_len(length as u64)
    }

    fn file_size(&self) -> io::Result<usize> {
        usize::try_from(self.0.metadata()?.len()).map_err(io::Error::other)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.0.read_at(buffer, self.position).inspect(|&length| self.position += length as u64)
    }
}

impl Write for Cursor {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        match self.file.0.write_at(data, self.position) {
            // raft-engine recognises a full disk by this word.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                Err(io::Error::new(error.kind(), "nospace"))
            }
            written => written.inspect(|&length| self.position += length as u64),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let (from, distance) = match to {
            SeekFrom::Start(position) => (position, 0),
            SeekFrom::Current(distance) => (self.position, distance),
            SeekFrom::End(distance) => (self.file.file_size()? as u64, distance),
        };
        self.position = from.checked_add_signed(distance).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, length: usize) -> io::Result<()> {
        self.file.truncate(length)?;
        self.position = length as u64;
        Ok(())
    }

    fn allocate(&mut self, offset: usize, length: usize) -> io::Result<()> {
        let signed = |number: usize| libc::off_t::try_from(number).map_err(io::Error::other);
        // Not by rustix: the tests of power cuts see only calls of the C library.
        // SAFETY: the descriptor is open, and `fallocate` takes no pointers.
        if unsafe { libc::fallocate(self.file.0.as_raw_fd(), 0, signed(offset)?, signed(length)?) } == 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        if error.raw_os_error() == Some(libc::EOPNOTSUPP) { Ok(()) } else { Err(error) }
    }
}
