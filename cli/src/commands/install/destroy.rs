//! `pvc cluster destroy`: ends a cluster over ssh, whether it still works or not.
//!
//! ```text
//! each host's plan ─▶ the cluster's name ─▶ guards stop ─▶ daemons and VMs stop ─▶ disks wiped, hosts cleaned ─▶ connection forgotten
//! ```
//! What must never happen here: anything changes before the name was given; a running node is left behind, to fence the others.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use futures::future::join_all;
use pvc_model::written::{counted, listed};
use serde::Deserialize;
use serde_json::Value;

use super::findings::Findings;
use super::kept::Kept;
use super::remote_cli::{Pvc, list};
use super::ssh::{Input, Ssh};
use super::{login, progress, until_interrupted};
use crate::args::install::Destroy;
use crate::commands::connection;
use crate::context::Context;
use crate::failure::{Exit, Failure};

const SUBJECT: &str = "cluster";
const UNCHANGED: &str = "nothing was changed";

/// What `pvc-bootstrap destroy plan` prints.
#[derive(Deserialize)]
struct Part {
    /// The name of the host's connection.
    cluster: String,
    cluster_id: String,
    node: String,
    is_coordinator: bool,
    disks: Vec<String>,
    /// Those that run.
    vms: Vec<String>,
}

struct Member {
    ssh: Ssh,
    part: Part,
}

impl Member {
    fn pvc(&self) -> Pvc<'_> {
        Pvc { on: Some(&self.ssh), connection: &self.part.cluster }
    }
}

/// What a cluster that still answers knows.
struct Living<'m> {
    pvc: Pvc<'m>,
    name: String,
    nodes: Value,
    vms: String,
    repositories: Value,
}

pub async fn destroy(cx: &mut Context<'_>, destroy: Destroy) -> Result<(), Failure> {
    let members = members(login::connect_all(cx, &destroy.hosts, &destroy.login).await?).await?;
    let first = &members[0].part;
    // A hypervisor can't ask the cluster, but this machine may.
    let own = connection::own()?.1.connections;
    let own = own.iter().filter(|(_, connection)| connection.cluster_id == first.cluster_id);
    let askers =
        members.iter().map(Member::pvc).chain(own.map(|(name, _)| Pvc { on: None, connection: name }));
    let answers = join_all(askers.map(|pvc| ask(pvc, &first.cluster_id))).await;
    // A complete answer counts before a failed one.
    let living = answers.into_iter().flatten().min_by_key(Result::is_err).transpose()?;
    let ends_cluster = living.is_some() || members.iter().any(|member| member.part.is_coordinator);
    let name =
        living.as_ref().map(|living| &living.name).filter(|name| !name.is_empty()).unwrap_or(&first.cluster);
    let plan = plan(name, &members, living.as_ref())?;
    cx.io.note(plan);
    confirm(cx, name, destroy.confirm)?;

    let stages = async {
        if let Some(living) = &living {
            // The hosts stop within seconds of each other, unless this machine loses some of them.
            drop(living.pvc.run(&["cluster", "disarm", "--reason", "the cluster is being destroyed"]).await);
        }
        progress(cx, "stopping the daemons and the VMs");
        // An armed guard needs the cluster to stop. Otherwise its watchdog resets the host.
        on_all(&members, &["systemctl", "stop", "pvc-guard.service"]).await?;
        on_all(&members, &["pvc-bootstrap", "destroy", "stop", &first.cluster_id]).await?;
        progress(cx, "cleaning the hosts");
        on_all(&members, &["pvc-bootstrap", "destroy", "clean", &first.cluster_id]).await
    };
    let printed = until_interrupted(stages).await?;
    printed.lines().filter(|line| line.starts_with("warning: ")).for_each(|line| cx.io.note(line));
    let sentence = if ends_cluster {
        forget(&first.cluster_id)?;
        // An unfinished creation may have had the hosts in another order.
        for host in &destroy.hosts {
            Kept::of(std::slice::from_ref(host))?.forget()?;
        }
        format!("The cluster {name} is destroyed. Its hosts can form a new one.")
    } else {
        format!(
            "These hypervisors of {name} are cleaned. Its coordinators were not named, and may still run."
        )
    };
    cx.done(&serde_json::json!({"name": name}), name, sentence)
}

