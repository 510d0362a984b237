//! The table `bridge pvc` checks what guests' NICs may send. Each NIC is recognised by its device and MAC address.
//! The chains of its network check its IP addresses before the bridge learns the sender, so a dropped frame never
//! reaches the overlay.
//!
//! ```text
//! prerouting ─by sender─▶ net-1001 ─┬▶ arp-1001        the sender's addresses in ARP
//!                                   ├▶ v4-1001         the source address, and that it is no DHCP server
//!                                   └▶ v6-1001 ─▶ na-1001
//! ```
//! The addresses of the NICs are in sets (`macs`, `owned4`, `owned6`), so a new or ended lease changes only one
//! element. Most frames never enter these chains: [`shortcuts`] accepts them with one lookup.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Display;
use std::net::IpAddr;

use ipnet::IpNet;
use pvc_model::network::host::{HostPlan, PORT_PREFIX, Port, port_device};
use pvc_model::network::{Attachment, Managed, ROUTER_LINK_LOCAL, Subnet, Vni};
use pvc_model::vm::Mac;

use super::acl::one_of;
use super::intervals::{self, Meanwhile};
use super::table::{Chain, Family, NftRule, Set, Table};
use crate::links::VXLAN_PORT;

/// Before all other rules at this hook, and before the bridge learns the sender.
const HOOK: &str = "type filter hook prerouting priority -300";
/// The chain for NICs on networks that the cluster does not manage.
const OUTSIDE: &str = "outside";
/// The same for NICs whose addresses are set in the VM.
const OUTSIDE_OWNED: &str = "owned";
/// The chain for messages to a DHCP server.
const DHCP: &str = "dhcp";
/// The chain that keeps guests outside managed networks out of the hosts' tunnels.
const TUNNELS: &str = "tunnels";
/// What precedes the address in the keys of `owned4` and `owned6`.
const SENDER: &str = "iifname . ether saddr";

/// The source addresses of one family that a network accepts from its guests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sources {
    /// Addresses that are leased to the NIC, reserved for it, or set for it in the VM.
    Owned,
    /// Also all addresses of the subnet that belong to nobody else.
    Within(IpNet),
    Any,
}

/// The data for the chains of one network.
struct Rules<'a> {
    name: String,
    v4: Sources,
    v6: Sources,
    /// The gateways' addresses. No guest may use them.
    gateways: Vec<IpAddr>,
    /// Reserved addresses. Only the NIC for which one is reserved may use it.
    reserved: Vec<IpAddr>,
    /// Addresses in this network that are leased to clients with an unknown MAC address.
    of_somebody: &'a [IpAddr],
    /// The cluster provides DHCP and routers, so guests must not do so.
    is_served: bool,
}

