//! The test that every seed runs: it founds a cluster, starts guests, changes the leader and checks that this disturbs
//! nothing, injects faults while users work, and finally checks that the cluster recovers and nothing was lost.

use std::time::Duration;

use pvc_coordinator::services::{Backups, ClusterInfo, Repositories, Storage};
use pvc_model::phase::{VmPhase, vm_phase};
use pvc_model::upgrade::UpgradeStep;
use pvc_model::vm::VmSpec;
use pvc_model::{Command, Name, World};
use pvc_proto::v1::backup_service_server::BackupService as _;
use pvc_proto::v1::cluster_service_server::ClusterService as _;
use pvc_proto::v1::repository_service_server::RepositoryService as _;
use pvc_proto::v1::storage_service_server::StorageService as _;
use raft_store::{Checkpoint, View};
use tokio::time::Instant;

use super::Cluster;
use super::checks::dead_host;
use super::checks::healed::ailments;
use super::checks::history::{self, End};
use super::checks::watching::Onlooker;
use super::chores;
use super::clients::{CallState, Clients};
use super::faults::Nemesis;
use super::operations::Request;
use super::services::as_admin;
use super::services::repository::create_request;
use super::workload::{self, VMS, any_size, name, spec, spec_in};
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::simulated::net::Place;
use crate::simulated::run::Outcome;
use crate::topology::Topology;

/// Time limit for the recovery after the last fault. It covers a migration's keepalive, its answer, the longest pause
/// between two starts, and a reserve.
const HEALS_WITHIN: Duration = Duration::from_secs(240);
/// An upgrade watches each node for this long, which is no part of that limit.
const UPGRADE_WATCH: Duration = Duration::from_secs(30);
/// Time limit for the election of a new leader if the other members are healthy.
const ELECTED_WITHIN: Duration = Duration::from_secs(6);
/// The cluster counts as idle if nothing was committed for this time. Some seeds wait longer than any of the leader's
/// timers.
const REST: Duration = Duration::from_millis(1500);
const LONG_REST: Duration = Duration::from_secs(7);

/// Runs the test for one seed.
pub async fn play(seed: u64, verbose: bool) -> Outcome {
    // So the default seeds complete every operation, whatever the dice say.
    if let Some(routes) = super::tour::TOURS.get(seed as usize) {
        return super::tour::tour(routes, seed, verbose).await;
    }
    let dice = Dice::new(seed, "script");
    // Minutes of virtual time cost as much as several storms.
    if dice.per_mille(50) {
        return super::partial_failures::partial_failure(seed, verbose).await;
    }
    if dice.per_mille(250) {
        return super::crossings::operations_meet(seed, verbose).await;
    }
    if dice.per_mille(120) {
        return super::rolling::hosts_take_turns(seed, verbose).await;
    }
    if dice.per_mille(200) {
        return super::tour::a_route_in_a_storm(seed, verbose).await;
    }
    let mut fixture = Fixture::set(&topology(&dice), seed, verbose).await;
    let guests = 1 + dice.roll(4) as usize;
    let world = fixture.cluster.world();
    fixture.start_guests_of(guests, |vm| any_size(&dice, spec_in(&dice, &world, vm))).await;
    let elections = [0, 0, 0, 1, 1, 2];
    for _ in 0..*dice.pick(&elections).unwrap_or(&1) {
        fixture.quiet_election(&dice).await;
    }
    let steps = 6 + dice.roll(14);
    fixture.storm(&dice, steps).await;
    fixture.end().await
}

fn topology(dice: &Dice) -> Topology {
    let coordinators = match dice.roll(20) {
        0 => 5,
        1 | 2 => 1,
        _ => 3,
    };
    let small = Checkpoint { entries: 20 + dice.roll(60), bytes: 1 << 20, keep: dice.roll(30) };
    Topology {
        coordinators,
        spares: 0,
        hypervisors: dice.roll(3) as u8,
        checkpoint: if dice.per_mille(600) { small } else { Checkpoint::default() },
        sync_max_ms: dice.roll(10),
        clock_skew_max_ms: if dice.per_mille(300) { 3_600_000 } else { 2_000 },
        bmcs: dice.per_mille(700),
        guards: dice.per_mille(300),
        boot_ids: true,
        full_storage: dice.per_mille(500),
        own_ceph: dice.per_mille(300),
        // Most storms end before the default has passed.
        fence_delay_seconds: dice.per_mille(700).then(|| 3 + dice.roll(3) as u32),
        patience: 1,
    }
}

