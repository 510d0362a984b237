//! What the leader starts by itself: the backups of plans, their copies and restore tests, that of the cluster's state, and the maintenance of
//! repositories. And which node reads a backup's disks.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::exclusion::is_reserved;
use super::{BackupPlan, Maintenance, Repository, Slots, Work};
use crate::command::{BackupCommand, task_snapshot};
use crate::task::TaskKind;
use crate::{Command, Context, Meta, Name, Rejection, Task, Timestamp, Vm, Volume, World, decide};

/// Backups of plans wait for these limits before they take their snapshots.
const ON_NODE_MAX: usize = 2;
const IN_CLUSTER_MAX: usize = 16;
const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

#[derive(Clone, Copy)]
pub enum Covered<'w> {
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
        let name = self.meta().name.clone();
        let repository = plan.spec.repository.clone();
        let plan = Some(plan.meta.name.clone());
        match self {
            Covered::Vm(_) => BackupCommand::BackUpVm { name, repository, plan }.into(),
            Covered::Volume(_) => BackupCommand::BackUpVolume { name, repository, plan }.into(),
        }
    }
}

pub fn covered<'w>(world: &'w World, plan: &'w BackupPlan) -> impl Iterator<Item = Covered<'w>> {
    let vms = world
        .vms
        .values()
        .filter(|vm| plan.covers(world, vm) && !world.is_temporary_vm(vm))
        .map(|vm| Covered::Vm(vm));
    vms.chain(
        world
            .volumes
            .values()
            .filter(|volume| plan.covers_volume(world, volume))
            .map(|volume| Covered::Volume(volume)),
    )
}

/// The objects of a paused plan that no active plan covers.
pub fn left_by_pause<'w>(world: &'w World, paused: &'w BackupPlan) -> impl Iterator<Item = Covered<'w>> {
    covered(world, paused).filter(move |object| {
        !world.backup_plans.values().filter(|plan| !plan.spec.paused).any(|plan| match object {
            Covered::Vm(vm) => plan.covers(world, vm),
            Covered::Volume(volume) => plan.covers_volume(world, volume),
        })
    })
}

/// One pass. `is_accepted`: a VM that migrates, for example, waits for a later one.
pub fn due_commands(
    world: &World,
    plans: &[(Arc<BackupPlan>, Slots)],
    now: Timestamp,
    is_accepted: impl Fn(&Command) -> bool,
) -> Vec<Command> {
    let mut commands = Vec::new();
    let mut unhindered = plans.to_vec();
    for repository in world.repositories.values().filter(|repository| repository.require_writable().is_ok()) {
        let Some(work) = due_maintenance(world, repository, now) else { continue };
        let is_prune = work == Work::Prune;
        let command = BackupCommand::Begin { repository: repository.meta.name.clone(), work }.into();
        if is_accepted(&command) {
            commands.push(command);
            // A backup would get the repository's lock first, and the prune would have to wait for it.
            unhindered.retain(|(plan, _)| !is_prune || plan.spec.repository != repository.meta.name);
        }
    }
    commands.extend(Some(BackupCommand::Sweep.into()).filter(&is_accepted));
    commands.extend(due_backups(world, &unhindered, now, &is_accepted));
    // Maintenance may be a prune of the target, and a backup that begins is worth waiting for. Two copies into one
    // target would collide, so each pass starts one.
    if commands.is_empty() {
        unhindered.sort_by_key(|(plan, _)| plan.copy_runs(world).map(|runs| runs.began));
        commands
            .extend(unhindered.iter().filter_map(|(plan, _)| due_copy(world, plan, now)).find(&is_accepted));
    }
    commands
}

