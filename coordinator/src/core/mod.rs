//! The coordinator without its network: the commit pipeline, the typed world, heartbeats, watches and the
//! leader's controllers. The simulator runs exactly this code on virtual time.
//!
//! There must be no gRPC, no TLS and no file access here. Monotonic time comes from tokio, the wall clock and
//! randomness come through [`Environment`], and control over the power of hosts through [`power::Power`].

mod assignment_stream;
mod assignments;
mod audit_detail;
mod batch;
pub mod ceph;
mod commit_pipeline;
pub mod controllers;
mod coordinator;
mod environment;
mod error;
mod events;
mod fingerprint;
mod hand_over;
mod health;
mod heartbeats;
mod leader;
mod leader_context;
mod network_delta;
mod options;
pub mod packages;
mod pass;
pub mod power;
mod probe;
mod queue;
mod quorum_outage;
mod recorded;
mod reports;
mod routing;
mod rule_check;
mod watch;
mod world;

pub use assignment_stream::AssignmentStream;
pub use assignments::{Assignments, CephRole, PrimaryRole, SentState};
pub use commit_pipeline::{Committed, PipelineStats};
pub use coordinator::{AssignmentsError, Coordinator};
pub use environment::{Environment, SystemEnvironment};
pub use error::{ReadError, SubmitError, WatchStop};
pub use events::{events_of, is_event};
pub use fingerprint::Fingerprint;
pub(crate) use hand_over::HandOver;
pub use heartbeats::{Heartbeat, HeartbeatAck, Heartbeats, Load, Loads, Progress};
pub use leader::{any_next_leader, leader_name, member_name, member_node, next_leader};
pub use leader_context::LeaderContext;
pub use network_delta::NetworkDelta;
pub use options::CoordinatorOptions;
pub use pass::{Origin, Pass};
pub use probe::{Probe, TcpProbe};
pub use queue::QUEUE_COMMANDS_MAX;
pub use rule_check::{RuleCheck, TakesAll};
pub use watch::{Change, Changed, ObjectWatch};
pub use world::{DecodeError, decode};
