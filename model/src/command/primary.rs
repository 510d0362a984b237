//! Changes of the primary: the leader elects it, users hand it over, and the two nodes of a hand-over report
//! their progress. A command for another epoch than the present one has no effect.

use super::cluster::{put_cluster, the_cluster};
use super::draft::Draft;
use crate::change::{Changes, Collection};
use crate::context::Context;
use crate::name::Name;
use crate::network::probe::{Probe, defects, describe, is_second_choice};
use crate::primary::{Primary, PrimaryPhase, election_obstacle, obstacle};
use crate::rejection::Rejection;
use crate::world::World;

/// A node's report about the role of the primary. It applies only to the epoch that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrimaryReport {
    /// From the target of a hand-over: it is ready to take over.
    Ready,
    /// From the previous primary: it has stopped all services, and will not start them again in this epoch.
    Released,
    /// From the primary: its host is being shut down.
    Leaving,
}

/// The state of the previous primary at an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The leader is certain that its lease has expired. It provides no services any more.
    Lapsed,
    /// It may still be alive, and must give the services up first.
    Alive,
}

/// Elects a primary. `epoch` is the epoch that ends; 0: there was no primary.
pub(super) fn elect(
    world: &World,
    node: &Name,
    epoch: u64,
    ending: Ending,
    reason: &str,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.primary();
    let mut draft = Draft::new(world, format!("make node/{node} the primary: {reason}"), context);
    if old.map_or(0, |old| old.epoch) != epoch {
        return Ok(draft.finish());
    }
    let chosen = world.node(node)?;
    if let Some(rejection) = election_obstacle(world, chosen) {
        return Err(rejection);
    }
    // The node that may provide the services until it has given them up. During a take-over this is not the
    // new primary, because it has not begun to provide them.
    let carries = match old.map(|old| (&old.phase, &old.node)) {
        Some((PrimaryPhase::TakingOver { from }, _)) => Some(from),
        Some((_, holder)) if ending == Ending::Alive => Some(holder),
        _ => None,
    };
    let phase = match carries.filter(|carries| *carries != node) {
        Some(from) => PrimaryPhase::TakingOver { from: from.clone() },
        None => PrimaryPhase::Holding,
    };
    put(&mut draft, node.clone(), epoch + 1, phase, reason.to_owned());
    Ok(draft.finish())
}

/// Hands the role over. Requested by users, and by the leader if the primary is in maintenance. `from`:
/// refuse unless this node is the primary. `to`: None means any other node.
pub(super) fn hand_over(
    world: &World,
    from: Option<&Name>,
    to: Option<&Name>,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let refuse = |rule, subject: String, detail: String, help: &str| {
        Err(Rejection::precondition(rule, subject, detail).help(help))
    };
    for named in [from, to].into_iter().flatten() {
        world.node(named)?;
    }
    let Some(old) = world.primary() else {
        let detail = "there is no primary yet: no voting coordinator is reachable".to_owned();
        return refuse("primary-needed", "cluster".to_owned(), detail, "pvc node list");
    };
    if let Some(from) = from.filter(|from| **from != old.node) {
        let detail = format!("it is not the primary: {} is", old.node);
        return refuse("must-be-primary", format!("node/{from}"), detail, "pvc cluster status");
    }
    if let PrimaryPhase::TakingOver { from } = &old.phase {
        let detail = format!("{} is taking over from {from}", old.node);
        return refuse("hand-over-under-way", "cluster".to_owned(), detail, "try again in a few seconds");
    }
    let is_named = to.is_some();
    let to = match to {
        Some(to) if *to == old.node => {
            let detail = format!("it is already the primary, since epoch {}", old.epoch);
            return refuse("already-primary", format!("node/{to}"), detail, "pvc cluster status");
        }
        Some(to) => to.clone(),
        None => any_other(world, old)?,
    };
    if let Some(rejection) = obstacle(world, world.node(&to)?) {
        return Err(rejection);
    }
    let holder = world.nodes.get(&old.node);
    let present = holder.map(|holder| defects(world, holder)).unwrap_or_default();
    let target = world.node(&to)?;
    let expected = defects(world, target);
    // The role would come back by itself.
    let holder_stays = holder.is_some_and(|holder| obstacle(world, holder).is_none());
    // The other defects are inferred, or may be those of the holder.
    let is_certain =
        expected.difference(&present).any(|probe| matches!(probe, Probe::Floating | Probe::Uplink));
    if is_named && holder_stays && present.is_subset(&expected) && is_certain {
        let detail =
            format!("it can't serve as the primary: {}", describe(target, expected.difference(&present)));
        return refuse("primary-can-serve", format!("node/{to}"), detail, "pvc cluster fault list");
    }
    let summary = format!("hand the primary's role over from node/{} to node/{to}", old.node);
    let mut draft = Draft::new(world, summary, context);
    let reason = match holder {
        // The cluster itself started this hand-over.
        Some(holder) if holder.spec.maintenance && draft.context.actor == "pvc" => {
            format!("{} went into maintenance", old.node)
        }
        Some(holder) if holder.status.leaving.is_some() => format!("the host of {} was shut down", old.node),
        Some(holder) if !present.is_empty() && draft.context.actor == "pvc" => {
            format!("{} could not serve: {}", old.node, describe(holder, &present))
        }
        _ => format!("asked by {}", draft.context.actor),
    };
    change(&mut draft, old, PrimaryPhase::HandingOver { to }, Some(reason));
    Ok(draft.finish_replying(Collection::Cluster, &super::cluster::name()))
}

