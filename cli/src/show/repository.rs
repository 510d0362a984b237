//! Backup repositories.

use pvc_model::backup::{VERIFY_DAYS_DEFAULT, short};
use pvc_model::written::{counted, show_bytes};
use pvc_proto::v1::{Maintenance, Repository, RepositorySpec, RepositoryStatus};

use super::words::{name, time, yes_no};
use crate::output::Tone;
use crate::output::page::Page;
use crate::output::table::{self, Cell, Columns, optional, text};

const COLUMNS: &Columns<Repository> = &[
    (text("NAME"), |it| name(it.meta.as_ref()).into()),
    (text("LOCATION"), |it| parts(it).0.location.into()),
    (text("STATE"), |it| Cell::toned(state(it).0, state(it).1)),
    (optional("SIZE"), |it| size(&parts(it).1).into()),
    (optional("NOTE"), |it| parts(it).1.problem.into()),
];

fn parts(repository: &Repository) -> (RepositorySpec, RepositoryStatus) {
    (repository.spec.clone().unwrap_or_default(), repository.status.clone().unwrap_or_default())
}

fn size(status: &RepositoryStatus) -> String {
    if status.stored_bytes == 0 { String::new() } else { show_bytes(status.stored_bytes) }
}

fn state(repository: &Repository) -> (&'static str, Tone) {
    match parts(repository) {
        (_, status) if status.id.is_empty() => ("opening", Tone::Busy),
        (_, status) if !status.problem.is_empty() => ("unreachable", Tone::Bad),
        (_, status)
            if !status.damaged_files.is_empty()
                || !status.damaged_backups.is_empty()
                || !status.missing_backups.is_empty() =>
        {
            ("damaged", Tone::Bad)
        }
        (_, status) if !status.denied_files.is_empty() => ("access-denied", Tone::Bad),
        (_, status) if !status.key_saved => ("key-unsaved", Tone::Busy),
        (spec, _) if spec.read_only => ("read-only", Tone::Good),
        _ => ("ready", Tone::Good),
    }
}

fn verification(spec: &RepositorySpec) -> String {
    if spec.read_only {
        return String::new();
    }
    let days = if spec.verify_days == 0 { VERIFY_DAYS_DEFAULT } else { spec.verify_days };
    let at = if spec.verify_at.is_empty() { String::new() } else { format!(" at {} UTC", spec.verify_at) };
    format!("daily{at}, all data in {}", counted(days as usize, "day"))
}

fn maintenance(runs: &Maintenance) -> String {
    let plan = if runs.plan.is_empty() { String::new() } else { format!(" of plan {}", runs.plan) };
    let success = runs
        .success_time
        .as_ref()
        .map_or("no success yet".to_owned(), |at| format!("succeeded {}", time(Some(at))));
    let failure =
        if runs.failure.is_empty() { String::new() } else { format!("; failed since: {}", runs.failure) };
    format!("{}{plan}: {success}{failure}", runs.kind)
}

pub fn table(repositories: &[&Repository], colour: bool) -> String {
    table::table(COLUMNS, repositories.iter().copied(), colour)
}

pub fn page(repository: &Repository, colour: bool) -> String {
    let (meta, (spec, status)) = (repository.meta.clone().unwrap_or_default(), parts(repository));
    let (state, tone) = state(repository);
    let named = |id: &str, subject: &str| format!("{} of {subject}", short(id));
    let [damaged, future] = [&status.damaged_backups, &status.future_backups]
        .map(|backups| Vec::from_iter(backups.iter().map(|backup| named(&backup.id, &backup.subject))));
    let missing =
        Vec::from_iter(status.missing_backups.iter().map(|backup| named(&backup.id, &backup.subject)));
    Page::new(colour)
        .row("Name", &meta.name)
        .row("Location", &spec.location)
        .row("Region", &spec.region)
        .toned("State", state, tone)
        .toned("Problem", &status.problem, Tone::Bad)
        .row("Read-only", yes_no(spec.read_only))
        .row("Key saved", yes_no(status.key_saved))
        .row(
            "Object lock",
            if status.lock_days == 0 { String::new() } else { counted(status.lock_days, "day") },
        )
        .row("ID", &status.id)
        .row("Size", size(&status))
        .row("Unused", if status.unused_bytes == 0 { String::new() } else { show_bytes(status.unused_bytes) })
        .row("Verification", verification(&spec))
        .row("Last verify", time(status.verify_time.as_ref()))
        .row("Last prune", time(status.prune_time.as_ref()))
        .row("Last cluster backup", time(status.cluster_backup_time.as_ref()))
        .section("Maintenance", &Vec::from_iter(status.maintenance.iter().map(maintenance)))
        .section("Missing backups", &missing)
        .section("Dated in the future", &future)
        .section("Damaged backups", &damaged)
        .section("Damaged files", &status.damaged_files)
        .section("Denied files", &status.denied_files)
        .row("Revision", meta.revision.to_string())
        .row("Created", time(meta.create_time.as_ref()))
        .finish()
}
