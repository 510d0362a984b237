//! Tests which BMC settings a node accepts, and when a user may switch off its power.

use crate::bmc::Wiring;
use crate::bmc::{Bmc, BmcAdapter, PowerOrder, Sealed};
use crate::command::bmc_wiring;
use crate::command::{Command, PowerReport, may_order_power};
use crate::feature::OURS;
use crate::fence::{self, Distrust, OnReturn, ProofKind, may_power_on};
use crate::name::Name;
use crate::node::{NodeFacts, NodeRole, Reachability};
use crate::rejection::Rejection;
use crate::task::TaskState;
use crate::testing::{Cluster, name};
use crate::time::Timestamp;
use crate::vm::MigrationMethod;

const HV1: &str = "00000000-0000-4000-8000-000000000001";
const HV2: &str = "00000000-0000-4000-8000-000000000002";
const OTHER: &str = "00000000-0000-4000-8000-000000000009";

pub(super) fn bmc(address: &str, identity: &str) -> Bmc {
    Bmc {
        address: address.into(),
        user: "ADMIN".into(),
        password: Sealed(vec![1, 2, 3]),
        adapter: BmcAdapter::Auto,
        identity: identity.into(),
        trusted: false,
        ..Bmc::default()
    }
}

fn set(cluster: &mut Cluster, node: &str, bmc: Bmc) -> Result<(), Rejection> {
    let command = Command::SetNodeBmc { name: name(node), bmc: Box::new(bmc), expected_revision: 0 };
    cluster.run(command).map(drop)
}

/// hv1 and hv2 have reported their system UUIDs. hv3 has none to report.
fn cluster() -> Cluster {
    let mut cluster = Cluster::of(&["hv1", "hv2", "hv3"]);
    for (node, uuid) in [("hv1", HV1), ("hv2", HV2)] {
        let facts = NodeFacts { system_uuid: uuid.into(), cpus: 4, memory_mib: 4096, ..NodeFacts::default() };
        let (node, vms, volumes) = (name(node), vec![], vec![]);
        cluster.ok(Command::Report { node, session: 1, vms, volumes, facts: Some(facts) });
    }
    cluster
}

fn stored(cluster: &Cluster, node: &str) -> Option<Bmc> {
    cluster.world.nodes[&name(node)].spec.bmc.clone()
}

#[test]
fn it_is_stored_with_its_address_in_full_and_cleared_again() {
    let mut cluster = cluster();
    set(&mut cluster, "hv1", bmc("10.0.0.21", HV1)).expect("its own");
    assert_eq!(stored(&cluster, "hv1"), Some(bmc("10.0.0.21:623", HV1)));
    // Setting the same address again, for example after a change of the password.
    set(&mut cluster, "hv1", bmc("10.0.0.21:623", HV1)).expect("again");
    let before = cluster.world.revision;
    cluster.ok(Command::ClearNodeBmc { name: name("hv1"), expected_revision: before });
    assert_eq!(stored(&cluster, "hv1"), None);
    let revision = cluster.world.revision;
    cluster.ok(Command::ClearNodeBmc { name: name("hv1"), expected_revision: 0 });
    assert_eq!(cluster.world.revision, revision, "where there is none, nothing is changed");
}

#[test]
fn what_can_be_no_bmc_of_the_node_is_refused() {
    let without_user = || Bmc { user: String::new(), ..bmc("10.0.0.22", "") };
    let trusted = |bmc: Bmc| Bmc { trusted: true, ..bmc };
    for (node, bmc, rule) in [
        ("hv9", bmc("10.0.0.22", ""), "must-exist"),
        ("hv2", bmc("10.0.0", ""), "bmc-address"),
        ("hv2", without_user(), "bmc-user"),
        ("hv2", Bmc { user: "a b".into(), ..without_user() }, "bmc-user"),
        ("hv2", Bmc { user: "a".repeat(17), ..without_user() }, "bmc-user"),
        // The same address in another notation.
        ("hv2", bmc("10.0.0.21:623", HV2), "bmc-address-unique"),
        ("hv2", trusted(bmc("10.0.0.21", HV2)), "bmc-address-unique"),
        // The BMC belongs to another node. `trusted` does not help, even if this node has not reported its
        // UUID.
        ("hv2", bmc("10.0.0.22", HV1), "bmc-of-another-node"),
        ("hv2", trusted(bmc("10.0.0.22", HV1)), "bmc-of-another-node"),
        ("hv3", trusted(bmc("10.0.0.23", HV2)), "bmc-of-another-node"),
        ("hv2", bmc("10.0.0.22", OTHER), "bmc-of-this-node"),
    ] {
        let mut cluster = cluster();
        set(&mut cluster, "hv1", self::bmc("10.0.0.21", HV1)).expect("its own");
        let shown = format!("{node} {bmc:?}");
        let refusal = set(&mut cluster, node, bmc).expect_err(&shown);
        assert_eq!(refusal.rule, rule, "{shown}: {refusal}");
        assert!(node == "hv9" || stored(&cluster, node).is_none(), "{shown}: nothing is stored");
    }
}

