//! How well each VM is backed up.

use std::sync::Arc;

use pvc_model::backup::{BackupPlan, Series, Slots};
use pvc_model::task::TaskState;
use pvc_model::{Meta, Vm, World};
use pvc_proto::convert::wire_time;
use pvc_proto::v1::{BackupHealth, BackupState};

pub(super) fn is_overdue(world: &World, plan: &BackupPlan, slots: Slots, object: &Meta) -> bool {
    let series = world.series_of_plan(object.uid, plan);
    plan.is_overdue(slots, object, series, series.is_some_and(|it| world.is_backup_running(it)))
}

pub(super) fn failure<'w>(world: &'w World, series: &Series) -> Option<&'w str> {
    world
        .tasks
        .get(&series.task)
        .filter(|task| task.state == TaskState::Failed)
        .map(|task| task.message.as_str())
}

fn is_damaged(world: &World, series: &Series) -> bool {
    let repository = world.repositories.get(&series.repository);
    repository
        .zip(series.good.as_ref())
        .is_some_and(|(repository, last)| repository.status.damage.has(&last.id))
}

pub(super) fn of(world: &World, plans: &[(Arc<BackupPlan>, Slots)], vm: &Vm) -> BackupState {
    let (all, plans) = (world.backup_series(vm.uid()), plans.iter().filter(|(plan, _)| plan.covers(vm)));
    let with_backup = || all.iter().filter_map(|series| Some((series, series.good.as_ref()?)));
    let newest = with_backup().max_by_key(|(_, last)| last.time);
    let good =
        with_backup().filter(|(series, _)| !is_damaged(world, series)).max_by_key(|(_, last)| last.time);
    let failure = all.iter().max_by_key(|series| series.attempted).and_then(|series| failure(world, series));
    let health = match () {
        () if newest.is_some_and(|(series, _)| is_damaged(world, series)) => BackupHealth::Damaged,
        () if plans.clone().any(|(plan, slots)| is_overdue(world, plan, *slots, &vm.meta)) => {
            BackupHealth::Overdue
        }
        () if all.iter().any(|series| world.is_backup_running(series)) => BackupHealth::Running,
        () if plans.clone().next().is_none() => BackupHealth::Uncovered,
        () if failure.is_some() => BackupHealth::Failed,
        () if good.is_none() => BackupHealth::Pending,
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
    }
}
