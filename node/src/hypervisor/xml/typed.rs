//! Generates the domain XML from a typed spec.

use pvc_model::nic::NICS_MAX;
use std::path::Path;

use pvc_model::boot::BootKind;
use pvc_model::vm::{Disk, DiskBus, DiskCache, GuestOs, IoLimits, Machine};
use quick_xml::Writer;

use super::drives::{Drives, scsi_controller};
use super::nic::interface;
use super::tree::Element;
use super::{METADATA_NAMESPACE, METADATA_PREFIX, RenderError, domain_type, firmware, machine, pci};
use crate::hypervisor::{GuestSpec, ResolvedDisk, Stamp};
use crate::storage::DiskSource;

pub(super) fn render(guest: &GuestSpec) -> Result<String, RenderError> {
    let spec = &guest.spec;
    let memory = |name, mib: u64| Element::new(name).with("unit", "MiB").text(&mib.to_string());
    let mut vcpu = Element::new("vcpu").text(&spec.vcpu_limit().to_string());
    if spec.vcpu_limit() > spec.vcpus {
        vcpu.set("current", spec.vcpus.to_string());
    }
    let mut domain = Element::new("domain")
        .with("type", domain_type(guest.virt_type))
        .child(Element::new("name").text(guest.name.as_str()))
        .child(Element::new("uuid").text(&guest.uid.to_string()))
        .child(Element::new("metadata").child(stamp(guest.stamp)))
        .child(memory("memory", spec.memory_limit_mib()))
        .child(memory("currentMemory", spec.memory_mib))
        .child(vcpu);
    if spec.has_io_thread() {
        domain = domain.child(Element::new("iothreads").text("1"));
    }
    domain = machine::sysinfo(spec)
        .into_iter()
        .fold(domain, Element::child)
        .child(machine::os(guest))
        .child(machine::features(guest))
        .child(machine::cpu(guest))
        .child(machine::clock(guest))
        .child(Element::new("on_poweroff").text("destroy"))
        .child(Element::new("on_reboot").text("restart"))
        .child(Element::new("on_crash").text("destroy"))
        .child(devices(guest));
    firmware::own(&mut domain, guest);
    pci::pin_others(&mut domain, &guest.spec);
    machine::set_generation_id(&mut domain, guest);
    let mut writer = Writer::new_with_indent(Vec::new(), ' ', 2);
    domain.write(&mut writer)?;
    Ok(String::from_utf8_lossy(&writer.into_inner()).into_owned())
}

pub(super) fn stamp(stamp: Stamp) -> Element {
    Element::new(&format!("{METADATA_PREFIX}:vm"))
        .with(&format!("xmlns:{METADATA_PREFIX}"), METADATA_NAMESPACE)
        .with("epoch", stamp.epoch.to_string())
        .with("boot", stamp.boot_generation.to_string())
        .with("spec", stamp.spec_generation.to_string())
}

fn devices(guest: &GuestSpec) -> Element {
    let mut devices = Element::new("devices");
    let spec = &guest.spec;
    let mut names = TargetNames::default();
    let mut drives = Drives::new(spec.disks.iter().filter_map(Disk::drive));
    for (position, resolved) in guest.disks.iter().enumerate() {
        let mut disk = disk(resolved, &names.next(resolved.bus, |_| false), spec.has_io_thread());
        let kind = if resolved.cdrom { BootKind::Cdrom } else { BootKind::Disk };
        let index = guest.disks[..position].iter().filter(|other| other.cdrom == resolved.cdrom).count();
        machine::set_boot_place(&mut disk, spec, kind, index);
        drives.place(&mut disk, resolved.bus, resolved.drive_address, names.last_index());
        devices = devices.child(disk);
    }
    if let Some(path) = &guest.seed {
        let bus = seed_bus(guest);
        let mut cd = seed(path, bus, &names.next(bus, |_| false));
        drives.place(&mut cd, bus, None, names.last_index());
        devices = devices.child(cd);
    }
    let scsi_controllers = drives.controllers(DiskBus::Scsi);
    for index in 0..scsi_controllers {
        devices = devices.child(scsi_controller(index, spec.has_io_thread()));
    }
    let usb = if spec.screen { "qemu-xhci" } else { "none" };
    devices = devices.child(Element::new("controller").with("type", "usb").with("model", usb));
    if spec.machine == Machine::Q35 {
        devices = pci_buses(guest, scsi_controllers).into_iter().fold(devices, Element::child);
    }
    devices = drives.sata_controllers(spec.machine).fold(devices, Element::child);
    devices = devices.child(Element::new("controller").with("type", "virtio-serial").with("index", "0"));
    for (index, nic) in guest.nics.iter().enumerate() {
        let mut interface = interface(nic);
        if machine::needs_network_rom(guest) {
            interface.drop_elements(|element| element.name() == "rom");
        }
        machine::set_boot_place(&mut interface, spec, BootKind::Network, index);
        devices = devices.child(interface);
    }
    let agent = Element::new("target").with("type", "virtio").with("name", "org.qemu.guest_agent.0");
    let entropy = Element::new("backend").with("model", "random").text("/dev/urandom");
    if guest.spec.screen {
        // Without a tablet, the pointer of the viewer and that of the guest would be at different places.
        devices =
            devices.child(Element::new("input").with("type", "tablet").with("bus", "usb")).child(screen());
    }
    if guest.spec.watchdog {
        // Unlike a reset, the guest's end is counted and announced.
        devices =
            devices.child(Element::new("watchdog").with("model", "i6300esb").with("action", "poweroff"));
    }
    if guest.spec.tpm {
        let backend = Element::new("backend").with("type", "emulator").with("version", "2.0");
        devices = devices.child(Element::new("tpm").with("model", "tpm-crb").child(backend));
    }
    let mut balloon = Element::new("memballoon").with("model", "virtio");
    if spec.is_tuned() {
        balloon.set("freePageReporting", "on");
    }
    devices
        .child(serial(guest))
        .child(console())
        .child(Element::new("channel").with("type", "unix").child(agent))
        .child(Element::new("video").child(Element::new("model").with("type", "vga")))
        .child(balloon)
        .child(Element::new("rng").with("model", "virtio").child(entropy))
        .child(Element::new("panic").with("model", "isa"))
}

