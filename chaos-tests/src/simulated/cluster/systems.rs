//! The hosts' operating systems: their packages and layouts, and the leader's orders to change them. It stands in for
//! `node::packages` and `node::layout`. A number stands for the version of pvcd.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_coordinator::core::packages::PackagesError;
use pvc_model::layout::{Layout, TRIAL_SECONDS};
use pvc_model::upgrade::{
    DAEMON, HostPackages, OrderReport, OrderState, PackageOrder, PackageWork, Versions,
};
use pvc_proto::convert::{self, FieldPath};
use pvc_proto::internal::v1::{HostLayoutOrder, HostLayoutReport, TrialState};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Cluster;
use super::checks::host_tasks;
use super::context::SimContext;
use crate::simulated::net::Place;

/// A host needs this long to answer before its daemon stops.
const ANSWER_TIME: Duration = Duration::from_millis(100);
const INSTALL_TIME: Duration = Duration::from_secs(2);
const BOOT_TIME: Duration = Duration::from_secs(6);
/// Longer than it takes to miss a host.
const TAKEOVER_TIME: Duration = Duration::from_secs(5);

/// Clones share them.
#[derive(Clone, Default)]
pub struct Systems(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    offered: u32,
    hosts: BTreeMap<Place, System>,
}

#[derive(Default)]
pub struct System {
    pub installed: u32,
    /// The version with which its daemon has started.
    pub running: u32,
    /// The one that survives a reboot.
    pub layout: Option<Layout>,
    /// Its next installation or trial fails.
    pub is_spoiled: bool,
    order: Option<OrderReport>,
    trial: Option<Trial>,
    next: Option<Due>,
    addresses: watch::Sender<Option<Vec<IpAddr>>>,
}

struct Trial {
    task: String,
    layout: Layout,
    state: TrialState,
}

#[derive(Clone, Copy)]
struct Due {
    step: Step,
    at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Install(u32),
    /// It lasts until the host is off.
    ShutDown,
    Boot,
    BeginTrial,
    Prove,
    Undo,
}

fn versions(version: u32) -> Versions {
    Versions::from([(DAEMON.to_owned(), version.to_string())])
}

impl System {
    fn plan(&mut self, step: Step, after: Duration) {
        self.next = Some(Due { step, at: Instant::now() + after });
    }

    fn end_order(&mut self, state: OrderState) {
        self.next = None;
        self.order = self.order.take().map(|order| OrderReport { state, ..order });
    }

    fn set_trial(&mut self, state: TrialState) {
        let Some(trial) = &mut self.trial else { return };
        self.next = None;
        trial.state = state;
        if state == TrialState::Kept {
            self.layout = Some(trial.layout.clone());
        }
        let active = if state == TrialState::Proven { Some(&trial.layout) } else { self.layout.as_ref() };
        let networks = active.iter().flat_map(|layout| &layout.networks);
        self.addresses
            .send_replace(Some(networks.flat_map(|network| network.addresses.values()).copied().collect()));
    }
}

impl Systems {
    pub fn with<T>(&self, place: Place, work: impl FnOnce(&mut System) -> T) -> T {
        work(self.0.lock().hosts.entry(place).or_default())
    }

    /// apt offers a new version.
    pub fn publish(&self) {
        self.0.lock().offered += 1;
    }

    /// The hosts that install packages, reboot or try a layout.
    pub fn busy(&self) -> Vec<Place> {
        self.0
            .lock()
            .hosts
            .iter()
            .filter(|(_, system)| system.next.is_some())
            .map(|(place, _)| *place)
            .collect()
    }

    /// Returns the host's addresses.
    pub fn start_daemon(&self, place: Place) -> watch::Receiver<Option<Vec<IpAddr>>> {
        self.with(place, |system| {
            system.running = system.installed;
            system.addresses.subscribe()
        })
    }

    pub(super) fn power_off(&self, place: Place) {
        self.with(place, |system| match system.next.map(|due| due.step) {
            Some(Step::Install(_)) => system.end_order(OrderState::Interrupted),
            Some(Step::ShutDown) => system.plan(Step::Boot, BOOT_TIME),
            Some(Step::BeginTrial | Step::Prove | Step::Undo) => system.set_trial(TrialState::Undone),
            Some(Step::Boot) | None => {}
        });
    }

    pub(super) fn power_on(&self, place: Place) {
        self.with(place, |system| {
            if system.next.is_some_and(|due| due.step == Step::Boot) {
                system.end_order(OrderState::Done);
            }
        });
    }
}

