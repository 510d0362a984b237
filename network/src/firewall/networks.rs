//! The networks of this host's own devices, which client networks must not reach, and the servers that trust it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use pvc_model::network::Vni;
use pvc_model::network::host::HostPlan;

use crate::links::is_ours;
use crate::netlink::{Address, Device, Netlink, NetlinkError};
use crate::site::Site;

/// The networks of the cluster and of its storage, if they are separate networks. If the cluster's device also leads to
/// the rest of the site, clients may pass through its network.
pub async fn internal(site: &Site, devices: &[Device]) -> Result<Vec<IpNet>, NetlinkError> {
    let find = |name: &str| Device::addressed(devices, name);
    let upstream = site.upstream_device.as_deref().and_then(find).map(|device| device.index);
    let cluster = find(&site.cluster_device);
    let storage = site.storage_device.as_deref().and_then(find);
    let storage = storage.filter(|storage| cluster.is_none_or(|cluster| cluster.index != storage.index));
    let netlink = Netlink::open()?;
    let mut networks = Vec::new();
    for device in cluster.filter(|_| site.upstream_device.is_some()).into_iter().chain(storage) {
        if Some(device.index) != upstream {
            networks.extend(of(&netlink, device).await?);
        }
    }
    networks.sort_unstable();
    networks.dedup();
    Ok(networks)
}

async fn of(netlink: &Netlink, device: &Device) -> Result<Vec<IpNet>, NetlinkError> {
    let addresses = netlink.addresses().await?;
    let network = |found: Address| {
        let is_of_the_link = matches!(found.address, IpAddr::V6(v6) if v6.is_unicast_link_local());
        let network = IpNet::new(found.address, found.prefix).ok()?.trunc();
        (!is_of_the_link).then_some(network)
    };
    Ok(addresses.into_iter().filter(|found| found.device == device.index).filter_map(network).collect())
}

/// The administrator's own devices that are named like the bridge of a client network, such as "vmbr1".
pub(super) fn foreign_bridges(plan: &HostPlan, devices: &[Device]) -> Vec<String> {
    let planned: BTreeSet<Vni> = plan.networks.iter().map(|network| network.vni).collect();
    let is_foreign = |device: &&Device| {
        Vni::of_bridge(&device.name).is_some_and(|vni| !planned.contains(&vni)) && !is_ours(device)
    };
    devices.iter().filter(is_foreign).map(|device| device.name.clone()).collect()
}

/// The servers whose directories this host has mounted. Most of them know the hosts by their addresses alone.
pub fn storage_servers() -> Vec<IpAddr> {
    servers_of(&std::fs::read_to_string("/proc/self/mounts").unwrap_or_default())
}

/// Reads the addresses from the mounts' options: "… nfs4 rw,addr=10.0.0.5 0 0".
fn servers_of(mounts: &str) -> Vec<IpAddr> {
    let options =
        mounts.lines().filter_map(|line| line.split(' ').nth(3)).flat_map(|options| options.split(','));
    let mut servers: Vec<IpAddr> = options
        .filter_map(|option| option.strip_prefix("addr=").or_else(|| option.strip_prefix("mountaddr=")))
        .filter_map(|address| address.parse().ok())
        .collect();
    servers.sort_unstable();
    servers.dedup();
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_of_mounts_are_known() {
        let mounts = "/dev/sda1 / ext4 rw,relatime 0 0\n\
            nas:/srv/pvc /srv/pvc nfs4 rw,vers=4.2,hard,clientaddr=10.0.0.11,addr=10.0.0.5 0 0\n\
            nas:/old /old nfs rw,vers=3,mountaddr=10.0.0.5,mountport=20048,addr=fd00::5 0 0\n";
        assert_eq!(servers_of(mounts), ["10.0.0.5".parse::<IpAddr>().unwrap(), "fd00::5".parse().unwrap()]);
        assert!(servers_of("").is_empty());
    }
}
