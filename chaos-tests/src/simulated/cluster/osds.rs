//! The monitors and OSDs of a Ceph that PVC runs, and the hosts' disks. It stands in for `node::ceph` too. An OSD has data from its
//! start until it has been out for a while, and nobody may destroy it before.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_coordinator::core::ceph::{CephControl, CephError, CephLogin, FakeCeph};
use pvc_model::Uid;
use pvc_model::node::NodeRole;
use pvc_proto::internal::v1::{HostOsdRequest, OsdDisk};
use pvc_proto::v1::ReplaceOsdRequest;
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::checks::ledger::Ledger;
use crate::dice::Dice;
use crate::invariants::{Invariant, Invariants};
use crate::simulated::host_power::HostPower;
use crate::simulated::net::Place;
use crate::trace::Trace;

const ANSWER_TIME: Duration = Duration::from_millis(20);
/// Until a disk has its label, and again until its OSD is complete.
const PREPARE_TIME: Duration = Duration::from_secs(1);
const MOVE_TIME: Duration = Duration::from_secs(4);

/// Clones share them.
#[derive(Clone)]
pub struct Osds {
    /// Answers all other commands.
    rest: FakeCeph,
    host_power: HostPower,
    ledger: Ledger,
    invariants: Invariants,
    trace: Trace,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// By number.
    map: BTreeMap<u32, Osd>,
    hosts: BTreeMap<Place, Host>,
    used_devices: BTreeSet<String>,
}

struct Osd {
    uuid: String,
    /// None: it has never run.
    host: Option<Place>,
    /// None: it is in.
    out_since: Option<Instant>,
}

#[derive(Default)]
struct Host {
    /// By device.
    disks: BTreeMap<String, Label>,
    preparing: Arc<tokio::sync::Mutex<()>>,
}

struct Label {
    id: u32,
    uuid: String,
    is_complete: bool,
}

impl Osd {
    fn has_data(&self) -> bool {
        self.host.is_some() && self.out_since.is_none_or(|since| since.elapsed() < MOVE_TIME)
    }
}

impl Osds {
    pub fn new(host_power: HostPower, ledger: Ledger, invariants: Invariants, trace: Trace) -> Osds {
        Osds { rest: FakeCeph::default(), host_power, ledger, invariants, trace, state: Arc::default() }
    }

    /// Gives the host its first OSD.
    pub fn found(&self, place: Place) {
        let mut state = self.state.lock();
        let id = state.map.len() as u32;
        let uuid = Uid::from_random(id.into()).to_string();
        state.map.insert(id, Osd { uuid: uuid.clone(), host: Some(place), out_since: None });
        let label = Label { id, uuid, is_complete: true };
        state.hosts.entry(place).or_default().disks.insert("/dev/first".to_owned(), label);
    }

    /// A request for one of the first OSDs. Two requests may name the same disk.
    pub fn any_replacement(&self, dice: &Dice) -> Option<ReplaceOsdRequest> {
        let state = self.state.lock();
        let running: Vec<_> = state.map.iter().filter(|(_, osd)| osd.host.is_some()).take(3).collect();
        let (id, osd) = dice.pick(&running)?;
        let device = format!("/dev/after-{}-{}", osd.uuid, dice.roll(2));
        Some(ReplaceOsdRequest { id: **id, device, ..Default::default() })
    }

    pub fn uuid(&self, id: u32) -> Option<String> {
        Some(self.state.lock().map.get(&id)?.uuid.clone())
    }

    /// Whether an OSD has ever run on this disk.
    pub fn has_had(&self, device: &str) -> bool {
        self.state.lock().used_devices.contains(device)
    }

    /// What is wrong after all replacements have ended. One that has failed may leave an OSD for the administrator.
    pub fn ailments(&self, all_have_succeeded: bool) -> Vec<String> {
        let state = self.state.lock();
        let mut ailments = Vec::new();
        for (id, osd) in state.map.iter().filter(|_| all_have_succeeded) {
            if osd.host.is_none() {
                ailments.push(format!("OSD {id} has never run"));
            } else if osd.out_since.is_some() {
                ailments.push(format!("OSD {id} is out"));
            }
        }
        for place in state.hosts.keys() {
            if !state.map.values().any(|osd| osd.host == Some(*place) && osd.out_since.is_none()) {
                ailments.push(format!("{place} has no OSD that takes data"));
            }
        }
        ailments
    }

