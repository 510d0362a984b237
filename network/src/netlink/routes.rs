//! The routers in the main routing table.

use std::net::IpAddr;

use futures::TryStreamExt as _;
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteNextHop, RouteNextHopAttribute,
    RouteProtocol,
};

use super::{Netlink, NetlinkError, dump};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NextHop {
    pub(crate) address: IpAddr,
    /// The device's index.
    pub(crate) device: u32,
    pub(crate) is_default: bool,
    pub(crate) metric: u32,
    pub(crate) is_from_bgp: bool,
}

impl Netlink {
    /// Sorted, IPv4 first.
    pub(crate) async fn next_hops(&self) -> Result<Vec<NextHop>, NetlinkError> {
        let routes = || self.handle.route().dump().execute().map_ok(|route| next_hops(&route));
        let mut hops = dump(routes).await?.concat();
        hops.sort_unstable();
        hops.dedup();
        Ok(hops)
    }
}

fn next_hops(route: &RouteMessage) -> Vec<NextHop> {
    let metric = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Priority(metric) => Some(*metric),
        _ => None,
    });
    let gateway = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(gateway) => Some(gateway),
        _ => None,
    });
    let hop = |device: u32, gateway: Option<&RouteAddress>| {
        let address = match gateway? {
            RouteAddress::Inet(address) => IpAddr::V4(*address),
            RouteAddress::Inet6(address) => IpAddr::V6(*address),
            _ => return None,
        };
        (route.header.table == RouteHeader::RT_TABLE_MAIN).then_some(NextHop {
            address,
            device,
            metric: metric.unwrap_or(0),
            is_default: route.header.destination_prefix_length == 0,
            is_from_bgp: route.header.protocol == RouteProtocol::Bgp,
        })
    };
    let mut hops = Vec::new();
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Oif(device) => hops.extend(hop(*device, gateway)),
            RouteAttribute::MultiPath(paths) => {
                hops.extend(paths.iter().filter_map(|path| hop(path.interface_index, gateway_of(path))))
            }
            _ => {}
        }
    }
    hops
}

fn gateway_of(path: &RouteNextHop) -> Option<&RouteAddress> {
    path.attributes.iter().find_map(|attribute| match attribute {
        RouteNextHopAttribute::Gateway(gateway) => Some(gateway),
        _ => None,
    })
}
