//! Is blocked while the reports of a node are refused, so that the driver raises a fault. The node's VMs show an old state then.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;

use super::super::coordinator::Coordinator;
use super::{Controller, Outcome};

pub(super) struct Reports(pub Coordinator);

#[async_trait]
impl Controller for Reports {
    const NAME: &'static str = "reports";
    const READS: &'static [Collection] = &[];

    async fn reconcile(&mut self) -> Outcome {
        self.0.shared.refused_report.reason().map_or(Outcome::Settled, Outcome::Blocked)
    }

    fn timer(&self) -> Option<Duration> {
        Some(Duration::from_secs(5))
    }
}
