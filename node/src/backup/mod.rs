//! Runs the jobs in backup repositories that a coordinator gives to this host. Each is a process of `pvc-backup`.
//!
//! ```text
//! coordinator ◀── job, files, progress ──▶ pvcd ◀── the same, and the data of disks ──▶ pvc-backup ◀──▶ repository
//! ```
//! What must never happen here: `pvc-backup` opens a volume, or a guest waits for its backup.

mod cache;
mod check;
mod disk;
mod fetch;
mod files;
mod guestfish;
mod program;
mod screenshots;
mod server;
mod store;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use pvc_coordinator::services::Sink;
use pvc_model::Uid;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{CopyPlanJob, Job, JobInput, JobOutput, JobProgress, JobResult};
use tokio::sync::Semaphore;
use tonic::{Status, Streaming};

use crate::agent::Settings;
use crate::hypervisor::Hypervisor;
use crate::images::Uploads;
use crate::storage::pools::PoolSet;
pub use cache::keep_cache_clean;
use program::{Inputs, Outputs};

/// How many jobs run at once. The others wait.
const BACKUPS_MAX: usize = 2;
const RESTORES_MAX: usize = 4;
const QUERIES_MAX: usize = 4;
const FILE_SESSIONS_MAX: usize = 2;

pub struct BackupJobs {
    program: PathBuf,
    cache_dir: PathBuf,
    pools: PoolSet,
    uploads: Arc<Uploads>,
    hypervisor: Arc<dyn Hypervisor>,
    settings: Settings,
    sessions: Arc<files::Sessions>,
    file_sessions: Semaphore,
    backups: Semaphore,
    restores: Semaphore,
    queries: Semaphore,
}

impl BackupJobs {
    /// `pvcd`: the daemon's own file.
    pub fn new(
        pvcd: &Path,
        data_dir: &Path,
        pools: PoolSet,
        uploads: Arc<Uploads>,
        hypervisor: Arc<dyn Hypervisor>,
        settings: Settings,
    ) -> Self {
        BackupJobs {
            program: pvcd.with_file_name("pvc-backup"),
            cache_dir: data_dir.join(cache::FOLDER),
            pools,
            uploads,
            hypervisor,
            settings,
            sessions: Arc::default(),
            file_sessions: Semaphore::new(FILE_SESSIONS_MAX),
            backups: Semaphore::new(BACKUPS_MAX),
            restores: Semaphore::new(RESTORES_MAX),
            queries: Semaphore::new(QUERIES_MAX),
        }
    }

    /// `awaits`: whether this node is to fill a volume now. An error means that the job may be tried again.
    pub async fn run(
        &self,
        mut job: Job,
        input: Streaming<JobInput>,
        sink: Sink<JobOutput>,
        awaits: impl Fn(Uid) -> bool,
    ) -> Result<(), Status> {
        let access = job.access.get_or_insert_default();
        access.cache_dir = self.cache_dir.to_string_lossy().into_owned();
        cache::mark_used(&self.cache_dir, &access.id);
        if let Some(Work::Copy(source) | Work::CopyPlan(CopyPlanJob { source: Some(source), .. })) =
            &mut job.work
        {
            source.cache_dir = self.cache_dir.to_string_lossy().into_owned();
        }
        let queue = match &job.work {
            Some(Work::Store(store)) if !store.origins.is_empty() => Some(&self.backups),
            Some(Work::Fetch(_)) => Some(&self.restores),
            Some(Work::Open(_) | Work::List(_) | Work::Read(_)) => Some(&self.queries),
            Some(Work::Browse(_) | Work::Download(_)) => Some(&self.file_sessions),
            _ => None,
        };
        if queue.is_some_and(|queue| queue.available_permits() == 0) {
            progress(&sink, 0, "waits for other jobs on its host".to_owned()).await?;
        }
        let _turn = futures::future::OptionFuture::from(queue.map(Semaphore::acquire)).await;
        let last = match job.work.clone() {
            Some(Work::Store(work)) => store::run(self, job, &work, input, &sink).await?,
            Some(Work::Fetch(work)) => fetch::run(self, job, work, awaits).await?,
            Some(Work::Browse(work)) => files::run(self, job, &work, false, &sink).await,
            Some(Work::Download(work)) => files::run(self, job, &work, true, &sink).await,
            Some(Work::Serve(backup)) => server::run(&self.program, job, &backup).await,
            Some(Work::Check(work)) => {
                let guest = uid(&work.vm_uid)?;
                let (log, criteria) = (self.settings.console_log(guest), work.criteria.unwrap_or_default());
                let result = check::run(&*self.hypervisor, guest, &log, &criteria).await;
                let has_screenshot = screenshots::keep(self, guest, uid(&work.of_uid)?).await;
                Output::Result(JobResult { has_screenshot, ..result })
            }
            Some(Work::Screenshot(vm)) => screenshots::send(self, uid(&vm)?, &sink).await?,
            _ => match program::start(&self.program, job).await {
                Ok((inputs, mut outputs)) => tokio::select! {
                    last = forward(&mut outputs, &sink) => last?,
                    gone = feed(input, inputs) => return Err(gone),
                },
                Err(failure) => Output::Failure(failure),
            },
        };
        sink.send(JobOutput { output: Some(last) }).await
    }
}

fn uid(text: &str) -> Result<Uid, Status> {
    text.parse().map_err(|_| Status::invalid_argument("a VM without a uid"))
}

async fn progress(sink: &Sink<JobOutput>, percent: u32, text: String) -> Result<(), Status> {
    sink.send(JobOutput { output: Some(Output::Progress(JobProgress { percent, text })) }).await
}

/// Passes the coordinator's further inputs on, such as an approval. Returns when the coordinator has gone.
async fn feed(mut input: Streaming<JobInput>, mut inputs: Inputs) -> Status {
    while let Ok(Some(JobInput { input: Some(next) })) = input.message().await {
        inputs.send(next).await;
    }
    Status::cancelled("the coordinator has gone")
}

/// Returns the last output, or one for this host.
async fn forward(outputs: &mut Outputs, sink: &Sink<JobOutput>) -> Result<Output, Status> {
    loop {
        match outputs.next().await {
            last @ (Output::Result(_)
            | Output::Failure(_)
            | Output::Outage(_)
            | Output::Damage(_)
            | Output::Parents(_)) => {
                return Ok(last);
            }
            output => sink.send(JobOutput { output: Some(output) }).await?,
        }
    }
}
