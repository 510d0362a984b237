//! The log's writer thread. It takes all waiting changes, writes them as one batch, and makes them durable
//! with one fdatasync. After an error it writes nothing more, because entries after a gap must not be
//! reported as durable.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use protobuf::well_known_types::BytesValue;
use raft_engine::{Command, LogBatch};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::codec::LogHeadProto;
use crate::engine::{IoFigures, LogDone, LogEngine, LogWrite};
use crate::panics::catch_panic;

use super::log::{CHANGE, Engine, GROUP, HEAD, Log, RawEntry, plain, raw, read};
use super::seal::Seal;

/// Approximate limit for the size of one batch.
const BATCH_BYTES: usize = 8 << 20;

enum Job {
    Write(LogWrite),
    Close(oneshot::Sender<()>),
}

/// The log with its writer thread.
pub(super) struct Writer {
    /// `None` after closing, so that the directory can be opened again.
    engine: Mutex<Option<Arc<Engine>>>,
    jobs: Mutex<mpsc::Sender<Job>>,
    written: Arc<AtomicU64>,
    files: Arc<RwLock<()>>,
}

impl Writer {
    pub fn start(log: Log, seal: Seal, figures: Arc<IoFigures>) -> io::Result<Arc<Writer>> {
        let (jobs, queue) = mpsc::channel();
        let written = Arc::new(AtomicU64::new(0));
        let files = Arc::new(RwLock::new(()));
        let thread = Thread {
            engine: log.engine.clone(),
            change: log.change(),
            seal,
            queue,
            figures,
            written: written.clone(),
            files: files.clone(),
            failed: None,
        };
        std::thread::Builder::new().name("raft-log".into()).spawn(move || thread.run())?;
        Ok(Arc::new(Writer { engine: Mutex::new(Some(log.engine)), jobs: Mutex::new(jobs), written, files }))
    }
}

impl LogEngine for Writer {
    fn submit(&self, write: LogWrite) {
        if let Err(mpsc::SendError(Job::Write(write))) = self.jobs.lock().send(Job::Write(write)) {
            write.done.complete(Err(io::Error::other("the log is closed")));
        }
    }

    fn read(&self, from: u64, to: u64) -> io::Result<Vec<Bytes>> {
        let engine = self.engine.lock().clone();
        let engine = engine.ok_or_else(|| io::Error::other("the log is closed"))?;
        let _kept = self.files.read();
        read(&engine, from, to)
    }

    fn written(&self) -> Option<u64> {
        Some(self.written.load(Ordering::Acquire))
    }

    fn close(&self) -> oneshot::Receiver<()> {
        let (done, receiver) = oneshot::channel();
        self.engine.lock().take();
        // If the thread has ended, `done` is dropped, and the receiver is notified.
        let _ = self.jobs.lock().send(Job::Close(done));
        receiver
    }
}

struct Thread {
    engine: Arc<Engine>,
    /// Number of the last change that is durable.
    change: u64,
    seal: Seal,
    queue: mpsc::Receiver<Job>,
    figures: Arc<IoFigures>,
    written: Arc<AtomicU64>,
    /// Locked for writing while old files are removed. raft-engine first looks up the position of entries and
    /// then reads them, so files must not disappear in between.
    files: Arc<RwLock<()>>,
    failed: Option<String>,
}

impl Drop for Thread {
    fn drop(&mut self) {
        if self.failed.is_some() {
            // Closing the engine would sync it. On a failed disk that panics.
            std::mem::forget(self.engine.clone());
        }
    }
}

impl Thread {
    fn run(mut self) {
        while let Some(first) = self.next() {
            let mut writes = Vec::new();
            let mut bytes = 0;
            let mut next = Some(first);
            let mut closed = None;
            while let Some(job) = next.take() {
                match job {
                    Job::Close(done) => closed = Some(done),
                    Job::Write(write) => {
                        bytes += write.entries.iter().map(|(_, entry)| entry.len()).sum::<usize>();
                        writes.push(write);
                        if bytes < BATCH_BYTES {
                            next = self.queue.try_recv().ok();
                        }
                    }
                }
            }
            self.write(writes, bytes);
            self.note(closed.is_some());
            if let Some(done) = closed {
                drop(self);
                let _ = done.send(());
                return;
            }
        }
    }

    /// Waits for the next job. When the log is idle, records what is durable.
    fn next(&mut self) -> Option<Job> {
        if let Some(rest) = self.seal.due(self.change)
            && self.failed.is_none()
        {
            match self.queue.recv_timeout(rest) {
                Ok(job) => return Some(job),
                Err(mpsc::RecvTimeoutError::Timeout) => self.note(true),
                Err(mpsc::RecvTimeoutError::Disconnected) => return None,
            }
        }
        self.queue.recv().ok()
    }

    fn note(&mut self, rests: bool) {
        if self.failed.is_none()
            && let Err(error) = self.seal.note(self.change, rests)
        {
            self.fail(&format!("could not record how much of the log is durable: {error}"));
        }
    }

    fn fail(&mut self, reason: &str) {
        self.failed = Some(reason.to_owned());
        self.figures.failed(format!("writing the log failed: {reason}"));
    }

