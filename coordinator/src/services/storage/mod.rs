//! `StorageService`: storage pools, and the Ceph cluster that can hold them.

mod adoption;
mod login;
pub(super) mod osd_replace;
mod osds;
mod pool_checks;
mod pools;
mod rebuild;
mod restored;
mod status;
pub(super) mod volume;
pub(super) mod volume_download;
pub(super) mod volume_upload;

use std::sync::Arc;

use pvc_model::bmc::Sealed;
use pvc_model::ceph::Ceph as StoredCeph;
use pvc_model::command::refuse_osd_in_replacement;
use pvc_model::{Command, Rejection, Uid, World};
use pvc_proto::internal::v1::HostDevicesRequest;
use pvc_proto::v1;
use pvc_proto::v1::storage_service_server::StorageService;
use tonic::{Code, Request, Response, Status};

use super::caller::Caller;
use super::hosts::in_time;
use super::objects::Reply;
use super::shared::{Shared, name, refuse};
use super::vm::host::host;
use crate::core::ceph::{Ceph, CephError, CephKeys, KEYS_OWNER};

/// Flags that stop no VM.
const FLAGS: [&str; 7] =
    ["noout", "noin", "nobackfill", "norebalance", "norecover", "noscrub", "nodeep-scrub"];

const DEVICE_BYTES_MAX: usize = 4096;

/// Ceph accepts no less.
const OSD_MEMORY: std::ops::RangeInclusive<u64> = 896 << 20..=64 << 30;

pub struct Storage(pub Shared);

#[tonic::async_trait]
impl StorageService for Storage {
    async fn get_storage(&self, _: Request<v1::GetStorageRequest>) -> Reply<v1::Storage> {
        Ok(Response::new(self.look(&self.0.core.world()).await))
    }

    async fn get_storage_pool(&self, request: Request<v1::GetStoragePoolRequest>) -> Reply<v1::StoragePool> {
        let pool = name("pool", "name", &request.get_ref().name)?;
        let rows = self.look(&self.0.core.world()).await.pools;
        let whole = rows.into_iter().filter(|row| row.name == pool.as_str()).reduce(status::sum);
        let whole = whole.ok_or_else(|| refuse(Rejection::not_found(format!("pool/{pool}"))))?;
        Ok(Response::new(v1::StoragePool { node: String::new(), ..whole }))
    }

    async fn init_ceph(&self, request: Request<v1::InitCephRequest>) -> Reply<v1::Storage> {
        let caller = Caller::of(&request)?;
        // A second founding would leave the first monitor with other keys.
        let world = self.0.core.world();
        if world
            .ceph()
            .and_then(|ceph| ceph.founder.as_ref())
            .is_some_and(|founder| world.nodes.contains_key(founder))
        {
            return Ok(Response::new(self.look(&world).await));
        }
        self.refuse_earlier_ceph().await?;
        let keys = self.new_keys();
        let new = StoredCeph {
            fsid: Uid::from_random(self.random()),
            monitors: Vec::new(),
            user: "pvc".to_owned(),
            keys: self.seal(&keys)?,
            founder: Some(self.founder().await),
            pools: Default::default(),
            hosts: Default::default(),
            moving: Default::default(),
            restart: None,
        };
        self.change(&caller, Command::SetCeph(Box::new(new)), &request.get_ref().request_id).await
    }

    async fn connect_ceph(&self, request: Request<v1::ConnectCephRequest>) -> Reply<v1::Storage> {
        login::connect(self, &Caller::of(&request)?, request.into_inner()).await
    }

    async fn rotate_ceph_keys(&self, request: Request<v1::RotateCephKeysRequest>) -> Reply<v1::Storage> {
        login::rotate(self, &Caller::of(&request)?, &request.get_ref().request_id).await
    }

    async fn set_osd_memory(&self, request: Request<v1::SetOsdMemoryRequest>) -> Reply<v1::Storage> {
        let v1::SetOsdMemoryRequest { target_bytes, node } = request.into_inner();
        if target_bytes != 0 && !OSD_MEMORY.contains(&target_bytes) {
            return Err(refuse(Rejection::invalid(
                "out-of-range",
                SUBJECT,
                "target_bytes: 896 MiB to 64 GiB",
            )));
        }
        let world = self.0.core.world();
        let node = match node.as_str() {
            "" => None,
            node => Some(&world.node(&name("node", "node", node)?).map_err(refuse)?.meta.name),
        };
        self.own_ceph(&world)?.set_osd_memory(node, target_bytes).await?;
        Ok(Response::new(self.look(&world).await))
    }

    async fn disconnect_ceph(&self, request: Request<v1::DisconnectCephRequest>) -> Reply<v1::Storage> {
        let caller = Caller::of(&request)?;
        self.change(&caller, Command::ForgetCeph, &request.get_ref().request_id).await
    }

    async fn rebuild_ceph(&self, request: Request<v1::RebuildCephRequest>) -> Reply<v1::Storage> {
        rebuild::run(self, Caller::of(&request)?, request.get_ref().force).await?;
        Ok(Response::new(self.look(&self.0.core.world()).await))
    }

    async fn create_storage_pool(
        &self,
        request: Request<v1::CreateStoragePoolRequest>,
    ) -> Reply<v1::Storage> {
        pools::create(self, &Caller::of(&request)?, request.into_inner()).await
    }

    async fn update_storage_pool(
        &self,
        request: Request<v1::UpdateStoragePoolRequest>,
    ) -> Reply<v1::Storage> {
        pools::update(self, &Caller::of(&request)?, request.into_inner()).await
    }

