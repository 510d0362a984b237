//! Operations that meet: several at once on one VM, its disks and its host, while the pools are slow. Most rounds have no
//! fault, and then no task may fail without a reason that its user has given.

use std::time::Duration;

use pvc_model::backup::Work;
use pvc_model::bmc::{PowerChange, PowerOrder};
use pvc_model::node::NodeRole;
use pvc_model::task::{Subject, TaskKind, TaskState};
use pvc_model::vm::{MigrationMethod, VmSpec};
use pvc_model::{Command, Name, Task, World};
use tokio::time::Instant;

use super::checks::circumstances::Circumstances;
use super::operations::{Draw, Operation};
use super::script::Fixture;
use super::scripts;
use super::workload::{self, VMS, name, spec_in};
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::simulated::net::Place;
use crate::simulated::run::Outcome;
use crate::topology::Topology;

/// The checks at the end need the IDs of all requests, which the store remembers for ten minutes.
const DURATION: Duration = Duration::from_secs(240);
const ROUNDS_MAX: usize = 14;
const GUESTS: usize = 2;
const REQUESTS_PER_ROUND: usize = 5;
/// A guest ends within this time after its power button, perhaps in the next round.
const GUEST_SHUTDOWN_SECONDS: u64 = 3;
const GUEST_HAS_ENDED: [&str; 5] = [
    "lost during the migration",
    "lost while its disks were copied",
    "its guest has stopped",
    "its guest ended before",
    "ended on its own",
];
/// Two such VMs on one host are worth a balance.
pub const MEMORY_MIB: u64 = 2048;

pub fn topology() -> Topology {
    Topology {
        coordinators: 1,
        hypervisors: 2,
        bmcs: true,
        boot_ids: true,
        full_storage: true,
        fence_delay_seconds: Some(3),
        ..Topology::default()
    }
}

pub async fn fixture(dice: &Dice, seed: u64, verbose: bool) -> Fixture {
    let mut fixture = Fixture::set(&topology(), seed, verbose).await;
    let world = fixture.cluster.world();
    fixture.start_guests_of(GUESTS, |vm| spec(dice, &world, vm)).await;
    fixture
}

fn spec(dice: &Dice, world: &World, vm: &Name) -> VmSpec {
    VmSpec { memory_mib: MEMORY_MIB, ..spec_in(dice, world, vm) }
}

pub async fn operations_meet(seed: u64, verbose: bool) -> Outcome {
    let dice = Dice::new(seed, "crossings");
    let mut fixture = fixture(&dice, seed, verbose).await;
    let began = Instant::now();
    for _ in 0..ROUNDS_MAX {
        if began.elapsed() >= DURATION || !fixture.is_content() {
            break;
        }
        let before = fixture.cluster.world();
        let has_fault = play_round(&mut fixture, &dice).await;
        let after = fixture.cluster.world();
        let new = after.tasks.values().filter(|task| !before.tasks.contains_key(&task.meta.name));
        let circumstances = &fixture.cluster.sim.circumstances;
        let round = Round { world: &after, tasks: new.map(AsRef::as_ref).collect(), circumstances };
        let failed = round.tasks.iter().filter(|task| task.state == TaskState::Failed && !has_fault);
        for task in failed.filter(|task| !round.excuses(task)) {
            let detail = format!("{} of {} has failed: {}", task.kind.as_str(), task.subject, task.message);
            fixture.violated(Invariant::AsTold, detail);
        }
    }
    fixture.end().await
}

/// The tasks of a round, and the world after it.
struct Round<'w> {
    world: &'w World,
    tasks: Vec<&'w Task>,
    circumstances: &'w Circumstances,
}

