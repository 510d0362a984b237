//! Address translation in the table `inet pvc`, on coordinators:
//!
//! ```text
//! nat-in    the destination: port forwards, then outside addresses. Before the users' rules, which see the guest
//! nat-own   the same for this host's own connections
//! nat-out   the source: a guest's outside address, or else an address of this host. After the users' rules
//! ```
//! All coordinators have the same rules, so that a hand-over has nothing to write. What arrives for an outside address is
//! translated only where that address is (`fib daddr type local`), and that is one host.
//!
//! What must never happen here: a guest that can pretend to be a host. To everybody outside, its packets come from the
//! primary. So they never have a port below 1024, which NFS servers trust, and never reach those who trust the hosts.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use pvc_model::network::host::{GatewayRole, HostPlan};
use pvc_model::network::translation::Translation;

use super::acl::merged;
use super::table::{Chain, NftRule, Set, Table};

/// Before the translations of other programs, because the first one counts.
const NAT_IN: &str = "type nat hook prerouting priority dstnat - 1";
// nft before 1.0.9 has no name for this priority in the output hook.
const NAT_OWN: &str = "type nat hook output priority -101";
const NAT_OUT: &str = "type nat hook postrouting priority srcnat - 1";

/// A bit of the mark of tracked flows that another coordinator translates.
pub const DETOUR_MARK: u32 = 0x0080_0000;

/// The additional rules of the table's other chains.
#[derive(Default)]
pub struct Guards {
    pub forward: Vec<NftRule>,
    pub input: Vec<NftRule>,
}

/// Whether a network of this plan has source NAT.
pub fn has_nat(plan: &HostPlan) -> bool {
    translations(plan).any(|(_, translation)| translation.nat)
}

pub fn translations(plan: &HostPlan) -> impl Iterator<Item = (IpNet, &Translation)> {
    plan.networks.iter().filter_map(|network| {
        let managed = network.managed()?;
        Some((managed.ipv4.as_ref()?.subnet, &managed.translation))
    })
}

/// Adds sets and chains if a network needs them. `storage`: the servers whose directories this host has mounted.
pub fn add(plan: &HostPlan, storage: &[IpAddr], table: &mut Table) -> Guards {
    if translations(plan).all(|(_, translation)| *translation == Translation::default()) {
        return Guards::default();
    }
    let mut forwards = Set::map("type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service");
    let mut forwarded = Set::of("type ipv4_addr . inet_proto . inet_service");
    let mut answers = Set::map("type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service");
    let mut to_guest = Set::map("type ipv4_addr : ipv4_addr");
    let mut from_guest = Set::map("type ipv4_addr : ipv4_addr");
    let mut outside = Set::of("type ipv4_addr");
    let mut within = Set::of("type ipv4_addr . ipv4_addr; flags interval");
    let mut hidden = Vec::new();
    // A host that is cut off has given the outside addresses up, but still has guests that reach the outside.
    let has_outside = plan.gateway_role != GatewayRole::CutOff;
    for (subnet, translation) in translations(plan) {
        for forward in &translation.forwards {
            let Some(address) = forward.address.or(floating(plan)) else { continue };
            let port = format!("{address} . {} . {}", forward.protocol.as_str(), forward.port);
            forwards.elements.insert(port.clone(), format!("{} . {}", forward.to, forward.to_port));
            forwarded.insert(port);
            if has_outside {
                let protocol = forward.protocol.as_str();
                let answer =
                    answers.elements.entry(format!("{} . {protocol} . {}", forward.to, forward.to_port));
                answer.or_insert_with(|| format!("{address} . {}", forward.port));
            }
        }
        for one in &translation.addresses {
            to_guest.elements.insert(one.address.to_string(), one.to.to_string());
            if has_outside {
                from_guest.elements.insert(one.to.to_string(), one.address.to_string());
            }
        }
        translation.held().for_each(|address| outside.insert(address.to_string()));
        if !translation.forwards.is_empty() || !translation.addresses.is_empty() {
            within.insert(format!("{subnet} . {subnet}"));
        }
        hidden.extend(translation.nat.then_some(subnet));
    }
    let mut translated = Set::of("type ipv4_addr; flags interval");
    merged(&hidden).into_iter().for_each(|subnet| translated.insert(subnet));
    let servers = storage.iter().chain(&plan.host_addresses.bmcs).copied();
    let sets = [
        ("forwards4", forwards),
        ("forwarded4", forwarded),
        ("answers4", answers),
        ("to-guest4", to_guest),
        ("from-guest4", from_guest),
        ("outside4", outside),
        ("within4", within),
        ("translated4", translated),
        ("coordinators4", of(plan.coordinators.iter().map(|(_, address)| *address))),
        ("trusting4", of(plan.hypervisors.iter().map(|(_, address)| *address).chain(servers))),
    ];
    table.sets.extend(sets.into_iter().map(|(name, set)| (name.to_owned(), set)));
    table.chains.insert("nat-in".to_owned(), Chain::hooked(NAT_IN, nat_in()));
    table.chains.insert("nat-own".to_owned(), Chain::hooked(NAT_OWN, nat_in()));
    table.chains.insert("nat-out".to_owned(), Chain::hooked(NAT_OUT, nat_out()));
    Guards {
        forward: vec![
            NftRule::new("iifname @known ip saddr @translated4 ip daddr @trusting4", "counter drop"),
            // The kernel does not translate these, so they would leave with the guest's address.
            NftRule::new("ip saddr @translated4 ip daddr != @clients4 ct state invalid", "counter drop"),
        ],
        input: vec![
            // This host's own connection to one of its addresses has that address as its source.
            NftRule::new("ct status dnat ct direction reply", "accept"),
            // Nothing of the host itself answers there. Packets that belong to no connection are not translated, and the
            // host would reset the guest's connection.
            NftRule::new("ip daddr @outside4", "counter drop"),
            NftRule::new("ip daddr . meta l4proto . th dport @forwarded4", "counter drop"),
        ],
    }
}

