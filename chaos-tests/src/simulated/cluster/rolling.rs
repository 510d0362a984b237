//! An upgrade or a change of layouts, which lasts longer than a storm: with faults and users throughout, or only with changes of
//! the leader. Then it must succeed, and no guest may end.

use std::time::Duration;

use pvc_model::task::{TaskKind, TaskState};
use tokio::time::Instant;

use super::operations::Operation;
use super::script::Fixture;
use super::tour;
use super::workload::{VMS, name};
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::simulated::run::Outcome;
use crate::topology::Topology;

const OPERATIONS: [Operation; 4] = [
    Operation::ClusterUpgrade,
    Operation::ClusterUpgradeWithReboot,
    Operation::ClusterUpgradeWithReboot,
    Operation::ClusterLayout,
];
const TROUBLE_DURATION: Duration = Duration::from_secs(45);
/// Users err.
const ATTEMPTS_MAX: usize = 5;

pub async fn hosts_take_turns(seed: u64, verbose: bool) -> Outcome {
    let dice = Dice::new(seed, "turns");
    let topology = Topology {
        hypervisors: dice.roll(2) as u8,
        bmcs: dice.per_mille(700),
        guards: dice.per_mille(300),
        boot_ids: true,
        full_storage: true,
        fence_delay_seconds: Some(3 + dice.roll(3) as u32),
        ..Topology::default()
    };
    let mut fixture = Fixture::set(&topology, seed, verbose).await;
    fixture.start_guests(3).await;
    fixture.heal().await;
    let operation = OPERATIONS[dice.roll(OPERATIONS.len() as u64) as usize];
    let request = (0..ATTEMPTS_MAX).find_map(|_| tour::draw(&fixture, &dice, &name(VMS[0]), operation));
    request.into_iter().for_each(|request| fixture.send(request));
    fixture.cluster.pass(Duration::from_secs(1)).await;
    let is_stormy = dice.per_mille(700);
    let began = Instant::now();
    while began.elapsed() < TROUBLE_DURATION && is_rolling(&fixture) && fixture.is_content() {
        if is_stormy {
            fixture.storm(&dice, 3).await;
            if dice.per_mille(500) {
                fixture.nemesis.heal(&mut fixture.cluster);
            }
        } else {
            fixture.nemesis.transfer(&fixture.cluster);
        }
        fixture.cluster.pass(dice.millis(1000, 8000)).await;
    }
    if !is_stormy {
        fixture.heal().await;
        check_undisturbed(&fixture);
    }
    fixture.end().await
}

fn is_rolling(fixture: &Fixture) -> bool {
    let world = fixture.cluster.sim.ledger.world();
    world.open_upgrade().is_some() || world.network_change().is_some()
}

fn check_undisturbed(fixture: &Fixture) {
    let world = fixture.cluster.world();
    for vm in world.vms.values().filter(|vm| fixture.cluster.sim.guests.boots(vm.uid()) != 1) {
        fixture.violated(Invariant::GuestsAreSpared, format!("{} has booted again", vm.subject()));
    }
    let mut tasks = world
        .tasks
        .values()
        .filter(|task| matches!(task.kind, TaskKind::ClusterUpgrade | TaskKind::ClusterNetwork));
    let first = tasks.next();
    if first.is_none_or(|task| task.state != TaskState::Succeeded) || tasks.next().is_some() {
        fixture.violated(Invariant::AsTold, format!("the task has not succeeded at once: {first:?}"));
    }
}
