//! Requests about backups. They make no sense in a cluster without a repository.

use pvc_model::backup::{BackupFilter, PlanCopy, PlanSpec, Work};
use pvc_model::command::BackupCommand;
use pvc_model::{Command, Name};
use pvc_proto::v1::{Rehearsal, RestoreBackupRequest, RestoreFromRepositoryRequest, TestBackupRequest};

use super::{Draw, Request};
use crate::simulated::CLUSTER;
use crate::simulated::cluster::services::repository::{Listed, MIRROR, PLAN, REPOSITORY};
use crate::simulated::cluster::workload::{VOLUMES, any_pool, name};

/// The name of a VM that is restored as a copy.
const RESTORED: &str = "restored";

impl Draw<'_> {
    pub(super) fn repository(&self) -> Option<Name> {
        Some(name(REPOSITORY)).filter(|repository| self.world.repositories.contains_key(repository))
    }

    fn backup_with(&self, is_fit: impl Fn(&Listed) -> bool) -> Option<&Listed> {
        let fit: Vec<&Listed> =
            self.backups.iter().filter(|listed| !listed.backup.disks.is_empty() && is_fit(listed)).collect();
        self.dice.pick(&fit).copied()
    }

    fn own_backup(&self) -> Option<&Listed> {
        self.backup_with(|listed| listed.backup.subject_uid == self.vm.uid().to_string())
    }

    fn vm_backup(&self) -> Option<&Listed> {
        self.backup_with(|listed| listed.backup.subject.starts_with("vm/"))
    }

    pub(super) fn add_mirror(&self) -> Option<Request> {
        self.repository()?;
        (!self.world.repositories.contains_key(&name(MIRROR))).then_some(Request::AddRepository(MIRROR))
    }

    pub(super) fn in_mirror(&self, work: Work) -> Option<Request> {
        self.repository()?;
        let begin = BackupCommand::Begin { repository: name(MIRROR), work };
        self.add_mirror().or(Some(Request::Command(begin.into())))
    }

    /// The copy follows the plan's run.
    pub(super) fn copy_by_plan(&self) -> Option<Request> {
        let plan = self.world.backup_plans.get(&name(PLAN))?;
        if plan.spec.copy.is_some() {
            return self.run_plan().map(Request::Command);
        }
        let spec =
            PlanSpec { copy: Some(PlanCopy { repository: name(MIRROR), keep: None }), ..plan.spec.clone() };
        let update =
            BackupCommand::UpdatePlan { name: name(PLAN), spec, expected_revision: plan.meta.revision };
        self.add_mirror().or(Some(Request::Command(update.into())))
    }

    /// Of the VMs that have the tag of a removed one.
    pub(super) fn restore_cluster(&self, is_rehearsal: bool) -> Option<Request> {
        let removed = self.backup_with(|listed| self.is_of_removed_vm(listed))?;
        let mut disks = removed.backup.disks.iter().map(|disk| name(&disk.volume));
        if let Some(name) = disks.find(|volume| self.world.volumes.contains_key(volume)) {
            return Some(Command::DeleteVolume { name, expected_revision: 0 }.into());
        }
        let rehearsal = Rehearsal { hold_seconds: self.dice.roll(4) as u32, ..Default::default() };
        Some(Request::RestoreCluster(Box::new(RestoreFromRepositoryRequest {
            repository: REPOSITORY.to_owned(),
            cluster: CLUSTER.to_owned(),
            tags: vec![removed.backup.subject.strip_prefix("vm/")?.to_owned()],
            start: !is_rehearsal && self.dice.per_mille(500),
            instant: !is_rehearsal && self.dice.per_mille(300),
            rehearsal: is_rehearsal.then_some(rehearsal),
            ..Default::default()
        })))
    }

    fn is_of_removed_vm(&self, listed: &Listed) -> bool {
        listed.backup.subject.strip_prefix("vm/").is_some_and(|vm| !self.world.vms.contains_key(&name(vm)))
    }

    pub(super) fn back_up(&self) -> Option<Command> {
        let repository = self.repository()?;
        let unused = self.volume_with(|volume| self.is_unused(volume)).filter(|_| self.dice.per_mille(200));
        let command = match unused {
            Some(volume) => {
                BackupCommand::BackUpVolume { name: volume.meta.name.clone(), repository, plan: None }
            }
            None => BackupCommand::BackUpVm { name: self.vm.meta.name.clone(), repository, plan: None },
        };
        Some(command.into())
    }

    pub(super) fn run_plan(&self) -> Option<Command> {
        self.repository().map(|_| BackupCommand::RunPlan { name: name(PLAN) }.into())
    }

    pub(super) fn maintain(&self, work: Work) -> Option<Command> {
        Some(BackupCommand::Begin { repository: self.repository()?, work }.into())
    }

    pub(super) fn remove_backup(&self) -> Option<Command> {
        let listed = self.backup_with(|listed| listed.repository == REPOSITORY)?;
        self.maintain(Work::Remove { backup: listed.backup.id.clone() })
    }

    pub(super) fn remove_old_backups(&self) -> Option<Command> {
        self.own_backup()?;
        let filter = BackupFilter {
            object: Some(self.vm.uid()),
            states: false,
            plan: None,
            cluster: String::new(),
            before: self.vm.meta.updated,
        };
        self.maintain(Work::RemoveMatching(Box::new(filter)))
    }

    pub(super) fn test_backup(&self) -> Option<Request> {
        let Listed { repository, backup } = self.vm_backup()?;
        let request = TestBackupRequest {
            repository: repository.clone(),
            subject: backup.subject.clone(),
            backup: backup.id.clone(),
            ..Default::default()
        };
        Some(Request::TestBackup(request))
    }

    fn restore(&self, listed: &Listed) -> RestoreBackupRequest {
        let Listed { repository, backup } = listed;
        let pool = self.dice.per_mille(300).then(|| any_pool(self.dice, self.world).to_string());
        RestoreBackupRequest {
            repository: repository.clone(),
            subject: backup.subject.clone(),
            // Without an ID, it is the last one.
            backup: if self.dice.per_mille(700) { backup.id.clone() } else { String::new() },
            pool: pool.unwrap_or_default(),
            ..RestoreBackupRequest::default()
        }
    }

    /// A VM that was removed gets its name and its uid again.
    pub(super) fn restore_new_vm(&self, instant: bool) -> Option<Request> {
        let is_removed = |listed: &Listed| self.is_of_removed_vm(listed);
        if let Some(listed) = self.backup_with(is_removed).filter(|_| self.dice.per_mille(500)) {
            return Some(Request::Restore(RestoreBackupRequest { instant, ..self.restore(listed) }));
        }
        let copy =
            RestoreBackupRequest { name: RESTORED.to_owned(), instant, ..self.restore(self.vm_backup()?) };
        Some(self.make_room_for(&name(RESTORED)).map_or(Request::Restore(copy), Request::Command))
    }

    pub(super) fn restore_new_volume(&self) -> Option<Request> {
        let listed = self.backup_with(|_| true)?;
        let backup = &listed.backup;
        let new = VOLUMES.into_iter().find(|new| !self.world.volumes.contains_key(&name(new)))?;
        let disk = self.dice.pick(&backup.disks).filter(|_| backup.subject.starts_with("vm/"));
        let disk = disk.map(|disk| disk.volume.clone()).unwrap_or_default();
        Some(Request::Restore(RestoreBackupRequest { name: new.to_owned(), disk, ..self.restore(listed) }))
    }

    /// A VM that runs is stopped first.
    fn replace(&self, request: RestoreBackupRequest) -> Request {
        match self.believes(self.vm.is_proven_off()) {
            true => Request::Restore(RestoreBackupRequest { replace: true, ..request }),
            false => Command::StopVm { name: self.vm.meta.name.clone() }.into(),
        }
    }

    pub(super) fn restore_in_place(&self, instant: bool) -> Option<Request> {
        Some(self.replace(RestoreBackupRequest { instant, ..self.restore(self.own_backup()?) }))
    }

    pub(super) fn restore_disk(&self) -> Option<Request> {
        let listed = self.own_backup()?;
        let disk = self.dice.pick(&listed.backup.disks)?.volume.clone();
        Some(self.replace(RestoreBackupRequest { disk, ..self.restore(listed) }))
    }
}
