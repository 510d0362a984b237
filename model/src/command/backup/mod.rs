//! Commands about backups, their repositories and their plans.

mod create;
mod fallback;
mod plan;
mod record;
mod rehearsal;
mod repository;
mod restore;
mod restore_request;
mod restore_steps;
mod settings;
mod test;
pub(super) mod view;

pub use create::backed_up;
pub use fallback::is_discarded;
pub use rehearsal::stand_in;
pub use restore::RestoredVm;
pub use restore_request::{MatchedVm, RestorePlan, RestoredDisk, Target};
pub use restore_steps::RestoreStep;

use super::draft::Draft;
use super::storage::overlay;
use crate::backup::{
    BackupTask, Boot, Damage, GoodBackup, Inventory, LastCopy, PlanSpec, RepositorySpec, RestoreTest,
    StoredBackup, Verdict, Work,
};
use crate::bmc::Sealed;
use crate::change::{Changes, Object};
use crate::context::Context;
use crate::name::{Name, Uid};
use crate::rejection::Rejection;
use crate::task::{Task, TaskState};
use crate::world::World;
use crate::{Revision, feature};

#[derive(Clone, Debug)]
pub enum BackupCommand {
    /// `key_saved`: the user has given the key. `then`: [`Work::Open`], [`Work::Undelete`] or [`Work::RestoreCluster`].
    CreateRepository {
        name: Name,
        spec: RepositorySpec,
        secrets: Sealed,
        key_saved: bool,
        then: Work,
    },
    UpdateRepository {
        name: Name,
        spec: RepositorySpec,
        secrets: Sealed,
        expected_revision: Revision,
    },
    DeleteRepository {
        name: Name,
        expected_revision: Revision,
    },
    ConfirmKey {
        name: Name,
    },
    /// Begins a task whose subject is the repository.
    Begin {
        repository: Name,
        work: Work,
    },
    CreatePlan {
        name: Name,
        spec: PlanSpec,
    },
    UpdatePlan {
        name: Name,
        spec: PlanSpec,
        expected_revision: Revision,
    },
    DeletePlan {
        name: Name,
        expected_revision: Revision,
    },
    RunPlan {
        name: Name,
    },
    BackUpVm {
        name: Name,
        repository: Name,
        plan: Option<Name>,
    },
    BackUpVolume {
        name: Name,
        repository: Name,
        plan: Option<Name>,
    },
    Restore(Box<RestorePlan>),
    /// The rest are the leader's. This one adds an object of a lost cluster.
    RestoreObject(Box<Object>),
    RestoreStep(RestoreStep),
    /// The repository of this task is open. `secrets` have its master key now.
    Opened {
        task: Name,
        id: String,
        secrets: Sealed,
    },
    SealAnew {
        name: Name,
        old: Sealed,
        new: Sealed,
    },
    /// Empty: it can be opened.
    NoteProblem {
        name: Name,
        problem: String,
    },
    NoteInventory {
        name: Name,
        inventory: Inventory,
    },
    /// The verification of this task has found damage, and needs the repository alone. False: it begins again.
    SetRepairing {
        task: Name,
        is_repairing: bool,
    },
    /// Gives the VM of an in-place restore its new disks, and these settings.
    Replace {
        task: Name,
        vm: Box<RestoredVm>,
    },
    End {
        task: Name,
        outcome: Outcome,
    },
    /// Begins to copy the data of an overlay's backup.
    Merge {
        volume: Name,
    },
    /// A plan's test of this VM could not begin.
    NoteTest {
        vm: Uid,
        test: RestoreTest,
    },
    /// Forgets the backups of objects, plans and repositories that are gone.
    Sweep,
}

impl BackupCommand {
    /// The existing VM that it is about.
    pub(super) fn vm(&self) -> Option<&Name> {
        match self {
            BackupCommand::BackUpVm { name, .. } => Some(name),
            BackupCommand::Restore(plan) if matches!(plan.target, Target::InPlace(_) | Target::Disk) => {
                Some(&plan.name)
            }
            _ => None,
        }
    }
}

