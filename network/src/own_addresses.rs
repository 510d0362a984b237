//! The addresses that belong to this host itself.

use std::net::IpAddr;

use pvc_model::host_networks::ADDRESSES_MAX;
use pvc_model::network::Vni;
use pvc_model::network::host::HostPlan;

use crate::gateway::external_ips;
use crate::links::is_ours;
use crate::netlink::{Address, Device, Netlink, NetlinkError};
use crate::site::Site;

/// IPv4 first, and otherwise in the kernel's order, which lists a subnet's first address before its aliases.
pub async fn own_addresses(plan: &HostPlan, site: &Site) -> Result<Vec<IpAddr>, NetlinkError> {
    // First, because an address leaves the device before it leaves the record.
    let external = external_ips(site);
    let netlink = Netlink::open()?;
    let mut found = netlink.addresses().await?;
    let devices = netlink.devices().await?;
    found.retain(|address| lasts(plan, &devices, address) && !external.contains(&address.address));
    Ok(select(plan, found))
}

/// Addresses on the bridge of a managed or removed network are gateways, and a former one stays for a moment. Reported as the
/// host's, it would block that subnet.
fn lasts(plan: &HostPlan, devices: &[Device], address: &Address) -> bool {
    let Some(device) = devices.iter().find(|device| device.index == address.device) else { return false };
    let network = Vni::of_bridge(&device.name).filter(|_| is_ours(device));
    let mut bridged = plan.networks.iter().filter(|planned| planned.managed().is_none());
    network.is_none_or(|vni| bridged.any(|planned| planned.vni == vni))
}

/// Leaves out what moves with the primary: the floating address and external IPs.
fn select(plan: &HostPlan, found: Vec<Address>) -> Vec<IpAddr> {
    let mut moving = std::collections::BTreeSet::from_iter(plan.floating);
    for managed in plan.networks.iter().filter_map(|network| network.managed()) {
        moving.extend(managed.translation.held().map(IpAddr::V4));
    }
    let is_routable = |address: &IpAddr| match address {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
    };
    let own = found.into_iter().map(|it| it.address).filter(|it| is_routable(it) && !moving.contains(it));
    let mut own: Vec<IpAddr> = own.collect();
    own.sort_by_key(IpAddr::is_ipv6);
    own.truncate(ADDRESSES_MAX);
    own
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::look::tests::network;
    use crate::netlink::{Bridge, Kind};

    #[test]
    fn a_former_gateway_is_no_address_of_the_host() {
        let gateway = Address { device: 7, address: "198.19.255.1".parse().unwrap(), prefix: 29 };
        let bridge = |alias: &str| Device {
            index: 7,
            name: "vmbr7370".to_owned(),
            kind: Kind::Bridge(Bridge::default()),
            alias: alias.to_owned(),
            ..Device::default()
        };
        let plan = HostPlan::default();
        assert!(!lasts(&plan, &[bridge("pvc network 7370")], &gateway));
        assert!(!lasts(&plan, &[], &gateway));
        assert!(lasts(&plan, &[bridge("the administrator's")], &gateway));
        let changed = HostPlan { networks: vec![network(7370, "a.example", "198.19.255.0/24")], ..plan };
        assert!(!lasts(&changed, &[bridge("pvc network 7370")], &gateway));
    }

    #[test]
    fn only_lasting_routable_addresses_are_reported() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let plan = HostPlan { floating: Some(ip("10.0.0.9")), ..HostPlan::default() };
        let found = ["127.0.0.1", "fe80::1", "fd00::11", "10.0.0.11", "10.0.0.9", "169.254.3.1", "10.0.0.2"];
        let found = found.map(|text| Address { device: 2, address: ip(text), prefix: 24 });
        assert_eq!(select(&plan, found.into()), ["10.0.0.11", "10.0.0.2", "fd00::11"].map(ip));
    }
}
