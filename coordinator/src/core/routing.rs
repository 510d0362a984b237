//! Wakes those whom a commit concerns: the assignment streams of nodes, controllers, and tasks that wait for one collection.
//!
//! A stream that is not woken here finds the change with its next bookmark. So a missing rule costs time, never an order.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt as _;
use parking_lot::Mutex;
use pvc_model::change::Collection;
use pvc_model::network::addresses::fixed_of;
use pvc_model::node::NodeRole;
use pvc_model::{Name, ObjectKey, World};
use tokio::sync::{oneshot, watch};

use super::error::WatchStop;

#[derive(Debug)]
pub(super) struct Routes {
    nodes: Mutex<BTreeMap<Name, watch::Sender<()>>>,
    collections: BTreeMap<Collection, watch::Sender<()>>,
    readers: Mutex<Vec<(&'static [Collection], oneshot::Sender<()>)>>,
    /// Notifies each time that this coordinator is found to be out of date, with the reason.
    pub interrupted: watch::Sender<WatchStop>,
}

impl Routes {
    pub fn new() -> Self {
        let collections = Collection::ALL.iter().map(|it| (*it, watch::Sender::new(()))).collect();
        Routes {
            nodes: Mutex::default(),
            collections,
            readers: Mutex::default(),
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

    /// Resolves when one of the collections has changed since this call.
    pub fn next_change(&self, collections: &'static [Collection]) -> impl Future<Output = ()> + use<> {
        let (sender, changed) = oneshot::channel();
        let mut readers = self.readers.lock();
        readers.retain(|(_, sender)| !sender.is_closed());
        readers.push((collections, sender));
        changed.map(drop)
    }

    /// `keys` have changed between the two worlds.
    pub fn wake(&self, older: &World, world: &World, keys: &[ObjectKey]) {
        let has_changed = |collection: &Collection| world.has_changed(older, *collection);
        for (_, sender) in self.collections.iter().filter(|(collection, _)| has_changed(collection)) {
            sender.send_replace(());
        }
        for (_, sender) in self.readers.lock().extract_if(.., |(reads, _)| reads.iter().any(has_changed)) {
            let _ = sender.send(());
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
    let coordinators = || {
        world.nodes.iter().filter(|(_, node)| node.spec.role == NodeRole::Coordinator).map(|(name, _)| name)
    };
    match key.collection {
        Collection::Vms => {
            nodes.extend(of_vm(&key.name));
            if world.vms.get(&key.name).is_some_and(|vm| fixed_of(vm).next().is_some()) {
                nodes.extend(coordinators());
            }
        }
        Collection::Volumes => {
            nodes.extend(world.volumes.get(&key.name).and_then(|volume| volume.status.worker.as_ref()));
            nodes.extend(world.users_of_volume(&key.name).flat_map(of_vm));
        }
        Collection::Leases => {
            let Some(lease) = world.leases.get(&key.name) else { return true };
            let Some(mac) = lease.mac else { return false };
            nodes.extend(world.mac_user(mac).into_iter().flat_map(of_vm));
            nodes.extend(coordinators());
        }
        Collection::Nodes | Collection::Cluster | Collection::Networks | Collection::Pools => return false,
        Collection::Tasks
        | Collection::Tokens
        | Collection::Users
        | Collection::Faults
        | Collection::Rules
        | Collection::Profiles
        | Collection::VmSnapshots
        | Collection::Repositories
        | Collection::BackupPlans
        | Collection::BackupRecords
        | Collection::Incidents
        | Collection::Notifiers
        | Collection::Providers
        | Collection::NewHosts => {}
    }
    true
}

#[cfg(test)]
mod tests {
    use pvc_model::{Command, Context, Timestamp, decide};

    use super::*;

    #[test]
    fn a_commit_wakes_only_the_readers_of_its_collections() {
        let (routes, older) = (Routes::new(), World::default());
        let (name, text) = ("capacity-short".parse().expect("a name"), String::new);
        let raise = Command::RaiseFault {
            name,
            subject: "cluster".into(),
            message: "full".into(),
            help: text(),
            affected: [].into(),
        };
        let changes = decide(&older, &raise, &mut Context::new(Timestamp(0), "pvc", [1, 2])).expect("raised");
        let mut world = older.clone();
        world.apply(&changes, 1);

        let of_faults = routes.next_change(&[Collection::Vms, Collection::Faults]);
        let of_vms = routes.next_change(&[Collection::Vms]);
        routes.wake(&older, &world, &[]);
        assert_eq!((of_faults.now_or_never(), of_vms.now_or_never()), (Some(()), None));
        assert_eq!(routes.next_change(&[Collection::Faults]).now_or_never(), None, "it came too late");
        assert_eq!(routes.readers.lock().len(), 1, "readers that have left are forgotten");
    }
}
