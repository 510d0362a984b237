//! Tasks: long operations that continue after a failure of the leader. A task contains no code. Its next step
//! follows from the objects that it works on, so any leader can continue it.

use crate::backup::{BackupTask, RestoreMode, Work};
use crate::bmc::{PowerChange, PowerOrder};
use crate::name::Name;
use crate::time::Timestamp;
use crate::written::task_title;
use crate::{Meta, Uid, World};

/// The kind of operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskKind {
    VmStart,
    VmShutdown,
    VmStop,
    VmRestart,
    VmDisable,
    VmMigrate {
        to: Name,
        method: crate::vm::MigrationMethod,
    },
    VmUnmigrate {
        to: Name,
        method: crate::vm::MigrationMethod,
    },
    VmMove {
        to: Name,
        method: crate::vm::MigrationMethod,
    },
    /// Moves the VM to a better node. This does not change its home, and the VM does not count as away.
    VmRebalance {
        to: Name,
        method: crate::vm::MigrationMethod,
    },
    VmDelete,
    /// Waits for the new volume of a running VM's disk.
    VmAttach {
        volume: Name,
    },
    /// The subject is the clone.
    VmClone {
        source: Name,
        start: bool,
    },
    /// `off_at`: the boot generation of a VM that is read while it is off. None: a snapshot is read.
    VmExport {
        files: Vec<TaskFile>,
        off_at: Option<u64>,
    },
    /// `ahead`: the source still runs, so the task can't succeed before a final run.
    VmImport {
        files: Vec<TaskFile>,
        ahead: bool,
    },
    VmAdopt,
    /// The subject is the VM that runs the script. `keep`: it stays if the script fails.
    ImageBuild {
        image: Name,
        keep: bool,
        /// The last lines of the console after a failure. They may have secrets, so they are not in the message.
        output: String,
    },
    /// The leader works with Ceph, and reports each step.
    OsdReplace {
        id: u32,
        device: String,
        overwrite: bool,
        /// The boot of the OSD's host for which `overwrite` holds. Earlier builds drop it, which only ends that consent.
        boot_id: String,
    },
    VolumeCreate,
    VolumeResize,
    VolumeMove {
        pool: Name,
    },
    VolumeDelete,
    VolumeAdopt,
    VolumeRelease,
    VolumeSnapshotCreate {
        snapshot: Name,
    },
    VolumeSnapshotDelete {
        snapshot: Name,
    },
    VolumeRollBack {
        snapshot: Name,
    },
    /// Of all disks of the VM. So are the next two.
    VmSnapshotCreate {
        snapshot: Name,
    },
    VmSnapshotDelete {
        snapshot: Name,
    },
    VmRollBack {
        snapshot: Name,
    },
    /// Powers the VM off before, and starts it afterwards.
    VmRollBackAndStart {
        snapshot: Name,
    },
    /// `vms`: number of guests that had to leave the node.
    NodeFlush {
        vms: u32,
        stop_unmovable: bool,
    },
    /// The node's host is being shut down. `vms`: number of guests that were running there.
    NodeShutdown {
        vms: u32,
    },
    /// `vms`: number of VMs that had to return.
    NodeReady {
        vms: u32,
    },
    /// The leader works with the node's BMC, and reports each stage. It may run beside the node's other tasks.
    NodePower(PowerChange),
    ClusterBalance,
    ClusterShutdown {
        grace_seconds: u32,
    },
    /// Upgrades the packages of the nodes. The cluster's `upgrade` has its state.
    ClusterUpgrade,
    /// Changes the hosts' layouts or addresses. The cluster's `network_change` has its state.
    ClusterNetwork,
    /// Tests the hardware. The cluster's `test` has its state.
    ClusterTest,
    /// Works with a backup repository.
    Backup(Box<BackupTask>),
}

/// A file of an export or an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskFile {
    pub name: String,
    /// The volume whose content it is. None: it has firmware state, of the kind that its name ends with.
    pub volume: Option<(Name, Uid)>,
    /// 0: unknown.
    pub size_bytes: u64,
    /// Empty: unknown.
    pub crc32: String,
    /// Only in imports.
    pub arrived: bool,
}

