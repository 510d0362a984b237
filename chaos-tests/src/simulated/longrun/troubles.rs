//! The faults of a long-running cluster. They are chosen at random, one at a time. For each fault, this module also
//! defines whether it may cause a fence, and when the guests of a dead host must run elsewhere.

use std::time::Duration;

use clap::ValueEnum;
use pvc_coordinator::core::power::BmcFault;
use tokio::time::Instant;

use super::life::Life;
use crate::invariants::Invariant;
use crate::simulated::host_power::bmc_address;
use crate::simulated::net::{Place, Weather};

/// Time limit for the guests of a dead host to run elsewhere, if its BMC answers.
const RECOVERED_WITHIN: Duration = Duration::from_secs(30);
/// The same limit if more than this host has a fault.
const RECOVERED_LATE: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Trouble {
    /// A host loses power, including its guests.
    Death,
    /// Two hosts lose power at once. These are too few for the storm brake.
    TwoDeaths,
    /// Several hosts lose power one after the other.
    RollingDeaths,
    /// A host loses power. While it is being fenced, the leader's daemon is killed or leadership changes.
    DeathInElection,
    /// A host loses power, and its BMC does not answer for a while.
    DeathWithoutBmc,
    /// A host loses power and gets it back immediately.
    Flicker,
    /// A daemon is killed, and restarts before its host may be fenced.
    DaemonAway,
    /// A daemon freezes, and resumes before its host may be fenced.
    Stall,
    /// A daemon freezes for so long that its host may be fenced.
    LongStall,
    /// A whole host freezes.
    FrozenHost,
    /// A host is disconnected for a moment.
    Blink,
    /// A host is disconnected for a long time.
    CutOff,
    /// A host cannot send, or cannot receive, for a while.
    OneWay,
    /// A host is disconnected while its BMC is slow. The fence may be cancelled at each of its steps.
    CutWithSlowBmc,
    /// The leader is disconnected and still believes to be the leader.
    LoneLeader,
    /// The leader freezes and resumes.
    FrozenLeader,
    /// The leader is disconnected or freezes while it fences a host that the next leader can reach again.
    DeposedInFence,
    HandOver,
    /// The leader's daemon is killed, and restarts before its host may be fenced.
    LeaderAway,
    /// Several elections one after the other.
    ManyElections,
    /// A few messages are lost or delayed.
    BadWeather,
    /// Many hosts are disconnected at once, because of a network fault.
    Storm,
}

use Trouble::*;

impl Trouble {
    /// Whether this fault must not cause any fence.
    fn gives_no_cause(self) -> bool {
        matches!(self, DaemonAway | Stall | Blink | HandOver | LeaderAway | ManyElections | BadWeather)
    }
}

impl Life {
    pub async fn something_happens(&mut self) {
        let trouble = self.dice.pick(Trouble::value_variants()).copied().unwrap_or(Death);
        let Some(place) = self.dice.pick(&self.context.places).copied() else { return };
        self.context.say(format!("trouble: {trouble:?} {place}"));
        self.tally.count(&format!("trouble: {trouble:?}"));
        let before = self.fences();
        self.befall(trouble, place).await;
        self.settle().await;
        let after = self.fences();
        self.tally.note("fences begun", (after.0 - before.0) as f64);
        self.tally.note("orders to take power", (after.1 - before.1) as f64);
        if trouble.gives_no_cause() && after != before {
            let detail = format!("{trouble:?} of {place} gives no cause for a fence");
            self.violated(Invariant::NoFalseFence, detail);
        }
        if trouble == Storm && after.1 != before.1 {
            let detail = "hosts that became unreachable together were switched off".to_owned();
            self.violated(Invariant::NoFalseFence, detail);
        }
    }

