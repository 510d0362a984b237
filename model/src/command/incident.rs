//! Opens incidents in the decision that notices an outage, and completes their records afterwards.
//!
//! What must never happen here: a decision is refused because of its incident.

use std::collections::BTreeSet;

use super::draft::Draft;
use crate::bmc::PowerOrder;
use crate::change::{Changes, Collection, Object};
use crate::context::Context;
use crate::feature;
use crate::fence::{ProofKind, is_worked_on};
use crate::incident::{Fate, Incident, IncidentKind, IncidentVm, KEPT, VMS_MAX};
use crate::name::Name;
use crate::node::{Node, Reachability};
use crate::phase::{VmPhase, vm_phase};
use crate::task::{Task, TaskKind, TaskState};
use crate::time::Timestamp;
use crate::vm::{ObservedPhase, Power, Vm};
use crate::world::World;

/// A node is unreachable after so long without a heartbeat.
const GRACE_MS: u64 = 3000;
/// A node that is back has reported its guests within this time.
const REPORTED_SECONDS: u64 = 8;
/// After the end, VMs that stay down are no longer waited for.
const CLOSED_SECONDS: u64 = 300;
/// The return of a quorum shows the outages of hosts within this time.
const SAME_OUTAGE_SECONDS: u64 = 60;
/// A host that has lost its power is missed within this time, also if it was the leader.
const MISSED_SECONDS: u64 = 15;

/// Adds the incidents that the changes of nodes mean.
pub(super) fn note(before: &World, changes: Changes, context: &mut Context) -> Changes {
    let of_node = |object: &Object| {
        let Object::Node(new) = object else { return None };
        let old = before.nodes.get(&new.meta.name).filter(|old| old.meta.uid == new.meta.uid)?;
        Some((old, Sign::of(before, old, new)?))
    };
    // A command concerns the outage of one node.
    let found = changes.puts().iter().find_map(of_node).filter(|_| before.level() >= feature::INCIDENTS);
    let Some((node, sign)) = found else { return changes };
    let mut draft = Draft::after(before, changes, context);
    note_sign(&mut draft, before, node, sign);
    draft.finish()
}

#[derive(Clone, Copy, PartialEq)]
enum Sign {
    Unreachable,
    Fence,
    Boot,
}

impl Sign {
    fn of(world: &World, old: &Node, new: &Node) -> Option<Self> {
        let (was, is) = (&old.status, &new.status);
        let is_planned = || {
            was.leaving.as_ref().is_some_and(|it| it.excuses(Default::default())) || is_worked_on(world, old)
        };
        let boots = [&was.facts.boot_id, &is.facts.boot_id];
        if is.fences > was.fences {
            (!is_worked_on(world, old) && was.reachability != Reachability::NeverSeen).then_some(Sign::Fence)
        } else if old.is_reachable() && is.reachability == Reachability::Unreachable {
            (!is_planned()).then_some(Sign::Unreachable)
        } else {
            let has_booted = boots[0] != boots[1] && boots.iter().all(|id| !id.is_empty());
            // Without it, the node's return would disprove the BMC that has read its power as off.
            let is_awaited = || {
                let mut open =
                    world.open_incidents().filter(|incident| incident.node() == Some(&old.meta.name));
                open.any(|incident| !incident.host_restarted)
            };
            (has_booted && (!is_planned() || is_awaited())).then_some(Sign::Boot)
        }
    }
}

fn note_sign(draft: &mut Draft<'_>, before: &World, node: &Node, sign: Sign) {
    let (name, now) = (&node.meta.name, draft.context.now);
    let open = before.open_incidents().find(|it| it.node() == Some(name));
    match open.cloned() {
        Some(open) if sign == Sign::Boot && !open.host_restarted => {
            return put(draft, Incident { host_restarted: true, ..open });
        }
        Some(open) if open.ended.is_none() => return,
        Some(open) => put(draft, Incident { closed: true, ..open }),
        None => {}
    }
    let began = match sign {
        Sign::Unreachable => Timestamp(now.0.saturating_sub(GRACE_MS)),
        Sign::Fence if !node.is_reachable() => node.status.since,
        Sign::Fence | Sign::Boot => now,
    };
    let incident = new(
        draft,
        IncidentKind::Node,
        [name.clone()].into(),
        began,
        before.vms_placed_on(name).map(AsRef::as_ref),
    );
    // A new pvcd opens its session before its first heartbeat, so the node may be missed in between.
    let is_new_session = node.status.session_began.is_some_and(|time| (began..=now).contains(&time));
    let session = node.status.session.saturating_sub(u64::from(is_new_session));
    put(draft, Incident { host_restarted: sign == Sign::Boot, session, ..incident });
}

