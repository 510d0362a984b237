//! Shuts the whole cluster down: all VMs first, while storage and quorum work, then the hypervisors, then the coordinators. Each node
//! is emptied as for a shutdown of its own host, and comes back in the same way.
//!
//! What must never happen here: a host is powered off again after the power has returned. So an order is only for the session in
//! which the shutdown began, or for one that an upgrade has started in the same boot.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::draft::Draft;
use super::leave;
use super::moves::guests_on;
use crate::change::{Changes, Collection};
use crate::context::Context;
use crate::leaving::{Leaving, OnShutdown};
use crate::node::{Node, NodeRole};
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::upgrade::{UpgradePhase, UpgradeStep};
use crate::world::World;
use crate::written::counted;
use crate::{Timestamp, Uid, Vm, feature};

/// From this stage on, hosts are powered off.
pub(super) const POWER_STAGE: u32 = 1;
const GRACE_SECONDS: RangeInclusive<u32> = 1..=3600;
const GRACE_SECONDS_DEFAULT: u32 = 300;
/// After the grace period and this time, hosts are powered off with what still runs.
const MARGIN_MS: u64 = 30_000;
/// How long the coordinators wait for a hypervisor to go.
const HYPERVISOR_MS: u64 = 15_000;

pub(super) fn begin(world: &World, grace_seconds: u32, context: &mut Context) -> Result<Changes, Rejection> {
    feature::refuse_below(world, feature::CLUSTER_SHUTDOWN, "cluster", "a shutdown of the cluster")?;
    let grace_seconds = if grace_seconds == 0 { GRACE_SECONDS_DEFAULT } else { grace_seconds };
    if !GRACE_SECONDS.contains(&grace_seconds) {
        let detail = format!("grace_seconds: 1 to {}, not {grace_seconds}", GRACE_SECONDS.end());
        return Err(Rejection::invalid("out-of-range", "cluster", detail));
    }
    let mut draft = Draft::new(world, "shut the cluster down", context);
    let end = |began: Timestamp, grace_seconds: u32| began.0 + u64::from(grace_seconds) * 1000;
    let earlier = world.cluster_shutdown();
    if let Some((task, its_grace)) = earlier {
        if task.stage >= POWER_STAGE || end(task.started, its_grace) <= end(draft.context.now, grace_seconds)
        {
            return Ok(draft.finish_replying(Collection::Tasks, &task.meta.name));
        }
        draft.end_task(
            &task.meta.name,
            TaskState::Cancelled,
            "a shutdown with a shorter grace period has replaced it",
        );
    }
    for other in world.running_cluster_tasks().filter(|_| earlier.is_none()) {
        draft.cancel_task(&other.meta.name);
    }
    let uid = world.cluster.as_ref().map_or(Uid::from_random(0), |cluster| cluster.meta.uid);
    let task = draft.start_task(TaskKind::ClusterShutdown { grace_seconds }, Subject::Cluster { uid })?;
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// For work that restarts or reconfigures hosts.
pub(super) fn refuse_during(world: &World) -> Result<(), Rejection> {
    let Some((task, _)) = world.cluster_shutdown() else { return Ok(()) };
    Err(Rejection::precondition("cluster-stays-on", "cluster", "it is being shut down")
        .help(format!("pvc task info {}", task.meta.name)))
}

pub(super) fn step(draft: &mut Draft<'_>, task: &Task, grace_seconds: u32) {
    let name = &task.meta.name;
    if task.cancel_requested {
        if for_each(
            draft,
            |node, leaving| leaving.with_cluster || has_restarted(node, leaving),
            leave::come_back,
        ) {
            draft.end_task(name, TaskState::Cancelled, "no host was powered off; the VMs start again");
        }
        return;
    }
    if task.stage < POWER_STAGE {
        if !cancel_backups(draft, task)
            || !empty_all(draft, task, grace_seconds)
            || !shorten_grace(draft, grace_seconds)
        {
            return;
        }
        let is_late =
            draft.context.now.millis_since(task.started) >= u64::from(grace_seconds) * 1000 + MARGIN_MS;
        let busy = select(&draft.world, |_, leaving| !leaving.empty);
        if !busy.is_empty() && !is_late {
            let vms: u32 = busy.iter().map(|node| guests_on(&draft.world, &node.meta.name)).sum();
            return draft.set_stage(
                name,
                0,
                &format!("{} still running on {}", counted(vms, "VM"), names(&busy)),
            );
        }
        if let Some(work) = upgrade_work(&draft.world).filter(|_| !is_late) {
            return draft.set_stage(name, 0, &format!("waiting: {work}"));
        }
    }
    draft.set_stage(name, POWER_STAGE, "the hypervisors first");
    if !power_off(draft, NodeRole::Hypervisor) {
        return;
    }
    let now = draft.context.now;
    let is_going = |node: &Node, leaving: &Leaving| {
        leaving.power_off
            && node.spec.role == NodeRole::Hypervisor
            && now.millis_since(node.meta.updated) < HYPERVISOR_MS
    };
    if !select(&draft.world, is_going).is_empty() {
        return;
    }
    let restarted = select(&draft.world, has_restarted);
    let busy = select(&draft.world, |node, leaving| !leaving.empty && !has_restarted(node, leaving));
    if !for_each(draft, has_restarted, leave::come_back) || !power_off(draft, NodeRole::Coordinator) {
        return;
    }
    // Also a node that has returned too late to be emptied.
    let is_unknown = |node: &&Arc<Node>| {
        let is_emptied = node.is_reachable() && node.status.leaving.is_some();
        !is_emptied && !node.is_fenced() && guests_on(&draft.world, &node.meta.name) > 0
    };
    let unknown: Vec<Arc<Node>> = draft.world.nodes.values().filter(is_unknown).cloned().collect();
    let (state, message) = if !restarted.is_empty() {
        (
            TaskState::Failed,
            format!("these nodes have restarted meanwhile, and stay on: {}", names(&restarted)),
        )
    } else if !busy.is_empty() {
        (TaskState::Failed, format!("the hosts power off now, although VMs still run on {}", names(&busy)))
    } else if !unknown.is_empty() {
        let message = "the coordinators power off now, but VMs may still run on nodes that were unreachable:";
        (TaskState::Failed, format!("{message} {}", names(&unknown)))
    } else if let Some(work) = upgrade_work(&draft.world) {
        (TaskState::Failed, format!("all VMs are off, but {work}: that host may be interrupted, or stay on"))
    } else {
        (TaskState::Succeeded, "all VMs are off; the coordinators power off now".to_owned())
    };
    draft.end_task(name, state, message);
}

/// What an upgrade does to a host that should get no order to power off meanwhile.
fn upgrade_work(world: &World) -> Option<String> {
    let upgrade = world.last_upgrade().filter(|upgrade| upgrade.phase == UpgradePhase::Running)?;
    let (node, turn) = upgrade.current()?;
    match turn.step {
        UpgradeStep::Installing => Some(format!("an upgrade installs packages on {node}")),
        UpgradeStep::Rebooting => Some(format!("an upgrade reboots {node}")),
        UpgradeStep::Waiting
        | UpgradeStep::Emptying
        | UpgradeStep::Yielding
        | UpgradeStep::Settling
        | UpgradeStep::Returning
        | UpgradeStep::Done
        | UpgradeStep::Renewing => None,
    }
}

/// Also those that need no guest would lose their hosts. Returns false if the draft is full before all are cancelled.
fn cancel_backups(draft: &mut Draft<'_>, task: &Task) -> bool {
    let world = draft.world.clone();
    for backup in world.running_backup_tasks().filter(|other| other.is_reading() && !other.cancel_requested) {
        if draft.is_full() {
            return false;
        }
        draft.interrupt(&backup.meta.name, &task.label());
    }
    true
}

/// Returns false if the draft is full before all nodes are being emptied.
fn empty_all(draft: &mut Draft<'_>, task: &Task, grace_seconds: u32) -> bool {
    let is_open = |node: &&Arc<Node>| {
        node.is_reachable() && node.status.leaving.as_ref().is_none_or(|leaving| !leaving.with_cluster)
    };
    let open: Vec<Arc<Node>> = draft.world.nodes.values().filter(is_open).cloned().collect();
    for node in open {
        if draft.is_full() {
            return false;
        }
        let leaving = Leaving {
            since: task.started,
            policy: OnShutdown::Stop,
            session: node.status.session,
            within_seconds: grace_seconds,
            empty: false,
            with_cluster: true,
            power_off: false,
        };
        leave::announce(draft, &node, leaving);
    }
    true
}

/// For VMs that were already shutting down. Returns false if the draft is full before all are changed.
fn shorten_grace(draft: &mut Draft<'_>, grace_seconds: u32) -> bool {
    let world = draft.world.clone();
    for node in select(&world, |_, leaving| !leaving.empty) {
        let is_slow =
            |vm: &&Arc<Vm>| !vm.should_run() && !vm.is_proven_off() && vm.off_grace_seconds > grace_seconds;
        for vm in world.vms_placed_on(&node.meta.name).filter(is_slow) {
            if draft.is_full() {
                return false;
            }
            draft.put_vm(Vm { off_grace_seconds: grace_seconds, intent: vm.intent + 1, ..Vm::clone(vm) });
        }
    }
    true
}

fn power_off(draft: &mut Draft<'_>, role: NodeRole) -> bool {
    let is_due = |node: &Node, leaving: &Leaving| {
        node.spec.role == role && !leaving.power_off && !has_restarted(node, leaving)
    };
    for_each(draft, is_due, |draft, node| {
        if let Some(leaving) = node.status.leaving.clone() {
            leave::set(draft, node, Leaving { power_off: true, ..leaving });
        }
    })
}

fn has_restarted(node: &Node, leaving: &Leaving) -> bool {
    leaving.session < node.status.session
}

/// Reachable nodes that are leaving.
fn select(world: &World, holds: impl Fn(&Node, &Leaving) -> bool) -> Vec<Arc<Node>> {
    let is_selected = |node: &&Arc<Node>| {
        node.is_reachable() && node.status.leaving.as_ref().is_some_and(|it| holds(node, it))
    };
    world.nodes.values().filter(is_selected).cloned().collect()
}

/// Returns false if the draft is full before all selected nodes are changed.
fn for_each(
    draft: &mut Draft<'_>,
    holds: impl Fn(&Node, &Leaving) -> bool,
    change: impl Fn(&mut Draft<'_>, &Node),
) -> bool {
    for node in select(&draft.world, holds) {
        if draft.is_full() {
            return false;
        }
        change(draft, &node);
    }
    true
}

fn names(nodes: &[Arc<Node>]) -> String {
    const SHOWN_MAX: usize = 5;
    let shown: Vec<&str> = nodes.iter().take(SHOWN_MAX).map(|node| node.meta.name.as_str()).collect();
    let more = nodes.len().saturating_sub(SHOWN_MAX);
    shown.join(", ") + &if more > 0 { format!(" and {more} more") } else { String::new() }
}
