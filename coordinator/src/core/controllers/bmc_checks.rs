//! Regularly checks that every BMC answers, accepts its password and is still the enrolled one. A broken BMC
//! thereby becomes a fault long before a fence needs it. So do the problems that it reports of its server. Nothing is switched.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use pvc_model::bmc::Wiring;
use pvc_model::change::Collection;
use pvc_model::command::bmc_wiring;
use pvc_model::fault::UNFENCEABLE;
use pvc_model::fence::{BMC_CONTRADICTED, Distrust, distrust};
use pvc_model::written::listed;
use pvc_model::{Command, Name, World, plan};
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::super::power::{BmcAccess, PowerError, PowerState, is_contradicted};
use super::{ACTOR, Controller, Finding, Outcome, fault_commands, fault_name, outcome_of};

/// Time between two checks of a healthy BMC, varied by up to a quarter in both directions.
const EVERY: Duration = Duration::from_secs(240);
/// A BMC that failed is checked again after this time. One lost answer is no fault, and a repaired BMC is
/// noticed soon.
const AGAIN: Duration = Duration::from_secs(20);
/// A new leader spreads its first checks over this time.
const FIRST: Duration = Duration::from_secs(30);
/// How often the controller looks for checks that are due.
const TICK: Duration = Duration::from_secs(5);
/// This many failures in a row raise a fault.
const FAILURES: u32 = 2;
/// How many BMCs are checked at the same time.
const AT_ONCE: usize = 16;
/// BMCs are set one after the other, so a missing one is a fault only after this time.
const MISSING_GRACE: Duration = Duration::from_secs(300);

const UNREACHABLE: &str = "bmc-unreachable";
const WRONG: &str = "bmc-wrong";
const HEALTH: &str = "hardware-health";

pub(super) struct BmcChecks {
    coordinator: Coordinator,
    checks: BTreeMap<Name, Check>,
    next: Instant,
    /// Since when some node lacks a BMC.
    missing_since: Option<Instant>,
}

/// The state of the checks of one node's BMC.
struct Check {
    /// The BMC that was checked. If its settings change, the checks start again.
    access: BmcAccess,
    due: Instant,
    failures: u32,
    found: Option<Found>,
    /// The server's problems at the last check. None: unknown.
    problems: Option<Vec<String>>,
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Found {
    Well,
    Unreachable(String),
    Wrong(String),
}

impl BmcChecks {
    pub fn new(coordinator: Coordinator) -> Self {
        BmcChecks { coordinator, checks: BTreeMap::new(), next: Instant::now(), missing_since: None }
    }

    /// A random part of `span`.
    fn spread(&self, span: Duration) -> Duration {
        let part = self.coordinator.environment().seed()[0] % 1000;
        span.mul_f64(part as f64 / 1000.0)
    }

    /// Adds new and changed BMCs, and removes those that no longer exist.
    fn follow(&mut self, world: &World) {
        let mut known = std::mem::take(&mut self.checks);
        for node in world.nodes.values() {
            let Some(bmc) = &node.spec.bmc else { continue };
            let name = node.meta.name.clone();
            let check = match known.remove(&name) {
                Some(check) if check.access.bmc == *bmc => check,
                // A new BMC was checked when it was set, so there is no hurry. Its first check here also
                // corrects faults about its predecessor.
                _ => Check {
                    access: BmcAccess { node: name.clone(), bmc: bmc.clone() },
                    due: Instant::now() + self.spread(FIRST),
                    failures: 0,
                    found: None,
                    problems: None,
                },
            };
            self.checks.insert(name, check);
        }
    }

    async fn ask_those_due(&mut self, world: &World) {
        let now = Instant::now();
        let due: Vec<(Name, BmcAccess)> = self
            .checks
            .iter()
            .filter(|(_, check)| check.due <= now)
            .map(|(name, check)| (name.clone(), check.access.clone()))
            .collect();
        let asked = futures::stream::iter(due).map(|(name, access)| {
            let coordinator = self.coordinator.clone();
            async move {
                let found = coordinator.inspect_bmc(&access).await;
                if let Ok(inspection) = &found
                    && judge(&coordinator.world(), &access, Ok(inspection.identity.clone())) == Found::Well
                    && contradiction_is_new(&coordinator, &access, inspection.power).await
                {
                    // The next check repeats a command that has failed.
                    drop(coordinator.submit(super::fencing::contradicted(&name), ACTOR, None).await);
                }
                (name, access, found)
            }
        });
        let answers: Vec<_> = asked.buffer_unordered(AT_ONCE).collect().await;
        for (name, access, answer) in answers {
            let problems = answer.as_ref().ok().and_then(|inspection| inspection.problems.clone());
            let found = judge(world, &access, answer.map(|inspection| inspection.identity));
            let pause = if found == Found::Well {
                EVERY.mul_f64(0.75) + self.spread(EVERY / 2)
            } else {
                AGAIN.mul_f64(0.75) + self.spread(AGAIN / 2)
            };
            let Some(check) = self.checks.get_mut(&name) else { continue };
            check.failures = if found == Found::Well { 0 } else { check.failures.saturating_add(1) };
            check.problems = problems.filter(|_| found == Found::Well);
            check.found = Some(found);
            check.due = Instant::now() + pause;
        }
    }

