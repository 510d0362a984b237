//! Changes of the membership, one at a time: adding a learner, promoting it to a voter, removing a member,
//! and transferring leadership. Ids are permanent. A change that would cost the quorum is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use openraft::rt::WatchReceiver;
use openraft::{ChangeMembers, Precondition, ServerState};
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::Instant;

use crate::boxed;
use crate::codec::decode;
use crate::member::{Member, MemberId, MemberNode};
use crate::raft::{LogId, Membership, TypeConfig};
use crate::rpc::{HelloProto, RpcKind, TransportError};
use crate::status::{MemberStatus, Role, Status, instant};
use crate::store::{Inner, Store};

/// A learner may be promoted if it is at most this many entries behind.
const CLOSE_ENOUGH: u64 = 100;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembersError {
    #[error("this member does not lead")]
    NotLeader { leader: Option<Member> },
    #[error("another change of members is under way; try again when it is done")]
    Busy,
    #[error("the number {id} is or was in use by a member; numbers are never used twice: choose a new one")]
    KnownId { id: MemberId },
    #[error("there is no member {id}")]
    NoSuchMember { id: MemberId },
    #[error("member {id} already votes")]
    AlreadyVoter { id: MemberId },
    #[error("member {id} does not vote; promote it first")]
    NotVoter { id: MemberId },
    #[error("member {member} cannot be reached: {reason}")]
    Unreachable { member: Member, reason: String },
    #[error(
        "member {member} still has data of an earlier membership: it must join without that data, and with a \
         new number"
    )]
    NotPristine { member: Member },
    #[error(
        "member {member} has lost its data, and a member without its data must not vote: remove it from the \
         cluster, and let it join again"
    )]
    LostData { member: Member },
    #[error("member {id} is {behind} entries behind; wait until it has caught up")]
    Lagging { id: MemberId, behind: u64 },
    #[error("member {id} is the last voter")]
    LastVoter { id: MemberId },
    #[error(
        "without member {id} only {alive} of {voters} voters would be alive, fewer than a quorum: \
         bring another one back first"
    )]
    WouldLoseQuorum { id: MemberId, alive: usize, voters: usize },
    #[error("the outcome is unknown: {0}; look at the members before trying again")]
    Unknown(String),
    #[error("the store has stopped")]
    Stopped,
}

type Metrics = openraft::RaftMetrics<TypeConfig>;
type Alone = OwnedMutexGuard<()>;
pub(crate) type Change = ChangeMembers<MemberId, MemberNode>;

impl Store {
    /// Adds a learner: a member that receives all entries but does not vote yet. It must be running and
    /// reachable at its address, with an empty data directory and an id that was never used.
    #[boxed]
    pub async fn add_learner(&self, member: Member) -> Result<(), MembersError> {
        let (one, metrics) = self.begin()?;
        let id = member.id;
        let known = metrics.membership_config.membership().get_node(&id).is_some();
        if id == 0 || known || self.view().is_known_member(id) {
            return Err(MembersError::KnownId { id });
        }
        let hello = self.hello(&member).await?;
        if !hello.pristine || hello.incarnation == 0 {
            return Err(MembersError::NotPristine { member });
        }
        let node = MemberNode { address: member.address, incarnation: hello.incarnation };
        self.change(one, &metrics, ChangeMembers::AddNodes(BTreeMap::from([(id, node)])), true).await
    }

    /// Makes a learner a voter. Waits up to 10 s until it has caught up.
    #[boxed]
    pub async fn promote(&self, id: MemberId) -> Result<(), MembersError> {
        let (one, metrics) = self.begin()?;
        let membership = metrics.membership_config.membership();
        if membership.get_node(&id).is_none() {
            return Err(MembersError::NoSuchMember { id });
        }
        if membership.voter_ids().any(|voter| voter == id) {
            return Err(MembersError::AlreadyVoter { id });
        }
        self.caught_up(id, Duration::from_secs(10)).await?;
        let metrics = self.leading()?;
        self.change(one, &metrics, ChangeMembers::AddVoterIds(BTreeSet::from([id])), true).await
    }

    /// Removes a voter or a learner, dead or alive. Refused if the remaining voters would have no live
    /// quorum. A leader should transfer its leadership before it removes itself: this function does not do
    /// that.
    #[boxed]
    pub async fn remove(&self, id: MemberId) -> Result<(), MembersError> {
        self.take_vote(id, false).await
    }

    /// Makes a voter a learner, dead or alive. It keeps its copy of the state. Refused under the same
    /// conditions as a removal. Here too, a leader should transfer its leadership first.
    #[boxed]
    pub async fn demote(&self, id: MemberId) -> Result<(), MembersError> {
        self.take_vote(id, true).await
    }

    async fn take_vote(&self, id: MemberId, stays: bool) -> Result<(), MembersError> {
        let (one, metrics) = self.begin()?;
        let membership = metrics.membership_config.membership();
        if membership.get_node(&id).is_none() {
            return Err(MembersError::NoSuchMember { id });
        }
        let change = if membership.voter_ids().any(|voter| voter == id) {
            self.check_quorum_without(id, membership, &metrics)?;
            ChangeMembers::RemoveVoters(BTreeSet::from([id]))
        } else if stays {
            return Ok(());
        } else {
            ChangeMembers::RemoveNodes(BTreeSet::from([id]))
        };
        self.change(one, &metrics, change, stays).await
    }

