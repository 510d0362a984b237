//! Fences by Ceph: a silent host may write to no disk any more, whatever it does. Also keeps Ceph's blocklist as the fences need
//! it. Requests run in the background. This state may be lost at any moment: a new leader asks Ceph what earlier ones have done.
//!
//! What must never happen here: two requests about one node run at the same time, so that an unblocking overtakes a later block.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::ceph::{addresses_to_unblock, client_addresses, is_unreachable, why_not_blockable};
use pvc_model::fence::ProofKind;
use pvc_model::{Command, Name, Node, Timestamp, World};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::super::super::ceph::{BlockedBy, Blocklist, Ceph, CephError};
use super::super::super::leader_context::LeaderContext;
use super::super::{Finding, fault_name};

const FAULT: &str = "blocklist";
/// Ceph is asked again after this time.
const AGAIN: Duration = Duration::from_secs(1);
/// How often the whole blocklist is compared with the fences.
const LIST_EVERY: Duration = Duration::from_secs(3);
/// After this time a request counts as lost. Normally each ends much sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// An OSD ends itself if it is marked down more than five times in this period (`osd_max_markdown_count`).
const MARKDOWN_PERIOD: Duration = Duration::from_secs(600);
const MARKDOWNS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// Only find out whether the host is blocked.
    Look,
    Block,
    Free,
}

/// How many of a node's addresses are blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blocked {
    No,
    Partly,
    Fully,
}

/// What an answer is about. It says nothing about a later fence or other addresses.
#[derive(Clone, PartialEq, Eq)]
struct Target {
    epoch: u64,
    addresses: BTreeSet<IpAddr>,
}

impl Target {
    fn of(world: &World, node: &Node) -> Self {
        Target { epoch: node.status.fences, addresses: client_addresses(world, node) }
    }
}

/// The last request about a node.
struct Request {
    target: Target,
    order: Order,
    /// None: it is under way.
    answer: Option<(Result<Blocked, CephError>, Instant)>,
    /// Why Ceph has refused the last request that it answered.
    refusal: Option<String>,
}

#[derive(Default)]
struct Answers {
    waiting: Mutex<Vec<(Name, Result<Blocked, CephError>)>>,
    /// With the time at which it was requested.
    list: Mutex<Option<(Blocklist, Instant)>>,
    told: Notify,
}

pub(super) struct Blocks<S> {
    coordinator: S,
    requests: BTreeMap<Name, Request>,
    calls: JoinSet<()>,
    listing: JoinSet<()>,
    list_at: Instant,
    /// When each node's OSDs were marked down before its fence delay was over.
    marked_down: BTreeMap<Name, Vec<Instant>>,
    answers: Arc<Answers>,
}

impl<S: LeaderContext> Blocks<S> {
    pub fn new(coordinator: S) -> Self {
        Blocks {
            coordinator,
            requests: BTreeMap::new(),
            calls: JoinSet::new(),
            listing: JoinSet::new(),
            list_at: Instant::now(),
            marked_down: BTreeMap::new(),
            answers: Arc::default(),
        }
    }

    /// Sends an order, unless one is under way or was answered a moment ago.
    pub fn ask(&mut self, world: &World, node: &Node, order: Order) {
        let (name, target) = (node.meta.name.clone(), Target::of(world, node));
        let last = self.requests.get(&name);
        if last.is_some_and(|last| {
            last.answer.as_ref().is_none_or(|(_, at)| last.target == target && at.elapsed() < AGAIN)
        }) {
            return;
        }
        let refusal = last.and_then(|last| last.refusal.clone());
        self.requests.insert(name.clone(), Request { target, order, answer: None, refusal });
        let (coordinator, answers) = (self.coordinator.clone(), self.answers.clone());
        let (world, node) = (world.clone(), node.clone());
        while self.calls.try_join_next().is_some() {}
        self.calls.spawn(async move {
            let answer = timeout(CALL_TIMEOUT, send(&coordinator, &world, &node, order)).await;
            let answer =
                answer.unwrap_or_else(|late| Err(CephError::Unreachable { detail: late.to_string() }));
            answers.waiting.lock().push((name, answer));
            answers.told.notify_one();
        });
    }

