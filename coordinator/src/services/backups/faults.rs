//! The faults of repositories and backup plans.

use std::collections::BTreeSet;
use std::sync::Arc;

use pvc_model::backup::schedule::{Covered, covered, left_by_pause};
use pvc_model::backup::{BackupPlan, Maintenance, Repository, Slots, Verdict};
use pvc_model::task::TaskState;
use pvc_model::written::counted;
use pvc_model::{Command, Meta, Name, Timestamp, Volume, World};

use super::{slots, state};
use crate::core::controllers::{Finding, fault_commands, fault_name};

const KINDS: [&str; 15] = [
    "repository",
    "repository-key",
    "backup-damaged",
    "backup-denied",
    "backup-missing",
    "backup-overdue",
    "backup-failed",
    "backup-incomplete",
    "backup-copy",
    "backup-expiry",
    "backup-maintenance",
    "backup-time",
    "backup-tracking",
    "restore-test",
    "instant-restore",
];
const NAMES_MAX: usize = 10;

/// "a, b and 3 more".
pub(super) fn some<T: AsRef<str>>(items: &[T], separator: &str) -> String {
    let shown: Vec<&str> = items.iter().take(NAMES_MAX).map(AsRef::as_ref).collect();
    match items.len() - shown.len() {
        0 => shown.join(separator),
        more => format!("{} and {more} more", shown.join(separator)),
    }
}

fn finding(kind: &str, repository: &Name, message: String, help: impl Into<String>) -> Finding {
    Finding::new(fault_name(kind, repository), format!("repository/{repository}"), message, help)
}

fn of_repository(repository: &Repository) -> Vec<Finding> {
    let (name, status, mut faults) = (&repository.meta.name, &repository.status, Vec::new());
    if !status.problem.is_empty() {
        let message = format!("it can't be opened on {}", status.problem);
        faults.push(finding("repository", name, message, format!("pvc backup repository info {name}")));
    }
    if repository.is_open() && !status.key_saved {
        let message =
            "nobody has saved its key; without it, no backup can be restored when the cluster is lost";
        faults.push(finding(
            "repository-key",
            name,
            message.to_owned(),
            format!("pvc backup repository key {name}"),
        ));
    }
    let denied = &status.damage.denied_files;
    let message = format!(
        "access to {} is denied, so nothing expires, and nothing is repaired or pruned",
        counted(denied.len(), "file")
    );
    let help = format!(
        "restore the access, and run `pvc backup repository verify {name}`; `pvc backup repository info {name}` lists the files"
    );
    faults.extend(finding("backup-denied", name, message, help).if_affecting(denied.clone()));
    let subjects: BTreeSet<&String> = status.damage.backups.iter().map(|(_, subject)| subject).collect();
    let backups = status.damage.backups.iter().map(|(id, subject)| format!("backup {id} of {subject}"));
    if !status.damage.files.is_empty() {
        let message = format!("repository {name} has {}", counted(status.damage.files.len(), "damaged file"));
        let help = format!(
            "run `pvc backup repository repair {name}`. If files stay, back up again, remove the damaged backups, and repeat it"
        );
        faults.push(finding("backup-damaged", name, message, help).affecting(backups));
    } else if !subjects.is_empty() {
        let count = counted(status.damage.backups.len(), "damaged backup");
        let help = format!(
            "back them up again, run `pvc backup repository repair {name}`, and remove the backups that stay damaged"
        );
        let message = format!("it has {count}, of {}", some(&Vec::from_iter(subjects), ", "));
        faults.push(finding("backup-damaged", name, message, help).affecting(backups));
    }
    faults
}

