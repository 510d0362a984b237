//! Snapshots of whole VMs: their disks and their settings.
//!
//! What must never happen here: a rollback succeeds, and the VM lacks a disk that it had then.

use std::sync::Arc;

use super::requester::{on_behalf_of, rehearse};
use super::{define, power};
use crate::change::{Changes, Collection, Object};
use crate::claim;
use crate::command::draft::Draft;
use crate::command::storage::snapshots::{self, Act, Request, begin, request_all};
use crate::command::storage::volume::SNAPSHOTS_MAX;
use crate::command::storage::volume_checks::snapshot_exists;
use crate::command::unconfirmed::refuse_uncounted;
use crate::context::Context;
use crate::feature;
use crate::name::Name;
use crate::network::Vni;
use crate::rejection::{Rejection, RejectionKind};
use crate::snapshot::VmSnapshot;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::vm::{Nic, Power, Vm, VmSpec};
use crate::volume::Volume;
use crate::world::World;
use crate::written::listed;

const COPY_STAGE: u32 = 1;
pub(in crate::command) const START_STAGE: u32 = 2;

fn find<'w>(world: &'w World, name: &Name) -> Result<(&'w Vm, Subject), Rejection> {
    let vm = world.vm(name)?;
    feature::refuse_below(world, feature::IMAGES, &vm.subject(), "a snapshot of a VM")?;
    Ok((vm, Subject::Vm { uid: vm.uid(), name: name.clone() }))
}

fn not_found(vm: &Vm, snapshot: &Name, detail: &str) -> Rejection {
    Rejection::new(RejectionKind::NotFound, "must-exist", format!("{}@{snapshot}", vm.subject()), detail)
}

