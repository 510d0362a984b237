//! The table `inet pvc`: rules for packets that are routed into client networks and out of them, and for access from
//! guests to the host itself.
//!
//! ```text
//! forward-guard   drops packets of unknown bridges, and packets from client networks to hosts
//! └▶ forward-out  by the source bridge: the network's rules "out"
//! forward-in      by the destination bridge: the network's rules "in". A base chain, so an "accept" in the others does not skip it
//! input           allows the services of a gateway, and nothing else on the host
//! nat-*           only if a network needs them: see [`super::translation`]
//! ```
//! The table does not depend on which coordinator has the gateways, so a hand-over does not change it. A hypervisor does
//! not route, and drops such packets.
//!
//! A lookup in a set costs several times as much as a comparison. So comparisons come first in a rule, and known flows early in a chain.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use pvc_model::network::acl::Direction;
use pvc_model::network::host::HostPlan;

use super::intervals::{self, Meanwhile};
use super::management::{self, ManagementRules};
use super::pressure::Pressure;
use super::rules::Chains;
use super::table::{Chain, Family, NftRule, Set, Table};
use super::{acl, index, translation};
use crate::links::VXLAN_PORT;

const KNOWN_FLOWS: &str = "ct state established,related";
const CLAMP_MSS: &str = "tcp option maxseg size set rt mtu";
const DHCP_RATE: &str = "20/second burst 200";
const DNS_RATE: &str = "500/second burst 1000";

/// Packets that stay within one network are not filtered here. If the host's br_netfilter is on, frames between guests
/// also pass these chains, although they are not routed.
const SWITCHED: &str = "iifname . oifname @switched";
const ROUTED: &str = "iifname . oifname != @switched";
/// The verdict for a packet that has passed the guards.
pub const TO_RULES_OUT: &str = "goto forward-out";

/// The rest of the site, as far as the firewall must know it.
#[derive(Clone, Debug, Default)]
pub struct Around {
    /// The networks in which hosts reach each other. Clients must not reach them.
    pub hosts: Vec<IpNet>,
    /// The servers whose directories this host has mounted.
    pub storage: Vec<IpAddr>,
    /// None: the connection table has room.
    pub pressure: Option<Pressure>,
    /// The administrator's own bridges with names like those of client networks.
    pub foreign_bridges: Vec<String>,
    /// This host's address in the cluster network. None: it is unknown.
    pub tunnel_end: Option<IpAddr>,
    /// The indexes of the devices that forward only for the guests' sake.
    pub side_ways: Vec<u32>,
}

impl Around {
    /// Matches the bridge of any client network, also of one that the plan lacks. Network numbers do not begin with 0.
    fn any_client(&self, side: &str) -> String {
        let foreign: Vec<String> =
            self.foreign_bridges.iter().map(|name| format!(" {side} != \"{name}\"")).collect();
        format!("{side} \"vmbr*\" {side} != \"vmbr0*\"{}", foreign.concat())
    }
}

/// `rules`: the users' rules.
pub fn table(plan: &HostPlan, around: &Around, rules: &Chains) -> Table {
    let mut table = Table::new(Family::Inet);
    let mut switched = Set::of("type ifname . ifname");
    for network in &plan.networks {
        let bridge = network.vni.bridge();
        switched.insert(format!("\"{bridge}\" . \"{bridge}\""));
    }
    table.sets.insert("switched".to_owned(), switched);
    if plan.gateway_role.is_coordinator() {
        coordinator(plan, around, rules, &mut table);
        if let Some(pressure) = &around.pressure {
            pressure.add(&mut table);
        }
    } else {
        let forward = vec![
            NftRule::new(SWITCHED, "accept"),
            NftRule::new(around.any_client("iifname"), "counter drop"),
            NftRule::new(around.any_client("oifname"), "counter drop"),
        ];
        table.chains.insert("forward-guard".to_owned(), Chain::hooked(FORWARD_GUARD, forward));
        let mut input = vec![NftRule::new(around.any_client("iifname"), "counter drop")];
        input.extend(stray_tunnel_packets(plan, around));
        table.chains.insert("input".to_owned(), Chain::hooked(INPUT, input));
    }
    table
}

