//! Finds conflicts between a network and the rest of the cluster: numbers, names, domains and addresses that
//! are already in use.

use std::net::IpAddr;

use super::check::overlap;
use super::check_translation::refuse_taken;
use super::dependency::{Dependency, covers, dependencies, is_guest};
use super::{HostNetwork, Managed, Network, Vni};
use crate::name::Name;
use crate::rejection::{Rejection, RejectionKind};
use crate::world::World;

/// The client network that a NIC's `network` names. Refuses a word that also names a network of the hosts, because the VM would
/// be among them, without the firewall.
pub fn client_network_of_nic(world: &World, text: &str) -> Result<Option<Vni>, Rejection> {
    let Some(network) = text.parse().ok().and_then(|name| world.network(&name).ok()) else { return Ok(None) };
    if text.parse::<HostNetwork>().is_err() {
        return Ok(Some(network.vni));
    }
    let vni = network.vni;
    let detail = format!("{text} is both its description and a network of the hosts");
    let help = format!(
        "use {vni} for this network; for that of the hosts, first: pvc network modify {vni} --description NAME"
    );
    Err(Rejection::invalid("network-ambiguous", network.subject(), detail).help(help))
}

/// Refuses the new or changed `network` if it conflicts with another object.
pub fn refuse_conflicts(world: &World, network: &Network) -> Result<(), Rejection> {
    let subject = network.subject();
    let others = || world.networks.values().map(|other| &**other).filter(|other| other.vni != network.vni);
    if let Some(other) = others().find(|other| other.spec.description == network.spec.description) {
        let detail = format!("network {} already has the description {}", other.vni, other.spec.description);
        return Err(Rejection::new(RejectionKind::AlreadyExists, "description-taken", subject, detail)
            .help("choose another description, or see `pvc network list`"));
    }
    let Some(managed) = network.managed() else { return Ok(()) };
    for other in others() {
        let Some(theirs) = other.managed() else { continue };
        if theirs.domain == managed.domain {
            let detail = format!("{} is already the domain of {}", managed.domain, other.called());
            return Err(Rejection::new(RejectionKind::AlreadyExists, "domain-taken", subject, detail)
                .help("each network has a domain of its own, such as DESCRIPTION.example.org"));
        }
        for mine in managed.subnets() {
            if let Some(its) = theirs.subnets().find(|its| overlap(its.subnet, mine.subnet)) {
                let detail = format!(
                    "{} of {} overlaps {} of {}",
                    mine.subnet,
                    network.called(),
                    its.subnet,
                    other.called()
                );
                return Err(Rejection::precondition("subnets-apart", subject, detail)
                    .help("choose another subnet; `pvc network list` shows all"));
            }
        }
    }
    for mine in managed.subnets() {
        let outside = others().chain([network]).find_map(|one| {
            let mut held = one.managed()?.translation.held();
            Some((held.find(|address| mine.subnet.contains(&IpAddr::V4(*address)))?, one.called()))
        });
        if let Some((address, whose)) = outside {
            let detail = format!("{} holds {address}, an external IP of {whose}", mine.subnet);
            return Err(Rejection::precondition("subnet-of-hosts", subject, detail)
                .help("external IPs are those of the site, beside the subnets of client networks"));
        }
    }
    refuse_held_gateway(world, network)?;
    refuse_hiding(world, network)?;
    refuse_taken(world, network)
}

/// The spoof check would cut that VM off. Only a new gateway counts, so that the network can always be changed.
fn refuse_held_gateway(world: &World, network: &Network) -> Result<(), Rejection> {
    let gateways = |network: &Network| -> Vec<IpAddr> {
        network.managed().into_iter().flat_map(Managed::subnets).filter_map(|subnet| subnet.gateway).collect()
    };
    let stored = world.networks.get(&network.meta.name).map(|stored| gateways(stored)).unwrap_or_default();
    for gateway in gateways(network).into_iter().filter(|gateway| !stored.contains(gateway)) {
        if let Some(vm) = world.vms_with_address(network.vni, gateway).next() {
            let detail = format!("the gateway {gateway} is a fixed address of {}", vm.subject());
            return Err(Rejection::new(
                RejectionKind::AlreadyExists,
                "address-taken",
                network.subject(),
                detail,
            )
            .help("the cluster itself takes the gateway's address, so choose one that no VM has"));
        }
    }
    Ok(())
}

/// Only what the network does not cover yet counts, so that it can always be changed.
fn refuse_hiding(world: &World, network: &Network) -> Result<(), Rejection> {
    let stored = world.networks.get(&network.meta.name);
    for Dependency { address, description, may_be_guest } in dependencies(world) {
        let mut subnets = network.managed().into_iter().flat_map(|managed| managed.subnets());
        let Some(hiding) = subnets.find(|one| one.subnet.contains(&address)) else { continue };
        if stored.is_some_and(|stored| covers(stored, address))
            || may_be_guest && is_guest(world, network, address)
        {
            continue;
        }
        let detail = format!("{} holds {address}, {description}", hiding.subnet);
        return Err(Rejection::precondition("subnet-of-hosts", network.subject(), detail).help(
            "choose a subnet that the site does not use: the hosts would no longer reach that address",
        ));
    }
    Ok(())
}

/// The node that has this address.
pub fn node_with(world: &World, address: IpAddr) -> Option<Name> {
    let has = |node: &&std::sync::Arc<crate::Node>| {
        let socket = node.status.address.parse::<std::net::SocketAddr>();
        socket.is_ok_and(|socket| socket.ip() == address)
            || node.status.facts.networks.values().any(|own| *own == address)
    };
    world.nodes.values().find(has).map(|node| node.meta.name.clone())
}
