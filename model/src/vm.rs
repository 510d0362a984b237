//! VMs. The fields are separated by who sets them: users (`spec`, `desired`), the leader (`placement`,
//! `migration`, `release`), and the VM's node (`observed`).

use std::collections::{BTreeMap, BTreeSet};

use crate::boot::BootDevice;
use crate::cpu::Baseline;
use crate::disk_move::DiskMove;
use crate::drive::DriveAddress;
pub use crate::mac::{Mac, MacError};
use crate::name::Name;
use crate::network::{Attachment, HostNetwork};
pub use crate::nic::{Nic, NicChange, NicModel, Rate};
use crate::pci::{PciAddress, PciAddresses};
use crate::time::Timestamp;
use crate::{Meta, Uid};

/// The power state that users want for a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    Off,
    On,
    /// Off on purpose. Behaves like `Off`, but lists show it as disabled and it never raises an alarm.
    Disabled,
}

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

/// What cloud-init in the guest is told by the VM's seed disk.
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

/// The node that a VM may run on now. Only this node may start it, and only with this epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub node: Name,
    /// Increases whenever `node` changes.
    pub epoch: u64,
}

/// The state of the guest, as the VM's node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedPhase {
    Stopped,
    /// The guest should run, but must wait. The reason says what for.
    Pending,
    Starting,
    Running,
    ShuttingDown,
    /// The guest ended by itself and will be restarted after a delay.
    Backoff,
    /// Starting was given up.
    Failed,
}

impl ObservedPhase {
    /// True if the guest's QEMU does not run on the node, and the node will not start it until it gets new
    /// orders. With `Backoff` and `Pending` the node will start the guest by itself.
    pub fn is_at_rest(self) -> bool {
        match self {
            ObservedPhase::Stopped | ObservedPhase::Failed => true,
            ObservedPhase::Pending
            | ObservedPhase::Starting
            | ObservedPhase::Running
            | ObservedPhase::ShuttingDown
            | ObservedPhase::Backoff => false,
        }
    }
}

/// The state that the VM's node reported, and the version of the VM's orders that the node knew.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    pub node: Name,
    pub epoch: u64,
    pub phase: ObservedPhase,
    pub reason: String,
    /// The VM's `intent` that the node knew when it made this report.
    pub seen_intent: u64,
    /// The `boot_generation` at which the guest was last started. 0: never started on this node.
    pub boot_generation: u64,
    /// The `spec_generation` of the running guest. 0: the guest is off.
    pub spec_generation: u64,
    /// Number of automatic restarts since a user last started the VM.
    pub restarts: u32,
    /// The host could not start the guest. Another one may be able to.
    pub start_refused: bool,
    pub since: Timestamp,
    /// Those of `Vm::leaving_disks` that the guest no longer has, by their `removal`.
    pub removed_disks: BTreeSet<Uid>,
}

