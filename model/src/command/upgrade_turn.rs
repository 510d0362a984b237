//! The turn of one node in an upgrade: from the moment its VMs or its roles leave it until it is as before.

use std::sync::Arc;

use super::draft::Draft;
use super::leave;
use super::moves::volume_work;
use super::power::losing_power;
use super::rolling::{self, Emptying, MINUTE, TURN_TIMEOUT_MS, Yielding, give_back};
use crate::leaving::Leaving;
use crate::name::Name;
use crate::node::Node;
use crate::rejection::Rejection;
use crate::task::TaskState;
use crate::upgrade::{
    DAEMON, Guest, HostPackages, NodeUpgrade, Obstacle, OrderState, Sight, Upgrade, UpgradeStep,
    guard_obstacle, guest_obstacle, monitor_obstacle, osd_obstacle, others_away,
};
use crate::vm::{ObservedPhase, Power, Vm};
use crate::world::World;

const INSTALLS_WITHIN: u64 = 60 * MINUTE;
const REBOOTS_WITHIN: u64 = 20 * MINUTE;
const SETTLES_WITHIN: u64 = 5 * MINUTE;
/// A node must be as before this long after its packages. Its network probes report only the fourth failure, after 20 s.
const STEADY: u64 = 30_000;
/// The parts of `NetworkHealth::problems` without which a node's VMs are cut off.
const VM_NETWORK_PARTS: [&str; 5] = ["carrier", "fabric", "frr", "links", "tunnel"];
/// If the host stops while it installs packages, it gets the order again.
const ATTEMPTS_MAX: u32 = 3;

const UNIT_LOG: &str = "look at the host: journalctl -u 'pvc-packages-*'";

/// What a decision has done.
pub(super) enum Taken {
    /// Nothing could be done yet, for this reason.
    Waits(String),
    /// With what the audit log says.
    Step(String),
    Ends(TaskState, String),
}

/// What a step leads to.
enum Move {
    /// The step is not over, for this reason.
    Stay(String),
    /// The next step, and what the audit log says.
    To(UpgradeStep, String),
}

pub(super) struct Turn<'t, 'd> {
    draft: &'t mut Draft<'d>,
    upgrade: &'t mut Upgrade,
    sight: &'t Sight,
    host: Option<&'t HostPackages>,
    node: Arc<Node>,
    name: &'t Name,
    own: NodeUpgrade,
    /// Milliseconds since the present step began.
    since: u64,
}

impl<'t, 'd> Turn<'t, 'd> {
    pub fn of(
        draft: &'t mut Draft<'d>,
        upgrade: &'t mut Upgrade,
        sight: &'t Sight,
        name: &'t Name,
    ) -> Option<Self> {
        let node = draft.world.nodes.get(name)?.clone();
        let mut own = upgrade.nodes.get(name)?.clone();
        // The last leader's clock may have been ahead.
        own.since = own.since.min(draft.context.now);
        let since = draft.context.now.millis_since(own.since);
        Some(Turn { draft, upgrade, sight, host: sight.hosts.get(name), node, name, own, since })
    }

    /// Takes the next step of the turn.
    pub fn take(mut self, cancelled: bool) -> Result<Taken, Obstacle> {
        let taken = self.step(cancelled).map_err(|obstacle| obstacle.of(self.name))?;
        let now = self.draft.context.now;
        let taken = match taken {
            Move::Stay(why) => Taken::Waits(why),
            Move::To(step, summary) => {
                (self.own.step, self.own.since) = (step, now);
                Taken::Step(summary)
            }
        };
        if self.own.step == UpgradeStep::Done {
            self.upgrade.since = now;
            self.own.guests.clear();
        }
        self.upgrade.nodes.insert(self.name.clone(), self.own);
        Ok(taken)
    }

