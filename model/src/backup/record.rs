//! What the cluster knows about the backups of one VM or volume.

use super::{LastCopy, RestoreTest};
use crate::Meta;
use crate::name::{Name, Uid};
use crate::time::Timestamp;
use crate::volume::VolumePhase;
use crate::world::World;

/// Its name is the uid of the VM or volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupRecord {
    pub meta: Meta,
    pub series: Vec<Series>,
    pub test: Option<RestoreTest>,
}

/// The backups of one plan in one repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Series {
    pub repository: Name,
    /// None: those that users have requested.
    pub plan: Option<Name>,
    pub good: Option<GoodBackup>,
    /// When the last attempt began.
    pub attempted: Timestamp,
    /// How many have begun since the last good one.
    pub attempts: u32,
    /// Of the last attempt.
    pub task: Name,
    /// A backup has found changes that the tracking had missed. The first backup after the fault is acknowledged resets it.
    pub missed_changes: bool,
    /// How many attempts since the last good one could not read a disk.
    pub read_failures: u32,
    /// Why the last good backup could not remove the expired ones.
    pub expiry_error: String,
}

/// The good backup of a series.
pub struct LastBackup<'w> {
    pub uid: Uid,
    /// "vm/web1".
    pub subject: String,
    pub plan: Option<&'w Name>,
    pub good: &'w GoodBackup,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GoodBackup {
    pub id: String,
    pub time: Timestamp,
}

/// What a host reports when it has listed a new backup.
#[derive(Clone, Debug, Default)]
pub struct StoredBackup {
    pub id: String,
    /// For the task's message.
    pub summary: String,
    pub missed_changes: bool,
    pub expiry_error: String,
}

impl BackupRecord {
    pub fn key(object: Uid) -> Name {
        object.to_string().parse().expect("a uid is a name")
    }
}

impl Series {
    pub fn is(&self, repository: &Name, plan: Option<&Name>) -> bool {
        self.repository == *repository && self.plan.as_ref() == plan
    }
}

impl World {
    /// The uid in the backups of this VM or volume.
    pub fn backup_uid(&self, object: Uid) -> Uid {
        self.volumes_with_uid(object).next().map_or(object, |volume| volume.backup_uid())
    }

    /// The uid that the VM or volume of a backup has now.
    pub fn present_uid(&self, backup_uid: Uid) -> Uid {
        if self.vm_by_uid(backup_uid).is_some() {
            return backup_uid;
        }
        let moved = self
            .volumes_with_first_uid(backup_uid)
            .find(|volume| volume.status.phase != VolumePhase::Deleting);
        moved.map_or(backup_uid, |volume| volume.meta.uid)
    }

    pub fn backup_series(&self, object: Uid) -> &[Series] {
        self.backup_records.get(&BackupRecord::key(object)).map_or(&[], |record| &record.series)
    }

    /// Of the VMs and volumes that exist, and of the plans that copy into it.
    pub fn last_backups<'w>(&'w self, repository: &'w Name) -> impl Iterator<Item = LastBackup<'w>> {
        let all = self
            .backup_records
            .values()
            .flat_map(|record| record.series.iter().map(move |series| (record, series)));
        let own =
            all.filter(move |(_, series)| series.repository == *repository).filter_map(|(record, series)| {
                let uid = record.meta.name.as_str().parse().ok()?;
                let subject = match self.vm_by_uid(uid) {
                    Some(vm) => vm.subject(),
                    None => self.volumes_with_uid(uid).next()?.subject(),
                };
                Some(LastBackup { uid, subject, plan: series.plan.as_ref(), good: series.good.as_ref()? })
            });
        let maintenance =
            self.repositories.get(repository).into_iter().flat_map(|target| &target.status.maintenance);
        own.chain(maintenance.filter_map(|(kind, runs)| {
            let LastCopy { uid, subject, good } = runs.last_copy.as_ref()?;
            Some(LastBackup { uid: *uid, subject: subject.clone(), plan: kind.plan(), good })
        }))
    }

    pub fn restore_test(&self, vm: Uid) -> Option<&RestoreTest> {
        self.backup_records.get(&BackupRecord::key(vm))?.test.as_ref()
    }

    pub fn series_of_plan(&self, object: Uid, plan: &super::BackupPlan) -> Option<&Series> {
        self.backup_series(object).iter().find(|it| it.is(&plan.spec.repository, Some(&plan.meta.name)))
    }

    pub fn is_backup_running(&self, series: &Series) -> bool {
        self.tasks.get(&series.task).is_some_and(|task| !task.is_over())
    }
}
