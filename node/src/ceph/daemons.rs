//! Runs Ceph's programs on this host: a monitor and a manager on each coordinator, and the OSDs. It is level-triggered: it makes
//! what is missing, and starts what does not run.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pvc_model::Name;
use pvc_model::node::NodeRole;
use pvc_process::Cmd;

use super::files::{keyring, replace, write};
use super::service::Service;
use super::{CephAccess, CephAdmin, Osds, Places, memory, rekey};
use crate::agent::SharedView;

const EVERY: Duration = Duration::from_secs(3);
const MAKE: Duration = Duration::from_secs(60);

pub struct Deps {
    pub me: Name,
    /// This host's address in the cluster's network.
    pub address: IpAddr,
    pub view: SharedView,
    pub osds: Arc<Osds>,
}

pub struct CephDaemons {
    deps: Deps,
    services: BTreeMap<String, Service>,
}

impl CephDaemons {
    pub fn new(deps: Deps) -> Self {
        CephDaemons { deps, services: BTreeMap::new() }
    }

    /// Runs until it is dropped. What it has started goes on.
    pub async fn run(mut self) {
        loop {
            let problem = self.pass().await.err().unwrap_or_default();
            if problem != *self.deps.osds.problem.lock() && !problem.is_empty() {
                tracing::warn!(problem, "Ceph's programs on this host are not complete");
            }
            *self.deps.osds.problem.lock() = problem;
            let seen = self.deps.osds.access.lock().clone();
            let mut view = self.deps.view.clone();
            tokio::select! {
                () = tokio::time::sleep(EVERY) => {}
                () = self.deps.osds.changed.notified() => {}
                true = async { view.wait_for(|view| view.ceph != seen).await.is_ok() } => {}
            }
        }
    }

    async fn pass(&mut self) -> Result<(), String> {
        let places = self.deps.osds.places.clone();
        let access = self.deps.view.borrow_and_update().ceph.clone();
        self.deps.osds.access.lock().clone_from(&access);
        if let Some(access) = &access {
            write(access, &places).map_err(|error| format!("{}: {error}", places.dir.display()))?;
        }
        if !places.config().exists() {
            return Ok(());
        }
        fs::create_dir_all(&places.run).map_err(|error| format!("{}: {error}", places.run.display()))?;
        // No program waits for another one that fails.
        let mut outcome = self.keep_monitor(access.as_ref(), &places).await;
        let gone = self.services.keys().filter(|name| !places.data(name).exists());
        for name in gone.cloned().collect::<Vec<_>>() {
            outcome = outcome.and(self.stop(&name).await);
        }
        for id in self.deps.osds.numbers() {
            outcome = outcome.and(self.keep_osd(id, &places).await.map_err(|why| format!("OSD {id}: {why}")));
        }
        outcome
    }

    async fn keep_osd(&mut self, id: u32, places: &Places) -> Result<(), String> {
        self.deps.osds.open(id).await?;
        let Deps { address, me, .. } = &self.deps;
        let own = [
            format!("--public-addr={address}"),
            format!("--cluster-addr={address}"),
            format!("--crush-location=root=default host={me}"),
            memory::default_argument(),
        ];
        self.keep("ceph-osd", "osd", &id.to_string(), &own, places).await
    }

    /// Deletes the monitor and the manager of a former coordinator, when the other monitors have forgotten it.
    async fn retire(&mut self, access: &CephAccess, places: &Places) -> Result<(), String> {
        let me = self.deps.me.to_string();
        if access.client().monitors().await.map_err(|error| error.to_string())?.contains(&me) {
            return Ok(());
        }
        for name in [format!("mgr.{me}"), format!("mon.{me}")] {
            self.stop(&name).await?;
            drop(fs::remove_dir_all(places.data(&name)));
        }
        drop(fs::remove_file(places.keyring("admin")));
        Ok(())
    }

    /// Also the manager.
    async fn keep_monitor(&mut self, access: Option<&CephAccess>, places: &Places) -> Result<(), String> {
        // After a power failure the monitors must be there before any coordinator can say so.
        let me = self.deps.me.clone();
        let monitor = places.data(&format!("mon.{me}"));
        match access.and_then(|access| Some((access, access.admin.as_ref()?))) {
            Some((access, admin)) if !monitor.exists() && (admin.founds || admin.begun) => {
                // One of an earlier membership may still run.
                self.stop(&format!("mon.{me}")).await?;
                self.make_monitor(access, admin, places, &monitor).await?;
            }
            Some((_, admin)) if admin.begun && rekey::is_due(&monitor, admin) => {
                let manager = format!("mgr.{me}");
                self.stop(&manager).await?;
                self.stop(&format!("mon.{me}")).await?;
                rekey::apply(&monitor, &places.data(&manager), admin).map_err(|error| error.to_string())?;
            }
            // Too few monitors stop all disks, so only the leader decides that one goes.
            _ => {}
        }
        let address = self.deps.address.to_string();
        if monitor.exists() {
            let own = ["--public-addr".to_owned(), address.clone()];
            self.keep("ceph-mon", "mon", me.as_str(), &own, places).await?;
        }
        let manager = places.data(&format!("mgr.{me}"));
        if let Some((access, admin)) = access.and_then(|access| Some((access, access.admin.as_ref()?)))
            && admin.begun
            && !manager.exists()
        {
            make_manager(access, admin, &me, &manager).await?;
        }
        if manager.exists() {
            self.keep("ceph-mgr", "mgr", me.as_str(), &[], places).await?;
        }
        let is_hypervisor =
            self.deps.view.borrow().node.as_ref().is_some_and(|node| node.spec.role == NodeRole::Hypervisor);
        match access {
            Some(access) if is_hypervisor && access.own && monitor.exists() => {
                self.retire(access, places).await
            }
            _ => Ok(()),
        }
    }

