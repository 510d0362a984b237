//! When a job may remove old backups. Which ones it keeps is in [`Keep`].

use super::{BackupPlan, BackupTask, Keep, Repository, Work};
use crate::{Name, World};

/// The backups that are being restored from this repository.
pub fn in_use(world: &World, repository: &Name) -> Vec<String> {
    let restored = |(_, job): (_, &BackupTask)| match &job.work {
        Work::Restore { backup, .. } if job.repository == *repository => Some(backup.clone()),
        _ => None,
    };
    let overlays = world.overlays().filter(|(_, overlay)| overlay.repository == *repository);
    world
        .backup_tasks()
        .filter_map(restored)
        .chain(overlays.map(|(_, overlay)| overlay.backup.clone()))
        .collect()
}

/// The retention that a job applies when it has written its backups. `repository`: as it was when the job began. None: it removes
/// nothing.
pub fn retention<'w>(
    world: &'w World,
    repository: &Repository,
    plan: &Name,
) -> Option<(&'w BackupPlan, Keep)> {
    // They may rely on a pack that was found damaged meanwhile, so they must not replace others.
    let known = &repository.status.damage.files;
    let now = world.repositories.get(&repository.meta.name);
    let has_new_damage =
        now.is_some_and(|now| now.status.damage.files.iter().any(|file| !known.contains(file)));
    let may_expire = !has_new_damage && now.is_none_or(|now| now.status.may_expire());
    let plan = world.backup_plans.get(plan).filter(|_| may_expire)?;
    // The plan may have moved to another repository meanwhile.
    Some((plan, plan.spec.keep_in(&repository.meta.name)?))
}
