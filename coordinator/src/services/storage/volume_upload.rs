//! Passes the pieces of a file on to the node that fills the volume with it.

use std::time::Duration;

use pvc_model::volume::VolumePhase;
use pvc_model::{Rejection, RejectionKind, Volume};
use pvc_proto::internal::v1::HostUploadRequest;
use pvc_proto::v1;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use crate::peers::Line;
use crate::services::answers::{Answers, answers};
use crate::services::caller::Identified;
use crate::services::hosts::{in_time_of, transfers};
use crate::services::shared::{Shared, name, refuse};
use crate::services::vm::host::fresh;
use crate::status;

/// Largest piece.
const PIECE_BYTES_MAX: usize = 1 << 20;
/// A piece may have to wait until the volume is opened or flushed. Clients give up after 30 s.
const PIECE_TIMEOUT: Duration = Duration::from_secs(25);
const NEXT_PIECE_TIMEOUT: Duration = Duration::from_secs(60);

/// Passes the pieces on one after the other. The following ones wait in the connection's window.
pub(in crate::services) fn stream(
    shared: Shared,
    caller: Identified,
    mut pieces: Streaming<v1::UploadVolumeRequest>,
) -> Answers<v1::UploadVolumeResponse> {
    answers(&shared.closing.clone(), move |sink| async move {
        let idle = |_| Status::deadline_exceeded("no chunk has arrived for a minute");
        while let Some(piece) = timeout(NEXT_PIECE_TIMEOUT, pieces.message()).await.map_err(idle)?? {
            sink.send(pass_on(&shared, &caller, piece).await?).await?;
        }
        Ok(())
    })
}

pub(in crate::services) async fn pass_on(
    shared: &Shared,
    caller: &Identified,
    asked: v1::UploadVolumeRequest,
) -> Result<v1::UploadVolumeResponse, Status> {
    let name = name("volume", "name", &asked.name)?;
    let extents = asked.blocks.iter().flat_map(|blocks| &blocks.extents);
    let bytes = asked.data.len() + extents.map(|extent| extent.data.len()).sum::<usize>();
    if bytes > PIECE_BYTES_MAX {
        let detail = format!("data: at most {PIECE_BYTES_MAX} bytes, not {bytes}");
        return Err(refuse(Rejection::invalid("too-many", format!("volume/{name}"), detail)));
    }
    if ![0, 8].contains(&asked.crc32.len()) || !asked.crc32.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(refuse(Rejection::invalid(
            "crc32-digits",
            format!("volume/{name}"),
            "crc32: eight hexadecimal digits",
        )));
    }
    raft_store::reuse_large_buffers();
    // There are thousands of pieces, and this coordinator's own state is nearly always new enough.
    let mut world = shared.core.world();
    let is_meant = |volume: &Volume| asked.uid.is_empty() || asked.uid.parse() == Ok(volume.meta.uid);
    let completes_blocks = asked.blocks.is_some() && !asked.crc32.is_empty();
    if completes_blocks
        || !world.volumes.get(&name).is_some_and(|volume| is_expected(volume) && is_meant(volume))
    {
        world = fresh(shared).await?;
    }
    let volume = caller.volume(&world, &name).map_err(refuse)?;
    let (subject, uid) = (volume.subject(), volume.meta.uid.to_string());
    if !is_meant(volume) {
        let detail = "the volume of this upload was removed, and another one has its name now";
        return Err(refuse(Rejection::new(RejectionKind::NotFound, "same-volume", subject, detail)));
    }
    let refused = |detail: String| {
        let help = format!("pvc storage volume info {name}");
        Err(refuse(Rejection::precondition("upload-expected", subject.clone(), detail).help(help)))
    };
    let task = volume.status.task.as_ref().and_then(|task| world.tasks.get(task));
    if task.is_some_and(|task| task.kind.backup().is_some()) {
        return refused("it is being restored from a backup".to_owned());
    }
    if completes_blocks && task.is_some_and(|task| task.kind.is_ahead()) {
        return refused("it is copied ahead; only the final run of its import completes it".to_owned());
    }
    if is_expected(volume) && volume.awaits_blocks() != asked.blocks.is_some() {
        let expected = if volume.awaits_blocks() { "blocks" } else { "data" };
        return refused(format!("its file must be sent as `{expected}`"));
    }
    match (&volume.status.phase, &volume.status.imported) {
        // The answer to the last piece was lost.
        (VolumePhase::Ready, Some(imported)) => {
            let end = asked.offset.saturating_add(asked.data.len() as u64).saturating_add(asked.zero_bytes);
            let comparable = !asked.crc32.is_empty() && !imported.crc32.is_empty();
            let differs = end != imported.file_bytes
                || comparable && !asked.crc32.eq_ignore_ascii_case(&imported.crc32);
            let ends_file = if asked.blocks.is_some() { completes_blocks } else { asked.last };
            if end > imported.file_bytes || ends_file && differs {
                return Err(refuse(Rejection::precondition(
                    "same-file",
                    subject,
                    "it was filled with another file",
                )));
            }
            return Ok(v1::UploadVolumeResponse { received_bytes: imported.file_bytes, uid, hashes: None });
        }
        (VolumePhase::Failed, _) => return refused(volume.status.reason.clone()),
        (VolumePhase::Creating, _) if is_expected(volume) => {}
        (VolumePhase::Deleting, _) => return refused("its import was cancelled".to_owned()),
        _ => return refused("it does not wait for a file".to_owned()),
    }
    volume.status.task.iter().for_each(|task| shared.renew_transfer(task));
    let Some(node) = &volume.status.worker else {
        return Err(status::unreachable(&subject, "no node can take its file now"));
    };
    let request = HostUploadRequest {
        uid: uid.clone(),
        offset: asked.offset,
        data: asked.data,
        zero_bytes: asked.zero_bytes,
        last: asked.last,
        file_bytes: asked.file_bytes,
        crc32: asked.crc32,
        blocks: asked.blocks,
    };
    let host = transfers(shared, &world, node, Line::Uploads).await?;
    Ok(v1::UploadVolumeResponse { uid, ..in_time_of(PIECE_TIMEOUT, node, host.upload(request)).await? })
}

fn is_expected(volume: &Volume) -> bool {
    let uploaded = volume.spec.import.as_ref().is_some_and(|import| import.url.is_empty());
    uploaded && volume.status.phase == VolumePhase::Creating
}
