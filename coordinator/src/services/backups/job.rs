//! A job on a host. It lives as long as its call, so dropping it cancels it.

use std::collections::BTreeMap;

use pvc_model::backup::Repository;
use pvc_model::command::RestoreStep;
use pvc_model::{Name, World};
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{self as wire, FilePiece, JobInput, JobMark, JobOutput, JobResult};
use pvc_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};
use tonic_types::StatusExt as _;

use super::secrets;
use crate::core::Progress;
use crate::peers::Line;
use crate::services::hosts::{from_host, in_time};
use crate::services::shared::Shared;
use crate::status;

/// The repository's storage has failed. That may pass.
pub(super) const OUTAGE: &str = "repository-reachable";
/// A backup could not read a disk.
const DISK_FAILURE: &str = "disk-readable";
const FAILURE: &str = "job-succeeds";
/// A failure by damage has this key in its metadata. The value is the pack, if one is known.
const DAMAGE: &str = "damage";
const PIECE_BYTES: usize = 1 << 20;

pub(super) type Files = BTreeMap<String, Vec<u8>>;

/// What a job has output so far.
#[derive(Default)]
pub(super) struct Outputs {
    pub files: Files,
    pub backups: Vec<v1::Backup>,
    pub result: JobResult,
    /// The job has not ended, so there is no result yet.
    pub awaits_approval: bool,
}

pub(super) struct Job<'a> {
    shared: &'a Shared,
    node: Name,
    subject: String,
    /// It shows the progress.
    task: Option<&'a Name>,
    /// The repository that it copies from.
    source: Option<&'a Name>,
    inputs: mpsc::Sender<JobInput>,
    outputs: Streaming<JobOutput>,
}

/// The cause without the subject and the rule, for a task's message.
pub(super) fn detail(status: &Status) -> String {
    let details = status.get_error_details();
    details
        .error_info()
        .and_then(|info| info.metadata.get("detail").cloned())
        .unwrap_or_else(|| status.message().to_owned())
}

fn has_rule(status: &Status, rule: &str) -> bool {
    status.get_error_details().error_info().is_some_and(|info| info.reason == rule)
}

pub(super) fn is_outage(status: &Status) -> bool {
    has_rule(status, OUTAGE)
}

pub(super) fn is_disk_failure(status: &Status) -> bool {
    has_rule(status, DISK_FAILURE)
}

pub(super) fn with_damage(failure: &Status, pack: String) -> Status {
    let mut details = failure.get_error_details();
    let mut metadata = details.error_info().map(|info| info.metadata.clone()).unwrap_or_default();
    metadata.insert(DAMAGE.to_owned(), pack);
    details.set_error_info(FAILURE, status::DOMAIN, metadata);
    Status::with_error_details(failure.code(), failure.message(), details)
}

fn damage(status: &Status) -> Option<String> {
    status.get_error_details().error_info()?.metadata.get(DAMAGE).cloned()
}

pub(super) fn is_damage(status: &Status) -> bool {
    damage(status).is_some()
}

pub(super) fn damaged_pack(status: &Status) -> Option<String> {
    damage(status).filter(|pack| !pack.is_empty())
}

/// Runs a job on this coordinator's own host.
pub(super) async fn run(
    shared: &Shared,
    repository: &Repository,
    work: Work,
    task: Option<&Name>,
) -> Result<Outputs, Status> {
    Job::start(shared, &shared.core.world(), &shared.node, repository, work, task).await?.collect().await
}

impl<'a> Job<'a> {
    pub async fn start(
        shared: &'a Shared,
        world: &World,
        node: &Name,
        repository: &Repository,
        work: Work,
        task: Option<&'a Name>,
    ) -> Result<Self, Status> {
        let job = wire::Job { access: Some(secrets::access(shared, repository)?), work: Some(work) };
        let (inputs, receiver) = mpsc::channel(1);
        drop(inputs.try_send(JobInput { input: Some(Input::Job(job)) }));
        let mut host =
            shared.hosts.host_on(Line::Download, node, &Shared::node_address(world, node)?).await?;
        let outputs = in_time(node, host.run_backup_job(ReceiverStream::new(receiver))).await?;
        Ok(Job {
            shared,
            node: node.clone(),
            subject: repository.subject(),
            task,
            source: None,
            inputs,
            outputs,
        })
    }

