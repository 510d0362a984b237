//! Builds router advertisements (RFC 4861 section 4.2) with DNS servers and domain (RFC 8106).

use std::net::{IpAddr, Ipv6Addr};

use ipnet::{IpNet, Ipv6Net};
use pvc_model::network::Network;
use serde::{Deserialize, Serialize};

use super::config::servers;

const ROUTER_ADVERTISEMENT: u8 = 134;
const HOP_LIMIT: u8 = 64;
/// Flags: guests get their addresses (`MANAGED`) or other settings (`OTHER`) with DHCPv6.
const MANAGED: u8 = 0x80;
const OTHER: u8 = 0x40;
const ON_LINK: u8 = 0x80;
const AUTONOMOUS: u8 = 0x40;
/// The length of a prefix in which guests can make their own addresses (RFC 4862).
pub(super) const AUTONOMOUS_PREFIX: u8 = 64;
/// How long guests use this router and its DNS servers after the last advertisement: the maximum of RFC 4861 section
/// 6.2.1.
const ROUTER_SECONDS: u16 = 9000;
/// The defaults of that section for prefixes: valid for 30 days, and preferred for new connections for 7 days.
const VALID_SECONDS: u32 = 2_592_000;
pub(super) const PREFERRED_SECONDS: u32 = 604_800;
const MTU_MIN: u32 = 1280;

/// A prefix, and for what guests use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Prefix {
    address: Ipv6Addr,
    length: u8,
    uses: u8,
}

impl Prefix {
    /// None: the network has no router for IPv6.
    pub fn of(network: &Network) -> Option<Prefix> {
        let subnet = network.managed()?.ipv6.as_ref()?;
        let (IpAddr::V6(gateway), IpNet::V6(net)) = (subnet.gateway?, subnet.subnet) else { return None };
        let (net, uses) = if subnet.dhcp.is_none() && net.prefix_len() <= AUTONOMOUS_PREFIX {
            (Ipv6Net::new(gateway, AUTONOMOUS_PREFIX).ok()?, ON_LINK | AUTONOMOUS)
        } else {
            (net, ON_LINK)
        };
        Some(Prefix { address: net.network(), length: net.prefix_len(), uses })
    }

    /// The uses of this old prefix that have ended, now that the link has `present`. None: none has.
    fn without(self, present: Prefix) -> Option<Prefix> {
        let same = (self.address, self.length) == (present.address, present.length);
        let uses = if same { self.uses & !present.uses } else { self.uses };
        (uses != 0).then_some(Prefix { uses, ..self })
    }

    fn put(self, message: &mut Vec<u8>, valid: u32, preferred: u32) {
        message.extend([3, 4, self.length, self.uses]);
        message.extend(valid.to_be_bytes());
        message.extend(preferred.to_be_bytes());
        message.extend([0; 4]);
        message.extend(self.address.octets());
    }
}

/// The advertisement of a network, without the checksum, which the kernel adds. It also withdraws the `former` prefixes
/// that guests may still use. None: the network has no IPv6 router.
pub(super) fn advertisement(network: &Network, mac: [u8; 6], mtu: u32, former: &[Prefix]) -> Option<Vec<u8>> {
    let prefix = Prefix::of(network)?;
    let managed = network.managed()?;
    let gateway = managed.ipv6.as_ref()?.gateway?;
    // Without `MANAGED`, a guest would not ask for the address that is reserved for it.
    let reserved = managed.reservations.iter().any(|one| one.ipv6.is_some());
    let by_themselves = prefix.uses & AUTONOMOUS != 0;
    let flags = if by_themselves && !reserved { OTHER } else { MANAGED | OTHER };
    let mut message = vec![ROUTER_ADVERTISEMENT, 0, 0, 0, HOP_LIMIT, flags];
    message.extend(ROUTER_SECONDS.to_be_bytes());
    // Reachable time and retransmission timer: unspecified, so guests use their own values.
    message.extend([0; 8]);
    message.extend([1, 1]);
    message.extend(mac);
    let mtu = network.spec.mtu.map_or(mtu, |asked| asked.min(mtu));
    if mtu >= MTU_MIN {
        message.extend([5, 1, 0, 0]);
        message.extend(mtu.to_be_bytes());
    }
    // Withdrawn prefixes come first, so that the present one takes effect last.
    former.iter().filter_map(|old| old.without(prefix)).for_each(|old| old.put(&mut message, 0, 0));
    prefix.put(&mut message, VALID_SECONDS, PREFERRED_SECONDS);
    resolvers(&mut message, &servers(&managed.name_servers, gateway));
    domain(&mut message, &managed.domain);
    Some(message)
}

