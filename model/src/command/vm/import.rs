//! Imports a VM. The first decision defines it with its volumes, so their names are reserved; then the client uploads the files.
//! Until all have arrived and are verified, a failure or a cancellation removes the VM and the volumes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{define, identity, nic, unfinished};
use crate::change::{Changes, Collection};
use crate::command::draft::Draft;
use crate::command::storage::adoption::{self, Adoption};
use crate::command::storage::{volume, volume_checks, worker};
use crate::context::Context;
use crate::name::{Name, Uid};
use crate::plan::{Obstacle, Table, needed_mib, usable_mib};
use crate::rejection::{Rejection, RejectionKind};
use crate::storage::Pools;
use crate::task::{Subject, Task, TaskFile, TaskKind, TaskState};
use crate::vm::Disk;
use crate::vm::{Mac, Vm, VmSpec};
use crate::volume::{Import, Volume, VolumePhase, VolumeSpec};
use crate::world::World;
use crate::{Meta, feature, machine};

/// An interrupted import can be continued the next day.
const IDLE_HOURS_MAX: u64 = 24;
/// How long a copy waits for its next run.
pub const AHEAD_HOURS_MAX: u64 = 30 * 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportRun {
    /// The client can't complete a copy that was made ahead.
    Once,
    /// The source still runs. The plan has only the disks with files.
    Ahead,
    /// It uses the copy that was made ahead, if there is one.
    Final,
}

/// A VM, and the files that it needs.
#[derive(Clone, Debug)]
pub struct ImportPlan {
    pub name: Name,
    /// The VM gets it if it is free.
    pub uid: Option<Uid>,
    pub spec: VmSpec,
    pub machine_type: String,
    /// The [`Vm::seed_nics`] of the VM with this `uid`.
    pub seed_nics: Vec<Mac>,
    /// Each with the volume that it fills. None: it has firmware state.
    pub files: Vec<(TaskFile, Option<(Name, Import)>)>,
    pub images: Vec<Adoption>,
    pub run: ImportRun,
}

impl ImportPlan {
    pub(super) fn import_of(&self, volume: &Name) -> Option<&Import> {
        let mut contents = self.files.iter().flat_map(|(_, content)| content);
        contents.find(|(name, _)| name == volume).map(|(_, import)| import)
    }

    pub(super) fn by_blocks(&self) -> ImportPlan {
        let mut plan = self.clone();
        plan.files
            .iter_mut()
            .flat_map(|(_, content)| content)
            .for_each(|(_, import)| import.by_blocks = true);
        plan
    }
}

/// Where the content of a disk comes from.
#[derive(PartialEq)]
pub(super) enum Origin<'a> {
    File { raw: bool },
    Image(&'a str),
    Blank,
}

impl<'a> Origin<'a> {
    pub fn of_volume(volume: &'a Volume) -> Self {
        match (&volume.spec.import, &volume.status.adopted) {
            (Some(import), _) => Origin::File { raw: import.raw },
            (None, Some(adopted)) => Origin::Image(&adopted.image),
            (None, None) => Origin::Blank,
        }
    }

    pub fn of_plan(plan: &'a ImportPlan, volume: &Name) -> Self {
        let image = plan.images.iter().find(|image| image.volume == *volume);
        match (plan.import_of(volume), image) {
            (Some(import), _) => Origin::File { raw: import.raw },
            (None, Some(image)) => Origin::Image(&image.image),
            (None, None) => Origin::Blank,
        }
    }
}