fn of_inventory(repository: &Repository) -> impl Iterator<Item = Finding> {
    let name = &repository.meta.name;
    let inventory = &repository.status.inventory;
    let listed = |kind, what: &str, help: String, backups: Vec<(&String, &String)>| {
        let subjects: BTreeSet<&String> = backups.iter().map(|(_, subject)| *subject).collect();
        let message = format!(
            "{what}: {}, of {}",
            counted(backups.len(), "backup"),
            some(&Vec::from_iter(subjects), ", ")
        );
        finding(kind, name, message, help)
            .if_affecting(backups.iter().map(|(id, subject)| format!("backup {id} of {subject}")))
    };
    let missing = listed(
        "backup-missing",
        "gone, although PVC has not removed them",
        format!("bring them back, or remove them; `pvc backup repository info {name}` lists them"),
        inventory.missing.iter().map(|backup| (&backup.id, &backup.subject)).collect(),
    );
    let future = listed(
        "backup-time",
        "dated in the future",
        format!("check the clocks, then remove them; `pvc backup repository info {name}` lists them"),
        inventory.future.iter().map(|(id, subject)| (id, subject)).collect(),
    );
    missing.into_iter().chain(future)
}

fn of_maintenance(repository: &Repository, now: Timestamp) -> Option<Finding> {
    let name = &repository.meta.name;
    let overdue = repository.overdue_maintenance(now);
    let kinds: Vec<&str> = overdue.iter().map(Maintenance::as_str).collect();
    let runs = overdue.iter().filter_map(|kind| repository.status.maintenance.get(kind));
    let cause = runs.map(|runs| &runs.failure).find(|failure| !failure.is_empty());
    let message = format!(
        "no recent success of {}{}",
        kinds.join(", "),
        cause.map(|cause| format!(": {cause}")).unwrap_or_default()
    );
    finding("backup-maintenance", name, message, format!("pvc backup repository info {name}"))
        .if_affecting(kinds)
}

fn of_copies(world: &World, plan: &BackupPlan, slots: Slots, now: Timestamp) -> Option<Finding> {
    let target = &plan.spec.copy.as_ref().filter(|_| plan.is_copy_behind(world, slots, now))?.repository;
    let cause = match plan.copy_runs(world).filter(|runs| runs.unfinished_since.is_some()) {
        None => "other tasks of that repository keep the next copy from beginning",
        Some(runs) if runs.failure.is_empty() => "the last copy has not ended",
        Some(runs) => &runs.failure,
    };
    let message = format!("its copies in repository/{target} are behind: {cause}");
    let help = format!("pvc backup repository info {target}");
    Some(Finding::new(fault_name("backup-copy", &plan.meta.name), plan.subject(), message, help))
}

fn of_foreign_disks(world: &World, plan: &BackupPlan) -> Option<Finding> {
    let foreign = |object| {
        let Covered::Vm(vm) = object else { return Vec::new() };
        vm.spec.foreign_disks().into_iter().map(|disk| format!("{disk} of {}", vm.meta.name)).collect()
    };
    let disks: Vec<String> = covered(world, plan).flat_map(foreign).collect();
    let message = format!("it leaves out the disks that are not volumes: {}", some(&disks, ", "));
    let help = "import them as volumes, or back them up in another way and acknowledge this fault";
    Finding::new(fault_name("backup-incomplete", &plan.meta.name), plan.subject(), message, help)
        .if_affecting(disks)
}

/// A tag may be mistyped, or gone from its last VM. A new plan has until its first run.
fn of_selection(world: &World, plan: &BackupPlan, slots: Slots) -> Option<Finding> {
    let has_run = !plan.spec.paused && slots.last > plan.meta.created;
    if !has_run || plan.spec.tags.is_empty() || world.vms.values().any(|vm| plan.covers(world, vm)) {
        return None;
    }
    let name = &plan.meta.name;
    let tags: Vec<&str> = plan.spec.tags.iter().map(Name::as_str).collect();
    let message = format!("it backs up no VM, because none has the tag {}", some(&tags, " or "));
    let help = format!("tag its VMs, or correct the plan: pvc backup plan info {name}");
    Some(Finding::new(fault_name("backup-incomplete", name), plan.subject(), message, help).affecting(tags))
}

