//! Balances the cluster automatically where administrators have enabled it:
//! `pvc cluster set --balance automatic`. Every other operation that moves VMs comes first: this controller
//! waits until none is in progress, and until moving VMs has been worthwhile for some time.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::task::Subject;
use pvc_model::{Command, Timestamp, World, cluster, plan};
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Outcome, outcome_of};

/// The shortest time between two checks.
const TICK: Duration = Duration::from_secs(15);
/// Some step must have been worthwhile for this long.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) struct Balance {
    coordinator: Coordinator,
    next: Instant,
    /// Since when some step has been worthwhile.
    worth_since: Option<Instant>,
}

impl Balance {
    pub fn new(coordinator: Coordinator) -> Self {
        Balance { coordinator, next: Instant::now(), worth_since: None }
    }
}

fn is_automatic(world: &World) -> bool {
    world.settings().balance == cluster::Balance::Automatic
}

/// All nodes are reachable, and no task works on a node, a VM or the cluster.
fn is_calm(world: &World) -> bool {
    let all_heard = world.nodes.values().all(|node| node.is_reachable());
    all_heard
        && world
            .running_tasks()
            .all(|task| task.kind.is_ahead() || matches!(task.subject, Subject::Volume { .. }))
}

#[async_trait]
impl Controller for Balance {
    const NAME: &'static str = "balance";
    const READS: &'static [Collection] = &[Collection::Nodes, Collection::Cluster, Collection::Tasks];
    const COOLDOWN: Duration = Duration::from_millis(100);

    async fn reconcile(&mut self) -> Outcome {
        let world = self.coordinator.world();
        if !is_automatic(&world) || !is_calm(&world) {
            self.worth_since = None;
            return Outcome::Settled;
        }
        if Instant::now() < self.next {
            return Outcome::Settled;
        }
        self.next = Instant::now() + TICK;
        if !plan::is_balance_due(&world, Timestamp(self.coordinator.environment().wall_now_ms())) {
            self.worth_since = None;
            return Outcome::Settled;
        }
        let since = *self.worth_since.get_or_insert_with(Instant::now);
        if since.elapsed() < PATIENCE {
            return Outcome::Settled;
        }
        self.worth_since = None;
        outcome_of([self.coordinator.submit(Command::BalanceCluster, ACTOR, None).await])
    }

    fn timer(&self) -> Option<Duration> {
        let world = self.coordinator.world();
        is_automatic(&world).then(|| self.next.saturating_duration_since(Instant::now()).max(TICK / 15))
    }
}