    fn step(&mut self, cancelled: bool) -> Result<Move, Obstacle> {
        let now = self.draft.context.now;
        let silent = !self.node.is_reachable() && now.millis_since(self.node.status.since) > TURN_TIMEOUT_MS;
        if silent && self.own.step != UpgradeStep::Rebooting {
            return Err(Obstacle::new(
                "it has not answered for ten minutes",
                format!("pvc why node {}", self.name),
            ));
        }
        match self.own.step {
            UpgradeStep::Emptying | UpgradeStep::Yielding if cancelled && self.own.attempts == 0 => {
                self.call_off();
                self.to(UpgradeStep::Waiting, "is not upgraded")
            }
            UpgradeStep::Emptying => self.empty(),
            UpgradeStep::Yielding => self.yield_roles(),
            UpgradeStep::Installing | UpgradeStep::Rebooting if self.must_wait_again() => {
                if self.own.step == UpgradeStep::Installing {
                    self.own.attempts = self.own.attempts.saturating_sub(1);
                }
                self.to(UpgradeStep::Yielding, "must not get its order now")
            }
            UpgradeStep::Installing => self.install(),
            UpgradeStep::Rebooting => self.reboot(),
            UpgradeStep::Settling => self.settle(),
            UpgradeStep::Returning => match rolling::moving(&self.draft.world, &self.node) {
                Some(message) => Ok(Move::Stay(message)),
                None => self.watch_returned(),
            },
            UpgradeStep::Waiting | UpgradeStep::Done | UpgradeStep::Renewing => stay(""),
        }
    }

    fn to(&self, step: UpgradeStep, what: &str) -> Result<Move, Obstacle> {
        Ok(Move::To(step, format!("node/{} {what}", self.name)))
    }

    /// The host has not accepted its order, and would not be given one now.
    fn must_wait_again(&self) -> bool {
        if self.host.is_none() || self.order().is_some() {
            return false;
        }
        let may_reboot = || {
            self.node.spec.maintenance
                && rolling::is_empty(&self.draft.world, self.name)
                && self.reboot_obstacle().is_none()
        };
        others_away(self.sight, self.name).is_some()
            || self.powers_off()
            || self.own.step == UpgradeStep::Rebooting && !may_reboot()
    }

    /// Whether the host goes down with the cluster. A reboot or a restart of pvcd would leave it on.
    fn powers_off(&self) -> bool {
        self.node.status.leaving.as_ref().is_some_and(|leaving| leaving.with_cluster)
            || self.draft.world.cluster_shutdown().is_some()
    }

    /// Moves the VMs away.
    fn empty(&mut self) -> Result<Move, Obstacle> {
        let emptying = match rolling::empty(self.draft, &self.node, &mut self.own.emptied) {
            Ok(emptying) => emptying,
            Err(rejection) => {
                if !rolling::close_last(self.draft, self.name, &rejection) {
                    return Err(refused(rejection));
                }
                self.own.emptied = true;
                Emptying::Done
            }
        };
        match emptying {
            Emptying::Waits(message) => Ok(Move::Stay(message)),
            Emptying::Begun => self.to(UpgradeStep::Emptying, "is emptied for its reboot"),
            Emptying::Done => self.to(UpgradeStep::Yielding, "is empty"),
            Emptying::Interrupted => Err(self.interrupted()),
        }
    }

    fn interrupted(&self) -> Obstacle {
        Obstacle::new("its maintenance was ended", format!("pvc node history {}", self.name))
    }

    /// Ends the turn before anything was installed.
    fn call_off(&mut self) {
        if self.own.emptied {
            let is_over =
                rolling::cancel_flush(self.draft, &self.node) || give_back(self.draft, self.name).is_ok();
            self.own.emptied = !is_over;
        }
    }

