//! Upgrading the nodes' packages: beginning, continuing, going back and cancelling. `upgrade_steps` takes the steps.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::{put_cluster, the_cluster};
use super::draft::Draft;
use super::rolling::give_back;
use crate::change::{Changes, Collection, ObjectKey};
use crate::context::Context;
use crate::feature;
use crate::fence::may_run_on;
use crate::name::{Name, Uid};
use crate::node::Node;
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::upgrade::{
    DAEMON, HostPackages, NodeUpgrade, Obstacle, Sight, Upgrade, UpgradeOptions, UpgradePhase, UpgradeStep,
    common_offer, has, in_order, obstacle,
};
use crate::world::World;

const SUBJECT: &str = "cluster";
/// The fault that reports an upgrade that has stopped by itself.
pub(super) const STOPPED: &str = "upgrade-stopped";

/// Begins an upgrade. `only`: only these nodes; empty: all. `sight` has the answers of all selected nodes that are
/// reachable.
pub(super) fn begin(
    world: &World,
    options: UpgradeOptions,
    only: &BTreeSet<Name>,
    sight: &Sight,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    refuse_level(world)?;
    super::shutdown::refuse_during(world)?;
    if let Some(open) = world.open_upgrade() {
        return match open.phase {
            UpgradePhase::Running if open.options == options && !open.back => Ok(replying(&open.task)),
            UpgradePhase::Running => {
                let help = format!("pvc task watch {0}, or pvc task cancel {0}", open.task);
                Err(refuse("upgrade-open", "another upgrade is running", help))
            }
            UpgradePhase::Stopped | UpgradePhase::Over => {
                let detail = format!("the last {} has stopped: {}", open.noun(), open.reason);
                Err(refuse("upgrade-open", detail, open.ways_on()))
            }
        };
    }
    only.iter().try_for_each(|name| world.node(name).map(drop))?;
    let chosen = |name: &&Name| only.is_empty() || only.contains(*name);
    let hosts: BTreeMap<Name, HostPackages> = sight
        .hosts
        .iter()
        .filter(|(name, _)| chosen(name))
        .map(|(name, host)| (name.clone(), host.clone()))
        .collect();
    if let Some((name, host)) = hosts.iter().find(|(_, host)| !host.problem.is_empty()) {
        return Err(Rejection::precondition("host-upgradable", format!("node/{name}"), host.problem.clone())
            .help("try again when that is repaired; or upgrade it by hand, and name the other nodes with --node"));
    }
    let version = common_offer(&hosts).map_err(|obstacle| told("same-version-offered", obstacle))?;
    let mut draft = Draft::new(world, format!("upgrade the cluster to pvcd {version}"), context);
    let mut upgrade = Upgrade {
        task: start_task(&mut draft)?,
        phase: UpgradePhase::Running,
        reason: String::new(),
        options,
        back: false,
        order: world.last_upgrade().map_or(0, |last| last.order),
        since: draft.context.now,
        nodes: upgraded_before(world, &version),
        version,
        renewal: None,
    };
    for name in world.nodes.keys().filter(chosen) {
        let node = first_look(world, &upgrade, name, hosts.get(name));
        upgrade.nodes.insert(name.clone(), node);
    }
    let is_due = |(name, host): &(&Name, &HostPackages)| {
        let wants = upgrade.nodes.get(*name).is_some_and(|node| !upgrade.wanted(node, host).is_empty());
        options.reboot || wants || host.old_daemon || options.all_packages && host.updates > 0
    };
    let due = in_order(world, sight, hosts.iter().filter(is_due).map(|(name, _)| name));
    let Some(first) = due.first() else {
        let detail =
            format!("all nodes that answer have pvcd {}, the newest that apt offers", upgrade.version);
        return Err(refuse("upgrade-due", detail, "pvc cluster upgrade --check"));
    };
    if let Some(obstacle) = obstacle(world, sight, first, options.reboot) {
        let obstacle = Obstacle {
            why: format!("node {} can't be upgraded now: {}", first.meta.name, obstacle.why),
            ..obstacle
        };
        return Err(told("cluster-calm", obstacle));
    }
    let task = upgrade.task.clone();
    store(&mut draft, upgrade);
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// The nodes that have got this version before. They stay part of the upgrade, so that a rollback reaches them.
fn upgraded_before(world: &World, version: &str) -> BTreeMap<Name, NodeUpgrade> {
    let same = world.last_upgrade().filter(|last| !last.back && last.version == version);
    let mut nodes = BTreeMap::new();
    for (name, node) in same.into_iter().flat_map(|last| &last.nodes) {
        if had_other(node, version) && (node.installed || node.step == UpgradeStep::Done) {
            let done = NodeUpgrade {
                step: UpgradeStep::Done,
                from: node.from.clone(),
                level: node.level,
                ..NodeUpgrade::default()
            };
            nodes.insert(name.clone(), done);
        }
    }
    nodes
}

/// Whether the node had another version of pvcd before this one.
fn had_other(node: &NodeUpgrade, version: &str) -> bool {
    node.from.get(DAEMON).is_some_and(|earlier| earlier != version)
}

/// A node's part of a new upgrade. If the last one brought the same version, the version before that one is kept.
fn first_look(world: &World, upgrade: &Upgrade, name: &Name, host: Option<&HostPackages>) -> NodeUpgrade {
    let last = world.last_upgrade();
    // The node was off when the last upgrade ended, and is still in maintenance.
    let emptied = last.and_then(|last| last.nodes.get(name)).is_some_and(|node| node.emptied);
    let same = last.filter(|last| last.version == upgrade.version);
    let may_have_it = host.is_none_or(|host| has(host, &upgrade.version));
    let known = same
        .and_then(|last| last.nodes.get(name))
        .filter(|node| may_have_it && had_other(node, &upgrade.version));
    let level = world.nodes.get(name).map_or(0, |node| node.status.facts.level);
    match known {
        Some(known) => {
            NodeUpgrade { from: known.from.clone(), level: known.level, emptied, ..NodeUpgrade::default() }
        }
        None => {
            let from = host.map(|host| host.installed.clone()).unwrap_or_default();
            NodeUpgrade { from, level, emptied, ..NodeUpgrade::default() }
        }
    }
}

/// Continues an upgrade that has stopped, or goes back to the earlier version.
pub(super) fn resume(world: &World, back: bool, context: &mut Context) -> Result<Changes, Rejection> {
    refuse_level(world)?;
    super::shutdown::refuse_during(world)?;
    let none = || refuse("upgrade-open", "there is no upgrade to continue", "begin one: pvc cluster upgrade");
    let last = world.last_upgrade().ok_or_else(none)?;
    match (last.phase, back) {
        (UpgradePhase::Running, false) => return Ok(replying(&last.task)),
        (UpgradePhase::Running, true) if last.back => return Ok(replying(&last.task)),
        (UpgradePhase::Running, true) => {
            return Err(refuse("upgrade-stopped", "the upgrade is running", "pvc cluster upgrade --cancel"));
        }
        (UpgradePhase::Over, false) if last.back => {
            let help = "for the nodes that it has left out: pvc cluster upgrade --rollback";
            return Err(refuse("upgrade-open", "the last rollback is over", help));
        }
        (UpgradePhase::Over, false) => return Err(none()),
        (UpgradePhase::Stopped, _) | (UpgradePhase::Over, true) => {}
    }
    refuse_exposing(world)?;
    let turns_back = back && !last.back;
    if turns_back {
        refuse_without_earlier(last)?;
    }
    // The level may also have risen since a rollback was cancelled.
    if turns_back || last.phase == UpgradePhase::Over {
        refuse_raised(world, last)?;
    }
    let what =
        if back || last.back { "roll back to the earlier version of pvcd" } else { "continue the upgrade" };
    let mut draft = Draft::new(world, what, context);
    clear_fault(&mut draft);
    let mut upgrade = Upgrade {
        task: start_task(&mut draft)?,
        phase: UpgradePhase::Running,
        reason: String::new(),
        back: back || last.back,
        options: if turns_back { UpgradeOptions::default() } else { last.options },
        since: draft.context.now,
        renewal: None,
        ..last.clone()
    };
    for node in upgrade.nodes.values_mut() {
        if turns_back {
            let NodeUpgrade { from, level, emptied, .. } = std::mem::take(node);
            *node = NodeUpgrade { from, level, emptied, ..NodeUpgrade::default() };
        } else if node.step.is_under_way() {
            // Its turn begins again, but what it has done is not repeated.
            (node.step, node.attempts) = (UpgradeStep::Waiting, 0);
        }
    }
    let task = upgrade.task.clone();
    store(&mut draft, upgrade);
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// Cancels an upgrade. The node that is being upgraded is finished first.
pub(super) fn cancel(world: &World, context: &mut Context) -> Result<Changes, Rejection> {
    let none = || refuse("upgrade-open", "no upgrade is open", "pvc cluster upgrade --check");
    let open = world.open_upgrade().ok_or_else(none)?;
    let mut draft = Draft::new(world, "cancel the upgrade", context);
    if let Some(task) = world.tasks.get(&open.task).filter(|task| !task.is_over()) {
        let mut task = Task::clone(task);
        task.cancel_requested = true;
        draft.put_task(task);
        return Ok(draft.finish_replying(Collection::Tasks, &open.task));
    }
    refuse_exposing(world)?;
    let mut upgrade = Upgrade { phase: UpgradePhase::Over, ..open.clone() };
    for (name, node) in &mut upgrade.nodes {
        let reachable = world.nodes.get(name).is_some_and(|node| node.is_reachable());
        if node.emptied && reachable && give_back(&mut draft, name).is_ok() {
            node.emptied = false;
        }
    }
    clear_fault(&mut draft);
    let task = start_task(&mut draft)?;
    upgrade.task.clone_from(&task);
    store(&mut draft, upgrade);
    draft.end_task(&task, TaskState::Cancelled, "the nodes stay as they are");
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// Only its turn keeps a host with a silent daemon from being fenced at once, under its running VMs.
pub(super) fn refuse_exposing(world: &World) -> Result<(), Rejection> {
    let is_exposed = |node: &Node| {
        let name = &node.meta.name;
        world.is_upgrading(name)
            && !node.is_reachable()
            && !node.is_denied_lease()
            && world.vms_concerning(name).any(|vm| may_run_on(world, vm, name))
    };
    let Some((name, _)) = world.nodes.iter().find(|(_, node)| is_exposed(node)) else { return Ok(()) };
    let detail = format!(
        "pvcd on node {name} does not answer since its upgrade, so its host would be powered off under its VMs"
    );
    let help = format!(
        "repair it as recover.md says under \"After an upgrade, pvcd does not start\"; or: pvc node fence {name}"
    );
    Err(refuse("upgraded-node-answers", detail, help))
}

pub(super) fn store(draft: &mut Draft<'_>, upgrade: Upgrade) {
    let mut cluster = the_cluster(draft);
    cluster.status.upgrade = Some(upgrade);
    put_cluster(draft, cluster);
}

fn clear_fault(draft: &mut Draft<'_>) {
    let name: Name = STOPPED.parse().expect("a label is a name");
    if draft.world.faults.contains_key(&name) {
        draft.delete(Collection::Faults, &name);
    }
}

fn start_task(draft: &mut Draft<'_>) -> Result<Name, Rejection> {
    let uid = draft.world.cluster.as_ref().map_or(Uid::from_random(0), |cluster| cluster.meta.uid);
    draft.start_task(TaskKind::ClusterUpgrade, Subject::Cluster { uid })
}

fn replying(task: &Name) -> Changes {
    Changes::new("").replying(ObjectKey { collection: Collection::Tasks, name: task.clone() })
}

fn refuse(rule: &'static str, detail: impl Into<String>, help: impl Into<String>) -> Rejection {
    Rejection::precondition(rule, SUBJECT, detail).help(help)
}

fn told(rule: &'static str, obstacle: Obstacle) -> Rejection {
    refuse(rule, obstacle.why, obstacle.help)
}

/// Older coordinators would lose the state of the upgrade.
fn refuse_level(world: &World) -> Result<(), Rejection> {
    feature::refuse_below(world, feature::CLUSTER_UPGRADE, SUBJECT, "an upgrade by the cluster")
}

/// The rollback of an upgrade that has stopped still ends it, and the maintenance that it has begun.
fn refuse_without_earlier(last: &Upgrade) -> Result<(), Rejection> {
    if last.phase != UpgradePhase::Over || last.nodes.values().any(|node| had_other(node, &last.version)) {
        return Ok(());
    }
    let detail =
        format!("no earlier version is known: the nodes had pvcd {} before the last upgrade", last.version);
    Err(refuse("upgrade-due", detail, "downgrade by hand: apt-get install --allow-downgrades pvcd=VERSION"))
}

/// The earlier version may not know the cluster's feature level.
fn refuse_raised(world: &World, last: &Upgrade) -> Result<(), Rejection> {
    let level = |node: &Node| last.nodes.get(&node.meta.name).map(|known| known.level.max(feature::FIRST));
    let old = world.nodes.values().find(|node| level(node).is_some_and(|level| level < world.level()));
    let Some(node) = old else { return Ok(()) };
    let detail = format!(
        "the cluster has risen to feature level {}, which the earlier version on node {} does not know",
        world.level(),
        node.meta.name
    );
    Err(refuse(
        "feature-level",
        detail,
        "the level rises when an upgrade is over; from then on there is no way back",
    ))
}
