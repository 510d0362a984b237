use crate::command::{ClusterPatch, Command, MigrationEvent, SpecPatch};
use crate::fence::{FencePhase, OnReturn, ProofKind};
use crate::name::Uid;
use crate::network::{Attachment, Vni};
use crate::nic::{Nic, NicChange, Rate};
use crate::rule::{RuleKind, RuleSpec, Strength};
use crate::testing::{Cluster, name};
use crate::vm::{ObservedPhase, VmSpec};
use crate::volume::VolumeSpec;

fn cluster() -> Cluster {
    Cluster::of(&["hv1", "hv2", "hv3"])
}

fn vni() -> Vni {
    Vni::new(7).expect("a network's number")
}

fn vm(cluster: &mut Cluster, vm: &str) -> Vec<String> {
    cluster.events_of(cluster.vm(vm).uid())
}

fn uid_of(cluster: &Cluster, node: &str) -> Uid {
    cluster.world.node(&name(node)).unwrap().meta.uid
}

#[test]
fn the_life_of_a_vm_is_told() {
    let mut c = cluster();
    c.running("a", "hv1");
    assert_eq!(
        vm(&mut c, "a"),
        [
            "settings: created",
            "power: start requested",
            "placement: it is placed on hv1",
            "state: it runs on hv1"
        ]
    );
    c.ok(Command::StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    assert_eq!(vm(&mut c, "a"), ["power: stop requested", "state: it is off on hv1"]);
    c.sees("a", ObservedPhase::Stopped);
    assert_eq!(vm(&mut c, "a"), [""; 0], "nothing new");
}

#[test]
fn a_migration_and_one_that_fails() {
    let mut c = cluster();
    c.running("a", "hv1");
    vm(&mut c, "a");
    c.ok(Command::MigrateVm { name: name("a"), node: Some(name("hv2")), method: None });
    c.tells("hv2", "a", MigrationEvent::Ready);
    c.tells("hv1", "a", MigrationEvent::Arrived);
    c.sees("a", ObservedPhase::Running);
    let began = "placement: its live migration from hv1 to hv2 began";
    assert_eq!(vm(&mut c, "a")[..2], [began, "placement: it migrated live from hv1 to hv2"]);
    c.ok(Command::MigrateVm { name: name("a"), node: Some(name("hv3")), method: None });
    c.tells("hv3", "a", MigrationEvent::Failed);
    assert_eq!(vm(&mut c, "a")[1..], ["placement: its live migration from hv2 to hv3 was not completed"]);
}

#[test]
fn a_fence_is_told_of_the_node_and_of_its_vms() {
    let mut c = cluster();
    c.running("a", "hv2");
    vm(&mut c, "a");
    let hv2 = uid_of(&c, "hv2");
    c.events_of(hv2);
    c.unreachable("hv2");
    c.ok(Command::BeginFence { node: name("hv2"), reason: "it is unreachable".into() });
    c.ok(Command::AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
    let told = c.events_of(hv2);
    assert_eq!(told[..2], ["contact: it became unreachable", "fence: its fence began: it is unreachable"]);
    assert_eq!(told[2], "fence: it is fenced: its BMC reports that the power is off");
    assert_eq!(vm(&mut c, "a")[..1], ["placement: it is placed on hv1, after hv2, which was fenced"]);
    assert_eq!(
        c.world.node(&name("hv2")).unwrap().status.fence.as_ref().map(|f| f.phase),
        Some(FencePhase::Fenced)
    );
}

#[test]
fn a_vm_that_finds_no_place_is_told_so() {
    let mut c = Cluster::of(&["hv1", "hv2"]);
    c.running("a", "hv2");
    vm(&mut c, "a");
    c.unreachable("hv1");
    c.unreachable("hv2");
    c.ok(Command::BeginFence { node: name("hv2"), reason: "it is unreachable".into() });
    c.ok(Command::AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
    let told = vm(&mut c, "a");
    assert!(told[0].starts_with("placement: it waits: no node can run it: hv"), "{told:?}");
}

#[test]
fn what_is_removed_takes_its_events_along_and_what_is_renamed_keeps_them() {
    let mut c = cluster();
    c.create("a");
    let uid = c.vm("a").uid();
    c.ok(Command::RenameVm { name: name("a"), new_name: name("b"), expected_revision: 0 });
    assert_eq!(c.events_of(uid), ["settings: created", "settings: renamed from a"]);
    c.ok(Command::DeleteVm { name: name("b"), delete_volumes: false, expected_revision: 0 });
    assert_eq!(c.events_of(uid), [""; 0]);
}

#[test]
fn the_cluster_tells_of_its_brake() {
    let mut c = cluster();
    c.ok(Command::SetBrake { nodes: [name("hv2"), name("hv3")].into() });
    let uid = c.world.cluster.as_ref().unwrap().meta.uid;
    assert_eq!(c.events_of(uid), ["fence: the storm brake holds: hv2, hv3 became unreachable together"]);
    c.ok(Command::SetBrake { nodes: [].into() });
    assert_eq!(c.events_of(uid), ["fence: the storm brake has ended"]);
}

#[test]
fn changed_settings_are_told_with_their_old_values() {
    let mut c = cluster();
    c.create("a");
    vm(&mut c, "a");
    c.ok(crate::testing::bridged_network(vni()));
    let nic = Nic::new(Attachment::Network(vni()));
    let patch = SpecPatch {
        spec: Some(VmSpec { memory_mib: 256, ..c.vm("a").spec }),
        add_nics: vec![nic],
        set_notes: [("owner".to_owned(), "x".repeat(100))].into(),
        ..SpecPatch::default()
    };
    let update = |patch| Command::UpdateVm { name: name("a"), patch: Box::new(patch), expected_revision: 0 };
    c.ok(update(patch));
    let mac = c.vm("a").spec.nics[0].mac.expect("it has one");
    let owner = "x".repeat(60);
    assert_eq!(
        vm(&mut c, "a"),
        [format!(
            "settings: memory 128 to 256 MiB; NIC {mac} in network 7 added; note \"owner\" \"{owner}…\""
        )]
    );
    c.ok(update(SpecPatch { remove_nics: [mac].into(), ..SpecPatch::default() }));
    assert_eq!(vm(&mut c, "a"), [format!("settings: NIC {mac} in network 7 removed")]);
}

#[test]
fn a_volume_is_told_of_until_it_is_gone() {
    let mut c = cluster();
    let spec = VolumeSpec::new(name("shared"), 1 << 20);
    c.ok(Command::CreateVolume { name: name("v"), spec });
    c.work_volumes();
    let uid = c.world.volume(&name("v")).unwrap().meta.uid;
    c.ok(Command::ResizeVolume { name: name("v"), size_bytes: 2 << 20, expected_revision: 0 });
    assert_eq!(
        c.events_of(uid),
        ["settings: created in pool shared with 1 MiB", "settings: grown from 1 MiB to 2 MiB"]
    );
}

#[test]
fn a_renamed_volume_or_snapshot_is_neither_removed_nor_created() {
    let mut cluster = Cluster::newest(&["hv1"]);
    cluster.ok(Command::CreateVolume { name: name("v"), spec: VolumeSpec::new(name("shared"), 1 << 20) });
    cluster.work_volumes();
    let uid = cluster.world.volumes[&name("v")].meta.uid;
    cluster.ok(Command::CreateVolumeSnapshot {
        volume: name("v"),
        snapshot: name("s"),
        description: String::new(),
    });
    cluster.work_volumes();
    cluster.ok(Command::RenameVolumeSnapshot { volume: name("v"), snapshot: name("s"), new_name: name("t") });
    cluster.ok(Command::RenameVolume { name: name("v"), new_name: name("w"), expected_revision: 0 });
    cluster.ok(Command::RollBackVolume { volume: name("w"), snapshot: name("t") });
    cluster.work_volumes();
    assert_eq!(
        cluster.events_of(uid),
        [
            "settings: created in pool shared with 1 MiB",
            "snapshots: snapshot s was requested",
            "snapshots: snapshot s was renamed to t",
            "settings: renamed from v",
            "snapshots: it has the content of snapshot t again"
        ]
    );
}

#[test]
fn a_moved_volume_is_not_created_again() {
    let mut cluster = Cluster::newest(&["hv1"]);
    cluster.ok(Command::CreateVolume { name: name("v"), spec: VolumeSpec::new(name("shared"), 1 << 20) });
    cluster.work_volumes();
    cluster.ok(Command::MoveVolume { name: name("v"), pool: name("fast"), expected_revision: 0 });
    cluster.work_volumes();
    let events = cluster.events_of(cluster.world.volumes[&name("v")].meta.uid);
    assert_eq!(events.last().unwrap(), "settings: moved from pool shared to pool fast");
}

/// An event about a changed field contains the old and the new value.
#[test]
fn each_change_has_both_values() {
    let mut c = cluster();
    c.create("a");
    c.ok(crate::testing::bridged_network(vni()));
    let update = |patch| Command::UpdateVm { name: name("a"), patch: Box::new(patch), expected_revision: 0 };
    c.ok(update(SpecPatch { add_nics: vec![Nic::new(Attachment::Network(vni()))], ..SpecPatch::default() }));
    let mac = c.vm("a").spec.nics[0].mac.expect("it has one");
    vm(&mut c, "a");
    let rate = Rate { average_kbit: 1000, peak_kbit: None, burst_kib: Some(64) };
    let change = NicChange { link_up: Some(false), rate_in: Some(Some(rate)), ..NicChange::of(mac) };
    c.ok(update(SpecPatch { change_nics: vec![change], ..SpecPatch::default() }));
    let told = format!(
        "settings: NIC {mac}: link up to down; NIC {mac}: incoming rate unlimited to 1000 kbit/s, burst 64 KiB"
    );
    assert_eq!(vm(&mut c, "a"), [told]);

    let hv1 = uid_of(&c, "hv1");
    c.events_of(hv1);
    c.ok(Command::UpdateNode {
        name: name("hv1"),
        schedulable: None,
        on_return: Some(OnReturn::Manual),
        isolation: None,
        on_shutdown: None,
        expected_revision: 0,
    });
    assert_eq!(c.events_of(hv1), ["settings: return after a fence automatic to manual"]);

    let patch = ClusterPatch { migrations_per_node: Some(4), ..ClusterPatch::default() };
    c.ok(Command::UpdateCluster { patch, expected_revision: 0 });
    let uid = c.world.cluster.as_ref().unwrap().meta.uid;
    assert_eq!(c.events_of(uid), ["settings: migrations per node 2 to 4"]);
}

#[test]
fn rules_of_placement_have_a_history() {
    let mut c = cluster();
    let spec = |vms: &[&str]| RuleSpec {
        kind: RuleKind::Apart,
        strength: Strength::Must,
        vms: vms.iter().map(|vm| name(vm)).collect(),
        tag: None,
        nodes: [].into(),
    };
    ["a", "b", "c"].into_iter().for_each(|vm| c.create(vm));
    c.ok(Command::CreateRule { name: name("web"), spec: spec(&["a", "b"]) });
    let uid = c.world.rules[&name("web")].meta.uid;
    assert_eq!(c.events_of(uid), ["settings: created: must be apart: VMs a, b"]);
    c.ok(Command::UpdateRule { name: name("web"), spec: spec(&["a", "c"]), expected_revision: 0 });
    assert_eq!(c.events_of(uid), ["settings: must be apart: VMs a, c (was must be apart: VMs a, b)"]);
}
