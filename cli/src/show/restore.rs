//! The plans of restores and removals.

use pvc_model::backup::short;
use pvc_model::written::{counted, listed};
use pvc_proto::v1::{BackupDeletionPlan, ClusterRestorePlan, RestoreAction, RestorePart};

use super::backup::size;
use super::words::{choice, time};
use crate::output::Tone;
use crate::output::page::Page;
use crate::output::safe::shown;
use crate::output::table::{Cell, Columns, figures, optional, table, text};

const PARTS: &Columns<RestorePart> = &[
    (text("WHAT"), |part| (&part.subject).into()),
    (text("ACTION"), |part| {
        Cell::toned(choice(part.action().as_str_name(), "RESTORE_ACTION_"), tone(part.action()))
    }),
    (text("BACKUP"), |part| part.backup.as_ref().map_or("", |backup| short(&backup.id)).into()),
    (text("TIME"), |part| time(part.backup.as_ref().and_then(|backup| backup.time.as_ref())).into()),
    (figures("SIZE"), |part| part.backup.as_ref().map(size).unwrap_or_default().into()),
    (optional("NOTE"), |part| part.notes.join("; ").into()),
];

fn tone(action: RestoreAction) -> Tone {
    match action {
        RestoreAction::Restore | RestoreAction::Start => Tone::Good,
        RestoreAction::Leave => Tone::Busy,
        RestoreAction::Missing => Tone::Bad,
        RestoreAction::Keep | RestoreAction::Unspecified => Tone::Plain,
    }
}

pub fn one(part: &RestorePart, colour: bool) -> String {
    table(PARTS, [part], colour)
}

/// A sentence for a question.
pub fn origin(part: &RestorePart) -> String {
    let backup = part.backup.clone().unwrap_or_default();
    let origin =
        format!("{} gets backup {} of {}", part.subject, short(&backup.id), time(backup.time.as_ref()));
    shown(&[&[origin][..], &part.notes].concat().join("; ")).into_owned()
}

pub fn cluster(plan: &ClusterRestorePlan, colour: bool) -> String {
    let state = plan.state.clone().unwrap_or_default();
    let heading = Page::new(colour)
        .row("Cluster", format!("{} {}", state.cluster_id, plan.cluster_name).trim_end())
        .row("State", format!("{} of {}", short(&state.id), time(state.time.as_ref())))
        .finish();
    format!("{heading}\n{}", table(PARTS, &plan.parts, colour))
}

pub fn removal(plan: &BackupDeletionPlan, colour: bool) -> String {
    let mut text = super::backup::table(&plan.backups, colour);
    text += &format!("\nTo be removed: {}", counted(plan.count, "backup"));
    if plan.backups.len() < plan.count as usize {
        text += &format!(", of which these are the newest {}", plan.backups.len());
    }
    if !plan.left_without.is_empty() {
        text += &format!("\nLeft without an intact backup: {}", shown(&listed(&plan.left_without)));
    }
    text + "\n"
}