impl TaskKind {
    pub fn files(&self) -> &[TaskFile] {
        match self {
            TaskKind::VmExport { files, .. } | TaskKind::VmImport { files, .. } => files,
            TaskKind::Backup(job) => &job.files,
            _ => &[],
        }
    }

    pub fn is_ahead(&self) -> bool {
        matches!(self, TaskKind::VmImport { ahead: true, .. })
    }

    pub fn backup(&self) -> Option<&BackupTask> {
        if let TaskKind::Backup(job) = self { Some(job) } else { None }
    }

    pub fn power(&self) -> Option<&PowerChange> {
        if let TaskKind::NodePower(change) = self { Some(change) } else { None }
    }

    /// Whether the task makes its VM, and removes it again if it fails.
    pub fn creates_vm(&self) -> bool {
        match self {
            TaskKind::VmClone { .. }
            | TaskKind::VmImport { .. }
            | TaskKind::VmAdopt
            | TaskKind::ImageBuild { .. } => true,
            TaskKind::Backup(job) => matches!(job.work, Work::Restore { mode: RestoreMode::NewVm, .. }),
            _ => false,
        }
    }

    pub fn attaches(&self, disk: &Name) -> bool {
        matches!(self, TaskKind::VmAttach { volume } if volume == disk)
    }

    /// The node to which the task moves its VM.
    pub fn target(&self) -> Option<&Name> {
        match self {
            TaskKind::VmMigrate { to, .. }
            | TaskKind::VmUnmigrate { to, .. }
            | TaskKind::VmMove { to, .. }
            | TaskKind::VmRebalance { to, .. } => Some(to),
            _ => None,
        }
    }

