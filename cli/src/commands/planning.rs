//! `pvc vm fit` and `pvc network check`: queries that compute what would happen.

use pvc_proto::v1::{
    CheckConnectivityRequest, ConnectivityPath, ConnectivityProtocol, FitOutcome, FitPlan, PlanFitRequest,
};

use crate::args::connectivity::{ConnectivityArgs, ProtocolWord};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::safe::shown;
use crate::show::words::choice;
use crate::spec::size::show_mib;

pub async fn fit(cx: &mut Context<'_>, vm: String) -> Result<(), Failure> {
    let plan = cx.call(PlanFitRequest { name: vm.clone(), consistency: 0 }).await?;
    let migrating = || plan.migrations.iter().map(|migration| migration.vm.clone()).collect();
    cx.reply(&plan, |_| show_plan(&vm, &plan), migrating)
}

fn show_plan(vm: &str, plan: &FitPlan) -> String {
    let node = &plan.node;
    let memory = (plan.memory_missing_mib > 0).then(|| show_mib(plan.memory_missing_mib));
    let vcpus = (plan.vcpus_missing > 0).then(|| pvc_model::written::counted(plan.vcpus_missing, "vCPU"));
    let missing = memory.into_iter().chain(vcpus).collect::<Vec<_>>().join(" and ");
    match plan.outcome() {
        FitOutcome::Fits => format!("vm/{vm} fits on {node}\n"),
        FitOutcome::AfterMigrations => {
            let commands =
                plan.migrations.iter().map(|one| format!("  pvc vm migrate {} --node {}\n", one.vm, one.to));
            format!("{node} lacks {missing}; vm/{vm} fits there after:\n{}", commands.collect::<String>())
        }
        FitOutcome::NoPlan => {
            format!(
                "{node} lacks {missing}, and no live migrations were found that free enough on any node\n"
            )
        }
        FitOutcome::NoEligibleNode | FitOutcome::Unspecified => {
            format!("free capacity would not help: see `pvc why vm {vm}`\n")
        }
    }
}

pub async fn connectivity(cx: &mut Context<'_>, args: ConnectivityArgs) -> Result<(), Failure> {
    let protocol = args.protocol.map_or(ConnectivityProtocol::Unspecified, |word| match word {
        ProtocolWord::Ping => ConnectivityProtocol::Ping,
        ProtocolWord::Tcp => ConnectivityProtocol::Tcp,
        ProtocolWord::Udp => ConnectivityProtocol::Udp,
        ProtocolWord::Sctp => ConnectivityProtocol::Sctp,
    });
    let request = CheckConnectivityRequest {
        source: args.source.clone(),
        destination: args.destination.clone(),
        protocol: protocol.into(),
        port: args.port.map_or(0, u32::from),
        consistency: 0,
    };
    let reply = cx.call(request).await?;
    let paths = || reply.paths.iter();
    cx.reply(
        &reply,
        |_| paths().map(|path| show_path(&args, path)).collect(),
        || paths().map(verdict).collect(),
    )
}

fn verdict(path: &ConnectivityPath) -> String {
    choice(path.verdict().as_str_name(), "CONNECTIVITY_VERDICT_")
}

fn show_path(args: &ConnectivityArgs, path: &ConnectivityPath) -> String {
    let source = if path.source_address.is_empty() { &args.source } else { &path.source_address };
    let destination =
        if path.destination_address.is_empty() { &args.destination } else { &path.destination_address };
    let steps: String = path.steps.iter().map(|step| format!("  {}\n", shown(&step.text))).collect();
    format!("{source} to {destination}: {}\n{steps}", verdict(path))
}

#[cfg(test)]
mod tests {
    use pvc_proto::v1::{ConnectivityStep, ConnectivityVerdict, PlannedMigration};

    use super::*;

    #[test]
    fn a_plan_is_shown_as_commands() {
        let plan = FitPlan {
            outcome: FitOutcome::AfterMigrations.into(),
            node: "hv2".into(),
            memory_missing_mib: 192,
            vcpus_missing: 2,
            migrations: vec![PlannedMigration { vm: "web1".into(), to: "hv1".into(), memory_mib: 256 }],
            revision: 1,
        };
        assert_eq!(
            show_plan("db1", &plan),
            "hv2 lacks 192 MiB and 2 vCPUs; vm/db1 fits there after:\n  pvc vm migrate web1 --node hv1\n"
        );
    }

    #[test]
    fn a_vm_without_an_address_is_shown_by_its_name() {
        let args =
            ConnectivityArgs { source: "web1".into(), destination: "db1".into(), port: None, protocol: None };
        let path = ConnectivityPath {
            destination_address: "10.2.0.5".into(),
            verdict: ConnectivityVerdict::Blocked.into(),
            steps: vec![ConnectivityStep { text: "vm/web1 is off".into(), ..Default::default() }],
            ..Default::default()
        };
        assert_eq!(show_path(&args, &path), "web1 to 10.2.0.5: blocked\n  vm/web1 is off\n");
    }
}
