//! Makes each migration end. QEMU slows a busy guest down with each second pass over its memory. If the rest still does not shrink,
//! the pause that is allowed grows in steps. After the last step the migration is given up. Pure.

use crate::hypervisor::MigrationProgress;

/// A step needs this much time and this many passes without progress.
const STEP_MS: u64 = 5_000;
const STEP_PASSES: u64 = 2;
/// Each of the first steps doubles the pause.
const DOUBLINGS: u32 = 5;
const PAUSE_MS_MAX: u32 = 60_000;
/// By then QEMU has taken 99 % of the guest's processor time.
const STEPS: u32 = 12;
/// TCP alone would wait for a quarter of an hour.
const SILENCE_MS: u64 = 30_000;
/// Before the first byte, the target opens the disks.
const FIRST_SILENCE_MS: u64 = 120_000;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Advice {
    GoOn,
    /// In milliseconds.
    Pause(u32),
    GiveUp(String),
}

pub(super) struct Convergence {
    first_pause_ms: u32,
    steps: u32,
    /// The least that was left so far.
    least_bytes: u64,
    /// At the last progress or step.
    marked: Option<MigrationProgress>,
    /// When something was last sent.
    moved: Option<MigrationProgress>,
}

impl Convergence {
    pub fn new(first_pause_ms: u32) -> Self {
        Convergence { first_pause_ms, steps: 0, least_bytes: u64::MAX, marked: None, moved: None }
    }

    pub fn advise(&mut self, now: &MigrationProgress) -> Advice {
        // The guest's writes make the rest grow, also while the link is dead.
        self.moved
            .take_if(|then| then.sent_bytes != now.sent_bytes || now.remaining_bytes < then.remaining_bytes);
        let timeout_ms = if now.sent_bytes == 0 { FIRST_SILENCE_MS } else { SILENCE_MS };
        if now.elapsed_ms.saturating_sub(self.moved.get_or_insert(*now).elapsed_ms) >= timeout_ms {
            return Advice::GiveUp(format!("nothing reached the target for {} s", timeout_ms / 1000));
        }
        // The first pass has all memory, and no figures are known before it.
        if now.pass < 2 || now.remaining_bytes < self.least_bytes / 2 {
            self.least_bytes = if now.pass < 2 { u64::MAX } else { now.remaining_bytes };
            self.marked = None;
        }
        let marked = self.marked.get_or_insert(*now);
        if now.elapsed_ms < marked.elapsed_ms + STEP_MS || now.pass < marked.pass + STEP_PASSES {
            return Advice::GoOn;
        }
        (*marked, self.steps) = (*now, self.steps + 1);
        let pause_ms = (self.first_pause_ms << self.steps.min(DOUBLINGS)).min(PAUSE_MS_MAX);
        match self.steps {
            ..=DOUBLINGS => Advice::Pause(pause_ms),
            STEPS.. => Advice::GiveUp(format!(
                "it does not converge: the guest changes its memory faster than that is sent, even with a pause of {pause_ms} ms. \
                 Allow a longer one (the field migration_max_downtime_ms) or more bandwidth, or move it with --method shutdown"
            )),
            _ => Advice::GoOn,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// `at`: pass, bytes sent and bytes left, for each second. Returns the advice with its second, up to giving up.
    fn run(at: impl Fn(u64) -> (u64, u64, u64)) -> Vec<(u64, Advice)> {
        let (mut convergence, mut all) = (Convergence::new(100), Vec::new());
        for second in 0..3600 {
            let (pass, sent_bytes, remaining_bytes) = at(second);
            let now = MigrationProgress {
                elapsed_ms: second * 1000,
                pass,
                sent_bytes,
                remaining_bytes,
                total_bytes: 0,
            };
            match convergence.advise(&now) {
                Advice::GoOn => {}
                advice @ Advice::Pause(_) => all.push((second, advice)),
                advice @ Advice::GiveUp(_) => return all.into_iter().chain([(second, advice)]).collect(),
            }
        }
        all
    }

    #[test]
    fn a_busy_guest_gets_longer_pauses_and_then_a_reason() {
        let mut advice = run(|second| (second / 4 + 1, second * GIB, (4 - second % 4) * GIB));
        let (second, last) = advice.pop().expect("it ends");
        assert!(
            matches!(&last, Advice::GiveUp(why) if why.contains("3200 ms")) && second < 120,
            "{second} {last:?}"
        );
        assert_eq!(
            Vec::from_iter(advice.into_iter().map(|(_, it)| it)),
            [200, 400, 800, 1600, 3200].map(Advice::Pause)
        );
    }

    #[test]
    fn long_copies_of_disks_and_memory_are_left_alone() {
        assert_eq!(run(|second| (second / 1800, second * GIB, (3600 - second) * GIB)), []);
        // Holes are not sent.
        assert_eq!(run(|second| (0, 0, (3600 - second) * GIB)), []);
    }

    #[test]
    fn a_dead_link_ends_it() {
        let advice = run(|second| (1, second.min(10) * GIB, GIB + second));
        assert!(matches!(&advice[..], [(40, Advice::GiveUp(why))] if why.contains("30 s")), "{advice:?}");
    }
}
