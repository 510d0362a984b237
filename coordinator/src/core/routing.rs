//! Wakes those whom a commit concerns: the assignment streams of nodes, and tasks that wait for one collection.
//!
//! A stream that is not woken here finds the change with its next bookmark. So a missing rule costs time, never an order.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use pvc_model::change::Collection;
use pvc_model::node::NodeRole;
use pvc_model::{Name, ObjectKey, World};
use tokio::sync::watch;

use super::error::WatchStop;

#[derive(Debug)]
pub(super) struct Routes {
    nodes: Mutex<BTreeMap<Name, watch::Sender<()>>>,
    collections: BTreeMap<Collection, watch::Sender<()>>,
    /// Notifies each time that this coordinator is found to be out of date, with the reason.
    pub interrupted: watch::Sender<WatchStop>,
}

impl Routes {
    pub fn new() -> Self {
        let collections = Collection::ALL.iter().map(|it| (*it, watch::Sender::new(()))).collect();
        Routes {
            nodes: Mutex::default(),
            collections,
            interrupted: watch::Sender::new(WatchStop::LostLeader),
        }
    }

    pub fn of_node(&self, node: &Name) -> watch::Receiver<()> {
        let mut nodes = self.nodes.lock();
        nodes.retain(|_, sender| !sender.is_closed());
        nodes.entry(node.clone()).or_default().subscribe()
    }

    pub fn of_collection(&self, collection: Collection) -> watch::Receiver<()> {
        self.collections[&collection].subscribe()
    }

    /// `keys` have changed between the two worlds.
    pub fn wake(&self, older: &World, world: &World, keys: &[ObjectKey]) {
        for (_, sender) in
            self.collections.iter().filter(|(collection, _)| world.has_changed(older, **collection))
        {
            sender.send_replace(());
        }
        let senders = self.nodes.lock();
        if senders.is_empty() {
            return;
        }
        let mut nodes = BTreeSet::new();
        let is_selective =
            keys.iter().all(|key| add_nodes(older, key, &mut nodes) && add_nodes(world, key, &mut nodes));
        if is_selective {
            nodes.into_iter().filter_map(|node| senders.get(node)).for_each(|sender| sender.send_replace(()));
        } else {
            senders.values().for_each(|sender| sender.send_replace(()));
        }
    }
}

/// Adds the nodes that get this object. False: all nodes may need it.
fn add_nodes<'w>(world: &'w World, key: &ObjectKey, nodes: &mut BTreeSet<&'w Name>) -> bool {
    let of_vm = |vm: &Name| world.vms.get(vm).into_iter().flat_map(|vm| vm.nodes());
    match key.collection {
        Collection::Vms => nodes.extend(of_vm(&key.name)),
        Collection::Volumes => {
            nodes.extend(world.volumes.get(&key.name).and_then(|volume| volume.status.worker.as_ref()));
            nodes.extend(world.users_of_volume(&key.name).flat_map(of_vm));
        }
        Collection::Leases => {
            let Some(lease) = world.leases.get(&key.name) else { return true };
            let Some(mac) = lease.mac else { return false };
            nodes.extend(world.mac_user(mac).into_iter().flat_map(of_vm));
            let coordinators = world.nodes.iter().filter(|(_, node)| node.spec.role == NodeRole::Coordinator);
            nodes.extend(coordinators.map(|(name, _)| name));
        }
        Collection::Nodes | Collection::Cluster | Collection::Networks | Collection::Pools => return false,
        Collection::Tasks
        | Collection::Tokens
        | Collection::Users
        | Collection::Faults
        | Collection::Rules
        | Collection::Profiles
        | Collection::NewHosts => {}
    }
    true
}