#[test]
fn where_one_of_them_cannot_tell_it_is_taken() {
    for (node, bmc) in [
        ("hv2", bmc("10.0.0.22", "")),
        ("hv3", bmc("10.0.0.23", "")),
        ("hv3", bmc("10.0.0.23", OTHER)),
        ("hv2", Bmc { trusted: true, ..bmc("10.0.0.22", OTHER) }),
    ] {
        set(&mut cluster(), node, bmc.clone()).unwrap_or_else(|refusal| panic!("{node} {bmc:?}: {refusal}"));
    }
}

#[test]
fn a_changed_node_is_not_overwritten() {
    let mut cluster = cluster();
    let bmc = Box::new(bmc("10.0.0.21", HV1));
    let stale = Command::SetNodeBmc { name: name("hv1"), bmc, expected_revision: 1 };
    assert_eq!(cluster.run(stale).expect_err("stale").rule, "expected-revision");
    let stale = Command::ClearNodeBmc { name: name("hv1"), expected_revision: 1 };
    assert_eq!(cluster.run(stale).expect_err("stale").rule, "expected-revision");
}

#[test]
fn power_is_not_taken_from_under_a_vm() {
    let mut cluster = cluster();
    let off = |node: &str, force| Command::OrderPower { node: name(node), order: PowerOrder::Off, force };
    cluster.ok(off("hv2", false));
    cluster.create("web1");
    cluster.ok(Command::StartVm { name: name("web1"), node: Some(name("hv2")) });
    let refusal = cluster.run(off("hv2", false)).expect_err("web1 is there");
    assert!(refusal.rule == "node-must-be-empty" && refusal.detail.ends_with(": web1"), "{refusal}");
    let cycle = Command::OrderPower { node: name("hv2"), order: PowerOrder::Cycle, force: false };
    assert_eq!(cluster.rule(cycle), "node-must-be-empty");
    cluster.ok(Command::OrderPower { node: name("hv2"), order: PowerOrder::On, force: false });
    cluster.ok(off("hv2", true));
    cluster.ok(off("hv1", false));
    cluster.sees("web1", crate::vm::ObservedPhase::Running);
    assert_eq!(cluster.rule(off("hv1", false)), "quorum-kept");
    cluster.ok(off("hv1", true));
    assert_eq!(cluster.rule(off("hv9", true)), "must-exist");
}

#[test]
fn power_is_not_taken_from_a_node_for_which_a_vm_shuts_down() {
    let mut cluster = cluster();
    cluster.running("web1", "hv2");
    let method = Some(MigrationMethod::Shutdown);
    cluster.ok(Command::MigrateVm { name: name("web1"), node: Some(name("hv3")), method });
    let cycle = Command::OrderPower { node: name("hv3"), order: PowerOrder::Cycle, force: false };
    assert_eq!(cluster.rule(cycle), "node-must-be-empty");
}

fn three_coordinators_with_a_vm() -> Cluster {
    let nodes = ["hv1", "hv2", "hv3"];
    let mut cluster = Cluster::of_coordinators(&nodes);
    for node in nodes {
        let facts = NodeFacts { cpus: 4, memory_mib: 4096, level: OURS.newest, ..NodeFacts::default() };
        cluster.tells_facts(node, facts);
    }
    cluster.ok(Command::RaiseLevel { leader: OURS });
    cluster.running("web1", "hv1");
    cluster
}

