//! Planning which VMs leave a node and where they go, and which ones return to it.

use std::collections::BTreeSet;

use super::recover::{Plan, UNFOUND, seat_all};
use super::{NoPlace, Obstacle, Table};
use crate::claim;
use crate::leaving::OnShutdown;
use crate::name::Name;
use crate::node::Node;
use crate::rule::RuleKind;
use crate::time::Timestamp;
use crate::vm::{MigrationMethod, Power, Vm, why_held, why_unfound};
use crate::world::World;

/// No VM is shut down as unmovable for trouble that has lasted less than this.
const RECOVERY_TIMEOUT_SECONDS: u64 = 60;

/// A plan for emptying a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drain {
    /// VMs that run here, and their new nodes, in the order of the moves.
    pub moves: Vec<(Name, Name)>,
    /// VMs that run here and fit on no other node, with the reason. Waiting for tasks would not help them.
    pub stuck: Vec<(Name, String)>,
    /// VMs that are off, and the nodes where they are placed in the meantime. VMs that may be placed on no
    /// other node stay. This does no harm, because they use nothing on the host.
    pub off: Vec<(Name, Name)>,
}

/// Plans to empty `node`. VMs of other nodes that are in maintenance or shutting down are planned too,
/// because they also need room.
pub fn drain(world: &World, node: &Name) -> Drain {
    let mut leaving: BTreeSet<Name> = BTreeSet::from([node.clone()]);
    let moves =
        |node: &Node| node.status.leaving.as_ref().is_some_and(|leaving| leaving.policy == OnShutdown::Move);
    let emptied = world.nodes.iter().filter(|(_, node)| node.spec.maintenance || moves(node));
    leaving.extend(emptied.map(|(name, _)| name.clone()));
    let mut table = Table::of(world).without(&leaving);
    table.is_patient = true;
    let mut plan = Plan::default();
    let running_on = |at| {
        world.vms_placed_on(at).filter(|vm| vm.runs_on().is_some() && !is_released(vm) && !vm.is_failed())
    };
    let (moving, staying): (Vec<&Vm>, Vec<&Vm>) =
        leaving.iter().flat_map(running_on).map(AsRef::as_ref).partition(|vm| vm.migration.is_none());
    // VMs that are moving already count at their target.
    for vm in staying {
        if let Some(migration) = &vm.migration {
            table.send(vm, &migration.to);
        }
    }
    let pinned =
        Vec::from_iter(moving.iter().filter_map(|vm| Some((vm.meta.name.clone(), why_pinned(world, vm)?))));
    table.failed_targets.extend(moving.iter().filter_map(|vm| Some((vm.uid(), failed_targets(world, vm)?))));
    let moving = moving.into_iter().filter(|vm| why_pinned(world, vm).is_none());
    // The plan is made again after each move. VMs that must follow one have no other node, so they come first.
    let (following, free): (Vec<&Vm>, Vec<&Vm>) = moving.partition(|vm| table.must_follow(vm));
    seat_all(&mut table, following, &mut plan);
    seat_all(&mut table, free, &mut plan);
    if !plan.waiting.is_empty() {
        vacate_passing(world, &mut table, &leaving);
        let mut later = Plan::default();
        let waiting = plan.waiting.iter().filter_map(|(vm, _)| world.vms.get(vm)).map(AsRef::as_ref);
        seat_all(&mut table, waiting.collect(), &mut later);
        let stuck = BTreeSet::from_iter(later.waiting.iter().map(|(vm, _)| vm));
        plan.waiting.retain(|(vm, _)| stuck.contains(vm));
        plan.moves.extend(later.moves);
    }
    plan.waiting.splice(..0, pinned);
    table.is_patient = false;
    let here = |vm: &Name| world.vms.get(vm).is_some_and(|vm| vm.placed_on(node));
    plan.moves.retain(|(vm, _)| here(vm));
    plan.waiting.retain(|(vm, _)| here(vm));
    Drain { moves: plan.moves, stuck: plan.waiting, off: off(world, node, &table) }
}