/// While a q35 machine runs, new devices can only be added to PCIe root ports that it had at its start. So it gets one
/// for each NIC that it may have, and one for each of its other devices.
fn pci_buses(guest: &GuestSpec, scsi_controllers: usize) -> Vec<Element> {
    // Serial ports, balloon, entropy device and USB.
    const ALWAYS: usize = 4;
    let mut buses = vec![pci::controller("pcie-root").with("index", "0")];
    if pvc_model::pci::has_dmi_bridge(&guest.spec) {
        buses.extend(pci::dmi_layout());
    } else {
        let disks = guest.disks.iter().filter(|d| d.bus == DiskBus::Virtio).count();
        let ports = ALWAYS + disks + scsi_controllers + usize::from(guest.spec.watchdog) + NICS_MAX;
        buses.extend(std::iter::repeat_n(pci::controller("pcie-root-port"), ports));
    }
    buses
}

/// Old Windows has no drivers for virtio, and Debian's smallest kernel has none for SATA.
fn seed_bus(guest: &GuestSpec) -> DiskBus {
    if guest.spec.os == GuestOs::Windows { DiskBus::Sata } else { DiskBus::Scsi }
}

/// The seed disk, as a CD.
pub(super) fn seed(path: &Path, bus: DiskBus, target: &str) -> Element {
    cd(path, bus_name(bus), target)
}

/// A drive with a CD. It may be on a file system without direct I/O, so its cache mode is left to QEMU.
pub(super) fn cd(path: &Path, bus: &str, target: &str) -> Element {
    Element::new("disk")
        .with("type", "file")
        .with("device", "cdrom")
        .child(Element::new("driver").with("name", "qemu").with("type", "raw"))
        .child(Element::new("source").with("file", path.to_string_lossy()))
        .child(Element::new("target").with("dev", target).with("bus", bus))
        .child(Element::new("readonly"))
}

/// A VNC server that listens nowhere. Only libvirt can connect to it.
fn screen() -> Element {
    let listen = Element::new("listen").with("type", "none");
    Element::new("graphics").with("type", "vnc").child(listen)
}

fn bus_name(bus: DiskBus) -> &'static str {
    match bus {
        DiskBus::Virtio => "virtio",
        DiskBus::Scsi => "scsi",
        DiskBus::Sata => "sata",
    }
}

pub(super) fn serial(guest: &GuestSpec) -> Element {
    let log = guest.console_log.to_string_lossy().into_owned();
    Element::new("serial")
        .with("type", "pty")
        .child(Element::new("log").with("file", log).with("append", "on"))
        .child(Element::new("target").with("port", "0"))
}

pub(super) fn console() -> Element {
    let target = Element::new("target").with("type", "serial").with("port", "0");
    Element::new("console").with("type", "pty").child(target)
}

