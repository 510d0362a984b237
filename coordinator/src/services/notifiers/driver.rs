//! Sends the notifications. A message is queued in the store first, and removed when it was accepted. So a new leader may send it
//! again, but none is lost. Without a quorum, one coordinator sends by itself.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::command::NotifierCommand;
use pvc_model::fault::Severity;
use pvc_model::incident::{Incident, IncidentKind};
use pvc_model::node::NodeRole;
use pvc_model::notifier::{Item, Notifier, NotifierKind};
use pvc_model::{Command, Name, Timestamp, Uid, World};
use tokio::time::{Instant, sleep};

use super::delivery::{QUORUM, deliver, deliver_by, deliver_queued, problem, takes_single_items};
use crate::core::controllers::{ACTOR, Blocker, Controller, Jobs, Outcome};
use crate::outside::OutsideError;
use crate::services::quorum::{Outage, STALLED};
use crate::services::shared::Shared;

const TICK: Duration = Duration::from_secs(1);
/// News are collected for this long, so that one cause is one message.
const GATHER_FOR: Duration = Duration::from_secs(5);
/// A message waits at most so long for the VMs of a dead host.
const UNFOLD_FOR: Duration = Duration::from_secs(18);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// So many failures in a row are a fault.
const FAILURES_MAX: u32 = 3;
const HEARTBEAT_EVERY: Duration = Duration::from_secs(60);
const NO_QUORUM_AFTER: Duration = Duration::from_secs(20);
/// A coordinator whose network is back finds the others within this time.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A notifier that is added again under its name gets new jobs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    name: Name,
    uid: Uid,
}

fn keys(world: &World) -> impl Iterator<Item = Key> {
    world.notifiers.values().map(|notifier| Key { name: notifier.meta.name.clone(), uid: notifier.meta.uid })
}

pub(in crate::services) struct Notifications {
    shared: Shared,
    gathering: Jobs<Key>,
    sending: Jobs<Key>,
}

impl Notifications {
    pub fn new(shared: Shared) -> Self {
        Notifications { shared, gathering: Jobs::default(), sending: Jobs::default() }
    }
}

#[async_trait]
impl Controller for Notifications {
    const NAME: &'static str = "notifications";
    const READS: &'static [Collection] = &[Collection::Notifiers];

    async fn reconcile(&mut self) -> Outcome {
        let world = self.shared.core.world();
        let shared = &self.shared;
        let gathered = self
            .gathering
            .keep(keys(&world), |key, blocker| keep_gathering(shared.clone(), key.name.clone(), blocker));
        let sent = self
            .sending
            .keep(keys(&world), |key, blocker| keep_sending(shared.clone(), key.name.clone(), blocker));
        if gathered == Outcome::Settled { sent } else { gathered }
    }

    fn timer(&self) -> Option<Duration> {
        self.sending.timer()
    }
}

/// Runs on every coordinator, until the server shuts down. Without a quorum there is no leader, and so no controller.
pub async fn warn_of_lost_quorum(shared: Shared) {
    let mut jobs = Jobs::default();
    let mut changes = shared.core.changes_of(Collection::Notifiers);
    loop {
        jobs.keep(keys(&shared.core.world()), |key, _| {
            let shared = shared.clone();
            let name = key.name.clone();
            async move {
                tokio::join!(keep_warning(&shared, &name), keep_warning_of_stall(&shared, &name));
            }
        });
        if !matches!(shared.closing.run_until_cancelled(changes.changed()).await, Some(Ok(()))) {
            return;
        }
    }
}

/// A later pass repeats what has failed.
async fn submit(shared: &Shared, name: &Name, command: NotifierCommand, blocker: &Blocker) {
    let command = Command::Notifier { name: name.clone(), command: command.into() };
    blocker.note(&shared.core.submit(command, ACTOR, None).await);
}

fn find(shared: &Shared, name: &Name) -> Option<std::sync::Arc<Notifier>> {
    shared.core.world().notifiers.get(name).cloned()
}

