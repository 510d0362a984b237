//! Recovers the VMs of fenced nodes. Each time the world changes, `command::recovery` decides again which VMs
//! lose their placement and which can be placed. This controller also raises the fault about VMs that wait
//! for a node.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::{Command, World};

use super::super::leader_context::LeaderContext;
use super::fault_name::cluster_fault;
use super::{ACTOR, Controller, Outcome, outcome_of};

/// How many VMs the fault lists by name.
const NAMED_MAX: usize = 10;

pub(super) struct Recovery<S> {
    coordinator: S,
}

impl<S: LeaderContext> Recovery<S> {
    pub fn new(coordinator: S) -> Self {
        Recovery { coordinator }
    }

    fn commands(&self, world: &World) -> Vec<Command> {
        let recover = Command::Recover;
        // Deciding is cheap. Only commands that change something are worth a log entry.
        let changes = self.coordinator.check(world, &recover, ACTOR);
        let mut commands = Vec::new();
        if changes.is_ok_and(|changes| !changes.is_empty()) {
            commands.push(recover);
        }
        let waiting: Vec<_> = world.waiting_vms().map(|vm| vm.meta.name.as_str()).collect();
        let told = (!waiting.is_empty()).then(|| {
            let more = waiting.len().saturating_sub(NAMED_MAX);
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            let named = waiting[..waiting.len().min(NAMED_MAX)].join(", ");
            let message = match waiting.len() {
                1 => format!("vm/{named} has lost its node, and no other node can run it"),
                count => {
                    format!("{count} VMs have lost their node, and no other node can run them: {named}{more}")
                }
            };
            (message, "`pvc vm list --state pending` shows why; start more nodes, or free resources")
        });
        commands.extend(cluster_fault(world, "vms-wait-for-a-node", told));
        commands
    }
}

#[async_trait]
impl<S: LeaderContext> Controller for Recovery<S> {
    const NAME: &'static str = "recovery";

    async fn reconcile(&mut self) -> Outcome {
        let commands = self.commands(&self.coordinator.world());
        let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    /// Not needed: everything that this controller reads is in the world, and changes of the world wake it.
    fn timer(&self) -> Option<Duration> {
        None
    }
}