pub(in crate::command) fn request(
    world: &World,
    plan: &ImportPlan,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let ImportPlan { name, spec, .. } = plan;
    let is_ahead = plan.run == ImportRun::Ahead;
    let subject = format!("vm/{name}");
    feature::refuse_below(world, feature::SERVER_TASKS, &subject, "an import of a VM")?;
    if is_ahead || !plan.images.is_empty() {
        feature::refuse_below(
            world,
            feature::COPY_AHEAD,
            &subject,
            "a copy ahead, or the import of an RBD image",
        )?;
    }
    let mut draft = Draft::new(world, format!("import vm/{name}"), context);
    if let Some((vm, task)) = unfinished_import(world, name) {
        if let Some(difference) = difference(world, vm, task, plan) {
            let detail = format!("its unfinished import was begun {difference}");
            let help = format!(
                "repeat it as it was, or begin anew after `pvc task cancel {}`. For another VM, give --name NAME",
                task.meta.name
            );
            return Err(
                Rejection::new(RejectionKind::AlreadyExists, "name-taken", subject, detail).help(help)
            );
        }
        draft.task = Some(task.meta.name.clone());
        respecify(&mut draft, plan)?;
        // This also checks that the caller may change the VM.
        draft.put_task(task.clone());
        return Ok(draft.finish_replying(Collection::Tasks, &task.meta.name));
    }
    let help = |refusal: Rejection| match world.vms.get(name).and_then(|vm| vm.task.as_ref()) {
        Some(task) => refusal.help(format!("pvc task info {task} shows what is changing it")),
        None => refusal.help("--name NAME gives the VM and its volumes other names"),
    };
    define::refuse_taken(world, name).map_err(help)?;
    // Neither a file nor a blank disk takes a volume that was there before.
    let mut disks = spec.disks.iter().filter(|disk| !disk.cdrom);
    disks.try_for_each(|disk| volume_checks::refuse_taken(world, &disk.volume)).map_err(help)?;
    let plan = if is_ahead { &plan.by_blocks() } else { plan };
    let task = begin(&mut draft, plan, |files| TaskKind::VmImport { files, ahead: is_ahead })?;
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// Gives the unfinished VM the settings of a later run.
pub(super) fn respecify(draft: &mut Draft<'_>, plan: &ImportPlan) -> Result<(), Rejection> {
    let old = draft.world.vm(&plan.name)?.clone();
    let mut spec = VmSpec { generation_id: old.spec.generation_id, ..plan.spec.clone() };
    // No guest has seen the old spec, so all disks count as new.
    identity::complete(draft, None, &mut spec);
    let machine_type = known_machine(&draft.world, &spec, &plan.machine_type);
    // Backups are due from this time on.
    let meta = Meta { created: draft.context.now, ..old.meta.clone() };
    define::replace(draft, &old, Vm { meta, spec, machine_type, ..Vm::clone(&old) })
}

/// Defines the VM and its volumes, and gives them to a new task. `kind` gets the files.
pub(in crate::command) fn begin(
    draft: &mut Draft<'_>,
    plan: &ImportPlan,
    kind: impl FnOnce(Vec<TaskFile>) -> TaskKind,
) -> Result<Name, Rejection> {
    let (ImportPlan { name, spec, .. }, world) = (plan, &draft.world.clone());
    let uid =
        plan.uid.filter(|uid| world.vm_by_uid(*uid).is_none()).unwrap_or_else(|| draft.context.draw_uid());
    let files = make_volumes(draft, plan, uid, |_| false)?;
    define::define(draft, name, spec, Some(uid))?;
    // The firmware state of an undefined VM with this uid stays its old disk's, until the new VM is complete.
    for old_disk in
        world.volumes_with_firmware_of(uid).filter(|old| old.status.phase != VolumePhase::Deleting)
    {
        draft.put_volume(Volume::clone(old_disk));
    }
    let mut vm = Vm::clone(&draft.world.vms[name]);
    vm.machine_type = known_machine(world, spec, &plan.machine_type);
    if plan.uid == Some(uid) && world.level() >= feature::SEED_NICS {
        vm.seed_nics.clone_from(&plan.seed_nics);
        vm.seed_nics = nic::seed_order(&vm, &vm.spec);
    }
    draft.put_vm(vm);
    let task = draft.start_task(kind(files), Subject::Vm { uid, name: name.clone() })?;
    unfinished::claim(draft, world, &task, name);
    Ok(task)
}

/// Stores the volumes for the plan's files and images, except those that the VM `has` already. Returns the task's files.
pub(super) fn make_volumes(
    draft: &mut Draft<'_>,
    plan: &ImportPlan,
    vm: Uid,
    has: impl Fn(&Name) -> bool,
) -> Result<Vec<TaskFile>, Rejection> {
    let spec = &plan.spec;
    let now = draft.context.now;
    let meta = Meta { name: plan.name.clone(), uid: vm, revision: 0, created: now, updated: now };
    let planned = Vm::new(meta, spec.clone(), draft.world.incarnation());
    for disk in spec.disks.iter().filter(|disk| !has(&disk.volume)) {
        let Some(import) = plan.import_of(&disk.volume) else { continue };
        let pool = new_pool(&draft.world, disk);
        let new = VolumeSpec {
            import: Some(Box::new(import.clone())),
            // Only so is a CD backed up, and shared with clones.
            image: disk.cdrom,
            admin_only: spec.admin_only,
            node: local_node(&draft.world, &planned, &pool),
            ..VolumeSpec::new(pool, 0)
        };
        volume::make(draft, &disk.volume, &new, Some(vm))?;
    }
    for image in plan.images.iter().filter(|image| !has(&image.volume)) {
        adoption::begin(draft, image, Some(vm))?;
    }
    let file = |(file, content): &(TaskFile, Option<(Name, Import)>)| {
        let disk = content.as_ref().and_then(|(name, _)| spec.disks.iter().find(|disk| disk.volume == *name));
        let volume = disk.map(|disk| (disk.volume.clone(), draft.world.volumes[&disk.volume].meta.uid));
        TaskFile { volume: volume.or_else(|| file.volume.clone()), ..file.clone() }
    };
    Ok(plan.files.iter().map(file).collect())
}

pub(super) fn new_pool(world: &World, disk: &Disk) -> Name {
    world.named_pool(disk).cloned().unwrap_or_else(|| world.default_pool())
}

/// Whether the pool is local, and a new volume can be on this node.
pub(in crate::command) fn can_hold(world: &World, pool: &Name, node: &Name) -> bool {
    world.pools.get(pool).is_some_and(|pool| pool.spec.is_local() && pool.spec.is_on(node))
        && world.nodes.get(node).is_some_and(|node| node.is_reachable() && !node.spec.maintenance)
}

/// Where the VM's volume in a local pool belongs: beside its other ones, or on a node that it may run on. A node in maintenance
/// gets it only if the VM could start nowhere else. None: anywhere.
pub(in crate::command) fn local_node(world: &World, vm: &Vm, pool: &Name) -> Option<Name> {
    if !world.is_local_pool(pool) {
        return None;
    }
    let spec = &vm.spec;
    let is_usable = |node: &&Name| can_hold(world, pool, node);
    let is_in_maintenance = |node: &&Name| {
        world.pools.get(pool).is_some_and(|pool| pool.spec.is_on(node))
            && world.nodes.get(*node).is_some_and(|node| node.spec.maintenance)
    };
    let mut beside = spec.disks.iter().filter_map(|disk| world.volumes.get(&disk.volume)?.spec.node.as_ref());
    let beside = beside.find(|node| is_usable(node) || is_in_maintenance(node));
    if let Some(node) = beside.or(spec.home.as_ref().filter(is_usable)) {
        return Some(node.clone());
    }
    let pools = Pools::of(world);
    let table = Table::of(world);
    let bound = bound_mib(world);
    let is_allowed = |node: &Name| spec.node_limit.is_empty() || spec.node_limit.contains(node);
    let emptiest = world
        .nodes
        .values()
        .filter(|node| can_hold(world, pool, &node.meta.name) && is_allowed(&node.meta.name))
        .filter(|node| pools.lack_for_writing(node, pool).is_none())
        .min_by_key(|node| {
            let taken_mib = bound.get(&node.meta.name).copied().unwrap_or(0) + needed_mib(spec);
            let obstacle = table.obstacle(vm, &node.meta.name);
            // Other VMs can make room.
            let is_lasting =
                !matches!(obstacle, None | Some(Obstacle::Memory { .. } | Obstacle::Vcpus { .. }));
            (is_lasting, obstacle.is_some(), taken_mib * 1_000_000 / usable_mib(node).max(1))
        });
    let usable = emptiest.map(|node| &node.meta.name).or_else(|| spec.node_limit.iter().find(is_usable));
    let in_maintenance = spec.node_limit.iter().filter(is_in_maintenance);
    usable.or(in_maintenance.min_by_key(|node| !world.nodes[*node].is_reachable())).cloned()
}

/// The memory of the VMs whose local disks bind them to each node. Placement does not count those that are off.
fn bound_mib(world: &World) -> BTreeMap<Name, u64> {
    let mut bound: BTreeMap<Name, u64> = BTreeMap::new();
    for vm in world.vms.values() {
        if let Some(node) = world.local_volumes(vm).find_map(|volume| volume.spec.node.clone()) {
            *bound.entry(node).or_default() += needed_mib(&vm.spec);
        }
    }
    bound
}

/// Empty: a node lacks the machine type of the export, so the first start chooses one.
pub(in crate::command) fn known_machine(world: &World, spec: &VmSpec, machine_type: &str) -> String {
    let family = machine::Wanted::of(spec).family();
    let fits = family.is_some() && machine::Wanted::Exactly(machine_type).family() == family;
    let is_known =
        world.nodes.values().all(|node| !machine::lacks(&node.status.facts.machines, machine_type));
    if fits && is_known { machine_type.to_owned() } else { String::new() }
}

/// Whether an import of the same VM is running, from the same files and images into the same pools.
pub(super) fn is_begun(world: &World, plan: &ImportPlan) -> bool {
    unfinished_import(world, &plan.name).is_some_and(|(vm, task)| difference(world, vm, task, plan).is_none())
}

fn unfinished_import<'w>(world: &'w World, name: &Name) -> Option<(&'w Vm, &'w Task)> {
    let vm = world.vms.get(name)?;
    let task =
        world.tasks.get(vm.task.as_ref()?).filter(|task| matches!(task.kind, TaskKind::VmImport { .. }))?;
    (!task.cancel_requested && !unfinished::is_undone(world, vm)).then_some((&**vm, &**task))
}

