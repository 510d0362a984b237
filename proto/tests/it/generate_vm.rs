//! Generates any VM and profile that the model can hold.

use std::collections::BTreeMap;
use std::net::IpAddr;

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::subsequence;
use pvc_model::disk_move::{DiskMove, DiskMovePhase, Location};
use pvc_model::drive::DriveAddress;
use pvc_model::network::{Attachment, HostNetwork, VNI_MAX, Vni};
use pvc_model::pci::PciAddress;
use pvc_model::pool::{Pool, PoolKind, PoolSpec};
use pvc_model::profile::ProfileSpec;
use pvc_model::snapshot::VmSnapshot;
use pvc_model::vm::{
    CloudInit, CloudInitResult, DirectBoot, Disk, DiskBus, DiskCache, Firmware, GuestOs, IoLimits,
    LeavingDisk, Mac, Machine, Migration, MigrationMethod, MigrationPhase, Nic, NicModel, Observed,
    ObservedPhase, Placement, Power, Rate, Smbios, VmSpec, Waiting,
};
use pvc_model::{Profile, Vm};

use crate::generate::{meta, name, names, one_of, text, time, uid};

fn drive_address() -> impl Strategy<Value = DriveAddress> {
    (0..40_u8, any::<u8>()).prop_map(|(controller, unit)| DriveAddress { controller, unit })
}

fn smbios() -> impl Strategy<Value = Box<Smbios>> {
    proptest::array::uniform6("[ -~é]{0,12}").prop_map(
        |[manufacturer, product, version, serial, sku, family]| {
            Box::new(Smbios { manufacturer, product, version, serial, sku, family })
        },
    )
}

fn pci_address() -> impl Strategy<Value = PciAddress> {
    (any::<u8>(), 0..32u8).prop_map(|(bus, slot)| PciAddress { bus, slot })
}

prop_compose! {
    pub fn vm_snapshot()(
        (meta, name, spec) in (meta(), name(), vm_spec()),
        (machine_type, volumes, has_parts) in (text(), btree_map(name(), uid(), 0..3), vec(name(), 0..3)),
    ) -> VmSnapshot {
        VmSnapshot { meta, name, spec, machine_type, volumes, has_parts }
    }
}

prop_compose! {
    fn disk()(
        volume in name(),
        bus in one_of(&[DiskBus::Virtio, DiskBus::Scsi, DiskBus::Sata]),
        read_only in any::<bool>(),
        create_bytes in any::<u64>(),
        pool in proptest::option::of(name()),
        (image, image_snapshot, cdrom) in (option::of(name()), option::of(name()), any::<bool>()),
        (operations_per_second, bytes_per_second) in any::<(u32, u64)>(),
        cache in option::of(one_of(&[DiskCache::Direct, DiskCache::Writeback])),
        (serial, pci_address, drive_address) in ("[A-Za-z0-9._+-]{0,20}", option::of(pci_address()), option::of(drive_address())),
    ) -> Disk {
        let limits = IoLimits { operations_per_second, bytes_per_second };
        Disk { volume, bus, read_only, create_bytes, pool, image, image_snapshot, cdrom, limits, cache, serial, pci_address, drive_address }
    }
}

fn attachment() -> impl Strategy<Value = Attachment> {
    prop_oneof![
        (1..=VNI_MAX).prop_map(|number| Attachment::Network(Vni::new(number).unwrap())),
        one_of(&HostNetwork::ALL).prop_map(Attachment::Host),
        "[a-zA-Z0-9_-]{1,15}".prop_map(Attachment::Bridge),
    ]
}

prop_compose! {
    fn rate()(
        average_kbit in 8..=200_000_000u32,
        more in option::of(0..=200_000_000u32),
        burst_kib in option::of(1..=1_048_576u32),
    ) -> Rate {
        Rate { average_kbit, peak_kbit: more.map(|more| average_kbit + more), burst_kib }
    }
}

fn own_address() -> impl Strategy<Value = IpAddr> {
    prop_oneof![
        (1..=0x7eff_ffffu32).prop_map(|bits| IpAddr::V4(bits.into())),
        any::<u64>().prop_map(|bits| IpAddr::V6((0x2001_0db8 << 96 | u128::from(bits)).into())),
    ]
}

prop_compose! {
    fn nic()(
        attachment in attachment(),
        mac in option::of(any::<[u8; 6]>()),
        model in one_of(&NicModel::ALL),
        (link_up, spoof_check) in any::<(bool, bool)>(),
        (rate_in, rate_out) in (option::of(rate()), option::of(rate())),
        addresses in btree_set(own_address(), 0..4),
        (queues, name) in (0..=64u32, option::of(name())),
        pci_address in option::of(pci_address()),
    ) -> Nic {
        let unicast = |mut bytes: [u8; 6]| {
            bytes[0] &= 0xfe;
            Mac(bytes)
        };
        let addresses = addresses.into_iter().collect();
        let mac = mac.map(unicast);
        Nic { name, attachment, mac, model, link_up, rate_in, rate_out, spoof_check, addresses, queues, pci_address }
    }
}

