//! The cluster's settings, and which coordinators vote.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::draft::{Draft, check_revision};
use crate::Revision;
use crate::change::{Changes, Collection, Object};
use crate::cluster::{
    self, Admission, Balance, Cluster, ClusterSpec, ClusterState, MIGRATIONS_PER_NODE_RANGE,
    REPLACE_VOTER_AFTER_RANGE,
};
use crate::context::Context;
use crate::fault;
use crate::feature::{Levels, raise_to};
use crate::fence::DELAY_RANGE;
use crate::hang;
use crate::name::Name;
use crate::network::check_translation::{outside_user, owner_of};
use crate::node::{Node, NodeRole};
use crate::primary::{Cidr, Device, Floating};
use crate::rejection::Rejection;
use crate::world::World;

const SUBJECT: &str = "cluster";

/// Changes of the floating address. Unset fields stay unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FloatingPatch {
    /// `Some(None)`: remove the address.
    pub address: Option<Option<Cidr>>,
    pub device: Option<Device>,
}

impl FloatingPatch {
    fn apply(&self, world: &World, old: Option<Floating>) -> Result<Option<Floating>, Rejection> {
        let address = match self.address {
            Some(None) => return Ok(None),
            Some(Some(address)) => Some(address),
            None => old.as_ref().map(|old| old.address),
        };
        let old_address = old.as_ref().map(|old| old.address.address);
        let device = self.device.clone().or_else(|| old.map(|old| old.device));
        let incomplete = |what: &str| {
            let help = "pvc cluster set --floating-address 10.0.0.9/24 --floating-device br-cluster";
            let detail = format!("a floating address needs {what} too");
            Err(Rejection::invalid("floating-address-complete", SUBJECT, detail).help(help))
        };
        match (address, device) {
            (None, None) => Ok(None),
            (Some(_), None) => incomplete("the device that carries it"),
            (None, Some(_)) => incomplete("the address"),
            (Some(address), Some(device)) => {
                if old_address != Some(address.address) {
                    refuse_taken_address(world, address.address)?;
                }
                Ok(Some(Floating { address, device }))
            }
        }
    }
}

/// The primary announces the floating address, and removes it at a hand-over, whoever else has it.
fn refuse_taken_address(world: &World, address: IpAddr) -> Result<(), Rejection> {
    let external =
        outside_user(world, address).map(|network| format!("an external IP of {}", network.called()));
    let Some(owner) = external.or_else(|| owner_of(world, address)) else { return Ok(()) };
    Err(Rejection::invalid("floating-address-free", SUBJECT, format!("{address} is {owner}"))
        .help("choose an address that no machine has; if a host's route or name server is meant to be the primary, remove that entry first"))
}

/// Changes of the cluster's settings. Unset fields stay unchanged.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterPatch {
    pub name: Option<String>,
    pub web_address: Option<String>,
    /// 0: never.
    pub replace_voter_after_seconds: Option<u32>,
    pub fence_delay_seconds: Option<u32>,
    /// 0: never.
    pub hang_timeout_seconds: Option<u32>,
    pub admission: Option<Admission>,
    pub migrations_per_node: Option<u32>,
    /// 0: no limit.
    pub migration_bandwidth_mib: Option<u32>,
    /// `Some(None)`: the cluster network.
    pub storage_network: Option<Option<IpNet>>,
    pub migration_network: Option<Option<IpNet>>,
    pub balance: Option<Balance>,
    pub floating: FloatingPatch,
    pub strict_roles: Option<bool>,
    pub web_on_coordinators: Option<bool>,
}

