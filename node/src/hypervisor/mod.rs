//! Runs guests on this host: one small interface, with a real adapter (libvirt) and a fake one.
//!
//! Guests are *transient*: the hypervisor stores no definition of them, so after a power failure a host has no guests.
//! The facts about a guest (its UID, its epoch, the generations from which it was started) are written into the guest
//! itself and read back from there. They are stored nowhere else on the host. Nothing here decides whether a guest may
//! run. The agent does that, because it holds the lease.
//!
//! Nothing in this module may end a guest unless it is called with the guest's UID for that purpose. Dropping an
//! adapter, losing the connection or restarting the daemon never affects a guest.

pub mod fake;
pub mod libvirt;
mod nic;
mod probe;
mod view;
pub mod xml;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use pvc_model::disk_move::DiskMovePhase;
use pvc_model::drive::DriveAddress;
use pvc_model::pci::PciAddress;
use pvc_model::vm::{Disk, DiskBus, DiskCache, IoLimits, Mac};
use pvc_model::{Name, Uid, Volume};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

pub use self::nic::{GuestNic, LiveNic, NicPort};
pub use self::probe::{DiskIo, EmulatorState, GuestIo};
pub use self::view::{ViewOrder, ViewedDisk, Views};
use crate::storage::overlay::Backing;
use crate::storage::{DiskSource, Work};

/// What PVC has last written into a guest about itself. The guest keeps it during migrations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// The placement epoch at which it may run.
    pub epoch: u64,
    /// The VM's `boot_generation` when it was started.
    pub boot_generation: u64,
    /// The VM's `spec_generation` when it was started: older than the VM's means "restart pending".
    pub spec_generation: u64,
}

/// The state of a guest that exists on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum GuestState {
    /// The emulator exists, but has not run the guest yet. It may wait for a disk without end.
    Starting,
    Running,
    /// Its processors stand still, for example because a user has suspended it.
    Paused,
    /// A migration has paused it for the last step. After a failure, the hypervisor may be unable to resume it.
    PausedByMigration,
    /// Its processors stand still because a disk could not be written, usually for lack of space.
    DiskError,
    /// It has suspended itself to memory.
    Asleep,
    /// It has received the power button, and has not ended yet.
    ShuttingDown,
}

/// A PVC guest that exists on this host now. Guests that have ended are not listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guest {
    pub uid: Uid,
    pub name: Name,
    pub state: GuestState,
    pub stamp: Stamp,
    /// It is being received from another host. It does not run here yet and writes nothing.
    pub incoming: bool,
    /// It is being sent to another host. It runs here until the transfer ends.
    pub outgoing: bool,
}

/// How a guest ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EndReason {
    /// It shut down by itself or after the power button.
    ShutDown,
    /// [`Hypervisor::power_off`], or the same action by hand.
    PoweredOff,
    /// Its operating system panicked.
    Crashed,
    /// Its watchdog has expired.
    Watchdog,
    /// Its emulator died or was killed.
    EmulatorDied,
    /// It runs on another host now.
    MovedAway,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    pub uid: Uid,
    pub reason: EndReason,
}

/// A disk of a guest, with its location from the storage driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedDisk {
    /// The volume's name. Raw XML refers to disks by it.
    pub volume: Name,
    pub source: DiskSource,
    pub bus: DiskBus,
    pub read_only: bool,
    /// The guest sees a CD-ROM drive.
    pub cdrom: bool,
    pub limits: IoLimits,
    pub cache: Option<DiskCache>,
    pub serial: String,
    pub pci_address: Option<PciAddress>,
    pub drive_address: Option<DriveAddress>,
    /// The source is an overlay over this.
    pub backing: Option<Backing>,
}

