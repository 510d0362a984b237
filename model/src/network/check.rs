//! Checks the parts of a network that are independent of other objects: kind and number, MTU, domain,
//! addresses and reservations. Firewall rules are checked by [`super::check_acl`], and conflicts with other
//! objects by [`super::conflict`].

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::check_acl::check_acl;
use super::check_translation::check_translation;
use super::host::PORT_PREFIX;
use super::{DhcpRange, Managed, Network, NetworkKind, Reservation, Subnet, VLAN_MAX};
use crate::name::Name;
use crate::rejection::{Rejection, RejectionKind};

/// The largest size of a stored network. The store accepts 256 KiB, and its own data need some of that.
pub const NETWORK_BYTES_MAX: usize = 250 << 10;
/// The largest number of name servers, and of time servers, in one network.
pub const SERVERS_MAX: usize = 8;
/// The longest domain, in characters. With a label before it, it must still be a valid DNS name (RFC 1035
/// section 2.3.4).
pub const DOMAIN_LENGTH_MAX: usize = 189;
/// The MTU in bytes. Every host must accept packets of 576 bytes (RFC 791).
pub const MTU_RANGE: std::ops::RangeInclusive<u32> = 576..=65_535;
/// The smallest MTU with IPv6 (RFC 8200 section 5).
pub const MTU_IPV6_MIN: u32 = 1280;
/// The duration of a DHCP lease in seconds.
pub const LEASE_SECONDS_RANGE: std::ops::RangeInclusive<u32> = 120..=31_536_000;
/// Allowed lengths of prefixes.
const PREFIX_V4_RANGE: std::ops::RangeInclusive<u8> = 8..=30;
const PREFIX_V6_RANGE: std::ops::RangeInclusive<u8> = 16..=126;
/// The room for the name of a boot file in a DHCP message, with its final zero byte.
const BOOT_FILE_BYTES: usize = 128;
/// The longest name of a network device (IFNAMSIZ without the final zero byte).
const DEVICE_LENGTH_MAX: usize = 15;

/// Refuses a network that can't be valid.
pub fn check_network(network: &Network) -> Result<(), Rejection> {
    let check = Check { subject: network.subject() };
    let spec = &network.spec;
    check.description(&spec.description)?;
    if let Some(mtu) = spec.mtu {
        let (least, most) = MTU_RANGE.into_inner();
        if !MTU_RANGE.contains(&mtu) {
            return check.invalid("mtu-range", format!("the MTU is {least} to {most} bytes, not {mtu}"));
        }
    }
    match &spec.kind {
        NetworkKind::Managed(managed) => {
            check.managed(managed)?;
            if let Some(mtu) = spec.mtu.filter(|mtu| managed.ipv6.is_some() && *mtu < MTU_IPV6_MIN) {
                let detail = format!("with IPv6 the MTU is at least {MTU_IPV6_MIN} bytes, not {mtu}");
                return check.invalid("mtu-range", detail);
            }
        }
        NetworkKind::Bridged { device } => {
            if network.vni.get() > VLAN_MAX {
                let detail = format!("the number of a bridged network is its VLAN, 1 to {VLAN_MAX}");
                return check.invalid("vlan-range", detail);
            }
            device.iter().try_for_each(|device| check.device(device))?;
        }
    }
    let bytes = size(network);
    if bytes > NETWORK_BYTES_MAX {
        let detail = format!(
            "with all its reservations and rules it would take about {} KiB, and {} are the most",
            bytes.div_ceil(1024),
            NETWORK_BYTES_MAX >> 10
        );
        return Err(Rejection::new(RejectionKind::Exhausted, "network-at-most", check.subject, detail)
            .help("join rules: one rule takes several addresses and ports; or split the network"));
    }
    Ok(())
}

struct Check {
    subject: String,
}

impl Check {
    fn invalid<T>(&self, rule: &'static str, detail: impl Into<String>) -> Result<T, Rejection> {
        Err(Rejection::invalid(rule, &self.subject, detail))
    }

