//! Explains the state of a VM or a node in sentences with times. It only reads the world. The statements
//! about possible nodes come from the planner itself.

use crate::fence::{Fence, FencePhase, OnReturn};
use crate::full_pool;
use crate::guard::Isolation;
use crate::leaving::{Leaving, OnShutdown};
use crate::name::Name;
use crate::node::{Node, Reachability};
use crate::phase::{VmPhase, vm_phase};
use crate::plan::{self, Obstacle, Table};
use crate::rule::{Strength, broken_by};
use crate::task::{Task, TaskKind, TaskState};
use crate::time::Timestamp;
use crate::vm::{Power, Vm};
use crate::world::World;
use crate::written::counted;

/// How many VMs a sentence lists by name.
const NAMED_MAX: usize = 10;

/// One sentence of an explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The topic: "state", "placement", "node hv2", "rule", "task" or "fault".
    pub topic: String,
    /// A sentence without a full stop.
    pub text: String,
    /// When it began, if known.
    pub at: Option<Timestamp>,
    /// Set if the sentence says whether a node can run the VM.
    pub reason: Option<PlacementReason>,
}

/// Whether a node can run a VM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementReason {
    pub node: Name,
    /// The VM is placed on this node.
    pub current: bool,
    pub obstacle: Option<Obstacle>,
}

fn finding(topic: impl Into<String>, text: impl Into<String>, at: Option<Timestamp>) -> Finding {
    Finding { topic: topic.into(), text: text.into(), at, reason: None }
}

/// Explains the state of a VM and its placement.
pub fn of_vm(world: &World, vm: &Vm) -> Vec<Finding> {
    let node = vm.placement.as_ref().and_then(|placement| world.nodes.get(&placement.node));
    let lost_node =
        node.map(|node| &**node).filter(|node| node.status.reachability == Reachability::Unreachable);
    let mut found = vec![state(world, vm, lost_node)];
    let waits = vm.waits.as_ref();
    found.extend(waits.map(|waits| {
        let text = format!("it has lost its node, and is waiting for another: {}", waits.reason);
        finding("waits", text, Some(waits.since))
    }));
    found.extend(placement(world, vm));
    let table = Table::of(world);
    for node in world.nodes.keys() {
        let here = vm.placed_on(node);
        let obstacle = table.obstacle(vm, node);
        let text = match &obstacle {
            None if here => "it is here".to_string(),
            None => "could take it".to_string(),
            Some(why) if here => format!("it is here, but would not be placed here now: the node {why}"),
            Some(why) => why.to_string(),
        };
        let reason = Some(PlacementReason { node: node.clone(), current: here, obstacle });
        found.push(Finding { reason, ..finding(format!("node {node}"), text, None) });
    }
    for rule in world.rules.values().filter(|rule| rule.spec.applies_to(vm)) {
        let strength = if rule.spec.strength == Strength::Must { "must" } else { "should" };
        let broken = broken_by(world, rule);
        let how = if broken.is_empty() { "kept".into() } else { format!("broken by {}", broken.join(", ")) };
        found.push(finding("rule", format!("{rule}, {strength}: {how}"), Some(rule.meta.updated)));
    }
    let recovery = if !vm.spec.recover {
        "it stays off"
    } else if world.local_volumes(vm).next().is_some() {
        "it waits for that node, which has its local disks"
    } else {
        "it is restarted on another one"
    };
    let text = format!("if its node fails, {recovery} (priority {})", vm.spec.priority);
    found.push(finding("recovery", text, None));
    found.extend(last_task(world, |task| task.subject.uid() == vm.uid()));
    found.extend(faults(world, &vm.subject()));
    found.extend(lost_node.iter().flat_map(|node| faults(world, &format!("node/{}", node.meta.name))));
    found
}

fn state(world: &World, vm: &Vm, lost_node: Option<&Node>) -> Finding {
    let (phase, reason) = vm_phase(world, vm);
    let word = match phase {
        VmPhase::Stopped if vm.desired == Power::Disabled => "it is disabled",
        VmPhase::Stopped => "it is off",
        VmPhase::Pending => "it is waiting to start",
        VmPhase::Starting => "it is being started",
        VmPhase::Running => "it runs",
        VmPhase::Blocked => "it is blocked",
        VmPhase::ShuttingDown => "it is being shut down",
        VmPhase::Migrating => "it is migrating",
        VmPhase::Backoff => "it is not running, and will be restarted after a delay",
        VmPhase::Failed => "it has failed, and is not restarted any more; `pvc vm start` tries again",
        VmPhase::Unknown => "its present state is not known",
        VmPhase::Deleting => "it is being removed",
    };
    let node = vm.placement.as_ref().and_then(|placement| world.nodes.get(&placement.node));
    let waits = plan::is_released(vm).then(|| match node.and_then(|node| node.status.leaving.as_ref()) {
        Some(_) => "it was shut down with its host, and starts when the host is back",
        None => "it was shut down to empty its node and fits nowhere else",
    });
    let reasons: Vec<&str> =
        waits.into_iter().chain((!reason.is_empty()).then_some(reason.as_str())).collect();
    let text = if reasons.is_empty() { word.to_string() } else { format!("{word}: {}", reasons.join("; ")) };
    let since = match lost_node {
        Some(node) if phase == VmPhase::Unknown => Some(node.status.since),
        Some(_) | None => vm.current_observation().map(|seen| seen.since),
    };
    finding("state", text, since)
}

