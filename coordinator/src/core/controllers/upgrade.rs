//! Upgrades the nodes' packages, one node after the other. `pvc_model` decides about each step. This controller reports to it
//! what the leader knows about the hosts, sends them orders, and moves the roles away from the node to upgrade next.
//!
//! What must never happen: an order is sent that is not committed, or by a leader that may have been replaced.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::upgrade::{Sight, Upgrade, UpgradePhase, UpgradeStep, asked, due_order};
use pvc_model::{Command, Name, World};
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::super::hand_over::HandOver;
use super::super::leader_context::LeaderContext;
use super::super::packages::{PackagesError, Question};
use super::{ACTOR, Controller, Outcome, outcome_of};

/// Hosts are asked at most this often, whatever else changes in the cluster.
const TICK: Duration = Duration::from_millis(500);

pub(super) struct Upgrades {
    coordinator: Coordinator,
    looked: Option<Instant>,
    hand_over: HandOver,
}

impl Upgrades {
    pub fn new(coordinator: Coordinator) -> Self {
        Upgrades { coordinator, looked: None, hand_over: HandOver::default() }
    }

    fn is_running(&self) -> bool {
        self.coordinator.world().last_upgrade().is_some_and(|upgrade| upgrade.phase == UpgradePhase::Running)
    }

    async fn sight(&self, world: &World) -> Sight {
        let mut sight = self.coordinator.sight(world);
        if let Some((node, refresh)) = asked(world, &sight) {
            let rejected_version =
                world.open_upgrade().and_then(Upgrade::rejected_version).map(str::to_owned);
            let question = Question { refresh, rejected_version };
            let hosts = self.coordinator.look_at_packages(world, vec![node], &question).await;
            // A daemon that restarts does not answer for a moment.
            let known = hosts.into_iter().filter_map(|(name, host)| match host {
                Ok(host) => Some((name, host)),
                Err(error @ PackagesError::Refused(_)) => Some((name, error.of_host())),
                Err(PackagesError::Silent(_)) => None,
            });
            sight.hosts = known.collect();
        }
        sight
    }

    /// Does what the present step needs. It may be repeated at any time.
    async fn act(&mut self, sight: &Sight) -> Outcome {
        let world = self.coordinator.world();
        let Some(upgrade) = world.last_upgrade().filter(|upgrade| upgrade.phase == UpgradePhase::Running)
        else {
            return Outcome::Settled;
        };
        let Some((name, node)) = upgrade.current() else { return Outcome::Settled };
        if node.step == UpgradeStep::Yielding {
            let is_done =
                |other: &Name| upgrade.nodes.get(other).is_some_and(|node| node.step == UpgradeStep::Done);
            return self.hand_over.step(&self.coordinator, (&world, sight), name, is_done).await;
        }
        let due = due_order(&world, sight).filter(|_| self.coordinator.quorum_acked());
        let Some((name, order)) = due else { return Outcome::Settled };
        let Some(object) = world.nodes.get(&name) else { return Outcome::Settled };
        tracing::info!(node = %name, ?order, "giving an order to a host");
        match self.coordinator.packages().order(&name, &object.status.address, &order).await {
            Ok(()) => Outcome::Progressed,
            Err(error) => Outcome::Blocked(format!("{name}: {error}")),
        }
    }
}

#[async_trait]
impl Controller for Upgrades {
    const NAME: &'static str = "upgrade";
    const READS: &'static [Collection] = &[Collection::Cluster, Collection::Tasks];
    const COOLDOWN: Duration = Duration::from_millis(100);

    async fn reconcile(&mut self) -> Outcome {
        if !self.is_running() || self.looked.is_some_and(|at| at.elapsed() < TICK) {
            return Outcome::Settled;
        }
        let world = self.coordinator.world();
        let sight = self.sight(&world).await;
        self.looked = Some(Instant::now());
        let command = Command::AdvanceUpgrade { sight: Box::new(sight.clone()) };
        let changes = self.coordinator.check(&self.coordinator.world(), &command, ACTOR);
        if changes.is_ok_and(|changes| !changes.is_empty()) {
            let done = outcome_of([self.coordinator.submit(command, ACTOR, None).await]);
            if matches!(done, Outcome::Blocked(_)) {
                return done;
            }
        }
        self.act(&sight).await
    }

    fn timer(&self) -> Option<Duration> {
        self.is_running().then_some(TICK)
    }
}
