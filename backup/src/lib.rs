//! The jobs in a backup repository, which has restic's format 2. `pvcd` runs each as a process of `pvc-backup`.
//!
//! ```text
//! /vm.yaml  /nvram  /tpm2  /RESTORE.txt  /disk0/000000/data  /disk0/000001/data …      one restic snapshot
//! ```
//! A disk consists of parts of 1 GiB, and these of chunks of 1 MiB. An unchanged part has an unchanged tree, so it costs nothing.
//! rustic_core initializes repositories. It has no locks, and keeps the whole index in memory, so
//! the rest is here.
//!
//! What must never happen here: a backup is listed before all its data is durable; data is deleted without the exclusive lock.

mod backend;
mod blobs;
mod bucket;
mod catalog;
mod cipher;
mod copy;
mod directory;
mod disk_writer;
mod error;
#[cfg(test)]
mod fake_s3;
mod index;
mod inventory;
mod lock;
mod nbd;
mod opening;
mod packer;
mod parent;
mod protect;
mod prune;
mod reader;
mod receipt;
mod repair;
mod repository;
mod retention;
mod served;
mod server;
mod store;
mod tree;
mod unlock;
mod verify;
mod walk;
mod window;
mod writer;

use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{JobProgress, JobResult};

pub use error::{Error, Result};
pub use lock::release_all;
use repository::Repository;
pub use server::serve;
use store::Store;

/// The messages of a job, in both directions.
pub struct Channel<'a> {
    pub input: &'a mut dyn Iterator<Item = Input>,
    pub output: &'a mut dyn FnMut(Output) -> Result<()>,
}

impl Channel<'_> {
    fn receive(&mut self) -> Result<Input> {
        self.input.next().ok_or(Error::Protocol("the input has ended"))
    }

    fn send(&mut self, output: Output) -> Result<()> {
        (self.output)(output)
    }

    fn progress(&mut self, percent: u64, text: String) -> Result<()> {
        self.send(Output::Progress(JobProgress { percent: percent.min(100) as u32, text }))
    }
}

/// Does the job that the first input describes. It blocks.
pub fn run(channel: &mut Channel<'_>) -> Result<JobResult> {
    let Input::Job(job) = channel.receive()? else { return Err(Error::Protocol("a job must come first")) };
    let (access, work) =
        job.access.zip(job.work).ok_or(Error::Protocol("this version does not know the job"))?;
    if let Work::Undelete(_) = work {
        let credentials = access.secrets.unwrap_or_default().credentials.unwrap_or_default();
        return protect::undelete(
            &Store::open(&access.spec.unwrap_or_default(), &credentials, false)?,
            channel,
        );
    }
    let repository = Repository::open(&access, &work)?;
    match work.clone() {
        Work::Open(_) => repository.identity(),
        Work::List(job) => catalog::list(&repository, job.with_lost, channel),
        Work::Store(job) => writer::store(&repository, job, channel),
        Work::Read(backup) => reader::files(&repository, &backup, channel),
        Work::Fetch(job) => reader::disk(&repository, &job, channel),
        Work::Scan(job) => reader::scan(&repository, &job, channel),
        Work::Remove(backup) => {
            catalog::remove(&repository, catalog::parse_id(&backup)?)?;
            catalog::list(&repository, false, channel)
        }
        Work::Inventory(job) => inventory::take(&repository, &job),
        Work::Verify(job) => verify::verify(&repository, &job, channel),
        Work::Prune(_) => prune::prune(&repository, channel),
        Work::Copy(source) => copy::all(&Repository::open(&source, &work)?, &repository, channel),
        Work::CopyPlan(job) => {
            let source = Repository::open(&job.source.clone().unwrap_or_default(), &work)?;
            copy::of_plan(&source, &repository, &job, channel)
        }
        Work::ExtendLocks(_) => protect::extend_locks(&repository.store, channel),
        Work::Undelete(_)
        | Work::Serve(_)
        | Work::Browse(_)
        | Work::Download(_)
        | Work::Check(_)
        | Work::Screenshot(_) => Err(Error::Protocol("a job of the host")),
    }
}
