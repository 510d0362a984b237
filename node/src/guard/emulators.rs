//! Finds the emulator processes of this host's guests through the files in libvirt's state directory, and kills them.
//! It does not ask libvirtd, which may be dead, hang, or wait for a guest.
//!
//! What must never happen here: a signal to a process that is not a guest of PVC. So each process is first held by a
//! file descriptor, and only then its command line is checked.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal};
use tokio::time::Instant;

use crate::hypervisor::xml::METADATA_NAMESPACE;

/// Where libvirt's system daemon stores the state of each running guest.
pub const STATE_DIR: &str = "/run/libvirt/qemu";
/// Of linux/sched.h.
const PF_EXITING: u32 = 0x4;

/// A guest's process. The open descriptor ensures that a signal can't reach another process that has got the same PID.
#[derive(Debug)]
pub struct Emulator {
    pub uuid: String,
    pid: Pid,
    held: OwnedFd,
}

impl Emulator {
    /// Duplicates of its open sockets.
    pub fn sockets(&self) -> io::Result<Vec<OwnedFd>> {
        let mut sockets = Vec::new();
        for entry in fs::read_dir(format!("/proc/{}/fd", self.pid.as_raw_nonzero()))? {
            let entry = entry?;
            let Ok(number) = entry.file_name().to_string_lossy().parse() else { continue };
            if !fs::read_link(entry.path())
                .is_ok_and(|target| target.to_string_lossy().starts_with("socket:"))
            {
                continue;
            }
            match pidfd_getfd(&self.held, number, PidfdGetfdFlags::empty()) {
                Ok(socket) => sockets.push(socket),
                // It was closed meanwhile, or the process has ended.
                Err(rustix::io::Errno::BADF | rustix::io::Errno::SRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(sockets)
    }
}

/// What libvirt's state file says about a guest.
#[derive(Debug, PartialEq, Eq)]
struct Written {
    pid: i32,
    uuid: String,
}

/// The processes of all PVC guests that run now.
pub fn emulators(state_dir: &Path) -> io::Result<Vec<Emulator>> {
    let entries = match fs::read_dir(state_dir) {
        Ok(entries) => entries,
        // libvirt creates the directory when it starts.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "xml") {
            found.extend(emulator(&path)?);
        }
    }
    Ok(found)
}

/// The process that this state file names. None: it has ended, or is no guest of PVC.
pub fn emulator(path: &Path) -> io::Result<Option<Emulator>> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let Some(Written { pid, uuid }) = written(&text) else { return Ok(None) };
    let Some(pid) = Pid::from_raw(pid) else { return Ok(None) };
    let held = match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(held) => held,
        // The process has ended, and libvirt has not noticed that yet. Its number may now be that of a thread.
        Err(rustix::io::Errno::SRCH | rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => {
            return Ok(None);
        }
        Err(error) => return Err(error.into()),
    };
    let command = PathBuf::from(format!("/proc/{}/cmdline", pid.as_raw_nonzero()));
    let command = match fs::read(command) {
        Ok(command) => command,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let found = Emulator { uuid, pid, held };
    // One that somebody has killed may still wait for its I/O. It has no command line any more.
    let is_dying = || {
        let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
        stat.is_ok_and(|stat| is_exiting(&stat)) && !found.is_gone(Instant::now())
    };
    let counts = is_of(&command, &found.uuid) || command.is_empty() && is_dying();
    Ok(counts.then_some(found))
}

/// `stat`: the text of /proc/PID/stat. The flags are the seventh field after the name.
fn is_exiting(stat: &str) -> bool {
    let flags = stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().nth(6));
    flags.and_then(|flags| flags.parse::<u32>().ok()).is_some_and(|flags| flags & PF_EXITING != 0)
}

/// Parses a state file. None: the guest is not PVC's.
fn written(text: &str) -> Option<Written> {
    if !text.contains(METADATA_NAMESPACE) {
        return None;
    }
    let (head, domain) = text.split_once("<domain ")?;
    let status = head.split_once("<domstatus ")?.1;
    let pid = status.split_once(" pid='")?.1.split_once('\'')?.0.parse().ok()?;
    let uuid = domain.split_once("<uuid>")?.1.split_once("</uuid>")?.0.trim().to_owned();
    (!uuid.is_empty()).then_some(Written { pid, uuid })
}

/// Whether this is the command line of the guest's emulator.
fn is_of(command: &[u8], uuid: &str) -> bool {
    let mut words = command.split(|byte| *byte == 0);
    words.any(|word| word == b"-uuid") && words.next() == Some(uuid.as_bytes())
}

/// Kills them all with SIGKILL, which for the guests is like a power failure.
pub fn kill(emulators: &[Emulator]) {
    for emulator in emulators {
        match pidfd_send_signal(&emulator.held, Signal::KILL) {
            Ok(()) => {
                tracing::error!(guest = emulator.uuid, "killed: this host has had no lease for too long")
            }
            Err(rustix::io::Errno::SRCH) => {}
            Err(error) => tracing::error!(guest = emulator.uuid, %error, "can't be killed"),
        }
    }
}

/// The killed processes that have not ended. A search finds one only as long as libvirt keeps its state file.
#[derive(Debug, Default)]
pub struct Dying(Vec<Emulator>);

impl Dying {
    /// Adds `killed`, waits up to `within`, and returns how many processes are still there. A process that has gone writes
    /// nothing more: the kernel removes it only after its writes are done.
    pub fn left(&mut self, killed: Vec<Emulator>, within: Duration) -> usize {
        let until = Instant::now() + within;
        self.0.retain(|earlier| killed.iter().all(|emulator| emulator.pid != earlier.pid));
        self.0.extend(killed);
        self.0.retain(|emulator| !emulator.is_gone(until));
        self.0.len()
    }
}

impl Emulator {
    /// Whether the whole process has ended. Its descriptor becomes readable when its last thread has ended.
    fn is_gone(&self, until: Instant) -> bool {
        let mut fds = [PollFd::from_borrowed_fd(self.held.as_fd(), PollFlags::IN)];
        let left = until.saturating_duration_since(Instant::now());
        let left = Timespec { tv_sec: left.as_secs() as i64, tv_nsec: left.subsec_nanos().into() };
        poll(&mut fds, Some(&left)).is_ok_and(|ready| ready > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATE: &str = "<!-- kept by libvirt -->\n\
        <domstatus state='running' reason='booted' pid='4711'>\n  <monitor path='/x' type='unix'/>\n\
        <domain type='qemu' id='1'>\n    <name>web1</name>\n    <uuid>7e0d7a6c-1111-4222-8333-444455556666</uuid>\n\
        <metadata>\n <pvc:vm xmlns:pvc=\"urn:parallelvirtualcluster:vm:1\" epoch=\"1\"/></metadata></domain></domstatus>";

    #[test]
    fn a_guest_is_known_by_the_process_and_the_uuid_that_libvirt_has_written() {
        let uuid = "7e0d7a6c-1111-4222-8333-444455556666".to_owned();
        assert_eq!(written(STATE), Some(Written { pid: 4711, uuid }));
        assert_eq!(written(&STATE.replace("parallelvirtualcluster", "other")), None, "somebody else's");
        assert_eq!(written(&STATE.replace("pid='4711'", "pid='x'")), None);
        assert_eq!(written(""), None);
    }

    #[test]
    fn a_state_file_that_names_a_thread_does_not_end_the_search() {
        let search = || {
            let thread = fs::read_link("/proc/thread-self").expect("its directory");
            let number = thread.file_name().expect("its number").to_string_lossy();
            let state_dir = tempfile::tempdir().expect("a directory");
            fs::write(state_dir.path().join("ended.xml"), STATE.replace("4711", &number)).expect("written");
            emulators(state_dir.path()).expect("searched")
        };
        assert!(std::thread::spawn(search).join().expect("no panic").is_empty());
    }

    #[test]
    fn only_the_emulator_of_that_guest_has_it_on_its_command_line() {
        assert!(is_of(b"/usr/bin/qemu-system-x86_64\0-name\0guest=a\0-uuid\0one\0-smp\x001\0", "one"));
        assert!(!is_of(b"/usr/bin/qemu-system-x86_64\0-uuid\0other\0", "one"));
        assert!(!is_of(b"/usr/bin/tail\0one\0", "one"));
        assert!(!is_of(b"", "one"));
    }

    #[test]
    fn a_process_without_a_command_line_counts_only_while_it_exits() {
        assert!(is_exiting("4711 (CPU 0 (KVM)) D 1 4710 4710 0 -1 4195404 9 0"));
        assert!(!is_exiting("4711 (kworker/0:1) I 2 0 0 0 -1 69238880 0 0"));
        assert!(!is_exiting(&fs::read_to_string("/proc/self/stat").expect("read")));
        assert!(!is_exiting(""));
    }

    #[test]
    fn a_killed_guest_counts_until_it_has_ended_although_no_search_finds_it() {
        // Like a pidfd, the pipe becomes readable at its end.
        let (reader, process) = io::pipe().expect("a pipe");
        let found = || {
            let held = reader.try_clone().expect("a descriptor").into();
            vec![Emulator { uuid: "one".to_owned(), pid: Pid::INIT, held }]
        };
        let mut dying = Dying::default();
        for killed in [found(), found(), Vec::new()] {
            assert_eq!(dying.left(killed, Duration::ZERO), 1);
        }
        drop(process);
        assert_eq!(dying.left(Vec::new(), Duration::from_secs(10)), 0);
    }
}
