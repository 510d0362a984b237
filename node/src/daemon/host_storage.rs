//! The part of `HostService` about this host's disks and pools.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pvc_coordinator::status;
use pvc_host::disks;
use pvc_identity::Secret;
use pvc_model::Name;
use pvc_model::command::overwrite_expired;
use pvc_proto::internal::v1::host_volume_usage::Presence;
use pvc_proto::internal::v1::{
    HostOsdRequest, HostOsdResponse, HostPools, HostVolumeRequest, HostVolumeUsage, PoolSpace,
};
use pvc_proto::v1::{Device, NodeDevices};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::host_service::uid;
use super::system;
use crate::ceph::{OsdError, OsdOrder, Osds};
use crate::storage::StorageError;
use crate::storage::pools::Pools;

/// A pool that hangs must not hide the others.
const MEASURE_WITHIN: Duration = Duration::from_secs(2);

pub(super) async fn devices(osds: &Osds) -> Result<NodeDevices, Status> {
    let device = |device: disks::Device| Device {
        is_osd: osds.with_device(device.path.as_ref()).is_some(),
        path: device.path,
        size_bytes: device.size_bytes,
        model: device.model,
        serial: device.serial,
        rotates: device.rotates,
        obstacle: device.obstacle,
        overwritable: device.overwritable,
    };
    Ok(NodeDevices {
        devices: disks::devices()
            .await
            .map_err(|error| OsdError::Failed(error.to_string()))?
            .into_iter()
            .map(device)
            .collect(),
        boot_id: system::boot_id(),
    })
}

pub(super) async fn make_osd(osds: Arc<Osds>, request: HostOsdRequest) -> Result<HostOsdResponse, Status> {
    let asked = request.asked.unwrap_or_default();
    if asked.overwrite && !asked.boot_id.is_empty() && asked.boot_id != system::boot_id() {
        return Err(status::rejected(&overwrite_expired(status::THIS_HOST, &asked.device)));
    }
    let help =
        format!("`pvc storage osd add {} {}` with --overwrite destroys its data", asked.node, asked.device);
    let mut order = OsdOrder {
        id: request.id,
        uuid: uid(&request.uuid)?,
        key: Secret::new(request.key),
        lockbox_key: Secret::new(request.lockbox_key),
        device: asked.device.into(),
        db_device: (!asked.db_device.is_empty()).then(|| asked.db_device.into()),
        db_bytes: asked.db_bytes,
        encrypt: asked.encrypt,
        overwrite: asked.overwrite,
        dead: asked.like.filter(|_| request.like_is_dead),
    };
    if let Some(old) = asked.like {
        osds.imitate(old, &mut order).await?;
    }
    // It continues even if the caller disconnects.
    let made = tokio::spawn(async move { osds.make(&order).await }).await;
    match made.map_err(|_| status::stopping())? {
        Err(error @ OsdError::Device { overwritable: true, .. }) => Err(status::of(
            Code::FailedPrecondition,
            "device-empty",
            status::THIS_HOST,
            &error.to_string(),
            &help,
            None,
        )),
        made => Ok(HostOsdResponse { id: made? }),
    }
}

pub(super) async fn pools(pools: &Pools, osds: &Osds) -> HostPools {
    let in_ceph = osds.access.lock().as_ref().map(|access| access.pools.clone()).unwrap_or_default();
    let measure = |name: Name| async move {
        let space = timeout(MEASURE_WITHIN, pools[&name].space()).await.ok()?.ok()?;
        Some((name.to_string(), PoolSpace { total_bytes: space.total_bytes, free_bytes: space.free_bytes }))
    };
    let asked: Vec<_> = pools.keys().filter(|name| !in_ceph.contains(*name)).cloned().map(measure).collect();
    let pools = join_all(asked).await.into_iter().flatten().collect();
    HostPools { pools, ceph_problem: osds.problem.lock().clone() }
}

pub(super) async fn usage(pools: &Pools, request: HostVolumeRequest) -> Result<HostVolumeUsage, Status> {
    let refuse = |detail: &str| {
        status::of(Code::FailedPrecondition, "volume-there", status::THIS_HOST, detail, "", None)
    };
    let pool = request.pool.parse::<Name>().ok().and_then(|name| pools.get(&name));
    let used = pool.ok_or_else(|| refuse("it does not have the pool"))?.used_bytes(uid(&request.uid)?).await;
    let presence = match used {
        Ok(used_bytes) => return Ok(HostVolumeUsage { used_bytes, presence: Presence::Present.into() }),
        Err(StorageError::NoSuchVolume { .. }) if request.may_be_absent => Presence::Absent,
        Err(StorageError::Unmarked { .. }) if request.may_be_absent => Presence::Unmarked,
        Err(error) => return Err(refuse(&error.to_string())),
    };
    Ok(HostVolumeUsage { used_bytes: 0, presence: presence.into() })
}

impl From<OsdError> for Status {
    fn from(error: OsdError) -> Self {
        let (rule, help) = match error {
            OsdError::Device { .. } => ("device-usable", "pvc storage osd devices NODE"),
            OsdError::NotReady | OsdError::Failed(_) => ("osd-possible", ""),
        };
        status::of(Code::FailedPrecondition, rule, status::THIS_HOST, &error.to_string(), help, None)
    }
}

#[cfg(test)]
mod tests {
    use pvc_model::Uid;
    use pvc_proto::v1::CreateOsdRequest;

    use super::*;
    use crate::ceph::Places;

    #[tokio::test]
    async fn a_consent_from_an_earlier_boot_overwrites_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let osds = Arc::new(Osds::new(Places { dir: dir.path().to_owned(), run: dir.path().join("run") }));
        let disk = dir.path().join("disk");
        std::fs::write(&disk, "somebody's data").unwrap();
        let create = CreateOsdRequest {
            device: disk.display().to_string(),
            overwrite: true,
            boot_id: "earlier".to_owned(),
            ..Default::default()
        };
        let uuid = Uid::from_random(7).to_string();
        let request = HostOsdRequest { uuid, asked: Some(create), ..Default::default() };
        let refused = make_osd(osds, request).await.unwrap_err();
        assert!(refused.message().contains("has booted since"), "{refused}");
        assert_eq!(std::fs::read_to_string(&disk).unwrap(), "somebody's data");
    }
}
