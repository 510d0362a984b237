//! VMs whose disks are on one node.

use super::saved_vms::{begin, settle};
use crate::Uid;
use crate::change::Object;
use crate::command::Command::{self, *};
use crate::command::MigrationEvent::{Absent, Arrived, Failed, Ready};
use crate::command::SpecPatch;
use crate::incident::Fate;
use crate::node::Reachability;
use crate::pool::{PoolKind, PoolSpec};
use crate::storage::PoolState;
use crate::task::TaskState;
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{
    Disk, DiskBus, DiskCache, Firmware, MigrationMethod, MigrationPhase, ObservedPhase, Power, TpmPlace,
    VmSpec,
};
use crate::volume::VolumeSpec;
use crate::world::Violation;

const GIB: u64 = 1 << 30;

fn pool(kind: PoolKind, pool: &str) -> Command {
    let nodes = [name("hv1"), name("hv2")].into();
    CreatePool { name: name(pool), spec: PoolSpec { kind, path: format!("/srv/{pool}"), nodes } }
}

/// VM "a" runs on hv1. Its disk names no pool, and there is only one.
fn cluster() -> Cluster {
    let mut c = Cluster::newest(&["hv1", "hv2", "hv3"]);
    c.ok(pool(PoolKind::LocalDirectory, "fast"));
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks: vec![disk("root", GIB)], ..spec() } });
    c.work_volumes();
    c.running_as_made("a", "hv1");
    c
}

fn to(node: &str) -> Command {
    MoveVm { name: name("a"), node: Some(name(node)), method: None }
}

fn data(c: &Cluster) -> (String, Uid) {
    let volume = &c.world.volumes[&name("root")];
    (volume.spec.node.as_ref().unwrap().to_string(), volume.meta.uid)
}

fn transferring() -> Cluster {
    let mut c = cluster();
    c.ok(to("hv2"));
    c.tells("hv2", "a", Ready);
    assert_eq!(c.vm("a").migration.unwrap().phase, MigrationPhase::Preparing, "the copy does not exist yet");
    c.work_volumes();
    c.tells("hv2", "a", Ready);
    assert_eq!(c.vm("a").migration.unwrap().phase, MigrationPhase::Transferring);
    c
}

#[test]
fn the_copy_takes_the_place_of_the_disk_when_the_guest_has_arrived() {
    let mut c = transferring();
    let before = data(&c);
    assert_eq!(
        c.rule(ResizeVolume { name: name("root"), size_bytes: 2 * GIB, expected_revision: 0 }),
        "volume-busy"
    );
    c.tells("hv1", "a", Arrived);
    assert!(data(&c).0 == "hv2" && data(&c).1 != before.1);
    let old = c.world.volumes.values().find(|volume| volume.meta.uid == before.1).unwrap();
    assert_eq!(old.status.worker, Some(name("hv1")));
    assert!(old.status.firmware_of.contains(&c.vm("a").uid()));
    c.work_volumes();
    assert_eq!(c.world.volumes.len(), 1);
    c.ok(to("hv1"));
}

#[test]
fn a_migration_waits_for_the_hot_plug_of_a_disk_but_not_without_end() {
    let mut c = cluster();
    let mut vm = c.vm("a");
    vm.observed.as_mut().unwrap().applied_devices = spec().devices_checksum();
    c.put(Object::Vm(vm));
    c.ok(to("hv2"));
    c.work_volumes();
    let phase = |mut c: Cluster| {
        c.tells("hv2", "a", Ready);
        c.vm("a").migration.unwrap().phase
    };
    assert_eq!(phase(c.clone()), MigrationPhase::Preparing);

    let mut plugged = c.clone();
    plugged.sees("a", ObservedPhase::Running);
    assert_eq!(phase(plugged), MigrationPhase::Transferring);
    c.now += 31_000;
    assert_eq!(phase(c), MigrationPhase::Transferring);
}

#[test]
fn a_failed_migration_deletes_only_the_copy() {
    let mut c = transferring();
    let before = data(&c);
    c.tells("hv1", "a", Failed);
    c.work_volumes();
    assert_eq!((data(&c), c.world.volumes.len(), c.vm("a").desired), (before, 1, Power::On));
    c.ok(to("hv2"));
}