    pub fn as_str(&self) -> &'static str {
        match self {
            TaskKind::VmStart => "vm.start",
            TaskKind::VmShutdown => "vm.shutdown",
            TaskKind::VmStop => "vm.stop",
            TaskKind::VmRestart => "vm.restart",
            TaskKind::VmDisable => "vm.disable",
            TaskKind::VmMigrate { .. } => "vm.migrate",
            TaskKind::VmUnmigrate { .. } => "vm.unmigrate",
            TaskKind::VmMove { .. } => "vm.move",
            TaskKind::VmRebalance { .. } => "vm.rebalance",
            TaskKind::VmDelete => "vm.remove",
            TaskKind::VmAttach { .. } => "vm.attach-disk",
            TaskKind::VmClone { .. } => "vm.clone",
            TaskKind::VmExport { .. } => "vm.export",
            TaskKind::VmImport { .. } => "vm.import",
            TaskKind::ImageBuild { .. } => "image.build",
            TaskKind::OsdReplace { .. } => "osd.replace",
            TaskKind::VmRollBackAndStart { .. } => "vm.roll-back-and-start",
            TaskKind::VolumeCreate => "volume.create",
            TaskKind::VolumeResize => "volume.resize",
            TaskKind::VolumeMove { .. } => "volume.move",
            TaskKind::VolumeDelete => "volume.delete",
            TaskKind::VmAdopt => "vm.adopt",
            TaskKind::VolumeAdopt => "volume.adopt",
            TaskKind::VolumeRelease => "volume.release",
            TaskKind::VolumeSnapshotCreate { .. } => "volume.snapshot",
            TaskKind::VolumeSnapshotDelete { .. } => "volume.snapshot-delete",
            TaskKind::VolumeRollBack { .. } => "volume.roll-back",
            TaskKind::VmSnapshotCreate { .. } => "vm.snapshot",
            TaskKind::VmSnapshotDelete { .. } => "vm.snapshot-delete",
            TaskKind::VmRollBack { .. } => "vm.roll-back",
            TaskKind::NodeFlush { .. } => "node.flush",
            TaskKind::NodeShutdown { .. } => "node.shutdown",
            TaskKind::NodeReady { .. } => "node.ready",
            TaskKind::NodePower(change) => match change.order {
                PowerOrder::On => "node.power-on",
                PowerOrder::Off => "node.power-off",
                PowerOrder::Cycle => "node.power-cycle",
            },
            TaskKind::ClusterBalance => "cluster.balance",
            TaskKind::ClusterShutdown { .. } => "cluster.shutdown",
            TaskKind::ClusterUpgrade => "cluster.upgrade",
            TaskKind::ClusterNetwork => "cluster.network",
            TaskKind::ClusterTest => "cluster.test",
            TaskKind::Backup(job) => job.work.as_str(),
        }
    }

    /// The stages of the task in their order.
    pub fn stages(&self) -> &'static [&'static str] {
        use crate::vm::MigrationMethod::{Live, Shutdown};
        match self {
            TaskKind::VmStart => &["place", "start"],
            TaskKind::VmShutdown | TaskKind::VmDisable => &["shut down"],
            TaskKind::VmStop => &["stop"],
            TaskKind::VmRestart => &["shut down", "start"],
            TaskKind::VmMigrate { method: Live, .. }
            | TaskKind::VmUnmigrate { method: Live, .. }
            | TaskKind::VmMove { method: Live, .. }
            | TaskKind::VmRebalance { method: Live, .. } => &["prepare", "transfer"],
            TaskKind::VmMigrate { method: Shutdown, .. }
            | TaskKind::VmUnmigrate { method: Shutdown, .. }
            | TaskKind::VmMove { method: Shutdown, .. }
            | TaskKind::VmRebalance { method: Shutdown, .. } => &["shut down", "start"],
            TaskKind::VmDelete => &["release", "delete volumes"],
            TaskKind::VmClone { start: false, .. } => &["snapshot", "copy"],
            TaskKind::VmClone { start: true, .. } => &["snapshot", "copy", "start"],
            TaskKind::VmExport { .. } => &["snapshot", "download", "clean up"],
            TaskKind::VmImport { .. } => &["upload"],
            TaskKind::ImageBuild { .. } => &["run script", "shut down", "clean up"],
            TaskKind::OsdReplace { .. } => &["add", "move data"],
            TaskKind::VmRollBackAndStart { .. } => &["power off", "copy", "start"],
            TaskKind::VolumeCreate | TaskKind::VmAttach { .. } => &["create"],
            TaskKind::VolumeResize => &["resize"],
            TaskKind::VolumeMove { .. } => &["copy"],
            TaskKind::VolumeDelete => &["delete"],
            TaskKind::VmAdopt | TaskKind::VolumeAdopt | TaskKind::VolumeRelease => &["rename"],
            TaskKind::VolumeSnapshotCreate { .. } | TaskKind::VmSnapshotCreate { .. } => &["snapshot"],
            TaskKind::VolumeSnapshotDelete { .. } | TaskKind::VmSnapshotDelete { .. } => &["delete"],
            TaskKind::VolumeRollBack { .. } | TaskKind::VmRollBack { .. } => &["copy"],
            TaskKind::NodeFlush { .. } | TaskKind::NodeShutdown { .. } => {
                &["move VMs away", "finish volumes"]
            }
            TaskKind::NodeReady { .. } => &["bring VMs back"],
            TaskKind::NodePower(change) => match change.order {
                PowerOrder::On => &["power on"],
                PowerOrder::Off => &["power off"],
                PowerOrder::Cycle => &["power off", "power on"],
            },
            TaskKind::ClusterBalance => &["move VMs"],
            TaskKind::ClusterShutdown { .. } => &["shut VMs down", "power hosts off"],
            TaskKind::ClusterUpgrade => &["upgrade nodes"],
            TaskKind::ClusterNetwork => &["change nodes"],
            TaskKind::ClusterTest => &crate::cluster_test::STAGES,
            TaskKind::Backup(job) => job.work.stages(),
        }
    }
}

