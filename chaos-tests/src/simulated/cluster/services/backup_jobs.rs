//! Stands in for `node::backup` and the program `pvc-backup`. It reads whole disks through the host's drivers, and hands
//! restored ones to the real agent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pvc_coordinator::services::Sink;
use pvc_model::{Name, Uid};
use pvc_node::storage::Origin;
use pvc_node::storage::overlay::socket_of;
use pvc_proto::convert::FieldPath;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{
    Approval, CopyPlanJob, DiskOrigin, FetchJob, FilePiece, JobInput, JobMark, JobOutput, JobResult,
    RepositoryAccess, StoreJob,
};
use pvc_proto::v1::{BackupDisk, TestVerdict};
use tonic::{Status, Streaming};

use super::DaemonEnd;
use super::repository::{Stored, located, repository_id};
use crate::simulated::cluster::checks::ledger::{BackupKey, ReadDisk};
use crate::simulated::cluster::context::SimContext;
use crate::simulated::storage::contents::Version;

/// Of a disk, of a guest's boot, or of maintenance.
const WORK_TIME: Duration = Duration::from_millis(700);
/// Of one backup into another repository.
const COPY_TIME: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) struct BackupHost {
    pub sim: SimContext,
    pub daemon: DaemonEnd,
}

async fn next(inputs: &mut Streaming<JobInput>) -> Result<Input, Status> {
    let message = inputs.message().await?;
    message.and_then(|message| message.input).ok_or_else(|| Status::cancelled("the coordinator has gone"))
}

async fn send(sink: &Sink<JobOutput>, output: Output) -> Result<(), Status> {
    sink.send(JobOutput { output: Some(output) }).await
}

async fn approval(inputs: &mut Streaming<JobInput>, sink: &Sink<JobOutput>) -> Result<Approval, Status> {
    send(sink, Output::Written(JobMark {})).await?;
    match next(inputs).await? {
        Input::Approval(approval) => Ok(approval),
        _ => Err(Status::invalid_argument("no approval")),
    }
}

fn uid(text: &str) -> Result<Uid, Status> {
    text.parse().map_err(|_| Status::invalid_argument(format!("{text:?} is no uid")))
}

fn repository_of(access: Option<&RepositoryAccess>) -> Result<&str, Status> {
    access.and_then(located).ok_or_else(|| Status::invalid_argument("no repository"))
}

fn done() -> Output {
    Output::Result(JobResult::default())
}

fn missing(id: &str) -> Output {
    Output::Missing(format!("there is no backup {id}"))
}

impl BackupHost {
    pub async fn run(self, mut inputs: Streaming<JobInput>, sink: Sink<JobOutput>) -> Result<(), Status> {
        let Input::Job(job) = next(&mut inputs).await? else {
            return Err(Status::invalid_argument("no job"));
        };
        let repositories = &self.sim.services.repositories;
        let repository = repository_of(job.access.as_ref())?;
        let last = match job.work.ok_or_else(|| Status::invalid_argument("no work"))? {
            Work::Open(_) => {
                Output::Result(JobResult { id: repository_id(repository), ..JobResult::default() })
            }
            Work::List(_) => self.list(repository, &sink).await?,
            Work::Store(store) => self.store(repository, store, inputs, &sink).await?,
            Work::Read(id) => self.read_files(repository, &id, &sink).await?,
            Work::Fetch(fetch) => self.fetch(repository, &fetch).await?,
            Work::Copy(source) => {
                self.copy(repository_of(Some(&source))?, repository, None).await;
                done()
            }
            Work::CopyPlan(job) => self.copy_by_plan(repository, &job, inputs, &sink).await?,
            Work::Undelete(_) => {
                repositories.undelete(&self.sim.storage.contents);
                done()
            }
            Work::Remove(id) => {
                repositories.remove(&self.sim.storage.contents, repository, &id);
                self.list(repository, &sink).await?
            }
            Work::Serve(id) if repositories.get(repository, &id).is_none() => missing(&id),
            Work::Serve(id) => {
                self.sim.storage.serve(self.daemon.place, socket_of(&id));
                done()
            }
            Work::Check(check) => self.check(uid(&check.vm_uid)?).await,
            Work::Inventory(_) => done(),
            Work::Verify(_) | Work::Prune(_) | Work::ExtendLocks(_) => {
                tokio::time::sleep(WORK_TIME).await;
                done()
            }
            Work::Browse(_) | Work::Download(_) | Work::Screenshot(_) | Work::Scan(_) => {
                Output::Failure("a simulated host has no such job".to_owned())
            }
        };
        send(&sink, last).await
    }

    async fn list(&self, repository: &str, sink: &Sink<JobOutput>) -> Result<Output, Status> {
        for backup in self.sim.services.repositories.list(repository) {
            send(sink, Output::Backup(backup)).await?;
        }
        Ok(done())
    }

    async fn read_files(&self, repository: &str, id: &str, sink: &Sink<JobOutput>) -> Result<Output, Status> {
        let Some(stored) = self.sim.services.repositories.get(repository, id) else { return Ok(missing(id)) };
        for (name, data) in stored.files {
            send(sink, Output::File(FilePiece { name, data })).await?;
        }
        Ok(done())
    }

