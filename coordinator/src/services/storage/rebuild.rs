//! Rebuilds Ceph's monitors from the OSDs when all their stores are lost. Each step checks what is there, so an interrupted
//! rebuild continues when it is requested again.
//!
//! ```text
//! hosts collect the maps of their OSDs ─▶ the newest become this host's monitor ─▶ all OSDs are taken back
//! ```
//! What must never happen here: a second set of monitors beside one that exists; a map older than that of any OSD.

use std::time::Duration;

use futures::future::try_join_all;
use pvc_model::node::NodeRole;
use pvc_model::{Name, Rejection, World};
use pvc_proto::internal::v1::{
    CollectOsdMapsRequest, CollectedOsdMaps, InspectCephRequest, OsdMapsPiece, ReadOsdMapsRequest,
};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::osds::HOST_WITHIN;
use super::{SUBJECT, Storage, adoption, login};
use crate::core::ceph::Ceph;
use crate::services::caller::Caller;
use crate::services::hosts::in_time_of;
use crate::services::shared::refuse;
use crate::services::vm::host::host;
use crate::status;

/// A host reads all its OSDs, one after the other.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(3600);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(120);
const FORCE: &str = "bring them back; --force continues without them, and then they must never return";

static REBUILDING: Mutex<()> = Mutex::const_new(());

/// Continues even if the caller disconnects.
pub(super) async fn run(storage: &Storage, caller: Caller, force: bool) -> Result<(), Status> {
    let storage = Storage(storage.0.clone());
    let rebuild = async move {
        let _alone = REBUILDING.lock().await;
        let world = storage.0.core.world();
        let ceph = storage.own_ceph(&world)?;
        let reachable = world.nodes.values().filter(|node| node.is_reachable());
        let nodes: Vec<Name> = reachable.map(|node| node.meta.name.clone()).collect();
        if !has_quorum(&ceph).await {
            refuse_survivors(&storage, &world, &nodes, force).await?;
            let source = collect_maps(&storage, &world, &nodes, force).await?;
            login::replace_monitor_key(&storage, &caller).await?;
            make_monitor(&storage, &world, &source).await?;
        }
        // The other coordinators add their monitors meanwhile, and each causes an election.
        let deadline = Instant::now() + QUORUM_TIMEOUT;
        while let Err(error) = ceph.configure().await {
            if Instant::now() >= deadline {
                return Err(error.into());
            }
            sleep(Duration::from_secs(1)).await;
        }
        adopt_all(&storage, &ceph, &world, &nodes).await
    };
    tokio::spawn(rebuild).await.unwrap_or_else(|_| Err(status::stopping()))
}

/// One request can fail in an election.
async fn has_quorum(ceph: &Ceph<'_>) -> bool {
    for _ in 0..3 {
        if ceph.fsid().await.is_ok() {
            return true;
        }
    }
    false
}

async fn refuse_survivors(
    storage: &Storage,
    world: &World,
    nodes: &[Name],
    force: bool,
) -> Result<(), Status> {
    let coordinators = world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator);
    let awaited = world.cluster.iter().flat_map(|cluster| &cluster.status.awaited);
    let expected = coordinators.map(|node| &node.meta.name).chain(awaited);
    let absent: Vec<&str> = expected.filter(|name| !nodes.contains(name)).map(Name::as_str).collect();
    if !absent.is_empty() && !force {
        let detail = format!("these nodes are away, and may have a monitor: {}", absent.join(", "));
        return Err(refuse(Rejection::precondition("nodes-present", SUBJECT, detail).help(FORCE)));
    }
    for node in nodes {
        if !storage.inspect(node, InspectCephRequest::default()).await?.monitor_fsid.is_empty() {
            let help =
                format!("if it can't get a quorum any more, move /var/lib/pvc/ceph/mon.{node} away there");
            let found =
                Rejection::precondition("monitors-lost", SUBJECT, format!("node {node} has a monitor"));
            return Err(refuse(found.help(help)));
        }
    }
    Ok(())
}

