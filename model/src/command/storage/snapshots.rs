//! Snapshots of one volume or of several at once: taking one, deleting it, rolling back to it.

use std::sync::Arc;

use super::volume::SNAPSHOTS_MAX;
use super::volume_checks::{
    is_of_task, refuse_image, refuse_temporary, require_idle, require_quiet, require_ready,
    require_rolled_back, snapshot_exists, snapshot_not_found, task_of_snapshot,
};
use super::worker::give_worker;
use crate::change::{Changes, Collection};
use crate::claim::{self, Mode, VolumePart};
use crate::command::backup::view::take_view;
use crate::command::draft::Draft;
use crate::command::unconfirmed::refuse_unfound;
use crate::context::Context;
use crate::feature;
use crate::name::{Name, Uid};
use crate::rejection::{Rejection, RejectionKind};
use crate::snapshot::VmSnapshot;
use crate::storage;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::vm::Vm;
use crate::volume::{RollBack, RollBackPhase, SnapshotLabel, Volume, VolumeSnapshot};
use crate::world::World;
use crate::written::listed;

/// What happens with a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::command) enum Act {
    Take,
    Delete,
    RollBack,
}

impl Act {
    /// None: the task does not work on snapshots alone.
    fn of(kind: &TaskKind) -> Option<(Self, &Name)> {
        match kind {
            TaskKind::VolumeSnapshotCreate { snapshot } | TaskKind::VmSnapshotCreate { snapshot } => {
                Some((Act::Take, snapshot))
            }
            TaskKind::VolumeSnapshotDelete { snapshot } | TaskKind::VmSnapshotDelete { snapshot } => {
                Some((Act::Delete, snapshot))
            }
            TaskKind::VolumeRollBack { snapshot } => Some((Act::RollBack, snapshot)),
            _ => None,
        }
    }

    fn task(self, subject: &Subject, snapshot: Name) -> TaskKind {
        match (self, matches!(subject, Subject::Vm { .. })) {
            (Act::Take, true) => TaskKind::VmSnapshotCreate { snapshot },
            (Act::Take, false) => TaskKind::VolumeSnapshotCreate { snapshot },
            (Act::Delete, true) => TaskKind::VmSnapshotDelete { snapshot },
            (Act::Delete, false) => TaskKind::VolumeSnapshotDelete { snapshot },
            (Act::RollBack, true) => TaskKind::VmRollBack { snapshot },
            (Act::RollBack, false) => TaskKind::VolumeRollBack { snapshot },
        }
    }

    fn in_words(self) -> &'static str {
        match self {
            Act::Take => "take",
            Act::Delete => "delete",
            Act::RollBack => "roll back to",
        }
    }
}

/// What to do with a snapshot of some volumes.
pub(in crate::command) struct Request<'a> {
    pub act: Act,
    pub snapshot: &'a Name,
    /// None: it concerns a single volume.
    pub vm: Option<&'a Vm>,
    /// Save the VM's memory too.
    pub memory: bool,
    pub description: &'a str,
}

impl<'a> Request<'a> {
    pub fn new(act: Act, snapshot: &'a Name, vm: Option<&'a Vm>) -> Self {
        Request { act, snapshot, vm, memory: false, description: "" }
    }
}

pub(in crate::command) fn of_volume(
    world: &World,
    name: &Name,
    request: &Request<'_>,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.volume(name)?;
    let subject = Subject::Volume { uid: old.meta.uid, name: name.clone() };
    let (mut draft, task) = begin(world, subject, request, context)?;
    request_all(&mut draft, &task, &[old], request)?;
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// A draft with the task for this request.
pub(in crate::command) fn begin<'c>(
    world: &World,
    subject: Subject,
    request: &Request<'_>,
    context: &'c mut Context,
) -> Result<(Draft<'c>, Name), Rejection> {
    let Request { act, snapshot, .. } = *request;
    let summary = format!("{} snapshot {subject}@{snapshot}", act.in_words());
    let mut draft = Draft::new(world, summary, context);
    let task = draft.start_task(act.task(&subject, snapshot.clone()), subject)?;
    Ok((draft, task))
}

