//! Sends a heartbeat every half second, from a task or a thread that does nothing else. Each acknowledged heartbeat
//! renews the lease.
//!
//! The lease is counted from the moment when the heartbeat was sent, minus the time since a quorum last confirmed the
//! leader. So it always ends within [`LEASE`](super::lease::LEASE) of the moment at which another leader could have
//! been elected, even if the old leader does not know of that election yet.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_coordinator::core::Loads;
use pvc_model::health::StoreHealth;
use pvc_model::{Name, Revision};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::incarnation::Incarnation;
use super::lease::Lease;
use super::link::{CoordinatorLink, Heartbeat, WorkProgress};

/// How often a heartbeat is sent.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for an acknowledgement. A later one would hardly extend the lease.
const ANSWER_WITHIN: Duration = Duration::from_millis(1500);
/// If a coordinator has not answered after this time, the next one is asked as well. Messages from this host to the
/// leader may be lost, and so may those that the coordinator on this host forwards; then only a third coordinator
/// reaches the leader.
pub const ANSWER_SOON: Duration = Duration::from_millis(300);

/// Heartbeats report it when the lease has not covered the view for this long. A new stream takes less.
const ASSIGNMENTS_TIMEOUT: Duration = Duration::from_secs(5);

/// The host's load and the health of its store. Reading them must not block.
pub trait LoadSource: Send + Sync + 'static {
    /// 1-minute load average and used memory in MiB.
    fn load(&self) -> (f64, u64);

    /// On a coordinator: the health of its store.
    fn store(&self) -> Option<StoreHealth> {
        None
    }

    /// On a coordinator: nodes whose heartbeats it has received recently, and how long ago.
    fn heard(&self) -> Vec<(Name, Duration)> {
        Vec::new()
    }

    /// On a coordinator: stores the load of each node, as reported by the leader.
    fn learn_loads(&self, _: Loads) {}

    /// On a coordinator: the leader awaits no node after a loss of the quorum.
    fn forget_quorum_outage(&self) {}
}

/// Sent with each heartbeat: the number of guests, and the progress of the work under way.
#[derive(Debug, Default)]
pub struct HeartbeatPayload {
    pub vms_running: u32,
    pub progress: BTreeMap<Name, WorkProgress>,
    pub view_revision: Revision,
    /// What the last heartbeat has said.
    pub lacks_assignments: bool,
}

pub struct Heartbeats {
    pub node: Name,
    pub session: u64,
    pub link: Arc<dyn CoordinatorLink>,
    pub lease: Lease,
    pub payload: Arc<Mutex<HeartbeatPayload>>,
    pub load: Arc<dyn LoadSource>,
    pub incarnation: Incarnation,
}

/// Sends the heartbeats: from a task or from a thread of its own.
pub trait HeartbeatRunner: Send + Sync + 'static {
    /// Starts sending them.
    fn begin(&self, heartbeats: Heartbeats) -> HeartbeatHandle;
}

/// Heartbeats are sent until this is dropped.
pub struct HeartbeatHandle {
    _until: Box<dyn Any + Send>,
}

impl HeartbeatHandle {
    pub fn new(until: impl Any + Send) -> Self {
        HeartbeatHandle { _until: Box::new(until) }
    }
}

/// Sends them from a task of the agent's runtime. Tests with virtual time need this.
pub struct InTask;

impl HeartbeatRunner for InTask {
    fn begin(&self, heartbeats: Heartbeats) -> HeartbeatHandle {
        HeartbeatHandle::new(AbortOnDropHandle::new(tokio::spawn(heartbeats.run(|| HEARTBEAT_INTERVAL))))
    }
}

impl Heartbeats {
    /// Runs until it is dropped. Heartbeats overlap, so a slow answer does not delay the next one. `until_next`: the time
    /// until the next heartbeat, at most [`HEARTBEAT_INTERVAL`].
    pub async fn run(self, until_next: fn() -> Duration) {
        let mut under_way = tokio::task::JoinSet::new();
        let mut sequence = 0;
        let mut due = Instant::now();
        let mut last_in_step = due;
        loop {
            tokio::time::sleep_until(due).await;
            due = Instant::now() + until_next();
            while under_way.try_join_next().is_some() {}
            // At most three unanswered heartbeats are under way.
            if under_way.len() >= 3 {
                continue;
            }
            sequence += 1;
            self.check_view(&mut last_in_step);
            let heartbeat = self.heartbeat(sequence);
            let (link, lease) = (self.link.clone(), self.lease.clone());
            let (incarnation, host) = (self.incarnation.clone(), self.load.clone());
            under_way.spawn(async move {
                let sent_at = Instant::now();
                match link.heartbeat(heartbeat, ANSWER_WITHIN).await {
                    Ok(ack) if incarnation.admits(ack.incarnation) => {
                        if let Some(since) = sent_at.checked_sub(ack.confirmed_ago) {
                            lease.renew(since, ack.revision);
                        }
                        host.learn_loads(ack.loads);
                        if ack.no_node_is_late {
                            host.forget_quorum_outage();
                        }
                    }
                    Ok(_) => tracing::warn!(
                        "ignored the answer to a heartbeat: its leader does not know the last restore or \
                         recovery"
                    ),
                    Err(error) => tracing::debug!(%error, "heartbeat not acknowledged"),
                }
            });
        }
    }

    /// Heartbeats are small, and have their own connection. So they may pass a link that drops the assignments.
    fn check_view(&self, last_in_step: &mut Instant) {
        let mut payload = self.payload.lock();
        if !self.lease.is_valid() || self.lease.covers(payload.view_revision) {
            *last_in_step = Instant::now();
        }
        payload.lacks_assignments = last_in_step.elapsed() >= ASSIGNMENTS_TIMEOUT;
    }

    fn heartbeat(&self, sequence: u64) -> Heartbeat {
        let payload = self.payload.lock();
        let (load, memory_used_mib) = self.load.load();
        Heartbeat {
            node: self.node.clone(),
            session: self.session,
            sequence,
            load,
            memory_used_mib,
            vms_running: payload.vms_running,
            progress: payload.progress.values().cloned().collect(),
            store: self.load.store(),
            heard: self.load.heard(),
            lacks_assignments: payload.lacks_assignments,
        }
    }
}
