//! All pairs: each operation is brought to each of its stages, and meets each other one there. Then both run to their ends.
//! What was refused, and what has ended another operation, is the table in docs/operations.md.

pub(super) mod hosts;
mod kinds;
mod leader;
mod manual;
mod operations;

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::backup::Work;
use crate::change::Collection;
use crate::command::Command::FenceNode;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::testing::Cluster;
use crate::vm::Power;
use crate::volume::VolumePhase;
use crate::{Name, Rejection, Vm, World, plan};
use kinds::Started;
use operations::{CANCEL, FENCE, HOST_DIES, HOST_SHUTDOWN, LAYOUT, Operation, PLAN, Setting, TEST, UPGRADE};

/// These may end any other operation.
const OUTRANKING: [&str; 7] =
    [CANCEL, HOST_DIES, FENCE, HOST_SHUTDOWN, "cluster shutdown", "vm stop", "vm remove"];
/// These give way to users. The manual's table lists to which commands.
const YIELDING: [&str; 3] = ["vm export", "backup create", PLAN];
/// These empty one node after the other.
const ROLLING: [&str; 3] = [UPGRADE, LAYOUT, TEST];
const ACTS_MAX: usize = 200;
/// Longer than the timeouts of tasks that wait for a host.
const PAUSE_MS: u64 = 61_000;
/// Longer than a node's turn waits for its host.
const TURN_PAUSE_MS: u64 = 21 * 60_000;

enum Outcome {
    Refused,
    /// Accepted, and the first operation has succeeded too.
    Passed,
    EndedTheFirst,
}

struct Meeting {
    first: &'static str,
    second: &'static str,
    outcome: Outcome,
}

#[derive(Default)]
struct Results {
    /// Without refusals of an operation that is impossible before or after the first.
    meetings: Vec<Meeting>,
    broken: Vec<String>,
    started: Vec<Started>,
}

/// Returns the operation's task, if it has one.
fn request(cluster: &mut Cluster, operation: &Operation) -> Option<Result<Option<Name>, Rejection>> {
    let command = (operation.command)(&cluster.world)?;
    if let FenceNode { name, .. } = &command {
        cluster.unreachable(name.as_str());
    }
    cluster.now += 1;
    let before = cluster.world.clone();
    Some(cluster.decide(command).map(|changes| {
        let reply = changes.reply.filter(|reply| reply.collection == Collection::Tasks);
        let is_new = |task: &&Name| !before.tasks.contains_key(*task);
        let new = || cluster.world.tasks.keys().find(is_new).cloned();
        reply.map(|reply| reply.name).or_else(new).filter(|_| operation.name != CANCEL)
    }))
}

/// Time passes only if nothing else happens.
fn settle(cluster: &mut Cluster) {
    let mut pauses = 0;
    for _ in 0..ACTS_MAX {
        if leader::act(cluster) {
            continue;
        }
        if pauses == 3 || cluster.world.running_tasks().next().is_none() {
            return;
        }
        pauses += 1;
        cluster.now += PAUSE_MS;
    }
    panic!("the cluster does not come to rest");
}

/// A turn waits for a dead host in one step, and again before it gives the node back.
fn let_turns_time_out(cluster: &mut Cluster) {
    for _ in 0..3 {
        if cluster.world.running_cluster_tasks().next().is_some() {
            cluster.now += TURN_PAUSE_MS;
            settle(cluster);
        }
    }
}

/// Whether work may wait for a host that is dead.
fn awaits_dead_host(world: &World) -> bool {
    let is_dead = |node: &Name| !world.nodes[node].is_reachable();
    let has_dead_worker = world.volumes.values().any(|volume| volume.spec.node.as_ref().is_some_and(is_dead));
    let is_stranded = |node: &Name| is_dead(node) && !world.nodes[node].is_fenced();
    has_dead_worker || world.vms.values().any(|vm| vm.runs_on().is_some_and(is_stranded))
}

