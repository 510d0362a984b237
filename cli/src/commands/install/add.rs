//! `pvc node add`: one more host for a cluster, or a new one in the place of a dead node.

use std::fmt::Write as _;
use std::net::SocketAddr;

use pvc_proto::v1::{GetClusterStatusRequest, GetNodeRequest, GetStorageRequest};
use serde_json::Value;

use super::disks::{self, Consent};
use super::findings::Findings;
use super::host::{Address, Host, Survey};
use super::kept::Answers;
use super::lan;
use super::packages::{self, Source};
use super::plan;
use super::ports::Joining;
use super::remote_cli::{Pvc, list};
use super::site::{Part, Site};
use super::{ONLY_PACKAGES, confirm, login, progress, questions, until_interrupted};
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
    let connections = login::connect_all(cx, std::slice::from_ref(&add.host), &add.login).await?;
    let mut findings = Findings::default();
    let hosts = Host::prepare_all(cx, &mut findings, connections, &source, &add.virt_type).await;
    findings.refuse(ONLY_PACKAGES)?;
    let (host, name) = (&hosts[0], hosts[0].name());
    if let Some(member) = host.survey.member.as_ref().filter(|member| member.cluster_id != status.cluster_id)
    {
        return Err(host.already_member(member));
    }
    let replaces = replaces(cx, host, add.replace).await?;

    let surveys = [&host.survey];
    let offers_used = questions::is_interactive(cx) && !host.survey.used_disks.is_empty();
    let has_choice = add.disks.is_some() || !host.survey.empty_disks.is_empty() || offers_used;
    let has_own_ceph = ceph.as_ref().is_some_and(|ceph| ceph.own);
    let disks = match has_own_ceph {
        true if has_choice => plan::disks(
            &questions::disks(cx, &mut Answers::default(), add.disks.as_deref(), &surveys)?,
            &surveys,
        )?,
        false if add.disks.as_deref().is_some_and(|disks| !plan::is_none(disks)) => {
            return Err(
                Failure::usage("--disks", "the cluster has no Ceph of its own").help("pvc storage ceph init")
            );
        }
        _ => plan::Disks::new(),
    };
    let mut site = Site::read(cx, &status, &host.survey).await?;
    let mut kept = if replaces { Answers::of_replacement(&site.own_system) } else { Answers::default() };
    site.recall_role(&kept);
    let is_member = host.survey.member.is_some();
    let part = site.part(add.role.as_deref(), is_member);
    let mut findings = Findings::default();
    let consent = Consent { to_all: add.overwrite, earlier: &[], keeps_osds: add.replace };
    let wiped = disks::examine(cx, &mut findings, &hosts, &disks, consent).await;
    if has_own_ceph && (!disks.is_empty() || part != Part::Hypervisor) {
        disks::check_release(&mut findings, host, site.oldest_monitor);
    }
    let joining = Joining {
        is_coordinator: part != Part::Hypervisor,
        has_ceph: has_own_ceph && !site.has_storage_network,
    };
    joining.check(&mut findings, host, &site.others).await;
    findings.refuse(ONLY_PACKAGES)?;
    // A node that is replaced keeps its BMC, if it is the same server.
    let found = host.survey.bmc.as_ref().filter(|_| !replaces).map(|bmc| bmc.address.clone());
    let bmc = add.bmc.clone().or(found).filter(|address| !plan::is_none(address));
    let login = bmc.as_ref().map(|_| bmc_login(cx, &add, host)).transpose()?;
    let old_bmc = site.own.as_ref().and_then(|spec| spec.bmc.as_ref()).map(|old| old.address.clone());

    let mut text = format!(
        "{name} {} the cluster {} as a {}; {}\n",
        if is_member { "is already in" } else { "joins" },
        status.name,
        part.as_str(),
        plan::equipment(&host.survey, bmc.as_ref().or(old_bmc.as_ref()), &disks)
    );
    if replaces {
        let _ = writeln!(
            text,
            "The old node {name} is fenced on your word. If its VMs still run there, their disks get two writers."
        );
    }
    if part == Part::Coordinator && site.has_one_coordinator() {
        text.push_str("warning: with two coordinators, the cluster needs both. Add a third one soon, or use --role hypervisor\n");
    }
    if replaces && bmc.is_none() && old_bmc.is_some() {
        text.push_str(
            "warning: that is the BMC of the old node. If this is another server, name its own with --bmc\n",
        );
    }
    if let Some(why) = site.lan_to_bridge(true).and_then(|lan| lan.obstacle(&host.survey)) {
        let _ = writeln!(
            text,
            "warning: {name} gets no bridge like the others, and so no VMs of their LAN: {why}"
        );
        site.lan = None;
    }
    if let Some(lan) = site.lan_to_bridge(true) {
        let _ = writeln!(text, "Like the others, it gets a bridge for the VMs in {}.", lan.subnet);
    }
    if site.lacks_upstream_layout() && !host.survey.device_kinds.values().any(|kind| kind == lan::BRIDGE) {
        let _ = writeln!(
            text,
            "warning: {name} lacks the others' bridge for the network upstream, and takes no VMs of it before `pvc node network apply`"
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
    for warning in host.survey.warnings(is_used) {
        let _ = writeln!(text, "warning: {warning}");
    }
    confirm(cx, &format!("node/{name}"), &(text + &disks::warnings(&wiped)))?;
    site.keep_role(&mut kept)?;

    let coordinators: Vec<&str> = status.members.iter().map(|member| member.address.as_str()).collect();
    let mut answers = toml::Table::from_iter([("coordinator".to_owned(), coordinators.into())]);
    let cluster = host.survey.member.as_ref().map_or(pvc.connection, |member| &member.cluster).to_owned();
    let address = add.address.map(|address| address.to_string());
    for (key, value) in [
        ("cluster", Some(cluster)),
        ("virt-type", Some(add.virt_type)),
        ("role", site.role(add.role.as_deref())),
        ("address", address),
    ] {
        answers.extend(value.map(|value| (key.to_owned(), value.into())));
    }
    if part == Part::Standby {
        answers.insert("standby".to_owned(), true.into());
    }
    let steps = async {
        if ceph.is_some() {
            progress(cx, "installing Ceph's packages");
            source.install(&host.ssh, packages::CEPH).await?;
        }
        progress(cx, format!("making {name} a node"));
        pvc.join(host, answers, replaces).await?;
        kept.forget()?;
        let layout = wait_for_layout(&pvc, name).await;
        match site.lan_to_bridge(layout.is_err()) {
            Some(lan) => lan.bridge(&pvc, host, site.own_mtu()).await?,
            None => layout?,
        }
        pvc.add_osds(cx, &hosts, &disks, &wiped).await?;
        let is_coordinator =
            pvc.json(&["node", "info", name]).await?["spec"]["role"] == "NODE_ROLE_COORDINATOR";
        if is_coordinator {
            site.equip_coordinator(cx, host, &source).await?;
        }
        let problem = match bmc.as_ref().zip(login.as_ref()) {
            Some((address, (user, password))) => pvc.set_bmc(name, address, user, password).await,
            None => None,
        };
        if is_coordinator && has_own_ceph {
            let has_joined =
                |status: &Value| list(&status["ceph"]["monitors"]).iter().any(|monitor| monitor == name);
            pvc.until("its monitor of Ceph", &["storage", "status"], has_joined).await?;
        }
        Ok(problem)
    };
    let mut problem =
        until_interrupted(steps).await?.map(|problem| format!("\n{problem}")).unwrap_or_default();
    let node = cx.call(GetNodeRequest { name: name.to_owned(), ..Default::default() }).await?;
    if old_bmc.is_some() && node.spec.as_ref().is_some_and(|spec| spec.bmc.is_none()) {
        let _ = write!(
            problem,
            "\nIts BMC is cleared, because this may be another server: pvc node bmc set {name}"
        );
    }
    if node.spec.as_ref().is_some_and(|spec| spec.maintenance) {
        let _ = write!(problem, "\nIt is still in maintenance: pvc node ready {name}");
    }
    cx.done(&node, name, format!("node/{name} is in the cluster{problem}"))
}

/// Ceph may be in a network that only the layout brings.
async fn wait_for_layout(pvc: &Pvc<'_>, name: &str) -> Result<(), Failure> {
    let problem = |node: &Value| {
        node["status"]["layoutProblem"].as_str().filter(|why| !why.is_empty()).map(str::to_owned)
    };
    let info = ["node", "info", name];
    let is_over = |node: &Value| {
        let has_reported = node["status"]["reachability"] == "REACHABILITY_REACHABLE"
            && !list(&node["status"]["addresses"]).is_empty();
        has_reported && node["status"]["layoutDue"] != true || problem(node).is_some()
    };
    pvc.until("its layout", &info, is_over).await?;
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
    let exists = match cx.call(GetNodeRequest { name: host.name().to_owned(), ..Default::default() }).await {
        Ok(_) => true,
        Err(failure) if failure.exit == Exit::NotFound => false,
        Err(failure) => return Err(failure),
    };
    takes_place(&host.survey, exists, is_allowed)
}

/// `exists`: the cluster has a node with the host's name.
fn takes_place(survey: &Survey, exists: bool, is_allowed: bool) -> Result<bool, Failure> {
    let subject = format!("node/{}", survey.hostname);
    match (exists, is_allowed) {
        (false, _) if survey.member.as_ref().is_some_and(|member| member.node == survey.hostname) => {
            Err(Failure::new(
                Exit::Refused,
                subject,
                "it was removed from the cluster, and still has its old identity",
            )
            .help("run `pvc-bootstrap leave` on it first; `pvc-bootstrap rejoin` keeps its OSDs"))
        }
        _ if survey.member.is_some() => Ok(false),
        // The interrupted run may have created the node.
        (true, false) if survey.is_joining => Ok(false),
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
    let user = add
        .bmc_user
        .clone()
        .map_or_else(|| questions::bmc_user(cx, &mut Answers::default(), &[&host.survey]), Ok)?;
    let password = match &add.bmc_password_file {
        Some(file) => pvc_model::written::first_line(&input::file(file)?).to_owned(),
        None => questions::bmc_password(cx)?,
    };
    Ok((user, password))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_host_that_was_removed_is_not_taken_for_a_member() {
        let member = json!({"cluster": "pvc", "cluster_id": "c-1", "node": "hv2"});
        let survey: Survey = serde_json::from_value(json!({"hostname": "hv2", "member": member})).unwrap();
        assert_eq!(takes_place(&survey, true, false), Ok(false));
        assert!(takes_place(&survey, false, false).unwrap_err().detail.contains("was removed"));
    }
}
