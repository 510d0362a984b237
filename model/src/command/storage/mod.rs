//! Decisions about pools, volumes and snapshots.

pub(super) mod adoption;
pub(super) mod bases;
pub(super) mod ceph;
pub(super) mod disk_copies;
pub(super) mod disk_move;
pub(super) mod osd_replace;
pub(super) mod overlay;
pub(super) mod pool;
pub(super) mod replacement;
pub(super) mod snapshot_names;
pub(super) mod snapshots;
pub(super) mod temporary;
pub(super) mod unusable_pools;
pub(super) mod volume;
pub(super) mod volume_checks;
pub(super) mod volume_move;
pub(super) mod worker;
