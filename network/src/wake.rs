//! Receives the kernel's notifications that a device or an address has changed.
//!
//! Their content is not used, because a pass checks everything anyway. So nothing is lost if the socket's buffer
//! overflows, and a thousand changes cause only one pass. Changes of the neighbour tables are not received: they depend
//! on the guests' traffic, and PVC needs no action for them.

use std::io;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::proto::NetlinkUnsolicitedStream;
use tokio::task::AbortHandle;
use tokio::time::sleep;

/// Changes that follow each other within this time count as one.
const SETTLE: Duration = Duration::from_millis(30);

/// The kernel's notifications for the network namespace in which this was opened.
pub struct Wake {
    messages: NetlinkUnsolicitedStream<RouteNetlinkMessage>,
    connection: AbortHandle,
}

impl Wake {
    pub fn open() -> io::Result<Wake> {
        let groups = [MulticastGroup::Link, MulticastGroup::Ipv4Ifaddr, MulticastGroup::Ipv6Ifaddr];
        let (connection, _, messages) = rtnetlink::new_multicast_connection(&groups)?;
        Ok(Wake { messages, connection: tokio::spawn(connection).abort_handle() })
    }

    /// Waits for a change, and until no more follow. Returns false if the connection has ended; then open a new one.
    pub async fn changed(&mut self) -> bool {
        if self.messages.next().await.is_none() {
            return false;
        }
        sleep(SETTLE).await;
        while let Some(next) = self.messages.next().now_or_never() {
            if next.is_none() {
                return false;
            }
        }
        true
    }
}

impl Drop for Wake {
    fn drop(&mut self) {
        self.connection.abort();
    }
}
