//! Decides in which order coordinators are asked. This module has no I/O, so it can be tested without
//! coordinators.

use std::time::Duration;

use tonic::{Code, Status};

const BACK_OFF_FIRST: Duration = Duration::from_millis(100);
/// An election takes up to a second. Longer pauses would noticeably delay calls after it.
const BACK_OFF_MAX: Duration = Duration::from_millis(400);
/// A coordinator may show no sign of life for this part of the time that is left until the deadline (1/4) …
const ATTEMPT_PART: u32 = 4;
/// … but at least this long.
const ATTEMPT_MIN: Duration = Duration::from_secs(2);

/// Why a coordinator did not answer a call.
#[derive(Clone, Debug)]
pub(crate) enum Trouble {
    /// The connection could not be opened, or it broke.
    Broken(String),
    /// Its certificate was not accepted. Trying again does not help.
    NotTrusted(String),
    /// It did not answer in time.
    Silent,
    /// It was still working on the call when the time was up.
    Slow,
    /// It answered UNAVAILABLE, or that it is not a coordinator any more.
    Unavailable(Status),
}

impl Trouble {
    /// The reason as a text with the address.
    pub fn told(&self, address: &str) -> String {
        match self {
            // These texts contain the address already.
            Trouble::NotTrusted(text) => text.clone(),
            Trouble::Broken(text) if text.contains(address) => text.clone(),
            Trouble::Broken(text) => format!("{address}: {text}"),
            Trouble::Silent => format!("{address} did not answer"),
            Trouble::Slow => format!("{address} was still working on the request"),
            Trouble::Unavailable(status) => format!("{address}: {}", status.message()),
        }
    }
}

/// The attempts of one call. Each coordinator is asked at most once in a round.
#[derive(Debug, Default)]
pub(crate) struct FailoverAttempts {
    tried: Vec<String>,
    round: u32,
    last: Vec<(String, Trouble)>,
}

impl FailoverAttempts {
    /// The coordinators in `order` that were not asked in this round.
    pub fn untried(&self, mut order: Vec<String>) -> Vec<String> {
        order.retain(|address| !self.tried.contains(address));
        order
    }

    /// Whether no coordinator has failed yet.
    pub fn is_first(&self) -> bool {
        self.last.is_empty()
    }

    pub fn note(&mut self, address: &str, trouble: Trouble) {
        self.tried.push(address.to_owned());
        // The refusal of our certificate comes after the handshake, and often shows only as a closed connection.
        let has_refused =
            |(other, last): &(String, Trouble)| other == address && matches!(last, Trouble::NotTrusted(_));
        if matches!(trouble, Trouble::Broken(_)) && self.last.iter().any(has_refused) {
            return;
        }
        self.last.retain(|(other, _)| other != address);
        self.last.push((address.to_owned(), trouble));
    }

    /// The deadline has come while a connection was being opened. The last round may have had no time, so an earlier reason stays.
    pub fn note_unconnected(&mut self, address: &str) {
        if self.last.iter().all(|(other, _)| other != address) {
            self.note(address, Trouble::Silent);
        }
    }

    /// How long a round waits for its last connections. None: as long as they take. A coordinator that has answered may know a
    /// new leader soon. The time doubles with each round, so that a slow connection still opens.
    pub fn connect_limit(&self, first: Duration) -> Option<Duration> {
        let has_answered = self.last.iter().any(|(_, trouble)| matches!(trouble, Trouble::Unavailable(_)));
        has_answered.then(|| first.saturating_mul(1 << self.round.min(8)))
    }

    /// Begins a new round, and returns the pause before it. `jitter` is 0 to 1.
    pub fn next_round(&mut self, jitter: f64) -> Duration {
        let full = BACK_OFF_FIRST.saturating_mul(1 << self.round.min(8)).min(BACK_OFF_MAX);
        self.round += 1;
        self.tried.clear();
        full.mul_f64(0.5 + 0.5 * jitter)
    }

    /// Whether none of the coordinators can be trusted. Waiting does not help then.
    pub fn is_hopeless(&self) -> bool {
        !self.last.is_empty() && self.last.iter().all(|(_, t)| matches!(t, Trouble::NotTrusted(_)))
    }

