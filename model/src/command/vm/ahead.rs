//! Imports that are copied ahead, while the source still runs. Each further run gives the same task a new plan, and its volumes
//! keep the blocks that have arrived.
//!
//! What must never happen here: the VM becomes usable without a final run.

use super::import::{self, ImportPlan, ImportRun};
use super::{define, unfinished};
use crate::change::{Changes, Collection};
use crate::command::draft::Draft;
use crate::command::storage::volume::to_be_deleted;
use crate::command::storage::{volume_checks, worker};
use crate::context::Context;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Task, TaskKind};
use crate::vm::{Vm, VmSpec};
use crate::volume::Volume;
use crate::world::World;

/// Where the content of a disk comes from.
#[derive(PartialEq)]
enum Origin<'a> {
    File { raw: bool },
    Image(&'a str),
    Blank,
}

impl<'a> Origin<'a> {
    fn of_volume(volume: &'a Volume) -> Self {
        match (&volume.spec.import, &volume.status.adopted) {
            (Some(import), _) => Origin::File { raw: import.raw },
            (None, Some(adopted)) => Origin::Image(&adopted.image),
            (None, None) => Origin::Blank,
        }
    }

    fn of_plan(plan: &'a ImportPlan, volume: &Name) -> Self {
        let image = plan.images.iter().find(|image| image.volume == *volume);
        match (plan.import_of(volume), image) {
            (Some(import), _) => Origin::File { raw: import.raw },
            (None, Some(image)) => Origin::Image(&image.image),
            (None, None) => Origin::Blank,
        }
    }
}

fn refusal(task: &Task, detail: String) -> Rejection {
    Rejection::precondition("copied-ahead", task.subject.to_string(), detail)
        .help(format!("pvc task cancel {} removes the copy", task.meta.name))
}

/// A request to import a VM, which may have been copied ahead.
pub(in crate::command) fn request(
    world: &World,
    plan: &ImportPlan,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let Some(task) = world.copied_ahead(&plan.name).filter(|task| import::imported_vm(world, task).is_ok())
    else {
        return import::request(world, plan, context);
    };
    if plan.run == ImportRun::Once {
        return Err(refusal(
            task,
            "it is copied ahead; `pvc vm import` of this release completes it".to_owned(),
        ));
    }
    let completed = world.volumes_of_task(&task.meta.name).find(|volume| volume.status.imported.is_some());
    if let Some(volume) = completed {
        let detail =
            format!("an earlier final run with other disks has completed volume {}", volume.meta.name);
        return import::begun(world, plan)
            .map_or(Err(refusal(task, detail)), |_| import::request(world, plan, context));
    }
    let mut draft = Draft::new(world, format!("import vm/{}", plan.name), context);
    renew(&mut draft, task, plan)?;
    Ok(draft.finish_replying(Collection::Tasks, &task.meta.name))
}

/// Gives the task the plan of another run.
fn renew(draft: &mut Draft<'_>, task: &Task, plan: &ImportPlan) -> Result<(), Rejection> {
    let world = draft.world.clone();
    let old = world.vm(&plan.name)?;
    let own = unfinished::volumes(&world, task, old);
    if let Some(uid) = plan.uid.filter(|uid| *uid != old.uid()) {
        return Err(refusal(
            task,
            format!("a VM of that name is copied ahead, which has not the UUID {uid}"),
        ));
    }
    draft.task = Some(task.meta.name.clone());
    for disk in plan.spec.disks.iter().filter(|disk| own.iter().all(|own| own.meta.name != disk.volume)) {
        volume_checks::refuse_taken(&world, &disk.volume)?;
    }
    for volume in &own {
        keep_or_delete(draft, task, plan, volume)?;
    }
    let files =
        import::make_volumes(draft, &plan.by_blocks(), old.uid(), |name| world.volumes.contains_key(name))?;
    let spec = VmSpec { generation_id: old.spec.generation_id, ..plan.spec.clone() };
    let machine_type = import::known_machine(&world, &spec, &plan.machine_type);
    define::replace(draft, old, Vm { spec, machine_type, ..Vm::clone(old) })?;
    unfinished::claim(draft, &world, &task.meta.name, &plan.name);
    let kind = TaskKind::VmImport { files, ahead: plan.run == ImportRun::Ahead };
    draft.put_task(Task { kind, ..task.clone() });
    Ok(())
}

fn keep_or_delete(
    draft: &mut Draft<'_>,
    task: &Task,
    plan: &ImportPlan,
    volume: &Volume,
) -> Result<(), Rejection> {
    let name = &volume.meta.name;
    let Some(disk) = plan.spec.disks.iter().find(|disk| disk.volume == *name) else {
        let mut deleted = to_be_deleted(&draft.world, volume);
        deleted.status.task = None;
        worker::change(draft, volume, |volume| *volume = deleted);
        return Ok(());
    };
    if draft.world.meant_pool(&import::new_pool(&draft.world, disk)) != volume.spec.pool {
        return Err(refusal(task, format!("volume {name} was copied into pool {}", volume.spec.pool)));
    }
    if Origin::of_volume(volume) != Origin::of_plan(plan, name) {
        return Err(refusal(task, format!("volume {name} was copied from a disk in another format")));
    }
    let import = plan.by_blocks().import_of(name).cloned().map(Box::new);
    let is_reachable = |node: &Name| draft.world.nodes.get(node).is_some_and(|node| node.is_reachable());
    let worker = volume.status.worker.clone().filter(is_reachable);
    worker::change(draft, volume, |volume| {
        volume.spec.import = import;
        volume.status.worker = worker;
    });
    Ok(())
}
