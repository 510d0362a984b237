//! Decisions about VMs.

pub(super) mod admin_only;
pub(super) mod adoption;
pub(super) mod ahead;
pub(super) mod attach;
pub(super) mod clone;
pub(super) mod define;
pub(super) mod disks;
pub(super) mod export;
pub(super) mod hardware;
pub(super) mod identity;
pub(super) mod image_build;
pub(super) mod import;
pub(super) mod nic;
pub(super) mod power;
pub(super) mod profile;
pub(super) mod requester;
pub(super) mod snapshots;
pub(super) mod steps;
pub(super) mod unfinished;
