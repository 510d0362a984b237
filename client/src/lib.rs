//! The Rust client of a cluster. [`Coordinators`] is a transport to several coordinators that all generated
//! clients can use. [`Client`] combines these clients.
//!
//! This crate does not know the cluster's rules. It sends data only over TLS, and only after it has checked
//! the peer's certificate.

mod attempts;
mod authority;
mod beside;
pub mod blocks;
mod call_stream;
mod client;
mod connection;
mod connections_file;
pub mod content;
mod coordinators;
mod deadline;
mod dial;
mod error;
mod failover;
mod heartbeat;
mod renew;
mod server;
mod single_flight;
mod streaming_body;
mod takeover;
mod watch;

pub use beside::{Silent, ask_beside};
pub use call_stream::CallStream;
pub use client::{Client, request_id};
pub use connection::{AddressError, Connection, ConnectionError, PORT, coordinator_address};
pub use connections_file::{Connections, ConnectionsError};
pub use coordinators::{Coordinators, LEADER_HINT, NO_COORDINATOR, OnWait, Options};
pub use dial::{FRAME_BYTES_MAX, KeepAlive, Trust, channel, channel_with};
pub use error::{CallError, with_sources};
pub use renew::{OwnAuthority, RenewError, keep_good, keep_settled, renew, renew_forever};
pub use server::{Caller, ServerConnection, incoming, raise_file_limit};
pub use watch::{WatchEvent, WatchMessage, watch};
