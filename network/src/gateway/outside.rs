//! The outside addresses: those that belong to a guest, and those of port forwards. They are on this host's device to the
//! site's network, while the plan says that only this host may have them. The firewall translates what arrives there.
//!
//! A file has the addresses that are on the host. It is written before one is added, so that the next daemon removes what a
//! killed one has left. Addresses that somebody else has added are never removed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use pvc_model::network::host::HostPlan;
use tokio::sync::watch;
use tokio::time::Instant;

use super::repeat::{Announced, Repeater};
use super::{AGAIN_AFTER, add, remove};
use crate::Site;
use crate::announce::Announcer;
use crate::files::{open_dir, write_if_changed};
use crate::netlink::{Address, Device, Netlink, said};

/// How often an address is announced again, because a host whose daemon was killed may still answer for it.
const AGAIN_EVERY: Duration = Duration::from_secs(2);
/// An address without a neighbour or a service (RFC 5737). The way to it is the default route.
const ANYWHERE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
/// The file with the addresses that this host may have.
const RECORD: &str = "outside-addresses";

pub(super) struct Outside {
    /// The devices that lead to the site, the best one first.
    devices: Vec<String>,
    record: PathBuf,
    /// Whether this host may have such addresses.
    held: watch::Sender<bool>,
    repeater: Repeater,
    announced: Option<Instant>,
    /// What keeps guests from the outside, while everything else works.
    complaint: String,
}

/// An address and the name of its device.
type Place = (Ipv4Addr, String);

impl Outside {
    pub(super) fn new(site: &Site) -> Outside {
        let record = site.run_dir.join(RECORD);
        Outside {
            devices: site.upstream_device.iter().chain([&site.cluster_device]).cloned().collect(),
            held: watch::Sender::new(!read(&record).is_ok_and(|recorded| recorded.is_empty())),
            record,
            repeater: Repeater::default(),
            announced: None,
            complaint: String::new(),
        }
    }

    pub(super) fn held(&self) -> watch::Receiver<bool> {
        self.held.subscribe()
    }

    pub(super) fn complaint(&self) -> &str {
        &self.complaint
    }

    /// Returns what was done, and what failed.
    pub(super) async fn put_right(
        &mut self,
        plan: &HostPlan,
        may_add: bool,
        netlink: &Netlink,
        devices: &[Device],
        addresses: &[Address],
    ) -> (Vec<String>, Vec<String>) {
        let site = Links::of(&self.devices, devices, addresses);
        let wanted = wanted(plan, &site);
        let recorded = match read(&self.record) {
            Ok(recorded) => recorded,
            Err(error) => return (Vec::new(), vec![format!("{}: {error}", self.record.display())]),
        };
        self.complaint = complaint(plan, &site);
        if wanted.is_empty() && recorded.is_empty() {
            self.held.send_if_modified(|held| std::mem::replace(held, false));
            return (Vec::new(), Vec::new());
        }
        let (mut done, mut problems) = (Vec::new(), Vec::new());
        let mut ours = recorded.clone();
        for place in recorded.iter().filter(|(address, device)| wanted.get(address) != Some(device)) {
            let (address, device) = place;
            // If it is not there, somebody has removed it, or its device is gone.
            if let Some(there) = site.on(device, *address) {
                if let Err(error) = remove(netlink.handle.clone(), there).await {
                    problems.push(format!("{address} can't be removed from {device}: {}", said(&error)));
                    continue;
                }
                done.push(format!("removed {address} from {device}"));
            }
            ours.remove(place);
        }
        let mut added = Vec::new();
        for (address, device) in wanted {
            let place = (address, device);
            match site.anywhere(address) {
                Some(_) if recorded.contains(&place) => continue,
                Some(device) => {
                    problems.push(format!(
                        "{address} is already on {device}, and pvcd has not added it there: remove it by hand (ip \
                         address del {address}/32 dev {device})"
                    ));
                    continue;
                }
                None if !may_add => {
                    problems.push(format!("{address} waits for the firewall's rules"));
                    continue;
                }
                None => {}
            }
            if is_router(address) {
                problems.push(format!(
                    "{address} is the address of this host's router: choose another external IP"
                ));
                continue;
            }
            ours.insert(place.clone());
            added.push(place);
        }
        // From here on, this host may have the new addresses.
        self.held.send_if_modified(|held| std::mem::replace(held, !ours.is_empty()) == ours.is_empty());
        if let Err(error) = self.write(&ours) {
            problems.push(format!("{}: {error}", self.record.display()));
            return (done, problems);
        }
        for (address, name) in &added {
            let Some(device) = site.device(name) else { continue };
            let new = Address { device: device.index, address: (*address).into(), prefix: 32 };
            match add(netlink.handle.clone(), new).await {
                Ok(()) => done.push(format!("added {address} to {name}")),
                Err(error) => problems.push(format!("{address} can't be added to {name}: {}", said(&error))),
            }
        }
        if let Err(error) = self.announce(&ours, !added.is_empty(), &site) {
            problems.push(format!("the external IPs can't be announced: {error}"));
        }
        (done, problems)
    }

