//! The table `ip pvc-ways`: it keeps TCP connections alive whose port has several ways in, such as two port forwards.
//!
//! A new primary does not know by which way a connection came. If the guest sends first, the client gets an untracked copy from each
//! way. It acknowledges the right one, and `nat-in` then tracks the connection. Its resets for the others belong to no connection, and
//! the chain `input` drops them. The family `inet` can't copy packets.
//!
//! What must never happen here: a copy with the guest's own address. The reset for that one would reach the guest.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;

use ipnet::IpNet;
use pvc_model::network::host::{GatewayRole, HostPlan};
use pvc_model::network::translation::Transport;

use super::routed::prefixes;
use super::table::{Chain, Family, NftRule, Set, Table};
use super::translation::{floating, translations};

/// After the users' rules, and before `nat-out` would track the connection with a guess.
const HOOK: &str = "type filter hook postrouting priority srcnat - 2";
const UNKNOWN_CONNECTION: &str = "ct state new tcp flags & syn == 0 ip daddr != @clients4";

/// None: no port has several ways in, or this host has none of them.
pub fn table(plan: &HostPlan) -> Option<Table> {
    let ports = ways_in(plan);
    if ports.is_empty() || !plan.gateway_role.is_coordinator() || plan.gateway_role == GatewayRole::CutOff {
        return None;
    }
    let mut table = Table::new(Family::Ip);
    let mut chains = Set::map("type ipv4_addr . inet_service : verdict");
    for (guest, ways) in ports {
        let chain = format!("ways-{}-{}", guest.ip(), guest.port());
        chains.elements.insert(format!("{} . {}", guest.ip(), guest.port()), format!("goto {chain}"));
        let rules = ways.into_iter().map(copy_from).chain([NftRule::new("", "drop")]);
        table.chains.insert(chain, Chain::of(rules.collect()));
    }
    let clients: Vec<IpNet> = translations(plan).map(|(subnet, _)| subnet).collect();
    table.sets.insert("clients4".to_owned(), prefixes(&clients, true));
    table.sets.insert("ways4".to_owned(), chains);
    let lookup = NftRule::new(UNKNOWN_CONNECTION, "ip saddr . tcp sport vmap @ways4");
    table.chains.insert("ways".to_owned(), Chain::hooked(HOOK, vec![lookup]));
    Some(table)
}

fn copy_from(way: SocketAddrV4) -> NftRule {
    NftRule::new("", format!("ip saddr set {} tcp sport set {} dup to ip daddr", way.ip(), way.port()))
}

/// The TCP ports of guests that have several ways in, with these ways.
fn ways_in(plan: &HostPlan) -> BTreeMap<SocketAddrV4, BTreeSet<SocketAddrV4>> {
    let mut ports: BTreeMap<SocketAddrV4, BTreeSet<SocketAddrV4>> = BTreeMap::new();
    for (_, translation) in translations(plan) {
        for forward in translation.forwards.iter().filter(|forward| forward.protocol == Transport::Tcp) {
            let Some(address) = forward.address.or(floating(plan)) else { continue };
            let ways = ports.entry(SocketAddrV4::new(forward.to, forward.to_port)).or_default();
            ways.insert(SocketAddrV4::new(address, forward.port));
            let external = translation.addresses.iter().filter(|one| one.to == forward.to);
            ways.extend(external.map(|one| SocketAddrV4::new(one.address, forward.to_port)));
        }
    }
    ports.retain(|_, ways| ways.len() > 1);
    ports
}
