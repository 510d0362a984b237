//! Tests that each check detects a violation of its rule. A check that cannot fail proves nothing.

use std::time::Duration;

use pvc_chaos_tests::invariants::{Invariant, Invariants};
use pvc_chaos_tests::simulated::cluster::checks::history::{End, check};
use pvc_chaos_tests::simulated::cluster::clients::{CallState, Deed, actor, mark};
use pvc_chaos_tests::simulated::cluster::context::SimContext;
use pvc_chaos_tests::simulated::cluster::sabotage::{Sabotage, sabotaged};
use pvc_chaos_tests::simulated::cluster::workload::{name, spec};
use pvc_chaos_tests::simulated::guests::GuestWatch;
use pvc_chaos_tests::simulated::hypervisor::Watched;
use pvc_chaos_tests::simulated::leases::LeaseBook;
use pvc_chaos_tests::simulated::leases::Leases;
use pvc_chaos_tests::simulated::net::Place;
use pvc_chaos_tests::simulated::replicas::Replicas;
use pvc_chaos_tests::simulated::run::{count_panics, run};
use pvc_coordinator::core::ceph::{CephControl as _, CephLogin};
use pvc_model::task::{Subject, Task, TaskKind, TaskState};
use pvc_model::vm::DiskBus;
use pvc_model::{Changes, Command, Meta, Object, Rejection, Timestamp, Uid, Vm, World};
use pvc_node::hypervisor::{GuestSpec, Hypervisor, ResolvedDisk, Stamp, VirtType};
use pvc_node::storage::StorageDriver;
use raft_store::{Engine, Member, MemoryDisk, Options, Pause, Store, Transport};

fn rules(invariants: &Invariants) -> Vec<Invariant> {
    invariants.violations().iter().map(|violation| violation.invariant).collect()
}

/// Breaks each rule on purpose in a running cluster. The violation must be detected, and no others may be reported.
#[test]
fn a_saboteur_is_noticed() {
    count_panics();
    assert_eq!(run(sabotaged(1, None)).violations, []);
    for how in Sabotage::ALL {
        let outcome = run(sabotaged(1, Some(how)));
        let found: Vec<Invariant> = outcome.violations.iter().map(|violation| violation.invariant).collect();
        assert!(found.contains(&how.breaks()), "{how:?}: {:?}", outcome.violations);
    }
}

async fn guest(sim: &SimContext, uid: u128, volume: u128) -> GuestSpec {
    sim.pools()[0].create(Uid::from_random(volume), 1 << 20).await.expect("made");
    let source = sim.pools()[0].attach(Uid::from_random(volume)).await.expect("there");
    let disk = ResolvedDisk {
        volume: name("a-disk"),
        source,
        bus: DiskBus::Virtio,
        read_only: false,
        cdrom: false,
        limits: Default::default(),
        cache: Default::default(),
        serial: Default::default(),
        backing: None,
        pci_address: None,
        drive_address: None,
    };
    GuestSpec {
        uid: Uid::from_random(uid),
        name: name("a"),
        stamp: Stamp::default(),
        spec: spec(&name("a")),
        disks: vec![disk],
        nics: vec![],
        seed: None,
        console_log: "/console/a.log".into(),
        virt_type: VirtType::Qemu,
        machine_type: String::new(),
        cpu_flags: Vec::new(),
    }
}

fn sim() -> (SimContext, GuestWatch) {
    let sim = SimContext::new(0, 1, false);
    for place in [Place(1), Place(2)] {
        sim.guests.add_host(&place.node(), &place.to_string());
    }
    let watch = GuestWatch::new(sim.guests.clone(), sim.pools(), sim.invariants.clone());
    (sim, watch)
}

#[tokio::test(start_paused = true)]
async fn two_guests_on_one_disk_are_noticed() {
    let (sim, mut watch) = sim();
    let [one, other] = [guest(&sim, 1, 7).await, guest(&sim, 2, 7).await];
    sim.guests.hypervisor(&Place(1).node()).start(&one).await.expect("started");
    watch.look();
    assert_eq!(rules(&sim.invariants), []);
    sim.guests.hypervisor(&Place(2).node()).start(&other).await.expect("started");
    // A short overlap must be detected, too.
    sim.guests.hypervisor(&Place(2).node()).power_off(other.uid).await.expect("ended");
    watch.look();
    assert_eq!(rules(&sim.invariants), [Invariant::OneWriter]);
}