    /// Gives a voter's vote to a learner that has caught up. This is one step, so the number of voters stays
    /// the same at all times. The old voter keeps its copy of the state. Refused if the current voters or the
    /// new ones have no live quorum.
    #[boxed]
    pub async fn replace(&self, voter: MemberId, learner: MemberId) -> Result<(), MembersError> {
        let (one, metrics) = self.begin()?;
        let membership = metrics.membership_config.membership();
        if membership.get_node(&learner).is_none() {
            return Err(MembersError::NoSuchMember { id: learner });
        }
        let mut voters: BTreeSet<MemberId> = membership.voter_ids().collect();
        if !voters.contains(&voter) {
            return Err(MembersError::NotVoter { id: voter });
        }
        if voters.contains(&learner) {
            return Err(MembersError::AlreadyVoter { id: learner });
        }
        // Both the current and the new voters must agree. Otherwise the change would never complete.
        self.check_alive(voter, &voters, &metrics)?;
        voters.remove(&voter);
        voters.insert(learner);
        self.check_alive(voter, &voters, &metrics)?;
        self.caught_up(learner, Duration::ZERO).await?;
        let metrics = self.leading()?;
        self.change(one, &metrics, ChangeMembers::ReplaceAllVoters(voters), true).await
    }

    /// Transfers the leadership until another member leads, and returns that one. The caller limits the time.
    #[boxed]
    pub async fn hand_over(&self, to: MemberId) -> Result<MemberId, MembersError> {
        let mut statuses = self.status();
        loop {
            let term = self.leading()?.current_term;
            self.transfer_leadership(to).await?;
            let is_over = |now: &Status| now.role == Role::Stopped || now.term > term && now.leader.is_some();
            let status = statuses.wait_for(is_over).await.map_err(|_| MembersError::Stopped)?.clone();
            let leader = status.leader.as_ref().ok_or(MembersError::Stopped)?;
            if leader.id != status.id {
                return Ok(leader.id);
            }
            // The cluster takes no writes during a transfer, so the next one starts only when it can succeed.
            let has_caught_up =
                |known: &MemberStatus| known.member.id == to && known.matched >= Some(status.last_log);
            let is_ready = |now: &Status| now.role != Role::Leader || now.members.iter().any(has_caught_up);
            statuses.wait_for(is_ready).await.map_err(|_| MembersError::Stopped)?;
        }
    }

    /// Asks a voter to take over leadership. Returns as soon as it was asked. If that voter does not catch up
    /// within an election timeout, this member stands for election again.
    #[boxed]
    pub async fn transfer_leadership(&self, to: MemberId) -> Result<(), MembersError> {
        let metrics = self.leading()?;
        if to == metrics.id {
            return Ok(());
        }
        let membership = metrics.membership_config.membership();
        if membership.get_node(&to).is_none() {
            return Err(MembersError::NoSuchMember { id: to });
        }
        if !membership.voter_ids().any(|voter| voter == to) {
            return Err(MembersError::NotVoter { id: to });
        }
        self.inner.raft.trigger().transfer_leader(to).await.map_err(|_| MembersError::Stopped)
    }

    fn metrics(&self) -> Metrics {
        self.inner.raft.metrics().borrow_watched().clone()
    }

    /// Returns the metrics if this member leads.
    fn leading(&self) -> Result<Metrics, MembersError> {
        let metrics = self.metrics();
        if metrics.running_state.is_err() || self.inner.is_closing() {
            return Err(MembersError::Stopped);
        }
        if metrics.state == ServerState::Leader {
            return Ok(metrics);
        }
        let node = |id| metrics.membership_config.membership().get_node(&id).map(|n| n.member(id));
        Err(MembersError::NotLeader { leader: metrics.current_leader.and_then(node) })
    }

    /// Checks that a member still has the data with which it was added. A member whose disk was wiped has a
    /// different incarnation, and its peers refuse it.
    #[boxed]
    pub async fn confirm(&self, id: MemberId) -> Result<(), MembersError> {
        let metrics = self.leading()?;
        let node = metrics.membership_config.membership().get_node(&id).cloned();
        let node = node.ok_or(MembersError::NoSuchMember { id })?;
        let member = node.member(id);
        if id == metrics.id || self.hello(&member).await?.incarnation == node.incarnation {
            return Ok(());
        }
        Err(MembersError::LostData { member })
    }

    /// Asks a member for its identity.
    async fn hello(&self, member: &Member) -> Result<HelloProto, MembersError> {
        let caller = &self.inner.caller;
        let deadline = self.inner.options.timing.append();
        let answer = caller.call(member, 0, RpcKind::Hello, Vec::new(), deadline).await;
        let answer = answer.map_err(|error| MembersError::Unreachable {
            member: member.clone(),
            reason: match error {
                TransportError::Remote(reason) => reason,
                other => other.to_string(),
            },
        })?;
        decode("hello", answer)
            .map_err(|error| MembersError::Unreachable { member: member.clone(), reason: error.to_string() })
    }