    fn write(&self, ours: &BTreeSet<Place>) -> std::io::Result<()> {
        if let Some(dir) = self.record.parent() {
            open_dir(dir)?;
        }
        let lines: String = ours.iter().map(|(address, device)| format!("{address} {device}\n")).collect();
        write_if_changed(&self.record, lines.as_bytes()).map(drop)
    }

    /// Tells the neighbours where the addresses are now.
    fn announce(&mut self, ours: &BTreeSet<Place>, new: bool, site: &Links<'_>) -> std::io::Result<()> {
        let here = ours.iter().filter_map(|(address, name)| {
            let device = site.device(name)?;
            let mac = device.mac.as_slice().try_into().ok()?;
            Some(Announced { index: device.index, mac, address: (*address).into() })
        });
        let here: Vec<Announced> = here.collect();
        self.repeater.hold(here.iter().map(|one| (one.index, one.address)).collect());
        let due = new || self.announced.is_none_or(|last| last.elapsed() >= AGAIN_EVERY);
        if here.is_empty() || !due {
            return Ok(());
        }
        self.announced = Some(Instant::now());
        self.repeater.announce(Announcer::open()?, here, if new { &AGAIN_AFTER } else { &[] });
        Ok(())
    }
}

/// The external IPs that this host may have, also those that it has yet to remove.
pub(crate) fn external_ips(site: &Site) -> Vec<IpAddr> {
    read(&site.run_dir.join(RECORD)).into_iter().flatten().map(|(address, _)| address.into()).collect()
}

/// The addresses on this host that an earlier pass or an earlier daemon has added.
fn read(record: &std::path::Path) -> std::io::Result<BTreeSet<Place>> {
    let text = match fs::read_to_string(record) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        text => text?,
    };
    let place = |line: &str| {
        let (address, device) = line.split_once(' ')?;
        Some((address.parse().ok()?, device.to_owned()))
    };
    Ok(text.lines().filter_map(place).collect())
}

/// The host's connections to the site.
struct Links<'a> {
    devices: &'a [Device],
    addresses: &'a [Address],
    /// The devices that lead there, with the bridges in which they are.
    ways: Vec<&'a Device>,
}

impl<'a> Links<'a> {
    fn of(names: &[String], devices: &'a [Device], addresses: &'a [Address]) -> Links<'a> {
        let ways = names.iter().filter_map(|name| Device::addressed(devices, name)).collect();
        Links { devices, addresses, ways }
    }

    fn device(&self, name: &str) -> Option<&'a Device> {
        self.devices.iter().find(|device| device.name == name)
    }

    fn on(&self, name: &str, address: Ipv4Addr) -> Option<Address> {
        let device = self.device(name)?.index;
        let is_it = |one: &&Address| one.device == device && one.address == address && one.prefix == 32;
        self.addresses.iter().find(is_it).cloned()
    }

    /// The name of the device that has the address.
    fn anywhere(&self, address: Ipv4Addr) -> Option<&'a str> {
        let device = self.addresses.iter().find(|one| one.address == address)?.device;
        self.devices.iter().find(|one| one.index == device).map(|one| one.name.as_str())
    }

    /// The device whose network contains the address. If none does, the site's routers send it to the first device.
    fn way_to(&self, address: Ipv4Addr) -> Option<&'a Device> {
        let contains = |one: &Address| {
            IpNet::new(one.address, one.prefix).is_ok_and(|net| net.trunc().contains(&IpAddr::V4(address)))
        };
        let near =
            |device: &&&Device| self.addresses.iter().any(|one| one.device == device.index && contains(one));
        self.ways.iter().find(near).or(self.ways.first()).copied()
    }
}

