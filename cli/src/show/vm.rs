//! VMs.

use pvc_model::written::counted;
use std::collections::BTreeMap;

use pvc_proto::v1::{
    DiskBus, Firmware, MigrationMethod, MigrationPhase, Power, Vm, VmGuest, VmPhase, VmSeed, VmSpec, VmStatus,
};

use super::nic;
use super::words::{choice, name, some, time, yes_no};
use crate::output::Tone;
use crate::output::page::Page;
use crate::output::safe::shown_lines;
use crate::output::table::{Cell, Column, figures, optional, render, text};
use crate::spec::nic::attachment;
use crate::spec::size::{show_bytes, show_mib};

const COLUMNS: &[Column] = &[
    text("NAME"),
    text("STATE"),
    text("NODE"),
    optional("MIGRATED"),
    figures("VCPUS"),
    figures("MEMORY"),
    text("DISKS"),
    text("NETWORKS"),
    optional("ADDRESSES"),
    text("TAGS"),
    optional("NOTE"),
];

/// The state in one word. A VM that an administrator has disabled is `disabled`.
pub fn state(vm: &Vm) -> String {
    let phase = phase(vm);
    if phase == VmPhase::Stopped && vm.desired() == Power::Disabled {
        return "disabled".to_owned();
    }
    phase_word(phase)
}

pub fn phase(vm: &Vm) -> VmPhase {
    vm.status.as_ref().map_or(VmPhase::Unspecified, VmStatus::phase)
}

fn phase_word(phase: VmPhase) -> String {
    choice(phase.as_str_name(), "VM_PHASE_")
}

pub fn tone(phase: VmPhase) -> Tone {
    match phase {
        VmPhase::Running => Tone::Good,
        VmPhase::Pending
        | VmPhase::Starting
        | VmPhase::ShuttingDown
        | VmPhase::Migrating
        | VmPhase::Backoff
        | VmPhase::Deleting => Tone::Busy,
        VmPhase::Failed | VmPhase::Blocked | VmPhase::Unknown => Tone::Bad,
        VmPhase::Stopped | VmPhase::Unspecified => Tone::Dim,
    }
}

pub fn table(vms: &[&Vm], colour: bool) -> String {
    render(COLUMNS, vms.iter().map(|one| row(one, None)).collect(), colour)
}

/// The table with the addresses that guests have reported, by the names of their VMs.
pub fn table_with_addresses(vms: &[Vm], guests: &BTreeMap<String, VmGuest>, colour: bool) -> String {
    render(COLUMNS, vms.iter().map(|one| row(one, guests.get(name(one.meta.as_ref())))).collect(), colour)
}

/// Link-local addresses are left out, because every network card has one.
fn addresses(guest: &VmGuest) -> Vec<&str> {
    let all = guest.devices.iter().flat_map(|device| &device.addresses);
    all.map(String::as_str).filter(|address| !address.starts_with("fe80:")).collect()
}

fn row(vm: &Vm, guest: Option<&VmGuest>) -> Vec<Cell> {
    let none = VmSpec::default();
    let spec = vm.spec.as_ref().unwrap_or(&none);
    let status = vm.status.clone().unwrap_or_default();
    let join = |parts: Vec<&str>| Cell::from(parts.join(","));
    vec![
        name(vm.meta.as_ref()).into(),
        Cell::toned(state(vm), tone(phase(vm))),
        node(vm).into(),
        if status.migrated_from.is_empty() {
            "".into()
        } else {
            Cell::toned(format!("from {}", status.migrated_from), Tone::Busy)
        },
        spec.vcpus.to_string().into(),
        show_mib(spec.memory_mib).into(),
        join(spec.disks.iter().map(|disk| disk.volume.as_str()).collect()),
        join(spec.nics.iter().map(attachment).collect()),
        join(guest.map(addresses).unwrap_or_default()),
        join(spec.tags.iter().map(String::as_str).collect()),
        note(vm).into(),
    ]
}

/// The node on which the VM is placed. Empty before its first start.
pub fn node(vm: &Vm) -> &str {
    let placement = vm.status.as_ref().and_then(|status| status.placement.as_ref());
    placement.map_or("", |placement| placement.node.as_str())
}

