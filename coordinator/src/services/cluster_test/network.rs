//! The step network: from each node to the next one, in each network of the hosts and of the guests.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use futures::future::try_join;
use pvc_model::cluster_test::rules::{self, FramesEnd, Hop, Path};
use pvc_model::cluster_test::{Findings, Step};
use pvc_model::node::CLUSTER_NETWORK;
use pvc_model::{Name, Node, World};
use pvc_proto::internal::v1::host_measure_order::Order;
use pvc_proto::internal::v1::{FramesOrder, SinkOrder};

use super::run::{Problem, Run, next_in_ring};
use crate::core::LeaderContext as _;

/// The receiver opens a socket for each.
const NETWORKS_AT_ONCE: usize = 32;

pub(super) async fn measure(run: &Run) {
    for node in run.nodes_for(Step::Network).await {
        let mut findings = match peer_of(run, &node.meta.name) {
            Some(peer) => to_peer(run, &node, &peer).await,
            None => Findings::skipped("there is no other node"),
        };
        let world = run.world();
        if let Some(sender) = run.untested_sender(&ring(&world), &node.meta.name) {
            let problems = to_peer(run, &world.nodes[sender], &node).await.problems;
            findings.problems.extend(problems.iter().map(|problem| format!("from {sender}: {problem}")));
        }
        run.record(&node.meta.name, Step::Network, findings).await;
    }
}

pub(super) fn peer_of(run: &Run, node: &Name) -> Option<Node> {
    let world = run.world();
    next_in_ring(&ring(&world), node).map(|peer| Node::clone(&world.nodes[peer]))
}

fn ring(world: &World) -> Vec<Name> {
    let reachable = world.nodes.values().filter(|node| node.is_reachable());
    reachable.map(|node| node.meta.name.clone()).collect()
}

async fn to_peer(run: &Run, node: &Node, peer: &Node) -> Findings {
    let mut found = Findings::default();
    let mut subnets = vec![(CLUSTER_NETWORK, None)];
    subnets.extend(run.world().host_networks().named().map(|(name, subnet)| (name, Some(subnet))));
    for (name, subnet) in subnets {
        let network = format!("{name} network");
        found.add(match (node.address_in(subnet), peer.address_in(subnet)) {
            (Some(own), Some(other)) => {
                let ends = Ends { node, peer, own, other };
                hop(run, &network, &ends).await.unwrap_or_else(|problem| problem.of(&network))
            }
            (None, _) => Findings::failed(format!("it has no address in the {network}")),
            (_, None) => Findings::failed(format!("{} has no address in the {network}", peer.meta.name)),
        });
    }
    let frames = client_networks(run, node, peer).await;
    found.add(frames.unwrap_or_else(|problem| problem.of("client networks")));
    found
}

/// Two nodes, and their addresses in one network.
struct Ends<'n> {
    node: &'n Node,
    peer: &'n Node,
    own: IpAddr,
    other: IpAddr,
}

async fn hop(run: &Run, network: &str, ends: &Ends<'_>) -> Result<Findings, Problem> {
    let node = &ends.node.meta.name;
    let peer = &ends.peer.meta.name;
    let (there, back) = try_join(path(run, node, ends.other), path(run, peer, ends.own)).await?;
    let hop = Hop { network, peer, there, back };
    let mut found = hop.packets();
    if !found.problems.is_empty() {
        return Ok(found);
    }
    let mut load = Findings::default();
    for _ in 0..rules::ATTEMPTS {
        let senders = ends.node.addresses().map(|address| address.to_string()).collect();
        let sink =
            run.order(peer, Order::OpenSink(SinkOrder { address: ends.other.to_string(), senders })).await?;
        let sink = SocketAddr::new(ends.other, sink.sink_port as u16).to_string();
        let (sent, silence) =
            run.with_silence(&[node, peer], run.order(node, Order::SendStreams(sink))).await;
        let grace = run.shared.core.grace();
        load = hop.load(sent?.streams.unwrap_or_default().into(), silence, grace);
        // A network that silences hosts is not loaded again.
        if load.problems.is_empty() || silence > grace {
            break;
        }
    }
    found.add(load);
    Ok(found)
}

async fn path(run: &Run, from: &Name, to: IpAddr) -> Result<Path, Problem> {
    Ok(run.order(from, Order::ProbePath(to.to_string())).await?.path.unwrap_or_default().into())
}

/// Each bridged network has its own VLAN. Managed ones share the tunnel, so one of each MTU is enough.
pub(super) async fn client_networks(run: &Run, node: &Node, peer: &Node) -> Result<Findings, Problem> {
    let world = run.world();
    let mut mtus = BTreeSet::new();
    let mut networks = Vec::from_iter(world.networks.values());
    networks.retain(|network| network.managed().is_none() || mtus.insert(network.spec.mtu));
    let mut found = Findings::default();
    for batch in networks.chunks(NETWORKS_AT_ONCE) {
        let numbers = batch.iter().map(|network| network.vni.get()).collect();
        let order = FramesOrder {
            networks: numbers,
            token: format!("{} {:.40}", run.test.task, node.meta.name.as_str()),
        };
        let receive = run.order(&peer.meta.name, Order::ReceiveFrames(order.clone()));
        let (received, sent) =
            try_join(receive, run.order(&node.meta.name, Order::SendFrames(order))).await?;
        for network in batch {
            let vni = network.vni;
            let sender = FramesEnd { node, bytes: sent.frame_bytes.get(&vni.get()).copied() };
            let receiver = FramesEnd { node: peer, bytes: received.frame_bytes.get(&vni.get()).copied() };
            found.add(rules::frames(&format!("network {vni}"), &sender, &receiver));
        }
    }
    Ok(found)
}
