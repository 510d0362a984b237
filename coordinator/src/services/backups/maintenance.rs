//! The work of the tasks that verify, prune or copy a whole repository.

use std::time::Duration;

use pvc_model::backup::{BackupPlan, Damage, GoodBackup, LastCopy, Repository, exclusion, expiry};
use pvc_model::command::{BackupCommand, BackupOutcome};
use pvc_model::written::counted;
use pvc_model::{Name, World};
use pvc_proto::convert::wire_time;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::{Approval, CopyPlanJob, JobMark, JobResult, VerifyJob};
use pvc_proto::v1::{Backup, DamagedBackup};
use tokio::time::sleep;
use tonic::Status;

use super::driver::submit;
use super::job::Job;
use super::{catalog, create, inventory, secrets};
use crate::core::Progress;
use crate::services::shared::{Shared, refuse};
use crate::services::vm::host::fresh;

const LOOK_EVERY: Duration = Duration::from_secs(2);

pub(super) struct Run<'a> {
    pub shared: &'a Shared,
    pub repository: &'a Repository,
    pub task: &'a Name,
}

fn findings(found: JobResult) -> BackupOutcome {
    let backups = found.damaged_backups.into_iter().map(|backup| (backup.id, backup.subject)).collect();
    BackupOutcome::Verified {
        stored_bytes: found.stored_bytes,
        damage: Damage { files: found.damaged_files, denied_files: found.denied_files, backups },
        summary: found.summary,
    }
}

fn last_copy(backup: &Backup) -> Option<LastCopy> {
    let good = GoodBackup { id: backup.id.clone(), time: catalog::time_of(backup) };
    Some(LastCopy { uid: backup.subject_uid.parse().ok()?, subject: backup.subject.clone(), good })
}

impl Run<'_> {
    async fn start(&self, work: Work) -> Result<Job<'_>, Status> {
        let shared = self.shared;
        Job::start(shared, &shared.core.world(), &shared.node, self.repository, work, Some(self.task)).await
    }

    /// Plans begin no further backup meanwhile, so the exclusive lock becomes free.
    async fn await_writers(&self) {
        loop {
            let world = self.shared.core.world();
            let Some(writer) = exclusion::awaited_writer(&world, self.task, self.shared.wall_now()) else {
                return;
            };
            let text = format!("waits for task {writer}");
            self.shared.core.heartbeats().set_progress(Progress {
                task: self.task.clone(),
                percent: 0,
                text,
            });
            sleep(LOOK_EVERY).await;
        }
    }

    async fn set_repairing(&self, is_repairing: bool) -> Result<(), Status> {
        submit(self.shared, BackupCommand::SetRepairing { task: self.task.clone(), is_repairing })
            .await
            .map(drop)
    }

    /// `preface`: the beginning of the task's message.
    pub async fn verify(&self, daily: bool, repair: bool, preface: &str) -> Result<BackupOutcome, Status> {
        let name = &self.repository.meta.name;
        // An earlier attempt may have come as far as the repair. Backups must not wait while all is read again.
        self.set_repairing(false).await?;
        inventory::take(self.shared, name).await?;
        let parts = if daily { self.repository.spec.verify_days() } else { 1 };
        let part = self.repository.status.verified_parts % parts;
        let mut job = self.start(Work::Verify(VerifyJob { part, parts, repair, asks_first: true })).await?;
        let mut outputs = job.collect().await?;
        if outputs.awaits_approval {
            self.set_repairing(true).await?;
            self.await_writers().await;
            job.send(Input::Approval(Approval::default())).await;
            outputs = job.collect().await?;
        }
        let found = outputs.result;
        if repair {
            // It may have deleted a corrupt snapshot file. A failure here must not lose the findings.
            drop(inventory::take(self.shared, name).await);
        }
        Ok(findings(
            self.with_new_damage(JobResult { summary: format!("{preface}{}", found.summary), ..found }),
        ))
    }

    /// Adds what restores have found since the job began. It has not read these files.
    fn with_new_damage(&self, mut found: JobResult) -> JobResult {
        let before = &self.repository.status.damage;
        let world = self.shared.core.world();
        let Some(now) =
            world.repositories.get(&self.repository.meta.name).map(|repository| &repository.status.damage)
        else {
            return found;
        };
        let is_new_file =
            |file: &&String| !before.files.contains(file) && !found.damaged_files.contains(file);
        let files: Vec<String> = now.files.iter().filter(is_new_file).cloned().collect();
        let is_new =
            |id: &String| !before.has(id) && found.damaged_backups.iter().all(|backup| backup.id != *id);
        let backups = now.backups.iter().filter(|(id, _)| is_new(id)).cloned();
        let backups: Vec<_> = backups.map(|(id, subject)| DamagedBackup { id, subject }).collect();
        found.damaged_files.extend(files);
        found.damaged_backups.extend(backups);
        found
    }

    pub async fn prune(&self) -> Result<BackupOutcome, Status> {
        self.await_writers().await;
        let missing = inventory::take(self.shared, &self.repository.meta.name).await?;
        if missing > 0 {
            return Ok(BackupOutcome::Failed(format!(
                "nothing is pruned; missing: {}",
                counted(missing, "backup")
            )));
        }
        let mut job = self.start(Work::Prune(JobMark {})).await?;
        let mut outputs = job.collect().await?;
        // The program of an earlier release does not ask.
        if outputs.awaits_approval {
            let in_use = expiry::in_use(&fresh(self.shared).await?, &self.repository.meta.name);
            job.send(Input::Approval(Approval { in_use, ..Approval::default() })).await;
            outputs = job.collect().await?;
        }
        let found = outputs.result;
        if !found.damaged_files.is_empty()
            || !found.denied_files.is_empty()
            || !found.damaged_backups.is_empty()
        {
            return Ok(findings(self.with_new_damage(found)));
        }
        let JobResult { stored_bytes, unused_bytes, summary, .. } = found;
        Ok(BackupOutcome::Pruned { stored_bytes, unused_bytes, summary })
    }

    pub async fn copy(
        &self,
        world: &World,
        from: &Name,
        plan: Option<&Name>,
    ) -> Result<BackupOutcome, Status> {
        let source = secrets::access(self.shared, world.get::<Repository>(from).map_err(refuse)?)?;
        let shared = self.shared;
        let start = async |work| {
            let job = Job::start(shared, world, &shared.node, self.repository, work, Some(self.task)).await;
            job.map(|job| job.copying_from(from))
        };
        let Some(plan) = plan else {
            return Ok(BackupOutcome::Done(start(Work::Copy(source)).await?.collect().await?.result.summary));
        };
        let plan = world.get::<BackupPlan>(plan).map_err(refuse)?;
        let Some(keep) = plan.spec.copy_keep(&self.repository.meta.name) else {
            return Ok(BackupOutcome::Failed(format!("{} was changed", plan.subject())));
        };
        let job = CopyPlanJob {
            source: Some(source),
            cluster_id: self.shared.cluster_id.clone(),
            plan: plan.meta.name.to_string(),
            retention: Some(create::retention(world, plan, keep)),
            now: Some(wire_time(self.shared.wall_now())),
        };
        // The new copies would hide that the last ones are gone.
        inventory::take(self.shared, &self.repository.meta.name).await?;
        let mut job = start(Work::CopyPlan(job)).await?;
        job.collect().await?;
        job.send(create::approval(&fresh(shared).await?, self.repository, Some(&plan.meta.name))).await;
        let outputs = job.collect().await?;
        Ok(BackupOutcome::Copied {
            last: outputs.backups.first().and_then(last_copy),
            summary: outputs.result.summary,
        })
    }
}
