//! What the jobs of a test share: orders to hosts, commands, and the test's volume.

use std::sync::Arc;
use std::time::Duration;

use pvc_model::change::Collection;
use pvc_model::cluster_test::{ClusterTest, Findings, Step, rules};
use pvc_model::command::{ClusterTestCommand, TestWork};
use pvc_model::task::TaskState;
use pvc_model::volume::VolumeSpec;
use pvc_model::{Command, Name, Node, Rejection, Task, World};
use pvc_proto::internal::v1::host_measure_order::Order;
use pvc_proto::internal::v1::{HostMeasureOrder, HostMeasurement};
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic_types::StatusExt as _;

use crate::core::controllers::{ACTOR, Blocker};
use crate::core::{Committed, LeaderContext as _};
use crate::services::hosts::in_time_of;
use crate::services::shared::{Shared, reply_name};
use crate::status;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const ORDER_TIMEOUT: Duration = Duration::from_secs(60);
const TASK_TIMEOUT: Duration = Duration::from_secs(300);

/// Why a part of a step could not be carried out. It fails the step.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Problem(pub String);

impl From<Status> for Problem {
    fn from(status: Status) -> Self {
        let details = status.get_error_details();
        let field = |key| details.error_info().and_then(|info| info.metadata.get(key));
        Problem(match (status.code(), field("detail")) {
            (tonic::Code::FailedPrecondition, Some(detail)) => detail.clone(),
            _ => status.message().to_owned(),
        })
    }
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        Problem(rejection.detail)
    }
}

impl Problem {
    /// `part`: "pool vms".
    pub fn of(&self, part: &str) -> Findings {
        Findings::failed(format!("{part}: {self}"))
    }
}

impl From<Problem> for Findings {
    fn from(problem: Problem) -> Self {
        Findings::failed(problem.0)
    }
}

pub(super) struct Run {
    pub shared: Shared,
    pub test: ClusterTest,
    pub blocker: Blocker,
}

/// The next one after `node`, by their names. None: there is no other.
pub(super) fn next_in_ring<'n>(ring: &'n [Name], node: &Name) -> Option<&'n Name> {
    ring.iter().find(|other| *other > node).or(ring.first()).filter(|next| *next != node)
}

impl Run {
    pub fn world(&self) -> World {
        self.shared.core.world()
    }

    /// The node before this one, if the test leaves it out. Otherwise nothing would be sent to this one.
    pub fn untested_sender<'n>(&self, ring: &'n [Name], node: &Name) -> Option<&'n Name> {
        let sender = ring.iter().find(|other| next_in_ring(ring, other) == Some(node))?;
        (!self.test.scope.nodes.contains(sender)).then_some(sender)
    }

    /// The nodes that need this step, and are reachable. The others fail it.
    pub async fn nodes_for(&self, step: Step) -> Vec<Node> {
        let mut nodes = Vec::new();
        for node in self.test.nodes_due(&self.world(), step) {
            if node.is_reachable() {
                nodes.push(node.clone());
            } else {
                self.record(&node.meta.name, step, Findings::failed("it is unreachable")).await;
            }
        }
        nodes
    }

    pub async fn order(&self, node: &Name, order: Order) -> Result<HostMeasurement, Problem> {
        self.order_within(ORDER_TIMEOUT, node, order).await
    }

    pub async fn order_within(
        &self,
        timeout: Duration,
        node: &Name,
        order: Order,
    ) -> Result<HostMeasurement, Problem> {
        let mut host = self.shared.hosts.host(node, &Shared::node_address(&self.world(), node)?).await?;
        Ok(in_time_of(timeout, node, host.measure(HostMeasureOrder { order: Some(order) })).await?)
    }

    /// Also returns the longest time without a heartbeat of one of these nodes, until all are heard again.
    pub async fn with_silence<T>(&self, nodes: &[&Name], work: impl Future<Output = T>) -> (T, Duration) {
        let core = &self.shared.core;
        let silence =
            || nodes.iter().map(|node| core.heartbeats().silence_of(node)).max().unwrap_or_default();
        let mut longest = Duration::ZERO;
        let mut work = std::pin::pin!(work);
        let output = loop {
            tokio::select! {
                biased;
                output = &mut work => break output,
                () = sleep(SAMPLE_INTERVAL) => longest = longest.max(silence()),
            }
        };
        while silence() > core.grace() / 2 && longest < rules::SILENCE_MAX {
            longest = longest.max(silence());
            sleep(SAMPLE_INTERVAL).await;
        }
        (output, longest)
    }

    pub async fn record(&self, node: &Name, step: Step, findings: Findings) {
        self.insist(TestWork::Record { node: node.clone(), step, findings }).await;
    }

    /// Until it is committed, or the job ends.
    pub async fn insist(&self, work: TestWork) {
        loop {
            let result = self.submit(self.command(work.clone())).await;
            self.blocker.note(&result);
            if result.is_ok() {
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    pub fn command(&self, work: TestWork) -> Command {
        Command::ClusterTest(ClusterTestCommand::Work { task: self.test.task.clone(), work })
    }

    pub async fn submit(&self, command: Command) -> Result<Committed, Problem> {
        Ok(self
            .shared
            .core
            .submit(command, ACTOR, None)
            .await
            .map_err(|error| status::submit(&error, None))?)
    }

    /// Returns the command's task.
    pub async fn start(&self, command: Command) -> Result<Name, Problem> {
        Ok(reply_name(&self.submit(command).await?, Collection::Tasks)?.clone())
    }

    pub async fn succeeded(&self, name: &Name) -> Result<Arc<Task>, Problem> {
        let deadline = Instant::now() + TASK_TIMEOUT;
        loop {
            let task = self.world().task(name)?.clone();
            let title = task.title();
            match task.state {
                TaskState::Succeeded => return Ok(task),
                TaskState::Running if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                TaskState::Running => return Err(Problem(format!("{title} does not end: {}", task.message))),
                TaskState::Failed | TaskState::Cancelled => {
                    return Err(Problem(format!("{title} has failed: {}", task.message)));
                }
            }
        }
    }

    /// Removes the test's VM and volume, and begins to create the volume again. Returns the task.
    pub async fn renew_volume(&self, spec: VolumeSpec, node: &Name) -> Result<Name, Problem> {
        let name = self.test.scratch_name();
        let deadline = Instant::now() + TASK_TIMEOUT;
        let mut refusal = String::new();
        while self.world().volumes.contains_key(&name) {
            if Instant::now() > deadline {
                return Err(Problem(format!("the earlier volume {name} can't be removed{refusal}")));
            }
            if let Err(problem) = self.submit(self.command(TestWork::CleanUp)).await {
                refusal = format!(": {problem}");
            }
            sleep(POLL_INTERVAL).await;
        }
        let node = self.world().is_local_pool(&spec.pool).then(|| node.clone());
        let spec = VolumeSpec { node, admin_only: true, ..spec };
        self.start(self.command(TestWork::CreateVolume(Box::new(spec)))).await
    }

    /// The pool that the request names, or else all.
    pub fn chosen_pools(&self) -> Vec<Name> {
        self.test.scope.pool.clone().map_or_else(|| self.all_pools(), |pool| vec![pool])
    }

    pub fn all_pools(&self) -> Vec<Name> {
        self.world().pool_names().into_iter().cloned().collect()
    }
}