/// A cluster with its users and its fault injector.
pub struct Fixture {
    pub cluster: Cluster,
    pub clients: Clients,
    pub nemesis: Nemesis,
    users_shut_hosts_down: bool,
}

impl Fixture {
    /// A story decides which hosts are down. A further one could cost the quorum that it counts on.
    pub async fn of_story(topology: &Topology, seed: u64, verbose: bool) -> Fixture {
        Fixture { users_shut_hosts_down: false, ..Fixture::set(topology, seed, verbose).await }
    }

    pub async fn set(topology: &Topology, seed: u64, verbose: bool) -> Fixture {
        let cluster = Cluster::found(topology, seed, verbose).await;
        let clients = Clients::new(&cluster.sim);
        let fixture = Fixture { clients, nemesis: Nemesis::of(seed), cluster, users_shut_hosts_down: true };
        fixture.onlook(false);
        tokio::spawn(chores::keep_uploading(fixture.cluster.sim.clone()));
        fixture
    }

    /// Starts a client that watches all changes. With `deaf`, it misses one of them on purpose.
    pub(crate) fn onlook(&self, deaf: bool) {
        let sim = &self.cluster.sim;
        let onlooker = Onlooker {
            net: sim.net.clone(),
            dice: Dice::new(sim.seed, "onlooker"),
            replicas: sim.replicas.clone(),
            coordinators: sim.coordinators.clone(),
            deaf,
        };
        tokio::spawn(onlooker.run());
    }

    pub fn violated(&self, rule: Invariant, detail: String) {
        self.cluster.sim.invariants.violated(rule, detail);
    }

    pub(crate) fn is_content(&self) -> bool {
        self.cluster.sim.invariants.is_content()
    }

    /// Defines and starts the first VMs, and waits until they run.
    pub async fn start_guests(&mut self, count: usize) {
        self.start_guests_of(count, spec).await;
    }

    pub async fn start_guests_of(&mut self, count: usize, spec: impl Fn(&Name) -> VmSpec) {
        for vm in VMS.iter().take(count).map(|vm| name(vm)) {
            for command in [
                Command::CreateVm { spec: spec(&vm), name: vm.clone() },
                Command::StartVm { name: vm, node: None },
            ] {
                let told = self.clients.ask(command.clone()).await;
                if !matches!(told, CallState::Done { .. }) {
                    self.violated(Invariant::Heals, format!("{command:?} is answered with {told:?}"));
                }
            }
        }
        let running = |fixture: &Fixture| {
            let world = fixture.cluster.world();
            VMS.iter().take(count).all(|vm| {
                world.vms.get(&name(vm)).is_some_and(|vm| vm_phase(&world, vm).0 == VmPhase::Running)
            })
        };
        self.wait_for(Duration::from_secs(20), "the first guests run", running).await;
    }

    pub(super) async fn wait_for(&mut self, within: Duration, what: &str, done: impl Fn(&Fixture) -> bool) {
        let until = Instant::now() + within;
        while !done(self) && self.is_content() {
            if Instant::now() >= until {
                return self.violated(Invariant::Heals, format!("not within {within:?}: {what}"));
            }
            self.cluster.pass(Duration::from_millis(100)).await;
        }
    }

    /// Changes the leader by a crash or a transfer while nothing else happens.
    pub async fn quiet_election(&mut self, dice: &Dice) {
        if self.cluster.sim.coordinators.len() < 3 {
            return;
        }
        self.wait_for(HEALS_WITHIN, "the cluster is calm", |fixture| ailments(&fixture.cluster).is_empty())
            .await;
        let Some((place, leader)) = self.cluster.leader() else { return };
        let (term, world) = (leader.leading(), leader.world());
        let guest_event_count = self.cluster.guest_event_count();
        let killed = dice.per_mille(600);
        self.cluster
            .sim
            .trace
            .say(format!("election: {place} {}", if killed { "dies" } else { "hands over" }));
        if killed {
            self.cluster.kill(place);
        } else {
            let others: Vec<_> = leader
                .store()
                .view()
                .members()
                .into_iter()
                .filter(|m| m.id != leader.store().options().me.id)
                .collect();
            let Some(to) = dice.pick(&others) else { return };
            drop(leader.store().transfer_leadership(to.id).await);
        }
        drop(leader);
        let elected = move |fixture: &Fixture| {
            fixture.cluster.leader().is_some_and(|(_, leader)| leader.leading() > term)
        };
        self.wait_for(ELECTED_WITHIN, "a new leader", elected).await;
        self.cluster.boot(place);
        self.cluster.pass(dice.millis(2000, 4500)).await;
        if self.cluster.guest_event_count() != guest_event_count {
            self.violated(Invariant::ElectionsAreQuiet, "a guest began or ended".to_owned());
        }
        let now = self.cluster.world();
        for (name, vm) in &world.vms {
            let same = now
                .vms
                .get(name)
                .is_some_and(|n| (n.intent, n.placement.clone()) == (vm.intent, vm.placement.clone()));
            if !same {
                self.violated(
                    Invariant::ElectionsAreQuiet,
                    format!("vm {name} was changed: {:?}", now.vms.get(name)),
                );
            }
        }
        for (name, node) in world.nodes.iter().filter(|(name, _)| **name != place.node()) {
            if now.nodes.get(name).is_none_or(|n| n.status.since != node.status.since) {
                self.violated(
                    Invariant::ElectionsAreQuiet,
                    format!("node {name} was given up: {:?}", now.nodes.get(name)),
                );
            }
        }
    }

