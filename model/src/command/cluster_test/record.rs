//! Stores the result of a step on its node.

use super::super::draft::Draft;
use crate::cluster_test::{ClusterTest, Findings, Step, StepResult};
use crate::name::Name;

/// The first result of a test stays.
pub(super) fn result(draft: &mut Draft<'_>, test: &ClusterTest, node: &Name, step: Step, findings: Findings) {
    if !draft.world.nodes.get(node).is_some_and(|node| test.is_due(node, step)) {
        return;
    }
    let result =
        StepResult { task: test.task.clone(), time: draft.context.now, findings: findings.bounded() };
    draft.changes.summary = format!("record the step {} of node/{node}", step.as_str());
    draft.change_node(node, |node| drop(node.status.test_results.insert(step, result)));
}
