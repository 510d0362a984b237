//! What the leader sends to one node: first everything that concerns it, then only changes. The stream is
//! level-triggered: a slow node gets the sum of the changes that it missed, not each one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;
use pvc_model::ceph::Ceph;
use pvc_model::change::Collection;
use pvc_model::host_networks::HostAddresses;
use pvc_model::node::NodeRole;
use pvc_model::primary::{Floating, Primary};
use pvc_model::{Name, Node, Pool, Uid, Vm, Volume, World};

use super::network_delta::{NetworkDelta, SentNetworks, changed, may_have_changed};

/// The primary's role, as it is sent to nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrimaryRole {
    pub primary: Option<Primary>,
    pub floating: Option<Floating>,
}

/// The cluster's Ceph, as it is sent to nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CephRole {
    pub ceph: Option<Ceph>,
    pub monitors: Vec<String>,
    /// Where the node's own programs of Ceph listen.
    pub address: Option<IpAddr>,
}

/// Everything that concerns a node, or the changes since the last message.
#[derive(Clone, Debug)]
pub struct Assignments {
    pub revision: u64,
    /// The message is complete: an object that is not in it no longer concerns the node.
    pub full: bool,
    /// VMs that are placed on this node, migrate to or from it, or were observed on it; and VMs that the node
    /// has reported as running on it.
    pub vms: Vec<Arc<Vm>>,
    pub vms_gone: Vec<Uid>,
    /// Volumes of those VMs, volumes that the node works on, and the sources that it copies from.
    pub volumes: Vec<Arc<Volume>>,
    /// By uid, because another volume may have the same name by now.
    pub volumes_gone: Vec<Uid>,
    /// The node's own object, with the isolation that it must have now. Set if it has changed.
    pub node: Option<Arc<Node>>,
    /// All coordinators with their addresses. Set if they have changed.
    pub coordinators: Option<Vec<(Name, String)>>,
    /// All hypervisors with their addresses. Set if they have changed.
    pub hypervisors: Option<Vec<(Name, String)>>,
    /// The reachable nodes with their addresses. Set if they have changed.
    pub reachable: Option<BTreeMap<Name, String>>,
    /// Set if they have changed.
    pub host_addresses: Option<HostAddresses>,
    /// The cluster's incarnation at this revision.
    pub incarnation: u64,
    /// The node must count its guests. Sent with each message.
    pub count_guests: bool,
    /// The world that this message was made from.
    pub world: World,
    /// The primary and its floating address. Set if they have changed.
    pub primary: Option<PrimaryRole>,
    /// Ceph, or that there is none. Set if it has changed.
    pub ceph: Option<CephRole>,
    /// The node's added pools outside Ceph. Set if they have changed.
    pub pools: Option<Vec<Pool>>,
    /// Client networks. A full message contains the whole fabric.
    pub network: NetworkDelta,
    /// Whether `count_guests`, the feature level or the fence delay has changed.
    news: bool,
}

impl Assignments {
    pub fn is_empty(&self) -> bool {
        !self.full
            && self.vms.is_empty()
            && self.vms_gone.is_empty()
            && self.volumes.is_empty()
            && self.volumes_gone.is_empty()
            && self.node.is_none()
            && self.coordinators.is_none()
            && self.hypervisors.is_none()
            && self.reachable.is_none()
            && self.host_addresses.is_none()
            && self.primary.is_none()
            && self.ceph.is_none()
            && self.pools.is_none()
            && self.network.is_empty()
            && !self.news
    }
}

/// What was sent to the node so far. New messages contain only the difference to it.
#[derive(Default)]
pub struct SentState {
    world: World,
    /// Guests that the node reported when it opened the stream.
    guests: BTreeSet<Uid>,
    /// Those of them that the world's index of the node lacks.
    strays: BTreeSet<Uid>,
    node: Option<Arc<Node>>,
    coordinators: Vec<(Name, String)>,
    hypervisors: Vec<(Name, String)>,
    reachable: BTreeMap<Name, String>,
    host_addresses: HostAddresses,
    vms: BTreeMap<Uid, Arc<Vm>>,
    volumes: BTreeMap<Uid, Arc<Volume>>,
    /// Names of all volumes that concern the node, whether they exist or not.
    wanted: BTreeSet<Name>,
    /// Whether the node was asked to count its guests.
    counts: bool,
    primary: PrimaryRole,
    ceph: CephRole,
    pools: Vec<Pool>,
    networks: SentNetworks,
}

