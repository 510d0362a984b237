//! The normal work of the cluster's users. Commands are chosen at random, based on the present state.

use std::collections::BTreeSet;

use pvc_model::command::SpecPatch;
use pvc_model::vm::{Disk, VmSpec};
use pvc_model::volume::VolumePhase;
use pvc_model::{Command, Name, Vm, World};

use super::chores;
use super::clients::mark;
use super::context::SimContext;
use super::operations::{Draw, Operation, Request};
use crate::dice::Dice;
use crate::simulated::POOL;

/// Names of VMs. There are only a few, so that names are often reused.
pub const VMS: [&str; 5] = ["a", "b", "c", "d", "e"];
/// Volumes that do not belong to a VM at first. They are created, copied, attached and detached.
pub const VOLUMES: [&str; 3] = ["v1", "v2", "v3"];
pub const DISK_BYTES: u64 = 1 << 20;
/// Maximum number of test notes in one VM. The model allows 64 notes.
const MARKS_MAX: usize = 60;

pub fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

/// A VM with its own disk, and its first name as a tag. It is restarted as often as necessary.
pub fn spec(vm: &Name) -> VmSpec {
    let disk = Disk { create_bytes: DISK_BYTES, ..Disk::new(name(&format!("{vm}-disk")), name(POOL)) };
    let tags = [vm.clone()].into();
    VmSpec { max_restarts: 100, shutdown_grace_seconds: 5, tags, disks: vec![disk], ..VmSpec::new(1, 64) }
}

pub fn any_pool(dice: &Dice, world: &World) -> Name {
    let pools: Vec<&Name> = world.pool_names().into_iter().collect();
    dice.pick(&pools).map_or(name(POOL), |pool| Name::clone(pool))
}

/// A VM with one or two disks in any pool.
pub fn spec_in(dice: &Dice, world: &World, vm: &Name) -> VmSpec {
    let pool = any_pool(dice, world);
    let disk = |part: &&str| Disk {
        create_bytes: DISK_BYTES,
        ..Disk::new(name(&format!("{vm}-{part}")), pool.clone())
    };
    VmSpec { disks: ["disk", "log"].iter().take(1 + dice.roll(2) as usize).map(disk).collect(), ..spec(vm) }
}

/// Notes that fill a VM have this many bytes: 1,024 characters of four bytes.
const FILLER_KIB: usize = 4;

/// Makes the VM's definition this large, up to 252 KiB.
pub fn fill(spec: &mut VmSpec, kib: usize) {
    for number in 0..kib / FILLER_KIB {
        spec.notes.insert(format!("filler{number}"), "𝄞".repeat(1024));
    }
}

/// Half of the VMs are large, most of these nearly as large as they may be.
pub fn any_size(dice: &Dice, mut spec: VmSpec) -> VmSpec {
    if dice.per_mille(500) {
        fill(&mut spec, dice.roll(750).min(252) as usize);
    }
    spec
}

/// The next request in a storm. `number` is the number of the next command. `None` if the user only reads this time.
pub fn next(dice: &Dice, sim: &SimContext, world: &World, number: usize) -> Option<Request> {
    if dice.per_mille(120) {
        return None;
    }
    if let Some(finish) = chores::finish_export(world).filter(|_| dice.per_mille(100)) {
        return Some(finish.into());
    }
    let vm = name(dice.pick(&VMS)?);
    let Some(known) = world.vms.get(&vm) else {
        return Some(Command::CreateVm { spec: any_size(dice, spec_in(dice, world, &vm)), name: vm }.into());
    };
    let command = match dice.roll(100) {
        0..10 => Some(edit(world, vm, number)),
        10..16 => cancel(dice, world),
        16..18 => node_work(dice, world),
        18..23 => without_a_task(dice, world, known),
        _ => return Draw::new(sim, dice, world, known).any(weight_in_storms),
    };
    command.map(Request::Command)
}

