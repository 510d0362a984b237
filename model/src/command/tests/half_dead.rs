//! Hosts that answer, but refuse starts or have blocked VMs.

use crate::bmc::Bmc;
use crate::ceph::OsdHosts;
use crate::change::Object;
use crate::command::Command::*;
use crate::command::{ClusterPatch, MigrationEvent, VmReport};
use crate::fence::{Blocker, ProofKind, is_forced, proving_guard};
use crate::guard::Isolation;
use crate::hang::{self, Hang, NoRemedy, Remedy};
use crate::node::{Node, NodeRole};
use crate::phase::{VmPhase, vm_phase};
use crate::storage::PoolState;
use crate::task::TaskState;
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Disk, MigrationMethod, Observed, ObservedPhase, Power, VmSpec};

const NODES: [&str; 4] = ["hv1", "hv2", "hv3", "hv4"];

/// "a" runs on hv2 with a disk in this pool, of which "vms" is in Ceph. hv2 has a BMC.
fn cluster(pool: &str) -> Cluster {
    let mut cluster = Cluster::newest(&NODES);
    if pool == "vms" {
        let ceph = super::ceph::own("hv1");
        cluster.ok(SetCeph(Box::new(ceph.clone())));
        cluster.ok(CephBegun { fsid: ceph.fsid });
        cluster.ok(AddCephPool { name: name(pool) });
    }
    for node in NODES {
        report_pool(&mut cluster, node, pool, "");
    }
    let disks = vec![Disk { pool: Some(name(pool)), ..disk("root", 1 << 20) }];
    cluster.ok(CreateVm { name: name("a"), spec: VmSpec { disks, ..spec() } });
    cluster.work_volumes();
    cluster.running_as_made("a", "hv2");
    let bmc = Box::new(Bmc { trusted: true, ..super::bmc::bmc("192.0.2.102:623", "") });
    cluster.ok(SetNodeBmc { name: name("hv2"), bmc, expected_revision: 0 });
    cluster
}

fn hv2(cluster: &Cluster) -> &Node {
    &cluster.world.nodes[&name("hv2")]
}

fn report_pool(cluster: &mut Cluster, node: &str, pool: &str, problem: &str) {
    let mut facts = cluster.world.nodes[&name(node)].status.facts.clone();
    facts.storage.pools.insert(name(pool), PoolState { identity: String::new(), problem: problem.into() });
    cluster.tells_facts(node, facts);
}

fn report_hang(cluster: &mut Cluster, hang: Option<Hang>) {
    let mut facts = hv2(cluster).status.facts.clone();
    facts.storage.blocked = hang.map(|hang| (cluster.vm("a").uid(), hang)).into_iter().collect();
    cluster.tells_facts("hv2", facts);
}

fn hung(pool: &str) -> Cluster {
    let mut cluster = cluster(pool);
    report_pool(&mut cluster, "hv2", pool, "no answer");
    report_hang(&mut cluster, Some(Hang::Pool(name(pool))));
    cluster
}

fn remedy(cluster: &Cluster) -> Result<Remedy, NoRemedy> {
    hang::remedies(&cluster.world, hv2(cluster)).remove(0).1
}

fn recover(cluster: &mut Cluster, remedy: Remedy) -> usize {
    cluster.ok(RecoverBlocked { node: name("hv2"), remedy, vms: [cluster.vm("a").uid()].into() })
}

#[test]
fn a_vm_that_is_blocked_in_ceph_restarts_elsewhere_once_it_has_ended() {
    let mut cluster = hung("vms");
    cluster.running("b", "hv2");
    assert_eq!(vm_phase(&cluster.world, &cluster.vm("a")).0, VmPhase::Blocked);
    assert_eq!(cluster.rule(MigrateVm { name: name("a"), node: None, method: None }), "vm-not-blocked");
    assert_eq!(recover(&mut cluster, Remedy::Fence), 0);
    recover(&mut cluster, Remedy::Restart);
    assert_eq!(cluster.ok(Recover), 0, "its guest may still write");
    assert_eq!(remedy(&cluster), Ok(Remedy::Fence), "in case it does not end");
    cluster.sees("a", ObservedPhase::Stopped);
    cluster.ok(Recover);
    assert!(cluster.vm("a").should_run() && !cluster.vm("a").placed_on(&name("hv2")));
    assert_eq!(cluster.vm("a").restart_count(), 1);
    assert!(hv2(&cluster).status.fence.is_none() && cluster.vm("b").task.is_none());
}

