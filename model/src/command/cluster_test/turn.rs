//! One node's turn in the steps links and fence. The node is in maintenance and empty meanwhile.
//!
//! ```text
//! Surveying ─▶ Emptying ─▶ Yielding ─┬─▶ Links ─▶ Yielding again
//!                                    └─▶ Fencing ─▶ Settling ─▶ Returning
//! ```
//! What must never happen here: a port goes down or a fence begins while the node has a guest, or the cluster needs its host.

use super::super::draft::Draft;
use super::super::rolling::{self, Emptying, TURN_TIMEOUT_MS, Yielding};
use super::{fence, record};
use crate::cluster_test::{ClusterTest, Findings, Outcome, Phase, Step, Turn};
use crate::fence::{Blocker, blocker};
use crate::node::Node;
use crate::upgrade::{
    Obstacle, Sight, guest_obstacle, in_order, monitor_obstacle, others_away, turn_obstacle,
};

/// By then, a port is up again whose test was broken off.
const PORT_UP_TIMEOUT_MS: u64 = 30_000;

enum Move {
    /// With the reason.
    Stay(String),
    To(Phase),
    /// No other node follows.
    Fail(String),
    End,
}

/// Begins the next turn. Returns the task's message.
pub(super) fn choose(draft: &mut Draft<'_>, test: &mut ClusterTest, sight: &Sight) -> String {
    let world = draft.world.clone();
    let mut due = test.nodes(&world);
    due.retain(|node| test.is_due(node, Step::Links) || test.is_due(node, Step::Fence));
    let Some(node) = in_order(&world, sight, due.iter().map(|node| &node.meta.name)).into_iter().next()
    else {
        return String::new();
    };
    if blocker(&world, node) == Some(Blocker::Quorum) {
        let skipped = Findings::skipped(Blocker::Quorum.to_string());
        record::result(draft, test, &node.meta.name, Step::Links, skipped);
    }
    let node = node.meta.name.clone();
    let message = format!("{node} is next");
    test.turn =
        Some(Turn { node, phase: Phase::Surveying, emptied: false, boot_ids: [].into(), off_at: None });
    test.since = draft.context.now;
    message
}

struct Taking<'t, 'd> {
    draft: &'t mut Draft<'d>,
    test: &'t ClusterTest,
    sight: &'t Sight,
    node: Node,
    turn: Turn,
    /// Milliseconds since the phase began.
    since: u64,
}

/// Takes the next step. Returns the task's message, if it waits.
pub(super) fn take(
    draft: &mut Draft<'_>,
    test: &mut ClusterTest,
    turn: Turn,
    sight: &Sight,
) -> Option<String> {
    let name = turn.node.clone();
    let phase = turn.phase;
    let is_ending = test.is_ending(&draft.world);
    let node = Node::clone(&draft.world.nodes[&name]);
    // The last leader's clock may have been ahead.
    test.since = test.since.min(draft.context.now);
    let since = draft.context.now.millis_since(test.since);
    let mut taking = Taking { draft, test, sight, node, turn, since };
    let next = match phase {
        Phase::Surveying | Phase::Returning if is_ending => Move::End,
        Phase::Emptying | Phase::Yielding | Phase::Links if is_ending => Move::To(Phase::Settling),
        Phase::Surveying => taking.survey(),
        Phase::Emptying => taking.empty(),
        Phase::Yielding => taking.yield_roles(),
        Phase::Links => taking.follow_links(),
        Phase::Fencing => taking.follow_fence(is_ending),
        Phase::Settling => taking.settle(),
        Phase::Returning => rolling::moving(&taking.draft.world, &taking.node).map_or(Move::End, Move::Stay),
    };
    let Taking { turn, .. } = taking;
    test.turn = match next {
        Move::Stay(why) => {
            test.turn = Some(turn);
            return Some(format!("{name}: {why}"));
        }
        Move::To(phase) => Some(Turn { phase, ..turn }),
        Move::End => None,
        Move::Fail(why) => {
            if test.failure.is_empty() {
                test.failure = format!("it has stopped at node {name}: {why}");
            }
            let is_back = draft.world.nodes[&name].is_reachable();
            let settles = phase != Phase::Settling && (is_back || phase != Phase::Fencing);
            if turn.emptied && !settles {
                test.failure += &format!("; the node stays in maintenance: pvc node ready {name}");
            }
            settles.then_some(Turn { phase: Phase::Settling, ..turn })
        }
    };
    test.since = draft.context.now;
    None
}

impl Taking<'_, '_> {
    fn is_due(&self, step: Step) -> bool {
        self.test.is_due(&self.draft.world.nodes[&self.turn.node], step)
    }

    fn wait(&self, why: &str) -> Move {
        if self.since > TURN_TIMEOUT_MS {
            Move::Fail(format!("after ten minutes, {why}"))
        } else {
            Move::Stay(why.to_owned())
        }
    }

