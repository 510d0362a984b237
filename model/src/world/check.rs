//! What must hold after every decision. Tests and the simulator check it after each; the leader raises a fault for what an
//! earlier release has left behind.

use std::fmt;

use super::World;
use crate::change::{Changes, Object};
use crate::claim;
use crate::name::Name;
use crate::plan;
use crate::task::TaskKind;
use crate::vm::Vm;
use crate::volume::{Volume, VolumePhase};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// The VM can't start, and so it would not be recovered.
    DiskMissing {
        vm: Name,
        volume: Name,
    },
    /// Its guest runs without the disk, and could not start again.
    DiskFailed {
        vm: Name,
        volume: Name,
    },
    /// No node has all its local disks, so the VM can't start.
    DisksApart {
        vm: Name,
        first: Name,
        second: Name,
    },
    SourceMissing {
        copy: Name,
        source: Name,
    },
    TaskEnded {
        subject: String,
        task: Name,
    },
    ClaimsConflict {
        first: Name,
        second: Name,
        resource: String,
    },
    PlacedOnClosedNode {
        vm: Name,
        node: Name,
    },
    SecondWorker {
        volume: Name,
        first: Name,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::DiskMissing { vm, volume } => write!(f, "disk {volume} of vm/{vm} does not exist"),
            Violation::DiskFailed { vm, volume } => {
                write!(f, "disk {volume} of vm/{vm} could not be created")
            }
            Violation::DisksApart { vm, first, second } => {
                write!(f, "the local disks {first} and {second} of vm/{vm} are on different nodes")
            }
            Violation::SourceMissing { copy, source } => {
                write!(f, "volume/{copy} is copied from volume/{source}, which does not exist")
            }
            Violation::TaskEnded { subject, task } => {
                write!(f, "{subject} refers to task {task}, which has ended")
            }
            Violation::ClaimsConflict { first, second, resource } => {
                write!(f, "tasks {first} and {second} both hold {resource}")
            }
            Violation::PlacedOnClosedNode { vm, node } => {
                write!(f, "vm/{vm} was placed on node {node}, which takes no VMs")
            }
            Violation::SecondWorker { volume, first } => {
                write!(f, "volume/{volume} got another worker while node {first} takes its snapshot")
            }
        }
    }
}

impl World {
    /// Passes over all VMs, volumes and running tasks.
    pub fn check(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        // The objects of a state backup arrive in several steps.
        if self.cluster.as_ref().is_some_and(|cluster| cluster.restoring().is_some()) {
            return found;
        }
        for vm in self.vms.values() {
            self.check_disks(vm, &mut found);
            found.extend(self.check_local_disks(vm));
            let disk_move = vm.disk_move.as_ref().map(|disk_move| &disk_move.task);
            for task in vm.task.iter().chain(disk_move) {
                self.check_task(task, || vm.subject(), &mut found);
            }
        }
        for volume in self.volumes.values() {
            self.check_source(volume, &mut found);
            if let Some(task) = &volume.status.task {
                self.check_task(task, || volume.subject(), &mut found);
            }
        }
        found.extend(claim::overlaps(self));
        found
    }

    /// The violations that a decision has caused, which has turned `before` into this world.
    pub fn check_decision(&self, before: &World, changes: &Changes) -> Vec<Violation> {
        let mut found = self.check();
        if !found.is_empty() {
            let earlier = before.check();
            found.retain(|violation| !earlier.contains(violation));
        }
        found.extend(changes.puts().iter().filter_map(|object| match object {
            Object::Vm(vm) => self.check_placement(before, vm),
            Object::Volume(volume) => self.check_worker(before, volume),
            _ => None,
        }));
        found
    }

    fn check_disks(&self, vm: &Vm, found: &mut Vec<Violation>) {
        let has_task = |is_meant: &dyn Fn(&TaskKind) -> bool| {
            self.running_tasks_of(vm.uid()).any(|task| is_meant(&task.kind))
        };
        for disk in &vm.spec.disks {
            let volume = &disk.volume;
            match self.volumes.get(volume).map(|volume| volume.status.phase) {
                None | Some(VolumePhase::Deleting) if !vm.deleting && !has_task(&TaskKind::creates_vm) => {
                    found.push(Violation::DiskMissing { vm: vm.meta.name.clone(), volume: volume.clone() });
                }
                Some(VolumePhase::Failed) if vm.has_guest() && !has_task(&|kind| kind.attaches(volume)) => {
                    found.push(Violation::DiskFailed { vm: vm.meta.name.clone(), volume: volume.clone() });
                }
                _ => {}
            }
        }
    }

    fn check_local_disks(&self, vm: &Vm) -> Option<Violation> {
        let mut local = self.local_volumes(vm);
        let first = local.next()?;
        let second = local.find(|other| other.spec.node != first.spec.node)?;
        Some(Violation::DisksApart {
            vm: vm.meta.name.clone(),
            first: first.meta.name.clone(),
            second: second.meta.name.clone(),
        })
    }

    fn check_source(&self, copy: &Volume, found: &mut Vec<Violation>) {
        let Some(source) = copy.pending_source().map(|source| &source.volume) else { return };
        // A task deletes its own copy in its next step.
        if !self.volumes.contains_key(source) && copy.status.task.is_none() {
            found.push(Violation::SourceMissing { copy: copy.meta.name.clone(), source: source.clone() });
        }
    }

    fn check_task(&self, task: &Name, subject: impl Fn() -> String, found: &mut Vec<Violation>) {
        if self.tasks.get(task).is_none_or(|task| task.is_over()) {
            found.push(Violation::TaskEnded { subject: subject(), task: task.clone() });
        }
    }

    fn check_placement(&self, before: &World, vm: &Vm) -> Option<Violation> {
        let node = &vm.placement.as_ref()?.node;
        let old = before.vm_by_uid(vm.uid())?;
        // Such a guest is on that node already.
        let is_found = old.migration.is_some() || !before.is_confirmed(old);
        let is_placed = vm.should_run() && !old.placed_on(node) && !is_found;
        (is_placed && plan::is_closed(self, node))
            .then(|| Violation::PlacedOnClosedNode { vm: vm.meta.name.clone(), node: node.clone() })
    }

    fn check_worker(&self, before: &World, volume: &Volume) -> Option<Violation> {
        let old = before.volumes.get(&volume.meta.name)?;
        let first = old.status.worker.as_ref()?;
        let is_taken = old.copied_from().is_some() && volume.copied_from().is_some();
        let still_works = self.nodes.get(first).is_some_and(|node| node.is_reachable());
        (is_taken && still_works && volume.status.worker.as_ref() != Some(first))
            .then(|| Violation::SecondWorker { volume: volume.meta.name.clone(), first: first.clone() })
    }
}
