//! Assigns a live node to each volume that has work to do.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::Command;
use pvc_model::change::Collection;

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Outcome, outcome_of};

pub(super) struct Volumes(pub Coordinator);

#[async_trait]
impl Controller for Volumes {
    const NAME: &'static str = "volumes";
    const READS: &'static [Collection] =
        &[Collection::Volumes, Collection::Vms, Collection::Nodes, Collection::Pools];
    const COOLDOWN: Duration = Duration::from_millis(100);

    async fn reconcile(&mut self) -> Outcome {
        let world = self.0.world();
        let ready = world.busy_volumes().filter_map(|volume| {
            let command = Command::AssignVolumeWorker { name: volume.meta.name.clone() };
            let changes = self.0.check(&world, &command, ACTOR).ok()?;
            (!changes.is_empty()).then_some(command)
        });
        let submits: Vec<_> = ready.map(|command| self.0.submit(command, ACTOR, None)).collect();
        outcome_of(futures::future::join_all(submits).await)
    }

    fn timer(&self) -> Option<Duration> {
        None
    }
}
