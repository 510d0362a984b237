//! The cluster's side of leaving: whether it can spare this node, and removing the node from it.
//!
//! A node's own certificate may read, but change nothing. A coordinator has the cluster's CA, so it signs a certificate
//! of an administrator for a few minutes; the history shows its name. On a hypervisor, root may have a connection of an
//! administrator. Otherwise somebody must remove the node on another host first.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use pvc_client::{Client, Connection, Connections, request_id};
use pvc_identity::Secret;
use pvc_model::written::listed;
use pvc_proto::v1::{
    CephStatus, ClusterStatus, DeleteNodeRequest, GetClusterStatusRequest, GetNodeRequest,
    GetRepositoryKeyRequest, GetStorageRequest, ListRepositoriesRequest, ListRulesRequest, ListVmsRequest,
    ListVolumesRequest, NodeRole, RaftMember, Rule, SetVoterRequest, UpdateNodeRequest, Volume, VolumePhase,
};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::Leaver;
use crate::call::call;
use crate::daemon_config::{Coordinator, EXPELLED_MARK};
use crate::durable_file;

/// Removing a coordinator may need an election.
const LIMIT: Duration = Duration::from_secs(60);
/// A voter that has not answered for longer is not counted on.
const SILENT_SECONDS: f64 = 5.0;
const MONITOR_TIMEOUT: Duration = Duration::from_secs(120);
/// The cluster may not exist any more.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const WITHOUT: &str =
    "if that cluster is gone, or has removed this host: pvc-bootstrap leave --without-cluster";

/// A node that the cluster can spare.
pub struct Member {
    is_coordinator: bool,
    /// The other coordinators.
    others: Vec<String>,
    /// What the user should know before confirming. May be empty.
    pub note: String,
}

/// A file in which `pvcd` notes coordinators: the last ones that it knew, or those that have refused it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Noted {
    coordinators: Vec<Coordinator>,
}

fn addresses(leaver: &Leaver) -> Vec<String> {
    let read = |name: &str| -> Noted {
        let text = durable_file::read_text_if_there(&leaver.data().join(name)).ok().flatten();
        text.and_then(|text| toml::from_str(&text).ok()).unwrap_or_default()
    };
    let noted = ["coordinators", EXPELLED_MARK].map(read);
    // The configuration has those of the day when this host joined.
    let known = noted.iter().flat_map(|file| &file.coordinators).chain(&leaver.config.coordinators);
    let own = leaver.config.listen.to_string();
    let mut found: Vec<String> = Vec::new();
    for address in known.map(|coordinator| coordinator.address.to_string()) {
        if address != own && !found.contains(&address) {
            found.push(address);
        }
    }
    // This host's own daemon may be the only one that is known, or the only one.
    if leaver.config.ca_dir.is_some() {
        found.push(own);
    }
    found
}

/// With the node's own certificate.
fn node_client(leaver: &Leaver) -> anyhow::Result<Client> {
    Ok(Client::new(&Connection {
        coordinators: addresses(leaver),
        cluster_id: leaver.config.cluster_id.clone(),
        credentials: Some(leaver.places.etc.clone()),
        ..Connection::default()
    })?)
}

/// What a host's cluster says of it.
pub enum Membership {
    /// The cluster has other nodes too, and would fence this one if it fell silent.
    Watched,
    Removed,
    /// It is the only node, or there is no answer.
    Alone,
}

pub async fn membership(leaver: &Leaver) -> Membership {
    let Ok(client) = node_client(leaver) else { return Membership::Alone };
    // Unlike the status, this needs a leader.
    let request = GetNodeRequest { name: leaver.config.node.clone(), ..GetNodeRequest::default() };
    match call(&client, request, ANSWER_TIMEOUT).await {
        Ok(_) => match call(&client, GetClusterStatusRequest {}, ANSWER_TIMEOUT).await {
            Ok(status) if status.nodes == 1 => Membership::Alone,
            Ok(_) | Err(_) => Membership::Watched,
        },
        Err(refusal) if refusal.rule == "node-enrolled" => Membership::Removed,
        Err(_) => Membership::Alone,
    }
}

