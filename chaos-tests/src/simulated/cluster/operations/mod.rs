//! The operations that simulated users request. Each kind of task is one of them.

mod adoptions;
mod backups;
mod disks;
mod hosts;
mod request;

use std::fmt;

use clap::ValueEnum;
use pvc_model::backup::{Boot, RestoreMode, Work};
use pvc_model::bmc::PowerOrder;
use pvc_model::task::TaskKind;
use pvc_model::vm::MigrationMethod;
use pvc_model::{Task, World};

pub use self::disks::next_run;
pub use self::request::{Draw, Request};
use crate::simulated::tally::Tally;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Operation {
    VmStart,
    VmShutdown,
    VmStop,
    VmRestart,
    VmDisable,
    VmMigrate,
    VmMigrateByShutdown,
    VmUnmigrate,
    VmMove,
    VmRebalance,
    VmRemove,
    VmAttachDisk,
    VmClone,
    VmExport,
    VmImport,
    /// It is copied ahead, and a final run completes it.
    VmImportAhead,
    VmAdopt,
    VmSnapshot,
    VmSnapshotDelete,
    VmRollBack,
    VmRollBackAndStart,
    /// Blank, as a clone, or from a file.
    VolumeCreate,
    VolumeResize,
    VolumeMove,
    VolumeDelete,
    VolumeSnapshot,
    VolumeSnapshotDelete,
    VolumeRollBack,
    VolumeAdopt,
    VolumeRelease,
    ImageBuild,
    OsdReplace,
    NodeFlush,
    NodeShutdown,
    NodeReady,
    NodePowerOff,
    NodePowerOn,
    NodePowerCycle,
    ClusterBalance,
    ClusterShutdown,
    ClusterUpgrade,
    ClusterUpgradeWithReboot,
    ClusterUpgradeRollback,
    /// No change of addresses: simulated hosts are reached by their names.
    ClusterLayout,
    /// Only its step links, which empties nodes. Most others need measurements or a guest's console.
    ClusterTest,
    Backup,
    BackupByPlan,
    BackupOfCluster,
    BackupRemove,
    BackupRemoveMatching,
    BackupTest,
    RestoreNewVm,
    RestoreNewVolume,
    RestoreInPlace,
    RestoreDisk,
    RestoreInstantly,
    RestoreInPlaceInstantly,
    /// Into the cluster that has saved the state, when VMs have been removed there.
    RestoreCluster,
    RestoreRehearsal,
    RepositoryAdd,
    RepositoryCopy,
    RepositoryCopyByPlan,
    RepositoryLock,
    RepositoryUndelete,
    RepositoryVerify,
    RepositoryPrune,
}

impl Operation {
    pub fn all() -> impl Iterator<Item = Operation> {
        Operation::value_variants().iter().copied()
    }

    /// No arm may match all other kinds: a new one must be decided on here.
    pub fn of(kind: &TaskKind) -> Operation {
        match kind {
            TaskKind::VmStart => Operation::VmStart,
            TaskKind::VmShutdown => Operation::VmShutdown,
            TaskKind::VmStop => Operation::VmStop,
            TaskKind::VmRestart => Operation::VmRestart,
            TaskKind::VmDisable => Operation::VmDisable,
            TaskKind::VmMigrate { method: MigrationMethod::Live, .. } => Operation::VmMigrate,
            TaskKind::VmMigrate { method: MigrationMethod::Shutdown, .. } => Operation::VmMigrateByShutdown,
            TaskKind::VmUnmigrate { .. } => Operation::VmUnmigrate,
            TaskKind::VmMove { .. } => Operation::VmMove,
            TaskKind::VmRebalance { .. } => Operation::VmRebalance,
            TaskKind::VmDelete => Operation::VmRemove,
            TaskKind::VmAttach { .. } => Operation::VmAttachDisk,
            TaskKind::VmClone { .. } => Operation::VmClone,
            TaskKind::VmExport { .. } => Operation::VmExport,
            TaskKind::VmImport { .. } => Operation::VmImport,
            TaskKind::VmAdopt => Operation::VmAdopt,
            TaskKind::VmSnapshotCreate { .. } => Operation::VmSnapshot,
            TaskKind::VmSnapshotDelete { .. } => Operation::VmSnapshotDelete,
            TaskKind::VmRollBack { .. } => Operation::VmRollBack,
            TaskKind::VmRollBackAndStart { .. } => Operation::VmRollBackAndStart,
            TaskKind::VolumeCreate => Operation::VolumeCreate,
            TaskKind::VolumeResize => Operation::VolumeResize,
            TaskKind::VolumeMove { .. } => Operation::VolumeMove,
            TaskKind::VolumeDelete => Operation::VolumeDelete,
            TaskKind::VolumeSnapshotCreate { .. } => Operation::VolumeSnapshot,
            TaskKind::VolumeSnapshotDelete { .. } => Operation::VolumeSnapshotDelete,
            TaskKind::VolumeRollBack { .. } => Operation::VolumeRollBack,
            TaskKind::VolumeAdopt => Operation::VolumeAdopt,
            TaskKind::VolumeRelease => Operation::VolumeRelease,
            TaskKind::NodeFlush { .. } => Operation::NodeFlush,
            TaskKind::NodeShutdown { .. } => Operation::NodeShutdown,
            TaskKind::NodeReady { .. } => Operation::NodeReady,
            TaskKind::NodePower(change) => match change.order {
                PowerOrder::Off => Operation::NodePowerOff,
                PowerOrder::On => Operation::NodePowerOn,
                PowerOrder::Cycle => Operation::NodePowerCycle,
            },
            TaskKind::ClusterUpgrade => Operation::ClusterUpgrade,
            TaskKind::ClusterNetwork => Operation::ClusterLayout,
            TaskKind::ClusterBalance => Operation::ClusterBalance,
            TaskKind::ClusterShutdown { .. } => Operation::ClusterShutdown,
            TaskKind::ClusterTest => Operation::ClusterTest,
            TaskKind::Backup(job) => Operation::of_backup(&job.work),
            TaskKind::ImageBuild { .. } => Operation::ImageBuild,
            TaskKind::OsdReplace { .. } => Operation::OsdReplace,
        }
    }

