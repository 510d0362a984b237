//! Does the stages of a restore that need a host or the repository.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use pvc_model::backup::{BackupTask, Fallback, Repository, RestoreCourse, RestoreMode, Salvage, Work, short};
use pvc_model::command::{BackupCommand, BackupOutcome, RestoreStep, is_discarded};
use pvc_model::task::{self, TaskFile};
use pvc_model::volume::VolumePhase;
use pvc_model::{Name, Rejection, Role, Task, Vm, World, storage};
use pvc_proto::internal::v1::{self as wire, FetchJob, HostFirmwareRequest};
use pvc_proto::v1::{Backup, VmSpec};
use tonic::Status;

use super::catalog::{self, Subject, described};
use super::choice::{Choice, passed_over};
use super::driver::{own_caller, submit};
use super::fit::Fitting;
use super::history::{Archive as _, History, RepositoryArchive};
use super::job::{self, Job, detail, is_damage};
use super::restore::{Options, Restorer, note_damage, report};
use super::test;
use crate::services::caller::Caller;
use crate::services::shared::{Shared, refuse};
use crate::services::vm::saved::{FIRMWARE_KINDS, SavedVms, firmware_request};
use crate::status;

const SALVAGE: &str = "With its ID and --salvage, a restore brings back what is left";

pub(super) struct Stages<'a> {
    pub shared: &'a Shared,
    pub world: &'a World,
    pub task: &'a Task,
    pub job: &'a BackupTask,
    pub repository: &'a Repository,
    pub backup: &'a str,
}

/// The intact backups of the same VM or volume by the same cluster from before this one, newest first.
fn older<'b>(all: &'b [Backup], backup: &'b Backup) -> impl Iterator<Item = &'b Backup> {
    let earlier = all.iter().skip_while(|listed| listed.id != backup.id).skip(1);
    earlier.filter(|listed| {
        listed.subject_uid == backup.subject_uid && listed.cluster_id == backup.cluster_id && !listed.damaged
    })
}

