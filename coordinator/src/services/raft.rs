//! `RaftService`: passes the calls of other members to the store. The caller's certificate names a node. The
//! call must come from that node's member id, and calls of removed nodes are refused.
//!
//! ```text
//! the node is known, with this member id ───▶ accepted; the store refuses callers that are no longer members
//! the id was a member's, and is unused now ─▶ refused permanently, after a quorum has confirmed it
//! the id is not known ──────────────────────▶ decided by the newest state. If this member can't get it:
//!                                             accepted if the caller proves its role (`raft_proof`)
//! ```
//!
//! The proof alone is not enough, because a coordinator that was removed still has the key for it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use pvc_model::feature::PROVEN_COORDINATORS;
use pvc_model::{Name, World};
use pvc_proto::internal::v1::raft_service_server::RaftService;
use pvc_proto::internal::v1::{RaftCall, RaftReply, SnapshotChunk, StreamedCall, StreamedReply};
use raft_store::{RpcError, Standing};
use tokio_util::io::StreamReader;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status, Streaming};

use super::answers::Answers;
use super::call_stream;
use super::caller::Identified as Caller;
use super::objects::Reply;
use super::shared::Shared;
use crate::core::member_name;
use crate::raft_proof::{PROOF_NEEDED, is_proven};
use crate::raft_transport::{EXPELLED, kind_of};
use crate::status;

/// How long to wait for the newest state when an unknown member calls. The limit is short because Raft's
/// calls are urgent.
const NEWEST_WITHIN: Duration = Duration::from_millis(500);

const CALL: &str = "/pvc.internal.v1.RaftService/Call";

pub struct Raft(pub Shared);

/// The addressing of a call.
struct Called<'a> {
    cluster_id: &'a str,
    target: u64,
    from: u64,
    metadata: &'a MetadataMap,
}

impl Raft {
    async fn answer(
        &self,
        caller: &Caller,
        metadata: &MetadataMap,
        call: RaftCall,
    ) -> Result<RaftReply, Status> {
        let RaftCall { cluster_id, target, from, .. } = &call;
        self.check(caller, Called { cluster_id, target: *target, from: *from, metadata }).await?;
        let kind =
            kind_of(call.kind).ok_or_else(|| Status::unimplemented(format!("no call {}", call.kind)))?;
        let payload = self.0.core.store().handle(call.from, kind, call.payload).await;
        Ok(RaftReply { payload: payload.map_err(|e| failed(&e))? })
    }

    /// Fails if the caller is not the member that the call names as its sender.
    async fn check(&self, caller: &Caller, called: Called<'_>) -> Result<(), Status> {
        let Called { cluster_id, target, from, metadata } = called;
        let own = &self.0.core.store().options().cluster_id;
        if cluster_id != own {
            let detail = format!("this is cluster {own}, but the call is for {cluster_id}");
            // The certificate is from this cluster. So either this store was recovered without the caller, or
            // the caller's was recovered without this one.
            let newer =
                recoveries(cluster_id, &self.0.cluster_id).is_some_and(|n| n < self.0.core.recoveries());
            return Err(if newer {
                expelled(&caller.identity, &detail)
            } else {
                refused(&caller.identity, &detail)
            });
        }
        let here = self.0.core.store().options().me.id;
        if target != here {
            let detail = format!("this is member {here}, but the call is for member {target}");
            return Err(refused(&caller.identity, &detail));
        }
        let Some(node) = caller.node() else {
            return Err(refused(&caller.identity, "only nodes take part in Raft"));
        };
        // It could name the member id of its successor.
        if caller.is_former_host {
            return Err(refused(&caller.identity, "another host has taken this node's place"));
        }
        let judge = |world: &World| sender(world, node, from, self.0.core.store().standing(from));
        match judge(&self.0.core.world()) {
            Ok(()) => Ok(()),
            Err(Wrong::Sender(detail)) => Err(refused(&caller.identity, &detail)),
            // A replica that lags may know a member before it knows the member's node. Therefore a permanent
            // refusal needs the newest state.
            Err(Wrong::Removed(detail)) => match self.0.core.linearizable_world().await {
                Ok(world) => for_good(&caller.identity, judge(&world)),
                Err(_) => Err(refused(&caller.identity, &detail)),
            },
            Err(Wrong::OtherId { detail, .. }) => match self.newest_without(from).await {
                Some(world) => for_good(&caller.identity, judge(&world)),
                None if is_proven(&self.0.vault, node, metadata) => Ok(()),
                None => Err(status::denied(PROOF_NEEDED, &caller.identity, &detail, JOIN_ANEW)),
            },
            Err(Wrong::Unknown) => match self.newest_without(from).await {
                Some(world) => for_good(&caller.identity, judge(&world)),
                None => self.check_unknown(caller, (node, from), metadata),
            },
        }
    }