pub(super) fn update(
    world: &World,
    patch: &ClusterPatch,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let actual = world.cluster.as_ref().map_or(0, |cluster| cluster.meta.revision);
    check_revision(SUBJECT, expected, actual)?;
    let mut draft = Draft::new(world, "modify the cluster's settings", context);
    let mut cluster = the_cluster(&mut draft);
    let spec = &mut cluster.spec;
    match patch.replace_voter_after_seconds {
        None => {}
        Some(0) => spec.replace_voter_after_seconds = None,
        Some(seconds) if REPLACE_VOTER_AFTER_RANGE.contains(&seconds) => {
            spec.replace_voter_after_seconds = Some(seconds);
        }
        Some(seconds) => {
            let (least, most) = REPLACE_VOTER_AFTER_RANGE.into_inner();
            let detail =
                format!("replace_voter_after_seconds: {least} to {most}, or 0 for never, not {seconds}");
            return Err(Rejection::invalid("out-of-range", SUBJECT, detail));
        }
    }
    if let Some(seconds) =
        patch.fence_delay_seconds.filter(|seconds| u64::from(*seconds) != world.fence_delay().as_secs())
    {
        if !DELAY_RANGE.contains(&seconds) {
            let detail = format!(
                "fence_delay_seconds: {} to {}, not {seconds}",
                DELAY_RANGE.start(),
                DELAY_RANGE.end()
            );
            return Err(Rejection::invalid("out-of-range", SUBJECT, detail));
        }
        crate::feature::refuse_below(world, crate::feature::FENCE_DELAY, SUBJECT, "a fence delay")?;
        spec.fence_delay_seconds = seconds;
    }
    if let Some(seconds) = patch
        .hang_timeout_seconds
        .filter(|seconds| *seconds != spec.hang_timeout_seconds.unwrap_or(hang::TIMEOUT_DEFAULT))
    {
        let range = hang::TIMEOUT_RANGE;
        if seconds != 0 && !range.contains(&seconds) {
            let detail = format!(
                "hang_timeout_seconds: {} to {}, or 0 for never, not {seconds}",
                range.start(),
                range.end()
            );
            return Err(Rejection::invalid("out-of-range", SUBJECT, detail));
        }
        crate::feature::refuse_below(world, crate::feature::HOST_HEALTH, SUBJECT, "a hang timeout")?;
        spec.hang_timeout_seconds = Some(seconds);
    }
    if let Some(count) = patch.migrations_per_node {
        if !MIGRATIONS_PER_NODE_RANGE.contains(&count) {
            let (least, most) = MIGRATIONS_PER_NODE_RANGE.into_inner();
            let detail = format!("migrations_per_node: {least} to {most}, not {count}");
            return Err(Rejection::invalid("out-of-range", SUBJECT, detail));
        }
        spec.migrations_per_node = count;
    }
    if let Some(name) = patch.name.as_deref().map(str::trim) {
        crate::feature::refuse_below(world, crate::feature::WEB, SUBJECT, "a name")?;
        if name.chars().count() > 63 || name.contains(char::is_control) {
            return Err(Rejection::invalid(
                "cluster-name",
                SUBJECT,
                "name: one line of at most 63 characters",
            ));
        }
        name.clone_into(&mut spec.name);
    }
    if let Some(address) = &patch.web_address {
        crate::feature::refuse_below(world, crate::feature::WEB, SUBJECT, "a web address")?;
        spec.web_address = web_address(address)?;
    }
    if patch.strict_roles == Some(true) {
        crate::feature::refuse_below(world, crate::feature::ACCESS, SUBJECT, "strict roles")?;
    }
    spec.strict_roles = patch.strict_roles.unwrap_or(spec.strict_roles);
    if patch.web_on_coordinators == Some(true) {
        crate::feature::refuse_below(world, crate::feature::SITE_CHOICES, SUBJECT, "web_on_coordinators")?;
    }
    spec.web_on_coordinators = patch.web_on_coordinators.unwrap_or(spec.web_on_coordinators);
    spec.admission = patch.admission.unwrap_or(spec.admission);
    spec.balance = patch.balance.unwrap_or(spec.balance);
    spec.floating = patch.floating.apply(world, spec.floating.take())?;
    if let Some(mib) = patch.migration_bandwidth_mib.filter(|mib| *mib != spec.migration_bandwidth_mib) {
        crate::feature::refuse_below(world, crate::feature::HOST_NETWORKS, SUBJECT, "a bandwidth limit")?;
        spec.migration_bandwidth_mib = mib;
    }
    super::host_networks::set(world, &mut cluster, patch.storage_network, patch.migration_network)?;
    put_cluster(&mut draft, cluster);
    Ok(draft.finish_replying(Collection::Cluster, &name()))
}

/// `pvc ui` sends a token there. So it must be HTTPS or the caller's own machine.
fn web_address(text: &str) -> Result<String, Rejection> {
    let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
    if text.is_empty() {
        return Ok(text);
    }
    let (scheme, host) = text.split_once("://").unwrap_or(("https", &text));
    let is_plain =
        host.len() <= 260 && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-:[]".contains(c));
    let is_local = matches!(host.split(':').next(), Some("127.0.0.1" | "localhost"));
    if is_plain && (scheme == "https" || scheme == "http" && is_local) {
        return Ok(format!("{scheme}://{host}"));
    }
    Err(Rejection::invalid("web-address", SUBJECT, "web_address: https://HOST:PORT, without a path"))
}

