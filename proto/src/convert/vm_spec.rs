//! The spec of a VM. Defaults are filled in when a request arrives, so that the stored spec is complete.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use pvc_model::Rejection;
use pvc_model::boot::BootDevice;
use pvc_model::command::{NOTES_MAX, TAGS_MAX};
use pvc_model::hardware_version;
use pvc_model::vm::{
    DirectBoot, Disk, DiskBus, DiskCache, Firmware, GuestOs, IoLimits, Machine, MigrationMethod,
    PRIORITY_DEFAULT, VmSpec,
};

use super::identity::{
    drive_address, optional_address, other_addresses, serial, smbios, wire_address, wire_addresses,
};
use super::nic::nic;
use super::refuse::{FieldPath, WireEnum, wire_enum, wire_name};
use super::seed::cloud_init;
use super::volume::optional_uid;
use crate::v1;

wire_enum!(v1::DiskBus, DiskBus, { Virtio, Scsi, Sata });
wire_enum!(v1::MigrationMethod, MigrationMethod, { Live, Shutdown });
wire_enum!(v1::Firmware, Firmware, { Bios, Uefi, SecureBoot });

const VCPUS: RangeInclusive<u32> = 1..=512;
const MEMORY_MIB: RangeInclusive<u64> = 16..=16_777_216;
pub(super) const MIGRATION_MAX_DOWNTIME_MS: RangeInclusive<u32> = 1..=60_000;
const MIGRATION_MAX_DOWNTIME_MS_DEFAULT: u32 = 100;
const SHUTDOWN_GRACE_SECONDS_DEFAULT: u32 = 180;
const MAX_RESTARTS_DEFAULT: u32 = 5;
const PRIORITY: RangeInclusive<u32> = 0..=1000;
const NOTE_KEY_CHARS_MAX: usize = 63;
const NOTE_CHARS_MAX: usize = 1024;
/// Leaves room for the rest of the VM: the store accepts values of up to 256 KiB.
const RAW_XML_BYTES_MAX: usize = 192 * 1024;

/// Unset means LIVE.
pub fn migration_method(at: &FieldPath<'_>, number: i32) -> Result<MigrationMethod, Rejection> {
    MigrationMethod::from_wire_or(number, MigrationMethod::Live, at)
}

/// Unset means the VM's own method.
pub fn optional_migration_method(
    at: &FieldPath<'_>,
    number: i32,
) -> Result<Option<MigrationMethod>, Rejection> {
    if number == 0 { Ok(None) } else { MigrationMethod::from_wire(number, at).map(Some) }
}

impl From<&VmSpec> for v1::VmSpec {
    fn from(spec: &VmSpec) -> Self {
        v1::VmSpec {
            vcpus: spec.vcpus,
            memory_mib: spec.memory_mib,
            disks: spec.disks.iter().map(Into::into).collect(),
            nics: spec.nics.iter().map(Into::into).collect(),
            tags: spec.tags.iter().map(ToString::to_string).collect(),
            meta: spec.notes.clone(),
            boot: spec.boot.as_ref().map(|boot| v1::DirectBoot {
                kernel: boot.kernel.clone(),
                initrd: boot.initrd.clone(),
                cmdline: boot.cmdline.clone(),
            }),
            migration_method: v1::MigrationMethod::from(spec.migration_method).into(),
            migration_max_downtime_ms: spec.migration_max_downtime_ms,
            node_limit: spec.node_limit.iter().map(ToString::to_string).collect(),
            home: wire_name(spec.home.as_ref()),
            restart: Some(v1::RestartPolicy { max_restarts: Some(spec.max_restarts) }),
            raw_xml: spec.raw_xml.clone(),
            cpu_model: spec.cpu_model.clone(),
            machine: match spec.machine {
                Machine::Pc => "pc".to_string(),
                Machine::Q35 => "q35".to_string(),
            },
            shutdown_grace_seconds: spec.shutdown_grace_seconds,
            recover: Some(spec.recover),
            priority: Some(spec.priority),
            firmware: v1::Firmware::from(spec.firmware).into(),
            tpm: Some(spec.tpm),
            os: match spec.os {
                GuestOs::Linux => "linux".to_string(),
                GuestOs::Windows => "windows".to_string(),
            },
            cloud_init: spec.cloud_init.as_ref().map(Into::into),
            no_screen: !spec.screen,
            max_vcpus: spec.max_vcpus,
            max_memory_mib: spec.max_memory_mib,
            boot_order: spec.boot_order.iter().map(ToString::to_string).collect(),
            io_thread: spec.io_thread,
            watchdog: spec.watchdog,
            admin_only: spec.admin_only,
            protected: spec.protected,
            sockets: spec.sockets,
            threads: spec.threads,
            generation_id: spec.generation_id.map(|id| id.to_string()).unwrap_or_default(),
            pci_addresses: wire_addresses(&spec.pci_addresses),
            smbios: spec.smbios.as_deref().map(Into::into),
            hardware_version: spec.hardware_version,
        }
    }
}

