//! Restore tests: a backup is booted as a temporary VM.

use crate::name::{Name, Uid};
use crate::time::Timestamp;

/// Without a text and a command, the guest agent's answer passes a test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TestCriteria {
    /// On the serial console.
    pub text: String,
    /// The guest agent runs it.
    pub command: Vec<String>,
    /// 0: the default.
    pub timeout_seconds: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    /// The VM ran, but nothing showed that its guest has booted.
    Started,
    Failed,
}

impl Verdict {
    pub const ALL: [Verdict; 3] = [Verdict::Passed, Verdict::Started, Verdict::Failed];

    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Passed => "passed",
            Verdict::Started => "started",
            Verdict::Failed => "failed",
        }
    }
}

/// A test's task has this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestRun {
    /// The VM whose backup is tested.
    pub of: Uid,
    pub criteria: TestCriteria,
    /// None: it is open, or the test was cancelled.
    pub verdict: Option<Verdict>,
}

/// A VM's last test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreTest {
    pub repository: Name,
    pub backup: String,
    pub time: Timestamp,
    pub verdict: Verdict,
    pub message: String,
    /// The node that keeps a picture of the guest's screen.
    pub screenshot_node: Option<Name>,
}
