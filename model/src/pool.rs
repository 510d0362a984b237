//! Storage pools that were added by a command, apart from those in Ceph, and what a *local* pool means for a VM: each volume in
//! it is on one node. The VM runs only there, unless a live migration copies its disks.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::Meta;
use crate::name::Name;
use crate::node::Node;
use crate::task::{Task, TaskKind, TaskState};
use crate::vm::{Disk, DiskBus, MigrationMethod, ObservedPhase, Power, Vm};
use crate::volume::{Volume, VolumePhase, VolumeSnapshot};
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

    /// Whether a disk in this pool may use its host's cache.
    pub fn allows_writeback(&self, pool: &Name) -> bool {
        self.is_ceph_pool(pool) || self.is_local_pool(pool)
    }

    pub fn is_lvm_pool(&self, pool: &Name) -> bool {
        self.pools.get(pool).is_some_and(|pool| pool.spec.kind == PoolKind::LvmThin)
    }

    /// Whether the pool can list the changes between two snapshots.
    pub fn keeps_bases(&self, pool: &Name) -> bool {
        self.is_ceph_pool(pool) || self.is_lvm_pool(pool)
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

    pub fn default_pool(&self) -> Name {
        self.meant_pool(&DEFAULT.parse().expect("a label is a name"))
    }

    /// The pool that a disk names. Release 0.2.0 wrote the default's name for none, also where no pool has it.
    pub fn named_pool<'d>(&self, disk: &'d Disk) -> Option<&'d Name> {
        disk.pool.as_ref().filter(|pool| pool.as_str() != DEFAULT || self.pool_names().contains(pool))
    }

    /// The pool in which the disk's volume is or will be.
    pub fn pool_of(&self, disk: &Disk) -> Name {
        let of_volume = |name: &Name| self.volumes.get(name).map(|volume| &volume.spec.pool);
        let pool = of_volume(&disk.volume)
            .or_else(|| self.named_pool(disk))
            .or_else(|| of_volume(disk.image.as_ref()?));
        pool.cloned().unwrap_or_else(|| self.default_pool())
    }

    /// The reachable nodes that can read the volume.
    pub fn readers_of<'w>(&'w self, volume: &Volume) -> impl Iterator<Item = &'w Name> + use<'w> {
        let holder = volume.spec.node.clone();
        self.nodes_with_pool(&volume.spec.pool)
            .filter(move |node| holder.as_ref().is_none_or(|holder| holder == *node))
    }

    /// The reachable ones.
    pub fn nodes_with_pool<'w>(&'w self, pool: &Name) -> impl Iterator<Item = &'w Name> + use<'w> {
        let pool = pool.clone();
        let has_pool = move |node: &&Arc<Node>| {
            let facts = &node.status.facts;
            let works = facts.storage.pools.get(&pool).is_some_and(|state| state.problem.is_empty());
            node.is_reachable() && (works || facts.pool_directories.contains_key(&pool))
        };
        self.nodes.values().filter(has_pool).map(|node| &node.meta.name)
    }

    /// The VM's volumes in local pools.
    pub fn local_volumes<'w>(&'w self, vm: &'w Vm) -> impl Iterator<Item = &'w Arc<Volume>> {
        // Plans ask this for each VM and node, and most clusters have no local pool.
        let names = vm.volume_names().filter(|_| !self.pools.is_empty());
        names.filter_map(|name| self.volumes.get(name)).filter(|volume| volume.spec.node.is_some())
    }

    /// The node of a local volume, if it is fenced or has been removed. Work on the volume may then wait for ever.
    pub(crate) fn lost_holder<'v>(&self, volume: &'v Volume) -> Option<&'v Name> {
        volume.spec.node.as_ref().filter(|node| self.nodes.get(*node).is_none_or(|node| node.is_fenced()))
    }

    /// What the volume's pending work waits for. Empty: nothing.
    pub(crate) fn delay_of(&self, volume: &Volume) -> String {
        let lost = self.lost_holder(volume);
        lost.map_or_else(
            || volume.delay(),
            |node| format!("waits for node {node}, which has volume {}", volume.meta.name),
        )
    }

    /// The node of a local volume, and that of the copy with which it moves to a local pool.
    pub(crate) fn nodes_of_data<'w>(&'w self, volume: &'w Volume) -> impl Iterator<Item = &'w Name> {
        let task = volume.status.task.as_ref().and_then(|task| self.tasks.get(task));
        let moves = task.into_iter().filter(|task| matches!(task.kind, TaskKind::VolumeMove { .. }));
        let copies = moves.flat_map(|task| self.volumes_of_task(&task.meta.name));
        volume.spec.node.iter().chain(copies.filter_map(|copy| copy.spec.node.as_ref()))
    }

    /// The migration that has lost the guest, until a user starts the VM, or removes or attaches the copies of its disks.
    pub(crate) fn lost_migration(&self, vm: &Vm) -> Option<&Arc<Task>> {
        if vm.desired != Power::Off {
            return None;
        }
        let is_left = |copy: Name| {
            self.volumes.get(&copy).is_some_and(|copy| copy.status.phase != VolumePhase::Deleting)
                && self.volume_user(&copy).is_none()
        };
        let moves = self.failed_tasks_of(vm.uid()).filter(|task| task.kind.target().is_some());
        let lost = moves
            .filter(|task| (0..vm.spec.disks.len()).any(|index| is_left(copy_name(&task.meta.name, index))))
            .max_by_key(|task| task.meta.revision)?;
        let is_later_start = |task: &Arc<Task>| {
            task.subject.uid() == vm.uid()
                && task.kind == TaskKind::VmStart
                && task.state != TaskState::Failed
                && task.meta.revision > lost.meta.revision
        };
        (!self.tasks.values().any(is_later_start)).then_some(lost)
    }

    /// The VMs that stay off because either side of a migration may have their last writes.
    pub fn lost_vms(&self) -> impl Iterator<Item = &Arc<Vm>> {
        let moves = self.failed_tasks().filter(|task| task.kind.target().is_some());
        let uids = BTreeSet::from_iter(moves.map(|task| task.subject.uid()));
        uids.into_iter().filter_map(|uid| self.vm_by_uid(uid)).filter(|vm| self.lost_migration(vm).is_some())
    }
}