    /// Lets users work while faults are injected.
    pub async fn storm(&mut self, dice: &Dice, steps: u64) {
        self.cluster.sim.trace.say(format!("a storm of {:?}", self.nemesis.kinds()));
        for _ in 0..steps {
            if dice.per_mille(500) && self.is_content() {
                self.nemesis.inject(&mut self.cluster).await;
            }
            self.work(dice, 1).await;
        }
    }

    /// Lets users work.
    pub async fn work(&mut self, dice: &Dice, steps: u64) {
        for _ in 0..steps {
            if !self.is_content() {
                return;
            }
            for _ in 0..dice.roll(3) {
                match workload::next(dice, &self.cluster.sim, &self.cluster.world(), self.clients.next()) {
                    Some(Request::ShutDownHost(_) | Request::Command(Command::ShutDownCluster { .. }))
                        if !self.users_shut_hosts_down => {}
                    Some(request) => self.send(request),
                    None => self.clients.read(),
                }
            }
            self.cluster.pass(dice.millis(50, 1000)).await;
        }
    }

    /// Sends a request without waiting for the answer.
    pub fn send(&mut self, request: Request) {
        let leader = self.cluster.leader().map_or(Place(1), |(place, _)| place);
        if !matches!(request, Request::Command(_)) {
            self.cluster.sim.trace.say(format!("{request:?}"));
        }
        match request {
            Request::Command(command) => self.clients.send(command),
            Request::Restore(request) => {
                self.clients.restore(leader, async |service| service.restore_backup(as_admin(request)).await);
            }
            Request::TestBackup(request) => {
                self.clients.restore(leader, async |service| service.test_backup(as_admin(request)).await);
            }
            Request::RestoreCluster(request) => {
                let restore =
                    async |service: Backups| service.restore_from_repository(as_admin(*request)).await;
                self.clients.restore(leader, restore);
            }
            Request::Upgrade(request) => {
                self.cluster.sim.systems.publish();
                let begin = async |shared| ClusterInfo::new(shared).upgrade_cluster(as_admin(request)).await;
                self.clients.call(leader, begin);
            }
            Request::AddRepository(name) => {
                let request = as_admin(create_request(name));
                self.clients
                    .call(leader, async |shared| Repositories(shared).create_repository(request).await);
            }
            Request::ReplaceOsd(request) => {
                self.clients
                    .call(leader, async |shared| Storage(shared).replace_osd(as_admin(request)).await);
            }
            Request::ShutDownHost(place) => self.nemesis.shut_down(&mut self.cluster, place),
        }
    }

    /// Removes all faults. Then the cluster must recover and become idle, and nothing may be missing.
    pub async fn end(mut self) -> Outcome {
        if self.is_content() {
            self.nemesis.heal(&mut self.cluster);
            self.heal().await;
        }
        if self.is_content() {
            self.verify().await;
        }
        let sim = &self.cluster.sim;
        let deeds = self.clients.deeds();
        Outcome {
            violations: sim.invariants.violations(),
            hash: sim.trace.hash(),
            events: sim.trace.events(),
            seconds: sim.begun.elapsed().as_secs(),
            acknowledged: deeds.iter().filter(|deed| matches!(deed.told, CallState::Done { .. })).count(),
            deeds: deeds.len(),
            succeeded: sim.ledger.succeeded(),
            tail: sim.trace.tail(),
        }
    }

