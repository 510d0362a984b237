//! The Ceph cluster that holds the disks of VMs: one that PVC runs, with a monitor on each coordinator, or one of the site.

use std::collections::BTreeSet;

use crate::bmc::Sealed;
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
}

/// The nodes on which PVC's own Ceph has data, as the leader saw them last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OsdHosts {
    pub all: BTreeSet<Name>,
    /// Those that must stay on, because copies are missing on other hosts.
    pub needed: BTreeSet<Name>,
}

impl Ceph {
    /// Whether PVC runs it.
    pub fn is_own(&self) -> bool {
        self.monitors.is_empty()
    }

    /// Where its monitors answer.
    pub fn addresses(&self, world: &World) -> Vec<String> {
        if !self.is_own() {
            return self.monitors.clone();
        }
        let begun = |node: &&Node| self.founder.as_ref().is_none_or(|founder| *founder == node.meta.name);
        let coordinators = world.nodes.values().map(|node| &**node);
        let coordinators = coordinators.filter(|node| node.spec.role == NodeRole::Coordinator).filter(begun);
        coordinators.map(|node| host_of(&node.status.address).to_owned()).collect()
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

/// Whether Ceph alone can keep a node's VMs from writing to their disks: all disks that they may write to are in its pools. Local
/// disks do not matter, because no other host can write to them.
pub fn holds_all_disks(world: &World, node: &Name) -> bool {
    let Some(ceph) = world.ceph() else { return false };
    let may_run_there = |vm: &&Vm| {
        vm.placed_on(node)
            || vm.migration.as_ref().is_some_and(|migration| migration.from == *node || migration.to == *node)
            || vm.observed.as_ref().is_some_and(|seen| seen.node == *node)
    };
    let mut vms = world.vms.values().map(|vm| &**vm).filter(may_run_there);
    vms.all(|vm| {
        let names_no_other_disk = vm.spec.raw_xml.is_empty();
        names_no_other_disk
            && vm.volume_names().filter_map(|name| world.volumes.get(name)).all(|volume| {
                volume.spec.image || volume.spec.node.is_some() || ceph.pools.contains(&volume.spec.pool)
            })
    })
}

/// Why the node's host must not be switched off now: only one host with OSDs may be away at a time.
pub fn needs_host(world: &World, node: &Name) -> Option<String> {
    let hosts = &world.ceph().filter(|ceph| ceph.hosts.all.contains(node))?.hosts;
    if hosts.needed.contains(node) {
        return Some("Ceph needs this host until all data has its copies again".to_owned());
    }
    // Of two nodes that are emptied at the same time, the first one to finish may go.
    let is_emptied = |other: &Node| {
        world
            .running_tasks()
            .any(|task| matches!(&task.subject, Subject::Node { uid, .. } if *uid == other.meta.uid))
    };
    let mut others =
        hosts.all.iter().filter(|other| *other != node).filter_map(|other| world.nodes.get(other));
    let away = others
        .find(|other| other.status.leaving.is_some() || other.spec.maintenance && !is_emptied(other))?;
    Some(format!("Ceph needs this host until node {} is ready again", away.meta.name))
}