/// A disk that was removed from the spec while the VM ran. The guest may still write to it, so the volume stays in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeavingDisk {
    pub volume: Name,
    /// Each removal has another one. So a late report about an earlier removal can't end this one.
    pub removal: Uid,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationPhase {
    /// The target node prepares to receive the guest.
    Preparing,
    /// The source node is copying the guest's memory to the target. Neither node may start the guest.
    Transferring,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Migration {
    pub from: Name,
    pub to: Name,
    pub phase: MigrationPhase,
    /// True: the target becomes the VM's home node.
    pub permanent: bool,
    /// The source must cancel the migration.
    pub cancel: bool,
    /// Name of the task.
    pub task: Name,
    /// Address of the target's hypervisor. Empty while `Preparing`.
    pub target_address: String,
    /// The target's address in the migration network. None: the data goes to `target_address` too.
    pub data_address: Option<std::net::IpAddr>,
    /// MiB per second. 0: no limit.
    pub bandwidth_mib: u32,
    /// The guest is gone from the source, and the source does not know why. The target must check whether the
    /// guest has arrived.
    pub source_absent: bool,
    /// For each local volume of the VM: the volume on the target into which it is copied.
    pub copies: BTreeMap<Name, Name>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vm {
    pub meta: Meta,
    pub spec: VmSpec,
    pub desired: Power,
    /// None: the VM has never been placed, and no host knows it.
    pub placement: Option<Placement>,
    pub observed: Option<Observed>,
    pub migration: Option<Box<Migration>>,
    /// The home node that the VM will return to. None: the VM is at home.
    pub migrated_from: Option<Name>,
    /// Increases with every start or restart that a user requests.
    pub boot_generation: u64,
    /// Increases with every change of `spec` that needs a restart of the guest.
    pub spec_generation: u64,
    /// Increases whenever the orders for the VM's node change.
    pub intent: u64,
    /// The node must give the VM up: shut it down and not start it again.
    pub release: bool,
    /// How to switch the VM off. 0: at once. Otherwise: shut it down, and switch it off after this many
    /// seconds.
    pub off_grace_seconds: u32,
    /// The task that is changing the VM now.
    pub task: Option<Name>,
    pub deleting: bool,
    pub delete_volumes: bool,
    /// The cluster's incarnation in which the location of the guest was last known (`World::is_confirmed`).
    pub confirmed: u64,
    /// Set if the VM should run, but its node was fenced and no other node can take it yet.
    pub waits: Option<Waiting>,
    /// The versioned machine type that the VM got at its first start. Empty: each host uses its newest.
    pub machine_type: String,
    /// The processor that the VM got at its last start.
    pub cpu: Baseline,
    /// Disks that its spec no longer has, but perhaps its guest.
    pub leaving_disks: Vec<LeavingDisk>,
    pub disk_move: Option<Box<DiskMove>>,
    /// None: cloud-init has not finished its first run.
    pub cloud_init_result: Option<CloudInitResult>,
    /// While a restart is pending: the values of changed settings that the guest still has.
    pub running_settings: BTreeMap<String, String>,
    /// The nodes that have refused its present start.
    pub refused_by: BTreeSet<Name>,
    /// None: its guest has never ended or hung by itself.
    pub last_restart: Option<Box<Restart>>,
}

/// An automatic restart of a guest on a node that was alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restart {
    /// Counts them over the VM's life.
    pub number: u64,
    pub time: Timestamp,
    pub reason: String,
}

/// How the first run of cloud-init has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloudInitResult {
    Succeeded,
    /// With the last lines of the serial console.
    Failed(String),
}

/// Why a VM that lost its node is not running yet, and since when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    pub reason: String,
    pub since: Timestamp,
}

impl Vm {
    /// The spec and the CPU flags with which a host starts the guest. `copies_cpu`: the guest would otherwise get the host's own
    /// processor.
    pub fn start_spec(&self, copies_cpu: bool) -> (VmSpec, Vec<String>) {
        if copies_cpu && self.spec.cpu_model.is_empty() {
            return (
                VmSpec { cpu_model: self.cpu.model.clone(), ..self.spec.clone() },
                self.cpu.flags.clone(),
            );
        }
        (self.spec.clone(), Vec::new())
    }

    /// A newly defined VM. It is off and not placed. `incarnation`: the cluster's present incarnation.
    pub fn new(meta: Meta, spec: VmSpec, incarnation: u64) -> Self {
        Vm {
            meta,
            spec,
            desired: Power::Off,
            placement: None,
            observed: None,
            migration: None,
            migrated_from: None,
            boot_generation: 0,
            spec_generation: 1,
            intent: 1,
            release: false,
            off_grace_seconds: 0,
            task: None,
            deleting: false,
            delete_volumes: false,
            confirmed: incarnation,
            waits: None,
            machine_type: String::new(),
            cpu: Baseline::default(),
            leaving_disks: Vec::new(),
            disk_move: None,
            cloud_init_result: None,
            running_settings: BTreeMap::new(),
            refused_by: BTreeSet::new(),
            last_restart: None,
        }
    }

    /// Stores what is known of its guest. A guest that is off has no disks.
    pub fn observe(&mut self, observed: Observed) {
        self.leaving_disks.retain(|disk| !observed.removed_disks.contains(&disk.removal));
        self.observed = Some(observed);
        if self.is_proven_off() {
            self.leaving_disks.clear();
        }
    }

    pub(crate) fn note_restart(&mut self, reason: String, time: Timestamp) {
        self.last_restart = Some(Box::new(Restart { number: self.restart_count() + 1, time, reason }));
    }