/// All volumes are changed by one decision, so their snapshots fit together. They belong to the task until it releases them.
pub(in crate::command) fn request_all(
    draft: &mut Draft<'_>,
    task: &Name,
    volumes: &[&Arc<Volume>],
    request: &Request<'_>,
) -> Result<(), Rejection> {
    let id = draft.context.draw_uid();
    let (time, author) = (draft.context.now, draft.context.actor.clone());
    let label = SnapshotLabel { time, author, description: request.description.to_owned() };
    let label = (draft.world.level() >= feature::VM_SNAPSHOTS).then_some(label);
    if !request.description.is_empty() {
        let subject = format!("snapshot/{}", request.snapshot);
        feature::refuse_below(&draft.world, feature::VM_SNAPSHOTS, &subject, "a description")?;
    }
    for old in volumes {
        require_idle(&draft.world, old, Some(task))?;
        let mut volume = asked(&draft.world, old, request, id, label.clone())?;
        draft.require_for_work(&volume, Some(task))?;
        if let Some(vm) = volume.copied_from()
            && request.act == Act::Take
            && !draft.world.keeps_bases(&volume.spec.pool)
        {
            let by = draft.world.task(task)?.label();
            take_view(draft, vm, &by)?;
        }
        volume.status.task = Some(task.clone());
        give_worker(&draft.world, &mut volume);
        draft.put_volume(volume);
    }
    Ok(())
}

/// The volume with the request for its worker.
fn asked(
    world: &World,
    old: &Volume,
    request: &Request<'_>,
    id: Uid,
    label: Option<SnapshotLabel>,
) -> Result<Volume, Rejection> {
    let Request { act, snapshot, vm, memory, .. } = *request;
    let subject = format!("{}@{snapshot}", old.subject());
    let mut volume = Volume::clone(old);
    if act != Act::RollBack {
        volume.clear_past_failure();
    }
    let snapshots = &mut volume.status.snapshots;
    let found = snapshots.iter_mut().find(|one| one.name == *snapshot);
    match (act, found) {
        (Act::Take, Some(_)) => return Err(snapshot_exists(subject)),
        (Act::Take, None) => {
            require_ready(old)?;
            let running = world.running_user(old);
            if let Some(user) = running.filter(|user| user.unfound_disks.contains(&old.meta.name)) {
                refuse_unfound(user)?;
            }
            if running.is_none() {
                require_quiet(world, old)?;
                require_rolled_back(world, old)?;
                if memory {
                    let detail = format!("vm/{} does not run, so it has no memory", vm_name(vm));
                    return Err(Rejection::precondition("vm-must-run", subject, detail)
                        .help("take the snapshot without --memory"));
                }
            }
            // While it deletes a snapshot, the node would copy this disk later than the VM's other disks. And the failure of one that
            // it is still taking would count as that of the new one.
            let awaited = snapshots.iter().filter(|other| running.is_some() || !other.ready);
            let stays = |other: &VolumeSnapshot| {
                Mode::Shared.volume(&old.meta.name, VolumePart::Snapshot(other.name.clone()))
            };
            claim::require(world, &Vec::from_iter(awaited.map(stays)), None)?;
            if snapshots.len() >= SNAPSHOTS_MAX {
                let detail = format!("a volume has at most {SNAPSHOTS_MAX} snapshots");
                return Err(Rejection::new(RejectionKind::Exhausted, "snapshots-at-most", subject, detail)
                    .help("remove one: pvc storage volume snapshot remove"));
            }
            let is_first =
                |vm: &&Vm| vm.spec.firmware_disk().is_some_and(|disk| disk.volume == old.meta.name);
            let with_state = vm.filter(is_first).filter(|vm| memory || storage::remembers(vm));
            if let Some(vm) = with_state {
                storage::require_tpm_in_reach(world, vm)?;
            }
            if memory && world.keeps_bases(&old.spec.pool) {
                let detail = format!(
                    "the memory of VMs can only be saved in a directory, and pool {} is not one",
                    old.spec.pool
                );
                return Err(Rejection::precondition("memory-needs-directory", subject, detail)
                    .help("take the snapshot without --memory"));
            }
            // A snapshot that was renamed may still have this name in the pool. So may one that a restore or a recovery has
            // forgotten, and the worker would report that one as the new one.
            let may_be_forgotten = world.incarnation() > 0
                && world.level() >= feature::VM_SNAPSHOTS
                && task_of_snapshot(world, snapshot).is_none();
            let stored = may_be_forgotten || snapshots.iter().any(|one| one.stored_name() == snapshot);
            snapshots.push(VolumeSnapshot {
                stored_as: stored.then(|| id.to_string().parse().expect("a uid is a name")),
                of_running: running.map(|vm| vm.uid()),
                state_of: with_state.map(Vm::uid),
                memory: memory && with_state.is_some(),
                label,
                ..VolumeSnapshot::new(snapshot.clone(), old.status.size_bytes)
            });
        }
        (Act::Delete, Some(found)) => {
            if old.unfinished_roll_back() == Some(snapshot) {
                require_rolled_back(world, old)?;
            }
            found.deleting = true;
        }
        (Act::RollBack, Some(found)) if found.ready && !found.deleting => {
            feature::refuse_below(world, feature::IMAGES, &subject, "going back to a snapshot")?;
            require_ready(old)?;
            refuse_image(old)?;
            refuse_temporary(world, old, snapshot)?;
            if let Some(node) = world.lost_holder(old) {
                let detail = format!("it is on node {node}, which is fenced or has been removed");
                return Err(Rejection::precondition("node-reachable", subject, detail)
                    .help("wait for the node, or restore a backup: pvc backup restore --replace"));
            }
            require_quiet(world, old)?;
            let state_of = found.state_of.filter(|uid| vm.is_some_and(|vm| vm.uid() == *uid));
            let phase = RollBackPhase::Asked;
            let was_intact = world.level() >= feature::CLAIMS && old.unfinished_roll_back().is_none();
            volume.status.roll_back =
                Some(Box::new(RollBack { snapshot: snapshot.clone(), id, state_of, phase, was_intact }));
            super::bases::void(&mut volume);
        }
        (Act::Delete | Act::RollBack, _) => return Err(snapshot_not_found(old, snapshot)),
    }
    Ok(volume)
}

