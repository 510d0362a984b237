//! The daemon's side of the guard. The keeper arms the guard if the administrator wants that, and then tells the leader
//! that it may rely on it. It renews the guard's deadline ("pets" it) as long as there is a lease. It disarms the guard
//! only when the leader no longer relies on it.
//!
//! ```text
//! arm the guard ──▶ report it ──▶ (relied on) ──▶ withdraw the report ──▶ wait for its commit ──▶ disarm the guard
//! ```
//! What must never happen: petting the guard for any reason other than an acknowledged heartbeat; disarming the guard
//! while the leader may still believe that it is armed.

use std::sync::Arc;
use std::time::Duration;

use pvc_model::guard::{Guard, Isolation};
use pvc_model::{Name, fence};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Answer, Armed, Ask, GuardPort, strike_after};
use crate::agent::SharedView;
use crate::agent::lease::{Lease, Restraint};
use crate::agent::link::{CoordinatorLink, LinkError};
use crate::agent::view::NodeView;
use crate::leave::order_to_power_off;

/// How often the keeper pets and checks the guard.
const EVERY: Duration = Duration::from_millis(250);
/// How often it checks when nothing can be done.
const IDLE: Duration = Duration::from_secs(2);
/// A report that the leader did not accept is repeated after this time.
const AGAIN: Duration = Duration::from_secs(1);
/// How long a stopping daemon waits for the leader to accept that the guard will be disarmed.
const STOP_WITHIN: Duration = Duration::from_secs(4);

pub struct Deps {
    pub me: Name,
    pub link: Arc<dyn CoordinatorLink>,
    pub lease: Lease,
    pub view: SharedView,
    pub port: Arc<dyn GuardPort>,
}

/// The result of a report to the leader.
enum Said {
    Taken(Option<Guard>),
    NotTaken,
}

/// When to check again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Soon,
    /// Nothing can be done now.
    Later,
    /// Nothing has to be done before the view changes.
    WhenTold,
}

pub struct Keeper {
    deps: Deps,
    stop: watch::Receiver<bool>,
    /// The guard may be armed, perhaps by an earlier daemon of this host.
    maybe_armed: bool,
    /// The leader no longer relies on the guard, and nothing was reported since. So the guard may be disarmed.
    released: bool,
    saying: JoinSet<Said>,
    said: Option<(Option<Guard>, Instant)>,
    trouble: String,
}

impl Keeper {
    /// The keeper ends when `stop` has become true and the guard is disarmed.
    pub fn new(deps: Deps, stop: watch::Receiver<bool>) -> Self {
        deps.lease.restrain(Restraint::Strikes);
        Keeper {
            deps,
            stop,
            maybe_armed: true,
            released: false,
            saying: JoinSet::new(),
            said: None,
            trouble: String::new(),
        }
    }

    /// Runs until the daemon stops, or is dropped.
    pub async fn run(mut self) {
        loop {
            let stopping = *self.stop.borrow_and_update();
            let view = self.deps.view.borrow_and_update().clone();
            let next = self.pass(&view, stopping).await;
            if stopping && next != Next::Soon {
                return;
            }
            let pause = if next == Next::Soon { EVERY } else { IDLE };
            tokio::select! {
                // While there is work, the next regular check is soon enough to see changes of the view.
                () = tokio::time::sleep(pause), if next != Next::WhenTold => {}
                changed = self.deps.view.changed(), if next == Next::WhenTold => if changed.is_err() {
                    // The agent is being restarted. Its last view is still valid.
                    tokio::time::sleep(IDLE).await;
                },
                // A guard that is striking must learn of the new lease before guests are started.
                () = self.deps.lease.came_alive() => {}
                changed = self.stop.changed() => if changed.is_err() { return },
                Some(said) = self.saying.join_next(), if !self.saying.is_empty() => {
                    self.released |= matches!(said, Ok(Said::Taken(None)));
                }
            }
        }
    }

    /// Does what is necessary now, and returns when to check again.
    async fn pass(&mut self, view: &NodeView, stopping: bool) -> Next {
        let isolation = view.node.as_ref().map(|node| node.spec.isolation);
        let stored = view.node.as_ref().and_then(|node| node.status.guard.clone());
        // In a shutdown of the cluster, the last daemons stop when there is no leader any more.
        let wanted = isolation == Some(Isolation::Stop) && !stopping && order_to_power_off(view).is_none();
        if !wanted && !self.maybe_armed && stored.is_none() {
            return Next::WhenTold;
        }
        let due = strike_after(fence::delay(view.fence_delay_seconds));
        // It never strikes later than the leader may believe.
        let promised = stored.as_ref().map_or(due, |guard| guard.strike_after.min(due));
        let answer = self.ask(wanted, promised).await;
        // After a change of the fence delay, it is withdrawn, disarmed and armed again.
        let is_current = |answer: &Answer| answer.strike_after == due || !answer.adjustable;
        let relied =
            answer.as_ref().filter(|answer| wanted && answer.armed && !answer.stopping && is_current(answer));
        if let Some(guard) = relied.map(Answer::guard) {
            (self.maybe_armed, self.released) = (true, false);
            if stored.as_ref() != Some(&guard) {
                self.say(view, Some(guard));
            }
            return Next::Soon;
        }
        self.let_go(view, stored.is_some(), answer.as_ref()).await
    }

