//! Begins a restore: checks it, and stores the new volumes.

use std::collections::BTreeMap;

use super::rehearsal;
use super::restore::{RESTORING, RestoredVm, drop_refused_caches, exchange};
use crate::backup::{Boot, Repository, RestoreCourse, RestoreMode, Work, short};
use crate::change::{Changes, Collection};
use crate::command::draft::Draft;
use crate::command::storage::volume_checks::refuse_taken;
use crate::command::storage::{volume, worker};
use crate::command::unconfirmed::refuse_uncounted;
use crate::command::vm::define;
use crate::command::vm::import::{self, ImportPlan, ImportRun};
use crate::command::vm::requester::rehearse;
use crate::context::Context;
use crate::feature;
use crate::name::{Name, Uid};
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskFile};
use crate::vm::{Disk, Vm};
use crate::volume::{Import, Overlay, Volume, VolumeSpec};
use crate::world::World;

#[derive(Clone, Debug)]
pub struct RestorePlan {
    pub repository: Name,
    pub backup: String,
    pub admin_only: bool,
    /// Of the VM, or of the new volume.
    pub name: Name,
    pub target: Target,
    pub disks: Vec<RestoredDisk>,
    /// For a restore over a VM.
    pub matched: Option<MatchedVm>,
    pub boot: Boot,
    pub course: RestoreCourse,
}

/// A VM and its volumes as they were when they were matched with a backup and its disks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MatchedVm {
    uid: Uid,
    volumes: BTreeMap<Name, Uid>,
}

impl MatchedVm {
    pub fn of(world: &World, vm: &Vm) -> Self {
        let volumes = world.volumes_of(vm).map(|volume| (volume.meta.name.clone(), volume.backup_uid()));
        MatchedVm { uid: vm.uid(), volumes: volumes.collect() }
    }
}

#[derive(Clone, Debug)]
pub enum Target {
    /// The VM gets the uid if that is free.
    NewVm(RestoredVm, Option<Uid>),
    /// The same for the volume. Pools know volumes by their uid, so its pool must have none with this one.
    NewVolume {
        image: bool,
        uid: Option<Uid>,
        /// If it had moved: the uid in its backups. If an image can't keep its uid: that one.
        first_uid: Option<Uid>,
        /// In a local pool: where it should be.
        node: Option<Name>,
    },
    InPlace(RestoredVm),
    Disk,
}

#[derive(Clone, Debug)]
pub struct RestoredDisk {
    /// Its position in the backup.
    pub index: usize,
    /// Its name at the end.
    pub volume: Name,
    pub pool: Name,
    pub size_bytes: u64,
    /// It is not copied before the VM starts.
    pub is_overlay: bool,
    /// A volume that it replaces keeps its own setting.
    pub protected: bool,
}

impl RestoredDisk {
    fn file(&self) -> TaskFile {
        TaskFile { name: format!("disk{}", self.index), size_bytes: self.size_bytes, ..TaskFile::default() }
    }
}

fn raw() -> Import {
    Import { raw: true, ..Import::default() }
}

