//! Moves the leadership and the primary's role away from a node whose daemon is about to stop.

use std::time::Duration;

use pvc_model::primary::PrimaryPhase;
use pvc_model::upgrade::Sight;
use pvc_model::{Command, Name, Node, World};
use tokio::time::Instant;

use super::controllers::{ACTOR, Outcome};
use super::coordinator::Coordinator;
use super::leader::next_leader;

/// The primary's role is handed over again if nobody has taken it after this time.
const AGAIN: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct HandOver {
    last: Option<Instant>,
}

impl HandOver {
    /// Call this until the roles have moved. A node that `is_done` is preferred, so that the leadership changes rarely.
    pub async fn step(
        &mut self,
        coordinator: &Coordinator,
        (world, sight): (&World, &Sight),
        name: &Name,
        is_done: impl Fn(&Name) -> bool,
    ) -> Outcome {
        let follows =
            |node: &Node| node.meta.name != *name && sight.voters.get(&node.meta.name) == Some(&true);
        if !world.nodes.values().any(|node| follows(node)) {
            return Outcome::Settled;
        }
        if sight.leader.as_ref() == Some(name) {
            let store = coordinator.store();
            let done = next_leader(store, world, |node| follows(node) && is_done(&node.meta.name));
            let Some(heir) = done.or_else(|| next_leader(store, world, follows)) else {
                return Outcome::Settled;
            };
            tracing::info!(to = heir, "handing over the leadership: it is this node's turn");
            return match store.transfer_leadership(heir).await {
                Ok(()) => Outcome::Progressed,
                Err(error) => Outcome::Blocked(error.to_string()),
            };
        }
        let holds = world
            .primary()
            .is_some_and(|primary| primary.node == *name && primary.phase == PrimaryPhase::Holding);
        if !holds || self.last.is_some_and(|at| at.elapsed() < AGAIN) {
            return Outcome::Settled;
        }
        self.last = Some(Instant::now());
        let command = Command::HandOverPrimary { from: Some(name.clone()), to: None };
        if let Err(error) = coordinator.submit(command, ACTOR, None).await {
            // The role also moves when the daemon stops.
            tracing::info!(%error, "the primary's role is not handed over");
        }
        Outcome::Progressed
    }
}