async fn keep_gathering(shared: Shared, name: Name, blocker: Blocker) {
    let mut since = None::<Instant>;
    loop {
        sleep(TICK).await;
        let notifier = find(&shared, &name);
        let news = notifier.as_ref().map(|notifier| notifier.news(&shared.core.world(), shared.wall_now()));
        let Some(news) = news.filter(|news| !news.items.is_empty()) else {
            since = None;
            blocker.clear();
            continue;
        };
        if since.get_or_insert_with(Instant::now).elapsed()
            >= if news.is_early { UNFOLD_FOR } else { GATHER_FOR }
        {
            let is_single = notifier.is_some_and(|notifier| takes_single_items(&shared, &notifier));
            let command = if is_single { NotifierCommand::GatherOne } else { NotifierCommand::Gather };
            submit(&shared, &name, command, &blocker).await;
            // The items that are left have waited already.
            since = since.filter(|_| is_single);
        }
    }
}

async fn keep_sending(shared: Shared, name: Name, blocker: Blocker) {
    let mut failures = 0;
    let mut pause = TICK / 2;
    // Each failure gives the turn to the next coordinator, which may have a better way to the server.
    let mut turn = 0;
    loop {
        sleep(std::mem::replace(&mut pause, TICK / 2)).await;
        let Some(notifier) = find(&shared, &name) else { continue };
        let numbers: Vec<u64> = match notifier.spec.kind {
            // A deposed leader must not say that all is well.
            NotifierKind::Heartbeat => {
                let is_well = shared.core.store().in_contact() && !is_stalled(&shared);
                Vec::from_iter(is_well.then_some(0))
            }
            _ => notifier.status.queue.iter().map(|message| message.number).collect(),
        };
        let Some(sent) = send_first_accepted(&shared, &notifier, &numbers, turn).await else { continue };
        failures = if sent.is_ok() { 0 } else { failures + 1 };
        match sent {
            // An idle cluster commits nothing.
            Ok(0) if notifier.status.problem.is_empty() => {
                blocker.clear();
                pause = HEARTBEAT_EVERY;
            }
            Ok(number) => submit(&shared, &name, NotifierCommand::Delivered { number }, &blocker).await,
            Err(error) => {
                if matches!(error, OutsideError::Content(_)) {
                    submit(&shared, &name, NotifierCommand::Refused, &blocker).await;
                }
                let problem = problem(error);
                tracing::warn!(notifier = %name, problem, "a notification was not delivered");
                if failures >= FAILURES_MAX && notifier.status.problem.is_empty() {
                    submit(&shared, &name, NotifierCommand::Failed { problem }, &blocker).await;
                }
                turn += 1;
                pause = PAUSE_MAX.min(TICK * (1 << failures.min(8)));
            }
        }
    }
}

/// Passes over the messages that the server refuses for their content. Returns the number of the one that it has accepted. None: there
/// is no message.
async fn send_first_accepted(
    shared: &Shared,
    notifier: &Notifier,
    numbers: &[u64],
    turn: usize,
) -> Option<Result<u64, OutsideError>> {
    let world = shared.core.world();
    let others = world.nodes.values().filter(|node| {
        node.spec.role == NodeRole::Coordinator && node.is_reachable() && node.meta.name != shared.node
    });
    let senders: Vec<_> = [None].into_iter().chain(others.map(Some)).collect();
    let mut refusal = None;
    for &number in numbers {
        let sent = match senders[turn % senders.len()] {
            Some(other) => deliver_by(shared, other, notifier, number).await,
            None => deliver_queued(shared, notifier, number).await,
        };
        match sent {
            Err(error @ OutsideError::Content(_)) => refusal = Some(Err(error)),
            Ok(()) if refusal.is_some() => {
                tracing::warn!(notifier = %notifier.meta.name, before = number, "messages that the server has refused are dropped");
                return Some(Ok(number));
            }
            sent => return Some(sent.map(|()| number)),
        }
    }
    refusal
}

/// The outage of the quorum, if this coordinator is the one to announce it.
fn own_outage(shared: &Shared) -> Option<Outage> {
    let is_first = |outage: &Outage| outage.present.first().is_none_or(|other| shared.node < *other);
    shared.quorum.outage(shared).filter(|outage| is_first(outage) && !outage.others_have_leader)
}

