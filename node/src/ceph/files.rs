//! Ceph's configuration and keys on this host. Its programs read them.

use std::net::IpAddr;
use std::path::Path;
use std::{fs, io};

use parking_lot::Mutex;
use pvc_atomic_file::AtomicFile;

use super::{CephAccess, Places};

/// The name of the login for disks in the keyring. The configuration maps it to the user's real name.
pub const CLIENT: &str = "client";

/// The agent and the task that runs Ceph's programs both write the files.
static WRITING: Mutex<()> = Mutex::new(());

/// Writes what has changed.
pub fn write(access: &CephAccess, places: &Places) -> io::Result<()> {
    let _alone = WRITING.lock();
    fs::create_dir_all(&places.dir)?;
    fs::create_dir_all(&places.run)?;
    let text = config(access, places);
    replace(&places.config(), &text)?;
    if let Some(address) = access.address {
        replace(&places.address_file(), &address.to_string())?;
    }
    let client = keyring(&format!("client.{}", access.user), access.key.expose());
    let before = fs::read_to_string(places.keyring(CLIENT)).unwrap_or_default();
    replace(&places.keyring(CLIENT), &(client + &previous_entry(&before, &access.user)))?;
    if let Some(admin) = &access.admin {
        replace(&places.keyring("admin"), &keyring("client.admin", admin.key.expose()))?;
    }
    Ok(())
}

pub(super) fn read_address(path: &Path) -> Option<IpAddr> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// The entry of the user before this one. Work on volumes that has begun as that user still needs it.
fn previous_entry(keyring: &str, user: &str) -> String {
    let mut entries = keyring.split("[client.").skip(1);
    let previous = entries.find(|entry| !entry.starts_with(&format!("{user}]")));
    previous.map(|entry| format!("[client.{entry}")).unwrap_or_default()
}

/// A keyring with one key.
pub(super) fn keyring(name: &str, key: &str) -> String {
    format!("[{name}]\n\tkey = {key}\n")
}

/// Only its owner can read the file.
pub(super) fn replace(path: &Path, text: &str) -> io::Result<()> {
    if fs::read_to_string(path).is_ok_and(|there| there == text) {
        return Ok(());
    }
    AtomicFile::durable(0o600).write(path, text)
}

/// With Ceph's usual times, the monitors would take 15 s to go on without a dead one. Nothing can be fenced before.
/// A failover then needs four OSD maps in a row, and they would hold each back for up to a second.
fn config(access: &CephAccess, places: &Places) -> String {
    let run = places.run.display();
    format!(
        "# Written by pvcd.\n\
         [global]\n\
         fsid = {fsid}\n\
         mon_host = {monitors}\n\
         auth_allow_insecure_global_id_reclaim = false\n\
         log_file =\n\
         log_to_stderr = true\n\
         mon_cluster_log_to_file = false\n\
         mon_client_ping_interval = 1\n\
         mon_client_ping_timeout = 3\n\
         mon_data_avail_warn = 8\n\
         mon_data_avail_crit = 3\n\
         [mon]\n\
         paxos_propose_interval = 0.05\n\
         mon_lease = 1.5\n\
         mon_election_timeout = 1\n\
         admin_socket = {run}/$name.asok\n\
         [mgr]\n\
         admin_socket = {run}/$name.asok\n\
         [osd]\n\
         admin_socket = {run}/$name.asok\n\
         [client]\n\
         log_to_stderr = false\n\
         rbd_default_clone_format = 2\n",
        fsid = access.fsid,
        monitors = access.monitors.join(","),
    )
}
