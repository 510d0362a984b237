//! The gateways of client networks, and the outside addresses of their guests ([`outside`]). The gateways' addresses are on
//! the bridges of one host only: the one that has the gateways.
//!
//! An address is moved by adding it to the new host, which at once announces its own MAC address to all guests. The old
//! host removes the address when it learns of the change. MAC addresses never move (see `links::bridge_mac`).
//!
//! What must never happen here: a gateway's address on a host whose gateway role does not include the gateways; removing an
//! address from a device that is not a bridge of PVC.

mod outside;
mod repeat;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::network::host::HostPlan;
use pvc_model::network::{ROUTER_LINK_LOCAL, Vni};
use rtnetlink::packet_route::address::{AddressAttribute, AddressFlags, AddressHeaderFlags};

use tokio::sync::watch;
use tokio::time::Instant;

use crate::announce::Announcer;
use crate::links::is_ours;
use crate::netlink::{Address, Device, Netlink, NetlinkError, said};
use crate::reconciler::{Blocked, Outcome, Reconciler};
use crate::words;
use outside::Outside;
pub(crate) use outside::{external_ips, source_to};
use repeat::{Announced, Repeater};

const LINK_LOCAL_PREFIX: u8 = 64;

/// When an address is announced again after the first time, because a guest may have missed it or a queue
/// on the way may have dropped it.
const AGAIN_AFTER: [Duration; 4] =
    [Duration::from_millis(300), Duration::from_millis(700), Duration::from_secs(2), Duration::from_secs(7)];

/// How long the router's link-local address stays on a link that no longer has a router. The old advertisements are
/// withdrawn from this address.
const LINGERS: Duration = Duration::from_secs(10);

pub struct Gateway {
    outside: Outside,
    repeater: Repeater,
    /// Networks that no longer have a router, and since when.
    lingering: BTreeMap<Vni, Instant>,
    /// Whether the firewall has written its tables. Until then, an address would let everything through.
    has_rules: watch::Receiver<bool>,
}

/// The differences between the wanted and the present addresses.
#[derive(Debug, Default, PartialEq, Eq)]
struct Difference {
    add: Vec<(Vni, Address)>,
    remove: Vec<(Vni, Address)>,
    /// Networks whose bridge is missing or down.
    no_bridge: Vec<Vni>,
}

impl Gateway {
    pub fn new(site: crate::Site) -> Self {
        Self::behind_firewall(site, watch::channel(true).1)
    }

    /// It adds addresses only while `has_rules` is true. Those of an earlier daemon stay.
    pub fn behind_firewall(site: crate::Site, has_rules: watch::Receiver<bool>) -> Self {
        Gateway {
            outside: Outside::new(&site),
            repeater: Repeater::default(),
            lingering: BTreeMap::new(),
            has_rules,
        }
    }

    /// Whether this host may have outside addresses.
    pub fn outside(&self) -> watch::Receiver<bool> {
        self.outside.held()
    }

    /// Delays the removal of addresses that must stay for a while. `holds`: this host has the gateways. A host that
    /// hands them over removes everything at once.
    fn linger(&mut self, holds: bool, remove: &mut Vec<(Vni, Address)>) {
        let now = Instant::now();
        let leaving = |vni: &Vni| remove.iter().any(|(one, address)| one == vni && is_routers(address));
        self.lingering.retain(|vni, _| holds && leaving(vni));
        if holds {
            remove.retain(|(vni, address)| {
                !is_routers(address)
                    || now.duration_since(*self.lingering.entry(*vni).or_insert(now)) >= LINGERS
            });
        }
    }

    async fn put_right(&mut self, plan: &HostPlan) -> Result<(Vec<String>, Vec<String>), NetlinkError> {
        let netlink = Netlink::open()?;
        let devices = netlink.devices().await?;
        let bridges = bridges(&devices);
        let there = netlink.addresses().await?;
        let may_add = *self.has_rules.borrow();
        // These come first: another host may be waiting until they are gone here.
        let (mut done, mut problems) =
            self.outside.put_right(plan, may_add, &netlink, &devices, &there).await;
        let mut difference = difference(plan, &bridges, &there);
        if !may_add && !std::mem::take(&mut difference.add).is_empty() {
            problems.push("the gateways wait for the firewall's rules".to_owned());
        }
        self.linger(plan.gateway_role.has_gateways(), &mut difference.remove);
        // Remove before adding: the kernel treats an address with another prefix length as the same address, but this
        // code as a different one.
        let gone = netlink.each(addresses(&difference.remove), remove).await;
        for ((vni, address), outcome) in difference.remove.iter().zip(gone) {
            match outcome {
                // The end of the delay was expected, so it is not reported as a change.
                Ok(()) if self.lingering.contains_key(vni) && is_routers(address) => {}
                Ok(()) => done.push(format!("removed {} from {}", address.address, vni.bridge())),
                Err(error) => problems.push(format!(
                    "{} can't be removed from {}: {}",
                    address.address,
                    vni.bridge(),
                    said(&error)
                )),
            }
        }
        let added = netlink.each(addresses(&difference.add), add).await;
        let mut announced = Vec::new();
        for ((vni, address), outcome) in difference.add.iter().zip(added) {
            match outcome {
                Ok(()) => {
                    done.push(format!("added {} to {}", address.address, vni.bridge()));
                    let mac = bridges.get(vni).map(|bridge| bridge.mac.as_slice());
                    if let Some(mac) = mac.and_then(|mac| mac.try_into().ok()) {
                        announced.push(Announced { index: address.device, mac, address: address.address });
                    }
                }
                Err(error) => problems.push(format!(
                    "{} can't be added to {}: {}",
                    address.address,
                    vni.bridge(),
                    said(&error)
                )),
            }
        }
        let held = wanted(plan, &bridges).into_iter().map(|(_, address)| (address.device, address.address));
        self.repeater.hold(held.collect());
        if !announced.is_empty() {
            match Announcer::open() {
                Ok(announcer) => self.repeater.announce(announcer, announced, &AGAIN_AFTER),
                Err(error) => problems.push(format!("the gateways' addresses can't be announced: {error}")),
            }
        }
        problems
            .extend(difference.no_bridge.iter().map(|vni| format!("{} does not exist yet", vni.bridge())));
        Ok((done, problems))
    }
}

