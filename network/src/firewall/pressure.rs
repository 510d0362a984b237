//! Additional chains of `inet pvc` while the connection table is nearly full. The host's own packets bypass the table, and
//! networks above their share get no new connections.
//!
//! What must never happen here: untracked packets beside another stateful firewall, which would drop all answers to the host.

use std::path::Path;

use pvc_model::network::Vni;
use pvc_model::network::host::HostPlan;

use super::table::{Chain, NftRule, Table};
use crate::conntrack::Usage;
use crate::foreign;

/// Packets for external IPs and port forwards.
const TRANSLATED: [&str; 2] = ["ip daddr @outside4", "ip daddr . meta l4proto . th dport @forwarded4"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pressure {
    bypass: bool,
    limited: Vec<Vni>,
}

impl Pressure {
    /// None: there is room. `was`: the last measurement found pressure.
    pub async fn measure(proc: &Path, plan: &HostPlan, was: bool) -> Option<Pressure> {
        let usage = Usage::read(proc).filter(|usage| usage.is_under_pressure(was))?;
        let bypass = foreign::needs_tracking().await == Some(false);
        Some(Pressure { bypass, limited: usage.shares(proc, plan).exceeded() })
    }

    /// `table` must be a coordinator's.
    pub fn add(&self, table: &mut Table) {
        let limits = |side: &str| {
            let rule =
                |vni: &Vni| NftRule::new(format!("{side} \"{}\" ct state new", vni.bridge()), "counter drop");
            Vec::from_iter(self.limited.iter().map(rule))
        };
        // Guests keep their leases.
        let dhcp = vec![NftRule::new("udp dport { 67, 547 }", "accept")];
        let mut chains = vec![
            ("share-input", "type filter hook input priority filter - 4", [dhcp, limits("iifname")].concat()),
            (
                "share-forward",
                "type filter hook forward priority filter - 4",
                [limits("iifname"), limits("oifname")].concat(),
            ),
        ];
        if self.bypass {
            let translates = table.sets.contains_key("outside4");
            chains.push(("bypass-in", "type filter hook prerouting priority raw", incoming(translates)));
            chains.push(("bypass-out", "type filter hook output priority raw", outgoing(translates)));
        }
        for (name, hook, rules) in chains {
            table.chains.insert(name.to_owned(), Chain::hooked(hook, rules));
        }
    }
}

fn incoming(translates: bool) -> Vec<NftRule> {
    let mut tracked =
        vec!["iifname @known", "ip saddr @clients4", "ip6 saddr @clients6", "fib daddr type != local"];
    if translates {
        tracked.extend(TRANSLATED);
    }
    // Answers to guests behind NAT also have this host's address, but neither a socket here nor a low port.
    let own = [
        "socket transparent 0",
        "meta l4proto { tcp, udp } th dport < 1024",
        "icmp type echo-request",
        "meta nfproto ipv6",
    ];
    let tracked = tracked.into_iter().map(|matches| NftRule::new(matches, "accept"));
    tracked.chain(own.map(|matches| NftRule::new(matches, "notrack accept"))).collect()
}

/// Guests may only answer the host, so its packets to them stay tracked.
fn outgoing(translates: bool) -> Vec<NftRule> {
    let translated = TRANSLATED.iter().filter(|_| translates);
    let tracked = translated.map(|matches| NftRule::new(format!("oifname \"lo\" {matches}"), "accept"));
    let own = [
        "oifname \"lo\"",
        "oifname != @known ip daddr != @clients4",
        "oifname != @known ip6 daddr != @clients6",
    ];
    tracked.chain(own.map(|matches| NftRule::new(matches, "notrack"))).collect()
}
