//! Where the disks of VMs are on this host.

use std::collections::BTreeSet;
use std::path::PathBuf;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use pvc_model::storage::READ_ONLY;
use pvc_model::vm::Disk;
use pvc_model::volume::Volume;
use pvc_model::{Name, Uid, Vm};

use crate::hypervisor::ResolvedDisk;
use crate::storage::pools::{Pools, pool_named};
use crate::storage::{DiskSource, StorageDriver, StorageError};

/// A guest that stopped because its pool was full is resumed when this many bytes are free.
const ROOM_TO_GO_ON: u64 = 64 << 20;
/// In Ceph, each disk waits for an OSD map after a failover. Disks that are prepared together share one.
const DISKS_AT_ONCE: usize = 4;

/// The VM's disks on this host, in the VM's order; or the reason why it can't be started yet.
pub async fn disks(pools: &Pools, vm: &Vm, volumes: &[Option<Volume>]) -> Result<Vec<ResolvedDisk>, String> {
    let disks: Vec<_> = vm
        .spec
        .disks
        .iter()
        .zip(volumes)
        .map(|(disk, volume)| prepare(pools, disk, volume.as_ref()))
        .collect();
    stream::iter(disks).buffered(DISKS_AT_ONCE).try_collect().await
}

async fn prepare(pools: &Pools, disk: &Disk, volume: Option<&Volume>) -> Result<ResolvedDisk, String> {
    let name = &disk.volume;
    let Some(volume) = volume else { return Err(format!("the node does not know volume {name} yet")) };
    let source = attach(pools, volume).await.map_err(|error| match error {
        StorageError::NoSuchVolume { pool, .. } => {
            format!("the node does not find volume {name} in pool {pool}")
        }
        other => other.to_string(),
    })?;
    // Several VMs can read an image at a time.
    let pool = pools.get(&volume.spec.pool).filter(|_| !volume.spec.image);
    if let Some(pool) = pool
        && pool.is_locked(volume.meta.uid).await.map_err(|error| error.to_string())?
    {
        return Err(format!(
            "volume {name} is locked by another host or program; a storage server keeps the locks of a dead host \
                 for a minute or two, but with NFS 3 until that host boots or the server clears them"
        ));
    }
    if let Some(pool) = pool.filter(|_| !disk.read_only) {
        if disk.is_written() && pool.is_read_only().await {
            return Err(format!("storage pool {} can't be used: {READ_ONLY}", volume.spec.pool));
        }
        pool.take_over(volume.meta.uid).await.map_err(|error| error.to_string())?;
    }
    let resolved = ResolvedDisk::of(disk, volume, source);
    match resolved.backing.as_ref().zip(pools.get(&volume.spec.pool)) {
        Some((backing, pool)) if !pool.is_served(backing).await => {
            Err(format!("volume {name} waits for its backup"))
        }
        _ => Ok(resolved),
    }
}

/// For a migration: where each local volume is here, and where its copy is on the target. `copies` has the uids of the copies.
pub async fn copies(
    pools: &Pools,
    copies: Option<Vec<(Volume, Uid)>>,
) -> Result<Vec<(DiskSource, DiskSource)>, String> {
    let mut disks = Vec::new();
    for (volume, copy) in copies.ok_or("the node does not know the copies of its disks")? {
        let here = attach(pools, &volume).await.map_err(|error| error.to_string())?;
        let there = pools.get(&volume.spec.pool).and_then(|pool| pool.source_of_new(copy));
        disks.push((here, there.ok_or_else(|| format!("pool {} is not local", volume.spec.pool))?));
    }
    Ok(disks)
}

/// The memory with which the guest goes on, instead of being booted.
pub async fn memory(
    pools: &Pools,
    vm: &Vm,
    volumes: &[Option<Volume>],
    disks: &[ResolvedDisk],
) -> Result<Option<PathBuf>, StorageError> {
    let written: Vec<_> =
        volumes.iter().zip(disks).filter(|(_, disk)| !disk.cdrom && !disk.read_only).collect();
    let sources: Vec<_> = written.iter().map(|(_, disk)| disk.source.clone()).collect();
    let names: BTreeSet<&Name> =
        written.iter().filter_map(|(volume, _)| Some(&volume.as_ref()?.spec.pool)).collect();
    let mut found = None;
    for pool in names.into_iter().filter_map(|name| pools.get(name)) {
        found = pool.take_memory(vm.uid(), &sources).await?.or(found);
    }
    Ok(found)
}

/// Whether all these pools have enough room for a guest to continue writing.
pub async fn have_room(pools: &Pools, names: &BTreeSet<Name>) -> bool {
    for pool in names.iter().filter_map(|name| pools.get(name)) {
        if !pool.space().await.is_ok_and(|space| space.free_bytes >= ROOM_TO_GO_ON) {
            return false;
        }
    }
    true
}

/// The disk on this host that belongs to a volume of the view.
pub async fn attach(pools: &Pools, volume: &Volume) -> Result<DiskSource, StorageError> {
    pool_of(pools, volume)?.attach(volume.meta.uid).await
}

pub(super) fn pool_of<'a>(pools: &'a Pools, volume: &Volume) -> Result<&'a dyn StorageDriver, StorageError> {
    pool_named(pools, &volume.spec.pool).map(AsRef::as_ref)
}
