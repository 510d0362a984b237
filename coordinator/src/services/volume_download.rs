//! Reads the content of a volume through a node that has its pool.

use pvc_model::command::{require_quiet, stored_snapshot};
use pvc_model::{Name, Volume, World};
use pvc_proto::internal::v1::HostDownloadRequest;
use pvc_proto::v1;
use tonic::{Code, Status};

use super::answers::Answers;
use super::caller::Identified;
use super::hosts::{in_time, relay};
use super::shared::{Shared, name, optional_name, refuse};
use super::vm_host::{fresh, host};
use crate::status;

/// How many hosts are asked before the request fails.
const HOSTS_MAX: usize = 3;

pub(super) async fn read(
    shared: &Shared,
    caller: &Identified,
    asked: v1::DownloadVolumeRequest,
) -> Result<Answers<v1::VolumePiece>, Status> {
    let volume = name("volume", "name", &asked.name)?;
    let snapshot = optional_name("volume", "snapshot", &asked.snapshot)?;
    let world = fresh(shared).await?;
    let volume = caller.volume(&world, &volume).map_err(refuse)?;
    let stored_as = match &snapshot {
        None => {
            require_quiet(&world, volume).map_err(refuse)?;
            String::new()
        }
        Some(snapshot) => stored_snapshot(volume, snapshot).map_err(refuse)?.to_string(),
    };
    let request = HostDownloadRequest {
        pool: volume.spec.pool.to_string(),
        uid: volume.meta.uid.to_string(),
        snapshot: stored_as,
        offset: asked.offset,
    };
    let mut failure = None;
    for node in readers(&world, volume) {
        let answer = match host(shared, &world, node).await {
            Ok(mut host) => in_time(node, host.download_volume(request.clone())).await,
            Err(status) => Err(status),
        };
        match answer {
            Err(status) if status.code() == Code::Unavailable => failure = failure.or(Some(status)),
            stream => return Ok(relay(shared, node, stream?)),
        }
    }
    Err(failure.unwrap_or_else(|| no_reader(volume)))
}

pub(super) fn no_reader(volume: &Volume) -> Status {
    status::unreachable(
        &volume.subject(),
        &format!("no node with its pool {} is reachable", volume.spec.pool),
    )
}

pub(super) fn readers<'w>(world: &'w World, volume: &Volume) -> impl Iterator<Item = &'w Name> {
    let (pool, holder) = (volume.spec.pool.clone(), volume.spec.node.clone());
    let has_pool = move |node: &&pvc_model::Node| {
        let facts = &node.status.facts;
        let works = facts.storage.pools.get(&pool).is_some_and(|state| state.problem.is_empty());
        let holds = holder.as_ref().is_none_or(|holder| *holder == node.meta.name);
        holds && node.is_reachable() && (works || facts.pool_directories.contains_key(&pool))
    };
    world.nodes.values().map(|node| &**node).filter(has_pool).map(|node| &node.meta.name).take(HOSTS_MAX)
}
