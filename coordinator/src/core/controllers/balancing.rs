//! Plans the moves of a running balance, outside the commit pipeline. One plan serves for many moves.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::command::BalancePlan;
use pvc_model::{Command, Name};
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Outcome, is_due, outcome_of};

/// An older plan is made again.
const PLAN_LIFETIME: Duration = Duration::from_secs(10);

pub(super) struct Balancing {
    coordinator: Coordinator,
    /// With its task, and when it was made.
    plan: Option<(BalancePlan, Name, Instant)>,
}

impl Balancing {
    pub fn new(coordinator: Coordinator) -> Self {
        Balancing { coordinator, plan: None }
    }
}

#[async_trait]
impl Controller for Balancing {
    const NAME: &'static str = "balancing";
    const READS: &'static [Collection] = &[Collection::Tasks];
    const COOLDOWN: Duration = Duration::from_millis(20);

    async fn reconcile(&mut self) -> Outcome {
        let world = self.coordinator.world();
        let Some(task) = BalancePlan::task(&world) else {
            self.plan = None;
            return Outcome::Settled;
        };
        // Without running moves, only a new plan can tell whether the task is over.
        let is_moving = BalancePlan::moving(&world) > 0;
        self.plan
            .take_if(|(_, of, made)| !is_moving || *of != task.meta.name || made.elapsed() > PLAN_LIFETIME);
        let new = || (BalancePlan::of(&world, task), task.meta.name.clone(), Instant::now());
        let (plan, ..) = self.plan.get_or_insert_with(new);
        let command = Command::AdvanceBalance { task: task.meta.name.clone(), plan: plan.clone() };
        plan.mark_used();
        if !is_due(&self.coordinator, &world, &command) {
            return Outcome::Settled;
        }
        outcome_of([self.coordinator.submit(command, ACTOR, None).await])
    }

    fn timer(&self) -> Option<Duration> {
        self.plan.as_ref().map(|_| PLAN_LIFETIME)
    }
}
