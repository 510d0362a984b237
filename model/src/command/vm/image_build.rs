//! Builds an image: a temporary VM runs a script, and its disk becomes the image.
//!
//! The disk has the image's name from the beginning, which reserves it. The VM is an ordinary one meanwhile, so it can migrate.

use super::{define, power, unfinished};
use crate::change::{Changes, Collection};
use crate::claim::{self, Mode, VolumePart};
use crate::command::draft::Draft;
use crate::command::storage::volume::to_be_deleted;
use crate::command::storage::{volume_checks, worker};
use crate::context::Context;
use crate::feature;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::vm::{CloudInitResult, ObservedPhase, Power, Vm, VmSpec};
use crate::volume::{Volume, VolumePhase};
use crate::world::World;

/// What the VM writes on its serial console at the end, before the script's exit code.
pub const BUILD_END: &str = "pvc image build: the script has ended with code ";
const SCRIPT_STAGE: u32 = 0;
const SHUTDOWN_STAGE: u32 = 1;
pub(in crate::command) const CLEANUP_STAGE: u32 = 2;
const HOURS_MAX: u64 = 4;
const GRACE_SECONDS: u32 = 120;

fn named(text: String, image: &Name) -> Result<Name, Rejection> {
    text.parse().map_err(|error| {
        Rejection::invalid(
            "bad-name",
            format!("image/{image}"),
            format!("the build needs the name {text}: {error}"),
        )
        .help("choose a shorter name")
    })
}

/// The name of the disk of a VM that stays after a failure.
fn kept_disk(image: &Name) -> Result<Name, Rejection> {
    named(format!("build-{image}-root"), image)
}

/// `spec`: its first disk is the new volume `image`.
pub(in crate::command) fn request(
    world: &World,
    image: &Name,
    spec: &VmSpec,
    keep: bool,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    feature::refuse_below(world, feature::SERVER_TASKS, &format!("image/{image}"), "a build of an image")?;
    volume_checks::refuse_taken(world, image)?;
    let name = named(format!("build-{image}"), image)?;
    kept_disk(image)?;
    let mut draft = Draft::new(world, format!("build image {image}"), context);
    define::define(&mut draft, &name, spec, None)?;
    let vm = power::started(&draft.world, &draft.world.vms[&name], None, None)?;
    let task = draft.start_task(
        TaskKind::ImageBuild { image: image.clone(), keep, output: String::new() },
        Subject::Vm { uid: vm.uid(), name },
    )?;
    draft.put_vm(vm);
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

pub(in crate::command) fn step(draft: &mut Draft<'_>, task: &Task, vm: &Vm, image: &Name, keep: bool) {
    let name = &task.meta.name;
    // A migration, or a user's command, comes first.
    if !claim::is_free(&draft.world, &claim::idle(vm)) {
        return;
    }
    let disk = draft.world.volumes_of(vm).find(|volume| volume.meta.name == *image).cloned();
    let disk = disk.filter(|disk| disk.status.made_with == Some(vm.uid()));
    if task.stage == CLEANUP_STAGE || task.cancel_requested {
        let failure = if task.stage == CLEANUP_STAGE { &task.message } else { "" };
        return remove(draft, task, vm, disk.as_deref(), failure);
    }
    let Some(disk) = disk else {
        return draft.end_task(name, TaskState::Failed, "its disk was renamed or detached");
    };
    if let Some(failure) = failure(draft, task, vm, &disk) {
        if let Some(CloudInitResult::Failed(output)) = &vm.cloud_init_result {
            let kind = TaskKind::ImageBuild { image: image.clone(), keep, output: output.clone() };
            draft.put_task(Task { kind, ..task.clone() });
        }
        return if keep {
            keep_vm(draft, task, vm, &disk, &failure)
        } else {
            remove(draft, task, vm, Some(&disk), &failure)
        };
    }
    if vm.cloud_init_result.is_none() {
        return draft.set_stage(
            name,
            SCRIPT_STAGE,
            &format!("pvc vm log {} -f shows its output", vm.meta.name),
        );
    }
    if vm.desired == Power::On {
        draft.put_vm(power::off(vm, Power::Off, GRACE_SECONDS));
    }
    let is_free = vm.desired != Power::On
        && vm.is_proven_off()
        && claim::is_free(&draft.world, &[Mode::Exclusive.volume(image, VolumePart::Work)]);
    if !is_free || !unfinished::delete_vm(draft, vm) {
        return draft.set_stage(name, SHUTDOWN_STAGE, "");
    }
    worker::change(draft, &disk, |disk| (disk.spec.image, disk.status.made_with) = (true, None));
    draft.end_task(name, TaskState::Succeeded, "");
}

fn failure(draft: &Draft<'_>, task: &Task, vm: &Vm, disk: &Volume) -> Option<String> {
    let seen = vm.current_observation();
    match &vm.cloud_init_result {
        Some(CloudInitResult::Succeeded) => None,
        Some(CloudInitResult::Failed(_)) => Some("the script has failed".to_owned()),
        None if disk.status.phase == VolumePhase::Failed => {
            Some(format!("its disk could not be created: {}", disk.status.reason))
        }
        None if draft.context.now.millis_since(task.started) > HOURS_MAX * 3_600_000 => {
            Some(format!("the script has not ended within {HOURS_MAX} hours"))
        }
        None if vm.desired != Power::On || vm.waits.is_some() || vm.boot_generation > 1 => {
            Some("the VM was stopped before the script had ended".to_owned())
        }
        None => seen
            .filter(|seen| seen.phase == ObservedPhase::Failed)
            .map(|seen| format!("the VM has failed: {}", seen.reason)),
    }
}

/// Frees the image's name.
fn keep_vm(draft: &mut Draft<'_>, task: &Task, vm: &Vm, disk: &Volume, failure: &str) {
    let free = kept_disk(&disk.meta.name).ok().filter(|new| !draft.world.volumes.contains_key(new));
    if let Some(new) = free.filter(|_| !disk.has_work()) {
        let (mut vm, mut renamed) = (vm.clone(), disk.clone());
        vm.spec
            .disks
            .iter_mut()
            .filter(|it| it.volume == disk.meta.name)
            .for_each(|it| it.volume = new.clone());
        renamed.meta.name = new;
        draft.delete(Collection::Volumes, &disk.meta.name);
        draft.put_volume(renamed);
        draft.put_vm(vm);
    }
    let name = &vm.meta.name;
    let message = format!("{failure}\nthe VM stays: pvc vm console {name}; pvc vm remove {name}");
    draft.end_task(&task.meta.name, TaskState::Failed, message);
}

/// Meanwhile, the task's message keeps the failure. It is empty after a cancellation.
fn remove(draft: &mut Draft<'_>, task: &Task, vm: &Vm, disk: Option<&Volume>, failure: &str) {
    let name = &task.meta.name;
    draft.set_stage(name, CLEANUP_STAGE, failure);
    if vm.desired == Power::On || vm.off_grace_seconds > 0 {
        return draft.put_vm(power::off(vm, Power::Off, 0));
    }
    if !vm.is_proven_off() {
        return;
    }
    match disk {
        Some(disk) if disk.status.phase == VolumePhase::Deleting => {}
        Some(disk) => {
            let deleted = to_be_deleted(&draft.world, disk);
            worker::change(draft, disk, |disk| *disk = deleted);
        }
        None if unfinished::delete_vm(draft, vm) => match failure {
            "" => draft.end_task(name, TaskState::Cancelled, "the VM is removed"),
            _ => draft.end_task(name, TaskState::Failed, failure),
        },
        None => {}
    }
}
