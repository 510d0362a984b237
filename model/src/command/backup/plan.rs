//! Creating, changing and removing backup plans.

use crate::backup::{BackupPlan, PLANS_MAX, PlanSpec, Repository};
use crate::change::{Changes, Collection, Object};
use crate::command::draft::{Draft, check_revision};
use crate::context::Context;
use crate::name::Name;
use crate::rejection::{Rejection, RejectionKind};
use crate::world::World;
use crate::{Revision, feature};

pub(super) fn create(
    world: &World,
    name: &Name,
    spec: &PlanSpec,
    restored: bool,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let subject = format!("backup-plan/{name}");
    if world.backup_plans.contains_key(name) {
        return Err(Rejection::new(
            RejectionKind::AlreadyExists,
            "name-taken",
            subject,
            "a plan of that name exists",
        ));
    }
    if world.backup_plans.len() >= PLANS_MAX {
        let detail = format!("a cluster has at most {PLANS_MAX} backup plans");
        return Err(Rejection::new(RejectionKind::Exhausted, "plans-at-most", subject, detail));
    }
    let mut draft = Draft::new(world, format!("create {subject}"), context);
    let meta = draft.new_meta(name.clone());
    put(draft, BackupPlan { meta, spec: spec.clone(), requested: None, restored })
}

pub(super) fn update(
    world: &World,
    name: &Name,
    spec: &PlanSpec,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.get::<BackupPlan>(name)?;
    check_revision(&old.subject(), expected, old.meta.revision)?;
    refuse_other_retention(old, spec)?;
    let draft = Draft::new(world, format!("modify {}", old.subject()), context);
    put(draft, BackupPlan { spec: spec.clone(), ..BackupPlan::clone(old) })
}

/// If backups and copies change places, the other retention would make some of them expire, although nobody has changed one.
fn refuse_other_retention(old: &BackupPlan, new: &PlanSpec) -> Result<(), Rejection> {
    let own_keep = |spec: &PlanSpec| spec.copy.as_ref().and_then(|copy| copy.keep);
    let of_copies =
        old.spec.copy_keep(&new.repository).filter(|keep| *keep != new.keep && new.keep == old.spec.keep);
    let of_backups = new
        .copy_keep(&old.spec.repository)
        .filter(|keep| *keep != old.spec.keep && own_keep(new) == own_keep(&old.spec));
    let (repository, keep, option) = match (of_copies, of_backups) {
        (Some(keep), _) => (&new.repository, keep, "--keep"),
        (None, Some(_)) => (&old.spec.repository, old.spec.keep, "--copy-keep"),
        (None, None) => return Ok(()),
    };
    let detail = format!("it keeps {keep} in repository/{repository}, which would get its other retention");
    Err(Rejection::precondition("retention-kept", old.subject(), detail).help(format!("add {option} {keep}")))
}

pub(super) fn run(world: &World, name: &Name, context: &mut Context) -> Result<Changes, Rejection> {
    let old = world.get::<BackupPlan>(name)?;
    if old.spec.paused {
        return Err(Rejection::precondition("plan-active", old.subject(), "it is paused")
            .help(format!("pvc backup plan modify {name} --paused false")));
    }
    let requested = Some(context.now);
    put(
        Draft::new(world, format!("run {}", old.subject()), context),
        BackupPlan { requested, ..BackupPlan::clone(old) },
    )
}

fn put(mut draft: Draft<'_>, mut plan: BackupPlan) -> Result<Changes, Rejection> {
    if let Some(copy) = &plan.spec.copy {
        feature::refuse_below(
            &draft.world,
            feature::BACKUP_MAINTENANCE,
            &plan.subject(),
            "a copy of a plan's backups",
        )?;
        if copy.repository == plan.spec.repository {
            let detail = "its copies need another repository than its backups";
            return Err(Rejection::invalid("other-repository", plan.subject(), detail));
        }
    }
    for name in plan.spec.repositories() {
        let repository = draft.world.get::<Repository>(name)?.require_open()?;
        if !plan.spec.paused {
            repository.require_writable()?;
        }
    }
    let name = plan.meta.name.clone();
    if draft.world.backup_plans.get(&name).is_none_or(|old| **old != plan) {
        plan.meta.updated = draft.context.now;
        draft.put(Object::BackupPlan(plan));
    }
    Ok(draft.finish_replying(Collection::BackupPlans, &name))
}

pub(super) fn delete(
    world: &World,
    name: &Name,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.get::<BackupPlan>(name)?;
    check_revision(&old.subject(), expected, old.meta.revision)?;
    let mut draft = Draft::new(world, format!("remove {}", old.subject()), context);
    draft.delete(Collection::BackupPlans, name);
    Ok(draft.finish())
}
