//! The thread that writes checkpoints of the state, one at a time and in the order of the requests. After an
//! error it writes nothing more.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::codec::IdentityProto;
use crate::engine::{IoFigures, StateEngine};
use crate::panics::catch_panic;
use crate::state::State;

use super::state::{Database, Format, replace};
use super::{write_identity, write_members};

/// The niceness of this thread. Nothing waits for checkpoints.
const NICENESS: libc::c_int = 10;

/// Lowers the priority of this thread. The threads that sled starts from it inherit the priority.
fn step_back() {
    // SAFETY: a system call that takes numbers, and touches this thread's priority only.
    let result = unsafe { libc::setpriority(libc::PRIO_PROCESS, libc::gettid() as libc::id_t, NICENESS) };
    if result != 0 {
        tracing::debug!(
            error = %io::Error::last_os_error(),
            "could not lower the priority of the state's writer"
        );
    }
}

enum Job {
    Checkpoint { state: Arc<State>, replace: bool, done: oneshot::Sender<io::Result<()>> },
    UpgradeFormat,
    Close(oneshot::Sender<()>),
}

/// The handle of the state database's thread.
pub(super) struct Writer {
    jobs: Mutex<mpsc::Sender<Job>>,
}

impl Writer {
    pub fn start(
        dir: &Path,
        identity: IdentityProto,
        database: Option<Database>,
        checkpoint: Option<State>,
        figures: Arc<IoFigures>,
    ) -> io::Result<Arc<Writer>> {
        let (jobs, queue) = mpsc::channel();
        let format = database.as_ref().map_or(Format::Records, Database::format);
        let mut thread = Thread { dir: dir.to_owned(), identity, format, database, checkpoint, figures };
        let run = move || {
            step_back();
            thread.run(&queue);
        };
        std::thread::Builder::new().name("raft-state".into()).spawn(run)?;
        Ok(Arc::new(Writer { jobs: Mutex::new(jobs) }))
    }
}

impl StateEngine for Writer {
    fn checkpoint(&self, state: Arc<State>, replace: bool) -> oneshot::Receiver<io::Result<()>> {
        let (done, receiver) = oneshot::channel();
        // If the thread has ended, `done` is dropped, and the receiver is notified.
        let _ = self.jobs.lock().send(Job::Checkpoint { state, replace, done });
        receiver
    }

    fn upgrade_format(&self) {
        // If the thread has ended, there are no more checkpoints.
        let _ = self.jobs.lock().send(Job::UpgradeFormat);
    }

    fn close(&self) -> oneshot::Receiver<()> {
        let (done, receiver) = oneshot::channel();
        let _ = self.jobs.lock().send(Job::Close(done));
        receiver
    }
}

struct Thread {
    dir: PathBuf,
    identity: IdentityProto,
    /// Of the next generation.
    format: Format,
    database: Option<Database>,
    checkpoint: Option<State>,
    figures: Arc<IoFigures>,
}

impl Thread {
    fn run(&mut self, queue: &mpsc::Receiver<Job>) {
        while let Ok(job) = queue.recv() {
            match job {
                Job::UpgradeFormat => self.format = Format::Deltas,
                Job::Close(done) => {
                    self.database = None;
                    let _ = done.send(());
                    return;
                }
                Job::Checkpoint { state, replace, done } => {
                    let result = catch_panic(|| self.write(&state, replace))
                        .unwrap_or_else(|| Err(io::Error::other("sled gave up on the state database")));
                    if let Err(error) = &result {
                        self.figures.failed(format!("checkpointing the state failed: {error}"));
                    }
                    let failed = result.is_err();
                    let _ = done.send(result);
                    if failed {
                        return;
                    }
                }
            }
        }
    }

