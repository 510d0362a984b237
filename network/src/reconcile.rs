//! Runs the parts, each in a task of its own, so that a slow or blocked part does not delay the others.
//!
//! What must never happen here: giving a part an older plan after a newer one; a pass whose result is lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pvc_model::network::host::{GatewayRole, HostPlan};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::reconciler::{Blocked, Outcome, Reconciler};

/// How often a part that is in order is checked, if no event has announced a change.
const RESYNC_INTERVAL: Duration = Duration::from_secs(3);
/// The pause after a pass that has changed something.
const AGAIN: Duration = Duration::from_millis(50);
/// The pause after the first failure. It doubles with each further failure.
const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// A pass that takes longer than this is aborted and tried again.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(60);
/// A problem is reported to users only after it has lasted this long, because a normal start also takes some time.
const TOLD_AFTER: Duration = Duration::from_secs(5);
/// A report names at most this many repairs: the newest.
const REPAIR_WORDS_MAX: usize = 8;

/// The health of this host's part of the client networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    pub parts: BTreeMap<&'static str, PartHealth>,
    /// How many passes have repaired something that somebody else had changed, since the daemon started.
    pub repairs: u64,
    /// The last repair as text: "links: made vmbr1001".
    pub last_repair: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartHealth {
    /// The gateway role and epoch of the last plan that was fully applied.
    pub settled: Option<(GatewayRole, u64)>,
    /// The present problem, if it has lasted for a while. Otherwise empty.
    pub problem: String,
}

impl Health {
    /// Whether all parts are prepared for this node to become the primary after that epoch.
    pub fn is_ready(&self, epoch: u64) -> bool {
        self.parts.values().all(|part| part.settled == Some((GatewayRole::Ready, epoch)))
    }

    /// All problems that have lasted for a while: "frr: bgpd does not run". Empty: there are none.
    pub fn problems(&self) -> String {
        let problems = self.parts.iter().filter(|(_, part)| !part.problem.is_empty());
        let words: Vec<String> = problems.map(|(name, part)| format!("{name}: {}", part.problem)).collect();
        words.join("; ")
    }
}

/// The running parts. Dropping this stops them, and leaves the host as it is.
pub struct ReconcileLoops {
    tasks: Vec<JoinHandle<()>>,
    health: watch::Sender<Health>,
    plan: watch::Receiver<Option<Arc<HostPlan>>>,
}

impl ReconcileLoops {
    /// Nothing is done before there is a first plan.
    pub fn new(plan: watch::Receiver<Option<Arc<HostPlan>>>) -> Self {
        ReconcileLoops { tasks: Vec::new(), health: watch::Sender::default(), plan }
    }

    /// Starts to run a part. `wake` signals that something it manages has changed.
    pub fn add(&mut self, part: Box<dyn Reconciler>, wake: Arc<Notify>) {
        self.add_on(part, wake, &Handle::current());
    }

    /// The same, on another runtime.
    pub fn add_on(&mut self, part: Box<dyn Reconciler>, wake: Arc<Notify>, runtime: &Handle) {
        let name = part.name();
        self.health.send_modify(|health| drop(health.parts.insert(name, PartHealth::default())));
        let reconciling = ReconcileLoop { part, wake, plan: self.plan.clone(), health: self.health.clone() };
        self.tasks.push(runtime.spawn(reconciling.run()));
    }

    pub fn health(&self) -> watch::Receiver<Health> {
        self.health.subscribe()
    }
}

