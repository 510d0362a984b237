//! The node's agent: brings the host into the state that the cluster wants, and reports the state that it sees.
//!
//! It is level-triggered. It checks everything again on a timer, and whenever something may have changed: new
//! assignments, an event of the hypervisor, the end of some work. It never asks the cluster what to do about a guest,
//! and it does not rely on earlier orders: the view, the hypervisor and the lease hold all that it needs.
//!
//! What must never happen here: starting a guest without a valid lease or on a node where it is not placed; ending a
//! guest because this daemon starts, stops, or can't reach any coordinator.

mod attach;
mod changes;
mod convergence;
pub mod decide;
mod disk_moves;
mod disks;
mod facts;
mod feed;
pub mod firmware;
mod guest_work;
mod guests;
mod hangs;
mod hardware;
pub mod heartbeat;
pub mod incarnation;
mod io_errors;
pub mod lease;
pub mod link;
mod live_snapshots;
mod memory;
mod migrations;
mod nics;
mod pool_checks;
mod raid;
mod room;
mod seeds;
mod session;
mod settings;
mod storage_facts;
#[cfg(test)]
pub(crate) mod tests;
pub mod view;
mod volume_queue;
pub mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::command::{VmReport, VolumeReport};
use pvc_model::node::NodeFacts;
use pvc_model::{Name, Revision, Uid};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use crate::hypervisor::Ending;
use feed::{Feed, StreamState};
use heartbeat::{HeartbeatPayload, Heartbeats};
use link::{GuestCount, LinkError};
use memory::VmMemory;
pub use settings::{Deps, Settings};
use view::NodeView;
use volume_queue::{VolumeSaid, VolumeWork};

/// Everything is checked at least this often.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);

/// The agent's view, for the rest of the daemon.
pub type SharedView = watch::Receiver<Arc<NodeView>>;

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error("another pvcd runs as node {node}: {detail}. Stop one of the two")]
    Superseded { node: Name, detail: String },
    #[error("the cluster refuses node {node}: {detail}")]
    Refused { node: Name, detail: String },
}

pub struct Agent {
    deps: Arc<Deps>,
    session: u64,
    feed: Arc<Feed>,
    /// The view of the present pass. The feed may have a newer one.
    view: Arc<NodeView>,
    memories: BTreeMap<Uid, VmMemory>,
    works: JoinSet<Done>,
    /// Volumes that are being worked on, and how to cancel that.
    volumes_busy: BTreeMap<Uid, VolumeWork>,
    volume_reports: BTreeMap<Uid, VolumeSaid>,
    /// Volumes whose work must wait, and until when.
    volumes_wait: BTreeMap<Uid, Instant>,
    payload: Arc<Mutex<HeartbeatPayload>>,
    facts: NodeFacts,
    /// The facts that a leader last accepted, and when.
    accepted_facts: Option<(NodeFacts, Instant)>,
    reported_at: Option<(Revision, Instant)>,
    unknown_guests: Vec<Uid>,
    /// How guests have ended since the last check.
    endings: BTreeMap<Uid, Ending>,
    /// What the next report says about VMs.
    pending: Vec<VmReport>,
    /// The guests at the last check, if the leader asks for them and the list is certain.
    count: Option<GuestCount>,
    counted_at: Option<Instant>,
    /// When to check the pools next, if no check is running.
    pools_at: Instant,
    pools_busy: bool,
    surveyor: storage_facts::Surveyor,
    hangs: hangs::Hangs,
    /// When to check the hardware next. None: a check is running.
    hardware_at: Option<Instant>,
    leftovers: firmware::Leftovers,
}

/// The result of some work.
enum Done {
    Guest(Uid, guest_work::GuestDone),
    Volumes(Vec<(Uid, Option<VolumeReport>)>),
    Pools(BTreeMap<Name, pool_checks::PoolCheck>),
    Hangs(hangs::Probe),
    Flush(Uid, hangs::Flush),
    Hardware(BTreeSet<String>),
    Storage(Box<storage_facts::Survey>),
}

impl Agent {
    pub fn new(deps: Deps) -> (Self, SharedView) {
        let deps = Arc::new(deps);
        let payload: Arc<Mutex<HeartbeatPayload>> = Arc::default();
        let feed = Arc::new(Feed::new(deps.clone(), payload.clone()));
        let views = feed.views();
        let agent = Agent {
            deps,
            session: 0,
            feed,
            view: Arc::default(),
            memories: BTreeMap::new(),
            works: JoinSet::new(),
            volumes_busy: BTreeMap::new(),
            volume_reports: BTreeMap::new(),
            volumes_wait: BTreeMap::new(),
            payload,
            facts: NodeFacts::default(),
            accepted_facts: None,
            reported_at: None,
            unknown_guests: Vec::new(),
            endings: BTreeMap::new(),
            pending: Vec::new(),
            count: None,
            counted_at: None,
            pools_at: Instant::now(),
            pools_busy: false,
            surveyor: storage_facts::Surveyor::default(),
            hangs: hangs::Hangs::default(),
            hardware_at: Some(Instant::now()),
            leftovers: firmware::Leftovers::default(),
        };
        (agent, views)
    }

