//! VMs and profiles as the first version stored them.

use std::collections::BTreeSet;

use pvc_model::boot::BootKind;
use pvc_model::network::{Attachment, HostNetwork, Vni};
use pvc_model::pool::{Pool, PoolKind, PoolSpec};
use pvc_model::profile::{Profile, ProfileSpec};
use pvc_model::vm::{
    CloudInit, DirectBoot, Disk, DiskBus, Firmware, GuestOs, IoLimits, LeavingDisk, Machine, Migration,
    MigrationMethod, MigrationPhase, Nic, NicModel, Observed, ObservedPhase, Placement, Power, Rate, VmSpec,
    Waiting,
};
use pvc_model::{Object, Timestamp, Uid, Vm};
use pvc_proto::v1;

use crate::goldens::{check, meta, name};

fn vm_spec() -> VmSpec {
    VmSpec {
        vcpus: 2,
        memory_mib: 1024,
        disks: vec![Disk {
            volume: name("web1-root"),
            bus: DiskBus::Scsi,
            read_only: true,
            create_bytes: 1 << 30,
            pool: Some(name("shared")),
            image: None,
            image_snapshot: None,
            cdrom: false,
            limits: IoLimits::default(),
            cache: Default::default(),
            serial: String::new(),
            pci_address: None,
            drive_address: None,
        }],
        nics: vec![Nic {
            mac: Some("52:54:00:12:34:56".parse().unwrap()),
            model: NicModel::E1000e,
            ..Nic::new(Attachment::Bridge("pvcbr0".into()))
        }],
        tags: [name("prod"), name("web")].into(),
        notes: [("owner".to_string(), "Ada".to_string())].into(),
        boot: Some(Box::new(DirectBoot {
            kernel: "/var/lib/pvc/vmlinuz".into(),
            initrd: "/var/lib/pvc/initrd".into(),
            cmdline: "console=ttyS0".into(),
        })),
        migration_method: MigrationMethod::Shutdown,
        migration_max_downtime_ms: 250,
        node_limit: [name("hv1"), name("hv2")].into(),
        home: Some(name("hv1")),
        max_restarts: 7,
        raw_xml: "<domain/>".into(),
        cpu_model: "EPYC".into(),
        machine: Machine::Q35,
        shutdown_grace_seconds: 60,
        recover: true,
        priority: 100,
        firmware: Firmware::Bios,
        tpm: false,
        os: GuestOs::Linux,
        cloud_init: None,
        screen: true,
        max_vcpus: 0,
        max_memory_mib: 0,
        boot_order: Vec::new(),
        io_thread: false,
        watchdog: false,
        sockets: 0,
        threads: 0,
        admin_only: false,
        protected: false,
        generation_id: None,
        pci_addresses: Default::default(),
        smbios: None,
        hardware_version: 0,
    }
}

