//! The member's status for display and monitoring (role, leadership, progress, alarms), and the task that
//! updates it from openraft's metrics. No safety decision may depend on it.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::metrics::RaftServerMetrics;
use openraft::rt::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::engine::FsyncFigures;
use crate::member::{Member, MemberId};
use crate::raft::{LogId, TypeConfig};
use crate::store::Inner;
use crate::transaction::Revision;
use crate::watch::WatchEnd;

const STALL_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// Receives entries and does not vote.
    Learner,
    #[default]
    Follower,
    Candidate,
    Leader,
    /// The store has stopped; see the alarms.
    Stopped,
}

/// This member leads, and has applied the first entry of its term. Therefore its view is current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
}

/// What this member knows about one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    pub member: Member,
    pub voter: bool,
    /// On the leader: the last entry that is known to be durable on that member.
    pub matched: Option<u64>,
    /// On the leader: how long ago it sent the last heartbeat that the member has answered, at the time of
    /// this status. Always zero for the leader itself.
    pub silent_for: Option<Duration>,
}

impl MemberStatus {
    pub const SILENT_MAX: Duration = Duration::from_secs(2);

    /// On the leader: whether it has answered so recently that it can take over.
    pub fn answers(&self) -> bool {
        self.silent_for.is_some_and(|silent| silent < Self::SILENT_MAX)
    }
}

/// A problem that a person should know about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Alarm {
    /// The state database was unusable for this reason, and was rebuilt.
    StateRebuilt { reason: String },
    /// The disk refused a write, and this member has stopped. Restart it when there is space.
    DiskFailed { reason: String },
    /// Raft has stopped for another reason. Restart the process.
    Stopped { reason: String },
}

impl std::fmt::Display for Alarm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Alarm::StateRebuilt { reason } => write!(f, "the state database was rebuilt: {reason}"),
            Alarm::DiskFailed { reason } => write!(f, "the disk failed: {reason}"),
            Alarm::Stopped { reason } => write!(f, "the store has stopped: {reason}"),
        }
    }
}

/// The leader keeps its log for a member that does not answer, because openraft does not purge entries that
/// it is sending to a peer. This ends when the member is back or is removed, or when the leader changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogHeld {
    pub member: Member,
    /// How many entries the log has now.
    pub entries: u64,
}

/// How much disk space the store uses, and how much is free. All values are zero for a store in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Footprint {
    pub log_bytes: u64,
    pub state_bytes: u64,
    /// Size of the file system.
    pub disk_bytes: u64,
    pub free_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    pub id: MemberId,
    pub role: Role,
    pub term: u64,
    pub leader: Option<Member>,
    pub applied: Revision,
    /// The last entry that this member knows to be committed.
    pub committed: Revision,
    pub last_log: Revision,
    /// The last durable checkpoint.
    pub snapshot: Option<Revision>,
    pub purged: Option<Revision>,
    pub members: Vec<MemberStatus>,
    /// A change of voters is in progress: the old and the new voters must both agree to every entry. If this
    /// lasts, the death of one voter may stop the cluster.
    pub joint: bool,
    pub alarms: Vec<Alarm>,
    /// This is no alarm by itself, because a disk has room for a long log. It should be reported if it lasts.
    pub log_held: Option<LogHeld>,
    pub fsync: FsyncFigures,
    /// Since when entries wait, and none was applied.
    pub waiting_since: Option<Instant>,
}

impl Status {
    /// The part of the status whose changes wake subscribers. Heartbeats alone don't wake them.
    fn without_figures(&self) -> Status {
        let mut rest = self.clone();
        rest.fsync = FsyncFigures::default();
        rest.waiting_since = None;
        for member in &mut rest.members {
            member.silent_for = None;
        }
        rest
    }

    /// Whether nothing was applied for long although entries wait. A leader whose disk hangs stays the leader while the other
    /// voters are no quorum, because they still answer its heartbeats. On a follower, the cause may be that follower alone.
    pub fn is_stalled(&self) -> bool {
        self.waiting_since.is_some_and(|since| since.elapsed() >= STALL_TIMEOUT)
    }