async fn keep_warning(shared: &Shared, name: &Name) {
    let mut announced = None;
    loop {
        sleep(TICK).await;
        let notifier = find(shared, name).filter(|notifier| notifier.spec.kind != NotifierKind::Heartbeat);
        let Some(notifier) = notifier else { continue };
        let item = match announced {
            Some(since) if shared.core.store().in_contact() => {
                let end = end_of_outage(shared, since).await;
                announced = announced.filter(|_| end.is_some());
                end
            }
            _ => start_of_outage(shared, &notifier, announced).await,
        };
        let Some(item) = item else { continue };
        let id = format!("quorum-{}", item.time.0);
        match deliver(shared, &notifier, &id, std::slice::from_ref(&item), 0).await {
            Ok(()) => announced = (!item.ended).then_some(item.time),
            Err(error) => {
                tracing::warn!(notifier = %name, problem = problem(error), "news of the quorum was not delivered");
            }
        }
    }
}

fn is_stalled(shared: &Shared) -> bool {
    shared.core.leading().is_some() && shared.core.store().status().borrow().is_stalled()
}

/// No fault can be stored during a stall, so the leader sends the message itself.
async fn keep_warning_of_stall(shared: &Shared, name: &Name) {
    // The last entry that was applied before the stall that was announced.
    let mut announced = None::<u64>;
    loop {
        sleep(TICK).await;
        let has_stalled = is_stalled(shared) && shared.core.store().in_contact();
        let applied = shared.core.store().status().borrow().applied;
        let notifier = find(shared, name).filter(|notifier| notifier.spec.kind != NotifierKind::Heartbeat);
        let is_news = announced.map_or(has_stalled, |before| applied > before);
        let Some(notifier) = notifier.filter(|_| is_news) else { continue };
        let item = stall_item(shared, announced.is_some());
        let id = format!("stall-{applied}-{}", item.ended);
        match deliver(shared, &notifier, &id, std::slice::from_ref(&item), 0).await {
            Ok(()) => announced = (!item.ended).then_some(applied),
            Err(error) => {
                tracing::warn!(notifier = %name, problem = problem(error), "news of a stall was not delivered");
            }
        }
    }
}

fn stall_item(shared: &Shared, ended: bool) -> Item {
    let title = if ended {
        "The cluster stores changes again".to_owned()
    } else {
        format!("Action needed: {STALLED}")
    };
    let help = "Until that is repaired, no VM is recovered. `pvc status --verbose` shows the coordinators.";
    Item {
        name: "stall".to_owned(),
        severity: Severity::Critical,
        ended,
        time: shared.wall_now(),
        title,
        text: if ended { String::new() } else { help.to_owned() },
    }
}

async fn start_of_outage(shared: &Shared, notifier: &Notifier, announced: Option<Timestamp>) -> Option<Item> {
    own_outage(shared).filter(|outage| {
        outage.seen_for >= NO_QUORUM_AFTER - REJOIN_TIMEOUT && announced != Some(outage.since)
    })?;
    // A host that was cut off reaches the server again before it has found the others, which may have kept their quorum.
    let proxy = if notifier.spec.kind == NotifierKind::Mail { "" } else { &notifier.spec.proxy };
    if !shared.outside.connects(&notifier.spec.server, proxy).await {
        return None;
    }
    sleep(REJOIN_TIMEOUT).await;
    let outage = own_outage(shared)?;
    let mut text = outage.help().to_owned();
    if outage.present.is_empty() {
        text = format!("If only {} is cut off, the others go on. Otherwise {text}", shared.node);
    }
    let title = outage.message(&shared.node);
    Some(Item {
        name: QUORUM.to_owned(),
        severity: Severity::Critical,
        ended: false,
        time: outage.since,
        title,
        text,
    })
}

/// None: the leader has recorded the outage as an incident, and announces its end.
async fn end_of_outage(shared: &Shared, since: Timestamp) -> Option<Item> {
    sleep(REJOIN_TIMEOUT).await;
    let world = shared.core.world();
    let is_recorded =
        |incident: &Incident| incident.kind == IncidentKind::Quorum && incident.ended > Some(since);
    (!world.incidents.values().any(|incident| is_recorded(incident))).then(|| Item {
        name: QUORUM.to_owned(),
        severity: Severity::Critical,
        ended: true,
        time: shared.wall_now(),
        title: format!("{} has a quorum again", shared.node),
        text: "The cluster has recorded no outage of its quorum.".to_owned(),
    })
}
