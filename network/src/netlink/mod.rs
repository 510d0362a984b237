//! Communicates with the kernel about devices and addresses. One request reads everything, and changes are sent without
//! waiting for each answer.
//!
//! A connection belongs to the network namespace of the thread that opened it. Each pass opens a new one, which takes
//! only microseconds, so a connection is never outdated.

mod addresses;
mod device;
mod routes;

use std::future::ready;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::sync::Once;
use std::time::Duration;

use futures::{Stream, StreamExt, TryStreamExt, stream};
use rtnetlink::Handle;
use rtnetlink::packet_route::link::LinkExtMask;
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::proto::{NetlinkProtoError, NetlinkUnsolicitedStream};
use rustix::net::netdevice::name_to_index;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use crate::Blocked;
pub(crate) use addresses::Address;
#[cfg(test)]
pub(crate) use device::Bridge;
pub(crate) use device::{Device, Kind, no_address_generation};

/// The maximum number of requests under way. The kernel processes them in order, and the answers fit into the socket's
/// buffer.
const UNDER_WAY: usize = 64;
const DUMP_TIMEOUT: Duration = Duration::from_secs(3);
const DUMP_PAUSE: Duration = Duration::from_millis(5);

#[derive(Debug, thiserror::Error)]
pub enum NetlinkError {
    #[error("can't connect to the kernel for its network devices: {0}")]
    Open(#[from] io::Error),
    #[error("the kernel did not list its network devices: {0}")]
    Dump(#[from] rtnetlink::Error),
}

pub(crate) struct Netlink {
    pub(crate) handle: Handle,
    connection: AbortHandle,
    /// Takes the rest of an interrupted dump. Otherwise each of its entries would be logged as a warning.
    _unsolicited: NetlinkUnsolicitedStream<RouteNetlinkMessage>,
}

impl Netlink {
    pub(crate) fn open() -> io::Result<Self> {
        let (connection, handle, unsolicited) = rtnetlink::new_connection()?;
        Ok(Netlink { handle, connection: tokio::spawn(connection).abort_handle(), _unsolicited: unsolicited })
    }

    /// All devices with their settings (sysctls) for IPv4 and IPv6.
    pub(crate) async fn devices(&self) -> Result<Vec<Device>, NetlinkError> {
        // Skip the counters: they would be the largest part of the answer.
        let request =
            self.handle.link().dump().set_filter_mask(AddressFamily::Unspec, LinkExtMask::SkipStats);
        dump(|| request.clone().execute().map_ok(Device::from)).await
    }

    /// By its name or an alternative name, which rtnetlink's `match_name` would not find.
    pub(crate) async fn device_named(&self, name: &str) -> Option<Device> {
        let index = name_to_index(UnixDatagram::unbound().ok()?, name).ok()?;
        self.device_at(index).await
    }

    pub(crate) async fn device_at(&self, index: u32) -> Option<Device> {
        self.handle.link().dump().match_ifindex(index).execute().try_next().await.ok()?.map(Device::from)
    }

    pub(crate) async fn addresses(&self) -> Result<Vec<Address>, NetlinkError> {
        let found = dump(|| self.handle.address().dump().execute().map_ok(Address::read)).await?;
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

/// Reads a list. The kernel interrupts a dump if the list changes between two of its parts, so it is then read again.
async fn dump<T, S>(request: impl Fn() -> S) -> Result<Vec<T>, NetlinkError>
where
    S: Stream<Item = Result<T, rtnetlink::Error>>,
{
    let deadline = Instant::now() + DUMP_TIMEOUT;
    loop {
        match request().filter(|entry| ready(!is_malformed(entry))).try_collect().await {
            Err(error) if is_interrupted(&error) && Instant::now() < deadline => sleep(DUMP_PAUSE).await,
            result => return Ok(result?),
        }
    }
}

/// An entry that can't be decoded, such as a device whose alias is not UTF-8, must not hide the others.
fn is_malformed<T>(entry: &Result<T, rtnetlink::Error>) -> bool {
    let Err(rtnetlink::Error::NetlinkProtoError(NetlinkProtoError::MalformedMessage { error, .. })) = entry
    else {
        return false;
    };
    static WARNING: Once = Once::new();
    WARNING.call_once(|| tracing::warn!(%error, "ignoring a device, address or route that can't be decoded"));
    true
}

/// The socket is busy until the rest of an interrupted dump has arrived.
fn is_interrupted(error: &rtnetlink::Error) -> bool {
    matches!(error, rtnetlink::Error::IncompleteDump)
        || system_error(error).is_some_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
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
