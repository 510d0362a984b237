//! `pvc cluster test` and `pvc storage benchmark`.

use clap::ValueEnum as _;
use pvc_proto::v1::{
    GetClusterTestReportRequest, PlanClusterTestRequest, TestClusterRequest, TestScope, TestStep,
};

use crate::args::Wait;
use crate::args::cluster_test::{ClusterTestArgs, StepWord};
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::show::words::name;
use crate::{follow, show};

pub async fn run(cx: &mut Context<'_>, args: ClusterTestArgs) -> Result<(), Failure> {
    if args.results {
        return report(cx, "").await;
    }
    let words = if args.all { StepWord::value_variants() } else { &args.steps };
    let steps = words.iter().map(|word| step(*word).into()).collect();
    let scope = TestScope { steps, nodes: args.nodes, pool: args.pool.unwrap_or_default() };
    let plan = cx.call(PlanClusterTestRequest { scope: Some(scope.clone()) }).await?;
    if args.dry_run {
        return cx.reply(&plan, |colour| show::cluster_test::plan(&plan, colour), || plan.nodes.clone());
    }
    if !cx.global.quiet {
        show::cluster_test::plan(&plan, false).lines().for_each(|line| cx.io.note(line));
    }
    if plan.steps.iter().any(|planned| planned.step() == TestStep::Fence) {
        cx.confirm(
            "cluster",
            "these nodes are emptied one after the other, and their hosts lose their power",
        )?;
    } else if plan.steps.iter().any(|planned| planned.empties_nodes) {
        cx.confirm("cluster", "these nodes are emptied one after the other, and their bond ports go down")?;
    }
    test(cx, scope, args.wait).await
}

pub async fn benchmark(cx: &mut Context<'_>, pool: String, wait: Wait) -> Result<(), Failure> {
    test(cx, TestScope { steps: vec![TestStep::Benchmark.into()], nodes: Vec::new(), pool }, wait).await
}

async fn test(cx: &mut Context<'_>, scope: TestScope, wait: Wait) -> Result<(), Failure> {
    let task = cx.call(TestClusterRequest { scope: Some(scope), request_id: request_id() }).await?;
    if wait.no_wait {
        return follow::finish(cx, task, wait).await;
    }
    let task = follow::to_its_end(cx, name(task.meta.as_ref())).await?;
    report(cx, name(task.meta.as_ref())).await?;
    if cx.is_for_people() { follow::outcome(cx, &task) } else { follow::require_success(&task) }
}

async fn report(cx: &mut Context<'_>, task: &str) -> Result<(), Failure> {
    let report = cx.call(GetClusterTestReportRequest { task: task.to_owned(), consistency: 0 }).await?;
    cx.reply(
        &report,
        |colour| show::cluster_test::report(&report, colour),
        || show::cluster_test::failed_nodes(&report),
    )
}

fn step(word: StepWord) -> TestStep {
    match word {
        StepWord::Hosts => TestStep::Hosts,
        StepWord::Network => TestStep::Network,
        StepWord::Disks => TestStep::Disks,
        StepWord::Vms => TestStep::Vms,
        StepWord::Bmcs => TestStep::Bmcs,
        StepWord::Links => TestStep::Links,
        StepWord::Fence => TestStep::Fence,
    }
}
