//! The addresses that the cluster depends on. Coordinators route a client network's subnet inwards, so they would no longer
//! reach an address of the site in it.

use std::net::{IpAddr, SocketAddr};

use super::Network;
use crate::change::{Changes, Object};
use crate::cluster::Cluster;
use crate::node::Node;
use crate::rejection::Rejection;
use crate::world::World;

/// The purpose with which a node reports the address behind its BMC's host name.
pub const BMC_PURPOSE: &str = "the BMC";
/// The same for the next hops of its routes.
pub const ROUTER_PURPOSE: &str = "a router";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependency {
    pub address: IpAddr,
    /// "the address of the BMC of node hv1".
    pub description: String,
    /// A VM may have this address, as a name server may be a VM.
    pub may_be_guest: bool,
}

fn hardware(address: IpAddr, description: String) -> Dependency {
    Dependency { address, description, may_be_guest: false }
}

fn service(address: IpAddr, description: String) -> Dependency {
    Dependency { address, description, may_be_guest: true }
}

/// The address in a URL, or in HOST with or without a port. None: it has a host name.
fn literal_address(text: &str) -> Option<IpAddr> {
    let authority = text.split_once("://").map_or(text, |(_, rest)| rest).split('/').next()?;
    let host = authority.rsplit('@').next()?;
    let with_port = host.parse().ok().map(|socket: SocketAddr| socket.ip());
    with_port.or_else(|| host.trim_matches(['[', ']']).parse().ok())
}

fn server(url: &str, purpose: &str) -> Option<Dependency> {
    Some(service(literal_address(url)?, format!("the address of {purpose}")))
}

fn of_bmc(node: &Node) -> Option<Dependency> {
    let address = literal_address(&node.spec.bmc.as_ref()?.address)?;
    Some(hardware(address, format!("the address of the BMC of node {}", node.meta.name)))
}

/// The address of the node's BMC, or those that the node has found for its host name.
pub(crate) fn bmc_addresses(node: &Node) -> Vec<IpAddr> {
    let literal = node.spec.bmc.as_ref().and_then(|bmc| literal_address(&bmc.address));
    let reported = node.status.facts.network_health.dependencies.iter();
    let resolved =
        reported.filter(|(_, purpose)| purpose.as_str() == BMC_PURPOSE).map(|(address, _)| *address);
    literal.into_iter().chain(resolved).collect()
}

fn of_node(world: &World, node: &Node) -> Vec<Dependency> {
    let facts = &node.status.facts;
    let description = || format!("an address of node {}", node.meta.name);
    let in_host_networks =
        world.host_networks().named().filter_map(|(_, subnet)| node.address_in(Some(subnet)));
    let own =
        node.cluster_address().into_iter().chain(facts.networks.values().copied()).chain(in_host_networks);
    let mut all: Vec<_> = own.map(|address| hardware(address, description())).collect();
    all.extend(of_bmc(node));
    // For a moment, these may include an external IP that was just removed.
    all.extend(facts.addresses.iter().map(|address| service(*address, description())));
    all.extend(facts.network_health.dependencies.iter().map(|(address, purpose)| Dependency {
        address: *address,
        description: format!("the address of {purpose} of node {}", node.meta.name),
        may_be_guest: match purpose.as_str() {
            BMC_PURPOSE => false,
            ROUTER_PURPOSE => {
                network_with(world, *address).is_some_and(|network| is_guest(world, network, *address))
            }
            _ => true,
        },
    }));
    all
}

fn of_cluster(cluster: &Cluster) -> Vec<Dependency> {
    let fabric = &cluster.spec.fabric;
    let mut all = Vec::new();
    if let Some(floating) = &cluster.spec.floating {
        all.push(hardware(floating.address.address, "the primary's address".to_owned()));
    }
    for peer in &fabric.peers {
        all.push(hardware(peer.address, format!("the address of the upstream peer {}", peer.name)));
    }
    for address in fabric.forwarders.iter().chain(&fabric.zone_secondaries) {
        all.push(service(*address, "the address of a name server that the cluster uses".to_owned()));
    }
    let monitors = cluster.status.ceph.iter().flat_map(|ceph| &ceph.monitors);
    for address in monitors.filter_map(|monitor| literal_address(monitor)) {
        all.push(hardware(address, "the address of a Ceph monitor".to_owned()));
    }
    all
}

fn of_repository(repository: &crate::backup::Repository) -> Vec<Dependency> {
    Vec::from_iter(server(&repository.spec.location, "a backup repository"))
}

fn of_notifier(notifier: &crate::notifier::Notifier) -> Vec<Dependency> {
    let urls = [&notifier.spec.server, &notifier.spec.proxy];
    urls.into_iter().filter_map(|url| server(url, "a server for notifications")).collect()
}

