//! Tests of the cluster, and their results.

use std::collections::BTreeMap;

use pvc_model::Rejection;
use pvc_model::cluster_test::rules::{Path, Streams, Survey};
use pvc_model::cluster_test::{
    ClusterTest, Figure, Findings, Outcome, Phase, Scope, Step, StepResult, Turn, Unit,
};

use super::refuse::{FieldPath, WireEnum, wire_enum, wire_name, wire_time};
use super::vm_spec::each;
use crate::internal::v1::{HostPath, HostStreams, HostSurvey};
use crate::v1;

wire_enum!(v1::TestStep, Step, { Hosts, Network, Disks, Benchmark, Vms, Bmcs, Links, Fence });
wire_enum!(v1::TestOutcome, Outcome, { Passed, Failed, Skipped });
wire_enum!(v1::TestPhase, Phase, { Surveying, Emptying, Yielding, Links, Fencing, Settling, Returning });

impl From<&Scope> for v1::TestScope {
    fn from(scope: &Scope) -> Self {
        v1::TestScope {
            steps: scope.steps.iter().map(|step| v1::TestStep::from(*step).into()).collect(),
            nodes: scope.nodes.iter().map(ToString::to_string).collect(),
            pool: wire_name(scope.pool.as_ref()),
        }
    }
}

pub fn test_scope(at: &FieldPath<'_>, wire: Option<&v1::TestScope>) -> Result<Scope, Rejection> {
    let Some(wire) = wire else { return Ok(Scope::default()) };
    Ok(Scope {
        steps: wire
            .steps
            .iter()
            .map(|step| Step::from_wire(*step, &at.field("steps")))
            .collect::<Result<_, _>>()?,
        nodes: at.names("nodes", &wire.nodes)?,
        pool: at.field("pool").optional_name(&wire.pool)?,
    })
}

impl From<&ClusterTest> for v1::ClusterTest {
    fn from(test: &ClusterTest) -> Self {
        v1::ClusterTest {
            task: test.task.to_string(),
            scope: Some((&test.scope).into()),
            turn: test.turn.as_ref().map(|turn| v1::TestTurn {
                node: turn.node.to_string(),
                phase: v1::TestPhase::from(turn.phase).into(),
                emptied: turn.emptied,
                boot_ids: turn.boot_ids.iter().map(|(node, id)| (node.to_string(), id.clone())).collect(),
                off_time: turn.off_at.map(wire_time),
            }),
            since: Some(wire_time(test.since)),
            failure: test.failure.clone(),
        }
    }
}

pub(super) fn cluster_test(at: &FieldPath<'_>, wire: &v1::ClusterTest) -> Result<ClusterTest, Rejection> {
    Ok(ClusterTest {
        task: at.field("task").name(&wire.task)?,
        scope: test_scope(&at.field("scope"), wire.scope.as_ref())?,
        turn: wire.turn.as_ref().map(|wire| turn(&at.field("turn"), wire)).transpose()?,
        since: at.field("since").time(wire.since.as_ref())?,
        failure: wire.failure.clone(),
    })
}

fn turn(at: &FieldPath<'_>, wire: &v1::TestTurn) -> Result<Turn, Rejection> {
    let boot_ids = wire.boot_ids.iter().map(|(node, id)| Ok((at.name(node)?, id.clone())));
    Ok(Turn {
        node: at.name(&wire.node)?,
        phase: Phase::from_wire(wire.phase, at)?,
        emptied: wire.emptied,
        boot_ids: boot_ids.collect::<Result<_, Rejection>>()?,
        off_at: wire.off_time.as_ref().map(|time| at.time(Some(time))).transpose()?,
    })
}

pub fn wire_test_result(step: Step, result: &StepResult) -> v1::TestResult {
    v1::TestResult {
        step: v1::TestStep::from(step).into(),
        task: result.task.to_string(),
        time: Some(wire_time(result.time)),
        outcome: v1::TestOutcome::from(result.findings.outcome()).into(),
        findings: Some((&result.findings).into()),
    }
}

pub(super) fn test_results(
    at: &FieldPath<'_>,
    wires: &[v1::TestResult],
) -> Result<BTreeMap<Step, StepResult>, Rejection> {
    let read = |wire: &v1::TestResult| {
        let result = StepResult {
            task: at.name(&wire.task)?,
            time: at.time(wire.time.as_ref())?,
            findings: test_findings(at, at.present(wire.findings.as_ref())?)?,
        };
        Ok((Step::from_wire(wire.step, at)?, result))
    };
    wires.iter().map(read).collect()
}

impl From<&Findings> for v1::TestFindings {
    fn from(findings: &Findings) -> Self {
        let Findings { problems, notes, figures, skipped } = findings.clone();
        let figure = |Figure { subject, name, value, unit, class }| {
            let unit = unit.as_str().to_owned();
            v1::TestFigure { subject, name, value, unit, class }
        };
        v1::TestFindings { problems, notes, figures: figures.into_iter().map(figure).collect(), skipped }
    }
}

pub fn test_findings(at: &FieldPath<'_>, wire: &v1::TestFindings) -> Result<Findings, Rejection> {
    let v1::TestFindings { problems, notes, figures, skipped } = wire.clone();
    let figures = each(&figures, |index, wire| {
        let v1::TestFigure { subject, name, value, unit, class } = wire.clone();
        let known = Unit::ALL.into_iter().find(|known| known.as_str() == unit);
        let unknown = || at.item("figures", index).refuse("unknown-value", format!("{unit:?} is no unit"));
        Ok(Figure { subject, name, value, unit: known.ok_or_else(unknown)?, class })
    })?;
    Ok(Findings { problems, notes, figures, skipped })
}

impl From<HostSurvey> for Survey {
    fn from(wire: HostSurvey) -> Self {
        let HostSurvey { microcode, governor, has_watchdog, kernel_limits, bond_ports, cluster_ports } = wire;
        Survey { microcode, governor, has_watchdog, kernel_limits, bond_ports, cluster_ports }
    }
}

impl From<HostPath> for Path {
    fn from(HostPath { mtu, loses_full_size, link_mbit }: HostPath) -> Self {
        Path { mtu, loses_full_size, link_mbit }
    }
}

impl From<HostStreams> for Streams {
    fn from(HostStreams { round_trip_us, one_mbit, eight_mbit }: HostStreams) -> Self {
        Streams { round_trip_us, one_mbit, eight_mbit }
    }
}
