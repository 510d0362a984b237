//! `pvc cluster upgrade --packages`: gives each host an apt repository of its own with the new packages. The cluster installs them.

use std::path::Path;

use futures::future::join_all;
use pvc_model::upgrade::{LOCAL_PACKAGES, LOCAL_SOURCE};
use pvc_proto::v1::{
    GetClusterStatusRequest, ListFaultsRequest, ListNodesRequest, ListTasksRequest, Reachability, TaskState,
};

use super::findings::Findings;
use super::host::Survey;
use super::ssh::{Input, Ssh};
use super::{login, packages, progress};
use crate::args::upgrade::UpgradeArgs;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::show::words::name;

/// Only root can write there, so it needs no signature. The hosts may lack apt-ftparchive.
const INDEX: &str = r#"cd "$1" && sum() { sha256sum <"$1" | cut -c-64; } &&
    for deb in *.deb; do
        dpkg-deb --field "$deb" && printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "$deb" "$(stat -c %s "$deb")" "$(sum "$deb")" || exit
    done >Packages &&
    printf 'Date: %s\nSHA256:\n %s %s Packages\n' "$(date -Ru)" "$(sum Packages)" "$(stat -c %s Packages)" >Release && chmod -R a+rX ."#;

pub async fn offer_packages(
    cx: &mut Context<'_>,
    directory: &Path,
    args: &UpgradeArgs,
) -> Result<(), Failure> {
    packages::require_directory(directory)?;
    // Its hosts are reading the present packages.
    let running = ListTasksRequest {
        state: TaskState::Running.into(),
        subject: "cluster".to_owned(),
        ..Default::default()
    };
    if let Some(task) = cx.call(running).await?.tasks.iter().find(|task| task.kind == "cluster.upgrade") {
        let failure = Failure::new(Exit::Refused, "cluster", "an upgrade is running").rule("upgrade-open");
        return Err(failure.help(format!("pvc task watch {}", name(task.meta.as_ref()))));
    }
    // To continue it, they need the present packages.
    let faults = cx.call(ListFaultsRequest::default()).await?.faults;
    if let Some(fault) = faults.into_iter().find(|fault| name(fault.meta.as_ref()) == "upgrade-stopped") {
        return Err(Failure::new(Exit::Refused, "cluster", fault.message)
            .rule("upgrade-open")
            .help(fault.help));
    }
    let cluster_id = cx.call(GetClusterStatusRequest {}).await?.cluster_id;
    let reachable = ListNodesRequest { reachability: Reachability::Reachable.into(), ..Default::default() };
    let nodes = cx.call(reachable).await?.nodes;
    let mut wanted: Vec<String> = nodes.iter().map(|node| name(node.meta.as_ref()).to_owned()).collect();
    wanted.retain(|node| args.nodes.is_empty() || args.nodes.contains(node));
    let destinations = if args.hosts.is_empty() { &wanted } else { &args.hosts };
    let connections = login::connect_all(cx, destinations, &args.login).await?;

    let mut findings = Findings::default();
    let members = join_all(connections.iter().map(|ssh| node_of(ssh, &cluster_id))).await;
    let found: Vec<String> = members.into_iter().filter_map(|node| findings.take(node)).collect();
    for node in wanted.iter().filter(|node| !found.contains(node)) {
        findings.add(node, "it is not among the servers that were reached", "name all of them: --hosts LIST");
    }
    findings.refuse("nothing was changed")?;

    progress(cx, format!("copying the packages to {}", destinations.join(", ")));
    let mut findings = Findings::default();
    for copied in join_all(connections.iter().map(|ssh| offer(ssh, directory))).await {
        findings.take(copied);
    }
    findings.refuse("nothing was installed")
}

async fn node_of(ssh: &Ssh, cluster_id: &str) -> Result<String, Failure> {
    let survey: Survey = ssh.json(&["pvc-bootstrap", "survey"]).await?;
    let member = survey.member.filter(|member| member.cluster_id == cluster_id);
    member
        .map(|member| member.node)
        .ok_or_else(|| Failure::new(Exit::Refused, ssh.subject(), "it is not in this cluster"))
}

async fn offer(ssh: &Ssh, directory: &Path) -> Result<(), Failure> {
    let format = "--showformat=${source:Package} ${db:Status-Status} ${Package}\n";
    let states = ssh.run(&["dpkg-query", "--show", format], Input::None).await?;
    let mut files = Vec::new();
    let own = states.lines().filter_map(|line| line.strip_prefix("pvc ")?.split_once(' '));
    // Also one whose installation was interrupted.
    for (_, package) in own.filter(|(state, _)| !matches!(*state, "not-installed" | "config-files")) {
        files.push((package, packages::file_for(ssh, directory, package).await?));
    }
    // An interrupted copy must leave no source that apt can't read.
    ssh.run(&["rm", "-rf", LOCAL_SOURCE, LOCAL_PACKAGES], Input::None).await?;
    for (package, file) in files {
        packages::upload(ssh, &file, &format!("{LOCAL_PACKAGES}/{package}.deb")).await?;
    }
    ssh.run(&["sh", "-c", INDEX, "sh", LOCAL_PACKAGES], Input::None).await?;
    packages::write(ssh, LOCAL_SOURCE, Input::Text(format!("deb [trusted=yes] file:{LOCAL_PACKAGES} ./\n")))
        .await?;
    packages::update(ssh).await
}
