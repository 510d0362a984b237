//! Begins and ends changes of the hosts' layouts and addresses. Each decision takes one step, so that any leader can continue.
//!
//! What must never happen here: two nodes have their turns at once; a node follows one whose turn has failed.

mod record;
mod turn;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use self::record::{fail, stop_due};
use super::cluster::{put_cluster, the_cluster};
use super::draft::Draft;
use super::host_networks;
use super::rolling::{self, TURN_TIMEOUT_MS};
use crate::change::{Changes, Collection};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::feature;
use crate::layout::{self, ChangeStep, ChangeWork, Layout, NetworkChange, NodeTurn, TrialState};
use crate::name::Name;
use crate::network::probe::has_link_problem;
use crate::node::Node;
use crate::rejection::Rejection;
use crate::task::{Subject, TaskKind, TaskState};
use crate::upgrade::{Sight, in_order, turn_obstacle};
use crate::world::World;

const SUBJECT: &str = "cluster";

#[derive(Clone, Debug, PartialEq)]
pub enum NetworkChangeCommand {
    /// Without nodes: to all, and to those that join later.
    ApplyLayout { layout: Layout, nodes: BTreeSet<Name> },
    /// `subnet`: each node that is not named takes its address there.
    ChangeAddresses { addresses: BTreeMap<Name, IpAddr>, subnet: Option<IpNet> },
    /// Gives a node that has joined its layout.
    ApplyDueLayout,
    /// `host`: the answer of the node whose turn it is, in the step `step`. For a new address, `Proven` means that it answers there.
    Advance { sight: Box<Sight>, host: Option<(Name, ChangeStep, TrialState)> },
}

pub(super) fn decide(
    world: &World,
    command: &NetworkChangeCommand,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    match command {
        NetworkChangeCommand::ApplyLayout { layout, nodes } => apply(world, layout, nodes, context),
        NetworkChangeCommand::ChangeAddresses { addresses, subnet } => {
            readdress(world, addresses, *subnet, context)
        }
        NetworkChangeCommand::ApplyDueLayout => apply_due(world, context),
        NetworkChangeCommand::Advance { sight, host } => Ok(advance(world, sight, host.as_ref(), context)),
    }
}

fn refuse_unless_idle(world: &World) -> Result<(), Rejection> {
    feature::refuse_below(world, feature::LAYOUTS, SUBJECT, "a change of the hosts' networks")?;
    super::shutdown::refuse_during(world)?;
    rolling::refuse_beside_another(world)
}

fn reachable<'w>(world: &'w World, name: &Name) -> Result<&'w Node, Rejection> {
    let node = world.node(name)?;
    if node.is_reachable() {
        return Ok(node);
    }
    Err(Rejection::precondition("node-reachable", format!("node/{name}"), "it is unreachable")
        .help("bring it back or remove it, or name the other nodes"))
}

/// The nodes that a request means, each with its own layout.
pub fn layouts_of<'w>(
    world: &'w World,
    layout: &Layout,
    nodes: &BTreeSet<Name>,
) -> Result<Vec<(&'w Node, Layout)>, Rejection> {
    layout::check(layout)?;
    let all: BTreeSet<Name> = world.nodes.keys().filter(|_| nodes.is_empty()).cloned().collect();
    let own = |name| {
        let node = reachable(world, name)?;
        layout::refuse_mistyped(world, layout, node)?;
        Ok((node, layout::for_node(world, layout, node)?))
    };
    nodes.union(&all).map(own).collect()
}

impl Node {
    pub fn has_layout(&self, layout: &Layout) -> bool {
        self.spec.layout.as_deref() == Some(layout) && !self.status.layout_due
    }

    /// Whether a request for the nodes `named` gives this one a turn. A NIC that was replaced joins its layout only in another one.
    pub fn needs_layout(&self, layout: &Layout, named: &BTreeSet<Name>) -> bool {
        !self.has_layout(layout) || named.contains(&self.meta.name) && has_link_problem(self)
    }
}

fn apply(
    world: &World,
    layout: &Layout,
    nodes: &BTreeSet<Name>,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    refuse_unless_idle(world)?;
    let mut layouts = layouts_of(world, layout, nodes)?;
    layouts.retain(|(node, own)| node.needs_layout(own, nodes));
    let waiting = layouts.into_iter().map(|(node, _)| node.meta.name.clone()).collect();
    let work = ChangeWork::Layout { layout: layout.clone(), for_all: nodes.is_empty() };
    begin(Draft::new(world, "apply a layout to hosts", context), work, waiting)
}

fn apply_due(world: &World, context: &mut Context) -> Result<Changes, Rejection> {
    let Some(node) = world.node_due_for_layout().filter(|_| refuse_unless_idle(world).is_ok()) else {
        return Ok(Changes::default());
    };
    let Some(layout) = node.spec.layout.clone().or(world.settings().layout) else {
        return Ok(Changes::default());
    };
    let draft = Draft::new(world, format!("apply the layout to the new node/{}", node.meta.name), context);
    begin(
        draft,
        ChangeWork::Layout { layout: Layout::clone(&layout), for_all: false },
        [node.meta.name.clone()].into(),
    )
}