    /// Waits until others have taken over the node's roles. Then the host gets its order.
    fn yield_roles(&mut self) -> Result<Move, Obstacle> {
        if self.powers_off() {
            return stay("the cluster is being shut down");
        }
        match rolling::yield_roles(&self.draft.world, self.sight, self.name, self.since) {
            Yielding::Blocked(obstacle) if self.since > TURN_TIMEOUT_MS => return Err(obstacle),
            Yielding::Blocked(Obstacle { why, .. }) | Yielding::HandsOver(why) => return Ok(Move::Stay(why)),
            Yielding::Done => {}
        }
        let Some(host) = self.host else { return stay("it does not answer") };
        let updates = self.upgrade.options.all_packages && !self.upgrade.back;
        let installs = !self.own.installed && (!self.own.to.is_empty() || updates);
        if !installs && !reboots(self.upgrade, &self.own) {
            return self.to(UpgradeStep::Settling, "has its packages");
        }
        // After a `node ready` during the installation, its VMs are back.
        if !installs && !self.node.spec.maintenance {
            return Err(self.interrupted());
        }
        if !installs && !rolling::is_empty(&self.draft.world, self.name) {
            return self.to(UpgradeStep::Emptying, "has VMs again");
        }
        if !installs && let Some(obstacle) = self.reboot_obstacle() {
            if self.since > TURN_TIMEOUT_MS {
                return Err(obstacle);
            }
            return Ok(Move::Stay(obstacle.why));
        }
        // The host may know a higher number from before a recovery of the cluster.
        let known = host.order.as_ref().map_or(0, |order| order.number);
        self.upgrade.order = self.upgrade.order.max(known) + 1;
        self.own.order = self.upgrade.order;
        self.own.boot.clone_from(&host.boot);
        if installs {
            self.own.attempts += 1;
            return self.to(UpgradeStep::Installing, &format!("installs packages, order {}", self.own.order));
        }
        self.to(UpgradeStep::Rebooting, &format!("reboots, order {}", self.own.order))
    }

    /// A disk or another host may have failed during the installation, and the leader that began the turn may have been of an
    /// earlier release. The flush of a node that was fenced has not waited for its volumes.
    fn reboot_obstacle(&self) -> Option<Obstacle> {
        let world = &self.draft.world;
        osd_obstacle(world, self.name)
            .or_else(|| guard_obstacle(world, self.sight, self.name))
            .or_else(|| monitor_obstacle(world, self.name))
            .or_else(|| guest_obstacle(self.sight, self.name))
            .or_else(|| volume_work(world, self.name).map(|why| Obstacle::new(why, "pvc task list")))
            .or_else(|| {
                let other = &losing_power(world, self.name, self.draft.context.now).pop()?.meta.name;
                Some(Obstacle::new(format!("node {other} is going down"), format!("pvc why node {other}")))
            })
    }

    /// How far the host is with its order. None: it has not accepted it, as far as known.
    fn order(&self) -> Option<OrderState> {
        let report = self.host?.order.as_ref()?;
        match report.number.cmp(&self.own.order) {
            std::cmp::Ordering::Less => None,
            std::cmp::Ordering::Equal => Some(report.state.clone()),
            std::cmp::Ordering::Greater => Some(OrderState::Interrupted),
        }
    }

    /// The package restarts pvcd. A shutdown of the cluster would take that for a return of the power, and leave the host on.
    fn keep_in_shutdown(&mut self) {
        let session = self.node.status.session;
        if let Some(leaving) = self.node.status.leaving.clone()
            && leaving.with_cluster
            && leaving.session < session
            && self.host.is_some_and(|host| host.boot == self.own.boot)
        {
            leave::set(self.draft, &self.node, Leaving { session, ..leaving });
        }
    }

