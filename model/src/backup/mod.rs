//! Backups: repositories, plans, and each VM's last backup. The list of all backups is in the repository.
//!
//! ```text
//! schedule: it is due ─▶ snapshot ─▶ transfer: a host's job writes it ─▶ clean up: the snapshot is deleted
//! ```
//! `command::backup` decides about each arrow. The leader runs the job of each task that [has one](BackupTask::has_job).

pub mod exclusion;
pub mod expiry;
mod keep;
mod maintenance;
mod plan;
mod record;
mod restore;
pub mod schedule;
mod test;
mod work;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use keep::{Keep, KeepError};
pub use maintenance::{LastCopy, Maintenance, Runs};
pub use plan::{BackupPlan, DAY_SECONDS, DAYS, PlanCopy, PlanSpec, Slots};
pub use record::{BackupRecord, GoodBackup, LastBackup, Series, StoredBackup};
pub use restore::{BackupFilter, ClusterRestore, Fallback, Rehearsal, RestoreCourse, Salvage};
pub use test::{RestoreTest, TestCriteria, TestRun, Verdict};
pub use work::{BackupTask, Boot, RestoreMode, Work};

use crate::Meta;
use crate::bmc::Sealed;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Task, TaskKind};
use crate::time::Timestamp;
use crate::vm::Vm;
use crate::volume::{Overlay, Volume};
use crate::world::World;

/// The names of the old disks of an instant restore begin with this.
pub(crate) const REPLACED: &str = "replaced-";