fn readdress(
    world: &World,
    named: &BTreeMap<Name, IpAddr>,
    subnet: Option<IpNet>,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    refuse_unless_idle(world)?;
    if named.is_empty() && subnet.is_none() {
        return Err(Rejection::invalid(
            "must-be-set",
            "request",
            "name nodes with their addresses, or a subnet",
        ));
    }
    let mut addresses = BTreeMap::new();
    for name in
        named.keys().chain(world.nodes.keys().filter(|name| subnet.is_some() && !named.contains_key(*name)))
    {
        let node = reachable(world, name)?;
        let refuse =
            |detail: String| Rejection::precondition("address-of-host", format!("node/{name}"), detail);
        let address = named.get(name).copied().or_else(|| node.address_in(subnet));
        let Some(address) = address.filter(|address| node.status.facts.addresses.contains(address)) else {
            let wanted =
                address.map(|address| address.to_string()).or(subnet.map(|subnet| format!("in {subnet}")));
            return Err(refuse(format!("its host has no address {}", wanted.unwrap_or_default())).help(
                format!("add it beside the present one; `pvc node info {name}` shows all that it has"),
            ));
        };
        if node.cluster_address().is_some_and(|old| old.is_ipv4() != address.is_ipv4()) {
            return Err(refuse("the cluster network can't change between IPv4 and IPv6".to_owned()));
        }
        let has_it = |other: &&std::sync::Arc<Node>| {
            other.meta.name != *name && other.addresses().any(|its| its == address)
        };
        if let Some(other) = world.nodes.values().find(has_it) {
            return Err(refuse(format!("node {} has {address} too", other.meta.name)));
        }
        if node.cluster_address() != Some(address) || node.listens_elsewhere() {
            addresses.insert(name.clone(), address);
        }
    }
    let waiting = addresses.keys().cloned().collect();
    begin(
        Draft::new(world, "change the addresses of nodes", context),
        ChangeWork::Addresses(addresses),
        waiting,
    )
}

