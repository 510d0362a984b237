//! Records what happens in a simulation: a hash, with which two runs of the same seed are compared, and the last lines
//! of text, which help to understand a failure.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Number of lines that are kept in memory.
const LINES_KEPT: usize = 600;

/// Clones write to the same trace.
#[derive(Clone)]
pub struct Trace {
    begun: Instant,
    verbose: bool,
    state: Arc<Mutex<State>>,
}

struct State {
    hash: u64,
    events: u64,
    lines: VecDeque<String>,
    passed_over: Duration,
}

impl Trace {
    /// With `verbose`, each line is also printed to stderr immediately.
    pub fn new(verbose: bool) -> Trace {
        let state = State {
            hash: 0xcbf2_9ce4_8422_2325,
            events: 0,
            lines: VecDeque::new(),
            passed_over: Duration::ZERO,
        };
        Trace { begun: Instant::now(), verbose, state: Arc::new(Mutex::new(state)) }
    }

    /// Time since the beginning, including skipped periods.
    pub fn lived(&self) -> Duration {
        self.begun.elapsed() + self.state.lock().passed_over
    }

    /// Adds a quiet period that was skipped and not simulated.
    pub fn pass_over(&self, time: Duration) {
        self.state.lock().passed_over += time;
    }

    pub fn millis(&self) -> u64 {
        self.lived().as_millis() as u64
    }

    /// Adds an event to the hash that is too frequent for a line of text.
    pub fn count(&self, numbers: &[u64]) {
        let now = self.millis();
        let mut state = self.state.lock();
        state.events += 1;
        state.mix(now);
        numbers.iter().for_each(|number| state.mix(*number));
    }

    pub fn is_verbose(&self) -> bool {
        self.verbose
    }

    /// Prints a line that is no event: the hash is the same with and without it.
    pub fn print(&self, line: &str) {
        eprintln!("{}", self.with_time(line));
    }

    fn with_time(&self, line: &str) -> String {
        let now = self.millis();
        format!("{:>7}.{:03} {line}", now / 1000, now % 1000)
    }

    pub fn say(&self, line: impl Into<String>) {
        let line = self.with_time(&line.into());
        if self.verbose {
            eprintln!("{line}");
        }
        let mut state = self.state.lock();
        state.events += 1;
        line.bytes().for_each(|byte| state.mix(u64::from(byte)));
        if state.lines.len() == LINES_KEPT {
            state.lines.pop_front();
        }
        state.lines.push_back(line);
    }

    /// The hash of all events so far. Two identical runs have the same hash.
    pub fn hash(&self) -> u64 {
        self.state.lock().hash
    }

    pub fn events(&self) -> u64 {
        self.state.lock().events
    }

    pub fn tail(&self) -> Vec<String> {
        self.state.lock().lines.iter().cloned().collect()
    }
}

impl State {
    fn mix(&mut self, number: u64) {
        self.hash = (self.hash ^ number).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(5);
    }
}
