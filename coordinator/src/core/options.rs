//! The settings of a coordinator's core, and its adapters.

use std::sync::Arc;
use std::time::Duration;

use pvc_model::feature::{Levels, OURS};
use pvc_model::health::SYNC_LIMIT_DEFAULT;
use raft_store::Pause;
use tokio::runtime::Handle;

use super::ceph::{CephControl, NoCeph};
use super::packages::{NoPackages, Packages};
use super::power::{BmcRelay, NoPower, Power};
use super::probe::{Probe, TcpProbe};
use super::rule_check::{RuleCheck, TakesAll};

#[derive(Clone, Debug)]
pub struct CoordinatorOptions {
    /// G, the grace period: a node that was silent for longer is unreachable.
    pub grace: Duration,
    /// The leader acknowledges a heartbeat only if a quorum has answered a Raft heartbeat that was sent less
    /// than this ago. Must not be longer than the shortest election timeout.
    pub lease: Duration,
    /// How long a linearizable read may take.
    pub read_deadline: Duration,
    /// How often the store was recovered from the loss of its quorum. Nodes get no assignments before the
    /// objects record the same number.
    pub recoveries: u64,
    /// Above this p99 of the log's fsyncs, this coordinator's disk counts as slow.
    pub sync_limit: Duration,
    /// The feature levels that this build supports. Tests may set those of another build.
    pub levels: Levels,
    /// Checks whether the hosts of silent nodes answer.
    pub probe: Arc<dyn Probe>,
    /// Controls the nodes' BMCs.
    pub power: Arc<dyn Power>,
    /// None: the leader reads its own BMC too.
    pub bmc_relay: Option<Arc<dyn BmcRelay>>,
    /// Controls Ceph.
    pub ceph: Arc<dyn CephControl>,
    /// The packet filter that checks the firewall statements of users.
    pub rules: Arc<dyn RuleCheck>,
    /// The packages of the hosts.
    pub packages: Arc<dyn Packages>,
    /// Lets a simulation freeze this coordinator, as SIGSTOP does.
    pub pause: Option<Pause>,
    /// Runs the commit pipeline and the recovery of VMs. None: the runtime that starts the core, which also watches over the nodes.
    pub decisions: Option<Handle>,
    /// Runs the controllers that may wait, or make long plans. None: as above.
    pub background: Option<Handle>,
}

impl Default for CoordinatorOptions {
    fn default() -> Self {
        CoordinatorOptions {
            grace: Duration::from_secs(3),
            lease: raft_store::Timing::default().election_max,
            read_deadline: Duration::from_secs(5),
            recoveries: 0,
            sync_limit: SYNC_LIMIT_DEFAULT,
            levels: OURS,
            probe: Arc::new(TcpProbe),
            power: Arc::new(NoPower),
            bmc_relay: None,
            ceph: Arc::new(NoCeph),
            rules: Arc::new(TakesAll),
            packages: Arc::new(NoPackages),
            pause: None,
            decisions: None,
            background: None,
        }
    }
}