/// `may_be_off`: the VMs may be shut down until their node is ready.
fn check_end(world: &World, may_be_off: bool) {
    if awaits_dead_host(world) {
        return;
    }
    for task in world.running_tasks() {
        let is_of_node = matches!(task.kind, TaskKind::NodeFlush { .. } | TaskKind::NodeReady { .. });
        let is_alive = world.nodes.values().all(|node| node.is_reachable());
        assert!(is_of_node && !is_alive, "{} does not end: {}", task.kind.as_str(), task.message);
    }
    for volume in world.volumes.values() {
        let snapshots = volume.status.snapshots.iter().map(|snapshot| &snapshot.name);
        let is_temporary = |name: &&Name| {
            ["moving-", "copy-", "restoring-"].iter().any(|prefix| name.as_str().starts_with(prefix))
        };
        let left = snapshots.chain([&volume.meta.name]).find(is_temporary);
        assert_eq!(left, None, "it is left behind");
        assert!(volume.status.phase == VolumePhase::Ready, "{} is not ready", volume.subject());
    }
    for vm in world.vms.values().filter(|vm| vm.desired == Power::On) {
        let is_excused = may_be_off && plan::is_released(vm);
        assert!(vm.has_guest() || is_excused, "{} does not run", vm.subject());
    }
}

fn check_hosts_power_off_empty(world: &World) {
    for node in world.nodes.values().filter(|node| node.status.leaving.is_some() && node.is_reachable()) {
        let guest = world.vms_placed_on(&node.meta.name).find(|vm| vm.has_guest());
        assert!(guest.is_none(), "a guest runs on {}, which powers off", node.meta.name);
    }
}

/// Only a snapshot of a local disk that a user has taken, or a dead host, keeps a running VM from migrating.
fn is_pinned(setting: Setting, world: &World) -> bool {
    let has_snapshots =
        setting.has_snapshot || world.volumes.values().any(|volume| !volume.status.snapshots.is_empty());
    setting.is_local() && (has_snapshots || world.nodes.values().any(|node| !node.is_reachable()))
}

/// A user's backup or export gives way only if it reads the disks directly, or needs a guest that the second operation ends.
fn gives_way_to(task: &Task, first: &Operation, second: &Operation) -> bool {
    let has_snapshot = matches!(task.kind, TaskKind::VmExport { off_at: None, .. })
        || matches!(task.subject, Subject::Vm { .. })
            && task.kind.backup().is_some_and(|job| matches!(job.work, Work::Create { off_at: None, .. }));
    let ends_guest = ["vm shutdown", "vm restart", "vm disable", "vm migrate"]
        .iter()
        .any(|name| second.name.starts_with(name));
    first.name == PLAN || YIELDING.contains(&first.name) && (!has_snapshot || ends_guest)
}

fn meet(
    setting: Setting,
    mut cluster: Cluster,
    first: &Operation,
    first_task: Option<&Name>,
    second: &Operation,
) -> Option<Outcome> {
    let Ok(second_task) = request(&mut cluster, second)? else { return Some(Outcome::Refused) };
    settle(&mut cluster);
    if second.name != CANCEL {
        check_hosts_power_off_empty(&cluster.world);
    }
    let is_shut_down = [first.name, second.name].contains(&"cluster shutdown");
    let is_spared = |vm: &Vm| vm.meta.name.as_str() != "a" || !plan::is_released(vm);
    if setting.runs && !is_shut_down && !is_pinned(setting, &cluster.world) {
        assert!(
            cluster.world.vms.values().all(|vm| is_spared(vm)),
            "the VM was shut down, and could have migrated"
        );
    }
    if hosts::power_on(&mut cluster) {
        settle(&mut cluster);
    }
    if ROLLING.contains(&first.name) || ROLLING.contains(&second.name) {
        let_turns_time_out(&mut cluster);
    }
    let world = &cluster.world;
    let is_flushed = [first.name, second.name].contains(&"node flush");
    check_end(world, is_flushed && (is_pinned(setting, world) || is_shut_down && setting.is_local()));
    // A VM that is off can't follow its local disks, nor start on their node.
    let is_grounded =
        |task: &Name| world.tasks[task].message.contains("hv1 is in maintenance") && setting.is_local();
    let has_failed =
        |task: &Name| matches!(world.tasks[task].state, TaskState::Failed | TaskState::Cancelled);
    if let Some(task) = second_task.filter(has_failed) {
        let gives_way =
            OUTRANKING.contains(&first.name) || YIELDING.contains(&second.name) || is_grounded(&task);
        assert!(gives_way, "the second was accepted, and has failed: {}", world.tasks[&task].message);
    }
    let Some(first_task) = first_task.filter(|task| has_failed(task)) else { return Some(Outcome::Passed) };
    // The target of a migration by shutdown is not reserved.
    let loses_target = first.name == "vm migrate --method shutdown" && second.name == "node flush";
    let loses_disk = first.name == "vm disk add"
        && ["vm disk remove", "vm snapshot rollback --start"].contains(&second.name);
    let loses_maintenance = ROLLING.contains(&first.name) && second.name == "node ready";
    let is_outranked = loses_disk
        || loses_maintenance
        || OUTRANKING.contains(&second.name)
        || gives_way_to(&world.tasks[first_task], first, second)
        || loses_target
        || is_grounded(first_task);
    assert!(is_outranked, "the first has failed: {}", world.tasks[first_task].message);
    Some(Outcome::EndedTheFirst)
}

