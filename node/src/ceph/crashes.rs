//! Counts the crashes of an OSD. Each restart of a dying disk stalls guests, and keeps Ceph from replacing its replicas.
//! The count survives a restart of this daemon, but not a reboot.

use std::fs;
use std::path::PathBuf;

use pvc_coordinator::core::ceph::CrashState;
use serde::{Deserialize, Serialize};

use super::Places;
use super::files::replace;

/// As in Ceph's own systemd unit.
const LIMIT: usize = 3;
const WINDOW_SECONDS: i64 = 30 * 60;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Crashes {
    /// The OSD ran when it was last checked.
    pub running: bool,
    times: Vec<i64>,
}

impl Crashes {
    fn path(places: &Places, id: u32) -> PathBuf {
        places.run.join(format!("osd.{id}.crashes"))
    }

    pub fn load(places: &Places, id: u32) -> Self {
        serde_json::from_slice(&fs::read(Self::path(places, id)).unwrap_or_default()).unwrap_or_default()
    }

    pub fn save(&self, places: &Places, id: u32) -> Result<(), String> {
        let text = serde_json::to_string(self).map_err(|error| error.to_string())?;
        replace(&Self::path(places, id), &text).map_err(|error| error.to_string())
    }

    pub fn reset(places: &Places, id: u32) {
        drop(fs::remove_file(Self::path(places, id)));
    }

    pub fn record(&mut self, now: i64) {
        self.times.retain(|time| now - time < WINDOW_SECONDS);
        self.times.push(now);
    }

    pub fn state(&self, now: i64) -> CrashState {
        match self.times.last() {
            _ if self.times.len() >= LIMIT => CrashState::Stopped,
            Some(time) if now - time < WINDOW_SECONDS => CrashState::Restarted,
            _ => CrashState::Healthy,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_crashes_are_forgotten_and_frequent_ones_stop_the_osd() {
        let mut crashes = Crashes::default();
        for time in [0, 1000, 2000, 3000] {
            crashes.record(time);
            assert_eq!(crashes.state(time), CrashState::Restarted);
        }
        assert_eq!(crashes.state(5000), CrashState::Healthy);
        crashes.record(3100);
        assert_eq!(crashes.state(1_000_000), CrashState::Stopped);
    }
}
