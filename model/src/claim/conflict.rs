//! What happens when an operation wants what another one holds.

use super::{Claim, Mode, Resource, VmPart, VolumePart};
use crate::backup::{Boot, Work};
use crate::rejection::Rejection;
use crate::task::{Task, TaskKind};
use crate::vm::MigrationMethod;
use crate::volume::Volume;
use crate::world::World;

/// Who wants a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// A flush, a balance, or the return of a node's VMs. It waits for every holder.
    Background,
    /// It is refused, unless the holder yields.
    User,
    /// The migrations from a host that is shutting down. They cancel what copies the VM's disks.
    Evacuation,
    /// `vm stop`, and the shutdown of a host or of the cluster.
    PowerOff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The claim is granted, and the holder is left alone.
    Pass,
    /// A user gets the refusal. A task tries again.
    Refuse,
    /// The holder ends at once.
    Supersede,
    /// The holder is cancelled, and cleans up meanwhile.
    Cancel,
    /// The holder is cancelled, and must end first.
    CancelAndWait,
}

pub struct Conflict<'w> {
    pub(super) world: &'w World,
    pub(super) wanted: Claim,
    pub(super) held: Mode,
    /// The holder. None: it is work without a task.
    pub task: Option<&'w Task>,
    /// Set if the pending work of this volume has the claim.
    pub(super) volume: Option<&'w Volume>,
}

impl Conflict<'_> {
    pub fn answer(&self, rank: Rank) -> Answer {
        let to_power_off = || self.task.map_or(Answer::Pass, answer_to_power_off);
        match rank {
            Rank::User | Rank::PowerOff if self.held == Mode::Yielding => {
                if self.closes_view(rank) {
                    Answer::Cancel
                } else {
                    Answer::Pass
                }
            }
            Rank::Evacuation if to_power_off() == Answer::Cancel => Answer::CancelAndWait,
            Rank::Background | Rank::User | Rank::Evacuation => Answer::Refuse,
            Rank::PowerOff => to_power_off(),
        }
    }

    /// Whether the holder is a backup that would lose its view, and could not tell why.
    fn closes_view(&self, rank: Rank) -> bool {
        let job = self.task.and_then(|task| task.kind.backup());
        let has_snapshot = job.is_some_and(|job| matches!(job.work, Work::Create { off_at: None, .. }));
        match self.wanted.resource {
            Resource::Vm(_, VmPart::View) => true,
            Resource::Vm(_, VmPart::Power) => has_snapshot && rank == Rank::PowerOff,
            _ => false,
        }
    }

    pub fn refusal(&self) -> Rejection {
        let copy = self.copy().map(|copy| &copy.meta.name);
        let (detail, help) = match (copy, self.task, self.volume) {
            (Some(copy), ..) => {
                (format!("volume {copy} is being made from it"), format!("pvc storage volume info {copy}"))
            }
            (None, Some(holder), _) => {
                let task = &holder.meta.name;
                let detail =
                    format!("task {task} ({}, requested by {}) is running", holder.title(), holder.actor);
                (detail, format!("pvc task watch {task}, or pvc task cancel {task}"))
            }
            (None, None, volume) => {
                let volume = volume.map_or("", |volume| volume.meta.name.as_str());
                (format!("a node is working on volume {volume}"), format!("pvc storage volume info {volume}"))
            }
        };
        Rejection::precondition(self.rule(), self.subject(), detail).help(help)
    }

    /// The holder, if it is a volume that is being copied from the wanted one.
    fn copy(&self) -> Option<&Volume> {
        self.volume.filter(|volume| volume.pending_source().is_some())
    }

    /// Programs rely on these names.
    fn rule(&self) -> &'static str {
        match &self.wanted.resource {
            Resource::Vm(..) => "vm-busy",
            Resource::Volume(_, VolumePart::Content) if self.wanted.mode == Mode::Exclusive => {
                "disk-not-copied"
            }
            Resource::Volume(_, VolumePart::Snapshot(_)) if self.copy().is_some() => "snapshot-unused",
            Resource::Volume(..) if self.copy().is_some() => "volume-unused",
            Resource::Volume(..) => "volume-busy",
            Resource::Node(..) => "node-busy",
            Resource::Repository(..) => "repository-busy",
        }
    }

    fn subject(&self) -> String {
        match &self.wanted.resource {
            Resource::Vm(uid, _) => {
                self.world.vm_by_uid(*uid).map_or_else(|| format!("vm/{uid}"), |vm| vm.subject())
            }
            Resource::Volume(volume, VolumePart::Snapshot(snapshot)) => format!("volume/{volume}@{snapshot}"),
            Resource::Volume(volume, _) => format!("volume/{volume}"),
            Resource::Node(node, _) => format!("node/{node}"),
            Resource::Repository(repository, _) => format!("repository/{repository}"),
        }
    }
}

fn answer_to_power_off(task: &Task) -> Answer {
    let is_starting = task.is_starting();
    let is_reading = task.is_reading();
    match &task.kind {
        // Its guest is on two hosts.
        TaskKind::VmMigrate { method: MigrationMethod::Live, .. }
        | TaskKind::VmUnmigrate { method: MigrationMethod::Live, .. }
        | TaskKind::VmMove { method: MigrationMethod::Live, .. }
        | TaskKind::VmRebalance { method: MigrationMethod::Live, .. } => Answer::CancelAndWait,
        TaskKind::VmStart
        | TaskKind::VmShutdown
        | TaskKind::VmStop
        | TaskKind::VmRestart
        | TaskKind::VmDisable
        | TaskKind::VmMigrate { .. }
        | TaskKind::VmUnmigrate { .. }
        | TaskKind::VmMove { .. }
        | TaskKind::VmRebalance { .. } => Answer::Supersede,
        TaskKind::VmRollBackAndStart { .. } if is_starting || task.stage == 0 => Answer::Supersede,
        TaskKind::VmClone { .. } if is_starting => Answer::Supersede,
        TaskKind::VmClone { .. }
        | TaskKind::VmAttach { .. }
        | TaskKind::VmSnapshotCreate { .. }
        | TaskKind::VolumeSnapshotCreate { .. }
        | TaskKind::VolumeMove { .. } => Answer::Cancel,
        TaskKind::VmExport { .. } if is_reading => Answer::Cancel,
        TaskKind::Backup(job) => match &job.work {
            Work::Create { .. } if is_reading => Answer::Cancel,
            // It removes its VM.
            Work::Restore { boot: Boot::Test(_), .. } if task.stage < Work::CLEANUP_STAGE => {
                Answer::CancelAndWait
            }
            Work::Restore { boot: Boot::Instant, .. } if is_starting => Answer::Supersede,
            _ => Answer::Refuse,
        },
        _ => Answer::Refuse,
    }
}
