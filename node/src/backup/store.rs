//! Reads the changes of a backup's disks, and passes them to the program.

use std::time::Duration;

use pvc_coordinator::services::Sink;
use pvc_model::Uid;
use pvc_model::written::show_bytes;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{DiskPiece, Job, JobInput, JobOutput, Parent, StoreJob, Unchanged};
use pvc_proto::v1::BackupDisk;
use tokio::time::{Instant, sleep_until};
use tonic::{Status, Streaming};

use super::disk::Disk;
use super::program::{self, Inputs};
use super::{BackupJobs, forward, progress};

const PROGRESS_EVERY: Duration = Duration::from_secs(1);

struct Store<'a> {
    jobs: &'a BackupJobs,
    work: &'a StoreJob,
    guest: Option<Uid>,
    disks: Vec<(&'a BackupDisk, Disk)>,
}

pub(super) async fn run(
    jobs: &BackupJobs,
    job: Job,
    work: &StoreJob,
    mut input: Streaming<JobInput>,
    sink: &Sink<JobOutput>,
) -> Result<Output, Status> {
    let backup = work.backup.as_ref();
    let mut store =
        Store { jobs, work, guest: backup.and_then(|it| it.subject_uid.parse().ok()), disks: Vec::new() };
    for (described, origin) in backup.iter().flat_map(|it| &it.disks).zip(&work.origins) {
        match Disk::find(jobs, store.guest, described, origin).await {
            Ok(disk) => store.disks.push((described, disk)),
            Err(why) => return Ok(Output::DiskFailure(format!("volume {}: {why}", described.volume))),
        }
    }
    let origins = store.disks.iter().map(|(_, disk)| disk.marks.clone()).collect();
    let job = Job { work: Some(Work::Store(StoreJob { origins, ..work.clone() })), ..job };
    let (mut inputs, mut outputs) = match program::start(&jobs.program, job).await {
        Ok(started) => started,
        Err(failure) => return Ok(Output::Failure(failure)),
    };
    let parents = match forward(&mut outputs, sink).await? {
        Output::Parents(parents) => parents.disks,
        last => return Ok(last),
    };
    store.keep_bases(&parents).await;
    let mut doubts = Vec::new();
    let feed = async {
        while let Some(next) = input.message().await?.and_then(|message| message.input) {
            if let Input::End(_) = next
                && let Err(failure) = store.send_disks(&parents, &mut inputs, sink, &mut doubts).await
            {
                return Ok(Output::DiskFailure(failure));
            }
            inputs.send(next).await;
        }
        Err(Status::cancelled("the coordinator has gone"))
    };
    let mut last = tokio::select! {
        last = forward(&mut outputs, sink) => last?,
        ended = feed => ended?,
    };
    if let Output::Result(result) = &mut last {
        store.keep_bases(&[]).await;
        result.summary.extend(doubts);
    }
    Ok(last)
}

impl Store<'_> {
    /// Only the bitmaps of this view and of these parents can still be of use. If others stay, the next view removes them.
    async fn keep_bases(&self, parents: &[Parent]) {
        let viewed = self.disks.iter().find(|(_, disk)| disk.has_view());
        let (Some(((_, disk), guest)), Some(views), Ok(repository)) =
            (viewed.zip(self.guest), self.jobs.hypervisor.views(), self.work.repository.parse())
        else {
            return;
        };
        let marks =
            parents.iter().map(|parent| parent.mark.clone()).chain([disk.marks.mark.clone()]).collect();
        if let Err(error) = views.keep_bases(guest, &repository, marks).await {
            tracing::debug!(%guest, %error, "old bitmaps stay");
        }
    }

    async fn send_disks(
        &self,
        parents: &[Parent],
        inputs: &mut Inputs,
        sink: &Sink<JobOutput>,
        doubts: &mut Vec<String>,
    ) -> Result<(), String> {
        let (total, mut before) = (self.disks.iter().map(|(disk, _)| disk.size_bytes).sum::<u64>(), 0);
        let (mut next_piece, mut next_progress) = (Instant::now(), Instant::now());
        for (index, ((described, disk), parent)) in (0..).zip(self.disks.iter().zip(parents)) {
            let failed = |why: String| format!("volume {}: {why}", described.volume);
            let reading = disk.plan(parent).await;
            doubts.extend(
                reading.doubt.iter().map(|why| format!("; all of {} was read: {why}", described.volume)),
            );
            inputs.send(Input::Unchanged(Unchanged { disk: index, chunks: reading.unchanged.clone() })).await;
            let mut source = disk.open(&reading).await.map_err(failed)?;
            for range in reading.ranges {
                source.select(range);
                while let Some((offset, data)) =
                    source.next().await.map_err(|error| failed(error.to_string()))?
                {
                    if self.work.rate_bytes > 0 {
                        sleep_until(next_piece).await;
                        let takes = Duration::from_secs_f64(data.len() as f64 / self.work.rate_bytes as f64);
                        // A pause earns no burst, but the timer's own delay is made up.
                        next_piece = next_piece.max(Instant::now() - takes.min(PROGRESS_EVERY)) + takes;
                    }
                    if !data.is_empty()
                        && !inputs.send(Input::Piece(DiskPiece { disk: index, offset, data })).await
                    {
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
            }
            source.close().await;
            before += described.size_bytes;
        }
        Ok(())
    }
}
