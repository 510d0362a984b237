//! The messages between members, as prost messages, and the trait that carries them. Every call names the
//! cluster, the caller, and the called member with its incarnation. A call that reaches the wrong process, or
//! a member whose disk was wiped, is refused there.

use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use prost::Message;
use tokio::io::AsyncRead;

use crate::codec::{CodecError, LogEntryProto, LogIdProto, VoteProto, decode};
use crate::member::{Member, MemberId};
use crate::raft::{LogId, TypeConfig, Vote};

/// The kinds of calls between members. The transport may use a separate method for each kind, or one for all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RpcKind {
    Vote,
    PreVote,
    /// Log entries and heartbeats.
    Append,
    TransferLeader,
    /// A follower asks the leader for the revision that it must have applied before it can serve a read.
    ReadIndex,
    /// Asks for the identity of a member that is to be added.
    Hello,
    /// Asks for a piece of the state. Used by a member whose state database was lost.
    Pull,
    /// A follower keeps this call open at its leader. It is answered when that member no longer leads.
    Attend,
    /// A voter has found that the leader's process is gone, and asks another voter to check.
    Gone,
}

impl RpcKind {
    /// New kinds are added at the end, because transports number them by position.
    pub const ALL: [RpcKind; 9] = [
        RpcKind::Vote,
        RpcKind::PreVote,
        RpcKind::Append,
        RpcKind::TransferLeader,
        RpcKind::ReadIndex,
        RpcKind::Hello,
        RpcKind::Pull,
        RpcKind::Attend,
        RpcKind::Gone,
    ];
}

/// The largest payload of a `call` and of its answer. The transport must accept it.
pub const MAX_CALL_BYTES: usize = 4 << 20;

#[derive(Debug, Clone, thiserror::Error)]
pub enum TransportError {
    /// The call was not sent, or the connection broke. The peer is tried again after a while.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The peer's host refused the connection, because no process listens at the address.
    #[error("no process listens there")]
    Refused,
    /// The peer answered with an error.
    #[error("the peer refused: {0}")]
    Remote(String),
    #[error("no answer in time")]
    Timeout,
}

/// Carries calls to members. It must either reach the requested member or fail, so it verifies the peer's
/// identity. The store checks it again.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Calls `Store::handle` at the target.
    async fn call(
        &self,
        target: &Member,
        kind: RpcKind,
        payload: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, TransportError>;

    /// Calls `Store::handle_snapshot` at the target, and streams `reader` to its end.
    async fn send_snapshot(
        &self,
        target: &Member,
        header: Bytes,
        reader: Pin<Box<dyn AsyncRead + Send>>,
        deadline: Duration,
    ) -> Result<Bytes, TransportError>;
}

/// Why a peer's call was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    #[error("this is cluster {here}, but the call is for cluster {called}")]
    WrongCluster { here: String, called: String },
    #[error("this is member {here}, but the call is for member {called}")]
    WrongMember { here: MemberId, called: MemberId },
    #[error("the call says that it is from member {said}, but the connection is from member {from}")]
    WrongSender { said: MemberId, from: MemberId },
    #[error(
        "member {member} lost its data and must not take part under its old number: \
         remove it and add it again as a new member"
    )]
    WrongIncarnation { member: MemberId },
    #[error("member {member} was removed from the cluster")]
    Removed { member: MemberId },
    #[error("malformed call: {0}")]
    Malformed(String),
    #[error("{0}")]
    Refused(String),
    #[error("this member's store has stopped")]
    Stopped,
}