impl SentState {
    /// Makes the first message, with everything. `guests` run on the host now: their VMs are sent wherever
    /// they are placed.
    pub fn begin(node: &Name, guests: BTreeSet<Uid>, world: &World) -> (SentState, Assignments) {
        let mut sent = SentState { strays: guests.clone(), guests, ..SentState::default() };
        let mut first = sent.step(node, world);
        first.full = true;
        first.primary = Some(sent.primary.clone());
        first.ceph = Some(sent.ceph.clone());
        first.host_addresses = Some(sent.host_addresses.clone());
        first.pools = Some(sent.pools.clone());
        first.network.fabric = Some(sent.networks.fabric().clone());
        first.hypervisors = Some(sent.hypervisors.clone());
        (sent, first)
    }

    fn nothing(&self, revision: u64) -> Assignments {
        Assignments {
            revision,
            full: false,
            vms: Vec::new(),
            vms_gone: Vec::new(),
            volumes: Vec::new(),
            volumes_gone: Vec::new(),
            node: None,
            coordinators: None,
            hypervisors: None,
            reachable: None,
            host_addresses: None,
            incarnation: self.world.incarnation(),
            count_guests: self.counts,
            primary: None,
            ceph: None,
            pools: None,
            network: NetworkDelta::default(),
            news: false,
            world: self.world.clone(),
        }
    }

    /// Advances to `world` and returns the difference. The cost does not depend on the VMs of other nodes.
    pub fn step(&mut self, node: &Name, world: &World) -> Assignments {
        let older = std::mem::replace(&mut self.world, world.clone());
        let restoring = world.cluster.as_ref().is_some_and(|cluster| cluster.restoring().is_some());
        let counts = world.awaits(node) && !restoring;
        let news = std::mem::replace(&mut self.counts, counts) != counts;
        let news = news || older.level() != world.level() || older.fence_delay() != world.fence_delay();
        let mut message = Assignments { news, ..self.nothing(world.revision) };
        if [Collection::Nodes, Collection::Cluster, Collection::Pools]
            .iter()
            .any(|it| world.has_changed(&older, *it))
        {
            self.tell_host(node, (&older, world), &mut message);
        }
        let mut needs_changed = false;
        for uid in self.changed_vms(node, &older, world) {
            let (vm, named) = (world.vm_by_uid(uid), self.guests.contains(&uid));
            let concerns = vm.is_some_and(|vm| vm.concerns(node));
            if named && !concerns {
                self.strays.insert(uid);
            } else {
                self.strays.remove(&uid);
            }
            let now = vm.filter(|vm| world.is_confirmed(vm) && (named || concerns));
            needs_changed |= self.tell_vm(uid, now.map(|vm| world.as_assigned(vm)).as_ref(), &mut message);
        }
        message.network = self.networks.step(node, (&older, world), self.vms.values(), needs_changed);
        let is_wanted = |volume: &Volume| {
            self.wanted.contains(&volume.meta.name) || volume.status.worker.as_ref() == Some(node)
        };
        if needs_changed || may_have_changed(&older.volumes, &world.volumes, is_wanted) {
            self.tell_volumes(node, world, &mut message);
        }
        message
    }

