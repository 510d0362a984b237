//! `pvc cluster`.

use pvc_proto::v1::{
    AckFaultRequest, Admission, ArmRecoveryRequest, Balance, BalanceClusterRequest, ClusterStatus,
    DisarmRecoveryRequest, GetClusterStatusRequest, ListFaultsRequest, PlanBalanceRequest,
    ReleaseBrakeRequest, SetVoterRequest, ShutDownClusterRequest, TransferLeadershipRequest,
    UpdateClusterRequest, WhoAmIRequest,
};

use super::{audit, authority, backup, connection, history, monitoring, oidc, question, upgrade};
use crate::args::cluster::{AdmissionWord, BalanceWord, ClusterCommand, FaultCommand, VoterCommand};
use crate::args::node::OnOff;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::follow;
use crate::show;
use crate::show::words::name;

pub async fn run(cx: &mut Context<'_>, command: ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Create(create) => super::install::create(cx, *create).await,
        ClusterCommand::Destroy(destroy) => super::install::destroy(cx, destroy).await,
        ClusterCommand::Status => {
            let status = status(cx).await?;
            connection::learn_coordinators(cx, &status);
            let shown = status.name.clone();
            let verbose = cx.global.verbose;
            cx.reply(&status, |colour| show::cluster::page(&status, colour, verbose), || vec![shown])
        }
        ClusterCommand::History { all, newest } => {
            let subject = if all { String::new() } else { "cluster".to_owned() };
            history::run(cx, subject, newest).await
        }
        ClusterCommand::Test(args) => super::cluster_test::run(cx, args).await,
        ClusterCommand::Failures => super::usage::failures(cx).await,
        ClusterCommand::Set {
            name,
            web_address,
            web_on_coordinators,
            replace_voter_after,
            fence_delay,
            hang_timeout,
            admission,
            migrations_per_node,
            migration_bandwidth,
            migration_network,
            storage_network,
            balance,
            floating_address,
            floating_device,
            strict_roles,
            expected_revision,
        } => {
            let or_empty =
                |text: String| if text.trim().eq_ignore_ascii_case("none") { String::new() } else { text };
            let request = UpdateClusterRequest {
                name,
                web_address,
                web_on_coordinators: web_on_coordinators.map(|word| word == OnOff::On),
                replace_voter_after_seconds: replace_voter_after,
                fence_delay_seconds: fence_delay,
                hang_timeout_seconds: hang_timeout,
                floating_address: floating_address.map(or_empty),
                floating_device,
                strict_roles: strict_roles.map(|word| word == OnOff::On),
                expected_revision,
                request_id: request_id(),
                admission: match admission {
                    None => Admission::Unspecified,
                    Some(AdmissionWord::Off) => Admission::Off,
                    Some(AdmissionWord::Warn) => Admission::Warn,
                    Some(AdmissionWord::Refuse) => Admission::Refuse,
                } as i32,
                migrations_per_node,
                migration_bandwidth_mib: migration_bandwidth,
                migration_network: migration_network.map(or_empty),
                storage_network: storage_network.map(or_empty),
                balance: match balance {
                    None => Balance::Unspecified,
                    Some(BalanceWord::Manual) => Balance::Manual,
                    Some(BalanceWord::Automatic) => Balance::Automatic,
                } as i32,
            };
            let status = cx.call(request).await?;
            let sentence = show::cluster::settings(&status);
            cx.done(&status, "cluster", sentence)
        }
        ClusterCommand::Balance { apply: true, wait, .. } => {
            let task = cx.call(BalanceClusterRequest { request_id: request_id() }).await?;
            follow::finish(cx, task, wait).await
        }
        ClusterCommand::Balance { .. } => {
            let plan = cx.call(PlanBalanceRequest { consistency: 0 }).await?;
            let moved = || plan.steps.iter().map(|step| step.vm.clone()).collect();
            cx.reply(&plan, |colour| show::cluster::balance(&plan, colour), moved)
        }
        ClusterCommand::Shutdown { grace, wait } => {
            cx.confirm("cluster", "all VMs are shut down, and all hosts are powered off")?;
            let grace_seconds = u32::try_from(grace.as_secs()).unwrap_or(u32::MAX).max(1);
            let task = cx.call(ShutDownClusterRequest { grace_seconds, request_id: request_id() }).await?;
            follow::finish(cx, task, wait).await
        }
        ClusterCommand::Upgrade(args) => upgrade::run(cx, args).await,
        ClusterCommand::Backup { file, verify: true } => backup::verify(cx, &file).await,
        ClusterCommand::Backup { file, verify: false } => backup::write(cx, &file).await,
        ClusterCommand::Restore { file: Some(file), ca, .. } => {
            backup::restore(cx, &file, ca.as_deref()).await
        }
        ClusterCommand::Restore { repository, choices, .. } => {
            super::backups::cluster::restore(cx, *repository, *choices).await
        }
        ClusterCommand::Import(import) => super::cluster_import::run(cx, *import).await,
        ClusterCommand::Maintenance { state } => {
            let command = if state == OnOff::On {
                ClusterCommand::Disarm { reason: String::new() }
            } else {
                ClusterCommand::Arm
            };
            match Box::pin(run(cx, command)).await {
                Err(failure) if ["recovery-armed", "recovery-disarmed"].contains(&&*failure.rule) => Ok(()),
                result => result,
            }
        }
        ClusterCommand::Disarm { reason } => {
            let request = DisarmRecoveryRequest { reason, request_id: request_id() };
            let status = cx.call(request).await?;
            cx.done(
                &status,
                "cluster",
                "no node is fenced and no VM is recovered until `pvc cluster arm`".to_owned(),
            )
        }
        ClusterCommand::Arm => {
            let status = cx.call(ArmRecoveryRequest { request_id: request_id() }).await?;
            cx.done(&status, "cluster", "unreachable nodes are fenced and their VMs recovered".to_owned())
        }
        ClusterCommand::ReleaseBrake => {
            let held = status(cx).await?.brake.unwrap_or_default().nodes.join(", ");
            cx.confirm(
                "cluster",
                &format!("these nodes lose their power, and their VMs are started elsewhere: {held}"),
            )?;
            if cx.asks() && status(cx).await?.brake.unwrap_or_default().nodes.join(", ") != held {
                let detail = "the storm brake holds other nodes since the question; nothing was changed";
                return Err(Failure::new(Exit::Conflict, "cluster", detail)
                    .help("check them, and give the command again"));
            }
            let status = cx.call(ReleaseBrakeRequest { request_id: request_id() }).await?;
            cx.done(&status, "cluster", "the storm brake is released".to_owned())
        }
        ClusterCommand::Voter(VoterCommand::Add { node }) => voter(cx, node, true, false).await,
        ClusterCommand::Voter(VoterCommand::Standby { node }) => voter(cx, node, false, true).await,
        ClusterCommand::Voter(VoterCommand::Remove { node }) => {
            question::confirm(
                cx,
                &format!("node/{node}"),
                &format!("node/{node} loses its vote and its copy of the state"),
            )
            .await?;
            voter(cx, node, false, false).await
        }
        ClusterCommand::Leader { hand_over: false, to: None } => {
            let status = status(cx).await?;
            let leader = status.leader.clone();
            cx.reply(&status, |_| show::cluster::leader(&status), || vec![leader])
        }
        ClusterCommand::Leader { to, .. } => {
            // The call may be repeated at the new leader, which must not hand over again.
            let leader = if to.is_none() { status(cx).await?.leader } else { String::new() };
            let request = TransferLeadershipRequest { node: to.unwrap_or_default(), leader };
            let status = cx.call(request).await?;
            let sentence = format!("{} leads", status.leader);
            let leader = status.leader.clone();
            cx.done(&status, &leader, sentence)
        }
        ClusterCommand::Ca(command) => authority::run(cx, command).await,
        ClusterCommand::Fault(FaultCommand::List) => {
            let reply = cx.call(ListFaultsRequest::default()).await?;
            let names = || reply.faults.iter().map(|fault| name(fault.meta.as_ref()).to_owned()).collect();
            cx.reply(&reply, |colour| show::cluster::faults(&reply.faults, colour), names)
        }
        ClusterCommand::Fault(FaultCommand::Ack { names }) => {
            for fault in names {
                // Messages name it with its kind.
                ack(cx, fault.strip_prefix("fault/").unwrap_or(&fault).to_owned()).await?;
            }
            Ok(())
        }
        ClusterCommand::Incidents { open } => monitoring::incidents(cx, open).await,
        ClusterCommand::Check => monitoring::check(cx).await,
        ClusterCommand::Report { file } => monitoring::report(cx, &file).await,
        ClusterCommand::Audit(given) => audit::run(cx, *given).await,
        ClusterCommand::Oidc(command) => oidc::run(cx, command).await,
        ClusterCommand::Whoami => {
            let who = cx.call(WhoAmIRequest {}).await?;
            cx.reply(&who, |colour| show::cluster::who(&who, colour), || vec![who.identity.clone()])
        }
    }
}

async fn status(cx: &mut Context<'_>) -> Result<ClusterStatus, Failure> {
    cx.call(GetClusterStatusRequest {}).await
}

async fn voter(cx: &mut Context<'_>, node: String, voter: bool, standby: bool) -> Result<(), Failure> {
    let request = SetVoterRequest { node: node.clone(), voter, standby, request_id: request_id() };
    let status = cx.call(request).await?;
    let count = status.members.iter().filter(|member| member.voter).count();
    let role = match (voter, standby) {
        (true, _) => "votes",
        (false, true) => "is a standby",
        (false, false) => "no longer votes",
    };
    cx.done(&status, &node, format!("node/{node} {role}; voters: {count}"))
}

async fn ack(cx: &mut Context<'_>, fault: String) -> Result<(), Failure> {
    let request = AckFaultRequest { name: fault.clone(), request_id: request_id() };
    let reply = cx.call(request).await?;
    cx.done(&reply, &fault, format!("fault/{fault} acknowledged"))
}
