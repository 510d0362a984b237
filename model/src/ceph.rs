//! The Ceph cluster that holds the disks of VMs: one that PVC runs, with a monitor on each coordinator, or one of the site.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::bmc::Sealed;
use crate::ceph_upgrade::CephPart;
use crate::fence::may_run_on;
use crate::name::{Name, Uid};
use crate::node::{Node, NodeRole};
use crate::task::Subject;
use crate::vm::Vm;
use crate::world::World;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ceph {
    /// Ceph's own name for the cluster.
    pub fsid: Uid,
    /// Addresses of the site's monitors. Empty: PVC runs the cluster.
    pub monitors: Vec<String>,
    /// The name with which hosts log in: "pvc" for `client.pvc`.
    pub user: String,
    /// All keys that PVC has for it.
    pub keys: Sealed,
    /// The node that makes the first monitor. None: that has been done.
    pub founder: Option<Name>,
    /// Ceph pools that are storage pools, by their common name.
    pub pools: BTreeSet<Name>,
    pub hosts: OsdHosts,
    /// After a change of the storage network: the nodes whose OSDs still listen elsewhere, and their addresses there.
    pub moving: BTreeMap<Name, IpAddr>,
    /// After an upgrade of its packages: the programs that may restart now.
    pub restart: Option<(Name, CephPart)>,
}

/// The nodes on which PVC's own Ceph has data, as the leader saw them last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OsdHosts {
    pub all: BTreeSet<Name>,
    /// Those that must stay on, because copies are missing on other hosts.
    pub needed: BTreeSet<Name>,
}

/// A node's report about its use of Ceph.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CephFacts {
    /// The addresses under which Ceph may see its guests. Empty: not reported.
    pub addresses: BTreeSet<IpAddr>,
    /// Ceph sees the host behind NAT, where it can't be told from other hosts.
    pub behind_nat: bool,
    /// The Ceph user of all its guests except `old_key_vms`. Empty: not reported.
    pub user: String,
    /// Guests that have opened a disk as an earlier user.
    pub old_key_vms: BTreeSet<Uid>,
    /// The memory that its OSDs, monitor and manager may take.
    pub memory_mib: u64,
    /// Of its installed packages, such as "18.2.7". Empty: it has none.
    pub version: String,
    /// Programs that run although their package was upgraded.
    pub outdated: BTreeSet<CephPart>,
}

impl Ceph {
    /// Whether PVC runs it.
    pub fn is_own(&self) -> bool {
        self.monitors.is_empty()
    }

    /// Where the node's OSDs listen. None: it has no address in the storage network.
    pub fn listen_address(&self, world: &World, node: &Node) -> Option<IpAddr> {
        self.moving.get(&node.meta.name).copied().or_else(|| node.address_in(world.host_networks().storage))
    }

    /// Where its monitors answer. One that is moving has two addresses.
    pub fn addresses(&self, world: &World) -> Vec<String> {
        if !self.is_own() {
            return self.monitors.clone();
        }
        let begun = |node: &&Node| self.founder.as_ref().is_none_or(|founder| *founder == node.meta.name);
        let coordinators = world.nodes.values().map(|node| &**node);
        let coordinators = coordinators.filter(|node| node.spec.role == NodeRole::Coordinator).filter(begun);
        let addresses = |node: &Node| {
            let old = self.moving.get(&node.meta.name).map(IpAddr::to_string);
            let new = node.address_in(world.host_networks().storage).map(|address| address.to_string());
            old.into_iter().chain([new.unwrap_or_else(|| host_of(&node.status.address).to_owned())])
        };
        coordinators.flat_map(addresses).collect()
    }
}

/// "10.0.0.1" of "10.0.0.1:7741".
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

impl World {
    pub fn ceph(&self) -> Option<&Ceph> {
        self.cluster.as_ref()?.status.ceph.as_ref()
    }
}

