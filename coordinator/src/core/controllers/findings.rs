//! Makes the stored faults of some kinds equal to what a controller has found.

use std::collections::{BTreeMap, BTreeSet};

use pvc_model::{Command, Name, World, fault};

/// A fault that should exist.
pub(crate) struct Finding {
    name: Name,
    subject: String,
    message: String,
    help: String,
    affected: BTreeSet<String>,
}

impl Finding {
    pub fn new(name: Name, subject: String, message: String, help: impl Into<String>) -> Self {
        Finding { name, subject, message, help: help.into(), affected: BTreeSet::new() }
    }

    pub fn of_cluster(kind: &str, message: String, help: &str) -> Self {
        Finding::new(kind.parse().expect("a label is a name"), "cluster".to_owned(), message, help)
    }

    pub fn of_node(kind: &str, node: &Name, message: String, help: impl Into<String>) -> Self {
        Finding::new(super::fault_name(kind, node), format!("node/{node}"), message, help)
    }

    /// A fault that lists objects needs this, so that each further one is announced.
    pub fn affecting(self, objects: impl IntoIterator<Item = impl ToString>) -> Self {
        Finding { affected: objects.into_iter().map(|object| object.to_string()).collect(), ..self }
    }

    /// Like [`Finding::affecting`]. None: there are no objects, and so there is no fault.
    pub fn if_affecting(self, objects: impl IntoIterator<Item = impl ToString>) -> Option<Self> {
        Some(self.affecting(objects)).filter(|finding| !finding.affected.is_empty())
    }

    /// The command that raises or updates the fault. None: it is stored like this.
    pub fn raise(self, world: &World) -> Option<Command> {
        let Finding { name, subject, message, help, affected } = self;
        let is_stored = world.faults.get(&name).is_some_and(|stored| {
            stored.message == message && stored.help == help && stored.affects_exactly(&affected)
        });
        (!is_stored).then_some(Command::RaiseFault { name, subject, message, help, affected })
    }
}

/// The command that raises, updates or clears one fault of the whole cluster. `found`: its message and help.
pub(crate) fn cluster_fault(world: &World, name: &str, found: Option<(String, &str)>) -> Option<Command> {
    match found {
        Some((message, help)) => Finding::of_cluster(name, message, help).raise(world),
        None => clear(world, name.parse().expect("a label is a name")),
    }
}

/// Whether any fault of this kind stands.
pub(super) fn has_fault(world: &World, kind: &str) -> bool {
    world.faults.keys().any(|name| fault::kind(name) == kind)
}

/// None: the fault does not stand.
pub(super) fn clear(world: &World, name: Name) -> Option<Command> {
    world.faults.contains_key(&name).then_some(Command::ClearFault { name })
}

/// Raises or updates the findings, and clears all other faults of these kinds.
pub(crate) fn fault_commands(
    world: &World,
    kinds: &[&str],
    findings: impl IntoIterator<Item = Finding>,
) -> Vec<Command> {
    let findings: BTreeMap<Name, Finding> =
        findings.into_iter().map(|finding| (finding.name.clone(), finding)).collect();
    let ended = world
        .faults
        .keys()
        .filter(|name| kinds.contains(&fault::kind(name)) && !findings.contains_key(*name));
    let mut commands: Vec<Command> = ended.map(|name| Command::ClearFault { name: name.clone() }).collect();
    commands.extend(findings.into_values().filter_map(|finding| finding.raise(world)));
    commands
}