pub(super) fn request(
    world: &World,
    plan: &RestorePlan,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let summary = format!("restore {} from backup {}", plan.name, short(&plan.backup));
    let mut draft = Draft::new(world, summary, context);
    let task = begin(&mut draft, plan)?;
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// Returns the new task.
pub(super) fn begin(draft: &mut Draft<'_>, plan: &RestorePlan) -> Result<Name, Rejection> {
    draft.world.get::<Repository>(&plan.repository)?.require_open()?;
    if let Some(rehearsal) = &plan.course.rehearsal {
        rehearsal::require_booting(&draft.world, rehearsal)?;
    }
    if let Target::InPlace(vm) = &plan.target {
        vm.spec.disks.iter().try_for_each(|disk| refuse_uncounted(&draft.world, &disk.volume))?;
    }
    let task = match &plan.target {
        Target::NewVm(vm, uid) => new_vm(draft, plan, vm, *uid)?,
        Target::NewVolume { image, uid, first_uid, node } => {
            new_volume(draft, plan, *image, *uid, *first_uid, node.as_ref())?
        }
        Target::InPlace(vm) => over_vm(draft, plan, Some(vm))?,
        Target::Disk => over_vm(draft, plan, None)?,
    };
    let files = draft.world.tasks[&task].kind.files().to_vec();
    for (disk, file) in plan.disks.iter().zip(&files).filter(|(disk, _)| disk.is_overlay || disk.protected) {
        let Some(volume) = file.volume.as_ref().map(|(name, _)| draft.world.volumes[name].clone()) else {
            continue;
        };
        if disk.protected {
            feature::refuse_below(
                &draft.world,
                feature::AUTOMATION,
                &volume.subject(),
                "a protected volume",
            )?;
        }
        let (repository, backup) = (plan.repository.clone(), plan.backup.clone());
        let overlay = Overlay {
            repository,
            backup,
            disk: disk.index as u32,
            replaced: None,
            also_replaced: Default::default(),
        };
        worker::change(draft, &volume, |volume| {
            volume.spec.protected = disk.protected;
            if disk.is_overlay {
                (volume.spec.import, volume.spec.size_bytes) = (None, disk.size_bytes);
                volume.status.overlay = Some(Box::new(overlay));
            }
        });
    }
    Ok(task)
}

fn work(plan: &RestorePlan, mode: RestoreMode) -> Work {
    let replaces = plan.disks.iter().map(|disk| disk.volume.clone()).collect();
    let course = Box::new(plan.course.clone());
    Work::Restore { backup: plan.backup.clone(), mode, replaces, boot: plan.boot.clone(), course }
}

fn new_vm(
    draft: &mut Draft<'_>,
    plan: &RestorePlan,
    vm: &RestoredVm,
    uid: Option<Uid>,
) -> Result<Name, Rejection> {
    let help = |refusal: Rejection| refusal.help("--replace restores over the VM; --as NAME restores a copy");
    define::refuse_taken(&draft.world, &plan.name).map_err(help)?;
    for disk in &plan.disks {
        refuse_taken(&draft.world, &disk.volume).map_err(|refusal| {
            refusal.help("rename or remove that volume, or restore a copy with --as NAME")
        })?;
    }
    let files = plan.disks.iter().map(|disk| (disk.file(), Some((disk.volume.clone(), raw())))).collect();
    let RestoredVm { mut spec, machine_type } = vm.clone();
    drop_refused_caches(&draft.world, &mut spec);
    let import = ImportPlan {
        name: plan.name.clone(),
        uid,
        spec,
        machine_type,
        seed_nics: Vec::new(),
        files,
        images: Vec::new(),
        run: ImportRun::Once,
    };
    import::begin(draft, &import, |files| work(plan, RestoreMode::NewVm).kind(&plan.repository, files))
        .map_err(|refusal| {
            if refusal.rule != "mac-unique" {
                return refusal;
            }
            let copy = "--as NAME restores a copy with new addresses";
            match uid.and_then(|uid| draft.world.vm_by_uid(uid)) {
                Some(renamed) => {
                    refusal.help(format!("the VM of this backup is now {}; {copy}", renamed.subject()))
                }
                None => refusal.help(copy),
            }
        })
}

/// Stores a volume that waits for the disk's data.
fn make(
    draft: &mut Draft<'_>,
    name: &Name,
    disk: &RestoredDisk,
    spec: VolumeSpec,
    vm: Option<Uid>,
) -> Result<TaskFile, Rejection> {
    volume::make(draft, name, &VolumeSpec { import: Some(Box::new(raw())), ..spec }, vm)?;
    Ok(TaskFile { volume: Some((name.clone(), draft.world.volumes[name].meta.uid)), ..disk.file() })
}

fn claim(draft: &mut Draft<'_>, task: &Name, volume: &Name) {
    if let Some(volume) = draft.world.volumes.get(volume).cloned() {
        worker::change(draft, &volume, |volume| volume.status.task = Some(task.clone()));
    }
}

fn new_volume(
    draft: &mut Draft<'_>,
    plan: &RestorePlan,
    image: bool,
    uid: Option<Uid>,
    first_uid: Option<Uid>,
    node: Option<&Name>,
) -> Result<Name, Rejection> {
    let disk = plan.disks.first().ok_or_else(|| Rejection::not_found(format!("volume/{}", plan.name)))?;
    refuse_taken(&draft.world, &plan.name)
        .map_err(|refusal| refusal.help("--as NAME gives it another name"))?;
    let pool = draft.world.meant_pool(&disk.pool);
    let node = node.filter(|node| import::can_hold(&draft.world, &pool, node)).cloned();
    let spec =
        VolumeSpec { image, node, admin_only: plan.admin_only, ..VolumeSpec::new(disk.pool.clone(), 0) };
    let mut file = make(draft, &plan.name, disk, spec, None)?;
    // Two volumes with the same uid in their backups would make each other's expire.
    let is_free = |uid: &Uid| draft.world.volumes_with_uid(draft.world.present_uid(*uid)).next().is_none();
    let first_uid = first_uid.filter(|uid| is_free(uid) && draft.world.level() >= feature::FIRST_UIDS);
    if let Some(uid) = uid.filter(is_free) {
        let mut volume = Volume::clone(&draft.world.volumes[&plan.name]);
        volume.meta.uid = uid;
        volume.status.first_uid = first_uid;
        // The first volume of a pool is its own witness, by its uid.
        volume.status.worker = None;
        volume.status.witness = None;
        draft.delete(Collection::Volumes, &plan.name);
        worker::give_worker(&draft.world, &mut volume);
        draft.put_volume(volume);
        file.volume = Some((plan.name.clone(), uid));
    } else if image && first_uid.is_some() {
        let mut volume = Volume::clone(&draft.world.volumes[&plan.name]);
        volume.status.first_uid = first_uid;
        draft.put_volume(volume);
    }
    let subject = Subject::Volume { uid: draft.world.volumes[&plan.name].meta.uid, name: plan.name.clone() };
    let task =
        draft.start_task(work(plan, RestoreMode::NewVolume).kind(&plan.repository, vec![file]), subject)?;
    claim(draft, &task, &plan.name);
    Ok(task)
}

/// `settings`: None if only one disk is restored.
fn over_vm(
    draft: &mut Draft<'_>,
    plan: &RestorePlan,
    settings: Option<&RestoredVm>,
) -> Result<Name, Rejection> {
    let world = draft.world.clone();
    let vm = world.vm(&plan.name)?;
    define::refuse_deleting(vm)?;
    draft.require(&crate::claim::idle(vm))?;
    define::require_off(vm, "restored")?;
    if plan.admin_only != vm.spec.admin_only {
        let detail = "only one of the VM and the backup is admin-only";
        return Err(Rejection::precondition("admin-only-apart", vm.subject(), detail));
    }
    if plan.matched.as_ref().is_some_and(|matched| *matched != MatchedVm::of(&world, vm)) {
        let detail = "it or its disks were changed while the backup was read";
        return Err(Rejection::precondition("disk-of-vm", vm.subject(), detail).help("repeat the restore"));
    }
    for disk in &plan.disks {
        let is_its_own = vm.spec.disks.iter().any(|has| has.volume == disk.volume);
        match world.volumes.get(&disk.volume) {
            Some(old) if is_its_own && !old.spec.image => {}
            None if settings.is_some() => {}
            _ => {
                let detail = format!("volume {} is not its disk now", disk.volume);
                return Err(Rejection::precondition("disk-of-vm", vm.subject(), detail)
                    .help("restore with --as NAME, or rename that volume"));
            }
        }
    }
    let mode = if settings.is_some() { RestoreMode::InPlace } else { RestoreMode::Disk };
    let subject = Subject::Vm { uid: vm.uid(), name: plan.name.clone() };
    let task = draft.start_task(work(plan, mode).kind(&plan.repository, Vec::new()), subject)?;
    let new_name = |disk: &RestoredDisk| -> Name {
        format!("{RESTORING}{task}-{}", disk.index).parse().expect("a task's name is short")
    };
    let mut planned = Vm::clone(vm);
    planned.spec.disks = plan.disks.iter().map(|disk| Disk::new(new_name(disk), disk.pool.clone())).collect();
    let present = world.local_volumes(vm).find_map(|volume| volume.spec.node.clone());
    let is_free = present.as_ref().is_none_or(|node| may_leave(&world, vm, node, plan, settings));
    let mut files = Vec::new();
    for disk in &plan.disks {
        let name = new_name(disk);
        let pool = world.meant_pool(&disk.pool);
        let other = import::local_node(&draft.world, &planned, &pool).filter(|_| is_free);
        let node = other.or_else(|| present.clone().filter(|_| world.is_local_pool(&pool)));
        let spec = VolumeSpec { node, admin_only: plan.admin_only, ..VolumeSpec::new(disk.pool.clone(), 0) };
        files.push(make(draft, &name, disk, spec, Some(vm.uid()))?);
        claim(draft, &task, &name);
        claim(draft, &task, &disk.volume);
    }
    let stored = Task {
        kind: work(plan, mode).kind(&plan.repository, files),
        ..Task::clone(&draft.world.tasks[&task])
    };
    draft.put_task(stored.clone());
    // Only now is it known whether a new volume is local.
    crate::claim::require(&draft.world, &crate::claim::of_task(&draft.world, &stored), Some(&task))?;
    draft.put_vm(Vm { task: Some(task.clone()), ..Vm::clone(vm) });
    // Nothing is copied for a restore that would be refused at its end.
    rehearse(draft, &task, |trial| exchange(trial, &stored, settings))?;
    Ok(task)
}

/// Whether the node of the VM's local disks is away, and the restored VM needs nothing that is there.
fn may_leave(world: &World, vm: &Vm, node: &Name, plan: &RestorePlan, settings: Option<&RestoredVm>) -> bool {
    let spec = settings.map_or(&vm.spec, |settings| &settings.spec);
    let is_kept = |volume: &Name| {
        spec.disks.iter().any(|disk| disk.volume == *volume)
            && plan.disks.iter().all(|disk| disk.volume != *volume)
    };
    world.nodes.get(node).is_none_or(|node| !node.is_reachable())
        && !world.local_volumes(vm).any(|volume| is_kept(&volume.meta.name))
}