#[test]
fn a_host_that_loses_its_power_does_not_count_for_the_quorum() {
    let mut cluster = three_coordinators_with_a_vm();
    cluster.ok(power("hv2", PowerOrder::Off));
    let task = cluster.last_task().meta.name;
    assert_eq!(cluster.rule(power("hv3", PowerOrder::Off)), "quorum-kept");
    assert!(may_order_power(&cluster.world, &task, 0, Timestamp(cluster.now)).is_ok());

    cluster.ok(Command::ReportPower(PowerReport::Reached { task, stage: 0, remark: String::new() }));
    cluster.now += 2_000;
    assert_eq!(cluster.rule(power("hv3", PowerOrder::Off)), "quorum-kept", "hv2 is not missed yet");
    let cycle = Command::OrderPower { node: name("hv3"), order: PowerOrder::Cycle, force: true };
    assert_eq!(cluster.rule(cycle), "quorum-kept");

    boot(&mut cluster, "hv2", "second");
    cluster.ok(power("hv3", PowerOrder::Off));
}

#[test]
fn a_host_that_is_about_to_go_down_does_not_count_for_the_quorum() {
    let fence = |node: &str| Command::FenceNode { name: name(node), confirmed_off: false, force: true };
    let leave = Command::LeaveNode { node: name("hv2"), session: 1, within_seconds: 900 };
    for first in [leave, fence("hv2"), power("hv2", PowerOrder::Off)] {
        let mut cluster = three_coordinators_with_a_vm();
        cluster.ok(first);
        for second in [power("hv3", PowerOrder::Off), power("hv3", PowerOrder::Cycle), fence("hv3")] {
            assert_eq!(cluster.rule(second), "quorum-kept");
        }
        cluster.ok(Command::OrderPower { node: name("hv3"), order: PowerOrder::Off, force: true });
    }
}

#[test]
fn a_forced_cycle_is_withdrawn_when_the_quorum_has_come_to_need_the_node() {
    for (order, rule) in [(PowerOrder::Cycle, Some("quorum-kept")), (PowerOrder::Off, None)] {
        let mut cluster = three_coordinators_with_a_vm();
        cluster.ok(Command::OrderPower { node: name("hv3"), order, force: true });
        let task = cluster.last_task().meta.name;
        assert!(may_order_power(&cluster.world, &task, 0, Timestamp(cluster.now)).is_ok());
        cluster.unreachable("hv2");
        let refusal = may_order_power(&cluster.world, &task, 0, Timestamp(cluster.now)).err();
        assert_eq!(refusal.map(|refusal| refusal.rule), rule);
    }
}

#[test]
fn a_placeholder_or_a_shared_uuid_verifies_nothing() {
    for (uuid, wiring) in [
        (OTHER, Wiring::Verified),
        (HV2, Wiring::NotVerified),
        ("03000200-0400-0500-0006-000700080009", Wiring::NotVerified),
    ] {
        let mut cluster = cluster();
        let facts =
            Some(NodeFacts { system_uuid: uuid.into(), cpus: 4, memory_mib: 4096, ..NodeFacts::default() });
        cluster.ok(Command::Report { node: name("hv3"), session: 1, vms: vec![], volumes: vec![], facts });
        let bmc = bmc("10.0.0.23", uuid);
        set(&mut cluster, "hv3", bmc.clone()).expect("it may be the right one");
        assert_eq!(
            bmc_wiring(&cluster.world, &cluster.world.nodes[&name("hv3")], &bmc, uuid),
            wiring,
            "{uuid}"
        );
    }
}

fn boot(cluster: &mut Cluster, node: &str, boot_id: &str) {
    let old = cluster.world.nodes[&name(node)].status.facts.clone();
    let facts = Some(NodeFacts { level: OURS.newest, boot_id: boot_id.into(), ..old });
    cluster.ok(Command::Report { node: name(node), session: 1, vms: vec![], volumes: vec![], facts });
}

fn upgraded() -> Cluster {
    let mut cluster = cluster();
    for node in ["hv1", "hv2", "hv3"] {
        boot(&mut cluster, node, "first");
    }
    cluster.ok(Command::RaiseLevel { leader: OURS });
    cluster
}

fn power(node: &str, order: PowerOrder) -> Command {
    Command::OrderPower { node: name(node), order, force: false }
}