    fn waiting_since_after(&self, old: &Status) -> Option<Instant> {
        let stored = self.members.iter().filter_map(|known| known.matched);
        let waits = stored.fold(self.last_log, u64::max) > self.applied;
        let continued = old.waiting_since.filter(|_| old.applied == self.applied);
        waits.then(|| continued.unwrap_or_else(Instant::now))
    }

    /// On the leader: the eligible voter with the longest log, of the others that answer.
    pub fn successor(&self, is_eligible: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        let others = self.members.iter().filter(|known| known.voter && known.member.id != self.id);
        let candidates = others.filter(|known| known.answers() && is_eligible(known.member.id));
        candidates.max_by_key(|known| known.matched).map(|known| known.member.id)
    }

    /// Whether the store has stopped permanently. The process should then exit and be restarted.
    pub fn is_fatal(&self) -> bool {
        self.alarms.iter().any(|alarm| matches!(alarm, Alarm::DiskFailed { .. } | Alarm::Stopped { .. }))
    }
}

type Metrics = openraft::RaftMetrics<TypeConfig>;

fn index(id: &Option<LogId>) -> Option<u64> {
    id.as_ref().map(LogId::index)
}

fn status_of(metrics: &Metrics, inner: &Inner) -> Status {
    let membership = metrics.membership_config.membership();
    let voters: std::collections::BTreeSet<_> = membership.voter_ids().collect();
    let now = Instant::now();
    let member = |(id, node): (&MemberId, &crate::member::MemberNode)| MemberStatus {
        member: node.member(*id),
        voter: voters.contains(id),
        matched: metrics.replication.as_ref().and_then(|r| r.get(id)).and_then(index),
        silent_for: metrics.heartbeat.as_ref().and_then(|answered| {
            // A leader sends itself no heartbeats. Without followers it would otherwise look silent to
            // itself.
            if *id == metrics.id {
                return Some(Duration::ZERO);
            }
            let sent = answered.get(id).copied().flatten()?;
            Some(now.saturating_duration_since(instant(sent)))
        }),
    };
    let fatal = metrics.running_state.as_ref().err();
    let mut alarms = inner.alarms.lock().clone();
    if let Some(reason) = inner.figures.failure() {
        alarms.push(Alarm::DiskFailed { reason });
    } else if let (Some(fatal), false) = (fatal, inner.is_closing()) {
        alarms.push(Alarm::Stopped { reason: fatal.to_string() });
    }
    let members: Vec<MemberStatus> = membership.nodes().map(member).collect();
    let last_log = metrics.last_log_index.unwrap_or(0);
    let entries = last_log - index(&metrics.purged).unwrap_or(0).min(last_log);
    let checkpoint = &inner.options.checkpoint;
    let mut log_held = None;
    if entries > checkpoint.entries.saturating_mul(4).saturating_add(checkpoint.keep)
        && let Some(slowest) = members
            .iter()
            .filter(|m| m.matched.is_some() && m.silent_for.is_none_or(|d| d > Duration::from_secs(10)))
            .min_by_key(|m| m.matched)
    {
        log_held = Some(LogHeld { member: slowest.member.clone(), entries });
    }
    let role = match metrics.state {
        _ if fatal.is_some() => Role::Stopped,
        ServerState::Learner => Role::Learner,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Leader => Role::Leader,
        ServerState::Shutdown => Role::Stopped,
    };
    let leader = metrics.current_leader.filter(|_| role != Role::Stopped);
    Status {
        id: metrics.id,
        role,
        term: metrics.current_term,
        leader: leader.and_then(|id| membership.get_node(&id).map(|node| node.member(id))),
        applied: index(&metrics.last_applied).unwrap_or(0),
        committed: index(&metrics.local_committed).unwrap_or(0),
        last_log,
        snapshot: index(&metrics.snapshot),
        purged: index(&metrics.purged),
        members,
        joint: membership.get_joint_config().len() > 1,
        alarms,
        log_held,
        fsync: inner.figures.read(),
        waiting_since: None,
    }
}

pub(crate) fn instant(at: openraft::metrics::SerdeInstant<openraft::TokioInstant>) -> Instant {
    use openraft::Instant as _;
    let now = Instant::now();
    // openraft does not expose its instant, only the time that has passed since then.
    now.checked_sub(at.into_inner().elapsed()).unwrap_or(now)
}

