//! The store of this host's monitor: how it is made, set aside, and cut off from lost monitors.
//!
//! What must never happen here: a store that a quorum may need is deleted.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_host::daemon_config::OUTDATED_MONITOR_MARK;
use pvc_model::Name;
use pvc_process::Cmd;

use super::files::{keyring, replace};
use super::tool::{empty_directory, failed_at, publish, run};
use super::{CephAccess, CephAdmin, Places};

const MAKE: Duration = Duration::from_secs(300);
/// A file beside the store, with the fsid of its cluster.
const FSID: &str = "pvc-fsid";
/// A file beside the store, until its cluster has had a storage pool.
const UNUSED: &str = "pvc-unused";

pub struct Monitor<'a> {
    pub me: &'a Name,
    pub address: IpAddr,
    pub places: &'a Places,
}

impl Places {
    /// The cluster that this host's configuration and keyrings are for.
    pub fn configured_fsid(&self) -> Option<String> {
        let config = fs::read_to_string(self.config()).ok()?;
        config.lines().find_map(|line| line.strip_prefix("fsid = ")).map(str::to_owned)
    }
}

/// The name and the key of the first login in a keyring.
pub fn read_keyring(path: &Path) -> Option<(String, String)> {
    let text = fs::read_to_string(path).ok()?;
    let name = text.lines().next()?.trim_matches(['[', ']']);
    let key = text.lines().find_map(|line| line.trim().strip_prefix("key = "))?;
    Some((name.to_owned(), key.to_owned()))
}

impl Monitor<'_> {
    pub fn data(&self) -> PathBuf {
        self.places.data(&format!("mon.{}", self.me))
    }

    /// None: this host has no monitor.
    pub fn fsid(&self) -> Option<String> {
        let recorded = fs::read_to_string(self.data().join(FSID)).ok();
        recorded.or_else(|| self.places.configured_fsid()).filter(|_| self.data().exists())
    }

    pub(super) fn is_unused(&self) -> bool {
        self.data().join(UNUSED).exists()
    }

    /// Updates the files beside the store. Those of earlier releases have none.
    pub(super) fn annotate(&self, access: Option<&CephAccess>) -> Result<(), String> {
        let (Some(fsid), data) = (self.fsid(), self.data()) else { return Ok(()) };
        if access.is_some_and(|access| access.fsid.to_string() == fsid && !access.pools.is_empty()) {
            drop(fs::remove_file(data.join(UNUSED)));
        }
        replace(&data.join(FSID), &fsid).map_err(failed_at(&data))
    }

    /// The monitor must not run. The first store stays: those after it may be new ones that fail at each start.
    pub(super) fn set_aside(&self) -> Result<(), String> {
        let mut aside = self.places.dir.join(format!("old-monitor.{}", self.fsid().unwrap_or_default()));
        if aside.exists() {
            aside.as_mut_os_string().push(".latest");
        }
        tracing::warn!(to = %aside.display(), "setting aside a monitor that Ceph does not list");
        drop(fs::remove_dir_all(&aside));
        fs::rename(self.data(), &aside).map_err(failed_at(&aside))?;
        // The user may move it back.
        drop(fs::remove_file(aside.join(OUTDATED_MONITOR_MARK)));
        Ok(())
    }

    fn offline(&self, data: &Path) -> Cmd {
        Cmd::new("ceph-mon")
            .args(["--conf".into(), self.places.config()])
            .args(["-i", self.me.as_str()])
            .arg(format!("--mon-data={}", data.display()))
    }

    /// The first monitor begins a cluster. Others get the list of monitors from those that there are.
    pub(super) async fn make(&self, access: &CephAccess, admin: &CephAdmin) -> Result<(), String> {
        let [new, map, keys] =
            ["mon.new", "monmap", "mon.new.keyring"].map(|name| self.places.dir.join(name));
        if admin.begun {
            let client = access.client_as("admin", &admin.key);
            let got = client.ask(serde_json::json!({"prefix": "mon getmap"})).await?;
            fs::write(&map, got).map_err(failed_at(&map))?;
        } else {
            self.first_map(access, &map).await?;
        }
        empty_directory(&new)?;
        replace(&keys, &(monitor_keyring(admin) + &client_keys(access, admin))).map_err(failed_at(&keys))?;
        let make = self
            .offline(&new)
            .arg("--mkfs")
            .arg(format!("--monmap={}", map.display()))
            .arg(format!("--keyring={}", keys.display()))
            .arg(format!("--public-addr={}", self.address));
        run(make, MAKE).await?;
        drop(fs::remove_file(&keys));
        self.install(&new, access, admin).await
    }

    /// Writes a monitor map with this monitor alone.
    pub(super) async fn first_map(&self, access: &CephAccess, map: &Path) -> Result<(), String> {
        drop(fs::remove_file(map));
        let [v2, v1] = [3300, 6789].map(|port| SocketAddr::new(self.address, port));
        let make = Cmd::new("monmaptool").args(["--create", "--fsid", &access.fsid.to_string()]).args([
            "--addv",
            self.me.as_str(),
            &format!("[v2:{v2},v1:{v1}]"),
        ]);
        run(make.arg(map), MAKE).await.map(drop)
    }

    /// Makes the store in `new` this host's monitor.
    pub(super) async fn install(
        &self,
        new: &Path,
        access: &CephAccess,
        admin: &CephAdmin,
    ) -> Result<(), String> {
        let write = |name, text: &str| replace(&new.join(name), text).map_err(failed_at(new));
        write("keyring", &monitor_keyring(admin))?;
        write(FSID, &access.fsid.to_string())?;
        if access.pools.is_empty() {
            write(UNUSED, "")?;
        }
        publish(new, &self.data()).await
    }

    /// Removes all other monitors from this one's map, unless they have a quorum without it. It must not run.
    pub(super) async fn drop_others(&self, access: &CephAccess) -> Result<(), String> {
        let (data, map) = (self.data(), self.places.dir.join("monmap"));
        run(self.offline(&data).arg("--extract-monmap").arg(&map), MAKE).await?;
        let listed = run(Cmd::new("monmaptool").arg("--print").arg(&map), MAKE).await?;
        // "1: [v2:10.0.0.2:3300/0,v1:10.0.0.2:6789/0] mon.hv2"
        let (monitors, names): (Vec<String>, Vec<String>) = String::from_utf8_lossy(&listed)
            .lines()
            .filter_map(|line| line.split_once(": ")?.1.split_once(" mon."))
            .filter(|(_, name)| *name != self.me.as_str())
            .map(|(address, name)| (address.to_owned(), name.to_owned()))
            .unzip();
        let others = CephAccess { monitors, ..access.clone() };
        if names.is_empty() || others.client().monitors().await.is_ok() {
            return Ok(());
        }
        tracing::warn!(?names, "Ceph's monitor continues without the lost ones");
        let copy = self.places.dir.join("monitor.before-recover");
        drop(fs::remove_dir_all(&copy));
        run(Cmd::new("cp").arg("--archive").args([&data, &copy]), MAKE).await?;
        let remove = Cmd::new("monmaptool").arg(&map).args(names.iter().flat_map(|name| ["--rm", name]));
        run(remove, MAKE).await?;
        run(self.offline(&data).arg("--inject-monmap").arg(&map), MAKE).await.map(drop)
    }
}