    fn install(&mut self) -> Result<Move, Obstacle> {
        let shuts_down = self.draft.world.cluster_shutdown().is_some();
        if shuts_down {
            self.keep_in_shutdown();
        }
        let awaits_daemon = self.own.to.contains_key(DAEMON) && self.node.status.session <= self.own.session;
        match self.order() {
            // The order to power off must be for the new session.
            Some(OrderState::Done) if shuts_down && awaits_daemon => stay("its pvcd has not started again"),
            Some(OrderState::Done) => {
                self.own.installed = true;
                // Before the reboot, the same must be in order as before the packages.
                let reboots = reboots(self.upgrade, &self.own);
                let next = if reboots { UpgradeStep::Yielding } else { UpgradeStep::Settling };
                self.to(next, "has installed its packages")
            }
            Some(OrderState::Failed(why)) => Err(Obstacle::new(why, UNIT_LOG)),
            Some(OrderState::Interrupted) if self.own.attempts >= ATTEMPTS_MAX => {
                let why = format!("it was interrupted {ATTEMPTS_MAX} times while it installed packages");
                Err(Obstacle::new(why, UNIT_LOG))
            }
            Some(OrderState::Interrupted) => {
                self.to(UpgradeStep::Yielding, "was interrupted while it installed packages")
            }
            Some(OrderState::Running) | None if self.since > INSTALLS_WITHIN => {
                Err(Obstacle::new("it has not installed its packages within an hour", UNIT_LOG))
            }
            Some(OrderState::Running) | None => stay(""),
        }
    }

    fn reboot(&mut self) -> Result<Move, Obstacle> {
        let name = self.name;
        match (self.host, self.order()) {
            (Some(host), Some(_)) if host.boot != self.own.boot => {
                self.own.rebooted = true;
                self.to(UpgradeStep::Settling, "has rebooted")
            }
            (_, Some(OrderState::Failed(why))) => Err(Obstacle::new(why, format!("pvc node log {name}"))),
            _ if self.since > REBOOTS_WITHIN => {
                let why = "its host has not come back from the reboot within 20 minutes";
                Err(Obstacle::new(why, format!("look at its console, or: pvc node power {name} on")))
            }
            _ => stay(""),
        }
    }

    /// Waits until the node is as before.
    fn settle(&mut self) -> Result<Move, Obstacle> {
        if let Some(ended) = ended(&self.draft.world, self.name, &self.own) {
            return Err(ended);
        }
        if let Some(what) = self.missing() {
            if self.since > SETTLES_WITHIN {
                let why = format!("after its upgrade, {what}");
                return Err(Obstacle::new(why, format!("pvc why node {}", self.name)));
            }
            return Ok(Move::Stay(what));
        }
        if self.since < STEADY {
            return stay("");
        }
        if !self.own.emptied {
            return self.to(UpgradeStep::Done, "is upgraded");
        }
        if let Some(message) = rolling::moving(&self.draft.world, &self.node) {
            return Ok(Move::Stay(message));
        }
        give_back(self.draft, self.name).map_err(refused)?;
        self.own.emptied = false;
        self.to(UpgradeStep::Returning, "takes VMs again")
    }

    /// A hypervisor has a network, and probes it, only while one of its VMs is in it.
    fn watch_returned(&self) -> Result<Move, Obstacle> {
        if let Some(problem) = self.new_network_problem().or_else(|| self.lost_pool()) {
            return Err(Obstacle::new(
                format!("after its upgrade, {problem}"),
                format!("pvc why node {}", self.name),
            ));
        }
        let world = &self.draft.world;
        let now = self.draft.context.now;
        let own_tasks = world.tasks.values().filter(|task| task.subject.uid() == self.node.meta.uid);
        // An earlier leader's clock may have been ahead.
        let returned = own_tasks.filter_map(|task| task.ended).filter(|ended| *ended <= now).max();
        let has_nics = world.vms_placed_on(self.name).any(|vm| vm.has_guest() && !vm.spec.nics.is_empty());
        if has_nics && returned.is_some_and(|returned| now.millis_since(returned) < STEADY) {
            return stay("");
        }
        self.to(UpgradeStep::Done, "is upgraded")
    }

    fn lost_pool(&self) -> Option<String> {
        rolling::lost_pool(&self.draft.world, &self.node).filter(|_| self.own.rebooted)
    }

    fn new_network_problem(&self) -> Option<String> {
        let mut parts = broken_network_parts(&self.node);
        let (_, problem) = parts.find(|(part, _)| !self.own.network_problems.contains(*part))?;
        Some(format!("its network has a new problem: {problem}"))
    }