    pub fn restart_count(&self) -> u64 {
        self.last_restart.as_ref().map_or(0, |restart| restart.number)
    }

    /// The VM with the order to end its guest at once. When its node has confirmed that, the recovery reschedules it.
    pub(crate) fn given_up(&self, reason: String, since: Timestamp) -> Vm {
        let waits = Some(Waiting { reason, since });
        Vm { release: true, waits, off_grace_seconds: 0, intent: self.intent + 1, ..self.clone() }
    }

    /// Whether its node has last reported that the guest is on.
    pub fn has_guest(&self) -> bool {
        self.current_observation()
            .is_some_and(|seen| matches!(seen.phase, ObservedPhase::Running | ObservedPhase::ShuttingDown))
    }

    /// The volumes of its disks, including those that its guest may still have.
    pub fn volume_names(&self) -> impl Iterator<Item = &Name> {
        let leaving = self.leaving_disks.iter().map(|disk| &disk.volume);
        self.spec.disks.iter().map(|disk| &disk.volume).chain(leaving)
    }

    pub fn subject(&self) -> String {
        format!("vm/{}", self.meta.name)
    }

    pub fn uid(&self) -> Uid {
        self.meta.uid
    }

    pub fn placed_on(&self, node: &Name) -> bool {
        self.placement.as_ref().is_some_and(|p| p.node == *node)
    }

    /// The node on which the VM runs or may run. None: the VM is off and uses no resources of a node.
    pub fn runs_on(&self) -> Option<&Name> {
        let placed = self.placement.as_ref().filter(|_| self.desired == Power::On || !self.is_proven_off());
        placed.map(|placement| &placement.node)
    }

    /// The nodes whose resources the VM takes: where it runs or may run, and the target of its migration.
    pub fn seats(&self) -> [Option<&Name>; 2] {
        let here = self.runs_on();
        [here, self.migration.as_ref().map(|migration| &migration.to).filter(|to| Some(*to) != here)]
    }

    /// The nodes that the VM concerns, each once: where it is placed, migrates from or to, or was observed.
    pub fn nodes(&self) -> impl Iterator<Item = &Name> {
        let nodes = [
            self.placement.as_ref().map(|placement| &placement.node),
            self.migration.as_ref().map(|migration| &migration.from),
            self.migration.as_ref().map(|migration| &migration.to),
            self.observed.as_ref().map(|seen| &seen.node),
        ];
        (0..nodes.len()).filter(move |at| !nodes[..*at].contains(&nodes[*at])).filter_map(move |at| nodes[at])
    }

    pub fn concerns(&self, node: &Name) -> bool {
        self.nodes().any(|other| other == node)
    }

    /// The report of the VM's node about the present placement. Reports about an older placement are ignored.
    pub fn current_observation(&self) -> Option<&Observed> {
        let placement = self.placement.as_ref()?;
        self.observed.as_ref().filter(|o| o.node == placement.node && o.epoch == placement.epoch)
    }

    /// True if it is proven that no host runs the guest, and that none will start it before it learns of a
    /// newer intent. There are two such cases: the VM was never placed; or its node has reported it as at
    /// rest, knows the present intent, and this intent does not ask it to run.
    pub fn is_proven_off(&self) -> bool {
        if self.migration.is_some() {
            return false;
        }
        if self.placement.is_none() {
            return true;
        }
        let asked_to_run = self.desired == Power::On && !self.release && !self.deleting;
        self.current_observation().is_some_and(|o| {
            let settled = match o.phase {
                ObservedPhase::Stopped => !asked_to_run,
                // The node has given up at this boot generation. It does not try again until a user requests
                // it.
                ObservedPhase::Failed => o.boot_generation >= self.boot_generation || !asked_to_run,
                ObservedPhase::Pending
                | ObservedPhase::Starting
                | ObservedPhase::Running
                | ObservedPhase::ShuttingDown
                | ObservedPhase::Backoff => false,
            };
            settled && o.seen_intent >= self.intent
        })
    }

    /// Whether the VM's node should keep it running.
    pub fn should_run(&self) -> bool {
        self.desired == Power::On && !self.release && !self.deleting && self.placement.is_some()
    }
}
