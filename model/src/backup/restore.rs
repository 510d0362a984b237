//! What the tasks of restores and removals store of their requests, so that a new leader continues with the same choices.

use std::collections::{BTreeMap, BTreeSet};

use super::TestCriteria;
use crate::name::{Name, Uid};
use crate::time::Timestamp;

/// Of the restore of one VM or volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreCourse {
    /// For the task's last message: which backup it is, and what differs from it.
    pub summary: String,
    /// The summary says more than which backup it is.
    pub has_notes: bool,
    /// None: a damaged backup fails the task.
    pub fallback: Option<Fallback>,
    /// The task of the rehearsal that this test is a part of.
    pub rehearsal: Option<Name>,
    /// None: no data may be lost.
    pub salvage: Option<Salvage>,
}

/// The restore of what is left of a damaged backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Salvage {
    /// The disks are read, so that the task can name what is lost.
    Scanning,
    Copying {
        lost_bytes: u64,
    },
}

/// How the restore is repeated with an older backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fallback {
    pub is_copy: bool,
    pub pool: Option<Name>,
    pub disk: Option<Name>,
    /// The backup is damaged, and what was restored of it is being deleted.
    pub discards: bool,
}

impl RestoreCourse {
    pub fn discards(&self) -> bool {
        self.fallback.as_ref().is_some_and(|fallback| fallback.discards)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterRestore {
    /// The backup of the cluster's state. Empty: an older release began the task.
    pub state: String,
    /// Later backups are not used.
    pub until: Option<Timestamp>,
    /// The new pool for each old one.
    pub pools: BTreeMap<Name, Name>,
    /// Only the VMs with one of these. Empty: the whole cluster.
    pub tags: BTreeSet<Name>,
    pub start: bool,
    pub instant: bool,
    pub rehearsal: Option<Rehearsal>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rehearsal {
    pub criteria: TestCriteria,
    /// How long the VMs run after their checks.
    pub hold_seconds: u32,
    /// The repository was added for it, and is removed with it.
    pub owns_repository: bool,
    /// None: it is open, or the rehearsal was cancelled before.
    pub passed: Option<bool>,
}

impl Rehearsal {
    pub const BOOT_STAGE: u32 = 0;
    pub const HOLD_STAGE: u32 = 1;
    pub const CLEANUP_STAGE: u32 = 2;
}

/// The backups that a removal means. They match all fields that are set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupFilter {
    /// The VM or volume.
    pub object: Option<Uid>,
    /// Only the cluster's states. Otherwise they never match.
    pub states: bool,
    pub plan: Option<Name>,
    /// An ID. Empty: any cluster.
    pub cluster: String,
    pub before: Timestamp,
}
