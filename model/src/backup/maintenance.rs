//! The tasks that the cluster repeats for a repository, and whether they succeed.

use super::{GoodBackup, Repository, Work};
use crate::name::{Name, Uid};
use crate::time::Timestamp;

const HOUR: u64 = 3600;
/// Maintenance that fails is repeated after this time. After three attempts, it is a fault.
const RETRY_SECONDS: u64 = 2 * HOUR;
const FAILING_SECONDS_MAX: u64 = 3 * RETRY_SECONDS - HOUR;
/// For one that hangs, or is always cancelled.
const UNFINISHED_SECONDS_MAX: u64 = 72 * HOUR;
/// For one that other tasks keep from beginning.
const WAITING_SECONDS_MAX: u64 = 120 * HOUR;
const COPY_RETRY_SECONDS: u64 = 600;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Maintenance {
    Verify,
    Prune,
    SaveCluster,
    ExtendLocks,
    /// The copies that a plan makes into the repository.
    Copy {
        plan: Name,
    },
}

impl Maintenance {
    /// All but the copies.
    pub const OWN: [Maintenance; 4] =
        [Maintenance::Verify, Maintenance::Prune, Maintenance::SaveCluster, Maintenance::ExtendLocks];

    pub fn of(work: &Work) -> Option<Self> {
        match work {
            Work::Verify { .. } => Some(Maintenance::Verify),
            Work::Prune => Some(Maintenance::Prune),
            Work::SaveCluster => Some(Maintenance::SaveCluster),
            Work::ExtendLocks => Some(Maintenance::ExtendLocks),
            Work::Copy { plan, .. } => plan.clone().map(|plan| Maintenance::Copy { plan }),
            _ => None,
        }
    }

    pub fn as_str(&self) -> &'static str {
        match self {
            Maintenance::Verify => "verify",
            Maintenance::Prune => "prune",
            Maintenance::SaveCluster => "cluster-backup",
            Maintenance::ExtendLocks => "lock",
            Maintenance::Copy { .. } => "copy",
        }
    }

    pub fn plan(&self) -> Option<&Name> {
        match self {
            Maintenance::Copy { plan } => Some(plan),
            _ => None,
        }
    }
}

/// The runs of one kind of maintenance. Each time is that of a beginning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Runs {
    pub began: Timestamp,
    pub succeeded: Option<Timestamp>,
    /// The first run after the last success. None: the last run has succeeded.
    pub unfinished_since: Option<Timestamp>,
    /// Why the last run that has ended has failed.
    pub failure: String,
    /// Of the last run.
    pub task: Name,
    pub last_copy: Option<LastCopy>,
}

/// The newest copy that a plan has made. If it is gone, the target was rolled back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastCopy {
    pub uid: Uid,
    /// "vm/web1".
    pub subject: String,
    pub good: GoodBackup,
}

impl Runs {
    pub fn is_unfinished_for(&self, seconds: u64, now: Timestamp) -> bool {
        self.unfinished_since.is_some_and(|since| since.is_older_than(seconds, now))
    }

    pub fn is_retry_due(&self, kind: &Maintenance, now: Timestamp) -> bool {
        let pause = if kind.plan().is_some() { COPY_RETRY_SECONDS } else { RETRY_SECONDS };
        self.unfinished_since.is_some() && self.began.is_older_than(pause, now)
    }

    /// Whether it has had no success for too long.
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        self.is_unfinished_for(
            if self.failure.is_empty() { UNFINISHED_SECONDS_MAX } else { FAILING_SECONDS_MAX },
            now,
        )
    }
}

impl Repository {
    /// Its own maintenance that has had no success for too long. A prune that damage holds up has that fault.
    pub fn overdue_maintenance(&self, now: Timestamp) -> Vec<Maintenance> {
        let status = &self.status;
        let waits = |began: Option<Timestamp>| {
            began.unwrap_or(self.meta.created).is_older_than(WAITING_SECONDS_MAX, now)
        };
        let is_overdue = |kind: &Maintenance| {
            let fails = status.maintenance.get(kind).is_some_and(|runs| runs.is_overdue(now));
            match kind {
                Maintenance::Verify => fails || waits(status.verified),
                Maintenance::Prune => status.may_prune() && (fails || waits(status.pruned)),
                Maintenance::ExtendLocks => fails && !self.spec.location.starts_with('/'),
                Maintenance::SaveCluster | Maintenance::Copy { .. } => fails,
            }
        };
        Maintenance::OWN.into_iter().filter(|kind| !self.spec.read_only && is_overdue(kind)).collect()
    }
}
