//! Fencing: making sure that an unreachable node can no longer write to the disks of guests, before its VMs
//! start elsewhere.
//!
//! ```text
//! unreachable ──▶ Fencing ──proof──▶ Fenced ──answers again, without guests──▶ Returned ──▶ no fence
//!                    │
//!                    └──answers again before there is a proof──▶ no fence
//! ```
//! From the first step on, the node gets no lease. It then starts no guest, whatever state it is in.
//!
//! What must never happen: a VM leaves a node for which no proof was accepted.

mod blocker;
mod distrust;

pub(crate) use blocker::blocker_of_cutting_off;
pub use blocker::{Blocker, blocker, is_going_down};
pub(crate) use distrust::contradiction;
pub use distrust::{BMC_CONTRADICTED, Distrust, distrust, has_verified_bmc};

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::bmc::PowerOrder;
use crate::feature;
use crate::guard::Guard;
use crate::name::Name;
use crate::node::{Node, NodeRole};
use crate::task::{Task, TaskState};
use crate::time::Timestamp;
use crate::upgrade::{Upgrade, UpgradePhase};
use crate::vm::Vm;
use crate::world::World;

/// Nodes that become unreachable within this time after the first one count as having failed together.
pub const TOGETHER: Duration = Duration::from_secs(60);
/// If a host still answers but its daemon does not, the daemon has this much time. Its supervisor should
/// start it again.
pub const DAEMON_PATIENCE: Duration = Duration::from_secs(30);
/// After a fence, a returned node must be healthy for this long. Until then it takes only VMs that find no
/// other place.
pub const HEALTHY_FOR: Duration = Duration::from_secs(60);
/// In seconds. The shortest delay ends when the node becomes unreachable.
pub const DELAY_RANGE: RangeInclusive<u32> = 3..=600;
/// Switches need seconds to drop a silent link or to change their topology.
const DELAY_DEFAULT: u32 = 30;
/// After a time without quorum, hosts that are not back yet keep their power and their disks for this long.
pub const LATE_HOSTS_GET: Duration = Duration::from_secs(300);
/// Within this time, an order has reached Ceph or a BMC, or is lost.
pub const ORDER_TRANSIT: Duration = Duration::from_secs(10);

/// So long after its proof, a host in maintenance is still powered on: it has failed during a flush or an upgrade.
const ATTENDED_AFTER_SECONDS: u64 = 60;
/// So long after a proof by power, the order that has led to it is recorded, and none to power the host on has been sent.
const OFF_RECORDED_SECONDS: u64 = 8;
/// So long after its proof, a host that is off counts as powered off by its fence. Later, a person may be working on it.
const OFF_BY_FENCE_SECONDS: u64 = 300;

/// How long a host must be silent before it is powered off or blocked. `seconds`: the setting, in which 0 is the default.
pub fn delay(seconds: u32) -> Duration {
    Duration::from_secs(if seconds == 0 { DELAY_DEFAULT } else { seconds }.into())
}

/// What the leader knows about the absence of a node.
#[derive(Clone, Copy, Debug)]
pub struct Absence {
    /// Since any coordinator has heard it.
    pub silent_for: Duration,
    /// The quorum was lost less than [`LATE_HOSTS_GET`] ago, and the node has not been back since.
    pub is_late: bool,
}

/// Whether the node's host may be powered off or blocked now. Either ends its VMs, which may be healthy.
pub fn may_cut_off(world: &World, node: &Node, absence: Absence) -> bool {
    if !node.is_denied_lease() || crate::cluster_test::risk::spares(world, node) {
        return false;
    }
    let brake = world.cluster.as_ref().and_then(|cluster| cluster.status.brake.as_ref());
    let is_awaited = match brake.filter(|brake| brake.nodes.contains(&node.meta.name)) {
        Some(brake) if brake.holds() => return false,
        // A person has said that it is dead.
        Some(_) => false,
        None => absence.is_late,
    };
    // Other coordinators may have failed since the request. Without a quorum, nobody could accept a proof or power the host on again.
    is_forced(world, node) && blocker(world, node) != Some(Blocker::Quorum)
        || world.is_armed() && !is_awaited && absence.silent_for > world.fence_delay()
}

/// The [`Fence::order_seconds`] that must be stored before the node's host is cut off. None: they are, or can't be stored yet.
pub fn unrecorded_order(world: &World, node: &Node) -> Option<u32> {
    let fence = node.status.fence.as_ref().filter(|_| world.level() >= feature::FENCE_DELAY)?;
    let at_bmc = node.spec.bmc.as_ref().map(|bmc| bmc.answer_timeout() + bmc.power_timeout());
    let seconds = (ORDER_TRANSIT + at_bmc.unwrap_or_default()).as_secs() as u32;
    (fence.order_seconds < seconds).then_some(seconds)
}

