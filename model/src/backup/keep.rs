//! Retention: how many backups stay.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

const COUNT_MAX: u32 = 10_000;
/// The short form and the other spellings of each period, in the order of [`Keep::counts`].
const UNITS: [&[&str]; 6] = [
    &["", "last"],
    &["h", "hour", "hours", "hourly"],
    &["d", "day", "days", "daily"],
    &["w", "week", "weeks", "weekly"],
    &["m", "month", "months", "monthly"],
    &["y", "year", "years", "yearly"],
];
/// In the same order, a `strftime` format that is equal for all times of one period. Weeks are those of ISO 8601.
const PERIODS: [Option<&str>; 6] =
    [None, Some("%F %H"), Some("%F"), Some("%G %V"), Some("%Y %m"), Some("%Y")];

/// At least one count is above 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keep {
    counts: [u32; 6],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a retention is a list like 7d,4w,12m: 1 to {COUNT_MAX} hours, days, weeks, months or years, each once. \
     A number alone keeps the last backups"
)]
pub struct KeepError;

impl Keep {
    /// The last ones, then hourly, daily, weekly, monthly and yearly.
    pub fn counts(self) -> [u32; 6] {
        self.counts
    }

    /// The indexes of the backups that stay: the newest of each period, and the oldest one while periods are left.
    /// `strftime` formats a backup's local time.
    pub fn kept<T>(self, newest_first: &[T], strftime: impl Fn(&T, &str) -> String) -> BTreeSet<usize> {
        let mut kept = BTreeSet::new();
        for (count, format) in self.counts.into_iter().zip(PERIODS) {
            let is_candidate = |index: &usize| {
                *index == 0
                    || *index == newest_first.len() - 1
                    || format.is_none_or(|format| {
                        strftime(&newest_first[*index], format) != strftime(&newest_first[*index - 1], format)
                    })
            };
            kept.extend((0..newest_first.len()).filter(is_candidate).take(count as usize));
        }
        kept
    }

    /// Whether it keeps at least what the other one does.
    pub fn covers(self, other: Keep) -> bool {
        self.counts.iter().zip(other.counts).all(|(own, other)| *own >= other)
    }
}

impl Default for Keep {
    fn default() -> Self {
        Keep { counts: [0, 0, 7, 4, 12, 0] }
    }
}

impl FromStr for Keep {
    type Err = KeepError;

    fn from_str(text: &str) -> Result<Self, KeepError> {
        let is_separator = |c: char| c.is_whitespace() || c == ',' || c == ';';
        let (mut counts, mut rest) = ([0; 6], text.trim_start_matches(is_separator));
        while !rest.is_empty() {
            let (digits, after) =
                rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
            let after = after.trim_start();
            let (unit, after) =
                after.split_at(after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len()));
            let index =
                UNITS.iter().position(|names| names.iter().any(|name| name.eq_ignore_ascii_case(unit)));
            let count = digits.parse().ok().filter(|count| (1..=COUNT_MAX).contains(count));
            match index.zip(count) {
                Some((index, count)) if counts[index] == 0 => counts[index] = count,
                _ => return Err(KeepError),
            }
            rest = after.trim_start_matches(is_separator);
        }
        if counts == [0; 6] { Err(KeepError) } else { Ok(Keep { counts }) }
    }
}

impl fmt::Display for Keep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.counts.iter().zip(UNITS).filter(|(count, _)| **count > 0);
        f.write_str(&parts.map(|(count, names)| format!("{count}{}", names[0])).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn spellings_give_the_same_and_doubts_are_refused() {
        for text in ["7d,4w,12m", "12M 4W 7D", " 7 days; 4 weeks,, 12 monthly,", "7d4w12m"] {
            assert_eq!(text.parse(), Ok(Keep::default()), "{text}");
        }
        for text in ["", ",", "d", "0d", "7d,7d", "1.5d", "-1", "5min", "10001", "99999999999d"] {
            assert_eq!(text.parse::<Keep>(), Err(KeepError), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(28), failure_persistence: None, ..Default::default() })]

        #[test]
        fn what_is_accepted_is_written_and_read_again(text in "([0-9]{0,3} ?(h|D|w|months|y|ä)?[,; ]?){0,5}") {
            if let Ok(keep) = text.parse::<Keep>() {
                prop_assert_eq!(keep.to_string().parse(), Ok(keep));
            }
        }
    }
}
