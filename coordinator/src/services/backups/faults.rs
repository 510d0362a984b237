//! The faults of repositories and backup plans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pvc_model::backup::{BackupPlan, Repository, Slots, Verdict};
use pvc_model::task::TaskState;
use pvc_model::written::counted;
use pvc_model::{Command, Name, Volume, World};

use super::schedule::covered;
use super::state;
use crate::core::controllers::fault_name;

const KINDS: [&str; 7] = [
    "repository",
    "repository-key",
    "backup-damaged",
    "backup-overdue",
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

/// Each with its kind, message and help.
fn of_repository(repository: &Repository) -> Vec<(&'static str, String, String)> {
    let (name, status, mut faults) = (&repository.meta.name, &repository.status, Vec::new());
    if !status.problem.is_empty() {
        faults.push((
            "repository",
            format!("it can't be opened on {}", status.problem),
            format!("pvc backup repository info {name}"),
        ));
    }
    if repository.is_open() && !status.key_saved {
        let message =
            "nobody has saved its key; without it, no backup can be restored when the cluster is lost";
        faults.push(("repository-key", message.to_owned(), format!("pvc backup repository key {name}")));
    }
    let subjects: BTreeSet<&String> = status.damage.backups.iter().map(|(_, subject)| subject).collect();
    if !status.damage.files.is_empty() {
        let message = format!("it has {}", counted(status.damage.files.len(), "damaged file"));
        faults.push(("backup-damaged", message, format!("pvc backup repository repair {name}")));
    } else if !subjects.is_empty() {
        let count = counted(status.damage.backups.len(), "damaged backup");
        let help = format!(
            "back them up again, run `pvc backup repository repair {name}`, and remove the backups that stay damaged"
        );
        faults.push((
            "backup-damaged",
            format!("it has {count}, of {}", some(&Vec::from_iter(subjects), ", ")),
            help,
        ));
    }
    faults
}

/// What has gone wrong with the objects that are backed up in a repository.
fn of_objects(world: &World, repository: &Name) -> Vec<(&'static str, String, String)> {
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
            "changes of {} were missed; the last backup is right, but those of the month before may not be",
            some(&missed, ", ")
        );
        faults.push(("backup-tracking", message, "report this as a defect".to_owned()));
    }
    if !failed.is_empty() {
        faults.push((
            "restore-test",
            format!("the restore test of {} has failed", some(&failed, ", ")),
            "pvc backup status".to_owned(),
        ));
    }
    let failure = |volume: &Volume| {
        let merges =
            world.tasks.values().filter(|task| task.subject.uid() == volume.meta.uid && task.is_over());
        let last = merges.max_by_key(|task| task.started).filter(|task| task.state == TaskState::Failed)?;
        Some(format!("{} still reads from its backup: {}", volume.subject(), last.message))
    };
    let mut overlays = world.overlays().filter(|(_, overlay)| overlay.repository == *repository);
    faults.extend(
        overlays
            .find_map(|(volume, _)| failure(volume))
            .map(|why| ("instant-restore", why, "pvc task list".to_owned())),
    );
    faults
}

fn of_plan(world: &World, plan: &BackupPlan, slots: Slots) -> Option<String> {
    let overdue: Vec<_> =
        covered(world, plan).filter(|it| state::is_overdue(world, plan, slots, it.meta())).collect();
    let failure = |uid| state::failure(world, world.series_of_plan(uid, plan)?);
    let cause = overdue
        .iter()
        .find_map(|it| failure(it.meta().uid))
        .map(|why| format!(": {why}"))
        .unwrap_or_default();
    let names: Vec<&str> = overdue.iter().map(|it| it.meta().name.as_str()).collect();
    (!names.is_empty()).then(|| format!("it has no current backup of {}{cause}", some(&names, ", ")))
}

/// What must be raised, changed or cleared.
pub(super) fn commands(world: &World, plans: &[(Arc<BackupPlan>, Slots)]) -> Vec<Command> {
    let mut wanted: BTreeMap<Name, (String, String, String)> = BTreeMap::new();
    for (name, repository) in &world.repositories {
        for (kind, message, help) in of_repository(repository).into_iter().chain(of_objects(world, name)) {
            wanted.insert(fault_name(kind, name), (repository.subject(), message, help));
        }
    }
    for (plan, slots) in plans {
        if let Some(message) = of_plan(world, plan, *slots) {
            let help = "pvc backup status".to_owned();
            wanted.insert(fault_name("backup-overdue", &plan.meta.name), (plan.subject(), message, help));
        }
    }
    let is_ours = |name: &&Name| name.as_str().split_once('.').is_some_and(|(kind, _)| KINDS.contains(&kind));
    let stale = world.faults.keys().filter(is_ours).filter(|name| !wanted.contains_key(*name));
    let mut commands: Vec<Command> = stale.map(|name| Command::ClearFault { name: name.clone() }).collect();
    wanted
        .retain(|name, (_, message, _)| world.faults.get(name).is_none_or(|fault| fault.message != *message));
    commands.extend(wanted.into_iter().map(|(name, (subject, message, help))| Command::RaiseFault {
        name,
        subject,
        message,
        help,
    }));
    commands
}
