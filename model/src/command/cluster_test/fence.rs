//! The step fence. It begins a forced fence of an empty node, which the leader carries out like any other, and judges the result.
//!
//! What must never happen here: a BMC gets an order while it might switch a host with guests; a server that it has switched off by
//! mistake stays off.

use super::super::draft::Draft;
use super::super::{cluster, fence, power};
use crate::bmc::PowerOrder;
use crate::cluster_test::{ClusterTest, Figure, Findings, Outcome, Step, Turn, Unit, risk};
use crate::fence::{BMC_CONTRADICTED, Blocker, Fence, ORDER_TRANSIT, ProofKind, blocker, distrust};
use crate::name::Name;
use crate::node::Node;
use crate::time::Timestamp;
use crate::world::World;
use crate::written::{listed, show_seconds};

const RETURN_TIMEOUT_SECONDS: u64 = 20 * 60;
/// By then, a node that was powered off by mistake is unreachable, also if it was the leader.
const VICTIM_TIMEOUT_SECONDS: u64 = 30;

pub(super) enum Progress {
    Waits(&'static str),
    Over(Findings),
    /// The test was cancelled before the power was cut, or by a shutdown of the cluster.
    Withdrawn,
}

/// The result for a node whose fence can't be tested. None: it can.
pub(super) fn obstacle(world: &World, test: &ClusterTest, node: &Node) -> Option<Findings> {
    let has_failed =
        test.result(node, Step::Bmcs).is_some_and(|result| result.findings.outcome() == Outcome::Failed);
    let why = if node.spec.bmc.is_none() {
        "it has no BMC".to_owned()
    } else if has_failed {
        "its BMC has failed the step BMCs".to_owned()
    } else if let Some(why) = distrust(world, node) {
        return Some(Findings::failed(why.to_string()));
    } else if blocker(world, node) == Some(Blocker::Quorum) {
        Blocker::Quorum.to_string()
    } else if node.status.facts.boot_id.is_empty() {
        "it does not report when it boots".to_owned()
    } else {
        risk::danger(world, node)?
    };
    Some(Findings::skipped(why))
}

pub(super) fn begin(draft: &mut Draft<'_>, turn: &mut Turn) {
    let world = draft.world.clone();
    fence::begin_in(draft, &world.nodes[&turn.node], "a test of the cluster", true);
    turn.boot_ids =
        world.nodes.iter().map(|(name, node)| (name.clone(), node.status.facts.boot_id.clone())).collect();
}

pub(super) fn follow(
    draft: &mut Draft<'_>,
    turn: &mut Turn,
    began: Timestamp,
    is_cancelled: bool,
) -> Progress {
    let world = draft.world.clone();
    let now = draft.context.now;
    let node = &world.nodes[&turn.node];
    // From now on, hosts fall silent and boot without any order to a BMC.
    let mut leaving = world.nodes.values().filter_map(|any| any.status.leaving.as_ref());
    if is_cancelled && leaving.any(|leaving| leaving.with_cluster && leaving.since >= began) {
        withdraw(draft, &turn.node);
        return Progress::Withdrawn;
    }
    let fence = node.status.fence.as_ref();
    let proof = fence.and_then(|fence| fence.proof.as_ref()).filter(|proof| proof.kind == ProofKind::Power);
    turn.off_at = turn.off_at.or(proof.map(|proof| proof.at));
    let Some(off_at) = turn.off_at else { return await_proof(draft, turn, node, began, is_cancelled) };
    if !node.is_reachable() || node.is_denied_lease() {
        return if off_at.is_older_than(RETURN_TIMEOUT_SECONDS, now) {
            let problem = format!("it is not back after {} minutes", RETURN_TIMEOUT_SECONDS / 60);
            Progress::Over(Findings::failed(problem))
        } else {
            Progress::Waits("its host was off, and boots")
        };
    }
    if !turn.has_booted(node) {
        return Progress::Over(Findings::failed(
            "its host has not booted, although its BMC read the power as off",
        ));
    }
    let others = world.nodes.values().filter(|other| other.meta.name != turn.node && turn.has_booted(other));
    let others = Vec::from_iter(others.map(|other| &other.meta.name));
    if !others.is_empty() {
        return Progress::Over(Findings::failed(format!("other hosts have booted too: {}", listed(others))));
    }
    draft.change_node(&turn.node, |node| node.status.fence_proven = Some(off_at));
    let figure =
        |name, at: Timestamp| Figure::new("its host", name, at.millis_since(began) / 1000, Unit::Seconds);
    let figures = vec![figure("off after", off_at), figure("back after", now)];
    Progress::Over(Findings { figures, ..Findings::default() })
}

fn await_proof(
    draft: &mut Draft<'_>,
    turn: &Turn,
    node: &Node,
    began: Timestamp,
    is_cancelled: bool,
) -> Progress {
    let world = draft.world.clone();
    let name = &node.meta.name;
    let is_older_than = |seconds| began.is_older_than(seconds, draft.context.now);
    let at_bmc = node.spec.bmc.as_ref().map(|bmc| bmc.answer_timeout() + bmc.power_timeout());
    let timeout = (ORDER_TRANSIT * 2 + at_bmc.unwrap_or_default()).as_secs();
    let is_contradicted = distrust(&world, node).is_some();
    let hit = hit_by_mistake(&world, turn, began);
    // Also a cancelled test sees an order through that may be under way.
    let is_over = if is_contradicted {
        !hit.is_empty() || is_older_than(VICTIM_TIMEOUT_SECONDS)
    } else {
        is_older_than(timeout) || node.status.fence.as_ref().is_none_or(|fence| fence.proof.is_some())
    };
    if !is_over {
        return Progress::Waits("its BMC is told to cut the power");
    }
    withdraw(draft, name);
    Progress::Over(if is_contradicted || !hit.is_empty() {
        Findings::failed(undo_wrong_order(draft, node, &hit))
    } else if is_cancelled {
        return Progress::Withdrawn;
    } else if let Some(danger) = risk::danger(&world, node) {
        Findings::skipped(danger)
    } else if let Some(stuck) = world.faults.get(&crate::fault::named("fence-stuck", name)) {
        Findings::failed(&stuck.message)
    } else {
        Findings::failed(format!("its BMC has not cut the power in {}", show_seconds(timeout)))
    })
}

/// The leader cancels such a fence when no order can take effect any more.
fn withdraw(draft: &mut Draft<'_>, name: &Name) {
    draft.change_node(name, |node| {
        node.status.fence = node.status.fence.take().map(|fence| Fence { by_person: false, ..fence });
    });
}

fn hit_by_mistake<'w>(world: &'w World, turn: &Turn, began: Timestamp) -> Vec<&'w Node> {
    let mut hit = risk::candidates(world, &world.nodes[&turn.node]);
    hit.retain(|other| !other.is_reachable() && other.status.since >= began || turn.has_booted(other));
    hit
}

/// Powers that server on again, and returns the problem. If it is a node, the two BMCs may be swapped, so no fence may use either.
fn undo_wrong_order(draft: &mut Draft<'_>, node: &Node, hit: &[&Node]) -> String {
    let tested = &node.meta.name;
    let victim = if hit.is_empty() {
        "another server".to_owned()
    } else {
        listed(hit.iter().map(|node| &node.meta.name))
    };
    for name in hit.iter().chain([&node]).filter(|any| any.spec.bmc.is_some()).map(|any| &any.meta.name) {
        let message = format!("the BMC of node {tested} has powered off {victim}, so BMCs may be swapped");
        let help = format!("check the cables and addresses of both; then: pvc node bmc set {name}");
        cluster::raise(
            draft,
            &crate::fault::named(BMC_CONTRADICTED, name),
            &format!("node/{name}"),
            message,
            help,
        );
    }
    match power::order(&draft.world.clone(), tested, PowerOrder::On, false, draft.context) {
        Ok(changes) => {
            draft.include(&changes);
            format!("its BMC has powered off {victim}, and is told to power it on again")
        }
        Err(rejection) => format!("its BMC has powered off {victim}, which stays off: {}", rejection.detail),
    }
}
