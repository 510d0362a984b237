//! Detects at once that the leader's process has died, instead of waiting for an election timeout.
//!
//! Each follower keeps one call open at its leader. When the call breaks, the follower tries to connect
//! again. If the leader's host refuses the connection, because no process listens on the port, the leader's
//! process is gone. The follower then asks the other voters to try too. If a quorum finds the process gone,
//! the member of that quorum with the longest log starts an election, and the others no longer respect the
//! old leader's lease.
//!
//! What must never happen here: an election because of silence. A host that does not answer may be slow,
//! disconnected or frozen. Election timeouts are for these cases. Safety does not depend on a correct
//! detection: an unnecessary election costs a moment, and Raft's own rules keep it safe.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::TransferLeaderRequest;
use openraft::rt::WatchReceiver;
use prost::Message;
use tokio::sync::watch;

use crate::codec::{LogIdProto, decode};
use crate::member::{Member, MemberId};
use crate::raft::{LogId, TypeConfig, Vote};
use crate::rpc::{AttendProto, GoneAnswerProto, GoneProto, RpcKind, TransportError};
use crate::store::Inner;

/// How long one call at the leader is kept open before it is replaced by the next one.
const ATTENDANCE: Duration = Duration::from_secs(60);

/// The leader to watch.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Leader {
    member: Member,
    incarnation: u64,
    term: u64,
}

type Metrics = RaftServerMetrics<TypeConfig>;

/// The leader that this member follows as a voter.
fn followed(metrics: &Metrics) -> Option<Leader> {
    let id = metrics.current_leader.filter(|leader| *leader != metrics.id)?;
    let membership = metrics.membership_config.membership();
    let node = membership.get_node(&id).filter(|_| metrics.state == ServerState::Follower)?;
    let term = metrics.vote.leader_id().term;
    Some(Leader { member: node.member(id), incarnation: node.incarnation, term })
}

/// Watches the current leader until the store stops.
pub(crate) async fn keep(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let pause = inner.options.timing.heartbeat;
    let mut metrics = inner.raft.server_metrics();
    loop {
        let leader = followed(&metrics.borrow_watched());
        let Some(leader) = leader else {
            tokio::select! {
                changed = metrics.changed() => if changed.is_err() { return },
                _ = closing.wait_for(|closing| *closing) => return,
            }
            continue;
        };
        tokio::select! {
            () = attend(&inner, &leader) => {}
            // The channel closes when Raft has stopped.
            changed = metrics.wait_until(|m| followed(m).as_ref() != Some(&leader)) => match changed {
                Ok(_) => continue,
                Err(_) => return,
            },
            _ = closing.wait_for(|closing| *closing) => return,
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            _ = closing.wait_for(|closing| *closing) => return,
        }
    }
}

/// Keeps a call open at the leader. Returns when the call has ended and was dealt with.
async fn attend(inner: &Inner, leader: &Leader) {
    let body = AttendProto { term: leader.term }.encode_to_vec();
    let call = inner.caller.call(&leader.member, leader.incarnation, RpcKind::Attend, body, ATTENDANCE);
    match call.await {
        Err(TransportError::Unreachable(_) | TransportError::Refused) => {}
        // The leader's process still exists. It no longer leads, or does not support this call.
        _ => return,
    }
    if is_gone(inner, &leader.member).await {
        stand_or_yield(inner, leader).await;
    }
}

/// Whether the member's host refuses connections to the member's address.
async fn is_gone(inner: &Inner, member: &Member) -> bool {
    let deadline = inner.options.timing.election_min;
    let knock = inner.caller.call(member, 0, RpcKind::Hello, Vec::new(), deadline);
    matches!(knock.await, Err(TransportError::Refused))
}

/// The answer to a voter that found the leader gone: whether this member finds the same.
pub(crate) async fn second_opinion(inner: &Inner, about: GoneProto) -> GoneAnswerProto {
    let leader = followed(&inner.raft.server_metrics().borrow_watched());
    let same = leader.filter(|leader| leader.term == about.term && leader.member.id == about.leader);
    let gone = match same {
        Some(leader) => is_gone(inner, &leader.member).await,
        None => false,
    };
    GoneAnswerProto { gone, last: inner.log.last().as_ref().map(LogIdProto::from) }
}

/// Asks the other voters. If a quorum finds the leader gone, the member with the longest log starts an
/// election.
async fn stand_or_yield(inner: &Inner, leader: &Leader) {
    let me = inner.options.me.id;
    let metrics = inner.raft.server_metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let about = GoneProto { term: leader.term, leader: leader.member.id }.encode_to_vec();
    let asked: FuturesUnordered<_> = membership
        .nodes()
        .filter(|(id, _)| ![me, leader.member.id].contains(id))
        .map(|(id, node)| {
            let (target, about) = (node.member(*id), about.clone());
            async move {
                let deadline = inner.options.timing.election_min;
                let call = inner.caller.call(&target, node.incarnation, RpcKind::Gone, about, deadline);
                let answer: GoneAnswerProto = decode("gone answer", call.await.ok()?).ok()?;
                answer.gone.then_some((target.id, answer.last))
            }
        })
        .collect();
    let found: Vec<(MemberId, Option<LogIdProto>)> = asked.filter_map(std::future::ready).collect().await;
    let agree: BTreeSet<MemberId> = found.iter().map(|(id, _)| *id).chain([me]).collect();
    let is_quorum = membership
        .get_joint_config()
        .iter()
        .all(|voters| voters.intersection(&agree).count() > voters.len() / 2);
    if !is_quorum {
        return;
    }
    let last = inner.log.last();
    // The longest log comes first, because only that member can win. Among equal logs, the lowest id comes
    // first.
    let place = |id: MemberId, last: Option<LogId>| (last, std::cmp::Reverse(id));
    let mine = place(me, last);
    if found.into_iter().any(|(id, last)| place(id, last.map(LogId::from)) > mine) {
        return;
    }
    tracing::info!(leader = %leader.member, term = leader.term, "the leader's process is gone: standing for election");
    let vote = Vote::new_committed(leader.term, leader.member.id);
    // This is the message with which a leader transfers its leadership. The dead leader can't send it, and a
    // quorum has confirmed that.
    let request = TransferLeaderRequest::new(vote, me, last);
    if let Err(fatal) = inner.raft.handle_transfer_leader(request).await {
        tracing::debug!(%fatal, "raft has stopped");
    }
}
