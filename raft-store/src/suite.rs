//! Runs openraft's own storage tests on both engines.

use std::path::Path;
use std::sync::Arc;

use openraft::StorageError;
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};

use crate::audit::Audit;
use crate::engine::Opened;
use crate::limits::Limits;
use crate::log::LogStore;
use crate::machine::{Shown, StateMachine};
use crate::member::Member;
use crate::memory::MemoryDisk;
use crate::open::{Engine, Options};
use crate::raft::{CommittedLeader, LogId, SnapshotMeta, TypeConfig};
use crate::state::State;
use crate::watch::Hub;

fn assemble(opened: Opened) -> (LogStore, StateMachine) {
    let log = LogStore::new(&opened.head, opened.entries, opened.log);
    let state = opened.checkpoint.clone().unwrap_or_else(|| State::new("suite"));
    let hub = Hub::new(Limits::default(), state.revision());
    let shown =
        Arc::new(Shown::new(&state, opened.checkpoint, hub, Audit::default(), opened.state, log.clone()));
    (log, StateMachine::new(state, shown, None))
}

struct Memory;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, ()> for Memory {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<TypeConfig>> {
        let opened = MemoryDisk::new().open("suite", 1).expect("a fresh disk opens");
        let (log, machine) = assemble(opened);
        Ok(((), log, machine))
    }
}

struct Disk<'a>(&'a Path);

impl StoreBuilder<TypeConfig, LogStore, StateMachine, tempfile::TempDir> for Disk<'_> {
    async fn build(&self) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir_in(self.0).expect("a temporary directory");
        let engine = Engine::Disk { dir: dir.path().to_owned() };
        let options = Options::new(engine, Member::new(1, "suite"), "suite");
        let opened = crate::disk::open(dir.path(), &options).await.expect("a fresh directory opens");
        let (log, machine) = assemble(opened);
        Ok((dir, log, machine))
    }
}

#[tokio::test]
async fn openraft_suite_in_memory() {
    Suite::test_all(Memory).await.unwrap();
}

#[tokio::test]
async fn openraft_suite_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    Suite::test_all(Disk(dir.path())).await.unwrap();
}

/// openraft builds snapshots in a task of their own, which may run late.
#[tokio::test]
async fn a_late_checkpoint_does_not_replace_an_installed_snapshot() {
    let disk = MemoryDisk::new();
    let (_, mut machine) = assemble(disk.open("suite", 1).unwrap());
    let mut builder = machine.get_snapshot_builder().await;
    let applied = Some(LogId::new(CommittedLeader::new(1), 5));
    let state = State { applied, ..State::new("suite") };
    let meta = SnapshotMeta { last_log_id: applied, last_membership: (*state.membership).clone() };
    machine.install_snapshot(&meta, Arc::new(state)).await.unwrap();
    builder.build_snapshot().await.unwrap();
    assert_eq!(disk.open("suite", 1).unwrap().checkpoint.unwrap().applied, applied);
}
