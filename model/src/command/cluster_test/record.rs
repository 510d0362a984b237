//! Stores the result of a step on its node.

use super::super::draft::Draft;
use crate::cluster_test::{ClusterTest, Findings, Outcome, Step, StepResult};
use crate::name::Name;

/// The first result of a test stays.
pub(super) fn result(
    draft: &mut Draft<'_>,
    test: &ClusterTest,
    node: &Name,
    step: Step,
    mut findings: Findings,
) {
    if !draft.world.nodes.get(node).is_some_and(|node| test.is_due(node, step)) {
        return;
    }
    if findings.outcome() == Outcome::Skipped {
        findings
            .notes
            .extend(draft.world.nodes[node].status.test_results.get(&step).into_iter().flat_map(last_check));
    }
    let result =
        StepResult { task: test.task.clone(), time: draft.context.now, findings: findings.bounded() };
    draft.changes.summary = format!("record the step {} of node/{node}", step.as_str());
    draft.change_node(node, |node| drop(node.status.test_results.insert(step, result)));
}

/// The notes by which a skipped result keeps what the last real check has found.
fn last_check(earlier: &StepResult) -> Vec<String> {
    let StepResult { task, findings, .. } = earlier;
    match findings.outcome() {
        Outcome::Passed => vec![format!("it passed in the earlier test {task}")],
        Outcome::Failed => findings
            .problems
            .iter()
            .map(|problem| format!("it failed in the earlier test {task}: {problem}"))
            .collect(),
        Outcome::Skipped => findings.notes.clone(),
    }
}
