//! A small model of the hypervisors of several hosts, for the simulator and for tests.
//!
//! All hosts of a [`FakeWorld`] share one state. So a migration really moves a guest between two hosts, and a check can
//! ask at any time where a guest runs. The model uses tokio's time, real or virtual. Events that are due are applied
//! before each access, so the model is always up to date; tasks only wake listeners. The model can be slow, fail, hang,
//! and return wrong answers on request.
//!
//! A [`FakeHypervisor`] is the handle of one daemon. Dropping it and getting a new one simulates a restart of the
//! daemon, and affects no guest.

mod adapter;
mod disks;
mod journal;
mod nics;
#[cfg(test)]
mod tests;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::disk_move::DiskMovePhase;
use pvc_model::{Name, Uid};

use crate::hypervisor::{EndReason, Guest, GuestState, ResolvedDisk};
use crate::storage::DiskSource;
pub use journal::Happening;
use tokio::time::Instant;
use world::State;

/// The faults of one host's hypervisor. Default: none.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// Every request is delayed by this time before it is processed.
    pub delay: Duration,
    /// Every request fails with "unreachable". The guests continue to run.
    pub unreachable: bool,
    /// Requests do nothing and exceed their deadline.
    pub hang: bool,
    /// This many of the next starts are refused.
    pub fail_starts: u32,
    /// This many of the next starts succeed, but the caller gets a "deadline" error.
    pub lose_starts: u32,
    /// This many of the next starts do nothing and never return.
    pub hang_starts: u32,
    /// Every guest that is started crashes after this time.
    pub crash_after: Option<Duration>,
    /// Guests ignore the power button.
    pub deaf_guests: bool,
    /// This many of the next migrations from this host fail half-way.
    pub fail_migrations: u32,
    /// This many of the next migrations from this host succeed, but the result is "unknown".
    pub lose_migrations: u32,
    /// The ends of guests are never reported.
    pub mute_endings: bool,
    pub available_memory_mib: Option<u64>,
    pub lacks_kvm: bool,
    /// Bridges that the host lacks; it has all others.
    pub missing_bridges: BTreeSet<String>,
    /// This many of the next changes of guests' NICs are refused. Removing a NIC does not count.
    pub fail_nics: u32,
    /// Every hot-plug of a disk is refused.
    pub refuse_disks: bool,
    /// Guests release neither NICs nor disks.
    pub clinging_guests: bool,
    /// The system disk is full or read-only, so all starts are refused.
    pub system_disk: Option<std::io::ErrorKind>,
    /// The emulators of these guests hang until they are ended.
    pub frozen_guests: BTreeSet<Uid>,
    /// The move of a disk does not get past this phase.
    pub mirrors_stay_in: Option<DiskMovePhase>,
    /// Guests complete no I/O.
    pub hung_io: bool,
    /// Each write of these guests fails until they are ended.
    pub failing_writes: BTreeSet<Uid>,
}

/// How long things take in this world.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// From the request to a running emulator.
    pub start: Duration,
    /// From the power button to the guest's end.
    pub shutdown: Duration,
    pub migration: Duration,
    /// Until a migration notices that the other host is silent.
    pub keepalive: Duration,
    /// Until a request that hangs is given up.
    pub deadline: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            start: Duration::from_millis(300),
            shutdown: Duration::from_secs(2),
            migration: Duration::from_secs(3),
            keepalive: Duration::from_secs(30),
            deadline: Duration::from_secs(10),
        }
    }
}

/// A guest that has its disks open.
#[derive(Clone, Debug)]
pub struct Emulator {
    pub guest: Uid,
    pub host: Name,
    /// False: it is paused, or completes no write.
    pub writes: bool,
    pub disks: Vec<ResolvedDisk>,
    /// During a migration: the same disks as the target has them.
    pub disks_at_target: Vec<ResolvedDisk>,
}

/// Hosts that can reach each other, and their guests.
#[derive(Clone)]
pub struct FakeWorld {
    state: Arc<Mutex<State>>,
}

/// One host's hypervisor in a [`FakeWorld`].
pub struct FakeHypervisor {
    world: FakeWorld,
    host: Name,
}

impl Default for FakeWorld {
    fn default() -> Self {
        FakeWorld::new(Timing::default())
    }
}

impl FakeWorld {
    pub fn new(timing: Timing) -> Self {
        FakeWorld { state: Arc::new(Mutex::new(State::new(timing))) }
    }

    /// Adds a host that is powered on and has no guests. Migrations reach it at `address`. An existing host stays
    /// unchanged.
    pub fn add_host(&self, host: &Name, address: &str) {
        self.look(|s| s.add_host(host, address));
    }

