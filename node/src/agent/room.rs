//! Keeps the copies that QEMU makes within the [`Room`] of their pool. A full pool stops the writes of all its guests. In Ceph and LVM
//! it also blocks the copy, which then can't be aborted.
//!
//! QEMU does not ask before it writes, so a copy must end while there is still room. A pool that does not answer ends none.
//! Ceph reports its free space late, so a copy into it is throttled as the pool fills. Otherwise it would be aborted with much room left.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::{Name, Vm};
use tokio::time::{Instant, timeout};

use super::Agent;
use crate::storage::pools::Pools;
use crate::storage::stream::Room;
use crate::storage::{DiskSource, StorageError};

const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// From one reading until QEMU has stopped because of the next one.
const REACTION: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub(super) enum Shortage {
    #[error("{lack}; the copy needs {} MiB", need_bytes.div_ceil(1 << 20))]
    TooSmall { lack: StorageError, need_bytes: u64 },
    #[error("{lack}; it is filling up, by {} MiB within {seconds} s", lost_bytes.div_ceil(1 << 20))]
    FillsUp { lack: StorageError, lost_bytes: u64, seconds: u64 },
    #[error(transparent)]
    Full(StorageError),
}

/// None: it is not known now.
async fn read(pools: &Pools, pool: &Name) -> Option<Room> {
    let driver = pools.get(pool)?;
    let room = timeout(READ_TIMEOUT, Room::of(pool, &**driver)).await.ok()?.ok()?;
    // While Ceph has no figures, it says that the pool has no size.
    (room.reserved_bytes > 0).then_some(room)
}

pub(super) fn require(room: Room, need_bytes: u64) -> Result<(), Shortage> {
    room.require(need_bytes).map(drop).map_err(|lack| Shortage::TooSmall { lack, need_bytes })
}

/// The latest readings for the copies of one VM. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct RoomWatch {
    seen: Arc<Mutex<Seen>>,
}

#[derive(Debug, Default)]
struct Seen {
    task: Option<Name>,
    readings: Vec<Reading>,
}

#[derive(Debug)]
struct Reading {
    pool: Name,
    free_bytes: u64,
    expires: Instant,
}

impl RoomWatch {
    /// Whether this daemon asks for the first time about the task.
    pub fn begins(&self, task: &Name) -> bool {
        self.seen.lock().task.replace(task.clone()).as_ref() != Some(task)
    }

    /// The pool must have room for what its figures do not show yet, and for what is written until the copy has stopped.
    /// That is as much as it has just lost in such a time, which includes the copies of other nodes.
    fn judge(&self, pool: &Name, room: Room) -> Result<(), Shortage> {
        let now = Instant::now();
        let blind = room.lag + REACTION;
        let mut seen = self.seen.lock();
        seen.readings.retain(|reading| reading.expires >= now);
        let before = seen.readings.iter().filter(|reading| reading.pool == *pool);
        let lost_bytes =
            before.map(|reading| reading.free_bytes.saturating_sub(room.free_bytes)).max().unwrap_or(0);
        seen.readings.push(Reading { pool: pool.clone(), free_bytes: room.free_bytes, expires: now + blind });
        room.require(lost_bytes.max(1)).map(drop).map_err(|lack| match lost_bytes {
            0 => Shortage::Full(lack),
            _ => Shortage::FillsUp { lack, lost_bytes, seconds: blind.as_secs() },
        })
    }

    pub async fn look(&self, pools: &Pools, pool: &Name) -> Result<(), Shortage> {
        self.check(pools, pool, ready(None)).await.map(drop)
    }

    /// Also requires room for the bytes that `need` gives. It is awaited only if the pool has answered.
    /// Returns [`Room::rate_bytes_max`].
    pub async fn check(
        &self,
        pools: &Pools,
        pool: &Name,
        need: impl Future<Output = Option<u64>>,
    ) -> Result<Option<u64>, Shortage> {
        let Some(room) = read(pools, pool).await else { return Ok(None) };
        let rate_bytes_max = room.rate_bytes_max();
        let outlook = self.judge(pool, room.clone());
        if let Some(need_bytes) = need.await {
            require(room, need_bytes)?;
        }
        outlook.map(|()| rate_bytes_max)
    }
}

impl Agent {
    /// On the target of a migration with local disks. `is_blank`: nothing has been copied yet.
    pub(super) fn check_room(
        &mut self,
        vm: &Vm,
        is_blank: bool,
    ) -> impl Future<Output = Result<(), String>> + use<> {
        let pools = self.deps.pools.now();
        let watch = self.memories.entry(vm.uid()).or_default().room.clone();
        let mut needed: BTreeMap<Name, u64> = BTreeMap::new();
        let names = vm.migration.iter().flat_map(|migration| migration.copies.keys());
        for volume in names.filter_map(|name| self.view.volume(name)) {
            let source = pools.get(&volume.spec.pool).and_then(|pool| pool.source_of_new(volume.meta.uid));
            // In LVM, QEMU writes the zeroes too. How much data a file holds, only the source knows.
            let takes_all = is_blank && matches!(source, Some(DiskSource::Block { .. }));
            *needed.entry(volume.spec.pool.clone()).or_default() +=
                if takes_all { volume.status.size_bytes } else { 0 };
        }
        async move {
            for (pool, need_bytes) in needed {
                watch
                    .check(&pools, &pool, ready(Some(need_bytes)))
                    .await
                    .map_err(|error| error.to_string())?;
            }
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::tests::name;
    use crate::storage::Space;

    #[tokio::test(start_paused = true)]
    async fn a_copy_ends_in_time_although_the_figures_lag() {
        const LAG: u64 = 15;
        let free_at = |second: u64| (20_000 - 200 * second) << 20;
        let watch = RoomWatch::default();
        let pool = name("vms");
        let mut second: u64 = 0;
        loop {
            let space = Space { total_bytes: 1 << 40, free_bytes: free_at(second.saturating_sub(LAG)) };
            let room = Room { lag: Duration::from_secs(LAG), ..Room::in_pool(&pool, space) };
            if watch.judge(&pool, room).is_err() {
                break;
            }
            tokio::time::advance(Duration::from_secs(1)).await;
            second += 1;
        }
        assert!((512..2048).contains(&(free_at(second) >> 20)), "after {second} s");
    }

    /// The MiB that are left of 20,000 when such copies, which are as fast as they may, are ended.
    async fn left_by(copies: u64) -> u64 {
        const LAG: usize = 15;
        let watch = RoomWatch::default();
        let pool = name("vms");
        let mut history = vec![20_000_u64 << 20; LAG + 1];
        loop {
            let free_bytes = history[history.len() - 1];
            let space = Space { total_bytes: 1 << 40, free_bytes: history[history.len() - 1 - LAG] };
            let room = Room { lag: Duration::from_secs(LAG as u64), ..Room::in_pool(&pool, space) };
            let rate_bytes = room.rate_bytes_max().expect("its figures lag");
            if watch.judge(&pool, room).is_err() {
                return free_bytes >> 20;
            }
            history.push(free_bytes.saturating_sub(copies * rate_bytes));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_fast_copy_gets_all_but_the_reserve_and_several_fill_no_pool() {
        assert!((512..600).contains(&left_by(1).await));
        for copies in 2..=4 {
            assert!(left_by(copies).await >= 512, "{copies} copies");
        }
    }
}