#[test]
fn a_guest_that_ends_before_the_transfer_is_not_lost() {
    let mut c = cluster();
    let before = data(&c);
    let task = begin(&mut c, to("hv2"));
    c.work_volumes();
    c.sees("a", ObservedPhase::Backoff);
    assert_eq!(c.world.tasks[&task].state, TaskState::Failed);
    c.work_volumes();
    assert_eq!((data(&c), c.world.volumes.len()), (before, 1));
    assert!(c.vm("a").should_run() && c.vm("a").migration.is_none());
}

#[test]
fn a_target_without_room_has_the_source_end_the_migration() {
    for (outcome, state, node) in [(Failed, TaskState::Failed, "hv1"), (Arrived, TaskState::Succeeded, "hv2")]
    {
        let mut c = transferring();
        c.tells("hv2", "a", Failed);
        let migration = c.vm("a").migration.expect("only the source knows where the guest is");
        assert!(migration.cancel);
        c.tells("hv1", "a", outcome);
        let task = &c.world.tasks[&migration.task];
        assert_eq!((task.state, data(&c).0.as_str()), (state, node));
        assert_eq!(task.message.starts_with("node hv2 can't take it"), state == TaskState::Failed);
    }
}

#[test]
fn nothing_is_deleted_or_started_if_either_side_may_have_the_last_writes() {
    let mut lost = transferring();
    lost.tells("hv1", "a", Absent);
    lost.tells("hv2", "a", Absent);
    let mut fenced = transferring();
    for node in ["hv2", "hv1"] {
        fenced.unreachable(node);
        fenced.ok(FenceNode { name: name(node), confirmed_off: true, force: true });
    }
    for mut c in [lost, fenced] {
        c.work_volumes();
        assert_eq!((c.world.volumes.len(), c.vm("a").desired, c.vm("a").migration), (2, Power::Off, None));
        assert!(c.world.volumes.values().all(|volume| volume.status.task.is_none()));
    }
}

#[test]
fn a_vm_that_is_lost_in_a_flush_is_named_until_its_copy_is_removed() {
    let why = |c: &Cluster, topic: &str| {
        let findings = crate::why::of_vm(&c.world, &c.vm("a"));
        findings.into_iter().find(|finding| finding.topic == topic).unwrap().text
    };
    let mut c = cluster();
    assert!(why(&c, "recovery").contains("local disks"));
    c.ok(FlushNode { node: name("hv1"), stop_unmovable: false });
    let flush = c.world.running_node_tasks().next().unwrap().meta.name.clone();
    c.ok(AdvanceTask { name: flush.clone() });
    c.work_volumes();
    c.tells("hv2", "a", Ready);
    let migration = c.vm("a").migration.unwrap();
    c.unreachable("hv1");
    c.ok(FenceNode { name: name("hv1"), confirmed_off: true, force: false });
    c.tells("hv2", "a", Absent);
    c.ok(Recover);
    c.ok(AdvanceIncidents);
    let (_, message) = settle(&mut c, &flush);
    assert!(message.contains("lost in a migration, and off: vm/a"), "{message}");
    assert_eq!(c.world.open_incidents().next().unwrap().vms[0].fate, Fate::Down);
    assert!(why(&c, "state").contains(migration.task.as_str()));

    let mut started = c.clone();
    c.ok(DeleteVolume { name: migration.copies[&name("root")].clone(), expected_revision: 0 });
    assert!(!why(&c, "state").contains(migration.task.as_str()));

    started.ok(SetReachability { node: name("hv1"), reachability: Reachability::Reachable });
    started.ok(FenceReturned { node: name("hv1") });
    started.ok(ReadyNode { node: name("hv1"), no_return: true });
    assert_eq!(started.world.lost_vms().count(), 1);
    started.ok(StartVm { name: name("a"), node: None });
    started.ok(StopVm { name: name("a") });
    assert_eq!(started.world.lost_vms().count(), 0);
}

