//! A user's change of a node's power. It is a task: the leader talks to the BMC, and reports here.
//!
//! What must never happen here: one request cuts the power of two boots of a host, or cuts it long after the user has asked.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::draft::Draft;
use crate::bmc::{Bmc, PowerChange, PowerOrder};
use crate::ceph;
use crate::change::{Changes, Collection, Object};
use crate::context::Context;
use crate::feature;
use crate::fence::{
    BMC_CONTRADICTED, Blocker, Distrust, Fence, blocker, distrust, is_going_down, is_order_to_stay_off,
    is_worked_on, may_run_on, unrecorded_order,
};
use crate::name::Name;
use crate::node::{Node, Reachability};
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::time::Timestamp;
use crate::world::World;

/// A request to cut the power expires after this time, for example while the cluster has no quorum.
const EXPIRY_SECONDS: u64 = 15 * 60;
/// Within this time, the cluster and Ceph notice that a host has lost its power.
const NOTICED_SECONDS: u64 = 60;

/// The leader's report about an order to a BMC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PowerReport {
    /// The BMC reads the power as this stage wants it. `remark` becomes the task's message.
    Reached {
        task: Name,
        stage: u32,
        remark: String,
    },
    /// The leader tries again.
    Delayed {
        task: Name,
        reason: String,
    },
    Failed {
        task: Name,
        rule: &'static str,
        reason: String,
    },
    /// This BMC has changed the power of this node's host.
    Proven {
        node: Name,
        bmc: Box<Bmc>,
    },
    /// This fence is about to cut its host off, by its BMC or in Ceph.
    CuttingOff {
        node: Name,
        epoch: u64,
    },
}

