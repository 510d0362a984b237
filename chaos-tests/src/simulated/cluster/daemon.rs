//! One run of `pvcd` on a host: the agent, and on a coordinator also the core with its store. It can be killed as by
//! `kill -9` combined with a power failure: data that was not synced to the disk is lost, and running requests never
//! get an answer. Guests are not affected.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pvc_coordinator::core::{Coordinator, CoordinatorOptions, Environment};
use pvc_coordinator::services::run_controllers;
use pvc_model::{Changes, Name, World};
use pvc_node::agent::heartbeat::{InTask, LoadSource};
use pvc_node::agent::incarnation::Incarnation;
use pvc_node::agent::lease::Lease;
use pvc_node::agent::{Agent, Deps, Settings};
use pvc_node::guard;
use pvc_node::leave::{self, Left};
use pvc_node::primary::{self, Keeper, Record, RoleRequest};
use pvc_node::storage::pools::PoolSet;
use raft_store::{Checkpoint, Engine, Member, MemberId, MemoryDisk, Options, Pause, Store, Timing};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::asking::Asking;
use super::context::SimContext;
use super::guard::SimGuard;
use super::link::SimLink;
use super::services::DaemonEnd;
use super::services::packages::SimPackages;
use crate::dice::Dice;
use crate::invariants::{Invariant, Invariants};
use crate::simulated::CLUSTER;
use crate::simulated::clock::Clock;
use crate::simulated::host_power::{FakeBmcNetwork, FakeProbe};
use crate::simulated::hypervisor::Watched;
use crate::simulated::leases::LeaseBook;
use crate::simulated::net::{Endpoint, Place};
use crate::simulated::transport::Wire;

/// Delay before opening a failed store again, like a supervisor's restart.
const OPEN_AGAIN: Duration = Duration::from_secs(2);

/// The parts of a host that exist without a running daemon.
#[derive(Clone)]
pub struct Host {
    pub place: Place,
    /// Its Raft member ID. `None` if it does not vote.
    pub member: Option<MemberId>,
    pub disk: MemoryDisk,
    pub checkpoint: Checkpoint,
    pub timing: Timing,
    /// Error of its wall clock in milliseconds. Clones share it.
    pub clock_skew: Arc<AtomicI64>,
    /// Number of starts of its daemon so far.
    pub boots: u64,
    /// Freezes its daemon, like SIGSTOP.
    pub pause: Pause,
    /// What is stored on its disk about the floating address.
    pub floating: Record,
    pub guard: SimGuard,
    pub has_boot_id: bool,
}

struct HostEnvironment {
    clock: Clock,
    dice: Dice,
    invariants: Invariants,
}

impl Environment for HostEnvironment {
    fn wall_now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    fn seed(&self) -> [u64; 2] {
        [self.dice.bits(), self.dice.bits()]
    }

    fn decided(&self, before: &World, after: &World, changes: &Changes) {
        self.invariants.check_decision(before, after, changes);
    }
}

/// What heartbeats report about the host besides its guests.
struct HostState(Core);

impl LoadSource for HostState {
    fn load(&self) -> (f64, u64) {
        (0.0, 0)
    }

    fn heard(&self) -> Vec<(Name, Duration)> {
        let core = self.0.lock();
        core.as_ref().map(|(_, core)| core.heartbeats().passing()).unwrap_or_default()
    }

    fn forget_quorum_outage(&self) {
        if let Some((_, core)) = &*self.0.lock() {
            core.heartbeats().forget_quorum_outage();
        }
    }
}

/// The parts that must be ended separately.
type Core = Arc<Mutex<Option<(Store, Coordinator)>>>;

pub struct Daemon {
    pub lease: LeaseBook,
    gone: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
    core: Core,
    /// Whether the daemon has ended by itself and waits for a restart.
    ended: Arc<AtomicBool>,
    /// Tells the guard's keeper to disarm the guard, and the keeper's task.
    guard_stop: watch::Sender<bool>,
    guard_keeper: JoinHandle<()>,
    /// What the daemon needs for a shutdown of its host.
    way: Arc<Mutex<Option<leave::Deps>>>,
}

