//! Removes finished tasks that exceed the limits for number and age, and expired tokens. It commits only if
//! there are any.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::Command;
use pvc_model::change::Collection;
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Outcome, is_due, outcome_of};

const INTERVAL: Duration = Duration::from_secs(60);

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
    const READS: &'static [Collection] = &[];

    async fn reconcile(&mut self) -> Outcome {
        // Changes of the world are ignored, because objects expire with time and not with changes.
        if Instant::now() < self.next {
            return Outcome::Settled;
        }
        if is_due(&self.coordinator, &self.coordinator.world(), &Command::Prune) {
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
