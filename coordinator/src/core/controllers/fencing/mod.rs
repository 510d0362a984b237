//! Fences silent nodes, and follows them until they are back in service. The decisions are in `model`
//! (`pvc_model::fence`, `command::fence`). This module has the clocks, the probes and the BMCs.
//!
//! Everything that must survive a change of the leader is in the objects: a new leader continues each fence
//! where it is. The state in this module may be lost at any moment.
//!
//! What must never happen here:
//! - a BMC is asked to cut a node's power unless `fence::may_cut_off` allows it at that moment
//! - an order is sent before the fence has recorded it for the next leader
//! - "off" counts as a proof while the host answers
//! - Ceph blocks a node before the fence is committed, or lets it write again while VMs of before run there
//! - a lease counts as expired before the node's guard has certainly stopped its guests

mod bmcs;
mod faults;
mod reading;
mod storage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::command::PowerReport;
use pvc_model::fence::{
    Blocker, Fence, FencePhase, HEALTHY_FOR, HostLiveness, ORDER_TRANSIT, OnReturn, ProofKind, Verdict,
    blocker, distrust, inherited_order, is_forced, is_worked_on, may_have_cut_power, may_still_power_off,
    proving_guard, unrecorded_order, verdict,
};
use pvc_model::{Command, Name, Node, Timestamp, World, ceph};
use tokio::time::Instant;

use super::super::commit_pipeline::Committed;
use super::super::error::SubmitError;
use super::super::leader_context::LeaderContext;
use super::super::power::BmcAccess;
use super::unreachable_nodes::UnreachableNodes;
use super::{ACTOR, Controller, Outcome, outcome_of};
use bmcs::{Bmcs, Order};
pub(super) use faults::contradicted;
use reading::Reading;
use storage::{Blocked, Blocks};

/// Time between two checks while any node is silent or fenced.
const TICK: Duration = Duration::from_millis(200);
/// Time between two checks while all nodes are healthy.
const IDLE: Duration = Duration::from_millis(500);
/// A fenced node is switched on again after this time. Its VMs are started elsewhere first.
const POWER_ON_AFTER: Duration = Duration::from_secs(10);
/// The daemon of a host whose network has just returned sends a heartbeat within this time.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How far this leader is with blocking a node in Ceph.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Blocking {
    Delayed,
    Requested,
}

pub(super) struct Fencing<S> {
    coordinator: S,
    /// Nodes against which an earlier leader may have sent orders, and until when those may take effect.
    inherited: BTreeMap<Name, Instant>,
    unreachable: UnreachableNodes,
    bmcs: Bmcs<S>,
    blocks: Blocks<S>,
    blocking: BTreeMap<Name, Blocking>,
    /// The phase and epoch of each fenced or returned node, and since when this leader has seen it in them.
    standing: BTreeMap<Name, (FencePhase, u64, Instant)>,
    /// When the silence of a node was last expected, because somebody worked on it or had disarmed the recovery.
    expected: BTreeMap<Name, Instant>,
}

impl<S: LeaderContext> Fencing<S> {
    pub fn new(coordinator: S) -> Self {
        let world = coordinator.world();
        let unreachable = UnreachableNodes::new(&world);
        let orders_end = |node: &Arc<Node>| {
            let left = inherited_order(&world, node);
            (!left.is_zero()).then(|| (node.meta.name.clone(), Instant::now() + left))
        };
        let inherited = world.nodes.values().filter_map(orders_end).collect();
        Fencing {
            bmcs: Bmcs::new(coordinator.clone()),
            blocks: Blocks::new(coordinator.clone()),
            coordinator,
            inherited,
            unreachable,
            blocking: BTreeMap::new(),
            standing: BTreeMap::new(),
            expected: BTreeMap::new(),
        }
    }