impl Round<'_> {
    fn has(&self, is_meant: impl Fn(&Task) -> bool) -> bool {
        self.tasks.iter().any(|task| is_meant(task))
    }

    /// Whether the task has lost the leader, or a host that it touches, when `cut` has powered its node off.
    fn is_hit_by(&self, task: &Task, cut: &Task) -> bool {
        let Some(host) = cut.subject.name() else { return false };
        // There is only one coordinator.
        let leads = self.world.nodes.get(host).is_some_and(|node| node.spec.role == NodeRole::Coordinator);
        task.ended.is_none_or(|ended| ended >= cut.started)
            && (leads || self.circumstances.has_touched(task, host))
    }

    /// Whether a user has taken away what the task needed.
    fn excuses(&self, task: &Task) -> bool {
        let says = |words: &str| task.message.contains(words);
        let closes_nodes = self
            .has(|other| matches!(other.kind, TaskKind::NodeShutdown { .. } | TaskKind::NodeFlush { .. }));
        // The guest has already got the power button, and ends at any moment.
        let has_cancelled_shutdown = self.has(|other| is_cancelled_shutdown_for(task, other))
            || self.world.tasks.values().any(|other| {
                is_cancelled_shutdown_for(task, other)
                    && other
                        .ended
                        .is_some_and(|ended| ended.plus_seconds(GUEST_SHUTDOWN_SECONDS) >= task.started)
            });
        let cuts = |other: &Task, needs_force: bool| {
            let is_cut =
                |change: &PowerChange| change.order != PowerOrder::On && (change.force || !needs_force);
            other.meta.name != task.meta.name && other.kind.power().is_some_and(is_cut)
        };
        let has_forced_power = self.has(|other| cuts(other, true));
        // A host without guests needs no force, although it may have the disks of a VM that is about to start.
        let is_hit_by_power = self.has(|other| cuts(other, false) && self.is_hit_by(task, other));
        // What is left on that host ends with it.
        let has_lost_host = self.has(|other| {
            let is_hurried = other.cancel_requested && matches!(other.kind, TaskKind::NodeShutdown { .. });
            (is_hurried || cuts(other, true)) && self.is_hit_by(task, other)
        });
        let has_ended_maintenance = self.has(|other| match other.kind {
            TaskKind::NodeReady { .. } => other.actor != task.actor,
            TaskKind::NodeFlush { .. } => other.state == TaskState::Cancelled,
            _ => false,
        });
        let takes_turns = matches!(task.kind, TaskKind::ClusterUpgrade | TaskKind::ClusterNetwork);
        let has_shut_host_down = self.has(|other| matches!(other.kind, TaskKind::NodeShutdown { .. }));
        let has_switched_power = self.has(|other| cuts(other, false));
        let was_cut =
            |node: &Name| self.has(|other| cuts(other, false) && other.subject.name() == Some(node));
        let empties_target = self.has(|other| match other.kind {
            TaskKind::NodeFlush { .. } => other.subject.name() == task.kind.target(),
            _ => other.kind == TaskKind::ClusterTest,
        });
        // The last one: a test skips the only coordinator.
        let spoiled_tests = [
            "its maintenance was ended",
            "no longer empty",
            "its VMs can't leave",
            "nothing could be checked",
        ];
        has_lost_host
            || (has_forced_power || is_hit_by_power) && says("no node can run it")
            || is_hit_by_power && says("which has its new disks, was fenced")
            || takes_turns && has_ended_maintenance && says("its maintenance was ended")
            // It stops no VM that can't move.
            || takes_turns
                && self.circumstances.was_turn_hindered(task)
                && ["no other node can take", "the last node that accepts VMs"].into_iter().any(says)
            || task.kind == TaskKind::ClusterTest
                && (has_shut_host_down || has_switched_power || spoiled_tests.into_iter().any(says))
            || self.is_removed(task) && !task.kind.creates_vm()
            || yields(task) && says(" during the ")
            || closes_nodes && (says("no node can run it") || says("have restarted meanwhile"))
            || closes_nodes && task.kind.target().is_some_and(|to| says(&format!("node {to} is shut down")))
            // A transfer is aborted, because the guest would be shut down when it arrives.
            || closes_nodes
                && task.kind.target().is_some_and(|to| says(&format!("node {to} is being shut down")))
            // A maintenance does not wait for a VM that has yet to shut down before it comes.
            || empties_target
                && task.kind.target().is_some_and(|to| says(&format!("node {to} is in maintenance")))
            // A new leader can't tell whether its predecessor has cut the power.
            || has_shut_host_down && task.kind.power().is_some() && says("the leader has changed")
            || has_cancelled_shutdown
                && GUEST_HAS_ENDED.into_iter().any(says)
            // A host that is powered off outside a maintenance counts as dead.
            || matches!(task.kind, TaskKind::NodeReady { .. })
                && says("it was fenced")
                && task.subject.name().is_some_and(was_cut)
            // A change of power does not wait for a node's turn.
            || takes_turns
                && says("it is not reachable")
                && self.world.nodes.keys().any(|node| says(&format!("node {node}:")) && was_cut(node))
            || task.kind.backup().is_some_and(|job| job.work.rehearsal().is_some()) && says("none of the VMs was running")
            || self.has_lost_a_part(task)
            || scripts::has_failed_by_itself(task)
            || says("the VM was stopped before the script had ended")
                && (closes_nodes || has_switched_power || self.has(|other| ends_guest_of(task, other)))
            || Operation::of(&task.kind) == Operation::BackupRemoveMatching && says("removed, but not")
    }

    /// Whether it is a restore of the cluster, and a user has cancelled that of a VM, or removed the VM's backups.
    fn has_lost_a_part(&self, task: &Task) -> bool {
        let says = |words: &str| task.message.contains(words);
        let is_cancelled = |part: &Task| {
            part.cancel_requested && says(&format!("its task {} was cancelled", part.meta.name))
        };
        let mut works = self.world.tasks.values().filter_map(|any| Some(&any.kind.backup()?.work));
        let has_removed = works.any(|work| matches!(work, Work::Remove { .. } | Work::RemoveMatching(_)));
        task.kind.backup().is_some_and(|job| matches!(job.work, Work::RestoreCluster(_)))
            && (self.has(is_cancelled) || has_removed && says("it has no backup"))
    }

    fn is_removed(&self, task: &Task) -> bool {
        let uid = task.subject.uid();
        match task.subject {
            // A restore may have brought its uid back.
            Subject::Vm { .. } => {
                let is_removal = |other: &Task| {
                    other.kind == TaskKind::VmDelete
                        && other.subject.uid() == uid
                        && other.state == TaskState::Succeeded
                        && other.ended >= Some(task.started)
                };
                self.world.vm_by_uid(uid).is_none() || self.has(is_removal)
            }
            Subject::Volume { .. } => self.world.volumes_with_uid(uid).next().is_none(),
            _ => false,
        }
    }
}