    /// If the job has ended, its outputs say why.
    pub async fn send(&self, input: Input) {
        drop(self.inputs.send(JobInput { input: Some(input) }).await);
    }

    /// Sends the small files of a backup, and returns when all its data is written.
    pub async fn write(&mut self, files: Files) -> Result<(), Status> {
        let pieces = files.iter().flat_map(|(name, data)| {
            data.chunks(PIECE_BYTES)
                .map(|data| Input::File(FilePiece { name: name.clone(), data: data.to_vec() }))
        });
        let (inputs, pieces) =
            (self.inputs.clone(), pieces.chain([Input::End(JobMark {})]).collect::<Vec<_>>());
        let send = async {
            for input in pieces {
                drop(inputs.send(JobInput { input: Some(input) }).await);
            }
            std::future::pending().await
        };
        tokio::select! {
            written = self.collect() => written.map(drop),
            never = send => never,
        }
    }

    /// Its failures name this instead of the repository.
    pub fn about(self, subject: String) -> Self {
        Job { subject, ..self }
    }

    /// The damage that it finds in this repository is recorded there.
    pub fn copying_from(self, source: &'a Name) -> Self {
        Job { source: Some(source), ..self }
    }

    /// A failure of the job becomes an error.
    pub async fn next(&mut self) -> Result<Output, Status> {
        let node = &self.node;
        let failed = |rule, why| {
            status::of(Code::FailedPrecondition, rule, &self.subject, &format!("{node}: {why}"), "", None)
        };
        let message = self.outputs.message().await.map_err(|status| from_host(node, &status))?;
        match message.and_then(|message| message.output) {
            Some(Output::Failure(why)) => Err(failed(FAILURE, why)),
            Some(Output::Damage(damage)) => Err(with_damage(&failed(FAILURE, damage.detail), damage.pack)),
            Some(Output::Outage(why)) => Err(failed(OUTAGE, why)),
            Some(Output::DiskFailure(why)) => Err(failed(DISK_FAILURE, why)),
            Some(Output::Missing(why)) => {
                Err(status::of(Code::NotFound, "must-exist", &self.subject, &why, "", None))
            }
            Some(output) => Ok(output),
            None => Err(status::unreachable(&format!("node/{node}"), "its job has ended early")),
        }
    }

    /// Returns at the job's end, or when it waits for an approval.
    pub async fn collect(&mut self) -> Result<Outputs, Status> {
        let mut all = Outputs::default();
        loop {
            match self.next().await? {
                Output::Progress(wire::JobProgress { percent, text }) => {
                    let progress = self.task.map(|task| Progress { task: task.clone(), percent, text });
                    progress.into_iter().for_each(|it| self.shared.core.heartbeats().set_progress(it));
                }
                Output::File(piece) => all.files.entry(piece.name).or_default().extend(piece.data),
                Output::Backup(backup) => all.backups.push(backup),
                Output::SourceDamage(wire::SourceDamage { backup, pack }) => {
                    let Some((source, backup)) = self.source.zip(backup) else { continue };
                    let step = RestoreStep::NoteDamage {
                        repository: source.clone(),
                        backup: backup.id,
                        subject: backup.subject,
                        file: Some(pack).filter(|pack| !pack.is_empty()),
                    };
                    super::restore::report(self.shared, step).await?;
                }
                Output::Written(_) => return Ok(Outputs { awaits_approval: true, ..all }),
                Output::Result(result) => return Ok(Outputs { result, ..all }),
                _ => return Err(status::internal("an output that its job does not have")),
            }
        }
    }
}
