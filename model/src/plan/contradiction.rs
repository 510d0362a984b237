//! Finds `Must` rules that can't all be satisfied. This is checked when a rule or a VM is changed, and the
//! refusal names the rules.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::name::Name;
use crate::rule::{AffinityRule, RuleKind};
use crate::vm::Vm;
use crate::world::World;

/// A restriction of the nodes for a VM: its description, and the nodes that it still allows.
type Narrowing = (String, BTreeSet<Name>);

/// Why the `Must` rules and node limits can't all be satisfied. None: they can, as far as the rules
/// themselves are concerned. Whether the nodes have enough room is not checked.
pub fn contradiction(world: &World) -> Option<String> {
    let must: Vec<&AffinityRule> =
        world.rules.values().map(AsRef::as_ref).filter(|rule| rule.is_must()).collect();
    let members: Vec<Vec<&Vm>> = must.iter().map(|rule| world.vms_of_rule(rule)).collect();
    check(world, &must, &members).err()
}

/// The same after a change of one VM. Usually only the VMs matter that must run together with it.
pub fn contradiction_about(world: &World, vm: &Vm) -> Option<String> {
    let mut vms = BTreeMap::from([(&vm.meta.name, vm)]);
    let mut must: BTreeMap<&Name, &AffinityRule> = BTreeMap::new();
    let mut unseen = vec![vm];
    while let Some(vm) = unseen.pop() {
        for rule in world.rules_about(vm).into_iter().filter(|rule| rule.is_must()) {
            if must.insert(&rule.meta.name, rule).is_none() && rule.spec.kind == RuleKind::Together {
                let mates = world.vms_of_rule(rule).into_iter();
                unseen.extend(mates.filter(|mate| vms.insert(&mate.meta.name, mate).is_none()));
            }
        }
    }
    let must: Vec<&AffinityRule> = must.into_values().collect();
    let members =
        |rule: &&AffinityRule| vms.values().copied().filter(|vm| rule.spec.applies_to(vm)).collect();
    let parts = must.iter().any(|rule| rule.spec.kind == RuleKind::Apart);
    match check(world, &must, &must.iter().map(members).collect::<Vec<_>>()) {
        // Another VM may have only the same node left.
        Ok(pinned) if pinned && parts => contradiction(world),
        checked => checked.err(),
    }
}

/// Returns whether any of the VMs has only one node left.
fn check(world: &World, must: &[&AffinityRule], members: &[Vec<&Vm>]) -> Result<bool, String> {
    if must.is_empty() {
        return Ok(false);
    }
    let bonds = Bonds::of(must, members);
    for (rule, vms) in must.iter().zip(members).filter(|(rule, _)| rule.spec.kind == RuleKind::Apart) {
        if let Some(found) = apart_and_bound(rule, vms, &bonds) {
            return Err(found);
        }
    }
    let mut narrow: BTreeMap<&Name, Vec<Narrowing>> = BTreeMap::new();
    let all: BTreeSet<Name> = world.nodes.keys().cloned().collect();
    for (rule, vms) in must.iter().zip(members).filter(|(rule, _)| rule.spec.is_about_nodes()) {
        let left: BTreeSet<Name> = all.iter().filter(|node| rule.spec.admits(node)).cloned().collect();
        for vm in vms {
            narrow.entry(&vm.meta.name).or_default().push((rule.to_string(), left.clone()));
        }
    }
    // Node limits matter only for VMs that a rule applies to.
    let ruled: BTreeSet<&Name> = members.iter().flatten().map(|vm| &vm.meta.name).collect();
    for vm in ruled.iter().filter_map(|name| world.vms.get(*name)) {
        if !vm.spec.node_limit.is_empty() {
            let limit: Vec<_> = vm.spec.node_limit.iter().map(Name::as_str).collect();
            let words = format!("the node limit of vm/{} ({})", vm.meta.name, limit.join(", "));
            narrow.entry(&vm.meta.name).or_default().push((words, vm.spec.node_limit.clone()));
        }
    }
    let mut single: BTreeMap<&Name, (Name, String)> = BTreeMap::new();
    for (vm, own) in &narrow {
        // The restrictions of VMs that must run on the same node count too.
        let mut narrowings = own.clone();
        for (mate, by) in bonds.component(vm) {
            let of_mate = narrow.get(mate).into_iter().flatten();
            narrowings.extend(of_mate.map(|(words, left)| (format!("{words} with {by}"), left.clone())));
        }
        if let Some(found) = no_node_left(vm, &narrowings) {
            return Err(found);
        }
        let left = narrowings.iter().fold(all.clone(), |left, (_, more)| &left & more);
        if let (1, Some(node), Some((words, _))) = (left.len(), left.first(), narrowings.first()) {
            single.insert(vm, (node.clone(), words.clone()));
        }
    }
    for (rule, vms) in must.iter().zip(members).filter(|(rule, _)| rule.spec.kind == RuleKind::Apart) {
        let mut taken: BTreeMap<&Name, (&Name, &str)> = BTreeMap::new();
        for vm in vms {
            let Some((node, words)) = single.get(&vm.meta.name) else { continue };
            if let Some((other, _)) = taken.insert(node, (&vm.meta.name, words)) {
                let vm = &vm.meta.name;
                return Err(format!(
                    "{rule} parts vm/{other} and vm/{vm}, and {words} leaves both {node} only"
                ));
            }
        }
    }
    Ok(!single.is_empty())
}

