//! The health of a coordinator's store: which conditions need a user's attention, and how long they must last
//! before a fault is raised. This module has no I/O. The leader's controller provides the data, and raises
//! and clears the faults.
//!
//! A fault is raised when a condition has been bad for a while, and cleared when it has been good for a
//! while. In between, and while no reports arrive, it stays as it is. New values never change an existing
//! fault, because each change would cost a commit.

use std::time::Duration;

use crate::name::Name;

/// The period for which fsyncs of the log are evaluated.
pub const SYNC_WINDOW: Duration = Duration::from_secs(30);
/// With fewer fsyncs than this in the period, nothing is concluded about the disk. Raising and clearing a
/// fault causes one fsync each, so an idle cluster does not produce its own faults.
pub const SYNCS_LEAST: u32 = 5;
/// The default limit for the 99th percentile of the log's fsync times.
pub const SYNC_LIMIT_DEFAULT: Duration = Duration::from_millis(100);
/// A voter that is this many entries behind counts as lagging.
pub const LAG_ENTRIES: u64 = 5_000;
/// Reports that are older than this say nothing about the present state.
pub const STALE: Duration = Duration::from_secs(10);
/// A voter that has not answered for longer than this does not take part in Raft.
pub const SILENT_MAX: Duration = Duration::from_secs(10);

const GIB: u64 = 1 << 30;

/// A coordinator's report about its own store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreHealth {
    /// Number of fsyncs of the log within [`SYNC_WINDOW`], and their 99th percentile.
    pub syncs: u32,
    pub sync_p99: Duration,
    pub sync_limit: Duration,
    pub log_bytes: u64,
    pub state_bytes: u64,
    /// Size of the file system. 0: not known.
    pub disk_bytes: u64,
    pub free_bytes: u64,
    /// The revision that the durable state contains.
    pub checkpoint: u64,
    /// None: no checkpoint was made since the start.
    pub checkpoint_age: Option<Duration>,
    /// Why the state database was rebuilt recently. Empty: it was not.
    pub rebuilt: String,
    /// Why the store has stopped. Empty: it is working.
    pub failed: String,
    pub timing: StoreTiming,
}

/// The Raft timing that a coordinator's store uses, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreTiming {
    pub heartbeat_ms: u32,
    pub election_min_ms: u32,
    pub election_max_ms: u32,
}

/// What the leader knows about a voter from Raft. For the leader itself, these are the values of a healthy
/// voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Following {
    /// Number of committed entries that the voter has not confirmed.
    pub behind: u64,
    /// The voter lacks entries, and has confirmed none since the last check.
    pub stands_still: bool,
    pub silent_for: Duration,
    /// Number of entries that the leader's log keeps because the voter does not accept them. 0: none.
    pub held: u64,
}

/// What can be wrong with a coordinator's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Condition {
    DiskSlow,
    DiskFilling,
    Behind,
    Lagging,
    LogHeld,
    Rebuilt,
    Failed,
}

/// The state of a condition at one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Bad,
    /// Neither good nor bad. An existing fault stays.
    Between,
    Good,
    /// The state is not known now.
    Unknown,
}

/// How long a condition must last before a fault is raised or cleared. `forget`: a fault is also cleared
/// after the state has been unknown for this long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    pub raise: Duration,
    pub clear: Duration,
    pub forget: Option<Duration>,
}

/// A condition of one coordinator, with the texts of its fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    pub condition: Condition,
    pub level: Level,
    pub message: String,
    pub help: String,
}

impl Condition {
    pub const ALL: [Condition; 7] = [
        Condition::DiskSlow,
        Condition::DiskFilling,
        Condition::Behind,
        Condition::Lagging,
        Condition::LogHeld,
        Condition::Rebuilt,
        Condition::Failed,
    ];

    /// The kind of its fault. For the fault "disk-slow.hv2" this is "disk-slow".
    pub fn kind(self) -> &'static str {
        match self {
            Condition::DiskSlow => "disk-slow",
            Condition::DiskFilling => "disk-filling",
            Condition::Behind => "coordinator-behind",
            Condition::Lagging => "coordinator-lagging",
            Condition::LogHeld => "log-held",
            Condition::Rebuilt => "store-rebuilt",
            Condition::Failed => "store-failed",
        }
    }

    pub fn patience(self) -> Patience {
        let of = |raise, clear, forget: Option<u64>| Patience {
            raise: Duration::from_secs(raise),
            clear: Duration::from_secs(clear),
            forget: forget.map(Duration::from_secs),
        };
        match self {
            // Longer than the period for fsyncs. A single slow moment has then left the period.
            Condition::DiskSlow => of(60, 60, Some(600)),
            Condition::DiskFilling => of(10, 10, Some(600)),
            Condition::Behind | Condition::Rebuilt | Condition::Failed => of(0, 0, None),
            Condition::Lagging | Condition::LogHeld => of(60, 10, Some(60)),
        }
    }
}

/// The history of one condition of one coordinator. All times are from the observer's monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trend {
    since: Option<(Level, Duration)>,
}

