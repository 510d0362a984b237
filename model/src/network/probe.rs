//! What the nodes measure of their networks, and what follows from it for the primary's role.

use std::collections::BTreeSet;

use super::Vni;
use crate::node::{Node, NodeRole};
use crate::world::World;

/// A failed probe is an entry of `NetworkHealth::problems`, and the fault `network-PROBE.NODE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Probe {
    /// The host can carry the floating address, and has it if it should.
    Floating,
    /// A default router answers.
    Uplink,
    /// The primary answers DHCP and DNS requests.
    Services,
    /// The primary's gateway answers through VXLAN.
    Tunnel,
    /// No other program's firewall drops routed packets of VMs.
    Forwarding,
    /// No other program's firewall drops their DHCP and DNS requests.
    Input,
    /// The paths to the other hosts, and the BGP sessions with the coordinators.
    Fabric,
    /// The BGP sessions with the site's routers.
    Bgp,
    Forwarders,
    Web,
    /// The devices that the cluster uses have a link.
    Carrier,
    /// Their bonds have all ports, and no link is slow.
    Nic,
    Conntrack,
    /// FRRouting runs with the wanted configuration.
    Frr,
    /// nftables takes PVC's tables.
    Firewall,
}

/// So begins the problem of a firewall whose tables could not be written. Its other problems concern single rules.
pub const NFT_FAILED: &str = "nftables: ";

impl Probe {
    /// Those that a good primary passes.
    const OF_PRIMARY: [Probe; 7] = [
        Probe::Floating,
        Probe::Uplink,
        Probe::Services,
        Probe::Tunnel,
        Probe::Forwarding,
        Probe::Input,
        Probe::Firewall,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Probe::Floating => "floating",
            Probe::Uplink => "uplink",
            Probe::Services => "services",
            Probe::Tunnel => "tunnel",
            Probe::Forwarding => "forwarding",
            Probe::Input => "input",
            Probe::Fabric => "fabric",
            Probe::Bgp => "bgp",
            Probe::Forwarders => "forwarders",
            Probe::Web => "web",
            Probe::Carrier => "carrier",
            Probe::Nic => "nic",
            Probe::Conntrack => "conntrack",
            Probe::Frr => "frr",
            Probe::Firewall => "firewall",
        }
    }

    /// Whether its result holds only while the primary stays the same.
    pub fn depends_on_primary(self) -> bool {
        matches!(self, Probe::Services | Probe::Tunnel | Probe::Web | Probe::Forwarders)
    }

    fn problem(self, node: &Node) -> Option<&str> {
        let problem = node.status.facts.network_health.problems.get(self.as_str())?;
        (self != Probe::Firewall || problem.starts_with(NFT_FAILED)).then_some(problem)
    }
}

fn reachable_coordinators(world: &World) -> impl Iterator<Item = &Node> {
    let nodes = world.nodes.values().map(|node| &**node);
    nodes.filter(|node| node.spec.role == NodeRole::Coordinator && node.is_reachable())
}

pub(crate) fn has_link_problem(node: &Node) -> bool {
    [Probe::Carrier, Probe::Nic].into_iter().any(|probe| probe.problem(node).is_some())
}

/// Whether VMs on this node would probably not be reached, or not be checked. An empty hypervisor probes no tunnel.
pub(crate) fn cuts_guests_off(world: &World, node: &Node) -> bool {
    let fails = |probe: Probe| probe.problem(node).is_some();
    [Probe::Carrier, Probe::Tunnel, Probe::Firewall].into_iter().any(fails)
        || fails(Probe::Frr) && world.networks.values().any(|network| network.managed().is_some())
}

/// Whether others are preferred as the next primary. It is no reason for a hand-over: without zebra, the old primary would go on
/// announcing its gateways.
pub(crate) fn is_second_choice(node: &Node) -> bool {
    Probe::Frr.problem(node).is_some() || !node.status.facts.problem.is_empty()
}

/// The failed probes that make this node a bad primary.
pub fn defects(world: &World, node: &Node) -> BTreeSet<Probe> {
    let has_failed = |probe: &Probe| match probe {
        Probe::Tunnel => is_blamed_for_tunnels(world, node),
        _ => probe.problem(node).is_some(),
    };
    Probe::OF_PRIMARY.into_iter().filter(has_failed).collect()
}

/// A tunnel has two ends. The primary's works if any host reaches it, and is broken if several try and all fail. If only one tries,
/// both are blamed, so that neither is preferred.
fn is_blamed_for_tunnels(world: &World, node: &Node) -> bool {
    let is_primary = |node: &Node| world.primary().is_some_and(|primary| primary.node == node.meta.name);
    let fails = |node: &Node| Probe::Tunnel.problem(node).is_some();
    let others = || world.nodes.values().filter(|other| other.is_reachable() && !is_primary(other));
    let failures = others().filter(|other| fails(other)).count();
    let is_reached = failures == 0 || others().any(|other| !fails(other) && probes_tunnel(world, other));
    if is_primary(node) { !is_reached } else { fails(node) && (is_reached || failures == 1) }
}

/// A hypervisor has only the networks of its VMs.
fn probes_tunnel(world: &World, node: &Node) -> bool {
    let has_gateway = |vni: Vni| {
        let managed = world.networks.get(&vni.name()).and_then(|network| network.managed());
        managed.is_some_and(|managed| managed.gateways().any(|gateway| gateway.addr().is_ipv4()))
    };
    let mut nics =
        world.vms_placed_on(&node.meta.name).filter(|vm| vm.has_guest()).flat_map(|vm| &vm.spec.nics);
    node.spec.role == NodeRole::Coordinator
        || nics.any(|nic| nic.attachment.network().is_some_and(has_gateway))
}

/// These of the node's defects, in words.
pub fn describe<'a>(node: &Node, defects: impl IntoIterator<Item = &'a Probe>) -> String {
    let problem =
        |probe: &Probe| probe.problem(node).unwrap_or("no other host reaches its gateways through VXLAN");
    Vec::from_iter(defects.into_iter().map(problem)).join("; ")
}

/// What the primary fails to provide. Another firewall does not count: its effect is inferred from rules, not measured.
/// nftables may go on with the tables that it had.
pub fn primary_outage(world: &World) -> Option<String> {
    let node = world.nodes.get(&world.primary()?.node)?;
    let mut failed = defects(world, node);
    failed.retain(|probe| !matches!(probe, Probe::Forwarding | Probe::Input | Probe::Firewall));
    (!failed.is_empty())
        .then(|| format!("the primary {} can't serve: {}", node.meta.name, describe(node, &failed)))
}

/// A BGP session between a reachable coordinator and a router of the site.
pub struct Session<'w> {
    pub node: &'w Node,
    pub peer: &'w crate::Name,
    /// None: not reported yet.
    pub established: Option<bool>,
}

pub fn sessions(world: &World) -> Vec<Session<'_>> {
    let mut all = Vec::new();
    for peer in world.cluster.iter().flat_map(|cluster| &cluster.spec.fabric.peers) {
        for node in reachable_coordinators(world) {
            let established = node.status.facts.network_health.bgp_sessions.get(&peer.name).copied();
            all.push(Session { node, peer: &peer.name, established });
        }
    }
    all
}

/// The cluster has routers, and announces its networks to none.
pub fn all_sessions_are_down(world: &World) -> bool {
    let all = sessions(world);
    !all.is_empty() && all.iter().all(|session| session.established == Some(false))
}