    /// All commands to submit now.
    fn commands(&mut self, world: &World) -> Vec<Command> {
        let mut commands = Vec::new();
        let now = Instant::now();
        self.unreachable.follow(&self.coordinator, world, now);
        let brake = self.unreachable.brake(world, now);
        commands.extend(brake);
        self.expected.retain(|_, at| at.elapsed() <= world.fence_delay() + self.coordinator.grace());
        for node in world.nodes.values() {
            if self.is_lost(node)
                && (!world.is_armed() || is_worked_on(world, node) && !node.is_denied_lease())
            {
                self.expected.insert(node.meta.name.clone(), now);
            }
            match node.status.fence.as_ref().map(|fence| (fence.phase, fence.epoch)) {
                None | Some((FencePhase::Returned, _)) if self.is_lost(node) => {
                    commands.extend(self.begin(world, node));
                }
                None => {}
                Some((FencePhase::Fencing, epoch)) => {
                    commands.extend(self.follow_fencing(world, node, epoch))
                }
                Some((FencePhase::Fenced, _)) => commands.extend(self.follow_fenced(world, node)),
                Some((FencePhase::Returned, _)) => commands.extend(self.follow_returned(node)),
            }
        }
        let fenced = |name: &Name| world.nodes.get(name).is_some_and(|node| node.status.fence.is_some());
        self.bmcs.retain(world);
        commands.extend(self.blocks.reconcile(world));
        self.inherited.retain(|name, _| world.nodes.get(name).is_some_and(|node| node.is_denied_lease()));
        self.blocking.retain(|name, _| world.nodes.get(name).is_some_and(|node| node.is_denied_lease()));
        self.standing.retain(|name, _| fenced(name));
        commands.extend(faults::faults(self, world));
        commands
    }

    /// Submits a command. The pipeline may be busy for a long time: if the command would fence a node that is
    /// heard again by then, it is withdrawn.
    async fn submit(&self, command: Command) -> Option<Result<Committed, SubmitError>> {
        let begins = match &command {
            Command::BeginFence { node, .. } => Some(node.clone()),
            _ => None,
        };
        let done = self.coordinator.submit(command, ACTOR, None);
        let Some(node) = begins else { return Some(done.await) };
        tokio::select! {
            biased;
            () = self.coordinator.heartbeats().is_heard(&node, self.coordinator.grace()) => None,
            done = done => Some(done),
        }
    }

    fn is_lost(&self, node: &Node) -> bool {
        node.status.reachability == pvc_model::node::Reachability::Unreachable
    }

    /// Whether the leader itself runs on this node. Its host is then alive, even if the node's heartbeats are
    /// missing.
    fn is_own(&self, node: &Node) -> bool {
        self.coordinator.leader().as_ref() == Some(&node.meta.name)
    }

    fn begin(&self, world: &World, node: &Node) -> Option<Command> {
        let name = &node.meta.name;
        if self.is_own(node) {
            return None;
        }
        let silent_for = self.coordinator.heartbeats().silence_of(name);
        // The node may have been heard again before the world records it. And a new leader has to wait for
        // the full grace period.
        if node.is_excused(silent_for) || silent_for <= self.coordinator.grace() {
            return None;
        }
        let liveness = self.liveness(name);
        // If an upgrade has broken the daemon of a host that answers, a fence would only end healthy VMs.
        let silent_for = if world.is_upgrading(name) { Duration::ZERO } else { silent_for };
        let mut reason = match verdict(is_worked_on(world, node), !world.is_armed(), liveness, silent_for) {
            Verdict::Fence(reason) => reason,
            // The guard has already stopped the guests, so waiting could not save them.
            Verdict::Ask | Verdict::Patience | Verdict::Lives if self.has_struck(node) => {
                "it has had no lease for so long that its guard has stopped its VMs".to_owned()
            }
            Verdict::Leave(_) | Verdict::Ask | Verdict::Patience | Verdict::Lives => return None,
        };
        let on = self.unreachable.answers_on(name);
        if !on.is_empty() {
            reason.push_str(&format!(" (on: {on})"));
        }
        Some(Command::BeginFence { node: name.clone(), reason })
    }

    /// What is known of a silent node's host from other sources than its heartbeats to this leader.
    fn liveness(&self, node: &Name) -> HostLiveness {
        let heard = self.coordinator.heartbeats().heard_elsewhere(node).is_some();
        if heard { HostLiveness::Heard } else { self.unreachable.liveness(node) }
    }

    /// Whether the node's BMC or Ceph may still carry out an order against it, from this leader or an earlier
    /// one. In that case the node must not get its lease back, because it would lose its power afterwards.
    fn may_strike(&self, node: &Node) -> bool {
        let name = &node.meta.name;
        self.bmcs.may_strike(name) || self.inherited.get(name).is_some_and(|end| Instant::now() < *end)
    }

