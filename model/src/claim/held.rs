//! What each kind of task, and each kind of work on a volume, holds.

use super::Mode::{Exclusive, Shared, Yielding};
use super::VmPart::{Definition, Disks, Place, Power, Qemu, View};
use super::VolumePart::{Attachment, Content, Existence, Location, Snapshot};
use super::{Claim, NodePart, RepositoryPart, VolumePart, idle};
use crate::backup::{BackupTask, Work};
use crate::name::Name;
use crate::task::{Subject, Task, TaskKind};
use crate::vm::{self, MigrationMethod, Vm};
use crate::volume::{RollBackPhase, Volume, VolumePhase, VolumeSnapshot};
use crate::world::World;

/// What the task holds from its present stage on. A new task must get all of it.
///
/// Besides, a task holds the `Work` of each volume that names it, and that work has claims of its own: [`of_work`].
pub fn of_task(world: &World, task: &Task) -> Vec<Claim> {
    let uid = task.subject.uid();
    let vm = world.vm_by_uid(uid).map(AsRef::as_ref);
    let subject = task.subject.name();
    let whole = |parts: &[VolumePart]| -> Vec<Claim> {
        subject
            .iter()
            .flat_map(|volume| parts.iter().map(|part| Exclusive.volume(volume, part.clone())))
            .collect()
    };
    let node = |part| subject.iter().map(|node| Exclusive.node(node, part)).collect();
    let mut claims = match &task.kind {
        TaskKind::VmStart
        | TaskKind::VmShutdown
        | TaskKind::VmStop
        | TaskKind::VmRestart
        | TaskKind::VmDisable
        | TaskKind::VmDelete => vec![Exclusive.vm(uid, Power)],
        TaskKind::VmMigrate { method, .. }
        | TaskKind::VmUnmigrate { method, .. }
        | TaskKind::VmMove { method, .. }
        | TaskKind::VmRebalance { method, .. } => {
            let of_vm = vm.into_iter().flat_map(|vm| of_migration(world, vm, *method));
            of_vm.chain(own_volumes(world, task)).collect()
        }
        TaskKind::VmClone { .. } => {
            let sources = vm.into_iter().flat_map(|clone| &clone.spec.disks);
            let sources = sources.filter_map(|disk| world.volumes.get(disk.image.as_ref()?));
            let snapshots = sources.filter_map(|source| temporary_snapshot(world, task, source));
            unfinished(task, vm).into_iter().chain(snapshots).chain(own_volumes(world, task)).collect()
        }
        TaskKind::VmImport { .. } | TaskKind::VmAdopt => {
            unfinished(task, vm).into_iter().chain(own_volumes(world, task)).collect()
        }
        TaskKind::VmExport { off_at, .. } => reading(world, task, vm, off_at.is_some()),
        // It starts nothing any more, and may wait for a dead host. So the VM can be removed.
        TaskKind::VmRollBackAndStart { .. } if task.cancel_requested && !task.is_starting() => {
            during_rollback(world, task, vm)
        }
        TaskKind::VmRollBackAndStart { snapshot } => {
            let mut claims = Vec::new();
            if let Some(vm) = vm.filter(|_| !task.is_starting()) {
                claims = before_rollback(world, vm, snapshot);
            }
            claims.push(Exclusive.vm(uid, Power));
            claims
        }
        TaskKind::VmRollBack { .. } => during_rollback(world, task, vm),
        // They work only through their volumes.
        TaskKind::VmSnapshotCreate { .. }
        | TaskKind::VmSnapshotDelete { .. }
        | TaskKind::VolumeSnapshotCreate { .. }
        | TaskKind::VolumeSnapshotDelete { .. }
        | TaskKind::VolumeRollBack { .. }
        | TaskKind::VolumeCreate => Vec::new(),
        TaskKind::VolumeResize => whole(&[VolumePart::Work]),
        TaskKind::VolumeDelete => whole(&[Existence, VolumePart::Work]),
        TaskKind::VolumeRelease => whole(&[VolumePart::Work, Existence]),
        TaskKind::VolumeAdopt => own_volumes(world, task).collect(),
        TaskKind::VolumeMove { .. } => {
            let mut claims = whole(&[VolumePart::Work, Location]);
            claims.extend(subject.into_iter().flat_map(|volume| live_disk_move(world, task, volume)));
            claims.extend(subject.and_then(|volume| offline_disk_move(world, task, volume)));
            claims.extend(own_volumes(world, task));
            claims
        }
        // A start on another node would count as a failure of its script. Once the VM runs, it is an ordinary one.
        TaskKind::ImageBuild { .. } => {
            let starting = vm.filter(|vm| vm.should_run() && !vm.has_guest());
            starting.map(|vm| Yielding.vm(vm.uid(), Power)).into_iter().collect()
        }
        // Its guest may migrate or restart meanwhile, without the disk. But a local volume would have to come along.
        TaskKind::VmAttach { volume } => {
            let local = world.volumes.get(volume).filter(|volume| volume.spec.node.is_some());
            local.map(|_| Yielding.volume(volume, Location)).into_iter().collect()
        }
        TaskKind::NodeFlush { .. } | TaskKind::NodeShutdown { .. } | TaskKind::NodeReady { .. } => {
            node(NodePart::Maintenance)
        }
        TaskKind::NodePower(_) => node(NodePart::Power),
        // They work through the tasks that they start, or with Ceph.
        TaskKind::ClusterBalance
        | TaskKind::ClusterShutdown { .. }
        | TaskKind::ClusterUpgrade
        | TaskKind::ClusterNetwork
        | TaskKind::ClusterTest
        | TaskKind::OsdReplace { .. } => Vec::new(),
        TaskKind::Backup(job) => of_job(world, task, vm, job),
    };
    let volumes = world.volumes_of_task(&task.meta.name);
    claims.extend(volumes.map(|volume| Exclusive.volume(&volume.meta.name, VolumePart::Work)));
    claims
}