    /// The newest state, if this member can soon get it from a leader other than `from`. If `from` is itself
    /// the leader that this member follows, its own calls would have to bring that state.
    async fn newest_without(&self, from: u64) -> Option<World> {
        if !self.0.core.store().follows_another(from) {
            return None;
        }
        tokio::time::timeout(NEWEST_WITHIN, self.0.core.linearizable_world()).await.ok()?.ok()
    }

    /// Decides about an unknown caller without the newest state. A replica that lags, or has no data yet,
    /// learns of new members only through their calls.
    fn check_unknown(
        &self,
        caller: &Caller,
        (node, from): (&str, u64),
        metadata: &MetadataMap,
    ) -> Result<(), Status> {
        if is_proven(&self.0.vault, node, metadata) {
            return Ok(());
        }
        // Builds of the first feature level have no proof. While the cluster may still contain such builds,
        // callers without a proof are accepted, except when this member is in contact with another leader.
        if self.0.core.world().level() < PROVEN_COORDINATORS && !self.0.core.store().follows_another(from) {
            return Ok(());
        }
        let detail = format!("this coordinator knows no node {node}");
        Err(status::denied(PROOF_NEEDED, &caller.identity, &detail, JOIN_ANEW))
    }
}

const JOIN_ANEW: &str = "a node that was removed must join again: pvc token join";

/// Converts the decision on the newest state. Its refusals of removed members are permanent.
fn for_good(identity: &str, judged: Result<(), Wrong>) -> Result<(), Status> {
    match judged {
        Ok(()) => Ok(()),
        Err(Wrong::Removed(detail) | Wrong::OtherId { detail, is_hypervisor: true }) => {
            Err(expelled(identity, &detail))
        }
        Err(Wrong::Sender(detail) | Wrong::OtherId { detail, .. }) => Err(refused(identity, &detail)),
        Err(Wrong::Unknown) => Err(status::denied(
            "raft-peer",
            identity,
            "the cluster has no such node and no such member",
            JOIN_ANEW,
        )),
    }
}

/// How often the store with this name was recovered. None if the store is not from this cluster.
fn recoveries(store: &str, cluster_id: &str) -> Option<u64> {
    match store.strip_prefix(cluster_id)? {
        "" => Some(0),
        suffix => suffix.strip_prefix('.')?.parse().ok(),
    }
}

/// Why a node may not call as a member.
#[derive(Debug, PartialEq, Eq)]
enum Wrong {
    /// The member was removed, which is permanent.
    Removed(String),
    Sender(String),
    /// The node has another member id here, or none. It may have joined again since.
    OtherId {
        detail: String,
        is_hypervisor: bool,
    },
    /// Neither the node nor the member id is known here.
    Unknown,
}

/// Whether `node` may call as member `from`. `standing` is what the store knows about that member.
fn sender(world: &World, node: &str, from: u64, standing: Standing) -> Result<(), Wrong> {
    let object = node.parse::<Name>().ok().and_then(|name| world.nodes.get(&name));
    match object {
        Some(object) if object.status.member_id == from && from != 0 => Ok(()),
        Some(object) => {
            let (detail, is_hypervisor) = match object.status.member_id {
                0 => (format!("node {node} is no coordinator"), true),
                id => (
                    format!("node {node} is member {id}, but the call says that it comes from member {from}"),
                    false,
                ),
            };
            if standing != Standing::Removed && member_name(world, from).is_none() {
                Err(Wrong::OtherId { detail, is_hypervisor })
            } else if is_hypervisor {
                Err(Wrong::Removed(detail))
            } else {
                Err(Wrong::Sender(detail))
            }
        }
        None => match member_name(world, from) {
            Some(owner) => Err(Wrong::Sender(format!("member {from} is node {owner}"))),
            None if standing == Standing::Removed => {
                Err(Wrong::Removed(format!("member {from} was removed from the cluster")))
            }
            None => Err(Wrong::Unknown),
        },
    }
}

