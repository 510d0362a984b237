//! What users define of a VM: its hardware, and how the cluster treats it.

use std::collections::{BTreeMap, BTreeSet};

use crate::Uid;
use crate::boot::BootDevice;
use crate::drive::DriveAddress;
use crate::name::Name;
use crate::network::{Attachment, HostNetwork};
use crate::nic::Nic;
use crate::pci::{PciAddress, PciAddresses};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskBus {
    Virtio,
    Scsi,
    Sata,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    /// Name of a volume.
    pub volume: Name,
    pub bus: DiskBus,
    pub read_only: bool,
    /// If no volume has this name, a blank one of this size is created with the VM. 0: the volume must exist.
    pub create_bytes: u64,
    /// The pool for the new volume. None: that of `image`, else the default. A stored disk has one.
    pub pool: Option<Name>,
    /// The new volume is a copy of this image.
    pub image: Option<Name>,
    /// Copy this snapshot of `image`.
    pub image_snapshot: Option<Name>,
    /// The guest sees a CD-ROM drive.
    pub cdrom: bool,
    pub limits: IoLimits,
    /// None: `Writeback` in Ceph, otherwise `Direct`.
    pub cache: Option<DiskCache>,
    /// Empty in disks of older releases: see [`Disk::serial_number`].
    pub serial: String,
    /// None: the guest has not had the disk yet, or it is not a virtio disk.
    pub pci_address: Option<PciAddress>,
    /// None: the guest has not had the disk yet, or it is a virtio disk.
    pub drive_address: Option<DriveAddress>,
}

/// QEMU cuts off the rest of a serial number.
pub const SERIAL_CHARS_MAX: usize = 20;

/// Whether the host caches a disk. What the guest has flushed is safe in both cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskCache {
    Direct,
    Writeback,
}

impl DiskCache {
    /// Its name in the API, in libvirt and in QEMU.
    pub fn as_str(self) -> &'static str {
        match self {
            DiskCache::Direct => "none",
            DiskCache::Writeback => "writeback",
        }
    }
}

/// How much a guest may read and write, together. 0: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoLimits {
    pub operations_per_second: u32,
    pub bytes_per_second: u64,
}

impl Disk {
    pub fn is_written(&self) -> bool {
        !self.read_only && !self.cdrom
    }

    /// An existing volume, writable on virtio.
    pub fn new(volume: Name, pool: Name) -> Self {
        Disk {
            volume,
            bus: DiskBus::Virtio,
            read_only: false,
            create_bytes: 0,
            pool: Some(pool),
            image: None,
            image_snapshot: None,
            cdrom: false,
            limits: IoLimits::default(),
            cache: None,
            serial: String::new(),
            pci_address: None,
            drive_address: None,
        }
    }

    /// What the guest sees. Older releases took it from the volume's name.
    pub fn serial_number(&self) -> String {
        match self.serial.as_str() {
            "" => self.volume.as_str().chars().take(SERIAL_CHARS_MAX).collect(),
            serial => serial.to_owned(),
        }
    }

    /// Call this before the disk's volume gets another name.
    pub fn pin_serial(&mut self) {
        if !self.cdrom {
            self.serial = self.serial_number();
        }
    }

    /// The bus on which the guest finds it. There are no CD-ROM drives on virtio.
    pub fn real_bus(&self) -> DiskBus {
        if self.cdrom && self.bus == DiskBus::Virtio { DiskBus::Scsi } else { self.bus }
    }
}

/// Boots a kernel directly. The paths are on the host, below the shared volume directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectBoot {
    pub kernel: String,
    pub initrd: String,
    pub cmdline: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Firmware {
    Bios,
    Uefi,
    /// UEFI that starts only signed systems.
    SecureBoot,
}

/// The kind of operating system, which decides about clock, processor features and devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuestOs {
    /// Linux and all others.
    Linux,
    Windows,
}

