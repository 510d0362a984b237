//! The part of `HostService` that recovers Ceph. Changes continue even if the caller disconnects.

use std::net::IpAddr;
use std::sync::Arc;

use pvc_coordinator::status;
use pvc_identity::Secret;
use pvc_proto::internal::v1 as wire;
use tonic::Status;

use super::HostSettings;
use crate::ceph::{Adoption, CLIENT, Monitor, OsdDisk, OsdError, Osds, read_keyring};

async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, OsdError>> + Send + 'static,
) -> Result<T, Status> {
    Ok(tokio::spawn(work).await.map_err(|_| status::stopping())??)
}

fn address(osds: &Osds, host: &HostSettings) -> Result<IpAddr, Status> {
    let own =
        host.agent.migration_address.parse().map_err(|_| status::internal("this host has no address"))?;
    Ok(osds.places.address(own))
}

pub(super) async fn inspect(
    osds: &Osds,
    host: &HostSettings,
    request: wire::InspectCephRequest,
) -> Result<wire::HostCeph, Status> {
    let mut disks = if request.scan { osds.scan().await } else { Vec::new() };
    for device in &request.devices {
        disks.extend(osds.inspect(device.as_ref()).await);
    }
    let disk = |disk: OsdDisk| wire::OsdDisk {
        known: osds.with_device(&disk.device).is_some(),
        device: disk.device.display().to_string(),
        uuid: disk.uuid.to_string(),
        encrypted: disk.encrypted,
    };
    let places = &osds.places;
    let monitor = Monitor { me: &host.node, address: address(osds, host)?, places };
    let keyrings = [places.keyring(CLIENT), places.keyring("admin"), monitor.data().join("keyring")];
    let [(user, key), (_, admin_key), (_, monitor_key)] =
        keyrings.map(|path| read_keyring(&path).unwrap_or_default());
    let mut installed = crate::ceph::programs::Installed::default();
    installed.refresh(places).await;
    Ok(wire::HostCeph {
        fsid: places.configured_fsid().unwrap_or_default(),
        user: user.trim_start_matches("client.").to_owned(),
        key,
        admin_key,
        monitor_key,
        monitor_fsid: monitor.fsid().unwrap_or_default(),
        disks: disks.into_iter().map(disk).collect(),
        version: installed.version,
    })
}

pub(super) async fn adopt(
    osds: Arc<Osds>,
    request: wire::AdoptOsdRequest,
) -> Result<wire::AdoptOsdResponse, Status> {
    let wire::OsdDisk { device, uuid, .. } = request.disk.unwrap_or_default();
    let disk = osds.inspect(device.as_ref()).await.filter(|disk| disk.uuid.to_string() == uuid);
    let adoption = Adoption {
        id: request.id,
        disk: disk.ok_or_else(|| OsdError::Failed(format!("{device} is another disk now")))?,
        key: Secret::new(request.key),
        lockbox_key: Secret::new(request.lockbox_key),
        disk_key: Secret::new(request.disk_key),
    };
    Ok(wire::AdoptOsdResponse { started: detached(async move { osds.adopt(&adoption).await }).await? })
}

pub(super) async fn collect(
    osds: Arc<Osds>,
    request: wire::CollectOsdMapsRequest,
) -> Result<wire::CollectedOsdMaps, Status> {
    if request.discard {
        osds.discard_maps();
        return Ok(wire::CollectedOsdMaps::default());
    }
    let keys = request.disk_keys.into_iter().map(|(uuid, key)| (uuid, Secret::new(key))).collect();
    let collection = detached(async move { osds.collect_maps(&keys).await }).await?;
    Ok(wire::CollectedOsdMaps {
        epoch: collection.map.epoch,
        up: collection.map.osds.into_iter().filter(|osd| osd.is_up()).map(|osd| (osd.id, osd.uuid)).collect(),
        read: collection.read.iter().map(|disk| disk.uuid.to_string()).collect(),
        problems: collection.problems,
    })
}

pub(super) async fn rebuild(
    osds: Arc<Osds>,
    host: &HostSettings,
    piece: wire::OsdMapsPiece,
) -> Result<wire::RebuildMonitorResponse, Status> {
    osds.receive_maps(piece.offset, &piece.data)?;
    if piece.data.is_empty() {
        let (me, address) = (host.node.clone(), address(&osds, host)?);
        detached(async move { osds.rebuild_monitor(&me, address).await }).await?;
    }
    Ok(wire::RebuildMonitorResponse {})
}
