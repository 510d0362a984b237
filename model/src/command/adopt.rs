//! Finds out where guests run after a restore or a recovery.
//!
//! The state of such a cluster is old. A VM that is stored as placed on a node may have been moved or started
//! elsewhere since. Therefore no node gets orders for a VM (`World::is_confirmed`) until its guest has been
//! found. Then the VM is placed on the node where it runs, and continues there. A VM that no node has is off,
//! and stays off until a user starts it, because it may run on a host that this cluster has never known.
//!
//! What must never happen here: a VM is started, stopped or deleted because of the content of a backup.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::{name, put_cluster, raise, the_cluster};
use super::draft::Draft;
use super::guard;
use super::storage::{snapshots, worker};
use super::unconfirmed::NOT_FOUND;
use crate::Uid;
use crate::change::{Changes, Collection, Object};
use crate::context::Context;
use crate::fault;
use crate::feature;
use crate::name::Name;
use crate::node::{Node, NodeRole};
use crate::rejection::Rejection;
use crate::task::TaskState;
use crate::upgrade::UpgradePhase;
use crate::vm::{Disk, Observed, ObservedPhase, Placement, Power, Vm};
use crate::world::World;

/// A guest that a node has found, with the values that are stored in its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CountedGuest {
    pub uid: Uid,
    pub epoch: u64,
    pub boot_generation: u64,
    pub spec_generation: u64,
    /// The UUIDs in the locations of its disks. Those of their volumes are among them. None: not reported.
    pub disks: Option<BTreeSet<Uid>>,
}

/// The quorum was lost permanently, and the data of one surviving coordinator are now the cluster's state.
/// `members`: the ids of the Raft members.
pub(super) fn begin_recovery(
    world: &World,
    recoveries: u64,
    members: &BTreeSet<u64>,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let summary = format!("recover from the loss of the quorum (recovery {recoveries})");
    let mut draft = Draft::new(world, summary, context);
    let mut cluster = the_cluster(&mut draft);
    if cluster.status.recoveries >= recoveries {
        return Ok(draft.finish());
    }
    for old in world.nodes.values() {
        if draft.is_full() {
            return Ok(draft.finish());
        }
        let mut node = Node::clone(old);
        // Their copies of the state belong to another history. Their member ids are never reused.
        if node.spec.role == NodeRole::Coordinator && !members.contains(&node.status.member_id) {
            node.spec.role = NodeRole::Hypervisor;
            node.spec.standby = false;
            node.status.member_id = 0;
        }
        // Another leader may have acknowledged the node's heartbeats since, so what is known about its guard
        // no longer counts.
        guard::forget(&mut node);
        // It may have returned and got VMs since. If it is still silent, it is fenced again.
        node.status.fence.take_if(|fence| fence.denies_lease());
        if node != **old {
            node.meta.updated = draft.context.now;
            draft.put(Object::Node(node));
        }
    }
    let running: Vec<Name> = world.running_tasks().map(|task| task.meta.name.clone()).collect();
    for task in running {
        if draft.is_full() {
            return Ok(draft.finish());
        }
        draft.end_task(
            &task,
            TaskState::Failed,
            "the cluster was recovered in the meantime; check its state, and try again",
        );
    }
    // The guest may have switched since, so both copies of its disk stay.
    for vm in world.vms.values().filter(|vm| vm.disk_move.is_some()) {
        if draft.is_full() {
            return Ok(draft.finish());
        }
        let vm = Vm { disk_move: None, ..Vm::clone(&draft.world.vms[&vm.meta.name]) };
        draft.put_vm(vm);
    }
    // Snapshots and migrations of VMs also hold volumes.
    for volume in world.volumes.values().filter(|volume| volume.status.task.is_some()) {
        if draft.is_full() {
            return Ok(draft.finish());
        }
        let mut volume = crate::Volume::clone(volume);
        volume.status.task = None;
        draft.put_volume(volume);
    }
    for volume in world.volumes.values().filter(|volume| !volume.status.snapshots.is_empty()) {
        if draft.is_full() {
            return Ok(draft.finish());
        }
        worker::change(&mut draft, volume, snapshots::withdraw_requests);
    }
    // VMs may have returned to the host that was being upgraded, so it must not be rebooted.
    if let Some(upgrade) =
        cluster.status.upgrade.as_mut().filter(|upgrade| upgrade.phase == UpgradePhase::Running)
    {
        upgrade.phase = UpgradePhase::Over;
    }
    // Last, because the leader repeats this command, and sends no assignments, until the recovery is recorded.
    cluster.status.recoveries = recoveries;
    cluster.status.incarnation += 1;
    cluster.status.awaited = world.nodes.keys().cloned().collect();
    put_cluster(&mut draft, cluster);
    Ok(draft.finish())
}