pub fn table(plan: &HostPlan) -> Table {
    let mut table = Table::new(Family::Bridge);
    let mut senders = Set::map("type ifname . ether_addr : verdict");
    // The NICs that may send nothing but what `senders` allows.
    let mut checked = Set::of("type ifname");
    let mut unmanaged = Set::of("type ifname");
    let mut macs = Set::of("type ifname . ether_addr");
    let mut owned_v4 = Set::of("type ifname . ether_addr . ipv4_addr");
    let mut owned_v6 = Set::of("type ifname . ether_addr . ipv6_addr");
    // The target address of a neighbour advertisement. This version of nft has no name for that field.
    let mut targets = Set::of("typeof iifname . @th,64,128");
    // The client's MAC address in a DHCP message (RFC 2131 section 2).
    let mut chaddrs = Set::of("typeof iifname . @th,288,48");
    let owned = Owned::of(plan);
    let networks: HashMap<Vni, Rules<'_>> = plan
        .networks
        .iter()
        .filter_map(|network| {
            let managed = network.managed()?;
            Some((network.vni, Rules::of(network.vni, managed, owned.of_somebody(network.vni))))
        })
        .collect();
    let given = Rules::outside();

    for port in &plan.ports {
        let device = format!("\"{}\"", port.device());
        let managed = match port.attachment {
            Attachment::Network(vni) => networks.get(&vni),
            Attachment::Host(_) | Attachment::Bridge(_) => None,
        };
        if managed.is_none() {
            unmanaged.insert(device.clone());
        }
        if plan.blocked_nics.contains(&port.mac) {
            continue;
        }
        let sender = format!("{device} . {}", port.mac);
        if !port.spoof_check {
            senders.elements.insert(sender, "accept".to_owned());
            continue;
        }
        checked.insert(device.clone());
        macs.insert(sender.clone());
        chaddrs.insert(format!("{device} . 0x{}", port.mac.to_string().replace(':', "")));
        let rules = managed.or((!port.addresses.is_empty()).then_some(&given));
        let chain = rules.map_or(OUTSIDE.to_owned(), |rules| format!("net-{}", rules.name));
        senders.elements.insert(sender.clone(), format!("goto {chain}"));
        let gateways = rules.map_or(&[][..], |rules| &rules.gateways);
        for address in owned.by(port).into_iter().filter(|address| !gateways.contains(address)) {
            match address {
                IpAddr::V4(v4) => owned_v4.insert(format!("{sender} . {v4}")),
                IpAddr::V6(v6) => {
                    owned_v6.insert(format!("{sender} . {v6}"));
                    targets.insert(format!("{device} . 0x{:032x}", v6.to_bits()));
                }
            }
        }
        match rules {
            _ if table.chains.contains_key(&chain) => {}
            Some(rules) => table.chains.extend(rules.chains()),
            None => {
                table.chains.insert(chain, Chain::of(outside()));
            }
        }
    }
    for mac in &plan.blocked_nics {
        checked.insert(format!("\"{}\"", port_device(*mac)));
    }
    let sets = [
        ("senders", senders),
        ("checked", checked),
        ("unmanaged", unmanaged),
        ("macs", macs),
        ("chaddrs", chaddrs),
        ("owned4", owned_v4),
        ("owned6", owned_v6),
        ("targets6", targets),
    ];
    table.sets.extend(sets.into_iter().map(|(name, set)| (name.to_owned(), set)));
    table.chains.insert(DHCP.to_owned(), Chain::of(dhcp()));
    table.chains.insert(TUNNELS.to_owned(), Chain::of(tunnels(plan)));
    let begin = vec![
        NftRule::new(format!("udp dport {VXLAN_PORT} iifname @unmanaged"), format!("jump {TUNNELS}")),
        NftRule::new(
            "meta protocol != ip meta protocol != ip6 iifname @unmanaged",
            format!("jump {TUNNELS}"),
        ),
        NftRule::new(format!("{SENDER} vmap @senders"), ""),
        dropped("iifname @checked", "another's MAC"),
    ];
    table.chains.insert("prerouting".to_owned(), Chain::hooked(HOOK, [shortcuts(), begin].concat()));
    table
}

/// Accepts only frames that the other chains would accept too. So it leaves out each port and protocol that these look at.
fn shortcuts() -> Vec<NftRule> {
    // `nft list` would leave `ether type` out, and the listed rules would then accept frames with a VLAN tag.
    const ETHER_TYPE: &str = "@ll,96,16";
    // A range, because nft 1.0.6 merges `sport != 67 dport != 67` into one comparison, which excludes only that pair.
    let plain_v4 = format!("{ETHER_TYPE} 0x0800 th sport != 67-68 th dport != 67 th dport != {VXLAN_PORT}");
    let plain_v6 = format!("{ETHER_TYPE} 0x86dd meta l4proto != 58 th sport != 547");
    vec![
        NftRule::new(format!("iifname != \"{PORT_PREFIX}*\""), "accept"),
        NftRule::new(format!("{plain_v4} {SENDER} . ip saddr @owned4"), "accept"),
        NftRule::new(format!("{plain_v6} {SENDER} . ip6 saddr @owned6"), "accept"),
    ]
}

