//! VMs that are blocked on a node which still answers, and what would let them run again.
//!
//! What must never happen here: a VM is ended although it could run nowhere; a host is fenced while a healthy VM runs on it.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::ceph::{is_unreachable, vm_blocked_without};
use crate::fault::{self, Severity};
use crate::feature;
use crate::fence::{self, FencePhase};
use crate::name::Name;
use crate::node::Node;
use crate::plan::Table;
use crate::time::Timestamp;
use crate::vm::{MigrationMethod, ObservedPhase, Power, Vm};
use crate::world::World;

/// In seconds. Within the shortest timeout, all nodes have reported a pool that fails for all.
pub const TIMEOUT_RANGE: RangeInclusive<u32> = 30..=3600;
/// Longer than the 90 s for which an NFS server refuses I/O after its restart.
pub const TIMEOUT_DEFAULT: u32 = 120;
/// Writes that fail again so soon after a restart for them have a cause that moves with the VM, such as a broken volume.
const RELAPSE_SECONDS: u64 = 3600;

/// What a blocked VM waits for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Hang {
    #[error("its QEMU does not answer")]
    Emulator,
    #[error("storage pool {0} does not answer on its node")]
    Pool(Name),
    #[error("its writes to a disk fail")]
    WriteErrors,
}

impl Hang {
    /// Whether the host's kernel may send the guest's last writes after its end. In Ceph, the next start blocks the earlier client.
    pub fn outlives_guest(&self, world: &World) -> bool {
        matches!(self, Hang::Pool(pool) if !world.is_ceph_pool(pool))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Its node kills the guest, and the VM is rescheduled.
    Restart,
    /// The guest does not end, or the host's kernel would still send its last writes afterwards.
    Fence,
}

/// Why a blocked VM is left as it is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoRemedy {
    #[error("the recovery of blocked VMs is off")]
    Off,
    #[error("automatic recovery is disarmed")]
    Disarmed,
    #[error("it is not to be restarted")]
    Unwanted,
    #[error("a restart has not helped")]
    Relapsed,
    #[error("Ceph itself has failed")]
    CephFailed,
    #[error("no node has both its storage and room for it")]
    NoPlace,
    #[error("its node must be fenced, but {0}")]
    Blocker(fence::Blocker),
    #[error("its node must be fenced, but node {0} is away")]
    NodeAway(Name),
    #[error("its node must be fenced, but Ceph needs that host")]
    NeededByCeph,
    #[error("its node must be fenced, but vm/{0} can't leave it")]
    Unmovable(Name),
    #[error("its node must be fenced, but runs the guest {0}, which the cluster does not know")]
    UnknownGuest(Name),
}

impl World {
    /// How long a remedy must have been possible before it is used. None: never.
    pub fn hang_timeout(&self) -> Option<Duration> {
        let seconds = self.cluster.as_ref().and_then(|cluster| cluster.spec.hang_timeout_seconds);
        let seconds = seconds.unwrap_or(TIMEOUT_DEFAULT);
        (seconds > 0).then(|| Duration::from_secs(seconds.into()))
    }

    /// None: the VM is not blocked.
    pub fn hang_of(&self, vm: &Vm) -> Option<&Hang> {
        let node = self.nodes.get(&vm.placement.as_ref()?.node)?;
        node.status.facts.storage.blocked.get(&vm.uid()).filter(|_| vm.has_guest())
    }

    pub fn blocked_vms<'w>(&'w self, node: &'w Node) -> impl Iterator<Item = &'w Vm> {
        let reported = node.status.facts.storage.blocked.keys().filter_map(|uid| self.vm_by_uid(*uid));
        reported.map(AsRef::as_ref).filter(|vm| vm.placed_on(&node.meta.name) && vm.has_guest())
    }
}

/// The remedy for each blocked VM of the node.
pub fn remedies<'w>(world: &'w World, node: &'w Node) -> Vec<(&'w Vm, Result<Remedy, NoRemedy>)> {
    let mut blocked: Vec<&Vm> = world.blocked_vms(node).collect();
    if blocked.is_empty() {
        return Vec::new();
    }
    blocked.sort_by_key(|vm| std::cmp::Reverse(vm.spec.priority));
    let mut table = Table::of(world);
    for waiting in world.waiting_vms().filter(|vm| !vm.placed_on(&node.meta.name)) {
        if let Ok(next) = table.choose(waiting, None) {
            table.send(waiting, &next);
        }
    }
    let mut remedies: Vec<_> =
        blocked.into_iter().map(|vm| (vm, remedy(world, &mut table, node, vm))).collect();
    if remedies.iter().any(|(_, remedy)| *remedy == Ok(Remedy::Fence))
        && let Err(why) = check_fence(world, &mut table, node, &remedies)
    {
        for (_, remedy) in remedies.iter_mut().filter(|(_, remedy)| *remedy == Ok(Remedy::Fence)) {
            *remedy = Err(why.clone());
        }
    }
    remedies
}

fn remedy(world: &World, table: &mut Table<'_>, node: &Node, vm: &Vm) -> Result<Remedy, NoRemedy> {
    if world.hang_timeout().is_none() || world.level() < feature::HOST_HEALTH {
        return Err(NoRemedy::Off);
    }
    if !world.is_armed() {
        return Err(NoRemedy::Disarmed);
    }
    let is_ending = vm.release && (vm.waits.is_some() || vm.task.is_some());
    // A QEMU that hangs is like one that crashes.
    let may_restart =
        vm.spec.recover && (vm.spec.max_restarts > 0 || world.hang_of(vm) != Some(&Hang::Emulator));
    if !(vm.should_run() || is_ending) || !may_restart || !world.is_confirmed(vm) {
        return Err(NoRemedy::Unwanted);
    }
    if !is_ending && has_relapsed(world, vm) {
        return Err(NoRemedy::Relapsed);
    }
    if has_ceph_failed(world) && world.volumes_of(vm).any(|volume| world.is_ceph_pool(&volume.spec.pool)) {
        return Err(NoRemedy::CephFailed);
    }
    let needs_fence = needs_fence(world, vm);
    // Local disks follow only a running guest.
    let ended = Vm { release: true, ..vm.clone() };
    let next = table.choose(&ended, needs_fence.then_some(&node.meta.name)).map_err(|_| NoRemedy::NoPlace)?;
    table.send(vm, &next);
    Ok(if needs_fence { Remedy::Fence } else { Remedy::Restart })
}

