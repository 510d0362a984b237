//! The networks of a Python PVC. They keep their numbers, so their bridges keep their names.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use ipnet::IpNet;
use pvc_model::command::NetworkCommand;
use pvc_model::network::{DhcpRange, LEASE_SECONDS_DEFAULT, Managed, NetworkKind, NetworkSpec, Subnet, Vni};
use pvc_model::{Name, Rejection};
use pvc_proto::convert::parse_subnet;

use super::tree::Key;
use super::vms::OldVm;
use super::{Part, Site, option, reservations, rules};
use crate::machine::{is_true, number};
use crate::report::Report;
use crate::unreadable;

const NAMED_VMS_MAX: usize = 8;

pub(super) struct OldNetwork<'t> {
    pub key: Key<'t>,
}

impl<'t> OldNetwork<'t> {
    pub fn of(key: Key<'t>) -> Self {
        OldNetwork { key }
    }

    pub fn bridge(&self) -> String {
        format!("vmbr{}", self.key.name())
    }

    /// By which an option may name it.
    pub fn names(&self) -> [String; 3] {
        [self.key.name().to_owned(), self.key.text().to_owned(), self.bridge()]
    }

    /// The network that takes its place.
    pub fn mapped<'s>(&self, site: &Site<'s>) -> Option<&'s str> {
        self.names().iter().find_map(|name| option(&site.request.networks, name))
    }

    /// `chosen`: the UUIDs of the VMs that are imported.
    pub fn plan(&self, site: &Site<'_>, chosen: &BTreeSet<&str>) -> Part {
        Part::new(format!("network/{}", self.key.name())).with(|part| {
            if let Some(new) = self.mapped(site) {
                part.report.dropped(
                    "network",
                    format_args!("its NICs go to {}", if new.is_empty() { "no network" } else { new }),
                );
                return Ok(());
            }
            let vni: Vni = self.key.name().parse().map_err(|error| unreadable(format!("{error}")))?;
            let mut report = Report::default();
            let mut spec = self.spec(site, &mut report)?;
            self.warn_of_two_gateways(site, chosen, &spec, &mut part.report);
            if let Some(present) = site.world.networks.get(&vni.name()) {
                if subnets(&present.spec) != subnets(&spec) {
                    let detail = format!("{} is another network with this number", present.called());
                    return Err(Rejection::precondition("vni-taken", "", detail)
                        .help(format!("create one for it, and import with --network {vni}=NEW")));
                }
                part.report.kept("network", "it is here already, and stays as it is");
                return Ok(());
            }
            part.report.settings = report.settings;
            if let NetworkKind::Managed(managed) = &mut spec.kind {
                managed.reservations =
                    reservations::read(&self.key, managed.ipv4.as_ref(), site, &mut part.report);
                managed.acl = rules::read(
                    &self.key.child("firewall_rules"),
                    site.request.rule_order(),
                    &mut part.report,
                );
            }
            part.command = Some(NetworkCommand::CreateNetwork { vni, spec: Box::new(spec) }.into());
            Ok(())
        })
    }

    fn warn_of_two_gateways(
        &self,
        site: &Site<'_>,
        chosen: &BTreeSet<&str>,
        spec: &NetworkSpec,
        report: &mut Report,
    ) {
        let bridge = self.bridge();
        let is_left = |vm: &&OldVm<'_>| {
            vm.bridges.contains(&bridge)
                && !vm.is_skipped()
                && !vm.is_here(site)
                && !chosen.contains(vm.key.name())
        };
        let left: Vec<&str> = site.vms.iter().filter(is_left).map(OldVm::title).take(NAMED_VMS_MAX).collect();
        if subnets(spec).is_some() && !left.is_empty() {
            report.advice.push(format!(
                "Network {} is not connected to that of the old cluster, which still has VMs in it, such as {}. Import them too.",
                self.key.name(),
                left.join(", ")
            ));
        }
    }

    /// The Python PVC lets networks share a description and a domain. The first one keeps it.
    fn is_first_with(&self, site: &Site<'_>, name: impl Fn(&Key<'_>) -> Option<String>) -> bool {
        let own = name(&self.key);
        site.networks
            .iter()
            .find(|other| name(&other.key) == own)
            .is_none_or(|first| first.key.name() == self.key.name())
    }

    fn spec(&self, site: &Site<'_>, report: &mut Report) -> Result<NetworkSpec, Rejection> {
        let key = &self.key;
        let label = |key: &Key<'_>| {
            let name = Name::resembling(&key.text().replace('.', "-"))?.to_string();
            name.contains(|c: char| !c.is_ascii_digit()).then_some(name)
        };
        let description = label(key)
            .filter(|_| self.is_first_with(site, label))
            .unwrap_or_else(|| format!("net{}", key.name()));
        report.compare("description", key.text(), &description);
        let mtu = Some(key.get("mtu"))
            .filter(|mtu| !mtu.is_empty())
            .map(|mtu| number::<u32>("mtu", mtu))
            .transpose()?;
        mtu.iter().for_each(|mtu| report.kept("MTU", mtu));
        let kind = match key.get("nettype") {
            "bridged" => {
                report.kept("type", format_args!("bridged, VLAN {} on the hosts' bridge_device", key.name()));
                NetworkKind::Bridged { device: None }
            }
            "managed" => NetworkKind::Managed(self.managed(site, &description, report)?),
            other => return Err(unreadable(format!("its type is {other:?}, not managed or bridged"))),
        };
        Ok(NetworkSpec {
            description: description.parse().map_err(|error| unreadable(format!("{error}")))?,
            mtu,
            kind,
        })
    }

    fn managed(&self, site: &Site<'_>, description: &str, report: &mut Report) -> Result<Managed, Rejection> {
        let key = &self.key;
        let domain_of = |key: &Key<'_>| {
            let labels: Vec<String> = key
                .get("domain")
                .split('.')
                .filter_map(Name::resembling)
                .map(|label| label.to_string())
                .collect();
            (key.get("nettype") == "managed" && !labels.is_empty()).then(|| labels.join("."))
        };
        let domain = match domain_of(key) {
            Some(domain) if self.is_first_with(site, domain_of) => domain,
            shared => format!("{description}.{}", shared.as_deref().unwrap_or("internal")),
        };
        report.compare("domain", key.get("domain"), &domain);
        if !key.get("name_servers").is_empty() {
            report.dropped(
                "name servers",
                format_args!("the zone's NS records name the coordinators, not {}", key.get("name_servers")),
            );
        }
        let (mut ipv4, mut ipv6) = (self.subnet("ip4", report)?, self.subnet("ip6", report)?);
        let has_dhcp4 = is_true(key.get("dhcp4_flag"));
        if let Some(subnet) = ipv4.as_mut().filter(|_| has_dhcp4) {
            let (first, last) = (parsed(key, "dhcp4_start")?, parsed(key, "dhcp4_end")?);
            subnet.dhcp = Some(range(first, last, subnet.gateway, report));
            report.dropped("time server", "DHCP no longer names the gateway; if the coordinators serve NTP: pvc network modify --ntp-server");
        }
        if let Some(subnet) = ipv6.as_mut().filter(|subnet| subnet.gateway.is_some()) {
            match (is_true(key.get("dhcp6_flag")), has_dhcp4, subnet.subnet) {
                (true, false, IpNet::V6(net)) => {
                    let first = Ipv6Addr::from_bits(net.network().to_bits().saturating_add(2));
                    let last = Ipv6Addr::from_bits(net.network().to_bits() | u128::from(u64::MAX))
                        .min(net.broadcast());
                    subnet.dhcp = Some(range(first.into(), last.into(), subnet.gateway, report));
                    report.dropped(
                        "DHCPv6 leases",
                        "they are not in the backup, so guests may get other addresses",
                    );
                }
                (true, ..) => report.kept("IPv6 addresses", "by SLAAC"),
                (false, ..) => report.changed(
                    "IPv6 addresses",
                    "the gateway now advertises its prefix, so guests may add an address",
                ),
            }
        }
        Ok(Managed {
            domain,
            name_servers: Vec::new(),
            ntp_servers: Vec::new(),
            boot: None,
            ipv4,
            ipv6,
            reservations: Vec::new(),
            acl: Default::default(),
            translation: Default::default(),
            management: false,
        })
    }

    fn subnet(&self, family: &str, report: &mut Report) -> Result<Option<Subnet>, Rejection> {
        let (network, gateway) = (format!("{family}_network"), format!("{family}_gateway"));
        if self.key.get(&network).is_empty() {
            return Ok(None);
        }
        let subnet = parsed::<IpNet>(&self.key, &network)?.trunc();
        let gateway = (!self.key.get(&gateway).is_empty())
            .then(|| parsed::<IpAddr>(&self.key, &gateway))
            .transpose()?;
        report.kept(
            "subnet",
            gateway.map_or_else(|| subnet.to_string(), |gateway| format!("{subnet}, gateway {gateway}")),
        );
        Ok(Some(Subnet { subnet, gateway, dhcp: None }))
    }
}