/// What has gone wrong with the objects that are backed up in a repository.
fn of_objects(world: &World, repository: &Name) -> Vec<Finding> {
    let (mut missed, mut failed, mut faults) = (Vec::new(), Vec::new(), Vec::new());
    for record in world.backup_records.values() {
        let Some(vm) = record.meta.name.as_str().parse().ok().and_then(|uid| world.vm_by_uid(uid)) else {
            continue;
        };
        let has_missed = record.series.iter().any(|it| it.missed_changes && it.repository == *repository);
        missed.extend(has_missed.then_some(vm.meta.name.as_str()));
        let test =
            record.test.as_ref().filter(|it| it.verdict == Verdict::Failed && it.repository == *repository);
        failed.extend(test.map(|_| vm.meta.name.as_str()));
    }
    if !missed.is_empty() {
        let message = format!(
            "changes of {} were missed; the backup that found them is right, but those of the month before it may not be",
            some(&missed, ", ")
        );
        faults.push(
            finding(
                "backup-tracking",
                repository,
                message,
                "report this as a defect, and acknowledge this fault",
            )
            .affecting(missed),
        );
    }
    let message = format!("the restore test of {} has failed", some(&failed, ", "));
    faults.extend(finding("restore-test", repository, message, "pvc backup status").if_affecting(failed));
    let failure = |volume: &Volume| {
        let merges =
            world.tasks.values().filter(|task| task.subject.uid() == volume.meta.uid && task.is_over());
        let last = merges.max_by_key(|task| task.started).filter(|task| task.state == TaskState::Failed)?;
        Some(format!("{} still reads from its backup: {}", volume.subject(), last.message))
    };
    let overlays = world.overlays().filter(|(_, overlay)| overlay.repository == *repository);
    let (volumes, reasons): (Vec<String>, Vec<String>) =
        overlays.filter_map(|(volume, _)| Some((volume.subject(), failure(volume)?))).unzip();
    let help = "the copy is repeated; `pvc backup repository verify` shows whether the backup is damaged, or access \
                is denied; if it is damaged, save the guest's new data, stop the VM, and restore \
                another backup with --replace, or this one by its ID with --salvage --as NAME";
    faults.extend(finding("instant-restore", repository, some(&reasons, "; "), help).if_affecting(volumes));
    faults
}

fn of_plan(world: &World, plan: &BackupPlan, slots: Slots, now: Timestamp) -> impl Iterator<Item = Finding> {
    let objects = covered(world, plan).map(|object| object.meta().clone());
    let (overdue, mut failed): (Vec<Meta>, Vec<Meta>) =
        objects.partition(|object| plan.is_overdue(world, slots, object, now));
    let failure = |object: &Meta| state::failure(world, world.series_of_plan(object.uid, plan)?);
    let stored = world.faults.get(&fault_name("backup-failed", &plan.meta.name));
    let is_retried = |object: &Meta| {
        stored.is_some_and(|fault| fault.affected.contains_key(object.name.as_str()))
            && world.series_of_plan(object.uid, plan).is_some_and(|series| world.is_backup_running(series))
    };
    failed.retain(|object| failure(object).is_some() || is_retried(object));
    let finding = |kind: &str, what: &str, objects: &[Meta]| {
        let names: Vec<&str> = objects.iter().map(|object| object.name.as_str()).collect();
        let cause = objects.iter().find_map(failure).map(|why| format!(": {why}")).unwrap_or_default();
        let message = format!("{what} {}{cause}", some(&names, ", "));
        Finding::new(fault_name(kind, &plan.meta.name), plan.subject(), message, "pvc backup status")
            .if_affecting(names)
    };
    let overdue = finding("backup-overdue", "it has no current backup of", &overdue);
    let failed = finding("backup-failed", "it could not back up", &failed);
    let incomplete = of_selection(world, plan, slots).or_else(|| of_foreign_disks(world, plan));
    [overdue, failed, incomplete, of_copies(world, plan, slots, now), of_expiry(world, plan)]
        .into_iter()
        .flatten()
}

