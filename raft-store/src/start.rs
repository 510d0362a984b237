//! Assembles a store from its engine, log, state and Raft. It answers no peer before all of them are ready.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, Raft, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::audit::Audit;
use crate::boxed;
use crate::codec::LogEntryProto;
use crate::engine::Opened;
use crate::log::LogStore;
use crate::machine::{Shown, StateMachine};
use crate::member::Member;
use crate::network::Caller;
use crate::open::{Engine, OpenError, Options};
use crate::patience::Patience;
use crate::pull::Pulls;
use crate::reads::Reads;
use crate::rpc::Transport;
use crate::state::State;
use crate::status::{Alarm, Status};
use crate::store::{Inner, Store};
use crate::watch::Hub;

/// How long a member without a state looks for a peer that can send it one.
const REBUILD_PATIENCE: Duration = Duration::from_secs(60);

impl Store {
    /// Opens the member's data, or creates empty ones, and starts the member. A new member then either founds
    /// a cluster (`found`) or waits until it is added to one (`add_learner` on the leader).
    #[boxed]
    pub async fn open(options: Options, transport: Arc<dyn Transport>) -> Result<Store, OpenError> {
        options.timing.validate()?;
        if options.me.id == 0 || options.cluster_id.is_empty() {
            return Err(OpenError::NoName);
        }
        let mut opened = match &options.engine {
            Engine::Memory(disk) => disk.open(&options.cluster_id, options.me.id)?,
            Engine::Disk { dir } => crate::disk::open(dir, &options).await?,
        };
        if !options.keep_format {
            opened.state.upgrade_format();
        }
        let caller = Caller {
            transport,
            cluster_id: options.cluster_id.as_str().into(),
            me: options.me.id,
            timing: options.timing.clone(),
            patience: Patience::new(&options.timing),
        };
        let entries = std::mem::take(&mut opened.entries);
        let peers = peers(&options, &opened.members, &entries);
        let mut audit = recall(&entries, opened.checkpoint.as_ref());
        let log = LogStore::new(&opened.head, entries, opened.log.clone());
        let mut alarms = Vec::new();
        if let Some(reason) = opened.set_aside.take() {
            tracing::error!(%reason, "the state database was set aside and is rebuilt");
            alarms.push(Alarm::StateRebuilt { reason });
        }
        let mut checkpoint = opened.checkpoint.take();
        if checkpoint.as_ref().and_then(|state| state.applied) < log.purged() {
            if alarms.is_empty() {
                let reason = "the state database ends before the log begins".to_owned();
                alarms.push(Alarm::StateRebuilt { reason });
            }
            // The log may contain a different history than the peer's state.
            audit = Audit::default();
            audit.skip_to(checkpoint.insert(rebuild(&caller, &peers, &log, &opened).await?).revision());
        }
        let store = start(options, caller, opened, log, checkpoint, audit, alarms).await?;
        Ok(store)
    }
}

async fn start(
    options: Options,
    caller: Caller,
    opened: Opened,
    log: LogStore,
    checkpoint: Option<State>,
    audit: Audit,
    alarms: Vec<Alarm>,
) -> Result<Store, OpenError> {
    let state = checkpoint.clone().unwrap_or_else(|| State::new(&options.cluster_id));
    let hub = Hub::new(options.limits.clone(), state.revision());
    let shown = Arc::new(Shown::new(&state, checkpoint, hub, audit, opened.state.clone(), log.clone()));
    let machine = StateMachine::new(state, shown.clone(), opened.head.committed.map(|id| id.index));
    let config = config(&options)?;
    let seed = options.seed.unwrap_or_else(rand::random);
    let id = options.me.id;
    let new = Raft::new(id, config, caller.clone(), log.clone(), machine);
    let raft = crate::raft::seeded(seed, options.pause.clone(), new).await;
    let raft = raft.map_err(|fatal| OpenError::Raft(fatal.to_string()))?;
    let inner = Arc::new(Inner {
        raft,
        identity: opened.identity,
        opened: Instant::now(),
        caller,
        shown,
        log,
        log_engine: opened.log,
        state_engine: opened.state,
        figures: opened.figures,
        alarms: Mutex::new(alarms),
        leadership: watch::Sender::new(None),
        status: watch::Sender::new(Status { id, ..Status::default() }),
        resigned: watch::Sender::new(None),
        heard_leader: Mutex::new(None),
        closing: watch::Sender::new(false),
        proposals: Semaphore::new(options.limits.proposals),
        members: Arc::default(),
        pulls: Mutex::new(Pulls::default()),
        runtime: tokio::runtime::Handle::current(),
        reads: Reads::default(),
        options,
    });
    let pause = inner.options.pause.as_ref();
    crate::pause::spawn(pause, crate::status::follow(inner.clone(), inner.closing.subscribe()));
    crate::pause::spawn(pause, crate::status::guard(inner.clone(), inner.closing.subscribe()));
    crate::pause::spawn(pause, crate::joint::finish(inner.clone(), inner.closing.subscribe()));
    crate::pause::spawn(pause, crate::leader_watch::keep(inner.clone(), inner.closing.subscribe()));
    crate::pause::spawn(pause, crate::patience::keep(inner.clone(), inner.closing.subscribe()));
    crate::pause::spawn(pause, crate::disk::hung::step_down(inner.clone(), inner.closing.subscribe()));
    Ok(Store { inner })
}