fn begin(mut draft: Draft<'_>, work: ChangeWork, waiting: BTreeSet<Name>) -> Result<Changes, Rejection> {
    let uid = the_cluster(&mut draft).meta.uid;
    let task = draft.start_task(TaskKind::ClusterNetwork, Subject::Cluster { uid })?;
    let (since, failure) = (draft.context.now, String::new());
    store(&mut draft, Some(NetworkChange { task: task.clone(), work, waiting, turn: None, since, failure }));
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

fn store(draft: &mut Draft<'_>, change: Option<NetworkChange>) {
    let mut cluster = the_cluster(draft);
    cluster.status.network_change = change.map(Box::new);
    put_cluster(draft, cluster);
}

fn advance(
    world: &World,
    sight: &Sight,
    host: Option<&(Name, ChangeStep, TrialState)>,
    context: &mut Context,
) -> Changes {
    let Some(old) = world.network_change() else { return Changes::default() };
    let (mut draft, mut change) = (Draft::new(world, "", context), old.clone());
    let cancelled = world.tasks.get(&old.task).is_none_or(|task| task.is_over() || task.cancel_requested);
    change.waiting.retain(|name| world.nodes.contains_key(name));
    change.turn.take_if(|turn| !world.nodes.contains_key(&turn.node));
    let is_for_all = matches!(change.work, ChangeWork::Layout { for_all: true, .. });
    if is_for_all && change.turn.is_none() && change.waiting.is_empty() {
        // These have joined since the request. A silent one whose layout is due gets it when it answers.
        let lacks_it = |node: &&Arc<Node>| {
            node.spec.layout.is_none() && (node.is_reachable() || !node.status.layout_due)
        };
        let joined = world.nodes.values().filter(lacks_it);
        change.waiting.extend(joined.map(|node| node.meta.name.clone()));
    }
    let is_stopped = cancelled || !change.failure.is_empty();
    let message = match change.turn.clone() {
        Some(turn) => {
            let host = host
                .filter(|(node, step, _)| (node, *step) == (&turn.node, turn.step))
                .map(|(.., state)| state);
            draft
                .as_requester(&old.task, |draft| turn::take(draft, &mut change, turn, sight, host, cancelled))
        }
        // Ceph uses the old address until it has moved.
        None if !is_stopped && matches!(change.work, ChangeWork::Addresses(_)) && is_ceph_moving(world) => {
            "Ceph moves to the new address; the fault ceph.moving has details".to_owned().into()
        }
        None if is_stopped || change.waiting.is_empty() => {
            end(&mut draft, &change, cancelled);
            return draft.finish();
        }
        None => Some(choose(&mut draft, &mut change, sight)),
    };
    if let Some(message) = message {
        draft.set_stage(&old.task, 0, &message);
    }
    if change != *old {
        store(&mut draft, Some(change));
    }
    draft.finish()
}

fn is_ceph_moving(world: &World) -> bool {
    world.ceph().is_some_and(|ceph| !ceph.moving.is_empty())
}

/// Begins the next turn. Returns the task's message.
fn choose(draft: &mut Draft<'_>, change: &mut NetworkChange, sight: &Sight) -> String {
    let (world, now) = (draft.world.clone(), draft.context.now);
    let nodes = in_order(&world, sight, change.waiting.iter());
    // A coordinator that listens elsewhere counts as away until its own turn, so the others would wait in vain.
    let misplaced =
        nodes.iter().find(|node| matches!(change.work, ChangeWork::Addresses(_)) && node.listens_elsewhere());
    let Some(&node) = misplaced.or(nodes.first()) else { return String::new() };
    let name = &node.meta.name;
    let of_trial = turn::trial_obstacle(&world, sight, node)
        .filter(|_| matches!(change.work, ChangeWork::Layout { .. }));
    if let Some(obstacle) = turn_obstacle(&world, sight, node, true).or(of_trial) {
        if now.millis_since(change.since) > TURN_TIMEOUT_MS {
            fail(draft, change, name, format!("{}; {}", obstacle.why, obstacle.help));
        }
        return format!("{name} waits: {}", obstacle.why);
    }
    let layout = match &change.work {
        ChangeWork::Layout { layout, .. } => layout::for_node(&world, layout, node).map(Some),
        ChangeWork::Addresses(_) => Ok(None),
    };
    match layout {
        Ok(layout) => {
            change.waiting.remove(name);
            change.turn =
                Some(NodeTurn { node: name.clone(), step: ChangeStep::Emptying, emptied: false, layout });
            change.since = now;
        }
        Err(rejection) => fail(draft, change, name, format!("{}; {}", rejection.detail, rejection.help)),
    }
    format!("{name} is next")
}

fn end(draft: &mut Draft<'_>, change: &NetworkChange, cancelled: bool) {
    let mut cluster = the_cluster(draft);
    cluster.status.network_change = None;
    let names = change.waiting.iter().map(Name::as_str).collect::<Vec<_>>().join(", ");
    let left = format!("The same request continues with {}", crate::written::clip(&names, 200));
    let (state, message) = match &change.work {
        _ if !change.failure.is_empty() => {
            (TaskState::Failed, format!("{}. {}{left}", change.failure, finished(&draft.world, &change.work)))
        }
        _ if cancelled && !change.waiting.is_empty() => (TaskState::Cancelled, left),
        ChangeWork::Addresses(_) if is_ceph_moving(&draft.world) => {
            let message = "Ceph still uses old addresses: keep them until the fault ceph.moving has gone";
            (TaskState::Cancelled, message.to_owned())
        }
        ChangeWork::Addresses(_) => {
            (TaskState::Succeeded, "the cluster no longer uses the old addresses".to_owned())
        }
        ChangeWork::Layout { for_all: false, .. } => {
            (TaskState::Succeeded, "the nodes have the layout".to_owned())
        }
        ChangeWork::Layout { layout, .. } => match adopt(&draft.world, &mut cluster, layout) {
            Ok(()) => (TaskState::Succeeded, "all nodes have the layout, and new ones get it".to_owned()),
            Err(rejection) => {
                (TaskState::Failed, format!("the nodes have the layout, but {}", rejection.detail))
            }
        },
    };
    put_cluster(draft, cluster);
    for name in change.waiting.iter().filter(|_| state == TaskState::Cancelled) {
        stop_due(draft, name, "its task was cancelled".to_owned());
    }
    draft.changes.summary = "the change of the hosts' networks is over".to_owned();
    if draft.world.tasks.get(&change.task).is_some_and(|task| !task.is_over()) {
        draft.end_task(&change.task, state, message);
    }
}

/// A sentence that names the nodes which keep the layout although the change has failed.
fn finished(world: &World, work: &ChangeWork) -> String {
    let ChangeWork::Layout { layout, for_all: true } = work else { return String::new() };
    let has_it = |node: &Node| layout::for_node(world, layout, node).is_ok_and(|own| node.has_layout(&own));
    let names: Vec<&str> =
        world.nodes.values().filter(|node| has_it(node)).map(|node| node.meta.name.as_str()).collect();
    match names.is_empty() {
        true => String::new(),
        false => format!("The new layout stays on {}. ", crate::written::clip(&names.join(", "), 200)),
    }
}

/// Makes it the cluster's layout, and uses its networks.
fn adopt(world: &World, cluster: &mut Cluster, layout: &Layout) -> Result<(), Rejection> {
    cluster.spec.layout = Some(layout.clone().into());
    cluster.spec.floating = world.floating_on(world.nodes.values().next().map(|node| &**node));
    let subnet = |name| layout.network(name).map(|network| Some(network.subnet));
    host_networks::set(world, cluster, subnet(layout::STORAGE), subnet(layout::MIGRATION))
}
