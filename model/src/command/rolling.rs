//! The steps that an upgrade, a change of the hosts' networks and a test of the cluster take with one node after the other.
//!
//! ```text
//! empty it ─▶ it hands over its roles ─▶ the change itself ─▶ it takes VMs again
//! ```

use std::sync::Arc;

use super::draft::Draft;
use super::moves::{guests_on, running_task};
use super::{drain, ready};
use crate::name::Name;
use crate::node::Node;
use crate::rejection::Rejection;
use crate::storage::{Pools, UNMARKED};
use crate::task::TaskKind;
use crate::upgrade::{Obstacle, Sight, others_away};
use crate::vm::Vm;
use crate::world::World;

pub(super) const MINUTE: u64 = 60_000;
/// How long the next node waits for its turn, or a silent host is waited for.
pub(super) const TURN_TIMEOUT_MS: u64 = 10 * MINUTE;
/// After this time, the node goes on even if nobody has taken over its roles. Its daemon also hands them over when it
/// stops.
pub(super) const HANDOVER_TIMEOUT_MS: u64 = MINUTE;

pub(super) enum Emptying {
    /// With the message of the node's running task.
    Waits(String),
    Begun,
    Done,
    /// A user has ended the maintenance.
    Interrupted,
}

pub(super) enum Yielding {
    /// Another coordinator is away, so this node must stay.
    Blocked(Obstacle),
    /// It still has this.
    HandsOver(String),
    Done,
}

pub(super) fn refuse_beside_another(world: &World) -> Result<(), Rejection> {
    let change = world.network_change().map(|change| &change.task);
    let upgrade = world.open_upgrade().map(|upgrade| &upgrade.task);
    let test = world.cluster_test().map(|test| &test.task);
    change.or(upgrade).or(test).map_or(Ok(()), |task| {
        let detail = "an upgrade, a change of the hosts' networks or a test of the cluster is not finished";
        Err(Rejection::precondition("one-host-at-a-time", "cluster", detail)
            .help(format!("pvc task info {task}")))
    })
}

/// The message of the task that moves the node's VMs. None: there is none.
pub(super) fn moving(world: &World, node: &Node) -> Option<String> {
    running_task(world, node).map(|task| task.message.clone())
}

/// Moves the VMs away. `emptied`: the turn has put the node into maintenance, and so must end it.
pub(super) fn empty(draft: &mut Draft<'_>, node: &Node, emptied: &mut bool) -> Result<Emptying, Rejection> {
    let world = draft.world.clone();
    let name = &node.meta.name;
    if let Some(message) = moving(&world, node) {
        return Ok(Emptying::Waits(message));
    }
    if *emptied && !node.spec.maintenance {
        return Ok(Emptying::Interrupted);
    }
    if node.spec.maintenance && is_empty(&world, name) {
        return Ok(Emptying::Done);
    }
    let changes = drain::flush(&world, name, false, draft.context)?;
    *emptied |= !node.spec.maintenance;
    draft.include(&changes);
    Ok(Emptying::Begun)
}

/// Puts an empty node into maintenance if its flush was refused only because it is the last one. Returns whether it did.
pub(super) fn close_last(draft: &mut Draft<'_>, node: &Name, refusal: &Rejection) -> bool {
    let closes = refusal.rule == "last-node" && is_empty(&draft.world, node);
    if closes {
        draft.change_node(node, |last| last.spec.maintenance = true);
    }
    closes
}

/// After a restore, that is known only when the node has reported its guests.
pub(super) fn is_empty(world: &World, node: &Name) -> bool {
    guests_on(world, node) == 0 && !world.awaits(node)
}

/// `since`: milliseconds since the step began.
pub(super) fn yield_roles(world: &World, sight: &Sight, node: &Name, since: u64) -> Yielding {
    // The cluster may have changed since the turn began.
    if let Some(obstacle) = others_away(sight, node) {
        return Yielding::Blocked(obstacle);
    }
    roles(world, sight, node)
        .filter(|_| since < HANDOVER_TIMEOUT_MS)
        .map_or(Yielding::Done, Yielding::HandsOver)
}

/// What the node must hand over before its daemon restarts. None: nothing, or nobody can take it.
fn roles(world: &World, sight: &Sight, name: &Name) -> Option<String> {
    if !sight.voters.iter().any(|(voter, well)| voter != name && *well) {
        return None;
    }
    if sight.leader.as_ref() == Some(name) {
        return Some("the leadership".to_owned());
    }
    if world.primary().is_some_and(|primary| primary.node == *name) {
        return Some("the primary's role".to_owned());
    }
    let moves = |vm: &&Arc<Vm>| vm.migration.as_ref().is_some_and(|m| m.from == *name || m.to == *name);
    world.vms_concerning(name).find(moves).map(|vm| format!("{} is migrating", vm.subject()))
}

/// Returns whether a flush was running. The node takes VMs again when that has ended.
pub(super) fn cancel_flush(draft: &mut Draft<'_>, node: &Node) -> bool {
    let flush =
        running_task(&draft.world, node).filter(|task| matches!(task.kind, TaskKind::NodeFlush { .. }));
    let Some(flush) = flush.map(|task| task.meta.name.clone()) else { return false };
    draft.cancel_task(&flush);
    true
}

/// Ends the node's maintenance. Its VMs return.
pub(super) fn give_back(draft: &mut Draft<'_>, name: &Name) -> Result<(), Rejection> {
    let changes = ready::ready(&draft.world, name, false, draft.context)?;
    ready::refuse_absent(&draft.world, name, draft.context.now)?;
    draft.include(&changes);
    Ok(())
}

/// Why VMs that have left the node can't return: its host has come back without their pool. The next host would lose it too.
pub(super) fn lost_pool(world: &World, node: &Node) -> Option<String> {
    let pools = Pools::of(world);
    let away = world.vms_away_from(&node.meta.name).filter(|vm| !vm.placed_on(&node.meta.name));
    let mut needed = away.flat_map(|vm| &vm.spec.disks).map(|disk| world.pool_of(disk));
    needed.find_map(|pool| {
        node.status.facts.storage.pools.get(&pool)?;
        let why = pools
            .lack(node, &pool)
            .or_else(|| pools.misses_marker(node, &pool).then(|| UNMARKED.to_owned()))?;
        Some(format!("it can't use pool {pool}: {why}"))
    })
}