const FORWARD_GUARD: &str = "type filter hook forward priority filter - 3";
const FORWARD_IN: &str = "type filter hook forward priority filter - 1";
const INPUT: &str = "type filter hook input priority filter - 1";

fn coordinator(plan: &HostPlan, around: &Around, rules: &Chains, table: &mut Table) {
    let mut known = Set::of("type ifname");
    let mut time = Set::of("type ifname");
    let mut gateways_v4 = Set::of("type ifname . ipv4_addr");
    let mut gateways_v6 = Set::of("type ifname . ipv6_addr");
    let mut from = Set::map("type ifname : verdict");
    let mut to = Set::map("type ifname : verdict");
    let mut clients = Vec::new();
    for network in &plan.networks {
        let Some(managed) = network.managed() else { continue };
        let bridge = format!("\"{}\"", network.vni.bridge());
        known.insert(bridge.clone());
        clients.extend(managed.subnets().map(|subnet| subnet.subnet));
        for gateway in managed.gateways().map(|gateway| gateway.addr()) {
            let gateways = if gateway.is_ipv4() { &mut gateways_v4 } else { &mut gateways_v6 };
            gateways.insert(format!("{bridge} . {gateway}"));
            if managed.ntp_servers.contains(&gateway) {
                time.insert(bridge.clone());
            }
        }
        for (direction, map) in [(Direction::In, &mut to), (Direction::Out, &mut from)] {
            let Some(rules) = rules.get(&(network.vni, direction)) else { continue };
            let chain = acl::chain(direction, network.vni);
            map.elements.insert(bridge.clone(), format!("goto {chain}"));
            table.chains.extend(index::chains(&chain, rules));
        }
    }
    let sets = [
        ("known", known),
        ("with-time", time),
        ("gateways4", gateways_v4),
        ("gateways6", gateways_v6),
        ("from-network", from),
        ("to-network", to),
        ("clients4", prefixes(&clients, true)),
        ("clients6", prefixes(&clients, false)),
        ("hosts4", prefixes(&around.hosts, true)),
        ("hosts6", prefixes(&around.hosts, false)),
    ];
    table.sets.extend(sets.into_iter().map(|(name, set)| (name.to_owned(), set)));
    let guards = translation::add(plan, &around.storage, table);
    let management = management::add(plan, table);
    let mut forward_guard = [forward_guard(around, &management), guards.forward].concat();
    forward_guard.extend(tunnel_packets_of_guests(plan));
    forward_guard.extend(routed_tunnel_packets(plan, around));
    forward_guard.push(NftRule::new("", TO_RULES_OUT));
    let forward_out = vec![NftRule::new("iifname vmap @from-network", "")];
    let forward_in = vec![
        NftRule::new(KNOWN_FLOWS, "accept"),
        NftRule::new(SWITCHED, "accept"),
        NftRule::new("oifname vmap @to-network", ""),
    ];
    let mut first = vec![NftRule::new("iifname \"lo\"", "accept")];
    first.extend(tunnel_packets_of_hosts(plan, around));
    first.extend(stray_tunnel_packets(plan, around));
    let input = [first, guards.input, input(around, management)].concat();
    let chains = [
        ("forward-guard", Chain::hooked(FORWARD_GUARD, forward_guard)),
        ("forward-out", Chain::of(forward_out)),
        ("forward-in", Chain::hooked(FORWARD_IN, forward_in)),
        ("input", Chain::hooked(INPUT, input)),
        ("clients", Chain::of(clients_of_the_host())),
        ("services", Chain::of(services())),
        ("dhcp-rate", Chain::of(rate_limit(DHCP_RATE))),
        ("dns-rate", Chain::of(rate_limit(DNS_RATE))),
    ];
    table.chains.extend(chains.into_iter().map(|(name, chain)| (name.to_owned(), chain)));
}

