//! Wall-clock time as a value. It is used to order events for users. No safety-critical decision depends on
//! it.

/// Milliseconds since 1970-01-01 UTC, by the clock of the coordinator that was the leader at that time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The clocks of two leaders may differ by this much without being wrong.
    pub const SKEW_SECONDS_MAX: u64 = 300;

    /// Whether a wrong clock has made it, or makes `now`.
    pub fn is_in_future(self, now: Timestamp) -> bool {
        self > now.plus_seconds(Self::SKEW_SECONDS_MAX)
    }

    /// A time in the future counts as long ago, so that nothing waits for it.
    pub fn is_older_than(self, seconds: u64, now: Timestamp) -> bool {
        self.plus_seconds(seconds) <= now || self.is_in_future(now)
    }

    /// Milliseconds from `earlier` to `self`. 0 if the clock was set back.
    pub fn millis_since(self, earlier: Timestamp) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    pub fn plus_seconds(self, seconds: u64) -> Timestamp {
        Timestamp(self.0.saturating_add(seconds.saturating_mul(1000)))
    }
}