    fn follow_fencing(&mut self, world: &World, node: &Node, epoch: u64) -> Option<Command> {
        let name = &node.meta.name;
        let unanswered_for = self.unreachable.answered(name).map_or(Duration::MAX, |at| at.last.elapsed());
        let quiet_for = self.coordinator.heartbeats().absence_of(name).silent_for.min(unanswered_for);
        let is_trusted = distrust(world, node).is_none();
        let reading = self.bmcs.reading(node, epoch, quiet_for);
        // Its OSDs ran until now. The guests of other hosts must not wait for them.
        if world.tested_fence() == Some(name) && matches!(reading, Reading::Off { .. }) {
            self.delay_block(world, name);
        }
        match reading {
            Reading::Off { .. } if is_trusted => {
                let is_dead = quiet_for > self.coordinator.grace() && is_silent(&self.coordinator, name);
                // The host is off, so an earlier order has nothing left to do once it has arrived.
                if let Some(end) = self.inherited.get_mut(name).filter(|_| is_dead) {
                    *end = (*end).min(Instant::now() + ORDER_TRANSIT);
                }
                is_dead.then(|| Command::AcceptProof { node: name.clone(), epoch, kind: ProofKind::Power })
            }
            Reading::Doubted { .. } if is_trusted => {
                self.bmcs.ask(BmcAccess::of(node)?, epoch, Order::Look);
                None
            }
            Reading::Contradicted if is_trusted => Some(faults::contradicted(name)),
            _ if node.is_reachable() && !is_forced(world, node) => self.call_off(world, node, epoch),
            _ => self.look_for_proof(world, node, epoch),
        }
    }

    /// Ends the fence of a node that is heard again and was not proven to be off.
    fn call_off(&mut self, world: &World, node: &Node, epoch: u64) -> Option<Command> {
        let name = &node.meta.name;
        let may_strike = self.may_strike(node);
        // This leader or an earlier one may have taken the disks from the node's VMs. Then they can't go on there.
        let may_be_blocked =
            self.inherited.contains_key(name) || self.blocking.get(name) == Some(&Blocking::Requested);
        if may_be_blocked && ceph::holds_all_disks(world, name) {
            match self.blocks.blocked(world, node) {
                Some(Blocked::No) if !may_strike => {}
                Some(Blocked::Fully) => return Some(by_storage(name, epoch)),
                Some(Blocked::Partly) if self.coordinator.quorum_acked() => {
                    self.blocks.ask(world, node, storage::Order::Block);
                    return None;
                }
                Some(Blocked::No | Blocked::Partly) | None => {
                    self.blocks.ask(world, node, storage::Order::Look);
                    return None;
                }
            }
        }
        (!may_strike).then(|| Command::CallOffFence { node: name.clone() })
    }

    /// Accepts the first proof that is available. Also asks the BMC in the background, because its proof
    /// takes time.
    fn look_for_proof(&mut self, world: &World, node: &Node, epoch: u64) -> Option<Command> {
        // A new leader has not waited for the grace period yet: the node may have recovered since the fence
        // began.
        let name = &node.meta.name;
        if self.is_own(node) || !is_silent(&self.coordinator, name) && !is_forced(world, node) {
            return None;
        }
        // Without a quorum, or after a freeze of this process, there may be another leader. It may have ended
        // the fence, and the node may be in service.
        if !self.coordinator.quorum_acked() {
            return None;
        }
        let is_returning = self.is_returning(name);
        // The work may have ended only now, so the fence delay begins again.
        let was_expected = self.expected.get(name).is_some_and(|at| at.elapsed() <= world.fence_delay());
        let may_cut_off = may_cut_off(&self.coordinator, name, epoch)
            && (is_forced(world, node) || !is_returning && !was_expected);
        let access = BmcAccess::of(node).filter(|_| distrust(world, node).is_none());
        let has_means = access.is_some() || ceph::holds_all_disks(world, name);
        if may_cut_off && has_means && unrecorded_order(world, node).is_some() {
            return Some(Command::ReportPower(PowerReport::CuttingOff { node: name.clone(), epoch }));
        }
        if let Some(access) = access {
            self.bmcs.ask(access, epoch, if may_cut_off { Order::Off } else { Order::Look });
        }
        if world.tested_fence() == Some(name) {
            return None;
        }
        if !braked(world, name) && ceph::holds_all_disks(world, name) {
            if may_cut_off && self.blocks.blocked(world, node) == Some(Blocked::Fully) {
                return Some(by_storage(name, epoch));
            } else if may_cut_off {
                self.block(world, node);
            } else if self.liveness(name) == HostLiveness::Silent {
                self.delay_block(world, name);
            }
        }
        self.by_lease(world, node, epoch)
    }