fn vm_name(vm: Option<&Vm>) -> String {
    vm.map(|vm| vm.meta.name.to_string()).unwrap_or_default()
}

/// How far one volume is.
enum Progress {
    Done,
    Failed(String),
    Waits(String),
}

fn progress(world: &World, volume: &Volume, act: Act, snapshot: &Name) -> Progress {
    let status = &volume.status;
    let found = status.snapshots.iter().find(|one| one.name == *snapshot);
    let waits = || Progress::Waits(world.delay_of(volume));
    match (act, found) {
        (Act::Take, found) if found.is_none_or(|found| found.deleting) => {
            Progress::Failed(status.reason.clone())
        }
        (Act::Take, Some(found)) if found.ready => Progress::Done,
        (Act::Delete, None) => Progress::Done,
        (Act::Take | Act::Delete, _) => waits(),
        (Act::RollBack, _) => match status.roll_back.as_ref().map(|one| one.phase) {
            None | Some(RollBackPhase::Done) => Progress::Done,
            Some(RollBackPhase::Failed | RollBackPhase::NotBegun) => Progress::Failed(status.reason.clone()),
            Some(RollBackPhase::Asked) => waits(),
        },
    }
}

/// The next step of a task about snapshots. Returns false if it is another task.
pub(in crate::command) fn step(draft: &mut Draft<'_>, task: &Task) -> bool {
    let Some((act, snapshot)) = Act::of(&task.kind) else { return false };
    if let Some((state, message)) = advance(draft, task, act, snapshot) {
        if state != TaskState::Succeeded && act == Act::Take {
            let record = VmSnapshot::key(task.subject.uid(), &task.meta.name);
            if draft.world.vm_snapshots.contains_key(&record) {
                draft.delete(Collection::VmSnapshots, &record);
            }
        }
        draft.end_task(&task.meta.name, state, message);
    }
    true
}