fn needs_fence(world: &World, vm: &Vm) -> bool {
    let does_not_end = vm.waits.is_some();
    does_not_end || world.hang_of(vm).is_some_and(|hang| hang.outlives_guest(world))
}

/// Whether a VM of the node can be recovered only by a fence. Each further VM there would delay that.
pub(crate) fn may_need_fence(world: &World, node: &Node) -> bool {
    world.blocked_vms(node).any(|vm| needs_fence(world, vm))
}

fn has_relapsed(world: &World, vm: &Vm) -> bool {
    let (Some(restart), Some(since)) = (&vm.last_restart, stalled_since(world, vm)) else { return false };
    world.hang_of(vm) == Some(&Hang::WriteErrors)
        && restart.reason == Hang::WriteErrors.to_string()
        && since < restart.time.plus_seconds(RELAPSE_SECONDS)
}

fn stalled_since(world: &World, vm: &Vm) -> Option<Timestamp> {
    Some(world.faults.get(&fault::named("vm-stalled", &vm.meta.name))?.first)
}

/// A leader that does not reach Ceph may be on the host with the broken link.
fn has_ceph_failed(world: &World) -> bool {
    world.faults.keys().any(|name| {
        fault::kind(name) == "ceph"
            && Severity::of(name) == Severity::Critical
            && name.as_str() != "ceph.unreachable"
    })
}

fn check_fence(
    world: &World,
    table: &mut Table<'_>,
    node: &Node,
    remedies: &[(&Vm, Result<Remedy, NoRemedy>)],
) -> Result<(), NoRemedy> {
    let name = &node.meta.name;
    if let Some(blocker) = fence::blocker_of_cutting_off(world, node) {
        return Err(NoRemedy::Blocker(blocker));
    }
    if let Some(guest) = node.status.facts.unknown_guests.first() {
        return Err(NoRemedy::UnknownGuest(guest.clone()));
    }
    let has_osds = |node: &Name| world.ceph().is_some_and(|ceph| ceph.hosts.all.contains(node));
    let is_away = |other: &Node| {
        other.status.fence.as_ref().is_some_and(|fence| fence.phase == FencePhase::Fencing)
            || fence::is_going_down(world, other)
            || has_osds(name) && has_osds(&other.meta.name) && !other.is_reachable()
    };
    if let Some(other) = world.nodes.values().find(|other| other.meta.name != *name && is_away(other)) {
        return Err(NoRemedy::NodeAway(other.meta.name.clone()));
    }
    // Only a BMC ends its monitor. A leader that does not reach Ceph knows nothing about the others.
    let ends_quorum =
        node.spec.bmc.is_some() && !is_unreachable(world) && vm_blocked_without(world, name).is_some();
    if ends_quorum || world.ceph().is_some_and(|ceph| ceph.hosts.needed.contains(name)) {
        return Err(NoRemedy::NeededByCeph);
    }
    let blocked_since = remedies.iter().filter_map(|(vm, _)| stalled_since(world, vm)).min();
    let has_failed_to_migrate = |vm: &Vm| {
        world
            .failed_tasks_of(vm.uid())
            .any(|task| task.kind.target().is_some() && Some(task.started) >= blocked_since)
    };
    for vm in bystanders(world, node, remedies).into_iter().filter(|vm| vm.migration.is_none()) {
        let can_migrate = vm.spec.migration_method == MigrationMethod::Live
            && world.hang_of(vm).is_none()
            && !has_failed_to_migrate(vm);
        let next = table.choose(vm, Some(name)).ok().filter(|_| can_migrate);
        table.send(vm, &next.ok_or_else(|| NoRemedy::Unmovable(vm.meta.name.clone()))?);
    }
    Ok(())
}

/// The VMs that a fence of the node would end for nothing. They must leave first.
pub(crate) fn bystanders<'w>(
    world: &'w World,
    node: &Node,
    remedies: &[(&Vm, Result<Remedy, NoRemedy>)],
) -> Vec<&'w Vm> {
    let name = &node.meta.name;
    let is_to_end = |vm: &Vm| {
        remedies
            .iter()
            .any(|(blocked, remedy)| blocked.uid() == vm.uid() && (remedy.is_ok() || vm.desired != Power::On))
    };
    let has_not_started = |vm: &Vm| {
        vm.current_observation()
            .is_some_and(|seen| matches!(seen.phase, ObservedPhase::Pending | ObservedPhase::Backoff))
    };
    let vms = world.vms_concerning(name).map(AsRef::as_ref);
    vms.filter(|vm| fence::may_run_on(world, vm, name) && !has_not_started(vm) && !is_to_end(vm)).collect()
}

/// Whether the node's blocked VMs call for its fence now, and no other VM would suffer.
pub fn calls_for_fence(world: &World, node: &Node) -> bool {
    let remedies = remedies(world, node);
    remedies.iter().any(|(_, remedy)| *remedy == Ok(Remedy::Fence))
        && bystanders(world, node, &remedies).is_empty()
}