    fn do_a_chore(&self, world: &World) {
        if let Some(chore) = chores::next(world).filter(|_| self.clients.waiting() == 0) {
            self.clients.send(chore);
        }
    }

    /// Waits until the cluster works without its dead host. An administrator opens the other nodes, and confirms that the
    /// host is off if it has no BMC.
    async fn outlive(&mut self, dead: Name) {
        let until = Instant::now() + HEALS_WITHIN;
        while self.is_content() {
            self.cluster.pass(Duration::from_millis(500)).await;
            let world = self.cluster.world();
            let mut ailments = dead_host::ailments(&self.cluster.sim, &world, &dead);
            // The world is empty while no coordinator runs.
            let node = world.nodes.get(&dead);
            if node.is_none_or(|node| node.is_reachable()) || self.cluster.leader().is_none() {
                ailments.push(format!("the death of {dead} is not noticed"));
            }
            if ailments.is_empty() {
                return;
            }
            if Instant::now() >= until {
                return ailments
                    .into_iter()
                    .for_each(|ailment| self.violated(Invariant::OutlivesAHost, ailment));
            }
            // A chore may be refused until the host is confirmed to be off.
            match node.and_then(|node| chores::without_host(&world, node)) {
                Some(help) if self.clients.waiting() == 0 => self.clients.send(help),
                _ => self.do_a_chore(&world),
            }
        }
    }

    /// Waits until everything is in the desired state and nothing was committed for a while.
    pub async fn heal(&mut self) {
        if let Some(dead) = self.cluster.dead_host() {
            self.outlive(dead.node()).await;
            self.cluster.repair_dead_host();
        }
        let mut until = Instant::now() + HEALS_WITHIN;
        let latest = until + UPGRADE_WATCH * self.cluster.places().len() as u32;
        let rest = if self.cluster.dice.per_mille(100) { LONG_REST } else { REST };
        let mut calm: Option<(Instant, View)> = None;
        while self.is_content() {
            let mut ailments = ailments(&self.cluster);
            if self.clients.waiting() > 0 {
                ailments.push("somebody still waits for an answer".to_owned());
            }
            self.do_a_chore(&self.cluster.world());
            let view = self.cluster.leader().map(|(_, leader)| leader.store().view());
            let same = |before: &View| view.as_ref().is_some_and(|view| view.revision == before.revision);
            match calm.take().filter(|(_, before)| ailments.is_empty() && same(before)) {
                Some((since, _)) if since.elapsed() >= rest => {
                    self.cluster.sim.ledger.check_all();
                    return self.cluster.sim.trace.say("all is well");
                }
                still => calm = still.or_else(|| Some((Instant::now(), view?))),
            }
            let world = self.cluster.world();
            let turn = world.open_upgrade().and_then(|upgrade| upgrade.current());
            if turn.is_some_and(|(_, turn)| turn.step == UpgradeStep::Settling) {
                until = latest.min(until + Duration::from_millis(250));
            }
            // In the slowest pool, the moves of a VM's four disks take almost all of the time.
            if Instant::now() + HEALS_WITHIN / 2 >= until {
                for pool in self.cluster.sim.pools() {
                    pool.faults(|faults| faults.copy = Duration::ZERO);
                }
            }
            if Instant::now() >= until {
                if ailments.is_empty() {
                    let detail = "something is committed again and again, though nobody asks for anything";
                    self.violated(Invariant::IdleIsQuiet, detail.to_owned());
                }
                return ailments.into_iter().for_each(|ailment| self.violated(Invariant::Heals, ailment));
            }
            self.cluster.pass(Duration::from_millis(250)).await;
        }
    }

    async fn verify(&mut self) {
        let told = self.clients.ask(Command::UpdateNode {
            name: Place(1).node(),
            schedulable: Some(false),
            on_return: None,
            isolation: None,
            on_shutdown: None,
            expected_revision: 0,
        });
        match told.await {
            CallState::Done { .. } => {}
            told => self.violated(Invariant::Heals, format!("a last command is answered with {told:?}")),
        }
        let Some((_, leader)) = self.cluster.leader() else { return };
        match leader.linearizable_world().await {
            Ok(world) => {
                let view = leader.store().view();
                let end = End { world: &world, view: &view };
                history::check(&self.clients.deeds(), &end, &self.cluster.sim.invariants);
            }
            Err(error) => self.violated(Invariant::Heals, format!("the last read fails: {error}")),
        }
    }
}
