//! The hosts' boards: their power state, and the BMCs that can switch it off. When a BMC switches a host, its guests
//! are affected immediately, and its daemon at the next tick.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_coordinator::core::Probe;
use pvc_coordinator::core::power::{
    BmcAccess, FakeBmcs, Inspection, Permit, Power, PowerError, PowerState, Switched,
};
use pvc_model::bmc::{Bmc, BmcAdapter, Sealed};
use pvc_model::fence::HostLiveness;
use pvc_model::{Command, Name};
use pvc_node::hypervisor::fake::FakeWorld;
use raft_store::Pause;
use tokio::time::Instant;

use super::leases::Leases;
use super::net::{Endpoint, Net, Place};
use crate::invariants::{Invariant, Invariants};

/// An order that is on its way to a slow BMC takes effect within this time.
const ORDER_TIME_MAX: Duration = Duration::from_secs(10);

/// A user's request to cut a host's power.
struct CutRequest {
    place: Place,
    force: bool,
    withdrawn: Option<Instant>,
    /// Each request covers one cut.
    is_used: bool,
}

impl CutRequest {
    fn may_hit(&self, place: Place) -> bool {
        self.place == place && self.withdrawn.is_none_or(|at| at.elapsed() <= ORDER_TIME_MAX)
    }
}

/// A BMC has changed a host's power.
pub struct PowerSwitch {
    pub place: Place,
    pub power: PowerState,
    /// It is a cut that a user has asked for.
    pub is_requested: bool,
}

/// All boards of one simulation. Clones share them.
#[derive(Clone)]
pub struct HostPower {
    pub bmcs: FakeBmcs,
    /// Hosts that were switched by a BMC and not yet processed by the cluster.
    switched: Arc<Mutex<Vec<PowerSwitch>>>,
    /// Hosts that cannot reach any BMC.
    cut: Arc<Mutex<BTreeSet<Place>>>,
    /// By task.
    requested: Arc<Mutex<BTreeMap<Name, CutRequest>>>,
    /// How often each host has lost its power.
    losses: Arc<Mutex<BTreeMap<Place, u64>>>,
}

impl HostPower {
    pub fn new(guests: FakeWorld, leases: Leases, invariants: Invariants) -> HostPower {
        let host_power = HostPower {
            bmcs: FakeBmcs::default(),
            switched: Arc::default(),
            cut: Arc::default(),
            requested: Arc::default(),
            losses: Arc::default(),
        };
        let switched = host_power.switched.clone();
        let requested = host_power.requested.clone();
        let losses = host_power.losses.clone();
        host_power.bmcs.tell(move |host, power| {
            let Some(place) = host.parse::<Name>().ok().and_then(|host| Place::of_node(&host)) else {
                return;
            };
            let mut is_requested = false;
            if power == PowerState::Off {
                let force = use_request(&mut requested.lock(), place);
                is_requested = force.is_some();
                if leases.lock().get(&place).is_some_and(|lease| lease.is_valid()) {
                    check_cut(force, place, &guests, &invariants);
                }
                *losses.lock().entry(place).or_default() += 1;
                guests.power_off(&place.node());
            }
            switched.lock().push(PowerSwitch { place, power, is_requested });
        });
        host_power
    }

    pub fn add(&self, place: Place) {
        self.bmcs.add(&place.to_string(), &bmc_address(place), &bmc_identity(place));
    }

    /// Repairs a host's BMC and gives it the correct identity.
    pub fn repair(&self, place: Place) {
        self.bmcs.repair(&bmc_address(place));
        self.connect(place, place);
    }

    /// The BMC of `host` answers at the address that is set for `place`.
    pub fn connect(&self, place: Place, host: Place) {
        self.bmcs.wire(&bmc_address(place), &host.to_string());
        self.bmcs.identify(&bmc_address(place), &bmc_identity(host));
    }

    /// Disconnects a host from the BMCs' network, or connects it again.
    pub fn cut_from_bmcs(&self, place: Place, cut: bool) {
        let mut all = self.cut.lock();
        if cut {
            all.insert(place)
        } else {
            all.remove(&place)
        };
    }

    /// What the BMCs have switched since the last call.
    pub fn switched(&self) -> Vec<PowerSwitch> {
        std::mem::take(&mut *self.switched.lock())
    }

    /// Like `switched`, but those of `place` stay for a later call.
    pub fn switched_except(&self, place: Place) -> Vec<PowerSwitch> {
        self.switched.lock().extract_if(.., |switch| switch.place != place).collect()
    }

    /// Changes the power without the BMC, like unplugging the cable or plugging it in.
    pub fn plug(&self, place: Place, power: PowerState) {
        if power == PowerState::Off && self.has_power(place) {
            *self.losses.lock().entry(place).or_default() += 1;
        }
        self.bmcs.set_power(&place.to_string(), power);
    }

    /// Of the present boot. If the host is off: of the next one.
    pub fn boot_id(&self, place: Place) -> String {
        format!("boot-{}", self.losses.lock().get(&place).copied().unwrap_or_default())
    }