    async fn caught_up(&self, id: MemberId, most: Duration) -> Result<(), MembersError> {
        let until = Instant::now() + most;
        loop {
            let metrics = self.leading()?;
            let matched = metrics.replication.as_ref().and_then(|r| r.get(&id)).cloned().flatten();
            let last = metrics.last_log_index.unwrap_or(0);
            let behind = last.saturating_sub(matched.map_or(0, |id| id.index()));
            // The learner must have the entry that added it, because that entry contains the incarnation with
            // which it may vote.
            let added = metrics.membership_config.log_id().as_ref();
            if matched.as_ref() >= added && behind <= CLOSE_ENOUGH {
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(MembersError::Lagging { id, behind });
            }
            tokio::time::sleep(self.inner.options.timing.heartbeat / 3).await;
        }
    }

    fn check_quorum_without(
        &self,
        id: MemberId,
        membership: &Membership,
        metrics: &Metrics,
    ) -> Result<(), MembersError> {
        let left: BTreeSet<MemberId> = membership.voter_ids().filter(|voter| *voter != id).collect();
        if left.is_empty() {
            return Err(MembersError::LastVoter { id });
        }
        self.check_alive(id, &left, metrics)
    }

    /// Refuses a change of `id` if fewer than a quorum of `voters` are alive.
    fn check_alive(
        &self,
        id: MemberId,
        voters: &BTreeSet<MemberId>,
        metrics: &Metrics,
    ) -> Result<(), MembersError> {
        let recent = self.inner.options.timing.contact_lost();
        let answers = |voter: &MemberId| {
            let sent = metrics.heartbeat.as_ref().and_then(|h| h.get(voter)).copied().flatten();
            *voter == metrics.id || sent.is_some_and(|sent| instant(sent).elapsed() < recent)
        };
        let alive = voters.iter().filter(|voter| answers(voter)).count();
        if alive > voters.len() / 2 {
            return Ok(());
        }
        Err(MembersError::WouldLoseQuorum { id, alive, voters: voters.len() })
    }

    /// Takes the lock for a change of members, and returns the metrics from before the change. Refused while
    /// a change by an earlier leader is incomplete: `joint` completes it first.
    fn begin(&self) -> Result<(Alone, Metrics), MembersError> {
        let one = self.inner.members.clone().try_lock_owned().map_err(|_| MembersError::Busy)?;
        let metrics = self.leading()?;
        let is_joint = metrics.membership_config.membership().get_joint_config().len() > 1;
        if is_joint { Err(MembersError::Busy) } else { Ok((one, metrics)) }
    }

    /// Makes the change in a separate task, so that it is completed even if the caller gives up.
    async fn change(
        &self,
        one: Alone,
        seen: &Metrics,
        change: Change,
        retain: bool,
    ) -> Result<(), MembersError> {
        if seen.membership_config != seen.committed_membership_config {
            return Err(MembersError::Busy);
        }
        // The membership must be the same as in the checks before.
        let unchanged = *seen.membership_config.log_id();
        let (inner, (done, answer)) = (self.inner.clone(), oneshot::channel());
        crate::pause::spawn(self.inner.options.pause.as_ref(), async move {
            let changed = make(&inner, unchanged, change, retain).await;
            drop(one);
            // The caller may be gone.
            let _ = done.send(changed);
        });
        answer.await.unwrap_or(Err(MembersError::Stopped))
    }
}

/// Changes the members unless they have changed since `unchanged`.
#[boxed]
pub(crate) async fn make(
    inner: &Inner,
    unchanged: Option<LogId>,
    change: Change,
    retain: bool,
) -> Result<(), MembersError> {
    let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: unchanged };
    match inner.raft.change_membership_if(change, retain, [unchanged]).await {
        Ok(written) => {
            // The metrics are updated a moment later, and the next change depends on them.
            let mut metrics = inner.raft.metrics();
            let shown = metrics
                .wait_until(|m| m.committed_membership_config.log_id().as_ref() >= Some(&written.log_id));
            let _ = tokio::time::timeout(inner.options.timing.append(), shown).await;
            Ok(())
        }
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
            let leader = forward.leader_id.zip(forward.leader_node).map(|(id, node)| node.member(id));
            Err(MembersError::NotLeader { leader })
        }
        Err(RaftError::APIError(ClientWriteError::PreconditionFailed(_))) => Err(MembersError::Busy),
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
            use openraft::errors::ChangeMembershipError as E;
            match error {
                E::InProgress(_) | E::UncommittedLeaderLog(_) => Err(MembersError::Busy),
                other => Err(MembersError::Unknown(other.to_string())),
            }
        }
        Err(RaftError::APIError(other)) => Err(MembersError::Unknown(other.to_string())),
        Err(RaftError::Fatal(fatal)) => Err(MembersError::Unknown(fatal.to_string())),
    }
}
