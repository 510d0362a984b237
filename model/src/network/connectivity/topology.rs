//! Follows the first packet of a connection through the primary, in the order of the firewall's chains:
//!
//! ```text
//! bridge ─▶ nat-in ─┬▶ input                                        to a gateway or the primary itself
//!                   └▶ forward-guard ─▶ forward-out ─▶ forward-in   to everything else
//! ```
//! The crate `network` generates these chains. Its test `firewall/connectivity.rs` compares both with real packets.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;

use super::step::until_blocked;
use super::{Reason, Service, Step};
use crate::network::acl::{Action, Direction, Matches, Protocol};
use crate::network::translation::{Translation, Transport};
use crate::network::{Managed, Network, Subnet, Vni};
use crate::node::NodeRole;
use crate::world::World;

/// What the cluster knows about its networks and hosts.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    pub networks: Vec<Arc<Network>>,
    pub floating: Option<IpAddr>,
    pub hosts: Vec<Host>,
}

#[derive(Clone, Debug)]
pub struct Host {
    pub role: NodeRole,
    pub is_primary: bool,
    /// Its address in the cluster's network, with the port of the API.
    pub api: SocketAddr,
    pub other_addresses: Vec<IpAddr>,
    /// Those of them that the firewall closes.
    pub closed_addresses: Vec<IpAddr>,
}

#[derive(Clone, Copy)]
struct Packet {
    source: IpAddr,
    destination: IpAddr,
    service: Service,
}

/// A network that the cluster routes and filters.
type ManagedNetwork<'t> = (&'t Network, &'t Managed);

impl Topology {
    pub fn of(world: &World) -> Self {
        let hosts = world.nodes.values().filter_map(|node| {
            Some(Host {
                role: node.spec.role,
                is_primary: world.primary().is_some_and(|primary| primary.node == node.meta.name),
                api: node.status.address.parse().ok()?,
                other_addresses: node.addresses().collect(),
                closed_addresses: world.closed_addresses(node).collect(),
            })
        });
        Topology {
            networks: world.networks.values().cloned().collect(),
            floating: world.settings().floating.map(|floating| floating.address.address),
            hosts: hosts.collect(),
        }
    }

    /// The steps between two addresses of the same family.
    pub fn trace(&self, source: IpAddr, destination: IpAddr, service: Service) -> Vec<Step> {
        let vni = |address| self.network_at(address).map(|network| network.vni);
        until_blocked(self.trace_from(vni(source), source, destination, vni(destination), service))
    }

    /// `from` and `to`: the networks that the two ends are attached to.
    pub(super) fn trace_from(
        &self,
        from: Option<Vni>,
        source: IpAddr,
        destination: IpAddr,
        to: Option<Vni>,
        service: Service,
    ) -> Vec<Step> {
        if let Some(address) = [source, destination].into_iter().find(|address| !is_routable(*address)) {
            return vec![Step::unknown(Reason::NotRoutable(address))];
        }
        if self.is_of_primary(source) || self.host_at(source).is_some() {
            return vec![Step::unknown(Reason::FromHost)];
        }
        if let Some(step) = self.within_network(from, to, Some(destination), service) {
            return vec![step];
        }
        let origin = self.network(from).and_then(managed);
        if let Some((network, _)) = origin.filter(|(_, managed)| !has_gateway(managed, destination)) {
            return vec![Step::blocked(Reason::NoGateway).about(network)];
        }
        let packet = Packet { source, destination, service };
        let Some((step, packet)) = self.translate(packet) else {
            return self.to_host(origin, packet).unwrap_or_else(|| self.forward(origin, packet, false));
        };
        [vec![step], self.forward(origin, packet, true)].concat()
    }

    /// The only step of a connection of which an address is missing.
    pub(super) fn without_address(
        &self,
        from: Option<Vni>,
        to: Option<Vni>,
        destination: Option<IpAddr>,
        service: Service,
    ) -> Step {
        self.within_network(from, to, destination, service).unwrap_or(Step::unknown(Reason::NoAddress))
    }

    /// The managed network whose subnet contains the address.
    pub(super) fn network_at(&self, address: IpAddr) -> Option<&Network> {
        let contains =
            |managed: &Managed| subnet(managed, address).is_some_and(|one| one.subnet.contains(&address));
        self.managed().find(|(_, managed)| contains(managed)).map(|(network, _)| network)
    }

