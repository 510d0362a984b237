//! A replicated store for small objects, with revisions and watches. Raft (openraft) runs over a log that is
//! synced to disk before anything is acknowledged (raft-engine). The state is kept in memory and checkpointed
//! to a database (sled). The store knows keys, values and revisions, but not what the values mean.
//!
//! Only this crate uses openraft, sled and raft-engine. It has no network code of its own: a [`Transport`]
//! carries its calls. It reads no wall clock.

mod allocator;
mod audit;
mod backup;
mod codec;
mod disk;
mod engine;
#[cfg(test)]
mod golden;
mod joint;
mod key;
mod leader_watch;
mod limits;
mod log;
mod machine;
mod member;
mod members;
mod memory;
mod network;
mod open;
mod panics;
mod patience;
mod pause;
mod pull;
mod raft;
mod reads;
mod recover;
mod rpc;
mod serve;
mod snapshot;
mod start;
mod state;
mod status;
mod store;
#[cfg(test)]
mod suite;
mod timing;
mod transaction;
mod view;
mod watch;

/// For public functions that reach openraft: their futures are boxed, so openraft is compiled here. Otherwise each crate that
/// awaits one would compile openraft again, without this crate's optimisation.
use async_recursion::async_recursion as boxed;

pub use allocator::{give_freed_memory_back, reuse_large_buffers};
pub use audit::{AUDIT_MEMORY_COUNT, Audited};
pub use backup::Backup;
pub use engine::FsyncFigures;
pub use key::{Collection, Key, MAX_NAME};
pub use limits::{LimitError, Limits};
pub use member::{Member, MemberId, Standing};
pub use members::MembersError;
pub use memory::MemoryDisk;
pub use open::{Checkpoint, Engine, OpenError, Options};
pub use panics::{abort_on_panic, catch_panic};
pub use pause::{Held, Pause};
pub use recover::{Recovery, Survivor};
pub use rpc::{MAX_CALL_BYTES, RpcError, RpcKind, Transport, TransportError};
pub use snapshot::SnapshotError;
pub use state::{REQUEST_MEMORY_COUNT, REQUEST_MEMORY_MS};
pub use status::{Alarm, Footprint, Leadership, LogHeld, MemberStatus, Role, Status};
pub use store::{FoundError, ProposeError, ReadError, Store};
pub use timing::{Timing, TimingError};
pub use transaction::{Entry, Expected, Outcome, Precondition, Revision, Transaction};
pub use view::{Difference, View};
pub use watch::{Event, WatchEnd, WatchError, WatchEvent, Watcher};
