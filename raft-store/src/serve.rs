//! Handles calls from peers. Each call is checked for its target and its sender, and then passed to Raft. A
//! call for another cluster, another member or another incarnation, or from a removed member, has no effect.

use std::pin::Pin;

use bytes::Bytes;
use openraft::Snapshot;
use openraft::errors::RaftError;
use openraft::raft::AppendError;
use openraft::rt::WatchReceiver;
use prost::Message;
use tokio::io::AsyncRead;

use crate::boxed;
use crate::codec::{VoteProto, decode};
use crate::member::{MemberId, Standing};
use crate::raft::{SnapshotMeta, Vote};
use crate::reads::Asker;
use crate::rpc::{
    Appended, AttendProto, EnvelopeProto, HelloProto, ReadIndexProto, RpcError, RpcKind, SnapshotHeaderProto,
    TransferAnswerProto,
};
use crate::store::{ReadError, Store};

fn stopped<C: openraft::RaftTypeConfig>(_: RaftError<C>) -> RpcError {
    RpcError::Stopped
}

impl Store {
    /// What this member knows about a member id. A member that lags does not know the newest ids.
    pub fn standing(&self, id: MemberId) -> Standing {
        let view = self.view();
        // A removal counts when it is applied, but an addition counts as soon as it is in the log, because
        // Raft uses it from then on.
        let applied = view.state.membership.membership().get_node(&id).is_some();
        let in_log = || {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().get_node(&id).is_some()
        };
        if applied || in_log() {
            Standing::Member
        } else if view.is_known_member(id) {
            Standing::Removed
        } else {
            Standing::Unknown
        }
    }

    /// Handles a peer's call. `from` is the member id according to the connection's certificate. Calls from
    /// removed members are refused. An unknown id may belong to a member that was added while this member was
    /// away: the caller of this function decides whether to accept it.
    #[boxed]
    pub async fn handle(&self, from: MemberId, kind: RpcKind, payload: Bytes) -> Result<Bytes, RpcError> {
        let body = self.accept(from, kind, payload)?;
        let raft = &self.inner.raft;
        let own_vote = || raft.server_metrics().borrow_watched().vote;
        let answer = match kind {
            RpcKind::Vote => {
                let request = crate::rpc::vote_request_from(body, own_vote())?;
                let answer = raft.vote(request).await.map_err(stopped)?;
                crate::rpc::vote_response(&answer).encode_to_vec()
            }
            RpcKind::PreVote => {
                let request = crate::rpc::vote_request_from(body, own_vote())?;
                let answer = raft.pre_vote(request).await.map_err(stopped)?;
                crate::rpc::vote_response(&answer).encode_to_vec()
            }
            RpcKind::Append => {
                let request = crate::rpc::append_request_from(body)?;
                let appended = Appended::from(&request);
                let is_heartbeat = request.entries.is_empty();
                let answer = raft.append_entries(request).await.map_err(stopped)?;
                if is_heartbeat && answer.is_ok() {
                    // The leader counts on members that answer. One whose disk hangs must fall silent.
                    self.inner.log.appended().await;
                }
                if !matches!(answer, Err(AppendError::HigherVote(_))) {
                    self.inner.heard_leader(from);
                }
                crate::rpc::append_response(&answer, appended).encode_to_vec()
            }
            RpcKind::TransferLeader => {
                let request = crate::rpc::transfer_request_from(body)?;
                let answer = raft.handle_transfer_leader(request).await.map_err(|_| RpcError::Stopped)?;
                let reason = answer.as_ref().err().map(ToString::to_string);
                TransferAnswerProto { accepted: answer.is_ok(), reason: reason.unwrap_or_default() }
                    .encode_to_vec()
            }
            RpcKind::ReadIndex => {
                let index =
                    crate::reads::read_index(&self.inner, Asker::Peer).await.map_err(
                        |error| match error {
                            ReadError::Stopped => RpcError::Stopped,
                            other => RpcError::Refused(other.to_string()),
                        },
                    )?;
                let term = self.inner.status.borrow().term;
                ReadIndexProto { index: Some(crate::codec::LogIdProto { term, index }) }.encode_to_vec()
            }
            RpcKind::Hello => {
                let pristine = self.inner.log.is_pristine();
                HelloProto { incarnation: self.inner.identity.incarnation, pristine }.encode_to_vec()
            }
            RpcKind::Attend => {
                let AttendProto { term } = decode("attend", body)?;
                let mut leadership = self.inner.leadership.subscribe();
                // Never fails, because the sender exists as long as the store.
                let _ = leadership.wait_for(|now| now.is_none_or(|now| now.term != term)).await;
                return Err(RpcError::Refused(format!("this member does not lead in term {term}")));
            }
            RpcKind::Gone => {
                let about = decode("gone", body)?;
                crate::leader_watch::second_opinion(&self.inner, about).await.encode_to_vec()
            }
            RpcKind::Pull => self.inner.pulls.lock().answer(body, || self.view())?.encode_to_vec(),
        };
        Ok(answer.into())
    }

