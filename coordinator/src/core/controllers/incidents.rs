//! Keeps the records of open incidents up to date.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::Command;
use pvc_model::change::Collection;

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Outcome, is_due, outcome_of};

/// Changes of VMs don't wake it, so a recovery of many VMs writes their incident only this often.
const WHILE_OPEN: Duration = Duration::from_secs(1);

pub(super) struct Incidents(pub Coordinator);

#[async_trait]
impl Controller for Incidents {
    const NAME: &'static str = "incidents";
    const READS: &'static [Collection] = &[Collection::Nodes];

    async fn reconcile(&mut self) -> Outcome {
        if !is_due(&self.0, &self.0.world(), &Command::AdvanceIncidents) {
            return Outcome::Settled;
        }
        outcome_of([self.0.submit(Command::AdvanceIncidents, ACTOR, None).await])
    }

    fn timer(&self) -> Option<Duration> {
        self.0.world().open_incidents().next().map(|_| WHILE_OPEN)
    }

    /// An incident of the quorum changes no node.
    async fn woken(&self) {
        let mut changes = self.0.changes_of(Collection::Incidents);
        if self.timer().is_some() || changes.changed().await.is_err() {
            std::future::pending().await
        }
    }
}