/// The owners of the addresses.
struct Owned {
    by_mac: HashMap<(Vni, Mac), BTreeSet<IpAddr>>,
    of_somebody: HashMap<Vni, Vec<IpAddr>>,
}

impl Owned {
    fn of(plan: &HostPlan) -> Self {
        let mut owned = Owned { by_mac: HashMap::new(), of_somebody: HashMap::new() };
        for lease in &plan.leases {
            match lease.mac {
                Some(mac) => {
                    owned.by_mac.entry((lease.network, mac)).or_default().insert(lease.address);
                }
                None => owned.of_somebody.entry(lease.network).or_default().push(lease.address),
            }
        }
        for network in &plan.networks {
            for reservation in network.managed().into_iter().flat_map(|managed| &managed.reservations) {
                let addresses = owned.by_mac.entry((network.vni, reservation.mac)).or_default();
                addresses.extend(reservation.ipv4.map(IpAddr::V4));
                addresses.extend(reservation.ipv6.map(IpAddr::V6));
            }
        }
        owned.of_somebody.values_mut().for_each(|addresses| addresses.sort_unstable());
        owned
    }

    fn by(&self, port: &Port) -> BTreeSet<IpAddr> {
        let mut addresses: BTreeSet<IpAddr> = port.addresses.iter().copied().collect();
        if let Attachment::Network(vni) = port.attachment {
            addresses.extend(self.by_mac.get(&(vni, port.mac)).into_iter().flatten());
        }
        addresses
    }

    fn of_somebody(&self, vni: Vni) -> &[IpAddr] {
        self.of_somebody.get(&vni).map_or(&[], Vec::as_slice)
    }
}

impl<'a> Rules<'a> {
    fn of(vni: Vni, managed: &Managed, of_somebody: &'a [IpAddr]) -> Self {
        let sources = |subnet: &Option<Subnet>| match subnet {
            // The network has no subnet at all, so guests choose their own addresses.
            None if managed.subnets().next().is_none() => Sources::Any,
            None => Sources::Owned,
            Some(subnet) if subnet.dhcp.is_some() => Sources::Owned,
            Some(subnet) => Sources::Within(subnet.subnet),
        };
        let reserved = managed
            .reservations
            .iter()
            .flat_map(|kept| [kept.ipv4.map(IpAddr::V4), kept.ipv6.map(IpAddr::V6)].into_iter().flatten());
        Rules {
            name: vni.to_string(),
            v4: sources(&managed.ipv4),
            v6: sources(&managed.ipv6),
            gateways: gateways(managed),
            reserved: reserved.collect(),
            of_somebody,
            is_served: true,
        }
    }

    fn outside() -> Self {
        Rules {
            name: OUTSIDE_OWNED.to_owned(),
            v4: Sources::Owned,
            v6: Sources::Owned,
            gateways: Vec::new(),
            reserved: Vec::new(),
            of_somebody: &[],
            is_served: false,
        }
    }

    fn chains(&self) -> Vec<(String, Chain)> {
        let chain = |kind: &str, rules| (format!("{kind}-{}", self.name), Chain::of(rules));
        vec![
            chain("net", self.frames()),
            chain("arp", self.arp()),
            chain("v4", self.v4()),
            chain("v6", self.v6()),
            chain("na", self.neighbour_advertisements()),
        ]
    }

    fn frames(&self) -> Vec<NftRule> {
        let name = &self.name;
        vec![
            NftRule::new("ether type 0x0800", format!("goto v4-{name}")),
            NftRule::new("ether type 0x86dd", format!("goto v6-{name}")),
            NftRule::new("ether type 0x0806", format!("goto arp-{name}")),
            // RARP: a hypervisor uses it to announce a guest that has arrived.
            NftRule::new("ether type 0x8035", "accept"),
            dropped("", "neither IP nor ARP"),
        ]
    }

