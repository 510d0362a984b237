//! Management networks in the table `inet pvc`, on coordinators. Their VMs reach the coordinators' API, and nothing else.
//!
//! The rules do not depend on connection tracking: a packet for another coordinator passes the primary, and the answer
//! does not.

use pvc_model::network::host::HostPlan;

use super::routed::TO_RULES_OUT;
use super::table::{NftRule, Set, Table};

const TO_API: &str = "ip daddr . tcp dport @api4";

/// The additional rules of the table's chains.
#[derive(Default)]
pub struct ManagementRules {
    pub forward: Vec<NftRule>,
    /// For packets from the bridges of client networks.
    pub direct_input: Vec<NftRule>,
    /// For packets that the primary has forwarded.
    pub routed_input: Vec<NftRule>,
}

/// Adds the sets, if there is a management network.
pub fn add(plan: &HostPlan, table: &mut Table) -> ManagementRules {
    let mut bridges = Set::of("type ifname");
    let mut subnets = Set::of("type ipv4_addr; flags interval");
    for network in plan.networks.iter().filter(|network| network.is_management()) {
        bridges.insert(format!("\"{}\"", network.vni.bridge()));
        if let Some(ipv4) = network.managed().and_then(|managed| managed.ipv4.as_ref()) {
            subnets.insert(ipv4.subnet.to_string());
        }
    }
    if bridges.elements.is_empty() {
        return ManagementRules::default();
    }
    let mut api = Set::of("type ipv4_addr . inet_service");
    for address in plan.api.iter().filter(|address| address.is_ipv4()) {
        api.insert(format!("{} . {}", address.ip(), address.port()));
    }
    let sets = [("management", bridges), ("management4", subnets), ("api4", api)];
    table.sets.extend(sets.map(|(name, set)| (name.to_owned(), set)));
    let direct = |verdict| NftRule::new(format!("iifname @management {TO_API}"), verdict);
    ManagementRules {
        forward: vec![direct(TO_RULES_OUT), NftRule::new("iifname @management", "counter drop")],
        direct_input: vec![direct("accept")],
        routed_input: vec![NftRule::new(format!("ip saddr @management4 {TO_API}"), "accept")],
    }
}
