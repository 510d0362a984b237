//! Checks whether the directory of a storage pool is shared and writable. Writes nothing there.

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_host::mounts;

use super::{Check, Level, answer_within};
use crate::daemon_config::Storage;
use crate::wizard::survey::Survey;

/// A directory that does not answer within this time hangs.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

pub async fn directory(pool: &Storage, survey: &Survey) -> Check {
    const NAME: &str = "storage";
    let warning = |says: String| Check::new(NAME, Level::Warning, says);
    let at = pool.directory.display();
    let looked_at = pool.directory.clone();
    match answer_within(ANSWERS_WITHIN, move || usable(looked_at)).await {
        Some(Ok(())) => {}
        Some(Err(error)) => {
            return warning(format!("pool {}: {at} can't be used: {error}", pool.pool))
                .help("create it, or mount the shared file system there; root must be allowed to write");
        }
        None => {
            return warning(format!("pool {}: {at} does not answer", pool.pool))
                .help("check the file server and the network to it");
        }
    }
    match mounts::containing(&survey.mounts, &pool.directory) {
        Some(mount) if mount.keeps_dead_locks => warning(format!(
            "pool {}: {at} is on NFS 3, which keeps the locks of a dead host, so its VMs would not start elsewhere",
            pool.pool
        ))
        .help("mount it with vers=4.2, or with nolock"),
        Some(mount) if mount.at != Path::new("/") => {
            Check::ok(NAME, format!("pool {}: {at}, on {} ({})", pool.pool, mount.at.display(), mount.kind))
        }
        _ => warning(format!(
            "pool {}: {at} is on this host's own disk, so other hosts can't run its VMs",
            pool.pool
        ))
        .help("mount a file system there that all hosts share"),
    }
}

/// Whether the directory exists, and this user may create files there.
fn usable(directory: PathBuf) -> io::Result<()> {
    if !std::fs::metadata(&directory)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    let path = CString::new(directory.as_os_str().as_bytes())?;
    // SAFETY: the pointer is to a text that lives through the call.
    match unsafe { libc::access(path.as_ptr(), libc::W_OK | libc::X_OK) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use pvc_host::mounts::Mount;

    use super::*;

    #[tokio::test]
    async fn a_directory_must_be_there_and_should_be_a_mount() {
        let dir = tempfile::tempdir().unwrap();
        let pool = |directory: &Path| Storage { pool: "shared".to_owned(), directory: directory.to_owned() };
        let mounted_at = |at: &Path| Survey {
            mounts: vec![Mount { at: at.to_owned(), kind: "nfs4".to_owned(), ..Mount::default() }],
            ..Survey::default()
        };
        let good = directory(&pool(dir.path()), &mounted_at(dir.path())).await;
        assert!(good.level == Level::Ok && good.says.ends_with("(nfs4)"), "{good:?}");
        let own = directory(&pool(dir.path()), &mounted_at(Path::new("/"))).await;
        assert!(own.level == Level::Warning && own.says.contains("own disk"), "{own:?}");
        for (options, level) in
            [("rw,vers=3,local_lock=none", Level::Warning), ("rw,vers=3,nolock", Level::Ok)]
        {
            let mounts = mounts::parse(&format!("nas:/vms {} nfs {options} 0 0", dir.path().display()));
            assert_eq!(
                directory(&pool(dir.path()), &Survey { mounts, ..Survey::default() }).await.level,
                level
            );
        }
        let missing = directory(&pool(&dir.path().join("no")), &mounted_at(dir.path())).await;
        assert!(missing.says.contains("No such file"), "{missing:?}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "nothing was written");
    }
}
