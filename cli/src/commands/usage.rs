//! `pvc usage` and `pvc cluster failures`.

use clap::Args;
use pvc_proto::v1::{
    FenceBlocker, GetUsageHistoryRequest, ListUsageRequest, NodeFailure, PlanFailuresRequest, Usage,
};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::{Cell, Columns, optional, table, text};
use crate::show::words::time;
use crate::spec::size::show_bytes;

#[derive(Debug, Args)]
pub struct UsageArgs {
    /// cluster, node/NAME, vm/NAME or pool/NAME; or node, vm or pool for all of a kind [default: all]
    subject: Option<String>,
    /// Show the last 24 hours, as averages of 5 minutes
    #[arg(long)]
    history: bool,
}

pub async fn run(cx: &mut Context<'_>, asked: UsageArgs) -> Result<(), Failure> {
    let subjects = |all: &[Usage]| all.iter().map(|usage| usage.subject.clone()).collect();
    if asked.history {
        let reply =
            cx.call(GetUsageHistoryRequest { subject: asked.subject.unwrap_or("cluster".into()) }).await?;
        let rows = |colour| rows("TIME", |usage| time(usage.time.as_ref()).into(), &reply.usage, colour);
        return cx.reply(&reply, rows, || subjects(&reply.usage));
    }
    let reply = cx.call(ListUsageRequest { subject: asked.subject.unwrap_or_default() }).await?;
    let rows = |colour| rows("SUBJECT", |usage| usage.subject.as_str().into(), &reply.usage, colour);
    cx.reply(&reply, rows, || subjects(&reply.usage))
}

fn rows(head: &'static str, first: fn(&Usage) -> Cell, all: &[Usage], colour: bool) -> String {
    if all.is_empty() {
        return "no measurements: they begin half a minute after a start\n".to_owned();
    }
    let columns: &Columns<Usage> = &[
        (text(head), first),
        (optional("CPUS"), |usage| {
            unless_zero(usage.cpus, format!("{:.2} of {:.0}", usage.cpus_used, usage.cpus))
        }),
        (optional("MEMORY"), |usage| share(usage.memory_used_bytes, usage.memory_bytes)),
        (optional("READ/S"), |usage| rate(usage.disk_read)),
        (optional("WRITTEN/S"), |usage| rate(usage.disk_written)),
        (optional("RECEIVED/S"), |usage| rate(usage.network_received)),
        (optional("SENT/S"), |usage| rate(usage.network_sent)),
        (optional("STORAGE"), |usage| share(usage.storage_used_bytes, usage.storage_bytes)),
        (optional("FULL AT"), |usage| time(usage.full_time.as_ref()).into()),
    ];
    table(columns, all, colour)
}

fn unless_zero(figure: f64, shown: String) -> Cell {
    if figure > 0.0 { shown } else { String::new() }.into()
}

fn rate(bytes: f64) -> Cell {
    unless_zero(bytes, show_bytes(bytes as u64))
}

fn share(used: f64, all: f64) -> Cell {
    unless_zero(all, format!("{} of {}", show_bytes(used as u64), show_bytes(all as u64)))
}

pub async fn failures(cx: &mut Context<'_>) -> Result<(), Failure> {
    let plan = cx.call(PlanFailuresRequest {}).await?;
    let at_risk =
        || plan.nodes.iter().filter(|one| !one.waiting.is_empty()).map(|one| one.node.clone()).collect();
    cx.reply(&plan, |_| plan.nodes.iter().map(sentences).collect(), at_risk)
}

fn sentences(failure: &NodeFailure) -> String {
    let result = match failure.blocker() {
        _ if !failure.waiting.is_empty() => "these VMs could not restart:",
        FenceBlocker::Quorum => "the cluster would lose its quorum",
        _ => "all its VMs would restart",
    };
    let lines: String = failure.waiting.iter().map(|vm| format!("  vm/{}: {}\n", vm.vm, vm.reason)).collect();
    format!("if {} died, {result}\n{lines}", failure.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_coordinator_that_the_quorum_needs_is_not_called_harmless() {
        let blocker = FenceBlocker::Quorum.into();
        let failure = NodeFailure { node: "hv1".to_owned(), waiting: Vec::new(), blocker };
        assert_eq!(sentences(&failure), "if hv1 died, the cluster would lose its quorum\n");
    }
}