/// The system information that the guest reads from its firmware. An empty value is QEMU's own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Smbios {
    pub manufacturer: String,
    pub product: String,
    pub version: String,
    pub serial: String,
    pub sku: String,
    pub family: String,
}

impl Smbios {
    /// Whether XML can carry the value.
    pub fn is_valid(value: &str) -> bool {
        let is_forbidden = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
        value.chars().count() <= SMBIOS_CHARS_MAX && !value.contains(is_forbidden)
    }

    /// The values that are set, with the names that the API, libvirt and QEMU have for them.
    pub fn values(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let Smbios { manufacturer, product, version, serial, sku, family } = self;
        let all = [
            ("manufacturer", manufacturer),
            ("product", product),
            ("version", version),
            ("serial", serial),
            ("sku", sku),
            ("family", family),
        ];
        all.into_iter().map(|(name, value)| (name, value.as_str())).filter(|(_, value)| !value.is_empty())
    }
}

pub const SMBIOS_CHARS_MAX: usize = 255;

/// The cloud-init configuration on the VM's seed disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CloudInit {
    pub ssh_keys: Vec<String>,
    /// Another name for the image's own user. Empty: the image's.
    pub user: String,
    pub user_data: String,
    /// Empty: made from the VM's NICs.
    pub network_config: String,
    /// A higher number makes the operating system set itself up again.
    pub generation: u32,
    /// The guest gets it with `generation`. Empty: the UUID.
    pub instance_id: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationMethod {
    /// Live migration only. Refused if it is not possible.
    Live,
    /// Shuts the guest down on its present node and starts it on the target.
    Shutdown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VmSpec {
    /// 1 to 512. Only the user's own XML can have more than 255.
    pub vcpus: u32,
    /// In MiB, 16 to 16777216.
    pub memory_mib: u64,
    /// How many vCPUs the VM can get while it runs. 0: no more than `vcpus`.
    pub max_vcpus: u32,
    /// How much memory the VM can get while it runs, in MiB. 0: no more than `memory_mib`.
    pub max_memory_mib: u64,
    pub disks: Vec<Disk>,
    pub nics: Vec<Nic>,
    pub tags: BTreeSet<Name>,
    pub notes: BTreeMap<String, String>,
    pub boot: Option<Box<DirectBoot>>,
    pub migration_method: MigrationMethod,
    /// In milliseconds, 1 to 60000.
    pub migration_max_downtime_ms: u32,
    /// Nodes that the VM may run on. Empty: any node.
    pub node_limit: BTreeSet<Name>,
    pub home: Option<Name>,
    /// How often a guest that crashed or ended by itself is restarted within ten minutes. After that the VM
    /// is `failed`. 0 to 100.
    pub max_restarts: u32,
    /// A libvirt domain XML written by the user. Empty: the XML is generated from this spec.
    pub raw_xml: String,
    /// A CPU model that libvirt knows. Empty: the host's CPU model.
    pub cpu_model: String,
    pub machine: Machine,
    /// In seconds, 1 to 3600.
    pub shutdown_grace_seconds: u32,
    /// Whether the VM is started on another node when its node has died.
    pub recover: bool,
    /// If there is not enough room for all VMs, those with a higher priority are placed first. 0 to 1000.
    pub priority: u32,
    pub firmware: Firmware,
    /// A TPM 2.0.
    pub tpm: bool,
    pub os: GuestOs,
    /// None: the VM has no seed disk.
    pub cloud_init: Option<CloudInit>,
    /// Whether the VM has a screen, a keyboard and a mouse.
    pub screen: bool,
    /// Empty: from a disk, otherwise from a CD.
    pub boot_order: Vec<BootDevice>,
    /// Its virtio and SCSI disks are served by a thread of their own.
    pub io_thread: bool,
    /// A watchdog device. When it expires, the guest is ended and restarted.
    pub watchdog: bool,
    /// Processor sockets. 0: see [`VmSpec::has_one_socket`]; otherwise one for each core.
    pub sockets: u32,
    /// vCPUs of one core. 0 means 1.
    pub threads: u32,
    /// Only admins may use or change the VM. This never changes.
    pub admin_only: bool,
    /// It can't be removed.
    pub protected: bool,
    /// None: the guest has no such device, as in VMs of older releases.
    pub generation_id: Option<Uid>,
    /// Of the devices other than disks and NICs: "scsi0", "balloon".
    pub pci_addresses: PciAddresses,
    pub smbios: Option<Box<Smbios>>,
    /// See [`crate::hardware_version`]. 0 in VMs of older releases, and in those of other hypervisors.
    pub hardware_version: u32,
}

/// The default priority of a VM.
pub const PRIORITY_DEFAULT: u32 = 100;

impl VmSpec {
    /// A VM without disks and NICs, and with defaults for everything else.
    pub fn new(vcpus: u32, memory_mib: u64) -> Self {
        VmSpec {
            vcpus,
            memory_mib,
            max_vcpus: 0,
            max_memory_mib: 0,
            disks: Vec::new(),
            nics: Vec::new(),
            tags: BTreeSet::new(),
            notes: BTreeMap::new(),
            boot: None,
            migration_method: MigrationMethod::Live,
            migration_max_downtime_ms: 100,
            node_limit: BTreeSet::new(),
            home: None,
            max_restarts: 5,
            raw_xml: String::new(),
            cpu_model: String::new(),
            machine: Machine::Pc,
            shutdown_grace_seconds: 180,
            recover: true,
            priority: PRIORITY_DEFAULT,
            firmware: Firmware::Bios,
            tpm: false,
            os: GuestOs::Linux,
            cloud_init: None,
            screen: true,
            boot_order: Vec::new(),
            io_thread: false,
            watchdog: false,
            sockets: 0,
            threads: 0,
            admin_only: false,
            protected: false,
            generation_id: None,
            pci_addresses: PciAddresses::new(),
            smbios: None,
            hardware_version: 0,
        }
    }

    /// Whether its node changes the vCPUs and the memory of the running guest.
    pub fn is_resizable(&self) -> bool {
        self.max_vcpus > 0 || self.max_memory_mib > 0
    }

    /// How many vCPUs the VM can have until its next start.
    pub fn vcpu_limit(&self) -> u32 {
        self.vcpus.max(self.max_vcpus)
    }

    /// The hosts' own networks that its NICs are in.
    pub fn host_networks(&self) -> impl Iterator<Item = HostNetwork> {
        self.nics.iter().filter_map(|nic| match nic.attachment {
            Attachment::Host(network) => Some(network),
            Attachment::Network(_) | Attachment::Bridge(_) => None,
        })
    }

    /// Whether the spec says how its vCPUs are arranged.
    pub fn has_topology(&self) -> bool {
        self.sockets > 0 || self.threads > 0
    }

    /// How much memory the VM can have until its next start, in MiB.
    pub fn memory_limit_mib(&self) -> u64 {
        self.memory_mib.max(self.max_memory_mib)
    }

    /// The disk beside which the firmware stores its state. None: that is only on the host.
    pub fn firmware_disk(&self) -> Option<&Disk> {
        self.disks_without_cds().next()
    }

    /// Whether it has settings that nodes of the first feature level do not know.
    pub fn needs_guest_settings(&self) -> bool {
        let plain = VmSpec::new(self.vcpus, self.memory_mib);
        let new = |spec: &VmSpec| {
            let machine = (spec.firmware, spec.tpm, spec.os, spec.cloud_init.clone(), spec.screen);
            (machine, spec.boot_order.clone(), spec.io_thread, spec.max_vcpus, spec.max_memory_mib)
        };
        new(self) != new(&plain)
            || self.has_topology()
            || self.disks.iter().any(|disk| disk.cdrom || disk.image.is_some() || disk.cache.is_some())
            || self.nics.iter().any(|nic| nic.queues > 0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Machine {
    Pc,
    Q35,
}