/// Which VMs must run together, and because of which rules.
struct Bonds<'w> {
    mates: BTreeMap<&'w Name, Vec<(&'w Name, String)>>,
}

impl<'w> Bonds<'w> {
    fn of(must: &[&AffinityRule], members: &[Vec<&'w Vm>]) -> Self {
        let mut mates: BTreeMap<&Name, Vec<(&Name, String)>> = BTreeMap::new();
        for (rule, vms) in must.iter().zip(members).filter(|(rule, _)| rule.spec.kind == RuleKind::Together) {
            // A chain of pairs has the same effect as all pairs, and is shorter.
            for pair in vms.windows(2) {
                let (a, b) = (&pair[0].meta.name, &pair[1].meta.name);
                mates.entry(a).or_default().push((b, rule.to_string()));
                mates.entry(b).or_default().push((a, rule.to_string()));
            }
        }
        Bonds { mates }
    }

    /// All VMs that must run together with `vm`, each with the rules that connect them.
    fn component(&self, vm: &Name) -> Vec<(&'w Name, String)> {
        let mut found: BTreeMap<&Name, Vec<String>> = BTreeMap::new();
        let mut waiting = VecDeque::new();
        let Some((start, _)) = self.mates.get_key_value(vm) else { return Vec::new() };
        found.insert(start, Vec::new());
        waiting.push_back(*start);
        while let Some(at) = waiting.pop_front() {
            for (mate, rule) in self.mates.get(at).into_iter().flatten() {
                if !found.contains_key(*mate) {
                    let mut way = found[at].clone();
                    if !way.contains(rule) {
                        way.push(rule.clone());
                    }
                    found.insert(*mate, way);
                    waiting.push_back(*mate);
                }
            }
        }
        let others = found.into_iter().filter(|(mate, _)| **mate != *vm);
        others.map(|(mate, way)| (mate, way.join(" and "))).collect()
    }
}

fn apart_and_bound(rule: &AffinityRule, vms: &[&Vm], bonds: &Bonds<'_>) -> Option<String> {
    let parted: BTreeSet<&Name> = vms.iter().map(|vm| &vm.meta.name).collect();
    parted.iter().find_map(|vm| {
        let (mate, by) = bonds.component(vm).into_iter().find(|(mate, _)| parted.contains(mate))?;
        Some(format!("{rule} and {by} contradict each other about vm/{vm} and vm/{mate}"))
    })
}

/// Names two restrictions that together leave no node, if there are two such. Otherwise, names all of them.
fn no_node_left(vm: &Name, narrowings: &[Narrowing]) -> Option<String> {
    if let Some((words, _)) = narrowings.iter().find(|(_, left)| left.is_empty()) {
        return Some(format!("{words} leaves vm/{vm} no node"));
    }
    for (index, (words, left)) in narrowings.iter().enumerate() {
        for (other, more) in &narrowings[index + 1..] {
            if left.is_disjoint(more) {
                return Some(format!("{words} and {other} leave vm/{vm} no node"));
            }
        }
    }
    let (first, rest) = narrowings.split_first()?;
    let left = rest.iter().fold(first.1.clone(), |left, (_, more)| &left & more);
    left.is_empty().then(|| {
        let words: Vec<_> = narrowings.iter().map(|(words, _)| words.as_str()).collect();
        format!("{} leave vm/{vm} no node", words.join(" and "))
    })
}
