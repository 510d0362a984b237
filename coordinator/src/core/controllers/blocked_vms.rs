//! Measures for how long each blocked VM has had a remedy, and uses it after the hang timeout. The rules are in `pvc_model::hang`.
//!
//! The timer resets when the leader changes, and when the remedy changes or becomes impossible. So after an outage of a storage
//! server, the slowest host has the whole timeout to reconnect.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::hang::{self, Remedy};
use pvc_model::{Command, Node, Uid, World};
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::super::leader::next_leader;
use super::{ACTOR, Controller, Outcome, is_due, outcome_of};

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
struct Countdown {
    remedy: Remedy,
    /// How many guests its node is ending, if it is one of them. libvirt takes 10 s for each, and ends few at a time.
    ending: usize,
    since: Instant,
}

pub(super) struct BlockedVms {
    coordinator: Coordinator,
    countdowns: BTreeMap<Uid, Countdown>,
}

impl BlockedVms {
    pub fn new(coordinator: Coordinator) -> Self {
        BlockedVms { coordinator, countdowns: BTreeMap::new() }
    }

    fn update_countdowns(&mut self, world: &World) {
        let before = std::mem::take(&mut self.countdowns);
        let nodes = world.nodes.values().filter(|node| node.is_reachable() && !node.is_denied_lease());
        for node in nodes {
            let ending = world.blocked_vms(node).filter(|vm| vm.waits.is_some()).count();
            for (vm, remedy) in hang::remedies(world, node) {
                let Ok(remedy) = remedy else { continue };
                let new = Countdown {
                    remedy,
                    ending: if vm.waits.is_some() { ending } else { 0 },
                    since: Instant::now(),
                };
                let running =
                    before.get(&vm.uid()).filter(|old| old.remedy == remedy && old.ending == new.ending);
                self.countdowns.insert(vm.uid(), running.copied().unwrap_or(new));
            }
        }
    }

    fn command(&self, world: &World, node: &Node, remedy: Remedy) -> Option<Command> {
        let timeout = world.hang_timeout()?;
        let has_expired = |uid: &Uid| {
            self.countdowns
                .get(uid)
                .is_some_and(|countdown| countdown.remedy == remedy && countdown.since.elapsed() >= timeout)
        };
        let vms: BTreeSet<Uid> = world.blocked_vms(node).map(|vm| vm.uid()).filter(has_expired).collect();
        let command = (!vms.is_empty()).then(|| Command::RecoverBlocked {
            node: node.meta.name.clone(),
            remedy,
            vms,
        })?;
        is_due(&self.coordinator, world, &command).then_some(command)
    }

    /// A leader does not fence its own host. Returns the member that should do it.
    fn successor(&self, world: &World) -> Option<u64> {
        let own = world.nodes.get(&self.coordinator.leader()?)?;
        let is_to_be_fenced = own.is_denied_lease() && pvc_model::fence::is_forced(world, own);
        is_to_be_fenced.then(|| next_leader(self.coordinator.store(), world, |_| true))?
    }
}

#[async_trait]
impl Controller for BlockedVms {
    const NAME: &'static str = "blocked-vms";
    const READS: &'static [Collection] = &[Collection::Nodes];
    const COOLDOWN: Duration = Duration::from_millis(250);

    async fn reconcile(&mut self) -> Outcome {
        let world = self.coordinator.world();
        if let Some(member) = self.successor(&world) {
            let transferred = self.coordinator.store().transfer_leadership(member).await;
            return transferred
                .map_or_else(|error| Outcome::Blocked(error.to_string()), |()| Outcome::Progressed);
        }
        self.update_countdowns(&world);
        let mut commands = Vec::new();
        for remedy in [Remedy::Restart, Remedy::Fence] {
            commands.extend(world.nodes.values().filter_map(|node| self.command(&world, node, remedy)));
        }
        let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    fn timer(&self) -> Option<Duration> {
        let world = self.coordinator.world();
        world.nodes.values().any(|node| !node.status.facts.storage.blocked.is_empty()).then_some(INTERVAL)
    }
}
