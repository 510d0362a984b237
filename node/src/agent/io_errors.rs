//! Judges the I/O errors of one guest by its emulator's counters. Pure.
//!
//! What must never happen here: a guest is blocked by a disk that it still writes to, by old errors that a new daemon finds, or by
//! errors that only paused it; an error goes unreported because no daemon ran.

use std::collections::BTreeMap;

use crate::hypervisor::DiskIo;

/// The probe that was running during a pause, and the next one.
const PROBES_OF_A_PAUSE: u8 = 2;

#[derive(Clone, Copy, Default)]
struct Disk {
    io: DiskIo,
    /// The guest has got an error from it.
    has_failed: bool,
    /// No write is known to have succeeded after the last failed one.
    is_failing: bool,
}

/// The default is a guest that has just started.
#[derive(Default)]
pub(super) struct IoErrors {
    /// Only a daemon before this one has read the counters.
    is_adopted: bool,
    disks: BTreeMap<String, Disk>,
    /// The failures in so many of the next probes may only have paused the guest.
    excused_probes: u8,
    /// A request has failed since the guest's start on this host.
    pub has_any: bool,
    /// A write has failed, and its disk has completed none since.
    pub is_blocked: bool,
    /// The failures of all disks, if they have only paused the guest.
    pub harmless: u64,
}

impl IoErrors {
    /// Continues from the report of the daemon before.
    pub fn adopted(has_any: bool, is_blocked: bool, harmless: u64) -> Self {
        IoErrors { is_adopted: true, has_any, is_blocked, harmless, ..IoErrors::default() }
    }

    /// The emulator has paused the guest, and will repeat the request. QEMU counts it as failed if the disk is SCSI.
    pub fn record_pause(&mut self) {
        self.excused_probes = PROBES_OF_A_PAUSE;
        self.is_blocked = false;
    }

    pub fn record(&mut self, counters: BTreeMap<String, DiskIo>) {
        let before = std::mem::take(self);
        let is_excused = before.excused_probes > 0;
        self.excused_probes = before.excused_probes.saturating_sub(1);
        let total: u64 = counters.values().copied().map(failures).sum();
        // They block nothing, because it is unknown whether a write has succeeded after them.
        let has_missed_errors = total > before.harmless && !is_excused;
        for (name, io) in counters {
            let last = match before.is_adopted {
                true => Disk {
                    io,
                    has_failed: before.has_any || has_missed_errors,
                    is_failing: before.is_blocked,
                },
                false => before.disks.get(&name).copied().unwrap_or_default(),
            };
            let has_written = io.writes != last.io.writes;
            // After a pause, the repeated request is the write that has succeeded.
            let is_failing = io.failed_writes > last.io.failed_writes && !(is_excused && has_written)
                || last.is_failing && io.failed_writes > 0 && !has_written;
            let blocks = is_failing && !has_written && !is_excused;
            let has_new_error = !is_excused && failures(io) > failures(last.io);
            let has_failed = blocks || has_new_error || last.has_failed && failures(io) > 0;
            self.has_any |= has_failed;
            self.is_blocked |= blocks;
            self.disks.insert(name, Disk { io, has_failed, is_failing });
        }
        self.harmless = if self.has_any { 0 } else { total };
    }
}

fn failures(io: DiskIo) -> u64 {
    io.failed_writes + io.failed_reads
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the guest is blocked after each probe. A probe has the writes and the failed writes of one disk, beside a disk that works.
    fn blocked(mut errors: IoErrors, probes: &[[u64; 2]]) -> Vec<bool> {
        let mut other = DiskIo::default();
        let probe = |&[writes, failed_writes]: &[u64; 2]| {
            other.writes += 1;
            let io = DiskIo { writes, failed_writes, failed_reads: 0 };
            errors.record([("data".to_owned(), io), ("root".to_owned(), other)].into());
            errors.is_blocked
        };
        probes.iter().map(probe).collect()
    }

    #[test]
    fn a_guest_is_blocked_from_a_failed_write_until_one_succeeds() {
        let probes = [[5, 0], [5, 0], [7, 1], [7, 1], [7, 2], [8, 2], [8, 2]];
        assert_eq!(blocked(IoErrors::default(), &probes), [false, false, false, true, true, false, false]);
    }

    #[test]
    fn a_bad_sector_blocks_no_guest_that_writes_elsewhere() {
        assert_eq!(blocked(IoErrors::default(), &[[1, 1], [2, 2], [3, 3]]), [false; 3]);
    }

    #[test]
    fn a_failed_read_is_only_reported() {
        let mut errors = IoErrors::default();
        for _ in 0..2 {
            errors.record([("cd".to_owned(), DiskIo { failed_reads: 1, ..DiskIo::default() })].into());
            assert!(errors.has_any && !errors.is_blocked);
        }
    }

    #[test]
    fn after_a_pause_a_guest_is_blocked_only_if_the_repeated_write_fails() {
        for (writes, is_blocked) in [(1, false), (0, true)] {
            let mut errors = IoErrors::default();
            errors.record_pause();
            assert_eq!(blocked(errors, &[[0, 1], [writes, 2], [writes, 2]]), [false, false, is_blocked]);
        }
    }

    #[test]
    fn a_new_daemon_keeps_the_judgement_of_old_errors() {
        for was_blocked in [false, true] {
            assert_eq!(blocked(IoErrors::adopted(true, was_blocked, 0), &[[7, 1], [7, 1]]), [was_blocked; 2]);
        }
    }

    #[test]
    fn a_new_daemon_reports_the_errors_that_none_has_seen() {
        let counters = |failed_writes| [("root".to_owned(), DiskIo { failed_writes, ..DiskIo::default() })];
        let mut earlier = IoErrors::default();
        earlier.record_pause();
        earlier.record(counters(2).into());
        for (failed_writes, has_any) in [(2, false), (3, true)] {
            let mut errors = IoErrors::adopted(earlier.has_any, earlier.is_blocked, earlier.harmless);
            for _ in 0..2 {
                errors.record(counters(failed_writes).into());
                assert_eq!((errors.has_any, errors.is_blocked), (has_any, false), "{failed_writes}");
            }
        }
    }

    #[test]
    fn a_new_daemon_excuses_the_errors_of_a_guest_that_it_finds_paused() {
        let mut errors = IoErrors::adopted(false, false, 0);
        errors.record_pause();
        for writes in 0..4 {
            errors.record([("root".to_owned(), DiskIo { writes, failed_writes: 1, failed_reads: 0 })].into());
            assert!(!errors.has_any);
        }
    }
}
