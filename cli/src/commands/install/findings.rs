//! What is wrong with the hosts, as one list. So a person repairs all of it before the next run.

use std::fmt::Write as _;

use crate::failure::{Exit, Failure};

#[derive(Default)]
pub struct Findings(Vec<Failure>);

impl Findings {
    pub fn add(&mut self, host: &str, problem: impl Into<String>, remedy: impl Into<String>) {
        self.0.push(Failure::new(Exit::Refused, format!("host {host}"), problem).help(remedy));
    }

    /// For what concerns no single host.
    pub fn push(&mut self, failure: Failure) {
        self.0.push(failure);
    }

    /// Notes a failure, and goes on.
    pub fn take<T>(&mut self, outcome: Result<T, Failure>) -> Option<T> {
        outcome.map_err(|failure| self.0.push(failure)).ok()
    }

    /// Fails unless the list is empty. `state`: what has happened to the hosts so far.
    pub fn refuse(mut self, state: &str) -> Result<(), Failure> {
        if self.0.len() < 2 {
            return self.0.pop().map_or(Ok(()), Err);
        }
        let mut detail = format!("they are not ready; {state}:");
        for Failure { subject, detail: problem, help, .. } in &self.0 {
            let _ = write!(
                detail,
                "\n  {}: {}",
                subject.trim_start_matches("host "),
                problem.replace('\n', "\n  ")
            );
            if !help.is_empty() {
                let _ = write!(detail, "\n    help: {help}");
            }
        }
        Err(Failure::new(self.0[0].exit, "hosts", detail))
    }
}