/// None: it is bridged.
fn subnets(spec: &NetworkSpec) -> Option<Vec<IpNet>> {
    let NetworkKind::Managed(managed) = &spec.kind else { return None };
    Some(managed.subnets().map(|it| it.subnet).collect())
}

fn parsed<T: FromStr>(key: &Key<'_>, name: &str) -> Result<T, Rejection> {
    parse_subnet(key.get(name))
        .map_err(|_| unreadable(format!("its {name} is no address: {:?}", key.get(name))))
}

/// Here a range can't contain the gateway. Its larger side stays.
fn range(first: IpAddr, last: IpAddr, gateway: Option<IpAddr>, report: &mut Report) -> DhcpRange {
    let bits = |address: IpAddr| match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    };
    let address =
        |bits: u128| if first.is_ipv4() { IpAddr::V4((bits as u32).into()) } else { IpAddr::V6(bits.into()) };
    let is_inside = |gateway: &IpAddr| {
        first.is_ipv4() == last.is_ipv4() && first < last && (first..=last).contains(gateway)
    };
    let (from, to) = match gateway.filter(is_inside).map(bits) {
        None => (first, last),
        Some(gateway) if gateway - bits(first) < bits(last) - gateway => (address(gateway + 1), last),
        Some(gateway) => (first, address(gateway - 1)),
    };
    report.compare("DHCP", &format!("{first}-{last}"), &format!("{from}-{to}"));
    DhcpRange { first: from, last: to, lease_seconds: LEASE_SECONDS_DEFAULT }
}
