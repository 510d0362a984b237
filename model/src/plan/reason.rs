//! The reasons why a VM can't run on a node, as texts for users.

use std::fmt;

use crate::fence::FencePhase;
use crate::hardware_version::DEBIAN_13;
use crate::name::Name;
use crate::network::HostNetwork;
use crate::rejection::{Rejection, RejectionKind};
use crate::vm::Vm;

/// How many nodes a refusal lists one by one. If there are more, it groups them by reason.
const NAMED_MAX: usize = 8;

/// Why a VM can't run on a node. The text begins with a verb and has no full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    Unknown,
    NotInLimit,
    Unreachable,
    NotSchedulable,
    Maintenance,
    /// The node's host is being shut down, or was shut down.
    ShutDown,
    /// The node is fenced, or is back from a fence and not ready yet.
    Fence(FencePhase),
    /// The plan empties this node.
    Leaving,
    Problem(String),
    /// The node's QEMU does not support the VM's machine type.
    Machine(String),
    /// The guest has its host's own processor, and would lose features in a live migration.
    Processor,
    /// A NIC of the VM is in this network of the hosts, for which the node has no bridge.
    Bridge(HostNetwork),
    /// The node can't use a storage pool that the VM's volumes are in.
    Pool {
        pool: Name,
        why: String,
    },
    /// A volume of the VM is on another node, and stays there for this reason.
    LocalVolume(String),
    /// The node's QEMU would abort after it has received this local SCSI disk, because the VM has an I/O thread.
    IoThread(Name),
    Memory {
        free_mib: u64,
        needed_mib: u64,
    },
    Vcpus {
        placed: u32,
        most: u32,
    },
    /// The rule requires the VM to run together with `vm`, which is on another node.
    Together {
        rule: Name,
        vm: Name,
    },
    /// The rule requires the VM to run apart from `vm`, which is on this node.
    Apart {
        rule: Name,
        vm: Name,
    },
    /// The rule allows the VM only on other nodes.
    NotOfRule {
        rule: Name,
    },
    ExcludedByRule {
        rule: Name,
    },
}

impl Obstacle {
    /// The refusal of an obstacle that has a rule of its own.
    pub(super) fn own_rejection(&self, vm: &Vm, node: &Name) -> Option<Rejection> {
        let Obstacle::IoThread(_) = self else { return None };
        let older = if vm.spec.hardware_version >= DEBIAN_13 { " --field hardware_version=1" } else { "" };
        let help = format!(
            "upgrade PVC on all nodes; or choose a node with Debian 13; or pvc vm modify {} --field io_thread=false{older}, and restart it",
            vm.meta.name
        );
        Some(
            Rejection::precondition("io-thread-migration", vm.subject(), format!("node {node} {self}"))
                .help(help),
        )
    }

