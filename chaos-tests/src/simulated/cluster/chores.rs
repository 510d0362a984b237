//! What users owe the cluster before it can become calm: files for imports, the end of exports and of maintenance, and the
//! decisions that it leaves to an administrator.

use std::sync::Arc;
use std::time::Duration;

use pvc_coordinator::core::power::BmcAccess;
use pvc_model::bmc::{PowerChange, PowerOrder};
use pvc_model::command::ImportRun;
use pvc_model::node::NodeRole;
use pvc_model::task::{TaskKind, TaskState};
use pvc_model::upgrade::UpgradePhase;
use pvc_model::vm::Power;
use pvc_model::volume::VolumePhase;
use pvc_model::{Command, Node, Task, Vm, Volume, World, plan};

use super::checks::healed::lacks_a_volume;
use super::checks::host_tasks::node_in_turn;
use super::checks::ledger::is_copy;
use super::context::SimContext;
use super::operations::next_run;
use super::scripts::is_building;
use super::workload::set_schedulable;
use crate::dice::Dice;
use crate::simulated::net::Place;

/// Of each file that users upload.
pub const FILE_BYTES: u64 = 1 << 20;
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);

pub fn next(world: &World) -> Option<Command> {
    finish_export(world)
        .or_else(|| next_run(world, ImportRun::Final))
        .or_else(|| stop_kept_builder(world))
        .or_else(|| power_on(world))
        .or_else(|| decide_on_upgrade(world))
        .or_else(|| give_up_turn(world))
        .or_else(|| end_maintenance(world))
        .or_else(|| remove_lost_copy(world))
}

/// The VM of a failed build, and its clones, are not restarted after a failure.
fn stop_kept_builder(world: &World) -> Option<Command> {
    let is_kept = |vm: &Vm| !vm.spec.recover && vm.spec.cloud_init.is_some() && !is_building(world, vm);
    let vm = world.vms.values().find(|vm| vm.desired == Power::On && is_kept(vm))?;
    Some(Command::StopVm { name: vm.meta.name.clone() })
}

/// Once, for a host that a user has powered off.
fn power_on(world: &World) -> Option<Command> {
    let is_switched_off = |node: &Node| {
        let own = world.tasks.values().filter(|task| task.subject.uid() == node.meta.uid);
        let last = own.filter(|task| task.kind.power().is_some()).max_by_key(|task| task.meta.revision);
        last.is_some_and(|task| {
            let is_off = |change: &PowerChange| {
                change.order == PowerOrder::Off && change.boot_id == node.status.facts.boot_id
            };
            task.state == TaskState::Succeeded && task.kind.power().is_some_and(is_off)
        })
    };
    let node = world.nodes.values().find(|node| !node.is_reachable() && is_switched_off(node))?;
    Some(Command::OrderPower { node: node.meta.name.clone(), order: PowerOrder::On, force: false })
}

/// The only coordinator's turn waits for ten minutes while a guard would stop the VMs of another host. A test waits without
/// end for a VM that has got a snapshot of a local disk after the node's flush began. So does the turn of a host without
/// which fewer than three monitors have no quorum.
fn give_up_turn(world: &World) -> Option<Command> {
    let coordinators = world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator).count();
    let waits = |task: &&Arc<Task>| {
        let is_tied =
            task.kind == TaskKind::ClusterTest && task.message.contains("its snapshots can't be copied");
        let is_needed = coordinators < 3 && task.message.contains("Ceph's monitors have no quorum");
        !task.cancel_requested && (is_tied || is_needed || task.message.contains("would stop its VMs"))
    };
    Some(Command::CancelTask { name: world.running_tasks().find(waits)?.meta.name.clone() })
}

/// An upgrade that has stopped is continued and cancelled by turns.
fn decide_on_upgrade(world: &World) -> Option<Command> {
    world.open_upgrade().filter(|upgrade| upgrade.phase == UpgradePhase::Stopped)?;
    let stops = world
        .tasks
        .values()
        .filter(|task| task.kind == TaskKind::ClusterUpgrade && task.state == TaskState::Failed);
    Some(if stops.count() % 2 == 1 { Command::ResumeUpgrade { back: false } } else { Command::CancelUpgrade })
}

/// What an administrator does for a cluster with a dead host.
pub fn without_host(world: &World, dead: &Node) -> Option<Command> {
    if let Some(closed) = world.nodes.values().find(|node| !node.spec.schedulable) {
        return Some(set_schedulable(closed.meta.name.clone(), true));
    }
    // The cluster would wait a quarter of an hour for a host that was shut down with its VMs.
    let keeps_vms =
        dead.is_excused(Duration::ZERO) && dead.status.leaving.as_ref().is_some_and(|leaving| !leaving.empty);
    let needs_word =
        !dead.is_reachable() && !dead.is_fenced() && (BmcAccess::of(dead).is_none() || keeps_vms);
    needs_word.then(|| Command::FenceNode { name: dead.meta.name.clone(), confirmed_off: true, force: false })
}

