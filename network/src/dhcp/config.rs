//! Generates the configuration of a DHCP server and its reservations.
//!
//! One server for each address family serves all networks (docs/decisions/0024). So a thousand networks start as fast
//! as one, and no two servers wait for the same unicast packets. Each network has a tag of its own.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use ipnet::{IpNet, Ipv6Net};
use pvc_model::Timestamp;
use pvc_model::command::LEASES_OF_NETWORK_MAX;
use pvc_model::network::host::HostPlan;
use pvc_model::network::lease::AddressLease;
use pvc_model::network::{DhcpRange, LEASE_SECONDS_DEFAULT, Managed, Network, NetworkBoot, Subnet, Vni};
use pvc_model::vm::Mac;

use super::wire::Family;

/// A server identifier contains an enterprise number. This one is from the range that RFC 5612 reserves for examples.
const ENTERPRISE: u32 = 32_473;
/// The shortest prefix that dnsmasq supports for DHCPv6.
const PREFIX_V6: u8 = 64;

/// A server's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rendered {
    pub conf: String,
    /// The files in the directory of reservations: name and content. Each reservation has its own file, because dnsmasq
    /// reads a new file without a signal.
    pub hosts: BTreeMap<String, String>,
    /// The number of networks in the configuration. Without any, the server is not needed.
    pub networks: usize,
    /// What can't be served, and why.
    pub complaints: Vec<String>,
}

/// Facts about the host.
pub(super) struct Place<'a> {
    pub hosts_dir: &'a Path,
    pub script: &'a Path,
    /// The user of the server after it has opened its sockets.
    pub user: Option<&'a str>,
    /// The MTUs of the host's devices.
    pub mtus: &'a HashMap<String, u32>,
}

pub(super) fn render(family: Family, plan: &HostPlan, place: &Place<'_>) -> Rendered {
    let mut rendered = Rendered { conf: head(family, plan, place), ..Rendered::default() };
    for network in &plan.networks {
        let Some(managed) = network.managed() else { continue };
        let subnet = match family {
            Family::V4 => &managed.ipv4,
            Family::V6 => &managed.ipv6,
        };
        let Some((subnet, gateway)) = subnet.as_ref().and_then(|subnet| Some((subnet, subnet.gateway?)))
        else {
            continue;
        };
        let mtu = network.spec.mtu.into_iter().chain(place.mtus.get(&network.vni.bridge()).copied()).min();
        let section = match family {
            Family::V4 => section4(network, managed, subnet, gateway, mtu),
            Family::V6 => section6(network, managed, subnet, gateway),
        };
        match section {
            Ok(Some(section)) => {
                rendered.conf.push_str(&section);
                rendered.networks += 1;
                rendered.hosts.extend(hosts(family, network.vni, managed));
                rendered.hosts.extend(exclusions(family, plan, network.vni, managed));
            }
            Ok(None) => {}
            Err(why) => rendered.complaints.push(format!("network {}: {why}", network.vni)),
        }
    }
    rendered
}

fn head(family: Family, plan: &HostPlan, place: &Place<'_>) -> String {
    let mut conf = String::from("# Made by pvcd, again and again: what is changed here is lost.\n");
    // No DNS: another server does that. `bind-dynamic`: the server may start before the bridges and addresses exist,
    // and notices when they appear.
    conf.push_str("port=0\nbind-dynamic\nno-hosts\nno-resolv\npid-file=\nlog-facility=-\n");
    conf.push_str("quiet-dhcp\nquiet-dhcp6\nquiet-ra\n");
    if let Some(user) = place.user {
        let _ = writeln!(conf, "user={user}");
    }
    // The cluster assigns all addresses of these networks, so a guest that asks for another address is refused at once.
    // `no-ping`: checking first whether an address answers would take three seconds.
    conf.push_str("dhcp-authoritative\nno-ping\ndhcp-lease-max=1000000\n");
    let _ = writeln!(conf, "leasefile-ro\ndhcp-script={}\nscript-on-renewal", place.script.display());
    let _ = writeln!(conf, "dhcp-hostsdir={}", place.hosts_dir.display());
    // Guests in two networks may have the same host name, so names are compared with their domains.
    conf.push_str("dhcp-fqdn\ndomain=pvc.internal\n");
    if family == Family::V4 {
        // A NIC is identified by its MAC address. The client identifier that a guest sends comes from its disk, and a
        // copied disk has the same one.
        conf.push_str("dhcp-ignore-clid\n");
        // x86-64 UEFI, by RFC 4578 and by what its firmware really sends.
        conf.push_str("dhcp-match=set:uefi,option:client-arch,7\ndhcp-match=set:uefi,option:client-arch,9\n");
    } else {
        let _ = writeln!(conf, "dhcp-duid={ENTERPRISE},{}", pairs(&plan.cluster.to_be_bytes()));
    }
    conf
}