pub fn floating(plan: &HostPlan) -> Option<Ipv4Addr> {
    match plan.floating? {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

fn of(addresses: impl Iterator<Item = IpAddr>) -> Set {
    let mut set = Set::of("type ipv4_addr");
    addresses.filter(IpAddr::is_ipv4).for_each(|address| set.insert(address.to_string()));
    set
}

fn nat_in() -> Vec<NftRule> {
    let port = "ip addr . port to ip daddr . meta l4proto . th dport map @forwards4";
    vec![
        NftRule::new("fib daddr type local", format!("dnat {port}")),
        NftRule::new("fib daddr type local", "dnat ip to ip daddr map @to-guest4"),
    ]
}

fn nat_out() -> Vec<NftRule> {
    let answers = "ip addr . port to ip saddr . meta l4proto . th sport map @answers4";
    vec![
        // A guest that reaches another one, or itself, by an address outside. Both are on the same link, so the answer
        // would not pass the gateway.
        NftRule::new("ct status dnat ip saddr . ip daddr @within4", "masquerade"),
        // This host's own connection. The guest might have another way to the address outside.
        NftRule::new("ct status dnat fib saddr type local ip daddr @clients4", "masquerade"),
        NftRule::new("ip daddr @clients4", "return"),
        NftRule::new("", "snat ip to ip saddr map @from-guest4"),
        // After a hand-over, a server may send before its client does. This host does not know the connection yet.
        NftRule::new("meta l4proto tcp tcp flags & syn == 0", format!("snat {answers}")),
        NftRule::new("meta l4proto udp", format!("snat {answers}")),
        // The way out may lead through another coordinator. That one translates, because the answers come to it.
        NftRule::new(
            "rt ip nexthop @coordinators4 ip saddr @translated4",
            format!("ct mark set ct mark | {DETOUR_MARK:#010x} return"),
        ),
        NftRule::new("ip saddr @translated4 meta l4proto { tcp, udp }", "masquerade to :1024-65535"),
        NftRule::new("ip saddr @translated4", "masquerade"),
    ]
}
