//! The part of `HostService` that takes uploads, serves downloads and runs backup jobs.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pvc_client::content::{AWAITS_TURN_RULE, Checksum};
use pvc_coordinator::services::hosts::{PIECES_WAITING_MAX, Transfers, buffered_answers};
use pvc_coordinator::services::{Answers, Sink};
use pvc_coordinator::status;
use pvc_model::{Name, Uid};
use pvc_proto::convert::FieldPath;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::{
    HostDownloadRequest, HostUploadRequest, InspectImageRequest, InspectedImage, JobInput, JobOutput,
};
use pvc_proto::v1::{UploadVolumeResponse, VolumePiece};
use tokio::time::timeout;
use tonic::{Code, Response, Status, Streaming};

use super::{HostCalls, uid};
use crate::images::{AWAITS_TURN, Refusal, awaits_upload};
use crate::storage::pools::pool_named;
use crate::storage::stream::Source;
use crate::storage::{Origin, StorageDriver, StorageError};

/// If finding a volume's extents takes longer, the stream begins meanwhile.
const RESPOND_WITHIN: Duration = Duration::from_secs(3);

impl HostCalls {
    fn awaits_upload(&self, volume: Uid) -> bool {
        self.0.view.volume(volume).is_some_and(|volume| awaits_upload(&volume, &self.0.settings.node))
    }

    fn driver(&self, pool: Name) -> Result<Arc<dyn StorageDriver>, Status> {
        pool_named(&self.0.pools.now(), &pool).cloned().map_err(unreadable)
    }

    pub(super) async fn inspected_image(
        &self,
        request: &InspectImageRequest,
    ) -> Result<InspectedImage, Status> {
        let pool = FieldPath::new("image").field("pool").name(&request.pool);
        let driver = self.driver(pool.map_err(|rejection| status::rejected(&rejection))?)?;
        match driver.inspect(&request.image).await {
            Ok(image) => Ok(InspectedImage { size_bytes: image.size_bytes, problem: String::new() }),
            Err(StorageError::Foreign { detail, .. }) => {
                Ok(InspectedImage { size_bytes: 0, problem: detail })
            }
            Err(error) => Err(unreadable(error)),
        }
    }

    pub(super) async fn backup_job(
        &self,
        mut input: Streaming<JobInput>,
    ) -> Result<Answers<JobOutput>, Status> {
        let Some(Input::Job(job)) = input.message().await?.and_then(|first| first.input) else {
            return Err(Status::invalid_argument("a job must come first"));
        };
        let host = self.clone();
        Ok(buffered_answers(&self.0.closing, PIECES_WAITING_MAX, move |sink| async move {
            host.0.backups.run(job, input, sink, |volume| host.awaits_upload(volume)).await
        }))
    }
}

#[async_trait]
impl Transfers for HostCalls {
    async fn upload(&self, piece: HostUploadRequest) -> Result<Response<UploadVolumeResponse>, Status> {
        let uid = uid(&piece.uid)?;
        let volume = || self.0.view.volume(uid);
        let uploads = &self.0.uploads;
        // Its turn may come only hours later, and without an answer the sender takes the node for dead.
        let delivered = if uploads.is_queued(uid) {
            uploads.note_sender(uid);
            Err(Refusal::NotNow)
        } else {
            uploads.deliver(uid, piece, || self.awaits_upload(uid) && !uploads.is_queued(uid)).await
        };
        let refusal = match delivered {
            Ok(answer) => return Ok(Response::new(answer)),
            Err(refusal) => refusal,
        };
        let mut detail = refusal.to_string();
        let (code, rule) = match refusal {
            Refusal::NotNow if uploads.is_queued(uid) => {
                detail = format!("it {AWAITS_TURN}");
                (Code::Unavailable, AWAITS_TURN_RULE)
            }
            // The sender tries again.
            Refusal::NotNow => (Code::Unavailable, "file-usable"),
            Refusal::OtherFile => (Code::FailedPrecondition, "same-file"),
            Refusal::Unusable(_) => (Code::FailedPrecondition, "file-usable"),
            Refusal::NoRoom(_) => (Code::FailedPrecondition, "pool-has-room"),
        };
        let subject = volume().map_or_else(|| format!("volume/{uid}"), |volume| volume.subject());
        Err(status::of(code, rule, &subject, &detail, "see `pvc storage volume list`", None))
    }

    async fn download(&self, request: HostDownloadRequest) -> Result<Response<Answers<VolumePiece>>, Status> {
        let HostDownloadRequest { pool, uid, snapshot, offset } = request;
        let refuse = |rejection| status::rejected(&rejection);
        let at = FieldPath::new("volume");
        let pool = at.field("pool").name(&pool).map_err(refuse)?;
        let volume = at.field("uid").uid(&uid).map_err(refuse)?;
        let snapshot = (!snapshot.is_empty()).then(|| at.field("snapshot").name(&snapshot)).transpose();
        let origin = Origin { volume, snapshot: snapshot.map_err(refuse)? };
        let driver = self.driver(pool)?;
        let mut opening = Box::pin(async move { driver.open(&origin).await.map_err(unreadable) });
        let opened = timeout(RESPOND_WITHIN, &mut opening).await.ok().transpose()?;
        Ok(Response::new(buffered_answers(&self.0.closing, PIECES_WAITING_MAX, move |sink| async move {
            match opened {
                Some(source) => send(source, offset, sink).await,
                None => send(opening.await?, offset, sink).await,
            }
        })))
    }
}

/// What comes before `from` is read too. So the checksum shows whether the client's part is still the volume's content.
async fn send(mut source: Source, from: u64, sink: Sink<VolumePiece>) -> Result<(), Status> {
    let size_bytes = source.size();
    let from = from.min(size_bytes);
    sink.send(VolumePiece { size_bytes, offset: from, ..VolumePiece::default() }).await?;
    let mut sum = Checksum::default();
    while let Some((offset, data)) = source.next().await.map_err(unreadable)? {
        sum.add(offset, &data);
        // Before `from`, pieces without data keep an export from counting as abandoned.
        let data = data.slice(from.saturating_sub(offset).min(data.len() as u64) as usize..);
        sink.send(VolumePiece { offset: offset.max(from), data, ..VolumePiece::default() }).await?;
    }
    source.close().await;
    sum.pad_to(size_bytes);
    sink.send(VolumePiece { offset: size_bytes, crc32: sum.crc32(), ..VolumePiece::default() }).await
}

pub(super) fn unreadable(error: StorageError) -> Status {
    let code = match error {
        StorageError::PoolUnusable { .. } | StorageError::Unmarked { .. } => Code::Unavailable,
        _ => Code::FailedPrecondition,
    };
    status::of(code, "file-usable", "volume", &error.to_string(), "see `pvc storage pool list`", None)
}