fn config(options: &Options) -> Result<Arc<Config>, OpenError> {
    let ms = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    let (timing, checkpoint) = (&options.timing, &options.checkpoint);
    let config = Config {
        cluster_name: options.cluster_id.clone(),
        heartbeat_interval: ms(timing.heartbeat),
        election_timeout_min: ms(timing.election_min),
        election_timeout_max: ms(timing.election_max),
        install_snapshot_timeout: ms(timing.snapshot),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(checkpoint.entries.max(1)),
        max_in_snapshot_log_to_keep: checkpoint.keep,
        purge_batch_size: (checkpoint.entries / 10).max(1),
        max_payload_entries: 300,
        enable_pre_vote: Some(true),
        // When a whole cluster is switched on again, its last leader stands for election at once: leadership stays
        // where it was, and no election timeout must pass.
        enable_leader_restore: Some(true),
        ..Config::default()
    };
    let config = config.validate().map_err(|error| OpenError::Raft(error.to_string()))?;
    Ok(Arc::new(config))
}

/// Rebuilds the audit log for changes that are in the checkpoint. Later changes are added when they are
/// applied again.
fn recall(entries: &[(u64, bytes::Bytes)], checkpoint: Option<&State>) -> Audit {
    let applied = checkpoint.map_or(0, State::revision);
    Audit::recall(entries, applied).unwrap_or_else(|error| {
        tracing::warn!(%error, "the audit starts again: the log's older entries can't be read");
        let mut audit = Audit::default();
        audit.skip_to(applied);
        audit
    })
}

/// The members to ask for a state: the configured peers, those of the last checkpoint, and those named in the log.
fn peers(options: &Options, checkpointed: &[Member], entries: &[(u64, bytes::Bytes)]) -> Vec<Member> {
    let mut peers = options.peers.clone();
    peers.extend_from_slice(checkpointed);
    for (_, entry) in entries {
        let form = crate::codec::decode::<LogEntryProto>("log entry", entry.clone());
        let Ok(LogEntryProto { payload: Some(crate::codec::Payload::Membership(m)), .. }) = form else {
            continue;
        };
        peers.extend(m.nodes.into_iter().map(|node| Member { id: node.id, address: node.address }));
    }
    peers.retain(|peer| peer.id != options.me.id);
    peers.sort();
    peers.dedup();
    peers
}

/// Gets a state from a peer and makes it durable. The state must reach at least to the point up to which the
/// log was purged.
async fn rebuild(
    caller: &Caller,
    peers: &[Member],
    log: &LogStore,
    opened: &Opened,
) -> Result<State, OpenError> {
    if peers.is_empty() {
        let detail = "the log does not reach back far enough and there is no peer to ask: restore a backup";
        return Err(OpenError::Rebuild(detail.into()));
    }
    let until = Instant::now() + REBUILD_PATIENCE;
    let mut reasons = String::new();
    while Instant::now() < until {
        reasons.clear();
        for peer in peers {
            match crate::pull::pull(caller, peer).await {
                Ok(state) if state.applied >= log.purged() => {
                    tracing::info!(%peer, revision = state.revision(), "state rebuilt from a peer");
                    keep(&state, log, opened).await.map_err(|e| OpenError::Rebuild(e.to_string()))?;
                    return Ok(state);
                }
                Ok(_) => reasons += &format!("member {peer}: its state is too old; "),
                Err(reason) => reasons += &format!("member {peer}: {reason}; "),
            }
        }
        tokio::time::sleep(caller.timing.election_min).await;
    }
    Err(OpenError::Rebuild(format!("no peer sent its state: {}", reasons.trim_end_matches("; "))))
}

/// Makes a peer's state this member's checkpoint. If the log continues beyond the state, it must have the
/// same history. Otherwise its remaining entries were never committed, and are dropped.
async fn keep(state: &State, log: &LogStore, opened: &Opened) -> std::io::Result<()> {
    use openraft::storage::RaftLogStorage;
    let applied = state.applied.ok_or_else(|| std::io::Error::other("the peer's state is empty"))?;
    let conflicts = match log.last() {
        Some(last) if last.index() >= applied.index() => log.id_at(applied.index())? != Some(applied),
        _ => false,
    };
    let mut log = log.clone();
    if conflicts && log.purged() < Some(applied) {
        log.truncate_after(log.purged()).await?;
        log.purge(applied).await?;
        log.flush().await?;
    }
    let done = opened.state.checkpoint(Arc::new(state.clone()), true);
    done.await.unwrap_or_else(|_| Err(std::io::Error::other("the state's writer has stopped")))
}
