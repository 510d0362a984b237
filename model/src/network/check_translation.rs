//! Checks the address translation of a network: first by itself, then against the rest of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::check::{guest_problem, is_host};
use super::dependency::{dependencies, network_with};
use super::translation::{Forward, TRANSLATIONS_MAX, Translation, Transport};
use super::{Managed, Network};
use crate::feature::{ADDRESS_TRANSLATION, refuse_below};
use crate::rejection::{Rejection, RejectionKind};
use crate::world::World;

/// Ports of the floating address that the hosts use themselves, and what for.
const OF_HOSTS: [(Transport, u16, &str); 6] = [
    (Transport::Tcp, 22, "SSH"),
    (Transport::Tcp, 53, "DNS"),
    (Transport::Udp, 53, "DNS"),
    (Transport::Tcp, 179, "BGP"),
    (Transport::Tcp, 7370, "pvc-api"),
    (Transport::Tcp, 7741, "pvcd"),
];

/// Checks what is independent of other objects. `subject`: the network.
pub fn check_translation(subject: &str, managed: &Managed) -> Result<(), Rejection> {
    let Translation { nat, forwards, addresses } = &managed.translation;
    let invalid = |rule, detail: String| Err(Rejection::invalid(rule, subject, detail));
    let routed = managed.ipv4.as_ref().filter(|subnet| subnet.gateway.is_some());
    let Some(subnet) = routed else {
        if !nat && forwards.is_empty() && addresses.is_empty() {
            return Ok(());
        }
        let detail = "address translation needs an IPv4 subnet with a gateway";
        return Err(Rejection::invalid("translation-needs-gateway", subject, detail).help(
            "set --subnet and --gateway, or remove the NAT, the port forwards and the external IPs first",
        ));
    };
    for (what, count) in [("port forwards", forwards.len()), ("external IPs", addresses.len())] {
        if count > TRANSLATIONS_MAX {
            let detail = format!("a network has at most {TRANSLATIONS_MAX} {what}, not {count}");
            return Err(Rejection::new(RejectionKind::Exhausted, "translations-at-most", subject, detail));
        }
    }
    let target = |what: String, to: Ipv4Addr| match guest_problem(subnet, to.into()) {
        Some(problem) => invalid("translation-target", format!("{what} leads to {to}, which {problem}")),
        None => Ok(()),
    };
    let mut names = BTreeSet::new();
    for forward in forwards {
        let name = &forward.name;
        if !names.insert(name) {
            let detail = format!("it already has a port forward {name}");
            return Err(Rejection::new(RejectionKind::AlreadyExists, "forward-once", subject, detail)
                .help("choose another name, or remove that one: pvc network forward remove"));
        }
        if forward.port == 0 || forward.to_port == 0 {
            return invalid("forward-port", format!("port forward {name}: ports are 1 to 65535, not 0"));
        }
        target(format!("port forward {name}"), forward.to)?;
    }
    let mut guests = BTreeMap::new();
    for one in addresses {
        target(format!("the external IP {}", one.address), one.to)?;
        if let Some(other) = guests.insert(one.to, one.address) {
            let detail = format!("{} can't have two external IPs, {other} and {}", one.to, one.address);
            return Err(Rejection::new(RejectionKind::AlreadyExists, "guest-once", subject, detail)
                .help("remove one of them first, or add a port forward: pvc network forward add"));
        }
    }
    for address in managed.translation.held() {
        let special = address.is_link_local() || address.octets()[0] == 0 || address.octets()[0] >= 240;
        if !is_host(address.into()) || special {
            return invalid("outside-address", format!("{address} is not an address that a host can have"));
        }
    }
    Ok(())
}

/// Refuses what conflicts with other objects, and translation in a cluster with nodes that do not know it. Only what is new
/// in the network is compared, so that it can always be changed.
pub fn refuse_taken(world: &World, network: &Network) -> Result<(), Rejection> {
    let Some(managed) = network.managed() else { return Ok(()) };
    let translation = &managed.translation;
    if *translation == Translation::default() {
        return Ok(());
    }
    let subject = network.subject();
    refuse_below(world, ADDRESS_TRANSLATION, &subject, "address translation")?;
    let (floating, nothing) = (floating(world), Translation::default());
    let stored = world.networks.get(&network.meta.name).and_then(|stored| stored.managed());
    let stored = stored.map_or(&nothing, |managed| &managed.translation);
    let mut taken = Taken::of(world, network);
    for forward in translation.forwards.iter().filter(|forward| !stored.forwards.contains(forward)) {
        if let Some(address) = forward.address {
            refuse_address_of_others(world, &subject, address)?;
        }
        // Without a floating address it has no effect.
        let Some(address) = forward.address.or(floating) else { continue };
        if Some(address) == floating {
            refuse_port_of_hosts(&subject, forward)?;
        }
        taken.forward(&subject, forward, address, network)?;
    }
    for one in translation.addresses.iter().filter(|one| !stored.addresses.contains(one)) {
        refuse_address_of_others(world, &subject, one.address)?;
        taken.whole(&subject, one.address, network)?;
    }
    Ok(())
}

