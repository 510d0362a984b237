//! One node's turn in a change of the hosts' networks. The node is in maintenance and empty meanwhile, so it is not fenced.

use super::super::draft::Draft;
use super::super::rolling::{self, Emptying, HANDOVER_TIMEOUT_MS, TURN_TIMEOUT_MS, Yielding, give_back};
use super::record::{fail, set_address};
use crate::ceph;
use crate::layout::{ChangeStep, ChangeWork, NetworkChange, NodeTurn, TRIAL_SECONDS, TrialState};
use crate::node::Node;
use crate::upgrade::{Obstacle, Sight, guard_obstacle, monitor_obstacle, osd_obstacle};
use crate::world::World;

/// How long the leader tries to reach a new address.
const ANSWERS_WITHIN: u64 = 2 * HANDOVER_TIMEOUT_MS;

enum Move {
    /// With the reason.
    Stay(String),
    To(ChangeStep),
    Fail(String),
    End,
}

struct Turn<'t, 'd> {
    draft: &'t mut Draft<'d>,
    sight: &'t Sight,
    host: Option<&'t TrialState>,
    node: Node,
    own: NodeTurn,
    /// Milliseconds since the step began.
    since: u64,
}

/// Why the host must not try a layout now. It may be cut off, and its daemon is stopped, until the layout works.
pub(super) fn trial_obstacle(world: &World, sight: &Sight, node: &Node) -> Option<Obstacle> {
    let name = &node.meta.name;
    // A replaced host needs its layout before its OSDs can return, and monitors that do not answer may need one too.
    let may_repair = node.status.layout_due || ceph::is_unreachable(world);
    guard_obstacle(world, sight, name)
        .or_else(|| monitor_obstacle(world, name).filter(|_| !may_repair))
        .or_else(|| osd_obstacle(world, name))
        .or_else(|| unknown_guest_obstacle(node))
}

/// A flush does not move such a guest, and a layout may take its bridge away.
fn unknown_guest_obstacle(node: &Node) -> Option<Obstacle> {
    let guest = node.status.facts.unknown_guests.first()?;
    let why = format!("it runs the guest {guest}, which the cluster does not know");
    Some(Obstacle::new(why, format!("on {}: virsh shutdown {guest}", node.meta.name)))
}

/// Takes the next step. Returns the task's message, if it waits.
pub(super) fn take(
    draft: &mut Draft<'_>,
    change: &mut NetworkChange,
    own: NodeTurn,
    sight: &Sight,
    host: Option<&TrialState>,
    cancelled: bool,
) -> Option<String> {
    let (name, step, now) = (own.node.clone(), own.step, draft.context.now);
    let node = Node::clone(&draft.world.nodes[&name]);
    // The last leader's clock may have been ahead.
    change.since = change.since.min(now);
    let since = now.millis_since(change.since);
    let mut turn = Turn { draft, sight, host, node, own, since };
    let next = match step {
        ChangeStep::Emptying | ChangeStep::Yielding if cancelled => {
            change.waiting.insert(name.clone());
            Move::To(ChangeStep::Settling)
        }
        ChangeStep::Emptying => turn.empty(),
        ChangeStep::Yielding => turn.yield_roles(&change.work),
        ChangeStep::Trying | ChangeStep::Keeping => turn.follow_trial(),
        ChangeStep::Switching if turn.node.is_reachable() && !turn.node.listens_elsewhere() => {
            Move::To(ChangeStep::Settling)
        }
        ChangeStep::Switching => turn.wait("its daemon restarts at the new address"),
        ChangeStep::Settling => turn.settle(),
        ChangeStep::Returning => rolling::moving(&turn.draft.world, &turn.node).map_or(Move::End, Move::Stay),
    };
    let Turn { own, .. } = turn;
    let at = |step| Some(NodeTurn { step, ..own.clone() });
    change.turn = match next {
        Move::Stay(why) => {
            change.turn = Some(own);
            return Some(format!("{name}: {why}"));
        }
        Move::To(step) => at(step),
        Move::Fail(why) if step == ChangeStep::Settling => {
            fail(draft, change, &name, why);
            change.failure += &if own.emptied {
                format!("; it stays in maintenance: pvc node ready {name}")
            } else {
                String::new()
            };
            None
        }
        Move::Fail(why) => {
            fail(draft, change, &name, why);
            at(ChangeStep::Settling)
        }
        Move::End => None,
    };
    change.since = now;
    draft.changes.summary = format!("change the network of node/{name}");
    None
}

