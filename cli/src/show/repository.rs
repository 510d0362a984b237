//! Backup repositories.

use pvc_model::backup::short;
use pvc_model::written::show_bytes;
use pvc_proto::v1::{Repository, RepositorySpec, RepositoryStatus};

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
        (_, status) if !status.damaged_files.is_empty() || !status.damaged_backups.is_empty() => {
            ("damaged", Tone::Bad)
        }
        (_, status) if !status.key_saved => ("key-unsaved", Tone::Busy),
        (spec, _) if spec.read_only => ("read-only", Tone::Good),
        _ => ("ready", Tone::Good),
    }
}

pub fn table(repositories: &[&Repository], colour: bool) -> String {
    table::table(COLUMNS, repositories.iter().copied(), colour)
}

pub fn page(repository: &Repository, colour: bool) -> String {
    let (meta, (spec, status)) = (repository.meta.clone().unwrap_or_default(), parts(repository));
    let (state, tone) = state(repository);
    let damaged: Vec<String> =
        status.damaged_backups.iter().map(|it| format!("{} of {}", short(&it.id), it.subject)).collect();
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
            if status.lock_days == 0 { String::new() } else { format!("{} days", status.lock_days) },
        )
        .row("ID", &status.id)
        .row("Size", size(&status))
        .row("Last verify", time(status.verify_time.as_ref()))
        .row("Last prune", time(status.prune_time.as_ref()))
        .row("Last cluster backup", time(status.cluster_backup_time.as_ref()))
        .section("Damaged backups", &damaged)
        .section("Damaged files", &status.damaged_files)
        .row("Revision", meta.revision.to_string())
        .row("Created", time(meta.create_time.as_ref()))
        .finish()
}