    fn description(&self, description: &Name) -> Result<(), Rejection> {
        let text = description.as_str();
        if text.contains('.') {
            return self
                .invalid("network-description", format!("{text:?}: a description can't contain dots"));
        }
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            let detail =
                format!("{text:?}: a description can't be a number, because networks have numbers too");
            return self.invalid("network-description", detail);
        }
        Ok(())
    }

    fn device(&self, device: &str) -> Result<(), Rejection> {
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        if device.is_empty() || device.len() > DEVICE_LENGTH_MAX || !device.chars().all(fits) {
            let detail = format!(
                "{:?} is not the name of a network device: 1 to {DEVICE_LENGTH_MAX} letters, digits, '.', '-' and '_'",
                device.chars().take(32).collect::<String>()
            );
            return self.invalid("device-name", detail);
        }
        if ["vmbr", "vxlan", "vlan", PORT_PREFIX].iter().any(|ours| device.starts_with(ours)) {
            return self.invalid("device-name", format!("{device} is a name that the cluster uses itself"));
        }
        Ok(())
    }

    fn managed(&self, managed: &Managed) -> Result<(), Rejection> {
        self.domain(&managed.domain)?;
        self.servers("name servers", &managed.name_servers)?;
        self.servers("time servers", &managed.ntp_servers)?;
        self.boot(managed)?;
        if managed.ipv4.is_none() && managed.ipv6.is_none() {
            let detail = "a managed network has an IPv4 or an IPv6 subnet, or both";
            return self.invalid("subnet-needed", detail);
        }
        for (subnet, v6) in [(&managed.ipv4, false), (&managed.ipv6, true)] {
            let Some(subnet) = subnet else { continue };
            if matches!(subnet.subnet, IpNet::V6(_)) != v6 {
                let family = if v6 { "IPv6" } else { "IPv4" };
                return self.invalid("subnet-family", format!("{} is not an {family} subnet", subnet.subnet));
            }
            self.subnet(subnet)?;
        }
        self.reservations(managed)?;
        check_translation(&self.subject, managed)?;
        check_acl(&self.subject, &managed.acl)
    }

    fn boot(&self, managed: &Managed) -> Result<(), Rejection> {
        let Some(boot) = &managed.boot else { return Ok(()) };
        // DHCP has 128 bytes for it. The other characters mean something in dnsmasq's configuration.
        let fits = |c: char| c.is_ascii_alphanumeric() || "-_./:?=&%+~".contains(c);
        let is_good = |file: &String| file.len() < BOOT_FILE_BYTES && file.chars().all(fits);
        if (boot.file.is_empty() && boot.uefi_file.is_empty())
            || ![&boot.file, &boot.uefi_file].into_iter().all(is_good)
        {
            let detail = "the boot server needs the name of a file, with up to 127 letters, digits and - _ . / : ? = & % + ~";
            return self.invalid("boot-file", detail);
        }
        if !is_host(boot.server.into()) {
            return self.invalid("boot-server", format!("{} is not the address of a server", boot.server));
        }
        if managed.ipv4.as_ref().is_none_or(|subnet| subnet.dhcp.is_none()) && managed.reservations.is_empty()
        {
            return self.invalid(
                "boot-needs-dhcp",
                "DHCP tells VMs of the boot server, and the network has no DHCP for IPv4",
            );
        }
        Ok(())
    }

    fn domain(&self, domain: &str) -> Result<(), Rejection> {
        if domain.is_empty() {
            let detail = "domain must be set: the DNS domain of its guests, as in lan.example.org";
            return self.invalid("domain-name", detail);
        }
        let label = |label: &str| label.parse::<Name>().is_ok();
        let whole = domain.len() <= DOMAIN_LENGTH_MAX && domain.split('.').all(label);
        if !whole {
            let shown: String = domain.chars().take(64).collect();
            let detail = format!(
                "{shown:?} is not a valid domain: labels of a-z, 0-9 and '-' joined by dots, at most {DOMAIN_LENGTH_MAX} characters"
            );
            return self.invalid("domain-name", detail);
        }
        if domain == "arpa" || domain.ends_with(".arpa") {
            return self.invalid("domain-name", "the cluster creates reverse zones from the subnets");
        }
        Ok(())
    }

    fn servers(&self, what: &str, servers: &[IpAddr]) -> Result<(), Rejection> {
        if servers.len() > SERVERS_MAX {
            let detail = format!("at most {SERVERS_MAX} {what}, not {}", servers.len());
            return self.invalid("servers-at-most", detail);
        }
        match servers.iter().find(|server| !is_host(**server)) {
            Some(server) => {
                self.invalid("server-address", format!("{what}: {server} is not the address of a host"))
            }
            None => Ok(()),
        }
    }

    fn subnet(&self, subnet: &Subnet) -> Result<(), Rejection> {
        let net = subnet.subnet;
        let range = if net.addr().is_ipv4() { PREFIX_V4_RANGE } else { PREFIX_V6_RANGE };
        if !range.contains(&net.prefix_len()) {
            let (least, most) = range.into_inner();
            let detail = format!("{net}: the length of the prefix is {least} to {most}");
            return self.invalid("prefix-length", detail);
        }
        if net.trunc() != net {
            return self.invalid(
                "subnet-bits",
                format!("{net} has bits beyond its prefix: {} has none", net.trunc()),
            );
        }
        if let Some(special) = special_nets().into_iter().find(|special| overlap(*special, net)) {
            let detail = format!("{net} overlaps {special}, which is reserved");
            return self.invalid("subnet-special", detail);
        }
        if let Some(gateway) = subnet.gateway {
            self.inside(net, gateway, "gateway", "the gateway")?;
        }
        let Some(dhcp) = &subnet.dhcp else { return Ok(()) };
        self.dhcp(subnet, dhcp)
    }

    fn dhcp(&self, subnet: &Subnet, dhcp: &DhcpRange) -> Result<(), Rejection> {
        let DhcpRange { first, last, lease_seconds } = *dhcp;
        self.inside(subnet.subnet, first, "dhcp-range", "the first address for DHCP")?;
        self.inside(subnet.subnet, last, "dhcp-range", "the last address for DHCP")?;
        if first > last {
            let detail = format!("the addresses for DHCP end at {last}, before they begin at {first}");
            return self.invalid("dhcp-range", detail);
        }
        let Some(gateway) = subnet.gateway else {
            let detail = format!("{}: DHCP needs a gateway, and there is none", subnet.subnet);
            return Err(Rejection::invalid("dhcp-needs-gateway", &self.subject, detail)
                .help("set a gateway, or omit DHCP"));
        };
        if (first..=last).contains(&gateway) {
            let detail = format!("the gateway {gateway} is among the addresses for DHCP, {first} to {last}");
            return self.invalid("dhcp-range", detail);
        }
        if !LEASE_SECONDS_RANGE.contains(&lease_seconds) {
            let (least, most) = LEASE_SECONDS_RANGE.into_inner();
            let detail = format!("a DHCP lease lasts {least} to {most} seconds, not {lease_seconds}");
            return self.invalid("lease-range", detail);
        }
        Ok(())
    }

    /// Checks that a host in `net` can have this address.
    fn inside(&self, net: IpNet, address: IpAddr, rule: &'static str, what: &str) -> Result<(), Rejection> {
        match host_problem(net, address) {
            Some(problem) => self.invalid(rule, format!("{what}, {address}, {problem}")),
            None => Ok(()),
        }
    }

    fn reservations(&self, managed: &Managed) -> Result<(), Rejection> {
        let (mut macs, mut hostnames, mut addresses) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for reservation in &managed.reservations {
            let name = &reservation.hostname;
            if name.as_str().contains('.') {
                let detail = format!("{name}: a hostname is one label; the network's domain follows it");
                return self.invalid("hostname", detail);
            }
            if !macs.insert(reservation.mac) {
                let detail = format!("the NIC {} already has a reservation", reservation.mac);
                return self.twice(managed, reservation, detail);
            }
            if !hostnames.insert(name) {
                return self.twice(managed, reservation, format!("the name {name} is already reserved"));
            }
            if reservation.addresses().next().is_none() {
                let detail = format!("{name}: a reservation needs an IPv4 or an IPv6 address, or both");
                return self.invalid("reservation-address", detail);
            }
            for address in reservation.addresses() {
                if !addresses.insert(address) {
                    return self.twice(managed, reservation, format!("{address} is already reserved"));
                }
                self.reserved(managed, name, address)?;
            }
        }
        Ok(())
    }

    fn reserved(&self, managed: &Managed, name: &Name, address: IpAddr) -> Result<(), Rejection> {
        let subnet = if address.is_ipv4() { &managed.ipv4 } else { &managed.ipv6 };
        let what = format!("the reserved address of {name}");
        let Some(subnet) = subnet else {
            let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
            let detail = format!("{what}, {address}, is in no subnet: the network has no {family}");
            return self.invalid("reservation-address", detail);
        };
        match guest_problem(subnet, address) {
            Some(problem) => self.invalid("reservation-address", format!("{what}, {address}, {problem}")),
            None => Ok(()),
        }
    }

    /// Refuses `second`, because another reservation has the same MAC, name or address.
    fn twice(&self, managed: &Managed, second: &Reservation, detail: String) -> Result<(), Rejection> {
        let shares = |one: &&Reservation| {
            *one != second
                && (one.mac == second.mac
                    || one.hostname == second.hostname
                    || one.addresses().any(|address| second.addresses().any(|other| other == address)))
        };
        let by =
            managed.reservations.iter().find(shares).map(|one| format!(", for {one}")).unwrap_or_default();
        Err(Rejection::new(
            RejectionKind::AlreadyExists,
            "reservation-once",
            &self.subject,
            format!("{detail}{by}"),
        )
        .help("pvc network dhcp list shows them; remove that one first"))
    }
}

