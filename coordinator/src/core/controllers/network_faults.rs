//! Raises faults for the problems that nodes report about their part of the client networks, such as
//! `network-frr.hv2`. The nodes report a problem only after it has lasted, so the fault is raised at once.
//! The last report of a silent node stays valid.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::network::dependency::hidden_hardware;
use pvc_model::network::probe::{all_sessions_are_down, primary_outage};
use pvc_model::written::listed;
use pvc_model::{Command, Fault, World, fault};

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Finding, Outcome, cluster_fault, fault_commands, fault_name, outcome_of};

const KIND: &str = "network-";
/// The problems of these parts list ports, sessions, servers or rules.
const LISTING: [&str; 6] = ["nic", "carrier", "bgp", "fabric", "forwarders", "firewall"];
/// These parts can have several problems at once. The details of each may have counters, or a program's last message.
const DETAILED: [&str; 3] = ["dhcp", "dns", "links"];
/// With the named problems, these must fit into a fault.
const UNNAMED_MAX: usize = 900;

pub(super) struct NetworkFaults {
    coordinator: Coordinator,
}

impl NetworkFaults {
    pub fn new(coordinator: Coordinator) -> Self {
        NetworkFaults { coordinator }
    }
}

/// The faults to raise and to clear now.
fn commands(world: &World) -> Vec<Command> {
    let mut findings = Vec::new();
    for node in world.nodes.values() {
        let name = &node.meta.name;
        let mut problems = node.status.facts.network_health.problems.clone();
        for (network, subnet) in world.host_networks().named() {
            if node.address_in(Some(subnet)).is_none() && !node.status.facts.addresses.is_empty() {
                problems.insert(
                    network.to_owned(),
                    format!("it has no address in the {network} network {subnet}"),
                );
            }
        }
        if !node.status.layout_problem.is_empty() {
            let why = &node.status.layout_problem;
            problems.insert("layout".to_owned(), format!("it did not get its layout when it joined: {why}"));
        }
        let is_switching = world
            .network_change()
            .and_then(|change| change.turn.as_ref())
            .is_some_and(|turn| turn.node == *name);
        if let Some(own) =
            node.status.facts.listen_address.filter(|_| node.listens_elsewhere() && !is_switching)
        {
            let known = &node.status.address;
            let problem = format!(
                "its pvcd listens at {own}, but the cluster has {known}: `pvc node network address {name}={own}`"
            );
            problems.insert("address".to_owned(), problem);
        }
        for (part, problem) in &problems {
            let label = !part.is_empty() && part.len() <= 20 && part.bytes().all(|b| b.is_ascii_lowercase());
            if !label {
                continue;
            }
            let help = format!("see `pvc node history {name}` and `pvc node log {name}`");
            let kind = format!("{KIND}{part}");
            let stored = world.faults.get(&fault_name(&kind, name)).map(|stored| &**stored);
            let objects = affected(announced_separately(part, problem), stored);
            findings.push(Finding::of_node(&kind, name, problem.clone(), help).affecting(objects));
        }
    }
    let kinds = Vec::from_iter(world.faults.keys().map(fault::kind).filter(|kind| kind.starts_with(KIND)));
    let mut commands = fault_commands(world, &kinds, findings);
    commands.extend(cluster_faults(world).into_iter().flatten());
    commands
}

fn announced_separately<'p>(part: &str, problems: &'p str) -> Vec<&'p str> {
    let each = problems.split("; ");
    if DETAILED.contains(&part) {
        each.filter_map(|problem| problem.split(": ").next()?.split(" (").next()).collect()
    } else if LISTING.contains(&part) {
        each.collect()
    } else {
        Vec::new()
    }
}

/// A node names the first problems of a long list, and only counts the others. When the list shrinks, some of those get a name.
/// They are no news, so they stay unnamed here.
fn affected(entries: Vec<&str>, stored: Option<&Fault>) -> BTreeSet<String> {
    let unnamed = |number: usize| format!("unnamed problem {number}");
    let is_stored = |object: &String| stored.is_some_and(|fault| fault.affected.contains_key(object));
    let mut named = BTreeSet::new();
    let mut counted: usize = 0;
    for entry in entries {
        match count_of_others(entry) {
            Some(count) => counted = counted.saturating_add(count).min(UNNAMED_MAX),
            None => _ = named.insert(entry.to_owned()),
        }
    }
    let without_name = counted + named.iter().filter(|object| !is_stored(object)).count();
    if is_stored(&unnamed(without_name)) {
        named.retain(is_stored);
        counted = without_name;
    }
    named.extend((1..=counted).map(unnamed));
    named
}

fn count_of_others(entry: &str) -> Option<usize> {
    entry.strip_circumfix("and ", " more")?.parse().ok()
}

