use std::path::Path;

use proptest::prelude::*;

use super::*;
use crate::codec::{ObjectProto, RequestProto};
use crate::disk::state::{Database, Format, open, replace};
use crate::key::Key;

const CLUSTER: &str = "cluster";

fn key(number: u64) -> Key {
    Key::new("vm", &format!("vm{number}")).unwrap()
}

fn put(state: &mut State, number: u64, bytes: usize, revision: u64) {
    let value = vec![revision as u8; bytes].into();
    let object = ObjectProto { key: Some((&key(number)).into()), value, create_revision: 1, revision };
    state.insert(Record::Object(object)).unwrap();
}

fn filled(objects: u64, bytes: usize) -> State {
    let mut state = State::new(CLUSTER);
    for number in 0..objects {
        put(&mut state, number, bytes, 1);
    }
    state
}

fn reopened(dir: &Path, database: Database, expected: &State) -> Database {
    drop(database);
    let (database, state, set_aside) = open(dir, CLUSTER).unwrap();
    assert_eq!(set_aside, None);
    let state = state.unwrap();
    assert!(state.entries == expected.entries && state.requests == expected.requests);
    assert!(state.ages == expected.ages && state.head() == expected.head());
    database.unwrap()
}

fn stream_bytes(database: &Database) -> u64 {
    tail(&database.db).unwrap().unwrap().bytes
}

#[test]
fn a_checkpoint_writes_what_has_changed_also_if_that_is_large() {
    let dir = tempfile::tempdir().unwrap();
    let first = filled(100, 100_000);
    let mut database = replace(dir.path(), None, &first, Format::Deltas).unwrap();
    let whole = stream_bytes(&database);

    let mut second = first.clone();
    put(&mut second, 7, 100_000, 2);
    assert!(database.advance(&first, &second).unwrap());
    assert!(stream_bytes(&database) - whole < 101_000);

    let mut third = second.clone();
    for number in 100..300 {
        put(&mut third, number, 100_000, 3);
    }
    assert!(database.advance(&second, &third).unwrap());
    assert!(stream_bytes(&database) - whole < 201 * 101_000);
    let blobs = std::fs::read_dir(dir.path().join("state-1/blobs")).unwrap();
    assert_eq!(blobs.count(), 0, "sled never syncs them");
    reopened(dir.path(), database, &third);
}

#[test]
fn a_stream_that_is_mostly_obsolete_is_not_continued() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = filled(20, 100_000);
    let mut database = replace(dir.path(), None, &state, Format::Deltas).unwrap();
    let whole = stream_bytes(&database);
    for revision in 2..30 {
        let old = state.clone();
        put(&mut state, 0, 100_000, revision);
        if !database.advance(&old, &state).unwrap() {
            assert!((2 * whole..3 * whole).contains(&stream_bytes(&database)));
            return;
        }
    }
    panic!("it grows for ever");
}

#[test]
fn blocks_of_an_interrupted_checkpoint_do_not_count() {
    let dir = tempfile::tempdir().unwrap();
    let first = filled(10, 1_000);
    let mut database = replace(dir.path(), None, &first, Format::Deltas).unwrap();
    let kept_tail = database.db.get(TAIL).unwrap().unwrap();
    assert!(database.advance(&first, &filled(50, 5_000)).unwrap());
    database.db.insert(TAIL, kept_tail).unwrap();
    database.db.flush().unwrap();

    let mut database = reopened(dir.path(), database, &first);
    let second = filled(12, 1_000);
    assert!(database.advance(&first, &second).unwrap());
    reopened(dir.path(), database, &second);
}

#[test]
fn a_lost_or_changed_block_is_noticed() {
    for replacement in [None, Some(vec![9; BLOCK_BYTES])] {
        let dir = tempfile::tempdir().unwrap();
        let database = replace(dir.path(), None, &filled(1, 100_000), Format::Deltas).unwrap();
        match replacement {
            Some(block) => database.db.insert(block_key(3), block).unwrap(),
            None => database.db.remove(block_key(3)).unwrap(),
        };
        database.db.flush().unwrap();
        drop(database);
        let (_, state, set_aside) = open(dir.path(), CLUSTER).unwrap();
        assert!(state.is_none() && set_aside.unwrap().contains("missing or damaged"));
    }
}

#[derive(Debug, Clone)]
enum Step {
    Put { number: u64, bytes: usize },
    Delete(u64),
    Remember(u64),
    Forget(u64),
    Checkpoint,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..8u64, 0..3 * BLOCK_BYTES).prop_map(|(number, bytes)| Step::Put { number, bytes }),
        (0..8u64).prop_map(Step::Delete),
        (0..8u64).prop_map(Step::Remember),
        (0..8u64).prop_map(Step::Forget),
        Just(Step::Checkpoint),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 12,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_checkpoints_are_read_as_the_last_one(steps in prop::collection::vec(step(), 20..120)) {
        let dir = tempfile::tempdir().unwrap();
        let mut state = State::new(CLUSTER);
        let mut checkpoint = state.clone();
        let mut database = replace(dir.path(), None, &state, Format::Deltas).unwrap();
        for (revision, step) in (1..).zip(steps) {
            match step {
                Step::Put { number, bytes } => put(&mut state, number, bytes, revision),
                Step::Delete(number) => drop(state.entries.remove(&key(number))),
                Step::Forget(id) => state.remove_request(&id.to_string()),
                Step::Remember(id) => {
                    let id = id.to_string();
                    state.remove_request(&id);
                    let request = RequestProto { id, revision, at_ms: revision, reply: "ok".into() };
                    state.insert(Record::Request(request)).unwrap();
                }
                Step::Checkpoint => {
                    state.known_members.insert(revision);
                    prop_assert!(database.advance(&checkpoint, &state).unwrap());
                    checkpoint = state.clone();
                }
            }
        }
        reopened(dir.path(), database, &checkpoint);
    }
}
