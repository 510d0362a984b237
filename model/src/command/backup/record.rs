//! Keeps the records of each object's last backups.

use crate::backup::{BackupRecord, GoodBackup, RestoreTest, Series, StoredBackup};
use crate::change::{Changes, Collection, Object};
use crate::command::draft::Draft;
use crate::command::storage::bases;
use crate::context::Context;
use crate::fault;
use crate::name::{Name, Uid};
use crate::task::{Task, TaskState};
use crate::world::World;
use crate::written::clip;

const ERROR_CHARS_MAX: usize = 300;

fn edit_record(
    draft: &mut Draft<'_>,
    object: Uid,
    change: impl FnOnce(&mut Vec<Series>, &mut Option<RestoreTest>),
) {
    let key = BackupRecord::key(object);
    let old = draft.world.backup_records.get(&key).cloned();
    let before = old.as_ref().map(|old| (old.series.clone(), old.test.clone())).unwrap_or_default();
    let (mut series, mut test) = before.clone();
    change(&mut series, &mut test);
    if (&series, &test) == (&before.0, &before.1) {
        return;
    }
    if series.is_empty() && test.is_none() {
        return draft.delete(Collection::BackupRecords, &key);
    }
    let mut meta = old.map_or_else(|| draft.new_meta(key), |old| old.meta.clone());
    meta.updated = draft.context.now;
    draft.put(Object::BackupRecord(BackupRecord { meta, series, test }));
}

fn edit(draft: &mut Draft<'_>, object: Uid, change: impl FnOnce(&mut Vec<Series>)) {
    edit_record(draft, object, |series, _| change(series));
}

/// For a volume that has got another uid.
pub(super) fn hand_over(draft: &mut Draft<'_>, from: Uid, to: Uid) {
    let series = draft.world.backup_series(from).to_vec();
    edit(draft, from, Vec::clear);
    edit(draft, to, |all| *all = series);
}

pub(super) fn tested(draft: &mut Draft<'_>, vm: Uid, test: RestoreTest) {
    edit_record(draft, vm, |_, last| *last = Some(test));
}

pub(super) fn attempt(
    draft: &mut Draft<'_>,
    object: Uid,
    repository: &Name,
    plan: Option<&Name>,
    task: &Name,
) {
    let old = draft.world.backup_series(object).iter().find(|it| it.is(repository, plan)).cloned();
    // The successful runs of plans would push all other tasks out of the history.
    let last =
        old.as_ref().filter(|_| plan.is_some()).and_then(|old| draft.world.tasks.get(&old.task)).cloned();
    if let Some(last) = last.filter(|last| last.state == TaskState::Succeeded) {
        draft.delete(Collection::Tasks, &last.meta.name);
    }
    let new = Series {
        repository: repository.clone(),
        plan: plan.cloned(),
        attempted: draft.context.now,
        attempts: old.as_ref().map_or(1, |old| old.attempts.saturating_add(1)),
        task: task.clone(),
        missed_changes: old.as_ref().is_some_and(|old| old.missed_changes),
        read_failures: old.as_ref().map_or(0, |old| old.read_failures),
        expiry_error: old.as_ref().map(|old| old.expiry_error.clone()).unwrap_or_default(),
        good: old.and_then(|old| old.good),
    };
    edit(draft, object, |series| {
        series.retain(|it| !it.is(repository, plan));
        series.push(new);
    });
}

fn is_miss_acknowledged(world: &World, object: Uid, repository: &Name) -> bool {
    let raised = world.faults.get(&fault::named("backup-tracking", repository));
    raised.zip(world.vm_by_uid(object)).is_some_and(|(raised, vm)| {
        raised.acknowledged_by.is_some() && raised.affected.contains_key(vm.meta.name.as_str())
    })
}

pub(super) fn success(draft: &mut Draft<'_>, task: &Task, repository: &Name, stored: &StoredBackup) {
    // A new backup does not make the earlier ones right, so somebody must have seen the fault.
    let is_acknowledged = is_miss_acknowledged(&draft.world, task.subject.uid(), repository);
    edit(draft, task.subject.uid(), |all| {
        for series in all.iter_mut().filter(|series| series.repository == *repository) {
            series.missed_changes &= !is_acknowledged;
            if series.task == task.meta.name {
                series.good = Some(GoodBackup { id: stored.id.clone(), time: task.started });
                series.attempts = 0;
                series.missed_changes |= stored.missed_changes;
                series.expiry_error = clip(&stored.expiry_error, ERROR_CHARS_MAX).into_owned();
                series.read_failures = 0;
            }
        }
    });
}

pub(super) fn set_read_failures(draft: &mut Draft<'_>, object: Uid, task: &Name, count: impl Fn(u32) -> u32) {
    edit(draft, object, |series| {
        for own in series.iter_mut().filter(|series| series.task == *task) {
            own.read_failures = count(own.read_failures);
        }
    });
}

pub(super) fn replace_good(draft: &mut Draft<'_>, object: Uid, removed: &str, newest: Option<&GoodBackup>) {
    edit(draft, object, |series| {
        let affected = series.iter_mut().filter(|it| it.good.as_ref().is_some_and(|good| good.id == removed));
        affected.for_each(|it| it.good = newest.cloned());
    });
}

/// The last backup of a removed plan still counts.
pub(super) fn sweep(world: &World, context: &mut Context) -> Changes {
    let mut draft = Draft::new(world, "forget the backups of removed objects", context);
    for object in world.backup_records.keys().filter_map(|key| key.as_str().parse().ok()) {
        if draft.is_full() {
            break;
        }
        let exists = world.vm_by_uid(object).is_some() || world.volumes_with_uid(object).next().is_some();
        let time = |it: &Series| it.good.as_ref().map(|good| good.time);
        let newest = world.backup_series(object).iter().filter_map(time).max();
        let stays = |it: &Series| {
            let has_plan = it.plan.as_ref().is_none_or(|plan| {
                world.backup_plans.get(plan).is_some_and(|plan| plan.spec.repository == it.repository)
            });
            let is_newest = newest.is_some() && time(it) == newest;
            exists && world.repositories.contains_key(&it.repository) && (has_plan || is_newest)
        };
        let is_stale = |test: &RestoreTest| !exists || !world.repositories.contains_key(&test.repository);
        if !world.backup_series(object).iter().all(stays) || world.restore_test(object).is_some_and(is_stale)
        {
            edit_record(&mut draft, object, |series, test| {
                series.retain(stays);
                test.take_if(|test| is_stale(test));
            });
        }
    }
    bases::sweep(&mut draft);
    draft.finish()
}