    /// Raises or clears the fault of nodes that lack a BMC.
    fn missing_bmcs(&mut self, world: &World) -> Vec<Command> {
        let nodes = plan::lacking_bmc(world);
        self.missing_since = (!nodes.is_empty()).then(|| self.missing_since.unwrap_or_else(Instant::now));
        // A new leader keeps the fault, and so its acknowledgement.
        let stands = world.faults.keys().any(|fault| fault.as_str() == UNFENCEABLE);
        let is_due = self.missing_since.is_some_and(|since| stands || since.elapsed() >= MISSING_GRACE);
        let finding = is_due.then(|| {
            let message =
                format!("VMs would not restart if a node without a BMC died: {}", listed(nodes.iter()));
            let help = "pvc node bmc set NODE; if it has none, give it a guard, or acknowledge this";
            Finding::of_cluster(UNFENCEABLE, message, help)
                .affecting(nodes.iter().map(|node| format!("node/{node}")))
        });
        fault_commands(world, &[UNFENCEABLE], finding)
    }

    /// The faults to raise and to clear now.
    fn commands(&self, world: &World) -> Vec<Command> {
        let mut commands = Vec::new();
        let mut known = Vec::new();
        for (name, check) in &self.checks {
            known.push(fault_name(BMC_CONTRADICTED, name));
            known.push(fault_name(HEALTH, name));
            commands.extend(check.problems.as_ref().and_then(|problems| health_fault(world, name, problems)));
            for kind in [UNREACHABLE, WRONG] {
                let fault = fault_name(kind, name);
                let stands = world.faults.get(&fault);
                let told = match &check.found {
                    Some(Found::Unreachable(message)) if kind == UNREACHABLE => Some(message),
                    Some(Found::Wrong(message)) if kind == WRONG => Some(message),
                    _ => None,
                };
                match told {
                    // The reason why a BMC does not answer may vary. That is not worth an update of the
                    // fault.
                    Some(message)
                        if check.failures >= FAILURES
                            && stands.is_none_or(|old| kind == WRONG && old.message != *message) =>
                    {
                        commands.push(Command::RaiseFault {
                            name: fault.clone(),
                            subject: format!("node/{name}"),
                            message: message.clone(),
                            help: format!(
                                "without it the node can't be fenced: see `pvc node bmc check {name}`"
                            ),
                            affected: [].into(),
                        });
                    }
                    None if stands.is_some() && check.found.is_some() => {
                        commands.push(Command::ClearFault { name: fault.clone() });
                    }
                    _ => {}
                }
                known.push(fault);
            }
        }
        // Faults of nodes that were removed or have no BMC any more.
        let ours = |fault: &&Name| {
            let is = |kind: &str| fault.as_str().strip_prefix(kind).is_some_and(|rest| rest.starts_with('.'));
            is(UNREACHABLE) || is(WRONG) || is(BMC_CONTRADICTED) || is(HEALTH)
        };
        let stale = world.faults.keys().filter(ours).filter(|fault| !known.contains(fault));
        commands.extend(stale.map(|fault| Command::ClearFault { name: fault.clone() }));
        commands
    }
}

async fn contradiction_is_new(leader: &Coordinator, access: &BmcAccess, reading: PowerState) -> bool {
    !leader.world().faults.contains_key(&fault_name(BMC_CONTRADICTED, &access.node))
        && is_contradicted(leader, access, reading).await
        && access.is_current(&leader.world())
}

/// None: the fault is as it should be.
fn health_fault(world: &World, node: &Name, problems: &[String]) -> Option<Command> {
    if problems.is_empty() {
        return super::findings::clear(world, fault_name(HEALTH, node));
    }
    let message = format!("the BMC of node {node} reports: {}", problems.join("; "));
    let help = format!("read the BMC's event log; before a repair: pvc node flush {node}");
    Finding::of_node(HEALTH, node, message, help).affecting(problems).raise(world)
}

/// Evaluates an answer. A BMC that tells its identity also answers and accepts its password.
fn judge(world: &World, access: &BmcAccess, answer: Result<String, PowerError>) -> Found {
    let bmc = &access.bmc;
    let wrong = |found: &str| {
        let node = world.nodes.get(&access.node);
        node.is_some_and(|node| bmc_wiring(world, node, bmc, found) == Wiring::Wrong)
    };
    match answer {
        Err(error) if error.is_wrong() => Found::Wrong(error.to_string()),
        Err(error) => Found::Unreachable(error.to_string()),
        Ok(found) if !bmc.identity.is_empty() && found != bmc.identity => {
            let (address, expected) = (bmc.address.clone(), bmc.identity.clone());
            Found::Wrong(PowerError::AnotherIdentity { address, expected, found }.to_string())
        }
        Ok(found) if wrong(&found) => Found::Wrong(format!(
            "the BMC at {} belongs to another host: it reports the system GUID {found}",
            bmc.address
        )),
        Ok(_) => match world.nodes.get(&access.node).and_then(|node| distrust(world, node)) {
            Some(shared @ Distrust::SharedUuid(_)) => Found::Wrong(shared.to_string()),
            _ => Found::Well,
        },
    }
}

#[async_trait]
impl Controller for BmcChecks {
    const NAME: &'static str = "bmc-checks";
    const READS: &'static [Collection] = &[];

    async fn reconcile(&mut self) -> Outcome {
        if Instant::now() < self.next {
            return Outcome::Settled;
        }
        self.next = Instant::now() + TICK;
        let world = self.coordinator.world();
        self.follow(&world);
        self.ask_those_due(&world).await;
        // A BMC may have been set again while a slow one was asked.
        let world = self.coordinator.world();
        self.follow(&world);
        let mut commands = self.commands(&world);
        commands.extend(self.missing_bmcs(&world));
        let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    fn timer(&self) -> Option<Duration> {
        Some(self.next.saturating_duration_since(Instant::now()))
    }
}