/// How a task's jobs have ended.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// With the task's message.
    Done(String),
    Failed(String),
    /// A backup has failed, because it could not read a disk.
    Unread(String),
    Copied {
        last: Option<LastCopy>,
        summary: String,
    },
    Stored(StoredBackup),
    /// With the node that has a screenshot.
    Tested(Verdict, String, Option<Name>),
    Locked {
        days: u32,
        summary: String,
    },
    /// `newest`: what is now the last backup of the removed one's series.
    Removed {
        object: Option<Uid>,
        newest: Option<GoodBackup>,
    },
    Pruned {
        stored_bytes: u64,
        unused_bytes: u64,
        summary: String,
    },
    Verified {
        stored_bytes: u64,
        damage: Damage,
        summary: String,
    },
}

pub(super) fn decide(
    world: &World,
    command: &BackupCommand,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    use BackupCommand::*;
    feature::refuse_below(world, feature::BACKUPS, "cluster", "a backup repository")?;
    match command {
        CreateRepository { name, spec, secrets, key_saved, then } => {
            repository::create(world, name, spec, (secrets, *key_saved), then, context)
        }
        UpdateRepository { name, spec, secrets, expected_revision } => {
            repository::update(world, name, spec, secrets, *expected_revision, context)
        }
        DeleteRepository { name, expected_revision } => {
            repository::delete(world, name, *expected_revision, context)
        }
        ConfirmKey { name } => {
            repository::change(world, name, "confirm the key of", context, |it| it.status.key_saved = true)
        }
        SealAnew { name, old, new } => {
            repository::change(world, name, "encrypt the secrets of", context, |it| {
                if it.secrets == *old {
                    it.secrets = new.clone();
                }
            })
        }
        NoteProblem { name, problem } => {
            repository::change(world, name, "check", context, |it| it.status.problem.clone_from(problem))
        }
        NoteInventory { name, inventory } => repository::note_inventory(world, name, inventory, context),
        Begin { repository, work } => repository::begin(world, repository, work, context),
        CreatePlan { name, spec } => plan::create(world, name, spec, None, context),
        UpdatePlan { name, spec, expected_revision } => {
            plan::update(world, name, spec, *expected_revision, context)
        }
        DeletePlan { name, expected_revision } => plan::delete(world, name, *expected_revision, context),
        RunPlan { name } => plan::run(world, name, context),
        BackUpVm { name, repository, plan } => create::of_vm(world, name, repository, plan.as_ref(), context),
        BackUpVolume { name, repository, plan } => {
            create::of_volume(world, name, repository, plan.as_ref(), context)
        }
        Restore(plan) => restore_request::request(world, plan, context),
        RestoreObject(object) => settings::restore(world, object, context),
        RestoreStep(step) => restore_steps::decide(world, step, context),
        Opened { task, id, secrets } => {
            Ok(advance(world, task, context, |draft, _, job| repository::opened(draft, job, id, secrets)))
        }
        SetRepairing { task, is_repairing } => Ok(advance(world, task, context, |draft, task, job| {
            let stage = if *is_repairing && job.work.may_repair() { Work::REPAIR_STAGE } else { 0 };
            draft.set_stage(&task.meta.name, stage, &task.message);
        })),
        Replace { task, vm } => {
            Ok(advance(world, task, context, |draft, task, job| restore::replace(draft, task, job, vm)))
        }
        End { task, outcome } => {
            Ok(advance(world, task, context, |draft, task, job| end(draft, task, job, outcome)))
        }
        Merge { volume } => overlay::merge(world, volume, context),
        NoteTest { vm, test } => {
            let mut draft = Draft::new(world, "record a restore test", context);
            record::tested(&mut draft, *vm, test.clone());
            Ok(draft.finish())
        }
        Sweep => Ok(record::sweep(world, context)),
    }
}