#[test]
fn vm() {
    let observed = Observed {
        node: name("hv1"),
        epoch: 5,
        phase: ObservedPhase::Running,
        reason: "as asked".into(),
        seen_intent: 11,
        boot_generation: 2,
        spec_generation: 3,
        restarts: 1,
        since: Timestamp(1_795_000_002_000),
        removed_disks: BTreeSet::new(),
        applied_devices: 0,
        defers_devices: false,
        paused: false,
        forced_off: false,
        start_refused: false,
    };
    let migration = Migration {
        from: name("hv1"),
        to: name("hv2"),
        phase: MigrationPhase::Transferring,
        permanent: true,
        cancel: true,
        task: name("t-9"),
        target_address: "10.0.0.2".into(),
        data_address: None,
        bandwidth_mib: 0,
        source_absent: true,
        copies: Default::default(),
    };
    let mut vm = Vm {
        meta: meta("web1"),
        spec: vm_spec(),
        desired: Power::On,
        placement: Some(Placement { node: name("hv1"), epoch: 5 }),
        observed: Some(observed),
        migration: Some(Box::new(migration)),
        migrated_from: Some(name("hv3")),
        boot_generation: 2,
        spec_generation: 3,
        intent: 12,
        release: true,
        off_grace_seconds: 30,
        task: Some(name("t-9")),
        deleting: true,
        delete_volumes: true,
        confirmed: 0,
        waits: None,
        machine_type: String::new(),
        cpu: Default::default(),
        leaving_disks: Vec::new(),
        disk_move: None,
        cloud_init_result: None,
        reseeded_in: 0,
        seed_nics: Vec::new(),
        cached_boot: None,
        resume_intent: 0,
        running_settings: Default::default(),
        refused_by: BTreeSet::new(),
        last_restart: None,
        former_tpm_places: Vec::new(),
        unfound_disks: Default::default(),
    };
    check("vm.bin", Object::Vm(vm.clone()));
    vm.spec.recover = false;
    vm.spec.priority = 900;
    check("vm-recovery.bin", Object::Vm(vm.clone()));
    vm.waits = Some(Waiting { reason: "no node takes it".into(), since: Timestamp(1_795_000_004_000) });
    check("vm-waits.bin", Object::Vm(vm.clone()));
    vm.spec.nics = vec![
        Nic {
            mac: Some("52:54:00:12:34:57".parse().unwrap()),
            model: NicModel::Rtl8139,
            link_up: false,
            rate_in: Some(Rate { average_kbit: 8000, peak_kbit: Some(16_000), burst_kib: Some(512) }),
            rate_out: Some(Rate { average_kbit: 4000, peak_kbit: None, burst_kib: None }),
            spoof_check: false,
            addresses: vec!["192.0.2.7".parse().unwrap(), "2001:db8::7".parse().unwrap()],
            ..Nic::new(Attachment::Network(Vni::new(1001).unwrap()))
        },
        Nic {
            mac: Some("52:54:00:12:34:58".parse().unwrap()),
            ..Nic::new(Attachment::Host(HostNetwork::Storage))
        },
    ];
    check("vm-networks.bin", Object::Vm(vm.clone()));
    vm.machine_type = "pc-i440fx-7.2".into();
    check("vm-machine.bin", Object::Vm(vm.clone()));
    vm.spec = VmSpec {
        raw_xml: String::new(),
        firmware: Firmware::SecureBoot,
        tpm: true,
        os: GuestOs::Windows,
        cloud_init: Some(CloudInit {
            ssh_keys: vec!["ssh-ed25519 AAAAC3Nz ada@desk".into()],
            user: "ada".into(),
            user_data: "#cloud-config\npackages: [nginx]\n".into(),
            network_config: "version: 2\n".into(),
            generation: 2,
            instance_id: String::new(),
        }),
        screen: false,
        ..vm.spec
    };
    vm.spec.disks[0].image = Some(name("debian-13"));
    vm.spec.disks[0].cdrom = true;
    check("vm-guest.bin", Object::Vm(vm.clone()));
    vm.spec.boot_order = vec![BootKind::Network.first(), BootKind::Disk.first()];
    (vm.spec.max_vcpus, vm.spec.max_memory_mib, vm.spec.io_thread) = (16, 65_536, true);
    vm.spec.nics[0].queues = 4;
    vm.leaving_disks = vec![LeavingDisk { volume: name("web1-old"), removal: Uid::from_random(7) }];
    let removed_disks = BTreeSet::from([Uid::from_random(7)]);
    vm.observed = vm.observed.map(|seen| Observed { removed_disks, ..seen });
    check("vm-running.bin", Object::Vm(vm.clone()));
    (vm.spec.disks[0].serial, vm.spec.disks[0].pci_address) = ("web1-root".into(), "05:00".parse().ok());
    (vm.spec.nics[0].model, vm.spec.nics[0].pci_address) = (NicModel::Vmxnet3, "16:01".parse().ok());
    vm.spec.pci_addresses = [("balloon".to_owned(), "06:00".parse().unwrap())].into();
    vm.spec.generation_id = Some(Uid::from_random(8));
    vm.cloud_init_result = Some(pvc_model::vm::CloudInitResult::Failed("no such package".into()));
    check("vm-identity.bin", Object::Vm(vm.clone()));
    let spec = VmSpec { hardware_version: 2, ..vm.spec.clone() };
    check("vm-hardware-version.bin", Object::Vm(Vm { spec, ..vm.clone() }));
    let mut laid_out = vm.clone();
    laid_out.spec.disks[0].drive_address = "1:2".parse().ok();
    laid_out.spec.boot_order = vec!["disk2".parse().unwrap(), BootKind::Disk.first()];
    laid_out.spec.smbios = Some(Box::new(pvc_model::vm::Smbios { serial: "7".into(), ..Default::default() }));
    check("vm-layout.bin", Object::Vm(laid_out));
    let snapshot = pvc_model::snapshot::VmSnapshot {
        meta: meta("key"),
        name: name("before"),
        spec: vm.spec,
        machine_type: vm.machine_type,
        volumes: [(name("web1-root"), Uid::from_random(9))].into(),
        has_parts: vec![name("web1-root")],
    };
    check("vm_snapshot.bin", Object::VmSnapshot(snapshot));
}

#[test]
fn profile() {
    let vm = v1::VmSpec { vcpus: 2, memory_mib: 4096, tags: vec!["web".into()], ..v1::VmSpec::default() };
    let spec = ProfileSpec {
        description: "web servers".into(),
        vm: serde_json::to_string(&vm).unwrap(),
        variables: [("workers".to_owned(), "4".to_owned())].into(),
        required: ["domain".to_owned()].into(),
    };
    check("profile.bin", Object::Profile(Profile { meta: meta("web"), spec }));
}

#[test]
fn pool() {
    let spec = PoolSpec { kind: PoolKind::LvmThin, path: "vg0/data".into(), nodes: [name("hv1")].into() };
    check("pool.bin", Object::Pool(Pool { meta: meta("fast"), spec }));
}
