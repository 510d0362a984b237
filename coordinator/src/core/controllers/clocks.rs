//! Raises the fault `clock.NODE` for a host whose clock differs from those of most others. The leader's own may be the wrong one.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::{Command, Name, World};

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Outcome, fault_name, outcome_of};

const KIND: &str = "clock";
const INTERVAL: Duration = Duration::from_secs(10);
/// Far more than a heartbeat takes. The fault ends below half of it.
const DIFFERENCE_MS_MAX: u64 = 10_000;
/// Less does no harm, because expired objects are kept for longer.
const FAR_MS: i64 = 3_600_000;

pub(super) struct Clocks {
    coordinator: Coordinator,
    /// The nodes whose clocks differed in the last pass. A heartbeat that was delayed once is no fault.
    suspects: BTreeSet<Name>,
}

impl Clocks {
    pub fn new(coordinator: Coordinator) -> Self {
        Clocks { coordinator, suspects: BTreeSet::new() }
    }
}

/// How far the clock of each reachable node is ahead of the leader's, in ms.
fn clocks<'w>(leader: &Coordinator, world: &'w World) -> Vec<(&'w Name, i64)> {
    let reachable = world.nodes.iter().filter(|(_, node)| node.is_reachable());
    reachable.filter_map(|(name, _)| Some((name, leader.heartbeats().clock(name)?))).collect()
}

/// Whether the leader's clock is far ahead of those of at least half of the hosts.
pub(super) fn is_far_ahead(leader: &Coordinator, world: &World) -> bool {
    let clocks = clocks(leader, world);
    let behind = clocks.iter().filter(|(_, ahead)| *ahead < -FAR_MS).count();
    behind > 0 && 2 * behind >= clocks.len()
}

fn commands(world: &World, clocks: &[(&Name, i64)], suspects: &mut BTreeSet<Name>) -> Vec<Command> {
    let mut sorted: Vec<i64> = clocks.iter().map(|(_, ahead)| *ahead).collect();
    sorted.sort_unstable();
    // Of two in the middle, the one nearer to the leader's.
    let middle = [sorted.len().saturating_sub(1) / 2, sorted.len() / 2];
    let median = middle
        .iter()
        .filter_map(|index| sorted.get(*index))
        .min_by_key(|ahead| ahead.unsigned_abs())
        .copied()
        .unwrap_or(0);
    let before = std::mem::take(suspects);
    let mut commands = Vec::new();
    for (node, ahead) in clocks {
        let (name, difference) = (fault_name(KIND, node), ahead.abs_diff(median));
        let stands = world.faults.contains_key(&name);
        if difference > DIFFERENCE_MS_MAX {
            suspects.insert((*node).clone());
        }
        if stands && difference < DIFFERENCE_MS_MAX / 2 {
            commands.push(Command::ClearFault { name });
        } else if !stands && suspects.contains(*node) && before.contains(*node) {
            let direction = if *ahead > median { "ahead of" } else { "behind" };
            commands.push(Command::RaiseFault {
                name,
                subject: format!("node/{node}"),
                message: format!(
                    "the clock of {node} is {} s {direction} those of most other hosts",
                    difference / 1000
                ),
                help: format!("certificates and Ceph need the right time; on {node}: apt-get install chrony"),
                affected: [].into(),
            });
        }
    }
    let is_stale = |(name, fault): &(&Name, &std::sync::Arc<pvc_model::Fault>)| {
        let node = fault.subject.trim_start_matches("node/").parse::<Name>();
        name.as_str().split('.').next() == Some(KIND)
            && !node.is_ok_and(|node| world.nodes.contains_key(&node))
    };
    commands.extend(
        world.faults.iter().filter(is_stale).map(|(name, _)| Command::ClearFault { name: name.clone() }),
    );
    commands
}

#[async_trait]
impl Controller for Clocks {
    const NAME: &'static str = "clocks";
    const READS: &'static [Collection] = &[];

    async fn reconcile(&mut self) -> Outcome {
        let world = self.coordinator.world();
        let commands = commands(&world, &clocks(&self.coordinator, &world), &mut self.suspects);
        let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    fn timer(&self) -> Option<Duration> {
        Some(INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use pvc_model::{Context, Timestamp, decide};

    use super::*;

    #[test]
    fn the_clock_that_differs_from_the_majority_twice_is_a_fault_even_if_it_is_the_leaders() {
        let (mut world, mut suspects) = (World::default(), BTreeSet::new());
        let nodes: [Name; 3] = ["hv1", "hv2", "hv3"].map(|name| name.parse().expect("a name"));
        let apply = |world: &mut World, command: Command| {
            let changes = decide(world, &command, &mut Context::new(Timestamp(1), "test", [1, 2]));
            world.apply(&changes.expect("accepted"), 1);
        };
        apply(
            &mut world,
            Command::FoundNode { name: nodes[0].clone(), address: "192.0.2.1:7741".to_owned(), member_id: 1 },
        );
        let mut faults = |ahead: [i64; 3]| {
            for command in commands(&world, &Vec::from_iter(nodes.iter().zip(ahead)), &mut suspects) {
                apply(&mut world, command);
            }
            Vec::from_iter(world.faults.values().map(|fault| fault.message.clone()))
        };
        assert!(
            faults([0, -20_000, -300]).is_empty() && faults([0, -1, -300]).is_empty(),
            "one late heartbeat"
        );
        assert!(faults([0, -7_200_000, -7_200_300]).is_empty());
        assert_eq!(
            faults([0, -7_200_000, -7_200_300]),
            ["the clock of hv1 is 7200 s ahead of those of most other hosts"]
        );
        assert!(faults([0, 5, -5]).is_empty());
    }
}