    fn arp(&self) -> Vec<NftRule> {
        let mut rules = vec![
            dropped("iifname . arp saddr ether != @macs", "ARP with another's MAC"),
            // A guest that checks whether an address is free (RFC 5227) has no source address yet.
            NftRule::new("arp operation request arp saddr ip 0.0.0.0", "accept"),
        ];
        rules.extend(self.gateways_are_not_had(true, "arp saddr ip"));
        rules.extend(self.sources(true, "arp saddr ip", "owned4", "ARP with another's address"));
        rules
    }

    fn v4(&self) -> Vec<NftRule> {
        let mut rules = Vec::new();
        if self.is_served {
            rules.push(dropped("udp sport 67", "a DHCP server"));
            rules.push(NftRule::new("udp dport 67", format!("jump {DHCP}")));
        }
        rules.push(NftRule::new(
            "ip saddr 0.0.0.0 ip daddr 255.255.255.255 udp sport 68 udp dport 67",
            "accept",
        ));
        rules.extend(self.gateways_are_not_had(true, "ip saddr"));
        rules.extend(self.sources(true, "ip saddr", "owned4", "another's IPv4 address"));
        rules
    }

    fn v6(&self) -> Vec<NftRule> {
        let mut rules = Vec::new();
        if self.is_served {
            rules.push(dropped("icmpv6 type { nd-router-advert, nd-redirect }", "a router"));
            rules.push(dropped("udp sport 547", "a DHCPv6 server"));
        }
        rules.push(NftRule::new("icmpv6 type nd-neighbor-advert", format!("jump na-{}", self.name)));
        // Messages of a guest without an address: it checks whether an address is free (RFC 4862), looks for a router,
        // and reports its multicast groups.
        let first = "nd-neighbor-solicit, nd-router-solicit, mld-listener-report, mld2-listener-report";
        rules.push(NftRule::new(format!("ip6 saddr :: icmpv6 type {{ {first} }}"), "accept"));
        rules.extend(self.gateways_are_not_had(false, "ip6 saddr"));
        // Link-local addresses are used for neighbour discovery and DHCPv6. They are not leased, so their owner can't
        // be checked.
        rules.push(NftRule::new("ip6 saddr fe80::/10", "accept"));
        rules.extend(self.sources(false, "ip6 saddr", "owned6", "another's IPv6 address"));
        rules
    }

    /// A NIC may advertise only addresses that it may use. Allowed advertisements return to the calling chain, which
    /// checks the packet's own source address.
    fn neighbour_advertisements(&self) -> Vec<NftRule> {
        const TARGET: &str = "@th,64,128";
        let number = |address: &IpAddr| match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(v6) => Some(format!("0x{:032x}", v6.to_bits())),
        };
        let one_of = |addresses: &[IpAddr]| -> Option<String> {
            let numbers: Vec<String> = addresses.iter().filter_map(number).collect();
            (!numbers.is_empty()).then(|| format!("{TARGET} {}", one_of(&numbers)))
        };
        let others = |matches: String| dropped(matches, "another's neighbour advertisement");
        let mut rules = Vec::new();
        rules.extend(one_of(&self.gateways).map(others));
        if self.v6 == Sources::Any {
            return rules;
        }
        rules.push(NftRule::new("@th,64,10 0x3fa", "return"));
        rules.push(NftRule::new(format!("iifname . {TARGET} @targets6"), "return"));
        if let Sources::Within(IpNet::V6(subnet)) = self.v6 {
            rules.extend(one_of(&self.reserved).map(others));
            let length = subnet.prefix_len();
            let prefix = subnet.network().to_bits().checked_shr(128 - u32::from(length)).unwrap_or(0);
            rules.push(NftRule::new(format!("@th,64,{length} 0x{prefix:x}"), "return"));
        }
        rules.extend(one_of(self.of_somebody).map(|matches| NftRule::new(matches, "return")));
        rules.push(others(String::new()));
        rules
    }

    fn gateways_are_not_had(&self, v4: bool, field: &str) -> Option<NftRule> {
        let gateways = of_family(&self.gateways, v4);
        (!gateways.is_empty())
            .then(|| dropped(format!("{field} {}", one_of(&gateways)), "a gateway's address"))
    }

    /// Accepts packets whose `field` has an address that the NIC may use, and drops all others of this family.
    fn sources(&self, v4: bool, field: &str, owned: &str, what: &str) -> Vec<NftRule> {
        let mut rules = vec![NftRule::new(format!("{SENDER} . {field} @{owned}"), "accept")];
        match if v4 { self.v4 } else { self.v6 } {
            Sources::Any => return vec![NftRule::new("", "accept")],
            Sources::Owned => {}
            Sources::Within(subnet) => {
                let taken = of_family(&self.reserved, v4);
                let mut free = format!("{field} {subnet}");
                if !taken.is_empty() {
                    free = format!("{free} {field} != {}", one_of(&taken));
                    rules.push(dropped(format!("{field} {}", one_of(&taken)), what));
                }
                rules.insert(0, NftRule::new(free, "accept"));
            }
        }
        let somebodys = of_family(self.of_somebody, v4);
        if !somebodys.is_empty() {
            rules.push(NftRule::new(format!("{field} {}", one_of(&somebodys)), "accept"));
        }
        rules.push(dropped("", what));
        rules
    }
}

