//! Carries `raft-store`'s calls to other members over gRPC. As soon as this node knows which node has the
//! called member id, the peer's certificate must contain that node's name. The payload also names the cluster
//! and the member, and the called store checks both.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pvc_client::CallStream;
use pvc_model::Name;
use pvc_proto::internal::v1::raft_service_client::RaftServiceClient;
use pvc_proto::internal::v1::{RaftCall, RaftReply, SnapshotChunk};
use raft_store::{MAX_CALL_BYTES, Member, RpcKind, Transport, TransportError};
use tokio::io::AsyncRead;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::ReaderStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};
use tonic_types::StatusExt;

use crate::core::{Coordinator, member_node};
use crate::peers::{Line, Peers};
use crate::raft_proof::{PROOF_NEEDED, Proof};

/// How many bytes of a snapshot one message contains.
const CHUNK_BYTES: usize = 512 << 10;
/// Larger calls use a separate connection, so that heartbeats don't wait behind them.
const SMALL_BYTES: usize = 16 << 10;
/// The limit for everything in a message besides its payload.
pub const ENVELOPE_BYTES_MAX: usize = 64 << 10;

/// The rule named in permanent refusals: the caller was removed, or the cluster was recovered without it.
/// Only a store that was recovered gives such a refusal, or one that has done a linearizable read.
pub const EXPELLED: &str = "member-expelled";

/// Carries the calls of one member.
pub struct RaftTransport {
    peers: Peers,
    /// The runtime that drives Raft's connections, also when another runtime opens them.
    runtime: Handle,
    cluster_id: String,
    me: u64,
    /// Node names by address, from the configuration. Used until the replica knows the nodes.
    configured: HashMap<String, Name>,
    core: OnceLock<Coordinator>,
    proof: OnceLock<Proof>,
    expelled: watch::Sender<Option<String>>,
}

impl RaftTransport {
    pub fn new(
        peers: Peers,
        runtime: Handle,
        cluster_id: &str,
        me: u64,
        configured: HashMap<String, Name>,
    ) -> Arc<Self> {
        let (core, proof, expelled) = (OnceLock::new(), OnceLock::new(), watch::Sender::new(None));
        let cluster_id = cluster_id.to_owned();
        Arc::new(RaftTransport { peers, runtime, cluster_id, me, configured, core, proof, expelled })
    }

    /// Sets the proof with which this member shows other members that it is a coordinator.
    pub fn prove_by(&self, proof: Proof) {
        let _ = self.proof.set(proof);
    }

    /// Sets the replica that knows which node a member is.
    pub fn know(&self, core: Coordinator) {
        let _ = self.core.set(core);
    }

    /// Notifies when a peer has said that this member's data are permanently obsolete: the member was
    /// removed, or the cluster was recovered without it.
    pub fn expelled(&self) -> watch::Receiver<Option<String>> {
        self.expelled.subscribe()
    }

    /// A request with its deadline and, if needed, the proof.
    fn request<T>(&self, message: T, deadline: Duration) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(deadline);
        if let Some(proof) = self.proof.get() {
            proof.add(request.metadata_mut());
        }
        request
    }

    /// Whether a refused call may succeed when it is repeated with the proof.
    fn can_prove(&self, result: &Result<Response<RaftReply>, Status>) -> bool {
        is_refused_by(result, PROOF_NEEDED) && self.proof.get().is_some_and(Proof::ask)
    }

    fn answer(&self, result: Result<Response<RaftReply>, Status>) -> Result<Bytes, TransportError> {
        if let Err(status) = &result
            && is_refused_by(&result, EXPELLED)
        {
            self.expelled.send_if_modified(|told| {
                let news = told.is_none();
                told.get_or_insert_with(|| status.message().to_owned());
                news
            });
        }
        answer(result)
    }

    fn client(
        &self,
        target: &Member,
        line: Line,
    ) -> Result<(RaftServiceClient<Channel>, CallStream), TransportError> {
        let world = self.core.get().map(Coordinator::world);
        let (name, address) = match world.as_ref().and_then(|world| member_node(world, target.id)) {
            Some(node) => (Some(&node.meta.name), &node.status.address),
            None => (self.configured.get(&target.address), &target.address),
        };
        let _entered = self.runtime.enter();
        let found = self.peers.channel_with_stream(name, address, line);
        let (channel, stream) = found.map_err(|error| TransportError::Unreachable(error.to_string()))?;
        let most = MAX_CALL_BYTES + ENVELOPE_BYTES_MAX;
        let client = RaftServiceClient::new(channel);
        Ok((client.max_decoding_message_size(most).max_encoding_message_size(most), stream))
    }
}

