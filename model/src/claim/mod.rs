//! Claims: the one rule for operations that meet. A running task, and the pending work of a volume, hold parts of VMs, volumes,
//! nodes and repositories. Who wants what another holds is refused, waits, or cancels the holder, by its [`Rank`].
//!
//! What must never happen here: a claim is stored. Claims follow from the objects, so none can outlive its holder.

mod conflict;
mod held;

pub use conflict::{Answer, Conflict, Rank};
pub use held::{of_migration, of_task, of_work};

use std::collections::{BTreeMap, BTreeSet};

use crate::name::{Name, Uid};
use crate::rejection::Rejection;
use crate::task::Task;
use crate::vm::Vm;
use crate::volume::Volume;
use crate::world::{Violation, World};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    Vm(Uid, VmPart),
    /// By its name, because a move gives it another uid.
    Volume(Name, VolumePart),
    Node(Name, NodePart),
    Repository(Name, RepositoryPart),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VmPart {
    /// The whole VM, until its disks are complete.
    Definition,
    /// Whether it runs, and where.
    Power,
    /// Its guest is on one host.
    Place,
    /// The block jobs of its QEMU.
    Qemu,
    /// The view of its disks that QEMU keeps for a backup. QEMU closes it when it copies a disk.
    View,
    /// Which disks it has.
    Disks,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumePart {
    /// Its worker does the work of one task at a time.
    Work,
    Content,
    /// It exists under this name.
    Existence,
    /// Its pool and its node.
    Location,
    /// Which VM has it as a disk.
    Attachment,
    Snapshot(Name),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodePart {
    /// Moving its VMs away or back.
    Maintenance,
    Power,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RepositoryPart {
    Existence,
    /// One of each kind runs at a time.
    Job(&'static str),
    Backup(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The holder changes it.
    Exclusive,
    /// It must stay as it is.
    Shared,
    /// Like `Shared`, but a user may take it. The holder is then cancelled, or notices that and fails.
    Yielding,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub resource: Resource,
    pub mode: Mode,
}

impl Mode {
    pub fn vm(self, vm: Uid, part: VmPart) -> Claim {
        Claim { resource: Resource::Vm(vm, part), mode: self }
    }

    pub fn volume(self, volume: &Name, part: VolumePart) -> Claim {
        Claim { resource: Resource::Volume(volume.clone(), part), mode: self }
    }

    pub fn node(self, node: &Name, part: NodePart) -> Claim {
        Claim { resource: Resource::Node(node.clone(), part), mode: self }
    }

    pub fn repository(self, repository: &Name, part: RepositoryPart) -> Claim {
        Claim { resource: Resource::Repository(repository.clone(), part), mode: self }
    }

    fn excludes(self, other: Mode) -> bool {
        self == Mode::Exclusive || other == Mode::Exclusive
    }
}

/// No task changes the VM's power or place, or moves one of its disks.
pub fn idle(vm: &Vm) -> [Claim; 2] {
    [Mode::Shared.vm(vm.uid(), VmPart::Power), Mode::Shared.vm(vm.uid(), VmPart::Qemu)]
}

/// Refuses a user's command if others hold what it wants. `own`: the task that asks.
pub fn require(world: &World, wanted: &[Claim], own: Option<&Name>) -> Result<(), Rejection> {
    let mut conflicts = conflicts(world, wanted, own).into_iter();
    conflicts
        .find(|conflict| conflict.answer(Rank::User) != Answer::Pass)
        .map_or(Ok(()), |conflict| Err(conflict.refusal()))
}

/// Whether work in the background can have all of this now.
pub fn is_free(world: &World, wanted: &[Claim]) -> bool {
    conflicts(world, wanted, None).is_empty()
}

/// In the order of `wanted`.
pub fn conflicts<'w>(world: &'w World, wanted: &[Claim], own: Option<&Name>) -> Vec<Conflict<'w>> {
    let mut holders = holders_near(world, wanted);
    holders.retain(|holder| own.is_none() || holder.task.map(|task| &task.meta.name) != own);
    let mut found = Vec::new();
    for claim in wanted {
        for holder in &holders {
            let excludes = |held: &&Claim| held.resource == claim.resource && held.mode.excludes(claim.mode);
            found.extend(holder.claims.iter().filter(excludes).map(|held| Conflict {
                world,
                wanted: claim.clone(),
                held: held.mode,
                task: holder.task,
                volume: holder.volume,
            }));
        }
    }
    found
}

/// A task, or the pending work of a volume with the task that it belongs to.
struct Holder<'w> {
    task: Option<&'w Task>,
    volume: Option<&'w Volume>,
    claims: Vec<Claim>,
}

/// All that may hold one of these resources. They are found by the indexes, so thousands of other tasks cost nothing.
fn holders_near<'w>(world: &'w World, wanted: &[Claim]) -> Vec<Holder<'w>> {
    let mut subjects: BTreeSet<Uid> = BTreeSet::new();
    let mut volumes: BTreeMap<&Name, &Volume> = BTreeMap::new();
    let mut copies: BTreeMap<&Name, &Volume> = BTreeMap::new();
    let mut tasks: Vec<&Task> = Vec::new();
    for claim in wanted {
        match &claim.resource {
            Resource::Vm(uid, _) => {
                subjects.insert(*uid);
                let disks = world.vm_by_uid(*uid).into_iter().flat_map(|vm| world.volumes_of(vm));
                volumes.extend(disks.filter(|disk| !disk.spec.image).map(|disk| (&disk.meta.name, &**disk)));
            }
            Resource::Volume(name, part) => {
                let Some(volume) = world.volumes.get(name) else { continue };
                volumes.insert(&volume.meta.name, volume);
                if !volume.spec.image {
                    subjects.extend(vms_of_volume(world, volume, part));
                }
                // Copies only share their source, and an image may have thousands.
                if claim.mode == Mode::Exclusive {
                    copies.extend(world.pending_copies_of(name).map(|copy| (&copy.meta.name, &**copy)));
                }
            }
            Resource::Node(name, _) => subjects.extend(world.nodes.get(name).map(|node| node.meta.uid)),
            Resource::Repository(_, part)
                if claim.mode == Mode::Exclusive || *part != RepositoryPart::Existence =>
            {
                tasks.extend(world.running_backup_tasks().map(AsRef::as_ref));
            }
            Resource::Repository(..) => {}
        }
    }
    let running = |name: &Name| world.tasks.get(name).filter(|task| !task.is_over()).map(AsRef::as_ref);
    for volume in volumes.values() {
        subjects.insert(volume.meta.uid);
        let of_snapshots = volume.status.snapshots.iter().filter_map(|snapshot| snapshot.owner());
        tasks.extend(of_snapshots.chain(volume.status.task.clone()).filter_map(|task| running(&task)));
    }
    tasks.extend(subjects.into_iter().flat_map(|subject| world.running_tasks_of(subject)).map(AsRef::as_ref));
    tasks.sort_by_key(|task| &task.meta.name);
    tasks.dedup_by_key(|task| task.meta.uid);
    let of_tasks =
        tasks.into_iter().map(|task| Holder { task: Some(task), volume: None, claims: of_task(world, task) });
    let of_volumes = volumes.into_values().chain(copies.into_values()).filter(|volume| volume.has_work());
    let of_volumes = of_volumes.map(|volume| Holder {
        task: volume.status.task.as_ref().and_then(running),
        volume: Some(volume),
        claims: of_work(world, volume),
    });
    of_tasks.chain(of_volumes).collect()
}