    async fn delete_storage_pool(
        &self,
        request: Request<v1::DeleteStoragePoolRequest>,
    ) -> Reply<v1::Storage> {
        pools::delete(self, &Caller::of(&request)?, request.into_inner()).await
    }

    async fn get_volume_usage(&self, request: Request<v1::GetVolumeUsageRequest>) -> Reply<v1::VolumeUsage> {
        status::usage(&self.0, &request.into_inner().name).await.map(Response::new)
    }

    async fn set_osd_flag(&self, request: Request<v1::SetOsdFlagRequest>) -> Reply<v1::Storage> {
        let v1::SetOsdFlagRequest { flag, on } = request.into_inner();
        if !FLAGS.contains(&flag.as_str()) {
            let detail = format!("flag: one of {}", FLAGS.join(", "));
            return Err(refuse(Rejection::invalid("unknown-value", SUBJECT, detail)));
        }
        let world = self.0.core.world();
        self.own_ceph(&world)?.set_flag(&flag, on).await?;
        Ok(Response::new(self.look(&world).await))
    }

    async fn get_node_devices(&self, request: Request<v1::GetNodeDevicesRequest>) -> Reply<v1::NodeDevices> {
        let node = name("node", "node", &request.into_inner().node)?;
        let mut there = host(&self.0, &self.0.core.world(), &node).await?;
        Ok(Response::new(in_time(&node, there.look_at_devices(HostDevicesRequest {})).await?))
    }

    async fn create_osd(&self, request: Request<v1::CreateOsdRequest>) -> Reply<v1::Osd> {
        osds::create(self, request.into_inner(), Uid::from_random(self.random())).await.map(Response::new)
    }

    async fn update_osd(&self, request: Request<v1::UpdateOsdRequest>) -> Reply<v1::Osd> {
        osds::update(self, request.into_inner()).await.map(Response::new)
    }

    async fn locate_osd(&self, request: Request<v1::LocateOsdRequest>) -> Reply<v1::Osd> {
        osds::locate(self, request.into_inner()).await.map(Response::new)
    }

    async fn replace_osd(&self, request: Request<v1::ReplaceOsdRequest>) -> Reply<v1::Task> {
        if let Some(task) = self.0.started_before(&request) {
            return task;
        }
        let old = osds::find(&self.own_ceph(&self.0.core.world())?, request.get_ref().id).await?;
        let command = |v1::ReplaceOsdRequest { id, device, overwrite, boot_id, .. }| {
            if device.is_empty() || device.len() > DEVICE_BYTES_MAX || device.contains(char::is_control) {
                return Err(refuse(Rejection::invalid(
                    "must-be-set",
                    format!("osd/{id}"),
                    "device: the path of a disk",
                )));
            }
            Ok(Command::ReplaceOsd { id, host: old.host, device, overwrite, boot_id })
        };
        self.0.start(request, command).await
    }

    async fn delete_osd(&self, request: Request<v1::DeleteOsdRequest>) -> Reply<v1::DeleteOsdResponse> {
        refuse_osd_in_replacement(&self.0.core.world(), request.get_ref().id).map_err(refuse)?;
        osds::delete(self, request.into_inner()).await.map(Response::new)
    }
}

const SUBJECT: &str = "storage/ceph";

impl Storage {
    fn random(&self) -> u128 {
        let [high, low] = self.0.core.environment().seed();
        u128::from(high) << 64 | u128::from(low)
    }

    fn seal(&self, keys: &CephKeys) -> Result<Sealed, Status> {
        let sealed = self.0.vault.seal(KEYS_OWNER, &keys.text());
        sealed.map(Sealed).map_err(|error| {
            let detail = format!("the keys can't be encrypted: {error}");
            let help = "copy /etc/pvc/ca from another coordinator";
            crate::status::of(Code::FailedPrecondition, "ca-usable", SUBJECT, &detail, help, None)
        })
    }

    fn ceph(&self, world: &World) -> Result<Ceph<'_>, Status> {
        Ceph::of(self.0.core.ceph(), world).ok_or_else(|| {
            refuse(
                Rejection::precondition("ceph-there", SUBJECT, "the cluster uses no Ceph")
                    .help("pvc storage ceph init, or pvc storage ceph connect"),
            )
        })
    }

    async fn change(&self, caller: &Caller, command: Command, request_id: &str) -> Reply<v1::Storage> {
        let committed = self.0.submit(caller, command, request_id).await?;
        Ok(Response::new(self.look(&committed.world).await))
    }

    fn own_ceph(&self, world: &World) -> Result<Ceph<'_>, Status> {
        if world.ceph().is_some_and(|ceph| !ceph.is_own()) {
            return Err(refuse(Rejection::precondition(
                "ceph-of-pvc",
                SUBJECT,
                "PVC does not run this Ceph cluster",
            )));
        }
        self.ceph(world)
    }

    fn new_keys(&self) -> CephKeys {
        let seconds = u32::try_from(self.0.wall_now().0 / 1000).unwrap_or(u32::MAX);
        CephKeys::generate(seconds, || self.random().to_le_bytes())
    }
}

impl From<CephError> for Status {
    fn from(error: CephError) -> Self {
        let mut status = match error {
            CephError::Unreachable { .. } => crate::status::unreachable(SUBJECT, &error.to_string()),
            _ => refuse(Rejection::precondition("ceph-accepts", SUBJECT, error.to_string())),
        };
        status.set_source(Arc::new(error));
        status
    }
}