/// Whether the other hosts would keep their quorum, and power this one off when it falls silent.
pub async fn would_be_fenced(leaver: &Leaver) -> bool {
    if !matches!(membership(leaver).await, Membership::Watched) {
        return false;
    }
    let Ok(client) = node_client(leaver) else { return false };
    let Ok(status) = call(&client, GetClusterStatusRequest {}, ANSWER_TIMEOUT).await else { return true };
    let voters = || status.members.iter().filter(|member| member.voter);
    let others = voters().filter(|member| member.node != leaver.config.node);
    status.disarmed.is_none() && others.count() * 2 > voters().count()
}

/// Asks the cluster about this node. `None`: it has removed the node.
pub async fn find(leaver: &Leaver) -> anyhow::Result<Option<Member>> {
    let node = &leaver.config.node;
    let client =
        node_client(leaver).with_context(|| format!("this host's certificate can't be used; {WITHOUT}"))?;
    let request = GetNodeRequest { name: node.clone(), ..GetNodeRequest::default() };
    let found = match call(&client, request, LIMIT).await {
        Err(refusal) if refusal.rule == "node-enrolled" => return Ok(None),
        other => other.with_context(|| format!("the cluster can't be asked about node {node}; {WITHOUT}"))?,
    };
    let request = ListVmsRequest { node: node.clone(), ..ListVmsRequest::default() };
    let vms = call(&client, request, LIMIT).await?.vms;
    let names: Vec<&str> =
        vms.iter().filter_map(|vm| vm.meta.as_ref()).map(|meta| meta.name.as_str()).take(5).collect();
    if !names.is_empty() {
        bail!(
            "the cluster has VMs on this host ({}{}): empty it first with `pvc node flush {node} --wait`; VMs that are \
             off move with `pvc vm move VM --node NODE`",
            names.join(", "),
            if vms.len() > names.len() { ", …" } else { "" }
        );
    }
    // The cluster refuses the node's removal for these too, but a coordinator has given up its vote by then.
    let rules = call(&client, ListRulesRequest::default(), LIMIT).await?.rules;
    let names_node = |rule: &Rule| rule.spec.as_ref().is_some_and(|spec| spec.nodes.contains(node));
    if let Some(rule) = rules.into_iter().find(names_node) {
        let name = rule.meta.unwrap_or_default().name;
        bail!(
            "an affinity rule names this node: `pvc affinity modify {name}`, or `pvc affinity remove {name}`"
        );
    }
    refuse_volumes(node, &all_volumes(&client).await?)?;
    let status = call(&client, GetClusterStatusRequest {}, LIMIT).await?;
    let is_coordinator = found.spec.as_ref().is_some_and(|spec| spec.role() == NodeRole::Coordinator);
    let note = if is_coordinator { spare(node, &status)? } else { String::new() };
    let others = status.members.iter().filter(|member| member.node != *node);
    let others = others.map(|member| member.address.clone()).collect();
    Ok(Some(Member { is_coordinator, others, note }))
}

fn refuse_volumes(node: &str, volumes: &[Volume]) -> anyhow::Result<()> {
    let mut own = Vec::new();
    let mut written = Vec::new();
    for volume in volumes {
        let (Some(meta), Some(spec), Some(status)) = (&volume.meta, &volume.spec, &volume.status) else {
            continue;
        };
        let awaits_upload = status.phase() == VolumePhase::Creating
            && spec.import.as_ref().is_some_and(|import| import.url.is_empty());
        if spec.node == node && matches!(status.phase(), VolumePhase::Creating | VolumePhase::Ready) {
            own.push(&meta.name);
        } else if status.worker == node && status.phase() != VolumePhase::Deleting && !awaits_upload {
            written.push(&meta.name);
        }
    }
    if !own.is_empty() {
        bail!(
            "only this host has these volumes: {}. Move them to a shared pool, or remove them",
            listed(own)
        );
    }
    if !written.is_empty() {
        bail!(
            "this host is still working on these volumes: {}. `pvc node flush {node} --wait` waits for that",
            listed(written)
        );
    }
    Ok(())
}

async fn all_volumes(client: &Client) -> anyhow::Result<Vec<Volume>> {
    let mut volumes = Vec::new();
    let mut request = ListVolumesRequest::default();
    loop {
        let page = call(client, request.clone(), LIMIT).await?;
        volumes.extend(page.volumes);
        if page.next_page_token.is_empty() {
            return Ok(volumes);
        }
        request.page_token = page.next_page_token;
    }
}

/// The key of backups that only the cluster has.
pub struct UnsavedKey {
    pub repository: String,
    key: Secret,
}

