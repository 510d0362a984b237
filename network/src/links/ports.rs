//! The devices of guests' NICs. libvirt makes each a port of its bridge once. If that bridge is deleted and created again, as by
//! `ifdown` and `ifup`, the device stays without one.

use rtnetlink::LinkUnspec;

use crate::netlink::{Netlink, NetlinkError, said};

#[derive(Debug, thiserror::Error)]
pub enum PortError {
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    #[error("the bridge {0} is missing on this node")]
    NoBridge(String),
    #[error("{0}")]
    Refused(String),
}

/// A device that is a port of no bridge.
pub struct LoosePort {
    netlink: Netlink,
    index: u32,
}

impl LoosePort {
    /// None: the device is a port of a bridge, or does not exist.
    pub async fn find(name: &str) -> Result<Option<Self>, PortError> {
        let netlink = Netlink::open().map_err(NetlinkError::from)?;
        let loose = netlink.device_named(name).await.filter(|device| device.master.is_none());
        Ok(loose.map(|device| LoosePort { netlink, index: device.index }))
    }

    pub async fn connect(self, bridge: &str) -> Result<(), PortError> {
        let found = self.netlink.device_named(bridge).await;
        let bridge = found.ok_or_else(|| PortError::NoBridge(bridge.to_owned()))?;
        let change = LinkUnspec::new_with_ifindex(self.index).controller(bridge.index).build();
        let result = self.netlink.handle.link().set(change).execute().await;
        result.map_err(|error| PortError::Refused(said(&error)))
    }
}
