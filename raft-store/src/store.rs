//! The handle of a store, for proposals, reads and watches. It is cheap to clone, and all clones are the same
//! member. The store makes no decisions about the content: each transaction is applied or refused as a whole.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use openraft::rt::WatchReceiver;
use openraft::{Raft, ServerState};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::audit::Audited;
use crate::boxed;
use crate::codec::{BatchProto, IdentityProto};
use crate::engine::{IoFigures, LogEngine, StateEngine};
use crate::limits::LimitError;
use crate::log::LogStore;
use crate::machine::{Shown, StateMachine};
use crate::member::{Member, MemberId, MemberNode};
use crate::network::Caller;
use crate::open::{Engine, Options};
use crate::pull::Pulls;
use crate::raft::{Applied, Command, CommittedLeader, TypeConfig};
use crate::reads::Reads;
use crate::status::{Alarm, Footprint, Leadership, Status, instant};
use crate::transaction::{Outcome, Revision, Transaction};
use crate::view::View;
use crate::watch::{WatchEnd, WatchError, Watcher};

/// One member of a replicated store. It runs until `shutdown` or `kill`.
#[derive(Clone)]
pub struct Store {
    pub(crate) inner: Arc<Inner>,
}

// Without explicit impls, rustc derives both traits again in each `async_trait` method, through all types of openraft.
const _: fn(&Store) -> &(dyn Send + Sync) = |Store { inner }| inner;
// SAFETY: the constant above compiles only if the only field is Send.
unsafe impl Send for Store {}
// SAFETY: the constant above compiles only if the only field is Sync.
unsafe impl Sync for Store {}

pub(crate) struct Inner {
    pub raft: Raft<TypeConfig, StateMachine>,
    pub options: Options,
    pub identity: IdentityProto,
    pub opened: Instant,
    /// The runtime in which the store was opened. The store spawns its tasks on it, not on the caller's.
    pub runtime: tokio::runtime::Handle,
    pub caller: Caller,
    pub shown: Arc<Shown>,
    pub log: LogStore,
    pub log_engine: Arc<dyn LogEngine>,
    pub state_engine: Arc<dyn StateEngine>,
    pub figures: Arc<IoFigures>,
    pub alarms: Mutex<Vec<Alarm>>,
    pub leadership: watch::Sender<Option<Leadership>>,
    pub status: watch::Sender<Status>,
    /// The last term in which this member has stepped down because its disk hangs. Raft shows that only when the disk answers.
    pub resigned: watch::Sender<Option<u64>>,
    /// The last leader that has sent a message, and when that arrived.
    pub heard_leader: Mutex<Option<(MemberId, Instant)>>,
    pub closing: watch::Sender<bool>,
    pub proposals: Semaphore,
    /// Held during a change of members, because only one may be in progress.
    pub members: Arc<tokio::sync::Mutex<()>>,
    pub pulls: Mutex<Pulls>,
    pub reads: Reads,
}

/// Why a proposal has no outcomes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was proposed. The caller should ask the leader, if one is known.
    #[error("this member does not lead")]
    NotLeader { leader: Option<Member> },
    /// Nothing was applied or ever will be, because the proposal's term has ended.
    #[error("the term of the proposal is over")]
    StaleTerm,
    /// The proposal may have been applied, or may still be applied later. Repeat it with the same request id.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    #[error(transparent)]
    Limit(#[from] LimitError),
    /// Nothing was proposed.
    #[error("the store has stopped")]
    Stopped,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("no leader is known")]
    NoLeader,
    #[error("the leader has no quorum")]
    NoQuorum,
    #[error("the leader does not answer: {0}")]
    Unreachable(String),
    #[error("this member did not catch up in time")]
    Behind,
    #[error("the store has stopped")]
    Stopped,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FoundError {
    #[error("this member's data already belongs to an existing cluster")]
    AlreadyFounded,
    #[error("initialization failed: {0}")]
    Failed(String),
}

impl Inner {
    pub fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    pub fn quorum_acked_within(&self, d: Duration) -> bool {
        self.quorum_acked_ago().is_some_and(|ago| ago < d)
    }

    pub fn quorum_acked_ago(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.running_state.is_err() || metrics.state != ServerState::Leader {
            return None;
        }
        let membership = metrics.membership_config.membership();
        if membership.voter_ids().eq([metrics.id]) {
            return Some(Duration::ZERO);
        }
        metrics.last_quorum_acked.map(|sent| instant(sent).elapsed())
    }

    /// Whether this member has recently heard from its leader, or as leader from a quorum.
    pub fn in_contact(&self) -> bool {
        let lost_after = self.options.timing.contact_lost();
        let leads = self.status.borrow().role == crate::status::Role::Leader;
        if leads {
            self.quorum_acked_within(lost_after)
        } else {
            self.heard_leader.lock().is_some_and(|(_, heard)| heard.elapsed() <= lost_after)
        }
    }