fn placement(world: &World, vm: &Vm) -> Vec<Finding> {
    let Some(placement) = &vm.placement else {
        return vec![finding("placement", "it has never been started, so it has no node yet", None)];
    };
    let node = &placement.node;
    let causes = [last_recovery(world, vm), last_move(world, vm)].into_iter().flatten();
    let cause = causes.max_by_key(|cause| cause.at).filter(|cause| cause.node == *node);
    let at = cause.as_ref().map(|cause| cause.at);
    let mut text = cause.map_or_else(|| format!("it is on node {node}"), |cause| cause.text);
    match (&vm.migrated_from, &vm.spec.home) {
        (Some(from), _) => text.push_str(&format!("; it is away from its home node {from}")),
        (None, Some(home)) if home == node => text.push_str("; that is its home node"),
        (None, Some(home)) => text.push_str(&format!("; its home node is {home}")),
        (None, None) => {}
    }
    let mut found = vec![finding("placement", text, at)];
    if vm.desired == Power::On && vm.is_proven_off() {
        found.push(finding("placement", format!("node {node} has reported that it is off there"), None));
    } else if vm.current_observation().is_none() && world.nodes.contains_key(node) {
        found.push(finding(
            "placement",
            format!("node {node} has not reported anything about it since it was placed there"),
            None,
        ));
    }
    found
}

/// What has brought a VM to a node.
struct Cause {
    node: Name,
    text: String,
    at: Timestamp,
}

fn last_recovery(world: &World, vm: &Vm) -> Option<Cause> {
    let recoveries = world.incidents.values().filter_map(|incident| {
        let entry = incident.vms.iter().find(|entry| entry.uid == vm.uid())?;
        let node = entry.node.clone()?;
        let failed = incident.node().filter(|failed| **failed != node)?;
        let cause = if incident.cause.is_empty() { String::new() } else { format!(" ({})", incident.cause) };
        let text = format!("it was restarted on node {node} because {failed} failed{cause}");
        Some(Cause { node, text, at: entry.since? })
    });
    recoveries.max_by_key(|cause| cause.at)
}

fn last_move(world: &World, vm: &Vm) -> Option<Cause> {
    let tasks = world.tasks.values().filter(|task| task.subject.uid() == vm.uid());
    let moves = tasks.filter(|task| task.state == TaskState::Succeeded).filter_map(|task| {
        let node = task.kind.target()?.clone();
        let left = vm.migrated_from.as_ref().and_then(|home| world.nodes.get(home));
        let text = match (&task.kind, left.filter(|home| home.spec.maintenance)) {
            (TaskKind::VmRebalance { .. }, _) => {
                format!("it was moved to node {node} to balance the cluster")
            }
            (TaskKind::VmUnmigrate { .. }, _) => format!("it has returned to node {node}"),
            (_, Some(home)) => {
                format!("it was moved to node {node}, and {} is in maintenance", home.meta.name)
            }
            (_, None) => format!("it was moved to node {node} by {}", task.actor),
        };
        Some(Cause { node, text, at: task.ended? })
    });
    moves.max_by_key(|cause| cause.at)
}

