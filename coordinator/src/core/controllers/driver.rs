//! Runs one controller: a pass when what it reads changes, when the controller wakes itself, and on its timer.
//! A controller that stays blocked gets a fault.

use std::time::Duration;

use tokio::time::Instant;

use super::super::leader_context::LeaderContext;
use super::{ACTOR, Controller, Outcome, cluster_fault};

/// The pause after a blocked pass. It doubles with each further blocked pass, up to `PAUSE_MAX`.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
const FAULT_AFTER: Duration = Duration::from_secs(60);

pub type Drive = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

/// Never returns; dropped when the term ends.
pub(super) async fn drive<S: LeaderContext, C: Controller>(coordinator: S, mut controller: C) {
    let mut blocked = 0u32;
    let mut said = String::new();
    let mut blocked_since = None;
    let fault = format!("controller-blocked.{}", C::NAME);
    while !C::RECORDS_RECOVERY && coordinator.is_recovering() {
        tokio::time::sleep(PAUSE_FIRST).await;
    }
    loop {
        let change = coordinator.next_change(C::READS);
        let outcome = controller.reconcile().await;
        let cooldown = if outcome == Outcome::Settled { C::COOLDOWN } else { Duration::ZERO };
        match outcome {
            Outcome::Settled | Outcome::Progressed => {
                blocked = 0;
                said.clear();
                blocked_since = None;
                set_fault(&coordinator, &fault, None).await;
            }
            Outcome::Blocked(reason) => {
                if blocked_since.get_or_insert_with(Instant::now).elapsed() >= FAULT_AFTER {
                    let message = format!("the leader's work on {} is blocked: {reason}", C::NAME);
                    set_fault(&coordinator, &fault, Some(message)).await;
                    blocked_since = None;
                }
                if said != reason {
                    tracing::info!(controller = C::NAME, reason, "blocked");
                    said = reason;
                }
                blocked = blocked.saturating_add(1);
                // Changes of the world don't shorten this pause. Otherwise a failure would be repeated
                // constantly while the cluster changes a lot.
                tokio::time::sleep(pause(blocked, coordinator.environment().seed()[0])).await;
                continue;
            }
        }
        let timer = async {
            match controller.timer() {
                Some(after) => tokio::time::sleep(after).await,
                None => std::future::pending().await,
            }
        };
        let changed = async {
            if !cooldown.is_zero() {
                tokio::time::sleep(cooldown).await;
            }
            change.await;
        };
        tokio::select! {
            biased;
            () = changed => {}
            () = controller.woken() => {}
            () = timer => {}
        }
    }
}

/// Raises or clears the fault. If that fails, a later pass does it.
async fn set_fault(leader: &impl LeaderContext, name: &str, message: Option<String>) {
    let help = "the leader keeps trying; its `pvc node log` has the details";
    let command = cluster_fault(&leader.world(), name, message.map(|message| (message, help)));
    if let Some(command) = command
        && let Err(error) = leader.submit(command, ACTOR, None).await
    {
        tracing::debug!(%error, name, "could not change the fault");
    }
}

/// Doubles up to a limit, and is shortened by up to half at random.
fn pause(attempt: u32, random: u64) -> Duration {
    let full = PAUSE_FIRST.saturating_mul(1 << attempt.saturating_sub(1).min(10)).min(PAUSE_MAX);
    let spread = (random % 1000) as f64 / 2000.0;
    full.mul_f64(1.0 - spread)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_and_spread() {
        assert_eq!(pause(1, 0), PAUSE_FIRST);
        assert_eq!(pause(2, 0), PAUSE_FIRST * 2);
        assert_eq!(pause(u32::MAX, 0), PAUSE_MAX);
        assert!(pause(1, 999) < PAUSE_FIRST && pause(1, 999) >= PAUSE_FIRST / 2);
    }
}
