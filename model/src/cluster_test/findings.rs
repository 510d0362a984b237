//! What one step of a test has found on one node.

use crate::name::Name;
use crate::time::Timestamp;
use crate::written::clip;

/// A node stores its results, so they are bounded.
const TEXTS_MAX: usize = 16;
const TEXT_LENGTH_MAX: usize = 400;
const FIGURES_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepResult {
    pub task: Name,
    pub time: Timestamp,
    pub findings: Findings,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Each one fails the step.
    pub problems: Vec<String>,
    pub notes: Vec<String>,
    pub figures: Vec<Figure>,
    /// Why nothing was checked. Empty: something was.
    pub skipped: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    Failed,
    Skipped,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Figure {
    /// "pool vms", "osd.3".
    pub subject: String,
    /// "4 KiB writes, depth 1".
    pub name: String,
    pub value: u64,
    pub unit: Unit,
    /// Speeds of one class and name are compared with each other. Empty: with none.
    pub class: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Microseconds,
    Milliseconds,
    Seconds,
    MbitPerSecond,
    MibPerSecond,
    Iops,
    Bytes,
}

impl Unit {
    pub const ALL: [Unit; 7] = [
        Unit::Microseconds,
        Unit::Milliseconds,
        Unit::Seconds,
        Unit::MbitPerSecond,
        Unit::MibPerSecond,
        Unit::Iops,
        Unit::Bytes,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Unit::Microseconds => "µs",
            Unit::Milliseconds => "ms",
            Unit::Seconds => "s",
            Unit::MbitPerSecond => "Mbit/s",
            Unit::MibPerSecond => "MiB/s",
            Unit::Iops => "IOPS",
            Unit::Bytes => "bytes",
        }
    }
}

impl Figure {
    pub fn new(subject: impl Into<String>, name: impl Into<String>, value: u64, unit: Unit) -> Self {
        Figure { subject: subject.into(), name: name.into(), value, unit, class: String::new() }
    }

    pub fn in_class(self, class: impl Into<String>) -> Self {
        Figure { class: class.into(), ..self }
    }
}

impl Findings {
    pub fn failed(problem: impl Into<String>) -> Self {
        Findings { problems: vec![problem.into()], ..Findings::default() }
    }

    pub fn skipped(why: impl Into<String>) -> Self {
        Findings { skipped: why.into(), ..Findings::default() }
    }

    pub fn outcome(&self) -> Outcome {
        if !self.problems.is_empty() {
            Outcome::Failed
        } else if self.skipped.is_empty() {
            Outcome::Passed
        } else {
            Outcome::Skipped
        }
    }

    pub fn add(&mut self, other: Findings) {
        self.problems.extend(other.problems);
        self.notes.extend(other.notes);
        self.figures.extend(other.figures);
    }

    pub(crate) fn bounded(mut self) -> Self {
        for texts in [&mut self.problems, &mut self.notes] {
            let more = texts.len().saturating_sub(TEXTS_MAX);
            *texts =
                texts.iter().take(TEXTS_MAX).map(|text| clip(text, TEXT_LENGTH_MAX).to_string()).collect();
            texts.extend((more > 0).then(|| format!("and {more} more")));
        }
        if self.figures.len() > FIGURES_MAX {
            self.notes.push(format!("{} more figures are not stored", self.figures.len() - FIGURES_MAX));
            self.figures.truncate(FIGURES_MAX);
        }
        self
    }
}
