//! The file systems that this host has mounted.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// File systems that several hosts can mount at the same time.
const SHARED: [&str; 14] = [
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "ceph",
    "gfs2",
    "ocfs2",
    "lustre",
    "gpfs",
    "9p",
    "virtiofs",
    "fuse.glusterfs",
    "fuse.ceph",
    "fuse.moosefs",
];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mount {
    pub at: PathBuf,
    pub kind: String,
    /// NFS 3 frees a host's locks only when that host boots.
    pub keeps_dead_locks: bool,
}

impl Mount {
    pub fn is_shared(&self) -> bool {
        SHARED.contains(&self.kind.as_str())
    }
}

/// Does not wait for a mount that hangs.
pub fn read() -> io::Result<Vec<Mount>> {
    Ok(parse(&String::from_utf8_lossy(&fs::read("/proc/self/mounts")?)))
}

/// Reads `/proc/self/mounts`, in which special characters are octal numbers.
pub fn parse(text: &str) -> Vec<Mount> {
    let plain = |path: &str| {
        let path = path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n");
        PathBuf::from(path.replace("\\134", "\\"))
    };
    let is_local_lock = |option: &str| matches!(option, "nolock" | "local_lock=all" | "local_lock=posix");
    let mount = |line: &str| {
        let mut fields = line.split(' ').skip(1);
        let at = plain(fields.next()?);
        let kind = fields.next()?.to_owned();
        let keeps_dead_locks =
            kind == "nfs" && !fields.next().unwrap_or_default().split(',').any(is_local_lock);
        Some(Mount { at, kind, keeps_dead_locks })
    };
    text.lines().filter_map(mount).collect()
}

/// The mounted file system that contains `path`.
pub fn containing<'m>(mounts: &'m [Mount], path: &Path) -> Option<&'m Mount> {
    // If several are mounted at one place, the last one is visible.
    mounts.iter().filter(|mount| path.starts_with(&mount.at)).max_by_key(|mount| mount.at.as_os_str().len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mount_that_contains_a_path_is_the_innermost() {
        let text = "/dev/sda1 / ext4 rw 0 0\nnas:/a /srv/my\\040vms nfs4 rw 0 0\ntmpfs /srv tmpfs rw 0 0\n";
        let mounts = parse(text);
        let shared = containing(&mounts, Path::new("/srv/my vms/volumes")).unwrap();
        assert!(shared.is_shared() && shared.at == Path::new("/srv/my vms"));
        assert_eq!(containing(&mounts, Path::new("/srvother")).unwrap().kind, "ext4");
    }
}
