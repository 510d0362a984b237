//! What must be true of a volume before something is done to it.

use crate::claim::{self, Mode, VmPart, VolumePart};
use crate::command::unconfirmed::{refuse_held, refuse_unconfirmed};
use crate::name::{Name, Uid};
use crate::rejection::{Rejection, RejectionKind};
use crate::storage::Pools;
use crate::task::TaskKind;
use crate::vm::{Disk, DiskCache, Vm, VmSpec};
use crate::volume::{TASK_SNAPSHOT, Volume, VolumePhase, VolumeSnapshot, VolumeSpec, VolumeStatus};
use crate::world::World;

/// The smallest volume: 1 MiB.
pub const SIZE_MIN: u64 = 1 << 20;

/// The largest volume: 64 TiB.
pub const SIZE_MAX: u64 = 64 << 40;

/// Refuses a pool if it is certain that no node has it.
pub(in crate::command) fn check_pool(world: &World, subject: &str, pool: &Name) -> Result<(), Rejection> {
    if world.is_ceph_pool(pool) || world.pools.contains_key(pool) {
        return Ok(());
    }
    let Some(known) = Pools::of(world).instead_of(pool) else { return Ok(()) };
    let known: Vec<&str> = known.into_iter().map(Name::as_str).collect();
    let detail = format!("no node has a storage pool {pool}; there is {}", known.join(", "));
    Err(Rejection::precondition("pool-must-exist", subject, detail)
        .help("name one of those, or add one: pvc storage pool add"))
}

/// In a shared directory, the cache of a fenced host could reach the disk after another host has started the VM.
pub(in crate::command) fn check_cache(world: &World, disk: &Disk, pool: &Name) -> Result<(), Rejection> {
    if disk.cache != Some(DiskCache::Writeback) {
        return Ok(());
    }
    refuse_shared_directory(world, disk, pool, "cache=writeback")
}

/// The same for the XML that a user gives. What a VM has already passes, so that it can still be changed.
pub(in crate::command) fn check_xml_cache(
    world: &World,
    old: Option<&VmSpec>,
    new: &VmSpec,
) -> Result<(), Rejection> {
    let had = old.map(VmSpec::volumes_cached_by_xml).unwrap_or_default();
    let mut added = new.volumes_cached_by_xml();
    added.retain(|volume| !had.contains(volume));
    let is_added = |disk: &&Disk| added.iter().any(|volume| volume == disk.volume.as_str());
    for disk in new.disks.iter().filter(is_added).filter(|disk| disk.is_written()) {
        refuse_shared_directory(world, disk, &world.pool_of(disk), "its cache mode in the XML")
            .map_err(|refusal| refusal.help("give its <driver> cache='none'"))?;
    }
    Ok(())
}

fn refuse_shared_directory(world: &World, disk: &Disk, pool: &Name, mode: &str) -> Result<(), Rejection> {
    if world.allows_writeback(pool) {
        return Ok(());
    }
    let detail = format!("{mode} is not safe in pool {pool}, which is a shared directory");
    Err(Rejection::precondition("cache-safe", format!("volume/{}", disk.volume), detail))
}

/// The node for a new volume. None: its pool is not local.
pub(in crate::command) fn holder(
    world: &World,
    subject: &str,
    spec: &VolumeSpec,
) -> Result<Option<Name>, Rejection> {
    let refuse = |detail: String| Rejection::precondition("volume-on-node", subject, detail);
    let Some(pool) = world.pools.get(&spec.pool).filter(|pool| pool.spec.is_local()) else {
        let detail = format!("pool {} is not local, so its volumes have no node", spec.pool);
        return if spec.node.is_some() { Err(refuse(detail)) } else { Ok(None) };
    };
    let source =
        spec.clone_of.as_ref().and_then(|source| world.volumes.get(&source.volume)?.spec.node.as_ref());
    if let Some(source) = source.filter(|source| spec.node.as_ref().is_some_and(|node| node != *source)) {
        return Err(refuse(format!("its source is on node {source}, and can be copied only there")));
    }
    if let Some(node) = spec.node.as_ref().or(source) {
        world.node(node)?;
        let detail = format!("node {node} does not have pool {}", spec.pool);
        return if pool.spec.is_on(node) { Ok(Some(node.clone())) } else { Err(refuse(detail)) };
    }
    // Always the first node: volumes that are made one after the other can then be disks of one VM.
    let pools = Pools::of(world);
    let mut able = world
        .nodes
        .values()
        .filter(|node| node.is_reachable() && !node.spec.maintenance && !node.is_denied_lease());
    let first = able.find(|node| pools.lack_for_writing(node, &spec.pool).is_none());
    let first = first.ok_or_else(|| {
        refuse(format!("no node can use pool {} now", spec.pool)).help("pvc storage pool list")
    })?;
    Ok(Some(first.meta.name.clone()))
}