/// Cancels a hand-over. The primary keeps the role.
pub(super) fn call_off(world: &World, epoch: u64, reason: &str, context: &mut Context) -> Changes {
    let mut draft = Draft::new(world, format!("the primary is not handed over: {reason}"), context);
    if let Some(old) = at(world, epoch).filter(|old| matches!(old.phase, PrimaryPhase::HandingOver { .. })) {
        change(&mut draft, old, PrimaryPhase::Holding, Some(reason.to_owned()));
    }
    draft.finish()
}

/// Handles a node's report.
pub(super) fn reported(
    world: &World,
    node: &Name,
    epoch: u64,
    report: PrimaryReport,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let Some(old) = at(world, epoch) else { return Ok(Changes::default()) };
    match (report, &old.phase) {
        (PrimaryReport::Ready, PrimaryPhase::HandingOver { to }) if to == node => {
            if let Some(obstacle) = obstacle(world, world.node(node)?) {
                return Ok(call_off(world, epoch, &obstacle.to_string(), context));
            }
            let mut draft = Draft::new(world, format!("node/{node} becomes the primary"), context);
            let phase = PrimaryPhase::TakingOver { from: old.node.clone() };
            put(&mut draft, node.clone(), epoch + 1, phase, old.reason.clone());
            Ok(draft.finish())
        }
        (PrimaryReport::Released, PrimaryPhase::TakingOver { from }) if from == node => {
            Ok(released(world, epoch, context))
        }
        (PrimaryReport::Leaving, PrimaryPhase::Holding) if old.node == *node => {
            // There is no other candidate. The node stays the primary as long as it can.
            let Ok(to) = any_other(world, old) else { return Ok(Changes::default()) };
            let mut draft = Draft::new(world, format!("the primary node/{node} goes down"), context);
            let reason = format!("the host of {node} was shut down");
            change(&mut draft, old, PrimaryPhase::HandingOver { to }, Some(reason));
            Ok(draft.finish())
        }
        _ => Ok(Changes::default()),
    }
}

/// The previous primary no longer provides any services, so the new one may begin.
pub(super) fn released(world: &World, epoch: u64, context: &mut Context) -> Changes {
    let Some(old) = at(world, epoch) else { return Changes::default() };
    let PrimaryPhase::TakingOver { from } = &old.phase else { return Changes::default() };
    let mut draft = Draft::new(world, format!("node/{from} has released the primary's role"), context);
    change(&mut draft, old, PrimaryPhase::Holding, None);
    draft.finish()
}

fn at(world: &World, epoch: u64) -> Option<&Primary> {
    world.primary().filter(|primary| primary.epoch == epoch)
}

/// Another node that can be the primary: of those with the fewest defects, the first fit one by name.
fn any_other(world: &World, old: &Primary) -> Result<Name, Rejection> {
    let others = world.nodes.values().filter(|node| node.meta.name != old.node);
    let fit = others
        .filter(|node| obstacle(world, node).is_none())
        .min_by_key(|node| (defects(world, node).len(), is_second_choice(node)));
    fit.map(|node| node.meta.name.clone()).ok_or_else(|| {
        let detail = "no other voting coordinator is reachable";
        let help = "join one, or bring one back: pvc node list";
        Rejection::precondition("other-coordinator-needed", format!("node/{}", old.node), detail).help(help)
    })
}

/// Changes the phase within the same epoch.
fn change(draft: &mut Draft<'_>, old: &Primary, phase: PrimaryPhase, reason: Option<String>) {
    let mut cluster = the_cluster(draft);
    let reason = reason.unwrap_or_else(|| old.reason.clone());
    cluster.status.primary = Some(Primary { phase, reason, ..old.clone() });
    put_cluster(draft, cluster);
}

/// Begins a new epoch.
fn put(draft: &mut Draft<'_>, node: Name, epoch: u64, phase: PrimaryPhase, reason: String) {
    let mut cluster = the_cluster(draft);
    let since = draft.context.now;
    cluster.status.primary = Some(Primary { node, epoch, since, phase, reason });
    put_cluster(draft, cluster);
}
