//! Which nodes have not been back since this coordinator was last without a quorum. After a power failure or the reboot of a switch,
//! hosts return minutes apart, and no leader has seen them fail together. Every coordinator keeps this, because any may lead next.

use std::collections::BTreeSet;
use std::time::Duration;

use pvc_model::Name;
use pvc_model::fence::LATE_HOSTS_GET;
use tokio::time::{Instant, sleep};

use super::coordinator::Coordinator;

const EVERY: Duration = Duration::from_secs(1);
/// A leader that has handed over is without contact for a moment.
const MISSES_MIN: u32 = 2;

#[derive(Debug)]
pub(super) struct QuorumOutage {
    ended: Instant,
    pub back: BTreeSet<Name>,
}

impl QuorumOutage {
    fn until_now() -> Self {
        QuorumOutage { ended: Instant::now(), back: BTreeSet::new() }
    }

    pub fn awaits(&self, node: &Name) -> bool {
        self.ended.elapsed() < LATE_HOSTS_GET && !self.back.contains(node)
    }
}

/// Runs until it is dropped.
pub(super) async fn watch(coordinator: Coordinator) {
    let outage = &coordinator.heartbeats().quorum_outage;
    let term = || coordinator.store().status().borrow().term;
    // After a restart, assume that the quorum was lost, until a leader's heartbeat response says otherwise.
    *outage.lock() = (!coordinator.world().nodes.is_empty()).then(QuorumOutage::until_now);
    let mut misses = 0;
    let mut steady_term = term();
    let mut steady_since = Instant::now();
    loop {
        sleep(EVERY).await;
        misses = if coordinator.store().in_contact() { 0 } else { misses + 1 };
        if misses > 0 || term() != steady_term {
            steady_term = term();
            steady_since = Instant::now();
        }
        let world = coordinator.world();
        let leader = coordinator.leader().filter(|_| misses == 0);
        let mut outage = outage.lock();
        outage.take_if(|last| last.ended.elapsed() >= LATE_HOSTS_GET);
        if misses >= MISSES_MIN {
            *outage = Some(QuorumOutage::until_now());
        } else if let Some(last) = outage.as_mut() {
            last.back.extend(leader);
            // By now the leader has marked those that it does not hear.
            if steady_since.elapsed() > coordinator.grace() * 3 {
                let reachable = world.nodes.values().filter(|node| node.is_reachable());
                last.back.extend(reachable.map(|node| node.meta.name.clone()));
            }
        }
    }
}
