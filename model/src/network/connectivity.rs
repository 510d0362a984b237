//! Computes what the cluster's routing and firewall do with a new connection between two VMs or addresses.
//!
//! This file finds the pairs of addresses; [`Topology`] follows the first packet of each.
//!
//! What must never happen here: a guess. What depends on something that the cluster does not know is
//! [`Verdict::Unknown`].

mod step;
#[cfg(test)]
mod tests;
mod topology;

use std::net::IpAddr;

pub use step::{Reason, Step, Verdict};
pub use topology::{Host, Topology};

use super::Vni;
use crate::name::Name;
use crate::nic::Nic;
use crate::phase::{VmPhase, vm_phase};
use crate::rejection::Rejection;
use crate::vm::Vm;
use crate::world::World;

/// The largest number of address pairs in one check.
const PATHS_MAX: usize = 256;
const SUBJECT: &str = "connectivity";

/// One end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    Vm(Name),
    Address(IpAddr),
}

/// The protocol of a connection, with its destination port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    Ping,
    Tcp(u16),
    Udp(u16),
    Sctp(u16),
}

impl Service {
    pub fn port(self) -> Option<u16> {
        match self {
            Service::Ping => None,
            Service::Tcp(port) | Service::Udp(port) | Service::Sctp(port) => Some(port),
        }
    }
}

/// What happens between two addresses. None: a NIC of which no address is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path {
    pub source: Option<IpAddr>,
    pub destination: Option<IpAddr>,
    pub steps: Vec<Step>,
}

/// An address, or a NIC without a known one.
#[derive(Clone, Copy)]
struct Interface<'w> {
    address: Option<IpAddr>,
    network: Option<Vni>,
    owner: Option<(&'w Vm, &'w Nic)>,
}

/// Returns one path for each pair of addresses of the same family.
pub fn check(
    world: &World,
    source: &Endpoint,
    destination: &Endpoint,
    service: Service,
) -> Result<Vec<Path>, Rejection> {
    let topology = Topology::of(world);
    let sources = interfaces(world, &topology, source)?;
    let destinations = interfaces(world, &topology, destination)?;
    let pairs = destinations.iter().flat_map(|to| sources_for(&sources, to).map(move |from| (from, to)));
    let pairs: Vec<_> = pairs.take(PATHS_MAX + 1).collect();
    if pairs.is_empty() {
        let detail = "only IPv4 addresses are known of one end, and only IPv6 addresses of the other";
        return Err(Rejection::precondition("same-address-family", SUBJECT, detail));
    }
    if pairs.len() > PATHS_MAX {
        let detail = format!("the VMs have more than {PATHS_MAX} pairs of addresses");
        return Err(Rejection::invalid("too-many", SUBJECT, detail).help("give an address instead of a VM"));
    }
    let path = |(from, to): (&Interface<'_>, &Interface<'_>)| Path {
        source: from.address,
        destination: to.address,
        steps: steps(world, &topology, from, to, service),
    };
    Ok(pairs.into_iter().map(path).collect())
}

fn interfaces<'w>(
    world: &'w World,
    topology: &Topology,
    endpoint: &Endpoint,
) -> Result<Vec<Interface<'w>>, Rejection> {
    let vm: &Vm = match endpoint {
        Endpoint::Vm(name) => world.vm(name)?,
        Endpoint::Address(address) => {
            let network = topology.network_at(*address).map(|network| network.vni);
            return Ok(vec![Interface { address: Some(*address), network, owner: None }]);
        }
    };
    if vm.spec.nics.is_empty() {
        return Err(Rejection::precondition("vm-has-nic", vm.subject(), "it has no NIC"));
    }
    let mut interfaces = Vec::new();
    for nic in &vm.spec.nics {
        let at = |address| Interface { address, network: nic.attachment.network(), owner: Some((vm, nic)) };
        let addresses = super::addresses::of_nic(world, nic);
        interfaces.extend(addresses.is_empty().then(|| at(None)));
        interfaces.extend(addresses.into_iter().map(|held| at(Some(held.address))));
    }
    Ok(interfaces)
}

/// A guest with a NIC in the destination's network uses that one. Otherwise it may use any.
fn sources_for<'a, 'w>(
    sources: &'a [Interface<'w>],
    to: &'a Interface<'w>,
) -> impl Iterator<Item = &'a Interface<'w>> {
    let same_family = sources
        .iter()
        .filter(|from| from.address.zip(to.address).is_none_or(|(from, to)| from.is_ipv4() == to.is_ipv4()));
    let is_direct = |from: &Interface<'_>| from.network.is_some() && from.network == to.network;
    let has_direct = same_family.clone().any(is_direct);
    same_family.filter(move |from| !has_direct || is_direct(from))
}

fn steps(
    world: &World,
    topology: &Topology,
    from: &Interface<'_>,
    to: &Interface<'_>,
    service: Service,
) -> Vec<Step> {
    let owners = [from.owner, to.owner].into_iter().flatten();
    let mut steps: Vec<Step> = owners.filter_map(|(vm, nic)| offline(world, vm, nic)).collect();
    match (from.address, to.address) {
        (Some(source), Some(destination)) => {
            steps.extend(topology.trace_from(from.network, source, destination, to.network, service));
        }
        _ => steps.push(topology.without_address(from.network, to.network, to.address, service)),
    }
    step::until_blocked(steps)
}

/// Why a NIC sends and receives nothing, or may not.
fn offline(world: &World, vm: &Vm, nic: &Nic) -> Option<Step> {
    let name = || vm.meta.name.clone();
    match vm_phase(world, vm).0 {
        VmPhase::Stopped | VmPhase::Failed => Some(Step::blocked(Reason::VmNotRunning(name()))),
        _ if !nic.link_up => Some(Step::blocked(Reason::LinkDown(name()))),
        VmPhase::Running | VmPhase::Migrating => None,
        _ => Some(Step::unknown(Reason::VmNotRunning(name()))),
    }
}