    /// Records that a message from the leader has arrived.
    pub fn heard_leader(&self, leader: MemberId) {
        let now = Instant::now();
        let before = self.heard_leader.lock().replace((leader, now));
        if before.is_none_or(|(_, before)| now - before > self.options.timing.heartbeat * 2) {
            self.shown.hub.reopen();
        }
    }

    pub fn me(&self) -> MemberNode {
        MemberNode { address: self.options.me.address.clone(), incarnation: self.identity.incarnation }
    }
}

impl Store {
    /// Founds the cluster on its first member. This is possible only once. Writes a membership with this
    /// member alone, and returns when it leads. Needs no other member.
    #[boxed]
    pub async fn found(&self) -> Result<(), FoundError> {
        let inner = &self.inner;
        if !inner.log.is_pristine() {
            return Err(FoundError::AlreadyFounded);
        }
        let members = std::collections::BTreeMap::from([(inner.options.me.id, inner.me())]);
        match inner.raft.initialize(members).await {
            Ok(()) => {}
            Err(RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_))) => {
                return Err(FoundError::AlreadyFounded);
            }
            Err(error) => return Err(FoundError::Failed(error.to_string())),
        }
        let mut leadership = inner.leadership.subscribe();
        let leads = leadership.wait_for(Option::is_some);
        let most = inner.options.timing.contact_lost() + Duration::from_secs(10);
        match tokio::time::timeout(most, leads).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(FoundError::Failed("no leadership in time".into())),
        }
    }

    /// Proposes transactions as one log entry, which is applied only in `term`. That must be a term that
    /// `leadership` has shown. The transactions are applied in order, each one completely or not at all, and
    /// share the entry's revision. `now_ms` is the proposer's wall clock, which appears in the audit log.
    ///
    /// The outcomes are in the order of the transactions. They are returned after `view` shows them. Without
    /// a quorum, the future does not complete. Callers should set a deadline, after which the outcome is
    /// unknown.
    #[boxed]
    pub async fn propose(
        &self,
        term: u64,
        transactions: Vec<Transaction>,
        now_ms: u64,
    ) -> Result<Vec<Outcome>, ProposeError> {
        let inner = &self.inner;
        inner.options.limits.check(&transactions)?;
        if inner.is_closing() || inner.raft.metrics().borrow_watched().running_state.is_err() {
            return Err(ProposeError::Stopped);
        }
        let limit = inner.options.limits.proposals;
        let _permit = inner.proposals.try_acquire().map_err(|_| LimitError::Busy { limit })?;
        let leader_ms = u64::try_from(inner.opened.elapsed().as_millis()).unwrap_or(u64::MAX);
        let command = Command(BatchProto::new(term, now_ms, leader_ms, &transactions).encode_to_vec().into());
        let (responder, written) = openraft::impls::ProgressResponder::complete_only();
        let write = inner.raft.write(command).with_leader(CommittedLeader::new(term)).responder(responder);
        // On this error Raft has not accepted the proposal.
        write.await.map_err(|_| ProposeError::Stopped)?;
        let mut resigned = inner.resigned.subscribe();
        let written = tokio::select! {
            biased;
            written = written => written,
            _ = resigned.wait_for(|last| *last == Some(term)) => return Err(ProposeError::Unknown("the leader's disk hangs".into())),
        };
        match written.map_err(|_| ProposeError::Unknown("the store stopped meanwhile".into()))? {
            Ok(response) => match response.data {
                Applied::Outcomes(outcomes) => Ok(outcomes),
                Applied::StaleTerm | Applied::Nothing => Err(ProposeError::StaleTerm),
            },
            Err(ClientWriteError::ForwardToLeader(forward)) => match forward.leader_id {
                Some(id) if id == inner.options.me.id => Err(ProposeError::StaleTerm),
                id => {
                    let leader = id.zip(forward.leader_node).map(|(id, node)| node.member(id));
                    Err(ProposeError::NotLeader { leader })
                }
            },
            Err(other) => Err(ProposeError::Unknown(other.to_string())),
        }
    }

    /// The state that this member has applied. O(1). It may be older than the leader's: see `linearizable`.
    pub fn view(&self) -> View {
        self.inner.shown.view()
    }

    /// Waits until this member has applied `revision`.
    #[boxed]
    pub async fn applied(&self, revision: Revision, most: Duration) -> Result<(), ReadError> {
        let mut applied = self.inner.shown.applied.subscribe();
        let mut closing = self.inner.closing.subscribe();
        tokio::select! {
            done = tokio::time::timeout(most, applied.wait_for(|applied| *applied >= revision)) => match done {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(ReadError::Stopped),
                Err(_) => Err(ReadError::Behind),
            },
            _ = closing.wait_for(|closing| *closing) => Err(ReadError::Stopped),
        }
    }

    /// The audit log, newest first: at least `most` changes before the revision `before` (0: the newest), as
    /// far as this member remembers ([`AUDIT_MEMORY_COUNT`]). Changes of one revision are never split between
    /// pages, so the next page begins before the revision of the last change.
    ///
    /// [`AUDIT_MEMORY_COUNT`]: crate::AUDIT_MEMORY_COUNT
    pub fn audit(&self, before: Revision, most: usize) -> Vec<Audited> {
        self.inner.shown.audit.lock().before(before, most)
    }

    /// The revision after which this member remembers all changes, and those after `revision`, oldest first.
    pub fn audit_after(&self, revision: Revision) -> (Revision, Vec<Audited>) {
        self.inner.shown.audit.lock().after(revision)
    }

    /// The 99th percentile of the durations of the latest syncs of the log. None: there was no sync yet.
    pub fn log_sync_p99(&self) -> Option<Duration> {
        self.inner.figures.sync_p99()
    }

    /// How many syncs of the log ended within `window` (among the latest thousand), and the 99th percentile
    /// of their durations.
    pub fn log_syncs_within(&self, window: Duration) -> (usize, Duration) {
        self.inner.figures.syncs_within(window)
    }

    /// Time since the last checkpoint became durable. None: there was none since the store was opened.
    pub fn checkpoint_age(&self) -> Option<Duration> {
        self.inner.figures.checkpoint_age()
    }

    /// From now on, a checkpoint writes only what has changed. After the next one, releases up to 0.2.0 refuse
    /// the directory.
    pub fn upgrade_format(&self) {
        self.inner.state_engine.upgrade_format();
    }

    /// How much disk space the store uses. This asks the file system, and may take as long as that needs.
    pub async fn footprint(&self) -> std::io::Result<Footprint> {
        match &self.inner.options.engine {
            Engine::Disk { dir } => crate::disk::footprint(dir).await,
            Engine::Memory(_) => Ok(Footprint::default()),
        }
    }

    /// Watches events with revisions greater than `from`, in order and without gaps. `from` may be the
    /// revision of a view, an event or a bookmark from any member.
    pub fn watch(&self, from: Revision) -> Result<Watcher, WatchError> {
        self.inner.shown.hub.watch(from)
    }

    /// `Some` while this member leads and has applied the first entry of its term. During that time, callers
    /// may make decisions on `view`, and propose them for that term.
    pub fn leadership(&self) -> watch::Receiver<Option<Leadership>> {
        self.inner.leadership.subscribe()
    }

    /// Whether this member leads, and a quorum, including this member, has answered messages that it *sent*
    /// less than `d` ago on its own monotonic clock. This proves two things: when the messages were sent, no
    /// newer leader had been elected with the votes of those members. And none of them votes for another
    /// member until its election timeout has passed since then, unless this member transfers its leadership. It
    /// does not prove that this member leads now. A single voter always has a quorum.
    pub fn quorum_acked_within(&self, d: Duration) -> bool {
        self.inner.quorum_acked_within(d)
    }

    /// Whether this member has recently heard from its leader, or as leader from a quorum. If so, its view is
    /// at most that old.
    pub fn in_contact(&self) -> bool {
        self.inner.in_contact()
    }

    /// The last leader that this member has followed, and the age of its last message.
    pub fn last_followed(&self) -> Option<(MemberId, Duration)> {
        self.inner.heard_leader.lock().map(|(leader, heard)| (leader, heard.elapsed()))
    }

    /// Whether this member leads, or has recently heard from a leader other than `id`.
    pub fn follows_another(&self, id: MemberId) -> bool {
        let leader = self.inner.raft.metrics().borrow_watched().current_leader;
        leader != Some(id) && self.inner.in_contact()
    }

    /// How long ago this member sent the last message that a quorum has answered: see
    /// [`Store::quorum_acked_within`]. None: it does not lead, or no quorum has answered it yet.
    pub fn quorum_acked_ago(&self) -> Option<Duration> {
        self.inner.quorum_acked_ago()
    }

    /// What this member knows about itself and the others. It is some milliseconds late, and only for display
    /// and metrics.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.inner.status.subscribe()
    }

    pub fn options(&self) -> &Options {
        &self.inner.options
    }

    /// Stops the store in an orderly way. The applied state is checkpointed, so that the next start is fast.
    #[boxed]
    pub async fn shutdown(&self) {
        let inner = &self.inner;
        self.stop().await;
        if inner.figures.failure().is_none() {
            if let Err(error) = inner.log.flush().await {
                tracing::warn!(%error, "the last flush of the log failed");
            }
            if let Err(error) = inner.shown.checkpoint_shown().await {
                tracing::warn!(%error, "the last checkpoint failed");
            }
        }
        self.close_engines().await;
    }

    /// Stops as if the process had died: nothing more is written. For simulations.
    #[boxed]
    pub async fn kill(&self) {
        self.stop().await;
        self.close_engines().await;
    }

    async fn stop(&self) {
        let inner = &self.inner;
        inner.closing.send_replace(true);
        inner.leadership.send_replace(None);
        inner.shown.hub.close(WatchEnd::Stopped);
        if let Err(error) = inner.raft.shutdown().await {
            tracing::warn!(%error, "raft did not stop in order");
        }
    }

    async fn close_engines(&self) {
        // An engine whose thread has died has nothing left to close.
        let _ = self.inner.state_engine.close().await;
        let _ = self.inner.log_engine.close().await;
    }
}