/// Explains why the VM is not in the desired state.
fn note(vm: &Vm) -> String {
    let Some(status) = &vm.status else { return String::new() };
    let mut notes = Vec::new();
    if let Some(migration) = &status.migration {
        notes.push(format!("to {}", migration.to));
    }
    if !status.reason.is_empty() && status.phase() != VmPhase::Stopped {
        notes.push(status.reason.clone());
    }
    if status.restart_pending {
        notes.push("restart pending".to_owned());
    }
    notes.join("; ")
}

/// The details of a VM, and what its operating system says about itself.
pub fn page(
    vm: &Vm,
    guest: Option<&VmGuest>,
    used: &[String],
    has_local_disks: bool,
    colour: bool,
) -> String {
    let meta = vm.meta.clone().unwrap_or_default();
    let spec = vm.spec.clone().unwrap_or_default();
    let status = vm.status.clone().unwrap_or_default();
    let observed = status.observed.clone().unwrap_or_default();
    let placement = status.placement.clone().unwrap_or_default();
    let (priority, recovery) = recovery(&spec, has_local_disks);
    let leaving: Vec<String> = vm.leaving_disks.iter().map(|disk| disk.volume.clone()).collect();
    let page = Page::new(colour)
        .row("Name", &meta.name)
        .row("UID", &meta.uid)
        .toned("State", state(vm), tone(phase(vm)))
        .row("Reason", &status.reason)
        .row("Since", time(status.since.as_ref()))
        .row("Desired state", choice(vm.desired().as_str_name(), "POWER_"))
        .row("Node", if placement.node.is_empty() { "none yet" } else { &placement.node })
        .row("Home", &spec.home)
        .row("Migrated from", &status.migrated_from)
        .row("Migration", migration(&status))
        .row("Task", &vm.task)
        .row(
            "Restart pending",
            if status.restart_pending { "yes: the spec has changed since it was started" } else { "" },
        )
        .section(
            "Pending",
            &status
                .pending_settings
                .iter()
                .map(|it| format!("{}: {} to {}", it.name, it.running, it.next))
                .collect::<Vec<_>>(),
        )
        .row("Being removed", removal(vm));
    let page = page
        .row("vCPUs", up_to(spec.vcpus, spec.max_vcpus, |count| count.to_string()))
        .row("Sockets", some(spec.sockets.into()))
        .row("Threads per core", some(spec.threads.into()))
        .row("Memory", up_to(spec.memory_mib, spec.max_memory_mib, show_mib))
        .row("CPU model", cpu_model(&spec, &status))
        .row("Machine", machine(&spec, &status))
        .row("Firmware", firmware(&spec))
        .row("Operating system", if spec.os == "windows" { "windows" } else { "" })
        .row("Screen", if spec.no_screen { "none" } else { "" })
        .row(
            "Cloud-init",
            match (&spec.cloud_init, &status.cloud_init) {
                (None, _) => "",
                (_, Some(run)) if run.failed => "has failed; see pvc vm log",
                (_, Some(run)) if run.finished => "has finished; see pvc vm seed",
                _ => "yes; see pvc vm seed",
            },
        )
        .row("Boot order", spec.boot_order.join(", "))
        .row("Protected", if spec.protected { "yes" } else { "" })
        .row("Admin-only", if spec.admin_only { "yes" } else { "" })
        .row("Hardware version", some(spec.hardware_version.into()))
        .row("I/O thread", if has_io_thread(&spec) { "yes" } else { "" })
        .row("Watchdog", if spec.watchdog { "yes" } else { "" })
        .section("Disks", &disks(&spec))
        .section("Data on its disks", used)
        .section("Disks being removed", &leaving)
        .section("Networks", &nic::lines(&spec))
        .section("Addresses", &nic::addresses(vm))
        .section("Direct boot", &boot(&spec))
        .section("SMBIOS", &smbios(&spec))
        .row("Raw XML", if spec.raw_xml.is_empty() { "" } else { "yes; see pvc vm dump" })
        .row("Tags", spec.tags.join(", "))
        .section("Notes", &spec.meta.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>())
        .row("Node limit", spec.node_limit.join(", "))
        .row("Migration method", method(spec.migration_method()))
        .row("Max downtime", format!("{} ms", default_to(spec.migration_max_downtime_ms, 100)))
        .row("Shutdown grace", format!("{} s", default_to(spec.shutdown_grace_seconds, 180)))
        .row(
            "Max restarts",
            format!("{} in ten minutes", spec.restart.and_then(|restart| restart.max_restarts).unwrap_or(5)),
        )
        .row("Priority", priority.to_string())
        .row("If its node fails", recovery);
    page.section("Guest", &guest.map(self::guest).unwrap_or_default())
        .section("Reported state", &seen(&observed))
        .row("Revision", meta.revision.to_string())
        .row("Created", time(meta.create_time.as_ref()))
        .row("Changed", time(meta.update_time.as_ref()))
        .finish()
}

