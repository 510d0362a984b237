//! `pvc node add`: one more host for a cluster, or a new one in the place of a dead node.

use std::fmt::Write as _;
use std::net::SocketAddr;

use pvc_proto::v1::{GetClusterStatusRequest, GetNodeRequest, GetStorageRequest};
use serde_json::Value;

use super::host::{Address, Host};
use super::packages::{self, Source};
use super::plan;
use super::remote_cli::Pvc;
use super::{confirm, progress, questions, until_interrupted};
use crate::args::install::AddNode;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::input;

pub async fn add_node(cx: &mut Context<'_>, add: AddNode) -> Result<(), Failure> {
    let status = cx.call(GetClusterStatusRequest {}).await?;
    let ceph = cx.call(GetStorageRequest::default()).await?.ceph;
    let session = cx.session()?;
    let pvc = Pvc { on: None, connection: session.name().unwrap_or_default() };
    let source = Source::of(add.packages.as_deref(), add.packages_key.as_deref())?;
    let hosts = Host::prepare_all(cx, std::slice::from_ref(&add.host), &source, &add.virt_type).await?;
    let (host, name) = (&hosts[0], hosts[0].name());
    if let Some(member) = host.survey.member.as_ref().filter(|member| member.cluster_id != status.cluster_id)
    {
        return Err(host.already_member(member));
    }
    let replaces = replaces(cx, host, add.replace).await?;

    let surveys = [&host.survey];
    let has_choice = add.disks.is_some() || !host.survey.empty_disks.is_empty();
    let disks = match ceph.as_ref().is_some_and(|ceph| ceph.own) {
        true if has_choice => plan::disks(&questions::disks(cx, add.disks.as_deref(), &surveys)?, &surveys)?,
        false if add.disks.as_deref().is_some_and(|disks| !plan::is_none(disks)) => {
            return Err(
                Failure::usage("--disks", "the cluster has no Ceph of its own").help("pvc storage ceph init")
            );
        }
        _ => plan::Disks::new(),
    };
    // A node that is replaced keeps its BMC.
    let found = host.survey.bmc.as_ref().filter(|_| !replaces).map(|bmc| bmc.address.clone());
    let bmc = add.bmc.clone().or(found).filter(|address| !plan::is_none(address));
    let login = bmc.as_ref().map(|_| bmc_login(cx, &add, host)).transpose()?;

    let mut text = format!(
        "{name} {} the cluster {}; {}\n",
        if host.survey.member.is_some() { "is already in" } else { "joins" },
        status.name,
        plan::equipment(&host.survey, bmc.as_ref(), &disks)
    );
    if replaces {
        let _ = writeln!(
            text,
            "The old node {name} is fenced on your word. If its VMs still run there, their disks get two writers."
        );
    }
    let members = status.members.iter().filter_map(|member| member.address.parse::<SocketAddr>().ok());
    let is_used = |own: &Address| match add.address {
        Some(address) => own.address == address,
        None => {
            members.clone().any(|member| own.subnet().contains(&member.ip()))
                || host.survey.addresses.len() == 1
        }
    };
    for warning in host.survey.findings("warning", is_used) {
        let _ = writeln!(text, "warning: {warning}");
    }
    confirm(cx, &format!("node/{name}"), &text)?;

    let coordinators: Vec<&str> = status.members.iter().map(|member| member.address.as_str()).collect();
    let mut answers = toml::Table::from_iter([("coordinator".to_owned(), coordinators.into())]);
    let cluster = host.survey.member.as_ref().map_or(pvc.connection, |member| &member.cluster).to_owned();
    let address = add.address.map(|address| address.to_string());
    for (key, value) in [
        ("cluster", Some(cluster)),
        ("virt-type", Some(add.virt_type)),
        ("role", add.role),
        ("address", address),
    ] {
        answers.extend(value.map(|value| (key.to_owned(), value.into())));
    }
    let steps = async {
        if ceph.is_some() {
            progress(cx, "installing Ceph's packages");
            source.install(&host.ssh, packages::CEPH).await?;
        }
        progress(cx, format!("making {name} a node"));
        pvc.join(host, answers, replaces).await?;
        wait_for_layout(&pvc, name).await?;
        pvc.add_osds(cx, &disks).await?;
        let Some((address, (user, password))) = bmc.as_ref().zip(login.as_ref()) else { return Ok(None) };
        Ok(pvc.set_bmc(name, address, user, password).await)
    };
    let problem = until_interrupted(steps).await?.map(|problem| format!("\n{problem}")).unwrap_or_default();
    let node = cx.call(GetNodeRequest { name: name.to_owned(), ..Default::default() }).await?;
    cx.done(&node, name, format!("node/{name} is in the cluster{problem}"))
}

/// Ceph may be in a network that only the layout brings.
async fn wait_for_layout(pvc: &Pvc<'_>, name: &str) -> Result<(), Failure> {
    let problem = |node: &Value| {
        node["status"]["layoutProblem"].as_str().filter(|why| !why.is_empty()).map(str::to_owned)
    };
    let info = ["node", "info", name];
    pvc.until("its layout", &info, |node| node["status"]["layoutDue"] != true || problem(node).is_some())
        .await?;
    problem(&pvc.json(&info).await?).map_or(Ok(()), |why| {
        let help = format!(
            "apply one with `pvc node network apply FILE --node {name}`, then run this command again"
        );
        Err(Failure::new(
            Exit::TaskFailed,
            format!("node/{name}"),
            format!("it has joined, but its layout fails: {why}"),
        )
        .help(help))
    })
}

/// Whether another host has this one's name in the cluster. That needs `--replace`.
async fn replaces(cx: &mut Context<'_>, host: &Host, is_allowed: bool) -> Result<bool, Failure> {
    let subject = format!("node/{}", host.name());
    let exists = match cx.call(GetNodeRequest { name: host.name().to_owned(), ..Default::default() }).await {
        Ok(_) => true,
        Err(failure) if failure.exit == Exit::NotFound => false,
        Err(failure) => return Err(failure),
    };
    match (exists, is_allowed) {
        _ if host.survey.member.is_some() => Ok(false),
        // The interrupted run may have created the node.
        (true, false) if host.survey.is_joining => Ok(false),
        (true, false) => {
            Err(Failure::new(Exit::Refused, subject, "another host has this name in the cluster").help(
                "if that host is dead, use --replace; otherwise rename this one with `hostnamectl hostname`",
            ))
        }
        (false, true) => Err(Failure::new(Exit::NotFound, subject, "there is no such node to replace")
            .help("give the host the dead node's name with `hostnamectl hostname`")),
        _ => Ok(exists),
    }
}

fn bmc_login(cx: &mut Context<'_>, add: &AddNode, host: &Host) -> Result<(String, String), Failure> {
    let user = add.bmc_user.clone().map_or_else(|| questions::bmc_user(cx, &[&host.survey]), Ok)?;
    let password = match &add.bmc_password_file {
        Some(file) => pvc_model::written::first_line(&input::file(file)?).to_owned(),
        None => questions::bmc_password(cx)?,
    };
    Ok((user, password))
}