fn boot() -> impl Strategy<Value = DirectBoot> {
    ("/[a-z/]{0,10}", text(), text()).prop_map(|(kernel, initrd, cmdline)| DirectBoot {
        kernel,
        initrd,
        cmdline,
    })
}

fn notes() -> impl Strategy<Value = BTreeMap<String, String>> {
    btree_map("\\PC{1,63}", "\\PC{0,100}", 0..4)
}

pub fn method() -> impl Strategy<Value = MigrationMethod> {
    one_of(&[MigrationMethod::Live, MigrationMethod::Shutdown])
}

prop_compose! {
    pub fn vm_spec()(
        sizes in (1..=512u32, 16..=16_777_216u64),
        devices in (vec(disk(), 0..3), vec(nic(), 0..3), option::of(boot())),
        labels in (names(), notes()),
        moving in (method(), 1..=60_000u32, names(), option::of(name())),
        max_restarts in 0..=100u32,
        raw_xml in text(),
        cpu_model in "[A-Za-z0-9_.-]{0,20}",
        machine in one_of(&[Machine::Pc, Machine::Q35]),
        shutdown_grace_seconds in 1..=3600u32,
        recovery in (any::<bool>(), 0..=1000u32),
        (firmware, os) in (
            one_of(&[Firmware::Bios, Firmware::Uefi, Firmware::SecureBoot]),
            one_of(&[GuestOs::Linux, GuestOs::Windows]),
        ),
        (admin_only, tpm, screen, io_thread, cloud_init) in (any::<bool>(), any::<bool>(), any::<bool>(), any::<bool>(), option::of(cloud_init())),
        (max_vcpus, max_memory_mib, sockets, threads) in (0..=512u32, 0..=16_777_216u64, 0..=512u32, 0..=8u32),
        boot_order in subsequence(["network", "disk2", "disk", "cdrom"].map(|text| text.parse().unwrap()).to_vec(), 0..=4),
        (generation_id, pci_addresses, smbios) in (option::of(uid()), btree_map("[a-z0-9-]{1,16}", pci_address(), 0..3), option::of(smbios())),
    ) -> VmSpec {
        let (vcpus, memory_mib) = sizes;
        let (disks, nics, boot) = devices;
        let (tags, notes) = labels;
        let (migration_method, migration_max_downtime_ms, node_limit, home) = moving;
        let (recover, priority) = recovery;
        VmSpec {
            vcpus, memory_mib, disks, nics, tags, notes, boot: boot.map(Box::new), migration_method, migration_max_downtime_ms,
            node_limit, home, max_restarts, raw_xml, cpu_model, machine, shutdown_grace_seconds,
            recover, priority, firmware, tpm, os, cloud_init, screen, max_vcpus, max_memory_mib, boot_order,
            io_thread, watchdog: tpm != io_thread, sockets, threads, admin_only, protected: screen != admin_only, generation_id, pci_addresses, smbios,
            hardware_version: threads % 3,
        }
    }
}

prop_compose! {
    fn cloud_init()(
        ssh_keys in vec("ssh-ed25519 [A-Za-z0-9+/]{1,40} [a-z]{1,8}", 0..3),
        user in "[a-z]{0,8}",
        user_data in "(#cloud-config\n\\PC{0,40})?",
        network_config in "(version: 2\n[a-z]{0,20})?",
        generation in any::<u32>(),
        instance_id in "(i-[a-z0-9]{1,20})?",
    ) -> CloudInit {
        CloudInit { ssh_keys, user, user_data, network_config, generation, instance_id }
    }
}

const OBSERVED_PHASES: &[ObservedPhase] = &[
    ObservedPhase::Stopped,
    ObservedPhase::Pending,
    ObservedPhase::Starting,
    ObservedPhase::Running,
    ObservedPhase::ShuttingDown,
    ObservedPhase::Backoff,
    ObservedPhase::Failed,
];

prop_compose! {
    fn observed()(
        node in name(),
        numbers in any::<[u64; 4]>(),
        phase in one_of(OBSERVED_PHASES),
        reason in text(),
        restarts in any::<u32>(),
        since in time(),
        removed_disks in btree_set(uid(), 0..3),
    ) -> Observed {
        let [epoch, seen_intent, boot_generation, spec_generation] = numbers;
        Observed {
            node, epoch, phase, reason, seen_intent, boot_generation, spec_generation, restarts, since, removed_disks,
            start_refused: restarts % 2 == 1,
            applied_devices: epoch ^ seen_intent,
            defers_devices: epoch > seen_intent,
            paused: epoch > seen_intent,
            forced_off: epoch > boot_generation,
        }
    }
}