    fn is_returning(&self, name: &Name) -> bool {
        self.unreachable.answered(name).is_some_and(|at| at.first.elapsed() < RECONNECT_TIMEOUT)
    }

    fn delay_block(&mut self, world: &World, name: &Name) {
        if world.ceph().is_some() && !self.blocking.contains_key(name) {
            self.blocking.insert(name.clone(), Blocking::Delayed);
            self.blocks.mark_osds_down(world, name);
        }
    }

    fn block(&mut self, world: &World, node: &Node) {
        self.blocking.insert(node.meta.name.clone(), Blocking::Requested);
        self.blocks.ask(world, node, storage::Order::Block);
    }

    /// Whether the node's lease expired so long ago that its guard has certainly stopped its guests.
    fn has_struck(&self, node: &Node) -> bool {
        let unacknowledged = || self.coordinator.unacknowledged_for(&node.meta.name);
        node.relied_guard().is_some_and(|guard| unacknowledged() >= guard.certain_after())
    }

    /// The proof that needs only time. The storm brake does not matter for it, because no host's power is
    /// cut. Whatever silenced the node, none of its guests runs any more.
    fn by_lease(&self, world: &World, node: &Node, epoch: u64) -> Option<Command> {
        let node_name = node.meta.name.clone();
        let proof = Command::AcceptProof { node: node_name, epoch, kind: ProofKind::Lease };
        (self.has_struck(node) && proving_guard(world, node).is_some()).then_some(proof)
    }

    /// Since when the node has been healthy in its current phase. The time before this leader's term counts
    /// too, measured by wall clocks. The only effect of a wrong clock is that the node becomes a normal place
    /// for VMs too early or too late.
    fn stands_since(&mut self, node: &Name, fence: &Fence) -> Instant {
        let (phase, epoch) = (fence.phase, fence.epoch);
        match self.standing.get(node) {
            Some(known) if (known.0, known.1) == (phase, epoch) => known.2,
            Some(_) | None => {
                let (now, wall) = (Instant::now(), Timestamp(self.coordinator.environment().wall_now_ms()));
                let before = Duration::from_millis(wall.millis_since(fence.since)).min(HEALTHY_FOR);
                let since = now.checked_sub(before).unwrap_or(now);
                self.standing.insert(node.clone(), (phase, epoch, since));
                since
            }
        }
    }

    /// Handles a fenced node: switches it on again, and records its return when it is heard and runs no
    /// guest.
    fn follow_fenced(&mut self, world: &World, node: &Node) -> Option<Command> {
        let name = &node.meta.name;
        let fence = node.status.fence.as_ref()?;
        let (since, epoch) = (self.stands_since(name, fence), fence.epoch);
        let by_power = fence.proof.as_ref().is_some_and(|proof| proof.kind == ProofKind::Power);
        if node.is_reachable() {
            self.bmcs.forget_off(name);
            // A heartbeat from before the power-off would count as a return without a boot, and so against the BMC.
            let heard_ago = self.coordinator.heartbeats().heard_ago(name);
            let is_new = node.status.session_began.is_some_and(|began| began >= fence.since)
                || heard_ago.is_some_and(|ago| since.elapsed() > reading::IN_FLIGHT + ago);
            if by_power && !is_new {
                return None;
            }
            let empty = self.coordinator.heartbeats().is_empty(name);
            // Ceph lets the host write again only when the VMs of before have ended there.
            if empty && world.ceph().is_some() && self.blocks.blocked(world, node) != Some(Blocked::No) {
                if self.coordinator.heartbeats().runs_no_guest(node) {
                    self.blocks.ask(world, node, storage::Order::Free);
                }
                return None;
            }
            // Another proof may have come before the BMC. A pending order could then still switch the node
            // off, so its return waits for the end of that order.
            return (empty && !self.may_strike(node)).then(|| Command::FenceReturned { node: name.clone() });
        }
        // Another proof has ended the delay. Ceph would wait for the dead guests to release their disks.
        if self.blocking.get(name) == Some(&Blocking::Delayed) && self.coordinator.quorum_acked() {
            self.block(world, node);
        }
        let now = Timestamp(self.coordinator.environment().wall_now_ms());
        let off = self.bmcs.is_off(name, epoch) || by_power && !self.bmcs.has_powered_on(name, epoch);
        if off && since.elapsed() >= POWER_ON_AFTER && may_power_on(&self.coordinator, name) {
            self.bmcs.ask(BmcAccess::of(node)?, epoch, Order::On);
        } else if !off
            && !self.bmcs.has_powered_on(name, epoch)
            && may_have_cut_power(node, now)
            && distrust(world, node).is_none()
        {
            let may_repeat = may_still_power_off(world, node, now) && !self.is_returning(name);
            if self.bmcs.wants_off(name, epoch) && may_repeat {
                // Ceph was faster than the BMC. Its proof ends neither a frozen host nor the guests of one that is cut off.
                self.bmcs.repeat_off(BmcAccess::of(node)?, epoch);
            } else if self.inherited.contains_key(name) {
                // Only the former leader has heard what became of its order.
                self.bmcs.ask(BmcAccess::of(node)?, epoch, Order::Look);
            }
        }
        None
    }