    /// The error for the caller when no time is left.
    pub fn failure(&self, within: Duration) -> Status {
        if let Some((address, slow @ Trouble::Slow)) = self.last.last() {
            return Status::deadline_exceeded(format!("the timeout has passed, and {}", slow.told(address)));
        }
        let mut reasons: Vec<_> = self.last.iter().map(|(address, trouble)| trouble.told(address)).collect();
        // Such as what all of them say of our certificate.
        reasons.dedup();
        let reasons = reasons.join("; ");
        if self.is_hopeless() {
            return Status::unauthenticated(format!("no coordinator can be trusted: {reasons}"));
        }
        let unavailable = self.last.iter().rev().find_map(|(_, trouble)| match trouble {
            Trouble::Unavailable(status) => Some(status.clone()),
            Trouble::Broken(_) | Trouble::NotTrusted(_) | Trouble::Silent | Trouble::Slow => None,
        });
        if let Some(status) = unavailable {
            return status;
        }
        let silent = self.last.iter().any(|(_, t)| matches!(t, Trouble::Silent));
        let code = if silent { Code::DeadlineExceeded } else { Code::Unavailable };
        let reasons = if reasons.is_empty() { "none is known".to_owned() } else { reasons };
        Status::new(code, format!("no coordinator answered within {:.1} s: {reasons}", within.as_secs_f64()))
    }
}

/// How long an attempt waits without a sign of life of its coordinator.
pub(crate) fn attempt_time(left: Duration) -> Duration {
    (left / ATTEMPT_PART).max(ATTEMPT_MIN).min(left)
}

/// Parses a `grpc-timeout` header: up to eight digits and a unit.
pub(crate) fn parse_grpc_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = digits.parse().ok().filter(|_| digits.len() <= 8)?;
    match unit {
        "H" => Some(Duration::from_secs(number * 3600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_asked_once_in_a_round() {
        let order = ["a:1".to_owned(), "b:1".to_owned()];
        let mut attempts = FailoverAttempts::default();
        assert_eq!(attempts.untried(order.to_vec()), order);
        attempts.note("a:1", Trouble::Silent);
        assert_eq!(attempts.untried(order.to_vec()), order[1..]);
        attempts.note("b:1", Trouble::Broken("refused".into()));
        assert_eq!(attempts.untried(order.to_vec()), [""; 0]);
        assert_eq!(attempts.next_round(1.0), Duration::from_millis(100));
        assert_eq!(attempts.untried(order.to_vec()), order);
        assert_eq!(attempts.next_round(0.0), Duration::from_millis(100));
        for _ in 0..20 {
            assert!(attempts.next_round(1.0) <= BACK_OFF_MAX);
        }
        let failure = attempts.failure(Duration::from_secs(3));
        assert_eq!(failure.code(), Code::DeadlineExceeded);
        assert_eq!(
            failure.message(),
            "no coordinator answered within 3.0 s: a:1 did not answer; b:1: refused"
        );
    }

    #[test]
    fn a_round_that_the_deadline_cuts_off_does_not_hide_an_earlier_reason() {
        let mut attempts = FailoverAttempts::default();
        attempts.note("a:1", Trouble::Broken("refused".into()));
        attempts.next_round(0.0);
        attempts.note_unconnected("a:1");
        assert_eq!(attempts.failure(Duration::from_secs(1)).code(), Code::Unavailable);
        attempts.note_unconnected("b:1");
        assert_eq!(attempts.failure(Duration::from_secs(1)).code(), Code::DeadlineExceeded);
    }

    #[test]
    fn a_closed_connection_does_not_hide_an_earlier_refusal() {
        let (refusal, closed) = (Trouble::NotTrusted("unknown CA".into()), Trouble::Broken("closed".into()));
        let mut attempts = FailoverAttempts::default();
        attempts.note("a:1", refusal.clone());
        attempts.note("b:1", closed.clone());
        assert!(!attempts.is_hopeless());
        attempts.note("a:1", closed);
        attempts.note("b:1", refusal);
        assert_eq!(attempts.failure(Duration::ZERO).message(), "no coordinator can be trusted: unknown CA");
    }

    #[test]
    fn timeouts_of_grpc() {
        assert_eq!(parse_grpc_timeout("250m"), Some(Duration::from_millis(250)));
        assert_eq!(parse_grpc_timeout("2S"), Some(Duration::from_secs(2)));
        for bad in ["", "S", "5", "5x", "-1S", "123456789S", "1é"] {
            assert_eq!(parse_grpc_timeout(bad), None, "{bad:?}");
        }
        assert_eq!(attempt_time(Duration::from_secs(40)), Duration::from_secs(10));
        assert_eq!(attempt_time(Duration::from_secs(4)), Duration::from_secs(2));
        assert_eq!(attempt_time(Duration::from_secs(1)), Duration::from_secs(1));
    }
}
