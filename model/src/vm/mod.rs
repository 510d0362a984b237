//! VMs. The fields are separated by who sets them: users (`spec`, `desired`), the leader (`placement`,
//! `migration`, `release`), and the VM's node (`observed`).

mod devices;
mod spec;

use std::collections::{BTreeMap, BTreeSet};

pub use spec::{
    CloudInit, DirectBoot, Disk, DiskBus, DiskCache, Firmware, GuestOs, IoLimits, Machine, MigrationMethod,
    PRIORITY_DEFAULT, SERIAL_CHARS_MAX, SMBIOS_CHARS_MAX, Smbios, VmSpec,
};

use crate::cpu::{self, Baseline};
use crate::disk_move::DiskMove;
pub use crate::mac::{Mac, MacError};
use crate::name::Name;
pub use crate::nic::{Nic, NicChange, NicModel, Rate};
use crate::time::Timestamp;
use crate::world::World;
use crate::{Meta, Uid};

/// The power state that users want for a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    Off,
    On,
    /// Off on purpose. Behaves like `Off`, but lists show it as disabled and it never raises an alarm.
    Disabled,
}

/// The node that a VM may run on now. Only this node may start it, and only with this epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub node: Name,
    /// Increases whenever `node` changes, or a guest on another node must be ended.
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
    /// The `VmSpec::devices_checksum` that the running guest last matched. 0: none yet, or a change has failed.
    pub applied_devices: u64,
    /// The guest gets some of `applied_devices` only at its next start. `reason` says which.
    pub defers_devices: bool,
    /// The guest is on, but its CPUs stand still. `reason` says why.
    pub paused: bool,
    /// The shutdown or restart of `seen_intent` has used up its grace period, so the node has powered the guest off.
    pub forced_off: bool,
}

/// The reason of a guest that its node resumes by itself. Nodes of different releases compare it.
pub const DISK_ERROR: &str = "it is paused, because one of its disks can't be read or written: the storage pool is full or \
    fails, or after an instant restore its backup is unreachable or damaged; it resumes automatically when the disk works again";

impl Observed {
    pub fn awaits_disk(&self) -> bool {
        self.reason == DISK_ERROR
    }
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
    /// The `intent` with which a user last asked to resume the paused guest. 0: nobody has.
    pub resume_intent: u64,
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
    /// None: cloud-init has not finished its first run with the present instance ID and first disk.
    pub cloud_init_result: Option<CloudInitResult>,
    /// The `spec_generation` that has last changed cloud-init's instance ID or the first disk. 0: none has.
    pub reseeded_in: u64,
    /// The MACs that cloud-init calls eth0, eth1 and so on, also those of removed NICs. Empty: as in the spec.
    pub seed_nics: Vec<Mac>,
    /// The `boot_generation` in which a disk has moved to a local pool with its writeback cache.
    pub cached_boot: Option<u64>,
    /// While a restart is pending: the values of changed settings that the guest still has.
    pub running_settings: BTreeMap<String, String>,
    /// The nodes that have refused its present start.
    pub refused_by: BTreeSet<Name>,
    /// None: its guest has never ended or hung by itself.
    pub last_restart: Option<Box<Restart>>,
    /// Where its first disk was before it was replaced. UEFI variables and the TPM's state stay there until the next start, and a
    /// host can't tell a pool that is not mounted from one that was never used.
    pub former_tpm_places: Vec<TpmPlace>,
    /// The disks of its spec that its guest did not have after a recovery or a restore. Each may be another guest's now, or the
    /// outdated copy of one that has moved. It stays here until a user removes it from the spec.
    pub unfound_disks: BTreeSet<Name>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TpmPlace {
    pub pool: Name,
    /// None: the pool is shared.
    pub node: Option<Name>,
}

impl TpmPlace {
    pub fn is_on(&self, node: &Name) -> bool {
        self.node.as_ref().is_none_or(|own| own == node)
    }
}

impl std::fmt::Display for TpmPlace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.node {
            Some(node) => write!(f, "pool {} on {node}", self.pool),
            None => write!(f, "pool {}", self.pool),
        }
    }
}

/// Why a VM does not get [`Vm::unfound_disk`].
pub fn why_unfound(volume: &Name) -> String {
    format!(
        "it does not get the disk {volume}, which may have been removed or moved before the recovery or restore, and can't \
         start with it; see \"Disaster recovery\" in the manual"
    )
}

/// Why a VM with a [`crate::World::held_volume`] does not move.
pub fn why_held(volume: &Name) -> String {
    format!("its guest has the volume {volume}, which its spec lacks since the recovery or restore")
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

    /// Orders a new guest. Its processor is chosen again, because hosts may have joined or changed since the last start.
    pub(crate) fn order_boot(&mut self, world: &World) {
        self.cpu = cpu::choose(world, &self.spec, self.placement.as_ref().map(|placement| &placement.node));
        self.boot_generation += 1;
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
            resume_intent: 0,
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
            reseeded_in: 0,
            seed_nics: Vec::new(),
            cached_boot: None,
            running_settings: BTreeMap::new(),
            refused_by: BTreeSet::new(),
            last_restart: None,
            former_tpm_places: Vec::new(),
            unfound_disks: BTreeSet::new(),
        }
    }

    /// Stores what is known of its guest. A guest that is off has no disks.
    pub fn observe(&mut self, observed: Observed) {
        self.leaving_disks.retain(|disk| !observed.removed_disks.contains(&disk.removal));
        if observed.phase == ObservedPhase::Running && self.spec.firmware_disk().is_some() {
            self.former_tpm_places.clear();
        }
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

    /// A disk with which no guest may be started. See `unfound_disks`.
    pub fn unfound_disk(&self) -> Option<&Name> {
        self.spec.disks.iter().map(|disk| &disk.volume).find(|volume| self.unfound_disks.contains(*volume))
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

    /// Whether it should run, but its start was given up. Only a user starts it again: after a restore, it may run on an unknown host.
    pub(crate) fn is_failed(&self) -> bool {
        let is_final = |seen: &Observed| {
            seen.phase == ObservedPhase::Failed && seen.boot_generation >= self.boot_generation
        };
        self.should_run() && self.migration.is_none() && self.current_observation().is_some_and(is_final)
    }

    /// Whether the VM's node should keep it running.
    pub fn should_run(&self) -> bool {
        self.desired == Power::On && !self.release && !self.deleting && self.placement.is_some()
    }
}