/// The VMs whose tasks may hold this part of the volume: its users, and those that a rollback would give it back to.
fn vms_of_volume(world: &World, volume: &Volume, part: &VolumePart) -> Vec<Uid> {
    let users = world.users_of_volume(&volume.meta.name).filter_map(|user| world.vms.get(user));
    let mut vms: Vec<Uid> = users.map(|user| user.uid()).collect();
    if matches!(part, VolumePart::Work | VolumePart::Content | VolumePart::Attachment) {
        vms.extend(world.snapshots_with_volume(volume.meta.uid).filter_map(|record| record.vm()));
    }
    vms
}

/// Running tasks that hold the same resource although one of them changes it. This uses no index, and so also checks them.
pub(crate) fn overlaps(world: &World) -> Vec<Violation> {
    let mut holders: BTreeMap<Resource, Vec<(&Name, Mode)>> = BTreeMap::new();
    let mut found = Vec::new();
    for task in world.running_tasks().filter(|task| !task.cancel_requested) {
        let mut claims = of_task(world, task);
        claims.extend(world.volumes_of_task(&task.meta.name).flat_map(|volume| of_work(world, volume)));
        // A volume that grows can be attached to a migrating VM, whose guest gets it afterwards.
        let is_firm = |claim: &Claim| {
            claim.mode != Mode::Yielding && !matches!(claim.resource, Resource::Vm(_, VmPart::Place))
        };
        for Claim { resource, mode } in claims.into_iter().filter(is_firm) {
            let others = holders.entry(resource.clone()).or_default();
            let rival = others.iter().find(|(other, held)| **other != task.meta.name && held.excludes(mode));
            found.extend(rival.map(|(other, _)| Violation::ClaimsConflict {
                first: Name::clone(other),
                second: task.meta.name.clone(),
                resource: format!("{resource:?}"),
            }));
            others.push((&task.meta.name, mode));
        }
    }
    found
}