pub(in crate::command) fn check_size(subject: &str, size_bytes: u64) -> Result<(), Rejection> {
    if !(SIZE_MIN..=SIZE_MAX).contains(&size_bytes) || !size_bytes.is_multiple_of(512) {
        let detail =
            format!("a volume has 1 MiB to 64 TiB, in whole sectors of 512 bytes, not {size_bytes} bytes");
        return Err(Rejection::invalid("volume-size", subject, detail));
    }
    Ok(())
}

pub(in crate::command) fn refuse_taken(world: &World, name: &Name) -> Result<(), Rejection> {
    let taken = |detail: &str| {
        Rejection::new(RejectionKind::AlreadyExists, "name-taken", format!("volume/{name}"), detail)
    };
    if world.volumes.contains_key(name) {
        return Err(taken("a volume of that name exists").help("see `pvc storage volume list`"));
    }
    // A VM knows its disks by their names, so its removal would take the new volume too.
    match world.users_of_volume(name).filter_map(|user| world.vms.get(user)).find(|vm| vm.deleting) {
        Some(vm) => {
            Err(taken(&format!("{} has had a disk of that name, and is being removed", vm.subject()))
                .help("try again when the removal has ended: pvc task list"))
        }
        None => Ok(()),
    }
}

/// The name of the temporary snapshot of a task that clones, exports or backs up a VM.
pub fn task_snapshot(task: &Name) -> Name {
    format!("{TASK_SNAPSHOT}{task}").parse().expect("a task's name is short")
}

pub(super) fn is_of_task(snapshot: &VolumeSnapshot) -> bool {
    snapshot.name.as_str().starts_with(TASK_SNAPSHOT)
}

/// The running task that has taken this snapshot for itself.
pub(in crate::command) fn task_of_snapshot(world: &World, snapshot: &Name) -> Option<Name> {
    let task: Name = snapshot.as_str().strip_prefix(TASK_SNAPSHOT)?.parse().ok()?;
    world.tasks.get(&task).is_some_and(|task| !task.is_over()).then_some(task)
}

/// A task's own snapshot may be only a view in QEMU, and goes with the task.
pub(in crate::command) fn refuse_temporary(
    world: &World,
    volume: &Volume,
    snapshot: &Name,
) -> Result<(), Rejection> {
    let Some(task) = task_of_snapshot(world, snapshot) else { return Ok(()) };
    let detail = format!("it is a temporary snapshot of task {task}");
    Err(Rejection::precondition("volume-busy", format!("{}@{snapshot}", volume.subject()), detail)
        .help("take one of your own: pvc vm snapshot add VM SNAPSHOT"))
}

/// The VM that is being cloned from this snapshot. Nothing else may be copied from it, because it is deleted afterwards.
pub(in crate::command) fn clone_of_snapshot(world: &World, snapshot: &Name) -> Option<Uid> {
    let task = &world.tasks[&task_of_snapshot(world, snapshot)?];
    match task.kind {
        TaskKind::VmClone { .. } => Some(task.subject.uid()),
        // No VM has this uid.
        TaskKind::VmExport { .. } | TaskKind::Backup(_) => Some(task.meta.uid),
        _ => None,
    }
}

pub(in crate::command) fn snapshot_not_found(volume: &Volume, snapshot: &Name) -> Rejection {
    let subject = format!("{}@{snapshot}", volume.subject());
    Rejection::new(RejectionKind::NotFound, "must-exist", subject, "there is no such snapshot")
        .help(format!("pvc storage volume info {}", volume.meta.name))
}

pub(in crate::command) fn snapshot_exists(subject: String) -> Rejection {
    Rejection::new(RejectionKind::AlreadyExists, "name-taken", subject, "a snapshot of that name exists")
}

/// The name in the pool of a finished snapshot.
pub fn stored_snapshot<'v>(volume: &'v Volume, snapshot: &Name) -> Result<&'v Name, Rejection> {
    let found = volume.status.snapshots.iter().find(|one| one.name == *snapshot && one.ready);
    found.map(VolumeSnapshot::stored_name).ok_or_else(|| snapshot_not_found(volume, snapshot))
}

pub(in crate::command) fn require_ready(volume: &Volume) -> Result<(), Rejection> {
    let why = match volume.status.phase {
        VolumePhase::Ready => return Ok(()),
        VolumePhase::Creating => "it is still being created".to_string(),
        VolumePhase::Deleting => "it is being deleted".to_string(),
        VolumePhase::Failed => format!("it could not be created: {}", volume.status.reason),
    };
    Err(Rejection::precondition("volume-ready", volume.subject(), why)
        .help(format!("pvc storage volume info {}", volume.meta.name)))
}

/// Refuses unless the volume has its content, and no other task than `own` works on it.
pub(in crate::command) fn require_idle(
    world: &World,
    volume: &Volume,
    own: Option<&Name>,
) -> Result<(), Rejection> {
    refuse_overlay(volume)?;
    claim::require(world, &[Mode::Exclusive.volume(&volume.meta.name, VolumePart::Work)], own)
}