impl Turn<'_, '_> {
    fn wait(&self, why: &str) -> Move {
        if self.since > TURN_TIMEOUT_MS {
            Move::Fail(format!("after ten minutes, {why}"))
        } else {
            Move::Stay(why.to_owned())
        }
    }

    /// Somebody has changed the daemon's address by hand. Only the cluster's record must follow.
    fn is_record(&self) -> bool {
        self.own.layout.is_none() && self.node.listens_elsewhere()
    }

    fn empty(&mut self) -> Move {
        let name = &self.own.node;
        if self.is_record() && !self.own.emptied && rolling::moving(&self.draft.world, &self.node).is_none() {
            return Move::To(ChangeStep::Yielding);
        }
        match rolling::empty(self.draft, &self.node, &mut self.own.emptied) {
            Ok(Emptying::Waits(message)) => Move::Stay(message),
            Ok(Emptying::Begun) => Move::Stay("its VMs move away".to_owned()),
            Ok(Emptying::Done) => Move::To(ChangeStep::Yielding),
            Ok(Emptying::Interrupted) => Move::Fail("its maintenance was ended".to_owned()),
            Err(rejection) => {
                if rolling::close_last(self.draft, name, &rejection) {
                    self.own.emptied = true;
                    return Move::To(ChangeStep::Yielding);
                }
                Move::Fail(format!("its VMs can't leave, so shut them down: {}", rejection.detail))
            }
        }
    }

    fn yield_roles(&mut self, work: &ChangeWork) -> Move {
        let name = &self.own.node;
        if !self.node.spec.maintenance && !self.is_record() {
            return Move::Fail("its maintenance was ended".to_owned());
        }
        match rolling::yield_roles(&self.draft.world, self.sight, name, self.since) {
            Yielding::Blocked(obstacle) => return self.wait(&obstacle.why),
            Yielding::HandsOver(role) => return Move::Stay(format!("it hands over {role}")),
            Yielding::Done => {}
        }
        let ChangeWork::Addresses(addresses) = work else {
            // A disk, a monitor or a voter may have gone since the turn began.
            return match trial_obstacle(&self.draft.world, self.sight, &self.node) {
                Some(obstacle) => self.wait(&obstacle.why),
                None => Move::To(ChangeStep::Trying),
            };
        };
        let Some(address) = addresses.get(name) else { return Move::To(ChangeStep::Settling) };
        if self.host != Some(&TrialState::Proven) {
            let why = format!("the leader does not reach it at {address}");
            return if self.since > ANSWERS_WITHIN { Move::Fail(why) } else { Move::Stay(why) };
        }
        set_address(self.draft, name, *address);
        Move::To(ChangeStep::Switching)
    }

    fn follow_trial(&mut self) -> Move {
        match self.host {
            Some(TrialState::Proven) if self.own.step == ChangeStep::Trying => Move::To(ChangeStep::Keeping),
            Some(TrialState::Proven) => self.wait("it stores the layout"),
            Some(TrialState::Testing(what)) => self.wait(&format!("it tries the layout: {what}")),
            Some(TrialState::Undone(why)) => Move::Fail(format!("it keeps its earlier network: {why}")),
            Some(TrialState::Kept) => {
                let layout = self.own.layout.clone().map(Into::into);
                self.draft.change_node(&self.own.node, |node| {
                    (node.spec.layout, node.status.layout_due) = (layout, false);
                    node.status.layout_problem.clear();
                });
                Move::To(ChangeStep::Settling)
            }
            None => self.wait(&format!(
                "it does not answer; a layout that cuts it off is rolled back after {TRIAL_SECONDS} s"
            )),
        }
    }

    fn settle(&mut self) -> Move {
        let (node, name) = (&self.node, &self.own.node);
        if rolling::moving(&self.draft.world, node).is_some() {
            if self.own.emptied {
                rolling::cancel_flush(self.draft, node);
            }
            return self.wait("its running task has not ended");
        }
        if !node.is_reachable() || self.sight.voters.get(name) == Some(&false) {
            return self.wait("it is not back in the cluster");
        }
        let kept = self
            .own
            .layout
            .iter()
            .filter(|layout| node.has_layout(layout))
            .flat_map(|layout| &layout.networks);
        let mut addresses = kept.flat_map(|network| network.addresses.values());
        if !addresses.all(|address| node.status.facts.addresses.contains(address)) {
            return self.wait("it has not reported its addresses");
        }
        if !self.own.emptied || !node.spec.maintenance {
            return Move::End;
        }
        match give_back(self.draft, name) {
            Ok(()) => Move::To(ChangeStep::Returning),
            Err(rejection) => self.wait(&rejection.detail),
        }
    }
}