/// The move of a disk to a blank volume of the same size.
#[derive(Clone, Debug)]
pub struct DiskMirror {
    pub task: Name,
    pub phase: DiskMovePhase,
    pub from: DiskSource,
    pub to: DiskSource,
    /// Bytes per second for the copy, not for the guest's writes. None: the limit stays as it is.
    pub rate_bytes_max: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirrorProgress {
    Percent(u8),
    /// The phase is complete. After `Copying` the guest is paused, and both volumes are equal.
    Done,
}

impl ResolvedDisk {
    pub fn new(disk: &Disk, source: DiskSource) -> Self {
        let volume = disk.volume.clone();
        ResolvedDisk {
            volume,
            source,
            bus: disk.real_bus(),
            read_only: disk.read_only,
            cdrom: disk.cdrom,
            limits: disk.limits,
            cache: disk.cache,
            serial: disk.serial_number(),
            pci_address: disk.pci_address,
            drive_address: disk.drive_address,
            backing: None,
        }
    }

    pub fn of(disk: &Disk, volume: &Volume, source: DiskSource) -> Self {
        // A fenced host could write its cache to a shared directory after another host has started the VM.
        let is_in_shared_directory = source.file().is_some() && volume.spec.node.is_none();
        ResolvedDisk {
            cache: if is_in_shared_directory { Some(DiskCache::Direct) } else { disk.cache },
            backing: volume.status.overlay.as_deref().map(Backing::of),
            ..ResolvedDisk::new(disk, source)
        }
    }
}

/// A disk or a drive that a running guest has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveDisk {
    /// The hypervisor's name for it, such as "vda".
    pub target: String,
    /// None: the drive is empty.
    pub source: Option<DiskSource>,
    pub cdrom: bool,
}

/// A disk of a running guest, and the file that it is copied to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskCopy {
    pub disk: DiskSource,
    pub to: PathBuf,
    /// The file is a qcow2 image of a disk of this size. None: it is raw.
    pub qcow2_bytes: Option<u64>,
}

/// The moment of which the disks are copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Moment {
    Now,
    /// Now, with the guest's memory in this new file. The guest stands still while it is written.
    WithMemory(PathBuf),
    /// That of [`Hypervisor::hold`]. The guest is released when the copy has begun.
    Held,
}

/// How the guests' processors are executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum VirtType {
    #[default]
    Kvm,
    /// Pure emulation, for hosts where KVM is missing or does not work. (libvirt calls it `qemu`.)
    Qemu,
}

/// Everything needed to start a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestSpec {
    pub uid: Uid,
    pub name: Name,
    pub stamp: Stamp,
    pub spec: pvc_model::vm::VmSpec,
    /// In the order of `spec.disks`.
    pub disks: Vec<ResolvedDisk>,
    /// In the order of `spec.nics`.
    pub nics: Vec<GuestNic>,
    /// The seed disk, if the VM has one.
    pub seed: Option<PathBuf>,
    /// The guest's output on its serial console is appended to this file.
    pub console_log: PathBuf,
    pub virt_type: VirtType,
    /// The machine type with its version. Empty: the newest one of this host.
    pub machine_type: String,
    /// Added to `spec.cpu_model`.
    pub cpu_flags: Vec<String>,
}

/// How a guest is migrated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationOrder {
    /// IP address of the target's hypervisor in the cluster network. Its certificate contains it.
    pub target_address: String,
    /// The target's address in the migration network. It gets memory and disks if it answers.
    pub data_address: Option<std::net::IpAddr>,
    /// The longest acceptable pause at the end, in milliseconds.
    pub max_downtime_ms: u32,
    /// MiB per second; 0: no limit.
    pub bandwidth_mib: u64,
    /// Slow the guest's processors down if its memory changes faster than it can be sent.
    pub auto_converge: bool,
    /// The stamp that the guest gets at the target from the beginning.
    pub stamp: Stamp,
    /// Local disks to copy: where each is here, and its blank copy on the target.
    pub disks: Vec<(DiskSource, DiskSource)>,
    pub ceph: Option<CephTarget>,
}

/// How the target of a migration opens the disks in Ceph. User and monitors may have changed since the guest's start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CephTarget {
    /// Only disks with this secret are meant.
    pub secret: Uid,
    pub user: String,
    pub monitors: Vec<String>,
}

