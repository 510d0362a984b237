//! Founds a simulated cluster: first a single coordinator, then the other hosts join one by one, as in reality.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use pvc_coordinator::core::Coordinator;
use pvc_coordinator::core::ceph::{CephKeys, KEYS_OWNER};
use pvc_coordinator::services::Repositories;
use pvc_model::bmc::Sealed;
use pvc_model::ceph::Ceph;
use pvc_model::command::{BackupCommand, ClusterPatch, FloatingPatch};
use pvc_model::guard::Isolation;
use pvc_model::node::{NodeRole, Reachability};
use pvc_model::pool::{PoolKind, PoolSpec};
use pvc_model::{Command, Name, Uid, World};
use pvc_node::primary::Record;
use pvc_proto::convert::{FieldPath, plan_spec};
use pvc_proto::v1;
use pvc_proto::v1::repository_service_server::RepositoryService as _;
use raft_store::{Member, MemberId, MemoryDisk, Pause};

use super::checks::ledger::keep_writing;
use super::checks::roles::RoleWatch;
use super::context::{FLOATING, SimContext};
use super::daemon::Host;
use super::guard::SimGuard;
use super::services::repository::{PLAN, REPOSITORY, create_request};
use super::services::{self, as_admin};
use super::workload::{DISK_BYTES, name};
use super::{Cluster, Machine, scripts};
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::simulated::guests::GuestWatch;
use crate::simulated::host_power::enrol_bmc;
use crate::simulated::net::Place;
use crate::simulated::storage::{FSID, MONITOR};
use crate::simulated::{CEPH_POOL, LOCAL_POOL};
use crate::topology::Topology;

const FOUNDED_WITHIN: Duration = Duration::from_secs(120);
/// How many images another cluster has left in Ceph.
const IMAGES: usize = 8;

impl Cluster {
    /// Founds a cluster, and returns when all of its nodes are reachable.
    pub async fn found(topology: &Topology, seed: u64, verbose: bool) -> Cluster {
        let sim = SimContext::new(seed, topology.coordinators + topology.spares, verbose);
        sim.trace.say(format!("{topology:?}"));
        let dice = Dice::new(seed, "cluster");
        let mut machines = Vec::new();
        for number in 1..=topology.coordinators + topology.spares + topology.hypervisors {
            let place = Place(number);
            sim.guests.add_host(&place.node(), &place.migration_address());
            sim.host_power.add(place);
            let disk = MemoryDisk::new();
            disk.set_sync_delay(dice.millis(0, topology.sync_max_ms));
            let skew =
                dice.roll(2 * topology.clock_skew_max_ms + 1) as i64 - topology.clock_skew_max_ms as i64;
            let (checkpoint, member) = (topology.checkpoint.clone(), None);
            let floating = Record::default();
            let clock_skew = Arc::new(AtomicI64::new(skew));
            let pause = Pause::new();
            let guard = SimGuard::new();
            tokio::spawn(guard.clone().run(place, sim.clone()));
            let timing = topology.timing();
            let host = Host {
                place,
                member,
                disk,
                checkpoint,
                timing,
                clock_skew,
                boots: 0,
                pause,
                floating,
                guard,
                has_boot_id: topology.boot_ids,
            };
            let spare = topology.coordinators < number && number <= topology.coordinators + topology.spares;
            machines.push(Machine {
                host,
                daemon: None,
                enrolled: !spare,
                powered: true,
                broken: false,
                held: false,
                restart_at: None,
                leaving: None,
                ordered_off: None,
                switched_off: None,
            });
        }
        let folder = topology.full_storage.then(|| {
            sim.storage.add_other_kinds(machines.iter().map(|machine| machine.host.place));
            sim.services.enable()
        });
        tokio::spawn(keep_writing(sim.clone()));
        tokio::spawn(scripts::keep_running(sim.clone()));
        let watch = GuestWatch::new(sim.guests.clone(), sim.pools(), sim.invariants.clone());
        let mut cluster = Cluster {
            outages: Default::default(),
            sim,
            dice,
            machines,
            watch,
            roles: RoleWatch::default(),
            dead: None,
            _folder: folder,
        };
        let founding = cluster.enrol_all(topology);
        if tokio::time::timeout(FOUNDED_WITHIN, founding).await.is_err() {
            cluster.sim.invariants.violated(Invariant::Heals, "the cluster could not be founded");
        }
        cluster
    }

