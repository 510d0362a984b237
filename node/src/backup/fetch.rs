//! Fills a new volume with a disk of a backup. The data takes the way of an upload, so the agent writes, resumes and verifies it.

use bytes::Bytes;
use pvc_model::Uid;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{FetchJob, HostUploadRequest, Job, JobResult};
use tonic::Status;

use super::{BackupJobs, program};

struct Upload<'a, F> {
    jobs: &'a BackupJobs,
    volume: Uid,
    size_bytes: u64,
    awaits: F,
    received: u64,
}

impl<F: Fn(Uid) -> bool> Upload<'_, F> {
    async fn deliver(&mut self, data: Bytes, zero_bytes: u64, last: bool) -> Result<(), Status> {
        let (offset, file_bytes) = (self.received, self.size_bytes);
        let end = offset + data.len() as u64 + zero_bytes;
        let piece =
            HostUploadRequest { offset, data, zero_bytes, last, file_bytes, ..HostUploadRequest::default() };
        let delivered = self.jobs.uploads.deliver(self.volume, piece, || (self.awaits)(self.volume)).await;
        self.received = delivered.map_err(|refusal| Status::unavailable(refusal.to_string()))?.received_bytes;
        if self.received < end {
            return Err(Status::unavailable("the volume has returned to an earlier checkpoint"));
        }
        Ok(())
    }

    /// The job of an earlier leader may still deliver the same data, so the volume may be ahead.
    async fn write(&mut self, offset: u64, data: Bytes) -> Result<(), Status> {
        if self.received < offset {
            self.deliver(Bytes::new(), offset - self.received, false).await?;
        }
        while self.received < offset + data.len() as u64 {
            self.deliver(data.slice((self.received - offset) as usize..), 0, false).await?;
        }
        Ok(())
    }
}

pub(super) async fn run(
    jobs: &BackupJobs,
    job: Job,
    work: FetchJob,
    awaits: impl Fn(Uid) -> bool,
) -> Result<Output, Status> {
    let volume = work.volume_uid.parse().map_err(|_| Status::invalid_argument("a volume without a uid"))?;
    let mut upload = Upload { jobs, volume, size_bytes: work.size_bytes, awaits, received: 0 };
    // An empty piece shows where to resume.
    upload.deliver(Bytes::new(), 0, false).await?;
    jobs.uploads.skip_hash(volume);
    if upload.received < work.size_bytes {
        let job = Job { work: Some(Work::Fetch(FetchJob { offset: upload.received, ..work })), ..job };
        let (_inputs, mut outputs) = match program::start(&jobs.program, job).await {
            Ok(started) => started,
            Err(failure) => return Ok(Output::Failure(failure)),
        };
        loop {
            match outputs.next().await {
                Output::Piece(piece) => upload.write(piece.offset, piece.data).await?,
                Output::Result(_) => break,
                last @ (Output::Failure(_) | Output::Outage(_) | Output::Damage(_)) => return Ok(last),
                _ => {}
            }
        }
    }
    upload.write(upload.size_bytes, Bytes::new()).await?;
    upload.deliver(Bytes::new(), 0, true).await?;
    Ok(Output::Result(JobResult::default()))
}