/// The cost of a finished migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MigrationReport {
    pub total_ms: u64,
    /// How long the guest ran nowhere. 0: unknown.
    pub downtime_ms: u64,
    pub sent_bytes: u64,
}

impl MigrationReport {
    /// As text for users. Empty if nothing is known.
    pub fn in_words(&self) -> String {
        let paused = (self.downtime_ms > 0).then(|| format!("paused for {} ms", self.downtime_ms));
        let sent = (self.sent_bytes > 0).then(|| format!("{} MiB sent", self.sent_bytes >> 20));
        paused.into_iter().chain(sent).collect::<Vec<_>>().join(", ")
    }
}

/// The progress of a migration. The hypervisor's figures may go backwards, because memory that changes is sent again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MigrationProgress {
    pub elapsed_ms: u64,
    pub total_bytes: u64,
    pub sent_bytes: u64,
    pub remaining_bytes: u64,
    /// The number of passes over the memory so far.
    pub pass: u64,
}

impl MigrationProgress {
    /// 0 to 99, because a migration that still has a progress is not finished.
    pub fn percent(&self) -> u8 {
        let done = self.total_bytes.saturating_sub(self.remaining_bytes).saturating_mul(100);
        let percent = done.checked_div(self.total_bytes).unwrap_or(0);
        percent.min(99) as u8
    }
}

/// The host as the hypervisor sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostFacts {
    pub cpus: u32,
    pub memory_mib: u64,
    /// For example `QEMU 7.2.22`.
    pub emulator: String,
    /// For example `libvirt 9.0.0`.
    pub hypervisor: String,
    /// Machine types with a version: "pc-q35-7.2".
    pub machines: Vec<String>,
    /// Tells the processor from others: a name, and a number for its features. Empty: unknown.
    pub cpu: String,
    /// The processor models that guests can have.
    pub cpu_models: Vec<String>,
    /// The flags against processor vulnerabilities that guests can have.
    pub cpu_flags: Vec<String>,
}

/// What a guest has used since its start on this host, and its present memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub cpu_ns: u64,
    pub resident_bytes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

/// A guest's serial console. Dropping it detaches; the guest does not notice.
pub trait Console: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Console for T {}

/// Users know a VM by its name, which the task or the refusal has.
const NOT_HERE: &str =
    "the VM does not run on this host: its guest has stopped, has moved, or has not started yet";