/// Addresses that no client network may have: unspecified, loopback, link-local (including the metadata
/// service), multicast, and reserved ones (RFC 6890).
fn special_nets() -> [IpNet; 9] {
    [
        "0.0.0.0/8",
        "127.0.0.0/8",
        "169.254.0.0/16",
        "224.0.0.0/4",
        "240.0.0.0/4",
        "::/16",
        "64:ff9b::/96",
        "fe80::/10",
        "ff00::/8",
    ]
    .map(|net| net.parse().unwrap_or_else(|_| unreachable!("these are networks")))
}

/// Whether two networks have an address in common. One of them then contains the other.
pub fn overlap(one: IpNet, other: IpNet) -> bool {
    one.contains(&other) || other.contains(&one)
}

/// Why no host in `net` can have `address`, such as "is the broadcast address of 10.1.0.0/24". None: a host
/// can have it.
fn host_problem(net: IpNet, address: IpAddr) -> Option<String> {
    match () {
        () if !net.contains(&address) => Some(format!("is not in {net}")),
        () if address == net.network() => Some(format!("is the address of {net} itself")),
        () if address.is_ipv4() && address == net.broadcast() => {
            Some(format!("is the broadcast address of {net}"))
        }
        () => None,
    }
}

/// Like `host_problem`, for guests. They also can't have the gateway's address.
pub fn guest_problem(subnet: &Subnet, address: IpAddr) -> Option<String> {
    let gateway = || (subnet.gateway == Some(address)).then(|| "is the gateway's".to_owned());
    host_problem(subnet.subnet, address).or_else(gateway)
}