/// The backups succeed, so the repository would fill up unnoticed.
fn of_expiry(world: &World, plan: &BackupPlan) -> Option<Finding> {
    let mut names = Vec::new();
    let mut cause = "";
    for object in covered(world, plan) {
        let series = world.series_of_plan(object.meta().uid, plan);
        if let Some(series) = series.filter(|series| !series.expiry_error.is_empty()) {
            names.push(object.meta().name.to_string());
            cause = &series.expiry_error;
        }
    }
    let message = format!("it could not remove the old backups of {}: {cause}", some(&names, ", "));
    let help = format!("repair the cause, then: pvc backup plan run {}", plan.meta.name);
    Finding::new(fault_name("backup-expiry", &plan.meta.name), plan.subject(), message, help)
        .if_affecting(names)
}

/// A restore of the cluster pauses all plans, and a pause is easily forgotten.
fn of_pause(world: &World, plan: &BackupPlan, now: Timestamp) -> Option<Finding> {
    if !plan.is_long_paused(slots::past(&plan.spec, now)?, now) {
        return None;
    }
    let name = &plan.meta.name;
    let objects: Vec<&str> = left_by_pause(world, plan).map(|object| object.meta().name.as_str()).collect();
    let message = format!("it is paused, and no other plan backs up {}", some(&objects, ", "));
    let condition = if plan.restored { " when the old cluster is off" } else { "" };
    let help = format!("remove it, or resume it{condition}: pvc backup plan modify {name} --paused false");
    Finding::new(fault_name("backup-overdue", name), plan.subject(), message, help).if_affecting(objects)
}

/// What must be raised, changed or cleared.
pub(super) fn commands(world: &World, plans: &[(Arc<BackupPlan>, Slots)], now: Timestamp) -> Vec<Command> {
    let mut findings = Vec::new();
    for (name, repository) in &world.repositories {
        findings.extend(of_repository(repository).into_iter().chain(of_objects(world, name)));
        findings.extend(of_inventory(repository).chain(of_maintenance(repository, now)));
    }
    findings.extend(plans.iter().flat_map(|(plan, slots)| of_plan(world, plan, *slots, now)));
    findings.extend(world.backup_plans.values().filter_map(|plan| of_pause(world, plan, now)));
    fault_commands(world, &KINDS, findings)
}

#[cfg(test)]
mod tests {
    use pvc_model::backup::{BackupRecord, Series, Work};
    use pvc_model::task::Subject;
    use pvc_model::{Object, Task};

    use super::super::testing::{meta, name, plan, repository, uid, vm, world};
    use super::*;

    fn series(attempted: Timestamp, attempts: u32) -> Series {
        Series {
            repository: name("vault"),
            plan: Some(name("nightly")),
            good: None,
            attempted,
            attempts,
            task: name("last"),
            missed_changes: false,
            read_failures: 0,
            expiry_error: String::new(),
        }
    }

    /// The message of `backup-failed` after one attempt. `state`: None if its task has left the history.
    fn fault_after(state: Option<TaskState>, message: &str) -> Option<String> {
        let now = Timestamp(100_000);
        let series = series(now, u32::from(state != Some(TaskState::Succeeded)));
        let record = BackupRecord { meta: meta(&uid(1).to_string(), 2, 1), series: vec![series], test: None };
        let mut world = world([Object::Vm(vm(meta("web", 1, 1), &[])), Object::BackupRecord(record)]);
        if let Some(state) = state {
            let work = Work::Create { plan: Some(name("nightly")), off_at: None, summary: String::new() };
            world.put(Object::Task(Task {
                meta: meta("last", 3, 100),
                kind: work.kind(&name("vault"), Vec::new()),
                subject: Subject::Vm { uid: uid(1), name: name("web") },
                actor: "pvc".into(),
                below_admin: false,
                state,
                stage: 0,
                stage_since: now,
                message: message.to_owned(),
                started: now,
                ended: (state != TaskState::Running).then_some(now),
                cancel_requested: state == TaskState::Cancelled,
            }));
        }
        let plans = [(Arc::new(plan("vault", "7d", 1)), Slots { previous: Timestamp(0), last: now })];
        commands(&world, &plans, now).into_iter().find_map(|command| match command {
            Command::RaiseFault { name, message, .. } if name.as_str() == "backup-failed.nightly" => {
                Some(message)
            }
            _ => None,
        })
    }