/// Reports about a task that has ended change nothing.
fn advance(
    world: &World,
    task: &Name,
    context: &mut Context,
    step: impl FnOnce(&mut Draft<'_>, &Task, &BackupTask),
) -> Changes {
    let mut draft = Draft::new(world, "", context);
    if let Some((task, job)) = world.backup_tasks().find(|(running, _)| running.meta.name == *task) {
        draft.changes.summary = format!("go on with {}", task.title());
        step(&mut draft, task, job);
    }
    draft.finish()
}

fn end(draft: &mut Draft<'_>, task: &Task, job: &BackupTask, outcome: &Outcome) {
    let name = &task.meta.name;
    let failure = match (&job.work, outcome) {
        (_, Outcome::Failed(why)) | (Work::Prune, Outcome::Verified { summary: why, .. }) => why.as_str(),
        _ => "",
    };
    repository::end_run(draft, job, failure);
    match (&job.work, outcome) {
        (_, Outcome::Unread(why)) => create::fail_to_read(draft, task, why),
        (work, Outcome::Done(result) | Outcome::Failed(result)) if work.rehearsal().is_some() => {
            rehearsal::conclude(draft, task, job, matches!(outcome, Outcome::Done(_)), result)
        }
        (Work::Create { .. }, Outcome::Failed(why)) => create::fail(draft, task, why),
        (Work::Restore { .. }, Outcome::Failed(why)) => restore::fail(draft, task, job, why),
        (_, Outcome::Failed(why)) => repository::end(draft, task, job, TaskState::Failed, why),
        (Work::Restore { .. }, Outcome::Done(message)) => {
            restore::firmware_written(draft, task, job, message)
        }
        (_, Outcome::Done(message)) => repository::end(draft, task, job, TaskState::Succeeded, message),
        (_, Outcome::Stored(stored)) => create::finish(draft, task, job, stored),
        (_, Outcome::Tested(verdict, why, node)) => {
            test::conclude(draft, task, job, Some(*verdict), why, node.clone())
        }
        (_, Outcome::Copied { last, summary }) => {
            repository::copied(draft, job, last.as_ref());
            draft.end_task(name, TaskState::Succeeded, summary);
        }
        (_, Outcome::Locked { days, summary }) => {
            repository::locked(draft, job, *days);
            draft.end_task(name, TaskState::Succeeded, summary);
        }
        (work, Outcome::Removed { object, newest }) => {
            if let (Work::Remove { backup }, Some(object)) = (work, object) {
                record::replace_good(draft, *object, backup, newest.as_ref());
            }
            repository::removed(draft, job);
            draft.end_task(name, TaskState::Succeeded, "");
        }
        (_, Outcome::Pruned { stored_bytes, unused_bytes, summary }) => {
            repository::pruned(draft, job, *stored_bytes, *unused_bytes);
            draft.end_task(name, TaskState::Succeeded, summary);
        }
        (_, Outcome::Verified { stored_bytes, damage, summary }) => {
            repository::verified(draft, task, job, *stored_bytes, damage, summary);
        }
    }
}

/// The steps that need no host.
pub(super) fn step(draft: &mut Draft<'_>, task: &Task, job: &BackupTask) {
    if let Some(rehearsal) = job.work.rehearsal() {
        return rehearsal::step(draft, task, job, rehearsal);
    }
    match &job.work {
        Work::Create { off_at, .. } => create::step(draft, task, *off_at),
        Work::Restore { boot: Boot::Test(run), .. } if task.stage >= Work::START_STAGE => {
            test::step(draft, task, job, run)
        }
        Work::Restore { .. } if task.stage == Work::START_STAGE => restore::await_start(draft, task),
        Work::Restore { course, .. } if course.discards() => fallback::step(draft, task),
        Work::Restore { mode, .. } => restore::step(draft, task, job, *mode),
        _ if task.cancel_requested => repository::end(draft, task, job, TaskState::Cancelled, ""),
        _ => {}
    }
}

/// Whether its outcome is still open.
pub(super) fn is_cancellable(task: &Task, job: &BackupTask) -> bool {
    match job.work {
        Work::Create { .. } => task.stage <= Work::TRANSFER_STAGE,
        Work::Restore { boot: Boot::Test(_), .. } => task.stage < Work::CLEANUP_STAGE,
        Work::Restore { .. } => task.stage < Work::FIRMWARE_STAGE,
        Work::Remove { .. } => false,
        _ => true,
    }
}