/// Whether the address can belong to a host in some network.
pub fn is_host(address: IpAddr) -> bool {
    let whole = matches!(address, IpAddr::V4(v4) if v4.is_broadcast());
    !(address.is_unspecified() || address.is_loopback() || address.is_multicast() || whole)
}

/// An upper limit for the size of the stored network: its texts, plus what protobuf adds for each field.
pub fn size(network: &Network) -> usize {
    /// Tag and length of a field, or a number.
    const FIELD: usize = 8;
    /// An address with a prefix, as text.
    const NET: usize = 44 + FIELD;
    let Some(managed) = network.managed() else { return 1024 };
    let reservation = |one: &Reservation| one.hostname.as_str().len() + 17 + 2 * NET + 4 * FIELD;
    let servers = (managed.name_servers.len() + managed.ntp_servers.len()) * NET;
    let reserved: usize = managed.reservations.iter().map(reservation).sum();
    let rules: usize = managed.acl.rules.iter().map(|rule| rule.size(FIELD, NET)).sum();
    let translation = &managed.translation;
    let forwards: usize =
        translation.forwards.iter().map(|one| one.name.as_str().len() + 2 * NET + 5 * FIELD).sum();
    let addresses = translation.addresses.len() * (2 * NET + FIELD);
    let boot = managed.boot.as_ref().map_or(0, |boot| boot.file.len() + boot.uefi_file.len() + NET);
    1024 + boot + managed.domain.len() + servers + reserved + rules + forwards + addresses
}