/// Frees the room that tasks will free by themselves: of temporary VMs, and of those that shut down or migrate.
fn vacate_passing(world: &World, table: &mut Table<'_>, leaving: &BTreeSet<Name>) {
    let subjects = BTreeSet::from_iter(world.running_tasks().map(|task| task.subject.uid()));
    let busy = subjects.into_iter().filter_map(|uid| world.vm_by_uid(uid));
    for vm in busy.filter(|vm| vm.runs_on().is_some_and(|node| !leaving.contains(node))) {
        if vm.desired != Power::On || world.is_temporary_vm(vm) {
            table.vacate(vm);
        } else if let Some(migration) = &vm.migration {
            table.send(vm, &migration.to);
        }
    }
}

/// The targets of the VM's moves that have failed since its node's running task began. None: there are none.
fn failed_targets<'w>(world: &'w World, vm: &Vm) -> Option<Vec<&'w Name>> {
    let node = world.nodes.get(vm.runs_on()?)?;
    let since = world.running_tasks_of(node.meta.uid).map(|task| task.started).min()?;
    let failed = world.failed_tasks_of(vm.uid()).filter(|task| task.started >= since);
    let targets: Vec<&Name> = failed.filter_map(|task| task.kind.target()).collect();
    (!targets.is_empty()).then_some(targets)
}

/// Why a VM can't move after a recovery or a restore: its guest may be on any node, or has other disks than its spec.
pub(super) fn why_pinned(world: &World, vm: &Vm) -> Option<String> {
    if !world.is_confirmed(vm) {
        return Some(UNFOUND.to_string());
    }
    let why = vm.unfound_disk().map(why_unfound).or_else(|| world.held_volume(vm).map(why_held));
    why.filter(|_| vm.desired == Power::On)
}

fn off(world: &World, node: &Name, table: &Table<'_>) -> Vec<(Name, Name)> {
    let off = world.vms_placed_on(node).filter(|vm| vm.desired != Power::On && vm.is_proven_off());
    let free =
        off.filter(|vm| !vm.deleting && world.is_confirmed(vm) && claim::is_free(world, &claim::idle(vm)));
    free.filter_map(|vm| Some((vm.meta.name.clone(), table.choose(vm, None).ok()?))).collect()
}

/// Whether the VMs that are stuck may fit in a moment.
pub fn may_regain_room(world: &World, now: Timestamp) -> bool {
    world.nodes.values().any(|node| may_recover(node, now))
}

/// Whether a local volume has held the VM for only a moment: its guest may yet release it, or work on it may yet succeed.
pub fn may_come_free(world: &World, vm: &Vm, now: Timestamp) -> bool {
    let is_recent = |changed: Timestamp| !changed.is_older_than(RECOVERY_TIMEOUT_SECONDS, now);
    world.local_volumes(vm).any(|volume| {
        let is_leaving = vm.leaving_disks.iter().any(|disk| disk.volume == volume.meta.name);
        is_leaving && is_recent(vm.meta.updated) || volume.has_work() && is_recent(volume.meta.updated)
    })
}

/// Whether a node takes no VMs because of trouble that has just begun, such as a restart of its daemons.
fn may_recover(node: &Node, now: Timestamp) -> bool {
    let facts = &node.status.facts;
    let is_in_service =
        node.spec.schedulable && !node.spec.maintenance && node.status.leaving.is_none() && !node.is_fenced();
    let has_problem =
        !facts.problem.is_empty() || facts.storage.pools.values().any(|pool| !pool.problem.is_empty());
    let since = if node.is_reachable() { node.meta.updated } else { node.status.since };
    is_in_service
        && (has_problem || !node.is_reachable())
        && !since.is_older_than(RECOVERY_TIMEOUT_SECONDS, now)
}

/// Whether the VM was shut down because it fits on no other node. It is started here again when the node is
/// ready.
pub fn is_released(vm: &Vm) -> bool {
    // VMs that are waiting because their node was fenced are handled by `recovery`.
    vm.release && vm.task.is_none() && vm.migration.is_none() && vm.waits.is_none()
}

