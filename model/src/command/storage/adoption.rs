//! Takes RBD images over as volumes, and gives them back. The worker renames an image; it copies nothing.
//!
//! What must never happen here: an adoption that fails or is cancelled deletes the image.

use super::volume::{SNAPSHOTS_MAX, make, to_be_deleted, with_task, with_work};
use super::volume_checks::{SIZE_MIN, require_idle, require_ready, require_rolled_back};
use super::worker::change;
use crate::change::Changes;
use crate::command::draft::Draft;
use crate::command::unconfirmed::refuse_held;
use crate::context::Context;
use crate::feature;
use crate::name::{Name, Uid};
use crate::rejection::Rejection;
use crate::task::{Task, TaskKind, TaskState};
use crate::volume::{Adopted, TASK_SNAPSHOT, Volume, VolumePhase, VolumeSpec};
use crate::world::World;

const IMAGE_BYTES_MAX: usize = 255;
/// Temporary snapshots have such names.
const RESERVED: [&str; 2] = [TASK_SNAPSHOT, "clone-"];

/// An image, and the name of its volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adoption {
    pub volume: Name,
    pub pool: Name,
    pub image: String,
}

/// The names that an image's snapshots get, in the same order. The error says why it can't be adopted.
pub fn adopted_snapshot_names(old: &[&str]) -> Result<Vec<Name>, String> {
    if old.len() > SNAPSHOTS_MAX {
        return Err(format!("it has {} snapshots, and a volume has at most {SNAPSHOTS_MAX}", old.len()));
    }
    let mut names: Vec<Name> = Vec::new();
    for text in old {
        let is_free = |name: &Name| !RESERVED.iter().any(|prefix| name.as_str().starts_with(prefix));
        let name =
            Name::resembling(text).filter(is_free).or_else(|| Name::resembling(&format!("old-{text}")));
        let name = name.expect("it has letters");
        if let Some(other) = names.iter().position(|other| *other == name) {
            return Err(format!(
                "its snapshots {:?} and {text:?} would both be {name}; rename one with `rbd snap rename`",
                old[other]
            ));
        }
        names.push(name);
    }
    Ok(names)
}

/// Stores the volume. Its size is 0 until its worker has looked at the image.
pub(in crate::command) fn begin(
    draft: &mut Draft<'_>,
    adoption: &Adoption,
    made_with: Option<Uid>,
) -> Result<(), Rejection> {
    let Adoption { volume: name, pool, image } = adoption;
    let (world, subject) = (&draft.world, format!("volume/{name}"));
    feature::refuse_below(world, feature::ADOPTION, &subject, "an adoption")?;
    if image.is_empty()
        || image.len() > IMAGE_BYTES_MAX
        || image.contains(|c: char| c == '/' || c == '@' || c.is_control())
    {
        let detail =
            format!("{image:?} is not the name of an RBD image; snapshots and namespaces can't be adopted");
        return Err(Rejection::invalid("bad-name", subject, detail));
    }
    if !world.is_ceph_pool(pool) {
        return Err(Rejection::precondition(
            "pool-in-ceph",
            subject,
            format!("the cluster has no pool {pool} in Ceph"),
        )
        .help(format!("pvc storage ceph connect, then pvc storage pool add {pool}")));
    }
    // Unfinished images have a suffix after the uid.
    let uid = image.split('.').next().and_then(|uid| uid.parse().ok());
    let is_taking = |other: &Volume| {
        other.spec.pool == *pool && other.status.adopted.as_ref().is_some_and(|it| it.image == *image)
    };
    let owner = uid.and_then(|uid| world.volumes_with_uid(uid).next()).map(|owner| &owner.meta.name);
    let taker = || world.busy_volumes().find(|other| is_taking(other)).map(|other| &other.meta.name);
    if let Some(other) = owner.or_else(taker) {
        return Err(Rejection::precondition(
            "image-free",
            subject,
            format!("{pool}/{image} belongs to volume {other}"),
        )
        .help(format!("pvc storage volume info {other}")));
    }
    make(draft, name, &VolumeSpec::new(pool.clone(), SIZE_MIN), made_with)?;
    let mut volume = Volume::clone(&draft.world.volumes[name]);
    volume.spec.size_bytes = 0;
    volume.status.adopted = Some(Box::new(Adopted { image: image.clone(), keeps_image: true }));
    draft.put_volume(volume);
    Ok(())
}

pub(in crate::command) fn request(
    world: &World,
    adoption: &Adoption,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let mut draft = Draft::new(world, format!("adopt volume/{}", adoption.volume), context);
    begin(&mut draft, adoption, None)?;
    with_task(draft, &adoption.volume, TaskKind::VolumeAdopt)
}

/// From now on, an adopted volume is like any other.
pub(in crate::command) fn complete(volume: &mut Volume) {
    volume.status.adopted.iter_mut().for_each(|adopted| adopted.keeps_image = false);
}

/// While the image is given back, the task's message keeps the failure. It is empty after a cancellation.
pub(in crate::command) fn step(draft: &mut Draft<'_>, task: &Task, volume: Option<&Volume>) {
    let name = &task.meta.name;
    let Some(volume) = volume else {
        return match task.message.as_str() {
            "" => draft.end_task(name, TaskState::Cancelled, "the image is as it was"),
            failure => draft.end_task(name, TaskState::Failed, failure),
        };
    };
    let failure = match volume.status.phase {
        VolumePhase::Deleting => return,
        VolumePhase::Failed => &volume.status.reason,
        _ if task.cancel_requested => "",
        VolumePhase::Creating => return draft.set_stage(name, 0, &volume.delay()),
        VolumePhase::Ready => {
            change(draft, volume, complete);
            return draft.end_task(name, TaskState::Succeeded, "");
        }
    };
    let deleted = to_be_deleted(&draft.world, volume);
    change(draft, volume, |volume| *volume = deleted);
    draft.set_stage(name, 0, failure);
}

pub(in crate::command) fn release(
    world: &World,
    name: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.volume(name)?;
    let subject = old.subject();
    if old.status.adopted.is_none() {
        let detail = "it was not adopted, or its data has moved to another image since";
        return Err(Rejection::precondition("volume-adopted", subject, detail)
            .help(format!("pvc storage volume export {name} FILE")));
    }
    if let Some(user) = world.volume_user(name) {
        return Err(Rejection::precondition("volume-unused", subject, format!("it is a disk of vm/{user}"))
            .help(format!("pvc vm undefine {user} removes the VM and keeps its volumes")));
    }
    refuse_held(world, old, None)?;
    require_idle(world, old, None)?;
    require_ready(old)?;
    require_rolled_back(world, old)?;
    let mut volume = to_be_deleted(world, old);
    volume.status.adopted.iter_mut().for_each(|adopted| adopted.keeps_image = true);
    with_work(Draft::new(world, format!("release {subject}"), context), volume, TaskKind::VolumeRelease)
}

pub(in crate::command) fn release_step(draft: &mut Draft<'_>, task: &Task, volume: Option<&Volume>) {
    let name = &task.meta.name;
    match volume {
        None => draft.end_task(name, TaskState::Succeeded, ""),
        Some(volume) if volume.status.phase == VolumePhase::Deleting => {
            draft.set_stage(name, 0, &volume.delay())
        }
        Some(volume) => {
            change(draft, volume, |volume| {
                complete(volume);
                volume.status.reason.clear();
            });
            draft.end_task(name, TaskState::Failed, volume.status.reason.clone());
        }
    }
}
