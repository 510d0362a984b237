//! What a probe of a running guest finds.

use std::collections::BTreeMap;

use pvc_model::Uid;

/// The state of a guest's emulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EmulatorState {
    Answers(GuestIo),
    /// A request is waiting for it, but this daemon has not seen that for long.
    Silent,
    Hung,
}

/// The I/O of a guest since its start on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuestIo {
    /// The number of completed reads and flushes, by volume. Writes do not count: a cache may have taken them.
    pub completed: BTreeMap<Uid, u64>,
    /// By the emulator's name for the device. None: it has not said.
    pub disks: Option<BTreeMap<String, DiskIo>>,
}

/// Counts the requests to one disk. A failure counts if the guest has got the error, not if the guest was paused for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskIo {
    pub writes: u64,
    /// Includes flushes.
    pub failed_writes: u64,
    pub failed_reads: u64,
}
