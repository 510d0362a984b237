//! The real storage engines on files: restarts, kill -9 of real processes, and lost or damaged files.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use bytes::Bytes;
use raft_store::{Alarm, Checkpoint, Engine, OpenError, Options, Store, Timing, Transaction};

use crate::network::{CLUSTER, Network, key, member, put};

/// Set in the environment of a child process: the directory in which it writes.
pub const CHILD_DIR: &str = "RAFT_STORE_CHILD_DIR";
/// Set there too, if its values are to have another size.
pub const CHILD_VALUE_BYTES: &str = "RAFT_STORE_CHILD_VALUE_BYTES";

pub fn options(dir: &Path) -> Options {
    let mut options = Options::new(Engine::Disk { dir: dir.to_owned() }, member(1), CLUSTER);
    options.timing.heartbeat = Duration::from_millis(10);
    options.timing.election_min = Duration::from_millis(30);
    options.timing.election_max = Duration::from_millis(60);
    // Checkpoints and purges are frequent, so that kills hit them too.
    options.checkpoint = Checkpoint { entries: 40, keep: 10, ..Checkpoint::default() };
    options
}

pub async fn open(dir: &Path) -> Result<(Store, u64), OpenError> {
    let store = Store::open(options(dir), Network::default().transport(1)).await?;
    if store.status().borrow().last_log == 0 {
        // Refused if the cluster was founded before.
        let _ = store.found().await;
    }
    let mut leadership = store.leadership();
    let leads = tokio::time::timeout(Duration::from_secs(20), leadership.wait_for(Option::is_some)).await;
    let term = leads.expect("a sole member leads").unwrap().unwrap().term;
    Ok((store, term))
}

async fn write(store: &Store, term: u64, name: &str, value: &str) {
    store.propose(term, vec![put(name, value)], 1).await.unwrap();
}

/// The code of a child process: four writers write numbers and print each one after its acknowledgement.
fn write_for_ever(dir: &Path) -> ! {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let (store, term) = open(dir).await.unwrap();
        let start = store.view().revision;
        let bytes = std::env::var(CHILD_VALUE_BYTES).map_or(700, |bytes| bytes.parse().unwrap());
        let writers = (0..4).map(|writer| {
            let store = store.clone();
            async move {
                for count in 0.. {
                    let name = format!("k{}", count % 50);
                    let id = format!("{start}-{writer}-{count}");
                    let transaction = Transaction {
                        puts: vec![(key(&format!("w{writer}-{name}")), Bytes::from(vec![b'x'; bytes]))],
                        request_id: Some(id.clone()),
                        ..Transaction::default()
                    };
                    if let Err(error) = store.propose(term, vec![transaction], 1).await {
                        eprintln!("child: {error}; {:?}", store.status().borrow().alarms);
                        return;
                    }
                    // Each line is a single write. After a kill all lines are complete, except possibly the
                    // last one.
                    use std::io::Write;
                    let _ = std::io::stdout().lock().write_all(format!("ack {id}\n").as_bytes());
                }
            }
        });
        futures::future::join_all(writers).await;
    });
    // The disk has refused a write.
    std::process::exit(3)
}

/// Runs a test of this binary in a separate process, with `variable` set to `value`.
#[expect(clippy::disallowed_methods, reason = "the test kills a process of its own, which is this binary")]
pub fn spawn(test: &str, variable: &str, value: &Path, environment: &[(&str, String)]) -> Child {
    std::process::Command::new(std::env::current_exe().unwrap())
        .args([test, "--exact", "--nocapture", "--test-threads", "1"])
        .env(variable, value)
        .envs(environment.iter().map(|(name, value)| (*name, value.as_str())))
        .stdout(Stdio::piped())
        .stderr(Stdio::inherit())
        .spawn()
        .unwrap()
}

/// Not a separate test: this is the code of the child processes. Without the variable it does nothing.
#[test]
fn child() {
    if let Some(dir) = std::env::var_os(CHILD_DIR) {
        write_for_ever(Path::new(&dir));
    }
}