/// Starts the task. While older nodes could not read it, the order is only recorded, and the caller carries it out.
pub(super) fn order(
    world: &World,
    name: &Name,
    order: PowerOrder,
    force: bool,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let node = world.node(name)?;
    refuse_distrusted(world, node, order)?;
    if order != PowerOrder::On {
        refuse_power_off(world, name, force, context.now)?;
    }
    let what = match order {
        PowerOrder::On => "on",
        PowerOrder::Off => "off",
        PowerOrder::Cycle => "off and on again",
    };
    let mut draft = Draft::new(world, format!("power node/{name} {what} by its BMC"), context);
    if world.level() < feature::POWER_TASKS {
        put(&mut draft, Node::clone(node));
        return Ok(draft.finish_replying(Collection::Nodes, name));
    }
    let subject = Subject::Node { uid: node.meta.uid, name: name.clone() };
    // Older clients repeat a slow call, and have no request ID.
    let is_same = |task: &&Arc<Task>| task.kind.power().is_some_and(|change| change.order == order);
    if let Some(running) = world.running_tasks_of(node.meta.uid).find(is_same) {
        return Ok(draft.finish_replying(Collection::Tasks, &running.meta.name));
    }
    refuse_cycle_without_quorum(world, node, order, draft.context.now)?;
    let boot_id = node.status.facts.boot_id.clone();
    let change = PowerChange { order, force, boot_id, failed_rule: String::new() };
    let task = draft.start_task(TaskKind::NodePower(change), subject)?;
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// Not even `--force` allows this.
fn refuse_cycle_without_quorum(
    world: &World,
    node: &Node,
    order: PowerOrder,
    now: Timestamp,
) -> Result<(), Rejection> {
    if order != PowerOrder::Cycle || !quorum_needs(world, node, now) {
        return Ok(());
    }
    let detail = "the cluster has no quorum without it, so nobody could power it on again";
    Err(Rejection::precondition("quorum-kept", format!("node/{}", node.meta.name), detail)
        .help("reboot the host, or use its BMC directly"))
}

/// The adapter only checks that the BMC is the enrolled one. The node may run on another server by now.
fn refuse_distrusted(world: &World, node: &Node, order: PowerOrder) -> Result<(), Rejection> {
    let Some(why) = distrust(world, node) else { return Ok(()) };
    let rule = match why {
        Distrust::OtherHost => "bmc-of-this-node",
        Distrust::Contradicted if order != PowerOrder::On => BMC_CONTRADICTED,
        // A user must be able to power on a server that was hit by mistake, and to test the wiring of twins.
        Distrust::Contradicted | Distrust::SharedUuid(_) => return Ok(()),
    };
    let name = &node.meta.name;
    Err(Rejection::precondition(rule, format!("node/{name}"), why.to_string())
        .help(format!("check its cable and address; then: pvc node bmc set {name}")))
}

/// Whether the task may send an order now, for this stage.
pub fn may_order_power(world: &World, task: &Name, stage: u32, now: Timestamp) -> Result<(), Rejection> {
    let task = world.task(task)?;
    let withdrawn = |detail| Err(Rejection::precondition("order-current", task.subject.to_string(), detail));
    let (Some(change), Subject::Node { name, .. }) = (task.kind.power(), &task.subject) else {
        return withdrawn("the task is no change of power");
    };
    if task.is_over() || task.stage != stage {
        return withdrawn("the task has left this stage");
    }
    if !change.cuts_power(stage) {
        return Ok(());
    }
    let node = world.node(name)?;
    if change.has_booted_again(node) {
        return withdrawn("its host has booted since the request");
    }
    if task.started.is_older_than(EXPIRY_SECONDS, now) {
        return withdrawn("the request has expired");
    }
    refuse_power_off(world, name, change.force, now)?;
    refuse_cycle_without_quorum(world, node, change.order, now)
}

pub(super) fn step(draft: &mut Draft<'_>, task: &Task, node: &Node, change: &PowerChange) {
    let name = &task.meta.name;
    if task.cancel_requested {
        draft.end_task(
            name,
            TaskState::Cancelled,
            "an order that the BMC has received may still take effect",
        );
    } else if change.cuts_power(task.stage) && change.has_booted_again(node) {
        let state =
            if change.order == PowerOrder::Cycle { TaskState::Succeeded } else { TaskState::Cancelled };
        draft.end_task(name, state, "its host has booted since the request, and stays on");
    }
}

pub(super) fn report(world: &World, report: &PowerReport, context: &mut Context) -> Changes {
    let mut draft = Draft::new(world, "", context);
    let running = |name: &Name| world.tasks.get(name).filter(|task| !task.is_over());
    match report {
        PowerReport::Reached { task: name, stage, remark } => {
            match running(name).filter(|task| task.stage == *stage) {
                Some(task) if *stage as usize + 1 < task.kind.stages().len() => {
                    draft.set_stage(name, stage + 1, remark);
                }
                Some(task) if remark.is_empty() && is_undone_by_fence(world, task) => {
                    let message = "its fence will power it on again; a host stays off if it is in maintenance, or already fenced";
                    draft.end_task(name, TaskState::Succeeded, message);
                }
                Some(_) => draft.end_task(name, TaskState::Succeeded, remark),
                None => {}
            }
        }
        PowerReport::Delayed { task: name, reason } => {
            if let Some(task) = running(name) {
                draft.set_stage(name, task.stage, reason);
            }
        }
        PowerReport::Failed { task: name, rule, reason } => {
            if let Some(mut task) = running(name).map(|task| Task::clone(task))
                && let TaskKind::NodePower(change) = &mut task.kind
            {
                change.failed_rule = (*rule).to_owned();
                draft.put_task(task);
                draft.end_task(name, TaskState::Failed, reason);
            }
        }
        PowerReport::CuttingOff { node, epoch } => {
            if let Some(node) = world.nodes.get(node).filter(|node| node.status.fences == *epoch)
                && let Some(order_seconds) = unrecorded_order(world, node)
            {
                let mut node = Node::clone(node);
                node.status.fence = node.status.fence.map(|fence| Fence { order_seconds, ..fence });
                put(&mut draft, node);
            }
        }
        PowerReport::Proven { node, bmc } => {
            if let Some(node) = world.nodes.get(node).filter(|node| node.spec.bmc.as_ref() == Some(&**bmc))
                && world.level() >= feature::POWER_TASKS
            {
                let mut node = Node::clone(node);
                node.status.fence_proven = Some(draft.context.now);
                put(&mut draft, node);
            }
        }
    }
    draft.finish()
}

/// Whether the task powers a host off that the cluster will treat like any other dead one.
fn is_undone_by_fence(world: &World, task: &Task) -> bool {
    let Some(node) = task.subject.name().and_then(|name| world.nodes.get(name)) else { return false };
    let is_left_off = if node.is_fenced() {
        is_order_to_stay_off(node, task)
    } else {
        node.status.reachability == Reachability::NeverSeen
            || node.spec.maintenance
            || is_worked_on(world, node)
            || node.is_excused(Duration::MAX)
    };
    task.kind.power().is_some_and(|change| change.order == PowerOrder::Off)
        && world.is_armed()
        && !is_left_off
}

fn put(draft: &mut Draft<'_>, mut node: Node) {
    node.meta.updated = draft.context.now;
    draft.put(Object::Node(node));
}

/// The other nodes whose hosts are about to go down, or have just lost their power.
pub(super) fn losing_power<'w>(world: &'w World, except: &Name, now: Timestamp) -> Vec<&'w Node> {
    let cut = world.tasks.values().filter_map(|task| just_cut_by(world, task, now));
    let going = world.nodes.values().map(Arc::as_ref).filter(|node| is_going_down(world, node));
    cut.chain(going).filter(|node| node.meta.name != *except).collect()
}

