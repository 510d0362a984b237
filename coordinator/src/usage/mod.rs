//! A day of measurements of VMs, nodes and pools. They are in this coordinator's memory, 13 KiB for each subject, and on its
//! disk, but never in the store. No decision depends on them.

mod files;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use pvc_model::Timestamp;
use pvc_proto::convert::wire_time;
use pvc_proto::internal::v1::GuestTotals;
use pvc_proto::v1::Usage;

const SLOT_MS: u64 = 300_000;
const SLOTS: u32 = 288;
/// An older measurement is no longer the present one.
const FRESH_MS: u64 = 90_000;
const FORECAST_SLOTS_MIN: u32 = 12;
/// Ten years.
const FORECAST_SLOTS_MAX: f64 = 3650.0 * SLOTS as f64;
const FIGURES: usize = 10;
const STORAGE_USED: usize = 0;
const STORAGE: usize = 1;

fn figures(usage: &mut Usage) -> [&mut f64; FIGURES] {
    [
        &mut usage.storage_used_bytes,
        &mut usage.storage_bytes,
        &mut usage.cpus_used,
        &mut usage.cpus,
        &mut usage.memory_used_bytes,
        &mut usage.memory_bytes,
        &mut usage.disk_read,
        &mut usage.disk_written,
        &mut usage.network_received,
        &mut usage.network_sent,
    ]
}

/// Adds up each figure.
pub fn sum(parts: impl IntoIterator<Item = Usage>) -> Usage {
    let mut total = Usage::default();
    for mut part in parts {
        for (total, part) in figures(&mut total).into_iter().zip(figures(&mut part)) {
            *total += *part;
        }
    }
    total
}

/// The averages of five minutes.
struct Slot {
    /// Counted from 1970.
    number: u32,
    averages: [f32; FIGURES],
}

#[derive(Default)]
struct Series {
    latest: [f64; FIGURES],
    measured_ms: u64,
    slots: VecDeque<Slot>,
    /// How many measurements the last slot has.
    count: f32,
    /// Of a VM.
    totals: Option<GuestTotals>,
}

impl Series {
    fn add(&mut self, now: Timestamp, mut usage: Usage) {
        let number = (now.0 / SLOT_MS) as u32;
        let last = self.slots.pop_back_if(|slot| slot.number == number);
        if last.is_none() {
            // The clock may also have been set back.
            self.slots.retain(|slot| slot.number < number && slot.number + SLOTS > number);
            self.slots.reserve_exact(1);
            self.count = 0.0;
        }
        let mut slot = last.unwrap_or(Slot { number, averages: [0.0; FIGURES] });
        self.count += 1.0;
        for (average, value) in slot.averages.iter_mut().zip(figures(&mut usage)) {
            *average += (*value as f32 - *average) / self.count;
        }
        self.slots.push_back(slot);
        (self.latest, self.measured_ms) = (figures(&mut usage).map(|value| *value), now.0);
    }

    /// Continues the line from the first slot to the last.
    fn full_at(&self) -> Option<Timestamp> {
        let (first, last) = (self.slots.front()?, self.slots.back()?);
        let span = last.number - first.number;
        let growth = f64::from(last.averages[STORAGE_USED] - first.averages[STORAGE_USED]);
        let left = (self.latest[STORAGE] - self.latest[STORAGE_USED]) * f64::from(span) / growth;
        let is_known = span >= FORECAST_SLOTS_MIN && growth > 0.0 && left < FORECAST_SLOTS_MAX;
        is_known.then(|| Timestamp(self.measured_ms + (left * SLOT_MS as f64) as u64))
    }
}

/// Clones share the measurements.
#[derive(Clone, Default)]
pub struct Measurements(Arc<Mutex<HashMap<String, Series>>>);

impl Measurements {
    pub fn add(&self, subject: String, now: Timestamp, usage: Usage) {
        self.0.lock().entry(subject).or_default().add(now, usage);
    }

