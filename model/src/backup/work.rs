//! The tasks that use a repository. The leader gives their jobs to hosts, and reports the results as commands.

use super::{BackupFilter, ClusterRestore, Rehearsal, RestoreCourse, TestRun};
use crate::name::Name;
use crate::task::{Task, TaskFile, TaskKind};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupTask {
    pub repository: Name,
    pub work: Work,
    /// Of a backup: as in an export. Of a restore: the new volumes, each named after its disk in the backup, such as "disk0".
    pub files: Vec<TaskFile>,
}

impl BackupTask {
    /// Whether a host has something to do for the task.
    pub fn has_job(&self, task: &Task) -> bool {
        let is_due = match self.work {
            Work::Create { .. } => task.stage == Work::TRANSFER_STAGE,
            // It waits for the end of its rehearsal.
            _ if self.work.test().is_some_and(|run| run.verdict.is_some()) => false,
            _ if self.work.rehearsal().is_some() => task.stage == Rehearsal::BOOT_STAGE,
            Work::Restore { .. } => !matches!(task.stage, Work::START_STAGE | Work::CLEANUP_STAGE),
            _ => true,
        };
        is_due && !task.cancel_requested
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// `off_at`: as in an export. `summary`: the message for its end.
    Create {
        plan: Option<Name>,
        off_at: Option<u64>,
        summary: String,
    },
    /// `replaces`: for each file, the volume whose place it takes.
    Restore {
        backup: String,
        mode: RestoreMode,
        replaces: Vec<Name>,
        boot: Boot,
        course: Box<RestoreCourse>,
    },
    Remove {
        backup: String,
    },
    /// Each backup is removed by a task of its own.
    RemoveMatching(Box<BackupFilter>),
    /// Opens or initializes a new repository.
    Open,
    Verify {
        daily: bool,
        repair: bool,
    },
    Prune,
    /// Copies the backups that the task's repository lacks. `plan`: only those of this one, with its retention.
    Copy {
        from: Name,
        plan: Option<Name>,
    },
    /// Of S3's object lock.
    ExtendLocks,
    Undelete,
    SaveCluster,
    RestoreCluster(Box<ClusterRestore>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreMode {
    NewVm,
    NewVolume,
    /// The disks and settings of an existing VM.
    InPlace,
    /// One disk of an existing VM.
    Disk,
}

/// Whether a restored VM is started from its backup. Its disks are overlays then.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Boot {
    #[default]
    No,
    Instant,
    Test(Box<TestRun>),
}

impl Work {
    pub const TRANSFER_STAGE: u32 = 1;
    pub const REPAIR_STAGE: u32 = 1;
    /// The stages of a restore.
    pub const COPY_STAGE: u32 = 0;
    pub const REPLACE_STAGE: u32 = 1;
    pub const FIRMWARE_STAGE: u32 = 2;
    pub const START_STAGE: u32 = 3;
    pub const CHECK_STAGE: u32 = 4;
    pub const CLEANUP_STAGE: u32 = 5;

    pub(crate) fn may_repair(&self) -> bool {
        matches!(self, Work::Verify { repair: true, .. } | Work::Undelete)
    }

    pub fn test(&self) -> Option<&TestRun> {
        match self {
            Work::Restore { boot: Boot::Test(run), .. } => Some(run),
            _ => None,
        }
    }

    pub fn course(&self) -> Option<&RestoreCourse> {
        match self {
            Work::Restore { course, .. } => Some(course),
            _ => None,
        }
    }

    pub fn rehearsal(&self) -> Option<&Rehearsal> {
        match self {
            Work::RestoreCluster(restore) => restore.rehearsal.as_ref(),
            _ => None,
        }
    }

    pub fn as_str(&self) -> &'static str {
        match self {
            Work::Create { .. } => "backup.create",
            Work::Restore { boot: Boot::Test(_), .. } => "backup.test",
            Work::Restore { .. } => "backup.restore",
            Work::Remove { .. } => "backup.remove",
            Work::RemoveMatching(_) => "backup.remove-matching",
            Work::Open => "repository.add",
            Work::Verify { repair: false, .. } => "repository.verify",
            Work::Verify { repair: true, .. } => "repository.repair",
            Work::Prune => "repository.prune",
            Work::Copy { .. } => "repository.copy",
            Work::ExtendLocks => "repository.lock",
            Work::Undelete => "repository.undelete",
            Work::SaveCluster => "cluster.backup",
            Work::RestoreCluster(restore) if restore.rehearsal.is_some() => "cluster.rehearse",
            Work::RestoreCluster(_) => "cluster.restore",
        }
    }

    pub fn stages(&self) -> &'static [&'static str] {
        match self {
            Work::Create { .. } => &["snapshot", "transfer", "clean up"],
            Work::Restore { boot: Boot::No, .. } => &["copy", "replace", "firmware"],
            Work::Restore { boot: Boot::Instant, .. } => &["prepare", "replace", "firmware", "start"],
            Work::Restore { .. } => &["prepare", "replace", "firmware", "start", "check", "clean up"],
            Work::Remove { .. } | Work::RemoveMatching(_) => &["remove"],
            Work::Open => &["open"],
            Work::Verify { repair: false, .. } => &["verify"],
            Work::Verify { repair: true, .. } => &["verify", "repair"],
            Work::Prune => &["prune"],
            Work::Copy { .. } => &["copy"],
            Work::ExtendLocks => &["lock"],
            Work::Undelete => &["undelete", "repair"],
            Work::SaveCluster => &["transfer"],
            Work::RestoreCluster(restore) if restore.rehearsal.is_some() => &["boot", "hold", "clean up"],
            Work::RestoreCluster(_) => &["restore"],
        }
    }

    /// The task with this work.
    pub fn kind(self, repository: &Name, files: Vec<TaskFile>) -> TaskKind {
        TaskKind::Backup(Box::new(BackupTask { repository: repository.clone(), work: self, files }))
    }
}
