//! Records on a node what its turn has led to.

use std::net::{IpAddr, SocketAddr};

use super::super::cluster::{put_cluster, the_cluster};
use super::super::draft::Draft;
use crate::layout::NetworkChange;
use crate::name::Name;

pub(super) fn fail(draft: &mut Draft<'_>, change: &mut NetworkChange, name: &Name, why: String) {
    if change.failure.is_empty() {
        change.failure = format!("node {name}: {why}");
    }
    change.waiting.insert(name.clone());
    stop_due(draft, name, why);
}

/// A new node's layout is not tried again without a request.
pub(super) fn stop_due(draft: &mut Draft<'_>, name: &Name, why: String) {
    if draft
        .world
        .nodes
        .get(name)
        .is_some_and(|node| node.status.layout_due && node.status.layout_problem.is_empty())
    {
        draft.change_node(name, |node| node.status.layout_problem = why);
    }
}

/// The node gets the address at once. Its daemon and its part of Ceph follow.
pub(super) fn set_address(draft: &mut Draft<'_>, name: &Name, address: IpAddr) {
    let storage = draft.world.host_networks().storage;
    let in_storage =
        |draft: &Draft<'_>| draft.world.nodes.get(name).and_then(|node| node.address_in(storage));
    let old = in_storage(draft);
    draft.change_node(name, |node| {
        if let Ok(socket) = node.status.address.parse::<SocketAddr>() {
            node.status.address = SocketAddr::new(address, socket.port()).to_string();
        }
    });
    let (moved, mut cluster) = (old.filter(|old| Some(*old) != in_storage(draft)), the_cluster(draft));
    if let Some((old, ceph)) = moved.zip(cluster.status.ceph.as_mut().filter(|ceph| ceph.is_own())) {
        ceph.moving.entry(name.clone()).or_insert(old);
        put_cluster(draft, cluster);
    }
}
