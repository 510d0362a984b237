//! Creating, changing and removing backup plans.

use crate::backup::{BackupPlan, Keep, PLANS_MAX, PlanCopy, PlanSpec, REPOSITORIES_MAX, Repository};
use crate::change::{Changes, Collection, Object};
use crate::command::draft::{Draft, check_revision};
use crate::context::Context;
use crate::name::Name;
use crate::rejection::{Rejection, RejectionKind};
use crate::world::World;
use crate::{Revision, feature};

/// `saved`: the plan of another cluster that it continues.
pub(super) fn create(
    world: &World,
    name: &Name,
    spec: &PlanSpec,
    saved: Option<&BackupPlan>,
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
    let former_copies = saved.map(|saved| saved.former_copies.clone()).unwrap_or_default();
    put(
        draft,
        BackupPlan { meta, spec: spec.clone(), requested: None, restored: saved.is_some(), former_copies },
    )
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
    let id = |name: &Name| world.repositories.get(name).map(|repository| repository.status.id.clone());
    let mut former_copies = old.former_copies.clone();
    let present = old.spec.repositories().filter_map(|name| id(name).zip(old.spec.keep_in(name)));
    for (id, keep) in present {
        // After a restore, the name may belong to another one of its repositories.
        former_copies.entry(id).or_insert(keep);
    }
    refuse_shorter_retention(old, spec, |name| former_copies.get(&id(name)?).copied())?;
    for used in spec.repositories().filter_map(id) {
        former_copies.remove(&used);
    }
    if former_copies.len() > REPOSITORIES_MAX {
        former_copies.retain(|id, _| world.repositories.values().any(|known| known.status.id == *id));
    }
    let draft = Draft::new(world, format!("modify {}", old.subject()), context);
    put(draft, BackupPlan { spec: spec.clone(), former_copies, ..BackupPlan::clone(old) })
}

/// A plan that returns to a repository, or whose backups and copies change places, would make some expire there, although nobody
/// has named a shorter retention. `former`: the retention that its backups or copies have had in a repository.
fn refuse_shorter_retention(
    old: &BackupPlan,
    new: &PlanSpec,
    former: impl Fn(&Name) -> Option<Keep>,
) -> Result<(), Rejection> {
    let refuse = |repository: &Name, kept: Keep, option: &str| {
        let detail =
            format!("it has kept {kept} in repository/{repository}, which would get a shorter retention");
        Err(Rejection::precondition("retention-kept", old.subject(), detail)
            .help(format!("add {option} {kept}")))
    };
    if let Some(kept) =
        former(&new.repository).filter(|kept| new.keep == old.spec.keep && !new.keep.covers(*kept))
    {
        return refuse(&new.repository, kept, "--keep");
    }
    let is_new_target = |copy: &&PlanCopy| old.spec.copy_keep(&copy.repository).is_none();
    let is_named = |copy: &&PlanCopy| {
        copy.keep.is_some() && copy.keep != old.spec.copy.as_ref().and_then(|old| old.keep)
    };
    let Some(copy) = new.copy.as_ref().filter(|copy| is_new_target(copy) && !is_named(copy)) else {
        return Ok(());
    };
    match former(&copy.repository).filter(|kept| !copy.keep.unwrap_or(new.keep).covers(*kept)) {
        Some(kept) => refuse(&copy.repository, kept, "--copy-keep"),
        None => Ok(()),
    }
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
        let id = |name| draft.world.get::<Repository>(name).map(|repository| &repository.status.id);
        // Two locations with one ID may be the same storage.
        if id(&copy.repository)? == id(&plan.spec.repository)? {
            let detail = "its copies need another repository than its backups, and a copy of that one's files is the same";
            let help = format!(
                "add an empty one, and fill it with `pvc backup repository copy {} TARGET`",
                plan.spec.repository
            );
            return Err(Rejection::invalid("other-repository", plan.subject(), detail).help(help));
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
