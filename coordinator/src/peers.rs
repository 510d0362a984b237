//! Connections from this node to other nodes. Each peer gets one channel, which is opened on first use and
//! shared by all callers. Large transfers use other channels. A peer is never trusted because of its
//! address: its certificate must contain the node's name.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_client::{CallStream, KeepAlive, Trust};
use pvc_identity::{Alpn, ExpectedPeer, Identity, TlsStore};
use pvc_model::Name;
use pvc_proto::internal::v1::host_service_client::HostServiceClient;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use crate::services::hosts::{HOST_MESSAGE_BYTES_MAX, Hosts, Transfers};
use crate::status;

/// How many channels are kept. When the limit is reached, all are closed and opened again as needed.
const CHANNELS_MAX: usize = 4096;
/// A channel that nobody has requested for this long is dropped, because its pings cost CPU time. Its open streams continue.
const UNUSED_MAX: Duration = Duration::from_secs(60);
/// The timeout of a poll finds a dead host sooner than these pings.
const POLLS: KeepAlive = KeepAlive::new(Duration::from_secs(20), Duration::from_secs(5));

/// Opens and keeps the channels to other nodes. Clones share them.
#[derive(Clone)]
pub struct Peers(Arc<Shared>);

struct Shared {
    tls: Arc<TlsStore>,
    keep_alive: KeepAlive,
    /// With the time of the last request for each.
    channels: Mutex<HashMap<Way, (Channel, CallStream, Instant)>>,
    own: OnceLock<Arc<dyn Transfers>>,
}

/// The key of a channel: node, address and line.
type Way = (Option<Name>, String, Line);

/// Which of the connections to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Line {
    /// For forwarded calls of nodes, such as heartbeats.
    Nodes,
    Raft,
    /// For Raft's large transfers, so that its urgent calls don't wait behind them.
    Bulk,
    /// For forwarded calls of users, and calls to the host.
    Users,
    /// For the regular measurements of all hosts.
    Polls,
    /// For the pieces of uploads.
    Uploads,
    /// A new one each time, because a slow reader stalls all streams of its connection.
    Download,
}

impl Line {
    /// Tells the peer on which threads to serve the connection.
    fn alpn(self) -> Alpn {
        match self {
            Line::Nodes => Alpn::H2,
            Line::Raft | Line::Bulk => Alpn::Raft,
            Line::Users | Line::Polls | Line::Uploads | Line::Download => Alpn::Users,
        }
    }
}

/// Why a channel can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error("\"{0}\" is not an address (host:port)")]
    Address(String),
    #[error("\"{0}\" can't be in a certificate")]
    Name(Name),
}

impl Peers {
    pub fn new(tls: Arc<TlsStore>, keep_alive: KeepAlive) -> Self {
        Peers(Arc::new(Shared { tls, keep_alive, channels: Mutex::default(), own: OnceLock::new() }))
    }

    /// See [`Hosts::own`].
    pub fn set_own(&self, host: Arc<dyn Transfers>) {
        self.0.own.get_or_init(|| host);
    }

    /// Closes all channels, so that new ones are opened. Needed after a change of certificates, because a
    /// connection keeps those with which it began.
    pub fn reconnect(&self) {
        self.0.channels.lock().clear();
    }

    /// The channel to `node` at `address` (host:port). It connects on first use. If `node` is None, any node
    /// of the cluster is accepted: for callers that verify the peer by other means.
    pub fn channel(&self, node: Option<&Name>, address: &str, line: Line) -> Result<Channel, PeerError> {
        Ok(self.channel_with_stream(node, address, line)?.0)
    }

    /// Also returns a stream for frequent calls, which is dropped with the channel. The caller opens it.
    pub fn channel_with_stream(
        &self,
        node: Option<&Name>,
        address: &str,
        line: Line,
    ) -> Result<(Channel, CallStream), PeerError> {
        let key = (node.cloned(), address.to_owned(), line);
        let mut channels = self.0.channels.lock();
        if let Some((channel, stream, used)) = channels.get_mut(&key) {
            *used = Instant::now();
            return Ok((channel.clone(), stream.clone()));
        }
        let expected = match node {
            Some(node) => {
                let identity = Identity::node(node.as_str()).map_err(|_| PeerError::Name(node.clone()))?;
                ExpectedPeer::Exactly(identity)
            }
            None => ExpectedPeer::AnyNode,
        };
        let trust = Trust::Mutual(Arc::clone(&self.0.tls), expected);
        let keep_alive = if line == Line::Polls { POLLS } else { self.0.keep_alive };
        let channel = pvc_client::channel_with(address, &trust, keep_alive, line.alpn())
            .map_err(|_| PeerError::Address(address.to_owned()))?;
        let stream = CallStream::default();
        if line == Line::Download {
            return Ok((channel, stream));
        }
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        channels.insert(key, (channel.clone(), stream.clone(), Instant::now()));
        Ok((channel, stream))
    }
}

#[async_trait]
impl Hosts for Peers {
    async fn host(&self, node: &Name, address: &str) -> Result<HostServiceClient<Channel>, Status> {
        self.host_on(Line::Users, node, address).await
    }

    async fn host_on(
        &self,
        line: Line,
        node: &Name,
        address: &str,
    ) -> Result<HostServiceClient<Channel>, Status> {
        let channel = Peers::channel(self, Some(node), address, line);
        let channel =
            channel.map_err(|error| status::unreachable(&format!("node/{node}"), &error.to_string()))?;
        Ok(HostServiceClient::new(channel).max_decoding_message_size(HOST_MESSAGE_BYTES_MAX))
    }

    fn drop_unused(&self) {
        let is_needed = |line: &Line| matches!(line, Line::Nodes | Line::Raft);
        self.0
            .channels
            .lock()
            .retain(|(.., line), (.., used)| is_needed(line) || used.elapsed() < UNUSED_MAX);
    }

    fn own(&self) -> Option<Arc<dyn Transfers>> {
        self.0.own.get().cloned()
    }

    fn channel(&self, node: &Name, address: &str) -> Result<Channel, Status> {
        let channel = Peers::channel(self, Some(node), address, Line::Users);
        channel.map_err(|error| status::unreachable(&format!("node/{node}"), &error.to_string()))
    }
}