fn forward_guard(around: &Around, management: &ManagementRules) -> Vec<NftRule> {
    let first = vec![
        // Also within known flows: a guest of a bridged network can forge their addresses.
        NftRule::new(format!("{} iifname != @known {ROUTED}", around.any_client("iifname")), "counter drop"),
        // A guest that ignores the MTU of its network would lose its large segments, without any ICMP.
        NftRule::new(format!("tcp flags syn iifname @known {ROUTED}"), CLAMP_MSS),
        NftRule::new(format!("tcp flags syn oifname @known {ROUTED}"), CLAMP_MSS),
        NftRule::new(KNOWN_FLOWS, "accept"),
        NftRule::new(SWITCHED, "accept"),
        NftRule::new(format!("{} oifname != @known", around.any_client("oifname")), "counter drop"),
    ];
    let mut hosts = vec![
        NftRule::new("ip daddr @hosts4 iifname @known", "counter drop"),
        NftRule::new("ip6 daddr @hosts6 iifname @known", "counter drop"),
    ];
    if !around.side_ways.is_empty() {
        hosts.push(NftRule::new(
            format!("ip daddr @hosts4 iif {}", acl::one_of(&around.side_ways)),
            "counter drop",
        ));
    }
    [first, management.forward.clone(), hosts].concat()
}

/// Matches the VXLAN packets of client networks. None: there are none.
fn tunnel_packets(plan: &HostPlan) -> Option<String> {
    // The network's number in the VXLAN header (RFC 7348 section 5).
    const VNI: &str = "@th,96,24";
    let managed = plan.networks.iter().filter(|network| network.managed().is_some());
    let numbers: Vec<u32> = managed.map(|network| network.vni.get()).collect();
    (!numbers.is_empty()).then(|| format!("udp dport {VXLAN_PORT} {VNI} {}", acl::one_of(&numbers)))
}

/// The addresses of this host and of all that the plan names. A host that joins gets its BGP sessions from the same lists.
fn tunnel_ends(plan: &HostPlan, own: IpAddr) -> String {
    let others = plan.coordinators.iter().chain(&plan.hypervisors).map(|(_, end)| *end);
    // Single addresses, not prefixes: see `intervals`.
    let ends: BTreeSet<IpAddr> = others.chain([own]).filter(IpAddr::is_ipv4).collect();
    acl::one_of(&Vec::from_iter(ends))
}

/// A shortcut: the rest of the chain `input` accepts these too.
fn tunnel_packets_of_hosts(plan: &HostPlan, around: &Around) -> Option<NftRule> {
    let own = around.tunnel_end.filter(IpAddr::is_ipv4)?;
    let ends = tunnel_ends(plan, own);
    let matches = format!("udp dport {VXLAN_PORT} iifname != \"vmbr*\" ip daddr {own} ip saddr {ends}");
    Some(NftRule::new(matches, "accept"))
}

/// The kernel takes VXLAN packets from everybody and at every address of the host, and puts their frames into the network, past all rules.
fn stray_tunnel_packets(plan: &HostPlan, around: &Around) -> Vec<NftRule> {
    let (Some(own), Some(packets)) = (around.tunnel_end.filter(IpAddr::is_ipv4), tunnel_packets(plan)) else {
        return Vec::new();
    };
    let mut rules = vec![NftRule::new(format!("ip daddr != {own} {packets}"), "counter drop")];
    // A coordinator of an older release names no hypervisors to a hypervisor, not even itself.
    if plan.gateway_role.is_coordinator() || !plan.hypervisors.is_empty() {
        rules.push(NftRule::new(format!("{packets} ip saddr != {}", tunnel_ends(plan, own)), "counter drop"));
    }
    rules
}

/// Hosts do not reach each other through a coordinator, so the source of such a packet is foreign or forged.
fn routed_tunnel_packets(plan: &HostPlan, around: &Around) -> Option<NftRule> {
    let ends = tunnel_ends(plan, around.tunnel_end.filter(IpAddr::is_ipv4)?);
    Some(NftRule::new(format!("{} ip daddr {ends}", tunnel_packets(plan)?), "counter drop"))
}

