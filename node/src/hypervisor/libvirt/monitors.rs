//! Finds the emulators that do not answer on their monitors, and keeps requests from piling up behind them.
//!
//! libvirt does not say how long a request has waited while the guest has a job, such as a migration. So the time is measured here.
//! A request that waits can't be cancelled: it keeps a thread, one of the five requests that a connection may have, and one of
//! libvirtd's twenty workers.
//!
//! What must never happen here: a guest counts as hung because libvirtd hangs, or because of another guest.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::Uid;
use tokio::time::{Instant, sleep};
use virt::domain::Domain;
use virt::sys;

use super::connection::Connection;
use super::events::Notices;
use super::threads::{Terms, Threads};
use super::{Libvirt, counters, find};
use crate::hypervisor::{EmulatorState, GuestIo, HypervisorError};

const REQUEST: &str = "probe its guests";
const HUNG_AFTER: Duration = Duration::from_secs(15);
/// A query that takes longer keeps its connection, and the next guest gets a new one.
const QUERY: Terms = Terms { deadline: Duration::from_secs(2), changes: false, suspects: true };
/// A monitor that works is idle at some moment of this time.
pub(super) const BUSY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// libvirtd needs its other workers to end the guests.
const WAITING_QUERIES_MAX: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Monitor {
    /// A query would be sent at once.
    Idle,
    /// A request is waiting for the emulator.
    Busy,
    /// libvirt works on the guest without its emulator, or does not know it.
    Unavailable,
}

impl Monitor {
    /// Never waits for the emulator.
    pub fn of(domain: &Domain) -> Monitor {
        // SAFETY: the structure has only numbers, and the domain is alive.
        let state = unsafe {
            let mut info: sys::virDomainControlInfo = std::mem::zeroed();
            (sys::virDomainGetControlInfo(domain.as_ptr(), &mut info, 0) == 0).then_some(info.state)
        };
        match state {
            Some(sys::VIR_DOMAIN_CONTROL_OK) => Monitor::Idle,
            // During a job, the first stands for the second. Between its requests, the state is OK.
            Some(sys::VIR_DOMAIN_CONTROL_JOB | sys::VIR_DOMAIN_CONTROL_OCCUPIED) => Monitor::Busy,
            _ => Monitor::Unavailable,
        }
    }
}

#[derive(Default)]
struct Record {
    /// The monitor was busy whenever it was checked since then.
    busy_since: Option<Instant>,
    is_queried: bool,
    /// An answer that comes too late for its probe counts in the next one.
    answer: Option<GuestIo>,
}

type Records = Mutex<BTreeMap<Uid, Record>>;

pub(super) struct Monitors {
    threads: Threads,
    records: Arc<Records>,
}

impl Monitors {
    pub fn new(uri: String) -> Self {
        Monitors { threads: Threads::new(uri, Arc::new(Notices::new())), records: Arc::default() }
    }

    fn is_hung(&self, uid: Uid) -> bool {
        let since = self.records.lock().get(&uid).and_then(|record| record.busy_since);
        since.is_some_and(|since| since.elapsed() >= HUNG_AFTER)
    }

    /// libvirt passes no query to an `arriving` guest, so only its own requests show that one hangs.
    pub async fn probe(
        &self,
        guests: &BTreeSet<Uid>,
        arriving: &HashSet<Uid>,
    ) -> Result<BTreeMap<Uid, EmulatorState>, HypervisorError> {
        self.records.lock().retain(|uid, record| record.is_queried || guests.contains(uid));
        let mut busy = self.check_all(guests, arriving).await?;
        let deadline = Instant::now() + BUSY_TIMEOUT;
        while !busy.is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            busy = self.check_all(&busy, arriving).await?;
        }
        let state = |uid: Uid| {
            let answer = self.records.lock().get_mut(&uid)?.answer.take();
            let silence = if self.is_hung(uid) { EmulatorState::Hung } else { EmulatorState::Silent };
            answer.map(EmulatorState::Answers).or(busy.contains(&uid).then_some(silence))
        };
        Ok(guests.iter().filter_map(|uid| Some((*uid, state(*uid)?))).collect())
    }

    /// Returns the guests whose monitors are busy.
    async fn check_all(
        &self,
        guests: &BTreeSet<Uid>,
        arriving: &HashSet<Uid>,
    ) -> Result<BTreeSet<Uid>, HypervisorError> {
        let mut busy = BTreeSet::new();
        for uid in guests.iter().copied() {
            let records = self.records.clone();
            let takes_queries = !arriving.contains(&uid);
            let query = move |c: &Arc<Connection>| Ok(check(&records, uid, &find(c, uid)?, takes_queries));
            let monitor = match self.threads.run(REQUEST, QUERY, query).await {
                Ok(monitor) => monitor,
                Err(HypervisorError::NoSuchGuest { .. }) => Monitor::Unavailable,
                // This fails too if the cause is libvirtd.
                Err(_) => {
                    let terms = Terms { suspects: false, ..QUERY };
                    self.threads.run(REQUEST, terms, move |c| Ok(monitor_of(c, uid))).await?
                }
            };
            if monitor == Monitor::Busy {
                busy.insert(uid);
            }
        }
        Ok(busy)
    }
}

fn monitor_of(connection: &Connection, uid: Uid) -> Monitor {
    find(connection, uid).map_or(Monitor::Unavailable, |domain| Monitor::of(&domain))
}

/// Queries the emulator if its monitor is idle.
fn check(records: &Records, uid: Uid, domain: &Domain, takes_queries: bool) -> Monitor {
    let monitor = Monitor::of(domain);
    {
        let mut records = records.lock();
        let has_room = records.values().filter(|record| record.is_queried).count() < WAITING_QUERIES_MAX;
        let record = records.entry(uid).or_default();
        record.busy_since =
            (monitor == Monitor::Busy).then(|| record.busy_since.unwrap_or_else(Instant::now));
        if monitor != Monitor::Idle || record.is_queried || !has_room || !takes_queries {
            return monitor;
        }
        record.is_queried = true;
        record.busy_since = Some(Instant::now());
    }
    let answer = Some(counters::io(domain));
    records.lock().insert(uid, Record { answer, ..Record::default() });
    monitor
}

impl Libvirt {
    /// Waits until the guest's monitor is free for a request, without keeping a thread. For requests that are repeated often.
    pub(super) async fn await_monitor(
        &self,
        request: &'static str,
        uid: Uid,
        timeout: Duration,
    ) -> Result<(), HypervisorError> {
        let deadline = Instant::now() + timeout;
        let terms = Terms { suspects: false, ..self.terms(timeout, false) };
        while self.threads.run(request, terms, move |c| Ok(monitor_of(c, uid))).await? == Monitor::Busy {
            if Instant::now() >= deadline || self.monitors.is_hung(uid) {
                return Err(HypervisorError::Deadline { request, seconds: timeout.as_secs() });
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
