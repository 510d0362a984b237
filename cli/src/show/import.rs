//! The plan of an import.

use pvc_proto::v1::{ClusterImport, ImportResult, ImportSetting, VmImportPlan};

use crate::output::Tone;
use crate::output::page::paint;
use crate::output::safe::{shown, shown_lines};
use crate::output::table::{Cell, Columns, render, table, text};

fn result(setting: &ImportSetting) -> (&'static str, Tone) {
    match setting.result() {
        ImportResult::Kept | ImportResult::Unspecified => ("kept", Tone::Good),
        ImportResult::Changed => ("changed", Tone::Busy),
        ImportResult::Dropped => ("dropped", Tone::Bad),
    }
}

pub fn plan(plan: &VmImportPlan, colour: bool) -> String {
    settings(&plan.settings, colour) + &remarks(&plan.advice, &plan.obstacles, colour)
}

/// What has become of one of several sources.
#[derive(Default)]
pub struct Outcome {
    pub source: String,
    /// Empty: there is no plan.
    pub vm: String,
    /// With the cause of a failure. None: it was not tried.
    pub result: Option<Result<(), String>>,
    /// About a success.
    pub note: String,
}

pub fn summary(outcomes: &[Outcome], is_dry_run: bool, is_ahead: bool, colour: bool) -> String {
    let done = if is_ahead { "copied" } else { "imported" };
    let row = |outcome: &Outcome| {
        let result = match &outcome.result {
            None => Cell::toned("not tried", Tone::Busy),
            Some(Ok(())) => Cell::toned(if is_dry_run { "ready" } else { done }, Tone::Good),
            Some(Err(_)) => Cell::toned(if is_dry_run { "refused" } else { "failed" }, Tone::Bad),
        };
        let cause = outcome.result.clone().and_then(Result::err).unwrap_or_else(|| outcome.note.clone());
        vec![(&outcome.source).into(), (&outcome.vm).into(), result, cause.into()]
    };
    render(&["SOURCE", "VM", "RESULT", "DETAIL"].map(text), outcomes.iter().map(row).collect(), colour)
}

/// All obstacles come last, because the settings fill many screens.
pub fn cluster_plan(plan: &ClusterImport, colour: bool) -> String {
    let parts = plan.parts.iter().map(|part| {
        format!(
            "{}\n{}{}\n",
            shown(&part.subject),
            settings(&part.settings, colour),
            remarks(&part.advice, &[], colour)
        )
    });
    let obstacles =
        plan.parts.iter().flat_map(|part| part.obstacles.iter().map(|it| format!("{}: {it}", part.subject)));
    parts.collect::<Vec<_>>().concat().trim_end().to_owned()
        + "\n"
        + &remarks(&[], &obstacles.collect::<Vec<_>>(), colour)
}

/// What an import has not kept.
pub fn cluster_changes(plan: &ClusterImport, colour: bool) -> String {
    let mut plan = plan.clone();
    plan.parts.iter_mut().for_each(|part| part.settings.retain(|it| it.result() != ImportResult::Kept));
    plan.parts.retain(|part| !part.settings.is_empty() || !part.advice.is_empty());
    cluster_plan(&plan, colour)
}

fn settings(settings: &[ImportSetting], colour: bool) -> String {
    let columns: &Columns<ImportSetting> = &[
        (text("SETTING"), |it| (&it.name).into()),
        (text("RESULT"), |it| Cell::toned(result(it).0, result(it).1)),
        (text("DETAIL"), |it| (&it.detail).into()),
    ];
    if settings.is_empty() { String::new() } else { table(columns, settings, colour) }
}

fn remarks(advice: &[String], obstacles: &[String], colour: bool) -> String {
    let advice = advice.iter().map(|advice| format!("\n{}\n", shown_lines(advice)));
    let obstacles =
        obstacles.iter().map(|it| format!("\n{} {}\n", paint("refused:", Tone::Bad, colour), shown(it)));
    advice.chain(obstacles).collect()
}

/// What an import has not kept.
pub fn notes(plan: &VmImportPlan) -> impl Iterator<Item = String> {
    let others = plan.settings.iter().filter(|it| it.result() != ImportResult::Kept);
    let others = others.map(|it| format!("{}: {}: {}", result(it).0, shown(&it.name), shown(&it.detail)));
    others.chain(plan.advice.iter().map(|advice| shown_lines(advice).into_owned()))
}