/// On a site with only one network, guests reach the ends of the hypervisors' tunnels.
fn tunnel_packets_of_guests(plan: &HostPlan) -> Option<NftRule> {
    let ends: Vec<IpNet> =
        plan.hypervisors.iter().map(|(_, end)| *end).filter(IpAddr::is_ipv4).map(IpNet::from).collect();
    let to_hypervisor = intervals::addresses("daddr", &ends, Meanwhile::MatchesAll)?;
    Some(NftRule::new(format!("udp dport {VXLAN_PORT} iifname @known {to_hypervisor}"), "counter drop"))
}

/// Clients are recognised by their bridge. If they arrive on another device, through another coordinator or the site's
/// routers, they are recognised by their addresses.
fn input(around: &Around, management: ManagementRules) -> Vec<NftRule> {
    let mut rules = vec![
        NftRule::new("udp dport { 67, 547 } iifname @known", "jump dhcp-rate"),
        NftRule::new("th dport 53 meta l4proto { tcp, udp } iifname @known", "jump dns-rate"),
        NftRule::new(KNOWN_FLOWS, "accept"),
    ];
    rules.extend(management.direct_input);
    rules.push(NftRule::new(around.any_client("iifname"), "goto clients"));
    rules.extend(management.routed_input);
    rules
        .extend(["ip saddr @clients4", "ip6 saddr @clients6"].map(|from| NftRule::new(from, "counter drop")));
    // Whoever reaches a network also reaches its gateway address, and the network's rules do not see that.
    rules.extend(["ip daddr @clients4", "ip6 daddr @clients6"].map(|to| NftRule::new(to, "goto services")));
    rules
}

/// One server answers all networks. Clients share a limit by the last bits of their MAC addresses, so the table has no set that changes.
fn rate_limit(rate: &str) -> Vec<NftRule> {
    let limit = |group| {
        format!(
            "ether saddr & 00:00:00:00:00:3f == 00:00:00:00:00:{group:02x} limit rate over {rate} packets"
        )
    };
    (0..=0x3f).map(|group: u8| NftRule::new(limit(group), "counter drop")).collect()
}

fn clients_of_the_host() -> Vec<NftRule> {
    let accept = |matches: &str| NftRule::new(matches, "accept");
    vec![
        accept("ip6 hoplimit 255 icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, nd-router-solicit }"),
        accept("icmpv6 type { mld-listener-report, mld-listener-done, mld2-listener-report }"),
        accept("iifname @known ip daddr 255.255.255.255 udp sport 68 udp dport 67"),
        accept("iifname @known ip6 daddr ff02::1:2 udp dport 547"),
        NftRule::new("iifname . ip daddr @gateways4", "goto services"),
        NftRule::new("iifname . ip6 daddr @gateways6", "goto services"),
        NftRule::new("iifname @known ip6 daddr fe80::/10", "goto services"),
        NftRule::new("", "counter drop"),
    ]
}

fn services() -> Vec<NftRule> {
    let accept = |matches: &str| NftRule::new(matches, "accept");
    vec![
        accept("icmp type echo-request"),
        accept("icmpv6 type echo-request"),
        accept("meta l4proto { tcp, udp } th dport 53"),
        accept("udp dport { 67, 547 }"),
        accept("iifname @with-time udp dport 123"),
        NftRule::new("", "counter drop"),
    ]
}

pub fn prefixes(networks: &[IpNet], v4: bool) -> Set {
    let kind = if v4 { "type ipv4_addr; flags interval" } else { "type ipv6_addr; flags interval" };
    let mut set = Set::of(kind);
    let networks: Vec<IpNet> =
        networks.iter().copied().filter(|network| network.addr().is_ipv4() == v4).collect();
    acl::merged(&networks).into_iter().for_each(|network| set.insert(network));
    set
}

/// The addresses of the coordinators, those of all hosts for storage and migrations, and the known networks of the hosts.
pub fn hosts(plan: &HostPlan, networks: &[IpNet]) -> Vec<IpNet> {
    let coordinators = plan.coordinators.iter().map(|(_, address): &(_, IpAddr)| IpNet::from(*address));
    let closed = plan.host_addresses.closed.iter().copied().map(IpNet::from);
    coordinators.chain(closed).chain(networks.iter().copied()).collect()
}
