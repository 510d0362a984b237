//! Whether the cluster could fence a node by itself if the node died now.

use super::FencePhase;
use crate::bmc::PowerOrder;
use crate::ceph::holds_all_disks;
use crate::node::{Node, NodeRole};
use crate::upgrade::{UpgradePhase, UpgradeStep};
use crate::world::World;

/// Why the VMs of a dead node would wait for an administrator, however much memory is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Blocker {
    #[error("the cluster has no quorum without it")]
    Quorum,
    #[error("automatic recovery is disarmed")]
    Disarmed,
    #[error("it has no BMC, so it can't be fenced")]
    NoBmc,
    #[error("its BMC does not work, so it can't be fenced")]
    BmcFault,
}

/// None: the node would be fenced.
pub fn blocker(world: &World, node: &Node) -> Option<Blocker> {
    let is_covered_by_guard = |blocker: &Blocker| {
        matches!(blocker, Blocker::NoBmc | Blocker::BmcFault) && node.relied_guard().is_some()
    };
    blocker_of_cutting_off(world, node).filter(|blocker| !is_covered_by_guard(blocker))
}

/// None: its host could be powered off, or blocked in Ceph.
pub(crate) fn blocker_of_cutting_off(world: &World, node: &Node) -> Option<Blocker> {
    let votes = |node: &Node| node.spec.role == NodeRole::Coordinator && !node.spec.standby;
    let voters = || world.nodes.values().filter(|node| votes(node));
    let left = voters().filter(|other| other.is_reachable() && other.meta.name != node.meta.name);
    if votes(node) && left.count() * 2 <= voters().count() {
        return Some(Blocker::Quorum);
    }
    if !world.is_armed() {
        return Some(Blocker::Disarmed);
    }
    let subject = format!("node/{}", node.meta.name);
    let mut faults = world.faults.values().filter(|fault| fault.subject == subject);
    let without_power = match node.spec.bmc {
        None => Blocker::NoBmc,
        Some(_) if faults.any(|fault| fault.meta.name.as_str().starts_with("bmc-")) => Blocker::BmcFault,
        Some(_) => return None,
    };
    (!holds_all_disks(world, &node.meta.name)).then_some(without_power)
}

/// Whether the node still answers, but its host is being shut down, fenced, powered off or rebooted.
pub fn is_going_down(world: &World, node: &Node) -> bool {
    let status = &node.status;
    let upgrade = world.last_upgrade().filter(|upgrade| upgrade.phase == UpgradePhase::Running);
    let turn = upgrade.and_then(|upgrade| upgrade.nodes.get(&node.meta.name));
    let mut changes = world.running_tasks_of(node.meta.uid).filter_map(|task| task.kind.power());
    node.is_reachable()
        && (status.leaving.as_ref().is_some_and(|leaving| leaving.session >= status.session)
            || status.fence.as_ref().is_some_and(|fence| fence.phase == FencePhase::Fencing)
            || changes.any(|change| change.order != PowerOrder::On)
            || turn.is_some_and(|turn| turn.step == UpgradeStep::Rebooting))
}