/// For how long after the start of a term an earlier leader's order may still cut the host off.
pub fn inherited_order(world: &World, node: &Node) -> Duration {
    let Some(fence) = node.status.fence.as_ref().filter(|fence| fence.denies_lease()) else {
        return Duration::ZERO;
    };
    let has_means = node.spec.bmc.is_some() || world.ceph().is_some();
    match &fence.proof {
        Some(proof) if proof.kind == ProofKind::Power => Duration::ZERO,
        // Earlier releases record no orders.
        None if has_means && world.level() < feature::FENCE_DELAY => ORDER_TRANSIT,
        Some(_) | None => Duration::from_secs(fence.order_seconds.into()),
    }
}

/// Whether the cluster may power a fenced host on. Somebody may be working on it.
pub fn may_power_on(world: &World, node: &Node, now: Timestamp) -> bool {
    let Some(proof) = node.status.fence.as_ref().and_then(|fence| fence.proof.as_ref()) else { return false };
    let is_tested = world.tested_fence() == Some(&node.meta.name);
    let upgrade = world.last_upgrade().filter(|upgrade| upgrade.phase == UpgradePhase::Running);
    let has_its_turn = upgrade.and_then(Upgrade::current).is_some_and(|(name, _)| *name == node.meta.name);
    let deadline = if !node.spec.maintenance || is_tested {
        proof.at.plus_seconds(OFF_BY_FENCE_SECONDS)
    } else if has_its_turn {
        proof.at.plus_seconds(ATTENDED_AFTER_SECONDS)
    } else {
        // A fence that was stuck gets its proof when somebody plugs the BMC in.
        let due = node.status.since.plus_seconds(world.fence_delay().as_secs());
        proof.at.min(due).plus_seconds(ATTENDED_AFTER_SECONDS)
    };
    // A new leader has no other record that the host was powered on. If it is off again, it was powered off on purpose.
    let after_off = proof.at.plus_seconds(OFF_RECORDED_SECONDS)..=now;
    let was_powered_on =
        proof.kind == ProofKind::Power && node.status.fence_proven.is_some_and(|at| after_off.contains(&at));
    !was_powered_on
        && !is_cluster_going_down(world)
        && (world.is_armed() || is_tested)
        && now < deadline
        && !world.tasks.values().any(|task| is_order_to_stay_off(node, task))
}

/// The task of a shutdown ends when the coordinators get their order, and they stay on for some seconds.
fn is_cluster_going_down(world: &World) -> bool {
    let is_ordered_off = |node: &Node| {
        let leaving = node.status.leaving.as_ref();
        leaving.is_some_and(|leaving| leaving.power_off && leaving.session >= node.status.session)
    };
    let coordinators =
        || world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator && node.is_reachable());
    world.cluster_shutdown().is_some()
        || coordinators().next().is_some() && coordinators().all(|node| is_ordered_off(node))
}

/// Whether the fence may have cut the host's power a short while ago, although another proof came first.
pub fn may_have_cut_power(node: &Node, now: Timestamp) -> bool {
    let fence = node.status.fence.as_ref().filter(|fence| fence.order_seconds > 0);
    fence.and_then(|fence| fence.proof.as_ref()).is_some_and(|proof| {
        matches!(proof.kind, ProofKind::Storage | ProofKind::Lease)
            && now < proof.at.plus_seconds(OFF_BY_FENCE_SECONDS)
    })
}

/// Whether an order to power off may be sent although another proof came first. The host must not stay off because of it, so half
/// of the time in which it is powered on again is left to a slow BMC.
pub fn may_still_power_off(world: &World, node: &Node, now: Timestamp) -> bool {
    let off_at = now.plus_seconds(OFF_BY_FENCE_SECONDS / 2);
    may_have_cut_power(node, off_at)
        && unrecorded_order(world, node).is_none()
        && (is_forced(world, node) || may_power_on(world, node, off_at))
}