fn meet_all(setting: Setting) -> Results {
    let common = setting.cluster();
    let operations = setting.operations();
    let is_possible =
        |cluster: &Cluster, operation| matches!(request(&mut cluster.clone(), operation), Some(Ok(_)));
    let mut results = Results::default();
    for (number, &first) in operations.iter().enumerate() {
        let mut start = common.clone();
        (first.before)(&mut start);
        let mut cluster = start.clone();
        let Some(Ok(task)) = request(&mut cluster, first) else { continue };
        if task.is_none() && OUTRANKING.contains(&first.name) {
            continue;
        }
        let mut stages = Vec::new();
        // Without a task, the hosts may still have work.
        while cluster.world.running_tasks().next().is_some()
            || task.is_none() && hosts::act(&mut cluster.clone())
        {
            stages.push(cluster.clone());
            let running = cluster.world.running_tasks();
            results
                .started
                .extend(running.map(|task| Started { operation: first.name, kind: task.kind.clone() }));
            assert!(stages.len() < ACTS_MAX, "{setting:?}: {} does not end", first.name);
            if !leader::act(&mut cluster) {
                cluster.now += PAUSE_MS;
            }
        }
        if let Some(task) = task.as_ref().map(|task| &cluster.world.tasks[task]) {
            assert!(!task.title().contains(['.', '/']), "{}", task.title());
            assert_eq!(task.state, TaskState::Succeeded, "{setting:?}: {}", first.name);
        }
        for (other, &second) in operations.iter().enumerate() {
            let is_temporary = is_possible(&start, second) && is_possible(&cluster, second);
            for (step, stage) in stages.iter().enumerate() {
                let place = format!(
                    "{setting:?}: {} ({number}) at step {step}, then {} ({other})",
                    first.name, second.name
                );
                match catch_unwind(AssertUnwindSafe(|| {
                    meet(setting, stage.clone(), first, task.as_ref(), second)
                })) {
                    Ok(None) => {}
                    Ok(Some(outcome)) => {
                        if is_temporary || !matches!(outcome, Outcome::Refused) {
                            results.meetings.push(Meeting {
                                first: first.name,
                                second: second.name,
                                outcome,
                            });
                        }
                    }
                    Err(panic) => {
                        let why = panic.downcast_ref::<String>().cloned();
                        results.broken.push(format!("{place}: {}", why.unwrap_or_default()));
                    }
                }
            }
        }
    }
    results
}

#[test]
fn every_operation_meets_every_other_at_every_stage() {
    let threads: Vec<_> =
        Setting::all().map(|setting| std::thread::spawn(move || meet_all(setting))).collect();
    let mut all = Results::default();
    for thread in threads {
        let results = thread.join().expect("each operation succeeds alone");
        all.meetings.extend(results.meetings);
        all.broken.extend(results.broken);
        all.started.extend(results.started);
    }
    let Results { meetings, broken, started } = all;
    assert!(broken.is_empty(), "{} meetings break a rule:\n{}", broken.len(), broken.join("\n"));
    kinds::require_all(&started);
    manual::compare(&meetings);
}