/// What the VM has, and what it can get while it runs.
fn up_to<T: PartialOrd + Copy>(now: T, most: T, show: impl Fn(T) -> String) -> String {
    if most > now { format!("{}, up to {} while it runs", show(now), show(most)) } else { show(now) }
}

fn cpu_model(spec: &VmSpec, status: &VmStatus) -> String {
    match (spec.cpu_model.as_str(), status.cpu_model.as_str()) {
        ("", "") => "the host's".to_owned(),
        ("", common) if status.cpu_flags.is_empty() => format!("{common}, which all nodes have"),
        ("", common) => format!("{common} with {}, which all nodes have", status.cpu_flags.join(", ")),
        (own, _) => own.to_owned(),
    }
}

/// The machine family, and the exact machine type that the VM keeps.
fn machine(spec: &VmSpec, status: &VmStatus) -> String {
    let kind = if spec.machine.is_empty() { "pc" } else { &spec.machine };
    if status.machine_type.is_empty() { kind.to_owned() } else { format!("{kind} ({})", status.machine_type) }
}

fn firmware(spec: &VmSpec) -> String {
    let name = match spec.firmware() {
        Firmware::Unspecified | Firmware::Bios if spec.tpm() => "BIOS",
        Firmware::Unspecified | Firmware::Bios => return String::new(),
        Firmware::Uefi => "UEFI",
        Firmware::SecureBoot => "UEFI with secure boot",
    };
    if spec.tpm() { format!("{name}, TPM 2.0") } else { name.to_owned() }
}

fn guest(guest: &VmGuest) -> Vec<String> {
    let about = [&guest.host_name, &guest.system, &guest.kernel];
    let about = about.into_iter().filter(|text| !text.is_empty()).cloned().collect::<Vec<_>>().join(", ");
    let devices = guest.devices.iter().filter(|device| !device.addresses.is_empty());
    let devices = devices.map(|device| format!("{}: {}", device.name, device.addresses.join(", ")));
    std::iter::once(about).chain(devices).filter(|line| !line.is_empty()).collect()
}

/// The files of a seed disk.
pub fn seed(seed: &VmSeed) -> String {
    let files = [
        ("meta-data", &seed.meta_data),
        ("user-data", &seed.user_data),
        ("network-config", &seed.network_config),
        ("vendor-data", &seed.vendor_data),
    ];
    let files = files.into_iter().filter(|(_, text)| !text.is_empty());
    files
        .map(|(name, text)| shown_lines(&format!("# {name}\n{}\n\n", text.trim_end())).into_owned())
        .collect()
}

/// The VM's priority, and what happens to it when its node is dead.
fn recovery(spec: &VmSpec, has_local_disks: bool) -> (u32, &'static str) {
    let word = if !spec.recover.unwrap_or(true) {
        "stays off"
    } else if has_local_disks {
        "waits for that node, which has its local disks"
    } else {
        "started elsewhere"
    };
    (spec.priority.unwrap_or(100), word)
}

/// Zero in a spec means the default.
fn default_to(given: u32, default: u32) -> u32 {
    if given == 0 { default } else { given }
}

pub fn method(method: MigrationMethod) -> String {
    match method {
        MigrationMethod::Unspecified => "live".to_owned(),
        other => choice(other.as_str_name(), "MIGRATION_METHOD_"),
    }
}

fn migration(status: &VmStatus) -> String {
    let Some(migration) = &status.migration else { return String::new() };
    let phase = match migration.phase() {
        MigrationPhase::Preparing => "the target prepares",
        MigrationPhase::Transferring if !migration.copies.is_empty() => "disks and memory are being copied",
        MigrationPhase::Transferring => "memory is being copied",
        MigrationPhase::Unspecified => "begins",
    };
    let kind = if migration.permanent { "permanently" } else { "temporarily" };
    let cancel = if migration.cancel { ", being cancelled" } else { "" };
    format!("{} to {}, {kind}: {phase}{cancel}", migration.from, migration.to)
}

