//! The addresses of the site that this host needs, and that only it knows.

use std::collections::BTreeMap;
use std::net::IpAddr;

use pvc_model::host_networks::ADDRESSES_MAX;
use pvc_model::network::check::is_host;
use pvc_model::network::dependency::{BMC_PURPOSE, ROUTER_PURPOSE};
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::ANSWER_TIMEOUT;
use crate::dns::outside::host_resolvers;
use crate::firewall::storage_servers;
use crate::netlink::Netlink;

#[derive(Default)]
pub struct Dependencies {
    /// Kept while the name server does not answer.
    bmc_addresses: Vec<IpAddr>,
}

impl Dependencies {
    /// The addresses with their purposes. `bmc`: the address of the host's BMC, as the cluster has it.
    pub async fn find(&mut self, bmc: Option<&str>) -> BTreeMap<IpAddr, String> {
        let server = bmc.map(|address| address.trim_start_matches("https://"));
        match server.filter(|server| server.parse::<std::net::SocketAddr>().is_err()) {
            Some(named) => {
                if let Ok(Ok(found)) = timeout(ANSWER_TIMEOUT, lookup_host(named)).await {
                    self.bmc_addresses = found.map(|address| address.ip()).collect();
                }
            }
            None => self.bmc_addresses.clear(),
        }
        let hops = async { Netlink::open()?.next_hops().await }.await.unwrap_or_default();
        let routers = hops.iter().filter(|hop| !hop.is_from_bgp).map(|hop| hop.address).collect();
        let mut all = BTreeMap::new();
        for (purpose, addresses) in [
            ("a name server", host_resolvers()),
            ("a file server", storage_servers()),
            (ROUTER_PURPOSE, routers),
            (BMC_PURPOSE, self.bmc_addresses.clone()),
        ] {
            let addresses = addresses.into_iter().filter(|address| is_host(*address)).take(ADDRESSES_MAX);
            all.extend(addresses.map(|address| (address, purpose.to_owned())));
        }
        all
    }
}