/// VMs whose home is `node` and that are away, in the order in which they return. Each has the reason why it
/// can't return now, if there is one.
pub fn returning(world: &World, node: &Name) -> Vec<(Name, Option<String>)> {
    let mut table = Table::of(world);
    let away = world.vms_away_from(node).filter(|vm| !vm.placed_on(node));
    let mut away: Vec<&Vm> =
        away.map(AsRef::as_ref).filter(|vm| !vm.deleting && world.is_confirmed(vm)).collect();
    // Those that are off come last: each takes room on the node until that has confirmed that it does not run.
    // Those that must follow one come first, so that no other takes their room.
    let follows = |vm: &Vm| !table.bonds(vm).is_empty() && table.obstacle(vm, node).is_none();
    away.sort_by_cached_key(|vm| (vm.runs_on().is_none(), !follows(vm), super::recover::order(vm)));
    let mut returning = Vec::new();
    for vm in away {
        let name = &vm.meta.name;
        if is_held_off(world, vm) {
            let why = format!("it does not run; `pvc vm start {name} -t {node}` starts it here");
            returning.push((name.clone(), Some(why)));
            continue;
        }
        if table.room(node).is_some_and(|home| table.changes_cpu_vendor(vm, home)) {
            let why = format!(
                "it runs on another vendor's processor; `pvc vm unmigrate {name} --method shutdown` restarts it here"
            );
            returning.push((name.clone(), Some(why)));
            continue;
        }
        if matches!(table.obstacle(vm, node), Some(Obstacle::Together { .. })) {
            send_group_home(world, &mut table, vm, node);
        }
        let obstacle = table.obstacle(vm, node);
        if obstacle.is_none() {
            table.send(vm, node);
        }
        let why = obstacle.map(|why| NoPlace { reasons: vec![(node.clone(), why)] });
        returning.push((name.clone(), why.map(|why| why.to_string())));
    }
    returning
}

/// Whether it should run, but waits for a user or for another node.
fn is_held_off(world: &World, vm: &Vm) -> bool {
    let is_unrecovered = vm.waits.is_some() && !(vm.spec.recover && world.is_armed());
    vm.desired == Power::On && (vm.is_failed() || is_released(vm) || is_unrecovered)
}

/// Counts `first` and all VMs that must run with it on `node`, if all of them can return there now.
fn send_group_home(world: &World, table: &mut Table<'_>, first: &Vm, node: &Name) {
    // A migration by shutdown checks its target again, and would find none of the others there.
    if first.spec.migration_method != MigrationMethod::Live || !first.has_guest() {
        return;
    }
    let group = group_of(world, first);
    let may_return = |vm: &&Vm| {
        vm.migrated_from.as_ref() == Some(node)
            && world.is_confirmed(vm)
            && claim::is_free(world, &claim::idle(vm))
    };
    if !group.iter().all(may_return) {
        return;
    }
    let mut then = table.clone();
    for vm in &group {
        then.send(vm, node);
    }
    if group.iter().all(|vm| then.obstacle(vm, node).is_none()) {
        *table = then;
    }
}

/// `first`, and the running VMs that `Must` rules tie to it, also through others.
fn group_of<'w>(world: &'w World, first: &'w Vm) -> Vec<&'w Vm> {
    let mut group = vec![first];
    let mut found = BTreeSet::from([first.uid()]);
    let mut followed = BTreeSet::new();
    let mut next = 0;
    while let Some(member) = group.get(next).copied() {
        next += 1;
        for rule in world.rules_about(member) {
            if rule.is_must() && rule.spec.kind == RuleKind::Together && followed.insert(rule.meta.uid) {
                let running = world.vms_of_rule(rule).into_iter().filter(|vm| vm.runs_on().is_some());
                group.extend(running.filter(|vm| found.insert(vm.uid())));
            }
        }
    }
    group
}
