//! Events of VMs.

use super::{ObjectEvents, Said, because, object_events, said, settings};
use crate::node::Node;
use crate::vm::{ObservedPhase, Placement, Power, Vm};
use crate::world::World;

pub(super) fn events(world: &World, old: Option<&Vm>, new: &Vm) -> Vec<Said> {
    let Some(old) = old else {
        let mut events = vec![said("settings", "created")];
        events.extend(placement(world, None, new));
        return events;
    };
    let mut events = Vec::new();
    if old.meta.name != new.meta.name {
        events.push(said("settings", format!("renamed from {}", old.meta.name)));
    }
    let changes = settings::changes(&old.spec, &new.spec);
    if !changes.is_empty() {
        events.push(said("settings", changes));
    }
    if new.deleting && !old.deleting {
        events.push(said("settings", "it is being removed"));
    }
    let name_task = |event: Said| Said { text: event.text + &for_task(world, old, new), ..event };
    events.extend(power(world, old, new).map(name_task));
    events.extend(migration(old, new));
    events.extend(placement(world, Some(old), new).map(name_task));
    if let (None, Some(waits)) = (&old.waits, &new.waits) {
        events.push(said("placement", format!("it waits{}", because(&waits.reason))));
    }
    events.extend(state(old, new));
    events
}

/// The VMs that were running when the node's host went down. Only its new boot shows that: no daemon was there to report it.
pub(super) fn ended_with_host(before: &World, node: &Node) -> Vec<ObjectEvents> {
    let name = &node.meta.name;
    let old_boot = before.nodes.get(name).map_or("", |old| old.status.facts.boot_id.as_str());
    let new_boot = node.status.facts.boot_id.as_str();
    if old_boot == new_boot || old_boot.is_empty() || new_boot.is_empty() {
        return Vec::new();
    }
    let text = format!("it ended when its host {name} lost power or was restarted");
    before
        .vms_placed_on(name)
        .filter(|vm| before.is_confirmed(vm))
        .filter(|vm| vm.current_observation().is_some_and(|seen| seen.phase == ObservedPhase::Running))
        .map(|vm| object_events(vm.uid(), vm.subject(), vec![said("state", text.as_str())]))
        .collect()
}

/// A later step of a task is decided by a node or the leader, so its event must say who has asked.
fn for_task(world: &World, old: &Vm, new: &Vm) -> String {
    let task = new.task.as_ref().filter(|_| old.task == new.task).and_then(|task| world.tasks.get(task));
    task.map(|task| format!(", for {} of {}", task.label(), task.actor)).unwrap_or_default()
}

fn power(world: &World, old: &Vm, new: &Vm) -> Option<Said> {
    if old.desired != new.desired {
        let text = match new.desired {
            Power::On => "start requested",
            Power::Off => "stop requested",
            Power::Disabled => "disabled",
        };
        return Some(said("power", text));
    }
    if new.release && !old.release && !new.is_proven_off() {
        if let Some(waits) = new.waits.as_ref().filter(|_| old.waits.is_none()) {
            return Some(said("power", format!("stop requested, to start it again: {}", waits.reason)));
        }
        let Some(task) = &new.task else {
            return Some(said("power", "shutdown requested, because its node is being emptied or shut down"));
        };
        if let Some(to) = world.tasks.get(task).and_then(|task| task.kind.target()) {
            return Some(said("power", format!("shutdown requested, for its migration to {to}")));
        }
    }
    let stays =
        old.placement.as_ref().map(|place| &place.node) == new.placement.as_ref().map(|place| &place.node);
    let again = new.boot_generation > old.boot_generation && new.desired == Power::On && stays;
    again.then(|| said("power", "restart requested"))
}

/// The new placement, if the VM has just arrived there by a live migration.
fn arrived<'a>(old: &'a Vm, new: &'a Vm) -> Option<&'a Placement> {
    let migration = old.migration.as_ref().filter(|_| new.migration.is_none())?;
    new.placement.as_ref().filter(|place| place.node == migration.to && !old.placed_on(&place.node))
}

fn migration(old: &Vm, new: &Vm) -> Option<Said> {
    match (&old.migration, &new.migration) {
        (None, Some(to)) => {
            Some(said("placement", format!("its live migration from {} to {} began", to.from, to.to)))
        }
        (Some(was), None) if arrived(old, new).is_some() => {
            Some(said("placement", format!("it migrated live from {} to {}", was.from, was.to)))
        }
        (Some(was), None) => {
            let text = format!("its live migration from {} to {} was not completed", was.from, was.to);
            Some(said("placement", text))
        }
        (Some(was), Some(is)) if is.cancel && !was.cancel => {
            Some(said("placement", format!("its live migration to {} is being cancelled", is.to)))
        }
        (Some(_), Some(_)) | (None, None) => None,
    }
}

fn placement(world: &World, old: Option<&Vm>, new: &Vm) -> Option<Said> {
    let place = new.placement.as_ref()?;
    let from = old.and_then(|old| old.placement.as_ref()).map(|place| &place.node);
    if from == Some(&place.node) || old.is_some_and(|old| arrived(old, new).is_some()) {
        return None;
    }
    let text = match from {
        None => format!("it is placed on {}", place.node),
        Some(from) => {
            let fenced = world.nodes.get(from).is_some_and(|node| node.is_fenced());
            let why = if fenced { ", which was fenced" } else { "" };
            format!("it is placed on {}, after {from}{why}", place.node)
        }
    };
    Some(said("placement", text))
}

fn state(old: &Vm, new: &Vm) -> Option<Said> {
    let now = new.current_observation()?;
    let before = old.current_observation();
    if before.is_some_and(|before| before.phase == now.phase && before.restarts == now.restarts) {
        return None;
    }
    let (node, why) = (&now.node, because(&now.reason));
    let text = match now.phase {
        // The VM arrived by live migration and was running all the time.
        ObservedPhase::Running if before.is_none() && arrived(old, new).is_some() => return None,
        ObservedPhase::Running => format!("it runs on {node}"),
        ObservedPhase::Stopped => format!("it is off on {node}{why}"),
        ObservedPhase::Backoff => {
            format!("it does not run on {node}, and will be restarted after a delay{why}")
        }
        ObservedPhase::Failed => format!("it has failed on {node}{why}"),
        ObservedPhase::Pending if !now.reason.is_empty() => format!("it waits on {node}{why}"),
        ObservedPhase::Pending | ObservedPhase::Starting | ObservedPhase::ShuttingDown => return None,
    };
    Some(said("state", text))
}
