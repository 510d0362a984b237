//! The daemon's log. It goes to journald if systemd has started the daemon, otherwise to stderr. Its last lines are
//! also kept in memory, for `pvc node log`.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::Subscriber;
use tracing_subscriber::Layer as _;
use tracing_subscriber::filter::{EnvFilter, filter_fn};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use super::journal::Journal;

/// The maximum number of lines in memory, and their maximum size in bytes.
const LINES_MAX: usize = 10_000;
const BYTES_MAX: usize = 4 << 20;
const LEVELS_DEFAULT: &str = "info,openraft=error,h2=warn,hyper=warn,tower=warn,rustls=warn,sled=warn";

/// The last lines. Clones share them.
#[derive(Clone)]
pub struct LogTail(Arc<Shared>);

struct Shared {
    lines: Mutex<Lines>,
    /// Number of lines ever written.
    written: watch::Sender<u64>,
}

#[derive(Default)]
struct Lines {
    kept: VecDeque<Vec<u8>>,
    bytes: usize,
    written: u64,
}

impl LogTail {
    fn new() -> Self {
        LogTail(Arc::new(Shared { lines: Mutex::default(), written: watch::Sender::new(0) }))
    }

    fn push(&self, line: &[u8]) {
        let written = {
            let mut lines = self.0.lines.lock();
            lines.bytes += line.len();
            lines.kept.push_back(line.to_vec());
            while lines.kept.len() > LINES_MAX || lines.bytes > BYTES_MAX {
                let Some(oldest) = lines.kept.pop_front() else { break };
                lines.bytes -= oldest.len();
            }
            lines.written += 1;
            lines.written
        };
        self.0.written.send_replace(written);
    }

    /// The last `count` lines as one text, and the number to pass to `next`.
    pub fn last(&self, count: usize) -> (Vec<u8>, u64) {
        let lines = self.0.lines.lock();
        let skip = lines.kept.len().saturating_sub(count);
        (lines.kept.iter().skip(skip).flatten().copied().collect(), lines.written)
    }

    /// Waits for lines after the number `after`. Lines that have been dropped since are left out.
    pub async fn next(&self, after: u64) -> (Vec<u8>, u64) {
        let mut written = self.0.written.subscribe();
        // The sender lives as long as `self`, so this can't fail.
        let _ = written.wait_for(|written| *written > after).await;
        let lines = self.0.lines.lock();
        let new = usize::try_from(lines.written - after).unwrap_or(usize::MAX);
        let skip = lines.kept.len().saturating_sub(new);
        (lines.kept.iter().skip(skip).flatten().copied().collect(), lines.written)
    }
}

/// Adds each event to the tail as a whole.
impl<'a> MakeWriter<'a> for LogTail {
    type Writer = Event<'a>;

    fn make_writer(&'a self) -> Event<'a> {
        Event { tail: self, text: Vec::new() }
    }
}

/// One event that is being written.
pub struct Event<'a> {
    tail: &'a LogTail,
    text: Vec<u8>,
}

impl io::Write for Event<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Event<'_> {
    fn drop(&mut self) {
        if !self.text.is_empty() {
            self.tail.push(&self.text);
        }
    }
}

/// Sets up logging; call it once. `RUST_LOG` selects the levels.
pub fn start() -> LogTail {
    let tail = LogTail::new();
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(LEVELS_DEFAULT));
    // systemd sets this variable if it has connected our stderr with the journal.
    let journal = std::env::var_os("JOURNAL_STREAM").and_then(|_| Journal::connect().ok());
    subscriber(filter, tail.clone(), journal).init();
    tail
}

fn subscriber(filter: EnvFilter, tail: LogTail, journal: Option<Journal>) -> impl Subscriber {
    let text = tracing_subscriber::fmt::layer().with_ansi(false).with_target(false);
    // The audit log is only for admins.
    let is_public = filter_fn(|event| event.target() != pvc_coordinator::audit::TARGET);
    let kept = text.with_writer(tail).with_filter(is_public);
    let text = tracing_subscriber::fmt::layer().with_ansi(false).with_target(false);
    let shown = match journal {
        Some(journal) => text.with_level(false).without_time().with_writer(journal).boxed(),
        None => text.with_writer(io::stderr).boxed(),
    };
    // The levels come last. Below a layer with its own filter, they would be asked again at each `trace!` of every library.
    tracing_subscriber::registry().with(kept).with(shown).with(filter)
}

#[cfg(test)]
mod tests {
    use tracing::level_filters::LevelFilter;

    use super::*;

    #[test]
    fn the_tail_has_neither_lower_levels_nor_the_audit_log() {
        let tail = LogTail::new();
        let subscriber = subscriber(EnvFilter::new(LEVELS_DEFAULT), tail.clone(), None);
        assert_eq!(subscriber.max_level_hint(), Some(LevelFilter::INFO), "lower levels cost nothing");
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(target: pvc_coordinator::audit::TARGET, "for admins");
            tracing::info!(target: "openraft", "of a library");
            tracing::debug!("a detail");
            tracing::info!("for all");
        });
        let text = String::from_utf8(tail.last(10).0).expect("text");
        assert!(text.ends_with("INFO for all\n") && text.lines().count() == 1, "{text}");
    }

    #[tokio::test]
    async fn the_tail_keeps_the_last_lines_and_follows() {
        let tail = LogTail::new();
        for number in 0..3 {
            tail.push(format!("line {number}\n").as_bytes());
        }
        let (text, after) = tail.last(2);
        assert_eq!((text.as_slice(), after), (&b"line 1\nline 2\n"[..], 3));
        let other = tail.clone();
        let waiting = tokio::spawn(async move { other.next(after).await });
        tokio::task::yield_now().await;
        tail.push(b"line 3\n");
        assert_eq!(waiting.await.expect("no panic"), (b"line 3\n".to_vec(), 4));
        for number in 0..LINES_MAX + 5 {
            tail.push(format!("{number}\n").as_bytes());
        }
        assert_eq!(tail.0.lines.lock().kept.len(), LINES_MAX);
    }
}