/// Whether `other` may have ended a guest that `task` needs.
fn is_cancelled_shutdown_for(task: &Task, other: &Task) -> bool {
    let is_of_vm = |task: &Task| matches!(task.subject, Subject::Vm { .. });
    let is_same_guest = !is_of_vm(task) || !is_of_vm(other) || task.subject.uid() == other.subject.uid();
    // A clone needs the guest of its source.
    let is_needed = is_same_guest || task.kind.creates_vm();
    other.state == TaskState::Cancelled && presses_power_button(other) && is_needed
}

fn ends_guest_of(task: &Task, other: &Task) -> bool {
    let ends_guest = presses_power_button(other)
        || matches!(other.kind, TaskKind::VmStop | TaskKind::VmRestart | TaskKind::VmRollBackAndStart { .. });
    ends_guest
        && (other.subject.uid() == task.subject.uid() || matches!(other.subject, Subject::Cluster { .. }))
}

fn presses_power_button(task: &Task) -> bool {
    matches!(
        task.kind,
        TaskKind::VmShutdown
            | TaskKind::VmDisable
            | TaskKind::VmMigrate { method: MigrationMethod::Shutdown, .. }
            | TaskKind::VmUnmigrate { method: MigrationMethod::Shutdown, .. }
            | TaskKind::VmMove { method: MigrationMethod::Shutdown, .. }
            | TaskKind::VmRebalance { method: MigrationMethod::Shutdown, .. }
            | TaskKind::ClusterShutdown { .. }
    )
}

/// No user waits for the backup of a plan, or for a task that reads the disks of a VM that is off.
fn yields(task: &Task) -> bool {
    let work = task.kind.backup().map(|job| &job.work);
    matches!(task.kind, TaskKind::VmExport { off_at: Some(_), .. })
        || matches!(work, Some(Work::Create { off_at: Some(_), .. } | Work::Create { plan: Some(_), .. }))
}