    /// Waits for an OSD that is being made.
    async fn alone(&self, place: Place) -> OwnedMutexGuard<()> {
        self.with_host(place, |host| host.preparing.clone()).lock_owned().await
    }

    pub async fn inspect(&self, place: Place, devices: &[String]) -> Vec<OsdDisk> {
        let _alone = self.alone(place).await;
        let state = self.state.lock();
        let disks = state.hosts.get(&place).into_iter().flat_map(|host| &host.disks);
        let described = |(device, label): (&String, &Label)| OsdDisk {
            device: device.clone(),
            uuid: label.uuid.clone(),
            encrypted: false,
            known: label.is_complete,
        };
        disks.filter(|(device, _)| devices.is_empty() || devices.contains(device)).map(described).collect()
    }

    fn with_host<T>(&self, place: Place, work: impl FnOnce(&mut Host) -> T) -> T {
        work(self.state.lock().hosts.entry(place).or_default())
    }

    /// Returns the number of the OSD that has the disk.
    pub async fn make(&self, place: Place, order: HostOsdRequest) -> Result<u32, Status> {
        let HostOsdRequest { id, uuid, asked, .. } = order;
        let device = asked.unwrap_or_default().device;
        let _alone = self.alone(place).await;
        self.trace.say(format!("{place} is to make OSD {id} on {device}"));
        let label =
            self.with_host(place, |host| host.disks.get(&device).map(|label| (label.id, label.is_complete)));
        match label {
            Some((known, true)) if known != id => return Ok(known),
            Some(_) => return Err(Status::failed_precondition(format!("{device} is not empty"))),
            None => {}
        }
        // Ceph has removed the OSD that had the number.
        self.with_host(place, |host| host.disks.retain(|_, label| label.id != id));
        for is_complete in [false, true] {
            sleep(PREPARE_TIME).await;
            let label = Label { id, uuid: uuid.clone(), is_complete };
            self.with_host(place, |host| host.disks.insert(device.clone(), label));
        }
        let state = &mut *self.state.lock();
        if let Some(osd) = state.map.get_mut(&id).filter(|osd| osd.uuid == uuid) {
            osd.host = Some(place);
            state.used_devices.insert(device);
        }
        Ok(id)
    }

    /// A complete OSD runs already.
    pub async fn adopt(&self, place: Place, disk: &OsdDisk) -> Result<(), Status> {
        match self.inspect(place, std::slice::from_ref(&disk.device)).await.iter().any(|found| found.known) {
            true => Ok(()),
            false => Err(Status::failed_precondition(format!("{} holds no complete OSD", disk.device))),
        }
    }

    /// Clears the OSD's disk.
    pub fn clear(&self, place: Place, id: u32) {
        self.trace.say(format!("{place} drops OSD {id}"));
        let state = &mut *self.state.lock();
        let Some(host) = state.hosts.get_mut(&place) else { return };
        for (device, label) in host.disks.extract_if(.., |_, label| label.id == id) {
            if state.map.get(&id).is_some_and(|osd| osd.uuid == label.uuid && osd.has_data()) {
                let detail = format!("{device} of {place} is cleared, and OSD {id} has data there");
                self.invariants.violated(Invariant::WritesSurvive, detail);
            }
        }
    }

    fn is_up(&self, osd: &Osd) -> bool {
        osd.host.is_some_and(|place| self.host_power.has_power(place))
    }

    fn tree(&self, state: &State) -> Value {
        let leaf = |(id, osd): (&u32, &Osd)| {
            let status = if self.is_up(osd) { "up" } else { "down" };
            let reweight = u8::from(osd.out_since.is_none());
            json!({"id": id, "name": format!("osd.{id}"), "type": "osd", "status": status, "reweight": reweight})
        };
        let branch = |place: &Place| {
            let own = state.map.iter().filter(|(_, osd)| osd.host == Some(*place));
            let children = Vec::from_iter(own.map(|(id, _)| id));
            json!({"id": -i64::from(place.0), "name": place.node().as_str(), "type": "host", "children": children})
        };
        let started = state.map.iter().filter(|(_, osd)| osd.host.is_some()).map(leaf);
        let stray = state.map.iter().filter(|(_, osd)| osd.host.is_none()).map(leaf);
        let nodes = state.hosts.keys().map(branch).chain(started);
        json!({"nodes": Vec::from_iter(nodes), "stray": Vec::from_iter(stray)})
    }

