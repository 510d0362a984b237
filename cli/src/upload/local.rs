//! Opens a disk on this computer: a file, a block device or a pipe. Tells whether QEMU or the kernel writes to it.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};

use super::scratch::Scratch;

/// QEMU locks this byte while it may write: RAW_LOCK_PERM_BASE in block/file-posix.c, plus the number of that permission.
const QEMU_WRITE_LOCK: libc::off_t = 101;

/// None: it was read already, or the command needs it.
pub type Stdin = Option<Box<dyn Read + Send>>;

/// A pipe is read to its end first, because an upload must be able to go back. `-` is stdin.
pub fn open(path: &Path, stdin: &mut Stdin) -> io::Result<File> {
    if path == Path::new("-") {
        return Scratch::of_stream(
            stdin.take().ok_or_else(|| io::Error::other("stdin is not available for it"))?,
            u64::MAX,
        );
    }
    let kind = path.metadata()?.file_type();
    if kind.is_fifo() {
        return Scratch::of_stream(File::open(path)?, u64::MAX);
    }
    if kind.is_block_device() {
        refuse_mounted(path)?;
    } else if !kind.is_file() {
        return Err(io::Error::other("it is no file, block device or pipe"));
    }
    File::open(path)
}

/// Linux refuses to open a device exclusively if it uses it.
fn refuse_mounted(device: &Path) -> io::Result<()> {
    match File::options().read(true).custom_flags(libc::O_EXCL).open(device) {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            Err(io::Error::other("it is in use: it is mounted, or a part of an active volume group or RAID"))
        }
        opened => opened.map(drop),
    }
}

/// As qemu-img does. Some file systems have no locks.
pub(super) fn refuse_locked(file: &File) -> io::Result<()> {
    let mut lock = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: QEMU_WRITE_LOCK,
        l_len: 1,
        l_pid: 0,
    };
    if fcntl(file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok() && lock.l_type != libc::F_UNLCK as libc::c_short
    {
        return Err(io::Error::other(
            "it is in use: another process has locked it for writing; shut its VM down",
        ));
    }
    Ok(())
}