    /// What is not yet as it was before the turn.
    fn missing(&self) -> Option<String> {
        let (node, own) = (&self.node, &self.own);
        let Some(host) = self.host.filter(|_| node.is_reachable()) else {
            return Some("it does not answer".to_owned());
        };
        let lacks = own.to.iter().find(|(package, version)| host.installed.get(*package) != Some(version));
        if let Some((package, version)) = lacks {
            return Some(format!("it does not have {package} {version}"));
        }
        if host.old_daemon || own.to.contains_key(DAEMON) && node.status.session <= own.session {
            return Some("its pvcd has not started again".to_owned());
        }
        if node.status.leaving.is_some() {
            return Some("it has not reported back since its host was shut down".to_owned());
        }
        if !own.ailing && !node.status.facts.problem.is_empty() {
            return Some(format!("it can't run VMs: {}", node.status.facts.problem));
        }
        if let Some(problem) = self.new_network_problem().or_else(|| self.lost_pool()) {
            return Some(problem);
        }
        if self.sight.voters.get(self.name) == Some(&false) {
            return Some("it has not caught up with the other coordinators".to_owned());
        }
        let runs =
            |vm: &Vm| vm.current_observation().is_some_and(|seen| seen.phase == ObservedPhase::Running);
        let off = untouched(&self.draft.world, self.name, own).find(|(_, vm)| !runs(vm));
        off.map(|(_, vm)| format!("{} does not run", vm.subject()))
    }
}

fn stay(why: &str) -> Result<Move, Obstacle> {
    Ok(Move::Stay(why.to_owned()))
}

fn refused(rejection: Rejection) -> Obstacle {
    Obstacle::new(rejection.detail, rejection.help)
}

pub(super) fn reboots(upgrade: &Upgrade, own: &NodeUpgrade) -> bool {
    upgrade.options.reboot && !own.rebooted
}

/// The parts that its VMs need, each with its problem.
pub(super) fn broken_network_parts(node: &Node) -> impl Iterator<Item = (&String, &String)> {
    let problems = node.status.facts.network_health.problems.iter();
    problems.filter(|(part, _)| VM_NETWORK_PARTS.contains(&part.as_str()))
}

/// The guests that run on the node.
pub(super) fn guests(world: &World, node: &Name) -> Vec<Guest> {
    let running = world.vms_placed_on(node).filter_map(|vm| {
        let seen = vm.current_observation().filter(|seen| seen.phase == ObservedPhase::Running)?;
        let (epoch, boot_generation, restarts) = (seen.epoch, seen.boot_generation, seen.restarts);
        Some(Guest { vm: vm.uid(), epoch, boot_generation, restarts })
    });
    running.collect()
}

/// The VMs that ran on the node, and that nobody has moved, restarted or switched off since.
fn untouched<'w>(
    world: &'w World,
    node: &'w Name,
    own: &'w NodeUpgrade,
) -> impl Iterator<Item = (&'w Guest, &'w Vm)> {
    own.guests.iter().filter_map(|guest| {
        let vm = world.vm_by_uid(guest.vm)?;
        let same = vm.placed_on(node) && vm.boot_generation == guest.boot_generation;
        let wanted = vm.desired == Power::On && !vm.release && !vm.deleting && vm.migration.is_none();
        (same && wanted && vm.task.is_none()).then_some((guest, &**vm))
    })
}

/// A guest has ended during the upgrade of its node.
fn ended(world: &World, node: &Name, own: &NodeUpgrade) -> Option<Obstacle> {
    let restarted =
        |guest: &Guest, vm: &Vm| vm.current_observation().is_some_and(|seen| seen.restarts > guest.restarts);
    let (_, vm) = untouched(world, node, own).find(|(guest, vm)| restarted(guest, vm))?;
    let why = format!("{} ended on its own during the upgrade", vm.subject());
    Some(Obstacle::new(why, format!("pvc vm history {}", vm.meta.name)))
}