impl From<CodecError> for RpcError {
    fn from(error: CodecError) -> Self {
        RpcError::Malformed(error.to_string())
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct EnvelopeProto {
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    #[prost(uint64, tag = "2")]
    pub from: u64,
    #[prost(uint64, tag = "3")]
    pub to: u64,
    /// 0 if the caller can't know it yet, as with `Hello`.
    #[prost(uint64, tag = "4")]
    pub to_incarnation: u64,
    #[prost(bytes = "bytes", tag = "5")]
    pub body: Bytes,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct VoteRequestProto {
    #[prost(message, optional, tag = "1")]
    pub vote: Option<VoteProto>,
    #[prost(message, optional, tag = "2")]
    pub last: Option<LogIdProto>,
    #[prost(bool, tag = "3")]
    pub transfer: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct VoteResponseProto {
    #[prost(message, optional, tag = "1")]
    pub vote: Option<VoteProto>,
    #[prost(bool, tag = "2")]
    pub granted: bool,
    #[prost(message, optional, tag = "3")]
    pub last: Option<LogIdProto>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct AppendRequestProto {
    #[prost(message, optional, tag = "1")]
    pub vote: Option<VoteProto>,
    #[prost(message, optional, tag = "2")]
    pub previous: Option<LogIdProto>,
    #[prost(message, repeated, tag = "3")]
    pub entries: Vec<LogEntryProto>,
    #[prost(message, optional, tag = "4")]
    pub committed: Option<LogIdProto>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct AppendResponseProto {
    #[prost(enumeration = "AppendAnswer", tag = "1")]
    pub answer: i32,
    /// With `Partial`: the last entry that was accepted.
    #[prost(message, optional, tag = "2")]
    pub upto: Option<LogIdProto>,
    /// With `HigherVote`: that vote.
    #[prost(message, optional, tag = "3")]
    pub vote: Option<VoteProto>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum AppendAnswer {
    Unknown = 0,
    Success = 1,
    Partial = 2,
    Conflict = 3,
    HigherVote = 4,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct TransferProto {
    #[prost(message, optional, tag = "1")]
    pub from_leader: Option<VoteProto>,
    #[prost(uint64, tag = "2")]
    pub to: u64,
    #[prost(message, optional, tag = "3")]
    pub last: Option<LogIdProto>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct TransferAnswerProto {
    #[prost(bool, tag = "1")]
    pub accepted: bool,
    #[prost(string, tag = "2")]
    pub reason: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReadIndexProto {
    #[prost(message, optional, tag = "1")]
    pub index: Option<LogIdProto>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HelloProto {
    #[prost(uint64, tag = "1")]
    pub incarnation: u64,
    /// The member has never voted and never stored an entry.
    #[prost(bool, tag = "2")]
    pub pristine: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct SnapshotHeaderProto {
    #[prost(message, optional, tag = "1")]
    pub vote: Option<VoteProto>,
    #[prost(message, optional, tag = "2")]
    pub last: Option<LogIdProto>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct AttendProto {
    #[prost(uint64, tag = "1")]
    pub term: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct GoneProto {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub leader: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct GoneAnswerProto {
    /// This member follows the same leader, and also finds it gone.
    #[prost(bool, tag = "1")]
    pub gone: bool,
    #[prost(message, optional, tag = "2")]
    pub last: Option<LogIdProto>,
}

/// Asks for the next piece of a peer's state.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PullProto {
    /// 0 opens a session. Later calls repeat the session of the answer.
    #[prost(uint64, tag = "1")]
    pub session: u64,
    /// How many bytes of the snapshot the caller already has.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct PullAnswerProto {
    #[prost(uint64, tag = "1")]
    pub session: u64,
    /// The next bytes of the snapshot. Empty at its end.
    #[prost(bytes = "bytes", tag = "2")]
    pub bytes: Bytes,
}

fn need<T>(value: Option<T>, form: &'static str, field: &'static str) -> Result<T, CodecError> {
    value.ok_or(CodecError::Missing { form, field })
}

pub(crate) fn vote_request(rpc: &VoteRequest<TypeConfig>) -> VoteRequestProto {
    VoteRequestProto {
        vote: Some((&rpc.vote).into()),
        last: rpc.last_log_id.as_ref().map(Into::into),
        transfer: rpc.leadership_transfer_from.is_some(),
    }
}

/// `own`: the receiver's vote.
pub(crate) fn vote_request_from(bytes: Bytes, own: Vote) -> Result<VoteRequest<TypeConfig>, CodecError> {
    let form: VoteRequestProto = decode("vote request", bytes)?;
    let vote = need(form.vote, "vote request", "vote")?;
    let mut request = VoteRequest::new(vote.into(), form.last.map(LogId::from));
    // A transfer comes from the one leader of the term before the candidate's. It ends only that leader's lease.
    let follows_that_leader = own.is_committed() && vote.term.checked_sub(1) == Some(own.leader_id().term);
    request.leadership_transfer_from = (form.transfer && follows_that_leader).then_some(own);
    Ok(request)
}

pub(crate) fn vote_response(rpc: &VoteResponse<TypeConfig>) -> VoteResponseProto {
    VoteResponseProto {
        vote: Some((&rpc.vote).into()),
        granted: rpc.vote_granted,
        last: rpc.last_log_id.as_ref().map(Into::into),
    }
}

pub(crate) fn vote_response_from(bytes: Bytes) -> Result<VoteResponse<TypeConfig>, CodecError> {
    let form: VoteResponseProto = decode("vote response", bytes)?;
    let vote: Vote = need(form.vote, "vote response", "vote")?.into();
    Ok(VoteResponse::new(vote, form.last.map(LogId::from), form.granted))
}

pub(crate) fn append_request(rpc: &AppendEntriesRequest<TypeConfig>) -> AppendRequestProto {
    AppendRequestProto {
        vote: Some((&rpc.vote).into()),
        previous: rpc.prev_log_id.as_ref().map(Into::into),
        entries: rpc.entries.iter().map(LogEntryProto::from).collect(),
        committed: rpc.leader_commit.as_ref().map(Into::into),
    }
}

pub(crate) fn append_request_from(bytes: Bytes) -> Result<AppendEntriesRequest<TypeConfig>, CodecError> {
    let form: AppendRequestProto = decode("append request", bytes)?;
    Ok(AppendEntriesRequest {
        vote: need(form.vote, "append request", "vote")?.into(),
        prev_log_id: form.previous.map(LogId::from),
        entries: form.entries.into_iter().map(LogEntryProto::entry).collect::<Result<_, _>>()?,
        leader_commit: form.committed.map(LogId::from),
    })
}

/// The entries of an append request. Its response refers to them without repeating their ids.
#[derive(Clone, Copy)]
pub(crate) struct Appended {
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl From<&AppendEntriesRequest<TypeConfig>> for Appended {
    fn from(rpc: &AppendEntriesRequest<TypeConfig>) -> Self {
        let last = rpc.entries.last().map(|entry| entry.log_id);
        Appended { previous: rpc.prev_log_id, last: last.or(rpc.prev_log_id) }
    }
}

pub(crate) fn append_response(rpc: &AppendResult<TypeConfig>, appended: Appended) -> AppendResponseProto {
    let (answer, upto, vote) = match rpc {
        Ok(upto) if *upto == appended.last => (AppendAnswer::Success, None, None),
        Ok(upto) => (AppendAnswer::Partial, upto.as_ref(), None),
        Err(AppendError::Conflict { .. }) => (AppendAnswer::Conflict, None, None),
        Err(AppendError::HigherVote(vote)) => (AppendAnswer::HigherVote, None, Some(vote)),
    };
    AppendResponseProto { answer: answer.into(), upto: upto.map(Into::into), vote: vote.map(Into::into) }
}

pub(crate) fn append_response_from(
    bytes: Bytes,
    appended: Appended,
) -> Result<AppendResult<TypeConfig>, CodecError> {
    let form: AppendResponseProto = decode("append response", bytes)?;
    Ok(match form.answer() {
        AppendAnswer::Success => Ok(appended.last),
        AppendAnswer::Partial => Ok(form.upto.map(LogId::from)),
        AppendAnswer::Conflict => {
            let log_id = need(appended.previous, "append request in conflict", "previous")?;
            Err(AppendError::Conflict { log_id, hint: None })
        }
        AppendAnswer::HigherVote => {
            Err(AppendError::HigherVote(need(form.vote, "append response", "vote")?.into()))
        }
        AppendAnswer::Unknown => {
            return Err(CodecError::Missing { form: "append response", field: "answer" });
        }
    })
}

pub(crate) fn transfer_request(rpc: &TransferLeaderRequest<TypeConfig>) -> TransferProto {
    TransferProto {
        from_leader: Some(rpc.from_leader().into()),
        to: *rpc.to_node_id(),
        last: rpc.last_log_id().map(Into::into),
    }
}

pub(crate) fn transfer_request_from(bytes: Bytes) -> Result<TransferLeaderRequest<TypeConfig>, CodecError> {
    let form: TransferProto = decode("transfer request", bytes)?;
    let vote = need(form.from_leader, "transfer request", "from_leader")?.into();
    Ok(TransferLeaderRequest::new(vote, form.to, form.last.map(LogId::from)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_ends_only_the_lease_of_the_leader_that_made_it() {
        let ended_lease = |transfer: bool, own: Vote| {
            let form = VoteRequestProto { vote: Some((&Vote::new(8, 2)).into()), last: None, transfer };
            vote_request_from(form.encode_to_vec().into(), own).unwrap().leadership_transfer_from
        };
        let leader = Vote::new_committed(7, 1);
        assert_eq!(ended_lease(true, leader), Some(leader));
        assert_eq!(ended_lease(false, leader), None);
        for other in [Vote::new_committed(6, 3), Vote::new_committed(8, 3), Vote::new(7, 3)] {
            assert_eq!(ended_lease(true, other), None, "{other}");
        }
    }
}