    fn tell_host(&mut self, node: &Name, (older, world): (&World, &World), message: &mut Assignments) {
        let own = world.nodes.get(node);
        let assigned = own.map(|own| as_assigned(world, own));
        if assigned != self.node {
            self.node.clone_from(&assigned);
            message.node = assigned;
        }
        let primary = PrimaryRole {
            primary: world.primary().cloned(),
            floating: world.floating_on(own.map(|own| &**own)),
        };
        if primary != self.primary {
            self.primary.clone_from(&primary);
            message.primary = Some(primary);
        }
        let ceph = CephRole {
            ceph: world.ceph().cloned(),
            monitors: world.ceph().map(|ceph| ceph.addresses(world)).unwrap_or_default(),
            address: world.ceph().zip(own).and_then(|(ceph, own)| ceph.listen_address(world, own)),
        };
        if ceph != self.ceph {
            self.ceph.clone_from(&ceph);
            message.ceph = Some(ceph);
        }
        let host_addresses = own.map(|own| world.host_addresses(own)).unwrap_or_default();
        if host_addresses != self.host_addresses {
            self.host_addresses.clone_from(&host_addresses);
            message.host_addresses = Some(host_addresses);
        }
        let pools = || world.pools.values().map(AsRef::as_ref).filter(|pool: &&Pool| pool.spec.is_on(node));
        if !pools().eq(&self.pools) {
            self.pools = pools().cloned().collect();
            message.pools = Some(self.pools.clone());
        }
        if !older.nodes.ptr_eq(&world.nodes) {
            let coordinators = addresses(world, NodeRole::Coordinator);
            if coordinators != self.coordinators {
                self.coordinators.clone_from(&coordinators);
                message.coordinators = Some(coordinators);
            }
            let hypervisors = addresses(world, NodeRole::Hypervisor);
            if hypervisors != self.hypervisors {
                self.hypervisors.clone_from(&hypervisors);
                message.hypervisors = Some(hypervisors);
            }
            let reachable = || {
                let nodes = world.nodes.iter().filter(|(_, node)| node.is_reachable());
                nodes.map(|(name, node)| (name, &node.status.address))
            };
            if !reachable().eq(&self.reachable) {
                self.reachable = reachable().map(|(name, address)| (name.clone(), address.clone())).collect();
                message.reachable = Some(self.reachable.clone());
            }
        }
    }

    /// By uid, because a renamed VM is one removal and one addition. With a new incarnation, all VMs are unconfirmed.
    fn changed_vms(&self, node: &Name, older: &World, world: &World) -> BTreeSet<Uid> {
        let none = OrdMap::new();
        let [before, now] = [older, world].map(|it| it.node_vms(node).map_or(&none, |there| &there.vms));
        let mut uids: BTreeSet<Uid> = changed(before, now).map(|vm| vm.uid()).collect();
        if world.has_changed(older, Collection::Vms) {
            uids.extend(&self.strays);
        }
        if older.incarnation() != world.incarnation() {
            uids.extend(self.vms.keys());
        }
        uids
    }

    /// Returns whether the node may need other volumes or networks now.
    fn tell_vm(&mut self, uid: Uid, now: Option<&Arc<Vm>>, message: &mut Assignments) -> bool {
        let Some(vm) = now else {
            let known = self.vms.remove(&uid).is_some();
            message.vms_gone.extend(known.then_some(uid));
            return known;
        };
        let old = self.vms.insert(uid, Arc::clone(vm));
        if old.as_ref() != Some(vm) {
            message.vms.push(Arc::clone(vm));
        }
        old.is_none_or(|old| old.spec.nics != vm.spec.nics || !volumes_of(&old).eq(volumes_of(vm)))
    }

    fn tell_volumes(&mut self, node: &Name, world: &World, message: &mut Assignments) {
        let of_vms = self.vms.values().flat_map(|vm| volumes_of(vm));
        let of_work = world.volumes_of_worker(node).flat_map(|volume| {
            volume.spec.clone_of.iter().map(|source| &source.volume).chain([&volume.meta.name])
        });
        self.wanted = of_vms.chain(of_work).cloned().collect();
        let found = self.wanted.iter().filter_map(|name| world.volumes.get(name));
        let now: BTreeMap<Uid, Arc<Volume>> =
            found.map(|volume| (volume.meta.uid, Arc::clone(volume))).collect();
        message.volumes_gone.extend(self.volumes.keys().filter(|uid| !now.contains_key(uid)).copied());
        let changed = now.iter().filter(|(uid, volume)| self.volumes.get(uid) != Some(volume));
        message.volumes.extend(changed.map(|(_, volume)| Arc::clone(volume)));
        self.volumes = now;
    }
}

fn as_assigned(world: &World, node: &Arc<Node>) -> Arc<Node> {
    let mut assigned = Arc::clone(node);
    let isolation = world.isolation_of(node);
    if isolation != node.spec.isolation {
        Arc::make_mut(&mut assigned).spec.isolation = isolation;
    }
    assigned
}

fn addresses(world: &World, role: NodeRole) -> Vec<(Name, String)> {
    let nodes = world.nodes.values().filter(|node| node.spec.role == role);
    nodes.map(|node| (node.meta.name.clone(), node.status.address.clone())).collect()
}

/// Its disks, and their copies for a migration.
fn volumes_of(vm: &Vm) -> impl Iterator<Item = &Name> {
    vm.volume_names().chain(vm.migration.iter().flat_map(|migration| migration.copies.values()))
}
