//! Raises a fault for nodes that are configured to stop their own guests when they are cut off, but have no
//! guard that would do it.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::guard::Isolation;
use pvc_model::{Command, Name, Node, World};
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Outcome, fault_name, outcome_of};

const TICK: Duration = Duration::from_secs(5);
/// A guard may be missing for this long without a fault, because a restarted daemon arms it again.
const PATIENCE: Duration = Duration::from_secs(20);

pub(super) struct Guards {
    coordinator: Coordinator,
    /// Since when each node has been heard without its guard.
    missing: BTreeMap<Name, Instant>,
}

impl Guards {
    pub fn new(coordinator: Coordinator) -> Self {
        Guards { coordinator, missing: BTreeMap::new() }
    }

    fn commands(&mut self, world: &World) -> Vec<Command> {
        self.missing.retain(|name, _| world.nodes.contains_key(name));
        world.nodes.values().filter_map(|node| self.command(world, node)).collect()
    }

    fn command(&mut self, world: &World, node: &Node) -> Option<Command> {
        let name = &node.meta.name;
        let fault = fault_name("guard-missing", name);
        let stands = world.faults.contains_key(&fault);
        let missing = world.isolation_of(node) == Isolation::Stop && node.status.guard.is_none();
        if !missing || !node.is_reachable() {
            self.missing.remove(name);
            return (stands && !missing).then_some(Command::ClearFault { name: fault });
        }
        let since = *self.missing.entry(name.clone()).or_insert_with(Instant::now);
        (!stands && since.elapsed() >= PATIENCE).then(|| Command::RaiseFault {
            name: fault,
            subject: format!("node/{name}"),
            message: format!(
                "node {name} must stop its VMs when it is cut off, but its guard is not armed: if its BMC is \
                 dead too, its VMs stay down until you fence it"
            ),
            help: format!(
                "on {name}: systemctl start pvc-guard; or: pvc node update {name} --isolation keep"
            ),
            affected: [].into(),
        })
    }
}

#[async_trait]
impl Controller for Guards {
    const NAME: &'static str = "guards";
    const READS: &'static [Collection] = &[Collection::Nodes, Collection::Faults, Collection::Cluster];

    async fn reconcile(&mut self) -> Outcome {
        let commands = self.commands(&self.coordinator.world());
        let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    fn timer(&self) -> Option<Duration> {
        Some(TICK)
    }
}
