//! The move of a running VM's disk to another pool.
//!
//! ```text
//! Preparing ─▶ Copying ─▶ Switching ─▶ the old data is deleted
//!                 └─────▶ Aborting  ─▶ the copy is deleted
//! ```
//!
//! No write is lost, because the guest is paused when its node reports both copies as equal. It is resumed only when the node
//! knows which of them the cluster has chosen.

use crate::name::{Name, Uid};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskMove {
    pub task: Name,
    pub volume: Name,
    /// The placement of the guest. The move ends with it.
    pub epoch: u64,
    pub from: Location,
    pub to: Location,
    pub phase: DiskMovePhase,
    /// Why it is aborted. Empty: it was cancelled.
    pub error: String,
}

/// Where the data of a volume is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub pool: Name,
    pub uid: Uid,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskMovePhase {
    /// A blank volume is created at `to`.
    Preparing,
    Copying,
    /// The volume is at `to` now. The guest must follow.
    Switching,
    /// The volume stays at `from`. The guest must release the copy.
    Aborting,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskMoveReport {
    pub task: Name,
    /// The phase that the node has completed, or failed in.
    pub phase: DiskMovePhase,
    /// Empty: it has succeeded.
    pub error: String,
}