impl Trend {
    /// Records the state of the condition and returns whether the fault should exist now. `stands`: it exists
    /// already.
    pub fn look(&mut self, level: Level, now: Duration, stands: bool, patience: Patience) -> bool {
        let begun = match self.since {
            Some((known, begun)) if known == level => begun,
            Some(_) | None => now,
        };
        self.since = Some((level, begun));
        let lasted = now.saturating_sub(begun);
        match level {
            Level::Bad => stands || lasted >= patience.raise,
            Level::Good => stands && lasted < patience.clear,
            Level::Unknown => stands && patience.forget.is_none_or(|forget| lasted < forget),
            Level::Between => stands,
        }
    }
}

/// Evaluates the log's fsync times. The disk is slow above the limit, and fast enough again below half of it.
pub fn disk_speed(health: &StoreHealth) -> Level {
    if health.syncs < SYNCS_LEAST || health.sync_limit.is_zero() {
        Level::Unknown
    } else if health.sync_p99 > health.sync_limit {
        Level::Bad
    } else if health.sync_p99 <= health.sync_limit / 2 {
        Level::Good
    } else {
        Level::Between
    }
}

/// The free space that a disk must have: a tenth of its size, but at least 1 GiB and at most 10 GiB. For
/// small disks it is never more than a quarter.
pub fn free_least(disk_bytes: u64) -> u64 {
    (disk_bytes / 10).clamp(GIB, 10 * GIB).min(disk_bytes / 4)
}

pub fn disk_room(health: &StoreHealth) -> Level {
    let least = free_least(health.disk_bytes);
    if health.disk_bytes == 0 {
        Level::Unknown
    } else if health.free_bytes < least {
        Level::Bad
    } else if health.free_bytes >= least + least / 4 {
        Level::Good
    } else {
        Level::Between
    }
}

fn behind(following: &Following) -> Level {
    if following.silent_for > SILENT_MAX || following.stands_still { Level::Bad } else { Level::Good }
}

fn lagging(following: &Following) -> Level {
    match following.behind {
        LAG_ENTRIES.. => Level::Bad,
        entries if entries < LAG_ENTRIES / 10 => Level::Good,
        _ => Level::Between,
    }
}

/// A condition that the coordinator itself reports. It is bad as long as there is a text.
fn said(words: &str) -> Level {
    if words.is_empty() { Level::Good } else { Level::Bad }
}

/// Evaluates every condition of a coordinator. `health`: its last report and the age of that report. None: no
/// report yet. `following`: None if the coordinator does not vote.
pub fn readings(
    node: &Name,
    health: Option<(&StoreHealth, Duration)>,
    following: Option<&Following>,
) -> Vec<Reading> {
    let told = health.map(|(health, _)| health);
    let fresh = health.filter(|(_, age)| *age <= STALE).map(|(health, _)| health);
    let of = |condition| {
        let (level, message, help) = match condition {
            Condition::DiskSlow => (
                fresh.map(disk_speed),
                fresh.map_or_else(String::new, |h| {
                    format!(
                        "the disk of coordinator {node} is too slow: the log's fsync p99 was {} ms when this was noticed, the \
                         limit is {} ms",
                        h.sync_p99.as_millis(),
                        h.sync_limit.as_millis()
                    )
                }),
                format!(
                    "every change waits for the disks of a majority: give {node}'s data_dir a faster disk, or one \
                     of its own; `pvc status --verbose` shows the figures"
                ),
            ),
            Condition::DiskFilling => (
                fresh.map(disk_room),
                fresh.map_or_else(String::new, |h| {
                    format!(
                        "the disk of coordinator {node} is nearly full: less than {} MiB are free",
                        (free_least(h.disk_bytes) + free_least(h.disk_bytes) / 4) >> 20
                    )
                }),
                format!("make space on the file system of {node}'s data_dir; without any, it stops taking part"),
            ),
            Condition::Behind => (
                Some(following.map_or(Level::Good, behind)),
                format!("coordinator {node} does not confirm new log entries"),
                format!("check that {node} runs; there, see `systemctl status pvcd` and the free space of its disk"),
            ),
            Condition::Lagging => (
                Some(following.map_or(Level::Good, lagging)),
                format!("coordinator {node} lags: it is thousands of entries behind, and does not catch up"),
                format!("see `pvc status --verbose` for its disk and its lag; check its network: pvc node log {node}"),
            ),
            Condition::LogHeld => (
                Some(following.map_or(Level::Good, |f| if f.held > 0 { Level::Bad } else { Level::Good })),
                format!("the leader's log grows, because coordinator {node} does not accept its entries"),
                format!("repair {node}, or remove its vote: pvc cluster voter remove {node}"),
            ),
            Condition::Rebuilt => (
                told.map(|h| said(&h.rebuilt)),
                format!("on node {node}, the state database was rebuilt: {}", told.map_or("", |h| &h.rebuilt)),
                "check the disk; this fault remains for a day, or until its pvcd is restarted".to_owned(),
            ),
            Condition::Failed => (
                told.map(|h| said(&h.failed)),
                format!("on node {node}, {}", told.map_or("", |h| &h.failed)),
                "make space or replace the disk, then restart its pvcd".to_owned(),
            ),
        };
        Reading { condition, level: level.unwrap_or(Level::Unknown), message, help }
    };
    Condition::ALL.into_iter().map(of).collect()
}

#[cfg(test)]
mod tests;
