//! Runs Ceph's programs on this host: a monitor and a manager on each coordinator, and the OSDs. It is level-triggered: it makes
//! what is missing, and starts what does not run.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pvc_coordinator::core::ceph::CrashState;
use pvc_host::daemon_config::{OUTDATED_MONITOR_MARK, RECOVER_MONITOR_MARK};
use pvc_host::durable_file;
use pvc_identity::Secret;
use pvc_model::Name;
use pvc_model::node::NodeRole;
use tokio::time::Instant;

use super::crashes::Crashes;
use super::files::{read_address, replace, write};
use super::monitor::{Monitor, make_manager, read_keyring};
use super::rados::Rados;
use super::service::Service;
use super::tool::failed_at;
use super::{CephAccess, Osds, memory, programs, rekey};
use crate::agent::SharedView;

const EVERY: Duration = Duration::from_secs(3);
const OSD_MAP_INTERVAL: Duration = Duration::from_secs(30);
/// Monitors that reach each other have a quorum within this time.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(15);
/// A monitor that has lost its quorum answers until twice `mon_lease` has passed.
const STALE_QUORUM: Duration = Duration::from_secs(5);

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
    /// What the monitors know about crashes, by OSD.
    reported: BTreeMap<u32, CrashState>,
    /// Rotates among the reports that are due, so that one that fails blocks no other.
    turn: usize,
    next_osd_map: Instant,
    /// In the last pass. Then another key is that of a rotation, in which all monitors must restart at once.
    has_had_monitor_key: bool,
}

impl CephDaemons {
    pub fn new(deps: Deps) -> Self {
        CephDaemons {
            deps,
            services: BTreeMap::new(),
            reported: BTreeMap::new(),
            turn: 0,
            next_osd_map: Instant::now(),
            has_had_monitor_key: false,
        }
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
        let (me, places) = (self.deps.me.clone(), self.deps.osds.places.clone());
        let access = self.deps.view.borrow_and_update().ceph.clone();
        let address =
            access.as_ref().and_then(|it| it.address).unwrap_or_else(|| places.address(self.deps.address));
        let monitor = Monitor { me: &me, address, places: &places };
        self.deps.osds.access.lock().clone_from(&access);
        // No program waits for another one that fails.
        let mut outcome = monitor.annotate(access.as_ref());
        if let Some(access) = &access {
            write(access, &places).map_err(failed_at(&places.dir))?;
        }
        if !places.config().exists() {
            return Ok(());
        }
        fs::create_dir_all(&places.run).map_err(failed_at(&places.run))?;
        if let Some(access) = access.as_ref().filter(|access| access.own) {
            outcome = outcome.and(self.stop_outdated(access).await);
            outcome = outcome.and(self.prepare_monitor(&monitor, access).await);
        }
        outcome = outcome.and(self.keep_monitor(&monitor, access.as_ref()).await);
        let gone = self.services.keys().filter(|name| !places.data(name).exists());
        for name in gone.cloned().collect::<Vec<_>>() {
            outcome = outcome.and(self.stop(&name).await);
        }
        let osds = self.deps.osds.clone();
        let Ok(_starting) = osds.starting.try_lock() else { return outcome };
        let mut stopped = Vec::new();
        for id in osds.numbers() {
            let kept = self.keep_osd(id, address, access.as_ref()).await;
            if osds.layers(id).is_removed() {
                stopped.push(id);
            } else if let Err(why) = kept {
                stopped.push(id);
                outcome = outcome.and(Err(format!("OSD {id}: {why}")));
            }
        }
        if let Some(access) = &access {
            self.report_crashes(access).await;
            outcome = outcome.and(self.mark_removed(&stopped, access).await);
        }
        outcome
    }

    /// Finds the OSDs that were removed while this host was away. Their numbers may be those of other hosts' OSDs by now, so no
    /// message must name them. Nothing is deleted, and they may still start: rebuilt monitors could have lacked them by mistake.
    async fn mark_removed(&mut self, stopped: &[u32], access: &CephAccess) -> Result<(), String> {
        if stopped.is_empty() || Instant::now() < self.next_osd_map {
            return Ok(());
        }
        let map = access.client().osd_map().await;
        self.next_osd_map = Instant::now() + OSD_MAP_INTERVAL;
        let Ok(map) = map else { return Ok(()) };
        stopped.iter().try_for_each(|id| {
            let layers = self.deps.osds.layers(*id);
            layers.set_removed(layers.uuid().is_some_and(|uuid| map.find(&uuid).is_none()))
        })
    }

    /// The rest of the pass starts them again.
    async fn stop_outdated(&mut self, access: &CephAccess) -> Result<(), String> {
        let (Some(due), places) = (access.restart, self.deps.osds.places.clone()) else { return Ok(()) };
        for (name, _) in programs::outdated(&places).into_iter().filter(|(_, part)| *part == due) {
            tracing::info!(name, "restarting a program of Ceph whose package was upgraded");
            if let Some(id) = name.strip_prefix("osd.").and_then(|id| id.parse().ok()) {
                let mut crashes = Crashes::load(&places, id);
                crashes.running = false;
                crashes.save(&places, id)?;
            }
            self.stop(&name).await?;
        }
        Ok(())
    }