    /// Receives a snapshot. The state is replaced only after the whole snapshot was read and verified.
    #[boxed]
    pub async fn handle_snapshot(
        &self,
        from: MemberId,
        header: Bytes,
        reader: Pin<Box<dyn AsyncRead + Send>>,
    ) -> Result<Bytes, RpcError> {
        let body = self.accept(from, RpcKind::Append, header)?;
        let header: SnapshotHeaderProto = decode("snapshot header", body)?;
        let vote: Vote = header.vote.ok_or_else(|| RpcError::Malformed("no vote".into()))?.into();
        self.inner.heard_leader(from);
        let state = crate::snapshot::read(reader).await.map_err(|e| RpcError::Malformed(e.to_string()))?;
        if *state.cluster_id != *self.inner.options.cluster_id {
            let (here, called) = (self.inner.options.cluster_id.clone(), state.cluster_id.to_string());
            return Err(RpcError::WrongCluster { here, called });
        }
        if state.applied.as_ref().map(crate::codec::LogIdProto::from) != header.last {
            return Err(RpcError::Malformed("the snapshot is not the one announced".into()));
        }
        let meta = SnapshotMeta { last_log_id: state.applied, last_membership: (*state.membership).clone() };
        let snapshot = Snapshot { meta, snapshot: state.into() };
        let answer = self.inner.raft.install_full_snapshot(vote, snapshot).await;
        let answer = answer.map_err(|_| RpcError::Stopped)?;
        self.inner.heard_leader(from);
        Ok(VoteProto::from(&answer.vote).encode_to_vec().into())
    }

    /// Checks the target and the sender of a call, and unpacks it.
    fn accept(&self, from: MemberId, kind: RpcKind, payload: Bytes) -> Result<Bytes, RpcError> {
        let inner = &self.inner;
        if inner.is_closing() {
            return Err(RpcError::Stopped);
        }
        let envelope: EnvelopeProto = decode("call", payload)?;
        let here = &inner.options;
        if envelope.cluster_id != here.cluster_id {
            return Err(RpcError::WrongCluster {
                here: here.cluster_id.clone(),
                called: envelope.cluster_id,
            });
        }
        if envelope.from != from {
            return Err(RpcError::WrongSender { said: envelope.from, from });
        }
        if envelope.to != here.me.id {
            return Err(RpcError::WrongMember { here: here.me.id, called: envelope.to });
        }
        if self.standing(from) == Standing::Removed {
            return Err(RpcError::Removed { member: from });
        }
        let any_incarnation = matches!(kind, RpcKind::Hello | RpcKind::Pull);
        if !any_incarnation && envelope.to_incarnation != inner.identity.incarnation {
            return Err(RpcError::WrongIncarnation { member: here.me.id });
        }
        Ok(envelope.body)
    }
}