fn cluster_faults(world: &World) -> [Option<Command>; 3] {
    let primary = primary_outage(world)
        .map(|outage| (outage, "the role moves by itself if another coordinator can serve"));
    let bgp = all_sessions_are_down(world).then(|| {
        let message = "no coordinator has a BGP session with a router, so the site has no routes to the client networks";
        (message.to_owned(), "see `pvc network peer list`")
    });
    let hidden = hidden_hardware(world);
    let help = "the coordinators can't reach that address: give the network another subnet";
    let conflict = Finding::of_cluster("subnet-conflict", listed(&hidden), help).if_affecting(hidden);
    [
        cluster_fault(world, "primary-failing", primary),
        cluster_fault(world, "bgp-down", bgp),
        fault_commands(world, &["subnet-conflict"], conflict).pop(),
    ]
}

#[async_trait]
impl Controller for NetworkFaults {
    const NAME: &'static str = "network-faults";
    const READS: &'static [Collection] =
        &[Collection::Nodes, Collection::Faults, Collection::Cluster, Collection::Networks];

    async fn reconcile(&mut self) -> Outcome {
        let commands = commands(&self.coordinator.world());
        let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    /// Not needed: the nodes' reports are in the world, and changes of the world wake this controller.
    fn timer(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pvc_model::node::{NetworkHealth, NodeFacts};
    use pvc_model::{Context, Name, Timestamp, decide};

    fn run(world: &mut World, command: &Command) {
        let mut context = Context::new(Timestamp(1_000_000), ACTOR, [world.revision, 7]);
        let changes = decide(world, command, &mut context).expect("it is decided");
        let revision = world.revision + 1;
        world.apply(&changes, revision);
    }

    fn say(world: &mut World, problems: &[(&str, &str)]) {
        let problems = problems.iter().map(|(part, problem)| ((*part).to_owned(), (*problem).to_owned()));
        let network_health = NetworkHealth { problems: problems.collect(), ..NetworkHealth::default() };
        let facts = Some(NodeFacts { network_health, ..NodeFacts::default() });
        let node = "hv1".parse().expect("a name");
        run(world, &Command::Report { node, session: 1, vms: vec![], volumes: vec![], facts });
    }

    #[test]
    fn what_a_node_says_is_a_fault_until_it_says_so_no_more() {
        let mut world = World::default();
        let name: Name = "hv1".parse().expect("a name");
        run(&mut world, &Command::FoundNode { name, address: "192.0.2.1:7741".to_owned(), member_id: 1 });
        say(&mut world, &[("frr", "bgpd does not run"), ("NO label", "x")]);
        let raised = commands(&world);
        let [Command::RaiseFault { name, message, .. }] = &raised[..] else { panic!("{raised:?}") };
        assert_eq!((name.as_str(), message.as_str()), ("network-frr.hv1", "bgpd does not run"));
        run(&mut world, &raised[0]);
        assert!(commands(&world).is_empty(), "it is said once");
        say(&mut world, &[]);
        assert!(matches!(&commands(&world)[..], [Command::ClearFault { .. }]));
    }

    /// Returns a function that reports problems of DHCP, acknowledges the fault, and says whether it was announced.
    fn reporter() -> impl FnMut(&str) -> bool {
        let mut world = World::default();
        let name: Name = "hv1".parse().expect("a name");
        run(&mut world, &Command::FoundNode { name, address: "192.0.2.1:7741".to_owned(), member_id: 1 });
        let fault: Name = "network-dhcp.hv1".parse().expect("a name");
        move |problems: &str| {
            say(&mut world, &[("dhcp", problems)]);
            for command in commands(&world) {
                run(&mut world, &command);
            }
            assert!(commands(&world).is_empty(), "it is said once");
            let was_acknowledged = world.faults[&fault].acknowledged_by.is_some();
            run(&mut world, &Command::AckFault { name: fault.clone() });
            !was_acknowledged
        }
    }

    #[test]
    fn an_acknowledgement_hides_no_further_problem_of_dhcp() {
        let mut is_new = reporter();
        assert!(is_new("range 1 is full"));
        assert!(is_new("range 1 is full; range 2 is full"));
        assert!(is_new("dhcp4 ended: process 7; range 1 is full"));
        assert!(!is_new("dhcp4 ended: process 8; range 1 is full"));
    }

    #[test]
    fn a_long_list_is_not_announced_again_when_it_shrinks() {
        let mut is_new = reporter();
        assert!(is_new("a; b; and 2 more"));
        assert!(is_new("a; b; and 3 more"));
        assert!(!is_new("a; b; and 2 more"));
        assert!(!is_new("b; c; and 1 more"));
        assert!(!is_new("c; d"));
        assert!(is_new("c; d; and 1 more"));
        assert!(is_new("d; e; and 1 more"), "e has replaced c");
    }
}