#[tokio::test(start_paused = true)]
async fn a_guest_on_a_deleted_disk_is_noticed() {
    let (sim, mut watch) = sim();
    let guest = guest(&sim, 1, 7).await;
    sim.guests.hypervisor(&Place(1).node()).start(&guest).await.expect("started");
    sim.pools()[0].delete(Uid::from_random(7)).await.expect("deleted");
    watch.look();
    assert_eq!(rules(&sim.invariants), [Invariant::OneWriter]);
}

#[tokio::test(start_paused = true)]
async fn a_start_without_a_lease_is_noticed() {
    let (sim, _) = sim();
    let (inner, here) = (sim.guests.hypervisor(&Place(1).node()), Place(1));
    let (lease, invariants) = (LeaseBook::default(), sim.invariants.clone());
    let watched = Watched {
        inner,
        here,
        lease,
        invariants,
        pause: Pause::new(),
        guests: sim.guests.clone(),
        storage: sim.storage.clone(),
    };
    watched.start(&guest(&sim, 1, 7).await).await.expect("started");
    assert_eq!(rules(&sim.invariants), [Invariant::LeaseToStart]);
}

#[tokio::test(start_paused = true)]
async fn two_leaders_and_two_histories_are_noticed() {
    let (sim, _) = sim();
    let replicas = Replicas::new(sim.invariants.clone(), Leases::default());
    replicas.leads(Place(1), 4);
    replicas.leads(Place(1), 4);
    replicas.leads(Place(2), 5);
    replicas.shows(Place(1), 9, 77);
    replicas.shows(Place(2), 9, 77);
    assert_eq!(rules(&sim.invariants), []);
    replicas.leads(Place(2), 4);
    replicas.shows(Place(2), 9, 78);
    assert_eq!(rules(&sim.invariants), [Invariant::OneLeader, Invariant::SameHistory]);
}

struct Nobody;

#[async_trait::async_trait]
impl Transport for Nobody {
    async fn call(
        &self,
        _: &Member,
        _: raft_store::RpcKind,
        _: bytes::Bytes,
        _: Duration,
    ) -> Result<bytes::Bytes, raft_store::TransportError> {
        Err(raft_store::TransportError::Timeout)
    }

    async fn send_snapshot(
        &self,
        _: &Member,
        _: bytes::Bytes,
        _: std::pin::Pin<Box<dyn tokio::io::AsyncRead + Send>>,
        _: Duration,
    ) -> Result<bytes::Bytes, raft_store::TransportError> {
        Err(raft_store::TransportError::Timeout)
    }
}

fn deed(number: usize, told: CallState) -> Deed {
    let command = Command::StartVm { name: name("a"), node: None };
    Deed { command, actor: actor(number), request_id: format!("request-{number}"), told }
}

fn task(name_: &str, actor: String) -> Object {
    let meta = Meta {
        name: name(name_),
        uid: Uid::from_random(1),
        revision: 1,
        created: Timestamp(1),
        updated: Timestamp(1),
    };
    Object::Task(Task {
        meta,
        kind: TaskKind::VmStart,
        subject: Subject::Vm { uid: Uid::from_random(2), name: name("a") },
        actor,
        below_admin: false,
        state: TaskState::Succeeded,
        stage: 0,
        stage_since: Timestamp(1),
        message: String::new(),
        started: Timestamp(1),
        ended: None,
        cancel_requested: false,
    })
}