impl Daemon {
    pub fn boot(sim: &SimContext, host: &mut Host) -> Daemon {
        host.boots += 1;
        sim.trace.say(format!("{} boots its daemon", host.place));
        let dice = Dice::new(sim.seed, &format!("daemon {} of {}", host.boots, host.place));
        let (guard_stop, guard_stopped) = watch::channel(false);
        let mut daemon = Daemon {
            lease: LeaseBook::default(),
            gone: CancellationToken::new(),
            tasks: Vec::new(),
            core: Core::default(),
            ended: Arc::default(),
            guard_stop,
            guard_keeper: tokio::spawn(std::future::ready(())),
            way: Arc::default(),
        };
        sim.leases.lock().insert(host.place, daemon.lease.clone());
        let (acting, keeper) = daemon.act(sim, host, dice.clone(), guard_stopped);
        let pause = host.pause.clone();
        daemon.guard_keeper = tokio::spawn(async move { pause.hold(keeper.run()).await });
        daemon.tasks = vec![tokio::spawn(acting)];
        if let Some(member) = host.member {
            let serving = daemon.serve(sim, host, member, dice);
            daemon.tasks.push(tokio::spawn(serving));
        }
        daemon
    }

    /// Creates the agent's part and the guard's keeper.
    fn act(
        &self,
        sim: &SimContext,
        host: &Host,
        dice: Dice,
        guard_stop: watch::Receiver<bool>,
    ) -> (impl Future<Output = ()> + use<>, guard::Keeper) {
        let place = host.place;
        let asking = Asking::new(sim.net.clone(), place, sim.coordinators.clone(), dice);
        sim.storage.release_all(place);
        let (boots, drawn) = (host.boots, AtomicU64::new(0));
        let (probed, network_health) = watch::channel(pvc_model::node::NetworkHealth::default());
        let mut settings = Settings::simulated(place.migration_address());
        if let Some(folder) = sim.services.host_folder(place) {
            settings.console_dir.clone_from(&folder);
            settings.seeds_dir = folder;
        }
        let deps = Deps {
            me: place.node(),
            link: Arc::new(SimLink {
                asking,
                here: place,
                lease: self.lease.clone(),
                pause: host.pause.clone(),
            }),
            hypervisor: Arc::new(Watched {
                inner: sim.guests.hypervisor(&place.node()),
                here: place,
                lease: self.lease.clone(),
                invariants: sim.invariants.clone(),
                pause: host.pause.clone(),
                guests: sim.guests.clone(),
                storage: sim.storage.clone(),
            }),
            pools: PoolSet::new(sim.storage.drivers(place), None),
            load: Arc::new(HostState(self.core.clone())),
            beat: Arc::new(InTask),
            lease: Lease::default(),
            incarnation: Incarnation::default(),
            settings: Settings {
                pool_directories: sim.storage.directories(),
                boot_id: if host.has_boot_id { sim.host_power.boot_id(place) } else { String::new() },
                ..settings
            },
            uploads: Arc::default(),
            network_health,
            addresses: sim.systems.start_daemon(place),
            request_id: Arc::new(move || {
                format!("{place}-{boots}-{}", drawn.fetch_add(1, Ordering::Relaxed))
            }),
        };
        let keeping = primary::Deps {
            me: place.node(),
            link: deps.link.clone(),
            lease: deps.lease.clone(),
            addresses: Arc::new(sim.segment.host(&place.node())),
            record: host.floating.clone(),
            networks: watch::channel(pvc_network::reconcile::Health::default()).1,
            outside: watch::channel(false).1,
            view: watch::channel(Arc::default()).1,
        };
        let (link, lease) = (deps.link.clone(), deps.lease.clone());
        let way = leave::Deps {
            me: place.node(),
            link: link.clone(),
            lease: lease.clone(),
            view: watch::channel(Arc::default()).1,
            within: leave::HOLD_UP,
        };
        let uploads = deps.uploads.clone();
        let (agent, view) = Agent::new(deps);
        sim.services.attach_daemon(DaemonEnd {
            place,
            uploads,
            view: view.clone(),
            gone: self.gone.clone(),
            pause: host.pause.clone(),
        });
        *self.way.lock() = Some(leave::Deps { view: view.clone(), ..way });
        let port = Arc::new(host.guard.clone());
        let guarding = guard::keeper::Deps { me: place.node(), link, lease, view: view.clone(), port };
        let guard_keeper = guard::Keeper::new(guarding, guard_stop);
        let probing = super::tunnel::probe(sim.net.clone(), place, view.clone(), probed);
        let (requests, request) = watch::channel(RoleRequest::default());
        let (keeper, _) = Keeper::new(primary::Deps { view, ..keeping }, request);
        let (invariants, ended, pause) = (sim.invariants.clone(), self.ended.clone(), host.pause.clone());
        let gone = self.gone.clone();
        let acting = async move {
            let _open = requests;
            let keeper = pause.hold(keeper.run());
            let mut keeping = JoinSet::new();
            // Its task is aborted only after this one. In between, it must not give a host without power the address.
            keeping.spawn(async move {
                tokio::select! {
                    biased;
                    () = gone.cancelled() => {}
                    _ = keeper => {}
                }
            });
            let _probing = AbortOnDropHandle::new(tokio::spawn(pause.hold(probing)));
            let error = pause.hold(agent.run()).await;
            invariants.violated(Invariant::NobodyGivesUp, format!("the agent of {place} gave up: {error}"));
            ended.store(true, Ordering::Relaxed);
        };
        (acting, guard_keeper)
    }

