//! Events of repositories and backup plans.

use super::{Said, said};
use crate::backup::{BackupPlan, Repository};
use crate::written::counted;

pub(super) fn repository_events(old: Option<&Repository>, new: &Repository) -> Vec<Said> {
    let access = if new.spec.read_only { "read-only" } else { "writable" };
    let settings = format!("{}, {access}", new.spec.location);
    let Some(old) = old else { return vec![said("settings", format!("added: {settings}"))] };
    let (before, now) = (&old.status, &new.status);
    let problem = match now.problem.as_str() {
        "" => "reachable".to_owned(),
        problem => format!("unreachable: {problem}"),
    };
    let damage = format!(
        "{}, {}",
        counted(now.damage.files.len(), "damaged file"),
        counted(now.damage.backups.len(), "damaged backup")
    );
    let is_damage_changed =
        before.damage.files != now.damage.files || before.damage.backups != now.damage.backups;
    let denied = counted(now.damage.denied_files.len(), "denied file");
    let missing = counted(now.inventory.missing.len(), "missing backup");
    let changes = [
        (old.spec != new.spec, said("settings", format!("changed: {settings}"))),
        (before.key_saved != now.key_saved, said("settings", "its key is confirmed")),
        (before.problem != now.problem, said("state", problem)),
        (is_damage_changed, said("state", damage)),
        (before.damage.denied_files != now.damage.denied_files, said("state", denied)),
        (before.inventory.missing != now.inventory.missing, said("state", missing)),
    ];
    changes.into_iter().filter_map(|(happened, event)| happened.then_some(event)).collect()
}

pub(super) fn plan_events(old: Option<&BackupPlan>, new: &BackupPlan) -> Vec<Said> {
    let paused = if new.spec.paused { ", paused" } else { "" };
    let copy =
        new.spec.copy.as_ref().map(|copy| format!(", copies to {}", copy.repository)).unwrap_or_default();
    let settings = format!("to repository {}, keeps {}{copy}{paused}", new.spec.repository, new.spec.keep);
    let text = match old {
        None => format!("created: {settings}"),
        Some(old) if old.spec != new.spec => format!("changed: {settings}"),
        Some(_) => "a run is requested".to_owned(),
    };
    vec![said("settings", text)]
}