#[derive(Debug, thiserror::Error)]
pub enum HypervisorError {
    /// Nothing was done. The guests continue to run, but nothing is known about them.
    #[error("the hypervisor ({uri}) does not answer: {detail}")]
    Unreachable { uri: String, detail: String },
    /// The request may have taken effect, may still do so, or may not. List the guests before doing anything else.
    #[error("the hypervisor did not {request} within {seconds} s; whether it will is unknown")]
    Deadline { request: &'static str, seconds: u64 },
    #[error("{NOT_HERE}")]
    NoSuchGuest { uid: Uid },
    /// The guest already runs on this host, or is being received.
    #[error("guest {uid} already runs on this host")]
    AlreadyHere { uid: Uid },
    /// Somebody else uses the console.
    #[error("the console of guest {uid} is in use; attach with take-over to disconnect the other")]
    ConsoleBusy { uid: Uid },
    #[error("guest {uid} can't be described to the hypervisor: {source}")]
    Render {
        uid: Uid,
        #[source]
        source: xml::RenderError,
    },
    /// It would be refused every time. Only a changed guest or another host helps.
    #[error("this host can't run such a guest: {detail}")]
    Unfit { detail: String },
    #[error("it keeps the vCPUs that it has started with until a restart")]
    KeepsVcpus,
    /// The hypervisor refused the request. The detail is its own message.
    #[error("the hypervisor refused to {request}: {detail}")]
    Refused { request: &'static str, detail: String },
}

#[derive(Debug, thiserror::Error)]
#[error("it can't write to {}: {kind}", directory.display())]
pub struct Unwritable {
    pub directory: PathBuf,
    pub kind: std::io::ErrorKind,
}

impl HypervisorError {
    /// Whether the request may have taken effect despite the error.
    pub fn outcome_unknown(&self) -> bool {
        matches!(self, HypervisorError::Deadline { .. })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    #[error("{NOT_HERE}")]
    NoSuchGuest { uid: Uid },
    /// A migration of the guest is under way, perhaps begun before this daemon was restarted. Watch
    /// [`Hypervisor::guests`] for its end.
    #[error("guest {uid} is already being migrated")]
    UnderWay { uid: Uid },
    #[error("the migration was cancelled; the guest keeps running here")]
    Cancelled,
    /// The guest continues to run here, and nothing of it is left at the target.
    #[error("the migration failed, and the guest keeps running here: {detail}")]
    Failed { detail: String },
    /// The connection to the hypervisor was lost during the migration. The guest may be on either host; ask both.
    #[error("the result of the migration is unknown: {detail}")]
    Unknown { detail: String },
}

/// Runs guests. Every request may be repeated; its comment says what happens then.
///
/// The methods can be called from several tasks at once, and the call can be dropped at any await. Dropping a call does
/// not undo it.
#[async_trait]
pub trait Hypervisor: Send + Sync + 'static {
    /// All PVC guests on this host, including those that are being received. Allowed at any time. Only this list says
    /// reliably what runs; everything else here is a hint.
    async fn guests(&self) -> Result<Vec<Guest>, HypervisorError>;

    /// The guests that have ended since the last call, oldest first. Each is returned once. An entry may come a moment
    /// after the guest has disappeared from [`Hypervisor::guests`]; a wake-up announces it. If the guest ended while
    /// the daemon or its connection was down, there is no entry.
    fn endings(&self) -> Vec<Ending>;

    /// Boots a guest. Only the agent may call it, if the VM is placed here at `spec.stamp.epoch` and the lease is
    /// valid. Returns when the emulator runs, not when the guest has booted. If repeated:
    /// [`HypervisorError::AlreadyHere`].
    async fn start(&self, spec: &GuestSpec) -> Result<(), HypervisorError>;

    /// Like [`Hypervisor::start`], but the guest goes on where its memory was saved. If that fails, it does not run, and can be
    /// booted.
    async fn go_on_from(&self, spec: &GuestSpec, memory: &Path) -> Result<(), HypervisorError>;

    /// Presses the power button of a running guest. Does not wait for the guest's end, which may never come. If
    /// repeated: the button is pressed again.
    async fn power_button(&self, uid: Uid) -> Result<(), HypervisorError>;

    /// Ends a guest at once, like a power failure. Allowed at any time, also while the guest is being received.
    /// Succeeds if the guest is not here. After `Ok`, nothing of the guest writes on this host any more.
    async fn power_off(&self, uid: Uid) -> Result<(), HypervisorError>;

    /// Resumes a guest whose processors stand still for any reason. Allowed where the guest may run. If repeated: no
    /// change.
    async fn resume(&self, uid: Uid) -> Result<(), HypervisorError>;

    /// Writes a new stamp into a guest on this host, after a migration or an adoption. If repeated: no change.
    async fn stamp(&self, uid: Uid, stamp: Stamp) -> Result<(), HypervisorError>;

    /// Tells a running guest that one of its disks has grown. The storage driver must have grown it before. If
    /// repeated, or if the guest's disk is larger: no change.
    async fn disk_grown(&self, uid: Uid, disk: &DiskSource, size_bytes: u64) -> Result<(), HypervisorError>;

    /// The disks and drives that a guest on this host has now.
    async fn disks(&self, uid: Uid) -> Result<Vec<LiveDisk>, HypervisorError>;

    /// Adds a disk to a running guest. Only the agent may call it, for a volume of the VM, and only if the guest does not have
    /// it yet.
    async fn attach_disk(&self, uid: Uid, disk: &ResolvedDisk) -> Result<(), HypervisorError>;

    /// Asks the guest to release a disk. Succeeds if the guest does not have it. The disk is gone only when
    /// [`Hypervisor::disks`] no longer shows it: the guest's operating system must release it, and may never do so.
    async fn detach_disk(&self, uid: Uid, disk: &DiskSource) -> Result<(), HypervisorError>;

    /// Takes the next step of the mirror's phase. It may be repeated, also by a new daemon.
    async fn mirror_disk(&self, uid: Uid, mirror: &DiskMirror) -> Result<MirrorProgress, HypervisorError>;

    /// Slows down a guest that writes faster than a move or a migration copies its disks. Call it about every second meanwhile.
    async fn adjust_write_throttle(&self, uid: Uid) -> Result<(), HypervisorError>;

    /// Gives the guest its full speed back, if it is throttled. Not during a migration.
    async fn lift_write_throttle(&self, uid: Uid) -> Result<(), HypervisorError>;

    /// Sets the I/O limits of a disk, if the guest has it.
    async fn limit_disk(&self, uid: Uid, disk: &ResolvedDisk) -> Result<(), HypervisorError>;

    /// Copies disks of a running guest to files, all as they are at one moment. The files exist, with the size of their
    /// disks. If the call fails or is dropped, nothing may use the files. If repeated: an earlier copy is cancelled.
    async fn copy_disks(
        &self,
        uid: Uid,
        copies: &[DiskCopy],
        moment: &Moment,
        work: &Work,
    ) -> Result<(), HypervisorError>;

    /// Lets a running guest stand still, so that all its disks can be copied as they are at one moment. One that is paused
    /// already stays so: [`Hypervisor::resume`] fails until the release, or until a copy begins.
    async fn hold(&self, _uid: Uid) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// Lets it go on.
    async fn release(&self, _uid: Uid) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// None: this hypervisor has none.
    fn views(&self) -> Option<&dyn Views> {
        None
    }

    /// Takes over the key with which guests' disks are opened in Ceph. Must be called before such a guest is started or
    /// received. If repeated: the new key counts.
    async fn know_secret(&self, _id: Uid, _user: &str, _secret: &[u8]) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// Gives a running guest this number of vCPUs and this much memory in MiB, as far as the limits of its start allow. If
    /// repeated: no change.
    async fn resize(&self, uid: Uid, vcpus: u32, memory_mib: u64) -> Result<(), HypervisorError>;

    /// Puts another CD into a drive, or takes it out. If repeated: no change.
    async fn change_cd(&self, uid: Uid, drive: &str, cd: Option<&DiskSource>) -> Result<(), HypervisorError>;

    /// Whether this host has a bridge of that name. Without it, a guest with a NIC on that bridge can't be started or
    /// received. A device of the administrator that has the name of a client network's bridge does not count.
    fn has_bridge(&self, bridge: &str) -> bool;

    /// Whether this NIC's device on the host has another MTU than the bridge of `port`. A running guest can't change it.
    fn has_other_mtu(&self, port: &NicPort) -> bool;

    /// The NICs that a guest on this host has now.
    async fn nics(&self, uid: Uid) -> Result<Vec<LiveNic>, HypervisorError>;

    /// Adds a NIC to a running guest. If the guest already has a NIC with that MAC address: no change, whatever its
    /// settings.
    async fn attach_nic(&self, uid: Uid, nic: &GuestNic) -> Result<(), HypervisorError>;

    /// Changes the settings of a NIC that the running guest has. If repeated: no change.
    async fn update_nic(&self, uid: Uid, port: &NicPort) -> Result<(), HypervisorError>;

    /// Connects this NIC's device on the host to the bridge of `port`, if it is a port of no bridge. Otherwise: no change.
    async fn reconnect_nic(&self, port: &NicPort) -> Result<(), HypervisorError>;

    /// Removes a NIC from a running guest. Succeeds if the guest does not have it. The NIC is gone only when
    /// [`Hypervisor::nics`] no longer shows it: the guest's operating system must release it, and may never do so.
    async fn detach_nic(&self, uid: Uid, mac: Mac) -> Result<(), HypervisorError>;

    /// Migrates a running guest to another host, live. Returns when the migration has ended. Allowed while the target
    /// has agreed to receive the guest (the leader's `Transferring`). After any error except `Unknown`, the guest is
    /// here as before, and nothing of it is left at the target. The migration continues if the caller is dropped or the
    /// daemon dies, because the two hypervisors do it between themselves.
    async fn migrate(&self, uid: Uid, order: &MigrationOrder) -> Result<MigrationReport, MigrateError>;

    /// The progress of the guest's migration from this host. `None`: there is no migration.
    async fn migration_progress(&self, uid: Uid) -> Result<Option<MigrationProgress>, HypervisorError>;

    /// Changes the longest acceptable pause of the guest's migration from this host.
    async fn set_migration_pause(&self, uid: Uid, milliseconds: u32) -> Result<(), HypervisorError>;

    /// Cancels a migration. [`Hypervisor::migrate`] then returns `Cancelled`, unless the migration has finished before.
    /// Allowed at any time on the source host. Without a migration it does nothing.
    async fn cancel_migration(&self, uid: Uid) -> Result<(), HypervisorError>;

    /// Attaches to the serial console. Only one session is possible at a time; `take_over` disconnects the other one.
    /// Reading ends when the guest ends or migrates away.
    async fn console(&self, uid: Uid, take_over: bool) -> Result<Box<dyn Console>, HypervisorError>;

    /// Attaches to the guest's screen, keyboard and mouse: a VNC connection without a password. Several are possible at
    /// the same time.
    async fn screen(&self, uid: Uid) -> Result<Box<dyn Console>, HypervisorError>;

    /// A picture of the guest's screen, as PNG.
    async fn screenshot(&self, _: Uid) -> Result<Vec<u8>, HypervisorError> {
        Err(HypervisorError::Refused { request: "take a screenshot", detail: "it has no screen".to_owned() })
    }

    /// Sends a command to the guest agent, as JSON. Returns what is in its `return`.
    async fn ask_agent(&self, uid: Uid, command: &str) -> Result<serde_json::Value, HypervisorError>;

    /// The hypervisor's live description of a guest on this host.
    async fn xml(&self, uid: Uid) -> Result<String, HypervisorError>;

    /// The description that [`Hypervisor::start`] would use. Pure.
    fn render(&self, spec: &GuestSpec) -> Result<String, HypervisorError> {
        xml::render(spec).map_err(|source| HypervisorError::Render { uid: spec.uid, source })
    }

    /// Whether this host could run such a guest, as far as that is known without starting it. If not:
    /// [`HypervisorError::Unfit`] or `Render`. Changes nothing.
    async fn fits(&self, spec: &GuestSpec) -> Result<(), HypervisorError> {
        self.render(spec).map(drop)
    }

    async fn facts(&self) -> Result<HostFacts, HypervisorError>;

    /// What the guests have used. Guests on which libvirt is working are left out.
    async fn counters(&self) -> Result<BTreeMap<Uid, Counters>, HypervisorError> {
        Ok(BTreeMap::new())
    }

    /// Queries the emulators of these guests. A guest is left out if it is not here, or could not be queried. Fails if the
    /// hypervisor itself does not answer.
    async fn probe_guests(
        &self,
        guests: &BTreeSet<Uid>,
    ) -> Result<BTreeMap<Uid, EmulatorState>, HypervisorError>;

    /// The memory that the host could still give out without swapping. None: it is not known.
    fn available_memory_mib(&self) -> Option<u64>;

    /// Whether guests are to run with KVM, and the host has none.
    fn lacks_kvm(&self) -> bool;

    /// Whether the files of a new guest could be written: in the hypervisor's directories, and in these.
    async fn check_writable(&self, directories: &[PathBuf]) -> Result<(), Unwritable>;

    /// Changes whenever something may have changed: a guest started, ended or paused, or the connection came back. It
    /// is only a wake-up: list the guests again, and also do so regularly.
    fn wakeups(&self) -> watch::Receiver<u64>;
}