/// Whether a user has powered the host off with this task: after its fence, or since its last boot if it is in maintenance. Any other
/// host is powered on again, because the cluster counts on it.
pub(crate) fn is_order_to_stay_off(node: &Node, task: &Task) -> bool {
    let is_own = task.subject.uid() == node.meta.uid;
    let Some(change) = task.kind.power().filter(|change| is_own && change.order == PowerOrder::Off) else {
        return false;
    };
    let proof = node.status.fence.as_ref().and_then(|fence| fence.proof.as_ref());
    let is_in_force = matches!(task.state, TaskState::Running | TaskState::Succeeded)
        && change.boot_id == node.status.facts.boot_id;
    proof.is_some_and(|proof| task.started >= proof.at) || node.spec.maintenance && is_in_force
}

/// Whether the node's fence goes on without a delay, and even while the node is reachable.
pub fn is_forced(world: &World, node: &Node) -> bool {
    let Some(fence) = &node.status.fence else { return false };
    fence.by_person || fence.for_blocked_vms && crate::hang::calls_for_fence(world, node)
}

/// The guard that will give the node's fence its proof. The end of a blocked guest is no end of its writes, and a test wants a proof
/// from the BMC.
pub fn proving_guard<'n>(world: &World, node: &'n Node) -> Option<&'n Guard> {
    let is_for_blocked_vms = node.status.fence.as_ref().is_some_and(|fence| fence.for_blocked_vms);
    node.relied_guard().filter(|_| !is_for_blocked_vms && world.tested_fence() != Some(&node.meta.name))
}

impl World {
    pub fn fence_delay(&self) -> Duration {
        delay(self.cluster.as_ref().map_or(0, |cluster| cluster.spec.fence_delay_seconds))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FencePhase {
    /// The fence has begun, and the cluster is looking for a proof. From now on, the node gets no lease.
    Fencing,
    /// A proof was accepted: the node can no longer write.
    Fenced,
    /// The node is back and runs no guest. Until it has been healthy for a while, it takes only VMs that find
    /// no other place. If a user must make it ready, it takes none.
    Returned,
}

/// The evidence that a fenced node can't write to the disks of guests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProofKind {
    /// Its BMC reported the power as off.
    Power,
    /// The storage blocks its clients.
    Storage,
    /// Its guard was active, and its lease expired so long ago that the guard has stopped all guests.
    Lease,
    /// A user confirmed that the node is off.
    Operator,
}

impl ProofKind {
    pub fn as_str(self) -> &'static str {
        match self {
            ProofKind::Power => "power",
            ProofKind::Storage => "storage",
            ProofKind::Lease => "lease",
            ProofKind::Operator => "operator",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    pub kind: ProofKind,
    /// Who provided the proof: "pvc" for the cluster itself, or a user such as "admin/root".
    pub by: String,
    pub at: Timestamp,
}

/// A node's present fence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// Counts the fences of this node. A proof names the fence that it is for.
    pub epoch: u64,
    pub phase: FencePhase,
    /// When `phase` last changed. Only shown to users.
    pub since: Timestamp,
    /// Why the fence was begun.
    pub reason: String,
    /// A user requested the fence. It is not cancelled when the node becomes reachable again.
    pub by_person: bool,
    /// The node is reachable, but its VMs are blocked. The fence is cancelled when they run again.
    pub for_blocked_vms: bool,
    /// How long an order to cut the host off may take, in seconds. It is stored before the order is sent. 0: none was sent.
    pub order_seconds: u32,
    /// It has replaced an earlier fence, from which the node had returned a short while ago.
    pub interrupts_return: bool,
    pub proof: Option<Proof>,
}

impl Fence {
    /// True if the node may not act. Its heartbeats are then not acknowledged.
    pub fn denies_lease(&self) -> bool {
        self.phase != FencePhase::Returned
    }
}

/// Whether the node takes no VMs until a person makes it ready, and no guest runs there or may run there. It is then expected that
/// it stops answering. Until it is empty, such a node is treated like any other.
pub fn is_worked_on(world: &World, node: &Node) -> bool {
    let name = &node.meta.name;
    let has_returned = node.status.fence.as_ref().is_some_and(|fence| fence.phase == FencePhase::Returned);
    let awaits_person = node.spec.maintenance || has_returned && node.spec.on_return == OnReturn::Manual;
    // Only a VM that is proven off can be removed, and it never starts again.
    awaits_person && !world.vms_concerning(name).any(|vm| !vm.deleting && may_run_on(world, vm, name))
}

/// Whether the node's silence is no fault, because a person has emptied it. A fence, an upgrade or a test counts on its return.
pub fn may_be_off(world: &World, node: &Node) -> bool {
    node.spec.maintenance
        && !node.is_denied_lease()
        && world.open_upgrade().is_none()
        && world.running_cluster_tasks().next().is_none()
        && is_worked_on(world, node)
}

/// Whether the VM's guest runs or may run on the node, or is migrating to it.
pub fn may_run_on(world: &World, vm: &Vm, node: &Name) -> bool {
    let here = vm.placed_on(node) && !(vm.is_proven_off() && world.is_confirmed(vm));
    here || vm.migration.as_ref().is_some_and(|migration| migration.to == *node)
}

/// What happens when a fenced node is back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnReturn {
    /// It takes VMs that find no other place at once, and all others after it has been healthy for
    /// [`HEALTHY_FOR`].
    #[default]
    Automatic,
    /// Like `Automatic`, and the VMs that left it also return to it.
    Home,
    /// It takes VMs again when a user makes it ready.
    Manual,
}

