//! Access to the services of a node's own daemon (logs, consoles, dumps). It is a trait, so that tests need
//! no network. Errors distinguish a host that does not answer from one that refuses. Streams from a host end
//! when this server shuts down.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use pvc_model::{Name, Rejection, World};
use pvc_proto::internal::v1::host_service_client::HostServiceClient;
use pvc_proto::internal::v1::{HostDownloadRequest, HostUploadRequest};
use pvc_proto::v1::{UploadVolumeResponse, VolumePiece};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};

pub use super::answers::buffered_answers;
use super::answers::{Answers, answers};
use super::objects::Reply;
use super::shared::{Shared, refuse};
use crate::peers::Line;
use crate::status;

/// How long a host may take to answer, or to open a stream.
const PATIENCE: Duration = Duration::from_secs(10);
/// The largest number of lines with which a log begins, and the number if the request has none.
const LOG_LINES_MAX: u32 = 10_000;
const LOG_LINES_DEFAULT: u32 = 100;
/// Largest message from a host.
pub const HOST_MESSAGE_BYTES_MAX: usize = 4 << 20;
/// How many pieces of a volume may wait for a slow client.
pub const PIECES_WAITING_MAX: usize = 2;

#[async_trait]
pub trait Hosts: Send + Sync {
    /// A client for the host service of `node` at `address`. The name in the node's certificate is verified.
    async fn host(&self, node: &Name, address: &str) -> Result<HostServiceClient<Channel>, Status>;

    /// The same over another connection.
    async fn host_on(
        &self,
        _line: Line,
        node: &Name,
        address: &str,
    ) -> Result<HostServiceClient<Channel>, Status> {
        self.host(node, address).await
    }

    /// The way to all that `node` serves, checked likewise.
    fn channel(&self, node: &Name, _address: &str) -> Result<Channel, Status> {
        Err(status::unreachable(&format!("node/{node}"), "it can't be reached"))
    }

    /// Closes the connections that were not used for a while.
    fn drop_unused(&self) {}

    /// This daemon's own host, without the way through TLS.
    fn own(&self) -> Option<Arc<dyn Transfers>> {
        None
    }
}

/// The methods of a host that carry the data of volumes.
#[async_trait]
pub trait Transfers: Send + Sync {
    async fn upload(&self, piece: HostUploadRequest) -> Reply<UploadVolumeResponse>;

    async fn download(&self, request: HostDownloadRequest) -> Reply<Answers<VolumePiece>>;
}

#[async_trait]
impl Transfers for HostServiceClient<Channel> {
    async fn upload(&self, piece: HostUploadRequest) -> Reply<UploadVolumeResponse> {
        self.clone().upload_volume(piece).await
    }

    async fn download(&self, request: HostDownloadRequest) -> Reply<Answers<VolumePiece>> {
        Ok(self.clone().download_volume(request).await?.map(|pieces| pieces.boxed()))
    }
}

pub(super) async fn transfers(
    shared: &Shared,
    world: &World,
    node: &Name,
    line: Line,
) -> Result<Arc<dyn Transfers>, Status> {
    match shared.hosts.own().filter(|_| *node == shared.node) {
        Some(own) => Ok(own),
        None => Ok(Arc::new(shared.hosts.host_on(line, node, &Shared::node_address(world, node)?).await?)),
    }
}

/// Waits for the answer of `node`, and converts errors and timeouts.
pub(super) async fn in_time<T>(node: &Name, call: impl Future<Output = Reply<T>>) -> Result<T, Status> {
    in_time_of(PATIENCE, node, call).await
}

/// The same for something that takes longer.
pub(super) async fn in_time_of<T>(
    patience: Duration,
    node: &Name,
    call: impl Future<Output = Reply<T>>,
) -> Result<T, Status> {
    match timeout(patience, call).await {
        Ok(answer) => answer.map(Response::into_inner).map_err(|status| from_host(node, &status)),
        Err(_) => {
            let detail = format!("it has not answered for {patience:?}");
            Err(status::unreachable(&format!("node/{node}"), &detail))
        }
    }
}

/// Forwards a host's stream until the host, the client or this server ends it.
pub(super) fn relay<T: Send + 'static>(shared: &Shared, node: &Name, mut stream: Streaming<T>) -> Answers<T> {
    let node = node.clone();
    answers(&shared.closing, move |sink| async move {
        while let Some(message) = stream.message().await.map_err(|status| from_host(&node, &status))? {
            sink.send(message).await?;
        }
        Ok(())
    })
}

/// A refusal by the host is forwarded. An error that tonic reports
/// about the connection has a source, and an error that the host sent has none.
pub(super) fn from_host(node: &Name, status: &Status) -> Status {
    match status.source() {
        Some(_) => {
            let detail = format!("the connection to its pvcd broke ({})", status.message());
            status::unreachable(&format!("node/{node}"), &detail)
        }
        None => status::of_host(node, status),
    }
}

/// How many lines of a log to begin with. 0 means the default.
pub(super) fn log_lines(asked: u32) -> Result<u32, Status> {
    match asked {
        0 => Ok(LOG_LINES_DEFAULT),
        1..=LOG_LINES_MAX => Ok(asked),
        _ => {
            let detail = format!("lines: 0 to {LOG_LINES_MAX}, not {asked}");
            Err(refuse(Rejection::invalid("out-of-range", "request", detail)))
        }
    }
}