fn only_task(cluster: &Cluster) -> Name {
    assert_eq!(cluster.world.tasks.len(), 1);
    cluster.world.tasks.keys().next().expect("a task").clone()
}

#[test]
fn a_node_has_one_change_of_power_at_a_time_and_each_stage_ends_once() {
    let mut cluster = upgraded();
    assert_eq!(cluster.rule(power("hv1", PowerOrder::Cycle)), "quorum-kept");
    cluster.ok(power("hv2", PowerOrder::Cycle));
    cluster.ok(power("hv2", PowerOrder::Cycle));
    let task = only_task(&cluster);
    assert_eq!(cluster.rule(power("hv2", PowerOrder::On)), "node-busy");
    cluster.ok(Command::FlushNode { node: name("hv2"), stop_unmovable: false });
    for (stage, state) in [(0, TaskState::Running), (0, TaskState::Running), (1, TaskState::Succeeded)] {
        let remark = String::new();
        cluster.ok(Command::ReportPower(PowerReport::Reached { task: task.clone(), stage, remark }));
        assert_eq!(cluster.world.tasks[&task].state, state);
        assert!(may_order_power(&cluster.world, &task, 0, Timestamp(cluster.now)).is_err());
    }
}

#[test]
fn an_order_to_cut_the_power_is_withdrawn_when_things_have_changed() {
    let changes: [fn(&mut Cluster); 4] = [
        |cluster| boot(cluster, "hv2", "second"),
        |cluster| cluster.now += 3_600_000,
        |cluster| {
            cluster.ok(Command::CancelTask { name: only_task(cluster) });
        },
        |cluster| {
            cluster.create("web1");
            // As by a move that began before the order.
            let placement = Some(crate::vm::Placement { node: name("hv2"), epoch: 1 });
            cluster.put(crate::Object::Vm(crate::Vm { placement, ..cluster.vm("web1") }));
        },
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let mut cluster = upgraded();
        cluster.ok(power("hv2", PowerOrder::Off));
        let task = only_task(&cluster);
        assert!(may_order_power(&cluster.world, &task, 0, Timestamp(cluster.now)).is_ok());
        change(&mut cluster);
        assert!(may_order_power(&cluster.world, &task, 0, Timestamp(cluster.now)).is_err(), "change {index}");
    }
}

#[test]
fn a_fence_is_proven_only_for_the_present_bmc() {
    let mut cluster = upgraded();
    let first = bmc("10.0.0.22:623", HV2);
    let proof = || Command::ReportPower(PowerReport::Proven { node: name("hv2"), bmc: first.clone().into() });
    set(&mut cluster, "hv2", first.clone()).expect("its own");
    cluster.ok(proof());
    assert!(cluster.world.nodes[&name("hv2")].status.fence_proven.is_some());
    set(&mut cluster, "hv2", Bmc { user: "other".into(), ..first.clone() }).expect("its own");
    cluster.ok(proof());
    assert_eq!(cluster.world.nodes[&name("hv2")].status.fence_proven, None);
}

#[test]
fn a_server_that_replaces_another_is_not_fenced_by_the_old_bmc() {
    let mut cluster = cluster();
    set(&mut cluster, "hv2", Bmc { trusted: true, ..bmc("10.0.0.22:623", OTHER) }).expect("trusted");
    let mut old = crate::Node::clone(&cluster.world.nodes[&name("hv2")]);
    old.status.fence_proven = Some(Timestamp(cluster.now));
    cluster.put(crate::Object::Node(old));
    let distrust = |cluster: &Cluster| fence::distrust(&cluster.world, &cluster.world.nodes[&name("hv2")]);
    assert_eq!(distrust(&cluster), None);

    cluster.now += 1;
    cluster.unreachable("hv2");
    cluster.ok(Command::FenceNode { name: name("hv2"), confirmed_off: true, force: false });
    cluster.ok(Command::CreateJoinToken {
        name: name("own"),
        lifetime_seconds: 0,
        node: Some(name("hv2")),
        secret_hash: "hash".into(),
    });
    cluster.ok(cluster.redeem(&name("own"), "hv2", "192.0.2.1:7371", NodeRole::Hypervisor));
    assert_eq!(distrust(&cluster), Some(Distrust::OtherHost));
    assert_eq!(cluster.world.nodes[&name("hv2")].status.fence_proven, None);
}

