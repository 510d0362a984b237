//! The node's agent: brings the host into the state that the cluster wants, and reports the state that it sees.
//!
//! It is level-triggered. It checks everything again on a timer, and whenever something may have changed: new
//! assignments, an event of the hypervisor, the end of some work. It never asks the cluster what to do about a guest,
//! and it does not rely on earlier orders: the view, the hypervisor and the lease hold all that it needs.
//!
//! What must never happen here: starting a guest without a valid lease or on a node where it is not placed; ending a
//! guest because this daemon starts, stops, or can't reach any coordinator.

mod attach;
mod bookmarks;
mod changes;
mod convergence;
pub mod decide;
mod disk_moves;
mod disks;
mod facts;
pub mod firmware;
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
mod raid;
mod seeds;
mod storage_facts;
#[cfg(test)]
pub(crate) mod tests;
pub mod view;
pub mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_host::daemon_config::STARTS_AT_ONCE;
use pvc_model::command::{VmReport, VolumeReport};
use pvc_model::node::{NetworkHealth, NodeFacts};
use pvc_model::volume::{Volume, VolumePhase, VolumeSnapshot};
use pvc_model::{Name, Revision, Uid, Vm};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::ceph;
use crate::enrollment::StoredImage;
use crate::hypervisor::{Ending, Hypervisor, VirtType};
use crate::images::Uploads;
use crate::storage::pools::PoolSet;
use heartbeat::{HeartbeatPayload, HeartbeatRunner, Heartbeats, LoadSource};
use incarnation::Incarnation;
use lease::Lease;
use link::{AssignmentStream, Assignments, CoordinatorLink, GuestCount, LinkError, Report};
use live_snapshots::LiveSnapshot;
use memory::VmMemory;
use view::NodeView;

/// Everything is checked at least this often.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// A report that the view does not show after this time is sent again.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(2);
const RECONNECT_AFTER: Duration = Duration::from_millis(500);
/// Work on a volume that failed or had to wait is tried again after this time.
const VOLUME_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// How often the pools are checked.
const POOLS_EVERY: Duration = Duration::from_secs(5);
/// How long a starting daemon waits for its pools before it sends its first report.
const POOLS_FIRST: Duration = Duration::from_secs(2);
/// How many volumes are worked on at the same time.
const WORKS_MAX: usize = 4;
/// Imports and copies between pools are counted apart, so that other work does not wait for them.
const TRANSFERS_MAX: usize = 8;

/// What the agent depends on.
pub struct Deps {
    pub me: Name,
    pub link: Arc<dyn CoordinatorLink>,
    pub hypervisor: Arc<dyn Hypervisor>,
    pub pools: PoolSet,
    pub load: Arc<dyn LoadSource>,
    pub beat: Arc<dyn HeartbeatRunner>,
    pub lease: Lease,
    /// The cluster's incarnation. Coordinators of a lower one are ignored.
    pub incarnation: Incarnation,
    pub settings: Settings,
    /// Announces that the file for a volume has arrived.
    pub uploads: Arc<Uploads>,
    /// The health of this host's part of the client networks.
    pub network_health: watch::Receiver<NetworkHealth>,
    /// The host's own addresses. None: not known yet.
    pub addresses: watch::Receiver<Option<Vec<IpAddr>>>,
    /// Creates the request IDs of reports.
    pub request_id: Arc<dyn Fn() -> String + Send + Sync>,
}