#[test]
fn a_vm_never_runs_without_its_disk() {
    let mut c = cluster();
    assert_eq!(c.rule(to("hv3")), "target-takes-vm", "it lacks the pool");
    let method = Some(MigrationMethod::Shutdown);
    assert_eq!(c.rule(MoveVm { name: name("a"), node: Some(name("hv2")), method }), "volume-on-node");
    c.ok(CreateVolumeSnapshot { volume: name("root"), snapshot: name("s"), description: String::new() });
    c.work_volumes();
    assert_eq!(c.rule(to("hv2")), "target-takes-vm", "the snapshot would be lost");
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    assert_eq!(c.rule(StartVm { name: name("a"), node: Some(name("hv2")) }), "target-takes-vm");

    let mut c = cluster();
    c.unreachable("hv1");
    c.ok(FenceNode { name: name("hv1"), confirmed_off: true, force: false });
    assert!(c.vm("a").waits.unwrap().reason.contains("volume root is on node hv1"));
}

#[test]
fn only_a_fenced_node_is_removed_with_the_only_copy_of_a_volume() {
    let remove_node = || DeleteNode { name: name("hv2"), expected_revision: 0 };
    let mut c = cluster();
    let spec = VolumeSpec { node: Some(name("hv2")), ..VolumeSpec::new(name("fast"), GIB) };
    c.ok(CreateVolume { name: name("data"), spec });
    c.work_volumes();
    assert_eq!(c.rule(remove_node()), "node-must-be-empty");

    let mut dead = c.clone();
    dead.unreachable("hv2");
    assert_eq!(dead.rule(remove_node()), "node-must-be-empty", "it may only be off");
    dead.ok(FenceNode { name: name("hv2"), confirmed_off: true, force: false });
    dead.ok(remove_node());

    c.ok(DeleteVolume { name: name("data"), expected_revision: 0 });
    c.work_volumes();
    c.ok(remove_node());
}

#[test]
fn the_removal_of_a_dead_node_ends_that_of_its_vms_with_local_disks() {
    let remove_vm = || DeleteVm { name: name("a"), delete_volumes: true, expected_revision: 0 };
    let remove_node = || DeleteNode { name: name("hv2"), expected_revision: 0 };
    let mut c = transferring();
    c.tells("hv1", "a", Arrived);
    c.work_volumes();
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);

    let mut alive = c.clone();
    alive.ok(remove_vm());
    assert_eq!(alive.rule(remove_node()), "node-must-be-empty", "it can still delete the disk");

    c.unreachable("hv2");
    c.ok(FenceNode { name: name("hv2"), confirmed_off: true, force: false });
    assert_eq!(c.rule(remove_node()), "node-must-be-empty");
    let task = begin(&mut c, remove_vm());
    c.ok(remove_node());
    c.ok(AssignVolumeWorker { name: name("root") });
    assert_eq!(c.world.tasks[&task].state, TaskState::Succeeded);
    assert!(c.world.vms.is_empty() && c.world.volumes.is_empty());
}

#[test]
fn a_vm_can_be_removed_whose_host_has_died_in_a_rollback_with_a_start() {
    let remove = || DeleteVm { name: name("a"), delete_volumes: true, expected_revision: 0 };
    let mut c = cluster();
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    c.ok(CreateVmSnapshot { vm: name("a"), snapshot: name("s"), memory: false, description: String::new() });
    c.work_volumes();
    let task = begin(&mut c, RollBackAndStartVm { vm: name("a"), snapshot: name("s") });
    c.unreachable("hv1");
    c.ok(FenceNode { name: name("hv1"), confirmed_off: true, force: false });
    assert_eq!(c.rule(remove()), "vm-busy");
    c.ok(CancelTask { name: task });
    assert_eq!(c.rule(StartVm { name: name("a"), node: None }), "roll-back-complete");
    c.ok(remove());
}

