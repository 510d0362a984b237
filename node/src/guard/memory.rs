//! What a guard process stores for its successor: that it is armed, and when the lease ends. The file is in `/run`,
//! which is lost when the host is switched off, and it contains the boot ID, because the guests don't survive a reboot
//! either.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pvc_atomic_file::AtomicFile;
use serde::{Deserialize, Serialize};

use super::{Armed, STRIKE_AFTER, SinceBoot};

#[derive(Serialize, Deserialize)]
struct Stored {
    boot: String,
    #[serde(flatten)]
    armed: Armed,
}

/// The file of this host's guard.
pub(super) struct Memory {
    path: PathBuf,
    boot: String,
}

impl Memory {
    pub fn at(run_dir: &Path) -> io::Result<Self> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned();
        Ok(Memory { path: run_dir.join("guard.armed"), boot })
    }

    /// None: the guard is not armed. A file that can't be read was written by an armed guard. So the guard counts as
    /// armed, with a lease that ended at `now`.
    pub fn read(&self, now: SinceBoot) -> Option<Armed> {
        let unreadable = Some(Armed { until: now, strike_after: STRIKE_AFTER });
        let text = match fs::read(&self.path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            Err(_) => return unreadable,
        };
        match serde_json::from_slice::<Stored>(&text) {
            Ok(stored) => (stored.boot == self.boot).then_some(stored.armed),
            Err(_) => unreadable,
        }
    }

    pub fn write(&self, armed: Option<Armed>) -> io::Result<()> {
        let Some(armed) = armed else {
            return match fs::remove_file(&self.path) {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            };
        };
        let text = serde_json::to_vec(&Stored { boot: self.boot.clone(), armed })?;
        AtomicFile::unsynced(0o644).write(&self.path, text)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn it_is_read_as_it_was_left_and_ends_with_the_boot() {
        let dir = tempfile::tempdir().expect("a directory");
        let memory = Memory::at(dir.path()).expect("there is a boot");
        let now = Duration::from_secs(9);
        let armed = Armed { until: Duration::from_secs(7), strike_after: Duration::from_secs(34) };
        assert_eq!(memory.read(now), None);
        memory.write(Some(armed)).expect("written");
        assert_eq!(memory.read(now), Some(armed));
        let after = Memory { boot: "another".into(), path: memory.path.clone() };
        assert_eq!(after.read(now), None, "the guests of then ended with that boot");
        fs::write(&memory.path, "{").expect("written");
        assert_eq!(memory.read(now), Some(Armed { until: now, strike_after: STRIKE_AFTER }), "armed it was");
        memory.write(None).expect("removed");
        assert_eq!(memory.read(now), None);
        memory.write(None).expect("nothing to remove");
    }
}