/// The name of a migration's copy of the VM's local volume with this index.
pub(crate) fn copy_name(task: &Name, index: usize) -> Name {
    format!("moving-{task}-{index}").parse().expect("a task's name is short")
}

/// Why a VM's local volumes can't come to a node.
pub enum HoldBack {
    /// It ends by itself.
    ForNow(String),
    ForGood(String),
    /// The QEMU of Debian 12 aborts when it has received this SCSI disk with an I/O thread, as PVC 0.2 sends it.
    IoThread(Name),
}

const ONLY_LIVE: &str = "only a live migration copies it";
const NOT_RELEASED: &str = "the guest has not released it";

/// None: the VM's local volumes are on this node, or a live migration can copy them there.
pub fn holds_back(world: &World, vm: &Vm, node: &Name) -> Option<HoldBack> {
    let elsewhere = || world.local_volumes(vm).filter(|volume| volume.spec.node.as_ref() != Some(node));
    let first = |stays: &dyn Fn(&Volume) -> Option<&'static str>| {
        elsewhere().find_map(|volume| {
            let holder = volume.spec.node.as_ref()?;
            Some(format!("volume {} is on node {holder}, and {}", volume.meta.name, stays(volume)?))
        })
    };
    let may_abort = || {
        world.level() < crate::feature::SCSI_COPIES
            && world.nodes.get(node).is_some_and(|to| crate::hardware_version::has_qemu_7(&to.status.facts))
    };
    let is_scsi = |volume: &&Arc<Volume>| {
        vm.spec.disks.iter().any(|disk| disk.volume == volume.meta.name && disk.real_bus() == DiskBus::Scsi)
    };
    let aborts =
        || elsewhere().find(is_scsi).filter(|_| vm.spec.has_io_thread() && vm.should_run() && may_abort());
    (first(&|volume| stays_for_good(world, vm, volume)).map(HoldBack::ForGood))
        .or_else(|| aborts().map(|volume| HoldBack::IoThread(volume.meta.name.clone())))
        .or_else(|| first(&|volume| stays_for_now(vm, volume)).map(HoldBack::ForNow))
}

fn stays_for_good(world: &World, vm: &Vm, volume: &Volume) -> Option<&'static str> {
    let seen = vm.current_observation();
    let cannot_start = seen.is_some_and(|seen| {
        matches!(seen.phase, ObservedPhase::Pending | ObservedPhase::Backoff | ObservedPhase::Failed)
    });
    let disk = vm.spec.disks.iter().find(|disk| disk.volume == volume.meta.name);
    let is_hot_plugged =
        || world.running_tasks_of(vm.uid()).any(|task| task.kind.attaches(&volume.meta.name));
    if vm.spec.migration_method != MigrationMethod::Live || cannot_start && vm.task.is_none() {
        Some(ONLY_LIVE)
    } else if disk.is_some_and(|disk| disk.cdrom || disk.read_only) {
        Some("CDs and read-only disks are not copied")
    } else if disk.is_none() {
        seen.is_some_and(|seen| !seen.reason.is_empty()).then_some(NOT_RELEASED)
    } else if volume.has_work() && !volume.status.reason.is_empty() && !is_hot_plugged() {
        Some("a change of it keeps failing")
    } else {
        let is_kept = |snapshot| is_kept(world, volume, snapshot);
        volume.status.snapshots.iter().any(is_kept).then_some("its snapshots can't be copied")
    }
}

/// Whether the snapshot of a local volume stays until a user removes it.
fn is_kept(world: &World, volume: &Volume, snapshot: &VolumeSnapshot) -> bool {
    let running = |task: &Name| world.tasks.get(task).filter(|task| !task.is_over());
    let is_being_taken = volume.status.task.as_ref().and_then(running).is_some_and(|task| {
        matches!(&task.kind, TaskKind::VmSnapshotCreate { snapshot: taken } | TaskKind::VolumeSnapshotCreate { snapshot: taken }
            if *taken == snapshot.name)
    });
    let holder = volume.spec.node.as_ref().and_then(|node| world.nodes.get(node));
    let gets_cancelled = is_being_taken && holder.is_some_and(|node| node.status.leaving.is_some());
    !snapshot.deleting && !gets_cancelled && snapshot.owner().as_ref().and_then(running).is_none()
}

fn stays_for_now(vm: &Vm, volume: &Volume) -> Option<&'static str> {
    let runs =
        vm.should_run() && vm.current_observation().is_some_and(|seen| seen.phase == ObservedPhase::Running);
    if !runs {
        Some(ONLY_LIVE)
    } else if vm.spec.disks.iter().all(|disk| disk.volume != volume.meta.name) {
        Some(NOT_RELEASED)
    } else if volume.has_work() || volume.status.task.is_some() {
        Some("it is being changed")
    } else {
        (!volume.status.snapshots.is_empty()).then_some("a backup, a clone or an export is reading it")
    }
}