/// The addresses that a storage fence of this node blocks. Without a report of the node, they are known only for a Ceph of PVC in the
/// cluster network.
pub fn client_addresses(world: &World, node: &Node) -> BTreeSet<IpAddr> {
    let reported = &node.status.facts.ceph.addresses;
    let is_known = |ceph: &&Ceph| {
        !reported.is_empty() || ceph.moving.is_empty() && world.host_networks().storage.is_none()
    };
    let own = world.ceph().filter(|ceph| ceph.is_own()).filter(is_known).and_then(|_| node.cluster_address());
    reported.iter().copied().chain(own).collect()
}

/// The addresses to unblock when the node runs no guest. Those that another fenced node may still use stay blocked. Earlier
/// releases have blocked the cluster address also in a site's Ceph.
pub fn addresses_to_unblock(world: &World, node: &Node) -> BTreeSet<IpAddr> {
    let mut addresses = client_addresses(world, node);
    addresses.extend(node.cluster_address());
    for other in
        world.nodes.values().filter(|other| other.is_denied_lease() && other.meta.name != node.meta.name)
    {
        addresses = &addresses - &client_addresses(world, other);
    }
    addresses
}

/// Why Ceph can't block exactly this node. None: it can.
pub fn why_not_blockable(world: &World, node: &Node) -> Option<String> {
    let addresses = client_addresses(world, node);
    if addresses.is_empty() {
        return Some("it has not reported the addresses under which Ceph sees it".to_owned());
    }
    if node.status.facts.ceph.behind_nat {
        return Some("it reaches Ceph through NAT".to_owned());
    }
    world.nodes.values().filter(|other| other.meta.name != node.meta.name).find_map(|other| {
        let shared = other.status.facts.ceph.addresses.intersection(&addresses).next()?;
        Some(format!("node {} reaches Ceph from {shared} too", other.meta.name))
    })
}

/// What may still log in to Ceph as an earlier user, such as "vm/web1". Empty: earlier users can be deleted.
pub fn old_key_holders(world: &World) -> BTreeSet<String> {
    let Some(ceph) = world.ceph() else { return BTreeSet::new() };
    let mut holders = BTreeSet::new();
    for (name, node) in &world.nodes {
        if !node.is_reachable() && !world.vms_concerning(name).any(|vm| may_run_on(world, vm, name)) {
            continue;
        }
        let facts = &node.status.facts.ceph;
        holders.extend((facts.user != ceph.user).then(|| format!("node/{name}")));
        holders.extend(facts.old_key_vms.iter().map(|uid| match world.vm_by_uid(*uid) {
            Some(vm) => format!("vm/{}", vm.meta.name),
            None => format!("node/{name}"),
        }));
    }
    holders
}

/// Whether the storage fence can give a proof for this node: Ceph can block it, and all disks that its VMs may write to are in
/// Ceph's pools. Local disks do not matter, because no other host can write to them.
pub fn holds_all_disks(world: &World, node: &Name) -> bool {
    let Some(ceph) = world.ceph() else { return false };
    if world.nodes.get(node).is_none_or(|node| why_not_blockable(world, node).is_some()) {
        return false;
    }
    world.vms_concerning(node).all(|vm| {
        vm.writes_only_to_volumes()
            && vm.volume_names().filter_map(|name| world.volumes.get(name)).all(|volume| {
                volume.spec.image || volume.spec.node.is_some() || ceph.pools.contains(&volume.spec.pool)
            })
    })
}

/// The entry of a node's monitor in [`crate::fault::Fault::affected`].
pub fn monitor_subject(node: &Name) -> String {
    format!("node/{node}/monitor")
}

