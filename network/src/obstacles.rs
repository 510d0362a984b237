//! Problems of the site that break client networks silently: a path that loses packets.
//! Nothing is changed here.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures::future::join_all;
use pvc_model::Name;
use pvc_model::network::host::{GatewayRole, HostPlan};
use rustix::net::sockopt;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// Nothing listens there, so the peer's kernel answers each packet with an error.
const DISCARD_PORT: u16 = 9;
const HEADER_BYTES: usize = 28;
/// The largest that switches have. The loopback device has more.
const MTU_MAX: usize = 9216;
/// A kernel sends one such error a second to each address.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1200);
const PROBES: usize = 3;
const NAMED_MAX: usize = 3;

/// The problems, by the last part of their fault's kind.
pub async fn find(me: &Name, plan: &HostPlan) -> BTreeMap<String, String> {
    let found = [
        ("mtu", lost_packets(me, plan).await),
        ("storage", broken_network("storage", plan).await),
        ("migration", broken_network("migration", plan).await),
    ];
    found.into_iter().filter_map(|(part, problem)| Some((part.to_owned(), problem?))).collect()
}

/// Each host probes the coordinators, and the primary the hypervisors too. So a smaller MTU and a larger one are both found.
async fn lost_packets(me: &Name, plan: &HostPlan) -> Option<String> {
    let hypervisors = plan.hypervisors.iter().filter(|_| plan.gateway_role == GatewayRole::Primary);
    let peers = plan.coordinators.iter().chain(hypervisors).filter(|(name, _)| name != me);
    too_large(peers.map(|(name, address)| (name, *address)).collect()).await
}

/// The host reaches no coordinator in this network, although it reaches one in the cluster network. Or it loses large packets.
async fn broken_network(network: &str, plan: &HostPlan) -> Option<String> {
    let peers = plan.host_addresses.peers.iter().filter(|peer| peer.network == network);
    let peers: Vec<(&Name, IpAddr)> = peers.map(|peer| (&peer.node, peer.address)).collect();
    let is_peer = |(name, _): &&(Name, IpAddr)| peers.iter().any(|(peer, _)| *peer == name);
    if any_answers(peers.iter().map(|(_, address)| *address).collect()).await {
        return Some(format!("in the {network} network, {}", too_large(peers).await?));
    }
    let in_cluster = plan.coordinators.iter().filter(is_peer).map(|(_, address)| *address).collect();
    any_answers(in_cluster).await.then(|| format!("it reaches no coordinator in the {network} network"))
}

async fn any_answers(peers: Vec<IpAddr>) -> bool {
    for _ in 0..PROBES {
        let probes: Vec<_> = peers.iter().map(|peer| arrives(*peer, HEADER_BYTES)).collect();
        if join_all(probes).await.into_iter().any(|arrived| arrived.unwrap_or(false)) {
            return true;
        }
    }
    false
}

async fn too_large(mut peers: Vec<(&Name, IpAddr)>) -> Option<String> {
    peers.retain(|(_, address)| address.is_ipv4());
    let probes: Vec<_> = peers
        .into_iter()
        .map(|(name, address)| async move { Some((name, lost_size(address).await.ok()??)) })
        .collect();
    let lost: Vec<(&Name, usize)> = join_all(probes).await.into_iter().flatten().collect();
    let (_, bytes) = lost.first()?;
    let names: Vec<&str> = lost.iter().take(NAMED_MAX).map(|(name, _)| name.as_str()).collect();
    let more = if lost.len() > NAMED_MAX { " and others" } else { "" };
    Some(format!(
        "small packets reach {}{more}, but those of {bytes} bytes are lost: give all hosts and switch ports the same MTU",
        names.join(", ")
    ))
}

/// The MTU, if the peer gets only smaller packets. A peer that is off, or filters the probes, gets neither.
pub(crate) async fn lost_size(peer: IpAddr) -> io::Result<Option<usize>> {
    let mtu = mtu_to(peer).await?;
    for _ in 0..PROBES {
        if arrives(peer, mtu).await? || !arrives(peer, HEADER_BYTES).await? {
            return Ok(None);
        }
    }
    Ok(Some(mtu))
}

pub(crate) async fn mtu_to(peer: IpAddr) -> io::Result<usize> {
    let socket = connect(peer).await?;
    let mtu = if peer.is_ipv4() { sockopt::ip_mtu(&socket) } else { sockopt::ipv6_mtu(&socket) };
    Ok((mtu? as usize).min(MTU_MAX))
}

async fn connect(peer: IpAddr) -> io::Result<UdpSocket> {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect((peer, DISCARD_PORT)).await?;
    Ok(socket)
}

async fn arrives(peer: IpAddr, bytes: usize) -> io::Result<bool> {
    arrives_by(None, peer, bytes).await
}

/// With a device, the answer must come in there too: hosts also answer on wrong cables. Each probe has its own socket, so that a
/// late answer counts for no other.
pub async fn arrives_by(device: Option<&str>, peer: IpAddr, bytes: usize) -> io::Result<bool> {
    let (socket, header) =
        (connect(peer).await?, if peer.is_ipv4() { HEADER_BYTES } else { HEADER_BYTES + 20 });
    if let Some(device) = device {
        socket.bind_device(Some(device.as_bytes()))?;
    }
    socket.send(&vec![0; bytes.saturating_sub(header)]).await?;
    drop(timeout(ANSWER_TIMEOUT, socket.ready(Interest::ERROR)).await);
    Ok(socket.take_error()?.is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused))
}
