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
}
