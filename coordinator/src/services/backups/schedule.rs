//! What the leader starts by itself: the backups of plans, that of the cluster's state, and the maintenance of repositories.

use std::collections::BTreeMap;
use std::sync::Arc;

use pvc_model::backup::{BackupPlan, Repository, Slots, Work};
use pvc_model::command::BackupCommand;
use pvc_model::{Command, Meta, Name, Timestamp, Vm, Volume, World};

use super::{faults, slots};
use crate::core::controllers::ACTOR;
use crate::services::shared::Shared;

/// Backups of plans wait for these limits before they take their snapshots.
const ON_NODE_MAX: usize = 2;
const IN_CLUSTER_MAX: usize = 16;
const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

#[derive(Clone, Copy)]
pub(super) enum Covered<'w> {
    Vm(&'w Vm),
    Volume(&'w Volume),
}

impl<'w> Covered<'w> {
    pub fn meta(self) -> &'w Meta {
        match self {
            Covered::Vm(vm) => &vm.meta,
            Covered::Volume(volume) => &volume.meta,
        }
    }

    fn command(self, plan: &BackupPlan) -> Command {
        let (name, repository) = (self.meta().name.clone(), plan.spec.repository.clone());
        let plan = Some(plan.meta.name.clone());
        match self {
            Covered::Vm(_) => BackupCommand::BackUpVm { name, repository, plan }.into(),
            Covered::Volume(_) => BackupCommand::BackUpVolume { name, repository, plan }.into(),
        }
    }
}

pub(super) fn covered<'w>(world: &'w World, plan: &'w BackupPlan) -> impl Iterator<Item = Covered<'w>> {
    let vms =
        world.vms.values().filter(|vm| plan.covers(vm) && !world.is_test_vm(vm)).map(|vm| Covered::Vm(vm));
    vms.chain(world.volumes.values().filter(|it| plan.covers_volume(world, it)).map(|it| Covered::Volume(it)))
}

/// `is_accepted`: a VM that migrates, for example, waits for a later pass.
fn due_backups(
    world: &World,
    plans: &[(Arc<BackupPlan>, Slots)],
    now: Timestamp,
    is_accepted: impl Fn(&Command) -> bool,
) -> Vec<Command> {
    let node_of =
        |uid| world.vm_by_uid(uid).and_then(|vm| vm.placement.as_ref()).map(|placement| &placement.node);
    let mut running: BTreeMap<Option<&Name>, usize> = BTreeMap::new();
    for (task, _) in world.backup_tasks().filter(|(_, job)| matches!(job.work, Work::Create { .. })) {
        *running.entry(node_of(task.subject.uid())).or_default() += 1;
    }
    let is_pruned =
        |name: &Name| world.backup_tasks().any(|(_, job)| job.work == Work::Prune && job.repository == *name);
    let mut due = Vec::new();
    for (plan, slots) in plans.iter().filter(|(plan, _)| !is_pruned(&plan.spec.repository)) {
        for object in covered(world, plan) {
            let series = world.series_of_plan(object.meta().uid, plan);
            if plan.is_due(*slots, object.meta(), series, now) {
                due.push((series.map(|it| it.attempted), object, plan));
            }
        }
    }
    // If not all can be backed up in one interval, none is left out for good.
    due.sort_by_key(|(attempted, ..)| *attempted);
    let mut commands = Vec::new();
    for (_, object, plan) in due {
        if running.values().sum::<usize>() >= IN_CLUSTER_MAX {
            break;
        }
        let (on_node, command) =
            (running.entry(node_of(object.meta().uid)).or_default(), object.command(plan));
        if *on_node < ON_NODE_MAX && is_accepted(&command) {
            *on_node += 1;
            commands.push(command);
        }
    }
    commands
}

/// Whether something that a restore of the cluster needs has changed.
fn has_changed(world: &World, since: Timestamp) -> bool {
    let vms = world.vms.values().map(|it| &it.meta).chain(world.volumes.values().map(|it| &it.meta));
    let mut others = (world.networks.values().map(|it| &it.meta))
        .chain(world.profiles.values().map(|it| &it.meta))
        .chain(world.rules.values().map(|it| &it.meta))
        .chain(world.users.values().map(|it| &it.meta))
        .chain(world.backup_plans.values().map(|it| &it.meta))
        .chain(vms);
    others.any(|meta| meta.updated > since)
}

fn due_maintenance(world: &World, repository: &Repository, now: Timestamp) -> Option<Work> {
    let status = &repository.status;
    let is_older = |last: Option<Timestamp>, seconds| {
        last.unwrap_or(repository.meta.created).plus_seconds(seconds) <= now
    };
    let mut tasks = world.backup_tasks().filter(|(_, job)| job.repository == repository.meta.name).peekable();
    let is_idle = tasks.peek().is_none();
    let is_maintained = tasks.any(|(_, job)| matches!(job.work, Work::Verify { .. } | Work::Prune))
        // A prune would wait for the copy's lock, and backups for the prune.
        || world.backup_tasks().any(|(_, job)| matches!(&job.work, Work::Copy { from } if [from, &job.repository].contains(&&repository.meta.name)));
    let saved = status.cluster_saved;
    // A new file has only the bucket's retention.
    let lock_after =
        if status.lock_days == 0 { DAY } else { (u64::from(status.lock_days) * DAY / 2).min(7 * DAY) };
    if saved.is_none_or(|time| is_older(saved, DAY) || is_older(saved, HOUR) && has_changed(world, time)) {
        Some(Work::SaveCluster)
    } else if is_maintained {
        None
    } else if is_older(status.verified, DAY) {
        Some(Work::Verify { daily: true, repair: true })
    } else if !repository.spec.location.starts_with('/')
        && (status.locked.is_none() || is_older(status.locked, lock_after))
    {
        Some(Work::ExtendLocks)
    } else {
        is_older(status.pruned, if is_idle { DAY } else { 2 * DAY }).then_some(Work::Prune)
    }
}

pub(super) async fn pass(shared: &Shared) {
    let (world, now) = (shared.core.world(), shared.wall_now());
    let changes =
        |command: &Command| shared.core.check(&world, command, ACTOR).is_ok_and(|it| !it.is_empty());
    let plans = slots::of_all(&world, now);
    let usable = world
        .repositories
        .values()
        .filter(|it| it.require_writable().is_ok() && it.status.problem.is_empty());
    let maintenance = usable.filter_map(|repository| {
        let work = due_maintenance(&world, repository, now)?;
        Some(BackupCommand::Begin { repository: repository.meta.name.clone(), work }.into())
    });
    let mut commands: Vec<Command> =
        maintenance.chain([BackupCommand::Sweep.into()]).filter(changes).collect();
    commands.extend(due_backups(&world, &plans, now, changes));
    commands.extend(faults::commands(&world, &plans));
    for command in commands {
        if let Err(error) = shared.core.submit(command, ACTOR, None).await {
            tracing::debug!(%error, "the next pass over the backups tries again");
        }
    }
}
