//! Serial numbers, PCI addresses and the generation ID.

use std::sync::Arc;

use crate::command::Command::*;
use crate::command::{GuestFacts, SpecEdit, SpecPatch, VmReport, spec_of_clone};
use crate::drive::Drive;
use crate::network::Attachment;
use crate::pci::{self, PciAddress};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Disk, DiskBus, Firmware, Machine, Nic, NicModel, ObservedPhase, Smbios, VmSpec};
use crate::{Command, Rejection, Vm, World};

const MIB: u64 = 1 << 20;

fn nic() -> Nic {
    Nic::new(Attachment::Bridge("br0".into()))
}

fn at(text: &str) -> PciAddress {
    text.parse().unwrap()
}

fn replace(spec: VmSpec) -> Command {
    UpdateVm {
        name: name("a"),
        patch: Box::new(SpecPatch { spec: Some(spec), ..Default::default() }),
        expected_revision: 0,
    }
}

fn serials(spec: &VmSpec) -> Vec<String> {
    spec.disks.iter().map(Disk::serial_number).collect()
}

fn addresses(c: &Cluster) -> Vec<String> {
    let spec = c.vm("a").spec;
    pci::of_nics_and_disks(&spec)
        .chain(spec.pci_addresses.clone())
        .map(|(_, address)| address.to_string())
        .collect()
}

/// The node reports the guest's NIC, disk and balloon at these addresses. Returns the number of changed objects.
fn report(c: &mut Cluster, spec_generation: u64, slots: [&str; 3]) -> usize {
    let vm = c.vm("a");
    let keys =
        [pci::nic_key(vm.spec.nics[0].mac.unwrap()), pci::disk_key(&name("root")), "balloon".to_owned()];
    let facts = GuestFacts {
        spec_generation,
        pci_addresses: keys.into_iter().zip(slots.map(at)).collect(),
        ..GuestFacts::default()
    };
    let vms = vec![VmReport { facts: Some(facts), ..VmReport::new(vm.uid()) }];
    c.ok(Report { node: name("hv1"), session: 1, vms, volumes: vec![], facts: None })
}

fn plain() -> VmSpec {
    VmSpec { disks: vec![disk("root", MIB)], nics: vec![nic()], ..spec() }
}

fn running(mut c: Cluster) -> Cluster {
    c.ok(CreateVm { name: name("a"), spec: plain() });
    c.work_volumes();
    c.running_as_made("a", "hv1");
    c
}

#[test]
fn the_first_addresses_are_stored_and_stay() {
    let mut c = running(Cluster::newest(&["hv1"]));
    assert_eq!(report(&mut c, 7, ["00:03", "00:06", "00:07"]), 0, "the node knew another spec");
    assert_eq!(report(&mut c, 1, ["00:0a", "00:06", "00:07"]), 1);
    assert_eq!(report(&mut c, 1, ["00:03", "00:04", "00:05"]), 0);
    let before = c.vm("a");
    assert_eq!(c.ok(replace(plain())), 0, "a spec without them changes nothing");
    assert_eq!(c.ok(replace(before.spec.clone())), 0);
    assert_eq!(addresses(&c), ["00:0a", "00:06", "00:07"]);
    assert_eq!(before.spec_generation, 1, "no restart is pending");
}

#[test]
fn a_cluster_that_is_being_upgraded_stores_none_of_it() {
    let mut c = running(Cluster::of(&["hv1"]));
    assert_eq!(report(&mut c, 1, ["00:03", "00:06", "00:07"]), 0);
    assert_eq!((c.vm("a").spec.generation_id, c.vm("a").spec.disks[0].serial.as_str()), (None, ""));
    let nics = vec![Nic { model: NicModel::Vmxnet3, ..nic() }];
    assert_eq!(c.rule(CreateVm { name: name("b"), spec: VmSpec { nics, ..spec() } }), "feature-level");
}

#[test]
fn given_addresses_are_checked_and_displace_the_machines_own_devices() {
    let mut c = running(Cluster::newest(&["hv1"]));
    report(&mut c, 1, ["00:03", "00:06", "00:07"]);
    let with_nic_at = |text| VmSpec { nics: vec![Nic { pci_address: Some(at(text)), ..nic() }], ..plain() };
    for (text, rule) in [("00:06", "pci-address-once"), ("00:01", "pci-address"), ("03:00", "pci-address")] {
        assert_eq!(c.rule(replace(with_nic_at(text))), rule, "{text}");
    }
    c.ok(replace(with_nic_at("00:07")));
    assert_eq!((addresses(&c), c.vm("a").spec_generation), (vec!["00:07".into(), "00:06".into()], 2));
    assert_eq!(report(&mut c, 2, ["00:03", "00:06", "00:07"]), 0, "the balloon moves at the next start");
}

#[test]
fn another_machine_or_bus_gets_new_addresses() {
    let mut c = running(Cluster::newest(&["hv1"]));
    report(&mut c, 1, ["00:03", "00:06", "00:07"]);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let mut spec = c.vm("a").spec;
    spec.disks[0].bus = DiskBus::Scsi;
    c.ok(replace(spec));
    assert_eq!(addresses(&c), ["00:03", "00:07"]);
    c.ok(replace(VmSpec { machine: Machine::Q35, ..c.vm("a").spec }));
    assert_eq!(addresses(&c), [""; 0]);
}