/// The monitor to remove from Ceph's map, which has `monitors`. Those in `quorum` answer.
///
/// That of a former coordinator stays while it answers, until all coordinators have theirs. Those of lost standbys go if fewer
/// monitors are a majority then. Such a node makes a new one when it is back.
pub fn surplus_monitor<'m>(world: &World, monitors: &'m [String], quorum: &[String]) -> Option<&'m String> {
    let answers = |name: &str| quorum.iter().any(|monitor| monitor == name);
    let coordinators = || world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator);
    let is_complete = coordinators().all(|node| answers(node.meta.name.as_str()));
    let coordinator = |name: &str| coordinators().find(|node| node.meta.name.as_str() == name);
    let is_lost = |name: &str| {
        !answers(name) && coordinator(name).is_some_and(|node| node.spec.standby && !node.is_reachable())
    };
    let lost = monitors.iter().filter(|name| is_lost(name)).count();
    let lowers_majority = monitors.len() > 3 && (monitors.len() - lost) / 2 < monitors.len() / 2;
    let is_surplus = |name: &str| match coordinator(name) {
        Some(_) => lowers_majority && is_lost(name),
        None => is_complete || !answers(name),
    };
    // After a restore, its host may not have joined yet.
    let is_awaited = |name: &str| name.parse().is_ok_and(|name| world.awaits(&name));
    monitors.iter().find(|name| is_surplus(name) && !is_awaited(name))
}

/// Whether the leader gets no answer from the monitors. Then no fault names those that are down.
pub fn is_unreachable(world: &World) -> bool {
    world.faults.keys().any(|name| name.as_str() == "ceph.unreachable")
}

/// A running VM whose disks would block while the node's host is away, because the other monitors are no majority. Without a
/// quorum, nobody marks the host's OSDs as down. If it has none, the next failed disk would do that; this counts only from three
/// monitors on, because fewer never have one to spare.
pub fn vm_blocked_without<'w>(world: &'w World, node: &Name) -> Option<&'w Vm> {
    let coordinators = || world.nodes.values().filter(|any| any.spec.role == NodeRole::Coordinator);
    let is_one_of_several = coordinators().count() >= 3 && coordinators().any(|any| any.meta.name == *node);
    let unlisted = world.faults.values().find(|fault| fault.meta.name.as_str() == "ceph.mon-missing");
    let is_listed = |any: &Node| {
        unlisted.is_none_or(|fault| !fault.affected.contains_key(&monitor_subject(&any.meta.name)))
    };
    let monitors = || coordinators().filter(|any| is_listed(any));
    let ceph =
        world.ceph().filter(|ceph| ceph.is_own() && (is_one_of_several || ceph.hosts.all.contains(node)))?;
    let stays = |other: &Node| {
        let monitor = monitor_subject(&other.meta.name);
        let is_down = world.faults.values().any(|fault| fault.affected.contains_key(&monitor));
        other.meta.name != *node && other.is_reachable() && !is_down
    };
    if !is_unreachable(world) && monitors().filter(|other| stays(other)).count() * 2 > monitors().count() {
        return None;
    }
    let is_in_ceph =
        |name: &Name| world.volumes.get(name).is_some_and(|volume| ceph.pools.contains(&volume.spec.pool));
    let blocked = world.vms.values().find(|vm| !vm.is_proven_off() && vm.volume_names().any(is_in_ceph));
    blocked.map(AsRef::as_ref)
}

/// Why the node's host must not be switched off now: only one host with OSDs may be away at a time.
pub fn needs_host(world: &World, node: &Name) -> Option<String> {
    let hosts = &world.ceph().filter(|ceph| ceph.hosts.all.contains(node))?.hosts;
    if hosts.needed.contains(node) {
        return Some("Ceph needs this host until all data has its copies again".to_owned());
    }
    // A replaced host needs its layout before its OSDs can return, also while another one is dead.
    if world.network_change().is_some() && world.nodes.get(node).is_some_and(|node| node.status.layout_due) {
        return None;
    }
    // Of two nodes that are emptied at the same time, the first one to finish may go.
    let is_emptied = |other: &Node| {
        world
            .running_tasks()
            .filter(|task| task.kind.power().is_none())
            .any(|task| matches!(&task.subject, Subject::Node { uid, .. } if *uid == other.meta.uid))
    };
    let mut others =
        hosts.all.iter().filter(|other| *other != node).filter_map(|other| world.nodes.get(other));
    let away = others
        .find(|other| other.status.leaving.is_some() || other.spec.maintenance && !is_emptied(other))?;
    Some(format!("Ceph needs this host until node {} is ready again", away.meta.name))
}