/// Reads acknowledged ids until there are `enough`, then kills the child and reads the rest.
pub fn collect_and_kill(mut child: Child, enough: usize) -> Vec<String> {
    let mut acknowledged = Vec::new();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    while let Some(Ok(line)) = lines.next() {
        acknowledged.extend(line.split_once("ack ").map(|(_, id)| id.to_owned()));
        if acknowledged.len() == enough {
            child.kill().unwrap();
        }
    }
    child.wait().unwrap();
    acknowledged
}

#[test]
fn a_hundred_kills_lose_nothing_acknowledged() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut total = 0;
    for round in 0..100_usize {
        let acknowledged =
            collect_and_kill(spawn("disk::child", CHILD_DIR, dir.path(), &[]), 1 + round * 7 % 150);
        assert!(!acknowledged.is_empty(), "round {round}: the child wrote nothing");
        total += acknowledged.len();
        // Opening a store takes as long as the start of a child. Therefore only every tenth kill is checked,
        // for all acknowledgements since the last check.
        unchecked_push(&acknowledged);
        if round % 10 == 9 {
            runtime.block_on(async {
                let (store, _) = open(dir.path()).await.unwrap();
                let view = store.linearizable().await.unwrap();
                for id in UNCHECKED.with_borrow_mut(std::mem::take) {
                    assert!(view.outcome(&id).is_some(), "round {round}: {id} was acknowledged and is gone");
                }
                assert!(store.status().borrow().alarms.is_empty());
                store.kill().await;
            });
        }
    }
    assert!(total > 3000, "only {total} writes in 100 rounds");
}

thread_local! {
    static UNCHECKED: std::cell::RefCell<Vec<String>> = const { std::cell::RefCell::new(Vec::new()) };
}

fn unchecked_push(acknowledged: &[String]) {
    UNCHECKED.with_borrow_mut(|all| all.extend_from_slice(acknowledged));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_finds_everything() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..3 {
        let (store, term) = open(dir.path()).await.unwrap();
        assert_eq!(store.view().len(), round * 100);
        for i in 0..100 {
            write(&store, term, &format!("r{round}-{i}"), "1").await;
        }
        store.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "the store does not depend on pvc-process")]
async fn started_programs_inherit_no_file() {
    let dir = tempfile::tempdir().unwrap();
    // The files are created in the first round, and opened in the second.
    for _ in 0..2 {
        let (store, term) = open(dir.path()).await.unwrap();
        write(&store, term, "a", "1").await;
        let output = std::process::Command::new("ls").args(["-l", "/proc/self/fd"]).output().unwrap();
        let files = String::from_utf8(output.stdout).unwrap();
        assert!(files.contains("pipe:") && !files.contains(dir.path().to_str().unwrap()), "{files}");
        store.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_that_is_damaged_or_gone_is_rebuilt() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(dir.path());
    options.checkpoint.entries = 10_000;
    let open = || Store::open(options.clone(), Network::default().transport(1));
    let store = open().await.unwrap();
    store.found().await.unwrap();
    let term = store.leadership().borrow().unwrap().term;
    for i in 0..100 {
        write(&store, term, &format!("n{i}"), "1").await;
    }
    store.shutdown().await;
    drop(store);
    let state = dir.path().join("state-1");
    let database = state.join("db");
    let mut bytes = std::fs::read(&database).unwrap();
    for at in (0..bytes.len()).step_by(97) {
        bytes[at] ^= 0xff;
    }
    std::fs::write(&database, bytes).unwrap();
    let store = open().await.unwrap();
    let alarms = store.status().borrow().alarms.clone();
    let mut status = store.status();
    let seen = status.wait_for(|s| !s.alarms.is_empty()).await.unwrap().alarms.clone();
    assert!(matches!(&seen[..], [Alarm::StateRebuilt { .. }]), "{alarms:?} {seen:?}");
    store.leadership().wait_for(Option::is_some).await.unwrap();
    assert_eq!(store.linearizable().await.unwrap().len(), 100);
    assert!(dir.path().join("state.broken").exists());
    store.shutdown().await;
    drop(store);
    for entry in std::fs::read_dir(dir.path()).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_str().unwrap().starts_with("state") {
            std::fs::remove_dir_all(path).unwrap();
        }
    }
    let store = open().await.unwrap();
    store.leadership().wait_for(Option::is_some).await.unwrap();
    assert_eq!(store.linearizable().await.unwrap().len(), 100, "from the log alone");
    store.shutdown().await;
}

