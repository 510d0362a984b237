//! What can change while a VM runs: its disks, its size, its volumes' names. And snapshots of its disks.

use std::collections::BTreeSet;

use crate::Command;
use crate::command::Command::*;
use crate::command::{SpecPatch, VmReport};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Disk, DiskBus, Observed, ObservedPhase, VmSpec};

const GIB: u64 = 1 << 30;

fn create(vm: &str, disks: Vec<Disk>) -> Command {
    CreateVm { name: name(vm), spec: VmSpec { disks, max_vcpus: 4, max_memory_mib: 2048, ..spec() } }
}

fn with(spec: VmSpec) -> Command {
    let patch = Box::new(SpecPatch { spec: Some(spec), ..SpecPatch::default() });
    UpdateVm { name: name("a"), patch, expected_revision: 0 }
}

fn running(disks: Vec<Disk>) -> Cluster {
    let mut c = Cluster::newest(&["hv1"]);
    c.ok(create("a", disks));
    c.work_volumes();
    c.running_as_made("a", "hv1");
    c
}

/// The node reports which removed disks the guest no longer has.
fn released(c: &mut Cluster, removed_disks: BTreeSet<crate::Uid>) {
    let vm = c.vm("a");
    let seen = vm.observed.clone().expect("it was seen");
    let observed = Some(Observed { removed_disks, ..seen });
    let report = VmReport { observed, ..VmReport::new(vm.uid()) };
    c.ok(Report { node: name("hv1"), session: 1, vms: vec![report], volumes: vec![], facts: None });
}

#[test]
fn a_removed_disk_stays_in_use_until_the_guest_has_released_it() {
    let mut c = running(vec![disk("root", GIB), disk("data", GIB)]);
    let before = c.vm("a");
    let without = VmSpec { disks: vec![disk("root", GIB)], ..before.spec.clone() };
    c.ok(with(without.clone()));
    let now = c.vm("a");
    assert_eq!((now.spec.disks.len(), now.spec_generation), (1, before.spec_generation), "no restart");
    let removal = now.leaving_disks[0].removal;
    let elsewhere = || create("b", vec![disk("data", 0)]);
    assert_eq!(c.rule(elsewhere()), "volume-one-user");
    assert_eq!(c.rule(DeleteVolume { name: name("data"), expected_revision: 0 }), "volume-unused");
    assert_eq!(c.rule(with(before.spec.clone())), "disk-removed-first");
    released(&mut c, BTreeSet::from([before.uid()]));
    assert_eq!(c.rule(elsewhere()), "volume-one-user", "a report about something else ends nothing");
    released(&mut c, BTreeSet::from([removal]));
    c.ok(elsewhere());
    // A guest that is off has no disks.
    c.ok(DeleteVm { name: name("b"), delete_volumes: false, expected_revision: 0 });
    c.ok(with(before.spec));
    c.ok(with(without));
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    c.ok(elsewhere());
}

#[test]
fn first_disks_and_sata_disks_stay_while_the_vm_runs() {
    let sata = Disk { bus: DiskBus::Sata, ..disk("sata", GIB) };
    let mut c = running(vec![disk("root", GIB), sata.clone()]);
    let old = c.vm("a").spec;
    assert_eq!(c.rule(with(VmSpec { disks: vec![sata], ..old.clone() })), "vm-must-be-off");
    assert_eq!(c.rule(with(VmSpec { disks: vec![disk("root", GIB)], ..old.clone() })), "vm-must-be-off");
    let other_bus = Disk { bus: DiskBus::Scsi, ..disk("root", GIB) };
    let disks = vec![other_bus, old.disks[1].clone()];
    assert_eq!(c.rule(with(VmSpec { disks, ..old })), "vm-must-be-off");
}

#[test]
fn a_vm_grows_within_its_limits() {
    let mut c = running(vec![]);
    let old = c.vm("a");
    c.ok(with(VmSpec { vcpus: 4, memory_mib: 2048, ..old.spec.clone() }));
    assert_eq!(c.vm("a").spec_generation, old.spec_generation, "no restart");
    assert_eq!(c.rule(with(VmSpec { vcpus: 5, ..old.spec.clone() })), "within-limit");
    c.ok(with(VmSpec { vcpus: 5, max_vcpus: 8, ..old.spec.clone() }));
    assert_eq!(c.vm("a").spec_generation, old.spec_generation + 1, "another limit needs a restart");
}

