//! Which hosts the test of a fence might power off by mistake: a BMC that is not verified may belong to any host that has no verified
//! one. `fence::may_cut_off` asks here before each order.

use crate::fence::{Blocker, blocker, has_verified_bmc, may_run_on};
use crate::name::Name;
use crate::node::Node;
use crate::world::World;

/// The other nodes whose hosts this node's BMC may switch.
pub(crate) fn candidates<'w>(world: &'w World, node: &Node) -> Vec<&'w Node> {
    if has_verified_bmc(world, node) {
        return Vec::new();
    }
    let others = world.nodes.values().filter(|other| other.meta.name != node.meta.name);
    others.map(AsRef::as_ref).filter(|other| !has_verified_bmc(world, other)).collect()
}

/// Why this node's BMC must get no order. None: the cluster can spare each host that it may switch.
pub(crate) fn danger(world: &World, node: &Node) -> Option<String> {
    let has_guests =
        |name: &Name| world.awaits(name) || world.vms_concerning(name).any(|vm| may_run_on(world, vm, name));
    candidates(world, node).into_iter().find_map(|other| {
        let name = &other.meta.name;
        // Its own guests may move there.
        let why = if has_guests(name) || has_guests(&node.meta.name) {
            "which may have running VMs; shut them down first"
        } else if blocker(world, other) == Some(Blocker::Quorum) {
            "which the quorum needs"
        } else if world.ceph().is_some_and(|ceph| ceph.hosts.needed.contains(name)) {
            "which Ceph needs"
        } else {
            return None;
        };
        Some(format!("its BMC is not verified, so it might switch {name}, {why}"))
    })
}

/// Whether a test keeps this node's host from being cut off now.
pub(crate) fn spares(world: &World, node: &Node) -> bool {
    let Some(tested) = world.tested_fence().and_then(|name| world.nodes.get(name)) else { return false };
    let Some(test) = world.cluster_test() else { return false };
    let Some(turn) = test.turn.as_ref().filter(|turn| turn.off_at.is_none()) else { return false };
    let candidates = candidates(world, tested);
    if tested.meta.name == node.meta.name {
        test.is_ending(world)
            || danger(world, node).is_some()
            || candidates.iter().any(|other| turn.has_booted(other))
    } else {
        // The test may have powered it off. If the two BMCs are swapped, its own fence would power off the tested host too.
        candidates.iter().any(|other| other.meta.name == node.meta.name)
    }
}
