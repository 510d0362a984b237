//! Communicates with the kernel about devices and addresses. One request reads everything, and changes are sent without
//! waiting for each answer.
//!
//! A connection belongs to the network namespace of the thread that opened it. Each pass opens a new one, which takes
//! only microseconds, so a connection is never outdated.

mod addresses;
mod device;
mod routes;

use std::io;

use futures::{StreamExt, TryStreamExt, stream};
use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::LinkExtentMask;
use tokio::task::JoinHandle;

use crate::Blocked;
pub(crate) use addresses::Address;
#[cfg(test)]
pub(crate) use device::Bridge;
pub(crate) use device::{Device, Kind, no_address_generation};

/// The maximum number of requests under way. The kernel processes them in order, and the answers fit into the socket's
/// buffer.
const UNDER_WAY: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum NetlinkError {
    #[error("can't connect to the kernel for its network devices: {0}")]
    Open(#[from] io::Error),
    #[error("the kernel did not list its network devices: {0}")]
    Dump(#[from] rtnetlink::Error),
}

pub(crate) struct Netlink {
    pub(crate) handle: Handle,
    connection: JoinHandle<()>,
}

impl Netlink {
    pub(crate) fn open() -> io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        Ok(Netlink { handle, connection: tokio::spawn(connection) })
    }

    /// All devices with their settings (sysctls) for IPv4 and IPv6.
    pub(crate) async fn devices(&self) -> Result<Vec<Device>, NetlinkError> {
        // Skip the counters: they would be the largest part of the answer.
        let request =
            self.handle.link().get().set_filter_mask(AddressFamily::Unspec, vec![LinkExtentMask::SkipStats]);
        Ok(request.execute().map_ok(Device::from).try_collect().await?)
    }

    pub(crate) async fn device_named(&self, name: &str) -> Option<Device> {
        self.handle
            .link()
            .get()
            .match_name(name.to_owned())
            .execute()
            .try_next()
            .await
            .ok()?
            .map(Device::from)
    }

    pub(crate) async fn device_at(&self, index: u32) -> Option<Device> {
        self.handle.link().get().match_index(index).execute().try_next().await.ok()?.map(Device::from)
    }

    pub(crate) async fn addresses(&self) -> Result<Vec<Address>, NetlinkError> {
        let found: Vec<Option<Address>> =
            self.handle.address().get().execute().map_ok(Address::read).try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Carries out all requests in order, and returns the result of each.
    pub(crate) async fn each<T, F>(
        &self,
        requests: impl IntoIterator<Item = T>,
        send: impl Fn(Handle, T) -> F,
    ) -> Vec<Result<(), rtnetlink::Error>>
    where
        F: Future<Output = Result<(), rtnetlink::Error>>,
    {
        stream::iter(requests)
            .map(|request| send(self.handle.clone(), request))
            .buffered(UNDER_WAY)
            .collect()
            .await
    }
}

impl Drop for Netlink {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// All devices, over a connection of its own.
pub(crate) async fn devices() -> Result<Vec<Device>, Blocked> {
    let devices = async { Netlink::open()?.devices().await };
    devices.await.map_err(|error: NetlinkError| Blocked::new(error.to_string()))
}

/// The kernel's answer as a system error.
pub(crate) fn system_error(error: &rtnetlink::Error) -> Option<io::Error> {
    match error {
        rtnetlink::Error::NetlinkError(message) => Some(message.to_io()),
        _ => None,
    }
}

/// The same as text.
pub(crate) fn said(error: &rtnetlink::Error) -> String {
    system_error(error).map_or_else(|| error.to_string(), |error| error.to_string())
}
