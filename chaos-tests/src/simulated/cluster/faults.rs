//! Random faults. Each seed uses only some kinds of faults. Therefore some seeds concentrate on one kind and others mix
//! them.

use std::time::Duration;

use clap::ValueEnum;
use pvc_coordinator::core::power;
use pvc_node::hypervisor::EndReason;
use pvc_node::storage::fake::FakeStorage;

use super::Cluster;
use super::guard::Manner;
use crate::dice::Dice;
use crate::simulated::host_power::bmc_address;
use crate::simulated::net::{Place, Weather};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Trouble {
    /// A daemon is killed and restarts after a while.
    Kill,
    KillLeader,
    /// The leader transfers leadership.
    Transfer,
    /// A daemon is restarted properly.
    Restart,
    /// All daemons are killed at once and restart immediately.
    KillAll,
    Isolate,
    IsolateLeader,
    CutOneWay,
    Part,
    BadWeather,
    Lag,
    HealNetwork,
    /// A host loses power, including its guests.
    Power,
    /// A host stays off until the cluster has shown that it works without it.
    Death,
    /// A guest ends by itself.
    GuestEnds,
    /// A hypervisor fails, is slow, or gives wrong answers.
    Hypervisor,
    /// The migration path between two hosts is cut.
    MigrationPath,
    SlowDisk,
    FullDisk,
    LostCheckpoint,
    /// A storage pool that all hosts share fails.
    Pool,
    /// A BMC is dead, slow or stuck.
    Bmc,
    /// A host is shut down properly.
    ShutDown,
    /// A host's system disk is read-only, or is repaired.
    SystemDisk,
    /// A host's storage hangs, or answers again.
    HungStorage,
    /// A host's next installation of packages or trial of a layout fails.
    HostChange,
}

use Trouble::*;

/// Injects the faults of one seed.
pub struct Nemesis {
    dice: Dice,
    kinds: Vec<Trouble>,
    /// Hosts that were stopped and will be started again later.
    down: Vec<Place>,
    /// The host that lost its checkpoint last.
    lost: Option<Place>,
}

impl Nemesis {
    pub fn of(seed: u64) -> Nemesis {
        let dice = Dice::new(seed, "trouble");
        let share = 150 + dice.roll(700);
        let mut kinds: Vec<Trouble> =
            Trouble::value_variants().iter().copied().filter(|_| dice.per_mille(share)).collect();
        if kinds.is_empty() {
            kinds.push(KillLeader);
        }
        Nemesis { dice, kinds, down: Vec::new(), lost: None }
    }

    pub fn kinds(&self) -> &[Trouble] {
        &self.kinds
    }

    /// Injects a fault, or removes an earlier one.
    pub async fn inject(&mut self, cluster: &mut Cluster) {
        if !self.down.is_empty() && self.dice.per_mille(400) {
            let place = self.down.swap_remove(self.dice.roll(self.down.len() as u64) as usize);
            return cluster.power_on(place);
        }
        let Some(kind) = self.dice.pick(&self.kinds).copied() else { return };
        let places = cluster.places();
        let Some(place) = self.dice.pick(&places).copied() else { return };
        let leader = cluster.leader().map_or(place, |(place, _)| place);
        let everybody: Vec<Place> = std::iter::once(Place::PEOPLE).chain(places.iter().copied()).collect();
        cluster.sim.trace.say(format!("trouble: {kind:?} {place}"));
        let net = cluster.sim.net.clone();
        match kind {
            Kill => self.put_down(cluster, place),
            KillLeader => self.put_down(cluster, leader),
            Transfer => self.transfer(cluster),
            Restart => cluster.restart(place).await,
            KillAll => {
                places.iter().for_each(|place| cluster.kill(*place));
                let up: Vec<Place> = places.into_iter().filter(|place| !self.down.contains(place)).collect();
                up.into_iter().for_each(|place| cluster.boot(place));
            }
            Isolate => net.part(&[place], &everybody),
            IsolateLeader => net.part(&[leader], &everybody),
            CutOneWay => {
                if let Some(other) = self.dice.pick(&everybody) {
                    net.cut(place, *other);
                }
            }
            Part => {
                let side: Vec<Place> = self.dice.some(&everybody);
                net.part(&side, &everybody);
            }
            BadWeather => net.set_weather(Weather {
                lost_per_mille: self.dice.roll(100),
                slow_per_mille: self.dice.roll(300),
                slow_max_ms: 20 + self.dice.roll(2000),
            }),
            Lag => net.lag(place, self.dice.millis(10, 400)),
            HealNetwork => net.heal(),
            Power => {
                self.down.push(place);
                cluster.power_off(place);
            }
            Death if self.may_die(cluster, place) => cluster.die(place),
            Death => {}
            GuestEnds => self.end_a_guest(cluster),
            Hypervisor => self.spoil_hypervisor(cluster, place),
            MigrationPath => {
                if let Some(other) = self.dice.pick(&places).filter(|other| **other != place) {
                    let up = self.dice.per_mille(500);
                    cluster.sim.guests.set_link(&place.node(), &other.node(), up);
                }
            }
            SlowDisk => cluster.disk(place).set_sync_delay(self.dice.millis(20, 400)),
            FullDisk => cluster.disk(place).set_full(self.dice.per_mille(600)),
            Bmc => self.spoil_bmc(cluster, place),
            SystemDisk => cluster.sim.guests.faults(&place.node(), |faults| {
                faults.system_disk =
                    self.dice.per_mille(600).then_some(std::io::ErrorKind::ReadOnlyFilesystem);
            }),
            HungStorage => cluster.hang_storage(place, self.dice.per_mille(600)),
            HostChange => cluster.sim.systems.with(place, |system| system.is_spoiled = true),
            ShutDown => self.shut_down(cluster, place),
            LostCheckpoint if !self.may_lose(cluster, place) => {}
            LostCheckpoint => {
                self.lost = Some(place);
                cluster.kill(place);
                cluster.disk(place).lose_checkpoint();
                self.down.push(place);
            }
            Pool => self.any_pool(cluster).faults(|faults| {
                faults.fail = self.dice.roll(3) as u32;
                faults.lie = self.dice.per_mille(500);
                faults.delay = self.dice.millis(0, 500);
                faults.copy = self.dice.millis(0, 6000);
                faults.unusable = self.dice.per_mille(300).then(|| "it is not mounted".to_owned());
            }),
        }
    }

