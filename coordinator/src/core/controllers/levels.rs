//! Raises the cluster's feature level when all nodes support the next one. This takes one commit for each
//! upgrade of the whole cluster.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::Command;
use pvc_model::change::Collection;
use pvc_model::feature::raise_to;

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Outcome, outcome_of};

pub(super) struct Levels {
    coordinator: Coordinator,
}

impl Levels {
    pub fn new(coordinator: Coordinator) -> Self {
        Levels { coordinator }
    }
}

#[async_trait]
impl Controller for Levels {
    const NAME: &'static str = "levels";
    const READS: &'static [Collection] = &[Collection::Nodes, Collection::Cluster];

    async fn reconcile(&mut self) -> Outcome {
        let leader = self.coordinator.levels();
        let Some(level) = raise_to(&self.coordinator.world(), leader) else { return Outcome::Settled };
        tracing::info!(level, "all nodes support a higher feature level: raising the cluster's");
        outcome_of([self.coordinator.submit(Command::RaiseLevel { leader }, ACTOR, None).await])
    }

    /// Not needed: the levels that nodes support are in the world, and changes of the world wake this
    /// controller.
    fn timer(&self) -> Option<Duration> {
        None
    }
}
