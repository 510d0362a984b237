//! The plan of an import.

use pvc_proto::v1::{ImportResult, ImportSetting, VmImportPlan};

use crate::output::Tone;
use crate::output::page::paint;
use crate::output::safe::{shown, shown_lines};
use crate::output::table::{Cell, Columns, table, text};

fn result(setting: &ImportSetting) -> (&'static str, Tone) {
    match setting.result() {
        ImportResult::Kept | ImportResult::Unspecified => ("kept", Tone::Good),
        ImportResult::Changed => ("changed", Tone::Busy),
        ImportResult::Dropped => ("dropped", Tone::Bad),
    }
}

pub fn plan(plan: &VmImportPlan, colour: bool) -> String {
    let columns: &Columns<ImportSetting> = &[
        (text("SETTING"), |it| (&it.name).into()),
        (text("RESULT"), |it| Cell::toned(result(it).0, result(it).1)),
        (text("DETAIL"), |it| (&it.detail).into()),
    ];
    let advice = plan.advice.iter().map(|advice| format!("\n{}\n", shown_lines(advice)));
    let obstacles =
        plan.obstacles.iter().map(|it| format!("\n{} {}\n", paint("refused:", Tone::Bad, colour), shown(it)));
    [table(columns, &plan.settings, colour)].into_iter().chain(advice).chain(obstacles).collect()
}

/// What an import has not kept.
pub fn notes(plan: &VmImportPlan) -> impl Iterator<Item = String> {
    let others = plan.settings.iter().filter(|it| it.result() != ImportResult::Kept);
    let others = others.map(|it| format!("{}: {}: {}", result(it).0, shown(&it.name), shown(&it.detail)));
    others.chain(plan.advice.iter().map(|advice| shown_lines(advice).into_owned()))
}
