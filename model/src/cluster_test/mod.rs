//! The cluster's test of its own hardware. Each node stores the last result of each step, so the results say how far a test is.
//!
//! ```text
//! hosts ─▶ network ─▶ disks ─▶ VMs ─▶ BMCs ─▶ for each node: empty it ─▶ links ─▶ fence ─▶ its VMs return
//! ```
//! `command::cluster_test` decides about the next step, and [`rules`] judges what the leader has measured.

mod findings;
pub(crate) mod risk;
pub mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use findings::{Figure, Findings, Outcome, StepResult, Unit};

use crate::name::Name;
use crate::node::Node;
use crate::time::Timestamp;
use crate::world::World;

/// The stages of the task, in the order of [`Step`].
pub(crate) const STAGES: [&str; 6] = ["hosts", "network", "disks", "VMs", "BMCs", "links and fence"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Hosts,
    Network,
    Disks,
    /// Only the pools. It does not replace the result of `Disks`.
    Benchmark,
    Vms,
    Bmcs,
    Links,
    Fence,
}

impl Step {
    pub const DEFAULT: [Step; 5] = [Step::Hosts, Step::Network, Step::Disks, Step::Vms, Step::Bmcs];

    pub fn empties_nodes(self) -> bool {
        matches!(self, Step::Links | Step::Fence)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Step::Benchmark => "benchmark",
            Step::Links => "links",
            Step::Fence => "fence",
            _ => STAGES[self.stage() as usize],
        }
    }

    /// The last two steps share a stage, so that each node is emptied once.
    pub(crate) fn stage(self) -> u32 {
        match self {
            Step::Hosts => 0,
            Step::Network => 1,
            Step::Disks | Step::Benchmark => 2,
            Step::Vms => 3,
            Step::Bmcs => 4,
            Step::Links | Step::Fence => 5,
        }
    }

    pub fn description(self) -> &'static str {
        match self {
            Step::Hosts => "compares the hosts, and checks their links and kernel limits",
            Step::Network => {
                "sends full-size packets and saturates each network for seconds, from host to host"
            }
            Step::Disks => "measures the store's disk, each OSD, and a scratch volume in each pool",
            Step::Benchmark => "measures a scratch volume",
            Step::Vms => "migrates a small VM round all nodes; it checks its memory and its disk",
            Step::Bmcs => "each coordinator reads each BMC ten times",
            Step::Links => "empties each node, and takes each port of its bonds down and up",
            Step::Fence => "empties each node and fences it: its host loses its power, and boots",
        }
    }

    /// An estimate for one node.
    pub fn seconds(self, world: &World) -> u32 {
        match self {
            Step::Hosts => 1,
            Step::Network => 3 + 4 * (1 + world.host_networks().named().count() as u32),
            Step::Disks | Step::Benchmark => 10 + 20 * world.pool_names().len() as u32,
            Step::Vms | Step::Bmcs => 15,
            Step::Links => 60,
            Step::Fence => 300,
        }
    }
}

/// What to test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    pub steps: BTreeSet<Step>,
    pub nodes: BTreeSet<Name>,
    /// None: all.
    pub pool: Option<Name>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterTest {
    pub task: Name,
    pub scope: Scope,
    pub turn: Option<Turn>,
    /// When the present phase or wait began.
    pub since: Timestamp,
    /// Why no other node follows. Empty: they do.
    pub failure: String,
}

/// One node's part of the steps that empty it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Turn {
    pub node: Name,
    pub phase: Phase,
    /// The test has put the node into maintenance, and ends that.
    pub emptied: bool,
    /// Of all hosts, before the fence.
    pub boot_ids: BTreeMap<Name, String>,
    /// When the fence had its proof.
    pub off_at: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The leader asks whether the host has bonds.
    Surveying,
    Emptying,
    /// It hands over the leadership and the primary's role.
    Yielding,
    Links,
    Fencing,
    Settling,
    /// Its VMs return.
    Returning,
}

impl Turn {
    /// Since the fence began.
    pub(crate) fn has_booted(&self, node: &Node) -> bool {
        self.boot_ids.get(&node.meta.name).is_some_and(|before| *before != node.status.facts.boot_id)
    }
}

impl ClusterTest {
    /// Of the volume and the VM that the test makes. There is at most one of each at a time.
    pub fn scratch_name(&self) -> Name {
        format!("cluster-test-{}", self.task).parse().expect("a task's name has eight characters")
    }

    /// Whether the node still needs this step.
    pub fn is_due(&self, node: &Node, step: Step) -> bool {
        self.scope.steps.contains(&step) && self.result(node, step).is_none()
    }

    pub fn result<'n>(&self, node: &'n Node, step: Step) -> Option<&'n StepResult> {
        node.status.test_results.get(&step).filter(|result| result.task == self.task)
    }

    pub fn nodes<'w>(&self, world: &'w World) -> Vec<&'w Node> {
        self.scope.nodes.iter().filter_map(|name| world.nodes.get(name)).map(AsRef::as_ref).collect()
    }

    pub fn nodes_due<'w>(&self, world: &'w World, step: Step) -> Vec<&'w Node> {
        self.nodes(world).into_iter().filter(|node| self.is_due(node, step)).collect()
    }

    /// None: all are done.
    pub fn step(&self, world: &World) -> Option<Step> {
        self.scope.steps.iter().copied().find(|step| !self.nodes_due(world, *step).is_empty())
    }

    /// Whether it only cleans up.
    pub fn is_ending(&self, world: &World) -> bool {
        !self.failure.is_empty()
            || world.tasks.get(&self.task).is_none_or(|task| task.is_over() || task.cancel_requested)
    }
}

impl World {
    pub fn cluster_test(&self) -> Option<&ClusterTest> {
        self.cluster.as_ref()?.status.test.as_deref()
    }

    /// Whether a test is taking the node's links down, or its power.
    pub fn test_disrupts(&self, node: &Name) -> bool {
        let turn = self.cluster_test().and_then(|test| test.turn.as_ref());
        turn.is_some_and(|turn| turn.node == *node && matches!(turn.phase, Phase::Links | Phase::Fencing))
    }

    /// The node whose fence is being tested. Only its BMC may prove that fence.
    pub fn tested_fence(&self) -> Option<&Name> {
        let turn = self.cluster_test()?.turn.as_ref()?;
        (turn.phase == Phase::Fencing).then_some(&turn.node)
    }
}
