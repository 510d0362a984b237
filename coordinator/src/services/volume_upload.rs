//! Passes the pieces of a file on to the node that fills the volume with it.

use pvc_model::volume::VolumePhase;
use pvc_model::{Rejection, Volume};
use pvc_proto::internal::v1::HostUploadRequest;
use pvc_proto::v1;
use tonic::Status;

use super::caller::Identified;
use super::hosts::in_time;
use super::shared::{Shared, name, refuse};
use super::vm_host::{fresh, host};
use crate::status;

/// Largest piece.
const PIECE_BYTES_MAX: usize = 1 << 20;

pub(super) async fn pass_on(
    shared: &Shared,
    caller: &Identified,
    asked: v1::UploadVolumeRequest,
) -> Result<v1::UploadVolumeResponse, Status> {
    let name = name("volume", "name", &asked.name)?;
    if asked.data.len() > PIECE_BYTES_MAX {
        let detail = format!("data: at most {PIECE_BYTES_MAX} bytes, not {}", asked.data.len());
        return Err(refuse(Rejection::invalid("too-many", format!("volume/{name}"), detail)));
    }
    // There are thousands of pieces, and this coordinator's own state is nearly always new enough.
    let mut world = shared.core.world();
    if !world.volumes.get(&name).is_some_and(|volume| is_expected(volume)) {
        world = fresh(shared).await?;
    }
    let volume = caller.volume(&world, &name).map_err(refuse)?;
    let subject = volume.subject();
    let refused = |detail: String| {
        let help = format!("pvc storage volume info {name}");
        Err(refuse(Rejection::precondition("upload-expected", subject.clone(), detail).help(help)))
    };
    match (&volume.status.phase, &volume.status.imported) {
        // The answer to the last piece was lost.
        (VolumePhase::Ready, Some(imported)) => {
            return Ok(v1::UploadVolumeResponse { received_bytes: imported.file_bytes });
        }
        (VolumePhase::Failed, _) => return refused(volume.status.reason.clone()),
        (VolumePhase::Creating, _) if is_expected(volume) => {}
        _ => return refused("it does not wait for a file".to_owned()),
    }
    let Some(node) = &volume.status.worker else {
        return Err(status::unreachable(&subject, "no node can take its file now"));
    };
    let request = HostUploadRequest {
        uid: volume.meta.uid.to_string(),
        offset: asked.offset,
        data: asked.data,
        zero_bytes: asked.zero_bytes,
        last: asked.last,
        file_bytes: asked.file_bytes,
        crc32: asked.crc32,
    };
    let mut host = host(shared, &world, node).await?;
    in_time(node, host.upload_volume(request)).await
}

fn is_expected(volume: &Volume) -> bool {
    let uploaded = volume.spec.import.as_ref().is_some_and(|import| import.url.is_empty());
    uploaded && volume.status.phase == VolumePhase::Creating
}