pub(in crate::command) fn take(
    world: &World,
    (name, snapshot): (&Name, &Name),
    memory: bool,
    description: &str,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let (vm, subject) = find(world, name)?;
    define::refuse_deleting(vm)?;
    let volumes: Vec<&Arc<Volume>> = world.writable_disks(vm).collect();
    if volumes.is_empty() {
        return Err(not_found(vm, snapshot, "it has no disk"));
    }
    let foreign = vm.spec.foreign_disks();
    if !foreign.is_empty() {
        let detail =
            format!("a snapshot would lack the disks of its XML that are no volumes: {}", listed(&foreign));
        return Err(Rejection::precondition("snapshot-own-disks", vm.subject(), detail)
            .help("take snapshots of single volumes: pvc storage volume snapshot add"));
    }
    if memory && vm.spec.firmware_disk().is_some_and(|first| first.volume != volumes[0].meta.name) {
        let detail = "memory is saved with a VM's first disk, and its first disk is an image";
        return Err(Rejection::precondition("memory-needs-directory", vm.subject(), detail)
            .help("take the snapshot without --memory"));
    }
    let request = Request { memory, description, ..Request::new(Act::Take, snapshot, Some(vm)) };
    let (mut draft, task) = begin(world, subject, &request, context)?;
    request_all(&mut draft, &task, &volumes, &request)?;
    if world.recorded_snapshot(vm.uid(), snapshot).is_some() {
        return Err(snapshot_exists(format!("{}@{snapshot}", vm.subject())));
    }
    if world.snapshot_records(vm.uid()).count() >= SNAPSHOTS_MAX {
        let detail = format!("a VM has at most {SNAPSHOTS_MAX} snapshots");
        return Err(Rejection::new(RejectionKind::Exhausted, "snapshots-at-most", vm.subject(), detail)
            .help(format!("pvc vm snapshot list {name}")));
    }
    if world.level() >= feature::VM_SNAPSHOTS {
        let all = vm.spec.disks.iter().filter_map(|disk| world.volumes.get(&disk.volume));
        let record = VmSnapshot {
            meta: draft.new_meta(VmSnapshot::key(vm.uid(), &task)),
            name: snapshot.clone(),
            spec: vm.spec.clone(),
            machine_type: vm.machine_type.clone(),
            volumes: all.map(|volume| (volume.meta.name.clone(), volume.meta.uid)).collect(),
            has_parts: volumes.iter().map(|volume| volume.meta.name.clone()).collect(),
        };
        draft.put(Object::VmSnapshot(record));
    }
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// Also from the disks that the VM no longer has.
pub(in crate::command) fn delete(
    world: &World,
    name: &Name,
    snapshot: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let (vm, subject) = find(world, name)?;
    let recorded = world.recorded_snapshot(vm.uid(), snapshot);
    let volumes: Vec<&Arc<Volume>> = match &recorded {
        Some(recorded) => recorded.parts.iter().map(|(volume, _)| *volume).collect(),
        None => world.writable_disks(vm).filter(|volume| volume.snapshot(snapshot).is_some()).collect(),
    };
    let request = Request::new(Act::Delete, snapshot, Some(vm));
    let (mut draft, task) = begin(world, subject, &request, context)?;
    request_all(&mut draft, &task, &volumes, &request)?;
    match recorded.and_then(|recorded| recorded.record) {
        Some(record) => draft.delete(Collection::VmSnapshots, &record.meta.name),
        None if volumes.is_empty() => return Err(not_found(vm, snapshot, "there is no such snapshot")),
        None => {}
    }
    if volumes.is_empty() {
        draft.end_task(&task, TaskState::Succeeded, "");
    }
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

pub(in crate::command) fn roll_back(
    world: &World,
    name: &Name,
    snapshot: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let (vm, subject) = find(world, name)?;
    refuse_host_resources(world, vm, snapshot, context)?;
    let (mut draft, task) = begin(world, subject, &Request::new(Act::RollBack, snapshot, Some(vm)), context)?;
    on_behalf_of(&mut draft, &task, |draft| restore(draft, &task, vm, snapshot))?;
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

pub(in crate::command) fn roll_back_and_start(
    world: &World,
    name: &Name,
    snapshot: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let (vm, subject) = find(world, name)?;
    feature::refuse_below(world, feature::VM_SNAPSHOTS, &vm.subject(), "a rollback with a start")?;
    refuse_host_resources(world, vm, snapshot, context)?;
    let mut draft =
        Draft::new(world, format!("roll back to snapshot {subject}@{snapshot}, and start"), context);
    let task = draft.start_task(TaskKind::VmRollBackAndStart { snapshot: snapshot.clone() }, subject)?;
    // The VM is not powered off for a rollback that would be refused.
    rehearse(&mut draft, &task, |trial| {
        let as_if_off = Vm { desired: Power::Off, placement: None, leaving_disks: Vec::new(), ..vm.clone() };
        trial.put_vm(as_if_off.clone());
        restore(trial, &task, &as_if_off, snapshot)
    })?;
    if vm.desired == Power::On || !vm.is_proven_off() {
        draft.put_vm(power::off(vm, Power::Off, 0));
    }
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// An admin may have given the VM something of the host then, and taken it away since.
fn refuse_host_resources(
    world: &World,
    vm: &Vm,
    snapshot: &Name,
    context: &Context,
) -> Result<(), Rejection> {
    let record = world.recorded_snapshot(vm.uid(), snapshot).and_then(|recorded| recorded.record);
    let files = |spec: &VmSpec| spec.boot.as_ref().map(|boot| (boot.kernel.clone(), boot.initrd.clone()));
    let differs = |then: &VmSpec| {
        !then.raw_xml.is_empty() && then.raw_xml != vm.spec.raw_xml
            || then.boot.is_some() && files(then) != files(&vm.spec)
    };
    if !context.below_admin || !record.is_some_and(|record| differs(&record.spec)) {
        return Ok(());
    }
    let detail = format!("snapshot {snapshot} has another XML or kernel, which only an admin may restore");
    Err(Rejection::new(RejectionKind::Denied, "role-needed", vm.subject(), detail))
}

/// Requests the rollback of the disks. The VM can't start before they are done, and gets its settings of then afterwards.
fn restore(draft: &mut Draft<'_>, task: &Name, old: &Vm, snapshot: &Name) -> Result<(), Rejection> {
    let world = draft.world.clone();
    let recorded = world.recorded_snapshot(old.uid(), snapshot);
    define::refuse_deleting(old)?;
    if let Some(volume) = recorded.iter().flat_map(|recorded| &recorded.missing).next() {
        let detail = format!("its disk {volume}, or that disk's part of the snapshot, was deleted");
        return Err(Rejection::precondition("snapshot-complete", format!("{}@{snapshot}", old.subject()), detail)
            .help(format!("the other disks can be rolled back singly: pvc storage volume snapshot rollback VOLUME {snapshot}")));
    }
    for (volume, _) in recorded.iter().flat_map(|recorded| &recorded.parts) {
        refuse_uncounted(&world, &volume.meta.name)?;
    }
    if recorded.is_some() {
        define::require_off(old, "rolled back").map_err(|refusal| {
            refusal.help(format!(
                "pvc vm snapshot rollback {} {snapshot} --start powers it off before",
                old.meta.name
            ))
        })?;
        draft.require(&claim::idle(old))?;
    }
    rehearse(draft, task, |trial| restore_settings(trial, old, snapshot))?;
    let volumes: Vec<&Arc<Volume>> = match &recorded {
        Some(recorded) => recorded.parts.iter().map(|(volume, _)| *volume).collect(),
        None => world.writable_disks(old).collect(),
    };
    if volumes.is_empty() {
        return Err(not_found(old, snapshot, "it has no disk"));
    }
    request_all(draft, task, &volumes, &Request::new(Act::RollBack, snapshot, Some(old)))?;
    if world.level() < feature::CLAIMS {
        // A leader of an earlier release would end the task without them.
        restore_settings(draft, old, snapshot)?;
    }
    Ok(())
}

fn restore_settings(draft: &mut Draft<'_>, old: &Vm, snapshot: &Name) -> Result<(), Rejection> {
    let world = draft.world.clone();
    define::refuse_deleting(old)?;
    let mut vm = old.clone();
    if let Some(record) = world.recorded_snapshot(old.uid(), snapshot).and_then(|recorded| recorded.record) {
        vm.spec = settings(&world, record, &old.spec);
        if !record.machine_type.is_empty() || vm.spec.machine != old.spec.machine {
            vm.machine_type.clone_from(&record.machine_type);
        }
        // It has been off since the request, but a node that has got it meanwhile may not have confirmed that.
        let off = Vm { placement: old.placement.clone().filter(|_| old.is_proven_off()), ..old.clone() };
        define::require_off(&off, "rolled back")?;
        define::replace(draft, &off, vm)?;
        vm = Vm::clone(&draft.world.vms[&old.meta.name]);
    }
    if let Some(id) = &mut vm.spec.generation_id {
        *id = draft.context.draw_uid();
        draft.put_vm(vm);
    }
    Ok(())
}

/// The outcome of a rollback. None: it waits for its disks. The VM keeps its settings if none of them was written.
fn advance(draft: &mut Draft<'_>, task: &Task, vm: &Vm, snapshot: &Name) -> Option<(TaskState, String)> {
    let name = &task.meta.name;
    let has_written = draft
        .world
        .volumes_of_task(name)
        .any(|volume| volume.status.roll_back.is_none() || volume.unfinished_roll_back().is_some());
    let (state, message) = snapshots::advance(draft, task, Act::RollBack, snapshot)?;
    if !has_written {
        return Some((state, message));
    }
    let has_settings = draft.world.recorded_snapshot(vm.uid(), snapshot).is_some();
    let message = match on_behalf_of(draft, name, |draft| restore_settings(draft, vm, snapshot)) {
        Ok(()) if state == TaskState::Failed && has_settings => {
            format!(
                "{message}; the VM now has the snapshot's settings, without any disks that were added later"
            )
        }
        Ok(()) if state == TaskState::Succeeded => note(&draft.world, vm, snapshot),
        Err(refusal) if state == TaskState::Succeeded => {
            let why = format!("its disks are rolled back, but not its settings: {}", refusal.detail);
            return Some((TaskState::Failed, why));
        }
        _ => message,
    };
    Some((state, message))
}

/// The next step of a rollback without a start.
pub(in crate::command) fn step_without_start(draft: &mut Draft<'_>, task: &Task, vm: &Vm, snapshot: &Name) {
    if let Some((state, message)) = advance(draft, task, vm, snapshot) {
        draft.end_task(&task.meta.name, state, message);
    }
}

/// The spec of then, with the current names of its volumes. Where the VM may run is not rolled back. Nor are its tags,
/// by which backup plans and affinity rules choose it.
fn settings(world: &World, record: &VmSnapshot, current: &VmSpec) -> VmSpec {
    let (home, node_limit) = (current.home.clone(), current.node_limit.clone());
    let mut spec = VmSpec {
        home,
        node_limit,
        generation_id: current.generation_id,
        protected: current.protected,
        tags: current.tags.clone(),
        ..record.spec.clone()
    };
    spec.disks.retain_mut(|disk| {
        // An image has another uid after a move to another pool.
        let image = || world.volumes.get(&disk.volume).filter(|volume| volume.spec.image);
        let Some(volume) = record.volume(world, &disk.volume).or_else(image) else {
            // Its drive stays empty. Any other disk is refused.
            return !disk.cdrom;
        };
        if volume.meta.name != disk.volume {
            disk.pin_serial();
            disk.volume = volume.meta.name.clone();
        }
        if !current.disks.iter().any(|has| has.volume == disk.volume) {
            // The volume is there: it is not to be created again.
            (disk.image, disk.image_snapshot) = (None, None);
        }
        true
    });
    for nic in spec.nics.iter_mut().filter(|nic| replaced_network(world, record, current, nic).is_some()) {
        nic.link_up = false;
        nic.addresses.clear();
    }
    spec
}

/// The number of this NIC's network, if another network has got it since the snapshot, and the VM is not connected to that.
fn replaced_network(world: &World, record: &VmSnapshot, current: &VmSpec, nic: &Nic) -> Option<Vni> {
    let vni = nic.attachment.network()?;
    let is_newer = world.networks.get(&vni.name())?.meta.created > record.meta.created;
    let is_connected = current.nics.iter().any(|has| has.link_up && has.attachment == nic.attachment);
    (is_newer && !is_connected).then_some(vni)
}

/// The message of a rollback that has succeeded.
pub(in crate::command) fn note(world: &World, vm: &Vm, snapshot: &Name) -> String {
    let record = world.recorded_snapshot(vm.uid(), snapshot).and_then(|recorded| recorded.record);
    let mut notes = Vec::new();
    // Earlier releases have taken such snapshots.
    let foreign = record.map_or(&vm.spec, |record| &record.spec).foreign_disks();
    if !foreign.is_empty() {
        notes.push(format!("left out, because only volumes are rolled back: {}", listed(&foreign)));
    }
    if let Some(record) = record {
        for vni in record.spec.nics.iter().filter_map(|nic| replaced_network(world, record, &vm.spec, nic)) {
            notes.push(format!("network {vni} is not the one of the snapshot, so the NIC's link is down"));
        }
    }
    notes.join("; ")
}

/// The next step of a rollback with a start, until the VM is ordered to start.
pub(in crate::command) fn step(draft: &mut Draft<'_>, task: &Task, vm: &Vm, snapshot: &Name) {
    let name = &task.meta.name;
    if task.stage < COPY_STAGE {
        if task.cancel_requested || vm.desired == Power::On {
            return draft.end_task(name, TaskState::Cancelled, "nothing was rolled back");
        }
        if vm.is_proven_off() {
            match on_behalf_of(draft, name, |draft| restore(draft, name, vm, snapshot)) {
                Ok(()) => draft.set_stage(name, COPY_STAGE, ""),
                Err(refusal) => draft.end_task(
                    name,
                    TaskState::Failed,
                    format!("nothing was rolled back: {}", refusal.detail),
                ),
            }
        }
        return;
    }
    match advance(draft, task, vm, snapshot) {
        None => {}
        Some((TaskState::Succeeded, _)) if task.cancel_requested => {
            draft.end_task(name, TaskState::Cancelled, "it is rolled back, and stays off");
        }
        Some((TaskState::Succeeded, _)) => {
            let restored = draft.world.vms[&vm.meta.name].clone();
            // A task of an earlier release has not held the VM.
            let started = claim::require(&draft.world, &claim::idle(vm), Some(name))
                .and_then(|()| power::started(&draft.world, &restored, None, Some(name)));
            match started {
                Ok(started) => {
                    draft.put_vm(Vm { task: Some(name.clone()), ..started });
                    draft.set_stage(name, START_STAGE, "");
                }
                Err(refusal) => draft.end_task(
                    name,
                    TaskState::Failed,
                    format!("it is rolled back, but it can't start: {}", refusal.detail),
                ),
            }
        }
        Some((state, message)) => draft.end_task(name, state, message),
    }
}