#[derive(Clone, Debug)]
pub struct Settings {
    pub virt_type: VirtType,
    /// The directory for the guests' serial logs: `<dir>/<uid>.log`.
    pub console_dir: PathBuf,
    /// The directory for the guests' seed disks: `<dir>/<uid>.iso`. It is the same on all hosts.
    pub seeds_dir: PathBuf,
    /// How many guests are started at the same time. Those of the highest priority come first.
    pub starts_at_once: usize,
    /// The IP address at which the hypervisors of other hosts reach this one's.
    pub migration_address: String,
    pub version: String,
    pub kernel: String,
    pub boot_id: String,
    /// The UUID that the mainboard reports. Empty: it reports none.
    pub system_uuid: String,
    /// This host's addresses on networks other than the cluster's.
    pub networks: BTreeMap<Name, IpAddr>,
    /// The directories of its storage pools.
    pub pool_directories: BTreeMap<Name, String>,
    /// None: this host is no coordinator.
    pub new_host_image: Option<StoredImage>,
    pub firmware: firmware::Places,
    /// None: this host is simulated.
    pub ceph: Option<ceph::Places>,
    /// None: the default.
    pub reserved_memory_mib: Option<u64>,
    pub image_proxy: Option<String>,
}

impl Settings {
    /// The settings of a simulated host.
    pub fn simulated(migration_address: impl Into<String>) -> Self {
        Settings {
            virt_type: VirtType::Qemu,
            console_dir: "/console".into(),
            seeds_dir: "/simulated/seeds".into(),
            starts_at_once: STARTS_AT_ONCE,
            migration_address: migration_address.into(),
            version: "simulated".to_owned(),
            kernel: "simulated".to_owned(),
            boot_id: String::new(),
            system_uuid: String::new(),
            networks: BTreeMap::new(),
            pool_directories: BTreeMap::new(),
            new_host_image: None,
            ceph: None,
            reserved_memory_mib: None,
            image_proxy: None,
            firmware: firmware::Places {
                tpms: "/simulated/swtpm".into(),
                variables: "/simulated/nvram".into(),
            },
        }
    }

    pub fn console_log(&self, vm: Uid) -> PathBuf {
        self.console_dir.join(format!("{vm}.log"))
    }

    /// The VM's seed disk, if it has one.
    pub fn seed(&self, vm: &Vm) -> Option<PathBuf> {
        vm.spec.cloud_init.is_some().then(|| seeds::path(&self.seeds_dir, vm.uid()))
    }
}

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
    view: NodeView,
    view_out: watch::Sender<Arc<NodeView>>,
    memories: BTreeMap<Uid, VmMemory>,
    works: JoinSet<Done>,
    /// Volumes that are being worked on, and how to cancel that.
    volumes_busy: BTreeMap<Uid, CancellationToken>,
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

/// The result of work on a volume. It is kept until the view shows it.
struct VolumeSaid {
    report: VolumeReport,
    /// The revision at which the leader has stored it.
    taken: Option<Revision>,
}

/// The result of some work.
enum Done {
    Guest(Uid, guests::GuestDone),
    Volumes(Vec<(Uid, Option<VolumeReport>)>),
    Pools(BTreeMap<Name, volumes::PoolCheck>),
    Hangs(hangs::Probe),
    Flush(Uid, hangs::Flush),
    Hardware(BTreeSet<String>),
    Storage(Box<storage_facts::Survey>),
}

