//! Machine types: the virtual mainboards of guests. `pc` and `q35` stand for the newest version that a host's
//! QEMU supports. A guest that was started as `pc` on one host may therefore have a type that another host
//! does not know. To avoid this, a VM gets a type with a version at its first start, and keeps it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::document;
use crate::vm::{Machine, VmSpec};
use crate::world::World;

/// The machine type that a spec asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted<'a> {
    /// The newest version of this family.
    Newest(Machine),
    /// Exactly this type, which the user's own XML names.
    Exactly(&'a str),
}

impl<'a> Wanted<'a> {
    pub fn of(spec: &'a VmSpec) -> Self {
        if spec.raw_xml.is_empty() {
            return Wanted::Newest(spec.machine);
        }
        match document::machine(&spec.raw_xml) {
            None | Some("pc") => Wanted::Newest(Machine::Pc),
            Some("q35") => Wanted::Newest(Machine::Q35),
            Some(machine) => Wanted::Exactly(machine),
        }
    }

    /// The family in which a newer type can be chosen. None: the type belongs to no family with known
    /// versions.
    pub fn family(&self) -> Option<Machine> {
        match self {
            Wanted::Newest(family) => Some(*family),
            Wanted::Exactly(machine) => {
                [Machine::Pc, Machine::Q35].into_iter().find(|family| version(*family, machine).is_some())
            }
        }
    }
}

/// The machine type for the first start of a VM. Empty: it can't be determined yet, and each host uses its
/// newest.
pub fn choose(world: &World, spec: &VmSpec) -> String {
    match Wanted::of(spec) {
        Wanted::Newest(family) => newest(world, family).unwrap_or_default(),
        Wanted::Exactly(machine) => machine.to_owned(),
    }
}

/// The newest type of the family that all nodes support. None if a node has not reported its types, because
/// it may run an older version of PVC.
pub fn newest(world: &World, family: Machine) -> Option<String> {
    let common = world.common.machines.get_or_init(|| of_all_nodes(world));
    common.iter().find(|machine| version(family, machine).is_some()).cloned()
}

/// The newest types come first.
fn of_all_nodes(world: &World) -> Vec<String> {
    let hosts = world.nodes.values().filter(|node| node.limits_guest_hardware());
    let mut lists = hosts.map(|node| &node.status.facts.machines);
    let mut common: Vec<String> = lists.next().into_iter().flatten().cloned().collect();
    lists.for_each(|list| common.retain(|machine| list.contains(machine)));
    common.sort_by_cached_key(|it| Reverse(version(Machine::Pc, it).or_else(|| version(Machine::Q35, it))));
    common
}

/// Whether a host that has reported these types certainly can't run a guest of the type `machine`.
pub fn lacks(machines: &BTreeSet<String>, machine: &str) -> bool {
    let versioned = || Wanted::Exactly(machine).family().is_some();
    !machines.is_empty() && !machines.contains(machine) && versioned()
}

/// The version of a machine type: "pc-i440fx-7.2" has version 7.2 of the family `Pc`. None: it belongs to
/// another family, or is a distribution's own name.
fn version(family: Machine, machine: &str) -> Option<Vec<u32>> {
    let prefix = match family {
        Machine::Pc => "pc-i440fx-",
        Machine::Q35 => "pc-q35-",
    };
    machine.strip_prefix(prefix)?.split('.').map(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Node;
    use crate::testing::{Cluster, name, spec};

    fn cluster(lists: &[&[&str]]) -> Cluster {
        let names = ["hv1", "hv2", "hv3"];
        let mut cluster = Cluster::of(&names[..lists.len()]);
        for (node, list) in names.iter().zip(lists) {
            let mut node = Node::clone(&cluster.world.nodes[&name(node)]);
            node.status.facts.machines = list.iter().map(|machine| (*machine).to_owned()).collect();
            cluster.world.put(crate::Object::Node(node));
        }
        cluster
    }

    #[test]
    fn the_newest_that_all_have() {
        let bookworm: &[&str] = &["pc", "pc-i440fx-6.2", "pc-i440fx-7.2", "pc-q35-7.2", "pc-i440fx-jammy"];
        let trixie: &[&str] =
            &["pc-i440fx-6.2", "pc-i440fx-7.2", "pc-i440fx-10.0", "pc-q35-7.2", "pc-q35-10.0"];
        let newest = |lists: &[&[&str]], family| newest(&cluster(lists).world, family);
        assert_eq!(newest(&[trixie, bookworm], Machine::Pc).as_deref(), Some("pc-i440fx-7.2"));
        assert_eq!(
            newest(&[trixie, trixie], Machine::Pc).as_deref(),
            Some("pc-i440fx-10.0"),
            "10 is above 7"
        );
        assert_eq!(newest(&[trixie, bookworm], Machine::Q35).as_deref(), Some("pc-q35-7.2"));
        assert_eq!(newest(&[trixie, &[]], Machine::Pc), None, "an older pvcd tells none");
    }

    #[test]
    fn a_coordinator_of_another_architecture_does_not_count() {
        let mut cluster = cluster(&[&["pc-i440fx-7.2"], &[]]);
        let mut witness = Node::clone(&cluster.world.nodes[&name("hv2")]);
        witness.spec.schedulable = false;
        cluster.world.put(crate::Object::Node(witness));
        assert_eq!(newest(&cluster.world, Machine::Pc).as_deref(), Some("pc-i440fx-7.2"));
    }

    #[test]
    fn what_a_document_says_is_heeded() {
        let cluster = cluster(&[&["pc-i440fx-7.2", "pc-q35-7.2"]]);
        for (document, expected) in [
            ("", "pc-i440fx-7.2"),
            ("<os><type machine='q35'>hvm</type></os>", "pc-q35-7.2"),
            ("<os><type machine='pc-q35-5.2'>hvm</type></os>", "pc-q35-5.2"),
            ("<os><type machine='microvm'>hvm</type></os>", "microvm"),
        ] {
            let spec = VmSpec { raw_xml: document.to_owned(), ..spec() };
            assert_eq!(choose(&cluster.world, &spec), expected, "{document}");
        }
    }
}
