//! Carries out the phases of a disk's move to another pool, and reports each.

use std::sync::Arc;
use std::time::Duration;

use pvc_model::disk_move::{DiskMove, DiskMovePhase, DiskMoveReport, Location};
use pvc_model::{Uid, Vm};
use tokio::time::timeout;

use super::guest_work::GuestDone;
use super::link::WorkProgress;
use super::room::{RoomWatch, Shortage};
use super::{Agent, Deps, Done};
use crate::hypervisor::{DiskMirror, HypervisorError, MirrorProgress};
use crate::storage::pools::{Pools, pool_named};
use crate::storage::{DiskSource, StorageError};

/// A cancellation waits for it.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

impl Agent {
    pub(super) fn spawn_disk_move(&mut self, vm: &Vm) {
        let (uid, deps, payload) = (vm.uid(), self.deps.clone(), self.payload.clone());
        let (disk_move, ceph) = (vm.disk_move.clone(), self.prepare_ceph(vm));
        let pools = self.deps.pools.now();
        let volume = disk_move.as_ref().and_then(|disk_move| self.view.volume(&disk_move.volume));
        let size_bytes = volume.map_or(0, |volume| volume.status.size_bytes);
        let watch = self.memories.entry(uid).or_default().room.clone();
        self.works.spawn(async move {
            let Some(disk_move) = disk_move else { return Done::Guest(uid, GuestDone::Other) };
            let (task, phase) = (disk_move.task.clone(), disk_move.phase);
            let room = require_room(&pools, &disk_move, size_bytes, &watch);
            let progress = advance(&deps, &pools, ceph, uid, &disk_move, room).await;
            if let Ok(Some((percent, text))) = progress {
                payload.lock().progress.insert(task.clone(), WorkProgress { task, percent, text });
                return Done::Guest(uid, GuestDone::Other);
            }
            payload.lock().progress.remove(&task);
            let error = progress.err().unwrap_or_default();
            Done::Guest(uid, GuestDone::DiskMoved(DiskMoveReport { task, phase, error }))
        });
    }
}

/// Returns the percentage and what it waits for. None: the phase is complete.
/// `ceph` gives libvirt the key of the user that `pools` have.
async fn advance(
    deps: &Deps,
    pools: &Arc<Pools>,
    ceph: impl Future<Output = Result<(), String>>,
    guest: Uid,
    disk_move: &DiskMove,
    room: impl Future<Output = Result<Option<u64>, Shortage>>,
) -> Result<Option<(u8, String)>, String> {
    let rate_bytes_max = match disk_move.phase {
        DiskMovePhase::Copying => room.await.map_err(|error| error.to_string())?,
        _ => None,
    };
    let is_copying = disk_move.phase == DiskMovePhase::Copying;
    let mirror = match mirror(pools, disk_move, rate_bytes_max).await {
        // QEMU waits for the pool too, and then continues.
        Err(error) if is_copying && error.pool_problem().is_some() => {
            return Ok(Some((0, error.to_string())));
        }
        mirror => mirror.map_err(|error| error.to_string())?,
    };
    // The pools may have taken long. Meanwhile Ceph's key may have been rotated, or a restarted libvirt has forgotten it.
    if !Arc::ptr_eq(pools, &deps.pools.now()) {
        return Ok(Some((0, String::new())));
    }
    // The cluster learns a new address under which Ceph sees this node in a moment.
    if let Err(text) = ceph.await
        && is_copying
    {
        return Ok(Some((0, text)));
    }
    if disk_move.phase == DiskMovePhase::Aborting {
        // A hung target delays the end. After a failure, the next change of the guest tries again.
        drop(deps.hypervisor.lift_write_throttle(guest).await);
    }
    match deps.hypervisor.mirror_disk(guest, &mirror).await {
        Ok(MirrorProgress::Done) => Ok(None),
        Ok(MirrorProgress::Percent(percent)) => {
            let throttled = deps.hypervisor.adjust_write_throttle(guest).await;
            Ok(Some((percent, throttled.err().map(|error| error.to_string()).unwrap_or_default())))
        }
        // QEMU continues while libvirt restarts.
        Err(error @ (HypervisorError::Deadline { .. } | HypervisorError::Unreachable { .. })) => {
            Ok(Some((0, error.to_string())))
        }
        Err(error) => Err(error.to_string()),
    }
}

/// Returns how many bytes per second the copy may write.
async fn require_room(
    pools: &Pools,
    disk_move: &DiskMove,
    size_bytes: u64,
    watch: &RoomWatch,
) -> Result<Option<u64>, Shortage> {
    let need = async {
        if !watch.begins(&disk_move.task) {
            return None;
        }
        timeout(MEASURE_TIMEOUT, missing_bytes(pools, disk_move, size_bytes)).await.ok().flatten()
    };
    watch.check(pools, &disk_move.to.pool, need).await
}

/// What the copy still lacks, at least. An earlier daemon may have begun it.
async fn missing_bytes(pools: &Pools, disk_move: &DiskMove, size_bytes: u64) -> Option<u64> {
    let DiskMove { from, to, .. } = disk_move;
    let target = pools.get(&to.pool)?;
    let whole = match target.source_of_new(to.uid) {
        // In LVM, QEMU writes the zeroes too, and an abort waits for up to 32 GiB of them.
        Some(DiskSource::Block { .. }) => size_bytes,
        _ => pools.get(&from.pool)?.used_bytes(from.uid).await.ok()?,
    };
    Some(whole.saturating_sub(target.used_bytes(to.uid).await.ok()?))
}

async fn mirror(
    pools: &Pools,
    disk_move: &DiskMove,
    rate_bytes_max: Option<u64>,
) -> Result<DiskMirror, StorageError> {
    let from = source(pools, &disk_move.from).await?;
    // The target's pool may be what has failed.
    let to = match disk_move.phase {
        DiskMovePhase::Aborting => from.clone(),
        _ => source(pools, &disk_move.to).await?,
    };
    Ok(DiskMirror { task: disk_move.task.clone(), phase: disk_move.phase, from, to, rate_bytes_max })
}

async fn source(pools: &Pools, at: &Location) -> Result<DiskSource, StorageError> {
    pool_named(pools, &at.pool)?.attach(at.uid).await
}