#[test]
fn a_size_that_waits_with_another_change_is_listed_as_pending() {
    let mut c = running(vec![]);
    c.ok(with(VmSpec { max_vcpus: 8, ..c.vm("a").spec }));
    c.ok(with(VmSpec { memory_mib: 2048, ..c.vm("a").spec }));
    let pending: Vec<&str> = c.vm("a").pending_settings().into_iter().map(|(setting, ..)| setting).collect();
    assert_eq!(pending, ["Memory", "Most vCPUs"]);
}

#[test]
fn a_size_that_replaces_its_limit_needs_a_restart() {
    let mut c = running(vec![]);
    let old = c.vm("a");
    c.ok(with(VmSpec { vcpus: 4, max_vcpus: 0, memory_mib: 2048, max_memory_mib: 0, ..old.spec.clone() }));
    assert_eq!(c.vm("a").spec_generation, old.spec_generation + 1);
}

#[test]
fn what_a_guest_and_its_qemu_can_take_is_counted() {
    let mut c = Cluster::newest(&["hv1"]);
    let half = (4096 - 512) / 2;
    for vm in ["a", "b"] {
        c.ok(CreateVm { name: name(vm), spec: VmSpec { max_memory_mib: half, ..spec() } });
    }
    c.running_as_made("a", "hv1");
    let refusal = c.run(StartVm { name: name("b"), node: None }).expect_err("no room");
    assert!(refusal.detail.contains("has 1721 MiB free, the VM needs 1863 MiB"), "{refusal}");
}

#[test]
fn the_guests_own_node_takes_the_snapshot_while_it_runs() {
    let mut c = running(vec![disk("root", GIB), disk("data", GIB)]);
    let uid = c.vm("a").uid();
    c.ok(CreateVmSnapshot { vm: name("a"), snapshot: name("s"), memory: true, description: String::new() });
    let saved = |volume: &str| {
        let snapshot = &c.world.volumes[&name(volume)].status.snapshots[0];
        (snapshot.state_of, snapshot.memory)
    };
    assert_eq!((saved("root"), saved("data")), ((Some(uid), true), (None, false)), "beside the first disk");
    for volume in ["root", "data"] {
        let volume = &c.world.volumes[&name(volume)];
        assert_eq!((volume.copied_from(), volume.status.worker.clone()), (Some(uid), Some(name("hv1"))));
    }
    c.work_volumes();
    assert!(c.world.volumes.values().all(|volume| volume.copied_from().is_none() && !volume.has_work()));
    assert_eq!(c.rule(RollBackVm { vm: name("a"), snapshot: name("s") }), "vm-must-be-off");
}

#[test]
fn a_volume_is_renamed_under_a_running_vm() {
    let mut c = running(vec![disk("root", GIB)]);
    let rename =
        |from: &str, to: &str| RenameVolume { name: name(from), new_name: name(to), expected_revision: 0 };
    let uid = c.world.volumes[&name("root")].meta.uid;
    c.ok(rename("root", "a-root"));
    assert_eq!(c.vm("a").spec.disks[0].volume, name("a-root"));
    assert_eq!(c.world.volumes[&name("a-root")].meta.uid, uid);
    assert_eq!(c.world.volume_user(&name("a-root")), Some(&name("a")));
    assert_eq!(c.rule(rename("root", "x")), "must-exist");
    c.ok(create("b", vec![disk("other", GIB)]));
    c.work_volumes();
    assert_eq!(c.rule(rename("other", "a-root")), "name-taken");
}

#[test]
fn a_running_vm_gets_no_disk_that_is_being_rolled_back() {
    let mut c = running(vec![disk("root", GIB)]);
    let spec = c.world.volumes[&name("root")].spec.clone();
    c.ok(CreateVolume { name: name("data"), spec });
    c.work_volumes();
    c.ok(CreateVolumeSnapshot { volume: name("data"), snapshot: name("s"), description: String::new() });
    c.work_volumes();
    c.ok(RollBackVolume { volume: name("data"), snapshot: name("s") });
    let spec = VmSpec { disks: vec![disk("root", GIB), disk("data", 0)], ..c.vm("a").spec };
    assert_eq!(c.rule(with(spec.clone())), "disk-not-copied");
    c.work_volumes();
    c.ok(with(spec));
}