#[test]
fn a_bmc_that_cannot_be_verified_stays_only_with_the_same_server() {
    const PLACEHOLDER: &str = "03000200-0400-0500-0006-000700080009";
    for (guid, old_uuid, new_uuid, stays) in [
        ("", HV2, HV2, true),
        ("", HV2, OTHER, false),
        ("", HV2, "", false),
        ("", "", "", false),
        ("", HV1, HV1, false),
        ("", PLACEHOLDER, PLACEHOLDER, false),
        (HV2, HV2, HV2, true),
        (HV2, HV2, "", false),
    ] {
        let facts = |uuid: &str| NodeFacts { system_uuid: uuid.into(), ..NodeFacts::default() };
        let mut cluster = cluster();
        cluster.tells_facts("hv2", facts(""));
        cluster.tells_facts("hv3", facts(old_uuid));
        set(&mut cluster, "hv3", bmc("10.0.0.23", guid)).expect("nothing speaks against it");
        cluster.now += 1;
        cluster.unreachable("hv3");
        cluster.ok(Command::FenceNode { name: name("hv3"), confirmed_off: true, force: false });
        cluster.ok(Command::CreateJoinToken {
            name: name("own"),
            lifetime_seconds: 0,
            node: Some(name("hv3")),
            secret_hash: "hash".into(),
        });
        cluster.ok(cluster.redeem(&name("own"), "hv3", "192.0.2.99:7371", NodeRole::Hypervisor));
        cluster.tells_facts("hv3", facts(new_uuid));
        assert_eq!(stored(&cluster, "hv3").is_some(), stays, "{guid:?}: {old_uuid:?} to {new_uuid:?}");
    }
}

#[test]
fn timeouts_and_systems_are_checked() {
    let slow = |seconds| Bmc { answer_timeout_seconds: seconds, ..bmc("10.0.0.22", "") };
    assert_eq!(set(&mut cluster(), "hv2", slow(9)).expect_err("old nodes").rule, "feature-level");
    let mut cluster = upgraded();
    assert_eq!(set(&mut cluster, "hv2", slow(301)).expect_err("too long").rule, "out-of-range");
    let blade = |system: &str| Bmc { adapter: BmcAdapter::Redfish, system: system.into(), ..slow(300) };
    set(&mut cluster, "hv2", blade("/1")).expect("the first");
    assert_eq!(set(&mut cluster, "hv3", blade("/1")).expect_err("taken").rule, "bmc-address-unique");
    set(&mut cluster, "hv3", blade("/2")).expect("the second");
}

#[test]
fn a_node_that_is_being_powered_off_takes_no_vm() {
    let mut cluster = Cluster::newest(&["hv1", "hv2"]);
    cluster.create("a");
    cluster.ok(power("hv2", PowerOrder::Off));
    assert_eq!(
        cluster.rule(Command::StartVm { name: name("a"), node: Some(name("hv2")) }),
        "target-takes-vm"
    );
}