/// The floating address, if it is IPv4.
pub fn floating(world: &World) -> Option<Ipv4Addr> {
    match world.settings().floating?.address.address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

fn refuse_port_of_hosts(subject: &str, forward: &Forward) -> Result<(), Rejection> {
    let used =
        OF_HOSTS.iter().find(|(protocol, port, _)| (*protocol, *port) == (forward.protocol, forward.port));
    let Some((protocol, port, what)) = used else { return Ok(()) };
    let detail = format!(
        "port forward {}: the hosts use {} port {port} of the floating address themselves, for {what}",
        forward.name,
        protocol.as_str()
    );
    Err(Rejection::precondition("port-of-hosts", subject, detail)
        .help("choose another port, or an address of its own: --address"))
}

/// What each outside address is used for, and by which network.
struct Taken {
    whole: BTreeMap<Ipv4Addr, String>,
    ports: BTreeMap<(Ipv4Addr, Transport, u16), String>,
}

impl Taken {
    /// By the stored networks, without what `changed` has no more.
    fn of(world: &World, changed: &Network) -> Taken {
        let floating = floating(world);
        let mut taken = Taken { whole: BTreeMap::new(), ports: BTreeMap::new() };
        let kept = changed.managed().map(|managed| &managed.translation);
        for network in world.networks.values() {
            let Some(managed) = network.managed() else { continue };
            let kept = kept.filter(|_| network.vni == changed.vni);
            let addresses = managed.translation.addresses.iter();
            for one in addresses.filter(|one| kept.is_none_or(|kept| kept.addresses.contains(one))) {
                taken.whole.insert(one.address, format!("{} in {}", one.to, network.called()));
            }
            let forwards = managed.translation.forwards.iter();
            for forward in forwards.filter(|one| kept.is_none_or(|kept| kept.forwards.contains(one))) {
                let Some(address) = forward.address.or(floating) else { continue };
                let whose = format!("port forward {} of {}", forward.name, network.called());
                taken.ports.insert((address, forward.protocol, forward.port), whose);
            }
        }
        taken
    }

    fn forward(
        &mut self,
        subject: &str,
        forward: &Forward,
        address: Ipv4Addr,
        network: &Network,
    ) -> Result<(), Rejection> {
        if let Some(whose) = self.whole.get(&address) {
            return Err(in_use(subject, format!("{address} belongs to {whose}")));
        }
        let whose = format!("port forward {} of {}", forward.name, network.called());
        match self.ports.insert((address, forward.protocol, forward.port), whose) {
            Some(other) => {
                let port = format!("{} port {} of {address}", forward.protocol.as_str(), forward.port);
                Err(in_use(subject, format!("{port} is already used by {other}")))
            }
            None => Ok(()),
        }
    }

    fn whole(&mut self, subject: &str, address: Ipv4Addr, network: &Network) -> Result<(), Rejection> {
        if let Some((_, whose)) = self.ports.iter().find(|((of, _, _), _)| *of == address) {
            return Err(in_use(subject, format!("{address} is already used by {whose}")));
        }
        match self.whole.insert(address, format!("a guest of {}", network.called())) {
            Some(other) => Err(in_use(subject, format!("{address} already belongs to {other}"))),
            None => Ok(()),
        }
    }
}

fn in_use(subject: &str, detail: String) -> Rejection {
    Rejection::new(RejectionKind::AlreadyExists, "outside-address-taken", subject, detail)
        .help("`pvc network forward list` and `pvc network address list` show what a network uses")
}

/// An outside address is on the primary, so nobody else may have it.
fn refuse_address_of_others(world: &World, subject: &str, address: Ipv4Addr) -> Result<(), Rejection> {
    let address = IpAddr::V4(address);
    let inside = || network_with(world, address).map(|network| format!("in {}", network.called()));
    match owner_of(world, address).or_else(inside) {
        Some(owner) => {
            let detail = format!("the external IP {address} is {owner}");
            Err(Rejection::precondition("outside-address-free", subject, detail)
                .help("choose an address of the site that no machine has"))
        }
        None => Ok(()),
    }
}

/// Who would lose this address if the primary took it: "the address of a router of node hv1".
pub(crate) fn owner_of(world: &World, address: IpAddr) -> Option<String> {
    let hardware =
        dependencies(world).into_iter().find(|other| other.address == address && !other.may_be_guest);
    let fabric = world.settings().fabric;
    let serves = fabric.forwarders.iter().chain(&fabric.zone_secondaries).any(|server| *server == address);
    let server = || serves.then(|| "the address of a name server that the cluster uses".to_owned());
    let of_node = |node: &crate::Node| {
        let name = &node.meta.name;
        let facts = &node.status.facts;
        let is_own = facts.addresses.contains(&address);
        let purpose = facts
            .network_health
            .dependencies
            .get(&address)
            .map(|purpose| format!("the address of {purpose} of node {name}"));
        purpose.or_else(|| is_own.then(|| format!("an address of node {name}")))
    };
    let reported = || {
        world.nodes.values().find_map(|node| of_node(node)).filter(|_| outside_user(world, address).is_none())
    };
    hardware.map(|owner| owner.description).or_else(server).or_else(reported)
}

/// The network that uses this address outside, for a port forward or for one of its guests.
pub fn outside_user(world: &World, address: IpAddr) -> Option<&Network> {
    let uses = |network: &&std::sync::Arc<Network>| {
        network.managed().is_some_and(|managed| managed.translation.held().any(|held| held == address))
    };
    world.networks.values().find(uses).map(|network| &**network)
}