    fn network(&self, vni: Option<Vni>) -> Option<&Network> {
        self.networks.iter().map(AsRef::as_ref).find(|network| Some(network.vni) == vni)
    }

    fn managed(&self) -> impl Iterator<Item = ManagedNetwork<'_>> {
        self.networks.iter().filter_map(|network| managed(network))
    }

    fn translations(&self) -> impl Iterator<Item = &Translation> {
        self.managed().map(|(_, managed)| &managed.translation)
    }

    fn host_at(&self, address: IpAddr) -> Option<&Host> {
        self.hosts.iter().find(|host| host.api.ip() == address || host.other_addresses.contains(&address))
    }

    /// Whether the address moves with the primary and the host itself answers there.
    fn is_of_primary(&self, address: IpAddr) -> bool {
        self.floating == Some(address) || self.managed().any(|(_, managed)| is_gateway(managed, address))
    }

    /// None: the ends are in different networks.
    fn within_network(
        &self,
        from: Option<Vni>,
        to: Option<Vni>,
        destination: Option<IpAddr>,
        service: Service,
    ) -> Option<Step> {
        let network = self.network(from).filter(|_| from == to)?;
        let gateway =
            network.managed().filter(|managed| destination.is_some_and(|to| is_gateway(managed, to)));
        let step = match gateway {
            None => Step::allowed(Reason::SameNetwork),
            Some(managed) if gateway_offers(managed, service) => Step::allowed(Reason::Gateway),
            Some(_) => Step::blocked(Reason::Gateway),
        };
        Some(step.about(network))
    }

    /// The chain `nat-in`: port forwards, then external IPs.
    fn translate(&self, packet: Packet) -> Option<(Step, Packet)> {
        let forward = self.translations().flat_map(|translation| &translation.forwards).find_map(|forward| {
            let service = if forward.protocol == Transport::Tcp { Service::Tcp } else { Service::Udp };
            let address = forward.address.map(IpAddr::V4).or(self.floating.filter(IpAddr::is_ipv4));
            let matches = address == Some(packet.destination) && service(forward.port) == packet.service;
            matches.then(|| (forward.to, service(forward.to_port), Some(forward.to_port)))
        });
        let external = || {
            let mut addresses = self.translations().flat_map(|translation| &translation.addresses);
            addresses.find(|one| one.address == packet.destination).map(|one| (one.to, packet.service, None))
        };
        let (to, service, port) = forward.or_else(external)?;
        let step = Step::allowed(Reason::Translated { address: to.into(), port });
        Some((step, Packet { destination: to.into(), service, ..packet }))
    }

    /// The chain `input`, and the parts of `forward-guard` that protect other hosts. None: the destination is no host.
    fn to_host(&self, origin: Option<ManagedNetwork<'_>>, packet: Packet) -> Option<Vec<Step>> {
        let Packet { source, destination, service } = packet;
        if self.translations().flat_map(Translation::held).any(|address| address == destination) {
            return Some(vec![Step::blocked(Reason::NoPortForward)]);
        }
        let host = self.host_at(destination);
        if host.is_none() && !self.is_of_primary(destination) {
            return None;
        }
        let Some((network, managed)) = origin else { return Some(vec![Step::unknown(Reason::ToHost)]) };
        let outbound = || filter((network, managed), Direction::Out, packet);
        if managed.management {
            let api = host.filter(|host| {
                let is_api = host.api.ip() == destination && service == Service::Tcp(host.api.port());
                is_api && host.role == NodeRole::Coordinator && destination.is_ipv4()
            });
            let allowed = Step::allowed(Reason::ManagementNetwork).about(network);
            return Some(match api {
                None => vec![Step::blocked(Reason::ManagementNetwork).about(network)],
                Some(host) if host.is_primary => vec![allowed],
                Some(_) => vec![allowed, outbound()],
            });
        }
        let has_nat = source.is_ipv4() && managed.translation.nat;
        let is_blocked = host.is_none_or(|host| {
            host.role == NodeRole::Coordinator
                || host.closed_addresses.contains(&destination)
                || has_nat && host.api.ip() == destination
        });
        Some(if is_blocked {
            vec![Step::blocked(Reason::ToHost)]
        } else {
            vec![outbound(), Step::unknown(Reason::ToHost)]
        })
    }

    /// The chains `forward-*`.
    fn forward(&self, origin: Option<ManagedNetwork<'_>>, packet: Packet, is_translated: bool) -> Vec<Step> {
        let target = self.network_at(packet.destination).and_then(managed);
        let mut steps = Vec::new();
        match (origin, target) {
            (None, None) => return vec![Step::unknown(Reason::Unmanaged)],
            (Some((from, _)), Some((to, _))) if from.vni == to.vni => {
                return vec![Step::allowed(Reason::SameNetwork).about(from)];
            }
            (Some((from, managed)), _) if managed.management => {
                return vec![Step::blocked(Reason::ManagementNetwork).about(from)];
            }
            (Some(origin), _) => steps.push(filter(origin, Direction::Out, packet)),
            (None, Some((to, managed))) => {
                let is_hidden = managed.translation.nat && packet.destination.is_ipv4() && !is_translated;
                steps.extend(is_hidden.then(|| Step::unknown(Reason::NotAnnounced).about(to)));
            }
        }
        steps.push(match target {
            None => Step::allowed(Reason::LeavesCluster),
            Some((to, managed)) if !has_gateway(managed, packet.destination) => {
                Step::blocked(Reason::NoGateway).about(to)
            }
            Some(target) => filter(target, Direction::In, packet),
        });
        steps
    }
}

