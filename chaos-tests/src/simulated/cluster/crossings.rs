//! Operations that meet: several at once on one VM, its disks and its host, while the pools are slow.

use std::collections::BTreeMap;
use std::time::Duration;

use pvc_model::task::{Subject, TaskKind, TaskState};
use pvc_model::vm::{Disk, Power};
use pvc_model::{Command, Name, Task, Vm, World};
use tokio::time::Instant;

use super::disk_workload;
use super::script::Fixture;
use super::workload::{self, name};
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::simulated::POOL;
use crate::simulated::net::Place;
use crate::simulated::run::Outcome;
use crate::topology::Topology;

/// The checks at the end need the IDs of all requests, which the store remembers for ten minutes.
const DURATION: Duration = Duration::from_secs(420);
const REQUESTS_PER_ROUND: usize = 5;
/// Long enough for a fence, and for the recovery of the host's VMs.
const DEAD_FOR: Duration = Duration::from_secs(30);
const BOOT_TIME: Duration = Duration::from_secs(10);

pub async fn operations_meet(seed: u64, verbose: bool) -> Outcome {
    let dice = Dice::new(seed, "crossings");
    let topology = Topology {
        coordinators: 1,
        hypervisors: 2,
        bmcs: true,
        fence_delay_seconds: Some(3),
        ..Topology::default()
    };
    let mut fixture = Fixture::set(&topology, seed, verbose).await;
    fixture.start_guests(2).await;
    let mut succeeded = BTreeMap::<&str, usize>::new();
    let began = Instant::now();
    while began.elapsed() < DURATION && fixture.is_content() {
        let before = fixture.cluster.world();
        let host_dies = dice.per_mille(150);
        play_round(&mut fixture, &dice, host_dies).await;
        let after = fixture.cluster.world();
        for task in after.tasks.values().filter(|task| !before.tasks.contains_key(&task.meta.name)) {
            match task.state {
                TaskState::Succeeded => *succeeded.entry(task.kind.as_str()).or_default() += 1,
                TaskState::Failed if !host_dies && !has_yielded(&after, task) => {
                    report_failure(&fixture, task)
                }
                _ => {}
            }
        }
    }
    fixture.cluster.sim.trace.say(format!("tasks that have succeeded: {succeeded:?}"));
    fixture.end().await
}

/// Whether a user may have taken away what the task needed: by starting a VM whose disks it reads, or by removing its subject.
fn has_yielded(world: &World, task: &Task) -> bool {
    let uid = task.subject.uid();
    let is_removed = match task.subject {
        Subject::Vm { .. } => world.vm_by_uid(uid).is_none(),
        Subject::Volume { .. } => world.volumes_with_uid(uid).next().is_none(),
        _ => false,
    };
    matches!(task.kind, TaskKind::VmExport { off_at: Some(_), .. }) || is_removed && !task.kind.creates_vm()
}

/// Without a fault, what was accepted succeeds or is cancelled.
fn report_failure(fixture: &Fixture, task: &Task) {
    let detail = format!("{} of {} has failed: {}", task.kind.as_str(), task.subject, task.message);
    fixture.violated(Invariant::AsTold, detail);
}

async fn play_round(fixture: &mut Fixture, dice: &Dice, host_dies: bool) {
    for pool in fixture.cluster.sim.pools() {
        pool.faults(|faults| {
            faults.delay = dice.millis(0, 300);
            faults.copy = dice.millis(0, 3000);
        });
    }
    let vm = name(workload::VMS[dice.roll(2) as usize]);
    for _ in 0..REQUESTS_PER_ROUND {
        if let Some(command) = next(dice, &fixture.cluster.world(), &vm) {
            fixture.clients.send(command);
        }
        fixture.cluster.pass(dice.millis(10, 600)).await;
    }
    if host_dies {
        let hypervisor = Place(2 + dice.roll(2) as u8);
        fixture.cluster.power_off(hypervisor);
        fixture.cluster.pass(DEAD_FOR).await;
        fixture.nemesis.heal(&mut fixture.cluster);
        fixture.cluster.pass(BOOT_TIME).await;
        // The fence of a node in maintenance ends only by this.
        end_maintenance(fixture).await;
    }
    fixture.heal().await;
    end_maintenance(fixture).await;
}

async fn end_maintenance(fixture: &mut Fixture) {
    for node in fixture.cluster.world().nodes.values().filter(|node| node.spec.maintenance) {
        fixture.clients.ask(Command::ReadyNode { node: node.meta.name.clone(), no_return: true }).await;
    }
}

fn next(dice: &Dice, world: &World, vm: &Name) -> Option<Command> {
    let found = world.vms.get(vm)?;
    match dice.roll(20) {
        0..8 => disk_workload::on_vm(dice, world, found),
        8..11 => disk_workload::next(dice, world),
        11 | 12 => Some(add_or_remove_a_new_disk(found)),
        13 => workload::cancel(dice, world),
        14 => on_its_host(dice, found),
        _ if found.desired == Power::On => workload::while_on(dice, world, vm.clone()),
        _ => Some(Command::StartVm { name: vm.clone(), node: None }),
    }
}

fn on_its_host(dice: &Dice, vm: &Vm) -> Option<Command> {
    let node = vm.placement.as_ref()?.node.clone();
    Some(match dice.roll(4) {
        0 => Command::BalanceCluster,
        1 => Command::ReadyNode { node, no_return: false },
        _ => Command::FlushNode { node, stop_unmovable: false },
    })
}

fn add_or_remove_a_new_disk(vm: &Vm) -> Command {
    let volume = name(&format!("{}-data", vm.meta.name));
    let disk = Disk { create_bytes: 1 << 20, ..Disk::new(volume, name(POOL)) };
    disk_workload::attach_or_detach(vm, disk)
}
