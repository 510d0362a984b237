//! Simulated power cuts. A child process writes through the real storage engines, and all its disk operations
//! are recorded. Then the disk is reconstructed as a power cut at some moment could have left it. The store
//! must open on it, and have everything that had been acknowledged by that moment.

mod cluster;
mod model;
pub mod trace;

use std::path::Path;
use std::time::Duration;

use raft_store::Store;

use crate::disk::{CHILD_DIR, CHILD_VALUE_BYTES, collect_and_kill, open, spawn};
pub use model::{Chance, Disk};
use trace::{Event, parse, watched};

/// Runs a child with the preloaded library until it has acknowledged `enough` writes. Returns its disk
/// operations. `faults` has the faults of its disk (see trace.c).
fn record(dir: &Path, enough: usize, faults: &str, value_bytes: usize) -> Vec<Event> {
    let data = dir.join("data");
    std::fs::create_dir(&data).unwrap();
    let fault_file = dir.join("faults");
    std::fs::write(&fault_file, faults).unwrap();
    let mut environment = watched(dir, &data, Some(&fault_file), true);
    environment.push((CHILD_VALUE_BYTES, value_bytes.to_string()));
    let child = spawn("disk::child", CHILD_DIR, &data, &environment);
    let acknowledged = collect_and_kill(child, enough);
    assert!(acknowledged.len() >= enough, "the child ended on its own after {}", acknowledged.len());
    parse(&std::fs::read(dir.join("trace")).unwrap())
}

struct Cut {
    acknowledged: usize,
    missing: usize,
    error: Option<String>,
}

/// Cuts the power after `at` events, and returns what a store finds afterwards.
async fn cut(events: &[Event], at: usize, syncs_work: bool, seed: u64) -> Cut {
    let mut disk = Disk::default();
    for event in &events[..at] {
        disk.play(event, syncs_work);
    }
    look(&disk, seed).await
}

/// Opens a store on the data that a power cut leaves, and returns what it finds.
async fn look(disk: &Disk, seed: u64) -> Cut {
    let mut chance = Chance(seed);
    let dir = tempfile::tempdir().unwrap();
    disk.write_to(dir.path(), [0, 30, 70, 100][seed as usize % 4], &mut chance);
    let ids: Vec<&str> = disk.said.lines().filter_map(|line| Some(line.split_once("ack ")?.1)).collect();
    let found: Result<Result<(Store, u64), _>, _> =
        tokio::time::timeout(Duration::from_secs(30), open(dir.path())).await;
    match found {
        Ok(Ok((store, _))) => {
            let view = store.view();
            let missing = ids.iter().filter(|id| view.outcome(id).is_none()).count();
            store.kill().await;
            Cut { acknowledged: ids.len(), missing, error: None }
        }
        Ok(Err(error)) => Cut { acknowledged: ids.len(), missing: 0, error: Some(error.to_string()) },
        Err(_) => Cut { acknowledged: ids.len(), missing: 0, error: Some("it does not get to lead".into()) },
    }
}

#[test]
fn sixty_power_cuts_lose_nothing_acknowledged() {
    lose_nothing(60, 700);
}

/// sled keeps large pages in files of their own.
#[test]
fn power_cuts_lose_no_large_values() {
    lose_nothing(12, 20 << 10);
}

fn lose_nothing(cuts: u64, value_bytes: usize) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let events = record(dir.path(), 600, "", value_bytes);
    let first_sync = events.iter().position(|e| matches!(e, Event::SyncEnd { .. })).unwrap();
    let mut chance = Chance(42);
    let mut most = 0;
    for seed in 0..cuts {
        let at = first_sync + usize::try_from(chance.draw((events.len() - first_sync) as u64)).unwrap();
        let cut = runtime.block_on(cut(&events, at, true, seed));
        assert_eq!(cut.error, None, "cut {seed} after {at} of {} events", events.len());
        assert_eq!(cut.missing, 0, "cut {seed} after {at} events: of {} acknowledged", cut.acknowledged);
        most = most.max(cut.acknowledged);
    }
    assert!(most > 300, "the cuts came too early: {most}");
}

/// sled writes a summary of its file whenever it is opened. After a kill, that file has data that are not
/// on the disk yet. Here there is no other member from which to get the state.
#[test]
fn a_start_that_was_cut_off_is_begun_again() {
    // sled has something to summarize only after a second checkpoint. On a busy machine, that comes late.
    let mut cuts = [3000, 3000, 6000, 12_000, 24_000].into_iter().map(cut_the_next_start);
    assert!(cuts.any(|cuts| cuts >= 16), "sled has never written a summary");
}

/// Kills a store after `writes`, and cuts the power at each step of the next summary. Returns the number of cuts.
fn cut_the_next_start(writes: usize) -> usize {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    // Slow syncs let the kill hit a checkpoint.
    let events = record(dir.path(), writes, "slow 25 state-1/db", 700);
    let (trace, data) = (dir.path().join("trace"), dir.path().join("data"));
    std::fs::remove_file(&trace).unwrap();
    let mut disk = Disk::default();
    events.iter().for_each(|event| disk.play(event, true));
    disk.kill_process(&data);
    let again = spawn("disk::child", CHILD_DIR, &data, &watched(dir.path(), &data, None, true));
    collect_and_kill(again, 1);
    let mut cuts = 0;
    for event in parse(&std::fs::read(&trace).unwrap()) {
        disk.play(&event, true);
        if !event.path().is_some_and(|path| path.ends_with(".generating")) {
            continue;
        }
        disk.commit_names();
        for seed in 0..4 {
            let cut = runtime.block_on(look(&disk, seed));
            assert_eq!((cut.error, cut.missing), (None, 0), "cut after {event:?}, {seed}");
            assert!(cut.acknowledged >= writes);
            cuts += 1;
        }
    }
    cuts
}

/// Checks the test itself: it must detect lost writes if syncs don't work.
#[test]
fn without_syncs_power_cuts_do_lose_writes() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let events = record(dir.path(), 100, "", 700);
    // Everything before the first acknowledgement is kept, so that there is a store to open.
    let start = events.iter().position(|e| matches!(e, Event::Said(s) if s.contains("ack "))).unwrap();
    let mut disk = Disk::default();
    for (index, event) in events.iter().enumerate() {
        disk.play(event, index < start);
    }
    let left = tempfile::tempdir().unwrap();
    disk.write_to(left.path(), 0, &mut Chance(1));
    let ids: Vec<&str> = disk.said.lines().filter_map(|line| Some(line.split_once("ack ")?.1)).collect();
    let (store, _) = runtime.block_on(open(left.path())).unwrap();
    let missing = ids.iter().filter(|id| store.view().outcome(id).is_none()).count();
    assert!(missing > 50, "only {missing} of {} are missing", ids.len());
    runtime.block_on(store.kill());
}
