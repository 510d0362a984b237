//! The leader's requests to the BMCs of nodes that are being fenced. They run in the background, because a
//! BMC may be slow. This state may be lost at any moment: a new leader sends its own requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::bmc::Bmc;
use pvc_model::command::PowerReport;
use pvc_model::fence::{DAEMON_PATIENCE, distrust};
use pvc_model::{Command, Name, Node, World};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::super::super::leader_context::LeaderContext;
use super::super::super::power::{BmcAccess, PowerError, PowerState, Switched};
use super::super::ACTOR;
use super::reading::Reading;

/// A BMC that failed is asked again after this time.
const AGAIN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Look,
    Off,
    On,
}

/// The state of the requests for one fence.
struct Asked {
    epoch: u64,
    bmc: Bmc,
    last_order: Order,
    /// A request in progress, and how long to wait for its answer.
    pending: Option<(Order, Instant)>,
    /// The fence has asked to power off, and for nothing else since. That order may have waited for a reading, or have failed.
    wants_off: bool,
    again: Instant,
    failure: Option<String>,
    /// From when an order to power off may be repeated. None: the BMC has not answered since its last failure.
    repeat_from: Option<Instant>,
    reading: Reading,
    powered_on: bool,
}

/// Collects the answers of BMC calls.
#[derive(Default)]
struct Answers {
    waiting: Mutex<Vec<Answer>>,
    told: Notify,
}

struct Answer {
    access: BmcAccess,
    epoch: u64,
    order: Order,
    began: Instant,
    result: Result<PowerState, PowerError>,
}

pub(super) struct Bmcs<S> {
    coordinator: S,
    asked: BTreeMap<Name, Asked>,
    calls: JoinSet<()>,
    answers: Arc<Answers>,
}

impl<S: LeaderContext> Bmcs<S> {
    pub fn new(coordinator: S) -> Self {
        Bmcs { coordinator, asked: BTreeMap::new(), calls: JoinSet::new(), answers: Arc::default() }
    }

    /// Sends an order to the BMC, unless a request is in progress or was answered a moment ago.
    pub fn ask(&mut self, access: BmcAccess, epoch: u64, order: Order) {
        let now = Instant::now();
        let fresh = || Asked {
            epoch,
            bmc: access.bmc.clone(),
            last_order: order,
            pending: None,
            wants_off: false,
            again: now,
            failure: None,
            repeat_from: Some(now),
            reading: Reading::NotOff,
            powered_on: false,
        };
        let asked = self.asked.entry(access.node.clone()).or_insert_with(fresh);
        let may_strike = matches!(asked.pending, Some((Order::Off, _)));
        if asked.epoch != epoch || asked.bmc != access.bmc && !may_strike {
            *asked = fresh();
        }
        let is_too_soon = asked.last_order == order && asked.again > now;
        asked.wants_off = order == Order::Off;
        if asked.pending.is_some_and(|(_, until)| until > now) || is_too_soon {
            return;
        }
        asked.last_order = order;
        asked.pending = Some((order, now + access.switch_limit() + AGAIN));
        let coordinator = self.coordinator.clone();
        let answers = self.answers.clone();
        while self.calls.try_join_next().is_some() {}
        self.calls.spawn(async move {
            let permit = || is_permitted(&coordinator, &access, epoch, order);
            let mut switched = Switched::Otherwise;
            let result = if order == Order::Look {
                coordinator.power().status(&access).await
            } else {
                let to = if order == Order::Off { PowerState::Off } else { PowerState::On };
                coordinator
                    .power()
                    .switch(&access, to, &permit)
                    .await
                    .inspect(|how| switched = *how)
                    .map(|_| to)
            };
            answers.waiting.lock().push(Answer { access: access.clone(), epoch, order, began: now, result });
            answers.told.notify_one();
            // The host was silent before, so only the identities show whose power this was.
            if switched == Switched::ByOrder && access.is_verified(&coordinator.world()) {
                let proven = PowerReport::Proven { node: access.node, bmc: access.bmc.into() };
                if let Err(error) = coordinator.submit(Command::ReportPower(proven), ACTOR, None).await {
                    tracing::debug!(%error, "could not record that a fence has worked");
                }
            }
        });
    }

