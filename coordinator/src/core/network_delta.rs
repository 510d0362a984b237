//! Which client networks are sent to a node. A coordinator gets all of them, because it announces and
//! forwards them. A hypervisor gets those in which its guests have NICs, and the leases that may be theirs.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use pvc_model::change::Collection;
use pvc_model::network::addresses::{FixedAddress, fixed_in_ranges, fixed_of};
use pvc_model::network::fabric::Fabric;
use pvc_model::network::lease::AddressLease;
use pvc_model::network::{Network, Vni};
use pvc_model::node::NodeRole;
use pvc_model::vm::Mac;
use pvc_model::{Name, Stored, Vm, World};

/// If more objects have changed, looking up a node's own is cheaper than comparing them all.
const COMPARED_MAX: usize = 16;

/// Networks, leases and the fabric, or the changes since the last message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkDelta {
    pub networks: Vec<Arc<Network>>,
    pub networks_gone: Vec<Name>,
    pub leases: Vec<Arc<AddressLease>>,
    pub leases_gone: Vec<Name>,
    /// For a coordinator, if they have changed.
    pub fixed_addresses: Option<Vec<FixedAddress>>,
    /// Set if it has changed.
    pub fabric: Option<Fabric>,
}

impl NetworkDelta {
    pub fn is_empty(&self) -> bool {
        *self == NetworkDelta::default()
    }
}

/// What was sent to the node so far.
#[derive(Default)]
pub(super) struct SentNetworks {
    all: bool,
    /// On a hypervisor: the NICs of its VMs, and `None` in each of their networks for clients that sent no MAC.
    clients: BTreeSet<(Vni, Option<Mac>)>,
    networks: OrdMap<Name, Arc<Network>>,
    leases: OrdMap<Name, Arc<AddressLease>>,
    fixed_addresses: Vec<FixedAddress>,
    fabric: Fabric,
}

impl SentNetworks {
    pub fn fabric(&self) -> &Fabric {
        &self.fabric
    }

    /// Advances from `older` to `world` and returns the difference. `vms` are the VMs that the node gets.
    /// `vms_changed`: their NICs may have changed.
    pub fn step<'a>(
        &mut self,
        node: &Name,
        (older, world): (&World, &World),
        vms: impl Iterator<Item = &'a Arc<Vm>>,
        vms_changed: bool,
    ) -> NetworkDelta {
        let all = world.nodes.get(node).is_some_and(|node| node.spec.role == NodeRole::Coordinator);
        let has_new_role = std::mem::replace(&mut self.all, all) != all;
        let mut is_stale = has_new_role;
        if vms_changed || is_stale {
            let nics =
                vms.flat_map(|vm| &vm.spec.nics).filter_map(|nic| Some((nic.attachment.network()?, nic.mac)));
            let clients = nics.flat_map(|(vni, mac)| [(vni, mac), (vni, None)]).collect();
            is_stale |= self.clients != clients;
            self.clients = clients;
        }
        let (mut networks, mut leases) = (self.networks.clone(), self.leases.clone());
        if all {
            (networks, leases) = (world.networks.clone(), world.leases.clone());
        } else {
            let is_wanted = |network: &Network| self.clients.contains(&(network.vni, None));
            if is_stale || may_have_changed(&older.networks, &world.networks, is_wanted) {
                let wanted = self.clients.iter().filter(|(_, mac)| mac.is_none());
                networks = by_name(wanted.filter_map(|(vni, _)| world.networks.get(&vni.name())));
            }
            let is_wanted = |lease: &AddressLease| self.clients.contains(&(lease.network, lease.mac));
            if is_stale || may_have_changed(&older.leases, &world.leases, is_wanted) {
                leases =
                    by_name(self.clients.iter().flat_map(|(vni, mac)| world.leases_of_client(*vni, *mac)));
            }
        }
        let mut delta = NetworkDelta::default();
        diff(&self.networks, &networks, &mut delta.networks, &mut delta.networks_gone);
        diff(&self.leases, &leases, &mut delta.leases, &mut delta.leases_gone);
        (self.networks, self.leases) = (networks, leases);
        if all
            && (has_new_role
                || world.has_changed(older, Collection::Networks)
                || have_addresses_changed(older, world))
        {
            let fixed = fixed_in_ranges(world);
            if fixed != self.fixed_addresses {
                self.fixed_addresses.clone_from(&fixed);
                delta.fixed_addresses = Some(fixed);
            }
        }
        let fabric = || world.settings().fabric;
        if world.has_changed(older, Collection::Cluster) && fabric() != self.fabric {
            self.fabric = fabric();
            delta.fabric = Some(fabric());
        }
        delta
    }
}

fn have_addresses_changed(older: &World, world: &World) -> bool {
    older.vms.diff(&world.vms).any(|item| match item {
        DiffItem::Add(_, vm) | DiffItem::Remove(_, vm) => fixed_of(vm).next().is_some(),
        DiffItem::Update { old, new } => fixed_of(old.1).ne(fixed_of(new.1)),
    })
}

type Objects<T> = OrdMap<Name, Arc<T>>;

fn by_name<'a, T: Stored>(objects: impl Iterator<Item = &'a Arc<T>>) -> Objects<T> {
    objects.map(|object| (object.meta().name.clone(), Arc::clone(object))).collect()
}

/// The old and the new version of each object that has changed.
pub(super) fn changed<'a, T: Eq>(
    older: &'a Objects<T>,
    newer: &'a Objects<T>,
) -> impl Iterator<Item = &'a Arc<T>> {
    older
        .diff(newer)
        .flat_map(|item| match item {
            DiffItem::Add(_, object) | DiffItem::Remove(_, object) => [Some(object), None],
            DiffItem::Update { old, new } => [Some(old.1), Some(new.1)],
        })
        .flatten()
}

/// False: no wanted object has changed.
pub(super) fn may_have_changed<T: Eq>(
    older: &Objects<T>,
    newer: &Objects<T>,
    is_wanted: impl Fn(&T) -> bool,
) -> bool {
    changed(older, newer).enumerate().any(|(count, object)| count == COMPARED_MAX || is_wanted(object))
}

fn diff<T: Eq>(sent: &Objects<T>, now: &Objects<T>, changed: &mut Vec<Arc<T>>, gone: &mut Vec<Name>) {
    for item in sent.diff(now) {
        match item {
            DiffItem::Add(_, object) | DiffItem::Update { new: (_, object), .. } => {
                changed.push(Arc::clone(object))
            }
            DiffItem::Remove(name, _) => gone.push(name.clone()),
        }
    }
}
