//! The normal work of the cluster's users. Commands are chosen at random, based on the present state.

use std::collections::BTreeSet;

use pvc_model::command::SpecPatch;
use pvc_model::vm::{Disk, MigrationMethod, Power, VmSpec};
use pvc_model::{Command, Name, World};

use super::clients::mark;
use super::disk_workload;
use crate::dice::Dice;
use crate::simulated::POOL;

/// Names of VMs. There are only a few, so that names are often reused.
pub const VMS: [&str; 5] = ["a", "b", "c", "d", "e"];
/// Maximum number of test notes in one VM. The model allows 64 notes.
const MARKS_MAX: usize = 60;

pub fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

/// A VM with its own disk. It is restarted as often as necessary.
pub fn spec(vm: &Name) -> VmSpec {
    let disk = Disk { create_bytes: 1 << 20, ..Disk::new(name(&format!("{vm}-disk")), name(POOL)) };
    VmSpec { max_restarts: 100, shutdown_grace_seconds: 5, disks: vec![disk], ..VmSpec::new(1, 64) }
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

/// The next command. `number` is the command's number. `None` if the user only reads this time.
pub fn next(dice: &Dice, world: &World, number: usize) -> Option<Command> {
    if dice.per_mille(120) {
        return None;
    }
    if dice.per_mille(300) {
        return disk_workload::next(dice, world);
    }
    let vm = name(VMS[dice.roll(VMS.len() as u64) as usize]);
    let Some(known) = world.vms.get(&vm) else {
        return Some(Command::CreateVm { spec: any_size(dice, spec(&vm)), name: vm });
    };
    // Most commands make sense, but users make mistakes.
    let on = (known.desired == Power::On) != dice.per_mille(100);
    match dice.roll(100) {
        0..15 => Some(edit(world, vm, number)),
        15..23 => cancel(dice, world),
        23..25 => node_work(dice, world),
        25 => Some(Command::ShutDownCluster { grace_seconds: 1 + dice.roll(5) as u32 }),
        _ if on => while_on(dice, world, vm),
        _ => while_off(dice, world, vm),
    }
}

fn any_node(dice: &Dice, world: &World) -> Option<Name> {
    let nodes: Vec<&Name> = world.nodes.keys().collect();
    dice.pick(&nodes).map(|node| Name::clone(node))
}

pub(super) fn while_on(dice: &Dice, world: &World, vm: Name) -> Option<Command> {
    let method = match dice.roll(6) {
        0 => Some(MigrationMethod::Shutdown),
        1 => None,
        _ => Some(MigrationMethod::Live),
    };
    let away = world.vms.get(&vm).is_some_and(|vm| vm.migrated_from.is_some());
    let node = any_node(dice, world)?;
    Some(match dice.roll(100) {
        0..35 if away && dice.per_mille(400) => Command::UnmigrateVm { name: vm, method },
        0..35 => Command::MigrateVm { name: vm, node: dice.per_mille(700).then_some(node), method },
        35..55 => Command::MoveVm { name: vm, node: Some(node), method },
        55..68 => Command::RestartVm { name: vm, grace_seconds: 1 + dice.roll(5) as u32 },
        68..84 => Command::ShutdownVm { name: vm, grace_seconds: 1 + dice.roll(5) as u32 },
        84..95 => Command::StopVm { name: vm },
        _ => Command::DisableVm { name: vm, grace_seconds: 2, force: dice.per_mille(500) },
    })
}

fn while_off(dice: &Dice, world: &World, vm: Name) -> Option<Command> {
    let node = any_node(dice, world)?;
    Some(match dice.roll(100) {
        0..62 => Command::StartVm { name: vm, node: dice.per_mille(400).then_some(node) },
        62..74 => Command::MoveVm { name: vm, node: Some(node), method: None },
        74..92 => Command::DeleteVm { name: vm, delete_volumes: dice.per_mille(800), expected_revision: 0 },
        _ => {
            let new_name = name(VMS[dice.roll(VMS.len() as u64) as usize]);
            if new_name == vm {
                return None;
            }
            Command::RenameVm { name: vm, new_name, expected_revision: 0 }
        }
    })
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
    let (name, schedulable) = (any_node(dice, world)?, Some(dice.per_mille(700)));
    let (on_return, isolation, on_shutdown) = (None, None, None);
    Some(Command::UpdateNode { name, schedulable, on_return, isolation, on_shutdown, expected_revision: 0 })
}
