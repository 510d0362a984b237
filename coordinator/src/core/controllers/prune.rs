//! Removes finished tasks that exceed the limits for number and age, and expired tokens. It commits only if
//! there are any.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::Command;
use pvc_model::change::Collection;
use pvc_model::command::ENDED_TASKS_MAX;
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Outcome, clocks, is_due, outcome_of};

const INTERVAL: Duration = Duration::from_secs(60);
/// With this many tasks, pruning does not wait for the interval. A burst of tasks would otherwise leave gaps in the heap.
const TASKS_MAX: usize = ENDED_TASKS_MAX + 500;

pub(super) struct Prune {
    coordinator: Coordinator,
    next: Instant,
}

impl Prune {
    pub fn new(coordinator: Coordinator) -> Self {
        Prune { coordinator, next: Instant::now() + INTERVAL }
    }
}

#[async_trait]
impl Controller for Prune {
    const NAME: &'static str = "prune";
    const READS: &'static [Collection] = &[Collection::Tasks];
    const COOLDOWN: Duration = Duration::from_millis(500);

    async fn reconcile(&mut self) -> Outcome {
        let world = self.coordinator.world();
        if Instant::now() < self.next && world.tasks.len() < TASKS_MAX {
            return Outcome::Settled;
        }
        // By a wrong clock, valid tokens and leases would go for good, and revoked certificates would work again.
        if !clocks::is_far_ahead(&self.coordinator, &world)
            && is_due(&self.coordinator, &world, &Command::Prune)
        {
            // The next step follows at once.
            return outcome_of([self.coordinator.submit(Command::Prune, ACTOR, None).await]);
        }
        self.next = Instant::now() + INTERVAL;
        Outcome::Settled
    }

    fn timer(&self) -> Option<Duration> {
        Some(self.next.saturating_duration_since(Instant::now()))
    }
}