fn new<'v>(
    draft: &mut Draft<'_>,
    kind: IncidentKind,
    nodes: BTreeSet<Name>,
    began: Timestamp,
    vms: impl Iterator<Item = &'v Vm>,
) -> Incident {
    let running = |vm: &Vm| {
        let seen = vm.current_observation()?;
        // The nodes may report their guests' restarts before the new leader reports the outage.
        let is_restarting = kind == IncidentKind::Quorum && seen.since >= began;
        if seen.phase != ObservedPhase::Running && !is_restarting {
            return None;
        }
        let (uid, name, restarts) = (vm.uid(), vm.meta.name.clone(), seen.restarts);
        Some(IncidentVm { uid, name, fate: Fate::Unknown, node: None, since: None, restarts })
    };
    let mut running = vms.filter_map(running);
    let (vms, more_vms) = (running.by_ref().take(VMS_MAX).collect(), running.count() as u32);
    let surplus = (draft.world.incidents.len() + 1).saturating_sub(KEPT);
    let oldest: Vec<Name> = draft
        .world
        .incidents
        .values()
        .filter(|it| it.closed)
        .take(surplus)
        .map(|it| it.meta.name.clone())
        .collect();
    oldest.iter().for_each(|name| draft.delete(Collection::Incidents, name));
    // Names sort by time.
    let name = format!("{:010}-{:04x}", draft.context.now.0 / 1000, draft.context.draw() as u16);
    let meta = draft.new_meta(name.parse().expect("digits and a hyphen are a name"));
    let (cause, fenced) = (String::new(), None);
    Incident {
        meta,
        kind,
        nodes,
        began,
        ended: None,
        closed: false,
        cause,
        host_restarted: false,
        fenced,
        session: 0,
        vms,
        more_vms,
    }
}

fn put(draft: &mut Draft<'_>, mut incident: Incident) {
    incident.meta.updated = draft.context.now;
    draft.put(Object::Incident(incident));
}

/// From a new leader that has had no quorum since `began`. `missing`: empty if all coordinators were off.
pub(super) fn quorum_is_back(
    world: &World,
    began: Timestamp,
    missing: &BTreeSet<Name>,
    context: &mut Context,
) -> Changes {
    let mut draft = Draft::new(world, "", context);
    let is_known =
        world.incidents.values().any(|it| it.kind == IncidentKind::Quorum && it.ended > Some(began));
    if is_known || was_planned(world, began) || world.level() < feature::INCIDENTS {
        return draft.finish();
    }
    let has_incident = |node: &Node| world.open_incidents().any(|open| open.node() == Some(&node.meta.name));
    let guarded = world.nodes.values().filter(|node| node.relied_guard().is_some() && !has_incident(node));
    let vms = guarded.flat_map(|node| world.vms_placed_on(&node.meta.name));
    let incident = new(&mut draft, IncidentKind::Quorum, missing.clone(), began, vms.map(AsRef::as_ref));
    let cause = match missing.iter().map(Name::as_str).collect::<Vec<_>>()[..] {
        [] => "a majority of the coordinators was off".to_owned(),
        ref names => format!("{} did not answer", names.join(" and ")),
    };
    let ended = Some(draft.context.now);
    put(&mut draft, Incident { ended, cause, ..incident });
    draft.finish()
}

/// Hosts that are back no longer count as leaving, so the task of a shutdown counts too.
fn was_planned(world: &World, lost: Timestamp) -> bool {
    let voters = || world.nodes.values().filter(|node| crate::primary::votes(node));
    let is_shutdown = |task: &Task| {
        matches!(task.kind, TaskKind::ClusterShutdown { .. })
            && task.state == TaskState::Succeeded
            && task.ended.is_some_and(|end| end.0.abs_diff(lost.0) <= SAME_OUTAGE_SECONDS * 1000)
    };
    voters().filter(|node| node.status.leaving.is_some()).count() * 2 > voters().count()
        || world.tasks.values().any(|task| is_shutdown(task))
}

/// Level-triggered: brings the open incidents up to date.
pub(super) fn advance(world: &World, context: &mut Context) -> Changes {
    let mut draft = Draft::new(world, "", context);
    for old in world.open_incidents() {
        let new = advanced(world, old, draft.context.now);
        if new != *old && !draft.is_full() {
            put(&mut draft, new);
        }
    }
    draft.finish()
}