    async fn enrol_all(&mut self, topology: &Topology) {
        let first = Place(1);
        self.vote(first, 1);
        self.boot(first);
        let (store, core) = self.wait_for_core(first).await;
        store.found().await.expect("an empty store can be founded");
        core.leadership().wait_for(Option::is_some).await.expect("it leads");
        let found = Command::FoundNode { name: first.node(), address: first.address(), member_id: 1 };
        core.submit(found, "pvc", None).await.expect("the first node enrols itself");
        for place in self.places().into_iter().skip(1) {
            let votes = place.0 <= topology.coordinators;
            let member = self.enrol(&core, place, votes).await;
            if votes {
                self.vote(place, member);
            }
            self.boot(place);
            if votes {
                self.wait_for_core(place).await;
                store.add_learner(Member::new(member, place.address())).await.expect("a learner");
                store.promote(member).await.expect("a voter");
            }
        }
        let reachable = |world: &World| {
            world
                .nodes
                .values()
                .all(|n| n.status.reachability == Reachability::Reachable && n.status.session > 0)
        };
        core.worlds().wait_for(reachable).await.expect("the core runs");
        let floating = FloatingPatch {
            address: Some(Some(FLOATING.parse().expect("an address"))),
            device: Some("br0".parse().expect("a device")),
        };
        core.submit(Command::RaiseLevel { leader: pvc_model::feature::OURS }, "pvc", None)
            .await
            .expect("all are new");
        let patch = ClusterPatch {
            floating,
            fence_delay_seconds: topology.fence_delay_seconds,
            ..ClusterPatch::default()
        };
        let set = Command::UpdateCluster { patch, expected_revision: 0 };
        core.submit(set, "admin/founder", None).await.expect("a setting");
        for place in self.places().into_iter().filter(|_| topology.bmcs) {
            core.submit(enrol_bmc(place), "admin/founder", None).await.expect("a BMC is enrolled");
        }
        if topology.guards {
            for place in self.places() {
                core.submit(isolate(place), "admin/founder", None).await.expect("a setting");
            }
            let armed = |world: &World| world.nodes.values().all(|node| node.relied_guard().is_some());
            core.worlds().wait_for(armed).await.expect("the core runs");
        }
        if topology.full_storage {
            self.add_pools(&core, topology.own_ceph).await;
            self.add_repository(&core).await;
        }
    }

    async fn add_pools(&self, core: &Coordinator, own_ceph: bool) {
        if own_ceph {
            self.places().into_iter().for_each(|place| self.sim.osds.found(place));
        }
        let keys = CephKeys::generate(0, Default::default);
        let ceph = Ceph {
            fsid: Uid::from_random(FSID),
            monitors: Vec::from_iter((!own_ceph).then(|| MONITOR.to_owned())),
            user: "pvc".to_owned(),
            keys: Sealed(self.sim.services.vault().seal(KEYS_OWNER, &keys.text()).expect("the CA is there")),
            founder: None,
            pools: Default::default(),
            hosts: Default::default(),
            moving: Default::default(),
            restart: None,
        };
        let local =
            PoolSpec { kind: PoolKind::LocalDirectory, path: "/srv/local".to_owned(), nodes: [].into() };
        for command in [
            Command::SetCeph(Box::new(ceph)),
            Command::AddCephPool { name: name(CEPH_POOL) },
            Command::CreatePool { name: name(LOCAL_POOL), spec: local },
        ] {
            core.submit(command, "admin/founder", None).await.expect("a pool is added");
        }
        for number in 0..IMAGES {
            self.sim.ledger.add_image(&format!("old-{number}"), DISK_BYTES);
        }
    }

    async fn add_repository(&self, core: &Coordinator) {
        let request = create_request(REPOSITORY);
        let add = async |shared| Repositories(shared).create_repository(as_admin(request)).await;
        services::call(&self.sim, Place(1), add).await.expect("a repository is added");
        let is_open = |world: &World| world.repositories.values().any(|repository| repository.is_open());
        core.worlds().wait_for(is_open).await.expect("the core runs");
        let spec = v1::BackupPlanSpec {
            repository: REPOSITORY.to_owned(),
            every_seconds: if self.dice.per_mille(300) { 60 } else { 0 },
            volumes: self.dice.per_mille(500),
            ..Default::default()
        };
        let spec = plan_spec(&FieldPath::new(PLAN), &spec).expect("a plan");
        let create = BackupCommand::CreatePlan { name: name(PLAN), spec };
        core.submit(create.into(), "admin/founder", None).await.expect("a plan is added");
    }

    async fn enrol(&self, core: &Coordinator, place: Place, votes: bool) -> MemberId {
        let [make, spend] = joining(place, votes);
        core.submit(make, "admin/founder", None).await.expect("a token");
        let joined = core.submit(spend, "anonymous", None).await.expect("it joins");
        joined.world.nodes[&place.node()].status.member_id
    }
}

/// Configures a host to stop its guests when it is cut off.
fn isolate(place: Place) -> Command {
    Command::UpdateNode {
        name: place.node(),
        schedulable: None,
        on_return: None,
        on_shutdown: None,
        isolation: Some(Isolation::Stop),
        expected_revision: 0,
    }
}

/// The commands with which a node joins: a token is created and then used.
pub(crate) fn joining(place: Place, votes: bool) -> [Command; 2] {
    let token: Name = format!("join-{place}").parse().expect("a name");
    let secret_hash = "00".repeat(32);
    let make = Command::CreateJoinToken {
        name: token.clone(),
        lifetime_seconds: 0,
        node: None,
        secret_hash: secret_hash.clone(),
    };
    let spend = Command::RedeemJoinToken {
        token,
        secret_hash,
        node: place.node(),
        role: Some(if votes { NodeRole::Coordinator } else { NodeRole::Hypervisor }),
        address: place.address(),
        key_hash: "11".repeat(32),
        standby: false,
    };
    [make, spend]
}