/// At least one. Hosts in no cluster are left out: an earlier run may have cleaned them.
async fn members(connections: Vec<Ssh>) -> Result<Vec<Member>, Failure> {
    let mut findings = Findings::default();
    let mut members: Vec<Member> = Vec::new();
    for ssh in connections {
        let part = ssh.json::<Option<Part>>(&["pvc-bootstrap", "destroy", "plan"]).await;
        let Some(part) = findings.take(part).flatten() else { continue };
        if let Some(other) = members.first().filter(|other| other.part.cluster_id != part.cluster_id) {
            let problem = format!("it is in another cluster than {}", other.ssh.destination);
            findings.add(&ssh.destination, problem, "name the hosts of one cluster");
        }
        members.push(Member { ssh, part });
    }
    findings.refuse(UNCHANGED)?;
    if members.is_empty() {
        return Err(Failure::new(Exit::NotFound, "hosts", "none of them is in a cluster"));
    }
    Ok(members)
}

/// None: the cluster is unreachable from there, or denies access. An error: it is running, but a later request has failed.
async fn ask<'m>(pvc: Pvc<'m>, cluster_id: &str) -> Option<Result<Living<'m>, Failure>> {
    let nodes = pvc.json(&["--timeout", "10s", "node", "list"]).await.ok()?;
    let help = "run this again; if it keeps failing, first stop pvcd on the coordinators";
    describe(pvc, cluster_id, nodes).await.map_err(|failure| failure.help(help)).transpose()
}

/// None: it is another cluster.
async fn describe<'m>(pvc: Pvc<'m>, cluster_id: &str, nodes: Value) -> Result<Option<Living<'m>>, Failure> {
    let status = pvc.json(&["cluster", "status"]).await?;
    if status["clusterId"] != cluster_id {
        return Ok(None);
    }
    let vms = pvc.run(&["--output", "name", "vm", "list"]).await?;
    let name = status["settings"]["name"].as_str().unwrap_or_default().to_owned();
    let repositories = pvc.json(&["backup", "repository", "list"]).await?;
    Ok(Some(Living { pvc, name, nodes, vms, repositories }))
}

fn plan(name: &str, members: &[Member], living: Option<&Living<'_>>) -> Result<String, Failure> {
    let mut vms: BTreeSet<&str> =
        members.iter().flat_map(|member| &member.part.vms).map(String::as_str).collect();
    vms.extend(living.into_iter().flat_map(|living| living.vms.lines()));
    let mut text = format!("The cluster {name} will be destroyed, with all that it knows:\n");
    if !vms.is_empty() {
        let _ = writeln!(text, "  {}: {}", counted(vms.len(), "VM"), listed(&vms));
    }
    for Member { part, .. } in members {
        let disks = format!("; Ceph's data is wiped from {}", part.disks.join(", "));
        let _ = writeln!(
            text,
            "  {}: its VMs are powered off{}",
            part.node,
            if part.disks.is_empty() { "" } else { &disks }
        );
    }
    text.push_str(
        "These stay: backups, volumes outside PVC's own Ceph, logs, the hosts' layouts, and the packages.\n",
    );
    let Some(living) = living else {
        if !members.iter().any(|member| member.part.is_coordinator) {
            text.push_str("warning: these hosts are only hypervisors. If the cluster still runs, it loses their VMs and OSDs\n");
        }
        return Ok(text
            + "warning: the cluster does not answer, so it is not known whether it has further hosts and VMs\n\
                    warning: its backups can be read only with the keys that you have saved\n");
    };
    let mut findings = Findings::default();
    for repository in list(&living.repositories["repositories"]) {
        let name = repository["meta"]["name"].as_str().unwrap_or_default();
        if repository["status"]["keySaved"] != true {
            let remedy = format!("save it: `pvc backup repository key {name}`, then `confirm-key`");
            let problem = "only the cluster has the key of its backups";
            findings.push(Failure::new(Exit::Refused, format!("repository/{name}"), problem).help(remedy));
        }
    }
    for node in list(&living.nodes["nodes"]) {
        let name = node["meta"]["name"].as_str().unwrap_or_default();
        if members.iter().any(|member| member.part.node == name) {
            continue;
        }
        if node["status"]["reachability"] == "REACHABILITY_REACHABLE" {
            findings.add(
                name,
                "it is in the cluster too",
                "name all hosts; to remove one: pvc-bootstrap leave",
            );
        }
        let _ = writeln!(
            text,
            "warning: {name} is unreachable, and keeps its data. Run this command for it when it is back"
        );
    }
    findings.refuse(UNCHANGED).map(|()| text)
}

