//! The handle through which the services and the controllers use the core. It is cheap to clone and can be
//! shared.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use pvc_model::command::{NetworkCommand, PrimaryReport};
use pvc_model::feature::{LevelError, Levels, OURS};
use pvc_model::guard::Guard;
use pvc_model::health::{SYNC_LIMIT_DEFAULT, StoreHealth};
use pvc_model::network::lease::LeaseReport;
use pvc_model::{Changes, Command, Context, Name, Rejection, Timestamp, Uid, World, decide};
use raft_store::{Pause, Store};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::assignments::AssignmentStream;
use super::batch::{check_size, stored_bytes};
use super::ceph::{CephControl, NoCeph, Report};
use super::commit_pipeline::{CommitPipeline, Committed, PipelineStats, QUEUE_COMMANDS_MAX, Request};
use super::controllers;
use super::environment::Environment;
use super::error::{ReadError, SubmitError, WatchStop};
use super::fingerprint::Fingerprint;
use super::health::OwnHealth;
use super::heartbeats::{Heartbeat, HeartbeatAck, Heartbeats, Load};
use super::leader::leader_name;
use super::leader_context::LeaderContext;
use super::packages::{NoPackages, Packages};
use super::pass::Pass;
use super::power::{NoPower, Power};
use super::probe::{Probe, TcpProbe};
use super::reports::RefusedReport;
use super::rule_check::{RuleCheck, TakesAll};
use super::watch::ObjectWatch;
use super::world::WorldFeed;

/// A follower without a leader, or with a watch that was interrupted, looks at the store again at this
/// interval.
const LOOK_AGAIN: Duration = Duration::from_millis(250);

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
    /// Controls Ceph.
    pub ceph: Arc<dyn CephControl>,
    /// The packet filter that checks the firewall statements of users.
    pub rules: Arc<dyn RuleCheck>,
    /// The packages of the hosts.
    pub packages: Arc<dyn Packages>,
    /// Lets a simulation freeze this coordinator, as SIGSTOP does.
    pub pause: Option<Pause>,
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
            ceph: Arc::new(NoCeph),
            rules: Arc::new(TakesAll),
            packages: Arc::new(NoPackages),
            pause: None,
        }
    }
}

/// The core of one coordinator. Clones share it.
#[derive(Clone)]
pub struct Coordinator {
    pub(super) shared: Arc<Shared>,
}