    /// The reason without details that differ between nodes, for one node and for several.
    fn in_short(&self) -> [&'static str; 2] {
        match self {
            Obstacle::Unknown => ["does not exist", "do not exist"],
            Obstacle::NotInLimit => ["is not in the VM's node limit", "are not in the VM's node limit"],
            Obstacle::Unreachable => ["is not reachable", "are not reachable"],
            Obstacle::NotSchedulable => {
                ["takes no new VMs (not schedulable)", "take no new VMs (not schedulable)"]
            }
            Obstacle::Maintenance => ["is in maintenance", "are in maintenance"],
            Obstacle::ShutDown => ["is shut down", "are shut down"],
            Obstacle::Fence(FencePhase::Returned) => {
                ["is back from a fence and not ready yet", "are back from a fence and not ready yet"]
            }
            Obstacle::Fence(_) => ["is fenced", "are fenced"],
            Obstacle::Leaving => ["is being emptied", "are being emptied"],
            Obstacle::Problem(_) => ["can't run VMs", "can't run VMs"],
            Obstacle::Machine(_) => ["lacks its machine type", "lack its machine type"],
            Obstacle::Processor => ["has a lesser processor", "have a lesser processor"],
            Obstacle::Bridge(_) => {
                ["has no bridge for one of its NICs", "have no bridge for one of its NICs"]
            }
            Obstacle::Pool { .. } => ["lacks one of its storage pools", "lack one of its storage pools"],
            Obstacle::LocalVolume(_) => ["lacks one of its local disks", "lack one of its local disks"],
            Obstacle::IoThread(_) => {
                ["can't receive one of its local disks", "can't receive one of its local disks"]
            }
            Obstacle::Memory { .. } => ["has too little free memory", "have too little free memory"],
            Obstacle::Vcpus { .. } => ["has too many vCPUs placed", "have too many vCPUs placed"],
            Obstacle::Together { .. } => {
                ["lacks a VM that it must run with", "lack a VM that it must run with"]
            }
            Obstacle::Apart { .. } => {
                ["has a VM that it must not run with", "have a VM that it must not run with"]
            }
            Obstacle::NotOfRule { .. } | Obstacle::ExcludedByRule { .. } => {
                ["is excluded by an affinity rule", "are excluded by an affinity rule"]
            }
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Unknown => f.write_str("does not exist"),
            Obstacle::NotInLimit => f.write_str("is not in the VM's node limit"),
            Obstacle::Unreachable => f.write_str("is not reachable"),
            Obstacle::NotSchedulable => f.write_str("takes no new VMs (not schedulable)"),
            Obstacle::Maintenance => f.write_str("is in maintenance"),
            Obstacle::ShutDown => f.write_str("is shut down"),
            Obstacle::Fence(FencePhase::Fencing) => f.write_str("is being fenced"),
            Obstacle::Fence(FencePhase::Fenced) => f.write_str("is fenced"),
            Obstacle::Fence(FencePhase::Returned) => {
                f.write_str("is back from a fence and not ready yet (pvc node ready)")
            }
            Obstacle::Leaving => f.write_str("is being emptied"),
            Obstacle::Problem(problem) => write!(f, "can't run VMs: {problem}"),
            Obstacle::Machine(machine) => write!(f, "has no machine type {machine} (an older qemu)"),
            Obstacle::Bridge(network) => write!(
                f,
                "has no bridge in the {} network (pvc node network apply FILE, with bridge: true)",
                network.as_str()
            ),
            Obstacle::Processor => {
                f.write_str("has a lesser processor, so a VM with host-passthrough needs `--method shutdown`")
            }
            Obstacle::Pool { pool, why } => write!(f, "can't use storage pool {pool}: {why}"),
            Obstacle::LocalVolume(why) => write!(f, "lacks one of its disks: {why}"),
            Obstacle::IoThread(volume) => {
                write!(
                    f,
                    "has QEMU 7, which can't receive the local SCSI disk {volume} of a VM with an I/O thread"
                )
            }
            Obstacle::Memory { free_mib, needed_mib } => {
                write!(f, "has {free_mib} MiB free, the VM needs {needed_mib} MiB")
            }
            Obstacle::Vcpus { placed, most } => write!(f, "has {placed} of at most {most} vCPUs placed"),
            Obstacle::Together { rule, vm } => {
                write!(f, "lacks vm/{vm}, with which affinity/{rule} keeps it together")
            }
            Obstacle::Apart { rule, vm } => {
                write!(f, "has vm/{vm}, from which affinity/{rule} keeps it apart")
            }
            Obstacle::NotOfRule { rule } => write!(f, "is not one of the nodes of affinity/{rule}"),
            Obstacle::ExcludedByRule { rule } => write!(f, "is excluded by affinity/{rule}"),
        }
    }
}

/// No node can take the VM. Contains the reason for each node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NoPlace {
    pub reasons: Vec<(Name, Obstacle)>,
}

impl NoPlace {
    pub fn rejection(&self, vm: &Vm) -> Rejection {
        if let Some(own) = self.reasons.iter().find_map(|(node, why)| why.own_rejection(vm, node)) {
            return own;
        }
        let rule = "a-node-takes-vm";
        let rejection = if self.reasons.is_empty() {
            Rejection::precondition(rule, vm.subject(), self.to_string())
        } else {
            Rejection::new(RejectionKind::Exhausted, rule, vm.subject(), self.to_string())
        };
        rejection.help("see `pvc node list`")
    }
}

impl fmt::Display for NoPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.reasons.is_empty() {
            return f.write_str("there is no other node");
        }
        f.write_str("no node can run it: ")?;
        if self.reasons.len() <= NAMED_MAX {
            let each: Vec<_> = self.reasons.iter().map(|(node, why)| format!("{node} {why}")).collect();
            return f.write_str(&each.join("; "));
        }
        // With many nodes, there are only few different reasons. Each is given with the number of nodes, in
        // the order in which they first occur.
        let mut counts: Vec<([&'static str; 2], usize)> = Vec::new();
        for (_, why) in &self.reasons {
            match counts.iter_mut().find(|(what, _)| *what == why.in_short()) {
                Some((_, count)) => *count += 1,
                None => counts.push((why.in_short(), 1)),
            }
        }
        let tell = |([one, many], count): &([&str; 2], usize)| match count {
            1 => format!("1 node {one}"),
            _ => format!("{count} nodes {many}"),
        };
        let each: Vec<_> = counts.iter().map(tell).collect();
        f.write_str(&each.join("; "))
    }
}