impl UnsavedKey {
    /// Only a coordinator can ask.
    pub async fn all(leaver: &Leaver) -> anyhow::Result<Vec<UnsavedKey>> {
        let name = format!("leave-{}", leaver.config.node);
        let client = crate::found::brief_admin(&leaver.places, &name, &addresses(leaver))?;
        let listed = call(&client, ListRepositoriesRequest::default(), ANSWER_TIMEOUT).await?;
        let mut keys = Vec::new();
        for found in listed.repositories {
            if found.status.is_some_and(|status| !status.key_saved) {
                let repository = found.meta.unwrap_or_default().name;
                let request = GetRepositoryKeyRequest { name: repository.clone() };
                let key = Secret::new(call(&client, request, ANSWER_TIMEOUT).await?.key);
                keys.push(UnsavedKey { repository, key });
            }
        }
        Ok(keys)
    }

    /// Writes it to a file that leaving does not remove.
    pub fn save(&self, leaver: &Leaver) -> anyhow::Result<PathBuf> {
        let name = format!("backup-key-{}-of-{}", self.repository, leaver.config.cluster_id);
        let path = leaver.places.etc.join(name);
        durable_file::write(&path, self.key.expose().as_bytes(), 0o600)?;
        Ok(path)
    }
}

/// Whether the other coordinators can do without this one. Returns what the user should know.
fn spare(node: &str, status: &ClusterStatus) -> anyhow::Result<String> {
    let others: Vec<&RaftMember> =
        status.members.iter().filter(|member| member.voter && member.node != node).collect();
    if others.is_empty() {
        let rest = status.nodes.saturating_sub(1);
        let rest = if rest == 0 { String::new() } else { format!(", and {rest} other hosts belong to it") };
        bail!(
            "this host is the cluster's only coordinator{rest}. To keep the cluster, let another coordinator join first. \
             To end it, with all that it knows about VMs and networks: pvc-bootstrap leave --without-cluster"
        );
    }
    let silent: Vec<&str> = others
        .iter()
        .filter(|member| member.silent_seconds > SILENT_SECONDS)
        .map(|member| member.node.as_str())
        .collect();
    if (others.len() - silent.len()) * 2 <= others.len() {
        bail!(
            "without this coordinator, the others would have no majority, because {} does not answer: repair that first",
            silent.join(", ")
        );
    }
    Ok(match others.len() {
        2 => {
            "Two coordinators stay. If one of them dies, the cluster loses its quorum: let another one join soon."
                .to_owned()
        }
        _ => String::new(),
    })
}

/// Removes the node from the cluster. Can be repeated after an interruption.
pub async fn remove(leaver: &Leaver, member: &Member) -> anyhow::Result<()> {
    let node = &leaver.config.node;
    let vote = if member.is_coordinator {
        format!("`pvc cluster voter remove {node}`, then ")
    } else {
        String::new()
    };
    let by_hand = format!(
        "run this on a host where `pvc` works as an administrator, such as the first one: {vote}`pvc node remove \
         {node}`. Then run `pvc-bootstrap leave` here again"
    );
    let client = administrator(leaver, &member.others)?.with_context(|| {
        format!("a hypervisor's certificate does not allow removing a node from the cluster: {by_hand}")
    })?;
    // No VM may start here in the meantime.
    let request = UpdateNodeRequest {
        name: node.clone(),
        schedulable: Some(false),
        request_id: request_id(),
        ..UpdateNodeRequest::default()
    };
    call(&client, request, LIMIT).await.with_context(|| format!("the cluster has refused; {by_hand}"))?;
    if member.is_coordinator {
        let request =
            SetVoterRequest { node: node.clone(), voter: false, standby: false, request_id: request_id() };
        call(&client, request, LIMIT)
            .await
            .context("this coordinator could not be taken out of the others' votes")?;
    }
    if leaver.has_monitor() {
        await_other_monitors(&client, node).await?;
    }
    let request = DeleteNodeRequest { name: node.clone(), expected_revision: 0, request_id: request_id() };
    call(&client, request, LIMIT).await.with_context(|| format!("node {node} could not be removed"))?;
    Ok(())
}