/// How the import was begun, if the plan can't continue it.
fn difference(world: &World, vm: &Vm, task: &Task, plan: &ImportPlan) -> Option<&'static str> {
    let key = |file: &TaskFile| (file.name.clone(), file.size_bytes, file.crc32.clone());
    let has_file = |disk: &Disk| {
        plan.files.iter().flat_map(|(_, content)| content).any(|(volume, _)| *volume == disk.volume)
    };
    let place = |disk: &Disk| (disk.volume.clone(), has_file(disk).then(|| new_pool(world, disk)));
    let networks = |spec: &VmSpec| spec.nics.iter().map(|nic| nic.attachment.clone()).collect::<Vec<_>>();
    let has_its_origin =
        |volume: &Arc<Volume>| Origin::of_volume(volume) == Origin::of_plan(plan, &volume.meta.name);
    if task.kind.is_ahead() {
        Some("as a copy ahead")
    } else if plan.run == ImportRun::Ahead {
        Some("without --ahead")
    } else if plan.uid.is_some_and(|uid| world.vm_by_uid(uid).is_none()) {
        Some("for a VM with another UUID")
    } else if !task.kind.files().iter().map(key).eq(plan.files.iter().map(|(file, _)| key(file))) {
        Some("with other files")
    } else if !unfinished::volumes(world, task, vm).iter().all(has_its_origin) {
        Some("with a disk from another image, or in another format")
    } else if !vm.spec.disks.iter().map(place).eq(plan.spec.disks.iter().map(place)) {
        Some("with other volumes or pools")
    } else if networks(&vm.spec) != networks(&plan.spec) {
        Some("with other networks")
    } else {
        (vm.spec.admin_only != plan.spec.admin_only).then_some("with another admin_only")
    }
}