/// The addresses that guests use for their router.
fn gateways(managed: &Managed) -> Vec<IpAddr> {
    let has_router =
        managed.ipv6.as_ref().is_some_and(|subnet| subnet.gateway.is_some() || subnet.dhcp.is_some());
    let of_the_link = has_router.then_some(IpAddr::V6(ROUTER_LINK_LOCAL));
    managed.gateways().map(|gateway| gateway.addr()).chain(of_the_link).collect()
}

fn of_family(addresses: &[IpAddr], v4: bool) -> Vec<IpAddr> {
    addresses.iter().copied().filter(|address| address.is_ipv4() == v4).collect()
}

/// The server believes the MAC address in the message, and the leases say which addresses a NIC may use.
fn dhcp() -> Vec<NftRule> {
    // The hardware type is Ethernet, and its addresses have six bytes.
    const ETHERNET: &str = "@th,72,16 0x106";
    vec![
        NftRule::new(format!("{ETHERNET} iifname . @th,288,48 @chaddrs"), "return"),
        dropped("", "DHCP with another's MAC"),
    ]
}

/// A host knows the tunnel packets of other hosts only by their source address. Guests in managed networks reach a host only
/// through a coordinator, which routes no such packets.
fn tunnels(plan: &HostPlan) -> Vec<NftRule> {
    let hosts = plan.coordinators.iter().chain(&plan.hypervisors).map(|(_, end)| *end);
    let ends: Vec<IpNet> = hosts.filter(IpAddr::is_ipv4).map(IpNet::from).collect();
    let Some(from_host) = intervals::addresses("saddr", &ends, Meanwhile::MatchesAll) else {
        return Vec::new();
    };
    // `meta protocol` looks behind one VLAN tag, but the receiver removes any number of tags with VLAN 0.
    let stacked = |tag: &str| {
        dropped(format!("meta protocol {{ 0x8100, 0x88a8 }} {tag} & 0xfff == 0"), "stacked tags with VLAN 0")
    };
    vec![
        dropped(
            format!("meta protocol ip {from_host} udp dport {VXLAN_PORT}"),
            "VXLAN with a host's address",
        ),
        stacked("@ll,112,16"),
        stacked("@nh,0,16"),
    ]
}

fn outside() -> Vec<NftRule> {
    vec![dropped("ether type 0x0806 iifname . arp saddr ether != @macs", "ARP with another's MAC")]
}

fn dropped(matches: impl Into<String>, what: impl Display) -> NftRule {
    NftRule::new(matches, format!("counter drop comment \"{what}\""))
}