pub(super) fn disk(resolved: &ResolvedDisk, target: &str, io_thread: bool) -> Element {
    let device = if resolved.cdrom { "cdrom" } else { "disk" };
    let mut disk = Element::new("disk").with("device", device);
    locate_resolved(&mut disk, resolved);
    disk = disk.child(Element::new("target").with("dev", target).with("bus", bus_name(resolved.bus)));
    if resolved.read_only || resolved.cdrom {
        disk = disk.child(Element::new("readonly"));
    }
    if resolved.cdrom {
        return disk;
    }
    let driver = disk.find_or_add("driver");
    if let Some(cache) = resolved.cache {
        driver.set("cache", cache.as_str());
        if cache == DiskCache::Writeback {
            // Native I/O needs direct access.
            driver.drop_attribute("io");
        }
    }
    // What the guest no longer needs takes no room in the pool.
    driver.set("discard", "unmap");
    if io_thread && resolved.bus == DiskBus::Virtio {
        driver.set("iothread", "1");
    }
    // In Linux: /dev/disk/by-id/virtio-web1-data.
    disk = disk.child(Element::new("serial").text(&resolved.serial));
    pci::pin(&mut disk, resolved.pci_address);
    let IoLimits { operations_per_second, bytes_per_second } = resolved.limits;
    let limits = [("total_bytes_sec", bytes_per_second), ("total_iops_sec", operations_per_second.into())];
    let limits: Vec<Element> = limits
        .into_iter()
        .filter(|(_, limit)| *limit > 0)
        .map(|(name, limit)| Element::new(name).text(&limit.to_string()))
        .collect();
    if limits.is_empty() {
        return disk;
    }
    disk.child(limits.into_iter().fold(Element::new("iotune"), Element::child))
}

pub(super) fn locate_resolved(disk: &mut Element, resolved: &ResolvedDisk) {
    locate(disk, &resolved.source);
    let Some(backing) = &resolved.backing else { return };
    // While the backup can't be read, the guest is paused.
    for (key, value) in [("type", "qcow2"), ("error_policy", "stop"), ("rerror_policy", "stop")] {
        disk.find_or_add("driver").set(key, value);
    }
    let host =
        Element::new("host").with("transport", "unix").with("socket", backing.socket.to_string_lossy());
    let source = Element::new("source").with("protocol", "nbd").with("name", &*backing.export).child(host);
    let store = Element::new("backingStore")
        .with("type", "network")
        .child(Element::new("format").with("type", "raw"));
    disk.replace(store.child(source).child(Element::new("backingStore")));
}

/// Sets the location of the image in a disk element.
pub(super) fn locate(disk: &mut Element, source: &DiskSource) {
    match source {
        DiskSource::RawFile { path } | DiskSource::Block { path } => {
            let (kind, key) = if source.file().is_some() { ("file", "file") } else { ("block", "dev") };
            // The format is always set to raw. Otherwise a guest could write the header of another format to its disk,
            // and some formats refer to other files.
            disk.keep_first("driver");
            disk.keep_first("source");
            disk.set("type", kind);
            let driver = disk.find_or_add("driver");
            driver.set("name", "qemu");
            driver.set("type", "raw");
            if driver.attribute("cache").is_none() {
                driver.set("cache", "none");
                driver.set("io", "native");
            }
            disk.replace(Element::new("source").with(key, path.to_string_lossy()));
        }
        DiskSource::Rbd(image) => {
            disk.keep_first("driver");
            disk.keep_first("source");
            disk.set("type", "network");
            let driver = disk.find_or_add("driver");
            driver.set("name", "qemu");
            driver.set("type", "raw");
            driver.set("cache", "writeback");
            driver.drop_attribute("io");
            let secret = Element::new("secret").with("type", "ceph").with("uuid", image.secret.to_string());
            let auth = Element::new("auth").with("username", &*image.user).child(secret);
            let source = Element::new("source").with("protocol", "rbd").with("name", &*image.name);
            let host = |source: Element, monitor: &String| source.child(monitor_element(monitor));
            disk.replace(image.monitors.iter().fold(source, host).child(auth));
        }
    }
}

/// "10.0.0.1" or "10.0.0.1:6789".
pub(super) fn monitor_element(monitor: &str) -> Element {
    let host = Element::new("host");
    match monitor.rsplit_once(':').filter(|(name, _)| !name.contains(':') || name.ends_with(']')) {
        Some((name, port)) => host.with("name", name.trim_matches(['[', ']'])).with("port", port),
        None => host.with("name", monitor.trim_matches(['[', ']'])),
    }
}

/// Hands out `vda`, `vdb`, … and `sda`, `sdb`, ….
#[derive(Default)]
pub(super) struct TargetNames {
    virtio: u32,
    other: u32,
}

impl TargetNames {
    /// Of the last `sd` name: 0 for `sda`.
    pub fn last_index(&self) -> usize {
        self.other.saturating_sub(1) as usize
    }

    pub fn next(&mut self, bus: DiskBus, taken: impl Fn(&str) -> bool) -> String {
        loop {
            let (prefix, count) = match bus {
                DiskBus::Virtio => ("vd", &mut self.virtio),
                DiskBus::Scsi | DiskBus::Sata => ("sd", &mut self.other),
            };
            let name = format!("{prefix}{}", letters(*count));
            *count += 1;
            if !taken(&name) {
                return name;
            }
        }
    }
}

/// a, b, … z, aa, ab, …
fn letters(mut index: u32) -> String {
    let mut letters = Vec::new();
    loop {
        letters.push(b'a' + (index % 26) as u8);
        if index < 26 {
            break;
        }
        index = index / 26 - 1;
    }
    letters.iter().rev().map(|b| char::from(*b)).collect()
}