    /// Pets the guard if there is a lease. None: the guard does not answer.
    async fn ask(&mut self, wanted: bool, strike_after: Duration) -> Option<Answer> {
        let end = self.deps.lease.covered_until(pvc_model::Revision::MAX);
        let ask = match end.map(|end| self.deps.port.by_its_clock(end)) {
            Some(until) if wanted => Ask::Arm(Armed { until, strike_after }),
            Some(until) => Ask::Pet { until },
            None => Ask::Look,
        };
        let trouble = match self.deps.port.ask(ask).await {
            Ok(answer) => {
                self.trouble.clear();
                self.deps.lease.restrain(match end {
                    _ if !answer.armed => Restraint::Nobody,
                    Some(end) => Restraint::LetsBe(end),
                    None => Restraint::Strikes,
                });
                return Some(answer);
            }
            Err(error) => error.to_string(),
        };
        // Guests may start although no guard would stop them: a missing guard must not keep them from running.
        self.deps.lease.restrain(Restraint::Nobody);
        if wanted && self.trouble != trouble {
            tracing::error!(
                trouble,
                "this host's VMs must stop when it is cut off, but no guard would stop them"
            );
        }
        self.trouble = trouble;
        None
    }

    /// The guard can't be relied on, or is no longer wanted. Tells the leader, and disarms the guard when that is
    /// committed.
    async fn let_go(&mut self, view: &NodeView, stored: bool, answer: Option<&Answer>) -> Next {
        match answer {
            // The leader does not rely on it, and no report is under way.
            Some(answer) if !answer.armed && !stored && self.saying.is_empty() => {
                self.maybe_armed = false;
                return Next::Later;
            }
            // The same for a guard that does not answer. But it may be armed, and it may come back.
            None if !stored && self.saying.is_empty() => return Next::Later,
            _ => {}
        }
        if !self.released {
            self.say(view, None);
        } else if self.saying.is_empty() && answer.is_some_and(|answer| answer.armed) {
            match self.deps.port.ask(Ask::Disarm).await {
                Ok(_) => self.maybe_armed = false,
                Err(error) => tracing::error!(%error, "the guard is not disarmed yet"),
            }
        }
        Next::Soon
    }

    /// Reports to the leader, one report at a time. It does so in a task of its own, because the answer may take long.
    fn say(&mut self, view: &NodeView, guard: Option<Guard>) {
        let Some(node) = &view.node else { return };
        let said = self.said.as_ref().is_some_and(|(word, at)| *word == guard && at.elapsed() < AGAIN);
        if !self.saying.is_empty() || said || view.session == 0 {
            return;
        }
        self.said = Some((guard.clone(), Instant::now()));
        let (link, me) = (self.deps.link.clone(), self.deps.me.clone());
        let (session, after) = (view.session, node.status.guard_words);
        self.saying.spawn(async move {
            match link.report_guard(&me, session, after, guard.clone()).await {
                Ok(_) => {
                    match &guard {
                        Some(guard) => tracing::info!(%guard, "the cluster relies on this host's guard"),
                        None => tracing::info!("the cluster no longer relies on this host's guard"),
                    }
                    Said::Taken(guard)
                }
                Err(LinkError::Rejected(refusal)) => {
                    tracing::debug!(%refusal, "the leader refused the report about the guard");
                    Said::NotTaken
                }
                Err(error) => {
                    tracing::debug!(%error, "the leader may not have accepted the report about the guard");
                    Said::NotTaken
                }
            }
        });
    }
}

/// Disarms the guard when a daemon is stopped in an orderly way, so that its guests continue to run. If no leader can
/// be reached, the guard stays armed and will stop them.
pub async fn stop(stops: &watch::Sender<bool>, keeper: tokio::task::JoinHandle<()>) {
    stops.send_replace(true);
    let aborted = keeper.abort_handle();
    if tokio::time::timeout(STOP_WITHIN, keeper).await.is_err() {
        aborted.abort();
        tracing::error!(
            "no leader could be reached: this host's guard stays armed, and will stop the VMs soon"
        );
    }
}