pub fn slow_pools_down(fixture: &Fixture, dice: &Dice) {
    for pool in fixture.cluster.sim.pools() {
        pool.faults(|faults| {
            faults.delay = dice.millis(0, 300);
            faults.copy = dice.millis(0, 3000);
        });
    }
}

/// Mostly one of the first VMs, and sometimes one that was cloned, imported or restored.
pub fn any_vm(fixture: &Fixture, dice: &Dice) -> Name {
    let all: Vec<Name> = fixture.cluster.world().vms.keys().cloned().collect();
    let other = dice.pick(&all).filter(|_| dice.per_mille(300)).cloned();
    other.unwrap_or_else(|| name(VMS[dice.roll(GUESTS as u64) as usize]))
}

/// Returns whether a host has died.
async fn play_round(fixture: &mut Fixture, dice: &Dice) -> bool {
    slow_pools_down(fixture, dice);
    // A shutdown then takes the whole grace period, which is longer than it takes to miss a host.
    let are_deaf = dice.per_mille(300);
    for place in fixture.cluster.places() {
        fixture.cluster.sim.guests.faults(&place.node(), |faults| faults.deaf_guests = are_deaf);
    }
    let vm = any_vm(fixture, dice);
    for _ in 0..REQUESTS_PER_ROUND {
        request(fixture, dice, &vm);
        fixture.cluster.pass(dice.millis(10, 600)).await;
        if let Some(victim) = victim(&fixture.cluster.world(), dice) {
            fixture.cluster.die(victim);
        }
    }
    let has_fault = fixture.cluster.dead_host().is_some();
    while fixture.cluster.is_shutting_down() && fixture.is_content() {
        fixture.cluster.pass(Duration::from_millis(250)).await;
    }
    fixture.nemesis.power_on(&mut fixture.cluster);
    fixture.heal().await;
    has_fault
}

/// The hypervisor that dies now, if any. One to which a VM is moving is most in danger.
fn victim(world: &World, dice: &Dice) -> Option<Place> {
    let mut targets = world.running_moves().filter_map(|task| Place::of_node(task.kind.target()?));
    let target = targets.find(|target| *target != Place(1)).filter(|_| dice.per_mille(100));
    target.or_else(|| dice.per_mille(10).then(|| Place(2 + dice.roll(2) as u8)))
}

/// Sends any request about this VM. Operations that have not succeeded yet are preferred.
pub fn request(fixture: &mut Fixture, dice: &Dice, vm: &Name) {
    let sim = &fixture.cluster.sim;
    let world = fixture.cluster.world();
    let Some(vm) = world.vms.get(vm) else {
        return fixture.clients.send(Command::CreateVm { name: vm.clone(), spec: spec(dice, &world, vm) });
    };
    // What takes a guest away from the work on its disks is the hardest for that work.
    let is_copied = world.volumes_of(vm).any(|volume| volume.copied_from().is_some());
    let weight = |operation| match operation {
        Operation::VmStart => 16,
        Operation::VmMigrate if is_copied => 30,
        Operation::ClusterShutdown | Operation::NodeShutdown if vm.disk_move.is_some() => 12,
        Operation::ClusterShutdown | Operation::NodeShutdown => 2,
        // Each takes as long as several other rounds.
        Operation::ClusterUpgrade | Operation::ClusterUpgradeWithReboot | Operation::ClusterLayout => 1,
        Operation::VolumeMove | Operation::VolumeCreate => 6,
        _ if sim.ledger.has_succeeded(operation) => 2,
        _ => 4,
    };
    let hasty = workload::attach_unfinished(&world, vm);
    let request = match dice.roll(20) {
        0 | 1 => workload::cancel(dice, &world).map(Into::into),
        2 => workload::without_a_task(dice, &world, vm).map(Into::into),
        3..8 if hasty.is_some() => hasty.map(Into::into),
        _ => Draw::new(sim, dice, &world, vm).any(weight),
    };
    request.into_iter().for_each(|request| fixture.send(request));
}