    pub fn set_totals(&self, subject: &str, totals: Option<GuestTotals>) {
        self.0.lock().get_mut(subject).into_iter().for_each(|series| series.totals = totals);
    }

    /// Of the running VMs, by subject.
    pub fn totals(&self, now: Timestamp) -> Vec<(String, GuestTotals)> {
        let all = self.0.lock();
        let fresh = all.iter().filter(|(_, series)| series.measured_ms + FRESH_MS > now.0);
        fresh.filter_map(|(subject, series)| Some((subject.clone(), series.totals?))).collect()
    }

    /// Forgets subjects that no longer exist, or were not measured for a day. Those that were measured since `now` are kept unchecked.
    pub fn prune(&self, now: Timestamp, exists: impl Fn(&str) -> bool) {
        let since = now.0.saturating_sub(u64::from(SLOTS) * SLOT_MS);
        self.0.lock().retain(|subject, series| {
            series.measured_ms >= now.0 || series.measured_ms >= since && exists(subject)
        });
    }

    /// The present usage of `prefix` and of the subjects below it. An empty prefix selects all.
    pub fn latest(&self, prefix: &str, now: Timestamp) -> Vec<Usage> {
        let is_below = |rest: &str| prefix.is_empty() || rest.is_empty() || rest.starts_with('/');
        let mut found: Vec<Usage> = (self.0.lock().iter())
            .filter(|(subject, _)| subject.strip_prefix(prefix).is_some_and(is_below))
            .filter(|(_, series)| series.measured_ms + FRESH_MS > now.0)
            .map(|(subject, series)| Usage {
                full_time: series.full_at().map(wire_time),
                ..usage(subject, series.measured_ms, series.latest)
            })
            .collect();
        found.sort_unstable_by(|a, b| a.subject.cmp(&b.subject));
        found
    }

    pub fn history(&self, subject: &str) -> Vec<Usage> {
        let show =
            |slot: &Slot| usage(subject, u64::from(slot.number) * SLOT_MS, slot.averages.map(f64::from));
        self.0.lock().get(subject).map(|series| series.slots.iter().map(show).collect()).unwrap_or_default()
    }
}

fn usage(subject: &str, time_ms: u64, values: [f64; FIGURES]) -> Usage {
    let mut usage =
        Usage { subject: subject.to_owned(), time: Some(wire_time(Timestamp(time_ms))), ..Usage::default() };
    for (figure, value) in figures(&mut usage).into_iter().zip(values) {
        *figure = value;
    }
    usage
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minute(minute: u32) -> Timestamp {
        Timestamp(u64::from(minute) * 60_000)
    }

    #[test]
    fn keeps_a_day_of_averages() {
        let all = Measurements::default();
        for at in 0..3000 {
            all.add("vm/ab".into(), minute(at), Usage { cpus_used: (at % 5).into(), ..Usage::default() });
        }
        let averages: Vec<f64> = all.history("vm/ab").iter().map(|usage| usage.cpus_used).collect();
        assert_eq!(averages, [2.0; 288]);
        assert_eq!(all.latest("vm", minute(3000))[0].cpus_used, 4.0);
        assert_eq!(all.latest("vm/a", minute(3000)), []);
        assert_eq!(all.latest("vm", minute(3002)), []);
        all.add("vm/ab".into(), minute(7), Usage::default());
        assert_eq!(all.history("vm/ab").len(), 1, "the clock was set back");
    }

    #[test]
    fn foresees_a_full_pool_after_an_hour() {
        let all = Measurements::default();
        let full_time = |at: u32, used: u32| {
            let usage = Usage { storage_used_bytes: used.into(), storage_bytes: 1000.0, ..Usage::default() };
            all.add("pool/a".into(), minute(at), usage);
            all.latest("", minute(at))[0].full_time
        };
        assert_eq!((full_time(0, 100), full_time(55, 190)), (None, None));
        assert_eq!(full_time(60, 200), Some(wire_time(minute(540))));
        assert_eq!(full_time(65, 90), None);
    }
}
