//! One connection to one coordinator: HTTP/2 over TLS from `pvc-identity`.

use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use pvc_identity::{Alpn, ConnectError, ExpectedPeer, PinnedCa, TlsConnection, TlsStore};
use socket2::{SockRef, TcpKeepalive};
use tonic::transport::{Channel, Endpoint};
use tower::{Service, service_fn};

/// The time limit for the TCP connection and the TLS handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How soon a connection is closed if the other side does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAlive {
    /// The time between two pings.
    pub interval: Duration,
    /// The connection is closed if a ping is not answered within this time.
    pub timeout: Duration,
    /// TCP's keep-alive also probes the other host, and finds a dead one within [`TCP_TIMEOUT`]. Its kernel answers, so
    /// the probes wake no process.
    tcp: bool,
}

const TCP_PROBE_INTERVAL: Duration = Duration::from_secs(1);
const TCP_TIMEOUT: Duration = Duration::from_secs(2);

impl KeepAlive {
    pub const fn new(interval: Duration, timeout: Duration) -> KeepAlive {
        KeepAlive { interval, timeout, tcp: false }
    }

    /// For users and programs.
    pub const CLIENT: KeepAlive = KeepAlive::new(Duration::from_secs(10), Duration::from_secs(5));
    /// Between nodes. It is short, so that requests to a node that has returned do not wait for a dead
    /// connection.
    pub const NODE: KeepAlive = KeepAlive::new(Duration::from_secs(1), Duration::from_secs(3));
    /// For the stream with a node's orders. Both times together are shorter than the leader's grace of 3 s.
    /// If the host that sends the orders dies, the node therefore already has a stream from another host when
    /// the dead host's guests are placed. Closing a good connection by mistake costs only the opening of a
    /// new stream.
    pub const ASSIGNMENTS: KeepAlive =
        KeepAlive::new(Duration::from_millis(750), Duration::from_millis(1500));
    /// The same on hypervisors, whose pings would wake the leader too often. They find a dead host as soon, and a frozen
    /// daemon when its stream falls behind. Coordinators can't wait for that, because the primary's lease needs current orders.
    pub const HYPERVISOR_ASSIGNMENTS: KeepAlive =
        KeepAlive { interval: Duration::from_secs(30), tcp: true, ..KeepAlive::ASSIGNMENTS };
}

/// How the client checks that a coordinator is genuine, and which identity it shows.
#[derive(Clone, Debug)]
pub enum Trust {
    /// Both sides show certificates. The peer must be the expected one.
    Mutual(Arc<TlsStore>, ExpectedPeer),
    /// Accepts any node with a certificate from the CA whose key is pinned. The client shows no certificate.
    Pinned(Arc<PinnedCa>),
    /// The same for each CA of a bundle, which has two while the CA is replaced.
    Bundle { first: Arc<PinnedCa>, others: Vec<Arc<PinnedCa>> },
}

impl Trust {
    pub(crate) async fn connect(&self, address: &str, alpn: Alpn) -> Result<TlsConnection, ConnectError> {
        match self {
            Trust::Mutual(store, expected) => store.connect(address, expected, alpn, CONNECT_TIMEOUT).await,
            Trust::Pinned(ca) => ca.connect(address, CONNECT_TIMEOUT).await,
            Trust::Bundle { first, others } => {
                let mut ca = first;
                for next in others {
                    match ca.connect(address, CONNECT_TIMEOUT).await {
                        Err(ConnectError::NotTrusted { .. }) => ca = next,
                        connected => return connected,
                    }
                }
                ca.connect(address, CONNECT_TIMEOUT).await
            }
        }
    }
}

/// Returns a channel to one address (`host:port`). It connects when it is first used, and again after a
/// failure. Must be called within a tokio runtime.
pub fn channel(address: &str, trust: &Trust) -> Result<Channel, tonic::transport::Error> {
    channel_with(address, trust, KeepAlive::CLIENT, Alpn::H2)
}

/// Like [`channel`], with other keep-alive times and another protocol name.
pub fn channel_with(
    address: &str,
    trust: &Trust,
    keep_alive: KeepAlive,
    alpn: Alpn,
) -> Result<Channel, tonic::transport::Error> {
    Ok(endpoint(address, keep_alive)?
        .connect_with_connector_lazy(connector(address, trust, alpn, keep_alive)))
}

/// Connects at once. After a failure, it connects again when it is used.
pub(crate) fn connect(
    address: &str,
    trust: &Trust,
    keep_alive: KeepAlive,
) -> Result<
    impl Future<Output = Result<Channel, tonic::transport::Error>> + Send + use<>,
    tonic::transport::Error,
> {
    let (endpoint, connector) =
        (endpoint(address, keep_alive)?, connector(address, trust, Alpn::H2, keep_alive));
    Ok(async move { endpoint.connect_with_connector(connector).await })
}

/// The largest HTTP/2 frame. With the default of 16 KiB, transfers of volumes spend their time in system calls.
pub const FRAME_BYTES_MAX: u32 = 256 << 10;

fn endpoint(address: &str, keep_alive: KeepAlive) -> Result<Endpoint, tonic::transport::Error> {
    // The scheme is "http" because the connector provides the TLS.
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_keep_alive_interval(keep_alive.interval)
        .keep_alive_timeout(keep_alive.timeout)
        .keep_alive_while_idle(true))
}

fn connector(
    address: &str,
    trust: &Trust,
    alpn: Alpn,
    keep_alive: KeepAlive,
) -> impl Service<Uri, Response = TokioIo<TlsConnection>, Error = ConnectError, Future: Send> + Clone + Send + use<>
{
    let (address, trust) = (address.to_owned(), trust.clone());
    service_fn(move |_: Uri| {
        let (address, trust) = (address.clone(), trust.clone());
        async move {
            let connection = trust.connect(&address, alpn).await?;
            if keep_alive.tcp
                && let Err(error) = probe_by_tcp(&connection)
            {
                tracing::warn!(%address, %error, "only pings will find this host dead");
            }
            Ok(TokioIo::new(connection))
        }
    })
}

fn probe_by_tcp(connection: &TlsConnection) -> std::io::Result<()> {
    let socket = SockRef::from(connection);
    let probes = TcpKeepalive::new().with_time(TCP_PROBE_INTERVAL).with_interval(TCP_PROBE_INTERVAL);
    socket.set_tcp_keepalive(&probes)?;
    socket.set_tcp_user_timeout(Some(TCP_TIMEOUT))
}