    /// A disk that changes while it is read is garbage. The error is for the task's message.
    async fn read_disk(
        &self,
        disk: &BackupDisk,
        volume: Uid,
        origin: &DiskOrigin,
    ) -> Result<Version, String> {
        let origin = Origin { volume, snapshot: origin.snapshot.parse::<Name>().ok() };
        let drivers = self.sim.storage.drivers(self.daemon.place);
        let pool = drivers.iter().find(|(name, _)| name.as_str() == disk.pool).map(|(_, pool)| pool);
        let pool = pool.ok_or_else(|| format!("pool {} is not configured on this node", disk.pool))?;
        let read = || self.sim.storage.contents.read(volume, origin.snapshot.as_ref());
        let size_bytes = pool.open(&origin).await.map_err(|error| error.to_string())?.size();
        if size_bytes != disk.size_bytes {
            return Err(format!("it has {size_bytes} bytes in its pool, not {}", disk.size_bytes));
        }
        let first = read();
        tokio::time::sleep(WORK_TIME).await;
        Ok(if read() == first { first } else { Version::GARBAGE })
    }

    async fn store(
        &self,
        repository: &str,
        job: StoreJob,
        mut inputs: Streaming<JobInput>,
        sink: &Sink<JobOutput>,
    ) -> Result<Output, Status> {
        let backup = job.backup.unwrap_or_default();
        let mut files = BTreeMap::<String, Vec<u8>>::new();
        while let Input::File(piece) = next(&mut inputs).await? {
            files.entry(piece.name).or_default().extend(piece.data);
        }
        let mut disks = Vec::new();
        for (disk, origin) in backup.disks.iter().zip(&job.origins) {
            let volume = uid(&origin.volume_uid)?;
            match self.read_disk(disk, volume, origin).await {
                Ok(version) => disks.push(ReadDisk { volume, version }),
                Err(why) => return Ok(Output::DiskFailure(format!("volume {}: {why}", disk.volume))),
            }
        }
        approval(&mut inputs, sink).await?;
        let started = FieldPath::new("backup").time(backup.time.as_ref()).ok();
        let key = backup
            .subject_uid
            .parse()
            .ok()
            .zip(started)
            .map(|(subject, started)| BackupKey { subject, started });
        let stored = Stored {
            repository: repository.to_owned(),
            backup,
            files,
            disks: disks.iter().map(|disk| disk.version).collect(),
            original: None,
        };
        let id = self.sim.services.repositories.add(&self.sim.storage.contents, stored);
        key.inspect(|key| self.sim.ledger.list_backup(&id, *key, &disks));
        Ok(Output::Result(JobResult { id, ..JobResult::default() }))
    }

    /// Copies one backup after the other, so a job that is interrupted leaves some. A copy has another ID.
    async fn copy(&self, source: &str, target: &str, plan: Option<&str>) {
        let repositories = &self.sim.services.repositories;
        let is_lacking = |id: &str| repositories.copy_of(target, id).is_none();
        let mut lacking = repositories.list(source);
        lacking.retain(|backup| is_lacking(&backup.id) && plan.is_none_or(|plan| backup.plan == plan));
        for backup in lacking {
            tokio::time::sleep(COPY_TIME).await;
            // Meanwhile it may have been removed, or copied by the job of an earlier leader.
            let Some(stored) = repositories.get(source, &backup.id).filter(|_| is_lacking(&backup.id)) else {
                continue;
            };
            let copy = Stored { repository: target.to_owned(), original: Some(backup.id.clone()), ..stored };
            let id = repositories.add(&self.sim.storage.contents, copy);
            self.sim.ledger.list_copy(&id, &backup.id);
        }
    }

    /// The retention keeps the last copy of each VM and volume.
    async fn copy_by_plan(
        &self,
        target: &str,
        job: &CopyPlanJob,
        mut inputs: Streaming<JobInput>,
        sink: &Sink<JobOutput>,
    ) -> Result<Output, Status> {
        self.copy(repository_of(job.source.as_ref())?, target, Some(&job.plan)).await;
        let approval = approval(&mut inputs, sink).await?;
        let repositories = &self.sim.services.repositories;
        let mut copies = repositories.list(target);
        copies.retain(|copy| copy.plan == job.plan);
        let mut subjects = BTreeSet::new();
        for copy in copies.iter().rev().filter(|copy| !subjects.insert(&copy.subject_uid)) {
            if !approval.keep.is_empty() && !approval.in_use.contains(&copy.id) {
                repositories.expire(&self.sim.storage.contents, target, &copy.id);
            }
        }
        if let Some(newest) = copies.pop() {
            send(sink, Output::Backup(newest)).await?;
        }
        Ok(done())
    }

    async fn fetch(&self, repository: &str, job: &FetchJob) -> Result<Output, Status> {
        tokio::time::sleep(WORK_TIME).await;
        let stored = self.sim.services.repositories.get(repository, &job.backup);
        let Some(version) = stored.and_then(|stored| stored.disks.get(job.disk as usize).copied()) else {
            return Ok(missing(&job.backup));
        };
        let uploaded = self.daemon.upload(uid(&job.volume_uid)?, version, job.size_bytes).await;
        uploaded.map(|()| done()).map_err(|refusal| Status::unavailable(refusal.to_string()))
    }

    async fn check(&self, guest: Uid) -> Output {
        tokio::time::sleep(WORK_TIME).await;
        let runs = self.sim.guests.writers(guest).contains(&self.daemon.place.node());
        let verdict = if runs { TestVerdict::Passed } else { TestVerdict::Failed };
        let summary = if runs { "it has booted" } else { "it has stopped" }.to_owned();
        Output::Result(JobResult { verdict: verdict.into(), summary, ..JobResult::default() })
    }
}