fn wanted(plan: &HostPlan, site: &Links<'_>) -> BTreeMap<Ipv4Addr, String> {
    if !plan.holds_outside {
        return BTreeMap::new();
    }
    let held =
        plan.networks.iter().filter_map(|network| network.managed()).flat_map(|one| one.translation.held());
    held.filter_map(|address| Some((address, site.way_to(address)?.name.clone()))).collect()
}

/// Why the guests of networks with source NAT can't reach the outside through this host.
fn complaint(plan: &HostPlan, site: &Links<'_>) -> String {
    let has_nat =
        plan.networks.iter().any(|network| network.managed().is_some_and(|one| one.translation.nat));
    if !has_nat || !plan.gateway_role.is_coordinator() {
        return String::new();
    }
    let Some(own) = source_to(ANYWHERE) else {
        return "guests can't reach the outside through this host, because it has no default route for IPv4"
            .to_owned();
    };
    let device = site.anywhere(own).unwrap_or_default();
    if site.ways.iter().any(|way| way.name == device) || device.is_empty() {
        return String::new();
    }
    format!(
        "guests get no answers from the outside through this host: its default route leads through {device}, which is \
         neither its cluster_device nor its upstream_device; set upstream_device = \"{device}\" in [network] of pvcd.toml"
    )
}

/// The address from which this host would send to `there`. Nothing is sent. None: there is no route.
pub(crate) fn source_to(there: Ipv4Addr) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((there, 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(own) => Some(own),
        IpAddr::V6(_) => None,
    }
}

/// Whether a route of this host leads through this address.
fn is_router(address: Ipv4Addr) -> bool {
    has_gateway(&fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default(), address)
}

/// The third column has the gateway as a hexadecimal number, in the byte order of this machine.
fn has_gateway(routes: &str, address: Ipv4Addr) -> bool {
    let gateways = routes.lines().skip(1).filter_map(|line| line.split_whitespace().nth(2));
    let mut gateways = gateways.filter_map(|text| u32::from_str_radix(text, 16).ok());
    gateways.any(|gateway| Ipv4Addr::from(gateway.to_ne_bytes()) == address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::Bridge;

    fn device(index: u32, name: &str, master: Option<u32>) -> Device {
        Device { index, name: name.into(), master, ..Device::default() }
    }

    fn address(device: u32, text: &str) -> Address {
        let net: IpNet = text.parse().unwrap();
        Address { device, address: net.addr(), prefix: net.prefix_len() }
    }

    #[test]
    fn an_address_goes_where_its_network_is() {
        let bridge =
            Device { kind: crate::netlink::Kind::Bridge(Bridge::default()), ..device(4, "br1", None) };
        let devices = [device(2, "eth0", None), device(3, "eth1", Some(4)), bridge];
        let addresses =
            [address(2, "10.0.0.11/24"), address(4, "192.0.2.11/24"), address(4, "203.0.113.7/32")];
        let names = ["eth1".to_owned(), "eth0".to_owned()];
        let links = Links::of(&names, &devices, &addresses);
        let way = |text: &str| links.way_to(text.parse().unwrap()).unwrap().name.as_str();
        assert_eq!(way("10.0.0.50"), "eth0");
        assert_eq!(way("192.0.2.50"), "br1", "the bridge has the device's addresses");
        assert_eq!(way("203.0.113.50"), "br1", "routers send it there");
        assert_eq!(links.anywhere("203.0.113.7".parse().unwrap()), Some("br1"));
    }

    #[test]
    fn routers_are_read_from_the_kernels_table() {
        let gateway = u32::from_ne_bytes([192, 0, 2, 1]);
        let routes = format!(
            "Iface\tDestination\tGateway \tFlags\neth0\t00000000\t{gateway:08X}\t0003\neth0\t000200C0\t00000000\t0001\n"
        );
        assert!(has_gateway(&routes, [192, 0, 2, 1].into()));
        assert!(!has_gateway(&routes, [192, 0, 2, 2].into()));
    }

    #[tokio::test]
    async fn addresses_are_not_released_because_their_record_cannot_be_read() {
        let unreadable = tempfile::tempdir().unwrap();
        let mut outside = Outside {
            devices: Vec::new(),
            record: unreadable.path().to_owned(),
            held: watch::Sender::new(true),
            repeater: Repeater::default(),
            announced: None,
            complaint: String::new(),
        };
        let (_, problems) =
            outside.put_right(&HostPlan::default(), true, &Netlink::open().unwrap(), &[], &[]).await;
        assert_eq!(problems.len(), 1);
        assert!(*outside.held.borrow());
    }
}