#[test]
fn serial_numbers_are_unique_and_survive_renames_and_clones() {
    let mut c = Cluster::newest(&["hv1"]);
    let disks = vec![disk("a-postgres-primary-1-root", MIB), disk("a-postgres-primary-1-data", MIB)];
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks, ..spec() } });
    c.work_volumes();
    let expected = ["a-postgres-primary-1", "a-postgres-primary-2"];
    c.ok(RenameVolume {
        name: name("a-postgres-primary-1-data"),
        new_name: name("data"),
        expected_revision: 0,
    });
    let spec = spec_of_clone(&c.world, &c.vm("a"), &name("b")).unwrap();
    c.ok(CloneVm { source: name("a"), name: name("b"), spec, start: false });
    let (a, b) = (c.vm("a").spec, c.vm("b").spec);
    assert!(serials(&a) == expected && serials(&b) == expected, "{a:?} {b:?}");
    assert!(b.generation_id.is_some() && a.generation_id != b.generation_id);
    let mut twice = a;
    twice.disks[1].serial = expected[0].into();
    assert_eq!(c.rule(replace(twice)), "serial-once");
}

#[test]
fn a_vm_of_an_older_release_keeps_what_its_guest_sees() {
    let mut c = running(Cluster::newest(&["hv1"]));
    let mut old = c.vm("a");
    (old.spec.generation_id, old.spec.disks[0].serial) = (None, String::new());
    c.put(crate::Object::Vm(old));
    c.ok(replace(VmSpec { priority: 7, ..plain() }));
    c.ok(RenameVolume { name: name("root"), new_name: name("system"), expected_revision: 0 });
    let vm = c.vm("a");
    assert_eq!(
        (serials(&vm.spec), vm.spec.generation_id, vm.spec_generation),
        (vec!["root".into()], None, 1)
    );
}

#[test]
fn a_given_uuid_must_be_free_and_secure_boot_needs_new_variables() {
    let mut c = Cluster::newest(&["hv1"]);
    let (uid, uefi) =
        (crate::Uid::from_random(5), VmSpec { firmware: Firmware::Uefi, machine: Machine::Q35, ..spec() });
    c.ok(CreateVmWithUid { name: name("a"), spec: uefi.clone(), uid });
    assert_eq!(c.vm("a").uid(), uid);
    assert_eq!(c.rule(CreateVmWithUid { name: name("b"), spec: spec(), uid }), "uuid-taken");
    c.running_as_made("a", "hv1");
    assert_eq!(c.rule(replace(VmSpec { firmware: Firmware::SecureBoot, ..uefi })), "secure-boot-keys");
}

fn on_scsi(volumes: &[&str]) -> VmSpec {
    let disks = volumes.iter().map(|volume| Disk { bus: DiskBus::Scsi, ..disk(volume, MIB) });
    VmSpec { disks: disks.collect(), ..spec() }
}

fn drive_addresses(c: &Cluster) -> Vec<String> {
    let text = |disk: &Disk| disk.drive_address.map(|address| address.to_string()).unwrap_or_default();
    c.vm("a").spec.disks.iter().map(text).collect()
}

#[test]
fn a_disk_keeps_the_drive_address_that_its_guest_has_seen() {
    let mut c = Cluster::newest(&["hv1"]);
    c.ok(CreateVm { name: name("a"), spec: on_scsi(&["root", "old", "data"]) });
    c.work_volumes();
    c.ok(StartVm { name: name("a"), node: None });
    let vm = c.vm("a");
    let drive = |text: &str| Drive { bus: DiskBus::Scsi, address: text.parse().unwrap() };
    let drives =
        [("root", "0:0"), ("old", "0:1"), ("data", "1:0")].map(|(volume, at)| (name(volume), drive(at)));
    let facts =
        GuestFacts { spec_generation: vm.spec_generation, drives: drives.into(), ..GuestFacts::default() };
    let vms = vec![VmReport { facts: Some(facts), ..VmReport::new(vm.uid()) }];
    c.ok(Report { node: name("hv1"), session: 1, vms, volumes: vec![], facts: None });
    c.ok(replace(on_scsi(&["root", "data"])));
    assert_eq!(drive_addresses(&c), ["0:0", "1:0"]);
    assert_eq!(c.vm("a").spec_generation, vm.spec_generation, "it needs no restart");
}

#[test]
fn a_drive_address_fits_its_bus_and_goes_with_it() {
    let mut c = Cluster::newest(&["hv1"]);
    let mut spec = on_scsi(&["root", "data"]);
    spec.disks.iter_mut().for_each(|disk| disk.drive_address = "0:9".parse().ok());
    assert_eq!(c.rule(CreateVm { name: name("a"), spec: spec.clone() }), "drive-address-once");
    spec.disks[1].bus = DiskBus::Sata;
    assert_eq!(c.rule(CreateVm { name: name("a"), spec: spec.clone() }), "drive-address");
    spec.disks[1].drive_address = "0:5".parse().ok();
    c.ok(CreateVm { name: name("a"), spec: spec.clone() });
    spec.disks[0].bus = DiskBus::Virtio;
    c.ok(replace(spec));
    assert_eq!(drive_addresses(&c), ["", "0:5"]);
}

