//! The leader's node name. The store identifies members by number, and users know nodes by name.

use pvc_model::fence::is_going_down;
use pvc_model::primary::votes;
use pvc_model::{Name, Node, World};
use raft_store::{MemberId, Store};

/// The node that this coordinator believes to be the leader.
pub fn leader_name(store: &Store, world: &World) -> Option<Name> {
    let leader = store.status().borrow().leader.as_ref()?.id;
    member_name(world, leader)
}

/// The member that takes over from a leader that is about to stop. One that is about to stop too would hand the
/// leadership back, and no leader would last long enough to notice a dead host.
pub fn next_leader(store: &Store, world: &World, is_eligible: impl Fn(&Node) -> bool) -> Option<MemberId> {
    let is_healthy = |node: &Node| {
        votes(node) && node.is_reachable() && !node.is_denied_lease() && !is_going_down(world, node)
    };
    let status = store.status().borrow().clone();
    status.successor(|id| member_node(world, id).is_some_and(|node| is_healthy(node) && is_eligible(node)))
}

/// The same for a leader that goes in any case. Any voter that answers is better than an election then.
pub fn any_next_leader(store: &Store, world: &World) -> Option<MemberId> {
    next_leader(store, world, |_| true).or_else(|| store.status().borrow().successor(|_| true))
}

/// The node with this member id. The id 0 means that a node has none. Its address counts: Raft keeps the one at which it joined.
pub fn member_node(world: &World, id: MemberId) -> Option<&Node> {
    world.nodes.values().map(|node| &**node).find(|node| id != 0 && node.status.member_id == id)
}

pub fn member_name(world: &World, id: MemberId) -> Option<Name> {
    member_node(world, id).map(|node| node.meta.name.clone())
}