fn managed(network: &Network) -> Option<ManagedNetwork<'_>> {
    Some((network, network.managed()?))
}

/// The network's subnet in the family of this address.
fn subnet(managed: &Managed, address: IpAddr) -> Option<&Subnet> {
    if address.is_ipv4() { managed.ipv4.as_ref() } else { managed.ipv6.as_ref() }
}

fn has_gateway(managed: &Managed, family_of: IpAddr) -> bool {
    subnet(managed, family_of).is_some_and(|subnet| subnet.gateway.is_some())
}

fn is_gateway(managed: &Managed, address: IpAddr) -> bool {
    subnet(managed, address).is_some_and(|subnet| subnet.gateway == Some(address))
}

fn is_routable(address: IpAddr) -> bool {
    let is_local = match address {
        IpAddr::V4(v4) => v4.is_link_local() || matches!(v4.octets()[0], 0 | 240..),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.is_unspecified(),
    };
    !(is_local || address.is_loopback() || address.is_multicast())
}

/// The chain `services`.
fn gateway_offers(managed: &Managed, service: Service) -> bool {
    match service {
        Service::Ping | Service::Tcp(53) | Service::Udp(53 | 67 | 547) => true,
        Service::Udp(123) => managed.ntp_servers.iter().any(|server| is_gateway(managed, *server)),
        Service::Tcp(_) | Service::Udp(_) | Service::Sctp(_) => false,
    }
}

/// A network's own rules for one direction.
fn filter((network, managed): ManagedNetwork<'_>, direction: Direction, packet: Packet) -> Step {
    let protocol_sent = match packet.service {
        Service::Ping if packet.destination.is_ipv4() => Protocol::Icmp,
        Service::Ping => Protocol::Icmpv6,
        Service::Tcp(_) => Protocol::Tcp,
        Service::Udp(_) => Protocol::Udp,
        Service::Sctp(_) => Protocol::Sctp,
    };
    let covers =
        |subnets: &[IpNet], address| subnets.is_empty() || subnets.iter().any(|one| one.contains(&address));
    let decisive = managed.acl.in_order(direction).into_iter().find_map(|rule| {
        let reason = |action| Reason::Rule { direction, rule: rule.name.clone(), action };
        let Matches::Typed { protocol, sources, destinations, ports, action } = &rule.matches else {
            return Some(Step::unknown(reason(None)));
        };
        let has_port = |port| ports.iter().any(|range| (range.first..=range.last).contains(&port));
        let matches = [Protocol::Any, protocol_sent].contains(protocol)
            && covers(sources, packet.source)
            && covers(destinations, packet.destination)
            && (ports.is_empty() || packet.service.port().is_some_and(has_port));
        let step = if *action == Action::Accept { Step::allowed } else { Step::blocked };
        matches.then(|| step(reason(Some(*action))))
    });
    decisive.unwrap_or(Step::allowed(Reason::NoRuleMatches(direction))).about(network)
}