    /// For a host that is fenced already. It may come back together with its BMC, so it first gets time to be heard.
    pub fn repeat_off(&mut self, access: BmcAccess, epoch: u64) {
        let node = access.node.clone();
        let from = self.asked.get(&node).and_then(|asked| asked.repeat_from);
        let is_due = from.is_some_and(|from| from <= Instant::now());
        self.ask(access, epoch, if is_due { Order::Off } else { Order::Look });
        if let Some(asked) = self.asked.get_mut(&node) {
            asked.wants_off = true;
        }
    }

    /// Processes the BMCs' answers.
    pub fn hear(&mut self) {
        let answers = std::mem::take(&mut *self.answers.waiting.lock());
        for Answer { access: BmcAccess { node, bmc }, epoch, order, began, result } in answers {
            let Some(asked) =
                self.asked.get_mut(&node).filter(|asked| asked.epoch == epoch && asked.bmc == bmc)
            else {
                continue;
            };
            asked.pending = None;
            asked.again = Instant::now() + AGAIN;
            asked.failure = None;
            asked.reading = asked.reading.answered(result == Ok(PowerState::Off), began, Instant::now());
            match result {
                Ok(PowerState::On) if order == Order::On => asked.powered_on = true,
                Ok(_) => asked.repeat_from = asked.repeat_from.or(Some(Instant::now() + DAEMON_PATIENCE)),
                Err(PowerError::Withdrawn) => {}
                Err(error) => {
                    tracing::warn!(%node, %error, ?order, "its BMC did not carry out the power command");
                    asked.failure = Some(error.to_string());
                    asked.repeat_from = None;
                }
            }
        }
    }

    /// Compares the readings with what else the leader knows. `quiet_for`: since the host's last sign of life.
    pub fn reading(&mut self, node: &Node, epoch: u64, quiet_for: Duration) -> Reading {
        let is_current =
            |asked: &&mut Asked| asked.epoch == epoch && node.spec.bmc.as_ref() == Some(&asked.bmc);
        let Some(asked) = self.asked.get_mut(&node.meta.name).filter(is_current) else {
            return Reading::NotOff;
        };
        asked.reading = asked.reading.compared(quiet_for, Instant::now());
        asked.reading
    }

    /// Whether an order to switch the node off may still be carried out.
    pub fn may_strike(&self, node: &Name) -> bool {
        let pending = self.asked.get(node).and_then(|asked| asked.pending);
        pending.is_some_and(|(order, until)| order == Order::Off && until > Instant::now())
    }

    pub fn wants_off(&self, node: &Name, epoch: u64) -> bool {
        self.asked.get(node).is_some_and(|asked| asked.epoch == epoch && asked.wants_off)
    }

    pub fn forget_off(&mut self, node: &Name) {
        if let Some(asked) = self.asked.get_mut(node) {
            asked.wants_off = false;
        }
    }

    /// Whether the power was read as off for this fence, and the node was not switched on again.
    pub fn is_off(&self, node: &Name, epoch: u64) -> bool {
        self.asked.get(node).is_some_and(|asked| {
            asked.epoch == epoch && asked.reading != Reading::NotOff && !asked.powered_on
        })
    }

    pub fn has_powered_on(&self, node: &Name, epoch: u64) -> bool {
        self.asked.get(node).is_some_and(|asked| asked.epoch == epoch && asked.powered_on)
    }

    /// Why the BMC's last request failed.
    pub fn failure(&self, node: &Name) -> Option<String> {
        self.asked.get(node).and_then(|asked| asked.failure.clone())
    }

    /// Removes the state of nodes without a fence.
    pub fn retain(&mut self, world: &World) {
        self.asked.retain(|name, _| world.nodes.get(name).is_some_and(|node| node.status.fence.is_some()));
    }

    /// Resolves when a BMC has answered.
    pub async fn told(&self) {
        self.answers.told.notified().await;
    }
}

/// Asked directly before each order, which may be sent long after it was decided.
fn is_permitted(leader: &impl LeaderContext, access: &BmcAccess, epoch: u64, order: Order) -> bool {
    let world = leader.world();
    let is_trusted = world.nodes.get(&access.node).is_some_and(|node| distrust(&world, node).is_none());
    access.is_current(&world)
        && match order {
            Order::On => super::may_power_on(leader, &access.node),
            Order::Off | Order::Look => is_trusted && super::may_cut_off(leader, &access.node, epoch),
        }
}