    fn write(&mut self, state: &Arc<State>, anew: bool) -> io::Result<()> {
        let start = Instant::now();
        // After this checkpoint, the entries that name the members may be purged.
        write_members(&self.dir, state)?;
        let advanced = match (&mut self.database, &self.checkpoint) {
            (Some(database), Some(checkpoint)) if !anew => database.advance(checkpoint, state)?,
            _ => false,
        };
        if !advanced {
            let old_format = self.database.as_ref().map_or(Format::Records, Database::format);
            if old_format != self.format {
                write_identity(&self.dir, &self.identity, self.format)?;
            }
            self.database = Some(replace(&self.dir, self.database.take(), state, self.format)?);
        }
        self.checkpoint = Some((**state).clone());
        self.figures.checkpointed(u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Record, RequestProto};

    /// Set in the environment of the child process: how many writes it makes.
    const CHILD: &str = "RAFT_STORE_CHILD_CHECKPOINTS";
    const REMEMBERED: u64 = 5_000;
    const BETWEEN_CHECKPOINTS: u64 = 1_000;
    const MIB: u64 = 1 << 20;

    fn start_writer(dir: &Path) -> Arc<Writer> {
        let writer = Writer::start(dir, IdentityProto::default(), None, None, Arc::default()).unwrap();
        writer.upgrade_format();
        writer
    }

    fn status_bytes(field: &str) -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
    }

    /// Not a separate test: this is the code of the child process. It checkpoints a state with a constant
    /// number of requests, each of which is replaced by a new one.
    #[test]
    fn child() {
        let Ok(writes) = std::env::var(CHILD) else { return };
        let writes: u64 = writes.parse().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let writer = start_writer(dir.path());
        let mut state = State::new("cluster");
        for count in 0..writes {
            let request = |count: u64| format!("request-{:016x}", count.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let form = RequestProto { id: request(count), revision: count, at_ms: count, reply: "ok".into() };
            state.insert(Record::Request(form)).unwrap();
            if let Some(old) = count.checked_sub(REMEMBERED) {
                let id: Arc<str> = request(old).into();
                state.requests.remove(&id);
                state.ages.remove(&(old, id));
            }
            if count % BETWEEN_CHECKPOINTS == 0 {
                writer.checkpoint(Arc::new(state.clone()), false).blocking_recv().unwrap().unwrap();
            }
            // By then, all buffers have reached their full size.
            if count == writes / 3 || count == writes - 1 {
                println!("resident {}", status_bytes("VmRSS:"));
            }
        }
    }

    /// The code of another child process. One checkpoint has all the requests.
    #[test]
    fn child_with_a_burst() {
        let Ok(writes) = std::env::var(CHILD) else { return };
        let dir = tempfile::tempdir().unwrap();
        let writer = start_writer(dir.path());
        let mut state = State::new("cluster");
        writer.checkpoint(Arc::new(state.clone()), false).blocking_recv().unwrap().unwrap();
        for count in 0..writes.parse().unwrap() {
            let form = RequestProto {
                id: format!("{count:036}"),
                revision: count,
                at_ms: count,
                reply: "ok".into(),
            };
            state.insert(Record::Request(form)).unwrap();
        }
        let before = status_bytes("VmRSS:");
        writer.checkpoint(Arc::new(state), false).blocking_recv().unwrap().unwrap();
        println!("growth {}", (status_bytes("VmHWM:") - before) / MIB);
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the test runs this binary again, to have its memory for itself"
    )]
    fn output_of(child: &str, writes: &str) -> String {
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args([&format!("disk::checkpoints::tests::{child}"), "--exact", "--nocapture"])
            .env(CHILD, writes)
            .output()
            .unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    #[test]
    fn a_checkpoint_after_a_burst_takes_little_memory() {
        let output = output_of("child_with_a_burst", "60000");
        let growth = output.lines().find_map(|line| line.split_once("growth ")?.1.parse::<u64>().ok());
        assert!(growth.is_some_and(|mib| mib < 100), "{output}");
    }

    /// `PVC_CHECKPOINTED_WRITES` sets the number of writes.
    #[test]
    fn checkpoints_of_many_small_writes_take_no_more_and_more_memory() {
        let writes = std::env::var("PVC_CHECKPOINTED_WRITES").unwrap_or_else(|_| "45000".into());
        let output = output_of("child", &writes);
        let resident = output.lines().filter_map(|line| line.split_once("resident ")?.1.parse::<u64>().ok());
        let [early, late] = resident.collect::<Vec<_>>()[..] else { panic!("{output}") };
        println!("{} MiB after a third of {writes} writes, {} MiB in the end", early / MIB, late / MIB);
        assert!(late < early + 24 * MIB, "{} MiB, then {} MiB", early / MIB, late / MIB);
    }
}
