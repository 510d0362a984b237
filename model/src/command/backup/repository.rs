//! Repositories, and the tasks that work on a whole one.

use crate::Revision;
use crate::backup::{
    BackupTask, DAMAGE_MAX, Damage, REPOSITORIES_MAX, Repository, RepositorySpec, RepositoryStatus, Work,
};
use crate::bmc::Sealed;
use crate::change::{Changes, Collection, Object};
use crate::claim::{self, Mode, RepositoryPart};
use crate::command::draft::{Draft, check_revision};
use crate::command::storage::volume_checks::refuse_overlay;
use crate::context::Context;
use crate::name::Name;
use crate::rejection::{Rejection, RejectionKind};
use crate::task::{Subject, Task, TaskState};
use crate::world::World;

/// The repository is stored before it is initialized, so that no failure of the leader loses its key.
pub(super) fn create(
    world: &World,
    name: &Name,
    spec: &RepositorySpec,
    (secrets, key_saved): (&Sealed, bool),
    then: &Work,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let subject = format!("repository/{name}");
    if world.repositories.contains_key(name) {
        return Err(Rejection::new(
            RejectionKind::AlreadyExists,
            "name-taken",
            subject,
            "a repository of that name exists",
        ));
    }
    if world.repositories.len() >= REPOSITORIES_MAX {
        let detail = format!("a cluster has at most {REPOSITORIES_MAX} repositories");
        return Err(Rejection::new(RejectionKind::Exhausted, "repositories-at-most", subject, detail));
    }
    refuse_twice(world, name, spec)?;
    let mut draft = Draft::new(world, format!("add {subject}"), context);
    let status = RepositoryStatus { key_saved, ..RepositoryStatus::default() };
    let repository = Repository {
        meta: draft.new_meta(name.clone()),
        spec: spec.clone(),
        secrets: secrets.clone(),
        status,
    };
    draft.put(Object::Repository(repository.clone()));
    with_task(draft, &repository, then)
}

fn refuse_twice(world: &World, name: &Name, spec: &RepositorySpec) -> Result<(), Rejection> {
    match world
        .repositories
        .values()
        .find(|other| other.meta.name != *name && other.spec.location == spec.location)
    {
        Some(other) => {
            let detail = format!("{} has this location", other.subject());
            Err(Rejection::new(
                RejectionKind::AlreadyExists,
                "location-taken",
                format!("repository/{name}"),
                detail,
            ))
        }
        None => Ok(()),
    }
}

