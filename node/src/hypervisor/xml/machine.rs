//! The machine apart from its devices: firmware and boot, processor features, CPU and clock.

use pvc_model::boot::{BootDevice, BootKind};
use pvc_model::vm::{Firmware, GuestOs, Machine, VmSpec};

use super::tree::Element;
use crate::hypervisor::{GuestSpec, VirtType};

pub(super) fn os(guest: &GuestSpec) -> Element {
    let machine = match (guest.machine_type.as_str(), guest.spec.machine) {
        ("", Machine::Pc) => "pc",
        ("", Machine::Q35) => "q35",
        (machine_type, _) => machine_type,
    };
    let kind = Element::new("type").with("arch", "x86_64").with("machine", machine).text("hvm");
    let mut os = Element::new("os").child(kind);
    if guest.spec.firmware != Firmware::Bios {
        let secure = if guest.spec.firmware == Firmware::SecureBoot { "yes" } else { "no" };
        let feature = |name| Element::new("feature").with("enabled", secure).with("name", name);
        let features = Element::new("firmware").child(feature("secure-boot")).child(feature("enrolled-keys"));
        os = os.with("firmware", "efi").child(features);
    }
    if guest.spec.smbios.is_some() {
        os = os.child(Element::new("smbios").with("mode", "sysinfo"));
    }
    let boot = |device| Element::new("boot").with("dev", device);
    let name = |device: &BootDevice| match device.kind {
        BootKind::Disk => "hd",
        BootKind::Cdrom => "cdrom",
        BootKind::Network => "network",
    };
    match &guest.spec.boot {
        // libvirt takes either kinds here, or places in the devices.
        None if guest.spec.boots_by_device() => os,
        None if !guest.spec.boot_order.is_empty() => {
            guest.spec.boot_order.iter().map(name).map(boot).fold(os, Element::child)
        }
        // An empty disk can't be started. So a new VM starts from its CD, and after the installation from its disk.
        None if guest.disks.iter().any(|disk| disk.cdrom) => os.child(boot("hd")).child(boot("cdrom")),
        None => os.child(boot("hd")),
        Some(boot) => os
            .child(Element::new("kernel").text(&boot.kernel))
            .child(Element::new("initrd").text(&boot.initrd))
            .child(Element::new("cmdline").text(&boot.cmdline)),
    }
}

/// `index`: of the device among those of its kind.
pub(super) fn set_boot_place(device: &mut Element, spec: &VmSpec, kind: BootKind, index: usize) {
    let place = spec.boot_order.iter().position(|booted| *booted == BootDevice { kind, index });
    if let Some(place) = place.filter(|_| spec.boots_by_device() && spec.boot.is_none()) {
        device.replace(Element::new("boot").with("order", (place + 1).to_string()));
    }
}

pub(super) fn sysinfo(spec: &VmSpec) -> Option<Element> {
    let entry = |(name, value)| Element::new("entry").with("name", name).text(value);
    let system = spec.smbios.as_ref()?.values().map(entry).fold(Element::new("system"), Element::child);
    Some(Element::new("sysinfo").with("type", "smbios").child(system))
}

/// An element without a value would change at every start.
pub(super) fn set_generation_id(domain: &mut Element, guest: &GuestSpec) {
    if let Some(id) = guest.spec.generation_id {
        domain.replace(Element::new("genid").text(&id.to_string()));
    }
}

/// UEFI can start from the network by itself, a BIOS only with the ROM of a network card. The ROMs of two Debian releases may
/// have different sizes, and then such a VM can't migrate between them. So only VMs that need a ROM have one.
pub(super) fn needs_network_rom(guest: &GuestSpec) -> bool {
    guest.spec.firmware == Firmware::Bios
        && guest.spec.boot_order.iter().any(|device| device.kind == BootKind::Network)
}

/// Windows asks for Hyper-V's interfaces, which save it much work. Only KVM has them.
fn has_hyperv(guest: &GuestSpec) -> bool {
    guest.spec.os == GuestOs::Windows && guest.virt_type == VirtType::Kvm
}

pub(super) fn features(guest: &GuestSpec) -> Element {
    let features = Element::new("features").child(Element::new("acpi")).child(Element::new("apic"));
    let on = |name| Element::new(name).with("state", "on");
    if !has_hyperv(guest) {
        let has_spinlocks = guest.spec.is_tuned() && guest.virt_type == VirtType::Kvm;
        return if has_spinlocks { features.child(on("pvspinlock")) } else { features };
    }
    let hyperv = ["relaxed", "vapic", "vpindex", "synic", "stimer", "frequencies", "tlbflush", "ipi"];
    let hyperv = hyperv.into_iter().fold(Element::new("hyperv"), |hyperv, name| hyperv.child(on(name)));
    features.child(hyperv.child(on("spinlocks").with("retries", "8191")))
}

pub(super) fn cpu(guest: &GuestSpec) -> Element {
    let named = |model: &str, fallback| {
        let model = Element::new("model").with("fallback", fallback).text(model);
        Element::new("cpu").with("mode", "custom").with("match", "exact").child(model)
    };
    let cpu = match (guest.spec.cpu_model.as_str(), guest.virt_type) {
        ("", VirtType::Kvm) => Element::new("cpu").with("mode", "host-model"),
        // With pure emulation there is no host processor to copy.
        ("", VirtType::Qemu) => named("qemu64", "allow"),
        ("host-passthrough", VirtType::Kvm) => Element::new("cpu").with("mode", "host-passthrough"),
        (model, VirtType::Kvm | VirtType::Qemu) => named(model, "forbid"),
    };
    let required = |flag: &String| Element::new("feature").with("policy", "require").with("name", flag);
    let cpu = guest.cpu_flags.iter().map(required).fold(cpu, Element::child);
    let spec = &guest.spec;
    let cpu = address_bits(spec).into_iter().fold(cpu, Element::child);
    if !spec.has_one_socket() && !spec.has_topology() {
        return cpu;
    }
    let threads = spec.threads.max(1);
    let cores = (spec.vcpu_limit() / threads).max(1);
    let sockets = spec.socket_count();
    let topology = Element::new("topology").with("sockets", sockets.to_string()).with("dies", "1");
    cpu.child(topology.with("cores", (cores / sockets).to_string()).with("threads", threads.to_string()))
}

/// A named CPU model addresses 1 TiB, which must also hold the windows of PCI. With an AMD model, QEMU moves larger memory above 1 TiB.
fn address_bits(spec: &VmSpec) -> Option<Element> {
    const TIB_IN_MIB: u64 = 1 << 20;
    const PCI_WINDOWS_MIB: u64 = 64 << 10;
    let end_mib = spec.memory_limit_mib() + PCI_WINDOWS_MIB;
    let bits = (TIB_IN_MIB + end_mib).next_power_of_two().ilog2() + 20;
    let is_needed = end_mib > TIB_IN_MIB && spec.cpu_model != "host-passthrough";
    is_needed.then(|| Element::new("maxphysaddr").with("mode", "emulate").with("bits", bits.to_string()))
}

pub(super) fn clock(guest: &GuestSpec) -> Element {
    if guest.spec.os == GuestOs::Linux {
        return Element::new("clock").with("offset", "utc");
    }
    let timer = |name, key, value| Element::new("timer").with("name", name).with(key, value);
    let clock = Element::new("clock")
        .with("offset", "localtime")
        .child(timer("rtc", "tickpolicy", "catchup"))
        .child(timer("pit", "tickpolicy", "delay"))
        .child(timer("hpet", "present", "no"));
    if has_hyperv(guest) { clock.child(timer("hypervclock", "present", "yes")) } else { clock }
}
