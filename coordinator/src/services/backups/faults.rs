//! The faults of repositories and backup plans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pvc_model::backup::{BackupPlan, Repository, Slots};
use pvc_model::written::counted;
use pvc_model::{Command, Name, World};

use super::schedule::covered;
use super::state;
use crate::core::controllers::fault_name;

const KINDS: [&str; 4] = ["repository", "repository-key", "backup-damaged", "backup-overdue"];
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
        for (kind, message, help) in of_repository(repository) {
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