/// Returns the node that has the newest.
async fn collect_maps(storage: &Storage, world: &World, nodes: &[Name], force: bool) -> Result<Name, Status> {
    let (shared, keys) = (&storage.0, storage.saved_disk_keys()?);
    let mut calls = Vec::new();
    for node in nodes {
        let disks =
            storage.inspect(node, InspectCephRequest { scan: true, devices: Vec::new() }).await?.disks;
        let own = disks.iter().filter_map(|disk| keys.get_key_value(&disk.uuid));
        let disk_keys = own.map(|(uuid, key)| (uuid.clone(), key.expose().to_owned())).collect();
        let mut there = host(shared, world, node).await?;
        calls.push(async move {
            let call = there.collect_osd_maps(CollectOsdMapsRequest { disk_keys, discard: false });
            Ok::<_, Status>((node.clone(), in_time_of(COLLECT_TIMEOUT, node, call).await?))
        });
    }
    let collections = try_join_all(calls).await?;
    newest(&collections, force).cloned().map_err(refuse)
}

async fn make_monitor(storage: &Storage, world: &World, source: &Name) -> Result<(), Status> {
    let shared = &storage.0;
    let (mut from, mut to) = (host(shared, world, source).await?, host(shared, world, &shared.node).await?);
    let mut offset = 0;
    loop {
        let data =
            in_time_of(HOST_WITHIN, source, from.read_osd_maps(ReadOsdMapsRequest { offset })).await?.data;
        let length = data.len() as u64;
        // Another leader may have been asked to rebuild meanwhile.
        if shared.core.leading().is_none() {
            return Err(status::not_leader(shared.leader().as_ref()));
        }
        in_time_of(HOST_WITHIN, &shared.node, to.rebuild_monitor(OsdMapsPiece { offset, data })).await?;
        if length == 0 {
            return Ok(());
        }
        offset += length;
    }
}

/// The node with the newest map. An OSD that is up in that map, but was not read, may have a newer one.
fn newest(collections: &[(Name, CollectedOsdMaps)], force: bool) -> Result<&Name, Rejection> {
    let problems = collections
        .iter()
        .flat_map(|(node, maps)| maps.problems.iter().map(move |why| format!("; {node}: {why}")));
    let problems: String = problems.collect();
    let refused =
        |detail: &str| Rejection::precondition("osds-present", SUBJECT, format!("{detail}{problems}"));
    let best = collections.iter().filter(|(_, maps)| maps.epoch > 0).max_by_key(|(_, maps)| maps.epoch);
    let (node, maps) = best.ok_or_else(|| refused("no OSD of this cluster could be read"))?;
    let is_read = |uuid| collections.iter().any(|(_, maps)| maps.read.contains(uuid));
    let missing: Vec<String> =
        maps.up.iter().filter(|(_, uuid)| !is_read(uuid)).map(|(id, _)| id.to_string()).collect();
    if missing.is_empty() || force {
        return Ok(node);
    }
    Err(refused(&format!("these OSDs ran until the end, and are missing: {}", missing.join(", ")))
        .help(FORCE))
}

async fn adopt_all(storage: &Storage, ceph: &Ceph<'_>, world: &World, nodes: &[Name]) -> Result<(), Status> {
    let map = ceph.osd_map().await?;
    // One broken disk must not keep the others down.
    let (mut started, mut outcome) = (Vec::new(), Ok(()));
    for node in nodes {
        for disk in storage.inspect(node, InspectCephRequest { scan: true, devices: Vec::new() }).await?.disks
        {
            let Some(osd) = map.find(&disk.uuid).filter(|osd| !started.contains(&osd.id)) else { continue };
            match adoption::adopt(storage, ceph, node, &disk, osd.id).await {
                Ok(is_started) => started.extend(is_started.then_some(osd.id)),
                Err(error) => outcome = Err(error),
            }
        }
        let discard = CollectOsdMapsRequest { discard: true, ..Default::default() };
        in_time_of(HOST_WITHIN, node, host(&storage.0, world, node).await?.collect_osd_maps(discard)).await?;
    }
    outcome?;
    adoption::wait_until_up(ceph, &started, map.epoch).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_map_counts_only_if_all_its_running_osds_were_read() {
        let host = |name: &str, epoch, read: &str| {
            let up = [(0, "a".to_owned()), (1, "b".to_owned())].into();
            (
                name.parse().unwrap(),
                CollectedOsdMaps { epoch, up, read: vec![read.to_owned()], problems: Vec::new() },
            )
        };
        let all = [host("hv1", 7, "a"), host("hv2", 9, "b"), host("hv3", 0, "")];
        assert_eq!(newest(&all, false).unwrap().as_str(), "hv2");
        assert!(newest(&all[..1], false).unwrap_err().to_string().contains("missing: 1"));
        assert_eq!(newest(&all[..1], true).unwrap().as_str(), "hv1");
        assert!(newest(&all[2..], true).is_err());
    }
}
