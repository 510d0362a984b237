//! Repositories, and the tasks that work on a whole one.

use std::collections::BTreeSet;

use crate::backup::{
    BackupTask, DAMAGE_MAX, Damage, Inventory, LastCopy, Maintenance, REPOSITORIES_MAX, Repository,
    RepositorySpec, RepositoryStatus, Runs, Work,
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
use crate::written::{clip, counted, task_title};
use crate::{Revision, feature};

const FAILURE_CHARS_MAX: usize = 500;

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
    check(world, name, spec)?;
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

fn check(world: &World, name: &Name, spec: &RepositorySpec) -> Result<(), Rejection> {
    if spec.verify_days > 0 || spec.verify_at_seconds.is_some() {
        let subject = format!("repository/{name}");
        feature::refuse_below(world, feature::BACKUP_MAINTENANCE, &subject, "a setting for verifications")?;
    }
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
    if let Some(kind) = Maintenance::of(work) {
        begin_run(&mut draft, name, kind, &task);
    }
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

fn begin_run(draft: &mut Draft<'_>, repository: &Name, kind: Maintenance, task: &Name) {
    let world = draft.world.clone();
    let now = draft.context.now;
    let old = world.repositories[repository].status.maintenance.get(&kind);
    // Frequent copies would push all other tasks out of the history.
    let last = old.filter(|_| kind.plan().is_some()).and_then(|old| world.tasks.get(&old.task));
    if let Some(last) = last.filter(|last| last.is_over()) {
        draft.delete(Collection::Tasks, &last.meta.name);
    }
    let runs = Runs {
        began: now,
        succeeded: old.and_then(|old| old.succeeded),
        unfinished_since: Some(old.and_then(|old| old.unfinished_since).map_or(now, |since| since.min(now))),
        failure: old.map(|old| old.failure.clone()).unwrap_or_default(),
        task: task.clone(),
        last_copy: old.and_then(|old| old.last_copy.clone()),
    };
    let copies_here = |plan: &Name| {
        let copy = world.backup_plans.get(plan).and_then(|plan| plan.spec.copy.as_ref());
        copy.is_some_and(|copy| copy.repository == *repository)
    };
    edit(draft, repository, |repository| {
        repository.status.maintenance.retain(|kind, _| kind.plan().is_none_or(copies_here));
        repository.status.maintenance.insert(kind, runs);
    });
}

/// `failure`: empty if the task has done its work.
pub(super) fn end_run(draft: &mut Draft<'_>, job: &BackupTask, failure: &str) {
    let Some(kind) = Maintenance::of(&job.work) else { return };
    edit(draft, &job.repository, |repository| {
        let Some(runs) = repository.status.maintenance.get_mut(&kind) else { return };
        runs.failure = clip(failure, FAILURE_CHARS_MAX).into_owned();
        if failure.is_empty() {
            runs.succeeded = Some(runs.began);
            runs.unfinished_since = None;
        }
    });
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
    check(world, name, spec)?;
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
    if let Some(plan) = world
        .backup_plans
        .values()
        .find(|plan| plan.spec.repositories().any(|used| used == name) && counts(plan.spec.paused))
    {
        let help = match plan.spec.repository == *name {
            true => format!("pvc backup plan remove {}", plan.meta.name),
            false => format!("pvc backup plan modify {} --copy-to ''", plan.meta.name),
        };
        return Err(Rejection::precondition(
            "repository-unused",
            repository.subject(),
            format!("{} uses it", plan.subject()),
        )
        .help(help));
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
    if let Work::Copy { from, .. } = work
        && world.get::<Repository>(from)?.require_open()?.status.id == repository.status.id
    {
        return Err(Rejection::invalid(
            "other-repository",
            repository.subject(),
            "it can't be copied into itself",
        ));
    }
    if *work == Work::Prune && !repository.status.damage.denied_files.is_empty() {
        let detail = "nothing is pruned while access to a file is denied";
        return Err(Rejection::precondition("repository-intact", repository.subject(), detail)
            .help(format!("restore the access, and run `pvc backup repository verify {name}`")));
    }
    if *work == Work::Prune && !repository.status.damage.is_empty() {
        let detail = "nothing is pruned while it is damaged";
        return Err(Rejection::precondition("repository-intact", repository.subject(), detail).help(
            format!("run `pvc backup repository repair {name}`, and remove the backups that stay damaged"),
        ));
    }
    if *work == Work::Prune && !repository.status.inventory.missing.is_empty() {
        let detail = "nothing is pruned while backups are missing, because their data may still be there";
        return Err(Rejection::precondition("repository-intact", repository.subject(), detail).help(
            format!("bring them back, or remove them; `pvc backup repository info {name}` lists them"),
        ));
    }
    if let Work::Remove { backup } = work {
        refuse_read(world, repository, |read| read == backup)?;
    }
    let mut draft =
        Draft::new(world, format!("begin {}", task_title(work.as_str(), &repository.subject())), context);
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
        edit(draft, &job.repository, |repository| repository.status.forget(backup));
    }
}

/// The job has begun with an earlier state, so a user may have removed a backup since.
pub(super) fn note_inventory(
    world: &World,
    name: &Name,
    found: &Inventory,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let known =
        world.get::<Repository>(name)?.status.inventory.missing.iter().map(|backup| backup.id.as_str());
    let expected: BTreeSet<&str> =
        known.chain(world.last_backups(name).map(|last| last.good.id.as_str())).collect();
    let is_removed = |id: &str| {
        world.backup_tasks().any(|(_, job)| matches!(&job.work, Work::Remove { backup } if backup == id))
    };
    let mut inventory = found.clone();
    inventory.missing.retain(|backup| {
        (backup.has_receipt || expected.contains(backup.id.as_str())) && !is_removed(&backup.id)
    });
    inventory.missing.truncate(DAMAGE_MAX);
    inventory.future.truncate(DAMAGE_MAX);
    change(world, name, "check", context, |repository| repository.status.inventory = inventory)
}

pub(super) fn pruned(draft: &mut Draft<'_>, job: &BackupTask, stored_bytes: u64, unused_bytes: u64) {
    edit(draft, &job.repository, |repository| {
        repository.status.stored_bytes = stored_bytes;
        repository.status.unused_bytes = unused_bytes;
    });
}

pub(super) fn copied(draft: &mut Draft<'_>, job: &BackupTask, last: Option<&LastCopy>) {
    let Some(kind) = Maintenance::of(&job.work) else { return };
    edit(draft, &job.repository, |repository| {
        repository.status.maintenance.entry(kind).and_modify(|runs| runs.last_copy = last.cloned());
    });
}

pub(super) fn locked(draft: &mut Draft<'_>, job: &BackupTask, days: u32) {
    edit(draft, &job.repository, |it| it.status.lock_days = days);
}

/// Ends the task.
pub(super) fn verified(
    draft: &mut Draft<'_>,
    task: &Task,
    job: &BackupTask,
    stored_bytes: u64,
    damage: &Damage,
    summary: &str,
) {
    edit(draft, &job.repository, |it| {
        (it.status.stored_bytes, it.status.damage) = (stored_bytes, damage.clone());
        it.status.damage.files.truncate(DAMAGE_MAX);
        it.status.damage.denied_files.truncate(DAMAGE_MAX);
        it.status.damage.backups.truncate(DAMAGE_MAX);
        it.status.verified_parts += u32::from(matches!(job.work, Work::Verify { daily: true, .. }));
    });
    let missing = draft
        .world
        .repositories
        .get(&job.repository)
        .map_or(0, |repository| repository.status.inventory.missing.len());
    let state = if damage.is_empty() && missing == 0 { TaskState::Succeeded } else { TaskState::Failed };
    let preface =
        if missing == 0 { String::new() } else { format!("missing: {}; ", counted(missing, "backup")) };
    draft.end_task(&task.meta.name, state, preface + summary);
}
