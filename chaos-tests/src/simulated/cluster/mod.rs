//! Simulates whole clusters: real coordinators on Raft and real agents, on simulated hosts. A cluster advances in ticks,
//! and the checks run at each tick.

pub mod asking;
mod change_log;
pub mod checks;
mod chores;
pub mod clients;
pub mod context;
mod crossings;
pub mod daemon;
pub mod faults;
pub(super) mod founding;
pub mod guard;
pub mod link;
mod meetings;
pub mod operations;
pub mod osds;
mod partial_failures;
mod rolling;
pub mod sabotage;
pub mod script;
mod scripts;
pub mod services;
pub mod spoiled_contents;
pub mod stories;
pub mod systems;
mod tour;
mod tunnel;
mod voters;
pub mod workload;

use std::sync::atomic::Ordering;
use std::time::Duration;

use pvc_coordinator::core::power::PowerState;
use pvc_coordinator::core::{Coordinator, SubmitError};
use pvc_model::{Command, World};
use pvc_node::leave::{Left, POWER_OFF_DELAY};
use pvc_node::primary::Record;
use raft_store::{MemberId, MemoryDisk, Store};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::checks::outages::OutageWatch;
use self::checks::roles::RoleWatch;
use self::context::SimContext;
use self::daemon::{Daemon, Host};
use self::guard::Manner;
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::simulated::guests::GuestWatch;
use crate::simulated::host_power::PowerSwitch;
use crate::simulated::net::Place;
use crate::simulated::storage::Cut;

/// Interval of the checks, in virtual time.
const TICK: Duration = Duration::from_millis(50);
/// Delay before a daemon that has ended by itself is restarted.
const RESTART_AFTER: Duration = Duration::from_secs(2);
/// After a shutdown of the cluster, a host is powered on again this long after its order.
const POWER_RETURNS_AFTER: Duration = Duration::from_secs(10);
/// A host that a user has switched off by its BMC gets its button pressed after this time. The cluster may have no quorum without it.
const BUTTON_AFTER: Duration = Duration::from_secs(20);

/// A host and its running daemon.
pub(crate) struct Machine {
    pub(crate) host: Host,
    pub(crate) daemon: Option<Daemon>,
    /// Whether it belongs to the cluster.
    pub(crate) enrolled: bool,
    powered: bool,
    broken: bool,
    /// Prevents the automatic restart of its daemon.
    held: bool,
    restart_at: Option<Instant>,
    /// The daemon's work during a shutdown of the host.
    leaving: Option<JoinHandle<Left>>,
    /// When a shutdown of the cluster ordered it off.
    ordered_off: Option<Instant>,
    /// When a user switched it off by its BMC.
    switched_off: Option<Instant>,
}

pub struct Cluster {
    pub sim: SimContext,
    pub dice: Dice,
    machines: Vec<Machine>,
    watch: GuestWatch,
    roles: RoleWatch,
    outages: OutageWatch,
    /// A host that no button and no BMC powers on.
    dead: Option<Place>,
    _folder: Option<TempDir>,
}

impl Cluster {
    pub(crate) fn vote(&mut self, place: Place, member: MemberId) {
        self.sim.directory.enter(member, place);
        self.machine(place).host.member = Some(member);
    }