/// What the volume's pending work holds. It may have no task: the disks of a new VM, or work that a recovery has left.
pub fn of_work(world: &World, volume: &Volume) -> Vec<Claim> {
    let name = &volume.meta.name;
    let status = &volume.status;
    let mut claims = Vec::new();
    if let Some(source) = volume.pending_source() {
        claims.push(match &source.snapshot {
            Some(snapshot) => Shared.volume(&source.volume, Snapshot(snapshot.clone())),
            None => Shared.volume(&source.volume, Content),
        });
        claims.extend([Existence, Location].map(|part| Shared.volume(&source.volume, part)));
    }
    if status.phase != VolumePhase::Ready {
        return claims;
    }
    for snapshot in &status.snapshots {
        match snapshot.of_running {
            // QEMU may still be taking it. A deletion that keeps failing must not hold the VM.
            Some(vm) if snapshot.deleting && !snapshot.ready && status.reason.is_empty() => {
                claims
                    .extend([Exclusive.volume(name, Snapshot(snapshot.name.clone())), Shared.vm(vm, Place)]);
            }
            _ if snapshot.deleting => claims.push(Exclusive.volume(name, Snapshot(snapshot.name.clone()))),
            _ if snapshot.ready => {}
            Some(vm) => {
                claims.extend([Shared.vm(vm, Power), Shared.vm(vm, Qemu), Shared.volume(name, Attachment)]);
            }
            None => claims.push(Shared.volume(name, Content)),
        }
    }
    if status.roll_back.as_ref().is_some_and(|asked| asked.phase == RollBackPhase::Asked) {
        claims.push(Exclusive.volume(name, Content));
    }
    // No live migration during a resize: the target's QEMU would not notify the guest of the new size. Nor does one that moves a disk.
    // A failing resize is retried without end, so it must not block migrations.
    if status.size_bytes < volume.spec.size_bytes && status.reason.is_empty() {
        let users = world.users_of_volume(name).filter_map(|user| world.vms.get(user));
        claims.extend(users.flat_map(|user| [Place, Qemu].map(|part| Shared.vm(user.uid(), part))));
    }
    claims
}