    /// Runs until it is dropped. Returns only when this daemon may no longer act for the node.
    pub async fn run(mut self) -> AgentError {
        let error = match self.begin().await {
            Err(error) => error,
            Ok(stream) => {
                let heartbeats = Heartbeats {
                    node: self.deps.me.clone(),
                    session: self.session,
                    link: self.deps.link.clone(),
                    lease: self.deps.lease.clone(),
                    payload: self.payload.clone(),
                    load: self.deps.load.clone(),
                    incarnation: self.deps.incarnation.clone(),
                };
                let _beating = self.deps.beat.begin(heartbeats);
                let feed = self.feed.clone();
                tokio::select! {
                    biased;
                    error = feed.follow(stream) => error,
                    error = self.serve() => error,
                }
            }
        };
        tracing::error!(%error, "the agent has stopped; the VMs keep running");
        error
    }

    async fn serve(&mut self) -> AgentError {
        let mut views = self.feed.views();
        let mut news = self.feed.news();
        let mut wakeups = self.deps.hypervisor.wakeups();
        let mut facts_at = Instant::now() + Duration::from_secs(60);
        let (mut network_health, mut addresses) =
            (self.deps.network_health.clone(), self.deps.addresses.clone());
        let began = Instant::now();
        let mut known_guests_asked = began;
        loop {
            // Without assignments, the guests are only counted.
            while *news.borrow_and_update() == StreamState::Broken {
                self.list_guests().await;
                drop(tokio::time::timeout(feed::RECONNECT_AFTER, news.changed()).await);
            }
            let view = views.borrow_and_update().clone();
            self.adopt(view);
            // After each slow pass there may be news, and they come first below.
            while let Some(done) = self.works.try_join_next() {
                self.finish(done);
            }
            if Instant::now() >= facts_at {
                self.facts = self.look_at_host().await;
                facts_at = Instant::now() + Duration::from_secs(60);
            }
            self.facts.network_health.clone_from(&network_health.borrow_and_update());
            if let Some(own) = &*addresses.borrow_and_update()
                && self.view.level >= pvc_model::feature::HOST_NETWORKS
            {
                self.facts.addresses.clone_from(own);
            }
            self.look_for_bridges(began.elapsed());
            let lease = self.deps.lease.clone();
            let was_covered = lease.covers(self.view.revision);
            let requeue_at = self.reconcile().await;
            if let Err(LinkError::Rejected(refusal)) = self.report().await {
                if refusal.rule == "stale-session" {
                    let (node, detail) = (self.deps.me.clone(), refusal.to_string());
                    return AgentError::Superseded { node, detail };
                }
                tracing::error!(%refusal, "the cluster refused a report");
            }
            // The view does not know a guest that is here: open the stream again, with the guest's UID.
            if !self.unknown_guests.is_empty() && known_guests_asked.elapsed() > Duration::from_secs(30) {
                known_guests_asked = Instant::now();
                self.feed.reopen();
            }
            // Otherwise something may wait for a newer revision alone.
            let is_settled = was_covered
                && lease.covers(self.view.revision)
                && self.pending.is_empty()
                && self.volume_reports.is_empty()
                && self.reported_at.is_none_or(|(revision, _)| revision <= self.view.revision)
                && !self.view.count_guests;
            tokio::select! {
                biased;
                _ = news.changed() => {}
                _ = views.changed(), if !is_settled => {}
                Some(done) = self.works.join_next(), if !self.works.is_empty() => self.finish(done),
                _ = wakeups.changed() => {}
                Ok(()) = addresses.changed() => {}
                () = self.deps.uploads.unattended() => self.volumes_wait.clear(),
                Ok(()) = network_health.changed() => {}
                () = tokio::time::sleep_until(requeue_at) => {}
            }
        }
    }

    fn finish(&mut self, done: Result<Done, JoinError>) {
        match done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())) {
            Done::Guest(uid, done) => self.finish_guest(uid, done),
            Done::Storage(survey) => self.finish_survey(*survey),
            Done::Pools(pools) => {
                self.pools_busy = false;
                self.record_pools(pools);
            }
            Done::Hangs(probe) => self.hangs.record(probe, &self.view),
            Done::Flush(uid, flush) => self.memories.entry(uid).or_default().flush = flush,
            Done::Hardware(problems) => {
                self.facts.hardware_problems = problems;
                self.hardware_at = Some(Instant::now() + hardware::INTERVAL);
            }
            Done::Volumes(reports) => self.finish_volumes(reports),
        }
    }
}