    /// Whether a host may lose its checkpoint. It is restored from another coordinator, so two lost at the same time
    /// might be lost permanently.
    fn may_lose(&self, cluster: &Cluster, place: Place) -> bool {
        let others = &cluster.sim.coordinators;
        others.contains(&place)
            && others.len() > 1
            && cluster.dead_host().is_none()
            && self.lost.is_none_or(|lost| cluster.core(lost).is_some())
    }

    /// Whether the others have a quorum without it.
    fn may_die(&self, cluster: &Cluster, place: Place) -> bool {
        let voters = cluster.voters();
        !voters.contains(&place) || voters.len() >= 3 && self.lost.is_none()
    }

    /// The default pool is hit most often.
    fn any_pool(&self, cluster: &Cluster) -> FakeStorage {
        let mut pools = cluster.sim.pools();
        let index = if self.dice.per_mille(400) { 0 } else { self.dice.roll(pools.len() as u64) };
        pools.swap_remove(index as usize)
    }

    pub fn shut_down(&mut self, cluster: &mut Cluster, place: Place) {
        self.down.push(place);
        cluster.shut_down(place);
    }

    /// Starts the hosts that it has stopped.
    pub fn power_on(&mut self, cluster: &mut Cluster) {
        self.down.drain(..).for_each(|place| cluster.power_on(place));
    }

    fn put_down(&mut self, cluster: &mut Cluster, place: Place) {
        cluster.kill(place);
        self.down.push(place);
    }

    pub fn transfer(&self, cluster: &Cluster) {
        let Some((_, leader)) = cluster.leader() else { return };
        let members = leader.store().view().members();
        if let Some(to) = self.dice.pick(&members).map(|member| member.id) {
            tokio::spawn(async move { leader.store().transfer_leadership(to).await });
        }
    }

    fn end_a_guest(&self, cluster: &Cluster) {
        let guests: Vec<_> = cluster.sim.guests.all_writers().into_keys().collect();
        let reasons = [EndReason::Crashed, EndReason::ShutDown, EndReason::EmulatorDied];
        if let (Some(uid), Some(reason)) = (self.dice.pick(&guests), self.dice.pick(&reasons)) {
            cluster.sim.guests.end_guest(*uid, *reason);
        }
    }

    fn spoil_bmc(&self, cluster: &Cluster, place: Place) {
        let (bmcs, address) = (&cluster.sim.host_power.bmcs, bmc_address(place));
        match self.dice.roll(4) {
            0 => bmcs.fail(&address, power::BmcFault::Dead),
            1 => bmcs.fail(&address, power::BmcFault::Stuck),
            2 => bmcs.slow(&address, self.dice.millis(100, 8000)),
            _ => bmcs.repair(&address),
        }
    }

    fn spoil_hypervisor(&self, cluster: &Cluster, place: Place) {
        cluster.sim.guests.faults(&place.node(), |faults| match self.dice.roll(9) {
            0 => faults.delay = self.dice.millis(0, 4000),
            1 => faults.unreachable = !faults.unreachable,
            2 => faults.hang = !faults.hang,
            3 => faults.fail_starts = 1 + self.dice.roll(3) as u32,
            4 => faults.lose_starts = 1,
            5 => faults.deaf_guests = !faults.deaf_guests,
            6 => faults.fail_migrations = 1,
            7 => faults.lose_migrations = 1,
            _ => faults.mute_endings = !faults.mute_endings,
        });
    }

    /// Removes all faults but a dead host: everything is connected, powered, started and repaired.
    pub fn heal(&mut self, cluster: &mut Cluster) {
        cluster.sim.trace.say("all trouble is over");
        cluster.sim.net.heal();
        for pool in cluster.sim.pools() {
            pool.faults(|faults| *faults = Default::default());
        }
        self.down.clear();
        let places = cluster.places();
        for place in &places {
            let frozen = cluster.sim.frozen.lock().contains(place);
            if frozen {
                cluster.freeze(*place, false);
            }
            cluster.sim.host_power.cut_from_bmcs(*place, false);
            cluster.sim.storage.cut(*place, None);
            cluster.sim.host_power.repair(*place);
            cluster.sim.systems.with(*place, |system| system.is_spoiled = false);
            cluster.sim.guests.faults(&place.node(), |faults| *faults = Default::default());
            for other in places.iter().filter(|other| *other != place) {
                cluster.sim.guests.set_link(&place.node(), &other.node(), true);
            }
            cluster.disk(*place).set_full(false);
            cluster.disk(*place).set_sync_delay(Duration::from_millis(2));
            cluster.set_guard(*place, Manner::Honest);
            cluster.power_on(*place);
        }
    }
}