/// With these caps, the leader can log in and install the other keys. In Ceph's database, this key would override every later one.
pub(super) fn monitor_keyring(admin: &CephAdmin) -> String {
    keyring("mon.", admin.monitor_key.expose()) + "\tcaps mon = \"allow *\"\n"
}

/// The logins with which a new cluster begins.
pub(super) fn client_keys(access: &CephAccess, admin: &CephAdmin) -> String {
    let caps =
        |caps: &str| ["mon", "osd", "mgr"].map(|daemon| format!("\tcaps {daemon} = \"{caps}\"\n")).concat();
    let of_admin = keyring("client.admin", admin.key.expose()) + &caps("allow *");
    of_admin + &keyring(&format!("client.{}", access.user), access.key.expose()) + &caps("profile rbd")
}

pub(super) async fn make_manager(
    access: &CephAccess,
    admin: &CephAdmin,
    me: &Name,
    data: &Path,
) -> Result<(), String> {
    #[derive(serde::Deserialize)]
    struct Made {
        key: String,
    }
    let command = serde_json::json!({
        "prefix": "auth get-or-create", "entity": format!("mgr.{me}"), "format": "json",
        "caps": ["mon", "allow profile mgr", "osd", "allow *", "mds", "allow *"],
    });
    let client = access.client_as("admin", &admin.key);
    // Whoever had this name before must not know the key.
    client.ask(serde_json::json!({"prefix": "auth rm", "entity": format!("mgr.{me}")})).await?;
    let made = client.ask(command).await?;
    let made: Vec<Made> = serde_json::from_slice(&made).map_err(|error| error.to_string())?;
    let made = made.first().ok_or("Ceph made no key for the manager")?;
    let failed = |error: std::io::Error| format!("{}: {error}", data.display());
    let new = data.with_file_name("mgr.new");
    drop(fs::remove_dir_all(&new));
    fs::create_dir_all(&new).map_err(failed)?;
    replace(&new.join("keyring"), &keyring(&format!("mgr.{me}"), &made.key)).map_err(failed)?;
    fs::rename(&new, data).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_monitors_that_fail_do_not_replace_the_store_that_was_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let places = Places { dir: dir.path().to_owned(), run: dir.path().join("run") };
        let me: Name = "hv1".parse().unwrap();
        let monitor = Monitor { me: &me, address: [10, 0, 0, 1].into(), places: &places };
        for store in ["first", "second", "third"] {
            fs::create_dir_all(monitor.data().join(store)).unwrap();
            fs::write(monitor.data().join(FSID), "f1").unwrap();
            monitor.set_aside().unwrap();
        }
        assert!(dir.path().join("old-monitor.f1/first").exists());
        assert!(dir.path().join("old-monitor.f1.latest/third").exists());
    }
}
