//! Asks a host about the RBD images of an import, so that its plan refuses what the adoption would refuse.

use pvc_import::{IMAGES_MAX, Images};
use pvc_model::{Name, Rejection, RejectionKind, Role, World, feature};
use pvc_proto::convert::FieldPath;
use pvc_proto::internal::v1::InspectImageRequest;
use pvc_proto::v1::ImportVmRequest;
use tonic::{Code, Status};

use crate::services::caller::Caller;
use crate::services::hosts::in_time;
use crate::services::shared::{Shared, refuse};
use crate::services::vm::host::host;
use crate::status;

/// An image in a run ahead is in use, and is left alone.
pub(super) async fn inspect(
    shared: &Shared,
    world: &World,
    caller: &Caller,
    request: &ImportVmRequest,
) -> Result<Images, Status> {
    let mut images = Images::new();
    let Some(first) = request.images.values().next() else { return Ok(images) };
    if caller.role != Some(Role::Admin) {
        let detail = "only an admin may adopt an RBD image";
        return Err(refuse(Rejection::new(RejectionKind::Denied, "role-needed", "request", detail)));
    }
    let at = FieldPath::new("request");
    at.field("images").at_most(request.images.len(), IMAGES_MAX, "images").map_err(refuse)?;
    feature::refuse_below(world, feature::COPY_AHEAD, first, "the import of an RBD image").map_err(refuse)?;
    for path in request.images.values().filter(|_| !request.ahead) {
        let Some((pool, image)) = path.split_once('/') else { continue };
        let pool = at.field("images").name(pool).map_err(refuse)?;
        images.insert(path.clone(), size(shared, world, &pool, image).await?);
    }
    Ok(images)
}

/// The inner error says why it can't be adopted.
async fn size(
    shared: &Shared,
    world: &World,
    pool: &Name,
    image: &str,
) -> Result<Result<u64, String>, Status> {
    if !world.is_ceph_pool(pool) {
        return Ok(Err(format!("the cluster has no pool {pool} in Ceph")));
    }
    // An interrupted run has renamed it.
    let mut volumes =
        world.volumes.values().filter(|volume| volume.spec.pool == *pool && volume.spec.size_bytes > 0);
    let adopted = volumes.find(|volume| {
        volume.status.adopted.as_ref().is_some_and(|adopted| adopted.keeps_image && adopted.image == image)
    });
    if let Some(volume) = adopted {
        return Ok(Ok(volume.spec.size_bytes));
    }
    let mut failure = status::unreachable(&format!("pool/{pool}"), "no node with it is reachable");
    for node in world.nodes_with_pool(pool).take(3) {
        let request = InspectImageRequest { pool: pool.to_string(), image: image.to_owned() };
        let answer = async { in_time(node, host(shared, world, node).await?.inspect_image(request)).await };
        match answer.await {
            Ok(found) if found.problem.is_empty() => return Ok(Ok(found.size_bytes)),
            Ok(found) => return Ok(Err(found.problem)),
            Err(status) if status.code() == Code::Unavailable => failure = status,
            Err(status) => return Err(status),
        }
    }
    Err(failure)
}