impl Drop for ReconcileLoops {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

struct ReconcileLoop {
    part: Box<dyn Reconciler>,
    wake: Arc<Notify>,
    plan: watch::Receiver<Option<Arc<HostPlan>>>,
    health: watch::Sender<Health>,
}

impl ReconcileLoop {
    async fn run(mut self) {
        let name = self.part.name();
        let mut settled: Option<Arc<HostPlan>> = None;
        let mut failing: Option<(Instant, Duration, String)> = None;
        loop {
            let plan = self.plan.borrow_and_update().clone();
            let Some(plan) = plan else {
                if self.plan.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let pass = timeout(RECONCILE_TIMEOUT, self.part.reconcile(&plan)).await;
            let outcome = pass.unwrap_or_else(|_| {
                Err(Blocked::new(format!("it did not finish within {} s", RECONCILE_TIMEOUT.as_secs())))
            });
            let wait = match outcome {
                Ok(Outcome::Settled) => {
                    if failing.take().is_some() {
                        tracing::info!(part = name, "works again");
                    }
                    let complaint = self.part.complaint();
                    self.note(|part| {
                        part.settled = Some((plan.gateway_role, plan.epoch));
                        part.problem = complaint;
                    });
                    settled = Some(plan);
                    RESYNC_INTERVAL
                }
                Ok(Outcome::Progressed(done)) => {
                    failing = None;
                    tracing::info!(part = name, done = done.join(", "), "the host's networks were changed");
                    // The same plan was fully applied before, so somebody else has changed something since.
                    if settled.as_ref().is_some_and(|before| Arc::ptr_eq(before, &plan)) {
                        self.repaired(name, &done);
                    }
                    AGAIN
                }
                Err(Blocked { reason }) => {
                    let (since, wait, said) =
                        failing.take().unwrap_or((Instant::now(), RETRY_FIRST, String::new()));
                    if said != reason {
                        tracing::warn!(
                            part = name,
                            reason,
                            "could not apply the network configuration; trying again"
                        );
                    }
                    if since.elapsed() >= TOLD_AFTER {
                        self.note(|part| part.problem.clone_from(&reason));
                    }
                    failing = Some((since, (wait * 2).min(RETRY_MAX), reason));
                    wait
                }
            };
            tokio::select! {
                changed = self.plan.changed() => if changed.is_err() { return },
                () = self.wake.notified() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    fn note(&self, change: impl FnOnce(&mut PartHealth)) {
        self.health.send_if_modified(|health| {
            let part = health.parts.entry(self.part.name()).or_default();
            let before = part.clone();
            change(part);
            *part != before
        });
    }

    fn repaired(&self, name: &str, done: &[String]) {
        let newest = done.len().saturating_sub(REPAIR_WORDS_MAX);
        let words = format!("{name}: {}", done[newest..].join(", "));
        tracing::warn!(part = name, done = words, "repaired what another program had changed");
        self.health.send_modify(|health| {
            health.repairs += 1;
            health.last_repair = words;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use async_trait::async_trait;
    use parking_lot::Mutex;

    /// A simulated host: its gateway role, and whether changes fail.
    #[derive(Default)]
    struct Host {
        is: Option<GatewayRole>,
        stuck: bool,
        passes: u32,
    }

    struct Toy(Arc<Mutex<Host>>);

    #[async_trait]
    impl Reconciler for Toy {
        fn name(&self) -> &'static str {
            "toy"
        }

        async fn reconcile(&mut self, plan: &HostPlan) -> Result<Outcome, Blocked> {
            let mut host = self.0.lock();
            host.passes += 1;
            if host.stuck {
                return Err(Blocked::new("it is stuck"));
            }
            if host.is == Some(plan.gateway_role) {
                return Ok(Outcome::Settled);
            }
            host.is = Some(plan.gateway_role);
            Ok(Outcome::Progressed(vec![format!("became {:?}", plan.gateway_role)]))
        }
    }

    struct Lab {
        host: Arc<Mutex<Host>>,
        plan: watch::Sender<Option<Arc<HostPlan>>>,
        wake: Arc<Notify>,
        loops: ReconcileLoops,
    }

    fn lab() -> Lab {
        let host: Arc<Mutex<Host>> = Arc::default();
        let (plan, plans) = watch::channel(None);
        let wake = Arc::new(Notify::new());
        let mut loops = ReconcileLoops::new(plans);
        loops.add(Box::new(Toy(host.clone())), wake.clone());
        Lab { host, plan, wake, loops }
    }

    impl Lab {
        fn plan(&self, gateway_role: GatewayRole, epoch: u64) {
            self.plan.send_replace(Some(Arc::new(HostPlan { gateway_role, epoch, ..HostPlan::default() })));
        }

        async fn until(&self, what: impl FnMut(&Health) -> bool) -> Health {
            let mut health = self.loops.health();
            let reached = timeout(Duration::from_secs(60), health.wait_for(what)).await;
            reached.expect("in time").expect("it runs").clone()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_done_before_there_is_a_plan() {
        let lab = lab();
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(lab.host.lock().passes, 0);
        lab.plan(GatewayRole::Standby, 1);
        let health = lab.until(|health| health.parts["toy"].settled.is_some()).await;
        assert_eq!((health.repairs, health.is_ready(1)), (0, false));
        lab.plan(GatewayRole::Ready, 2);
        lab.until(|health| health.is_ready(2)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn what_somebody_else_changed_is_put_right_and_told() {
        let lab = lab();
        lab.plan(GatewayRole::Primary, 1);
        lab.until(|health| health.parts["toy"].settled.is_some()).await;
        lab.host.lock().is = None;
        lab.wake.notify_one();
        let health = lab.until(|health| health.repairs > 0).await;
        assert_eq!(health.last_repair, "toy: became Primary");
        // A change because of a new plan is not a repair.
        lab.plan(GatewayRole::Standby, 1);
        lab.until(|health| health.parts["toy"].settled == Some((GatewayRole::Standby, 1))).await;
        assert_eq!(lab.loops.health().borrow().repairs, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn what_lasts_is_told_and_tried_again_more_seldom() {
        let lab = lab();
        lab.host.lock().stuck = true;
        lab.plan(GatewayRole::Standby, 1);
        let begun = Instant::now();
        let health = lab.until(|health| !health.parts["toy"].problem.is_empty()).await;
        assert_eq!(health.parts["toy"].problem, "it is stuck");
        assert!(begun.elapsed() >= TOLD_AFTER);
        let before = lab.host.lock().passes;
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(lab.host.lock().passes - before <= 13, "each {RETRY_MAX:?} at most");
        lab.host.lock().stuck = false;
        lab.until(|health| health.parts["toy"].problem.is_empty()).await;
    }
}