/// A node has reported all its guests. VMs that are being looked for are placed where their guests are. The
/// node is asked again until all its guests have been processed. Later reports only release the volumes that they have held.
pub(super) fn count_guests(
    world: &World,
    node: &Name,
    session: u64,
    incarnation: u64,
    guests: &[CountedGuest],
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let stored = world.node(node)?;
    if session != stored.status.session {
        let detail = format!("session {session} has been replaced by {}", stored.status.session);
        return Err(Rejection::precondition("stale-session", format!("node/{node}"), detail));
    }
    let mut draft = Draft::new(world, "", context);
    // Ignore reports of an older incarnation. Before the backup is restored, all guests would be unknown.
    let restoring = world.cluster.as_ref().is_some_and(|cluster| cluster.restoring().is_some());
    if incarnation != world.incarnation() || restoring {
        return Ok(draft.finish());
    }
    if !world.awaits(node) {
        let mut held = stored.status.held_volumes.clone();
        held.retain(|volume, holder| {
            let guest = guests.iter().find(|guest| guest.uid == *holder);
            guest.is_some_and(|guest| guest.disks.as_ref().is_none_or(|disks| disks.contains(volume)))
                && is_unlisted(world, node, *holder, *volume)
        });
        note_held(&mut draft, stored, held);
        return Ok(draft.finish());
    }
    let notes_disks = world.level() >= feature::FOUND_DISKS;
    let mut adopted = Vec::new();
    for guest in guests {
        if draft.is_full() {
            draft.changes.summary = summary(node, &adopted);
            return Ok(draft.finish());
        }
        let Some(vm) = draft.world.vm_by_uid(guest.uid).cloned() else { continue };
        if draft.world.is_confirmed(&vm) {
            found_twice(&mut draft, &vm, node);
            continue;
        }
        // The guest belongs to a placement that had ended before the backup was made. It does not show where
        // the VM runs.
        let outdated = |placed: &Placement| placed.node != *node && placed.epoch > guest.epoch;
        if vm.placement.as_ref().is_some_and(outdated) {
            continue;
        }
        adopted.push(vm.meta.name.clone());
        let mut adopted = adopt(&vm, node, guest, incarnation);
        if let Some(disks) = guest.disks.as_ref().filter(|_| notes_disks) {
            adopted.unfound_disks = unfound_disks(world, &vm, disks);
        }
        draft.put_vm(adopted);
        // A guest starts only after the rollback of its disks has succeeded.
        for volume in world.volumes_of(&vm).filter(|volume| volume.status.roll_back.is_some()) {
            worker::change(&mut draft, volume, |volume| {
                volume.status.roll_back = None;
                volume.status.reason.clear();
            });
        }
    }
    let mut held = BTreeMap::new();
    for guest in guests.iter().filter(|_| notes_disks) {
        let disks = guest.disks.iter().flatten().copied();
        let unlisted = disks.filter(|volume| is_unlisted(&draft.world, node, guest.uid, *volume));
        held.extend(unlisted.map(|volume| (volume, guest.uid)));
    }
    note_held(&mut draft, stored, held);
    draft.changes.summary = summary(node, &adopted);
    no_longer_awaited(&mut draft, node);
    Ok(draft.finish())
}

/// The VM's disks that are not among `found`. No guest writes to a CD.
fn unfound_disks(world: &World, vm: &Vm, found: &BTreeSet<Uid>) -> BTreeSet<Name> {
    let is_found =
        |disk: &Disk| world.volumes.get(&disk.volume).is_some_and(|volume| found.contains(&volume.meta.uid));
    let unfound = vm.spec.disks.iter().filter(|disk| !disk.cdrom && !is_found(disk));
    unfound.map(|disk| disk.volume.clone()).collect()
}

/// Whether this is a volume to which guests can write, and no VM shows that this guest uses it.
fn is_unlisted(world: &World, node: &Name, guest: Uid, volume: Uid) -> bool {
    let vm = world.vm_by_uid(guest).filter(|vm| vm.placed_on(node));
    world.volumes_with_uid(volume).any(|known| !known.spec.image)
        && vm.is_none_or(|vm| world.volumes_of(vm).all(|listed| listed.meta.uid != volume))
}

fn note_held(draft: &mut Draft<'_>, node: &Node, held: BTreeMap<Uid, Uid>) {
    if held != node.status.held_volumes {
        draft.change_node(&node.meta.name, |node| node.status.held_volumes = held);
    }
}