/// The server's identifier in the format of the lease file: type 2, the enterprise number, the cluster (RFC 8415
/// section 11.3). It is the same on all coordinators, so that a guest can renew its lease with the next primary.
pub(super) fn duid(plan: &HostPlan) -> String {
    let mut bytes = vec![0, 2];
    bytes.extend(ENTERPRISE.to_be_bytes());
    bytes.extend(plan.cluster.to_be_bytes());
    pairs(&bytes)
}

fn pairs(bytes: &[u8]) -> String {
    let pairs: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    pairs.join(":")
}

fn section4(
    network: &Network,
    managed: &Managed,
    subnet: &Subnet,
    gateway: IpAddr,
    mtu: Option<u32>,
) -> Result<Option<String>, String> {
    let IpNet::V4(net) = subnet.subnet else { return Ok(None) };
    let (tag, bridge) = (format!("n{}", network.vni), network.vni.bridge());
    let mut text = format!("interface={bridge}\n");
    match &subnet.dhcp {
        Some(DhcpRange { first: IpAddr::V4(first), last: IpAddr::V4(last), lease_seconds }) => {
            let most = u32::try_from(lent_at_most(managed) - 1).unwrap_or(0);
            let last = Ipv4Addr::from(first.to_bits().saturating_add(most)).min(*last);
            let _ = writeln!(text, "dhcp-range=set:{tag},{first},{last},{},{lease_seconds}", net.netmask());
        }
        None if managed.reservations.iter().any(|one| one.ipv4.is_some()) => {
            let (first, mask) = (net.network(), net.netmask());
            let _ = writeln!(text, "dhcp-range=set:{tag},{first},static,{mask},{LEASE_SECONDS_DEFAULT}");
            // Do not answer other clients: another server may serve them.
            let _ = writeln!(text, "dhcp-ignore=tag:{bridge},tag:!known");
        }
        _ => return Ok(None),
    }
    check_domain(&managed.domain)?;
    let _ = writeln!(text, "domain={},{net}", managed.domain);
    let _ = writeln!(text, "dhcp-option=tag:{tag},option:router,{gateway}");
    option(&mut text, &tag, "option:dns-server", &servers(&managed.name_servers, gateway));
    option(&mut text, &tag, "option:ntp-server", &of_family(&managed.ntp_servers, gateway));
    if let Some(mtu) = mtu {
        let _ = writeln!(text, "dhcp-option=tag:{tag},option:mtu,{mtu}");
    }
    if let Some(NetworkBoot { server, file, uefi_file }) = &managed.boot {
        for (firmware, file) in
            [("!uefi", file), ("uefi", uefi_file)].iter().filter(|(_, file)| !file.is_empty())
        {
            let _ = writeln!(text, "dhcp-boot=tag:{tag},tag:{firmware},{file},,{server}");
        }
    }
    Ok(Some(text))
}