#[test]
fn a_node_that_takes_no_new_vms_starts_those_whose_disks_it_has() {
    let mut c = cluster();
    c.ok(CreateVm { name: name("new"), spec: VmSpec { disks: vec![disk("other", GIB)], ..spec() } });
    c.work_volumes();
    for node in ["hv1", "hv2"] {
        c.ok(UpdateNode {
            name: name(node),
            schedulable: Some(false),
            on_return: None,
            isolation: None,
            on_shutdown: None,
            expected_revision: 0,
        });
    }
    assert!(c.run(StartVm { name: name("new"), node: None }).is_err());

    let mut stopped = c.clone();
    stopped.ok(StopVm { name: name("a") });
    stopped.sees("a", ObservedPhase::Stopped);
    stopped.ok(StartVm { name: name("a"), node: None });

    c.unreachable("hv1");
    c.ok(FenceNode { name: name("hv1"), confirmed_off: true, force: false });
    c.ok(SetReachability { node: name("hv1"), reachability: Reachability::Reachable });
    c.ok(FenceReturned { node: name("hv1") });
    c.ok(Recover);
    assert_eq!(c.vm("a").waits, None);
    assert!(c.vm("a").should_run() && c.vm("a").placed_on(&name("hv1")));
}

#[test]
fn a_vm_that_is_disabled_while_its_disks_are_copied_stays_disabled() {
    let mut c = transferring();
    let task = c.vm("a").migration.unwrap().task;
    c.put(crate::Object::Vm(crate::vm::Vm { desired: Power::Disabled, ..c.vm("a") }));
    c.tells("hv1", "a", Absent);
    c.tells("hv2", "a", Absent);
    assert_eq!(c.vm("a").desired, Power::Disabled);
    assert!(c.world.tasks[&task].message.starts_with("the VM was powered off"));
}

#[test]
fn what_does_not_fit_the_pools_is_refused() {
    let mut c = cluster();
    let on = |node: &str| {
        let spec = VolumeSpec { node: Some(name(node)), ..VolumeSpec::new(name("fast"), GIB) };
        CreateVolume { name: name(node), spec }
    };
    let with = |disks| CreateVm { name: name("b"), spec: VmSpec { disks, ..spec() } };
    c.ok(on("hv1"));
    c.ok(on("hv2"));
    assert_eq!(c.rule(on("hv3")), "volume-on-node");
    assert_eq!(c.rule(with(vec![disk("hv1", 0), disk("hv2", 0)])), "volume-on-node");
    assert_eq!(c.rule(DeletePool { name: name("fast") }), "pool-empty");
    assert_eq!(c.rule(SetPoolNodes { name: name("fast"), nodes: [name("hv1")].into() }), "pool-empty");
    c.ok(pool(PoolKind::Directory, "nfs"));
    let cached =
        |pool| vec![Disk { cache: Some(DiskCache::Writeback), pool: Some(name(pool)), ..disk("new", GIB) }];
    assert_eq!(c.rule(with(cached("nfs"))), "cache-safe");
    c.ok(with(cached("fast")));
}

#[test]
fn a_pool_stays_on_the_target_of_a_migration() {
    let only_on_hv1 = || SetPoolNodes { name: name("nfs"), nodes: [name("hv1")].into() };
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.ok(pool(PoolKind::Directory, "nfs"));
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks: vec![disk("root", GIB)], ..spec() } });
    c.work_volumes();
    c.running_as_made("a", "hv1");
    c.ok(to("hv2"));
    assert_eq!(c.rule(only_on_hv1()), "pool-empty");
    c.tells("hv2", "a", Failed);
    c.ok(only_on_hv1());
}

#[test]
fn qemu_7_gets_no_scsi_disk_with_an_io_thread_from_an_earlier_release() {
    let mut c = cluster();
    c.set_level(crate::feature::SCSI_COPIES - 1);
    let mut vm = c.vm("a");
    (vm.spec.io_thread, vm.spec.disks[0].bus) = (true, crate::vm::DiskBus::Scsi);
    c.put(crate::Object::Vm(vm));
    let mut facts = c.world.nodes[&name("hv2")].status.facts.clone();
    facts.hypervisor = "libvirt 9.0.0, QEMU 7.2.22".into();
    c.tells_facts("hv2", facts.clone());
    assert_eq!(c.rule(to("hv2")), "io-thread-migration");
    facts.hypervisor = "libvirt 11.3.0, QEMU 10.0.2".into();
    c.tells_facts("hv2", facts);
    c.ok(to("hv2"));
}