    fn monitors(&self) -> Vec<String> {
        let world = self.ledger.world();
        let coordinators = world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator);
        coordinators.map(|node| node.meta.name.to_string()).collect()
    }

    /// None: it is not about monitors or OSDs.
    fn answer(&self, command: &Value) -> Option<Value> {
        let monitors = self.monitors();
        let state = &mut *self.state.lock();
        let listed = command["ids"][0].as_str().and_then(|id| id.parse().ok());
        let id = listed.or(command["id"].as_u64().map(|id| id as u32)).unwrap_or_default();
        let lacks_copies = state.map.values().any(|osd| osd.has_data() && !self.is_up(osd));
        let groups = json!([{"state_name": if lacks_copies { "active+degraded" } else { "active+clean" }}]);
        let addresses = json!({"addrvec": []});
        let prefix = command["prefix"].as_str()?;
        if ["osd new", "osd in", "osd out", "osd purge-actual"].contains(&prefix) {
            self.trace.say(format!("Ceph gets {command}"));
        }
        Some(match prefix {
            "status" => {
                json!({"health": {"status": "HEALTH_OK"}, "quorum_names": monitors, "pgmap": {"pgs_by_state": groups}})
            }
            "pg stat" => json!({"pg_summary": {"num_pg_by_state": groups}}),
            "mon dump" => {
                let monitor = |name| json!({"name": name, "public_addrs": addresses});
                json!({"mons": Vec::from_iter(monitors.iter().map(monitor))})
            }
            "osd metadata" => {
                state.map.keys().map(|id| json!({"id": id, "bluestore_bdev_access_mode": "file"})).collect()
            }
            "osd tree" => self.tree(state),
            "osd dump" => {
                let entry = |(id, osd): (&u32, &Osd)| {
                    let up = u8::from(self.is_up(osd));
                    let up_from = u8::from(osd.host.is_some());
                    json!({"osd": id, "uuid": osd.uuid, "up": up, "up_from": up_from, "public_addrs": addresses})
                };
                json!({"epoch": 0, "osds": Vec::from_iter(state.map.iter().map(entry))})
            }
            "osd new" => {
                let free = (0..).find(|id| !state.map.contains_key(id))?;
                let uuid = command["uuid"].as_str()?.to_owned();
                state.map.insert(free, Osd { uuid, host: None, out_since: None });
                json!({"osdid": free})
            }
            "osd in" => json!(state.map.get_mut(&id).map(|osd| osd.out_since = None)),
            "osd out" => {
                json!(
                    state.map.get_mut(&id).map(|osd| osd.out_since = osd.out_since.or(Some(Instant::now())))
                )
            }
            "osd safe-to-destroy" => {
                let is_safe = state.map.get(&id).is_none_or(|osd| !osd.has_data());
                json!({"safe_to_destroy": is_safe.then_some(id).as_slice()})
            }
            "osd purge-actual" => {
                if state.map.remove(&id).is_some_and(|osd| osd.has_data()) {
                    self.invariants
                        .violated(Invariant::WritesSurvive, format!("OSD {id} is purged with its data"));
                }
                json!({})
            }
            "auth get-key" => json!({"key": "simulated"}),
            _ => return None,
        })
    }
}

impl fmt::Debug for Osds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the simulated Ceph")
    }
}

#[async_trait]
impl CephControl for Osds {
    async fn command(&self, login: &CephLogin, command: &str, input: &[u8]) -> Result<Vec<u8>, CephError> {
        let is_own = login.user.is_none();
        if is_own {
            sleep(ANSWER_TIME).await;
        }
        let parsed: Option<Value> = serde_json::from_str(command).ok().filter(|_| is_own);
        match parsed.and_then(|command| self.answer(&command)) {
            Some(answer) => Ok(answer.to_string().into_bytes()),
            None => self.rest.command(login, command, input).await,
        }
    }
}