    async fn keep_osd(
        &mut self,
        id: u32,
        address: IpAddr,
        access: Option<&CephAccess>,
    ) -> Result<(), String> {
        let (name, places) = (format!("osd.{id}"), self.deps.osds.places.clone());
        let mut crashes = Crashes::load(&places, id);
        if self.listens_elsewhere(&name, address) {
            crashes.running = false;
            crashes.save(&places, id)?;
            self.stop_to_move(&name, address).await?;
        }
        if !self.service(&name).is_running().await? {
            let now = jiff::Timestamp::now().as_second();
            // An OSD also ends if it finds no monitor at its start.
            if std::mem::take(&mut crashes.running)
                && let Some(access) = access
                && access.client().monitors().await.is_ok()
            {
                tracing::warn!(id, "an OSD has crashed");
                crashes.record(now);
            }
            crashes.save(&places, id)?;
            if crashes.state(now) == CrashState::Stopped {
                return Err("it keeps crashing, and is not restarted".to_owned());
            }
            self.deps.osds.open(id).await?;
            let me = &self.deps.me;
            let own = [
                format!("--public-addr={address}"),
                format!("--cluster-addr={address}"),
                format!("--crush-location=root=default host={me}"),
                memory::default_argument(),
            ];
            self.service(&name).keep(&own).await?;
        }
        crashes.running = true;
        crashes.save(&places, id)
    }

    /// Reports one change in each pass, because the monitors may be slow. Each OSD has a place in their key-value store.
    async fn report_crashes(&mut self, access: &CephAccess) {
        let (osds, now) = (&self.deps.osds, jiff::Timestamp::now().as_second());
        let states = osds.numbers().into_iter().map(|id| (id, Crashes::load(&osds.places, id).state(now)));
        let due: Vec<_> = states.filter(|(id, state)| self.reported.get(id) != Some(state)).collect();
        self.turn = self.turn.wrapping_add(1);
        let Some(&(id, state)) = due.get(self.turn % due.len().max(1)) else { return };
        let Some((login, key)) = read_keyring(&osds.layers(id).0.join("keyring")) else { return };
        let (monitors, command) = (access.monitors.clone(), state.command(id).to_string());
        let send = move || Rados::connect(&monitors, &login, &Secret::new(key))?.command(&command, &[]);
        if let Ok(Ok(_)) = tokio::task::spawn_blocking(send).await {
            self.reported.insert(id, state);
        }
    }

    /// Gives a coordinator a store that can join the quorum, and takes that of a hypervisor away. Too few monitors stop all
    /// disks, so a store goes only when the leader has removed it from Ceph's list.
    async fn prepare_monitor(&mut self, monitor: &Monitor<'_>, access: &CephAccess) -> Result<(), String> {
        let (name, data) = (format!("mon.{}", monitor.me), monitor.data());
        let node = self.deps.view.borrow().node.clone();
        let is_hypervisor = node.as_ref().is_some_and(|node| node.spec.role == NodeRole::Hypervisor);
        let is_standby = node.is_some_and(|node| node.spec.standby);
        if let Some(other) = monitor.fsid().filter(|fsid| *fsid != access.fsid.to_string()) {
            if !monitor.is_unused() {
                let data = data.display();
                return Err(format!(
                    "{data} is a monitor of Ceph {other}: restore its backup, or move it away"
                ));
            }
            self.stop(&name).await?;
            monitor.set_aside()?;
        } else if data.join(OUTDATED_MONITOR_MARK).exists() {
            self.stop(&name).await?;
            self.remove_manager(monitor).await?;
            monitor.set_aside()?;
        } else if let Some(admin) =
            access.admin.as_ref().filter(|admin| admin.begun && rekey::is_due(&data, admin))
        {
            // It may be from before a rebuild. With the key, it would replace the stores of the new monitors.
            let is_dropped = !self.has_had_monitor_key && is_dropped(monitor.me, access).await;
            let manager = format!("mgr.{}", monitor.me);
            self.stop(&manager).await?;
            self.stop(&name).await?;
            match is_dropped {
                true => monitor.set_aside()?,
                false => {
                    rekey::apply(&data, &monitor.places.data(&manager), admin).map_err(failed_at(&data))?
                }
            }
        } else if data.join(RECOVER_MONITOR_MARK).exists() {
            self.recover_monitor(monitor, access).await?;
        } else if data.exists() && (is_hypervisor || self.has_ended(&name).await?) {
            let listed = access.client().monitors().await.map_err(|error| error.to_string())?;
            if !listed.contains(&monitor.me.to_string()) {
                self.stop(&name).await?;
                if is_hypervisor {
                    // It has all of Ceph's keys, which a hypervisor must not keep.
                    self.remove_manager(monitor).await?;
                    drop(fs::remove_file(monitor.places.keyring("admin")));
                    return fs::remove_dir_all(&data).map_err(failed_at(&data));
                }
                if is_standby {
                    // That happens whenever it was away, and must not replace a store that a recovery has set aside.
                    fs::remove_dir_all(&data).map_err(failed_at(&data))?;
                } else {
                    monitor.set_aside()?;
                }
            }
        }
        self.has_had_monitor_key = access.admin.as_ref().is_some_and(|admin| !rekey::is_due(&data, admin));
        match &access.admin {
            Some(admin) if !data.exists() && (admin.founds || admin.begun) => {
                // Those of an earlier membership may still run.
                self.stop(&name).await?;
                self.remove_manager(monitor).await?;
                monitor.make(access, admin).await
            }
            _ => Ok(()),
        }
    }