/// Explains the state of a node, and lists its VMs.
pub fn of_node(world: &World, node: &Node) -> Vec<Finding> {
    let name = &node.meta.name;
    let heard = match node.status.reachability {
        Reachability::NeverSeen => "it has joined, but was never reachable",
        Reachability::Reachable => "the leader gets its heartbeats",
        Reachability::Unreachable => "it is unreachable",
    };
    let mut found = vec![finding("state", heard, Some(node.status.since))];
    found.extend(
        node.status
            .fence
            .as_ref()
            .map(|of| fence(of, node.spec.maintenance || node.spec.on_return == OnReturn::Manual)),
    );
    found.extend(isolation(world, node));
    if node.spec.maintenance {
        let text = "it is in maintenance: nothing is placed on it; `pvc node ready` ends that";
        found.push(finding("maintenance", text, None));
    }
    found.extend(node.status.leaving.as_ref().map(leaving));
    if !node.spec.schedulable {
        found.push(finding("placement", "an administrator has set it to accept no new VMs", None));
    }
    if !node.status.facts.problem.is_empty() {
        found.push(finding("placement", format!("it can't run VMs: {}", node.status.facts.problem), None));
    }
    let usage = Table::of(world).usage(name);
    let usable = plan::usable_mib(node);
    let text = format!(
        "it has {} with {}, using {} of {usable} MiB",
        counted(usage.vms, "VM"),
        counted(usage.vcpus, "vCPU"),
        usage.memory_mib
    );
    found.push(finding("holds", text, None));
    let held = world.vms_placed_on(name).map(|vm| vm.meta.name.clone()).collect();
    found.extend(names("holds", "placed on it", held));
    let away = world.vms_away_from(name).filter(|vm| !vm.placed_on(name));
    found.extend(names(
        "away",
        "at home here, but on other nodes",
        away.map(|vm| vm.meta.name.clone()).collect(),
    ));
    for rule in world.rules.values().filter(|rule| rule.spec.nodes.contains(name)) {
        found.push(finding("rule", rule.to_string(), Some(rule.meta.updated)));
    }
    if let Some(short) = plan::shortage(world).filter(|short| short.node == *name) {
        found.push(finding("capacity", short.to_string(), None));
    }
    found.extend(last_task(world, |task| task.subject.uid() == node.meta.uid));
    found.extend(faults(world, &format!("node/{name}")));
    found
}

/// What happens to the node's guests when it is cut off. None if this is the default.
fn isolation(world: &World, node: &Node) -> Option<Finding> {
    let text = match (node.spec.isolation, &node.status.guard) {
        (Isolation::Keep, None) => return None,
        (Isolation::Keep, Some(_)) => {
            "its VMs keep running when it is cut off; its guard is being disarmed".to_string()
        }
        (Isolation::Stop, None) if !world.is_armed() => {
            "its VMs keep running when it is cut off, as long as automatic recovery is disarmed".to_string()
        }
        (Isolation::Stop, None) => {
            "its VMs must stop when it is cut off, but no guard is armed: an expired lease proves nothing"
                .to_string()
        }
        (Isolation::Stop, Some(guard)) => format!("its VMs stop when it is cut off: guard {guard}"),
    };
    Some(finding("isolation", text, None))
}

/// The shutdown of its host, and whether the node may stop answering because of it.
fn leaving(leaving: &Leaving) -> Finding {
    let policy = leaving.policy.as_str();
    let text = match (leaving.empty, leaving.policy) {
        (true, _) => "its host was shut down in an orderly way and runs no VMs: it is expected to be unreachable".to_owned(),
        (false, OnShutdown::Keep) => {
            "its host was shut down in an orderly way, and its VMs wait for it: it is not fenced for a quarter of an hour".to_owned()
        }
        (false, OnShutdown::Move | OnShutdown::Stop) => {
            format!("its host is being shut down, and its VMs leave it ({policy}): it accepts none")
        }
    };
    finding("shutdown", text, Some(leaving.since))
}

/// The fence and its proof.
fn fence(fence: &Fence, waits_for_admin: bool) -> Finding {
    let proof = match &fence.proof {
        None if fence.by_person || fence.for_blocked_vms => "no proof yet".to_string(),
        None => "no proof yet; a host that has power is cut off only after the fence delay".to_string(),
        Some(proof) => format!("proof: {}, by {}", proof.kind.as_str(), proof.by),
    };
    let now = match fence.phase {
        FencePhase::Fencing => "is being fenced: its VMs start elsewhere when it is proven to be off",
        FencePhase::Fenced => "is fenced: its VMs may run elsewhere",
        FencePhase::Returned if waits_for_admin => {
            "is back from a fence and accepts no VM until an administrator runs `pvc node ready`"
        }
        FencePhase::Returned => {
            "is back from a fence: until it has worked for a minute, it accepts only VMs that fit nowhere else"
        }
    };
    finding(
        "fence",
        format!("it {now} (fence {}: {}; {proof})", fence.epoch, fence.reason),
        Some(fence.since),
    )
}

fn names(topic: &str, what: &str, names: Vec<Name>) -> Option<Finding> {
    if names.is_empty() {
        return None;
    }
    let named: Vec<_> = names.iter().take(NAMED_MAX).map(|vm| format!("vm/{vm}")).collect();
    let more = names.len() - named.len();
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    Some(finding(topic, format!("{what}: {}{more}", named.join(", ")), None))
}

/// The newest task for the object.
fn last_task(world: &World, about: impl Fn(&Task) -> bool) -> Option<Finding> {
    let newest = world
        .tasks
        .values()
        .filter(|task| about(task))
        .max_by_key(|task| (task.started, task.meta.revision))?;
    let task = format!("{} ({}, requested by {})", newest.meta.name, newest.title(), newest.actor);
    let how = match newest.state {
        TaskState::Running => format!("is running, at the stage \"{}\"", newest.stage_name()),
        TaskState::Succeeded => "has succeeded".to_string(),
        TaskState::Failed => "has failed".to_string(),
        TaskState::Cancelled => "was cancelled".to_string(),
    };
    let message = full_pool::explained(world, newest);
    let message = if message.is_empty() { message } else { format!(": {message}") };
    let at = newest.ended.unwrap_or(newest.stage_since);
    Some(finding("task", format!("{task} {how}{message}"), Some(at)))
}