/// Releases the task's volumes when all have done their work, and returns the outcome. None: the task waits.
pub(in crate::command) fn advance(
    draft: &mut Draft<'_>,
    task: &Task,
    act: Act,
    snapshot: &Name,
) -> Option<(TaskState, String)> {
    let name = &task.meta.name;
    let world = draft.world.clone();
    let is_given_up = |volume: &Volume| task.cancel_requested && world.lost_holder(volume).is_some();
    for volume in world.volumes_of_task(name).filter(|volume| act == Act::RollBack && is_given_up(volume)) {
        super::worker::change(draft, volume, give_up_roll_back);
    }
    let volumes = volumes_of_task(&draft.world, name);
    let mut failure = volumes.is_empty().then(|| "the volume is gone".to_owned());
    let mut cancelled = false;
    for volume in &volumes {
        match progress(&world, volume, act, snapshot) {
            Progress::Done => {}
            Progress::Failed(why) => failure = failure.or(Some(why)),
            Progress::Waits(_) if task.cancel_requested && act == Act::Take || is_given_up(volume) => {
                cancelled = true
            }
            Progress::Waits(why) => {
                draft.set_stage(name, task.stage, &why);
                return None;
            }
        }
    }
    let rolled_back =
        volumes.iter().filter(|volume| act == Act::RollBack && volume.status.roll_back.is_none());
    let rolled_back = listed(rolled_back.map(|volume| &volume.meta.name));
    if let Some(why) = failure.as_mut().filter(|_| !rolled_back.is_empty()) {
        why.push_str(&format!("; only these disks were rolled back: {rolled_back}"));
    }
    for volume in volumes {
        let mut volume = Volume::clone(&volume);
        volume.status.task = None;
        if volume.unfinished_roll_back().is_none() {
            volume.status.roll_back = None;
        }
        volume.clear_past_failure();
        if act == Act::Take && (cancelled || failure.is_some()) {
            // A snapshot of only some of the disks is of no use.
            let taken = volume.status.snapshots.iter_mut().filter(|one| one.name == *snapshot);
            taken.for_each(|one| one.deleting = true);
            give_worker(&draft.world, &mut volume);
        }
        draft.put_volume(volume);
    }
    Some(match failure {
        Some(why) => (TaskState::Failed, why),
        None if cancelled && act == Act::Delete => {
            (TaskState::Cancelled, "it is still deleted if its node comes back".to_owned())
        }
        None if cancelled => (TaskState::Cancelled, "what was copied is deleted".to_owned()),
        None => (TaskState::Succeeded, String::new()),
    })
}

/// Fails the snapshots that were to be taken of a guest that is gone. Its successor has another state.
pub(in crate::command) fn give_up_live(draft: &mut Draft<'_>, vm: &Vm, reason: &str) {
    let world = draft.world.clone();
    for volume in world.volumes_of(vm).filter(|volume| volume.copied_from() == Some(vm.uid())) {
        super::worker::change(draft, volume, |volume| {
            let snapshots = volume.status.snapshots.iter_mut();
            for snapshot in snapshots.filter(|snapshot| !snapshot.ready && snapshot.of_running.is_some()) {
                snapshot.deleting = true;
            }
            reason.clone_into(&mut volume.status.reason);
        });
    }
}

/// For an old state of the cluster. Its requests may have ended long ago. A repetition would destroy what was written since, or give
/// a snapshot a later content.
pub(in crate::command) fn withdraw_requests(volume: &mut Volume) {
    // A clone may need its task's snapshot. If the pool lacks that, the clone fails.
    volume.status.snapshots.retain(|snapshot| snapshot.ready || is_of_task(snapshot));
    for snapshot in &mut volume.status.snapshots {
        snapshot.deleting = is_of_task(snapshot) && (snapshot.deleting || snapshot.backup_to.is_some());
        snapshot.ready = true;
        snapshot.of_running = None;
    }
    give_up_roll_back(volume);
}

fn give_up_roll_back(volume: &mut Volume) {
    if let Some(asked) = volume.status.roll_back.as_mut().filter(|one| one.phase == RollBackPhase::Asked) {
        asked.phase = RollBackPhase::Failed;
        "it is not known whether its rollback was completed".clone_into(&mut volume.status.reason);
    }
}

fn volumes_of_task(world: &World, task: &Name) -> Vec<Arc<Volume>> {
    world.volumes_of_task(task).cloned().collect()
}