fn confirm(cx: &mut Context<'_>, name: &str, given: Option<String>) -> Result<(), Failure> {
    let typed = match given {
        Some(given) => given,
        None if cx.io.in_terminal => {
            cx.io.ask_line("Type the cluster's name to destroy it: ").unwrap_or_default()
        }
        None => {
            let failure =
                Failure::usage(SUBJECT, "this needs the cluster's name, and there is no terminal to ask on");
            return Err(failure.rule("destruction-needs-yes").help("use --confirm NAME"));
        }
    };
    if typed == name {
        return Ok(());
    }
    Err(Failure::new(Exit::Refused, SUBJECT, format!("its name is not {typed:?}; {UNCHANGED}")))
}

/// Returns what the hosts have printed.
async fn on_all(members: &[Member], words: &[&str]) -> Result<String, Failure> {
    let mut printed = String::new();
    let mut findings = Findings::default();
    for outcome in join_all(members.iter().map(|member| member.ssh.run(words, Input::None))).await {
        printed.extend(findings.take(outcome).map(|text| text + "\n"));
    }
    findings.refuse("the cluster is destroyed in part").map(|()| printed)
}

/// Removes this machine's connections to the cluster, and the credentials that the installer has fetched.
fn forget(cluster_id: &str) -> Result<(), Failure> {
    let (path, mut own) = connection::own()?;
    let before = own.connections.len();
    own.connections.retain(|_, connection| connection.cluster_id != cluster_id);
    if own.connections.len() == before {
        return Ok(());
    }
    own.default.take_if(|name| !own.connections.contains_key(name));
    own.save(&path)?;
    let credentials = super::build::credentials_folder(&path, cluster_id);
    if credentials.exists() {
        std::fs::remove_dir_all(credentials)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    async fn member(is_coordinator: bool) -> Member {
        let part = Part {
            cluster: "site".to_owned(),
            cluster_id: "c-1".to_owned(),
            node: "hv1".to_owned(),
            is_coordinator,
            disks: Vec::new(),
            vms: Vec::new(),
        };
        Member { ssh: Ssh::connect("localhost").await.unwrap(), part }
    }

    fn living(nodes: &[&str], key_saved: bool) -> Living<'static> {
        let node = |name: &&str| json!({"meta": {"name": name}, "status": {"reachability": "REACHABILITY_REACHABLE"}});
        let nodes: Vec<Value> = nodes.iter().map(node).collect();
        Living {
            pvc: Pvc { on: None, connection: "site" },
            name: "site".to_owned(),
            nodes: json!({"nodes": nodes}),
            vms: String::new(),
            repositories: json!({"repositories": [{"meta": {"name": "nas"}, "status": {"keySaved": key_saved}}]}),
        }
    }

    #[tokio::test]
    async fn a_key_that_only_the_cluster_has_stops_its_destruction() {
        let members = [member(true).await];
        assert!(plan("site", &members, Some(&living(&["hv1"], true))).is_ok());
        let refusal = plan("site", &members, Some(&living(&["hv1"], false))).unwrap_err();
        assert_eq!(refusal.subject, "repository/nas");
    }

    #[tokio::test]
    async fn hypervisors_alone_are_refused_or_get_a_warning() {
        let members = [member(false).await];
        let refusal = plan("site", &members, Some(&living(&["hv1", "hv2"], true))).unwrap_err();
        assert_eq!(refusal.subject, "host hv2");
        assert!(plan("site", &members, None).unwrap().contains("only hypervisors"));
        assert!(!plan("site", &[member(true).await], None).unwrap().contains("only hypervisors"));
    }
}