impl Stages<'_> {
    /// None: the task's next step is the model's or a worker's.
    pub async fn run(&self) -> Result<Option<BackupOutcome>, Status> {
        let Stages { shared, world, task, job, repository, backup } = *self;
        if let Some(fallback) = self.fallback().filter(|fallback| fallback.discards) {
            return if is_discarded(world, task) { self.resume(fallback).await } else { Ok(None) };
        }
        if task.stage == Work::COPY_STAGE {
            return match self.copy().await {
                Err(status) if is_damage(&status) => self.hit_damage(&status).await,
                copied => copied.map(|()| None),
            };
        }
        let vm = world
            .vm_by_uid(task.subject.uid())
            .ok_or_else(|| refuse(Rejection::not_found(task.subject.to_string())))?;
        if let Some(run) = job.work.test().filter(|_| task.stage == Work::CHECK_STAGE) {
            return test::check(shared, world, repository, vm, run, job.work.course()).await.map(Some);
        }
        if task.stage == Work::REPLACE_STAGE {
            return self.replace(vm).await.map(|()| None);
        }
        if job.work.test().is_none() {
            self.restore_records(vm).await?;
        }
        if storage::remembers(vm) && vm.spec.firmware_disk().is_some() {
            self.write_firmware(vm).await?;
        }
        Ok(Some(BackupOutcome::Done(format!("from backup {}", short(backup)))))
    }

    /// What the spec does not have. A copy owns all its volumes, and cloud-init sets it up again.
    async fn restore_records(&self, vm: &Vm) -> Result<(), Status> {
        let saved = RepositoryArchive::new(self.shared, self.repository).descriptor(self.backup).await?;
        let is_in_place = matches!(self.job.work, Work::Restore { mode: RestoreMode::InPlace, .. });
        let is_copy = !is_in_place && saved.uid != Some(vm.uid());
        if !is_copy && saved.seed_nics != vm.seed_nics {
            report(self.shared, RestoreStep::NameNics { vm: vm.uid(), order: saved.seed_nics }).await?;
        }
        if !is_copy && !saved.attached.is_empty() {
            let mut volumes = self.present_names(&saved.spec, &saved.attached)?;
            volumes.extend(saved.attached);
            report(self.shared, RestoreStep::MarkAttached { vm: vm.uid(), volumes }).await?;
        }
        Ok(())
    }

    /// The names under which these disks of the backup are restored. They differ if other volumes have got theirs.
    fn present_names(&self, saved: &VmSpec, wanted: &BTreeSet<Name>) -> Result<BTreeSet<Name>, Status> {
        let Work::Restore { replaces, .. } = &self.job.work else { return Ok(BTreeSet::new()) };
        let mut names = BTreeSet::new();
        for (file, name) in self.job.files.iter().filter(|file| file.volume.is_some()).zip(replaces) {
            let disk = saved
                .disks
                .iter()
                .filter(|disk| !disk.cdrom)
                .nth(fetch_job(self.backup, file)?.disk as usize);
            if disk.is_some_and(|disk| wanted.iter().any(|own| own.as_str() == disk.volume)) {
                names.insert(name.clone());
            }
        }
        Ok(names)
    }

    async fn copy(&self) -> Result<(), Status> {
        let Stages { shared, world, job, repository, backup, .. } = *self;
        let lost_bytes_max = match job.work.course().and_then(|course| course.salvage) {
            None => 0,
            Some(Salvage::Scanning) => self.scan().await?,
            Some(Salvage::Copying { lost_bytes }) => lost_bytes,
        };
        let one = async |file| {
            fetch(shared, world, repository, file, FetchJob { lost_bytes_max, ..fetch_job(backup, file)? })
                .await
        };
        try_join_all(job.files.iter().filter(|file| file.volume.is_some()).map(one)).await.map(drop)
    }

    /// Records what is lost before anything is copied, so that the task can't succeed without saying it.
    async fn scan(&self) -> Result<u64, Status> {
        let task = &self.task.meta.name;
        let mut lost_bytes = 0;
        let mut holes = Vec::new();
        for file in &self.job.files {
            let Some((volume, _)) = &file.volume else { continue };
            let work = wire::job::Work::Scan(fetch_job(self.backup, file)?);
            let found = job::run(self.shared, self.repository, work, Some(task)).await?.result;
            lost_bytes += found.lost_bytes;
            holes.extend(
                (found.lost_bytes > 0).then(|| format!("{volume} has zeroes in place of {}", found.summary)),
            );
        }
        let finding = if holes.is_empty() { "no data is lost".to_owned() } else { holes.join("; ") };
        report(self.shared, RestoreStep::Scanned { task: task.clone(), lost_bytes, finding }).await?;
        Ok(lost_bytes)
    }

    fn fallback(&self) -> Option<&Fallback> {
        self.job.work.course()?.fallback.as_ref()
    }

    async fn hit_damage(&self, failure: &Status) -> Result<Option<BackupOutcome>, Status> {
        let cause = detail(failure);
        let all = catalog::list_for_restore(self.shared, self.repository).await?;
        let Ok(backup) = catalog::by_id(&all, self.backup) else {
            return Ok(Some(BackupOutcome::Failed(cause)));
        };
        note_damage(self.shared, self.repository, backup, failure).await?;
        let advice = match older(&all, backup).next() {
            Some(_) if self.fallback().is_some() => {
                return report(self.shared, RestoreStep::Discard { task: self.task.meta.name.clone() })
                    .await
                    .map(|_| None);
            }
            Some(older) => format!("The next older backup is {}", described(older)),
            None => format!("No older backup from the same cluster is intact. {SALVAGE}"),
        };
        Ok(Some(BackupOutcome::Failed(format!("backup {}: {cause}. {advice}", described(backup)))))
    }

    async fn resume(&self, fallback: &Fallback) -> Result<Option<BackupOutcome>, Status> {
        let Stages { shared, task, repository, .. } = *self;
        let (task::Subject::Vm { name, .. } | task::Subject::Volume { name, .. }) = &task.subject else {
            return Err(status::internal("a restore of neither a VM nor a volume"));
        };
        let all = catalog::list_for_restore(shared, repository).await?;
        let damaged = catalog::by_id(&all, self.backup)?;
        let archive = RepositoryArchive::new(shared, repository);
        let caller = Caller::new(
            task.actor.clone(),
            Some(if task.below_admin { Role::Operator } else { Role::Admin }),
        );
        let restorer = Restorer {
            shared,
            caller: &caller,
            repository,
            history: History { all: &all, archive: &archive },
        };
        let options = Options {
            name: Some(name.clone()),
            is_copy: fallback.is_copy,
            pool: fallback.pool.clone(),
            disk: fallback.disk.clone(),
            course: RestoreCourse {
                fallback: Some(Fallback { discards: false, ..fallback.clone() }),
                ..RestoreCourse::default()
            },
            ..Options::default()
        };
        let mut unreadable = vec![damaged.id.as_str()];
        for backup in older(&all, damaged) {
            let newer = all.iter().take_while(|newer| newer.id != backup.id);
            let newer = newer.filter(|newer| newer.subject_uid == backup.subject_uid);
            let newer: Vec<&Backup> =
                newer.filter(|newer| newer.damaged || unreadable.contains(&newer.id.as_str())).collect();
            let choice =
                Choice { backup: backup.clone(), notes: Vec::from_iter(passed_over(&newer, "damaged")) };
            match restorer.plan(&Subject::parse(&backup.subject)?, choice, &options).await {
                Err(status) if is_damage(&status) => {
                    note_damage(shared, repository, backup, &status).await?;
                    unreadable.push(&backup.id);
                }
                planned => {
                    let step =
                        RestoreStep::Resume { task: task.meta.name.clone(), plan: Box::new(planned?.plan) };
                    return report(shared, step).await.map(|_| None);
                }
            }
        }
        Ok(Some(BackupOutcome::Failed(format!(
            "backup {} is damaged, and no older one is intact. {SALVAGE}",
            described(damaged)
        ))))
    }

    async fn replace(&self, vm: &Vm) -> Result<(), Status> {
        let Stages { shared, world, repository, .. } = *self;
        let all = catalog::list_for_restore(shared, repository).await?;
        let archive = RepositoryArchive::new(shared, repository);
        // The user's role was checked with the same descriptor.
        let caller = own_caller();
        let fitting = Fitting {
            restorer: Restorer {
                shared,
                caller: &caller,
                repository,
                history: History { all: &all, archive: &archive },
            },
            options: &Options { replace: true, ..Options::default() },
            world,
            backup: catalog::by_id(&all, self.backup)?,
            name: &vm.meta.name,
        };
        let restored = Box::new(fitting.fit().await?.vm);
        // A renamed disk is found by its serial number, which may have been changed since the request.
        if let Work::Restore { replaces, .. } = &self.job.work
            && let Some(volume) =
                replaces.iter().find(|volume| restored.spec.disks.iter().all(|disk| disk.volume != **volume))
        {
            let detail = format!("volume {volume} is no longer known as a disk of the backup");
            return Err(refuse(Rejection::precondition("disk-of-vm", vm.subject(), detail)));
        }
        submit(shared, BackupCommand::Replace { task: self.task.meta.name.clone(), vm: restored })
            .await
            .map(drop)
    }

    async fn write_firmware(&self, vm: &Vm) -> Result<(), Status> {
        let world = self.world;
        let mut files = RepositoryArchive::new(self.shared, self.repository).files(self.backup).await?;
        let saved = SavedVms(self.shared.clone());
        let (disk, request) = firmware_request(world, vm, FIRMWARE_KINDS[0])?;
        saved.firmware(world, disk, HostFirmwareRequest { clear: true, ..request }).await?;
        for (kind, data) in FIRMWARE_KINDS.iter().filter_map(|kind| files.remove_entry(*kind)) {
            let (disk, request) = firmware_request(world, vm, &kind)?;
            saved.firmware(world, disk, HostFirmwareRequest { data, ..request }).await?;
        }
        Ok(())
    }
}

