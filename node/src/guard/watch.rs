//! The guard's decisions: whether it is armed, when the host's lease ends, and whether it must strike. The functions
//! are pure: the time is an argument. The simulator runs the same code.

use std::time::Duration;

use super::{Answer, Armed, Ask, Kind, STRIKE_AFTER, SinceBoot, WATCHDOG_TIMEOUT};
use crate::agent::lease::LEASE;

/// Longer than a daemon needs to notice that the guard answers again.
const TAKE_OVER_GRACE: Duration = Duration::from_secs(3);

/// What the guard can use besides its own process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    pub kind: Kind,
    pub device: String,
}

impl Terms {
    /// Only the process, without a watchdog.
    pub fn process() -> Self {
        Terms { kind: Kind::Process, device: String::new() }
    }

    /// How long after the lease's end the guard itself strikes. With a watchdog this is earlier, so that the watchdog
    /// can reset the host in time if the strike fails, or if the guard froze just before it.
    fn own_strike(&self, strike_after: Duration) -> Duration {
        match self.kind {
            Kind::Device | Kind::Softdog => strike_after.saturating_sub(WATCHDOG_TIMEOUT),
            Kind::Process => strike_after,
        }
    }
}

/// What the guard must do now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardAction {
    /// Nothing: it is not armed.
    Rest,
    /// Pet the watchdog: the guard is armed, and the lease is valid or has not been over for long.
    Watch,
    /// End every guest of this host.
    Strike,
}

#[derive(Clone, Debug)]
pub struct Watch {
    terms: Terms,
    armed: Option<Armed>,
    stopping: bool,
}

impl Watch {
    /// A guard that is not armed.
    pub fn new(terms: Terms) -> Self {
        Watch { terms, armed: None, stopping: false }
    }

    /// Continues from what an earlier guard of this host has stored since the same boot. If the time to strike has
    /// already passed, the daemon gets a moment to renew the lease's end, because it may have had a lease all the time.
    pub fn take_over(terms: Terms, mut armed: Option<Armed>, now: SinceBoot) -> Self {
        if let Some(armed) = &mut armed {
            let earliest = (now + TAKE_OVER_GRACE).saturating_sub(terms.own_strike(armed.strike_after));
            armed.until = armed.until.max(earliest);
        }
        Watch { terms, armed, stopping: false }
    }

    pub fn armed(&self) -> Option<Armed> {
        self.armed
    }

    /// The end of the last known lease. None: the guard is not armed.
    pub fn armed_until(&self) -> Option<SinceBoot> {
        self.armed.map(|armed| armed.until)
    }

    /// Handles a request of the daemon. No lease lasts longer than [`LEASE`] from now, and a known end never becomes
    /// earlier.
    pub fn take(&mut self, ask: Ask, now: SinceBoot) {
        let lease = |until: SinceBoot| until.min(now + LEASE);
        match (ask, &mut self.armed) {
            (Ask::Look, _) | (Ask::Pet { .. }, None) => {}
            // A lease that is over does not arm the guard, because it would strike at once, without a chance to be
            // petted. A guard that was told to end is not armed either.
            (Ask::Arm(asked), None) if asked.until <= now || self.stopping => {}
            (Ask::Arm(asked), None) => self.armed = Some(Armed { until: lease(asked.until), ..asked }),
            (Ask::Arm(Armed { until, .. }) | Ask::Pet { until }, Some(armed)) => {
                armed.until = armed.until.max(lease(until))
            }
            (Ask::Disarm, _) => self.armed = None,
        }
    }

    /// The same state with other terms: with a watchdog, or without.
    pub fn with(&self, terms: Terms) -> Self {
        Watch { terms, ..self.clone() }
    }

    /// Tells the guard to end when it is disarmed.
    pub fn stop(&mut self) {
        self.stopping = true;
    }

    pub fn action(&self, now: SinceBoot) -> GuardAction {
        match self.armed {
            None => GuardAction::Rest,
            Some(armed) if now < armed.until + self.terms.own_strike(armed.strike_after) => {
                GuardAction::Watch
            }
            Some(_) => GuardAction::Strike,
        }
    }