    /// This task of a user may cut the host's power.
    pub fn allow_cut(&self, task: &Name, place: Place, force: bool) {
        self.requested.lock().entry(task.clone()).or_insert(CutRequest {
            place,
            force,
            withdrawn: None,
            is_used: false,
        });
    }

    pub fn withdraw_cut(&self, task: &Name) {
        if let Some(cut) = self.requested.lock().get_mut(task) {
            cut.withdrawn.get_or_insert_with(Instant::now);
        }
    }

    pub fn has_power(&self, place: Place) -> bool {
        self.bmcs.power(&place.to_string()) == PowerState::On
    }
}

/// Uses up a request to cut the host's power, and returns whether it is forced. None: there is none left.
fn use_request(requested: &mut BTreeMap<Name, CutRequest>, place: Place) -> Option<bool> {
    let unused = requested.values_mut().filter(|cut| cut.may_hit(place) && !cut.is_used);
    let cut = unused.max_by_key(|cut| cut.force)?;
    cut.is_used = true;
    Some(cut.force)
}

/// A BMC cuts the power of a host that has a lease. `force`: that of the user's request, if there is one.
fn check_cut(force: Option<bool>, place: Place, guests: &FakeWorld, invariants: &Invariants) {
    let Some(force) = force else {
        let detail = format!("{place} loses its power by its BMC, and has a lease");
        return invariants.violated(Invariant::NoFalseFence, detail);
    };
    if !force && guests.emulators().iter().any(|emulator| emulator.host == place.node()) {
        invariants.violated(
            Invariant::GuestsAreSpared,
            format!("{place} is powered off with guests, without force"),
        );
    }
}

pub fn bmc_address(place: Place) -> String {
    format!("bmc-of-{place}:623")
}

/// The identity that the BMC reports.
fn bmc_identity(place: Place) -> String {
    pvc_model::bmc::identity([place.0; 16])
}

/// The command that registers a node's BMC.
pub fn enrol_bmc(place: Place) -> Command {
    let bmc = Bmc {
        address: bmc_address(place),
        user: "ADMIN".to_owned(),
        password: Sealed(vec![1]),
        adapter: BmcAdapter::Auto,
        identity: bmc_identity(place),
        trusted: false,
        ..Bmc::default()
    };
    Command::SetNodeBmc { name: place.node(), bmc: Box::new(bmc), expected_revision: 0 }
}

/// A coordinator's connection to the BMCs. Their network is separate from the cluster's and can fail independently. A
/// frozen coordinator sends nothing.
#[derive(Clone, Debug)]
pub struct FakeBmcNetwork {
    pub here: Place,
    pub host_power: HostPower,
    pub pause: Pause,
}

/// How long a caller waits for an unreachable BMC.
const NO_WAY: Duration = Duration::from_secs(5);

impl FakeBmcNetwork {
    async fn ask<T>(
        &self,
        access: &BmcAccess,
        asking: impl Future<Output = Result<T, PowerError>> + Send,
    ) -> Result<T, PowerError> {
        if self.host_power.cut.lock().contains(&self.here) {
            tokio::time::sleep(NO_WAY).await;
            return Err(PowerError::Unreachable { address: access.bmc.address.clone() });
        }
        self.pause.hold(asking).await
    }
}

#[async_trait]
impl Power for FakeBmcNetwork {
    async fn status(&self, access: &BmcAccess) -> Result<PowerState, PowerError> {
        self.ask(access, self.host_power.bmcs.status(access)).await
    }

    async fn switch(
        &self,
        access: &BmcAccess,
        to: PowerState,
        permit: Permit<'_>,
    ) -> Result<Switched, PowerError> {
        self.ask(access, self.host_power.bmcs.switch(access, to, permit)).await
    }

    async fn inspect(&self, access: &BmcAccess) -> Result<Inspection, PowerError> {
        self.ask(access, self.host_power.bmcs.inspect(access)).await
    }
}

impl std::fmt::Debug for HostPower {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HostPower")
    }
}

/// A coordinator's test whether other hosts are alive. A host with power answers if the network works.
#[derive(Clone)]
pub struct FakeProbe<E = Endpoint> {
    pub here: Place,
    pub net: Net<E>,
    pub host_power: HostPower,
}

impl<E> std::fmt::Debug for FakeProbe<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the look from {}", self.here)
    }
}

#[async_trait]
impl<E: Clone + Send + Sync + 'static> Probe for FakeProbe<E> {
    async fn probe(&self, address: &str) -> HostLiveness {
        let there = address.split(':').next().and_then(|host| host.parse::<Name>().ok());
        let Some(there) = there.and_then(|host| Place::of_node(&host)) else { return HostLiveness::Silent };
        let there_and_back = self.net.carry(self.here, there).await
            && self.host_power.has_power(there)
            && self.net.carry(there, self.here).await;
        if !there_and_back {
            tokio::time::sleep(Duration::from_millis(400)).await;
            return HostLiveness::Silent;
        }
        HostLiveness::Answers
    }
}
