//! Sends the heartbeats from a thread of its own, with its own runtime, its own connections and real-time priority. So
//! they are sent in time, whatever the rest of the daemon does and however busy the host is: a busy host must not look
//! like a dead one. After each acknowledged heartbeat, this thread also pets the host's guard.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio_util::sync::CancellationToken;

use crate::agent::heartbeat::{HEARTBEAT_INTERVAL, HeartbeatHandle, HeartbeatRunner, Heartbeats};
use crate::guard::GuardPort;
use crate::guard::petting::pet;
use crate::realtime;

/// The link's heartbeats must have their own connections, because a connection belongs to the runtime that has opened it.
pub struct HeartbeatThread {
    /// Its calls must not be bound to a runtime.
    pub guard: Arc<dyn GuardPort>,
}

impl HeartbeatRunner for HeartbeatThread {
    fn begin(&self, heartbeats: Heartbeats) -> HeartbeatHandle {
        let over = CancellationToken::new();
        let until = over.clone();
        let petting = pet(self.guard.clone(), heartbeats.lease.clone());
        let beating = async {
            tokio::join!(heartbeats.run(|| until_tick(SystemTime::now())), petting);
        };
        let begun = std::thread::Builder::new().name("heartbeats".to_owned()).spawn(move || {
            if let Err(error) = realtime::prefer_this_thread() {
                tracing::warn!(%error, "heartbeats have no real-time priority on this host");
            }
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    runtime.block_on(until.run_until_cancelled(beating));
                }
                Err(error) => tracing::error!(%error, "no heartbeats are sent"),
            }
        });
        if let Err(error) = begun {
            // Without heartbeats the lease expires, and nothing is started here.
            tracing::error!(%error, "no heartbeats are sent");
        }
        HeartbeatHandle::new(over.drop_guard())
    }
}

/// The time until the wall clock's next multiple of the interval. Hosts then send their heartbeats together, and the leader
/// wakes once for all of them. A wrong clock costs only that saving.
fn until_tick(now: SystemTime) -> Duration {
    let past = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() % HEARTBEAT_INTERVAL.as_nanos();
    HEARTBEAT_INTERVAL - Duration::from_nanos(past as u64)
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use parking_lot::Mutex;

    use super::*;
    use crate::agent::heartbeat::HeartbeatPayload;
    use crate::agent::incarnation::Incarnation;
    use crate::agent::lease::{LEASE, Lease};
    use crate::agent::tests::leader::Leader;
    use crate::agent::tests::{NoLoad, name};
    use crate::guard::{Answer, Armed, Ask, GuardError, STRIKE_AFTER, SinceBoot, Terms, Watch, since_boot};

    fn heartbeats(leader: &Leader, lease: &Lease) -> Heartbeats {
        Heartbeats {
            node: name("hv1"),
            session: 1,
            link: Arc::new(leader.link(&name("hv1"))),
            lease: lease.clone(),
            payload: Arc::new(parking_lot::Mutex::new(HeartbeatPayload::default())),
            load: Arc::new(NoLoad),
            incarnation: Incarnation::default(),
        }
    }

    /// A guard that decides like the real one.
    #[derive(Clone)]
    struct Port(Arc<Mutex<Watch>>);

    impl Port {
        fn new() -> Self {
            Port(Arc::new(Mutex::new(Watch::new(Terms::process()))))
        }

        fn armed(self) -> Self {
            let now = since_boot();
            self.0.lock().take(Ask::Arm(Armed { until: now + LEASE, strike_after: STRIKE_AFTER }), now);
            self
        }

        fn armed_until(&self) -> Option<SinceBoot> {
            self.0.lock().armed_until()
        }
    }

    #[async_trait]
    impl GuardPort for Port {
        async fn ask(&self, ask: Ask) -> Result<Answer, GuardError> {
            let mut watch = self.0.lock();
            watch.take(ask, since_boot());
            Ok(watch.answer(since_boot()))
        }

        fn now(&self) -> SinceBoot {
            since_boot()
        }
    }

    #[test]
    fn no_clock_delays_a_heartbeat_beyond_the_interval() {
        let at = |ms| until_tick(UNIX_EPOCH + Duration::from_millis(ms)).as_millis();
        assert_eq!([at(1_800_000_000_000), at(1_800_000_000_001), at(1_800_000_000_999)], [500, 499, 1]);
        assert_eq!(until_tick(UNIX_EPOCH - Duration::from_millis(1)), HEARTBEAT_INTERVAL);
    }

    /// The agent's whole runtime is blocked for longer than a lease lasts.
    #[tokio::test(flavor = "current_thread")]
    async fn a_daemon_that_computes_for_long_keeps_its_lease() {
        let (leader, lease) = (Leader::new(), Lease::default());
        leader.enrol(&name("hv1"));
        let beating = HeartbeatThread { guard: Arc::new(Port::new()) }.begin(heartbeats(&leader, &lease));
        std::thread::sleep(Duration::from_secs(4));
        assert!(lease.is_valid());
        drop(beating);
        std::thread::sleep(Duration::from_secs(4));
        assert!(!lease.is_valid(), "they end with the agent");
    }

    /// Nothing else pets the guard from the agent's runtime meanwhile.
    #[tokio::test(flavor = "current_thread")]
    async fn a_daemon_that_computes_for_long_keeps_its_guard_content() {
        let (leader, lease, port) = (Leader::new(), Lease::default(), Port::new().armed());
        leader.enrol(&name("hv1"));
        let _beating = HeartbeatThread { guard: Arc::new(port.clone()) }.begin(heartbeats(&leader, &lease));
        std::thread::sleep(Duration::from_secs(4));
        assert!(port.armed_until() > Some(since_boot()), "it knows of the lease");
        leader.cut("hv1");
        std::thread::sleep(Duration::from_secs(4));
        assert!(port.armed_until() < Some(since_boot()), "nobody pets it without an acknowledgement");
        leader.heal("hv1");
        std::thread::sleep(Duration::from_secs(4));
        assert!(port.armed_until() > Some(since_boot()));
        port.0.lock().take(Ask::Disarm, since_boot());
        std::thread::sleep(Duration::from_secs(2));
        assert_eq!(port.armed_until(), None, "and nobody arms it by petting it");
    }
}