fn faults(world: &World, subject: &str) -> Vec<Finding> {
    let about = world.faults.values().filter(|fault| fault.subject == subject);
    about.map(|fault| finding("fault", fault.message.clone(), Some(fault.first))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command::*;
    use crate::rule::{RuleKind, RuleSpec};
    use crate::testing::{Cluster, name};

    fn told(found: &[Finding]) -> Vec<String> {
        found.iter().map(|one| format!("{}: {}", one.topic, one.text)).collect()
    }

    #[test]
    fn a_vm_is_explained_node_by_node() {
        let mut c = Cluster::of(&["hv1", "hv2", "hv3"]);
        c.running("a", "hv1");
        c.running("b", "hv2");
        c.unreachable("hv3");
        let vms = [name("a"), name("b")].into();
        let spec = RuleSpec {
            kind: RuleKind::Apart,
            strength: Strength::Must,
            vms,
            tag: None,
            nodes: Default::default(),
        };
        c.ok(CreateRule { name: name("r"), spec });
        let found = of_vm(&c.world, &c.vm("a"));
        let task = c.task_of("a").meta.name;
        assert_eq!(
            told(&found),
            [
                "state: it runs".to_string(),
                "placement: it is on node hv1".into(),
                "node hv1: it is here".into(),
                "node hv2: has vm/b, from which affinity/r keeps it apart".into(),
                "node hv3: is not reachable".into(),
                "rule: affinity/r (apart), must: kept".into(),
                "recovery: if its node fails, it is restarted on another one (priority 100)".into(),
                format!("task: {task} (the start of VM a, requested by admin/test) has succeeded"),
            ]
        );
        let reason = |node, current, obstacle| PlacementReason { node: name(node), current, obstacle };
        assert_eq!(
            found.into_iter().filter_map(|one| one.reason).collect::<Vec<_>>(),
            [
                reason("hv1", true, None),
                reason("hv2", false, Some(Obstacle::Apart { rule: name("r"), vm: name("b") })),
                reason("hv3", false, Some(Obstacle::Unreachable)),
            ]
        );
    }

    #[test]
    fn a_vm_of_a_lost_node_has_the_time_and_the_faults_of_that_loss() {
        let mut c = Cluster::of(&["hv1", "hv2"]);
        c.running("a", "hv1");
        c.ok(RaiseFault {
            name: name("fence-stuck.hv1"),
            subject: "node/hv1".into(),
            message: "hv1 can't be fenced".into(),
            help: "power it off".into(),
            affected: [].into(),
        });
        let fault = "fault: hv1 can't be fenced".to_owned();
        assert!(!told(&of_vm(&c.world, &c.vm("a"))).contains(&fault));
        c.unreachable("hv1");
        let found = of_vm(&c.world, &c.vm("a"));
        assert_eq!(found[0].at, Some(c.world.nodes[&name("hv1")].status.since));
        assert!(told(&found).contains(&fault));
    }

    #[test]
    fn a_vm_that_is_nowhere_says_so() {
        let mut c = Cluster::of(&["hv1"]);
        c.create("a");
        let found = told(&of_vm(&c.world, &c.vm("a")));
        assert!(found.contains(&"placement: it has never been started, so it has no node yet".into()));
    }

    #[test]
    fn a_node_is_explained() {
        let mut c = Cluster::of(&["hv1", "hv2"]);
        c.running("a", "hv1");
        c.ok(FlushNode { node: name("hv1"), stop_unmovable: false });
        c.ok(RaiseFault {
            name: name("disk-slow.hv1"),
            subject: "node/hv1".into(),
            message: "its disk is slow".into(),
            help: "replace it".into(),
            affected: [].into(),
        });
        let found = of_node(&c.world, &c.world.nodes[&name("hv1")]);
        let told = told(&found);
        for line in [
            "state: the leader gets its heartbeats",
            "maintenance: it is in maintenance: nothing is placed on it; `pvc node ready` ends that",
            "holds: it has 1 VM with 1 vCPU, using 192 of 3584 MiB",
            "holds: placed on it: vm/a",
            "fault: its disk is slow",
        ] {
            assert!(told.contains(&line.to_string()), "{line}: {told:?}");
        }
        assert!(
            told.iter()
                .any(|line| line.contains("the flush of node hv1, requested by admin/test) is running")),
            "{told:?}"
        );
        assert!(found[0].at.is_some());
    }
}
