//! The part of `HostService` that reads and writes the UEFI variables and the TPM state of exports and imports.

use pvc_coordinator::status;
use pvc_model::{Name, Uid};
use pvc_proto::convert::FieldPath;
use pvc_proto::internal::v1::HostFirmwareRequest;
use tonic::Status;

use super::transfers::unreadable;
use super::uid;
use crate::storage::pools::{Pools, pool_named};
use crate::storage::{StatePart, StorageDriver};

fn name(field: &str, text: &str) -> Result<Name, Status> {
    FieldPath::new("firmware").field(field).name(text).map_err(|rejection| status::rejected(&rejection))
}

fn parse<'p>(
    pools: &'p Pools,
    request: &HostFirmwareRequest,
) -> Result<(&'p dyn StorageDriver, Uid, StatePart), Status> {
    let pool = name("pool", &request.pool)?;
    let driver = pool_named(pools, &pool).map_err(unreadable)?;
    let part = StatePart::ALL.into_iter().find(|part| part.kind() == request.kind);
    Ok((
        &**driver,
        uid(&request.vm_uid)?,
        part.ok_or_else(|| Status::invalid_argument("unknown kind of firmware state"))?,
    ))
}

/// Empty: there is none.
pub(super) async fn read(pools: &Pools, request: &HostFirmwareRequest) -> Result<Vec<u8>, Status> {
    let (pool, vm, part) = parse(pools, request)?;
    if !request.snapshot.is_empty() {
        let (volume, snapshot) = (uid(&request.volume_uid)?, name("snapshot", &request.snapshot)?);
        return Ok(pool
            .snapshot_state(volume, &snapshot, part)
            .await
            .map_err(unreadable)?
            .unwrap_or_default());
    }
    if let Some(state) = pool.state(vm, part).await.map_err(unreadable)? {
        return Ok(state);
    }
    // If the first disk was replaced, the state follows at the VM's next start.
    for (_, other) in pools.iter().filter(|(name, _)| name.as_str() != request.pool) {
        if other.is_new().await {
            continue;
        }
        if let Some(state) = other.state(vm, part).await.map_err(unreadable)? {
            return Ok(state);
        }
    }
    Ok(Vec::new())
}

pub(super) async fn write(pools: &Pools, request: HostFirmwareRequest) -> Result<(), Status> {
    let (pool, vm, part) = parse(pools, &request)?;
    if request.clear {
        return pool.delete_state(vm).await.map_err(unreadable);
    }
    pool.keep_state(vm, part, request.data).await.map_err(unreadable)
}