pub const REPOSITORIES_MAX: usize = 16;
pub const PLANS_MAX: usize = 64;
/// How many files, and how many backups, of each kind a repository's status lists.
pub const DAMAGE_MAX: usize = 1000;
pub const VERIFY_DAYS_DEFAULT: u32 = 30;
/// The beginning of the path of a backup's snapshot file.
const SNAPSHOT_FOLDER: &str = "snapshots/";
const PACK_FOLDER: &str = "data/";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repository {
    pub meta: Meta,
    pub spec: RepositorySpec,
    /// Its key, and the credentials for S3.
    pub secrets: Sealed,
    pub status: RepositoryStatus,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepositorySpec {
    /// An absolute directory, or the URL of an S3 bucket.
    pub location: String,
    pub region: String,
    pub ca_pem: String,
    pub read_only: bool,
    /// 0: the default.
    pub verify_days: u32,
    /// After midnight in UTC. None: a day after the last verification.
    pub verify_at_seconds: Option<u32>,
}

impl RepositorySpec {
    /// The daily verifications read all data once in this many days.
    pub fn verify_days(&self) -> u32 {
        if self.verify_days == 0 { VERIFY_DAYS_DEFAULT } else { self.verify_days }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepositoryStatus {
    /// restic's ID. Empty: it is being added.
    pub id: String,
    pub key_saved: bool,
    /// Why it can't be opened.
    pub problem: String,
    pub stored_bytes: u64,
    /// When each of these tasks last began.
    pub verified: Option<Timestamp>,
    pub pruned: Option<Timestamp>,
    pub cluster_saved: Option<Timestamp>,
    pub locked: Option<Timestamp>,
    /// The default retention of its S3 bucket. 0: there is none.
    pub lock_days: u32,
    pub verified_parts: u32,
    pub damage: Damage,
    pub inventory: Inventory,
    /// After the last prune.
    pub unused_bytes: u64,
    pub maintenance: BTreeMap<Maintenance, Runs>,
}

impl RepositoryStatus {
    /// If a list is full, any backup may be among the rest.
    pub fn may_have_lost(&self, backup: &str) -> bool {
        let missing = &self.inventory.missing;
        self.damage.has(backup)
            || missing.iter().any(|missing| missing.id == backup)
            || self.damage.backups.len().max(missing.len()) >= DAMAGE_MAX
    }

    pub fn may_prune(&self) -> bool {
        self.damage.is_empty() && self.inventory.missing.is_empty()
    }

    /// Any backup may need a denied file, so none may take another one's place.
    pub fn may_expire(&self) -> bool {
        self.damage.denied_files.is_empty()
    }

    /// The backup was removed.
    pub fn forget(&mut self, backup: &str) {
        self.damage.backups.retain(|(id, _)| id != backup);
        for files in [&mut self.damage.files, &mut self.damage.denied_files] {
            files.retain(|file| file.strip_prefix(SNAPSHOT_FOLDER) != Some(backup));
        }
        self.inventory.missing.retain(|missing| missing.id != backup);
        self.inventory.future.retain(|(id, _)| id != backup);
        for runs in self.maintenance.values_mut() {
            runs.last_copy.take_if(|copy| copy.good.id == backup);
        }
    }
}

/// What the last comparison with the repository's list of backups has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    pub missing: Vec<MissingBackup>,
    /// Those whose time is in the future, each with its ID and its subject.
    pub future: Vec<(String, String)>,
}

/// It is gone, although PVC has not removed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingBackup {
    pub id: String,
    pub subject: String,
    /// The repository shows that it is missing. Otherwise only the cluster knows that.
    pub has_receipt: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Damage {
    pub files: Vec<String>,
    /// Access to them is denied. They may be intact, so they make no backup damaged.
    pub denied_files: Vec<String>,
    /// Each with its ID and its subject.
    pub backups: Vec<(String, String)>,
}

impl Damage {
    pub fn packs(&self) -> impl Iterator<Item = &str> {
        self.files.iter().map(String::as_str).filter(|file| file.starts_with(PACK_FOLDER))
    }

    /// No new backup may rely on these.
    pub fn distrusted_files(&self) -> impl Iterator<Item = &String> {
        self.files.iter().chain(&self.denied_files)
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.denied_files.is_empty() && self.backups.is_empty()
    }

    pub fn has(&self, backup: &str) -> bool {
        self.backup_ids().any(|id| id == backup)
    }

    /// With those whose snapshot file is damaged.
    pub fn backup_ids(&self) -> impl Iterator<Item = &str> {
        let files = self.files.iter().filter_map(|file| file.strip_prefix(SNAPSHOT_FOLDER));
        self.backups.iter().map(|(id, _)| id.as_str()).chain(files)
    }
}

impl Repository {
    pub fn subject(&self) -> String {
        format!("repository/{}", self.meta.name)
    }

    pub fn is_open(&self) -> bool {
        !self.status.id.is_empty()
    }

    pub fn require_open(&self) -> Result<&Self, Rejection> {
        if self.is_open() {
            return Ok(self);
        }
        Err(Rejection::precondition("repository-open", self.subject(), "it is still being added")
            .help("pvc task list"))
    }

    pub fn require_writable(&self) -> Result<&Self, Rejection> {
        if !self.spec.read_only {
            return self.require_open();
        }
        Err(Rejection::precondition("repository-writable", self.subject(), "it is read-only")
            .help(format!("pvc backup repository modify {} --read-only false", self.meta.name)))
    }
}

/// The first digits of an ID, as restic shows it.
pub fn short(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

impl World {
    /// The repository that a request means. Without a name: the only one, or the only one that it can write to.
    pub fn meant_repository(&self, name: Option<&Name>, writes: bool) -> Result<&Arc<Repository>, Rejection> {
        if let Some(name) = name {
            return self.get(name);
        }
        let fits = |it: &&Arc<Repository>| !writes || !it.spec.read_only || self.repositories.len() == 1;
        let refuse = |detail: String| Rejection::precondition("repository-named", "cluster", detail);
        match self.repositories.values().filter(fits).collect::<Vec<_>>().as_slice() {
            [only] => Ok(only),
            [] => Err(refuse("it has no repository for backups".to_owned())
                .help("pvc backup repository add NAME --directory PATH")),
            several => {
                let names: Vec<&str> = several.iter().map(|it| it.meta.name.as_str()).collect();
                Err(refuse(format!("it has several repositories: {}", names.join(", ")))
                    .help("choose one with --repository"))
            }
        }
    }

    /// The volumes that still read from a backup.
    pub fn overlays(&self) -> impl Iterator<Item = (&Arc<Volume>, &Overlay)> {
        let volumes = self.volumes.values().take_while(|_| !self.repositories.is_empty());
        volumes.filter_map(|volume| Some((volume, volume.status.overlay.as_deref()?)))
    }

    /// Whether it is an old disk of an instant restore, and will be deleted when the new ones are complete.
    pub fn is_replaced_disk(&self, volume: &Volume) -> bool {
        volume.meta.name.as_str().starts_with(REPLACED)
            && self.overlays().any(|(_, overlay)| overlay.keeps(volume.meta.uid))
    }

    /// The VM whose backups have the volume. None: it needs backups of its own, as images and CDs do.
    pub fn backed_up_with(&self, volume: &Volume) -> Option<&Name> {
        if volume.spec.image {
            return None;
        }
        let name = &volume.meta.name;
        let is_its_cd = |vm: &Arc<Vm>| vm.spec.disks.iter().any(|disk| disk.cdrom && disk.volume == *name);
        self.users_of_volume(name).find(|user| !self.vms.get(*user).is_some_and(is_its_cd))
    }

    /// Whether the VM exists only for a restore test, or for the build of an image.
    pub fn is_temporary_vm(&self, vm: &Vm) -> bool {
        let job = vm.task.as_ref().and_then(|task| self.tasks.get(task)?.kind.backup());
        job.is_some_and(|job| job.work.test().is_some())
            || self.running_tasks_of(vm.uid()).any(|task| matches!(task.kind, TaskKind::ImageBuild { .. }))
    }

    /// The running tasks that use a repository.
    pub fn backup_tasks(&self) -> impl Iterator<Item = (&Arc<Task>, &BackupTask)> {
        self.running_backup_tasks().filter_map(|task| Some((task, task.kind.backup()?)))
    }
}
