//! Refuses settings that no hypervisor supports. What depends on the versions on a host is checked by asking
//! a host (`pvc_coordinator::services`).

use crate::document::uuids;
use crate::rejection::Rejection;
use crate::vm::{Disk, DiskBus, Firmware, GuestOs, Machine, Vm, VmSpec};
use crate::world::World;

/// More need an IOMMU with extended interrupts, which only the user's own XML can have.
const VCPUS_MAX: u32 = 255;
/// QEMU 7 gives KVM all memory above 4 GiB as one slot, and a slot has less than 8 TiB.
const MEMORY_MIB_MAX: u64 = 8 << 20;

/// `old`: the stored spec. Settings that have not changed are not checked again, because an older version may
/// have accepted them.
pub(in crate::command) fn check(world: &World, old: Option<&VmSpec>, vm: &Vm) -> Result<(), Rejection> {
    let spec = &vm.spec;
    let refuse = |rule, detail: String| Err(Rejection::invalid(rule, vm.subject(), detail));
    if old.is_none_or(|old| old.boot != spec.boot) {
        let boot = spec.boot.iter();
        for (field, path) in boot.flat_map(|boot| [("kernel", &boot.kernel), ("initrd", &boot.initrd)]) {
            if !path.is_empty() && !path.starts_with('/') {
                let detail = format!(
                    "spec.boot.{field}: a path on the host begins with /, as in /srv/vms/boot/{field}, not {path:?}"
                );
                return refuse("path-absolute", detail);
            }
            refuse_volume_files(world, vm, &format!("spec.boot.{field}"), path)?;
        }
    }
    for (field, most, now) in [
        ("max_vcpus", spec.max_vcpus.into(), u64::from(spec.vcpus)),
        ("max_memory_mib", spec.max_memory_mib, spec.memory_mib),
    ] {
        if most > 0 && most < now {
            return refuse("within-limit", format!("spec.{field}: it has {now}, more than these {most}"));
        }
    }
    if !spec.raw_xml.is_empty() {
        let machine =
            spec.firmware != Firmware::Bios || spec.tpm || spec.watchdog || spec.os != GuestOs::Linux;
        let grows = spec.is_resizable();
        if machine || grows || spec.io_thread || spec.has_topology() || !spec.boot_order.is_empty() {
            let detail = "with spec.raw_xml, set these in the XML: firmware, tpm, os, max_vcpus, max_memory_mib, io_thread, boot_order, sockets, threads, watchdog";
            return refuse("document-says-it", detail.to_owned());
        }
        let new = old.is_none_or(|old| old.raw_xml != spec.raw_xml);
        return if new { refuse_volume_files(world, vm, "spec.raw_xml", &spec.raw_xml) } else { Ok(()) };
    }
    if spec.vcpu_limit() > VCPUS_MAX && old.is_none_or(|old| old.vcpu_limit() != spec.vcpu_limit()) {
        let detail = format!(
            "spec.vcpus: at most {VCPUS_MAX}, not {}; more need spec.raw_xml with an IOMMU",
            spec.vcpu_limit()
        );
        return refuse("vcpus-of-machine", detail);
    }
    let memory_mib = spec.memory_limit_mib();
    if memory_mib > MEMORY_MIB_MAX && old.is_none_or(|old| old.memory_limit_mib() != memory_mib) {
        let detail = "spec.memory_mib: at most 8 TiB; more needs spec.raw_xml with NUMA cells";
        return refuse("memory-of-machine", detail.to_owned());
    }
    let (sockets, threads) = (spec.sockets.max(1), spec.threads.max(1));
    if !spec.vcpu_limit().is_multiple_of(sockets * threads) {
        let vcpus = spec.vcpu_limit();
        let detail = format!(
            "spec.sockets: {vcpus} vCPUs can't be divided into {sockets} sockets with {threads} threads for each core"
        );
        return refuse("vcpus-of-topology", detail);
    }
    if highest_apic_id(spec) >= VCPUS_MAX
        && old.is_none_or(|old| highest_apic_id(old) != highest_apic_id(spec))
    {
        let detail = format!(
            "spec.sockets: cores and threads count as the next power of two, and then it has more than {VCPUS_MAX} vCPUs"
        );
        return refuse("vcpus-of-machine", detail);
    }
    if spec.firmware == Firmware::SecureBoot && spec.machine == Machine::Pc {
        let detail = "spec.firmware: secure boot needs the machine \"q35\"";
        return refuse("firmware-of-machine", detail.to_owned());
    }
    let had = |disk: &Disk| old.is_some_and(|old| old.disks.contains(disk));
    let sata = |disk: &&Disk| disk.bus == DiskBus::Sata && disk.read_only && !disk.cdrom && !had(disk);
    if let Some(disk) = spec.disks.iter().find(sata) {
        let detail = format!(
            "spec.disks: {} is read-only, which a SATA disk can't be; use virtio or scsi",
            disk.volume
        );
        return refuse("disk-writable-on-sata", detail);
    }
    Ok(())
}

/// UEFI variables that were created without secure boot have no keys, so the firmware would enforce nothing.
pub(in crate::command) fn refuse_keyless_secure_boot(
    world: &World,
    old: &Vm,
    new: &VmSpec,
) -> Result<(), Rejection> {
    let has_variables = match old.spec.firmware {
        Firmware::Uefi => old.boot_generation > 0,
        Firmware::Bios => {
            old.boot_generation > 0 && world.volumes_with_firmware_of(old.uid()).next().is_some()
        }
        Firmware::SecureBoot => false,
    };
    if !has_variables || new.firmware != Firmware::SecureBoot {
        return Ok(());
    }
    let detail = "it has UEFI variables without the keys for secure boot, so nothing would be enforced";
    let help = format!(
        "a clone gets new variables; set its firmware before its first start: pvc vm clone {} NEW-NAME",
        old.meta.name
    );
    Err(Rejection::precondition("secure-boot-keys", old.subject(), detail).help(help))
}

/// For a guest, volumes are opened only as disks from its spec. Any other reference to a volume's file would
/// bypass the mechanisms that protect it.
fn refuse_volume_files(world: &World, vm: &Vm, field: &str, text: &str) -> Result<(), Rejection> {
    let named = uuids(text);
    let volume = named.iter().find_map(|uid| world.volumes_with_uid(*uid).next());
    let Some(volume) = volume.filter(|_| !named.is_empty()) else { return Ok(()) };
    let name = &volume.meta.name;
    let detail =
        format!("{field}: it names the file of volume {name}, but the volume is not a disk of the VM");
    Err(Rejection::invalid("volume-as-disk", vm.subject(), detail).help(format!(
        "make it a disk of the VM: --disk {name}, or <disk type='volume'><source volume='{name}'/>"
    )))
}

fn highest_apic_id(spec: &VmSpec) -> u32 {
    let sockets = spec.sockets.max(1);
    let threads = spec.threads.max(1);
    let cores = (spec.vcpu_limit() / (sockets * threads)).max(1);
    ((sockets - 1) * cores.next_power_of_two() + cores - 1) * threads.next_power_of_two() + threads - 1
}
