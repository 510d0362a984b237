//! The measurements of `pvc cluster test` in the hosts' networks. Unlike the probes, they load a network or take a link down.

pub mod bonds;
pub mod frames;
pub mod streams;

use std::io;
use std::net::IpAddr;

use pvc_model::cluster_test::rules::Path;

use crate::netlink::Netlink;
use crate::obstacles;
use crate::probe::links::Links;

pub async fn path(peer: IpAddr) -> io::Result<Path> {
    Ok(Path {
        mtu: obstacles::mtu_to(peer).await? as u32,
        loses_full_size: obstacles::lost_size(peer).await?.is_some(),
        link_mbit: link_mbit(peer).await.unwrap_or(0),
    })
}

/// None: the peer is behind a router, or the device is no hardware.
async fn link_mbit(peer: IpAddr) -> Option<u32> {
    let netlink = Netlink::open().ok()?;
    let own = netlink.addresses().await.ok()?.into_iter().find(|own| own.is_beside(peer))?;
    Links::of_host().slowest(&netlink.device_at(own.device).await?.name)
}