#[test]
fn a_fenced_host_that_a_user_has_powered_off_stays_off() {
    let mut cluster = upgraded();
    cluster.unreachable("hv2");
    cluster.ok(Command::BeginFence { node: name("hv2"), reason: String::new() });
    cluster.ok(Command::AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
    cluster.ok(power("hv2", PowerOrder::Off));
    let task = only_task(&cluster);
    cluster.ok(Command::ReportPower(PowerReport::Reached {
        task: task.clone(),
        stage: 0,
        remark: String::new(),
    }));
    assert!(cluster.world.tasks[&task].is_over());
    cluster.now += 20_000;
    assert!(!may_power_on(&cluster.world, &cluster.world.nodes[&name("hv2")], Timestamp(cluster.now)));
}

#[test]
fn a_fence_powers_no_host_on_that_a_person_may_be_working_on() {
    let mut cluster = upgraded();
    let may = |cluster: &Cluster| {
        may_power_on(&cluster.world, &cluster.world.nodes[&name("hv2")], Timestamp(cluster.now))
    };
    cluster.unreachable("hv2");
    cluster.ok(Command::BeginFence { node: name("hv2"), reason: String::new() });
    cluster.ok(Command::Disarm { reason: "a new power supply".to_owned() });
    cluster.ok(Command::AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
    cluster.now += 10_000;
    assert!(!may(&cluster));
    cluster.ok(Command::Arm);
    assert!(may(&cluster));
    cluster.now += 300_000;
    assert!(!may(&cluster));
}

#[test]
fn a_fence_repeats_its_power_off_only_while_it_would_power_the_host_on_again() {
    for (is_in_maintenance, may) in [(false, [true, true, false]), (true, [false; 3])] {
        let mut cluster = upgraded();
        set(&mut cluster, "hv2", bmc("10.0.0.22:623", HV2)).expect("its own");
        if is_in_maintenance {
            cluster.ok(Command::FlushNode { node: name("hv2"), stop_unmovable: false });
        }
        cluster.unreachable("hv2");
        cluster.ok(Command::FenceNode { name: name("hv2"), confirmed_off: false, force: false });
        cluster.now += 30_000;
        cluster.ok(Command::ReportPower(PowerReport::CuttingOff { node: name("hv2"), epoch: 1 }));
        cluster.ok(Command::AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
        let mut node = crate::Node::clone(&cluster.world.nodes[&name("hv2")]);
        node.status.fence.as_mut().unwrap().proof.as_mut().unwrap().kind = ProofKind::Storage;
        let after = |seconds| Timestamp(cluster.now).plus_seconds(seconds);
        assert_eq!(
            [10, 140, 160].map(|seconds| fence::may_still_power_off(&cluster.world, &node, after(seconds))),
            may
        );
    }
}

#[test]
fn a_late_proof_powers_no_host_in_maintenance_on() {
    for (silent_ms, may) in [(35_000, true), (600_000, false)] {
        let mut cluster = upgraded();
        cluster.ok(Command::FlushNode { node: name("hv2"), stop_unmovable: false });
        cluster.unreachable("hv2");
        cluster.ok(Command::FenceNode { name: name("hv2"), confirmed_off: false, force: false });
        cluster.now += silent_ms;
        cluster.ok(Command::AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
        let node = &cluster.world.nodes[&name("hv2")];
        assert_eq!(may_power_on(&cluster.world, node, Timestamp(cluster.now + 10_000)), may);
    }
}

#[test]
fn a_fence_powers_its_host_on_only_once() {
    let mut cluster = upgraded();
    let own = bmc("10.0.0.22:623", HV2);
    let switched =
        || Command::ReportPower(PowerReport::Proven { node: name("hv2"), bmc: own.clone().into() });
    let may = |cluster: &Cluster| {
        may_power_on(&cluster.world, &cluster.world.nodes[&name("hv2")], Timestamp(cluster.now))
    };
    set(&mut cluster, "hv2", own.clone()).expect("its own");
    cluster.unreachable("hv2");
    cluster.ok(Command::BeginFence { node: name("hv2"), reason: String::new() });
    cluster.ok(Command::AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
    cluster.now += 100;
    cluster.ok(switched());
    cluster.now += 10_000;
    assert!(may(&cluster), "that was the order to power it off");
    cluster.ok(switched());
    cluster.now += 10_000;
    assert!(!may(&cluster));
}

#[test]
fn a_power_off_says_if_a_fence_will_undo_it() {
    for is_flushed in [false, true] {
        let mut cluster = upgraded();
        cluster.ok(power("hv2", PowerOrder::Off));
        let task = only_task(&cluster);
        if is_flushed {
            cluster.ok(Command::FlushNode { node: name("hv2"), stop_unmovable: false });
        }
        let reached = PowerReport::Reached { task: task.clone(), stage: 0, remark: String::new() };
        cluster.ok(Command::ReportPower(reached));
        let task = &cluster.world.tasks[&task];
        assert_eq!((task.state, task.message.contains("on again")), (TaskState::Succeeded, !is_flushed));
    }
}

#[test]
fn a_host_that_is_still_booting_stays_in_maintenance() {
    let mut cluster = upgraded();
    set(&mut cluster, "hv2", bmc("10.0.0.22", HV2)).expect("its own");
    let ready = |node: &str| Command::ReadyNode { node: name(node), no_return: false };
    cluster.ok(Command::FlushNode { node: name("hv2"), stop_unmovable: false });
    cluster.ok(Command::FlushNode { node: name("hv3"), stop_unmovable: false });
    cluster.unreachable("hv2");
    cluster.unreachable("hv3");
    assert_eq!(cluster.rule(ready("hv2")), "node-reachable");
    // Nothing could cut it off.
    cluster.ok(ready("hv3"));
    cluster.ok(Command::SetReachability { node: name("hv2"), reachability: Reachability::Reachable });
    cluster.ok(ready("hv2"));
}

#[test]
fn a_silent_host_that_waits_for_a_person_keeps_waiting() {
    let mut cluster = upgraded();
    let node = name("hv2");
    set(&mut cluster, "hv2", bmc("10.0.0.22", HV2)).expect("its own");
    let update = |on_return| Command::UpdateNode {
        name: name("hv2"),
        schedulable: None,
        on_return: Some(on_return),
        isolation: None,
        on_shutdown: None,
        expected_revision: 0,
    };
    let reachable = Command::SetReachability { node: node.clone(), reachability: Reachability::Reachable };
    cluster.ok(update(OnReturn::Manual));
    cluster.unreachable("hv2");
    cluster.ok(Command::FenceNode { name: node.clone(), confirmed_off: true, force: false });
    cluster.ok(reachable.clone());
    cluster.ok(Command::FenceReturned { node });
    cluster.unreachable("hv2");
    assert_eq!(cluster.rule(update(OnReturn::Automatic)), "node-reachable");
    cluster.ok(reachable);
    cluster.ok(update(OnReturn::Automatic));
}

#[test]
fn a_host_whose_power_cycle_is_not_noticed_yet_stays_in_maintenance() {
    let mut cluster = upgraded();
    set(&mut cluster, "hv2", bmc("10.0.0.22", HV2)).expect("its own");
    let ready = Command::ReadyNode { node: name("hv2"), no_return: false };
    cluster.ok(power("hv2", PowerOrder::Cycle));
    let task = only_task(&cluster);
    cluster.ok(Command::FlushNode { node: name("hv2"), stop_unmovable: false });
    for stage in 0..2 {
        cluster.ok(Command::ReportPower(PowerReport::Reached {
            task: task.clone(),
            stage,
            remark: String::new(),
        }));
    }
    assert_eq!(cluster.world.tasks[&task].state, TaskState::Succeeded);
    assert_eq!(cluster.rule(ready.clone()), "node-reachable");
    cluster.now += 3_000;
    cluster.unreachable("hv2");
    cluster.ok(Command::SetReachability { node: name("hv2"), reachability: Reachability::Reachable });
    cluster.ok(ready);
}

#[test]
fn a_cancelled_flush_leaves_a_silent_host_in_maintenance() {
    let mut cluster = upgraded();
    set(&mut cluster, "hv2", bmc("10.0.0.22", HV2)).expect("its own");
    // The flush of the empty node then waits for its report.
    cluster.ok(Command::BeginRecovery { recoveries: 1, members: [1].into() });
    cluster.ok(Command::FlushNode { node: name("hv2"), stop_unmovable: false });
    let task = only_task(&cluster);
    cluster.unreachable("hv2");
    cluster.ok(Command::CancelTask { name: task.clone() });
    assert_eq!(cluster.world.tasks[&task].state, TaskState::Cancelled);
    assert!(cluster.world.nodes[&name("hv2")].spec.maintenance);
}

#[test]
fn a_later_fence_does_not_undo_the_power_off_of_a_host_in_maintenance() {
    for has_booted in [false, true] {
        let mut cluster = upgraded();
        cluster.ok(power("hv2", PowerOrder::Off));
        let task = only_task(&cluster);
        cluster.ok(Command::FlushNode { node: name("hv2"), stop_unmovable: false });
        cluster.ok(Command::ReportPower(PowerReport::Reached { task, stage: 0, remark: String::new() }));
        if has_booted {
            boot(&mut cluster, "hv2", "second");
        }
        cluster.unreachable("hv2");
        cluster.now += 10_000;
        cluster.ok(Command::FenceNode { name: name("hv2"), confirmed_off: false, force: false });
        cluster.ok(Command::AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
        let node = &cluster.world.nodes[&name("hv2")];
        assert_eq!(may_power_on(&cluster.world, node, Timestamp(cluster.now)), has_booted);
    }
}
