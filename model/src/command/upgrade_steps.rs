//! The steps of an upgrade. Each decision takes one step, which follows from the objects and from what the leader
//! sees, so that any leader can continue. `upgrade_turn` has the turn of one node.
//!
//! What must never happen here: a node's turn begins while another node has its turn, or a coordinator's turn while
//! another coordinator is away.

use super::cluster::raise;
use super::draft::Draft;
use super::rolling::TURN_TIMEOUT_MS;
use super::upgrade::{STOPPED, refuse_exposing, store};
use super::upgrade_renewal;
use super::upgrade_turn::{Taken, Turn, broken_network_parts, guests, reboots};
use crate::change::Changes;
use crate::context::Context;
use crate::name::Name;
use crate::task::{Subject, Task, TaskState};
use crate::upgrade::{
    HostPackages, NodeUpgrade, Obstacle, Sight, Upgrade, UpgradePhase, UpgradeStep, next, obstacle,
};
use crate::world::World;
use crate::written::counted;

/// Takes the next step of the running upgrade.
pub(super) fn advance(world: &World, sight: &Sight, context: &mut Context) -> Changes {
    let Some(old) = world.last_upgrade().filter(|upgrade| upgrade.phase == UpgradePhase::Running) else {
        return Changes::default();
    };
    let mut draft = Draft::new(world, "", context);
    let mut upgrade = old.clone();
    let cancelled = world.tasks.get(&old.task).is_none_or(|task| task.is_over() || task.cancel_requested);
    upgrade.nodes.retain(|name, _| world.nodes.contains_key(name));
    let current = upgrade.current().map(|(name, _)| name.clone());
    let taken = match &current {
        Some(name) if upgrade.nodes[name].step == UpgradeStep::Renewing => {
            upgrade_renewal::take(&mut upgrade, sight, name, draft.context.now)
        }
        Some(name) => {
            draft.as_requester(&old.task, |draft| match Turn::of(draft, &mut upgrade, sight, name) {
                Some(turn) => turn.take(cancelled),
                None => Ok(Taken::Waits(String::new())),
            })
        }
        None if cancelled => Ok(Taken::Ends(TaskState::Cancelled, done(world, &upgrade))),
        None => choose(&draft, &mut upgrade, sight),
    };
    let tell = |draft: &mut Draft<'_>, why: &str| {
        let message = progress(&upgrade, why, cancelled);
        draft.set_stage(&old.task, 0, &message);
    };
    match taken {
        Ok(Taken::Waits(why)) => tell(&mut draft, &why),
        Ok(Taken::Step(summary)) => {
            draft.changes.summary = summary;
            tell(&mut draft, "");
        }
        Ok(Taken::Ends(state, message)) => {
            draft.changes.summary = "the upgrade is over".to_owned();
            upgrade.phase = UpgradePhase::Over;
            draft.end_task(&old.task, state, message);
        }
        Err(obstacle) => stop(&mut draft, &mut upgrade, &obstacle, cancelled),
    }
    if upgrade != *old {
        store(&mut draft, upgrade);
    }
    draft.finish()
}

/// Stops the upgrade until a user decides how to continue.
fn stop(draft: &mut Draft<'_>, upgrade: &mut Upgrade, obstacle: &Obstacle, cancelled: bool) {
    upgrade.reason.clone_from(&obstacle.why);
    draft.changes.summary = format!("the {} stops: {}", upgrade.noun(), upgrade.reason);
    if cancelled && refuse_exposing(&draft.world).is_ok() {
        upgrade.phase = UpgradePhase::Over;
        return draft.end_task(&upgrade.task, TaskState::Cancelled, upgrade.reason.clone());
    }
    upgrade.phase = UpgradePhase::Stopped;
    let help = format!("{}; then {}", obstacle.help, upgrade.ways_on());
    draft.end_task(&upgrade.task, TaskState::Failed, format!("{}. What helps: {help}", upgrade.reason));
    let fault: Name = STOPPED.parse().expect("a label is a name");
    raise(draft, &fault, "cluster", format!("the {} has stopped: {}", upgrade.noun(), upgrade.reason), help);
}

fn progress(upgrade: &Upgrade, why: &str, cancelled: bool) -> String {
    let count = upgrade
        .nodes
        .values()
        .filter(|node| matches!(node.step, UpgradeStep::Done | UpgradeStep::Renewing))
        .count();
    let mut message = format!("nodes done: {count} of {}", upgrade.nodes.len());
    if let Some((name, node)) = upgrade.current() {
        let doing = match node.step {
            UpgradeStep::Emptying => "its VMs move away",
            UpgradeStep::Yielding => "it hands over its roles",
            UpgradeStep::Installing => "it installs packages",
            UpgradeStep::Rebooting => "it reboots",
            UpgradeStep::Settling => "waiting until it is healthy again",
            UpgradeStep::Returning => "its VMs return",
            UpgradeStep::Renewing => "it renews the API VMs and the host image",
            UpgradeStep::Waiting | UpgradeStep::Done => "",
        };
        message.push_str(&format!("; {name}: {doing}"));
    }
    if !why.is_empty() {
        message.push_str(&format!(" ({why})"));
    }
    if cancelled {
        message.push_str("; cancelled, no other node follows");
    }
    message
}

