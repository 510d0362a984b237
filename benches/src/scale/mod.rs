//! How the leader's cost grows with the cluster: three real coordinators, and simulated hypervisors that speak the agent's protocol
//! over TLS.

mod fleet;
mod host;
pub mod measure;
pub mod report;
pub mod upgrade;

/// Which `pvcd` is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    Current,
    /// 0.1.0. It can't finish a large balance.
    Baseline,
}