    /// Lets the guests of other hosts go on without the node's OSDs. One that lives announces itself again.
    pub fn mark_osds_down(&mut self, world: &World, node: &Name) {
        let times = self.marked_down.entry(node.clone()).or_default();
        times.retain(|time| time.elapsed() < MARKDOWN_PERIOD);
        if times.len() >= MARKDOWNS_MAX {
            return;
        }
        times.push(Instant::now());
        let coordinator = self.coordinator.clone();
        let world = world.clone();
        let node = node.clone();
        while self.calls.try_join_next().is_some() {}
        self.calls.spawn(async move {
            let Some(ceph) = Ceph::of(coordinator.ceph(), &world) else { return };
            if let Err(error) = ceph.mark_osds_down(&node).await {
                tracing::warn!(%node, %error, "the OSDs of a silent host still count as alive");
            }
        });
    }

    /// Processes Ceph's answers.
    pub fn hear(&mut self) {
        let answers = std::mem::take(&mut *self.answers.waiting.lock());
        for (node, answer) in answers {
            let Some(request) = self.requests.get_mut(&node) else { continue };
            if let Err(error) = &answer {
                tracing::warn!(%node, %error, order = ?request.order, "Ceph did not carry out a request about this node");
            }
            request.refusal = match &answer {
                Err(CephError::Refused { detail }) => Some(detail.clone()),
                _ => None,
            };
            request.answer = Some((answer, Instant::now()));
        }
    }

    /// None: it is not known, or may change at any moment. A request that failed may have been carried out.
    pub fn blocked(&self, world: &World, node: &Node) -> Option<Blocked> {
        let request =
            self.requests.get(&node.meta.name).filter(|last| last.target == Target::of(world, node))?;
        request.answer.as_ref()?.0.as_ref().ok().copied()
    }

    /// Repairs the blocklist from time to time. Returns the faults to raise and to clear.
    pub fn reconcile(&mut self, world: &World) -> Vec<Command> {
        self.requests.retain(|name, request| world.nodes.contains_key(name) || request.answer.is_none());
        let mut commands = Vec::new();
        let mut standing = BTreeSet::new();
        if world.ceph().is_some() {
            let Some((list, listed_at)) = self.next_list(world) else { return self.delayed_returns(world) };
            for (name, node) in &world.nodes {
                let answer = self.requests.get(name).map(|last| (&last.answer, last.refusal.is_some()));
                let is_outdated = answer.is_some_and(|(answer, refused)| {
                    !refused && answer.as_ref().is_none_or(|(_, at)| *at >= listed_at)
                });
                let fault = fault_name(FAULT, name);
                if !is_outdated {
                    let Some((message, help)) = self.repair(world, node, &list) else { continue };
                    if world.faults.get(&fault).is_none_or(|stands| stands.message != message) {
                        commands.push(Command::RaiseFault {
                            name: fault.clone(),
                            subject: format!("node/{name}"),
                            message,
                            help,
                            affected: [].into(),
                        });
                    }
                }
                standing.insert(fault);
            }
        }
        let stale =
            |fault: &&Name| fault.as_str().split('.').next() == Some(FAULT) && !standing.contains(*fault);
        commands
            .extend(world.faults.keys().filter(stale).map(|name| Command::ClearFault { name: name.clone() }));
        commands
    }

    /// The faults of fenced hosts that are back, but wait for Ceph. It may still block them.
    fn delayed_returns(&self, world: &World) -> Vec<Command> {
        let waits = |(name, request): &(&Name, &Request)| {
            let is_back = world.nodes.get(*name).is_some_and(|node| node.is_fenced() && node.is_reachable());
            is_back && request.order == Order::Free && is_unreachable(world)
        };
        let finding = |(name, _): (&Name, &Request)| {
            let message = format!("node {name} is back, but takes no VMs until Ceph answers and unblocks it");
            Finding::new(fault_name(FAULT, name), format!("node/{name}"), message, "pvc storage status")
        };
        self.requests.iter().filter(waits).flat_map(|request| finding(request).raise(world)).collect()
    }

    /// Returns each list once, and requests the next one when it is due.
    fn next_list(&mut self, world: &World) -> Option<(Blocklist, Instant)> {
        let now = Instant::now();
        while self.listing.try_join_next().is_some() {}
        if self.listing.is_empty() && now >= self.list_at {
            self.list_at = now + LIST_EVERY;
            let (coordinator, answers, world) =
                (self.coordinator.clone(), self.answers.clone(), world.clone());
            self.listing.spawn(async move {
                let Some(ceph) = Ceph::of(coordinator.ceph(), &world) else { return };
                // A Ceph that does not answer has a fault of its own.
                let Ok(list) = ceph.blocklist().await else { return };
                *answers.list.lock() = Some((list, now));
                answers.told.notify_one();
            });
        }
        self.answers.list.lock().take()
    }