fn removal(vm: &Vm) -> &'static str {
    match (vm.deleting, vm.delete_volumes) {
        (false, _) => "",
        (true, false) => "yes; its volumes stay",
        (true, true) => "yes, with its volumes",
    }
}

pub fn disks(spec: &VmSpec) -> Vec<String> {
    let disk = |disk: &pvc_proto::v1::Disk| {
        let bus = match disk.bus() {
            DiskBus::Unspecified => "virtio".to_owned(),
            other => choice(other.as_str_name(), "DISK_BUS_"),
        };
        let mut line = format!("{} ({}", disk.volume, if disk.cdrom { "CD-ROM" } else { &bus });
        if !disk.drive_address.is_empty() {
            line.push_str(&format!(" at {}", disk.drive_address));
        }
        if !disk.image.is_empty() {
            line.push_str(&format!(", made from {}", disk.image));
        }
        if disk.create_bytes > 0 {
            line.push_str(&format!(", created with {}", show_bytes(disk.create_bytes)));
        }
        if !disk.cache.is_empty() {
            line.push_str(&format!(", cache {}", disk.cache));
        }
        if disk.max_iops > 0 {
            line.push_str(&format!(", up to {} IOPS", disk.max_iops));
        }
        if disk.max_bytes_per_second > 0 {
            line.push_str(&format!(", up to {}/s", show_bytes(disk.max_bytes_per_second)));
        }
        if disk.read_only && !disk.cdrom {
            line.push_str(", read-only");
        }
        line + ")"
    };
    spec.disks.iter().map(disk).collect()
}

fn has_io_thread(spec: &VmSpec) -> bool {
    spec.io_thread
        || spec.hardware_version >= pvc_model::hardware_version::DEBIAN_13 && spec.raw_xml.is_empty()
}

fn smbios(spec: &VmSpec) -> Vec<String> {
    let smbios = spec.smbios.as_ref().map(pvc_model::vm::Smbios::from).unwrap_or_default();
    smbios.values().map(|(name, value)| format!("{name} {value}")).collect()
}

fn boot(spec: &VmSpec) -> Vec<String> {
    let Some(boot) = &spec.boot else { return Vec::new() };
    let parts = [("kernel", &boot.kernel), ("initrd", &boot.initrd), ("cmdline", &boot.cmdline)];
    parts
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("{name} {value}"))
        .collect()
}

fn seen(observed: &pvc_proto::v1::Observed) -> Vec<String> {
    if observed.node.is_empty() {
        return Vec::new();
    }
    let mut lines = vec![format!(
        "{} on {} since {}",
        phase_word(observed.phase()),
        observed.node,
        time(observed.since.as_ref())
    )];
    if !observed.reason.is_empty() {
        lines.push(observed.reason.clone());
    }
    if observed.restarts > 0 {
        lines.push(format!("restarted automatically: {}", counted(observed.restarts, "time")));
    }
    lines
}

/// The settings that `vm meta` shows.
pub fn settings(vm: &Vm, has_local_disks: bool, colour: bool) -> String {
    let spec = vm.spec.clone().unwrap_or_default();
    let limit = spec.node_limit.join(", ");
    let (priority, recovery) = recovery(&spec, has_local_disks);
    Page::new(colour)
        .row("Node limit", if limit.is_empty() { "any node" } else { &limit })
        .row("Migration method", method(spec.migration_method()))
        .row("Max downtime", format!("{} ms", default_to(spec.migration_max_downtime_ms, 100)))
        .row("Priority", priority.to_string())
        .row("If its node fails", recovery)
        .row("Disabled", yes_no(vm.desired() == Power::Disabled))
        .section("Notes", &spec.meta.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>())
        .finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vm_with_local_disks_waits_for_its_node() {
        let vm = Vm::default();
        for text in [page(&vm, None, &[], true, false), settings(&vm, true, false)] {
            assert!(text.contains("waits for that node"), "{text}");
        }
        assert!(settings(&vm, false, false).contains("started elsewhere"));
    }
}
