//! Raises the fault `ca-expiring`.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::{Command, Timestamp, World};

use super::shared::Shared;
use crate::core::controllers::{ACTOR, Controller, Outcome, cluster_fault, outcome_of};

const INTERVAL: Duration = Duration::from_secs(10);
/// Half a year before certificates of one year can no longer be signed.
const WARNING_SECONDS: u64 = 548 * 86_400;

pub(super) struct CaExpiry(pub Shared);

#[async_trait]
impl Controller for CaExpiry {
    const NAME: &'static str = "ca-expiry";
    const READS: &'static [Collection] = &[];

    async fn reconcile(&mut self) -> Outcome {
        let shared = &self.0;
        let Ok(ca) = shared.ca() else { return Outcome::Settled };
        match fault(&shared.core.world(), ca.not_after(), shared.wall_now()) {
            Some(command) => outcome_of([shared.core.submit(command, ACTOR, None).await]),
            None => Outcome::Settled,
        }
    }

    fn timer(&self) -> Option<Duration> {
        Some(INTERVAL)
    }
}

fn fault(world: &World, expiry: jiff::Timestamp, now: Timestamp) -> Option<Command> {
    let is_near = u64::try_from(expiry.as_millisecond()).unwrap_or(0) <= now.plus_seconds(WARNING_SECONDS).0;
    let message = format!(
        "the cluster's CA expires on {}; hosts lose contact in the week before",
        expiry.strftime("%F")
    );
    cluster_fault(world, "ca-expiring", is_near.then_some((message, "replace it: pvc cluster ca rotate")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fault_comes_eighteen_months_before_the_end() {
        let day = |date: &str| format!("{date}T00:00Z").parse::<jiff::Timestamp>().unwrap();
        let on =
            |date| fault(&World::default(), day("2036-07-01"), Timestamp(day(date).as_millisecond() as u64));
        assert!(on("2034-12-01").is_none());
        for date in ["2035-02-01", "2037-01-01"] {
            assert!(
                matches!(on(date), Some(Command::RaiseFault { message, .. }) if message.contains("2036-07-01"))
            );
        }
    }
}