    /// Handles a returned node: ends the fence when the node has been healthy for some time. If `on_return`
    /// is `Manual`, only a person ends it.
    fn follow_returned(&mut self, node: &Node) -> Option<Command> {
        let name = &node.meta.name;
        let fence = node.status.fence.as_ref()?;
        if !node.is_reachable() || !node.status.facts.problem.is_empty() {
            self.standing.insert(name.clone(), (fence.phase, fence.epoch, Instant::now()));
            return None;
        }
        let since = self.stands_since(name, fence);
        let healthy = since.elapsed() >= HEALTHY_FOR && node.spec.on_return != OnReturn::Manual;
        (healthy && !node.spec.maintenance).then(|| Command::EndFence { name: name.clone() })
    }
}

/// Judged by the present state, because an order to a BMC may be sent long after it was decided.
fn may_cut_off(leader: &impl LeaderContext, name: &Name, epoch: u64) -> bool {
    let world = leader.world();
    let Some(node) = world.nodes.get(name).filter(|node| node.status.fences == epoch) else { return false };
    let may_have_lease = is_for_blocked_vms(node) && leader.unacknowledged_for(name) <= leader.grace();
    leader.quorum_acked()
        && !may_have_lease
        && (is_forced(&world, node) && !quorum_needs(leader, node) || is_silent(leader, name))
        && pvc_model::fence::may_cut_off(&world, node, leader.heartbeats().absence_of(name))
}

fn quorum_needs(leader: &impl LeaderContext, node: &Node) -> bool {
    blocker(&leader.world_for_power_cut(&node.meta.name), node) == Some(Blocker::Quorum)
}

fn may_power_on(leader: &impl LeaderContext, name: &Name) -> bool {
    let world = leader.world();
    let now = Timestamp(leader.environment().wall_now_ms());
    world.nodes.get(name).is_some_and(|node| pvc_model::fence::may_power_on(&world, node, now))
}

fn is_for_blocked_vms(node: &Node) -> bool {
    node.status.fence.as_ref().is_some_and(|fence| fence.for_blocked_vms)
}

fn is_silent(leader: &impl LeaderContext, node: &Name) -> bool {
    leader.heartbeats().silence_of(node) > leader.grace()
}

fn braked(world: &World, node: &Name) -> bool {
    world.brake().is_some_and(|brake| brake.nodes.contains(node))
}

fn by_storage(node: &Name, epoch: u64) -> Command {
    Command::AcceptProof { node: node.clone(), epoch, kind: ProofKind::Storage }
}

#[async_trait]
impl<S: LeaderContext> Controller for Fencing<S> {
    const NAME: &'static str = "fencing";
    const READS: &'static [Collection] = &[Collection::Nodes, Collection::Faults, Collection::Cluster];

    async fn reconcile(&mut self) -> Outcome {
        let world = self.coordinator.world();
        self.blocks.hear();
        self.bmcs.hear();
        let commands = self.commands(&world);
        let submits = commands.into_iter().map(|command| self.submit(command));
        outcome_of(futures::future::join_all(submits).await.into_iter().flatten())
    }

    fn timer(&self) -> Option<Duration> {
        let world = self.coordinator.world();
        let busy = world.nodes.values().any(|node| !node.is_reachable() || node.status.fence.is_some());
        Some(if busy || self.unreachable.is_asking() { TICK } else { IDLE })
    }

    async fn woken(&self) {
        tokio::select! {
            biased;
            () = self.bmcs.told() => {}
            () = self.blocks.told() => {}
            () = self.unreachable.told() => {}
        }
    }
}