    /// Like [`Operation::of`], but distinguishes operations with the same `TaskKind`. `world` is the state when the task ended.
    pub fn of_task(world: &World, task: &Task) -> Operation {
        let is_by_blocks = |vm| world.volumes_of(vm).any(|volume| volume.is_by_blocks());
        match (Operation::of(&task.kind), world.last_upgrade()) {
            (Operation::ClusterUpgrade, Some(upgrade)) if upgrade.back => Operation::ClusterUpgradeRollback,
            (Operation::ClusterUpgrade, Some(upgrade)) if upgrade.options.reboot => {
                Operation::ClusterUpgradeWithReboot
            }
            (Operation::VmImport, _)
                if world.vm_by_uid(task.subject.uid()).map(AsRef::as_ref).is_some_and(is_by_blocks) =>
            {
                Operation::VmImportAhead
            }
            (operation, _) => operation,
        }
    }

    fn of_backup(work: &Work) -> Operation {
        match work {
            Work::Create { plan: None, .. } => Operation::Backup,
            Work::Create { plan: Some(_), .. } => Operation::BackupByPlan,
            Work::Restore { mode, boot, .. } => match (mode, boot) {
                (_, Boot::Test(_)) => Operation::BackupTest,
                (RestoreMode::NewVm, Boot::No) => Operation::RestoreNewVm,
                (RestoreMode::NewVm, Boot::Instant) => Operation::RestoreInstantly,
                (RestoreMode::InPlace, Boot::No) => Operation::RestoreInPlace,
                (RestoreMode::InPlace, Boot::Instant) => Operation::RestoreInPlaceInstantly,
                (RestoreMode::NewVolume, _) => Operation::RestoreNewVolume,
                (RestoreMode::Disk, _) => Operation::RestoreDisk,
            },
            Work::Remove { .. } => Operation::BackupRemove,
            Work::RemoveMatching(_) => Operation::BackupRemoveMatching,
            Work::Verify { .. } => Operation::RepositoryVerify,
            Work::Prune => Operation::RepositoryPrune,
            Work::SaveCluster => Operation::BackupOfCluster,
            Work::Open => Operation::RepositoryAdd,
            Work::Copy { plan: None, .. } => Operation::RepositoryCopy,
            Work::Copy { plan: Some(_), .. } => Operation::RepositoryCopyByPlan,
            Work::ExtendLocks => Operation::RepositoryLock,
            Work::Undelete => Operation::RepositoryUndelete,
            Work::RestoreCluster(restore) if restore.rehearsal.is_some() => Operation::RestoreRehearsal,
            Work::RestoreCluster(_) => Operation::RestoreCluster,
        }
    }

    /// Those that have never run to their end.
    pub fn missing_in(succeeded: &Tally) -> Vec<Operation> {
        Operation::all().filter(|operation| succeeded.of(&operation.to_string()) == 0.0).collect()
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}