fn fetch_job(backup: &str, file: &TaskFile) -> Result<FetchJob, Status> {
    let disk = file
        .name
        .trim_start_matches("disk")
        .parse()
        .map_err(|_| status::internal("a disk without a number"))?;
    Ok(FetchJob { backup: backup.to_owned(), disk, size_bytes: file.size_bytes, ..FetchJob::default() })
}

/// Lets the volume's worker fill it, unless that is done.
async fn fetch(
    shared: &Shared,
    world: &World,
    repository: &Repository,
    file: &TaskFile,
    job: FetchJob,
) -> Result<(), Status> {
    let volume = file.volume.as_ref().and_then(|(_, uid)| world.volumes_with_uid(*uid).next());
    let Some(volume) = volume.filter(|volume| {
        volume.status.phase == VolumePhase::Creating
            && volume.spec.import.is_some()
            && volume.status.imported.is_none()
    }) else {
        return Ok(());
    };
    let node = volume
        .status
        .worker
        .as_ref()
        .ok_or_else(|| status::unreachable(&volume.subject(), "no node can fill it now"))?;
    let work = wire::job::Work::Fetch(FetchJob { volume_uid: volume.meta.uid.to_string(), ..job });
    Job::start(shared, world, node, repository, work, None).await?.collect().await.map(drop)
}