fn of_provider(provider: &crate::provider::Provider) -> Vec<Dependency> {
    Vec::from_iter(server(&provider.spec.issuer, "the sign-on provider"))
}

pub fn dependencies(world: &World) -> Vec<Dependency> {
    let mut all: Vec<_> = world.nodes.values().flat_map(|node| of_node(world, node)).collect();
    all.extend(world.cluster.iter().flat_map(|cluster| of_cluster(cluster)));
    all.extend(world.repositories.values().flat_map(|repository| of_repository(repository)));
    all.extend(world.notifiers.values().flat_map(|notifier| of_notifier(notifier)));
    all.extend(world.providers.values().flat_map(|provider| of_provider(provider)));
    all
}

/// The client network that contains this address.
pub fn network_with(world: &World, address: IpAddr) -> Option<&Network> {
    world.networks.values().map(|network| &**network).find(|network| covers(network, address))
}

pub(super) fn covers(network: &Network, address: IpAddr) -> bool {
    network.managed().is_some_and(|managed| managed.subnets().any(|one| one.subnet.contains(&address)))
}

/// Whether the network has given this address to a VM.
pub(super) fn is_guest(world: &World, network: &Network, address: IpAddr) -> bool {
    let reservations = network.managed().into_iter().flat_map(|managed| &managed.reservations);
    reservations.flat_map(|reservation| reservation.addresses()).any(|reserved| reserved == address)
        || world.leases.values().any(|lease| lease.network == network.vni && lease.address == address)
        || world
            .vms
            .values()
            .flat_map(|vm| &vm.spec.nics)
            .any(|nic| nic.attachment.network() == Some(network.vni) && nic.addresses.contains(&address))
}

/// What the settings of `object` add. Nothing that a node reports counts, because a report must never be refused.
fn added_by(world: &World, object: &Object) -> Vec<Dependency> {
    fn added<T>(
        new: &T,
        old: Option<&std::sync::Arc<T>>,
        list: fn(&T) -> Vec<Dependency>,
    ) -> Vec<Dependency> {
        let known = old.map(|old| list(old)).unwrap_or_default();
        list(new).into_iter().filter(|dependency| !known.contains(dependency)).collect()
    }
    let name = &object.meta().name;
    match object {
        Object::Node(node) if !world.nodes.contains_key(name) => of_node(world, node),
        Object::Node(node) => added(node, world.nodes.get(name), |node| Vec::from_iter(of_bmc(node))),
        Object::Cluster(cluster) => added(cluster, world.cluster.as_ref(), of_cluster),
        Object::Repository(repository) => added(repository, world.repositories.get(name), of_repository),
        Object::Notifier(notifier) => added(notifier, world.notifiers.get(name), of_notifier),
        Object::Provider(provider) => added(provider, world.providers.get(name), of_provider),
        _ => Vec::new(),
    }
}

/// Refuses changes that make the cluster depend on an address that a client network hides.
pub(crate) fn refuse_hidden(world: &World, changes: &Changes) -> Result<(), Rejection> {
    for object in changes.puts() {
        for Dependency { address, description, may_be_guest } in added_by(world, object) {
            let Some(network) = network_with(world, address) else { continue };
            if may_be_guest && is_guest(world, network, address) {
                continue;
            }
            let detail = format!(
                "its subnet holds {address}, {description}, so the hosts would look for it among the VMs"
            );
            let help = match may_be_guest {
                true => {
                    "give the network another subnet; or, if a VM has the address, reserve it first: pvc network dhcp add"
                }
                false => "use another address, or give the network another subnet",
            };
            return Err(Rejection::precondition("subnet-of-hosts", network.subject(), detail).help(help));
        }
    }
    Ok(())
}

/// Hardware that client networks hide nevertheless: since an older release or a restore, or behind a host name.
pub fn hidden_hardware(world: &World) -> Vec<String> {
    let describe = |Dependency { address, description, .. }| {
        Some(format!("{} holds {address}, {description}", network_with(world, address)?.called()))
    };
    dependencies(world)
        .into_iter()
        .filter(|dependency| !dependency.may_be_guest)
        .filter_map(describe)
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_address_is_found_in_each_spelling(address: IpAddr, port: u16) {
            let socket = SocketAddr::new(address, port).to_string();
            let (host, _) = socket.rsplit_once(':').unwrap();
            for text in [address.to_string(), format!("https://{host}/a@b"), format!("s3:http://me:pw@{socket}/c"), socket.clone()] {
                prop_assert_eq!(literal_address(&text), Some(address));
            }
            for text in [format!("/srv/{address}"), format!("https://example.org/{address}")] {
                prop_assert_eq!(literal_address(&text), None);
            }
        }
    }
}