/// What a move of the VM to another node holds.
pub fn of_migration(world: &World, vm: &Vm, method: MigrationMethod) -> Vec<Claim> {
    if vm.desired != vm::Power::On {
        return idle(vm).to_vec();
    }
    let mut claims = vec![Exclusive.vm(vm.uid(), Power)];
    if method == MigrationMethod::Live {
        claims.push(Exclusive.vm(vm.uid(), Place));
        for volume in world.local_volumes(vm) {
            claims.extend([VolumePart::Work, Location].map(|part| Exclusive.volume(&volume.meta.name, part)));
        }
    }
    claims
}

/// No VM gets a volume that the task may delete again. Nothing is copied from it either: it may be half written, and its name may
/// pass to other data.
fn own_volumes<'w>(world: &'w World, task: &'w Task) -> impl Iterator<Item = Claim> + 'w {
    let is_source = |volume: &Volume| match task.kind {
        TaskKind::VolumeMove { .. } => task.subject.name() == Some(&volume.meta.name),
        TaskKind::VmClone { .. } => volume.status.made_with != Some(task.subject.uid()),
        _ => false,
    };
    let own = world.volumes_of_task(&task.meta.name).filter(move |volume| !is_source(volume));
    own.flat_map(|volume| {
        [Shared.volume(&volume.meta.name, Attachment), Exclusive.volume(&volume.meta.name, Location)]
    })
}

/// The task makes or replaces the VM's disks, and may start it then.
fn unfinished(task: &Task, vm: Option<&Vm>) -> Vec<Claim> {
    let uid = task.subject.uid();
    let is_test = task.kind.backup().is_some_and(|job| job.work.test().is_some());
    let is_complete = !is_test && vm.is_some_and(|vm| vm.desired == vm::Power::On);
    let definition = (!is_complete).then(|| Exclusive.vm(uid, Definition));
    definition.into_iter().chain([Exclusive.vm(uid, Power)]).collect()
}

/// A snapshot can't follow its volume to another pool or node. One that only a lost host can delete must not prevent a restore.
fn temporary_snapshot(world: &World, task: &Task, volume: &Volume) -> Option<Claim> {
    let is_left = |snapshot: &VolumeSnapshot| snapshot.deleting && world.lost_holder(volume).is_some();
    own_snapshot(task, volume)
        .filter(|snapshot| !is_left(snapshot))
        .map(|_| Shared.volume(&volume.meta.name, Location))
}

fn own_snapshot<'v>(task: &Task, volume: &'v Volume) -> Option<&'v VolumeSnapshot> {
    volume.status.snapshots.iter().find(|snapshot| snapshot.owner().as_ref() == Some(&task.meta.name))
}

/// An export or a backup. `is_direct`: it reads the disks of a VM that is off, without a snapshot.
fn reading(world: &World, task: &Task, vm: Option<&Vm>, is_direct: bool) -> Vec<Claim> {
    let Some(vm) = vm else { return Vec::new() };
    let mut claims: Vec<Claim> =
        world.writable_disks(vm).filter_map(|volume| temporary_snapshot(world, task, volume)).collect();
    if task.stage > Work::TRANSFER_STAGE {
        return claims;
    }
    // A plan tries again, so no user waits for it.
    let is_planned =
        task.kind.backup().is_some_and(|job| matches!(job.work, Work::Create { plan: Some(_), .. }));
    let mode = if is_planned { Yielding } else { Shared };
    claims.push(mode.vm(vm.uid(), Disks));
    let has_view = |volume: &Volume| {
        own_snapshot(task, volume).is_some_and(|snapshot| snapshot.backup_to.is_some() && !snapshot.copied)
            && !world.keeps_bases(&volume.spec.pool)
    };
    if world.writable_disks(vm).any(|volume| has_view(volume)) {
        claims.extend([Yielding.vm(vm.uid(), Power), mode.vm(vm.uid(), View)]);
    } else if is_direct {
        claims.push(Yielding.vm(vm.uid(), Power));
    }
    claims
}

/// From the power-off to the start, nothing may get in that would prevent the rollback or the start.
fn before_rollback(world: &World, vm: &Vm, snapshot: &Name) -> Vec<Claim> {
    let volumes: Vec<&Name> = match world.recorded_snapshot(vm.uid(), snapshot) {
        Some(recorded) => recorded.parts.iter().map(|(volume, _)| &volume.meta.name).collect(),
        None => world.writable_disks(vm).map(|volume| &volume.meta.name).collect(),
    };
    let mut claims = idle(vm).to_vec();
    claims.push(Shared.vm(vm.uid(), Disks));
    for volume in volumes {
        claims.extend([VolumePart::Work, Content].map(|part| Exclusive.volume(volume, part)));
        claims.push(Shared.volume(volume, Attachment));
    }
    claims
}