    #[test]
    fn an_expiry_that_has_failed_is_a_fault() {
        let is_raised = |expiry_error: &str| {
            let series = Series { expiry_error: expiry_error.to_owned(), ..series(Timestamp(1), 0) };
            let record =
                BackupRecord { meta: meta(&uid(1).to_string(), 2, 1), series: vec![series], test: None };
            let world = world([Object::Vm(vm(meta("web", 1, 1), &[])), Object::BackupRecord(record)]);
            of_expiry(&world, &plan("vault", "7d", 1)).is_some()
        };
        assert!(is_raised("snapshots/ab: permission denied") && !is_raised(""));
    }

    #[test]
    fn a_denied_file_is_not_reported_as_damage() {
        let mut vault = repository("vault");
        vault.status.key_saved = true;
        vault.status.damage.denied_files.push("snapshots/ab".into());
        let raised =
            Vec::from_iter(of_repository(&vault).into_iter().filter_map(|fault| fault.raise(&world([]))));
        let [Command::RaiseFault { name: fault, .. }] = &raised[..] else { panic!("{raised:?}") };
        assert_eq!(fault.as_str(), "backup-denied.vault");
        assert!(!vault.status.may_have_lost("ab"));
    }

    #[test]
    fn a_plan_whose_tags_no_vm_has_is_a_fault_after_its_first_run() {
        let is_raised = |tag: &str, last: u64| {
            let mut tagged = vm(meta("web", 1, 1), &[]);
            tagged.spec.tags.insert(name("prod"));
            let mut nightly = plan("vault", "7d", 10);
            nightly.spec.tags.insert(name(tag));
            let plans = [(Arc::new(nightly), Slots { previous: Timestamp(0), last: Timestamp(last * 1000) })];
            commands(&world([Object::Vm(tagged)]), &plans, Timestamp(100_000)).iter().any(|command| {
                matches!(command, Command::RaiseFault { name, .. } if name.as_str() == "backup-incomplete.nightly")
            })
        };
        assert!(is_raised("prdo", 20));
        assert!(!is_raised("prdo", 5) && !is_raised("prod", 20));
    }

    #[test]
    fn a_plan_that_stays_paused_is_overdue_unless_another_one_covers_its_vms() {
        let is_raised = |days: u64, other: Option<BackupPlan>| {
            let mut nightly = plan("vault", "7d", 86_400);
            nightly.spec.paused = true;
            let objects = [Object::Vm(vm(meta("web", 1, 1), &[])), Object::BackupPlan(nightly)];
            let world = world(objects.into_iter().chain(other.map(Object::BackupPlan)));
            commands(&world, &[], Timestamp(days * 86_400_000)).iter().any(|command| {
                matches!(command, Command::RaiseFault { name, .. } if name.as_str() == "backup-overdue.nightly")
            })
        };
        assert!(!is_raised(2, None), "it has missed only one run");
        assert!(is_raised(3, None));
        assert!(!is_raised(3, Some(BackupPlan { meta: meta("other", 97, 10), ..plan("vault", "7d", 10) })));
    }

    #[test]
    fn each_attempt_of_a_plan_that_ends_without_a_backup_is_a_fault() {
        let failed = |cause: &str| Some(format!("it could not back up web: {cause}"));
        assert_eq!(fault_after(Some(TaskState::Failed), "it is full"), failed("it is full"));
        assert_eq!(
            fault_after(Some(TaskState::Cancelled), "interrupted by a stop"),
            failed("interrupted by a stop")
        );
        assert_eq!(fault_after(Some(TaskState::Cancelled), ""), failed("the backup was cancelled"));
        assert_eq!(fault_after(None, ""), failed("the last attempt made no backup"));
        assert_eq!(fault_after(Some(TaskState::Running), ""), None);
        assert_eq!(fault_after(Some(TaskState::Succeeded), ""), None);
    }
}