    /// After `pvc-bootstrap recover`. The other monitors may have outlived the state of their coordinators.
    async fn recover_monitor(&mut self, monitor: &Monitor<'_>, access: &CephAccess) -> Result<(), String> {
        self.keep_monitor(monitor, None).await?;
        let deadline = Instant::now() + QUORUM_TIMEOUT;
        tokio::time::sleep(STALE_QUORUM).await;
        while access.client().monitors().await.is_err() {
            if Instant::now() >= deadline {
                self.stop(&format!("mon.{}", monitor.me)).await?;
                monitor.drop_others(access).await?;
                break;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        durable_file::remove(&monitor.data().join(RECOVER_MONITOR_MARK)).map_err(|error| error.to_string())
    }

    async fn remove_manager(&mut self, monitor: &Monitor<'_>) -> Result<(), String> {
        let name = format!("mgr.{}", monitor.me);
        self.stop(&name).await?;
        drop(fs::remove_dir_all(monitor.places.data(&name)));
        Ok(())
    }

    /// Also the manager. After a power failure they must run before any coordinator can send `access`.
    async fn keep_monitor(
        &mut self,
        monitor: &Monitor<'_>,
        access: Option<&CephAccess>,
    ) -> Result<(), String> {
        let Monitor { me, address, places } = *monitor;
        if !monitor.data().exists() {
            return Ok(());
        }
        self.service(&format!("mon.{me}")).keep(&[format!("--public-addr={address}")]).await?;
        let manager = places.data(&format!("mgr.{me}"));
        if let Some((access, admin)) = access.and_then(|access| Some((access, access.admin.as_ref()?)))
            && admin.begun
            && !manager.exists()
        {
            make_manager(access, admin, me, &manager).await?;
        }
        if manager.exists() {
            let name = format!("mgr.{me}");
            if self.listens_elsewhere(&name, address) {
                self.stop_to_move(&name, address).await?;
            }
            let python = super::manager::python_path(places).map_err(failed_at(&places.run))?;
            let service = self.service(&name);
            service.set_variable("PYTHONPATH", python);
            service.keep(&[format!("--public-addr={address}")]).await?;
        }
        Ok(())
    }

    /// Has the address at which an OSD or the manager was started. Without it, that was the cluster address.
    fn address_file(&self, name: &str) -> PathBuf {
        self.deps.osds.places.run.join(format!("{name}.address"))
    }

    fn listens_elsewhere(&self, name: &str, address: IpAddr) -> bool {
        let file = self.address_file(name);
        let started_at = read_address(&file).unwrap_or_else(|| {
            // The cluster address may change while the program runs.
            drop(replace(&file, &self.deps.address.to_string()));
            self.deps.address
        });
        started_at != address
    }

    async fn stop_to_move(&mut self, name: &str, address: IpAddr) -> Result<(), String> {
        tracing::info!(name, %address, "a program of Ceph gets another address");
        self.stop(name).await?;
        let file = self.address_file(name);
        replace(&file, &address.to_string()).map_err(failed_at(&file))
    }

    /// A monitor that Ceph has removed ends at each start. A new one is not listed either, but keeps running.
    async fn has_ended(&mut self, name: &str) -> Result<bool, String> {
        Ok(self.services.contains_key(name) && !self.service(name).is_running().await?)
    }

    fn service(&mut self, name: &str) -> &mut Service {
        self.services.entry(name.to_owned()).or_insert_with(|| Service::new(name, &self.deps.osds.places))
    }

    async fn stop(&mut self, name: &str) -> Result<(), String> {
        self.service(name).stop().await?;
        self.services.remove(name);
        Ok(())
    }
}

/// Whether Ceph has a quorum that does not list this node's monitor. One request can fail in an election.
async fn is_dropped(node: &Name, access: &CephAccess) -> bool {
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    while Instant::now() < deadline {
        if let Ok(listed) = access.client().monitors().await {
            return !listed.contains(&node.to_string());
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    false
}