    /// Creates the coordinator's part.
    fn serve(
        &self,
        sim: &SimContext,
        host: &Host,
        member: MemberId,
        dice: Dice,
    ) -> impl Future<Output = ()> + use<> {
        let (sim, host) = (sim.clone(), host.clone());
        let (gone, core, ended) = (self.gone.clone(), self.core.clone(), self.ended.clone());
        async move {
            let place = host.place;
            let store = loop {
                match Store::open(options(&host, member, &sim, &dice), wire(&sim, member, place, &gone)).await
                {
                    Ok(store) => break store,
                    Err(error) => sim.trace.say(format!("{place} can't open its store: {error}")),
                }
                tokio::time::sleep(OPEN_AGAIN).await;
            };
            let clock = Clock::new(sim.begun, host.clock_skew.clone());
            let environment =
                HostEnvironment { clock: clock.clone(), dice, invariants: sim.invariants.clone() };
            let (net, host_power, pause) = (sim.net.clone(), sim.host_power.clone(), host.pause.clone());
            let bmc_network =
                FakeBmcNetwork { here: place, host_power: host_power.clone(), pause: pause.clone() };
            let look = FakeProbe { here: place, net, host_power };
            let options = CoordinatorOptions {
                lease: host.timing.election_max,
                power: Arc::new(bmc_network),
                probe: Arc::new(look),
                ceph: Arc::new(sim.osds.clone()),
                packages: Arc::new(SimPackages { sim: sim.clone(), here: place, gone: gone.clone() }),
                pause: Some(pause.clone()),
                ..CoordinatorOptions::default()
            };
            let coordinator = Coordinator::start(store.clone(), Arc::new(environment), options);
            let coordinator = coordinator.expect("there is one version only");
            *core.lock() = Some((store.clone(), coordinator.clone()));
            let endpoint = Endpoint {
                store: store.clone(),
                coordinator: coordinator.clone(),
                gone: gone.clone(),
                pause,
            };
            sim.net.attach(place, endpoint);
            tokio::spawn(
                gone.clone().run_until_cancelled_owned(keep_ledger(sim.clone(), coordinator.clone())),
            );
            if let Some(shared) =
                sim.services.attach_coordinator(&sim, place, coordinator.clone(), gone.clone())
            {
                tokio::spawn(run_controllers(shared));
            }
            let replicas = sim.replicas.clone();
            tokio::spawn(replicas.follow(place, store.clone(), coordinator, clock, gone));
            // A permanently failed store ends its process.
            let mut status = store.status();
            if status.wait_for(raft_store::Status::is_fatal).await.is_ok() {
                sim.trace.say(format!("the store of {place} has failed"));
                ended.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Starts the daemon's work for a shutdown of its host. `None` if it was already started.
    pub fn leave(&self) -> Option<JoinHandle<Left>> {
        self.way.lock().take().map(|deps| tokio::spawn(leave::leave(deps)))
    }

    /// Whether a cluster shutdown has requested the power-off of its host.
    pub fn is_ordered_off(&self) -> bool {
        self.way.lock().as_ref().is_some_and(|way| leave::order_to_power_off(&way.view.borrow()).is_some())
    }

    /// Whether the daemon has ended by itself.
    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    pub fn core(&self) -> Option<(Store, Coordinator)> {
        self.core.lock().clone()
    }

    /// Kills the daemon immediately. All running work is lost.
    pub fn kill(self, sim: &SimContext, host: &Host) {
        sim.trace.say(format!("the daemon of {} is killed", host.place));
        self.vanish(sim, host);
        host.disk.crash();
        if let Some((store, coordinator)) = self.core.lock().take() {
            // The remaining tasks can no longer reach the network or the disk.
            tokio::spawn(async move { tokio::join!(coordinator.stop(), store.kill()) });
        }
    }

    /// Stops the daemon properly, like an upgrade does.
    pub async fn stop(mut self, sim: &SimContext, host: &Host) {
        sim.trace.say(format!("the daemon of {} stops", host.place));
        let keeper = std::mem::replace(&mut self.guard_keeper, tokio::spawn(std::future::ready(())));
        guard::keeper::stop(&self.guard_stop, keeper).await;
        self.vanish(sim, host);
        let core = self.core.lock().take();
        if let Some((store, coordinator)) = core {
            coordinator.stop().await;
            store.shutdown().await;
        }
    }

    fn vanish(&self, sim: &SimContext, host: &Host) {
        self.gone.cancel();
        self.guard_keeper.abort();
        self.tasks.iter().for_each(JoinHandle::abort);
        sim.net.detach(host.place);
        sim.services.detach(host.place);
        sim.leases.lock().remove(&host.place);
    }
}

async fn keep_ledger(sim: SimContext, coordinator: Coordinator) {
    let mut worlds = coordinator.worlds();
    worlds.mark_changed();
    while worlds.changed().await.is_ok() {
        let world = worlds.borrow_and_update();
        sim.change_log.follow(&sim.trace, &world);
        sim.ledger.follow(&world);
        sim.host_tasks.follow(&sim, &world);
        sim.circumstances.follow(&world);
        sim.copies.follow(&sim, &world);
        sim.results.follow(&sim, &world);
    }
}

fn options(host: &Host, member: MemberId, sim: &SimContext, dice: &Dice) -> Options {
    let me = Member::new(member, host.place.address());
    let mut options = Options::new(Engine::Memory(host.disk.clone()), me, CLUSTER);
    options.seed = Some(dice.bits());
    options.checkpoint = host.checkpoint.clone();
    options.timing = host.timing.clone();
    options.peers = sim.directory.members();
    options.pause = Some(host.pause.clone());
    options
}

fn wire(sim: &SimContext, me: MemberId, here: Place, gone: &CancellationToken) -> Arc<Wire> {
    let (net, directory) = (sim.net.clone(), sim.directory.clone());
    Arc::new(Wire { net, directory, me, here, gone: gone.clone() })
}