pub fn packages(sim: &SimContext, place: Place, refresh: bool) -> HostPackages {
    let offered = if refresh { versions(sim.systems.0.lock().offered) } else { Versions::new() };
    let boot = sim.host_power.boot_id(place);
    sim.systems.with(place, |system| HostPackages {
        installed: versions(system.installed),
        offered,
        old_daemon: system.running != system.installed,
        boot,
        order: system.order.clone(),
        ..HostPackages::default()
    })
}

pub fn accept_order(sim: &SimContext, place: Place, order: &PackageOrder) -> Result<(), PackagesError> {
    let refused = |why: &str| PackagesError::Refused(format!("order {}: {why}", order.number));
    let last = sim.systems.with(place, |system| system.order.as_ref().map_or(0, |last| last.number));
    if order.number <= last {
        return if order.number == last { Ok(()) } else { Err(refused("it is old")) };
    }
    let step = match &order.work {
        PackageWork::Install { versions, .. } => match versions.get(DAEMON) {
            Some(version) => Step::Install(version.parse().map_err(|_| refused("apt has no such version"))?),
            None => Step::Install(sim.systems.with(place, |system| system.installed)),
        },
        PackageWork::Reboot => Step::ShutDown,
        PackageWork::Renew(_) => return Err(refused("a simulated host builds nothing")),
    };
    sim.trace.say(format!("{place} accepts {order:?}"));
    host_tasks::check_alone(sim, place);
    if step == Step::ShutDown {
        host_tasks::check_empty(sim, place, "reboots");
    }
    sim.systems.with(place, |system| {
        system.order = Some(OrderReport { number: order.number, state: OrderState::Running });
        system.plan(step, if step == Step::ShutDown { ANSWER_TIME } else { INSTALL_TIME });
    });
    Ok(())
}

/// Begins the trial of the task's layout, or confirms it.
pub fn try_layout(sim: &SimContext, place: Place, order: HostLayoutOrder) -> HostLayoutReport {
    let is_known = |system: &mut System| system.trial.as_ref().is_some_and(|trial| trial.task == order.task);
    if !sim.systems.with(place, is_known) {
        let wire = order.layout.unwrap_or_default();
        let layout = convert::layout(&FieldPath::new("layout"), &wire).expect("the leader has checked it");
        sim.trace.say(format!("{place} tries the layout of task {}", order.task));
        host_tasks::check_alone(sim, place);
        host_tasks::check_empty(sim, place, "tries a layout");
        sim.systems.with(place, |system| {
            system.trial = Some(Trial { task: order.task, layout, state: TrialState::Testing });
            system.plan(Step::BeginTrial, ANSWER_TIME);
        });
    }
    sim.systems.with(place, |system| {
        if order.keep && system.trial.as_ref().is_some_and(|trial| trial.state == TrialState::Proven) {
            system.set_trial(TrialState::Kept);
        }
        let state = system.trial.as_ref().map_or(TrialState::Undone, |trial| trial.state);
        HostLayoutReport { state: state.into(), ..HostLayoutReport::default() }
    })
}

impl Cluster {
    /// Does what the host's systemd would do now.
    pub(super) async fn follow_system(&mut self, place: Place) {
        let systems = self.sim.systems.clone();
        let due = systems.with(place, |system| system.next).filter(|due| due.at <= Instant::now());
        let Some(Due { step, .. }) = due else { return };
        let fails = matches!(step, Step::Install(_) | Step::Prove)
            && systems.with(place, |system| std::mem::take(&mut system.is_spoiled));
        match step {
            Step::Boot => self.power_on(place),
            // No unit starts on a host that is going down.
            _ if self.machine(place).leaving.is_some() => {}
            Step::ShutDown => self.shut_down(place),
            Step::Install(_) if fails => {
                systems
                    .with(place, |system| system.end_order(OrderState::Failed("dpkg has failed".to_owned())));
            }
            Step::Install(version) => {
                systems.with(place, |system| system.installed = version);
                self.restart(place).await;
                systems.with(place, |system| system.end_order(OrderState::Done));
            }
            Step::BeginTrial => {
                self.stop(place).await;
                systems.with(place, |system| system.plan(Step::Prove, TAKEOVER_TIME));
            }
            Step::Prove if !fails => {
                systems.with(place, |system| {
                    system.set_trial(TrialState::Proven);
                    system.plan(Step::Undo, Duration::from_secs(TRIAL_SECONDS));
                });
                self.boot(place);
            }
            Step::Prove | Step::Undo => {
                systems.with(place, |system| system.set_trial(TrialState::Undone));
                self.restart(place).await;
            }
        }
    }
}