    async fn befall(&mut self, trouble: Trouble, place: Place) {
        match trouble {
            Death => self.die(&[place], RECOVERED_WITHIN).await,
            TwoDeaths => {
                let other = self.another(place);
                let few = self.context.places.len() > 6;
                let those = if few { vec![place, other] } else { vec![place] };
                self.die(&those, RECOVERED_LATE).await;
            }
            RollingDeaths => {
                let lost = self.lose(place);
                self.wait(1_000, 40_000).await;
                let other = self.another(place);
                let lost = [lost, self.lose(other)].concat();
                self.recovered(&lost, RECOVERED_LATE).await;
            }
            DeathInElection => {
                let lost = self.lose(place);
                self.wait(0, 12_000).await;
                match self.context.leader().map(|leader| leader.place()) {
                    Some(leader) if !self.is_voter(place) && self.dice.per_mille(500) => {
                        self.host(leader).kill();
                        self.recovered(&lost, RECOVERED_LATE).await;
                        self.host(leader).boot();
                    }
                    _ => {
                        self.elections.hand_over(&self.context, &self.hosts);
                        self.recovered(&lost, RECOVERED_LATE).await;
                    }
                }
            }
            DeathWithoutBmc => self.die_without_bmc(place).await,
            Flicker => {
                let lost = self.lose(place);
                self.wait(50, 6_000).await;
                self.power_on(place);
                self.recovered(&lost, RECOVERED_LATE).await;
            }
            DaemonAway => self.away(place).await,
            LeaderAway => self.away(self.leading(place)).await,
            Stall => self.stall(place, 100, 20_000).await,
            LongStall => self.stall(place, 20_000, 45_000).await,
            FrozenLeader => self.stall(self.leading(place), 100, 40_000).await,
            FrozenHost => {
                self.cut_off(&[place]);
                self.stall(place, 1_000, 40_000).await;
                self.heal();
            }
            Blink => self.cut(&[place], 50, 1_500).await,
            CutOff => self.cut(&[place], 2_000, 60_000).await,
            LoneLeader => self.cut(&[self.leading(place)], 100, 60_000).await,
            OneWay => self.cut_one_way(place).await,
            DeposedInFence => self.depose_in_fence(place).await,
            CutWithSlowBmc => {
                let slow = self.dice.millis(500, 4_900);
                self.context.host_power.bmcs.slow(&bmc_address(place), slow);
                self.cut(&[place], 2_500, 9_000).await;
                self.wait(0, 20_000).await;
                self.context.host_power.repair(place);
            }
            HandOver => self.elections.hand_over(&self.context, &self.hosts),
            ManyElections => {
                for _ in 0..2 + self.dice.roll(6) {
                    self.elections.hand_over(&self.context, &self.hosts);
                    self.wait(200, 6_000).await;
                }
            }
            BadWeather => self.weather().await,
            Storm => self.storm().await,
        }
    }

    async fn wait(&mut self, least_ms: u64, most_ms: u64) {
        let time = self.dice.millis(least_ms, most_ms);
        self.pass(time).await;
    }

    fn leading(&self, otherwise: Place) -> Place {
        self.context.leader().map_or(otherwise, |leader| leader.place())
    }

    fn is_voter(&self, place: Place) -> bool {
        self.context.voters.contains(&place)
    }

    /// Another host. At most one of the two votes, so that a quorum remains.
    fn another(&self, place: Place) -> Place {
        let fits = |other: &Place| *other != place && !(self.is_voter(place) && self.is_voter(*other));
        let others: Vec<Place> = self.context.places.iter().copied().filter(fits).collect();
        self.dice.pick(&others).copied().unwrap_or(place)
    }

    /// Cuts a host's power. Returns the guests that it had.
    fn lose(&mut self, place: Place) -> Vec<pvc_model::Uid> {
        let lost = self.guests_on(place);
        self.power_off(place);
        self.tally.count("hosts that died");
        lost
    }

    async fn die(&mut self, those: &[Place], within: Duration) {
        let lost: Vec<_> = those.iter().flat_map(|place| self.lose(*place)).collect();
        self.recovered(&lost, within).await;
    }