    async fn keep(
        &mut self,
        program: &str,
        kind: &str,
        id: &str,
        own: &[String],
        places: &Places,
    ) -> Result<(), String> {
        let name = format!("{kind}.{id}");
        let data = places.data(&name);
        let marker = format!("--{kind}-data={}", data.display());
        let mut args: Vec<String> = ["-f", "--conf"].map(str::to_owned).to_vec();
        args.push(places.config().display().to_string());
        args.extend(["-i".to_owned(), id.to_owned(), marker.clone()]);
        args.push(format!("--keyring={}", data.join("keyring").display()));
        args.extend_from_slice(own);
        let service =
            self.services.entry(name.clone()).or_insert_with(|| Service::new(&name, &places.run, marker));
        service.keep(program, &args).await
    }

    async fn stop(&mut self, name: &str) -> Result<(), String> {
        let places = &self.deps.osds.places;
        let (kind, _) = name.split_once('.').unwrap_or((name, ""));
        let marker = format!("--{kind}-data={}", places.data(name).display());
        let mut service =
            self.services.remove(name).unwrap_or_else(|| Service::new(name, &places.run, marker));
        service.stop().await
    }

    /// The first monitor begins a cluster. Others get the list of monitors from those that there are.
    async fn make_monitor(
        &self,
        access: &CephAccess,
        admin: &CephAdmin,
        places: &Places,
        data: &Path,
    ) -> Result<(), String> {
        let failed = |error: std::io::Error| format!("{}: {error}", data.display());
        let new = places.dir.join("mon.new");
        drop(fs::remove_dir_all(&new));
        fs::create_dir_all(&new).map_err(failed)?;
        let (map, keys) = (places.dir.join("monmap"), places.dir.join("mon.new.keyring"));
        if admin.begun {
            let got = access
                .client_as("admin", &admin.key)
                .ask(serde_json::json!({"prefix": "mon getmap"}))
                .await?;
            fs::write(&map, got).map_err(failed)?;
        } else {
            drop(fs::remove_file(&map));
            let host = match self.deps.address {
                IpAddr::V4(address) => address.to_string(),
                IpAddr::V6(address) => format!("[{address}]"),
            };
            let addresses = format!("[v2:{host}:3300,v1:{host}:6789]");
            let fsid = access.fsid.to_string();
            let make = Cmd::new("monmaptool")
                .args(["--create", "--fsid", &fsid, "--addv", self.deps.me.as_str(), &addresses])
                .arg(&map);
            make.run(MAKE).await.map_err(|error| error.to_string())?;
        }
        replace(&keys, &first_keys(access, admin)).map_err(failed)?;
        let make = Cmd::new("ceph-mon")
            .args(["--conf".into(), places.config()])
            .args(["--mkfs", "-i", self.deps.me.as_str()])
            .arg(format!("--mon-data={}", new.display()))
            .arg(format!("--monmap={}", map.display()))
            .arg(format!("--keyring={}", keys.display()))
            .arg(format!("--public-addr={}", self.deps.address));
        make.run(MAKE).await.map_err(|error| error.to_string())?;
        replace(&new.join("keyring"), &keyring("mon.", admin.monitor_key.expose())).map_err(failed)?;
        drop(fs::remove_file(&keys));
        fs::rename(&new, data).map_err(failed)
    }
}

/// The keys with which a new cluster begins.
fn first_keys(access: &CephAccess, admin: &CephAdmin) -> String {
    let all =
        |daemons: &[&str]| daemons.iter().map(|d| format!("\tcaps {d} = \"allow *\"\n")).collect::<String>();
    let disks = "\tcaps mon = \"profile rbd\"\n\tcaps osd = \"profile rbd\"\n\tcaps mgr = \"profile rbd\"\n";
    [
        keyring("mon.", admin.monitor_key.expose()) + &all(&["mon"]),
        keyring("client.admin", admin.key.expose()) + &all(&["mon", "osd", "mgr"]),
        keyring(&format!("client.{}", access.user), access.key.expose()) + disks,
    ]
    .concat()
}

async fn make_manager(access: &CephAccess, admin: &CephAdmin, me: &Name, data: &Path) -> Result<(), String> {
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