    pub(crate) async fn wait_for_core(&self, place: Place) -> (Store, Coordinator) {
        loop {
            if let Some(core) = self.core(place) {
                return core;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub(crate) fn machine(&mut self, place: Place) -> &mut Machine {
        &mut self.machines[usize::from(place.0) - 1]
    }

    /// The hosts of the cluster.
    pub fn places(&self) -> Vec<Place> {
        let enrolled = self.machines.iter().filter(|machine| machine.enrolled);
        enrolled.map(|machine| machine.host.place).collect()
    }

    /// The hosts that vote.
    pub fn voters(&self) -> Vec<Place> {
        let voting = self.machines.iter().filter(|machine| machine.host.member.is_some());
        voting.map(|machine| machine.host.place).collect()
    }

    pub fn disk(&self, place: Place) -> MemoryDisk {
        self.machines[usize::from(place.0) - 1].host.disk.clone()
    }

    /// The store and the core of the coordinator that runs there.
    pub fn core(&self, place: Place) -> Option<(Store, Coordinator)> {
        self.machines[usize::from(place.0) - 1].daemon.as_ref()?.core()
    }

    /// The active leader. If several coordinators believe to be the leader, it is the one with the newest term.
    pub fn leader(&self) -> Option<(Place, Coordinator)> {
        let cores = self.places().into_iter().filter_map(|place| Some((place, self.core(place)?.1)));
        cores.filter(|(_, core)| core.leading().is_some()).max_by_key(|(_, core)| core.leading())
    }

    /// The newest objects that any coordinator shows.
    pub fn world(&self) -> World {
        let worlds = self.places().into_iter().filter_map(|place| Some(self.core(place)?.1.world()));
        worlds.max_by_key(|world| world.revision).unwrap_or_default()
    }

    pub fn runs(&self, place: Place) -> bool {
        self.machines[usize::from(place.0) - 1].daemon.is_some()
    }

    pub fn boot(&mut self, place: Place) {
        let sim = self.sim.clone();
        let machine = self.machine(place);
        machine.held = false;
        if machine.daemon.is_none() && machine.powered && !machine.broken {
            machine.daemon = Some(Daemon::boot(&sim, &mut machine.host));
        }
    }

    /// Kills the daemon. It stays stopped until `boot`.
    pub fn kill(&mut self, place: Place) {
        let sim = self.sim.clone();
        let machine = self.machine(place);
        machine.held = true;
        if let Some(leaving) = machine.leaving.take() {
            leaving.abort();
        }
        sim.frozen.lock().remove(&place);
        machine.host.pause.resume();
        if let Some(daemon) = machine.daemon.take() {
            daemon.kill(&sim, &machine.host);
        }
    }

    /// Shuts the daemon down properly. It stays stopped until `boot`.
    async fn stop(&mut self, place: Place) {
        let sim = self.sim.clone();
        let machine = self.machine(place);
        machine.held = true;
        let Some(daemon) = machine.daemon.take() else { return };
        let host = machine.host.clone();
        let mut stopping = std::pin::pin!(daemon.stop(&sim, &host));
        // This can take seconds. Meanwhile the other hosts must still follow their BMCs.
        while tokio::time::timeout(TICK, &mut stopping).await.is_err() {
            self.follow_bmcs(sim.host_power.switched_except(place));
        }
    }

    pub async fn restart(&mut self, place: Place) {
        self.stop(place).await;
        self.boot(place);
    }

    /// Shuts the host down properly: its daemon first deals with the guests, then the power goes off. Without a running
    /// daemon, the power goes off immediately.
    pub fn shut_down(&mut self, place: Place) {
        self.sim.trace.say(format!("{place} shuts down"));
        let machine = self.machine(place);
        match &machine.daemon {
            None => self.power_off(place),
            // A second request changes nothing.
            Some(_) if machine.leaving.is_some() => {}
            Some(daemon) => machine.leaving = daemon.leave(),
        }
    }

    /// Freezes the daemon or resumes it. It resumes with the timers that it had.
    pub fn freeze(&mut self, place: Place, frozen: bool) {
        let what = if frozen { "stands still" } else { "goes on" };
        self.sim.trace.say(format!("the daemon of {place} {what}"));
        let pause = self.machine(place).host.pause.clone();
        if frozen {
            self.sim.frozen.lock().insert(place);
            pause.stop();
        } else {
            self.sim.frozen.lock().remove(&place);
            pause.resume();
        }
    }

    /// Freezes the whole host including its kernel, or resumes it.
    pub fn freeze_host(&mut self, place: Place, frozen: bool) {
        self.freeze(place, frozen);
        self.machine(place).host.guard.freeze(frozen);
        if frozen {
            self.sim.net.part(&[place], &[self.places(), vec![Place::PEOPLE]].concat());
        } else {
            self.sim.net.rejoin(place);
        }
    }

    /// Cuts the power of the whole host, including its guests.
    pub fn power_off(&mut self, place: Place) {
        self.kill(place);
        self.sim.trace.say(format!("{place} loses its power"));
        self.sim.host_power.plug(place, PowerState::Off);
        self.machine(place).powered = false;
        self.machine(place).host.guard.power(false);
        self.sim.guests.power_off(&place.node());
        self.sim.storage.power_off(place);
        self.sim.systems.power_off(place);
        self.sim.segment.lose(&place.node());
        self.machine(place).host.floating = Record::default();
    }

    /// A host that is being shut down is reset first, because a shutdown cannot be cancelled.
    pub fn power_on(&mut self, place: Place) {
        if self.dead == Some(place) {
            return self.sim.host_power.plug(place, PowerState::Off);
        }
        if self.machine(place).leaving.is_some() {
            self.power_off(place);
        }
        if !std::mem::replace(&mut self.machine(place).powered, true) {
            self.sim.trace.say(format!("{place} has power again"));
            self.sim.host_power.plug(place, PowerState::On);
            self.machine(place).host.guard.power(true);
            self.sim.guests.power_on(&place.node());
            self.sim.systems.power_on(place);
            self.machine(place).switched_off = None;
        }
        self.boot(place);
    }

    /// The host stays off until `repair_dead_host`. Only one is dead at a time.
    pub fn die(&mut self, place: Place) {
        if self.dead.is_none() {
            self.sim.trace.say(format!("{place} dies"));
            self.dead = Some(place);
            self.power_off(place);
        }
    }

    pub fn dead_host(&self) -> Option<Place> {
        self.dead
    }

    pub fn repair_dead_host(&mut self) {
        if let Some(place) = self.dead.take() {
            self.power_on(place);
        }
    }

    /// Whether a host is on its way down.
    pub fn is_shutting_down(&self) -> bool {
        self.machines.iter().any(|machine| machine.leaving.is_some())
    }

    /// Its guests complete no I/O, and the checks of its pools time out.
    pub fn hang_storage(&self, place: Place, hangs: bool) {
        self.sim.storage.cut(place, hangs.then_some(Cut::Hanging));
        self.sim.guests.faults(&place.node(), |faults| faults.hung_io = hangs);
    }

    /// Sets the behaviour of the host's guard.
    pub fn set_guard(&mut self, place: Place, manner: Manner) {
        self.sim.trace.say(format!("the guard of {place} is {manner:?}"));
        self.machine(place).host.guard.set(manner);
    }

    /// Moves the host's wall clock forward or back by this many milliseconds.
    pub fn jump_clock(&mut self, place: Place, by_ms: i64) {
        self.sim.trace.say(format!("the clock of {place} jumps by {by_ms} ms"));
        self.machine(place).host.clock_skew.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Kills the daemon permanently.
    pub fn break_down(&mut self, place: Place) {
        self.kill(place);
        self.machine(place).broken = true;
    }

    /// Removes the host from the cluster.
    pub fn retire(&mut self, place: Place) {
        self.kill(place);
        self.machine(place).enrolled = false;
    }

    /// Lets time pass, runs the checks, and restarts daemons that have ended by themselves. Returns early if a rule is
    /// broken.
    pub async fn pass(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end && self.sim.invariants.is_content() {
            self.tick(TICK).await;
        }
    }

    /// Lets this much time pass and runs the checks once.
    pub async fn tick(&mut self, time: Duration) {
        tokio::time::sleep(time).await;
        self.watch.look();
        self.roles.look(&self.sim);
        if self.outages.is_due() {
            let leader = self.leader().filter(|(_, leader)| leader.store().in_contact());
            self.outages.check(&self.sim, &self.world(), leader.and_then(|(_, leader)| leader.leading()));
        }
        self.supervise();
        for place in self.sim.systems.busy() {
            self.follow_system(place).await;
        }
    }

    fn follow_bmcs(&mut self, switches: Vec<PowerSwitch>) {
        for PowerSwitch { place, power, is_requested } in switches {
            match power {
                PowerState::Off if is_requested => {
                    self.power_off(place);
                    self.machine(place).switched_off = Some(Instant::now());
                }
                PowerState::Off => {
                    self.outages.check_power_off(&self.sim, &self.world(), place);
                    self.power_off(place);
                }
                PowerState::On => self.power_on(place),
            }
        }
    }

    fn supervise(&mut self) {
        self.follow_bmcs(self.sim.host_power.switched());
        for place in self.places() {
            self.follow_cluster_shutdown(place);
            if self.machine(place).switched_off.take_if(|at| at.elapsed() >= BUTTON_AFTER).is_some() {
                self.power_on(place);
            }
            if self.machine(place).leaving.as_ref().is_some_and(JoinHandle::is_finished) {
                self.power_off(place);
            }
            let sim = self.sim.clone();
            let machine = self.machine(place);
            if machine.daemon.as_ref().is_some_and(Daemon::has_ended)
                && let Some(daemon) = machine.daemon.take()
            {
                daemon.kill(&sim, &machine.host);
                machine.restart_at = Some(Instant::now() + RESTART_AFTER);
            }
            if !machine.held && machine.restart_at.is_some_and(|at| at <= Instant::now()) {
                machine.restart_at = None;
                self.boot(place);
            }
        }
    }

    fn follow_cluster_shutdown(&mut self, place: Place) {
        let machine = self.machine(place);
        if machine.daemon.as_ref().is_some_and(Daemon::is_ordered_off) {
            if machine.ordered_off.get_or_insert_with(Instant::now).elapsed() >= POWER_OFF_DELAY {
                self.shut_down(place);
            }
        } else if machine.ordered_off.take_if(|at| at.elapsed() >= POWER_RETURNS_AFTER).is_some() {
            self.power_on(place);
        }
    }

    /// Number of guest starts and ends so far.
    pub fn guest_event_count(&self) -> usize {
        self.watch.seen()
    }

    /// Submits a command directly to the leader, without the network, until it is decided. Used to prepare a test.
    pub async fn decree(&mut self, command: Command) -> World {
        loop {
            if let Some((_, leader)) = self.leader() {
                match leader.submit(command.clone(), "admin/scene", Some(format!("{command:?}"))).await {
                    Ok(committed) => return committed.world,
                    Err(SubmitError::Rejected(rejection)) => {
                        let what = format!("{command:?} is refused: {rejection}");
                        self.sim.invariants.violated(Invariant::Heals, what);
                        return self.world();
                    }
                    Err(_) => {}
                }
            }
            self.pass(Duration::from_millis(100)).await;
        }
    }
}
