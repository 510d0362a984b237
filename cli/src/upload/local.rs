//! Opens a disk on this computer: a file, a block device or a pipe. Tells whether QEMU or the kernel writes to it.

use std::fs::{self, DirEntry, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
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
    // `qemu-nbd --read-only` keeps its device open for writing.
    if is_read_only_device(file) {
        return Ok(());
    }
    match writer_of(file) {
        Some(pid) => Err(io::Error::other(format!(
            "it is in use: process {pid} has opened it for writing; shut its VM down"
        ))),
        None => Ok(()),
    }
}

fn is_read_only_device(file: &File) -> bool {
    let Some(device) = file.metadata().ok().filter(|known| known.file_type().is_block_device()) else {
        return false;
    };
    let flag = format!("/sys/dev/block/{}:{}/ro", libc::major(device.rdev()), libc::minor(device.rdev()));
    fs::read_to_string(flag).is_ok_and(|flag| flag.trim() == "1")
}

/// Proxmox's QEMU takes no locks. Only root sees the processes of other users. Names are compared, because a file of another process may
/// be on a server that hangs.
fn writer_of(file: &File) -> Option<u32> {
    let name = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()?;
    let writes = |descriptor: &DirEntry| {
        // The link's own permissions are the mode in which it was opened.
        fs::read_link(descriptor.path()).is_ok_and(|opened| opened == name)
            && descriptor.metadata().is_ok_and(|link| link.mode() & libc::S_IWUSR != 0)
    };
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let pids = processes.filter_map(|process| process.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| *pid != std::process::id()).find(|pid| {
        fs::read_dir(format!("/proc/{pid}/fd"))
            .is_ok_and(|open| open.flatten().any(|descriptor| writes(&descriptor)))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pvc_process::Cmd;

    use super::*;

    #[tokio::test]
    async fn a_writer_without_a_lock_is_found_and_a_reader_is_none() {
        let folder = tempfile::tempdir().unwrap();
        for (redirection, is_refused) in [("<", false), ("<>", true)] {
            let disk = tempfile::NamedTempFile::new_in(folder.path()).unwrap().into_temp_path();
            let ready = disk.with_extension("ready");
            let script =
                format!("exec 3{redirection}\"$0\"; : >\"$1\"; while [ -e \"$1\" ]; do sleep 0.05; done");
            let holder = Cmd::new("sh").args(["-c", &script]).arg(&*disk).arg(&ready);
            let check = async {
                while !ready.exists() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                let checked = refuse_locked(&File::open(&disk).unwrap());
                fs::remove_file(&ready).unwrap();
                checked
            };
            let (held, checked) = tokio::join!(holder.run(Duration::from_secs(60)), check);
            held.unwrap();
            assert_eq!(checked.is_err(), is_refused, "{checked:?}");
        }
    }
}