#[test]
fn qemu_7_gets_a_scsi_disk_with_an_io_thread_from_this_release() {
    let mut c = cluster();
    let mut vm = c.vm("a");
    vm.spec.io_thread = true;
    vm.spec.disks[0].bus = DiskBus::Scsi;
    c.put(Object::Vm(vm));
    let mut facts = c.world.nodes[&name("hv2")].status.facts.clone();
    facts.hypervisor = "libvirt 9.0.0, QEMU 7.2.22".into();
    c.tells_facts("hv2", facts);
    c.ok(to("hv2"));
}

/// VM "a" has run with this spec and a disk in "slow". Now it is off, and has the disk "new" in "fast" instead.
fn with_replaced_first_disk(base: &VmSpec) -> Cluster {
    let mut c = Cluster::newest(&["hv1"]);
    for pool in ["fast", "slow"] {
        let nodes = [name("hv1")].into();
        let spec = PoolSpec { kind: PoolKind::LocalDirectory, path: format!("/srv/{pool}"), nodes };
        c.ok(CreatePool { name: name(pool), spec });
    }
    let with_disk = |volume: &str, pool: &str| VmSpec {
        disks: vec![Disk { pool: Some(name(pool)), ..disk(volume, GIB) }],
        ..base.clone()
    };
    c.ok(CreateVm { name: name("a"), spec: with_disk("old", "slow") });
    c.work_volumes();
    c.running_as_made("a", "hv1");
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let patch = SpecPatch { spec: Some(with_disk("new", "fast")), ..SpecPatch::default() };
    c.ok(UpdateVm { name: name("a"), patch: Box::new(patch), expected_revision: 0 });
    c.work_volumes();
    c
}

#[test]
fn a_disk_that_moves_to_a_local_pool_already_ties_its_vm_to_that_node() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.ok(pool(PoolKind::LocalDirectory, "fast"));
    c.ok(pool(PoolKind::Directory, "slow"));
    let root = Disk { pool: Some(name("slow")), ..disk("root", GIB) };
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks: vec![root.clone()], ..spec() } });
    let elsewhere = VolumeSpec { node: Some(name("hv2")), ..VolumeSpec::new(name("fast"), GIB) };
    c.ok(CreateVolume { name: name("elsewhere"), spec: elsewhere });
    c.work_volumes();
    c.ok(MoveVolume { name: name("root"), pool: name("fast"), expected_revision: 0 });
    let attach = |second: Disk| {
        let spec = VmSpec { disks: vec![root.clone(), second], ..spec() };
        let patch = SpecPatch { spec: Some(spec), ..SpecPatch::default() };
        UpdateVm { name: name("a"), patch: Box::new(patch), expected_revision: 0 }
    };
    assert_eq!(c.rule(attach(disk("elsewhere", 0))), "volume-on-node");
    c.ok(attach(Disk { pool: Some(name("fast")), ..disk("new", GIB) }));
    c.work_volumes();
    assert_eq!(c.world.volumes[&name("new")].spec.node, c.world.volumes[&name("root")].spec.node);
}

/// VMs "a" and "b" are off. Each has a local disk on another node, and both have the shared image "iso".
fn with_shared_image() -> Cluster {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.ok(pool(PoolKind::LocalDirectory, "fast"));
    c.ok(pool(PoolKind::Directory, "slow"));
    c.ok(CreateVolume {
        name: name("iso"),
        spec: VolumeSpec { image: true, ..VolumeSpec::new(name("slow"), GIB) },
    });
    for (vm, node) in [("a", "hv1"), ("b", "hv2")] {
        let local = VolumeSpec { node: Some(name(node)), ..VolumeSpec::new(name("fast"), GIB) };
        c.ok(CreateVolume { name: name(vm), spec: local });
        c.work_volumes();
        let iso = Disk { cdrom: true, read_only: true, bus: DiskBus::Sata, ..disk("iso", 0) };
        c.ok(CreateVm { name: name(vm), spec: VmSpec { disks: vec![disk(vm, 0), iso], ..spec() } });
    }
    c
}

#[test]
fn an_image_does_not_move_to_a_node_on_which_one_of_its_vms_can_not_run() {
    let mut c = with_shared_image();
    assert_eq!(
        c.rule(MoveVolume { name: name("iso"), pool: name("fast"), expected_revision: 0 }),
        "volume-on-node"
    );
}