/// The VM of an import that takes files.
pub fn imported_vm<'w>(world: &'w World, task: &Task) -> Result<&'w Vm, Rejection> {
    let runs = matches!(task.kind, TaskKind::VmImport { .. }) && !task.is_over() && !task.cancel_requested;
    let vm = world.vm_by_uid(task.subject.uid()).filter(|vm| runs && !unfinished::is_undone(world, vm));
    vm.map(AsRef::as_ref).ok_or_else(|| {
        Rejection::precondition(
            "upload-expected",
            format!("task/{}", task.meta.name),
            "it does not wait for a file",
        )
        .help(format!("pvc task info {}", task.meta.name))
    })
}

/// A host has stored this file with firmware state.
pub(in crate::command) fn firmware_arrived(
    world: &World,
    name: &Name,
    file: &str,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let mut task = Task::clone(world.task(name)?);
    let vm = imported_vm(world, &task)?;
    let mut draft = Draft::new(world, format!("import {file} of {}", vm.subject()), context);
    if let TaskKind::VmImport { files, .. } = &mut task.kind {
        files.iter_mut().filter(|it| it.name == file && it.volume.is_none()).for_each(|it| it.arrived = true);
    }
    draft.put_task(task);
    Ok(draft.finish_replying(Collection::Tasks, name))
}

