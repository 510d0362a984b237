//! Tests of VMs with a domain XML written by the user, and of specs that no hypervisor accepts.

use crate::Command;
use crate::command::Command::*;
use crate::command::SpecPatch;
use crate::node::NodeFacts;
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{DirectBoot, Disk, DiskBus, Machine, ObservedPhase, VmSpec};

fn cluster() -> Cluster {
    Cluster::of(&["hv1", "hv2"])
}

fn create(vm: &str, spec: VmSpec) -> Command {
    CreateVm { name: name(vm), spec }
}

fn update(vm: &str, patch: SpecPatch) -> Command {
    UpdateVm { name: name(vm), patch: Box::new(patch), expected_revision: 0 }
}

/// A cluster with volume "d1", which belongs to no VM, and XML that names its file.
fn cluster_with_volume() -> (Cluster, String) {
    let mut c = cluster();
    let spec = crate::volume::VolumeSpec::new(name("shared"), 1 << 30);
    c.ok(CreateVolume { name: name("d1"), spec });
    c.work_volumes();
    let uid = c.world.volumes[&name("d1")].meta.uid;
    (c, format!("<domain><disk type='file'><source file='/srv/vms/{uid}.raw'/></disk></domain>"))
}

/// Stores a VM as an older version did, which did not check the XML.
fn stored(c: &mut Cluster, vm: &str, raw_xml: &str) {
    c.create(vm);
    let mut stored = c.vm(vm);
    stored.spec.raw_xml = raw_xml.to_owned();
    c.put(crate::Object::Vm(stored));
}

#[test]
fn a_volume_that_stored_xml_names_is_protected() {
    let (mut c, xml) = cluster_with_volume();
    stored(&mut c, "old", &xml);
    let delete = || DeleteVolume { name: name("d1"), expected_revision: 0 };
    assert_eq!(c.rule(delete()), "volume-unused");
    assert_eq!(c.rule(create("b", VmSpec { disks: vec![disk("d1", 0)], ..spec() })), "volume-one-user");
    c.running_as_made("old", "hv1");
    let grow = ResizeVolume { name: name("d1"), size_bytes: 2 << 30, expected_revision: 0 };
    assert_eq!(c.rule(grow), "vm-must-be-off");
    let source = crate::volume::CloneSource { volume: name("d1"), snapshot: None };
    let spec = crate::volume::VolumeSpec {
        clone_of: Some(source),
        ..crate::volume::VolumeSpec::new(name("shared"), 0)
    };
    assert_eq!(c.rule(CreateVolume { name: name("d2"), spec }), "vm-must-be-off");
    assert_eq!(
        c.rule(CreateVolumeSnapshot { volume: name("d1"), snapshot: name("s"), description: String::new() }),
        "vm-must-be-off"
    );
    // The guest can write to the volume until it is off, even if its XML was changed in the meantime.
    let without = VmSpec { raw_xml: "<domain/>".to_owned(), ..c.vm("old").spec };
    let without = SpecPatch { spec: Some(without), ..SpecPatch::default() };
    assert_eq!(c.rule(update("old", without.clone())), "vm-must-be-off");
    let tag = SpecPatch { add_tags: [name("web")].into(), ..SpecPatch::default() };
    c.ok(update("old", tag));
    c.ok(StopVm { name: name("old") });
    c.sees("old", ObservedPhase::Stopped);
    c.ok(update("old", without));
    c.ok(delete());
}

#[test]
fn vms_that_an_older_version_let_share_a_volume_do_not_run_at_once() {
    let (mut c, xml) = cluster_with_volume();
    c.ok(create("a", VmSpec { disks: vec![disk("d1", 0)], ..spec() }));
    stored(&mut c, "old", &xml);
    c.running_as_made("old", "hv1");
    assert_eq!(c.rule(StartVm { name: name("a"), node: None }), "volume-one-user");
    c.ok(StopVm { name: name("old") });
    c.sees("old", ObservedPhase::Stopped);
    c.running_as_made("a", "hv2");
    assert_eq!(c.rule(StartVm { name: name("old"), node: None }), "volume-one-user");
    // When the VM is removed with its volumes, a volume that another VM uses too is kept.
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    c.ok(DeleteVm { name: name("a"), delete_volumes: true, expected_revision: 0 });
    assert!(!c.world.vms.contains_key(&name("a")) && c.world.volumes.contains_key(&name("d1")));
}

#[test]
fn new_xml_names_no_volume_file() {
    let (mut c, xml) = cluster_with_volume();
    let raw = |raw_xml: &str| VmSpec { raw_xml: raw_xml.to_owned(), ..spec() };
    assert_eq!(c.rule(create("a", raw(&xml))), "volume-as-disk");
    assert_eq!(c.rule(create("a", raw(&xml.replace('-', "&#45;")))), "volume-as-disk");
    let uid = c.world.volumes[&name("d1")].meta.uid;
    let (kernel, initrd) = ("/srv/boot/vmlinuz".to_owned(), format!("/srv/vms/{uid}.raw"));
    let boot = Some(DirectBoot { kernel, initrd, cmdline: String::new() });
    assert_eq!(c.rule(create("a", VmSpec { boot: boot.map(Box::new), ..spec() })), "volume-as-disk");
    c.ok(create("a", raw("<domain/>")));
    let patch = SpecPatch { spec: Some(raw(&xml)), ..SpecPatch::default() };
    assert_eq!(c.rule(update("a", patch)), "volume-as-disk");
}