fn summary(node: &Name, adopted: &[Name]) -> String {
    match adopted {
        [] => format!("node/{node} has counted its guests"),
        [one] => format!("adopt vm/{one}, which runs on node/{node}"),
        many => format!("adopt {} VMs, which run on node/{node}", many.len()),
    }
}

/// Changes the VM to match its guest: it runs on this node, and continues to run.
fn adopt(vm: &Vm, node: &Name, guest: &CountedGuest, incarnation: u64) -> Vm {
    let mut vm = vm.clone();
    let known = vm.placement.as_ref().map_or(0, |placement| placement.epoch);
    vm.placement = Some(Placement { node: node.clone(), epoch: known.max(guest.epoch) });
    vm.desired = Power::On;
    // Any other value would cause a restart.
    vm.boot_generation = guest.boot_generation;
    if guest.spec_generation > vm.spec_generation {
        // The spec was changed after the state that this cluster has. The next start applies the known spec.
        vm.spec_generation = guest.spec_generation + 1;
    }
    vm.observed = None;
    vm.intent += 1;
    confirm(vm, incarnation)
}

fn confirm(vm: Vm, incarnation: u64) -> Vm {
    Vm {
        migration: None,
        release: false,
        task: None,
        deleting: false,
        delete_volumes: false,
        confirmed: incarnation,
        waits: None,
        ..vm
    }
}

/// Two guests of the same VM were found. The cluster must not decide which of them to stop.
fn found_twice(draft: &mut Draft<'_>, vm: &Vm, node: &Name) {
    let Some(placed) = vm.placement.as_ref().filter(|placed| placed.node != *node) else { return };
    let name = &vm.meta.name;
    let fault = fault::named("vm-found-twice", name);
    let message = format!("vm {name} was found running on node {} and on node {node}", placed.node);
    let help = format!("both may write to its disks: end one of them on its host, then pvc vm info {name}");
    raise(draft, &fault, &vm.subject(), message, help);
}

/// A user confirms that nothing runs on a node. The cluster no longer waits for its report.
pub(super) fn confirm_off(world: &World, node: &Name, context: &mut Context) -> Result<Changes, Rejection> {
    let subject = format!("node/{node}");
    if !world.awaits(node) {
        let detail = "the cluster does not wait for its VMs";
        return Err(Rejection::precondition("node-awaited", subject, detail).help("see `pvc cluster status`"));
    }
    if world.nodes.get(node).is_some_and(|node| node.is_reachable()) {
        let detail = "it is reachable, and reports what runs on it";
        return Err(Rejection::precondition("node-silent", subject, detail));
    }
    let mut draft = Draft::new(world, format!("confirm that nothing runs on {subject}"), context);
    no_longer_awaited(&mut draft, node);
    Ok(draft.finish_replying(Collection::Cluster, &name()))
}

fn no_longer_awaited(draft: &mut Draft<'_>, node: &Name) {
    let mut cluster = the_cluster(draft);
    cluster.status.awaited.remove(node);
    put_cluster(draft, cluster);
}

/// All nodes have reported. VMs that were not found are marked as off, a limited number at a time.
pub(super) fn settle(world: &World, context: &mut Context) -> Changes {
    let mut draft = Draft::new(world, "", context);
    let waits =
        |cluster: &crate::Cluster| !cluster.status.awaited.is_empty() || cluster.restoring().is_some();
    if world.cluster.as_ref().is_none_or(|cluster| waits(cluster)) {
        return draft.finish();
    }
    let now = draft.context.now;
    for vm in world.unconfirmed_vms() {
        if draft.is_full() {
            break;
        }
        let mut vm = confirm(Vm::clone(vm), world.incarnation());
        vm.intent += 1;
        let on = vm.desired == Power::On;
        let known = vm.placement.as_ref().map(|placement| Observed {
            node: placement.node.clone(),
            epoch: placement.epoch,
            // `Failed` at this boot generation: no daemon starts it again by itself.
            phase: if on { ObservedPhase::Failed } else { ObservedPhase::Stopped },
            reason: if on { NOT_FOUND.to_owned() } else { String::new() },
            seen_intent: vm.intent,
            boot_generation: vm.boot_generation,
            spec_generation: 0,
            restarts: 0,
            since: now,
            removed_disks: BTreeSet::new(),
            applied_devices: 0,
            defers_devices: false,
            paused: false,
            forced_off: false,
            start_refused: false,
        });
        match known {
            Some(known) => vm.observe(known),
            None => vm.observed = None,
        }
        draft.put_vm(vm);
    }
    draft.finish()
}