/// The VM gets the snapshot's settings last. Until then it can't start, and no other VM takes a disk that it gets back.
fn during_rollback(world: &World, task: &Task, vm: Option<&Vm>) -> Vec<Claim> {
    let Some(vm) = vm.filter(|vm| !vm.deleting) else { return Vec::new() };
    let mut claims = Vec::new();
    for volume in world.volumes_of_task(&task.meta.name).map(|volume| &volume.meta.name) {
        claims.push(Shared.volume(volume, Content));
        if vm.volume_names().all(|attached| attached != volume) {
            claims.extend([Shared.volume(volume, Attachment), Shared.vm(vm.uid(), Power)]);
        }
    }
    claims
}

/// The copy holds its source only until it is complete, but the exchange may be a later decision.
fn offline_disk_move(world: &World, task: &Task, volume: &Name) -> Option<Claim> {
    let mut copies = world.volumes_of_task(&task.meta.name).filter(|copy| copy.meta.name != *volume);
    let is_complete =
        copies.any(|copy| copy.spec.clone_of.is_some() && copy.status.phase == VolumePhase::Ready);
    is_complete.then(|| Shared.volume(volume, Content))
}

fn live_disk_move(world: &World, task: &Task, volume: &Name) -> Vec<Claim> {
    let user = world.volume_user(volume).and_then(|user| world.vms.get(user));
    let moving = user.filter(|vm| vm.disk_move.as_ref().is_some_and(|moving| moving.task == task.meta.name));
    let Some(vm) = moving.or_else(|| world.running_user(world.volumes.get(volume)?)) else {
        return Vec::new();
    };
    vec![Shared.vm(vm.uid(), Power), Exclusive.vm(vm.uid(), Qemu), Exclusive.vm(vm.uid(), Disks)]
}

fn of_job(world: &World, task: &Task, vm: Option<&Vm>, job: &BackupTask) -> Vec<Claim> {
    let repository = &job.repository;
    let alone = |kind| vec![Exclusive.repository(repository, RepositoryPart::Job(kind))];
    let mut claims = match &job.work {
        Work::Create { off_at, .. } => reading(world, task, vm, off_at.is_some()),
        Work::Restore { backup, replaces, .. } => {
            let mut claims = vec![Shared.repository(repository, RepositoryPart::Backup(backup.clone()))];
            if matches!(task.subject, Subject::Vm { .. }) {
                claims.extend(unfinished(task, vm));
            }
            for volume in replaces.iter().filter(|_| task.stage < Work::START_STAGE) {
                let parts = [VolumePart::Work, Existence, Location];
                claims.extend(parts.map(|part| Exclusive.volume(volume, part)));
            }
            // A new local disk can join the VM's other disks only if none of them has moved to another node.
            if world.volumes_of_task(&task.meta.name).any(|volume| volume.spec.node.is_some()) {
                let disks = vm.into_iter().flat_map(|vm| world.writable_disks(vm));
                claims.extend(disks.map(|volume| Shared.volume(&volume.meta.name, Location)));
            }
            claims.extend(own_volumes(world, task));
            claims
        }
        Work::Remove { backup } => {
            vec![Exclusive.repository(repository, RepositoryPart::Backup(backup.clone()))]
        }
        Work::Copy { from, .. } => {
            let mut claims = alone(job.work.as_str());
            claims.push(Shared.repository(from, RepositoryPart::Existence));
            claims
        }
        Work::Verify { .. } => alone("repository.verify"),
        // A rehearsal has the names and addresses that a restore needs.
        Work::RestoreCluster(_) => alone("cluster.restore"),
        Work::Open
        | Work::Prune
        | Work::ExtendLocks
        | Work::Undelete
        | Work::SaveCluster
        | Work::RemoveMatching(_) => alone(job.work.as_str()),
    };
    claims.push(Shared.repository(repository, RepositoryPart::Existence));
    claims
}