fn with_task(mut draft: Draft<'_>, repository: &Repository, work: &Work) -> Result<Changes, Rejection> {
    let (uid, name) = (repository.meta.uid, &repository.meta.name);
    let task = draft
        .start_task(work.clone().kind(name, Vec::new()), Subject::Repository { uid, name: name.clone() })?;
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

pub(super) fn update(
    world: &World,
    name: &Name,
    spec: &RepositorySpec,
    secrets: &Sealed,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.get::<Repository>(name)?.require_open()?;
    check_revision(&old.subject(), expected, old.meta.revision)?;
    refuse_twice(world, name, spec)?;
    if spec.read_only && !old.spec.read_only {
        refuse_used(world, old, |paused| !paused)?;
    }
    change(world, name, "modify", context, |it| {
        (it.spec, it.secrets) = (spec.clone(), secrets.clone());
        it.status.problem.clear();
    })
}

pub(super) fn delete(
    world: &World,
    name: &Name,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.get::<Repository>(name)?;
    check_revision(&old.subject(), expected, old.meta.revision)?;
    refuse_used(world, old, |_| true)?;
    refuse_read(world, old, |_| true)?;
    let mut draft = Draft::new(world, format!("remove {}", old.subject()), context);
    draft.delete(Collection::Repositories, name);
    Ok(draft.finish())
}

/// `counts`: whether a plan counts, by whether it is paused.
fn refuse_used(world: &World, repository: &Repository, counts: fn(bool) -> bool) -> Result<(), Rejection> {
    let name = &repository.meta.name;
    if let Some(plan) =
        world.backup_plans.values().find(|plan| plan.spec.repository == *name && counts(plan.spec.paused))
    {
        return Err(Rejection::precondition(
            "repository-unused",
            repository.subject(),
            format!("{} uses it", plan.subject()),
        )
        .help(format!("pvc backup plan remove {}", plan.meta.name)));
    }
    claim::require(
        world,
        &[Mode::Exclusive.repository(&repository.meta.name, RepositoryPart::Existence)],
        None,
    )
}

/// Refuses while a volume reads from such a backup.
fn refuse_read(
    world: &World,
    repository: &Repository,
    is_meant: impl Fn(&str) -> bool,
) -> Result<(), Rejection> {
    let mut overlays = world.overlays().filter(|(_, it)| it.repository == repository.meta.name);
    overlays.find(|(_, it)| is_meant(&it.backup)).map_or(Ok(()), |(volume, _)| refuse_overlay(volume))
}

pub(super) fn change(
    world: &World,
    name: &Name,
    verb: &str,
    context: &mut Context,
    change: impl FnOnce(&mut Repository),
) -> Result<Changes, Rejection> {
    let subject = world.get::<Repository>(name)?.subject();
    let mut draft = Draft::new(world, format!("{verb} {subject}"), context);
    edit(&mut draft, name, change);
    Ok(draft.finish_replying(Collection::Repositories, name))
}

fn edit(draft: &mut Draft<'_>, name: &Name, change: impl FnOnce(&mut Repository)) {
    let Some(old) = draft.world.repositories.get(name).cloned() else { return };
    let mut new = Repository::clone(&old);
    change(&mut new);
    if new != *old {
        new.meta.updated = draft.context.now;
        draft.put(Object::Repository(new));
    }
}

pub(super) fn begin(
    world: &World,
    name: &Name,
    work: &Work,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let repository = world.get::<Repository>(name)?.require_open()?;
    if !matches!(work, Work::Verify { repair: false, .. } | Work::RestoreCluster { .. }) {
        repository.require_writable()?;
    }
    if let Work::Copy { from } = work
        && world.get::<Repository>(from)?.require_open()?.status.id == repository.status.id
    {
        return Err(Rejection::invalid(
            "other-repository",
            repository.subject(),
            "it can't be copied into itself",
        ));
    }
    if *work == Work::Prune && !repository.status.damage.is_empty() {
        let detail = "nothing is pruned while it is damaged";
        return Err(Rejection::precondition("repository-intact", repository.subject(), detail).help(
            format!("run `pvc backup repository repair {name}`, and remove the backups that stay damaged"),
        ));
    }
    if let Work::Remove { backup } = work {
        refuse_read(world, repository, |read| read == backup)?;
    }
    let mut draft = Draft::new(world, format!("{} of {}", work.as_str(), repository.subject()), context);
    let now = Some(draft.context.now);
    edit(&mut draft, name, |it| match work {
        Work::Verify { .. } => it.status.verified = now,
        Work::Prune => it.status.pruned = now,
        Work::ExtendLocks => it.status.locked = now,
        Work::SaveCluster => it.status.cluster_saved = now,
        _ => {}
    });
    with_task(draft, repository, work)
}

pub(super) fn opened(draft: &mut Draft<'_>, job: &BackupTask, id: &str, secrets: &Sealed) {
    edit(draft, &job.repository, |it| (it.status.id, it.secrets) = (id.to_owned(), secrets.clone()));
}

/// A repository that was never opened goes with its task.
pub(super) fn end(draft: &mut Draft<'_>, task: &Task, job: &BackupTask, state: TaskState, message: &str) {
    if draft.world.repositories.get(&job.repository).is_some_and(|it| !it.is_open()) {
        draft.delete(Collection::Repositories, &job.repository);
    }
    draft.end_task(&task.meta.name, state, message);
}

pub(super) fn removed(draft: &mut Draft<'_>, job: &BackupTask) {
    if let Work::Remove { backup } = &job.work {
        edit(draft, &job.repository, |it| it.status.damage.backups.retain(|(id, _)| id != backup));
    }
}

pub(super) fn locked(draft: &mut Draft<'_>, job: &BackupTask, days: u32) {
    edit(draft, &job.repository, |it| it.status.lock_days = days);
}

pub(super) fn verified(draft: &mut Draft<'_>, job: &BackupTask, stored_bytes: u64, damage: &Damage) {
    edit(draft, &job.repository, |it| {
        (it.status.stored_bytes, it.status.damage) = (stored_bytes, damage.clone());
        it.status.damage.files.truncate(DAMAGE_MAX);
        it.status.damage.backups.truncate(DAMAGE_MAX);
        it.status.verified_parts += u32::from(matches!(job.work, Work::Verify { daily: true, .. }));
    });
}