    /// A daemon's handle for a host of this world. There may be any number of them.
    pub fn hypervisor(&self, host: &Name) -> FakeHypervisor {
        FakeHypervisor { world: self.clone(), host: host.clone() }
    }

    /// The hosts whose copy of the guest may write to its disks now. PVC exists to prevent that there is more than one.
    pub fn writers(&self, uid: Uid) -> Vec<Name> {
        self.look(|s| s.writers().remove(&uid).unwrap_or_default())
    }

    /// [`FakeWorld::writers`] of every guest that has any.
    pub fn all_writers(&self) -> BTreeMap<Uid, Vec<Name>> {
        self.look(|s| s.writers())
    }

    /// The disks that may be written now, and by which guest on which host.
    pub fn written_disks(&self) -> Vec<(DiskSource, Uid, Name)> {
        self.look(|s| s.written())
    }

    /// Of all hosts, without the guests that are being received.
    pub fn emulators(&self) -> Vec<Emulator> {
        self.look(|s| s.emulators())
    }

    /// What has happened to the guests, starting with entry number `from`.
    pub fn journal(&self, from: usize) -> Vec<(Instant, Happening)> {
        self.look(|s| s.journal.get(from..).unwrap_or_default().to_vec())
    }

    /// The guests that are really on a host, regardless of its faults.
    pub fn guests_on(&self, host: &Name) -> Vec<Guest> {
        self.look(|s| s.guests(host))
    }

    /// How often a guest was booted in this world. Migrations don't count.
    pub fn boots(&self, uid: Uid) -> u64 {
        self.look(|s| s.boots.get(&uid).copied().unwrap_or(0))
    }

    /// Switches a host off. Its guests are gone at once, without a report, and its migrations break off.
    pub fn power_off(&self, host: &Name) {
        self.look(|s| s.host_power(host, false));
    }

    /// Switches a host on. It has no guests then.
    pub fn power_on(&self, host: &Name) {
        self.look(|s| s.host_power(host, true));
    }

    /// Interrupts or restores the migration path between two hosts. A migration that uses it when it is interrupted
    /// fails after the keepalive time, even if the path is restored before.
    pub fn set_link(&self, a: &Name, b: &Name, up: bool) {
        self.look(|s| s.set_link(a, b, up));
    }

    pub fn faults_of(&self, host: &Name) -> Faults {
        self.look(|state| state.hosts.get(host).map(|host| host.faults.clone()).unwrap_or_default())
    }

    /// Changes the faults of a host.
    pub fn faults(&self, host: &Name, change: impl FnOnce(&mut Faults)) {
        self.look(|s| {
            if let Some(host) = s.hosts.get_mut(host) {
                change(&mut host.faults);
                host.wake();
            }
        });
    }

    /// Ends a guest by itself, wherever it runs: it crashes, shuts down, or its emulator dies.
    pub fn end_guest(&self, uid: Uid, reason: EndReason) {
        self.look(|s| {
            for host in s.writers().remove(&uid).unwrap_or_default() {
                s.end_guest(&host, uid, reason);
            }
        });
    }

    /// Changes a guest's state: its processors stand still, or run again.
    pub fn stand(&self, uid: Uid, state: GuestState) {
        self.look(|s| s.stand(uid, state));
    }

    pub fn fail_a_write(&self, uid: Uid) {
        self.look(|state| state.fail_a_write(uid));
    }

    /// Kills the emulators of all guests on a host, including those that are being received.
    pub fn kill_guests(&self, host: &Name) {
        self.look(|s| {
            for guest in s.guests(host) {
                s.end_guest(host, guest.uid, EndReason::EmulatorDied);
            }
        });
    }

    /// Applies the events that are due, calls `f`, and ensures that a task wakes up for the next events.
    fn look<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        let (answer, fresh) = {
            let mut state = self.state.lock();
            state.advance(tokio::time::Instant::now());
            let answer = f(&mut state);
            (answer, state.take_unwatched())
        };
        for at in fresh {
            let Ok(runtime) = tokio::runtime::Handle::try_current() else { continue };
            let world = Arc::downgrade(&self.state);
            runtime.spawn(async move {
                tokio::time::sleep_until(at).await;
                if let Some(state) = world.upgrade() {
                    FakeWorld { state }.look(only_what_is_due);
                }
            });
        }
        answer
    }
}

/// Used to apply the events that are due, without doing anything else.
fn only_what_is_due(_: &mut State) {}