/// An export waits until its client has fetched the files.
pub fn finish_export(world: &World) -> Option<Command> {
    let task = world.running_tasks().find(|task| matches!(task.kind, TaskKind::VmExport { .. }))?;
    Some(Command::FinishExport { task: task.meta.name.clone() })
}

/// A flush gets its time, unless it has a reason to wait for ever.
fn end_maintenance(world: &World) -> Option<Command> {
    let is_over = |node: &Node| {
        let is_flushed = world.running_tasks_of(node.meta.uid).next().is_none();
        let has_no_target = world
            .nodes
            .values()
            .all(|other| !other.spec.schedulable || plan::is_closed(world, &other.meta.name));
        let mut vms = world.vms_concerning(&node.meta.name);
        is_flushed
            || has_no_target
            || vms.any(|vm| world.local_volumes(vm).next().is_some() || lacks_a_volume(world, vm))
    };
    let node = world.nodes.values().find(|node| {
        node.spec.maintenance && node.is_reachable() && is_over(node) && !is_left_to_its_turn(world, node)
    })?;
    let mut tasks = world.running_tasks_of(node.meta.uid);
    let flush = tasks.find(|task| matches!(task.kind, TaskKind::NodeFlush { .. }));
    Some(match flush.filter(|_| node_in_turn(world) != Some(&node.meta.name)) {
        Some(flush) => Command::CancelTask { name: flush.meta.name.clone() },
        None => Command::ReadyNode { node: node.meta.name.clone(), no_return: true },
    })
}

/// A test, an upgrade or a change of layouts ends the maintenance by itself. But it waits for the other nodes, which may need this
/// one for their VMs.
fn is_left_to_its_turn(world: &World, node: &Node) -> bool {
    let mut others = world.nodes.values().filter(|other| other.meta.name != node.meta.name);
    node_in_turn(world) == Some(&node.meta.name)
        && others.all(|other| other.is_reachable() && world.running_tasks_of(other.meta.uid).next().is_none())
}

/// Both sides of a migration stay if its guest was lost.
fn remove_lost_copy(world: &World) -> Option<Command> {
    let is_left = |volume: &Volume| {
        is_copy(volume)
            && volume.status.phase == VolumePhase::Ready
            && volume.status.reason.ends_with("from an interrupted migration")
    };
    let name = world.volumes.values().find(|volume| is_left(volume))?.meta.name.clone();
    Some(Command::DeleteVolume { name, expected_revision: 0 })
}

/// Uploads the files of imports, each after a while. Runs until it is dropped.
pub async fn keep_uploading(sim: SimContext) {
    let dice = Dice::new(sim.seed, "uploads");
    loop {
        tokio::time::sleep(dice.millis(200, 2000)).await;
        let world = sim.ledger.world();
        let is_restored = |volume: &Volume| {
            let task = volume.status.task.as_ref().and_then(|task| world.tasks.get(task));
            task.is_some_and(|task| task.kind.backup().is_some())
        };
        for volume in world.busy_volumes().filter(|volume| !is_restored(volume)) {
            let awaits_file = volume.status.phase == VolumePhase::Creating
                && volume.spec.import.is_some()
                && volume.status.imported.is_none();
            let worker = volume.status.worker.as_ref().and_then(Place::of_node).filter(|_| awaits_file);
            let reached = worker.filter(|worker| sim.net.joined(Place::PEOPLE, *worker));
            if let Some(daemon) = reached.and_then(|worker| sim.services.daemon(worker)) {
                let uid = volume.meta.uid;
                let task = volume.status.task.as_ref().and_then(|task| world.tasks.get(task));
                let is_ahead = task.is_some_and(|task| task.kind.is_ahead());
                let file = sim.ledger.file_for(uid);
                // Until the final run, the source runs and writes.
                let version =
                    if is_ahead && dice.per_mille(500) { sim.storage.contents.new_version() } else { file };
                let upload = async {
                    match volume.is_by_blocks() {
                        true => daemon.upload_blocks(uid, version, FILE_BYTES, !is_ahead).await,
                        false => daemon.upload(uid, file, FILE_BYTES).await,
                    }
                };
                // The next round tries again.
                drop(tokio::time::timeout(UPLOAD_TIMEOUT, upload).await);
            }
        }
    }
}