#[test]
fn local_disks_that_an_earlier_release_has_left_on_two_nodes_are_found() {
    let mut c = with_shared_image();
    let mut vm = c.vm("a");
    vm.spec.disks.push(disk("b", 0));
    c.put(Object::Vm(vm));
    assert_eq!(
        c.world.check(),
        [Violation::DisksApart { vm: name("a"), first: name("a"), second: name("b") }]
    );
    let patch =
        SpecPatch { spec: Some(VmSpec { disks: vec![disk("a", 0)], ..spec() }), ..SpecPatch::default() };
    c.ok(UpdateVm { name: name("a"), patch: Box::new(patch), expected_revision: 0 });
    assert_eq!(c.world.check(), []);
}

#[test]
fn a_cancelled_move_leaves_the_firmware_state_that_was_in_its_target_before() {
    for base in [VmSpec { tpm: true, ..spec() }, VmSpec { firmware: Firmware::Uefi, ..spec() }] {
        let mut c = with_replaced_first_disk(&base);
        let task = begin(&mut c, MoveVolume { name: name("new"), pool: name("slow"), expected_revision: 0 });
        c.ok(CancelTask { name: task.clone() });
        assert!(c.world.tasks[&task].is_over());
        assert_eq!(c.world.volumes_with_firmware_of(c.vm("a").uid()).count(), 0);
    }
}

#[test]
fn uefi_variables_in_a_pool_that_is_away_prevent_no_export() {
    let mut c = with_replaced_first_disk(&VmSpec { firmware: Firmware::Uefi, ..spec() });
    let mut unmounted = c.world.nodes[&name("hv1")].status.facts.clone();
    unmounted.storage.pools = ["fast", "slow"].map(|pool| (name(pool), PoolState::default())).into();
    c.tells_facts("hv1", unmounted);
    c.ok(ExportVm { name: name("a") });
}

#[test]
fn a_pool_stays_while_it_has_the_only_tpm_state_of_a_vm() {
    let mut c = with_replaced_first_disk(&VmSpec { tpm: true, ..spec() });
    c.ok(DeleteVolume { name: name("old"), expected_revision: 0 });
    c.work_volumes();
    let refusal = c.run(DeletePool { name: name("slow") }).expect_err("the state is there");
    assert!(refusal.detail.contains("TPM state"), "{}", refusal.detail);
    c.running_as_made("a", "hv1");
    c.ok(DeletePool { name: name("slow") });
}

#[test]
fn a_node_and_its_part_of_a_pool_stay_while_they_have_the_only_tpm_state_of_a_vm() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.ok(pool(PoolKind::LocalDirectory, "fast"));
    c.ok(CreateVm { name: name("a"), spec: VmSpec { tpm: true, disks: vec![disk("root", GIB)], ..spec() } });
    c.work_volumes();
    let mut vm = c.vm("a");
    vm.former_tpm_places.push(TpmPlace { pool: name("fast"), node: Some(name("hv2")) });
    c.put(Object::Vm(vm));
    let remove_node = || DeleteNode { name: name("hv2"), expected_revision: 0 };
    for command in [remove_node(), SetPoolNodes { name: name("fast"), nodes: [name("hv1")].into() }] {
        let refusal = c.run(command).expect_err("the state is there");
        assert!(refusal.detail.contains("TPM state"), "{}", refusal.detail);
    }
    c.unreachable("hv2");
    c.ok(FenceNode { name: name("hv2"), confirmed_off: true, force: false });
    c.ok(remove_node());
}

#[test]
fn a_moved_leftover_does_not_overwrite_the_firmware_state_of_its_former_vm() {
    let mut c = with_replaced_first_disk(&VmSpec { tpm: true, ..spec() });
    c.running_as_made("a", "hv1");
    let vm = c.vm("a").uid();
    let mut old = crate::Volume::clone(&c.world.volumes[&name("old")]);
    old.status.firmware_of = [vm].into();
    c.put(Object::Volume(old));
    let task = begin(&mut c, MoveVolume { name: name("old"), pool: name("fast"), expected_revision: 0 });
    assert!(!c.world.volumes[&name(&format!("moving-{task}"))].status.firmware_of.contains(&vm));
}

