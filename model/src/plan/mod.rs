//! Decides where VMs can run. Placement, moves and recovery use the same rules, and can always explain the
//! result.
//!
//! [`Table`] has the used resources of each node, and reserves the room for each VM that it places. `recover` plans for all VMs of dead nodes.

mod balance;
mod contradiction;
mod drain;
mod fit;
mod reason;
mod recover;
mod room;
mod rules;
mod spare;
mod table;

pub use balance::{Gain, Step, balance, is_balance_due, may_move};
pub use contradiction::{contradiction, contradiction_about};
pub use drain::{Drain, drain, is_released, may_come_free, may_regain_room, returning};
pub use fit::{Fit, PlannedMigration, Shortfall, fit};
pub use reason::{NoPlace, Obstacle};
pub use recover::{Plan, recover};
pub use room::{Usage, usable_mib};
pub(crate) use spare::Demand;
pub use spare::{Failure, Shortage, failures, lacking_bmc, shortage, unfenceable};
pub use table::Table;

use crate::name::Name;
use crate::node::NodeFacts;
use crate::rejection::{Rejection, RejectionKind};
use crate::vm::{Vm, VmSpec};
use crate::world::World;

/// The least memory that is reserved for the host itself, in MiB.
pub const HOST_RESERVE_MIB: u64 = 512;
/// A larger host reserves this part of its memory: the kernel's buffers grow with its processors, guests and connections.
const HOST_RESERVE_DIVISOR: u64 = 64;
/// The largest number of vCPUs that may be placed on a host, per logical CPU.
pub const VCPUS_PER_CPU_MAX: u32 = 16;

/// QEMU's own memory for a VM with one vCPU and one disk, in MiB.
const QEMU_MIB: u64 = 64;
/// The cache of librbd.
const FURTHER_DISK_MIB: u64 = 32;
/// Its thread, KVM's state, and its queues.
const FURTHER_VCPU_MIB: u64 = 4;

/// The memory of a host that VMs and Ceph do not get, in MiB.
pub fn reserve_mib(facts: &NodeFacts) -> u64 {
    facts.reserved_memory_mib.unwrap_or(HOST_RESERVE_MIB.max(facts.memory_mib / HOST_RESERVE_DIVISOR))
}

/// Whether a host has so little available memory that it must get no further VM, whatever its VMs may take. `was_short`: the last answer.
pub fn is_short_of_memory(facts: &NodeFacts, available_mib: u64, was_short: bool) -> bool {
    available_mib < reserve_mib(facts) / if was_short { 2 } else { 4 }
}

/// The memory that a VM can take from its host, in MiB. A guest without a balloon driver has its maximum. The host and KVM each need
/// 8 bytes of page tables for 4 KiB of it.
pub fn needed_mib(spec: &VmSpec) -> u64 {
    let guest = spec.memory_limit_mib();
    let further_disks = spec.disks_without_cds().count().saturating_sub(1) as u64;
    let further_vcpus = u64::from(spec.vcpu_limit().saturating_sub(1));
    guest + guest / 256 + QEMU_MIB + further_disks * FURTHER_DISK_MIB + further_vcpus * FURTHER_VCPU_MIB
}

/// Refuses a spec that fits on no node, even if the node were empty.
pub fn check_fits_some_node(world: &World, subject: &str, spec: &VmSpec) -> Result<(), Rejection> {
    let known = || world.nodes.values().filter(|n| n.status.facts.memory_mib > 0);
    let allowed = known().filter(|n| spec.node_limit.is_empty() || spec.node_limit.contains(&n.meta.name));
    let Some(largest) = allowed.max_by_key(|n| usable_mib(n)) else {
        return Ok(());
    };
    let usable = usable_mib(largest);
    if spec.memory_mib > usable {
        let detail = format!(
            "it needs {} MiB; the largest node that it may run on, {}, has {usable} MiB for VMs",
            spec.memory_mib, largest.meta.name
        );
        return Err(Rejection::new(RejectionKind::Exhausted, "fits-a-node", subject, detail)
            .help("give it less memory, or see `pvc node list`"));
    }
    let cpus = known().map(|n| n.status.facts.cpus).max().unwrap_or(0);
    let vcpus_max = cpus.saturating_mul(VCPUS_PER_CPU_MAX);
    if spec.vcpus > vcpus_max {
        let detail = format!("it needs {} vCPUs; the largest node accepts at most {vcpus_max}", spec.vcpus);
        return Err(Rejection::new(RejectionKind::Exhausted, "fits-a-node", subject, detail)
            .help("give it fewer vCPUs, or see `pvc node list`"));
    }
    Ok(())
}

/// Refuses a node that the VM can't run on, with the reason.
pub fn check_target(world: &World, vm: &Vm, node: &Name) -> Result<(), Rejection> {
    world.node(node)?;
    match Table::of(world).obstacle(vm, node) {
        None => Ok(()),
        Some(why) => Err(why.own_rejection(vm, node).unwrap_or_else(|| {
            Rejection::precondition("target-takes-vm", vm.subject(), format!("node {node} {why}"))
                .help("choose another node, or none: see `pvc node list`")
        })),
    }
}

/// Whether the node takes no VM at all.
pub fn is_closed(world: &World, node: &Name) -> bool {
    world.nodes.get(node).is_none_or(|node| room::Room::of(world, node).closed.is_some())
}

/// The best node for `vm` ([`Table::choose`]). If there is none, the refusal lists the reason for each node.
pub fn place(world: &World, vm: &Vm, except: Option<&Name>) -> Result<Name, Rejection> {
    Table::of(world).choose(vm, except).map_err(|none| none.rejection(vm))
}

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