fn leadership_of(metrics: &Metrics) -> Option<Leadership> {
    let leads = metrics.running_state.is_ok() && metrics.state == ServerState::Leader;
    let term = metrics.current_term;
    let applied = metrics.last_applied.as_ref().is_some_and(|id| **id.committed_leader_id() == term);
    (leads && applied).then_some(Leadership { term })
}

/// The rest of these metrics changes with each message of the leader.
fn has_same_roles(one: &RaftServerMetrics<TypeConfig>, other: &RaftServerMetrics<TypeConfig>) -> bool {
    one.vote == other.vote
        && one.state == other.state
        && one.current_leader == other.current_leader
        && one.membership_config.log_id() == other.membership_config.log_id()
}

/// Updates the status until the store stops. Changes of leadership are shown at once, and other figures once
/// for each heartbeat.
pub(crate) async fn follow(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let mut metrics = inner.raft.metrics();
    let mut server = inner.raft.server_metrics();
    let mut resigned = inner.resigned.subscribe();
    loop {
        let mut now: Metrics = metrics.borrow_watched().clone();
        if *resigned.borrow_and_update() == Some(now.current_term) && now.state == ServerState::Leader {
            (now.state, now.current_leader) = (ServerState::Follower, None);
        }
        let status = status_of(&now, &inner);
        let fatal = now.running_state.is_err();
        let leadership = leadership_of(&now).filter(|_| !inner.is_closing());
        inner.leadership.send_if_modified(|old| std::mem::replace(old, leadership) != leadership);
        inner.status.send_if_modified(|old| {
            let changed = old.without_figures() != status.without_figures();
            *old = Status { waiting_since: status.waiting_since_after(old), ..status };
            changed
        });
        if fatal {
            inner.shown.hub.close(WatchEnd::Stopped);
            return;
        }
        // A new leader must first apply the first entry of its term, and callers wait for that. The two kinds
        // of metrics are also not updated at the same moment.
        let seen = server.borrow_watched().clone();
        let known = seen.state == now.state;
        let settled = known && (now.state != ServerState::Leader || leadership.is_some());
        let figures = async {
            if settled {
                inner.next_period(inner.options.timing.heartbeat).await;
            }
            metrics.changed().await
        };
        let ended = tokio::select! {
            changed = figures => changed.is_err(),
            changed = server.wait_until(|server| !has_same_roles(server, &seen)) => changed.is_err(),
            _ = resigned.changed() => false,
            _ = closing.wait_for(|closing| *closing) => false,
        };
        // Raft's last metrics contain the reason why it ended. They must still be published.
        if ended && metrics.borrow_watched().running_state.is_ok() {
            return;
        }
        if inner.is_closing() {
            // Wait for the last metrics, so that the status shows that the store has stopped.
            let _ = metrics.wait_until(|m| m.running_state.is_err()).await;
        }
    }
}

impl Inner {
    /// Sleeps until the next multiple of `period` since the store was opened. Periodic tasks thus share their wake-ups.
    async fn next_period(&self, period: Duration) {
        let now = Instant::now();
        let past = (now - self.opened).as_nanos() % period.as_nanos();
        sleep_until(now + period - Duration::from_nanos(past as u64)).await;
    }
}

/// Ends all watches when this member loses its leader, or as leader its quorum. Also triggers a checkpoint
/// when the log has grown by many bytes.
pub(crate) async fn guard(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let mut checkpointed_bytes = 0;
    let mut checkpoint_seen = None;
    loop {
        let snapshot = inner.status.borrow().snapshot;
        if inner.in_contact() {
            inner.shown.hub.reopen();
        } else {
            inner.shown.hub.close(WatchEnd::LostLeader);
        }
        if snapshot != checkpoint_seen {
            checkpoint_seen = snapshot;
            checkpointed_bytes = inner.figures.log_bytes();
        }
        if inner.figures.log_bytes() - checkpointed_bytes > inner.options.checkpoint.bytes {
            checkpointed_bytes = inner.figures.log_bytes();
            if inner.raft.trigger().snapshot().await.is_err() {
                return;
            }
        }
        tokio::select! {
            () = inner.next_period(inner.options.timing.election_min) => {}
            _ = closing.wait_for(|closing| *closing) => return,
        }
    }
}