#[async_trait]
impl Transport for RaftTransport {
    async fn call(
        &self,
        target: &Member,
        kind: RpcKind,
        payload: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, TransportError> {
        let line = if payload.len() > SMALL_BYTES { Line::Bulk } else { Line::Raft };
        let call = RaftCall {
            cluster_id: self.cluster_id.clone(),
            target: target.id,
            from: self.me,
            kind: kind_number(kind),
            payload,
        };
        let (mut client, stream) = self.client(target, line)?;
        let is_frequent = line == Line::Raft && matches!(kind, RpcKind::Append | RpcKind::ReadIndex);
        if is_frequent && let Some(RaftReply { payload }) = stream.call(&call, deadline).await {
            return Ok(payload);
        }
        let mut result = client.call(self.request(call.clone(), deadline)).await;
        if self.can_prove(&result) {
            result = client.call(self.request(call, deadline)).await;
        }
        if is_frequent && result.is_ok() {
            let _entered = self.runtime.enter();
            stream.open(|calls| async move { client.calls(calls).await });
        }
        self.answer(result)
    }

    async fn send_snapshot(
        &self,
        target: &Member,
        header: Bytes,
        reader: Pin<Box<dyn AsyncRead + Send>>,
        deadline: Duration,
    ) -> Result<Bytes, TransportError> {
        let first = SnapshotChunk {
            cluster_id: self.cluster_id.clone(),
            target: target.id,
            from: self.me,
            header,
            data: Bytes::new(),
        };
        let request = self.request(pieces(first, reader), deadline);
        let result = self.client(target, Line::Bulk)?.0.send_snapshot(request).await;
        // The store repeats the snapshot by itself, then with the proof.
        self.can_prove(&result);
        self.answer(result)
    }
}

fn is_refused_by(result: &Result<Response<RaftReply>, Status>, rule: &str) -> bool {
    let info = result.as_ref().err().and_then(StatusExt::get_details_error_info);
    info.is_some_and(|info| info.reason == rule)
}

/// The messages of one snapshot. A few messages are read ahead. If the snapshot can't be read completely, the
/// stream ends early, and the receiver notices the missing trailer.
fn pieces(first: SnapshotChunk, reader: Pin<Box<dyn AsyncRead + Send>>) -> ReceiverStream<SnapshotChunk> {
    let (sender, receiver) = mpsc::channel(2);
    tokio::spawn(async move {
        let mut next = Some(first);
        let mut data = ReaderStream::with_capacity(reader, CHUNK_BYTES);
        while let Some(chunk) = next {
            if sender.send(chunk).await.is_err() {
                return;
            }
            next = match data.next().await {
                Some(Ok(data)) => Some(SnapshotChunk { data, ..SnapshotChunk::default() }),
                Some(Err(error)) => {
                    tracing::warn!(%error, "a snapshot can't be read");
                    None
                }
                None => None,
            };
        }
    });
    ReceiverStream::new(receiver)
}

fn answer(result: Result<Response<RaftReply>, Status>) -> Result<Bytes, TransportError> {
    match result {
        Ok(reply) => Ok(reply.into_inner().payload),
        Err(status) if nobody_listens(&status) => Err(TransportError::Refused),
        Err(status) => Err(match status.code() {
            Code::Unavailable => TransportError::Unreachable(status.message().to_owned()),
            Code::DeadlineExceeded | Code::Cancelled => TransportError::Timeout,
            _ => TransportError::Remote(status.message().to_owned()),
        }),
    }
}

/// Whether the peer's host has refused the connection, because no process listens on the port.
fn nobody_listens(status: &Status) -> bool {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(status);
    while let Some(error) = cause {
        if error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::ConnectionRefused) {
            return true;
        }
        cause = error.source();
    }
    false
}

/// The number of a call's kind in the protocol: its position in the list, counted from 1.
fn kind_number(kind: RpcKind) -> u32 {
    RpcKind::ALL.iter().position(|other| *other == kind).map_or(0, |place| place as u32 + 1)
}

/// The kind of call with this number.
pub fn kind_of(number: u32) -> Option<RpcKind> {
    RpcKind::ALL.get((number as usize).checked_sub(1)?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_keep_their_numbers() {
        for kind in RpcKind::ALL {
            assert_eq!(kind_of(kind_number(kind)), Some(kind));
        }
        assert_eq!((kind_number(RpcKind::Vote), kind_number(RpcKind::Pull)), (1, 7), "they are on the wire");
        assert_eq!(kind_of(0), None);
        assert_eq!(kind_of(RpcKind::ALL.len() as u32 + 1), None);
    }

    #[tokio::test]
    async fn a_closed_port_is_told_from_a_silent_one() {
        let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().expect("bound");
        let channel = tonic::transport::Endpoint::from_shared(format!("http://{port}")).expect("an address");
        let mut client = RaftServiceClient::new(channel.connect_lazy());
        let told = answer(client.call(RaftCall::default()).await);
        assert!(matches!(told, Err(TransportError::Refused)), "{told:?}");
        let told = answer(Err(Status::unavailable("no answer")));
        assert!(matches!(told, Err(TransportError::Unreachable(_))), "{told:?}");
    }
}