/// Its content in the pool is not the disk's.
pub(in crate::command) fn refuse_overlay(volume: &Volume) -> Result<(), Rejection> {
    let Some(overlay) = &volume.status.overlay else { return Ok(()) };
    let detail = format!("it still reads from backup {}", crate::backup::short(&overlay.backup));
    Err(Rejection::precondition("volume-restored", volume.subject(), detail)
        .help("wait until its data is copied: pvc task list"))
}

/// Refuses until a rollback that has begun has succeeded.
pub(in crate::command) fn require_rolled_back(world: &World, volume: &Volume) -> Result<(), Rejection> {
    let Some(snapshot) = volume.unfinished_roll_back() else { return Ok(()) };
    claim::require(world, &[Mode::Shared.volume(&volume.meta.name, VolumePart::Content)], None)?;
    let detail = format!("its rollback to {snapshot} failed, so its content may be half old and half new");
    // The rollback of the volume alone would leave out the VM's firmware state.
    let vm = volume.status.roll_back.as_ref().and_then(|request| world.vm_by_uid(request.state_of?));
    let help = match vm {
        Some(vm) => format!("repeat it: pvc vm snapshot rollback {} {snapshot}", vm.meta.name),
        None => format!("repeat it: pvc storage volume snapshot rollback {} {snapshot}", volume.meta.name),
    };
    Err(Rejection::precondition("roll-back-complete", volume.subject(), detail).help(help))
}

/// Refuses to change the content of an image.
pub(in crate::command) fn refuse_image(volume: &Volume) -> Result<(), Rejection> {
    if !volume.spec.image {
        return Ok(());
    }
    let name = &volume.meta.name;
    Err(Rejection::precondition("image-unchanged", volume.subject(), "it is an image, which never changes")
        .help(format!("make a copy of it: pvc storage volume clone {name} NEW-VOLUME")))
}

/// Refuses unless the volume can be read in its pool, and it is proven that no VM writes to it.
pub fn require_quiet(world: &World, volume: &Volume) -> Result<(), Rejection> {
    refuse_overlay(volume)?;
    if volume.spec.image { Ok(()) } else { require_users_off(world, volume) }
}

/// Whether the VM is failed or waits to be started, and nothing writes to its disks before its next start. That may come at any
/// moment and waits for nobody, so a reader must check afterwards that there was none.
pub(in crate::command) fn is_quiet_until_start(world: &World, vm: &Vm) -> bool {
    let is_own = |volume: &Volume| {
        refuse_overlay(volume).is_ok()
            && refuse_held(world, volume, None).is_ok()
            && world.users_of_volume(&volume.meta.name).all(|user| *user == vm.meta.name)
    };
    vm.desired == crate::vm::Power::On
        && vm.task.is_none()
        && vm.is_proven_off()
        && world.is_confirmed(vm)
        && world.writable_disks(vm).all(|volume| is_own(volume))
}

pub(in crate::command) fn require_users_off(world: &World, volume: &Volume) -> Result<(), Rejection> {
    world.users_of_volume(&volume.meta.name).try_for_each(|name| refuse_unconfirmed(world, name))?;
    refuse_held(world, volume, None)?;
    let mut users = world.users_of_volume(&volume.meta.name).filter_map(|name| world.vms.get(name));
    match users.find(|vm| vm.desired == crate::vm::Power::On || !vm.is_proven_off()) {
        Some(vm) => {
            claim::require(world, &[Mode::Shared.vm(vm.uid(), VmPart::Qemu)], None)?;
            let name = &vm.meta.name;
            let detail = match vm.is_proven_off() {
                true => {
                    format!("vm/{name} uses it as a disk, and may start by itself unless it is shut down")
                }
                false => format!("vm/{name} uses it as a disk, and must be off for this"),
            };
            Err(Rejection::precondition("vm-must-be-off", volume.subject(), detail)
                .help(format!("pvc vm shutdown {name}")))
        }
        None => Ok(()),
    }
}

/// What stays equal while tasks take and delete their snapshots.
pub(in crate::command) fn without_tasks(volume: &Volume) -> (Uid, &VolumeSpec, VolumeStatus) {
    let mut status =
        VolumeStatus { worker: None, task: None, backup_bases: Vec::new(), ..volume.status.clone() };
    status.snapshots.retain(|snapshot| !is_of_task(snapshot));
    (volume.meta.uid, &volume.spec, status)
}

pub(in crate::command) fn refuse_protected(volume: &Volume) -> Result<(), Rejection> {
    if !volume.spec.protected {
        return Ok(());
    }
    Err(Rejection::precondition("not-protected", volume.subject(), "it is protected")
        .help(format!("pvc storage volume modify {} --protected off", volume.meta.name)))
}