/// As in `pvcd`, no peers are configured. The entries that name them have been purged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_state_is_fetched_from_a_member_that_the_log_no_longer_names() {
    let dir = tempfile::tempdir().unwrap();
    let network = Network::default();
    let open = |id: u64| {
        let own = options(&dir.path().join(id.to_string()));
        Store::open(Options { me: member(id), timing: Timing::default(), ..own }, network.transport(id))
    };
    let leader = open(1).await.unwrap();
    let learner = open(2).await.unwrap();
    network.connect(&leader);
    network.connect(&learner);
    leader.found().await.unwrap();
    leader.add_learner(member(2)).await.unwrap();
    let term = leader.leadership().borrow().unwrap().term;
    for i in 0..100 {
        write(&leader, term, &format!("n{i}"), "1").await;
    }
    learner.status().wait_for(|now| now.purged > Some(10)).await.unwrap();
    network.disconnect(2);
    learner.shutdown().await;
    drop(learner);
    for entry in std::fs::read_dir(dir.path().join("2")).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_str().unwrap().starts_with("state") {
            std::fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    let learner = open(2).await.unwrap();
    assert_eq!(learner.view().len(), 100);
    learner.shutdown().await;
    leader.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_format_is_kept_until_it_is_upgraded() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options { keep_format: true, ..options(dir.path()) };
    // Behind the magic, the checksum and the field's tag.
    let format = || std::fs::read(dir.path().join("IDENTITY")).unwrap()[13];
    for (round, expected) in [1, 1, 2, 2].into_iter().enumerate() {
        let store = Store::open(options.clone(), Network::default().transport(1)).await.unwrap();
        match round {
            0 => store.found().await.unwrap(),
            2 => store.upgrade_format(),
            _ => {}
        }
        let term = store.leadership().wait_for(Option::is_some).await.unwrap().unwrap().term;
        write(&store, term, &format!("round{round}"), "1").await;
        assert_eq!(store.view().len(), round + 1);
        store.shutdown().await;
        assert_eq!(format(), expected);
    }
    assert!(dir.path().join("state-3").exists(), "the last checkpoint was appended");
    assert!(!dir.path().join("state.broken").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_is_not_whole_or_not_ours_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (store, term) = open(dir.path()).await.unwrap();
    write(&store, term, "a", "1").await;
    let twice = open(dir.path()).await.err().unwrap();
    assert!(matches!(twice, OpenError::InUse { .. }), "{twice}");
    store.shutdown().await;
    drop(store);

    let transport = || Network::default().transport(1);
    let mut foreign = options(dir.path());
    foreign.cluster_id = "another".into();
    let error = Store::open(foreign, transport()).await.err().unwrap();
    assert!(matches!(error, OpenError::ForeignCluster { .. }), "{error}");
    let mut other = options(dir.path());
    other.me.id = 2;
    let error = Store::open(other, transport()).await.err().unwrap();
    assert!(matches!(error, OpenError::ForeignMember { expected: 2, found: 1 }), "{error}");

    let identity = dir.path().join("IDENTITY");
    let good = std::fs::read(&identity).unwrap();
    std::fs::write(&identity, &good[..good.len() - 1]).unwrap();
    let error = open(dir.path()).await.err().unwrap();
    assert!(matches!(error, OpenError::DamagedIdentity { .. }), "{error}");
    std::fs::write(&identity, &good).unwrap();

    std::fs::rename(dir.path().join("log"), dir.path().join("log.away")).unwrap();
    let error = open(dir.path()).await.err().unwrap();
    assert!(matches!(error, OpenError::LogMissing { .. }), "{error}");
    assert!(error.to_string().contains("join as a new member"), "{error}");
    std::fs::remove_file(&identity).unwrap();
    let error = open(dir.path()).await.err().unwrap();
    assert!(matches!(error, OpenError::LogMissing { .. }), "a state without a log: {error}");

    std::fs::rename(dir.path().join("log.away"), dir.path().join("log")).unwrap();
    let (store, _) = open(dir.path()).await.unwrap();
    assert_eq!(store.view().len(), 1);
    assert_eq!(std::fs::read(&identity).unwrap(), good, "the log bears witness");
    store.shutdown().await;
}