/// The node whose power this task cuts, or has just cut.
pub(super) fn just_cut_by<'w>(world: &'w World, task: &Task, now: Timestamp) -> Option<&'w Node> {
    let change = task.kind.power().filter(|change| change.order != PowerOrder::On)?;
    let Subject::Node { name, .. } = &task.subject else { return None };
    let node: &Node = world.nodes.get(name)?;
    let is_recent = task.ended.is_none_or(|ended| !ended.is_older_than(NOTICED_SECONDS, now));
    (is_recent && task.state != TaskState::Failed && !change.has_booted_again(node)).then_some(node)
}

/// The world when those nodes are missed.
fn after_power_cuts(world: &World, except: &Name, now: Timestamp) -> World {
    let mut then = world.clone();
    for node in losing_power(world, except, now) {
        let mut node = node.clone();
        node.status.reachability = Reachability::Unreachable;
        then.put(Object::Node(node));
    }
    then
}

/// Whether the coordinators that stay up are no majority without this node.
pub(super) fn quorum_needs(world: &World, node: &Node, now: Timestamp) -> bool {
    blocker(&after_power_cuts(world, &node.meta.name, now), node) == Some(Blocker::Quorum)
}

/// Refuses to switch a node's power off while anything depends on it. `force`: the user accepts the outage.
fn refuse_power_off(world: &World, name: &Name, force: bool, now: Timestamp) -> Result<(), Rejection> {
    let node = world.node(name)?;
    if force {
        return Ok(());
    }
    refuse_vms(world, name)?;
    // Without running VMs nothing is interrupted, as when a script powers off all hosts.
    if !node.is_reachable() || !world.vms.values().any(|vm| vm.has_guest()) {
        return Ok(());
    }
    let subject = format!("node/{name}");
    let then = after_power_cuts(world, name, now);
    if blocker(&then, node) == Some(Blocker::Quorum) {
        return Err(Rejection::precondition("quorum-kept", subject, Blocker::Quorum.to_string())
            .help("`pvc cluster shutdown` powers off all hosts; or use --force"));
    }
    let blocked = || {
        let vm = ceph::vm_blocked_without(&then, name)?;
        Some(format!("Ceph's monitors have no quorum without it, so {} would block", vm.subject()))
    };
    let second = || {
        let hosts = &world.ceph().filter(|ceph| ceph.hosts.all.contains(name))?.hosts.all;
        let first =
            losing_power(world, name, now).into_iter().find(|other| hosts.contains(&other.meta.name))?;
        Some(format!("Ceph may need this host, because node {} is being powered off", first.meta.name))
    };
    let Some(why) = ceph::needs_host(world, name).or_else(blocked).or_else(second) else { return Ok(()) };
    Err(Rejection::precondition("ceph-spares-host", subject, why)
        .help("see `pvc storage status`; or use --force"))
}

fn refuse_vms(world: &World, name: &Name) -> Result<(), Rejection> {
    let vms = world.vms_concerning(name).filter(|vm| may_run_on(world, vm, name));
    // A VM that moves by a shutdown is placed on its target only when it is off.
    let arrivals = world.running_moves().filter(|task| task.kind.target() == Some(name));
    let arriving = arrivals.filter_map(|task| world.vm_by_uid(task.subject.uid()));
    let held: BTreeSet<&str> = vms.chain(arriving).map(|vm| vm.meta.name.as_str()).collect();
    if held.is_empty() {
        return Ok(());
    }
    let shown = held.iter().take(5).copied().collect::<Vec<_>>().join(", ");
    let more = if held.len() > 5 { format!(" and {} more", held.len() - 5) } else { String::new() };
    let detail = format!("VMs are placed on it, and would lose their power with it: {shown}{more}");
    Err(Rejection::precondition("node-must-be-empty", format!("node/{name}"), detail)
        .help("move them away: pvc vm move VM -t NODE; or use --force"))
}