#[test]
fn a_vm_knows_where_its_tpm_state_is_until_it_has_run_with_its_new_first_disk() {
    let raw_xml = "<domain type='kvm'><os/><devices><tpm/></devices></domain>".to_owned();
    let mut c = with_replaced_first_disk(&VmSpec { raw_xml, ..spec() });
    let places = Vec::from_iter(c.vm("a").former_tpm_places.iter().map(ToString::to_string));
    assert_eq!(places, ["pool slow on hv1"]);

    let mut unmounted = c.world.nodes[&name("hv1")].status.facts.clone();
    unmounted.storage.pools = ["fast", "slow"].map(|pool| (name(pool), PoolState::default())).into();
    c.tells_facts("hv1", unmounted);
    assert_eq!(c.rule(ExportVm { name: name("a") }), "tpm-state-in-reach");

    c.running_as_made("a", "hv1");
    assert!(c.vm("a").former_tpm_places.is_empty());
}

#[test]
fn a_guest_that_has_started_without_its_tpm_state_gets_its_first_disk_only_when_it_is_off() {
    let with = |disks| {
        let spec = Some(VmSpec { disks, tpm: true, ..spec() });
        UpdateVm {
            name: name("a"),
            patch: Box::new(SpecPatch { spec, ..SpecPatch::default() }),
            expected_revision: 0,
        }
    };
    for is_redefined in [false, true] {
        let mut c = Cluster::newest(&["hv1"]);
        c.ok(CreateVm {
            name: name("a"),
            spec: VmSpec { disks: vec![disk("root", GIB)], tpm: true, ..spec() },
        });
        c.work_volumes();
        c.running_as_made("a", "hv1");
        c.ok(StopVm { name: name("a") });
        c.sees("a", ObservedPhase::Stopped);
        if is_redefined {
            let uid = c.vm("a").uid();
            c.ok(DeleteVm { name: name("a"), delete_volumes: false, expected_revision: 0 });
            c.ok(RedefineVm { name: name("a"), spec: VmSpec { tpm: true, ..spec() }, uid });
        } else {
            c.ok(with(Vec::new()));
        }
        c.running_as_made("a", "hv1");
        assert_eq!(c.rule(with(vec![disk("root", 0)])), "vm-must-be-off");
        c.ok(StopVm { name: name("a") });
        c.sees("a", ObservedPhase::Stopped);
        c.ok(with(vec![disk("root", 0)]));
    }
}

#[test]
fn xml_brings_no_unsafe_cache_to_a_shared_directory() {
    let mut c = cluster();
    c.ok(pool(PoolKind::Directory, "nfs"));
    let cached = |pool: &str, mode: &str| VmSpec {
        raw_xml: format!(
            "<domain><os/><devices><disk type='volume'><driver cache='{mode}'/><source volume='{pool}'/></disk></devices></domain>"
        ),
        disks: vec![Disk { pool: Some(name(pool)), ..disk(pool, GIB) }],
        ..spec()
    };
    let update = |spec| {
        let patch = Box::new(SpecPatch { spec: Some(spec), ..SpecPatch::default() });
        UpdateVm { name: name("b"), patch, expected_revision: 0 }
    };
    for mode in ["writeback", "unsafe", "default"] {
        assert_eq!(c.rule(CreateVm { name: name("b"), spec: cached("nfs", mode) }), "cache-safe");
    }
    c.ok(CreateVm { name: name("c"), spec: cached("fast", "writeback") });
    c.ok(CreateVm { name: name("b"), spec: cached("nfs", "none") });
    c.work_volumes();
    let unsafe_spec = VmSpec { raw_xml: cached("nfs", "unsafe").raw_xml, ..c.vm("b").spec };
    assert_eq!(c.rule(update(unsafe_spec.clone())), "cache-safe");
    // A VM that an earlier release has accepted can still be changed.
    c.put(crate::Object::Vm(crate::Vm { spec: unsafe_spec.clone(), ..c.vm("b") }));
    c.ok(update(VmSpec { tags: [name("web")].into(), ..unsafe_spec }));
}
