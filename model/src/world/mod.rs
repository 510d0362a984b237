//! All objects of the cluster at one revision, by name. Cloning takes constant time.

mod check;
mod index;
mod lookups;
mod stored;
#[cfg(test)]
mod tests;

pub use check::Violation;
pub use index::NodeVms;
pub use stored::Stored;

use std::sync::{Arc, OnceLock};

use imbl::OrdMap;

use crate::Revision;
use crate::change::{Changes, Collection, Object, ObjectKey};
use crate::cluster::ClusterSpec;
use crate::fence::Brake;
use crate::name::Name;
use crate::network::lease::AddressLease;
use crate::network::{Network, Vni};
use crate::node::Node;
use crate::primary::Primary;
use crate::rejection::Rejection;
use crate::rule::AffinityRule;
use crate::storage::PoolSummary;
use crate::task::Task;
use crate::vm::Vm;
use crate::volume::Volume;
use index::{Entry, Index};

macro_rules! define {
    ($($collection:ident: $object:ident($type:ty), $map:ident, $stored:literal, $noun:literal, $restore:ident;)*) => {
        #[derive(Clone, Debug, Default)]
        pub struct World {
            pub revision: Revision,
            $(pub $map: define!(@$map $type),)*
            index: Arc<Index>,
            pub(crate) common: Arc<Common>,
            /// Every call checks them. Computed at the first use after a change of the tokens.
            pub(crate) revoked: Arc<OnceLock<Vec<crate::certificate::Certificate>>>,
        }
        crate::thread_safe!(World { revision, $($map,)* index, common, revoked });
    };
    // There is only one cluster. None: it has its default settings.
    (@cluster $type:ty) => { Option<Arc<$type>> };
    (@$map:ident $type:ty) => { OrdMap<Name, Arc<$type>> };
}
crate::collections!(define);

/// What all nodes have in common. Each part is computed at its first use after a change of the nodes or pools.
#[derive(Debug, Default)]
pub(crate) struct Common {
    pub pools: OnceLock<PoolSummary>,
    pub machines: OnceLock<Vec<String>>,
    pub cpu: OnceLock<crate::cpu::Baseline>,
}

impl World {
    pub fn put(&mut self, object: Object) {
        self.change(&object.key(), |world| world.insert(object));
    }

    pub fn delete(&mut self, key: &ObjectKey) {
        self.change(key, |world| world.remove(key));
    }

    fn change(&mut self, key: &ObjectKey, change: impl FnOnce(&mut World)) {
        let old = Entry::of(self, key);
        change(self);
        let new = Entry::of(self, key);
        Arc::make_mut(&mut self.index).update(&key.name, &old, &new);
        if matches!(key.collection, Collection::Nodes | Collection::Pools) {
            self.common = Arc::default();
        }
        if key.collection == Collection::Tokens {
            self.revoked = Arc::default();
        }
    }

    /// Applies `changes`, which were or will be committed at `revision`.
    pub fn apply(&mut self, changes: &Changes, revision: Revision) {
        for key in changes.deletes() {
            self.delete(key);
        }
        for object in changes.puts() {
            let mut object = object.clone();
            object.meta_mut().revision = revision;
            self.put(object);
        }
        self.revision = revision;
    }

    pub fn get<T: Stored>(&self, name: &Name) -> Result<&Arc<T>, Rejection> {
        let not_found = || Rejection::not_found(format!("{}/{name}", T::COLLECTION.noun()));
        T::find(self, name).ok_or_else(not_found)
    }

    pub fn node(&self, name: &Name) -> Result<&Arc<Node>, Rejection> {
        self.get(name)
    }

    pub fn vm(&self, name: &Name) -> Result<&Arc<Vm>, Rejection> {
        self.get(name)
    }

    pub fn volume(&self, name: &Name) -> Result<&Arc<Volume>, Rejection> {
        self.get(name)
    }

    pub fn rule(&self, name: &Name) -> Result<&Arc<AffinityRule>, Rejection> {
        self.get(name)
    }

    /// Finds a network by its number or by its description, which is never a number.
    pub fn network(&self, name: &Name) -> Result<&Arc<Network>, Rejection> {
        let called = || self.networks.values().find(|network| network.spec.description == *name);
        let found = self.networks.get(name).or_else(called);
        found.ok_or_else(|| Rejection::not_found(format!("network/{name}")))
    }

    /// The DHCP leases of a network.
    pub fn leases_of(&self, vni: Vni) -> impl Iterator<Item = &Arc<AddressLease>> {
        // In the order of names, the lease of 0.0.0.0 comes before all others of the network.
        let first = AddressLease::name(vni, std::net::Ipv4Addr::UNSPECIFIED.into());
        // The names decide, so that counting the leases does not read them.
        let prefix = format!("{vni}-");
        let of_it =
            self.leases.range(first..).take_while(move |(name, _)| name.as_str().starts_with(&prefix));
        of_it.map(|(_, lease)| lease)
    }

    pub fn task(&self, name: &Name) -> Result<&Arc<Task>, Rejection> {
        self.get(name)
    }

    /// The cluster's settings.
    pub fn settings(&self) -> ClusterSpec {
        self.cluster.as_ref().map(|cluster| cluster.spec.clone()).unwrap_or_default()
    }

    /// Increases with each restore of a backup and each recovery from a lost quorum.
    pub fn incarnation(&self) -> u64 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.status.incarnation)
    }

    /// The cluster's feature level.
    pub fn level(&self) -> u32 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.status.level).max(crate::feature::FIRST)
    }

    /// Whether automatic fencing and recovery are switched on.
    pub fn is_armed(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.status.disarmed.is_none())
    }

    pub fn has_strict_roles(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.spec.strict_roles)
    }

    /// The storm brake, if it holds now.
    pub fn brake(&self) -> Option<&Brake> {
        self.cluster.as_ref()?.status.brake.as_ref().filter(|brake| brake.holds())
    }

    /// The primary, which provides the services that only one host can provide.
    pub fn primary(&self) -> Option<&Primary> {
        self.cluster.as_ref().and_then(|cluster| cluster.status.primary.as_ref())
    }

    /// Whether the location of the VM's guest is known. After a restore or a recovery it is unknown until the
    /// nodes have reported their guests. Until then, no node gets orders for the VM.
    pub fn is_confirmed(&self, vm: &Vm) -> bool {
        vm.confirmed >= self.incarnation()
    }

    /// Whether the cluster is waiting for this node to report its guests.
    pub fn awaits(&self, node: &Name) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.status.awaited.contains(node))
    }
}