impl From<&Disk> for v1::Disk {
    fn from(disk: &Disk) -> Self {
        v1::Disk {
            volume: disk.volume.to_string(),
            bus: v1::DiskBus::from(disk.bus).into(),
            read_only: disk.read_only,
            create_bytes: disk.create_bytes,
            pool: wire_name(disk.pool.as_ref()),
            image: wire_name(disk.image.as_ref()),
            image_snapshot: wire_name(disk.image_snapshot.as_ref()),
            cdrom: disk.cdrom,
            cache: disk.cache.map_or("", DiskCache::as_str).to_owned(),
            max_iops: disk.limits.operations_per_second,
            max_bytes_per_second: disk.limits.bytes_per_second,
            serial: disk.serial.clone(),
            pci_address: wire_address(disk.pci_address),
            drive_address: disk.drive_address.map(|address| address.to_string()).unwrap_or_default(),
        }
    }
}

/// `at` is the path of the spec: `FieldPath::new("vm/web1").field("spec")`.
pub fn vm_spec(at: &FieldPath<'_>, wire: &v1::VmSpec) -> Result<VmSpec, Rejection> {
    let or_default = |value, default| if value == 0 { default } else { value };
    let downtime = or_default(wire.migration_max_downtime_ms, MIGRATION_MAX_DOWNTIME_MS_DEFAULT);
    let grace = or_default(wire.shutdown_grace_seconds, SHUTDOWN_GRACE_SECONDS_DEFAULT);
    let max_restarts = wire.restart.as_ref().and_then(|r| r.max_restarts).unwrap_or(MAX_RESTARTS_DEFAULT);
    at.field("tags").at_most(wire.tags.len(), TAGS_MAX, "tags")?;
    at.field("raw_xml").at_most(wire.raw_xml.len(), RAW_XML_BYTES_MAX, "bytes")?;
    let os = guest_os(&at.field("os"), &wire.os)?;
    // Windows has drivers of its own for these, and its present versions ask for secure boot and a TPM.
    let windows = os == GuestOs::Windows;
    let (bus, nic_model) = if windows { (DiskBus::Sata, "e1000e") } else { (DiskBus::Virtio, "") };
    let firmware = if windows { Firmware::SecureBoot } else { Firmware::Bios };
    let firmware = Firmware::from_wire_or(wire.firmware, firmware, &at.field("firmware"))?;
    let tpm = wire.tpm.unwrap_or(windows);
    let machine = if firmware == Firmware::Bios && !tpm { Machine::Pc } else { Machine::Q35 };
    Ok(VmSpec {
        vcpus: at.field("vcpus").within(wire.vcpus, VCPUS)?,
        memory_mib: at.field("memory_mib").within(wire.memory_mib, MEMORY_MIB)?,
        disks: each(&wire.disks, |i, d| disk(&at.item("disks", i), d, bus))?,
        nics: each(&wire.nics, |i, n| nic(&at.item("nics", i), &with_model(n, nic_model)))?,
        tags: at.names("tags", &wire.tags)?,
        notes: notes(&at.field("meta"), &wire.meta)?,
        boot: wire.boot.as_ref().map(|boot| direct_boot(&at.field("boot"), boot)).transpose()?.map(Box::new),
        migration_method: migration_method(&at.field("migration_method"), wire.migration_method)?,
        migration_max_downtime_ms: at
            .field("migration_max_downtime_ms")
            .within(downtime, MIGRATION_MAX_DOWNTIME_MS)?,
        node_limit: at.names("node_limit", &wire.node_limit)?,
        home: at.field("home").optional_name(&wire.home)?,
        max_restarts: at.field("restart").field("max_restarts").within(max_restarts, 0..=100)?,
        raw_xml: wire.raw_xml.clone(),
        cpu_model: cpu_model(&at.field("cpu_model"), &wire.cpu_model)?,
        machine: match wire.machine.as_str() {
            "" => machine,
            "pc" => Machine::Pc,
            "q35" => Machine::Q35,
            other => {
                let detail = format!("must be \"pc\" or \"q35\", not {other:?}");
                return Err(at.field("machine").refuse("unknown-value", detail));
            }
        },
        shutdown_grace_seconds: at.field("shutdown_grace_seconds").within(grace, 1..=3600)?,
        recover: wire.recover.unwrap_or(true),
        priority: at.field("priority").within(wire.priority.unwrap_or(PRIORITY_DEFAULT), PRIORITY)?,
        firmware,
        tpm,
        os,
        cloud_init: wire.cloud_init.as_ref().map(|c| cloud_init(&at.field("cloud_init"), c)).transpose()?,
        screen: !wire.no_screen,
        max_vcpus: at.field("max_vcpus").within(wire.max_vcpus, 0..=*VCPUS.end())?,
        max_memory_mib: at.field("max_memory_mib").within(wire.max_memory_mib, 0..=*MEMORY_MIB.end())?,
        boot_order: boot_order(at, &wire.boot_order)?,
        io_thread: wire.io_thread,
        watchdog: wire.watchdog,
        admin_only: wire.admin_only,
        protected: wire.protected,
        sockets: at.field("sockets").within(wire.sockets, 0..=*VCPUS.end())?,
        threads: at.field("threads").within(wire.threads, 0..=8)?,
        generation_id: optional_uid(&at.field("generation_id"), &wire.generation_id)?,
        pci_addresses: other_addresses(&at.field("pci_addresses"), &wire.pci_addresses)?,
        smbios: wire.smbios.as_ref().map(|wire| smbios(&at.field("smbios"), wire)).transpose()?.map(Box::new),
        hardware_version: at
            .field("hardware_version")
            .within(wire.hardware_version, 0..=hardware_version::NEWEST)?,
    })
}

