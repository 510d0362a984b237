//! The guard of a simulated host. Like the real guard's process, it is separate from the host's daemon. It uses the
//! real guard's decision code, and stops the host's simulated guests. It loses its state when the host loses power.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_node::guard::{Answer, Ask, GuardAction, GuardError, GuardPort, SinceBoot, Terms, Watch};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::context::SimContext;
use crate::invariants::Invariant;
use crate::simulated::net::Place;

/// The same interval as in the real guard.
const TICK: Duration = Duration::from_millis(100);

/// The behaviour of a guard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Manner {
    #[default]
    Honest,
    /// Its process does not run. Its state is kept and used again when it restarts.
    Absent,
    /// It answers, but never stops guests.
    Deaf,
    /// It stops guests later than it has promised.
    Hasty,
}

/// Clones share the same guard.
#[derive(Clone)]
pub struct SimGuard {
    state: Arc<Mutex<State>>,
    asked: Arc<Notify>,
}

struct State {
    begun: Instant,
    watch: Watch,
    manner: Manner,
    powered: bool,
    /// Whether its whole host is frozen, including the kernel.
    frozen: bool,
}

impl SimGuard {
    pub fn new() -> SimGuard {
        let watch = Watch::new(Terms::process());
        let state =
            State { begun: Instant::now(), watch, manner: Manner::Honest, powered: true, frozen: false };
        SimGuard { state: Arc::new(Mutex::new(state)), asked: Arc::default() }
    }

    /// Runs independently of the host's daemon.
    pub async fn run(self, here: Place, sim: SimContext) {
        loop {
            if self.state.lock().watch.armed_until().is_none() {
                self.asked.notified().await;
            }
            tokio::time::sleep(TICK).await;
            if self.strikes() {
                strike(here, &sim);
            }
        }
    }

    fn strikes(&self) -> bool {
        let state = self.state.lock();
        let able = state.powered && !state.frozen && matches!(state.manner, Manner::Honest | Manner::Hasty);
        able && state.watch.action(state.begun.elapsed()) == GuardAction::Strike
    }

    pub fn set(&self, manner: Manner) {
        let mut state = self.state.lock();
        if state.manner == Manner::Absent && manner != Manner::Absent {
            let left = state.watch.armed();
            state.watch = Watch::take_over(Terms::process(), left, state.begun.elapsed());
        }
        (state.manner, state.frozen) = (manner, false);
    }

    pub fn freeze(&self, frozen: bool) {
        self.state.lock().frozen = frozen;
    }

    /// Resets the guard. It loses its state when the host loses power.
    pub fn power(&self, on: bool) {
        let mut state = self.state.lock();
        (state.powered, state.frozen) = (on, false);
        state.watch = Watch::new(Terms::process());
    }
}

impl Default for SimGuard {
    fn default() -> Self {
        SimGuard::new()
    }
}

fn strike(here: Place, sim: &SimContext) {
    let guests = sim.guests.guests_on(&here.node());
    if guests.is_empty() {
        return;
    }
    sim.trace.say(format!("the guard of {here} strikes"));
    if sim.leases.lock().get(&here).is_some_and(|lease| lease.is_valid()) {
        sim.invariants.violated(
            Invariant::NoFalseFence,
            format!("the guard of {here} strikes, and {here} has a lease"),
        );
    }
    sim.guests.kill_guests(&here.node());
}

#[async_trait]
impl GuardPort for SimGuard {
    async fn ask(&self, ask: Ask) -> Result<Answer, GuardError> {
        let mut state = self.state.lock();
        if state.manner == Manner::Absent {
            return Err(GuardError("nobody listens".to_owned()));
        }
        let now = state.begun.elapsed();
        state.watch.take(ask, now);
        self.asked.notify_one();
        let mut answer = state.watch.answer(now);
        if state.manner == Manner::Hasty {
            answer.strike_after = Duration::ZERO;
            answer.adjustable = false;
        }
        Ok(answer)
    }

    fn now(&self) -> SinceBoot {
        self.state.lock().begun.elapsed()
    }
}
