//! Runs programs on files of strangers. They see their own libraries and the file.
//!
//! `bwrap` (bubblewrap) makes namespaces for them. The memory is limited as well.

use std::path::Path;

use pvc_process::{Cmd, CmdError};

use super::bad;
use crate::storage::StorageError;

/// Where the program finds the file.
pub const INPUT: &str = "/file";
/// Where libguestfs finds the kernel and the root disk of its VM.
pub const APPLIANCE: &str = "/appliance";
const MEMORY_BYTES_MAX: u64 = 4 << 30;

fn bwrap() -> Cmd {
    let links = [("usr/lib", "/lib"), ("usr/lib64", "/lib64"), ("usr/bin", "/bin"), ("usr/sbin", "/sbin")];
    let cmd = Cmd::new("bwrap")
        .args(["--unshare-all", "--die-with-parent", "--new-session", "--cap-drop", "ALL"])
        .args(["--ro-bind", "/usr", "/usr", "--ro-bind-try", "/etc/ld.so.cache", "/etc/ld.so.cache"])
        .args(["--dev", "/dev", "--tmpfs", "/tmp"]);
    links.iter().fold(cmd, |cmd, (to, link)| cmd.args(["--symlink", to, link]))
}

fn limited(cmd: Cmd, program: &str) -> Cmd {
    let memory = format!("--as={MEMORY_BYTES_MAX}");
    // Without this, each thread reserves more address space than it uses.
    cmd.args(["--setenv", "MALLOC_ARENA_MAX", "2", "prlimit", &memory, program])
}

/// The program can read the file at [`INPUT`].
pub fn reading(input: &Path, program: &str) -> Cmd {
    limited(bwrap().arg("--ro-bind").arg(input).arg(INPUT), program)
}

/// The program can also create a socket in this empty directory.
pub fn serving(input: &Path, directory: &Path, program: &str) -> Cmd {
    limited(
        bwrap().arg("--ro-bind").arg(input).arg(INPUT).arg("--bind").args([directory, directory]),
        program,
    )
}

/// The program can also start a VM.
pub fn booting(input: &Path, appliance: &Path, program: &str) -> Cmd {
    let cmd = bwrap().arg("--ro-bind").arg(input).arg(INPUT).arg("--ro-bind").arg(appliance).arg(APPLIANCE);
    limited(
        cmd.args([
            "--dev-bind-try",
            "/dev/kvm",
            "/dev/kvm",
            "--proc",
            "/proc",
            "--symlink",
            "/tmp",
            "/var/tmp",
        ]),
        program,
    )
}

/// The program can use the network.
pub fn fetching(program: &str) -> Cmd {
    limited(bwrap().args(["--share-net", "--ro-bind-try", "/etc/ssl", "/etc/ssl"]), program)
}

/// What users are told when the program failed: its own last line.
pub fn failed(what: &str, error: &CmdError) -> StorageError {
    match error.tail().lines().last() {
        // QEMU's advice names the file's place in the sandbox, and not the reason.
        Some(_) if error.tail().contains("a log that needs to be replayed") => bad(format!(
            "{what} is in use or was not closed; shut its VM down and copy it again, or repair it with `qemu-img check -r all`"
        )),
        Some(line) => bad(format!("{what}: {line}")),
        None => bad(format!("{what}: {error}")),
    }
}
