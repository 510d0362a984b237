//! The state machine that openraft drives. It applies entries to the state in memory, and turns checkpoints
//! into snapshots. Readers and watchers see each change before its proposer gets the answer.

use std::cmp::Ordering;
use std::io;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::audit::Audit;
use crate::engine::StateEngine;
use crate::log::LogStore;
use crate::raft::{LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::state::State;
use crate::transaction::Revision;
use crate::view::View;
use crate::watch::{Event, Hub};

/// A snapshot in memory: an immutable state. It is encoded while it is sent, and was decoded when it was
/// received.
pub(crate) type SnapshotData = Arc<State>;
type MachineSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// The results of the state machine that the rest of the store can read.
pub(crate) struct Shown {
    view: RwLock<View>,
    /// Notifies of the applied revision.
    pub applied: watch::Sender<Revision>,
    pub hub: Arc<Hub>,
    pub audit: Mutex<Audit>,
    /// The last durable checkpoint.
    checkpoint: Mutex<Option<Arc<State>>>,
    /// Held while a checkpoint is written. openraft builds one in a separate task, also while it installs a snapshot.
    writing: tokio::sync::Mutex<()>,
    engine: Arc<dyn StateEngine>,
    log: LogStore,
}

impl Shown {
    pub fn new(
        state: &State,
        checkpoint: Option<State>,
        hub: Arc<Hub>,
        audit: Audit,
        engine: Arc<dyn StateEngine>,
        log: LogStore,
    ) -> Shown {
        Shown {
            view: RwLock::new(View::new(Arc::new(state.clone()))),
            applied: watch::Sender::new(state.revision()),
            hub,
            audit: Mutex::new(audit),
            checkpoint: Mutex::new(checkpoint.map(Arc::new)),
            writing: tokio::sync::Mutex::default(),
            engine,
            log,
        }
    }

    pub fn view(&self) -> View {
        self.view.read().clone()
    }

    /// `events`: the changes since the present view, if they are known.
    fn show(&self, state: &State, events: Option<Arc<[Event]>>) {
        let state = Arc::new(state.clone());
        let view = match events {
            Some(events) => self.view.read().next(state, events),
            None => View::new(state),
        };
        let revision = view.revision;
        // The old view is freed after the lock.
        let _old = std::mem::replace(&mut *self.view.write(), view);
        self.applied.send_replace(revision);
    }

    /// Writes a checkpoint of the current view, unless the last checkpoint is as new.
    pub async fn checkpoint_shown(&self) -> io::Result<()> {
        let state = self.view().state;
        let done = self.checkpoint.lock().as_ref().is_some_and(|c| c.applied == state.applied);
        if done || state.applied.is_none() { Ok(()) } else { self.checkpoint(state, false).await }
    }

    /// Makes the state durable. From then on, peers get this state as the snapshot.
    async fn checkpoint(&self, state: Arc<State>, replace: bool) -> io::Result<()> {
        let _alone = self.writing.lock().await;
        // The log may have been purged up to the newer checkpoint.
        let is_outdated = self.checkpoint.lock().as_ref().is_some_and(|last| last.applied > state.applied);
        if is_outdated && !replace {
            return Ok(());
        }
        // Raft applies entries before they are durable here. Until then the disk may have the entries that they replace, and
        // Raft does not start with a log that contradicts the checkpoint.
        self.log.flush().await?;
        let done = self.engine.checkpoint(state.clone(), replace);
        done.await.unwrap_or_else(|_| Err(io::Error::other("the state's writer has stopped")))?;
        *self.checkpoint.lock() = Some(state);
        Ok(())
    }
}

pub(crate) struct StateMachine {
    state: State,
    shown: Arc<Shown>,
    /// The last entry that openraft applies again while the store is opened. There are no readers until then.
    replay_end: Option<Revision>,
}

impl StateMachine {
    pub fn new(state: State, shown: Arc<Shown>, replay_end: Option<Revision>) -> StateMachine {
        StateMachine { state, shown, replay_end }
    }
}

fn snapshot_of(state: Arc<State>) -> MachineSnapshot {
    let meta = SnapshotMeta { last_log_id: state.applied, last_membership: (*state.membership).clone() };
    Snapshot { meta, snapshot: state }
}

pub(crate) struct SnapshotBuilder {
    state: Arc<State>,
    shown: Arc<Shown>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<MachineSnapshot, io::Error> {
        self.shown.checkpoint(self.state.clone(), false).await?;
        Ok(snapshot_of(self.state.clone()))
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.state.applied, (*self.state.membership).clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let step = self.state.apply(&entry)?;
            self.shown.audit.lock().add(step.audited);
            let events = step.changes.as_ref().map(|changes| changes.events.clone());
            match Some(self.state.revision()).cmp(&self.replay_end) {
                // After each view, the next entry copies the nodes of the trees that it changes.
                Ordering::Less => {}
                Ordering::Equal => self.shown.show(&self.state, None),
                Ordering::Greater => self.shown.show(&self.state, events),
            }
            self.shown.hub.publish(self.state.revision(), step.changes);
            if let Some(responder) = responder {
                responder.send(step.applied);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { state: Arc::new(self.state.clone()), shown: self.shown.clone() }
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, snapshot: SnapshotData) -> Result<(), io::Error> {
        self.shown.checkpoint(snapshot.clone(), true).await?;
        self.state = (*snapshot).clone();
        self.shown.audit.lock().skip_to(self.state.revision());
        self.shown.show(&self.state, None);
        self.shown.hub.reset(self.state.revision());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<MachineSnapshot>, io::Error> {
        let checkpoint = self.shown.checkpoint.lock().clone();
        Ok(checkpoint.filter(|state| state.applied.is_some()).map(snapshot_of))
    }
}