/// The object that a task works on. It is identified by its uid, because its name may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    Vm { uid: Uid, name: Name },
    Volume { uid: Uid, name: Name },
    Node { uid: Uid, name: Name },
    Repository { uid: Uid, name: Name },
    Cluster { uid: Uid },
}

impl Subject {
    /// The name that the object had at the request. None: it is the cluster.
    pub fn name(&self) -> Option<&Name> {
        match self {
            Subject::Vm { name, .. }
            | Subject::Volume { name, .. }
            | Subject::Node { name, .. }
            | Subject::Repository { name, .. } => Some(name),
            Subject::Cluster { .. } => None,
        }
    }

    pub fn uid(&self) -> Uid {
        match self {
            Subject::Vm { uid, .. }
            | Subject::Volume { uid, .. }
            | Subject::Node { uid, .. }
            | Subject::Repository { uid, .. }
            | Subject::Cluster { uid } => *uid,
        }
    }
}

impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Subject::Vm { name, .. } => write!(f, "vm/{name}"),
            Subject::Volume { name, .. } => write!(f, "volume/{name}"),
            Subject::Node { name, .. } => write!(f, "node/{name}"),
            Subject::Repository { name, .. } => write!(f, "repository/{name}"),
            Subject::Cluster { .. } => f.write_str("cluster"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskState {
    Running,
    Succeeded,
    Failed,
    Cancelled,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    pub meta: Meta,
    pub kind: TaskKind,
    pub subject: Subject,
    pub actor: String,
    /// The actor is no admin, and the task's later steps may do no more than the actor.
    pub below_admin: bool,
    pub state: TaskState,
    /// Index into `kind.stages()`.
    pub stage: u32,
    /// When the present stage began.
    pub stage_since: Timestamp,
    /// Why the task failed, or what it is waiting for.
    pub message: String,
    pub started: Timestamp,
    pub ended: Option<Timestamp>,
    pub cancel_requested: bool,
}

impl Task {
    /// The stage at which an export or a backup deletes its snapshot.
    pub(crate) const SNAPSHOT_CLEANUP_STAGE: u32 = 2;

    /// Begins the message of a cancelled task that keeps the cause there until it has cleaned up.
    pub(crate) const INTERRUPTED_BY: &str = "interrupted by";

    /// "interrupted by admin/root".
    pub(crate) fn interruption(&self) -> Option<&str> {
        (self.cancel_requested && self.message.starts_with(Task::INTERRUPTED_BY))
            .then_some(self.message.as_str())
    }

    /// "the flush of node hv2".
    pub fn title(&self) -> String {
        task_title(self.kind.as_str(), &self.subject.to_string())
    }

    /// "task 72a13717 (the flush of node hv2)".
    pub fn label(&self) -> String {
        format!("task {} ({})", self.meta.name, self.title())
    }

    pub fn is_over(&self) -> bool {
        self.state != TaskState::Running
    }

    /// Whether only the start of its VM is left.
    pub fn is_starting(&self) -> bool {
        self.stage_name() == "start"
    }

    /// Whether it is an export or a backup that still needs its disks.
    pub fn is_reading(&self) -> bool {
        let is_backup = self.kind.backup().is_some_and(|job| matches!(job.work, Work::Create { .. }));
        (is_backup || matches!(self.kind, TaskKind::VmExport { .. })) && self.stage <= Work::TRANSFER_STAGE
    }

    pub fn stage_name(&self) -> &'static str {
        let stages = self.kind.stages();
        stages.get(self.stage as usize).or(stages.last()).copied().unwrap_or("")
    }
}

impl World {
    /// The import of this VM, if a run of it was made ahead.
    pub fn copied_ahead(&self, vm: &Name) -> Option<&Task> {
        let vm = self.vms.get(vm)?;
        let task = self
            .tasks
            .get(vm.task.as_ref()?)
            .filter(|task| matches!(task.kind, TaskKind::VmImport { .. }))?;
        (task.kind.is_ahead() || self.volumes_of(vm).any(|volume| volume.is_by_blocks())).then_some(task)
    }
}