prop_compose! {
    fn migration()(
        from in name(),
        to in name(),
        phase in one_of(&[MigrationPhase::Preparing, MigrationPhase::Transferring]),
        flags in any::<[bool; 3]>(),
        task in name(),
        (target_address, data_address, bandwidth_mib) in (text(), any::<Option<IpAddr>>(), any::<u32>()),
        copies in btree_map(name(), name(), 0..3),
    ) -> Migration {
        let [permanent, cancel, source_absent] = flags;
        Migration { from, to, phase, permanent, cancel, task, target_address, data_address, bandwidth_mib, source_absent, copies }
    }
}

fn placement() -> impl Strategy<Value = Placement> {
    (name(), any::<u64>()).prop_map(|(node, epoch)| Placement { node, epoch })
}

fn waiting() -> impl Strategy<Value = Waiting> {
    (text(), time()).prop_map(|(reason, since)| Waiting { reason, since })
}

prop_compose! {
    pub fn vm()(
        meta in meta(),
        spec in vm_spec(),
        desired in one_of(&[Power::Off, Power::On, Power::Disabled]),
        placement in option::of(placement()),
        observed in option::of(observed()),
        migration in option::of(migration()),
        migrated_from in option::of(name()),
        numbers in any::<[u64; 4]>(),
        flags in any::<[bool; 3]>(),
        off_grace_seconds in any::<u32>(),
        task in option::of(name()),
        (waits, machine_type, disk_move) in (option::of(waiting()), text(), option::of(disk_move())),
        cpu in (text(), vec(text(), 0..3)).prop_map(|(model, flags)| pvc_model::cpu::Baseline { model, flags }),
        leaving_disks in vec((name(), uid()).prop_map(|(volume, removal)| LeavingDisk { volume, removal }), 0..3),
        cloud_init_result in option::of(option::of(text()).prop_map(|output| output.map_or(CloudInitResult::Succeeded, CloudInitResult::Failed))),
    ) -> Vm {
        let [boot_generation, spec_generation, intent, confirmed] = numbers;
        let [release, deleting, delete_volumes] = flags;
        Vm {
            meta, spec, desired, placement, observed, migration: migration.map(Box::new), migrated_from, boot_generation,
            spec_generation, intent, release, off_grace_seconds, task, deleting, delete_volumes, confirmed,
            running_settings: [("Memory".to_owned(), "32 MiB".to_owned())].into(),
            reseeded_in: spec_generation / 2,
            seed_nics: vec!["52:54:00:00:00:01".parse().unwrap()],
            cached_boot: spec_generation.checked_sub(1),
            resume_intent: intent / 2,
            refused_by: ["hv2".parse().unwrap()].into(),
            unfound_disks: ["data".parse().unwrap()].into(),
            former_tpm_places: vec![pvc_model::vm::TpmPlace { pool: "fast".parse().unwrap(), node: Some("hv2".parse().unwrap()) }],
            last_restart: Some(Box::new(pvc_model::vm::Restart { number: 3, time: pvc_model::Timestamp(7000), reason: "it crashed".into() })),
            waits, machine_type, cpu, leaving_disks, cloud_init_result, disk_move: disk_move.map(Box::new),
        }
    }
}

prop_compose! {
    pub fn profile()(
        meta in meta(),
        vm in vm_spec(),
        description in "[a-z ]{0,20}",
        variables in btree_map("[a-z]{1,8}", text(), 0..3),
        required in btree_set("[A-Z]{1,8}", 0..3),
    ) -> Profile {
        let vm = serde_json::to_string(&pvc_proto::v1::VmSpec::from(&vm)).unwrap();
        let description = description.trim().to_owned();
        Profile { meta, spec: ProfileSpec { description, vm, variables, required } }
    }
}

prop_compose! {
    pub fn pool()(
        meta in meta(),
        kind in one_of(&[PoolKind::Directory, PoolKind::LocalDirectory, PoolKind::LvmThin]),
        path in "[a-z]{1,8}/[a-z]{1,8}",
        nodes in names(),
    ) -> Pool {
        let path = if kind == PoolKind::LvmThin { path } else { format!("/{path}") };
        Pool { meta, spec: PoolSpec { kind, path, nodes } }
    }
}

fn disk_move() -> impl Strategy<Value = DiskMove> {
    use DiskMovePhase::{Aborting, Copying, Preparing, Switching};
    let location = || (name(), uid()).prop_map(|(pool, uid)| Location { pool, uid });
    let phase = proptest::sample::select(vec![Preparing, Copying, Switching, Aborting]);
    (name(), name(), any::<u64>(), location(), location(), phase, text()).prop_map(
        |(task, volume, epoch, from, to, phase, error)| DiskMove {
            task,
            volume,
            epoch,
            from,
            to,
            phase,
            error,
        },
    )
}