/// A permanent refusal: the caller's data are obsolete.
fn expelled(identity: &str, detail: &str) -> Status {
    status::denied(
        EXPELLED,
        identity,
        detail,
        "make it a new member with a token from `pvc token join`: pvc-bootstrap rejoin",
    )
}

fn refused(identity: &str, detail: &str) -> Status {
    status::denied("raft-peer", identity, detail, "")
}

fn failed(error: &RpcError) -> Status {
    let code = match error {
        RpcError::Stopped => Code::Unavailable,
        RpcError::Malformed(_) => Code::InvalidArgument,
        _ => Code::FailedPrecondition,
    };
    Status::new(code, error.to_string())
}

#[tonic::async_trait]
impl RaftService for Raft {
    async fn call(&self, request: Request<RaftCall>) -> Reply<RaftReply> {
        let caller = Caller::of(&request)?;
        let (metadata, _, call) = request.into_parts();
        self.answer(&caller, &metadata, call).await.map(Response::new)
    }

    type CallsStream = Answers<StreamedReply>;

    async fn calls(&self, request: Request<Streaming<StreamedCall>>) -> Reply<Self::CallsStream> {
        let raft = Arc::new(Raft(self.0.clone()));
        // A caller that needs its proof is refused here, and shows it in a unary call.
        Ok(call_stream::serve(&self.0, CALL, request, move |caller, call| {
            let raft = raft.clone();
            async move { raft.answer(&caller, &MetadataMap::new(), call).await }
        }))
    }

    async fn send_snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> Reply<RaftReply> {
        let caller = Caller::of(&request)?;
        let (metadata, _, mut chunks) = request.into_parts();
        let first = chunks.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("a snapshot without its header"))?;
        let SnapshotChunk { cluster_id, target, from, .. } = &first;
        let called = Called { cluster_id, target: *target, from: *from, metadata: &metadata };
        self.check(&caller, called).await?;
        let data = chunks.map(|chunk| chunk.map(|chunk| chunk.data).map_err(io::Error::other));
        let reader = Box::pin(StreamReader::new(data));
        let payload = self.0.core.store().handle_snapshot(first.from, first.header, reader).await;
        Ok(Response::new(RaftReply { payload: payload.map_err(|e| failed(&e))? }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pvc_model::{Command, Context, Timestamp, decide};

    #[test]
    fn the_name_of_a_store_tells_its_recoveries() {
        assert_eq!(recoveries("9f2c", "9f2c"), Some(0));
        assert_eq!(recoveries("9f2c.12", "9f2c"), Some(12));
        assert_eq!(recoveries("9f2d", "9f2c"), None);
        assert_eq!(recoveries("9f2cx", "9f2c"), None);
    }

    #[test]
    fn a_member_speaks_for_itself_only() {
        let found = Command::FoundNode {
            name: "hv1".parse().expect("a name"),
            address: "192.0.2.1:7741".to_owned(),
            member_id: 7,
        };
        let mut world = World::default();
        let mut context = Context::new(Timestamp(1), "test", [1, 2]);
        let changes = decide(&world, &found, &mut context).expect("founded");
        world.apply(&changes, 1);
        assert_eq!(sender(&world, "hv1", 7, Standing::Member), Ok(()));
        let refused = |node, from, standing| sender(&world, node, from, standing).expect_err("refused");
        assert!(matches!(refused("hv1", 1007, Standing::Unknown), Wrong::OtherId { .. }), "a later number");
        assert!(matches!(refused("hv1", 3, Standing::Removed), Wrong::Sender(_)), "an earlier number");
        assert!(matches!(refused("stranger", 7, Standing::Member), Wrong::Sender(_)), "another's number");
        assert!(matches!(refused("removed", 4711, Standing::Removed), Wrong::Removed(_)));
        assert_eq!(refused("new", 4711, Standing::Unknown), Wrong::Unknown, "removed, or not heard of yet");
    }
}