const HEAD: usize = 16;

/// The advertisement for a link that no longer has a router: it says so, and withdraws the former prefixes.
pub(super) fn farewell(former: &[Prefix]) -> Vec<u8> {
    let mut message = vec![ROUTER_ADVERTISEMENT, 0, 0, 0, HOP_LIMIT, 0];
    message.resize(HEAD, 0);
    former.iter().for_each(|old| old.put(&mut message, 0, 0));
    message
}

/// The message that withdraws what `old` has advertised and `new` does not: the same options with a lifetime of 0 (RFC
/// 4861 section 6.2.5). Send `new` right after it, because a part of a withdrawn option may still be valid. None:
/// nothing must be withdrawn.
pub(super) fn withdrawal(old: &[u8], new: Option<&[u8]>) -> Option<Vec<u8>> {
    const PREFIX: u8 = 3;
    const RESOLVERS: u8 = 25;
    const DOMAINS: u8 = 31;
    let kept: Vec<&[u8]> = new.map(options).unwrap_or_default();
    let mut message = new.unwrap_or(old).get(..HEAD)?.to_vec();
    set_router_lifetime(&mut message, new);
    let before = message.len();
    for option in options(old).into_iter().filter(|option| !kept.contains(option)) {
        let lifetimes = match option[0] {
            PREFIX => 4..12,
            RESOLVERS | DOMAINS => 4..8,
            _ => continue,
        };
        let begin = message.len();
        message.extend(option);
        message[begin + lifetimes.start..begin + lifetimes.end].fill(0);
    }
    (new.is_none() || message.len() > before).then_some(message)
}

/// Gives a withdrawal the router lifetime of the link's `present` advertisement. None: the link has no router.
pub(super) fn set_router_lifetime(withdrawal: &mut [u8], present: Option<&[u8]>) {
    withdrawal[6..8].copy_from_slice(present.map_or(&[0, 0], |present| &present[6..8]));
}

/// The options of a message, each with its header.
fn options(message: &[u8]) -> Vec<&[u8]> {
    let mut found = Vec::new();
    let mut rest = message.get(HEAD..).unwrap_or_default();
    // An option with length 0 is invalid and would cause an endless loop.
    while let Some(units) = rest.get(1).filter(|units| **units > 0) {
        let Some((option, more)) = rest.split_at_checked(usize::from(*units) * 8) else { break };
        found.push(option);
        rest = more;
    }
    found
}

fn resolvers(message: &mut Vec<u8>, servers: &[IpAddr]) {
    let servers: Vec<Ipv6Addr> = servers
        .iter()
        .filter_map(|server| match server {
            IpAddr::V6(server) => Some(*server),
            IpAddr::V4(_) => None,
        })
        .collect();
    // A network has at most eight.
    let Ok(units) = u8::try_from(1 + 2 * servers.len()) else { return };
    if !servers.is_empty() {
        message.extend([25, units, 0, 0]);
        message.extend(u32::from(ROUTER_SECONDS).to_be_bytes());
        servers.iter().for_each(|server| message.extend(server.octets()));
    }
}

fn domain(message: &mut Vec<u8>, domain: &str) {
    let mut name = Vec::new();
    for label in domain.split('.') {
        let Some(length) = u8::try_from(label.len()).ok().filter(|length| (1..64).contains(length)) else {
            return;
        };
        name.push(length);
        name.extend(label.as_bytes());
    }
    name.push(0);
    name.resize(name.len().next_multiple_of(8), 0);
    let Ok(units) = u8::try_from(1 + name.len() / 8) else { return };
    message.extend([31, units, 0, 0]);
    message.extend(u32::from(ROUTER_SECONDS).to_be_bytes());
    message.extend(name);
}
