//! Keeps a picture of the screen of each VM's last restore test on this host.

use std::path::PathBuf;

use pvc_coordinator::services::Sink;
use pvc_model::Uid;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{FilePiece, JobOutput, JobResult};
use tokio::fs;
use tonic::Status;

use super::{BackupJobs, cache};

fn folder(jobs: &BackupJobs) -> PathBuf {
    jobs.cache_dir.join(cache::SCREENSHOTS)
}

/// `guest`: the test's VM. `of`: the VM whose backup it has booted. False: the guest has no screen, for example.
pub(super) async fn keep(jobs: &BackupJobs, guest: Uid, of: Uid) -> bool {
    let kept = async {
        let png = jobs.hypervisor.screenshot(guest).await.map_err(std::io::Error::other)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder(jobs)).await?;
        fs::write(folder(jobs).join(of.to_string()), png).await
    };
    kept.await.inspect_err(|error| tracing::info!(%guest, %error, "a restore test has no screenshot")).is_ok()
}

pub(super) async fn send(jobs: &BackupJobs, of: Uid, sink: &Sink<JobOutput>) -> Result<Output, Status> {
    let Ok(data) = fs::read(folder(jobs).join(of.to_string())).await else {
        return Ok(Output::Missing("the node of its test no longer has the screenshot".to_owned()));
    };
    sink.send(JobOutput { output: Some(Output::File(FilePiece { name: String::new(), data })) }).await?;
    Ok(Output::Result(JobResult::default()))
}