/// Most of what a fault can break is in starts and migrations.
fn weight_in_storms(operation: Operation) -> usize {
    match operation {
        Operation::VmStart => 60,
        Operation::VmMigrate => 24,
        Operation::VmMove | Operation::VmUnmigrate | Operation::VmShutdown | Operation::VmRemove => 12,
        Operation::VmRestart | Operation::VmStop | Operation::VmMigrateByShutdown | Operation::Backup => 8,
        Operation::ClusterShutdown
        | Operation::NodeShutdown
        | Operation::NodeFlush
        | Operation::ClusterUpgrade
        | Operation::ClusterUpgradeWithReboot
        | Operation::ClusterLayout
        | Operation::ClusterTest => 1,
        _ => 3,
    }
}

/// Changes that take effect at once.
pub(super) fn without_a_task(dice: &Dice, world: &World, vm: &Vm) -> Option<Command> {
    let volume = name(dice.pick(&VOLUMES)?);
    Some(match dice.roll(4) {
        0 => {
            let new_name = Some(name(dice.pick(&VMS)?)).filter(|new_name| *new_name != vm.meta.name)?;
            Command::RenameVm { name: vm.meta.name.clone(), new_name, expected_revision: 0 }
        }
        1 => {
            let new_name = Some(name(dice.pick(&VOLUMES)?)).filter(|new_name| *new_name != volume)?;
            Command::RenameVolume { name: volume, new_name, expected_revision: 0 }
        }
        _ => {
            let pool = world.volumes.get(&volume)?.spec.pool.clone();
            attach_or_detach(vm, Disk::new(volume, pool))
        }
    })
}

/// Attaches a volume that is still being created.
pub(super) fn attach_unfinished(world: &World, vm: &Vm) -> Option<Command> {
    let mut spare = VOLUMES.iter().filter_map(|volume| world.volumes.get(&name(volume)));
    let volume = spare.find(|volume| {
        volume.status.phase == VolumePhase::Creating && world.volume_user(&volume.meta.name).is_none()
    })?;
    Some(attach_or_detach(vm, Disk::new(volume.meta.name.clone(), volume.spec.pool.clone())))
}

pub(super) fn attach_or_detach(vm: &Vm, disk: Disk) -> Command {
    let mut spec = vm.spec.clone();
    match spec.disks.iter().position(|listed| listed.volume == disk.volume) {
        Some(there) => drop(spec.disks.remove(there)),
        None => spec.disks.push(disk),
    }
    let patch = Box::new(SpecPatch { spec: Some(spec), ..SpecPatch::default() });
    Command::UpdateVm { name: vm.meta.name.clone(), patch, expected_revision: vm.meta.revision }
}

fn any_node(dice: &Dice, world: &World) -> Option<Name> {
    let nodes: Vec<&Name> = world.nodes.keys().collect();
    dice.pick(&nodes).map(|node| Name::clone(node))
}

pub(super) fn cancel(dice: &Dice, world: &World) -> Option<Command> {
    let running: Vec<Name> = world.running_tasks().map(|task| task.meta.name.clone()).collect();
    Some(Command::CancelTask { name: dice.pick(&running).cloned()? })
}

/// Adds a note with the command's number to the VM.
pub fn edit(world: &World, vm: Name, number: usize) -> Command {
    let full = world.vms.get(&vm).is_some_and(|vm| vm.spec.notes.len() >= MARKS_MAX);
    let mut patch = SpecPatch::default();
    if full {
        patch.add_tags = BTreeSet::from([name("full")]);
    } else {
        patch.set_notes.insert(mark(number), "done".to_owned());
    }
    Command::UpdateVm { name: vm, patch: Box::new(patch), expected_revision: 0 }
}

fn node_work(dice: &Dice, world: &World) -> Option<Command> {
    Some(set_schedulable(any_node(dice, world)?, dice.per_mille(700)))
}

pub fn set_schedulable(name: Name, schedulable: bool) -> Command {
    let schedulable = Some(schedulable);
    Command::UpdateNode {
        name,
        schedulable,
        on_return: None,
        isolation: None,
        on_shutdown: None,
        expected_revision: 0,
    }
}