fn advanced(world: &World, old: &Incident, now: Timestamp) -> Incident {
    let mut new = old.clone();
    if let Some(name) = old.node() {
        follow_node(world, &mut new, world.nodes.get(name).map(AsRef::as_ref), now);
    }
    let has_ended_for = |seconds| new.ended.is_some_and(|end| end.is_older_than(seconds, now));
    let (is_reported, is_late) = (has_ended_for(REPORTED_SECONDS), has_ended_for(CLOSED_SECONDS));
    let was_stopped = new.host_restarted || new.fenced.is_some();
    let restarts_from = if old.kind == IncidentKind::Quorum { old.began } else { old.meta.created };
    for entry in new.vms.iter_mut().filter(|entry| !entry.fate.is_final()) {
        let vm = world.vm_by_uid(entry.uid);
        let Some(vm) = vm.filter(|vm| vm.desired == Power::On) else {
            let is_lost = vm.is_some_and(|vm| world.lost_migration(vm).is_some());
            entry.fate = if is_lost { Fate::Down } else { Fate::Off };
            continue;
        };
        let seen = vm.current_observation().filter(|seen| seen.phase == ObservedPhase::Running);
        match (vm_phase(world, vm).0, seen) {
            (VmPhase::Unknown, _) if was_stopped => entry.fate = Fate::Down,
            (VmPhase::Unknown, _) => {}
            (_, None) => entry.fate = Fate::Down,
            (_, Some(seen)) if seen.since >= restarts_from => {
                (entry.fate, entry.node, entry.since) =
                    (Fate::Restarted, Some(seen.node.clone()), Some(seen.since));
            }
            (_, Some(seen)) if seen.restarts != entry.restarts || is_reported && was_stopped => {
                (entry.fate, entry.node) = (Fate::Restarted, Some(seen.node.clone()));
            }
            (_, Some(_)) if is_reported => entry.fate = Fate::Unharmed,
            (_, Some(_)) => {}
        }
    }
    new.closed = is_late || is_reported && new.are_vms_settled();
    new
}

fn follow_node(world: &World, incident: &mut Incident, node: Option<&Node>, now: Timestamp) {
    let created = incident.meta.created;
    // Without a quorum, nobody has noticed the outage.
    let hides = |quorum: &&std::sync::Arc<Incident>| {
        let is_close = |end: Timestamp| end.0.abs_diff(created.0) <= SAME_OUTAGE_SECONDS * 1000;
        // An outage that began with a missed heartbeat is a later one.
        let has_booted_since =
            incident.host_restarted && incident.began == created && quorum.nodes.is_empty();
        let was_never_back = quorum.ended.is_some_and(|end| created.0 <= end.0 + 3 * GRACE_MS);
        quorum.kind == IncidentKind::Quorum
            && quorum.ended.is_some_and(is_close)
            && (has_booted_since || was_never_back)
    };
    let hidden_since = world.incidents.values().filter(hides).map(|quorum| quorum.began).min();
    incident.began = incident.began.min(hidden_since.unwrap_or(incident.began));
    let Some(node) = node else {
        incident.ended.get_or_insert(now);
        return;
    };
    let fence = node.status.fence.as_ref();
    if let Some((fence, proof)) =
        fence.and_then(|it| Some((it, it.proof.as_ref()?))).filter(|(_, it)| it.at >= created)
    {
        incident.fenced = Some((proof.at, proof.kind));
        incident.cause.clone_from(&fence.reason);
        if proof.kind == ProofKind::Power && fence.order_seconds > 0 {
            incident.cause.push_str("; PVC has ordered its power off");
        }
    }
    if node.is_reachable() && !node.is_denied_lease() {
        incident.ended.get_or_insert(if node.status.since >= created { node.status.since } else { now });
    }
    if incident.fenced.is_none() && incident.ended.is_some() {
        let cause = match (incident.host_restarted, node.status.session != incident.session) {
            (true, _) => "its host lost power, crashed or was reset",
            (false, true) => "its pvcd was restarted",
            (false, false) => "its network was interrupted, or its host was frozen",
        };
        cause.clone_into(&mut incident.cause);
    }
    let has_cut_power = |task: &Task| {
        task.subject.uid() == node.meta.uid
            && task.kind.power().is_some_and(|change| change.order != PowerOrder::On)
            && task.state == TaskState::Succeeded
            && task.started <= created
            && task.ended.is_some_and(|end| created <= end.plus_seconds(MISSED_SECONDS))
    };
    if let Some(task) = world.tasks.values().find(|task| has_cut_power(task)) {
        incident.cause = format!("{} has cut its power", task.actor);
    }
}
