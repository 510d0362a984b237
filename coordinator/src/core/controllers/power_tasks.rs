//! Carries out the tasks that change a node's power, each stage in the background. A stage begins by reading the power, so the
//! next leader can repeat it. The rules are in `pvc_model::command::power`.
//!
//! What must never happen here: an order without a quorum, against `may_order_power`, or to a BMC that is no longer the node's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::bmc::{PowerChange, PowerOrder};
use pvc_model::change::Collection;
use pvc_model::command::{PowerReport, may_order_power};
use pvc_model::fence::{BMC_CONTRADICTED, FencePhase, ProofKind, is_worked_on};
use pvc_model::task::Subject;
use pvc_model::{Command, Name, Rejection, Timestamp, World};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::super::coordinator::Coordinator;
use super::super::leader::next_leader;
use super::super::leader_context::LeaderContext;
use super::super::power::{BmcAccess, PowerError, PowerState, Switched};
use super::{ACTOR, Controller, Outcome};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// How long a failing BMC is tried again: before any order, and once the host may have lost its power.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const ORDERED_RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// A host that has booted reports that to a new leader within this time.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const STILL_ANSWERED: &str =
    "the node still answered when its BMC read off: the BMC may belong to another server";

pub(super) struct PowerTasks {
    coordinator: Coordinator,
    /// Tasks for which an earlier leader may have sent orders.
    inherited: BTreeSet<Name>,
    /// The last stage of each running task that this leader has begun.
    begun: BTreeMap<Name, u32>,
    stages: JoinSet<()>,
}

impl PowerTasks {
    pub fn new(coordinator: Coordinator) -> Self {
        let inherited = coordinator.world().running_node_tasks().map(|task| task.meta.name.clone()).collect();
        PowerTasks { coordinator, inherited, begun: BTreeMap::new(), stages: JoinSet::new() }
    }
}

#[async_trait]
impl Controller for PowerTasks {
    const NAME: &'static str = "power-tasks";
    const READS: &'static [Collection] = &[Collection::Tasks];

    async fn reconcile(&mut self) -> Outcome {
        while self.stages.try_join_next().is_some() {}
        let world = self.coordinator.world();
        let before = std::mem::take(&mut self.begun);
        for task in world.running_node_tasks() {
            let (Some(change), Subject::Node { name: node, .. }) = (task.kind.power(), &task.subject) else {
                continue;
            };
            let name = &task.meta.name;
            self.begun.insert(name.clone(), task.stage);
            if before.get(name) != Some(&task.stage) {
                let stage = Stage {
                    leader: self.coordinator.clone(),
                    task: name.clone(),
                    started: task.started,
                    index: task.stage,
                    node: node.clone(),
                    change: change.clone(),
                    remark: if task.message == STILL_ANSWERED { STILL_ANSWERED } else { "" },
                    is_inherited: self.inherited.contains(name),
                };
                self.stages.spawn(stage.run());
            }
        }
        Outcome::Settled
    }

    fn timer(&self) -> Option<Duration> {
        None
    }
}

/// One stage of one task.
struct Stage {
    leader: Coordinator,
    task: Name,
    started: Timestamp,
    index: u32,
    node: Name,
    change: PowerChange,
    /// For the task's message.
    remark: &'static str,
    is_inherited: bool,
}

impl Stage {
    async fn run(mut self) {
        let task = self.task.clone();
        let report = match self.carry_out().await {
            // A cycle has powered that server on again.
            Ok(())
                if self.remark == STILL_ANSWERED
                    && (self.index > 0 || self.change.order == PowerOrder::Off) =>
            {
                PowerReport::Failed { task, rule: BMC_CONTRADICTED, reason: STILL_ANSWERED.to_owned() }
            }
            Ok(()) => PowerReport::Reached { task, stage: self.index, remark: self.remark.to_owned() },
            Err(failure) if self.index > 0 => PowerReport::Failed {
                task,
                rule: failure.rule,
                reason: format!("the host stays off: {}", failure.detail),
            },
            Err(failure) => PowerReport::Failed { task, rule: failure.rule, reason: failure.detail },
        };
        self.report(report).await;
    }

    async fn carry_out(&mut self) -> Result<(), Rejection> {
        let cuts_power = self.change.cuts_power(self.index);
        if cuts_power {
            self.hand_over().await?;
        }
        if cuts_power && self.is_inherited {
            wait_until(REPORT_TIMEOUT, || self.is_done_by_fence()).await;
        }
        let was_heard = !self.is_silent();
        let (access, switched) =
            self.switch(if cuts_power { PowerState::Off } else { PowerState::On }).await?;
        let mut is_the_nodes = access.is_verified(&self.leader.world());
        if cuts_power && was_heard && !is_the_nodes {
            // Somebody may have powered it on again before its silence shows.
            let was_off = || self.is_silent() || self.has_booted_again();
            is_the_nodes = wait_until(self.leader.grace() * 2, was_off).await;
            if !is_the_nodes {
                self.remark = STILL_ANSWERED;
                self.submit(super::fencing::contradicted(&self.node)).await;
            }
        }
        if is_the_nodes && switched == Switched::ByOrder {
            self.report(PowerReport::Proven { node: access.node, bmc: access.bmc.clone().into() }).await;
        }
        if cuts_power && self.change.order == PowerOrder::Cycle && self.remark.is_empty() {
            self.let_fence_read(access.bmc.answer_timeout() * 2).await;
        }
        Ok(())
    }