    /// Records the result of a fence that can't be tested. Returns whether it is still due.
    fn check_fence(&mut self) -> bool {
        if let Some(findings) = fence::obstacle(&self.draft.world, self.test, &self.node) {
            record::result(self.draft, self.test, &self.turn.node, Step::Fence, findings);
        }
        self.is_due(Step::Fence)
    }

    fn survey(&mut self) -> Move {
        if self.is_due(Step::Links) {
            self.wait("looking for its bonds")
        } else if self.check_fence() {
            Move::To(Phase::Emptying)
        } else {
            Move::End
        }
    }

    fn obstacle(&self) -> Option<Obstacle> {
        let world = &self.draft.world;
        turn_obstacle(world, self.sight, &self.node, true)
            .or_else(|| monitor_obstacle(world, &self.node.meta.name))
    }

    fn empty(&mut self) -> Move {
        if let Some(obstacle) = self.obstacle().filter(|_| !self.turn.emptied) {
            return self.wait(&obstacle.why);
        }
        match rolling::empty(self.draft, &self.node, &mut self.turn.emptied) {
            Ok(Emptying::Waits(message)) => Move::Stay(message),
            Ok(Emptying::Begun) => Move::Stay("its VMs move away".to_owned()),
            Ok(Emptying::Done) => Move::To(Phase::Yielding),
            Ok(Emptying::Interrupted) => Move::Fail("its maintenance was ended".to_owned()),
            Err(rejection) => Move::Fail(format!("its VMs can't leave: {}", rejection.detail)),
        }
    }

    fn yield_roles(&mut self) -> Move {
        let world = self.draft.world.clone();
        let name = &self.turn.node.clone();
        if !self.node.spec.maintenance || !rolling::is_empty(&world, name) {
            return Move::Fail("it is no longer empty and in maintenance".to_owned());
        }
        if let Some(obstacle) = self.obstacle().or_else(|| guest_obstacle(self.sight, name)) {
            return self.wait(&obstacle.why);
        }
        match rolling::yield_roles(&world, self.sight, name, self.since) {
            Yielding::Blocked(obstacle) => return self.wait(&obstacle.why),
            Yielding::HandsOver(role) => return Move::Stay(format!("it hands over {role}")),
            Yielding::Done => {}
        }
        // A leader without links would fence the others.
        if self.sight.leader.as_ref() == Some(name) {
            return self.wait("it is still the leader");
        }
        if self.is_due(Step::Links) {
            return Move::To(Phase::Links);
        }
        if !self.check_fence() {
            return Move::To(Phase::Settling);
        }
        fence::begin(self.draft, &mut self.turn);
        Move::To(Phase::Fencing)
    }

    fn follow_links(&self) -> Move {
        let name = &self.turn.node;
        match self.test.result(&self.node, Step::Links).map(|result| result.findings.outcome()) {
            Some(Outcome::Failed) => Move::Fail("its links have failed".to_owned()),
            Some(_) if self.is_due(Step::Fence) => Move::To(Phase::Yielding),
            Some(_) => Move::To(Phase::Settling),
            None if self.sight.leader.as_ref() == Some(name) => {
                Move::Fail("it has become the leader".to_owned())
            }
            None => others_away(self.sight, name).map_or_else(
                || Move::Stay("the ports of its bonds go down and up".to_owned()),
                |obstacle| Move::Fail(obstacle.why),
            ),
        }
    }

    fn follow_fence(&mut self, is_cancelled: bool) -> Move {
        match fence::follow(self.draft, &mut self.turn, self.test.since, is_cancelled) {
            fence::Progress::Waits(why) => Move::Stay(why.to_owned()),
            fence::Progress::Withdrawn => Move::To(Phase::Settling),
            fence::Progress::Over(findings) => {
                let has_failed = !findings.problems.is_empty();
                record::result(self.draft, self.test, &self.turn.node, Step::Fence, findings);
                if has_failed {
                    self.draft.change_node(&self.turn.node, |node| node.status.fence_proven = None);
                    Move::Fail("its fence has failed".to_owned())
                } else {
                    Move::To(Phase::Settling)
                }
            }
        }
    }

    fn settle(&mut self) -> Move {
        let node = &self.node;
        let name = &node.meta.name;
        if rolling::moving(&self.draft.world, node).is_some() {
            if self.turn.emptied {
                rolling::cancel_flush(self.draft, node);
            }
            return self.wait("its running task has not ended");
        }
        if self.is_due(Step::Links) && self.since < PORT_UP_TIMEOUT_MS {
            return Move::Stay("a port may still be down".to_owned());
        }
        if !node.is_reachable() || node.is_denied_lease() || self.sight.voters.get(name) == Some(&false) {
            return self.wait("it is not back in the cluster");
        }
        if !self.turn.emptied || !node.spec.maintenance {
            return Move::End;
        }
        if let Some(why) = rolling::lost_pool(&self.draft.world, node) {
            return self.wait(&why);
        }
        match rolling::give_back(self.draft, name) {
            Ok(()) => Move::To(Phase::Returning),
            Err(rejection) => self.wait(&rejection.detail),
        }
    }
}