    fn write(&mut self, writes: Vec<LogWrite>, bytes: usize) {
        let Some(last) = writes.last() else { return };
        let purges = writes.iter().any(|write| write.purge.is_some());
        let result = match &self.failed {
            Some(reason) => Err(io::Error::other(format!("the log failed before: {reason}"))),
            None => self.write_batch(&writes, &last.head, bytes as u64),
        };
        if let (Err(error), None) = (&result, &self.failed) {
            self.fail(&plain(error));
        }
        if result.is_ok() {
            self.written.fetch_add(writes.len() as u64, Ordering::Release);
        }
        let dones: Vec<LogDone> = writes.into_iter().map(|write| write.done).collect();
        for done in dones {
            done.complete(result.as_ref().copied().map_err(|e| io::Error::new(e.kind(), e.to_string())));
        }
        if purges && result.is_ok() {
            let _alone = self.files.write();
            if let Err(error) = self.engine.purge_expired_files() {
                tracing::warn!(%error, "old log files could not be deleted");
            }
        }
    }

    fn write_batch(&mut self, writes: &[LogWrite], head: &LogHeadProto, bytes: u64) -> io::Result<()> {
        let mut batch = LogBatch::default();
        for write in writes {
            let entries: Vec<BytesValue> = write.entries.iter().map(|(i, e)| raw(*i, e)).collect();
            batch.add_entries::<RawEntry>(GROUP, &entries).map_err(io::Error::other)?;
            if let Some(upto) = write.purge {
                batch.add_command(GROUP, Command::Compact { index: upto + 1 });
            }
        }
        batch.put(GROUP, HEAD.to_vec(), head.encode_to_vec()).map_err(io::Error::other)?;
        let change = (self.change + 1).to_be_bytes().to_vec();
        batch.put(GROUP, CHANGE.to_vec(), change).map_err(io::Error::other)?;
        let start = Instant::now();
        // raft-engine panics when the disk refuses a sync.
        match catch_panic(|| self.engine.write(&mut batch, true)) {
            Some(Ok(_)) => {}
            Some(Err(raft_engine::Error::Io(error))) => return Err(error),
            Some(Err(error)) => return Err(io::Error::other(error)),
            None => return Err(io::Error::other("the disk refused to make the log durable")),
        }
        self.change += 1;
        let us = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.figures.synced(writes.len() as u64, bytes, us);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::open::Checkpoint;

    /// More entries than the files hold before old ones are removed.
    const KEPT: u64 = 300;
    const ENTRIES: u64 = 1_500;
    const AT_ONCE: u64 = 10;

    /// Entries that are kept for a lagging member are moved out of old files, and these files are removed
    /// while the entries are being read.
    #[test]
    fn what_is_kept_can_be_read_while_old_files_go() {
        let dir = tempfile::tempdir().unwrap();
        // Makes the files as small as possible.
        let checkpoint = Checkpoint { bytes: 1, ..Checkpoint::default() };
        let mut log = super::super::log::open(&dir.path().join("log"), 1, &checkpoint).unwrap();
        log.witness(&Default::default(), &LogHeadProto::default()).unwrap();
        let seal = Seal::open(dir.path(), 0, 1).unwrap();
        let writer = Writer::start(log, seal, Arc::default()).unwrap();
        // The first and the last entry that may be read. The lock is held like the log's own lock, so that
        // requested entries are not purged in the meantime.
        let there = Arc::new(Mutex::new((1_u64, 0_u64)));
        let (reader, shown) = (writer.clone(), there.clone());
        let reading = std::thread::spawn(move || {
            let mut reads = 0;
            loop {
                let shown = shown.lock();
                let (first, last) = *shown;
                if first > last {
                    drop(shown);
                    std::thread::yield_now();
                    continue;
                }
                let read = reader.read(first, last + 1);
                let entries = read.unwrap_or_else(|error| panic!("entries {first} to {last}: {error}"));
                assert!(entries.iter().all(|entry| entry.len() == 4096));
                reads += 1;
                if last == ENTRIES {
                    return reads;
                }
                // Otherwise this thread takes the lock again before the other one has woken up.
                parking_lot::MutexGuard::unlock_fair(shown);
            }
        });
        let entry = Bytes::from(vec![b'x'; 4096]);
        for last in (AT_ONCE..=ENTRIES).step_by(AT_ONCE as usize) {
            let (done, written) = oneshot::channel();
            let purge = last.checked_sub(KEPT + AT_ONCE).filter(|upto| *upto > 0);
            if let Some(upto) = purge {
                there.lock().0 = upto + 1;
            }
            let entries = (last - AT_ONCE + 1..=last).map(|index| (index, entry.clone())).collect();
            let (head, done) = (LogHeadProto::default(), LogDone::Caller(done));
            writer.submit(LogWrite { entries, head, purge, done });
            written.blocking_recv().unwrap().unwrap();
            there.lock().1 = last;
            if reading.is_finished() {
                break;
            }
        }
        assert!(reading.join().unwrap() > 100);
        writer.close().blocking_recv().unwrap();
    }
}