    /// Leaves the order for this leader's own host to another voter. Only that one can see whether the rest would follow it.
    async fn hand_over(&self) -> Result<(), Rejection> {
        while let Some(successor) = self.successor() {
            self.may_order(&self.leader.world())?;
            if let Err(error) = self.leader.store().transfer_leadership(successor).await {
                self.delay(format!("its leadership could not be handed over: {error}")).await;
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// None: the node does not lead, or all voters lose their power.
    fn successor(&self) -> Option<u64> {
        self.leader.leader().filter(|leader| *leader == self.node)?;
        let world = self.leader.world_for_power_cut(&self.node);
        next_leader(self.leader.store(), &world, |_| true)
    }

    /// Returns the BMC that has read the power as `to`.
    async fn switch(&self, to: PowerState) -> Result<(BmcAccess, Switched), Rejection> {
        let mut first_failure = None;
        let may_have_ordered = AtomicBool::new(self.is_inherited || self.index > 0);
        loop {
            let access = self.leader.world().nodes.get(&self.node).and_then(|node| BmcAccess::of(node));
            let access =
                access.ok_or_else(|| self.failure("node-has-bmc", "its BMC was removed".to_owned()))?;
            let permit = || {
                let is_permitted = self.leader.quorum_acked()
                    && access.is_current(&self.leader.world())
                    && !self.is_done_by_fence()
                    && !self.may_be_booting()
                    && self.may_order(&self.leader.world_for_power_cut(&self.node)).is_ok();
                may_have_ordered.fetch_or(is_permitted, Ordering::Relaxed);
                is_permitted
            };
            let result = self.leader.power().switch(&access, to, &permit).await;
            let timeout =
                if may_have_ordered.load(Ordering::Relaxed) { ORDERED_RETRY_TIMEOUT } else { RETRY_TIMEOUT };
            let mut is_early = || first_failure.get_or_insert_with(Instant::now).elapsed() < timeout;
            match result {
                Ok(switched) => return Ok((access, switched)),
                Err(_) if self.is_done_by_fence() => return Ok((access, Switched::Otherwise)),
                Err(PowerError::Withdrawn) if self.may_be_booting() => {
                    if self.leader.power().status(&access).await.is_ok_and(|state| state == to) {
                        return Ok((access, Switched::Otherwise));
                    }
                    let detail = "the leader has changed, and the host may be booting after an earlier order";
                    return Err(self.failure("order-current", detail.to_owned()));
                }
                Err(PowerError::Withdrawn) => {}
                Err(error) if error.may_pass() && is_early() => self.delay(error.to_string()).await,
                Err(error) => return Err(self.failure(error.rule(), error.to_string())),
            }
            self.may_order(&self.leader.world())?;
            if let Some(refusal) = self.refusal_by_lag() {
                // It must not end a task whose host may be off already.
                if !may_have_ordered.load(Ordering::Relaxed) && !is_early() {
                    return Err(refusal);
                }
                self.delay(refusal.detail).await;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Why voters that don't follow the log hold the order back.
    fn refusal_by_lag(&self) -> Option<Rejection> {
        let refusal = self.may_order(&self.leader.world_for_power_cut(&self.node)).err()?;
        Some(self.failure(refusal.rule, self.leader.naming_laggards(refusal).detail))
    }

    /// A server boots for longer than the fence delay. If its fence did not read "off" now, it would cut the power a second time.
    async fn let_fence_read(&self, timeout: Duration) {
        let world = self.leader.world();
        if !world.is_armed() || world.nodes.get(&self.node).is_none_or(|node| is_worked_on(&world, node)) {
            return;
        }
        let phase = || Some(self.leader.world().nodes.get(&self.node)?.status.fence.as_ref()?.phase);
        wait_until(self.leader.grace() * 3, || {
            matches!(phase(), Some(FencePhase::Fencing | FencePhase::Fenced))
        })
        .await;
        wait_until(timeout, || phase() != Some(FencePhase::Fencing)).await;
    }

    /// Whether the node's fence has read the "off" of this cycle. It may have powered the host on since.
    fn is_done_by_fence(&self) -> bool {
        let world = self.leader.world();
        let proof = world.nodes.get(&self.node).and_then(|node| node.status.fence.as_ref()?.proof.as_ref());
        self.change.order == PowerOrder::Cycle
            && self.change.cuts_power(self.index)
            && proof.is_some_and(|proof| proof.kind == ProofKind::Power && proof.at > self.started)
    }

    /// A host in its firmware has not reported its new boot yet.
    fn may_be_booting(&self) -> bool {
        self.is_inherited
            && self.change.cuts_power(self.index)
            && !self.leader.heartbeats().was_heard_in_term(&self.node)
    }

    fn may_order(&self, world: &World) -> Result<(), Rejection> {
        let now = Timestamp(self.leader.environment().wall_now_ms());
        may_order_power(world, &self.task, self.index, now)
    }

    fn has_booted_again(&self) -> bool {
        self.leader.world().nodes.get(&self.node).is_none_or(|node| self.change.has_booted_again(node))
    }

    fn is_silent(&self) -> bool {
        self.leader.heartbeats().silence_of(&self.node) > self.leader.grace()
    }

    fn failure(&self, rule: &'static str, detail: String) -> Rejection {
        Rejection::precondition(rule, format!("node/{}", self.node), detail)
    }

    async fn delay(&self, reason: String) {
        self.report(PowerReport::Delayed { task: self.task.clone(), reason }).await;
    }

    async fn report(&self, report: PowerReport) {
        self.submit(Command::ReportPower(report)).await;
    }

    /// Insists until the term ends.
    async fn submit(&self, command: Command) {
        while let Err(error) = self.leader.submit(command.clone(), ACTOR, None).await {
            tracing::debug!(%error, task = %self.task, "could not record a change of power");
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns whether the condition has come true in time.
async fn wait_until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !condition() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    condition()
}