fn section6(
    network: &Network,
    managed: &Managed,
    subnet: &Subnet,
    gateway: IpAddr,
) -> Result<Option<String>, String> {
    let (IpNet::V6(net), IpAddr::V6(router)) = (subnet.subnet, gateway) else { return Ok(None) };
    check_domain(&managed.domain)?;
    let tag = format!("n{}", network.vni);
    let mut text = format!("interface={}\n", network.vni.bridge());
    match &subnet.dhcp {
        Some(DhcpRange { first: IpAddr::V6(first), last: IpAddr::V6(last), lease_seconds }) => {
            let prefix = net.prefix_len().max(PREFIX_V6);
            let part = Ipv6Net::new(*first, prefix).map_err(|error| error.to_string())?.trunc();
            if !part.contains(last) || !part.contains(&router) {
                return Err(format!(
                    "the DHCPv6 addresses {first} to {last} are not in the /{PREFIX_V6} of the gateway \
                     {router}: choose others with `pvc network modify {}`",
                    network.vni
                ));
            }
            let most = u128::try_from(lent_at_most(managed) - 1).unwrap_or(0);
            let last = Ipv6Addr::from(first.to_bits().saturating_add(most)).min(*last);
            // Who has a reservation gets that address alone. Were the range open to them too, they would also get what was lent to
            // a client of the same identity, which guests of copied disks are.
            let _ = writeln!(text, "dhcp-range=tag:!known,set:{tag},{first},{last},{prefix},{lease_seconds}");
            let _ = writeln!(text, "dhcp-range=set:{tag},{first},static,{prefix},{lease_seconds}");
        }
        // Without a range there are no dynamic leases. Guests that make their own addresses ask only for the other
        // settings.
        _ => {
            let part = Ipv6Net::new(router, net.prefix_len().max(PREFIX_V6))
                .map_err(|error| error.to_string())?
                .trunc();
            let (first, prefix) = (part.network(), part.prefix_len());
            let _ = writeln!(text, "dhcp-range=set:{tag},{first},static,{prefix},{LEASE_SECONDS_DEFAULT}");
        }
    }
    if net.prefix_len() >= PREFIX_V6 {
        let _ = writeln!(text, "domain={},{net}", managed.domain);
    } else {
        let _ = writeln!(text, "domain={},{}/{PREFIX_V6}", managed.domain, first_address(router));
    }
    let bracketed =
        |all: Vec<IpAddr>| all.into_iter().map(|address| format!("[{address}]")).collect::<Vec<_>>();
    option(&mut text, &tag, "option6:dns-server", &bracketed(servers(&managed.name_servers, gateway)));
    option(&mut text, &tag, "option6:ntp-server", &bracketed(of_family(&managed.ntp_servers, gateway)));
    option(&mut text, &tag, "option6:domain-search", &[&managed.domain]);
    Ok(Some(text))
}

/// The maximum number of dynamic addresses per range. The store must have room for all leases, because a lease that is
/// not stored could be given to a second guest. Of a longer range only the beginning is used.
fn lent_at_most(managed: &Managed) -> usize {
    let reserved = managed
        .reservations
        .iter()
        .map(|one| usize::from(one.ipv4.is_some()) + usize::from(one.ipv6.is_some()));
    let ranges = managed.subnets().filter(|subnet| subnet.dhcp.is_some()).count().max(1);
    (LEASES_OF_NETWORK_MAX.saturating_sub(reserved.sum()) / ranges).max(1)
}

/// A warning for each IPv4 range in which no address is left.
pub(super) fn full_ranges(plan: &HostPlan, now: Timestamp) -> Vec<String> {
    let leased = plan.leases.iter().filter(|lease| lease.expires > now).map(|lease| lease.address);
    let fixed = plan.fixed_addresses.iter().map(|fixed| fixed.address);
    let reservations = plan
        .networks
        .iter()
        .filter_map(|network| network.managed())
        .flat_map(|managed| &managed.reservations);
    let reserved = reservations.filter_map(|reservation| reservation.ipv4.map(IpAddr::V4));
    let forwarded = plan.networks.iter().filter_map(|network| network.managed()).flat_map(forwarded_in_range);
    let taken: BTreeSet<IpAddr> = leased.chain(fixed).chain(reserved).chain(forwarded).collect();
    let mut warnings = Vec::new();
    for network in &plan.networks {
        let Some(managed) = network.managed() else { continue };
        let range = managed.ipv4.as_ref().and_then(|subnet| subnet.dhcp.as_ref());
        let Some(DhcpRange { first: IpAddr::V4(first), last: IpAddr::V4(last), .. }) = range else {
            continue;
        };
        let mut offered = (*first..=*last).take(lent_at_most(managed));
        if offered.all(|address| taken.contains(&IpAddr::V4(address))) {
            warnings.push(format!(
                "the DHCP range of network {} is full, so new VMs get no address",
                network.vni
            ));
        }
    }
    warnings
}

/// The first address of the /64 that contains this address.
fn first_address(address: Ipv6Addr) -> Ipv6Addr {
    Ipv6Net::new(address, PREFIX_V6).map_or(address, |net| net.network())
}