fn boot_order(at: &FieldPath<'_>, texts: &[String]) -> Result<Vec<BootDevice>, Rejection> {
    let mut order = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        let at = at.item("boot_order", index);
        let device: BootDevice = text.parse().map_err(|error| {
            let shown: String = text.chars().take(32).collect();
            at.refuse("unknown-value", format_args!("{error}, not {shown:?}"))
        })?;
        if order.contains(&device) {
            return Err(at.refuse("once", format_args!("{text} is given twice")));
        }
        order.push(device);
    }
    Ok(order)
}

fn guest_os(at: &FieldPath<'_>, text: &str) -> Result<GuestOs, Rejection> {
    match text {
        "" | "linux" => Ok(GuestOs::Linux),
        "windows" => Ok(GuestOs::Windows),
        other => {
            let detail = format!("must be \"linux\" (also for all others) or \"windows\", not {other:?}");
            Err(at.refuse("unknown-value", detail))
        }
    }
}

fn with_model(nic: &v1::Nic, default: &str) -> v1::Nic {
    let model = if nic.model.is_empty() { default.to_owned() } else { nic.model.clone() };
    v1::Nic { model, ..nic.clone() }
}

/// Reads all values of a repeated field. `read` also gets the index of each.
pub(super) fn each<W, T, C: FromIterator<T>>(
    values: &[W],
    read: impl Fn(usize, &W) -> Result<T, Rejection>,
) -> Result<C, Rejection> {
    // Collecting results would reserve room for four, in each of thousands of VMs.
    let mut all = Vec::with_capacity(values.len());
    for (index, value) in values.iter().enumerate() {
        all.push(read(index, value)?);
    }
    Ok(all.into_iter().collect())
}

fn disk(at: &FieldPath<'_>, wire: &v1::Disk, bus: DiskBus) -> Result<Disk, Rejection> {
    Ok(Disk {
        volume: at.field("volume").name(&wire.volume)?,
        bus: DiskBus::from_wire_or(wire.bus, bus, &at.field("bus"))?,
        read_only: wire.read_only,
        create_bytes: wire.create_bytes,
        pool: at.field("pool").optional_name(&wire.pool)?,
        image: at.field("image").optional_name(&wire.image)?,
        image_snapshot: at.field("image_snapshot").optional_name(&wire.image_snapshot)?,
        cdrom: wire.cdrom,
        cache: match wire.cache.as_str() {
            "" => None,
            "none" => Some(DiskCache::Direct),
            "writeback" => Some(DiskCache::Writeback),
            _ => return Err(at.field("cache").refuse("unknown-value", "must be \"none\" or \"writeback\"")),
        },
        limits: IoLimits {
            operations_per_second: wire.max_iops,
            bytes_per_second: wire.max_bytes_per_second,
        },
        serial: serial(&at.field("serial"), &wire.serial)?,
        pci_address: optional_address(&at.field("pci_address"), &wire.pci_address)?,
        drive_address: drive_address(&at.field("drive_address"), &wire.drive_address)?,
    })
}

pub(super) fn notes(
    at: &FieldPath<'_>,
    wire: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, Rejection> {
    at.at_most(wire.len(), NOTES_MAX, "notes")?;
    for (key, value) in wire {
        check_note(at, key, value)?;
    }
    Ok(wire.clone())
}

/// Checks one of the user's notes.
fn check_note(at: &FieldPath<'_>, key: &str, value: &str) -> Result<(), Rejection> {
    if key.is_empty() {
        return Err(at.refuse("must-be-set", "a key must not be empty"));
    }
    at.at_most(key.chars().count(), NOTE_KEY_CHARS_MAX, "characters in a key")?;
    at.field(key).at_most(value.chars().count(), NOTE_CHARS_MAX, "characters")
}

fn direct_boot(at: &FieldPath<'_>, wire: &v1::DirectBoot) -> Result<DirectBoot, Rejection> {
    if wire.kernel.is_empty() {
        return Err(at.field("kernel").refuse("must-be-set", "must be the path of a kernel on the host"));
    }
    Ok(DirectBoot { kernel: wire.kernel.clone(), initrd: wire.initrd.clone(), cmdline: wire.cmdline.clone() })
}

/// libvirt's CPU models have names like "Skylake-Server-IBRS", "EPYC_v4" and "486".
fn cpu_model(at: &FieldPath<'_>, text: &str) -> Result<String, Rejection> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.+".contains(c);
    if text.len() > 63 || !text.chars().all(allowed) {
        let detail = format!("must be libvirt's name of a CPU model, not {text:?}");
        return Err(at.refuse("bad-name", detail));
    }
    Ok(text.to_string())
}