/// The storm brake. So many nodes became unreachable together that a network failure is assumed until the
/// opposite is proven.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Brake {
    pub since: Timestamp,
    pub nodes: BTreeSet<Name>,
    /// The user who decided that these nodes are to be fenced anyway. None: nobody.
    pub released_by: Option<String>,
}

impl Brake {
    pub fn holds(&self) -> bool {
        self.released_by.is_none()
    }
}

/// Automatic fencing and recovery are switched off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disarmed {
    pub by: String,
    pub since: Timestamp,
    pub reason: String,
}

/// Whether a network failure is more likely than the death of so many nodes at once: two or more, and at
/// least a third of all.
pub fn is_storm(silent_together: usize, nodes: usize) -> bool {
    silent_together >= 2 && silent_together * 3 >= nodes
}

/// What a test of a node's host over its other networks has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostLiveness {
    /// The host has not been tested yet.
    Unknown,
    /// The host answers, but its daemon does not.
    Answers,
    /// Another coordinator receives the heartbeats of its daemon. The node is alive, and its guests are
    /// running.
    Heard,
    /// Nothing answers.
    Silent,
}

/// What to do about an unreachable node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Do nothing, for this reason.
    Leave(&'static str),
    /// First find out whether its host answers.
    Ask,
    /// Its host answers. Wait for its daemon.
    Patience,
    /// Do nothing: the node is alive, and only its connection to this leader is broken.
    Lives,
    Fence(String),
}

/// Decides what to do about a node that the leader has marked as unreachable. `given_up`: the node is in
/// maintenance and has no guests. `silent_for`: time since its last heartbeat in this term, or since the term
/// began.
pub fn verdict(given_up: bool, disarmed: bool, liveness: HostLiveness, silent_for: Duration) -> Verdict {
    if given_up {
        return Verdict::Leave("it is in maintenance");
    }
    if disarmed {
        return Verdict::Leave("automatic recovery is disarmed");
    }
    match liveness {
        HostLiveness::Heard => Verdict::Lives,
        HostLiveness::Silent => {
            Verdict::Fence("it is unreachable, and its host does not answer at any address".to_owned())
        }
        HostLiveness::Answers | HostLiveness::Unknown if silent_for >= DAEMON_PATIENCE => {
            let seconds = DAEMON_PATIENCE.as_secs();
            Verdict::Fence(format!(
                "its daemon has been unreachable for {seconds} s, though its host answers"
            ))
        }
        HostLiveness::Answers => Verdict::Patience,
        HostLiveness::Unknown => Verdict::Ask,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storm_is_two_or_more_that_make_up_a_third() {
        for (silent, nodes, storm) in [
            (1, 1, false),
            (1, 3, false),
            (2, 3, true),
            (2, 6, true),
            (2, 7, false),
            (3, 9, true),
            (0, 0, false),
        ] {
            assert_eq!(is_storm(silent, nodes), storm, "{silent} of {nodes}");
        }
    }

    #[test]
    fn a_host_that_answers_is_given_time() {
        let s = Duration::from_secs;
        assert!(matches!(verdict(false, false, HostLiveness::Silent, s(3)), Verdict::Fence(_)));
        assert_eq!(verdict(false, false, HostLiveness::Unknown, s(3)), Verdict::Ask);
        assert_eq!(verdict(false, false, HostLiveness::Answers, s(29)), Verdict::Patience);
        assert!(matches!(verdict(false, false, HostLiveness::Answers, s(30)), Verdict::Fence(_)));
        assert_eq!(
            verdict(false, false, HostLiveness::Heard, s(99)),
            Verdict::Lives,
            "however long it lasts"
        );
        assert!(matches!(verdict(true, false, HostLiveness::Silent, s(99)), Verdict::Leave(_)));
        assert!(matches!(verdict(false, true, HostLiveness::Silent, s(99)), Verdict::Leave(_)));
    }
}