fn option(text: &mut String, tag: &str, name: &str, values: &[impl ToString]) {
    if values.is_empty() {
        return;
    }
    let values: Vec<String> = values.iter().map(ToString::to_string).collect();
    let _ = writeln!(text, "dhcp-option=tag:{tag},{name},{}", values.join(","));
}

/// The servers with the address family of `gateway`.
fn of_family(servers: &[IpAddr], gateway: IpAddr) -> Vec<IpAddr> {
    servers.iter().copied().filter(|server| server.is_ipv4() == gateway.is_ipv4()).collect()
}

pub(super) fn servers(name_servers: &[IpAddr], gateway: IpAddr) -> Vec<IpAddr> {
    if name_servers.is_empty() { vec![gateway] } else { of_family(name_servers, gateway) }
}

/// The domain is written into a file that all networks share, so an invalid one would break them all.
fn check_domain(domain: &str) -> Result<(), String> {
    let fits = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    if domain.split('.').all(fits) { Ok(()) } else { Err(format!("{domain:?} is not a valid domain")) }
}

fn hosts(family: Family, vni: Vni, managed: &Managed) -> Vec<(String, String)> {
    let host = |reservation: &pvc_model::network::Reservation| {
        let address = match family {
            Family::V4 => reservation.ipv4?.to_string(),
            Family::V6 => format!("[{}]", reservation.ipv6?),
        };
        let file = format!("{vni}-{}", reservation.mac.to_string().replace(':', ""));
        // With its domain, a host name is always read as a name. Alone, dnsmasq would read `ignore`, `infinite`, `100`
        // or `3d` as keywords.
        let name = format!("{}.{}", reservation.hostname, managed.domain);
        // Except if both together are an IPv4 address, like "10" in the domain "1.0.7".
        let name = if name.parse::<Ipv4Addr>().is_ok() { String::new() } else { format!(",{name}") };
        Some((file, format!("{},{address}{name}\n", reservation.mac)))
    };
    managed.reservations.iter().filter_map(host).collect()
}

/// dnsmasq leases no address that is reserved, so each fixed or forwarded address is reserved for a client that does not exist.
///
/// A NIC keeps a lease of its own fixed address. A forwarded address that is leased is reserved for that NIC, because dnsmasq
/// would offer it to others between the end of the lease and its return from the cluster.
fn exclusions(family: Family, plan: &HostPlan, vni: Vni, managed: &Managed) -> Vec<(String, String)> {
    let fixed =
        || plan.fixed_addresses.iter().filter(|fixed| fixed.network == vni && family.has(fixed.address));
    let lessee = |address: IpAddr| {
        plan.leases.iter().find(|lease| lease.address == address).and_then(|lease| lease.mac)
    };
    let mut clients: BTreeMap<IpAddr, Option<Mac>> = fixed().map(|fixed| (fixed.address, None)).collect();
    for own in fixed().filter(|fixed| lessee(fixed.address) == Some(fixed.mac)) {
        clients.remove(&own.address);
    }
    // dnsmasq would choose any of a NIC's two reservations.
    let has_no_reservation =
        |mac: &Mac| !managed.reservations.iter().any(|one| one.mac == *mac && one.ipv4.is_some());
    for address in forwarded_in_range(managed).filter(|address| family.has(*address)) {
        clients.entry(address).or_insert_with(|| lessee(address).filter(has_no_reservation));
    }
    for address in managed.reservations.iter().flat_map(|reservation| reservation.addresses()) {
        clients.remove(&address);
    }
    let exclusion = |(address, mac): (IpAddr, Option<Mac>)| {
        let file = format!("fixed-{}", AddressLease::name(vni, address));
        let client = mac.map_or_else(|| format!("id:{file}"), |mac| mac.to_string());
        let address = if address.is_ipv4() { address.to_string() } else { format!("[{address}]") };
        (file, format!("{client},{address}\n"))
    };
    clients.into_iter().map(exclusion).collect()
}

/// The addresses of the DHCP range that a port forward or an external IP leads to.
fn forwarded_in_range(managed: &Managed) -> impl Iterator<Item = IpAddr> {
    let range = managed.ipv4.as_ref().and_then(|subnet| subnet.dhcp.as_ref());
    let targets = managed.translation.targets();
    targets.filter(move |address| range.is_some_and(|range| (range.first..=range.last).contains(address)))
}