fn is_routers(address: &Address) -> bool {
    address.address == IpAddr::V6(ROUTER_LINK_LOCAL)
}

fn addresses(some: &[(Vni, Address)]) -> Vec<Address> {
    some.iter().map(|(_, address)| address.clone()).collect()
}

/// Without the administrator's own bridges, which may have such a name too.
fn bridges(devices: &[Device]) -> BTreeMap<Vni, &Device> {
    let ours = devices.iter().filter(|device| is_ours(device));
    ours.filter_map(|device| Some((Vni::of_bridge(&device.name)?, device))).collect()
}

/// The addresses that must be on the existing bridges.
fn wanted(plan: &HostPlan, bridges: &BTreeMap<Vni, &Device>) -> BTreeSet<(Vni, Address)> {
    let mut wanted = BTreeSet::new();
    for network in &plan.networks {
        let (Some(managed), Some(bridge)) = (network.managed(), bridges.get(&network.vni)) else { continue };
        if !plan.gateway_role.has_gateways() || !bridge.up {
            continue;
        }
        let mut put = |address: IpAddr, prefix: u8| {
            wanted.insert((network.vni, Address { device: bridge.index, address, prefix }));
        };
        managed.gateways().for_each(|gateway| put(gateway.addr(), gateway.prefix_len()));
        if managed.ipv6.as_ref().is_some_and(|subnet| subnet.gateway.is_some() || subnet.dhcp.is_some()) {
            put(ROUTER_LINK_LOCAL.into(), LINK_LOCAL_PREFIX);
        }
    }
    wanted
}

fn difference(plan: &HostPlan, bridges: &BTreeMap<Vni, &Device>, addresses: &[Address]) -> Difference {
    let wanted = wanted(plan, bridges);
    let of_index: BTreeMap<u32, Vni> = bridges.iter().map(|(vni, bridge)| (bridge.index, *vni)).collect();
    let there: BTreeSet<(Vni, Address)> = addresses
        .iter()
        .filter_map(|address| Some((*of_index.get(&address.device)?, address.clone())))
        .collect();
    let with_gateways = plan.networks.iter().filter(|network| {
        plan.gateway_role.has_gateways()
            && network.managed().is_some_and(|managed| managed.gateways().next().is_some())
    });
    let missing = with_gateways.map(|network| network.vni);
    Difference {
        add: wanted.difference(&there).cloned().collect(),
        remove: there.difference(&wanted).cloned().collect(),
        no_bridge: missing.filter(|vni| bridges.get(vni).is_none_or(|bridge| !bridge.up)).collect(),
    }
}

async fn add(handle: rtnetlink::Handle, address: Address) -> Result<(), rtnetlink::Error> {
    let mut request = handle.address().add_ip(address.device, address.address, address.prefix);
    if address.address.is_ipv6() {
        // No duplicate address detection: the previous host may still have the address for a moment, and this host must
        // use it at once.
        let message = request.message_mut();
        message.header.flags = AddressHeaderFlags::NoDad;
        message.attributes.push(AddressAttribute::Flags(AddressFlags::NoDad));
    }
    request.execute().await
}

async fn remove(handle: rtnetlink::Handle, address: Address) -> Result<(), rtnetlink::Error> {
    handle.address().del_ip(address.device, address.address, address.prefix).execute().await
}

#[async_trait]
impl Reconciler for Gateway {
    fn name(&self) -> &'static str {
        "gateway"
    }

    fn complaint(&self) -> String {
        self.outside.complaint().to_owned()
    }

    async fn reconcile(&mut self, plan: &HostPlan) -> Result<Outcome, Blocked> {
        let (done, problems) = self.put_right(plan).await.map_err(|error| Blocked::new(error.to_string()))?;
        match () {
            () if !problems.is_empty() => Err(Blocked::new(words::some(&problems, "; "))),
            () if !done.is_empty() => Ok(Outcome::Progressed(done)),
            () => Ok(Outcome::Settled),
        }
    }
}