pub(super) fn raise_level(world: &World, leader: Levels, context: &mut Context) -> Changes {
    let Some(level) = raise_to(world, leader) else { return Changes::default() };
    let mut draft = Draft::new(world, format!("raise the cluster's feature level to {level}"), context);
    let mut cluster = the_cluster(&mut draft);
    cluster.status.level = level;
    put_cluster(&mut draft, cluster);
    draft.finish()
}

/// Makes a coordinator a voter or a standby.
pub(super) fn set_standby(
    world: &World,
    node: &Name,
    standby: bool,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = coordinator(world, node)?;
    let what = if standby { "standby" } else { "voter" };
    let mut draft = Draft::new(world, format!("make node/{node} a {what}"), context);
    mark(&mut draft, old, standby);
    Ok(draft.finish_replying(Collection::Nodes, node))
}

/// A standby takes the place of a dead voter. The Raft membership is changed afterwards to match.
pub(super) fn replace_voter(
    world: &World,
    dead: &Name,
    by: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let (old_dead, old_by) = (coordinator(world, dead)?, coordinator(world, by)?);
    if old_dead.spec.standby || !old_by.spec.standby {
        let detail = format!("node {dead} must be a voter, and node {by} a standby");
        return Err(Rejection::precondition("standby-replaces-voter", format!("node/{by}"), detail));
    }
    let summary = format!("replace the unreachable voter node/{dead} by the standby node/{by}");
    let mut draft = Draft::new(world, summary, context);
    mark(&mut draft, old_dead, true);
    mark(&mut draft, old_by, false);
    let fault = replaced_fault(dead);
    let message = format!("voter {dead} was unreachable for too long: the standby {by} votes in its place");
    let help = format!(
        "start {dead} again: if it still has its data, it becomes a standby. If not, make it a new member: `pvc node remove {dead}`, `pvc token join`, then on it `pvc-bootstrap rejoin`"
    );
    raise(&mut draft, &fault, &format!("node/{dead}"), message, help);
    Ok(draft.finish_replying(Collection::Nodes, by))
}

/// The fault that reports a replaced voter.
pub fn replaced_fault(dead: &Name) -> Name {
    fault::named("voter-replaced", dead)
}

fn coordinator<'a>(world: &'a World, name: &Name) -> Result<&'a Node, Rejection> {
    let node = world.node(name)?;
    if node.spec.role == NodeRole::Coordinator {
        return Ok(node);
    }
    Err(Rejection::precondition("coordinator-needed", format!("node/{name}"), "it is not a coordinator")
        .help(format!("pvc node remove {name}, then `pvc-bootstrap join --role coordinator --standby`")))
}

fn mark(draft: &mut Draft<'_>, old: &Node, standby: bool) {
    if old.spec.standby != standby {
        let mut node = old.clone();
        node.spec.standby = standby;
        node.meta.updated = draft.context.now;
        draft.put(Object::Node(node));
    }
}

pub(super) fn name() -> Name {
    cluster::NAME.parse().expect("a label is a name")
}

/// The cluster's object, or one with the defaults if it has not been created yet.
pub(super) fn the_cluster(draft: &mut Draft<'_>) -> Cluster {
    match &draft.world.cluster {
        Some(cluster) => Cluster::clone(cluster),
        None => Cluster {
            meta: draft.new_meta(name()),
            spec: ClusterSpec::default(),
            status: ClusterState::default(),
        },
    }
}

/// Stores the object if it has changed.
pub(super) fn put_cluster(draft: &mut Draft<'_>, mut cluster: Cluster) {
    let changed = match &draft.world.cluster {
        Some(old) => **old != cluster,
        None => cluster.spec != ClusterSpec::default() || cluster.status != ClusterState::default(),
    };
    if changed {
        cluster.meta.updated = draft.context.now;
        draft.put(Object::Cluster(cluster));
    }
}

/// Raises a fault as part of another decision.
pub(super) fn raise(draft: &mut Draft<'_>, name: &Name, subject: &str, message: String, help: String) {
    super::fault::raise_in(draft, name, subject, &message, &help, &BTreeSet::new());
}