/// The message at the end.
fn done(world: &World, upgrade: &Upgrade) -> String {
    let is_done = |node: &NodeUpgrade| node.step == UpgradeStep::Done;
    let count = upgrade.nodes.values().filter(|node| is_done(node)).count();
    let left = upgrade.nodes.iter().filter(|(_, node)| !is_done(node));
    let left: Vec<&str> = left.map(|(name, _)| name.as_str()).collect();
    let version =
        if upgrade.back { "the earlier version".to_owned() } else { format!("pvcd {}", upgrade.version) };
    let verb = if upgrade.back { "rolled back" } else { "upgraded" };
    let mut message = match left.as_slice() {
        [] if count < world.nodes.len() => {
            format!("{version} is on {}; the others were not part of this", counted(count, "node"))
        }
        [] => format!("all {count} nodes have {version}"),
        left => format!("{version} is on {}; not {verb}: {}", counted(count, "node"), left.join(", ")),
    };
    // A node that is off stays in maintenance, so that it is not fenced.
    for (name, _) in upgrade.nodes.iter().filter(|(_, node)| node.emptied) {
        message.push_str(&format!("; {name} is still in maintenance: pvc node ready {name}"));
    }
    message
}

/// Chooses the next node, and begins its turn.
fn choose(draft: &Draft<'_>, upgrade: &mut Upgrade, sight: &Sight) -> Result<Taken, Obstacle> {
    let (world, now) = (&draft.world, draft.context.now);
    let Some(node) = next(world, sight) else {
        if let Some(taken) = upgrade_renewal::choose(world, upgrade, now) {
            return Ok(taken);
        }
        let mut message = done(world, upgrade);
        if upgrade.nodes.values().any(|node| node.step != UpgradeStep::Done) {
            message.push_str(if upgrade.back {
                " (off). Roll them back when they are up: pvc cluster upgrade --rollback"
            } else {
                " (off). Upgrade them when they are back, with the same options: pvc cluster upgrade"
            });
        }
        return Ok(Taken::Ends(TaskState::Succeeded, message + &upgrade_renewal::left(upgrade)));
    };
    let name = &node.meta.name;
    let late = now.millis_since(upgrade.since) > TURN_TIMEOUT_MS;
    if let Some(obstacle) = obstacle(world, sight, node, upgrade.options.reboot) {
        return if late {
            Err(obstacle.of(name))
        } else {
            Ok(Taken::Waits(format!("{name} waits: {}", obstacle.why)))
        };
    }
    let Some(host) = sight.hosts.get(name) else {
        let why = "it does not answer questions about its packages";
        let obstacle = Obstacle::new(why, format!("pvc node log {name}")).of(name);
        return if late {
            Err(obstacle)
        } else {
            Ok(Taken::Waits(format!("{name} is asked about its packages")))
        };
    };
    if !host.problem.is_empty() {
        let help = if upgrade.back { "downgrade it by hand" } else { "upgrade it by hand" };
        return Err(Obstacle::new(host.problem.clone(), help).of(name));
    }
    if upgrade.options.all_packages && !upgrade.back && !host.stale.is_empty() {
        return Err(Obstacle::new(host.stale.clone(), "repair `apt-get update` on it").of(name));
    }
    let mut own = upgrade.nodes.get(name).cloned().unwrap_or_default();
    if own.from.is_empty() {
        own.from.clone_from(&host.installed);
    }
    own.since = now;
    own.emptied &= node.spec.maintenance;
    let wanted = upgrade.wanted(&own, host);
    // The host may have been reinstalled or downgraded while the upgrade had stopped.
    if !wanted.is_empty() {
        own.installed = false;
        own.rebooted = false;
    }
    // apt may have failed after it unpacked the packages. They have their versions then, but need the order again.
    let is_unfinished = wanted.is_empty() && host.old_daemon && !own.installed;
    if !is_unfinished {
        own.to = wanted;
    } else if own.to.is_empty() {
        // That was in an upgrade that has been cancelled.
        own.to.clone_from(&host.installed);
    }
    let installs = !own.installed && (!own.to.is_empty() || has_updates(upgrade, host));
    let summary = if installs || reboots(upgrade, &own) || own.emptied || own.order != 0 {
        own.step = if reboots(upgrade, &own) { UpgradeStep::Emptying } else { UpgradeStep::Yielding };
        own.session = node.status.session;
        own.ailing = !node.status.facts.problem.is_empty();
        own.network_problems = broken_network_parts(node).map(|(part, _)| part.clone()).collect();
        own.guests = guests(world, name);
        format!("upgrade node/{name}")
    } else {
        own.step = UpgradeStep::Done;
        upgrade.since = now;
        format!("node/{name} needs no upgrade")
    };
    upgrade.nodes.insert(name.clone(), own);
    Ok(Taken::Step(summary))
}

fn has_updates(upgrade: &Upgrade, host: &HostPackages) -> bool {
    upgrade.options.all_packages && !upgrade.back && host.updates > 0
}

/// Called after other commands: ends a task that no upgrade refers to any more.
pub(super) fn settle(draft: &mut Draft<'_>, task: &Task) {
    debug_assert!(matches!(task.subject, Subject::Cluster { .. }));
    let is_current = draft.world.open_upgrade().is_some_and(|upgrade| upgrade.task == task.meta.name);
    if !is_current {
        draft.end_task(&task.meta.name, TaskState::Failed, "another upgrade has taken its place");
    }
}