#[test]
fn no_fence_for_a_blocked_vm_takes_the_quorum_from_cephs_monitors() {
    let mut cluster = hung("vms");
    cluster.ok(NoteOsdHosts(OsdHosts { all: NODES.map(name).into(), needed: [].into() }));
    recover(&mut cluster, Remedy::Restart);
    assert_eq!(remedy(&cluster), Ok(Remedy::Fence));
    let mut standby = hv2(&cluster).clone();
    standby.spec.role = NodeRole::Coordinator;
    standby.spec.standby = true;
    standby.status.member_id = 77;
    cluster.put(Object::Node(standby));
    assert_eq!(remedy(&cluster), Err(NoRemedy::NeededByCeph));
    super::incidents::raise(&mut cluster, "ceph.unreachable", "storage/ceph");
    assert_eq!(remedy(&cluster), Ok(Remedy::Fence), "the leader may be the one that has lost Ceph");
}

#[test]
fn a_host_with_a_hung_mount_is_fenced_after_its_healthy_vms_have_left() {
    let mut cluster = hung("shared");
    cluster.running("b", "hv2");
    assert_eq!(recover(&mut cluster, Remedy::Restart), 0, "its kernel still has writes");
    recover(&mut cluster, Remedy::Fence);
    assert_eq!(recover(&mut cluster, Remedy::Fence), 0);
    assert!(hv2(&cluster).status.fence.is_none());
    let target = cluster.vm("b").migration.expect("it migrates").to;
    cluster.tells(target.as_str(), "b", MigrationEvent::Ready);
    cluster.tells("hv2", "b", MigrationEvent::Arrived);
    recover(&mut cluster, Remedy::Fence);
    assert_eq!(cluster.ok(CallOffFence { node: name("hv2") }), 0);
    assert!(cluster.vm("a").placed_on(&name("hv2")));
    cluster.ok(AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
    assert!(!cluster.vm("a").placed_on(&name("hv2")));
}

#[test]
fn no_fence_for_a_blocked_vm_ends_a_guest_that_the_cluster_does_not_know() {
    let mut cluster = hung("shared");
    assert_eq!(remedy(&cluster), Ok(Remedy::Fence));
    let mut node = hv2(&cluster).clone();
    node.status.facts.unknown_guests = [name("newer")].into();
    cluster.put(Object::Node(node));
    assert_eq!(remedy(&cluster), Err(NoRemedy::UnknownGuest(name("newer"))));
    assert_eq!(recover(&mut cluster, Remedy::Fence), 0);
}

#[test]
fn only_nodes_that_can_write_a_pool_get_its_vms_and_its_work() {
    let mut cluster = cluster("shared");
    let report = |cluster: &mut Cluster, node: &str, pools: &[&str]| {
        let mut facts = cluster.world.nodes[&name(node)].status.facts.clone();
        facts.storage.read_only = pools.iter().copied().map(name).collect();
        cluster.tells_facts(node, facts);
    };
    report_hang(&mut cluster, Some(Hang::WriteErrors));
    for node in NODES {
        report(&mut cluster, node, &["shared"]);
    }
    assert_eq!(remedy(&cluster), Err(NoRemedy::NoPlace));
    let mut reader = cluster.vm("a");
    reader.spec.disks[0].read_only = true;
    assert_eq!(crate::storage::Pools::of(&cluster.world).lack_of(&reader, &name("hv1")), None);
    report(&mut cluster, "hv1", &[]);
    assert_eq!(remedy(&cluster), Ok(Remedy::Restart));
    for number in 0..10 {
        let volume = format!("new{number}");
        cluster.ok(CreateVm {
            name: name(&volume),
            spec: VmSpec { disks: vec![disk(&volume, 1 << 20)], ..spec() },
        });
        assert_eq!(cluster.world.volumes[&name(&volume)].status.worker, Some(name("hv1")));
    }
}

#[test]
fn a_vm_whose_writes_fail_is_restarted_once_and_only_where_its_pool_works() {
    let fail = |cluster: &mut Cluster| {
        report_hang(cluster, Some(Hang::WriteErrors));
        super::incidents::raise(cluster, "vm-stalled.a", "vm/a");
    };
    let mut cluster = cluster("shared");
    fail(&mut cluster);
    assert_eq!(vm_phase(&cluster.world, &cluster.vm("a")).0, VmPhase::Blocked);
    for node in NODES {
        report_pool(&mut cluster, node, "shared", "not mounted");
    }
    assert_eq!(remedy(&cluster), Err(NoRemedy::NoPlace));
    report_pool(&mut cluster, "hv2", "shared", "");
    recover(&mut cluster, Remedy::Restart);
    let events = cluster.events_of(cluster.vm("a").uid());
    let expected = "power: stop requested, to start it again: its writes to a disk fail";
    assert!(events.iter().any(|event| event == expected), "{events:?}");
    cluster.sees("a", ObservedPhase::Stopped);
    report_hang(&mut cluster, None);
    cluster.ok(ClearFault { name: name("vm-stalled.a") });
    cluster.ok(Recover);
    cluster.sees("a", ObservedPhase::Running);
    assert_eq!(cluster.vm("a").restart_count(), 1);
    fail(&mut cluster);
    assert_eq!(remedy(&cluster), Err(NoRemedy::Relapsed));
}

#[test]
fn a_host_that_needs_a_fence_gets_only_vms_that_fit_nowhere_else() {
    let mut cluster = hung("shared");
    for (vm, node_limit) in [("b", vec![]), ("c", vec![name("hv2")])] {
        let is_limited = !node_limit.is_empty();
        let node_limit = node_limit.into_iter().collect();
        cluster
            .ok(CreateVm { name: name(vm), spec: VmSpec { home: Some(name("hv2")), node_limit, ..spec() } });
        cluster.ok(StartVm { name: name(vm), node: None });
        assert_eq!(cluster.vm(vm).placed_on(&name("hv2")), is_limited, "{vm}");
    }
}

#[test]
fn no_host_is_fenced_for_a_blocked_vm_while_another_shuts_down() {
    let mut cluster = hung("shared");
    cluster.ok(LeaveNode { node: name("hv4"), session: 1, within_seconds: 900 });
    assert_eq!(remedy(&cluster), Err(NoRemedy::NodeAway(name("hv4"))));
}

#[test]
fn a_fence_for_blocked_vms_expects_no_proof_from_the_guard() {
    let mut cluster = hung("shared");
    let mut guarded = hv2(&cluster).clone();
    guarded.spec.isolation = Isolation::Stop;
    guarded.status.guard = Some(super::guarding::guard());
    cluster.put(Object::Node(guarded));
    assert!(proving_guard(&cluster.world, hv2(&cluster)).is_some());
    recover(&mut cluster, Remedy::Fence);
    assert!(proving_guard(&cluster.world, hv2(&cluster)).is_none());
}

#[test]
fn the_fence_ends_when_the_storage_is_back() {
    let mut cluster = hung("shared");
    recover(&mut cluster, Remedy::Fence);
    assert!(is_forced(&cluster.world, hv2(&cluster)));
    report_hang(&mut cluster, None);
    assert!(!is_forced(&cluster.world, hv2(&cluster)));
    cluster.ok(CallOffFence { node: name("hv2") });
    assert!(hv2(&cluster).status.fence.is_none());
}

#[test]
fn nothing_is_ended_without_a_gain() {
    let check = |pool: &str, why: NoRemedy, prepare: &dyn Fn(&mut Cluster)| {
        let mut cluster = hung(pool);
        prepare(&mut cluster);
        assert_eq!(remedy(&cluster), Err(why));
        assert_eq!(recover(&mut cluster, Remedy::Restart) + recover(&mut cluster, Remedy::Fence), 0);
    };
    for pool in ["shared", "vms"] {
        check(pool, NoRemedy::NoPlace, &|cluster| {
            for node in NODES {
                report_pool(cluster, node, pool, "no answer");
            }
        });
        check(pool, NoRemedy::Disarmed, &|cluster| {
            cluster.ok(Disarm { reason: String::new() });
        });
        check(pool, NoRemedy::Off, &|cluster| {
            let patch = ClusterPatch { hang_timeout_seconds: Some(0), ..ClusterPatch::default() };
            cluster.ok(UpdateCluster { patch, expected_revision: 0 });
        });
    }
    check("vms", NoRemedy::CephFailed, &|cluster| {
        super::incidents::raise(cluster, "ceph.pg-availability", "storage/ceph")
    });
    check("shared", NoRemedy::Blocker(Blocker::NoBmc), &|cluster| {
        let mut node = hv2(cluster).clone();
        node.spec.bmc = None;
        cluster.put(Object::Node(node));
    });
    check("shared", NoRemedy::Unmovable(name("b")), &|cluster| {
        cluster.ok(CreateVm {
            name: name("b"),
            spec: VmSpec { migration_method: MigrationMethod::Shutdown, ..spec() },
        });
        cluster.running_as_made("b", "hv2");
    });
    check("shared", NoRemedy::Unmovable(name("b")), &|cluster| {
        cluster.running("b", "hv2");
        recover(cluster, Remedy::Fence);
        let target = cluster.vm("b").migration.expect("it migrates").to;
        cluster.tells(target.as_str(), "b", MigrationEvent::Failed);
    });
    check("shared", NoRemedy::Unmovable(name("b")), &|cluster| {
        cluster.ok(CreateVm { name: name("b"), spec: VmSpec { recover: false, priority: 0, ..spec() } });
        cluster.running_as_made("b", "hv2");
        let mut facts = hv2(cluster).status.facts.clone();
        facts.storage.blocked.insert(cluster.vm("b").uid(), Hang::Pool(name("shared")));
        cluster.tells_facts("hv2", facts);
    });
    check("shared", NoRemedy::NodeAway(name("hv3")), &|cluster| {
        cluster.unreachable("hv3");
        cluster.ok(BeginFence { node: name("hv3"), reason: String::new() });
    });
}

/// Changes the last report about "a".
fn report(cluster: &mut Cluster, phase: ObservedPhase, start_refused: bool) {
    let vm = cluster.vm("a");
    let old = vm.current_observation().expect("a report").clone();
    let node = old.node.clone();
    let observed =
        Some(Observed { phase, start_refused, restarts: old.restarts + 1, reason: "no luck".into(), ..old });
    cluster.ok(Report {
        node,
        session: 1,
        vms: vec![VmReport { observed, ..VmReport::new(vm.uid()) }],
        volumes: vec![],
        facts: None,
    });
}

#[test]
fn a_refused_start_is_tried_on_three_hosts() {
    let mut cluster = Cluster::newest(&NODES);
    cluster.create("a");
    for _ in 0..2 {
        cluster.ok(StartVm { name: name("a"), node: None });
        let mut tried = std::collections::BTreeSet::new();
        while cluster.vm("a").task.is_some() {
            assert!(tried.insert(cluster.vm("a").placement.unwrap().node));
            cluster.sees("a", ObservedPhase::Starting);
            report(&mut cluster, ObservedPhase::Failed, true);
            assert_eq!(cluster.ok(Recover), 0, "its node has not confirmed");
            if cluster.vm("a").release {
                cluster.sees("a", ObservedPhase::Stopped);
                cluster.ok(Recover);
            }
        }
        assert_eq!(tried.len(), 3);
        cluster.assert_task("a", TaskState::Failed);
    }
    assert_eq!(cluster.vm("a").restart_count(), 0);
}

#[test]
fn a_guest_that_crashes_stays_on_its_host_and_is_counted() {
    let mut cluster = cluster("shared");
    for count in 1..=2 {
        report(&mut cluster, ObservedPhase::Backoff, false);
        assert!(cluster.vm("a").should_run());
        cluster.sees("a", ObservedPhase::Running);
        assert_eq!(cluster.vm("a").restart_count(), count);
    }
}

#[test]
fn a_cancelled_stop_of_a_hung_migration_promises_no_guest() {
    for (is_gone, desired, message) in [
        (false, Power::On, "it stays on, unless its node has already powered it off"),
        (true, Power::Off, "it stays off"),
    ] {
        let mut cluster = cluster("shared");
        cluster.ok(MigrateVm { name: name("a"), node: Some(name("hv3")), method: None });
        cluster.tells("hv3", "a", MigrationEvent::Ready);
        report_hang(&mut cluster, Some(Hang::Emulator));
        cluster.ok(StopVm { name: name("a") });
        let stop = cluster.vm("a").task.expect("the stop");
        if is_gone {
            cluster.tells("hv2", "a", MigrationEvent::Absent);
        }
        cluster.ok(CancelTask { name: stop.clone() });
        let task = &cluster.world.tasks[&stop];
        assert_eq!((task.state, task.message.as_str()), (TaskState::Cancelled, message));
        assert_eq!(cluster.vm("a").desired, desired);
    }
}

#[test]
fn a_stop_ends_a_migration_that_hangs_and_waits_for_both_hosts() {
    for (is_blocked, arrives) in [(true, false), (false, false), (false, true)] {
        let mut cluster = cluster("shared");
        cluster.ok(MigrateVm { name: name("a"), node: Some(name("hv3")), method: None });
        cluster.tells("hv3", "a", MigrationEvent::Ready);
        assert_eq!(cluster.rule(StopVm { name: name("a") }), "vm-busy");
        if is_blocked {
            report_hang(&mut cluster, Some(Hang::Emulator));
        } else {
            let mut facts = hv2(&cluster).status.facts.clone();
            facts.storage.stalled.insert(cluster.vm("a").uid(), "its migration hangs".to_owned());
            cluster.tells_facts("hv2", facts);
        }
        cluster.ok(StopVm { name: name("a") });
        let stop = cluster.vm("a").task.expect("the stop");
        assert!(cluster.vm("a").migration.is_some_and(|migration| migration.cancel));
        cluster.tells("hv2", "a", MigrationEvent::Absent);
        assert_eq!(cluster.rule(StartVm { name: name("a"), node: None }), "vm-busy");
        cluster.tells("hv3", "a", if arrives { MigrationEvent::Arrived } else { MigrationEvent::Absent });
        assert!(cluster.vm("a").placed_on(&name(if arrives { "hv3" } else { "hv2" })));
        assert_eq!(cluster.world.tasks[&stop].state, TaskState::Running);
        cluster.sees("a", ObservedPhase::Stopped);
        assert_eq!(cluster.world.tasks[&stop].state, TaskState::Succeeded);
    }
}