    /// Waits until each lost guest runs again on exactly one host.
    async fn recovered(&mut self, lost: &[pvc_model::Uid], within: Duration) {
        if lost.is_empty() {
            return;
        }
        let since = Instant::now();
        if !self.comes_true(within, |life| life.all_run(lost)).await {
            let detail = format!("guests of a host that died don't run after {within:?}");
            return self.violated(Invariant::Heals, detail);
        }
        let took = since.elapsed().as_secs_f64();
        self.tally.count("recoveries");
        self.tally.note("guests that were recovered", lost.len() as f64);
        self.tally.note("seconds until recovered, in sum", took);
        self.tally.note("longest until recovered, in seconds", took);
    }

    async fn die_without_bmc(&mut self, place: Place) {
        let address = bmc_address(place);
        if self.dice.per_mille(500) {
            self.context.host_power.bmcs.fail(&address, BmcFault::Dead);
        } else {
            self.context.host_power.bmcs.slow(&address, Duration::from_secs(60));
        }
        let lost = self.lose(place);
        self.wait(5_000, 300_000).await;
        if lost.iter().any(|guest| !self.context.guests.writers(*guest).is_empty()) {
            self.violated(
                Invariant::OneWriter,
                format!("guests of {place} run elsewhere, and nothing proves it off"),
            );
        }
        self.context.host_power.repair(place);
        self.recovered(&lost, RECOVERED_LATE).await;
    }

    async fn away(&mut self, place: Place) {
        self.host(place).kill();
        self.wait(50, 20_000).await;
        self.host(place).boot();
    }

    async fn stall(&mut self, place: Place, least_ms: u64, most_ms: u64) {
        self.freeze(place, true);
        self.wait(least_ms, most_ms).await;
        // The host may have lost power in the meantime.
        self.freeze(place, false);
    }

    async fn cut(&mut self, those: &[Place], least_ms: u64, most_ms: u64) {
        self.cut_off(those);
        self.wait(least_ms, most_ms).await;
        self.heal();
    }

    async fn cut_one_way(&mut self, place: Place) {
        let sends = self.dice.per_mille(500);
        self.context.say(format!("{place} can't {}", if sends { "send" } else { "hear" }));
        for other in self.context.places.iter().filter(|other| **other != place) {
            let (from, to) = if sends { (place, *other) } else { (*other, place) };
            self.context.net.cut(from, to);
        }
        self.context.changed();
        self.wait(100, 30_000).await;
        self.heal();
    }

    /// The host's BMC does not answer at first, so that the fence has no proof.
    async fn depose_in_fence(&mut self, place: Place) {
        let address = bmc_address(place);
        self.context.host_power.bmcs.fail(&address, BmcFault::Dead);
        self.cut_off(&[place]);
        self.wait(3_000, 12_000).await;
        let leader = self.leading(place);
        let frozen = self.dice.per_mille(500);
        if frozen {
            self.freeze(leader, true);
        } else {
            self.cut_off(&[leader]);
        }
        self.wait(0, 2_000).await;
        if place != leader {
            self.context.net.rejoin(place);
            if !frozen {
                self.cut_off(&[leader]);
            }
            self.context.changed();
        }
        self.wait(0, 30_000).await;
        self.context.host_power.repair(place);
        self.wait(0, 20_000).await;
        if frozen {
            self.freeze(leader, false);
        }
        self.heal();
    }

    async fn weather(&mut self) {
        self.context.net.set_weather(Weather {
            lost_per_mille: self.dice.roll(20),
            slow_per_mille: self.dice.roll(100),
            slow_max_ms: 20 + self.dice.roll(300),
        });
        self.wait(5_000, 120_000).await;
        self.heal();
    }

    /// Disconnects at least a third of the hosts, but no voters. There is no election, and the storm brake must become
    /// active.
    async fn storm(&mut self) {
        let mut those: Vec<Place> = self
            .context
            .places
            .iter()
            .copied()
            .filter(|place| !self.context.voters.contains(place))
            .collect();
        let least = self.context.places.len().div_ceil(3).max(2);
        if those.len() < least {
            return;
        }
        those.truncate(least + self.dice.roll((those.len() - least + 1) as u64) as usize);
        self.cut(&those, 4_000, 60_000).await;
    }
}
