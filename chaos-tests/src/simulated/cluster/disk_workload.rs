//! What users do with disks: volumes, snapshots, rollbacks, clones, exports and moves between pools.

use std::sync::Arc;

use pvc_model::command::{SpecPatch, spec_of_clone};
use pvc_model::task::TaskKind;
use pvc_model::vm::Disk;
use pvc_model::volume::{CloneSource, VolumeSpec};
use pvc_model::{Command, Vm, Volume, World};

use super::workload::name;
use crate::dice::Dice;
use crate::simulated::{POOL, SECOND_POOL};

/// Volumes that do not belong to a VM at first. They are created, copied, attached and detached.
const VOLUMES: [&str; 2] = ["v1", "v2"];
const SNAPSHOT: &str = "snap";
const CLONE: &str = "clone";

/// The kinds of tasks that [`next`] requests.
pub const TASK_KINDS: [&str; 13] = [
    "volume.create",
    "volume.resize",
    "volume.move",
    "volume.delete",
    "volume.snapshot",
    "volume.snapshot-delete",
    "volume.roll-back",
    "vm.snapshot",
    "vm.snapshot-delete",
    "vm.roll-back",
    "vm.roll-back-and-start",
    "vm.clone",
    "vm.export",
];

pub fn next(dice: &Dice, world: &World) -> Option<Command> {
    if let Some(finish) = finish_export(world).filter(|_| dice.per_mille(300)) {
        return Some(finish);
    }
    if dice.per_mille(500) { on_a_volume(dice, world) } else { on_a_vm(dice, world) }
}

/// An export waits until its client has fetched the files.
pub fn finish_export(world: &World) -> Option<Command> {
    let task = world.running_tasks().find(|task| matches!(task.kind, TaskKind::VmExport { .. }))?;
    Some(Command::FinishExport { task: task.meta.name.clone() })
}

/// Whether to use the snapshot, or else to take it. Users sometimes err.
fn believes_in_snapshot(dice: &Dice, volume: &Volume) -> bool {
    volume.snapshot(&name(SNAPSHOT)).is_some() != dice.per_mille(100)
}

fn on_a_volume(dice: &Dice, world: &World) -> Option<Command> {
    let volumes: Vec<&Arc<Volume>> = world.volumes.values().collect();
    let found = dice.pick(&volumes)?;
    let volume = found.meta.name.clone();
    let snapshot = name(SNAPSHOT);
    let has_snapshot = believes_in_snapshot(dice, found);
    Some(match dice.roll(10) {
        0 => {
            let size_bytes = found.spec.size_bytes + (1 << 20);
            Command::ResizeVolume { name: volume, size_bytes, expected_revision: 0 }
        }
        1 => Command::DeleteVolume { name: volume, expected_revision: 0 },
        2..4 => {
            let source = CloneSource { volume, snapshot: has_snapshot.then_some(snapshot) };
            let clone_of = dice.per_mille(700).then_some(source);
            let spec = VolumeSpec { clone_of, ..VolumeSpec::new(name(POOL), 1 << 20) };
            Command::CreateVolume { name: name(dice.pick(&VOLUMES)?), spec }
        }
        4..7 if has_snapshot => Command::RollBackVolume { volume, snapshot },
        _ if has_snapshot => Command::DeleteVolumeSnapshot { volume, snapshot },
        4..6 => Command::CreateVolumeSnapshot { volume, snapshot, description: String::new() },
        _ => {
            let pool = name(if found.spec.pool == name(POOL) { SECOND_POOL } else { POOL });
            Command::MoveVolume { name: volume, pool, expected_revision: 0 }
        }
    })
}

fn on_a_vm(dice: &Dice, world: &World) -> Option<Command> {
    let vms: Vec<&Arc<Vm>> = world.vms.values().collect();
    on_vm(dice, world, dice.pick(&vms)?)
}

pub fn on_vm(dice: &Dice, world: &World, found: &Vm) -> Option<Command> {
    let vm = found.meta.name.clone();
    let snapshot = name(SNAPSHOT);
    let has_snapshot = believes_in_snapshot(dice, world.volumes_of(found).next()?);
    Some(match dice.roll(10) {
        0 => attach_or_detach(found, Disk::new(name(dice.pick(&VOLUMES)?), name(POOL))),
        1 => Command::ExportVm { name: vm },
        2..4 => clone_or_remove_the_last(dice, world, found)?,
        _ if !has_snapshot => Command::CreateVmSnapshot {
            vm,
            snapshot,
            memory: dice.per_mille(200),
            description: String::new(),
        },
        4..6 => Command::DeleteVmSnapshot { vm, snapshot },
        _ if found.is_proven_off() != dice.per_mille(200) => Command::RollBackVm { vm, snapshot },
        _ => Command::RollBackAndStartVm { vm, snapshot },
    })
}

fn clone_or_remove_the_last(dice: &Dice, world: &World, source: &Vm) -> Option<Command> {
    let name = name(CLONE);
    Some(match world.vms.get(&name) {
        Some(last) if last.is_proven_off() => {
            Command::DeleteVm { name, delete_volumes: true, expected_revision: 0 }
        }
        Some(_) => Command::StopVm { name },
        None => {
            let spec = spec_of_clone(world, source, &name).ok()?;
            Command::CloneVm { source: source.meta.name.clone(), name, spec, start: dice.per_mille(500) }
        }
    })
}

pub fn attach_or_detach(vm: &Vm, disk: Disk) -> Command {
    let mut spec = vm.spec.clone();
    match spec.disks.iter().position(|listed| listed.volume == disk.volume) {
        Some(there) => drop(spec.disks.remove(there)),
        None => spec.disks.push(disk),
    }
    let patch = Box::new(SpecPatch { spec: Some(spec), ..SpecPatch::default() });
    Command::UpdateVm { name: vm.meta.name.clone(), patch, expected_revision: vm.meta.revision }
}
