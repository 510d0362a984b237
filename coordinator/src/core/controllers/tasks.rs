//! Advances running tasks. A task contains no code and no memory: its next step follows from the objects.
//! Each pass asks `model` for the next step of every task, and commits only steps that change something.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::Command;
use pvc_model::change::Collection;

use super::super::leader_context::LeaderContext;
use super::{ACTOR, Controller, Outcome, is_due, outcome_of};

/// While any task runs, it may be waiting for time to pass.
const TICK: Duration = Duration::from_secs(1);
/// Steps of one pass. More would fill the pipeline's queue, and reports would wait behind them.
const STEPS_MAX: usize = 128;

pub(super) struct Tasks<S> {
    coordinator: S,
}

impl<S: LeaderContext> Tasks<S> {
    pub fn new(coordinator: S) -> Self {
        Tasks { coordinator }
    }
}

#[async_trait]
impl<S: LeaderContext> Controller for Tasks<S> {
    const NAME: &'static str = "tasks";
    const READS: &'static [Collection] = Collection::ALL;
    const COOLDOWN: Duration = Duration::from_millis(100);

    async fn reconcile(&mut self) -> Outcome {
        let world = self.coordinator.world();
        let ready = world.running_tasks().filter_map(|task| {
            let command = Command::AdvanceTask { name: task.meta.name.clone() };
            // Deciding is pure and cheap. The pipeline decides again on the world that is current then.
            is_due(&self.coordinator, &world, &command).then_some(command)
        });
        let submits: Vec<_> =
            ready.take(STEPS_MAX).map(|command| self.coordinator.submit(command, ACTOR, None)).collect();
        outcome_of(futures::future::join_all(submits).await)
    }

    fn timer(&self) -> Option<Duration> {
        self.coordinator.world().running_tasks().next().map(|_| TICK)
    }
}
