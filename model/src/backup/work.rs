//! The tasks that use a repository. The leader gives their jobs to hosts, and reports the results as commands.

use std::collections::BTreeMap;

use crate::name::Name;
use crate::task::{TaskFile, TaskKind};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupTask {
    pub repository: Name,
    pub work: Work,
    /// Of a backup: as in an export. Of a restore: the new volumes, each named after its disk in the backup, such as "disk0".
    pub files: Vec<TaskFile>,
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
    },
    Remove {
        backup: String,
    },
    /// Opens or initializes a new repository.
    Open,
    Verify {
        daily: bool,
        repair: bool,
    },
    Prune,
    SaveCluster,
    /// `pools`: the new one for each old one.
    RestoreCluster {
        pools: BTreeMap<Name, Name>,
        start: bool,
    },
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

impl Work {
    pub const TRANSFER_STAGE: u32 = 1;
    /// The stages of a restore.
    pub const COPY_STAGE: u32 = 0;
    pub const REPLACE_STAGE: u32 = 1;
    pub const FIRMWARE_STAGE: u32 = 2;

    pub fn as_str(&self) -> &'static str {
        match self {
            Work::Create { .. } => "backup.create",
            Work::Restore { .. } => "backup.restore",
            Work::Remove { .. } => "backup.remove",
            Work::Open => "repository.add",
            Work::Verify { repair: false, .. } => "repository.verify",
            Work::Verify { repair: true, .. } => "repository.repair",
            Work::Prune => "repository.prune",
            Work::SaveCluster => "cluster.backup",
            Work::RestoreCluster { .. } => "cluster.restore",
        }
    }

    pub fn stages(&self) -> &'static [&'static str] {
        match self {
            Work::Create { .. } => &["snapshot", "transfer", "clean up"],
            Work::Restore { .. } => &["copy", "replace", "firmware"],
            Work::Remove { .. } => &["remove"],
            Work::Open => &["open"],
            Work::Verify { .. } => &["verify"],
            Work::Prune => &["prune"],
            Work::SaveCluster => &["transfer"],
            Work::RestoreCluster { .. } => &["restore"],
        }
    }

    /// The task with this work.
    pub fn kind(self, repository: &Name, files: Vec<TaskFile>) -> TaskKind {
        TaskKind::Backup(Box::new(BackupTask { repository: repository.clone(), work: self, files }))
    }
}