#[test]
fn cores_count_as_the_next_power_of_two() {
    let mut c = Cluster::newest(&["hv1"]);
    let facts = NodeFacts { cpus: 64, ..c.world.nodes[&name("hv1")].status.facts.clone() };
    c.tells_facts("hv1", facts);
    assert_eq!(c.rule(create("a", VmSpec { vcpus: 198, sockets: 3, ..spec() })), "vcpus-of-machine");
    c.ok(create("a", VmSpec { vcpus: 192, sockets: 2, ..spec() }));
}

#[test]
fn what_no_hypervisor_takes_is_refused() {
    let mut c = cluster();
    let facts = NodeFacts { cpus: 64, memory_mib: 4096, ..NodeFacts::default() };
    c.ok(Report { node: name("hv1"), session: 1, vms: vec![], volumes: vec![], facts: Some(facts) });
    let boot = DirectBoot { kernel: "boot/vmlinuz".into(), initrd: String::new(), cmdline: String::new() };
    let read_only = Disk { bus: DiskBus::Sata, read_only: true, ..disk("d1", 1 << 30) };
    let with = |disk: &Disk| VmSpec { disks: vec![disk.clone()], ..spec() };
    assert_eq!(c.rule(create("a", VmSpec { boot: Some(Box::new(boot)), ..spec() })), "path-absolute");
    assert_eq!(c.rule(create("a", VmSpec { vcpus: 512, ..spec() })), "vcpus-of-machine");
    assert_eq!(c.rule(create("a", with(&read_only))), "disk-writable-on-sata");
    c.ok(create("a", with(&Disk { bus: DiskBus::Scsi, ..read_only.clone() })));
    assert_eq!(
        c.rule(create("b", VmSpec { vcpus: 256, machine: Machine::Q35, ..spec() })),
        "vcpus-of-machine"
    );
    assert_eq!(c.rule(create("b", VmSpec { memory_mib: (8 << 20) + 1, ..spec() })), "memory-of-machine");
    c.ok(create("b", VmSpec { vcpus: 255, ..spec() }));
    let change = |spec| update("a", SpecPatch { spec: Some(spec), ..SpecPatch::default() });
    assert_eq!(c.rule(change(VmSpec { vcpus: 256, ..c.vm("a").spec })), "vcpus-of-machine");

    // If an older version has accepted an invalid spec, everything else in it can be changed, and the invalid
    // parts can be corrected.
    let mut old = c.vm("a");
    (old.spec.vcpus, old.spec.disks) = (512, vec![read_only]);
    c.put(crate::Object::Vm(old));
    c.ok(change(VmSpec { priority: 7, ..c.vm("a").spec }));
    c.ok(change(VmSpec { vcpus: 2, ..c.vm("a").spec }));
}

#[test]
fn an_import_keeps_its_uuid_unless_that_is_taken() {
    let mut c = cluster();
    let uid = crate::Uid::from_random(77);
    let import = |vm: &str| RedefineVm { name: name(vm), spec: spec(), uid };
    c.ok(import("a"));
    c.ok(import("b"));
    assert_eq!(c.vm("a").uid(), uid);
    assert_ne!(c.vm("b").uid(), uid);
    c.ok(DeleteVm { name: name("a"), delete_volumes: false, expected_revision: 0 });
    c.ok(import("c"));
    assert_eq!(c.vm("c").uid(), uid);
}

fn tells_machines(c: &mut Cluster, node: &str, machines: &[&str]) {
    let machines = machines.iter().map(|machine| (*machine).to_owned()).collect();
    let facts = NodeFacts { cpus: 4, memory_mib: 4096, machines, ..NodeFacts::default() };
    c.ok(Report { node: name(node), session: 1, vms: vec![], volumes: vec![], facts: Some(facts) });
}

#[test]
fn a_vm_keeps_the_machine_type_of_its_first_start() {
    let mut c = Cluster::of(&["hv1", "hv2"]);
    let machine = |c: &Cluster, vm: &str| -> String { c.vm(vm).machine_type };
    c.running("before", "hv1");
    assert_eq!(machine(&c, "before"), "", "no node has told its types");
    let newest = || update("before", SpecPatch { newest_machine: true, ..SpecPatch::default() });
    assert_eq!(c.rule(newest()), "machine-known");

    tells_machines(&mut c, "hv1", &["pc-i440fx-7.2", "pc-i440fx-10.0"]);
    tells_machines(&mut c, "hv2", &["pc-i440fx-7.2"]);
    c.running("a", "hv1");
    assert_eq!(machine(&c, "a"), "pc-i440fx-7.2");
    c.ok(RestartVm { name: name("before"), grace_seconds: 0 });
    assert_eq!(machine(&c, "before"), "pc-i440fx-7.2");

    // hv2 is upgraded. The VM keeps its machine type until a user requests a newer one, which takes effect at
    // a restart.
    tells_machines(&mut c, "hv2", &["pc-i440fx-7.2", "pc-i440fx-10.0"]);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    c.running_as_made("a", "hv1");
    let generation = c.vm("a").spec_generation;
    assert_eq!(machine(&c, "a"), "pc-i440fx-7.2");
    c.ok(update("a", SpecPatch { newest_machine: true, ..SpecPatch::default() }));
    assert_eq!((machine(&c, "a").as_str(), c.vm("a").spec_generation), ("pc-i440fx-10.0", generation + 1));

    // A node with an older QEMU is added. The VM can't run there.
    tells_machines(&mut c, "hv2", &["pc-i440fx-7.2"]);
    let refusal =
        c.run(MigrateVm { name: name("a"), node: Some(name("hv2")), method: None }).expect_err("refused");
    assert!(refusal.detail.contains("has no machine type pc-i440fx-10.0"), "{refusal}");
}
