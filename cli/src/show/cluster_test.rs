//! The plan and the results of a test of the cluster.

use std::collections::BTreeSet;

use pvc_proto::v1::{
    ClusterTestPlan, ClusterTestReport, TestFigure, TestFindings, TestOutcome, TestResult, TestStep,
};

use super::words::{choice, time};
use crate::output::Tone;
use crate::output::page::Page;
use crate::output::table::{self, Cell};

fn step(step: TestStep) -> String {
    match step {
        TestStep::Vms => "VMs".to_owned(),
        TestStep::Bmcs => "BMCs".to_owned(),
        _ => choice(step.as_str_name(), "TEST_STEP_"),
    }
}

fn outcome(result: &TestResult) -> String {
    choice(result.outcome().as_str_name(), "TEST_OUTCOME_")
}

pub fn plan(plan: &ClusterTestPlan, colour: bool) -> String {
    let rows = plan.steps.iter().map(|planned| {
        let minutes = format!("{} min", planned.seconds.div_ceil(60));
        vec![step(planned.step()).into(), minutes.into(), Cell::from(&planned.description)]
    });
    let columns = [table::text("STEP"), table::figures("ABOUT"), table::text("WHAT IT DOES")];
    Page::new(colour).row("Nodes", plan.nodes.join(", ")).finish()
        + &table::render(&columns, rows.collect(), colour)
}

pub fn report(report: &ClusterTestReport, colour: bool) -> String {
    if report.results.is_empty() {
        return "There are no results. `pvc cluster test` makes them.\n".to_owned();
    }
    let mut rows = Vec::new();
    for of_node in &report.results {
        let Some(result) = &of_node.result else { continue };
        let tone = match result.outcome() {
            TestOutcome::Passed => Tone::Good,
            TestOutcome::Failed => Tone::Bad,
            TestOutcome::Skipped | TestOutcome::Unspecified => Tone::Busy,
        };
        let mut details = result.findings.iter().flat_map(details);
        rows.push(vec![
            step(result.step()).into(),
            Cell::from(&of_node.node),
            Cell::toned(outcome(result), tone),
            details.next().unwrap_or_default().into(),
        ]);
        // The table would show an empty cell as a dash.
        rows.extend(details.map(|line| vec![" ".into(), " ".into(), " ".into(), line.into()]));
    }
    let columns = ["STEP", "NODE", "RESULT", "DETAILS"].map(table::text);
    let advice = match report.recommended_fence_delay_seconds {
        0 => String::new(),
        seconds => format!("{seconds} s is recommended: {}", report.fence_delay_advice),
    };
    table::render(&columns, rows, colour) + &Page::new(colour).row("Fence delay", advice).finish()
}

/// The problems first.
fn details(findings: &TestFindings) -> Vec<String> {
    let mut lines = findings.problems.clone();
    lines.extend(Some(findings.skipped.clone()).filter(|why| !why.is_empty()));
    for TestFigure { subject, name, value, unit, .. } in &findings.figures {
        lines.push(format!("{subject}, {name}: {value} {unit}"));
    }
    lines.extend(findings.notes.iter().cloned());
    lines
}

pub fn failed_nodes(report: &ClusterTestReport) -> Vec<String> {
    let failed = report.results.iter().filter(|of_node| {
        of_node.result.as_ref().is_some_and(|result| result.outcome() == TestOutcome::Failed)
    });
    Vec::from_iter(BTreeSet::from_iter(failed.map(|of_node| of_node.node.clone())))
}

/// For the page of a node.
pub fn lines(results: &[TestResult]) -> Vec<String> {
    let line = |result: &TestResult| {
        let findings = result.findings.clone().unwrap_or_default();
        let times =
            findings.figures.iter().map(|figure| format!("{} {} {}", figure.name, figure.value, figure.unit));
        let detail = match result.outcome() {
            TestOutcome::Passed if result.step() == TestStep::Fence => Vec::from_iter(times).join(", "),
            TestOutcome::Passed => String::new(),
            _ => details(&findings).into_iter().next().unwrap_or_default(),
        };
        let detail = if detail.is_empty() { detail } else { format!(" ({detail})") };
        format!("{}: {} on {}{detail}", step(result.step()), outcome(result), time(result.time.as_ref()))
    };
    results.iter().map(line).collect()
}