    pub fn answer(&self, now: SinceBoot) -> Answer {
        Answer {
            armed: self.armed.is_some(),
            striking: self.action(now) == GuardAction::Strike,
            stopping: self.stopping,
            kind: self.terms.kind,
            device: self.terms.device.clone(),
            strike_after: self.armed.map_or(STRIKE_AFTER, |armed| armed.strike_after),
            adjustable: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> SinceBoot {
        Duration::from_millis(millis)
    }

    fn armed(terms: Terms) -> Watch {
        let mut watch = Watch::new(terms);
        watch.take(Ask::Arm(Armed { until: ms(102_500), strike_after: STRIKE_AFTER }), ms(100_000));
        watch
    }

    #[test]
    fn it_strikes_when_the_lease_has_been_over_for_long_and_not_before() {
        let mut watch = armed(Terms::process());
        assert_eq!(watch.action(ms(100_000)), GuardAction::Watch);
        assert_eq!(watch.action(ms(112_499)), GuardAction::Watch);
        assert_eq!(watch.action(ms(112_500)), GuardAction::Strike);
        assert_eq!(watch.action(ms(999_000)), GuardAction::Strike, "and goes on");
        watch.take(Ask::Pet { until: ms(1_001_000) }, ms(999_000));
        assert_eq!(watch.action(ms(999_000)), GuardAction::Watch, "until there is a lease again");
    }

    #[test]
    fn before_a_watchdog_it_strikes_so_early_that_the_watchdog_comes_in_time() {
        let watch = armed(Terms { kind: Kind::Device, device: "iTCO_wdt".into() });
        // If the guard freezes right after it has petted the watchdog for the last time, the host is reset just in
        // time.
        let last_pet = ms(108_499);
        assert_eq!(
            (watch.action(last_pet), watch.action(ms(108_500))),
            (GuardAction::Watch, GuardAction::Strike)
        );
        assert!(last_pet + WATCHDOG_TIMEOUT <= ms(102_500) + STRIKE_AFTER);
    }

    #[test]
    fn one_that_is_not_armed_never_strikes() {
        let mut watch = Watch::new(Terms::process());
        assert_eq!(watch.action(ms(999_000)), GuardAction::Rest);
        watch.take(Ask::Pet { until: ms(1_000_000) }, ms(999_000));
        watch.take(Ask::Look, ms(999_000));
        assert_eq!(watch.action(ms(2_000_000)), GuardAction::Rest, "petting arms nobody");
        watch.take(Ask::Arm(Armed { until: ms(1_999_999), strike_after: STRIKE_AFTER }), ms(2_000_000));
        assert_eq!(watch.action(ms(2_100_000)), GuardAction::Rest, "nor does a lease that is over");
        let mut watch = armed(Terms::process());
        watch.take(Ask::Disarm, ms(101_000));
        assert_eq!(watch.action(ms(999_000)), GuardAction::Rest);
    }

    #[test]
    fn no_word_gives_more_than_a_lease_or_takes_one_away() {
        let mut watch = armed(Terms::process());
        watch.take(Ask::Pet { until: ms(500_000) }, ms(101_000));
        assert_eq!(watch.armed_until(), Some(ms(103_500)));
        watch.take(Ask::Arm(Armed { until: ms(101_500), strike_after: STRIKE_AFTER }), ms(101_100));
        assert_eq!(watch.armed_until(), Some(ms(103_500)));
    }

    #[test]
    fn its_time_changes_only_when_it_is_armed_anew() {
        let mut watch = armed(Terms::process());
        let longer = Ask::Arm(Armed { until: ms(102_500), strike_after: ms(34_000) });
        watch.take(longer, ms(100_000));
        assert_eq!(watch.action(ms(112_500)), GuardAction::Strike);
        watch.take(Ask::Disarm, ms(100_000));
        watch.take(longer, ms(100_000));
        let successor = Watch::take_over(Terms::process(), watch.armed(), ms(101_000));
        assert_eq!(successor.action(ms(136_499)), GuardAction::Watch);
        assert_eq!(successor.action(ms(136_500)), GuardAction::Strike);
    }

    #[test]
    fn a_daemon_of_an_earlier_release_arms_it_with_its_time() {
        let ask: Ask = serde_json::from_str(r#"{"arm":{"until":{"secs":7,"nanos":0}}}"#).expect("a request");
        assert_eq!(ask, Ask::Arm(Armed { until: ms(7000), strike_after: ms(10_000) }));
    }

    #[test]
    fn the_next_process_goes_on_where_it_was_left() {
        let before = armed(Terms::process());
        let after = |now| Watch::take_over(Terms::process(), before.armed(), ms(now));
        let watch = after(105_000);
        assert_eq!(
            (watch.action(ms(112_499)), watch.action(ms(112_500))),
            (GuardAction::Watch, GuardAction::Strike)
        );
        // The time to strike passed while no guard ran. The daemon gets a short grace period.
        let watch = after(120_000);
        assert_eq!(
            (watch.action(ms(122_999)), watch.action(ms(123_000))),
            (GuardAction::Watch, GuardAction::Strike)
        );
        assert_eq!(Watch::take_over(Terms::process(), None, ms(9)).action(ms(999_999)), GuardAction::Rest);
    }
}
