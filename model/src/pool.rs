//! Storage pools that were added by a command, apart from those in Ceph, and what a *local* pool means for a VM: each volume in
//! it is on one node. The VM runs only there, unless a live migration copies its disks.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::Meta;
use crate::name::Name;
use crate::vm::{MigrationMethod, ObservedPhase, Vm};
use crate::volume::Volume;
use crate::world::World;

/// The pool of a disk or volume that names none.
pub const DEFAULT: &str = "shared";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolKind {
    /// A directory that all hosts share.
    Directory,
    /// A directory of each host's own.
    LocalDirectory,
    /// An LVM thin pool of each host's own.
    LvmThin,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolSpec {
    pub kind: PoolKind,
    /// The directory, or "GROUP/THINPOOL". It is the same on all hosts.
    pub path: String,
    /// The nodes that have the pool. Empty: all.
    pub nodes: BTreeSet<Name>,
}

impl PoolSpec {
    pub fn is_local(&self) -> bool {
        self.kind != PoolKind::Directory
    }

    pub fn is_on(&self, node: &Name) -> bool {
        self.nodes.is_empty() || self.nodes.contains(node)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pool {
    pub meta: Meta,
    pub spec: PoolSpec,
}

impl World {
    pub fn is_local_pool(&self, pool: &Name) -> bool {
        self.pools.get(pool).is_some_and(|pool| pool.spec.is_local())
    }

    pub fn is_ceph_pool(&self, pool: &Name) -> bool {
        self.ceph().is_some_and(|ceph| ceph.pools.contains(pool))
    }

    /// Whether the pool can list the changes between two snapshots.
    pub fn keeps_bases(&self, pool: &Name) -> bool {
        self.is_ceph_pool(pool)
            || self.pools.get(pool).is_some_and(|pool| pool.spec.kind == PoolKind::LvmThin)
    }

    /// The names of all pools: added ones, those in Ceph, and those in the configuration of any node.
    pub fn pool_names(&self) -> BTreeSet<&Name> {
        let configured = self.nodes.values().flat_map(|node| node.status.facts.pool_directories.keys());
        self.pools
            .keys()
            .chain(self.ceph().into_iter().flat_map(|ceph| &ceph.pools))
            .chain(configured)
            .collect()
    }

    /// The pool that a request means. If the cluster has only one, that is the default.
    pub fn meant_pool(&self, named: &Name) -> Name {
        let names = self.pool_names();
        let only = names.first().copied().filter(|_| names.len() == 1 && named.as_str() == DEFAULT);
        only.unwrap_or(named).clone()
    }

    /// The VM's volumes in local pools.
    pub fn local_volumes<'w>(&'w self, vm: &'w Vm) -> impl Iterator<Item = &'w Arc<Volume>> {
        // Plans ask this for each VM and node, and most clusters have no local pool.
        let names = vm.volume_names().filter(|_| !self.pools.is_empty());
        names.filter_map(|name| self.volumes.get(name)).filter(|volume| volume.spec.node.is_some())
    }
}

/// Why the VM's local volumes can't come to this node. None: they are there, or a live migration can copy them.
pub fn holds_back(world: &World, vm: &Vm, node: &Name) -> Option<String> {
    world.local_volumes(vm).find_map(|volume| {
        let holder = volume.spec.node.as_ref().filter(|holder| *holder != node)?;
        Some(format!("volume {} is on node {holder}, and {}", volume.meta.name, stays(vm, volume)?))
    })
}

fn stays(vm: &Vm, volume: &Volume) -> Option<&'static str> {
    let runs =
        vm.should_run() && vm.current_observation().is_some_and(|seen| seen.phase == ObservedPhase::Running);
    let disk = vm.spec.disks.iter().find(|disk| disk.volume == volume.meta.name);
    if !runs || vm.spec.migration_method != MigrationMethod::Live {
        Some("only a live migration copies it")
    } else if disk.is_none() || volume.has_work() || volume.status.task.is_some() {
        Some("it is being changed")
    } else if disk.is_some_and(|disk| disk.cdrom || disk.read_only) {
        Some("CDs and read-only disks are not copied")
    } else if !volume.status.snapshots.is_empty() {
        Some("its snapshots can't be copied")
    } else {
        None
    }
}