pub(crate) fn due_backups(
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
    let mut due = Vec::new();
    for (plan, slots) in plans.iter().filter(|(plan, _)| !is_reserved(world, &plan.spec.repository)) {
        for object in covered(world, plan) {
            let series = world.series_of_plan(object.meta().uid, plan);
            if plan.is_due(*slots, object.meta(), series, now) {
                due.push((series.map(|series| series.attempted), object, plan));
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

/// Why a backup of the VM that is due can't begin. Such a refusal is no attempt, so no record has it.
pub fn hindrance(
    world: &World,
    plans: &[(Arc<BackupPlan>, Slots)],
    vm: &Vm,
    now: Timestamp,
) -> Option<Rejection> {
    if world.backup_series(vm.uid()).iter().any(|series| world.is_backup_running(series)) {
        return None;
    }
    let mut due = plans.iter().filter(|(plan, slots)| {
        plan.covers(world, vm) && plan.is_due(*slots, &vm.meta, world.series_of_plan(vm.uid(), plan), now)
    });
    due.find_map(|(plan, _)| {
        decide(world, &Covered::Vm(vm).command(plan), &mut Context::new(now, "pvc", [now.0, 0])).err()
    })
}

/// A copy follows the last backup of a run. During a long run, there is one every hour.
pub(crate) fn due_copy(world: &World, plan: &BackupPlan, now: Timestamp) -> Option<Command> {
    let name = &plan.meta.name;
    let target = &plan.spec.copy.as_ref().filter(|_| !plan.spec.paused)?.repository;
    let updated = Some(plan.meta.updated).filter(|time| *time <= now).unwrap_or_default();
    let changed = plan.last_change(world, now)?.max(updated);
    let is_running = world
        .backup_tasks()
        .any(|(_, job)| matches!(&job.work, Work::Create { plan: Some(plan), .. } if plan == name));
    let runs = plan.copy_runs(world);
    let began = runs.map_or(updated, |runs| runs.began);
    let has_waited = !is_running || began.is_older_than(HOUR.min(plan.spec.every_seconds.into()), now);
    let has_news = changed >= began || began.is_in_future(now);
    let is_retried =
        runs.is_some_and(|runs| runs.is_retry_due(&Maintenance::Copy { plan: name.clone() }, now));
    let is_due = has_news && has_waited || is_retried;
    let work = Work::Copy { from: plan.spec.repository.clone(), plan: Some(name.clone()) };
    (is_due && !is_reserved(world, target))
        .then(|| BackupCommand::Begin { repository: target.clone(), work }.into())
}

pub struct DueTest<'w> {
    pub plan: &'w BackupPlan,
    pub vm: &'w Vm,
    pub backup: &'w str,
}

/// The backup that has waited longest for its restore test. One test runs at a time.
pub fn due_test(world: &World, now: Timestamp) -> Option<DueTest<'_>> {
    let goes_first = |kind: &TaskKind| {
        matches!(kind, TaskKind::ClusterShutdown { .. } | TaskKind::ClusterUpgrade)
            || kind.backup().is_some_and(|job| job.work.test().is_some())
    };
    if world.running_tasks().any(|task| goes_first(&task.kind)) {
        return None;
    }
    let is_usable = |plan: &BackupPlan| {
        world
            .repositories
            .get(&plan.spec.repository)
            .is_some_and(|repository| repository.status.problem.is_empty())
    };
    let plans = world.backup_plans.values().filter(|plan| plan.spec.test_days > 0 && is_usable(plan));
    let covered = plans
        .flat_map(|plan| world.vms.values().filter(|vm| plan.covers(world, vm)).map(move |vm| (plan, vm)));
    let due = covered.filter_map(|(plan, vm)| {
        let all = world.backup_series(vm.uid());
        let series = world
            .series_of_plan(vm.uid(), plan)
            .filter(|series| plan.is_test_due(series, all, world.restore_test(vm.uid()), now))?;
        Some(DueTest { plan, vm, backup: &series.good.as_ref()?.id })
    });
    due.min_by_key(|test| world.restore_test(test.vm.uid()).map(|last| last.time))
}

/// Whether something that a restore of the cluster needs has changed.
fn has_changed(world: &World, since: Timestamp) -> bool {
    let vms = world
        .vms
        .values()
        .map(|object| &object.meta)
        .chain(world.volumes.values().map(|object| &object.meta));
    let removals =
        world.tasks.values().filter(|task| matches!(task.kind, TaskKind::VmDelete | TaskKind::VolumeDelete));
    let mut others = (world.networks.values().map(|object| &object.meta))
        .chain(world.profiles.values().map(|object| &object.meta))
        .chain(world.rules.values().map(|object| &object.meta))
        .chain(world.users.values().map(|object| &object.meta))
        .chain(world.backup_plans.values().map(|object| &object.meta))
        .chain(world.cluster.iter().map(|object| &object.meta))
        .chain(removals.map(|task| &task.meta))
        .chain(vms);
    others.any(|meta| meta.updated > since)
}

pub(crate) fn due_maintenance(world: &World, repository: &Repository, now: Timestamp) -> Option<Work> {
    let status = &repository.status;
    let is_older = |last: Option<Timestamp>, seconds| {
        last.unwrap_or(repository.meta.created).is_older_than(seconds, now)
    };
    let tasks =
        || world.backup_tasks().map(|(_, job)| job).filter(|job| job.repository == repository.meta.name);
    let is_retried = |kind: Maintenance| {
        status.maintenance.get(&kind).is_some_and(|runs| runs.is_retry_due(&kind, now))
            && tasks().all(|job| Maintenance::of(&job.work).as_ref() != Some(&kind))
    };
    // A prune would wait for a copy's lock, and backups for the prune.
    let is_maintained =
        tasks().any(|job| matches!(job.work, Work::Verify { .. } | Work::Prune | Work::Copy { .. }));
    let saved = status.cluster_saved;
    let is_save_due =
        saved.is_none_or(|time| is_older(saved, DAY) || is_older(saved, HOUR) && has_changed(world, time));
    let verify_after = match repository.spec.verify_at_seconds {
        Some(at) => (now.0 / 1000 + DAY - u64::from(at)) % DAY + 1,
        None => DAY,
    };
    // A new file has only the bucket's retention.
    let lock_after =
        if status.lock_days == 0 { DAY } else { (u64::from(status.lock_days) * DAY / 2).min(7 * DAY) };
    let is_lock_due = status.locked.is_none()
        || is_older(status.locked, lock_after)
        || is_retried(Maintenance::ExtendLocks);
    let is_locking = tasks().any(|job| job.work == Work::ExtendLocks);
    let is_idle = tasks().next().is_none();
    if !repository.spec.location.starts_with('/') && is_lock_due && !is_locking {
        // Locks must not run out while another task takes weeks. This one takes no lock of the repository, and skips pruned files.
        Some(Work::ExtendLocks)
    } else if is_save_due || is_retried(Maintenance::SaveCluster) {
        Some(Work::SaveCluster)
    } else if is_maintained {
        None
    } else if status.verified > status.pruned && is_older(status.pruned, 3 * DAY) && status.may_prune() {
        // A verification that takes over a day is always due.
        Some(Work::Prune)
    } else if is_older(status.verified, verify_after) || is_retried(Maintenance::Verify) {
        Some(Work::Verify { daily: true, repair: true })
    } else {
        let is_due = is_older(status.pruned, if is_idle { DAY } else { 2 * DAY });
        (is_due || is_idle && is_retried(Maintenance::Prune)).then_some(Work::Prune)
    }
}

/// The VM's own node if it can, so that the load is spread like the VMs. Only that one has a view.
pub fn reader<'w>(world: &'w World, task: &Task, volumes: &[&Volume]) -> Option<&'w Name> {
    let mut nodes: Vec<&Name> =
        world.nodes.values().filter(|node| node.is_reachable()).map(|node| &node.meta.name).collect();
    for volume in volumes {
        let able: Vec<&Name> = world.readers_of(volume).collect();
        nodes.retain(|node| able.contains(node));
    }
    let own = world.vm_by_uid(task.subject.uid()).and_then(|vm| nodes.iter().find(|node| vm.placed_on(node)));
    let needs_own = volumes.iter().any(|volume| may_be_view(world, task, volume));
    let other = nodes.get(task.subject.uid().as_u128() as usize % nodes.len().max(1));
    own.or(other.filter(|_| !needs_own)).copied()
}

/// Whether the task's snapshot of the volume may exist only in the guest's QEMU.
pub(crate) fn may_be_view(world: &World, task: &Task, volume: &Volume) -> bool {
    !world.keeps_bases(&volume.spec.pool)
        && volume.snapshot(&task_snapshot(&task.meta.name)).is_some_and(|snapshot| !snapshot.copied)
}