/// The leader removes the monitor of a former coordinator only after some seconds, and only while Ceph has a quorum. If the
/// monitor is deleted before that, the others may never have a majority again.
async fn await_other_monitors(client: &Client, node: &str) -> anyhow::Result<()> {
    let deadline = Instant::now() + MONITOR_TIMEOUT;
    loop {
        let storage =
            call(client, GetStorageRequest {}, LIMIT).await.context("Ceph's state can't be read")?;
        if storage.ceph.is_none_or(|ceph| works_without(&ceph, node)) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            bail!(
                "Ceph still needs the monitor of this host: repair what `pvc storage status` shows, then run \
                 `pvc-bootstrap leave` again"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether Ceph's monitors have a quorum that this node is not part of.
fn works_without(ceph: &CephStatus, node: &str) -> bool {
    !ceph.own || !ceph.monitors.is_empty() && ceph.monitors.iter().all(|monitor| monitor != node)
}

/// A client with an administrator's rights, if this host has any.
fn administrator(leaver: &Leaver, coordinators: &[String]) -> anyhow::Result<Option<Client>> {
    let cluster_id = &leaver.config.cluster_id;
    if leaver.config.ca_dir.is_some() {
        let name = format!("leave-{}", leaver.config.node);
        return crate::found::brief_admin(&leaver.places, &name, coordinators).map(Some);
    }
    let known = Connections::load()?.connections.into_values().find(|known| known.cluster_id == *cluster_id);
    Ok(known.map(|connection| Client::new(&connection)).transpose()?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::leave::{file_steps, files};

    #[tokio::test]
    async fn an_unsaved_key_stays_when_the_host_is_cleaned() {
        let dir = tempfile::tempdir().unwrap();
        let mut leaver = files::tests::leaver(dir.path());
        leaver.ends_cluster = true;
        let key = UnsavedKey { repository: "nas".to_owned(), key: Secret::new("the key") };
        let path = key.save(&leaver).unwrap();
        leaver.note_removed().unwrap();
        crate::step::run(&file_steps(), &mut leaver, &mut |_| ()).await.unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "the key");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    fn status(members: &[(&str, f64)]) -> ClusterStatus {
        let member = |(node, silent_seconds): &(&str, f64)| RaftMember {
            node: node.to_string(),
            voter: true,
            silent_seconds: *silent_seconds,
            ..RaftMember::default()
        };
        ClusterStatus { members: members.iter().map(member).collect(), nodes: 4, ..ClusterStatus::default() }
    }

    #[test]
    fn coordinators_that_came_after_this_host_are_asked() {
        let dir = tempfile::tempdir().unwrap();
        let leaver = crate::leave::files::tests::leaver(dir.path());
        let text =
            "cluster_id = 'c-1'\nrecoveries = 0\n[[coordinators]]\nnode = 'hv7'\naddress = '10.0.0.7:7741'\n";
        std::fs::write(leaver.data().join("coordinators"), text).unwrap();
        assert_eq!(addresses(&leaver), ["10.0.0.7:7741"]);
    }

    #[test]
    fn a_monitor_goes_only_when_the_others_have_a_quorum_without_it() {
        let quorum = |monitors: &[&str]| CephStatus {
            own: true,
            monitors: monitors.iter().map(|monitor| (*monitor).to_owned()).collect(),
            ..CephStatus::default()
        };
        assert!(!works_without(&quorum(&["hv1", "hv2"]), "hv2"));
        assert!(!works_without(&quorum(&[]), "hv2"), "no monitor answers");
        assert!(works_without(&quorum(&["hv1"]), "hv2"));
    }

    #[test]
    fn a_coordinator_leaves_only_if_the_others_keep_a_majority() {
        let three = status(&[("hv1", 0.0), ("hv2", 0.1), ("hv3", 0.1)]);
        assert!(spare("hv1", &three).unwrap().contains("Two coordinators stay"));
        assert_eq!(spare("hv2", &status(&[("hv1", 0.0), ("hv2", 0.1)])).unwrap(), "");
        let one_dead = status(&[("hv1", 0.0), ("hv2", 0.1), ("hv3", 60.0)]);
        let why = spare("hv2", &one_dead).unwrap_err().to_string();
        assert!(why.contains("no majority, because hv3"), "{why}");
        assert!(spare("hv3", &one_dead).is_ok(), "the dead one may go");
        let why = spare("hv1", &status(&[("hv1", 0.0)])).unwrap_err().to_string();
        assert!(
            why.contains("only coordinator, and 3 other hosts") && why.contains("--without-cluster"),
            "{why}"
        );
    }
}
