//! How the leader's cost grows with the cluster: three real coordinators, and simulated hypervisors that speak the agent's protocol
//! over TLS.

mod fleet;
mod host;
pub mod measure;
pub mod report;