pub(super) struct Shared {
    pub store: Store,
    pub feed: Arc<WorldFeed>,
    pub heartbeats: Heartbeats,
    pub health: OwnHealth,
    /// What Ceph said last while this coordinator led. None: it did not answer.
    pub ceph_report: parking_lot::Mutex<Option<Report>>,
    pub refused_report: RefusedReport,
    pub environment: Arc<dyn Environment>,
    pub options: CoordinatorOptions,
    /// The term in which this coordinator leads and decides commands. None if it does not.
    pub leading: watch::Receiver<Option<u64>>,
    queue: mpsc::Sender<Request>,
    stats: Arc<PipelineStats>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Coordinator {
    /// Starts the pipeline, the feed and the controllers' supervisor on an open store. Fails, and starts nothing,
    /// if this build does not support the cluster's feature level.
    pub fn start(
        store: Store,
        environment: Arc<dyn Environment>,
        options: CoordinatorOptions,
    ) -> Result<Self, LevelError> {
        let feed = WorldFeed::new(&store.view());
        options.levels.admit(feed.current().level())?;
        let (queue, requests) = mpsc::channel(QUEUE_COMMANDS_MAX);
        let (leading, led) = watch::channel(None);
        let stats = Arc::new(PipelineStats::default());
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        let pipeline = CommitPipeline {
            store: store.clone(),
            feed: Arc::clone(&feed),
            environment: Arc::clone(&environment),
            queue: requests,
            leading,
            stats: Arc::clone(&stats),
            last_now_ms: 0,
        };
        let heartbeats = Heartbeats::default();
        let shared = Shared {
            store: store.clone(),
            feed,
            heartbeats,
            health: OwnHealth::new(store.clone(), options.sync_limit),
            ceph_report: Default::default(),
            refused_report: RefusedReport::default(),
            environment,
            options,
            leading: led,
            queue,
            stats,
            stop: stop.clone(),
            tasks: tasks.clone(),
        };
        let coordinator = Coordinator { shared: Arc::new(shared) };
        let following = follow(coordinator.shared.store.clone(), Arc::clone(&coordinator.shared.feed));
        let measuring = coordinator.shared.health.clone().measure();
        coordinator.spawn(pipeline.run(stop.clone()));
        coordinator.spawn(stop.clone().run_until_cancelled_owned(following).map(|_ended| ()));
        coordinator.spawn(stop.clone().run_until_cancelled_owned(measuring).map(|_ended| ()));
        coordinator.spawn(controllers::supervise(coordinator.clone(), stop));
        tasks.close();
        Ok(coordinator)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match &self.shared.options.pause {
            None => drop(self.shared.tasks.spawn(task)),
            Some(pause) => drop(self.shared.tasks.spawn(pause.hold(task))),
        }
    }

    /// Wraps a controller's future so that it freezes together with this coordinator in a simulation.
    pub(super) fn held(&self, drive: controllers::Drive) -> controllers::Drive {
        match &self.shared.options.pause {
            None => drive,
            Some(pause) => Box::pin(pause.hold(drive)),
        }
    }

    /// Stops the core's tasks and waits for them. The store stays open.
    pub async fn stop(&self) {
        self.shared.stop.cancel();
        self.shared.tasks.wait().await;
    }

    /// Decides and commits a command. `actor` is recorded in the audit log ("admin/root"). A command that is
    /// repeated with the same `request_id` within ten minutes gets the recorded answer of the first one.
    pub async fn submit(
        &self,
        command: Command,
        actor: &str,
        request_id: Option<String>,
    ) -> Result<Committed, SubmitError> {
        self.submit_asked(command, actor, request_id, None, Pass::default()).await
    }

    /// Like `submit`, for a caller's request. `asked` ties the request id to this request: the id is refused
    /// if it was used for another one. Nothing is done if `pass` has been revoked in the meantime.
    pub async fn submit_asked(
        &self,
        command: Command,
        actor: &str,
        request_id: Option<String>,
        asked: Option<Fingerprint>,
        pass: Pass,
    ) -> Result<Committed, SubmitError> {
        let (answer, answered) = oneshot::channel();
        let request = Request { command, actor: actor.to_owned(), request_id, asked, pass, answer };
        self.shared.queue.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => SubmitError::Busy,
            mpsc::error::TrySendError::Closed(_) => SubmitError::Stopped,
        })?;
        let dropped = || SubmitError::Unknown("leadership changed in between".to_owned());
        answered.await.unwrap_or_else(|_| Err(dropped()))
    }

    /// Returns what `submit` would change now. Changes nothing.
    pub fn check(&self, world: &World, command: &Command, actor: &str) -> Result<Changes, Rejection> {
        let changes = decide(world, command, &mut self.context(actor))?;
        check_size(command, &changes)?;
        Ok(changes)
    }

    pub(super) fn context(&self, actor: &str) -> Context {
        let environment = &self.shared.environment;
        let mut context = Context::new(Timestamp(environment.wall_now_ms()), actor, environment.seed());
        context.stored_bytes = stored_bytes;
        context
    }

    /// The world as this coordinator has applied it. It may be behind the leader's.
    pub fn world(&self) -> World {
        self.shared.feed.current()
    }

    /// The world with every write that was acknowledged before the call.
    pub async fn linearizable_world(&self) -> Result<World, ReadError> {
        let read = tokio::time::timeout(self.shared.options.read_deadline, self.shared.store.linearizable());
        match read.await {
            Ok(Ok(view)) => Ok(self.shared.feed.advance(&view)),
            Ok(Err(error)) => Err(ReadError::NotConfirmed(error.to_string())),
            Err(_) => Err(ReadError::NotConfirmed("nobody answered in time".to_owned())),
        }
    }

    /// Notifies of each new revision.
    pub fn worlds(&self) -> watch::Receiver<World> {
        self.shared.feed.subscribe()
    }

    /// The term in which this coordinator leads and decides. None if it does not.
    pub fn leading(&self) -> Option<u64> {
        *self.shared.leading.borrow()
    }

    /// Notifies when `leading` changes.
    pub fn leadership(&self) -> watch::Receiver<Option<u64>> {
        self.shared.leading.clone()
    }

    /// The leader's node, as far as this coordinator knows.
    pub fn leader(&self) -> Option<Name> {
        leader_name(&self.shared.store, &self.world())
    }

    pub fn store(&self) -> &Store {
        &self.shared.store
    }

    pub fn environment(&self) -> &dyn Environment {
        &*self.shared.environment
    }

    pub fn pipeline_stats(&self) -> &PipelineStats {
        &self.shared.stats
    }

    pub fn heartbeats(&self) -> &Heartbeats {
        &self.shared.heartbeats
    }

    /// The health of this coordinator's own store.
    pub fn store_health(&self) -> StoreHealth {
        self.shared.health.read()
    }

    /// G, the grace period: a node that was silent for longer is unreachable.
    pub(super) fn grace(&self) -> Duration {
        self.shared.options.grace
    }

    /// Checks whether the hosts of silent nodes answer.
    pub(super) fn probe(&self) -> &dyn Probe {
        &*self.shared.options.probe
    }

    /// Controls the nodes' BMCs.
    pub fn power(&self) -> &dyn Power {
        &*self.shared.options.power
    }

    /// On the leader: the state of Ceph a few seconds ago. None: it did not answer.
    pub fn ceph_report(&self) -> Option<Report> {
        self.shared.ceph_report.lock().clone()
    }

    /// Controls Ceph.
    pub fn ceph(&self) -> &dyn CephControl {
        &*self.shared.options.ceph
    }

    /// The packet filter that checks the firewall statements of users.
    pub fn rule_check(&self) -> &dyn RuleCheck {
        &*self.shared.options.rules
    }

    /// The packages of the hosts.
    pub fn packages(&self) -> &dyn Packages {
        &*self.shared.options.packages
    }

    /// The feature levels that this build supports.
    pub fn levels(&self) -> Levels {
        self.shared.options.levels
    }

    /// Resolves when the cluster has a feature level that this build does not support. The coordinator must
    /// then stop.
    pub async fn outdated(&self) -> LevelError {
        let mut worlds = self.worlds();
        loop {
            if let Err(error) = self.levels().admit(worlds.borrow_and_update().level()) {
                return error;
            }
            if worlds.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Handles a node's heartbeat. Only the leader acknowledges it, and only within the leader's own lease,
    /// because the node's lease depends on the acknowledgement.
    pub fn heartbeat(&self, node: &Name, beat: Heartbeat) -> Result<HeartbeatAck, SubmitError> {
        let Some(term) = self.leading() else {
            self.heartbeats().note_passing(node);
            return Err(SubmitError::NotLeader { leader: self.leader() });
        };
        if !self.knows_recovery(&self.world()) {
            return Err(SubmitError::NotLeader { leader: None });
        }
        self.handle_heartbeat(term, node, beat)
    }

    /// A node's load, and the age of that information. Available on every coordinator.
    pub fn load(&self, node: &Name) -> Option<(Load, Duration)> {
        match self.leading() {
            Some(_) => self.heartbeats().load(node),
            None => self.heartbeats().told_load(node),
        }
    }

    /// Commits what a node reports about its guard.
    pub async fn report_guard(
        &self,
        node: &Name,
        session: u64,
        after: u64,
        guard: Option<Guard>,
    ) -> Result<Committed, SubmitError> {
        let command = Command::ReportGuard { node: node.clone(), session, after, guard };
        self.submit(command, &format!("node/{node}"), None).await
    }

    /// Commits what a node reports about the primary's role.
    pub async fn report_primary(
        &self,
        node: &Name,
        session: u64,
        epoch: u64,
        report: PrimaryReport,
    ) -> Result<Committed, SubmitError> {
        let command = Command::ReportPrimary { node: node.clone(), session, epoch, report };
        self.submit(command, &format!("node/{node}"), None).await
    }

    /// Commits the DHCP leases that the primary reports at an epoch of its role.
    pub async fn report_leases(
        &self,
        node: &Name,
        (session, epoch): (u64, u64),
        put: Vec<LeaseReport>,
        gone: Vec<Name>,
    ) -> Result<Committed, SubmitError> {
        let command = NetworkCommand::ReportLeases { node: node.clone(), session, epoch, put, gone };
        self.submit(Command::Network(Box::new(command)), &format!("node/{node}"), None).await
    }

    /// Commits a node's report that its host is shutting down.
    pub async fn leave_node(
        &self,
        node: &Name,
        session: u64,
        within_seconds: u32,
    ) -> Result<Committed, SubmitError> {
        let command = Command::LeaveNode { node: node.clone(), session, within_seconds };
        self.submit(command, &format!("node/{node}"), None).await
    }

    /// How often the store was recovered from the loss of its quorum.
    pub fn recoveries(&self) -> u64 {
        self.shared.options.recoveries
    }

    /// Whether the objects record every recovery of the store. Until they do, they show a state from before
    /// the recovery as if it were current.
    pub(super) fn knows_recovery(&self, world: &World) -> bool {
        world.cluster.as_ref().map_or(0, |cluster| cluster.status.recoveries) >= self.recoveries()
    }

    /// Opens the stream of a node's assignments: first everything, from a linearizable read, then changes.
    /// `guests` run on the host now: their VMs are sent wherever they are placed.
    pub async fn assignments(
        &self,
        node: &Name,
        guests: BTreeSet<Uid>,
    ) -> Result<AssignmentStream, AssignmentsError> {
        let world = self.linearizable_world().await?;
        if !self.knows_recovery(&world) {
            let detail = "the cluster is being recovered after the loss of its quorum".to_owned();
            return Err(ReadError::NotConfirmed(detail).into());
        }
        world.node(node)?;
        let watch = self.watch(world.revision)?;
        Ok(AssignmentStream::new(node.clone(), guests, world, watch))
    }

    /// Changes of all objects after `revision`.
    pub fn watch(&self, revision: u64) -> Result<ObjectWatch, WatchStop> {
        let watcher = self.shared.store.watch(revision)?;
        Ok(ObjectWatch::new(watcher, self.worlds()))
    }
}

/// Why this coordinator can't send a node its assignments now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssignmentsError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Watch(#[from] WatchStop),
}

/// Keeps the world up to date with the entries that are applied here, on the leader and on followers.
async fn follow(store: Store, feed: Arc<WorldFeed>) {
    loop {
        let mut watcher = match store.watch(feed.current().revision) {
            Ok(watcher) => watcher,
            Err(_) => {
                // There is no leader, or a snapshot has replaced everything. The difference between the views
                // has all changes.
                feed.advance(&store.view());
                tokio::time::sleep(LOOK_AGAIN).await;
                continue;
            }
        };
        while watcher.next().await.is_ok() {
            feed.advance(&store.view());
        }
    }
}