#[tokio::test(start_paused = true)]
async fn a_decision_that_takes_a_disk_from_a_vm_is_noticed() {
    let (sim, _) = sim();
    let before = World::default();
    let meta = task("a", actor(0)).meta().clone();
    let mut changes = Changes::new("create vm a without its volume");
    changes.put(Object::Vm(Vm::new(meta, spec(&name("a")), 0)));
    let mut after = before.clone();
    after.apply(&changes, 1);
    sim.invariants.check_decision(&after, &after, &changes);
    assert_eq!(rules(&sim.invariants), []);
    sim.invariants.check_decision(&before, &after, &changes);
    assert_eq!(rules(&sim.invariants), [Invariant::WorldIsConsistent]);
}

#[tokio::test(start_paused = true)]
async fn what_was_lost_done_twice_or_done_though_refused_is_noticed() {
    let options = Options::new(Engine::Memory(MemoryDisk::new()), Member::new(1, "nowhere"), "empty");
    let store = Store::open(options, std::sync::Arc::new(Nobody)).await.expect("opened");
    let view = store.view();
    let judge = |deeds: &[Deed], world: &World| {
        let (sim, _) = sim();
        check(deeds, &End { world, view: &view }, &sim.invariants);
        rules(&sim.invariants)
    };
    let mut world = World::default();
    let done = CallState::Done { revision: 5, reply: None, vm: None };
    assert_eq!(judge(&[deed(0, done)], &world), [Invariant::NothingLost]);
    let refused = || CallState::Rejected { rejection: Rejection::invalid("rule", "vm/a", "no"), sure: true };
    let undone = || CallState::NotDone("nobody leads".to_owned());
    assert_eq!(judge(&[deed(0, refused()), deed(1, undone())], &world), []);
    world.put(task("t1", actor(0)));
    world.put(task("t2", actor(1)));
    let both = [Invariant::RefusedIsUndone, Invariant::RefusedIsUndone];
    assert_eq!(judge(&[deed(0, refused()), deed(1, undone())], &world), both);
    // One of several calls may have arrived late, after the answer to another one. So this proves nothing.
    let late = CallState::Rejected { rejection: Rejection::invalid("rule", "vm/a", "no"), sure: false };
    assert_eq!(judge(&[deed(0, late)], &world), []);
    world.put(task("t3", actor(0)));
    assert_eq!(judge(&[deed(0, CallState::Unknown("lost".to_owned()))], &world), [Invariant::NothingTwice]);
    assert_eq!(mark(3), "deed-3");
}

#[tokio::test(start_paused = true)]
async fn a_success_without_its_result_is_noticed() {
    let build = TaskKind::ImageBuild { image: name("base"), keep: false, output: String::new() };
    let device = "/dev/sdb".to_owned();
    let replacement = TaskKind::OsdReplace { id: 0, device, overwrite: false, boot_id: String::new() };
    for kind in [build, replacement] {
        for (state, broken) in
            [(TaskState::Failed, None), (TaskState::Succeeded, Some(Invariant::SuccessIsTrue))]
        {
            let (sim, _) = sim();
            sim.osds.found(Place(1));
            let Object::Task(other) = task("t1", actor(0)) else { panic!("it is a task") };
            let mut world = World::default();
            world.put(Object::Task(Task { kind: kind.clone(), state, ..other }));
            world.revision = 1;
            sim.results.follow(&sim, &world);
            assert_eq!(rules(&sim.invariants), broken.as_slice(), "{kind:?}, {state:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_osd_that_is_destroyed_with_its_data_is_noticed() {
    let (sim, _) = sim();
    for place in [Place(1), Place(2), Place(3)] {
        sim.host_power.add(place);
        sim.osds.found(place);
    }
    let login =
        CephLogin { fsid: Uid::from_random(1), monitors: Vec::new(), user: None, keys: Default::default() };
    let order = async |prefix: &str, id: u32| {
        let command = serde_json::json!({"prefix": prefix, "id": id}).to_string();
        sim.osds.command(&login, &command, &[]).await.expect("it is answered");
    };
    order("osd out", 0).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    order("osd purge-actual", 0).await;
    assert_eq!(rules(&sim.invariants), []);
    order("osd out", 1).await;
    order("osd purge-actual", 1).await;
    sim.osds.clear(Place(3), 2);
    assert_eq!(rules(&sim.invariants), [Invariant::WritesSurvive, Invariant::WritesSurvive]);
}