pub(in crate::command) fn step(draft: &mut Draft<'_>, task: &Task, vm: &Vm) {
    let (name, volumes) = (&task.meta.name, unfinished::volumes(&draft.world, task, vm));
    if unfinished::is_undone(&draft.world, vm) {
        return unfinished::undo(draft, task, vm, &task.message, false);
    }
    if task.cancel_requested {
        return unfinished::undo(draft, task, vm, "", false);
    }
    let ahead = task.kind.is_ahead();
    let is_copy = draft.world.copied_ahead(&vm.meta.name).is_some();
    let hours = if is_copy { AHEAD_HOURS_MAX } else { IDLE_HOURS_MAX };
    let is_idle = task.kind != TaskKind::VmAdopt
        && draft.context.now.millis_since(task.meta.updated) > hours * 3_600_000;
    let abandoned = || is_idle.then(|| format!("nothing was uploaded for {hours} hours"));
    let failed = volumes.iter().find(|volume| volume.status.phase == VolumePhase::Failed);
    let failed = failed.map(|volume| format!("volume {}: {}", volume.meta.name, volume.status.reason));
    let files = task.kind.files();
    let damaged = || files.iter().filter(|_| !ahead).find_map(|file| damage(&draft.world, file));
    match (failed.or_else(damaged), abandoned()) {
        // The other disks keep their copies for the next run.
        (Some(failure), None) if is_copy => return draft.set_stage(name, 0, &failure),
        (Some(failure), _) | (None, Some(failure)) => {
            return unfinished::undo(draft, task, vm, &failure, false);
        }
        (None, None) => {}
    }
    if ahead {
        return draft.set_stage(name, 0, "is copied ahead, and waits for the final run");
    }
    let is_ready = |volume: &Name| draft.world.volumes[volume].status.phase == VolumePhase::Ready;
    let has_arrived =
        |file: &TaskFile| file.volume.as_ref().map_or(file.arrived, |(volume, _)| is_ready(volume));
    let now: Vec<TaskFile> =
        files.iter().map(|file| TaskFile { arrived: has_arrived(file), ..file.clone() }).collect();
    let awaited = now.iter().find(|file| !file.arrived).map(|file| format!("waits for {}", file.name));
    if now != files {
        draft.put_task(Task { kind: TaskKind::VmImport { files: now, ahead }, ..task.clone() });
    }
    let unready = volumes.iter().find(|volume| volume.status.phase != VolumePhase::Ready);
    if let Some(reason) =
        unready.map(|volume| format!("volume {}: {}", volume.meta.name, volume.delay())).or(awaited)
    {
        return draft.set_stage(name, 0, reason.trim_end_matches([':', ' ']));
    }
    for volume in &volumes {
        worker::change(draft, volume, |volume| {
            volume.status.task = None;
            adoption::complete(volume);
        });
    }
    volume::note_firmware(draft, vm.uid(), None);
    draft.end_task(name, TaskState::Succeeded, "");
}

/// How the uploaded file differs from the exported one.
fn damage(world: &World, file: &TaskFile) -> Option<String> {
    let imported = world.volumes.get(&file.volume.as_ref()?.0)?.status.imported.as_ref()?;
    file.difference(imported.file_bytes, &imported.crc32)
}

impl TaskFile {
    /// How a file with this size and CRC-32 differs from the expected one. An empty `crc32` is not compared.
    pub fn difference(&self, size_bytes: u64, crc32: &str) -> Option<String> {
        let name = &self.name;
        if self.size_bytes > 0 && size_bytes != self.size_bytes {
            return Some(format!("{name} has {size_bytes} bytes, not {}", self.size_bytes));
        }
        let differs = !self.crc32.is_empty() && !crc32.is_empty() && !crc32.eq_ignore_ascii_case(&self.crc32);
        differs.then(|| format!("{name} is damaged: its CRC-32 is {crc32}, not {}", self.crc32))
    }
}
