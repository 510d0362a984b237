//! The operations that bring each kind of task through its stages. A new kind does not compile before it is listed here, and the test
//! fails until its operations start it.

use crate::backup::{Boot, RestoreMode, Work};
use crate::task::TaskKind;

use super::operations::{ADOPTION, HOST_SHUTDOWN, LAYOUT, LOCKS, PLAN, POWER, SAVE_CLUSTER, TEST, UPGRADE};

/// A task that ran at a stage of an operation.
pub struct Started {
    pub operation: &'static str,
    pub kind: TaskKind,
}

/// Takes the arms of a `match`. `$part`: what they match of a task's kind.
macro_rules! require {
    ($started:expr, $of:ty, $part:expr, { $($pattern:pat => $operations:expr,)* }) => {
        let part: fn(&Started) -> Option<&$of> = $part;
        let _is_exhaustive = |kind: &$of| match kind { $($pattern => {})* };
        $(for operation in $operations {
            let has_run = $started.iter().any(|task| {
                task.operation == operation && part(task).is_some_and(|kind| matches!(kind, $pattern))
            });
            assert!(has_run, "{operation} has started no {}", stringify!($pattern));
        })*
    };
}

pub fn require_all(started: &[Started]) {
    require!(started, TaskKind, |task| Some(&task.kind), {
        TaskKind::VmStart => ["vm start"],
        TaskKind::VmShutdown => ["vm shutdown"],
        TaskKind::VmStop => ["vm stop"],
        TaskKind::VmRestart => ["vm restart"],
        TaskKind::VmDisable => ["vm disable"],
        TaskKind::VmMigrate { .. } => ["vm migrate", "vm migrate --method shutdown"],
        TaskKind::VmUnmigrate { .. } => ["vm unmigrate", "node ready"],
        TaskKind::VmMove { .. } => ["vm move"],
        TaskKind::VmRebalance { .. } => ["cluster balance"],
        TaskKind::VmDelete => ["vm remove"],
        TaskKind::VmAttach { .. } => ["vm disk add"],
        TaskKind::VmClone { .. } => ["vm clone"],
        TaskKind::VmExport { .. } => ["vm export"],
        TaskKind::VmImport { .. } => ["vm import"],
        TaskKind::VmAdopt => [ADOPTION],
        TaskKind::ImageBuild { .. } => ["image build"],
        TaskKind::OsdReplace { .. } => ["osd replace"],
        TaskKind::VolumeCreate => ["volume clone"],
        TaskKind::VolumeResize => ["volume resize"],
        TaskKind::VolumeMove { .. } => ["volume move"],
        TaskKind::VolumeDelete => ["volume remove"],
        TaskKind::VolumeAdopt => ["volume adopt"],
        TaskKind::VolumeRelease => ["volume release"],
        TaskKind::VolumeSnapshotCreate { .. } => ["volume snapshot add"],
        TaskKind::VolumeSnapshotDelete { .. } => ["volume snapshot remove"],
        TaskKind::VolumeRollBack { .. } => ["volume snapshot rollback"],
        TaskKind::VmSnapshotCreate { .. } => ["vm snapshot add"],
        TaskKind::VmSnapshotDelete { .. } => ["vm snapshot remove"],
        TaskKind::VmRollBack { .. } => ["vm snapshot rollback"],
        TaskKind::VmRollBackAndStart { .. } => ["vm snapshot rollback --start"],
        TaskKind::NodeFlush { .. } => ["node flush"],
        TaskKind::NodeShutdown { .. } => [HOST_SHUTDOWN],
        TaskKind::NodeReady { .. } => ["node ready"],
        TaskKind::NodePower(_) => [POWER],
        TaskKind::ClusterBalance => ["cluster balance"],
        TaskKind::ClusterShutdown { .. } => ["cluster shutdown"],
        TaskKind::ClusterUpgrade => [UPGRADE],
        TaskKind::ClusterNetwork => [LAYOUT],
        TaskKind::ClusterTest => [TEST],
        TaskKind::Backup(_) => ["backup create"],
    });
    require!(started, Work, |task| task.kind.backup().map(|job| &job.work), {
        Work::Create { .. } => ["backup create", PLAN],
        Work::Restore { boot: Boot::Test(_), .. } => ["backup test"],
        Work::Restore { boot: Boot::Instant, .. } => ["backup restore --instant"],
        Work::Restore { mode: RestoreMode::NewVm, .. } => ["backup restore"],
        Work::Restore { mode: RestoreMode::NewVolume, .. } => ["backup restore"],
        Work::Restore { mode: RestoreMode::InPlace | RestoreMode::Disk, .. } => ["backup restore --replace"],
        Work::Remove { .. } => ["backup remove"],
        Work::RemoveMatching(_) => ["backup remove"],
        Work::Open => ["backup repository add"],
        Work::Verify { .. } => ["backup repository verify"],
        Work::Prune => ["backup repository prune"],
        Work::Copy { .. } => ["backup repository copy"],
        Work::ExtendLocks => [LOCKS],
        Work::Undelete => ["backup repository undelete"],
        Work::SaveCluster => [SAVE_CLUSTER],
        Work::RestoreCluster(_) => ["cluster restore", "cluster restore --rehearse"],
    });
}
