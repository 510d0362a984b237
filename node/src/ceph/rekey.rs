//! Gives this host's monitor the key that the cluster has stored. A monitor reads its key only when it starts.

use std::fs;
use std::io;
use std::path::Path;

use super::CephAdmin;
use super::files::replace;
use super::monitor::monitor_keyring;

/// Whether the monitor with this directory has another key.
pub(super) fn is_due(monitor: &Path, admin: &CephAdmin) -> bool {
    fs::read_to_string(monitor.join("keyring")).is_ok_and(|text| !text.contains(admin.monitor_key.expose()))
}

/// Both programs must have been stopped. The manager's directory holds only its key, and is created again with a new one.
pub(super) fn apply(monitor: &Path, manager: &Path, admin: &CephAdmin) -> io::Result<()> {
    if manager.exists() {
        fs::remove_dir_all(manager)?;
    }
    replace(&monitor.join("keyring"), &monitor_keyring(admin))
}
