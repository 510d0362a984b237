//! Reads the disks of a backup from their pools, and passes their data to the program.

use std::time::Duration;

use pvc_coordinator::services::Sink;
use pvc_model::written::show_bytes;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{DiskOrigin, DiskPiece, Job, JobInput, JobOutput, StoreJob};
use pvc_proto::v1::BackupDisk;
use tokio::time::{Instant, sleep_until};
use tonic::{Status, Streaming};

use super::program::{self, Inputs};
use super::{BackupJobs, forward, progress};
use crate::storage::Origin;
use crate::storage::stream::Source;

const PROGRESS_EVERY: Duration = Duration::from_secs(1);

pub(super) async fn run(
    jobs: &BackupJobs,
    job: Job,
    work: &StoreJob,
    mut input: Streaming<JobInput>,
    sink: &Sink<JobOutput>,
) -> Result<Output, Status> {
    let (mut inputs, outputs) = match program::start(&jobs.program, job).await {
        Ok(started) => started,
        Err(failure) => return Ok(Output::Failure(failure)),
    };
    let feed = async {
        while let Some(next) = input.message().await?.and_then(|message| message.input) {
            if let Input::End(_) = next
                && let Err(failure) = send_disks(jobs, work, &mut inputs, sink).await
            {
                return Ok(Output::Failure(failure));
            }
            inputs.send(next).await;
        }
        Err(Status::cancelled("the coordinator has gone"))
    };
    tokio::select! {
        last = forward(outputs, sink) => last,
        ended = feed => ended,
    }
}

async fn open(jobs: &BackupJobs, disk: &BackupDisk, origin: &DiskOrigin) -> Result<Source, String> {
    let pools = jobs.pools.now();
    let pool = disk.pool.parse::<pvc_model::Name>().ok().and_then(|pool| pools.get(&pool));
    let pool = pool.ok_or_else(|| format!("pool {} is not configured on this node", disk.pool))?;
    let origin = Origin {
        volume: origin.volume_uid.parse().map_err(|_| "a volume without a uid")?,
        snapshot: (!origin.snapshot.is_empty())
            .then(|| origin.snapshot.parse())
            .transpose()
            .map_err(|_| "a bad snapshot")?,
    };
    let source = pool.open(&origin).await.map_err(|error| error.to_string())?;
    if source.size() != disk.size_bytes {
        return Err(format!("it has {} bytes in its pool, not {}", source.size(), disk.size_bytes));
    }
    Ok(source)
}

async fn send_disks(
    jobs: &BackupJobs,
    work: &StoreJob,
    inputs: &mut Inputs,
    sink: &Sink<JobOutput>,
) -> Result<(), String> {
    let disks = work.backup.as_ref().map_or(&[][..], |backup| &backup.disks);
    let (total, mut before) = (disks.iter().map(|disk| disk.size_bytes).sum::<u64>(), 0);
    let (mut next_piece, mut next_progress) = (Instant::now(), Instant::now());
    for (index, (disk, origin)) in (0..).zip(disks.iter().zip(&work.origins)) {
        let failed = |why: String| format!("volume {}: {why}", disk.volume);
        let mut source = open(jobs, disk, origin).await.map_err(failed)?;
        while let Some((offset, data)) = source.next().await.map_err(|error| failed(error.to_string()))? {
            if work.rate_bytes > 0 {
                sleep_until(next_piece).await;
                let takes = Duration::from_secs_f64(data.len() as f64 / work.rate_bytes as f64);
                // A pause earns no burst, but the timer's own delay is made up.
                next_piece = next_piece.max(Instant::now() - takes.min(PROGRESS_EVERY)) + takes;
            }
            if !data.is_empty() && !inputs.send(Input::Piece(DiskPiece { disk: index, offset, data })).await {
                // The program's own output has the cause.
                std::future::pending::<()>().await;
            }
            if Instant::now() >= next_progress {
                let (done, all) = (before + offset, show_bytes(total));
                let sent = progress(
                    sink,
                    (done * 100 / total.max(1)) as u32,
                    format!("{} of {all}", show_bytes(done)),
                );
                sent.await.map_err(|status| status.message().to_owned())?;
                next_progress = Instant::now() + PROGRESS_EVERY;
            }
        }
        source.close().await;
        before += disk.size_bytes;
    }
    Ok(())
}