#[test]
fn a_boot_order_follows_its_disks_unless_it_is_given() {
    let mut c = Cluster::newest(&["hv1"]);
    let booting = |volumes: &[&str]| VmSpec {
        boot_order: ["cdrom", "disk3", "disk2"].map(|text| text.parse().unwrap()).into(),
        ..on_scsi(volumes)
    };
    assert_eq!(c.rule(CreateVm { name: name("a"), spec: booting(&["root"]) }), "boot-device-exists");
    c.ok(CreateVm { name: name("a"), spec: booting(&["root", "old", "system"]) });
    c.work_volumes();
    let order = |c: &Cluster| Vec::from_iter(c.vm("a").spec.boot_order.iter().map(ToString::to_string));
    assert_eq!(c.rule(replace(booting(&["root", "system"]))), "boot-device-exists");
    c.ok(replace(booting(&["root", "system", "old"])));
    assert_eq!(order(&c), ["cdrom", "disk3", "disk2"]);
    let patch = Box::new(SpecPatch { edit: Some(Arc::new(RemoveSecondDisk)), ..SpecPatch::default() });
    c.ok(UpdateVm { name: name("a"), patch, expected_revision: 0 });
    assert_eq!(order(&c), ["cdrom", "disk2"]);
}

#[derive(Debug)]
struct RemoveSecondDisk;

impl SpecEdit for RemoveSecondDisk {
    fn apply(&self, _: &World, vm: &Vm) -> Result<VmSpec, Rejection> {
        let mut spec = vm.spec.clone();
        spec.disks.remove(1);
        Ok(spec)
    }

    fn gives_boot_order(&self) -> bool {
        false
    }
}

#[test]
fn smbios_values_stay_until_they_are_cleared() {
    let mut c = Cluster::newest(&["hv1"]);
    let with = |serial: &str| VmSpec {
        smbios: Some(Box::new(Smbios { serial: serial.into(), ..Smbios::default() })),
        ..spec()
    };
    c.ok(CreateVm { name: name("a"), spec: with("7") });
    c.ok(replace(spec()));
    assert_eq!(c.vm("a").spec.smbios, with("7").smbios);
    c.ok(replace(with("")));
    assert_eq!(c.vm("a").spec.smbios, None);
}

#[test]
fn behind_a_dmi_bridge_new_devices_need_no_pcie_port() {
    let mut c = Cluster::newest(&["hv1"]);
    let pci_addresses = [(pci::DMI_BRIDGE.to_owned(), at("00:1e"))].into();
    let mut spec = VmSpec { pci_addresses, ..plain() };
    assert_eq!(c.rule(CreateVm { name: name("a"), spec: spec.clone() }), "pci-address");
    spec.machine = Machine::Q35;
    c.ok(CreateVm { name: name("a"), spec });
    assert_eq!(addresses(&c), ["06:12", "06:13", "00:1e"]);
    let mut spec = c.vm("a").spec;
    spec.nics[0].pci_address = Some(at("0a:00"));
    assert_eq!(c.rule(replace(spec)), "pci-address");
}

#[test]
fn the_generation_of_a_seed_never_falls() {
    let with = |generation| {
        let cloud_init = crate::vm::CloudInit { generation, ..Default::default() };
        VmSpec { cloud_init: Some(cloud_init), ..spec() }
    };
    let change = |generation| {
        let patch = SpecPatch { spec: Some(with(generation)), ..SpecPatch::default() };
        UpdateVm { name: name("a"), patch: Box::new(patch), expected_revision: 0 }
    };
    let mut c = Cluster::newest(&["hv1"]);
    c.ok(CreateVm { name: name("a"), spec: with(0) });
    c.ok(change(2));
    c.ok(change(0));
    assert_eq!(c.vm("a").spec.cloud_init.unwrap().generation, 2);
    assert_eq!(c.rule(change(1)), "generation-rises");
}

#[test]
fn a_whole_spec_without_the_instance_id_does_not_set_the_guest_up_again() {
    let with = |instance_id: &str| {
        let cloud_init = crate::vm::CloudInit { instance_id: instance_id.to_owned(), ..Default::default() };
        VmSpec { cloud_init: Some(cloud_init), ..spec() }
    };
    let mut c = Cluster::newest(&["hv1"]);
    c.ok(CreateVm { name: name("a"), spec: with("i-1") });
    for (given, stored) in [("", "i-1"), ("i-2", "i-2")] {
        let patch = SpecPatch { spec: Some(with(given)), ..SpecPatch::default() };
        c.ok(UpdateVm { name: name("a"), patch: Box::new(patch), expected_revision: 0 });
        assert_eq!(c.vm("a").spec.cloud_init.unwrap().instance_id, stored);
    }
}
