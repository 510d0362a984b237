//! Affinity rules: which VMs must run together or apart, and on which nodes. The planner (`plan`) follows
//! them. `plan::contradiction` finds rules that contradict each other.

use std::collections::BTreeSet;
use std::fmt;

use crate::Meta;
use crate::name::Name;
use crate::vm::Vm;
use crate::world::World;

/// The largest number of VMs, and of nodes, that a rule can name.
pub const MEMBERS_MAX: usize = 1000;
/// The largest number of rules in a cluster.
pub const RULES_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuleKind {
    /// All VMs of the rule run on the same node.
    Together,
    /// Each VM of the rule runs on a different node.
    Apart,
    /// The VMs of the rule run only on its nodes.
    OnNodes,
    /// The VMs of the rule never run on its nodes.
    NotOnNodes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Strength {
    /// The rule is never broken. If necessary, a VM waits.
    Must,
    /// The rule is followed where possible, but a VM runs rather than waits.
    Should,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleSpec {
    pub kind: RuleKind,
    pub strength: Strength,
    /// Names of the VMs. Empty if `tag` is set.
    pub vms: BTreeSet<Name>,
    /// The rule applies to all VMs with this tag.
    pub tag: Option<Name>,
    /// Only for `OnNodes` and `NotOnNodes`.
    pub nodes: BTreeSet<Name>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AffinityRule {
    pub meta: Meta,
    pub spec: RuleSpec,
}

impl RuleSpec {
    pub fn applies_to(&self, vm: &Vm) -> bool {
        self.vms.contains(&vm.meta.name) || self.tag.as_ref().is_some_and(|tag| vm.spec.tags.contains(tag))
    }

    /// Whether the rule relates VMs to nodes, and not VMs to each other.
    pub fn is_about_nodes(&self) -> bool {
        matches!(self.kind, RuleKind::OnNodes | RuleKind::NotOnNodes)
    }

    /// Whether the rule allows its VMs to run on this node. Always true for rules that relate VMs to each
    /// other.
    pub fn admits(&self, node: &Name) -> bool {
        match self.kind {
            RuleKind::OnNodes => self.nodes.contains(node),
            RuleKind::NotOnNodes => !self.nodes.contains(node),
            RuleKind::Together | RuleKind::Apart => true,
        }
    }
}

impl AffinityRule {
    pub fn is_must(&self) -> bool {
        self.spec.strength == Strength::Must
    }
}

/// The form in refusals: "affinity/web (apart)".
impl fmt::Display for AffinityRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<_> = self.spec.nodes.iter().map(Name::as_str).collect();
        let nodes = nodes.join(", ");
        let name = &self.meta.name;
        match self.spec.kind {
            RuleKind::Together => write!(f, "affinity/{name} (together)"),
            RuleKind::Apart => write!(f, "affinity/{name} (apart)"),
            RuleKind::OnNodes => write!(f, "affinity/{name} (on {nodes})"),
            RuleKind::NotOnNodes => write!(f, "affinity/{name} (not on {nodes})"),
        }
    }
}

/// The present placements that break the rule: "vm/a on hv1". Empty: none.
pub fn broken_by(world: &World, rule: &AffinityRule) -> Vec<String> {
    let placed = world.vms_of_rule(rule).into_iter();
    let runs = placed.filter_map(|vm| vm.runs_on().map(|node| (node.clone(), vm.meta.name.clone())));
    let mut seats: Vec<(Name, Name)> = runs.collect();
    seats.sort();
    let breaks: Vec<&(Name, Name)> = match rule.spec.kind {
        RuleKind::OnNodes | RuleKind::NotOnNodes => {
            seats.iter().filter(|(node, _)| !rule.spec.admits(node)).collect()
        }
        RuleKind::Together => {
            let parted = seats.first().is_some_and(|(first, _)| seats.iter().any(|(node, _)| node != first));
            if parted { seats.iter().collect() } else { Vec::new() }
        }
        RuleKind::Apart => seats
            .iter()
            .enumerate()
            .filter(|(i, (node, _))| {
                let beside = |j: usize| seats.get(j).is_some_and(|(other, _)| other == node);
                beside(i + 1) || i.checked_sub(1).is_some_and(beside)
            })
            .map(|(_, seat)| seat)
            .collect(),
    };
    breaks.into_iter().map(|(node, vm)| format!("vm/{vm} on {node}")).collect()
}
