//! What the leader starts by itself: the backups of plans, that of the cluster's state, and the maintenance of repositories. And
//! which node reads a backup's disks.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{BackupPlan, Repository, Slots, Work};
use crate::command::{BackupCommand, task_snapshot};
use crate::{Command, Meta, Name, Task, Timestamp, Vm, Volume, World};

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
    let vms =
        world.vms.values().filter(|vm| plan.covers(vm) && !world.is_test_vm(vm)).map(|vm| Covered::Vm(vm));
    vms.chain(
        world
            .volumes
            .values()
            .filter(|volume| plan.covers_volume(world, volume))
            .map(|volume| Covered::Volume(volume)),
    )
}

/// `is_accepted`: a VM that migrates, for example, waits for a later pass.
pub fn due_backups(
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

/// Whether something that a restore of the cluster needs has changed.
fn has_changed(world: &World, since: Timestamp) -> bool {
    let vms = world
        .vms
        .values()
        .map(|object| &object.meta)
        .chain(world.volumes.values().map(|object| &object.meta));
    let mut others = (world.networks.values().map(|object| &object.meta))
        .chain(world.profiles.values().map(|object| &object.meta))
        .chain(world.rules.values().map(|object| &object.meta))
        .chain(world.users.values().map(|object| &object.meta))
        .chain(world.backup_plans.values().map(|object| &object.meta))
        .chain(vms);
    others.any(|meta| meta.updated > since)
}

pub fn due_maintenance(world: &World, repository: &Repository, now: Timestamp) -> Option<Work> {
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

/// The VM's own node if it can, so that the load is spread like the VMs. Only that one has a view.
pub fn reader<'w>(world: &'w World, task: &Task, volumes: &[&Volume]) -> Option<&'w Name> {
    let mut nodes: Vec<&Name> =
        world.nodes.values().filter(|node| node.is_reachable()).map(|node| &node.meta.name).collect();
    for volume in volumes {
        let able: Vec<&Name> = world.readers_of(volume).collect();
        nodes.retain(|node| able.contains(node));
    }
    let own = world.vm_by_uid(task.subject.uid()).and_then(|vm| nodes.iter().find(|node| vm.placed_on(node)));
    let may_be_view = |volume: &&Volume| {
        !world.keeps_bases(&volume.spec.pool)
            && volume.snapshot(&task_snapshot(&task.meta.name)).is_some_and(|snapshot| !snapshot.copied)
    };
    let other = nodes.get(task.subject.uid().as_u128() as usize % nodes.len().max(1));
    own.or(other.filter(|_| !volumes.iter().any(may_be_view))).copied()
}