    /// Adds what the node's fence lacks, or removes what is left of an earlier one. Returns what needs a person: message and help.
    fn repair(&mut self, world: &World, node: &Node, list: &Blocklist) -> Option<(String, String)> {
        let (name, addresses) = (&node.meta.name, client_addresses(world, node));
        let refused = self.requests.get(name).and_then(|last| {
            let verb = if last.order == Order::Free { "unblock" } else { "block" };
            let message = format!("Ceph refuses to {verb} node {name}: {}", last.refusal.as_ref()?);
            Some((
                message,
                "give PVC's Ceph user the monitor cap 'allow command \"osd blocklist\"'".to_owned(),
            ))
        });
        if node.is_denied_lease() {
            let proof = node.status.fence.as_ref().and_then(|fence| fence.proof.as_ref());
            let lacks = addresses.iter().any(|address| list.get(address) != Some(&BlockedBy::Pvc));
            if lacks
                && proof.is_some_and(|proof| proof.kind == ProofKind::Storage)
                && !self.coordinator.heartbeats().runs_no_guest(node)
                && self.coordinator.quorum_acked()
            {
                self.ask(world, node, Order::Block);
            }
            return refused;
        }
        let Some((address, by)) = addresses.iter().find_map(|address| list.get_key_value(address)) else {
            let why = why_not_blockable(world, node).filter(|_| !addresses.is_empty())?;
            let help = "give each host an address of its own towards Ceph, without NAT";
            return Some((format!("Ceph can't fence node {name}: {why}"), help.to_owned()));
        };
        let (why, help) = match by {
            BlockedBy::Other => (
                "no fence of this release made the entry",
                format!("if it is not needed: ceph osd blocklist rm {address}"),
            ),
            BlockedBy::Pvc if !addresses_to_unblock(world, node).contains(address) => (
                "a fenced node has the same address",
                "when that host is off for good: pvc node remove".to_owned(),
            ),
            BlockedBy::Pvc if self.coordinator.heartbeats().runs_no_guest(node) => {
                self.ask(world, node, Order::Free);
                return refused;
            }
            BlockedBy::Pvc => (
                "guests of an earlier fence may still run there",
                format!("the entry goes when {name} runs no VM: stop them"),
            ),
        };
        Some((format!("Ceph blocks node {name} at {address}: {why}"), help))
    }

    /// Resolves when Ceph has answered.
    pub async fn told(&self) {
        self.answers.told.notified().await;
    }
}

async fn send(
    leader: &impl LeaderContext,
    world: &World,
    node: &Node,
    order: Order,
) -> Result<Blocked, CephError> {
    let Some(ceph) = Ceph::of(leader.ceph(), world) else { return Ok(Blocked::No) };
    let (name, addresses) = (&node.meta.name, client_addresses(world, node));
    match order {
        Order::Look => {
            let list = ceph.blocklist().await?;
            Ok(match addresses.iter().filter(|address| list.contains_key(address)).count() {
                0 => Blocked::No,
                count if count < addresses.len() => Blocked::Partly,
                _ => Blocked::Fully,
            })
        }
        Order::Block => {
            ceph.block(&addresses, Timestamp(leader.environment().wall_now_ms())).await?;
            if let Err(error) = ceph.mark_osds_down(name).await {
                tracing::warn!(%name, %error, "the OSDs of a fenced host still count as alive");
            }
            Ok(Blocked::Fully)
        }
        Order::Free => {
            let list = ceph.blocklist().await?;
            for address in addresses_to_unblock(world, node) {
                // The entry of a fence may be from an earlier release.
                if !list.get(&address).is_some_and(|by| *by == BlockedBy::Pvc || node.is_fenced()) {
                    continue;
                }
                // Another leader may have fenced the node again.
                if !leader.quorum_acked() {
                    return Err(CephError::Unreachable { detail: "this leader has no quorum".to_owned() });
                }
                ceph.unblock(address).await?;
            }
            Ok(Blocked::No)
        }
    }
}