impl Agent {
    pub fn new(deps: Deps) -> (Self, SharedView) {
        let (view_out, view_in) = watch::channel(Arc::new(NodeView::default()));
        let agent = Agent {
            deps: Arc::new(deps),
            session: 0,
            view: NodeView::default(),
            view_out,
            memories: BTreeMap::new(),
            works: JoinSet::new(),
            volumes_busy: BTreeMap::new(),
            volume_reports: BTreeMap::new(),
            volumes_wait: BTreeMap::new(),
            payload: Arc::default(),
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
        (agent, view_in)
    }

    /// Runs until it is dropped. Returns only when this daemon may no longer act for the node.
    pub async fn run(mut self) -> AgentError {
        let error = match self.begin().await {
            Err(error) => error,
            Ok(mut stream) => {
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
                self.serve(&mut stream).await
            }
        };
        tracing::error!(%error, "the agent has stopped; the VMs keep running");
        error
    }

    /// Reads the assignments and opens a session. From then on, delayed reports of an earlier daemon of this node are
    /// refused.
    async fn begin(&mut self) -> Result<Box<dyn AssignmentStream>, AgentError> {
        loop {
            let stream = self.open_stream().await?;
            let known = self.view.node.as_ref().map_or(0, |n| n.status.session);
            self.session = known + 1;
            // The guests of the daemon before still use these addresses and keys.
            if let Some(node) = &self.view.node {
                self.facts.ceph.clone_from(&node.status.facts.ceph);
                self.facts.storage.clone_from(&node.status.facts.storage);
                self.facts.hardware_problems.clone_from(&node.status.facts.hardware_problems);
                self.hangs.resume(&node.status.facts.storage, &self.view, &self.deps.me);
                // Guests that have ended with their host have not crashed.
                if node.status.facts.boot_id != self.deps.settings.boot_id {
                    for (uid, vm) in &self.view.vms {
                        let memory = self.memories.entry(*uid).or_default();
                        memory.follow(vm);
                        memory.running_since = None;
                    }
                }
                self.facts.addresses.clone_from(&node.status.facts.addresses);
            }
            self.facts = self.look_at_host().await;
            let known = self.deps.pools.now();
            let pools = volumes::look(&known, self.known_volumes());
            if let Ok(pools) = tokio::time::timeout(POOLS_FIRST, pools).await {
                self.record_pools(pools);
            }
            match self.send(Vec::new(), Vec::new(), Some(self.facts.clone()), None).await {
                Ok(_) => {
                    self.view.session = self.session;
                    self.view_out.send_replace(Arc::new(self.view.clone()));
                    return Ok(stream);
                }
                Err(LinkError::Rejected(refusal)) if refusal.rule == "stale-session" => {
                    // An earlier daemon's session was stored only now. Read it, and open a later one.
                    tracing::warn!(%refusal, "opening a later session");
                }
                Err(LinkError::Rejected(refusal)) => {
                    let (node, detail) = (self.deps.me.clone(), refusal.to_string());
                    return Err(AgentError::Refused { node, detail });
                }
                Err(error) => tracing::warn!(%error, "can't open a session yet"),
            }
            tokio::time::sleep(RECONNECT_AFTER).await;
        }
    }

    /// Opens the stream of assignments and processes its first message, which holds everything.
    async fn open_stream(&mut self) -> Result<Box<dyn AssignmentStream>, AgentError> {
        loop {
            match self.try_open_stream().await {
                Ok(stream) => return Ok(stream),
                Err(LinkError::Rejected(refusal)) => {
                    let (node, detail) = (self.deps.me.clone(), refusal.to_string());
                    return Err(AgentError::Refused { node, detail });
                }
                Err(error) => tracing::debug!(%error, "no assignments yet"),
            }
            tokio::time::sleep(RECONNECT_AFTER).await;
        }
    }

    async fn try_open_stream(&mut self) -> Result<Box<dyn AssignmentStream>, LinkError> {
        let guests = self.deps.hypervisor.guests().await.unwrap_or_default();
        let uids = guests.iter().map(|g| g.uid).collect();
        let mut stream = self.deps.link.assignments(&self.deps.me, uids).await?;
        let first = stream.next().await?;
        self.take(first)?;
        Ok(stream)
    }

    /// Applies assignments, unless they come from a coordinator of an earlier incarnation.
    fn take(&mut self, told: Assignments) -> Result<(), LinkError> {
        if !self.deps.incarnation.admits(told.incarnation) {
            let past = format!(
                "the coordinator is in incarnation {} of the cluster, and a later one has begun",
                told.incarnation
            );
            return Err(LinkError::Unavailable(past));
        }
        let pools = told.ceph.is_some() || told.pools.is_some();
        self.view.take(told);
        if pools {
            // The pools need a new key at once. If this fails, the task for Ceph's programs repeats and reports it.
            if let Some((access, places)) = self.view.ceph.as_ref().zip(self.deps.settings.ceph.as_ref()) {
                drop(ceph::write_files(access, places));
            }
            self.deps.pools.follow(self.view.ceph.as_ref(), &self.view.pools);
            self.pools_at = Instant::now();
        }
        self.view_out.send_replace(Arc::new(self.view.clone()));
        let (view, seeds_dir) = (&self.view, &self.deps.settings.seeds_dir);
        self.memories.retain(|uid, memory| {
            let stays = view.vms.contains_key(uid) || memory.doing.is_some();
            if !stays {
                seeds::remove(seeds_dir, *uid);
            }
            stays
        });
        Ok(())
    }

    async fn serve(&mut self, stream: &mut Box<dyn AssignmentStream>) -> AgentError {
        let mut wakeups = self.deps.hypervisor.wakeups();
        let mut facts_at = Instant::now() + Duration::from_secs(60);
        let (mut network_health, mut addresses) =
            (self.deps.network_health.clone(), self.deps.addresses.clone());
        let mut known_guests_asked = Instant::now();
        loop {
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
            let ask_again =
                !self.unknown_guests.is_empty() && known_guests_asked.elapsed() > Duration::from_secs(30);
            // Otherwise something may wait for a newer revision alone.
            let is_settled = was_covered
                && lease.covers(self.view.revision)
                && self.pending.is_empty()
                && self.volume_reports.is_empty()
                && self.reported_at.is_none_or(|(revision, _)| revision <= self.view.revision)
                && !self.view.count_guests;
            tokio::select! {
                biased;
                told = bookmarks::skip(&mut **stream, &mut self.view, &self.view_out, is_settled), if !ask_again => match told.and_then(|told| self.take(told)) {
                    Ok(()) => {}
                    Err(error) => {
                        tracing::info!(%error, "the stream of assignments has ended; opening it again");
                        match self.open_stream().await {
                            Ok(opened) => *stream = opened,
                            Err(error) => return error,
                        }
                    }
                },
                Some(done) = self.works.join_next(), if !self.works.is_empty() => match done {
                    Ok(done) => self.finish(done),
                    Err(error) => std::panic::resume_unwind(error.into_panic()),
                },
                _ = wakeups.changed() => {}
                Ok(()) = addresses.changed() => {}
                () = self.deps.uploads.unattended() => self.volumes_wait.clear(),
                Ok(()) = network_health.changed() => {}
                () = tokio::time::sleep_until(requeue_at) => {}
            }
            if ask_again {
                known_guests_asked = Instant::now();
                if let Ok(opened) = self.try_open_stream().await {
                    *stream = opened;
                }
            }
        }
    }

    fn finish(&mut self, done: Done) {
        match done {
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
            Done::Volumes(reports) => {
                for (uid, report) in reports {
                    self.volumes_busy.remove(&uid);
                    let Some(report) = report else { continue };
                    if !report.status.reason.is_empty() {
                        self.volumes_wait.insert(uid, Instant::now() + VOLUME_AGAIN_AFTER);
                    }
                    self.volume_reports.insert(uid, VolumeSaid { report, taken: None });
                }
            }
        }
    }

    fn record_pools(&mut self, checks: BTreeMap<Name, volumes::PoolCheck>) {
        self.hangs.record_pools(&checks);
        self.facts.storage.pools = checks.into_iter().map(|(pool, check)| (pool, check.state)).collect();
    }

    async fn look_at_host(&self) -> NodeFacts {
        let settings = &self.deps.settings;
        let mut facts = NodeFacts {
            version: settings.version.clone(),
            kernel: settings.kernel.clone(),
            boot_id: settings.boot_id.clone(),
            system_uuid: settings.system_uuid.clone(),
            networks: settings.networks.clone(),
            pool_directories: settings.pool_directories.clone(),
            reserved_memory_mib: settings.reserved_memory_mib,
            listen_address: settings.migration_address.parse().ok(),
            level: pvc_model::feature::OURS.newest,
            new_host_image: settings.new_host_image.as_ref().map(StoredImage::described).unwrap_or_default(),
            network_health: self.deps.network_health.borrow().clone(),
            ..self.facts.clone()
        };
        match self.deps.hypervisor.facts().await {
            Ok(host) => {
                facts.cpus = host.cpus;
                facts.memory_mib = host.memory_mib;
                facts.hypervisor = format!("{}, {}", host.hypervisor, host.emulator);
                facts.machines = host.machines.into_iter().collect();
                facts.cpu = host.cpu;
                facts.cpu_models = host.cpu_models.into_iter().collect();
                facts.cpu_flags = host.cpu_flags.into_iter().collect();
                facts.problem.clone_from(&self.hangs.disk_problem);
            }
            Err(error) => facts.problem = error.to_string(),
        }
        facts
    }

    async fn send(
        &self,
        vms: Vec<VmReport>,
        volumes: Vec<VolumeReport>,
        facts: Option<NodeFacts>,
        count: Option<GuestCount>,
    ) -> Result<Revision, LinkError> {
        let report = Report {
            node: self.deps.me.clone(),
            session: self.session,
            vms,
            volumes,
            facts,
            count,
            request_id: (self.deps.request_id)(),
        };
        self.deps.link.report(report).await
    }

    /// Checks the pools from time to time, in a task of its own, so that a pool that hangs delays nothing else.
    fn look_at_pools(&mut self, now: Instant) {
        if self.pools_busy || now < self.pools_at {
            return;
        }
        (self.pools_busy, self.pools_at) = (true, now + POOLS_EVERY);
        let (deps, known) = (self.deps.clone(), self.known_volumes());
        let mine = self.view.volumes().filter(|volume| volumes::has_work_here(volume, &deps.me));
        let mine: BTreeSet<Uid> = mine.map(|volume| volume.meta.uid).collect();
        deps.uploads.retain(|volume| mine.contains(volume));
        let pools = deps.pools.now();
        self.works.spawn(async move {
            for pool in pools.values() {
                pool.sweep(&mine).await;
            }
            Done::Pools(volumes::look(&pools, known).await)
        });
    }

    /// The volumes that must exist, by pool.
    fn known_volumes(&self) -> BTreeMap<Name, Vec<Uid>> {
        let mut known: BTreeMap<Name, Vec<Uid>> = BTreeMap::new();
        for volume in self.view.volumes().filter(|volume| volume.status.phase == VolumePhase::Ready) {
            known.entry(volume.spec.pool.clone()).or_default().push(volume.meta.uid);
        }
        known
    }

    /// Begins the next piece of work for each volume that this node works on.
    fn reconcile_volumes(&mut self) {
        let view = &self.view;
        let now = Instant::now();
        // Forget reports that the view already shows, and those of volumes without work. If there is still work, it is
        // tried again.
        self.volume_reports.retain(|uid, said| {
            said.taken.is_none_or(|taken| view.revision < taken)
                && view.volumes().any(|v| v.meta.uid == *uid && volumes::has_work_here(v, &self.deps.me))
        });
        self.volumes_wait.retain(|_, until| now < *until);
        // What is to be deleted need not be finished before.
        let unwanted = |volume: &&Volume| {
            let status = &volume.status;
            let cancelled = |snapshot: &VolumeSnapshot| snapshot.deleting && !snapshot.ready;
            status.phase == VolumePhase::Deleting
                || status.task.is_none() && status.snapshots.iter().any(cancelled)
        };
        for volume in view.volumes().filter(unwanted) {
            self.volumes_wait.remove(&volume.meta.uid);
            if let Some(work) = self.volumes_busy.get(&volume.meta.uid) {
                work.cancel();
            }
        }
        let pools = &self.facts.storage.pools;
        let must_yield = |volume: &Volume| volumes::must_yield(volume, view, &self.deps.me, pools);
        for (uid, work) in &self.volumes_busy {
            if view.volumes().find(|volume| volume.meta.uid == *uid).is_none_or(must_yield) {
                work.cancel();
            }
        }
        let busy = view.volumes().filter(|v| self.volumes_busy.contains_key(&v.meta.uid));
        let mut transfers = busy.filter(|v| volumes::is_transfer(v, view)).count();
        let mut others = self.volumes_busy.len() - transfers;
        let has_turn = |volume: &&Volume| {
            let (count, max) = match volumes::is_transfer(volume, view) {
                true => (&mut transfers, TRANSFERS_MAX),
                false => (&mut others, WORKS_MAX),
            };
            *count += 1;
            *count <= max
        };
        let due: Vec<_> = view
            .volumes()
            .filter(|v| volumes::has_work_here(v, &self.deps.me))
            .filter(|v| !self.volumes_busy.contains_key(&v.meta.uid))
            .filter(|v| !self.volume_reports.contains_key(&v.meta.uid))
            .filter(|v| !self.volumes_wait.contains_key(&v.meta.uid))
            .filter(|v| !must_yield(v))
            .filter(|v| !v.copied_from().is_some_and(|guest| self.awaits_disks(guest)))
            .filter(has_turn)
            .cloned()
            .collect();
        // The work may now belong to another node: the leader gives away the work of a silent node, and this one may
        // learn of that late. So nothing is begun unless the lease covers the view.
        if due.is_empty() || !self.deps.lease.covers(view.revision) {
            return;
        }
        let (view, pools) = (Arc::new(view.clone()), self.deps.pools.now());
        for volume in due {
            let uid = volume.meta.uid;
            if self.volumes_busy.contains_key(&uid) {
                continue;
            }
            let live = LiveSnapshot::of(&volume, &view, &self.deps.me);
            let uids =
                live.as_ref().map_or(vec![uid], |live| live.volumes.iter().map(|v| v.meta.uid).collect());
            let task = volume.status.task.clone();
            let (view, pools, payload) = (view.clone(), pools.clone(), self.payload.clone());
            let (forget, lease) = (self.payload.clone(), self.deps.lease.clone());
            let called_off = CancellationToken::new();
            self.volumes_busy.extend(uids.iter().map(|uid| (*uid, called_off.clone())));
            let (hypervisor, uploads) = (self.deps.hypervisor.clone(), self.deps.uploads.clone());
            let proxy = self.deps.settings.image_proxy.clone();
            self.works.spawn(async move {
                let progress =
                    move |p: link::WorkProgress| drop(payload.lock().progress.insert(p.task.clone(), p));
                // The work is cancelled when the lease expires, because another node may get it then.
                let cancel = called_off.clone();
                let work = async {
                    let Some(live) = live else {
                        return vec![(
                            uid,
                            volumes::work(volume, view, pools, uploads, proxy, progress, cancel).await,
                        )];
                    };
                    let work = volumes::attended(volume.status.task.clone(), progress, cancel);
                    live.take(hypervisor, pools, &work).await
                };
                let reports = tokio::select! {
                    biased;
                    reports = work => reports,
                    () = lease.lapsed() => {
                        called_off.cancel();
                        uids.into_iter().map(|uid| (uid, None)).collect()
                    }
                };
                if let Some(task) = task {
                    forget.lock().progress.remove(&task);
                }
                Done::Volumes(reports)
            });
        }
    }

    /// Whether a report was sent a moment ago and the view does not show it yet.
    fn report_on_its_way(&self) -> bool {
        self.reported_at
            .is_some_and(|(revision, at)| self.view.revision < revision && at.elapsed() < REPORT_AGAIN_AFTER)
    }
}
