//! How well each VM is backed up.

use std::sync::Arc;

use pvc_model::backup::schedule::hindrance;
use pvc_model::backup::{BackupPlan, GoodBackup, Series, Slots};
use pvc_model::task::TaskState;
use pvc_model::{Timestamp, Vm, World};
use pvc_proto::convert::wire_time;
use pvc_proto::v1::{BackupHealth, BackupState};

/// Why the last attempt has made no backup. A plan still owes one that was cancelled, or whose task has left the history.
pub(super) fn failure<'w>(world: &'w World, series: &Series) -> Option<&'w str> {
    let is_owed = series.plan.is_some() && series.attempts > 0;
    let Some(task) = world.tasks.get(&series.task) else {
        return is_owed.then_some("the last attempt made no backup");
    };
    match task.state {
        TaskState::Cancelled if task.message.is_empty() => is_owed.then_some("the backup was cancelled"),
        TaskState::Cancelled => is_owed.then_some(task.message.as_str()),
        TaskState::Failed => Some(task.message.as_str()),
        TaskState::Running | TaskState::Succeeded => None,
    }
}

fn is_damaged(world: &World, series: &Series) -> bool {
    let repository = world.repositories.get(&series.repository);
    repository
        .zip(series.good.as_ref())
        .is_some_and(|(repository, last)| repository.status.may_have_lost(&last.id))
}

/// With the cause that holds up a due backup. It costs a decision, so the metrics do without.
pub(super) fn explained(
    world: &World,
    plans: &[(Arc<BackupPlan>, Slots)],
    vm: &Vm,
    now: Timestamp,
) -> BackupState {
    let mut state = of(world, plans, vm, now);
    if let Some(refusal) = hindrance(world, plans, vm, now) {
        let about =
            if refusal.subject == vm.subject() { String::new() } else { format!("{}: ", refusal.subject) };
        state.failure = format!("the backup waits: {about}{}", refusal.detail);
    }
    state
}

pub(super) fn of(world: &World, plans: &[(Arc<BackupPlan>, Slots)], vm: &Vm, now: Timestamp) -> BackupState {
    let (all, plans) =
        (world.backup_series(vm.uid()), plans.iter().filter(|(plan, _)| plan.covers(world, vm)));
    let with_backup = || all.iter().filter_map(|series| Some((series, series.good.as_ref()?)));
    let recency = |(_, last): &(&Series, &GoodBackup)| (!last.time.is_in_future(now), last.time);
    let newest = with_backup().max_by_key(recency);
    let good = with_backup().filter(|(series, _)| !is_damaged(world, series)).max_by_key(recency);
    let left_out = vm.spec.foreign_disks();
    let failure = all.iter().max_by_key(|series| series.attempted).and_then(|series| failure(world, series));
    let health = match () {
        () if newest.is_some_and(|(series, _)| is_damaged(world, series)) => BackupHealth::Damaged,
        () if plans.clone().any(|(plan, slots)| plan.is_overdue(world, *slots, &vm.meta, now)) => {
            BackupHealth::Overdue
        }
        () if all.iter().any(|series| world.is_backup_running(series)) => BackupHealth::Running,
        () if plans.clone().next().is_none() => BackupHealth::Uncovered,
        () if failure.is_some() => BackupHealth::Failed,
        () if good.is_none() => BackupHealth::Pending,
        () if !left_out.is_empty() => BackupHealth::Incomplete,
        () => BackupHealth::Good,
    };
    BackupState {
        meta: Some((&vm.meta).into()),
        health: health.into(),
        plans: plans.map(|(plan, _)| plan.meta.name.to_string()).collect(),
        backup_id: good.map(|(_, last)| last.id.clone()).unwrap_or_default(),
        backup_time: good.map(|(_, last)| wire_time(last.time)),
        repository: good.map(|(series, _)| series.repository.to_string()).unwrap_or_default(),
        failure: failure.unwrap_or_default().to_owned(),
        test: world.restore_test(vm.uid()).map(Into::into),
        left_out,
    }
}
